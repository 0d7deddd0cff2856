// Three nodes behind nginx, which sends each request to the next one.
import { spawn } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { Node, freePort, until } from "./node.js";

export interface Cluster {
  url: string;
  nodes: Node[];
  stop: () => Promise<unknown>;
}

const isReady = (url: string) =>
  fetch(`${url}/readyz`).then(
    (response) => response.ok,
    () => false,
  );

export async function startCluster(): Promise<Cluster> {
  const nodes = [new Node(), new Node(), new Node()];
  const first = `127.0.0.1:${await freePort()}`;
  await nodes[0].start(`peer_listen=${first}`, "initial_history=off");
  for (const id of [2, 3]) {
    const node = await nodes[id - 1].start(`node=${id}`, `peer_listen=127.0.0.1:${await freePort()}`, `join=${first}`);
    await until(`node ${id}`, () => isReady(node.url));
    await until(`the promotion of node ${id}`, () => Promise.resolve().then(() => nodes[0].run(`cluster promote ${id}`)).then(() => true, () => false));
  }
  const [{ folder }, address] = [nodes[0], `127.0.0.1:${await freePort()}`];
  const temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((kind) => `${kind}_temp_path ${folder}/${kind};`);
  const configuration = `daemon off; master_process off; pid nginx.pid; events {}
    http {
      access_log off; ${temporary.join(" ")}
      upstream nodes { ${nodes.map((node) => `server ${new URL(node.url).host};`).join(" ")} }
      server {
        listen ${address};
        client_max_body_size 8m;
        location / { proxy_pass http://nodes; proxy_http_version 1.1; proxy_set_header Host $http_host; }
      }
    }`;
  writeFileSync(join(folder, "nginx.conf"), configuration);
  const nginx = spawn("nginx", ["-p", folder, "-e", "nginx.log", "-c", "nginx.conf"], { stdio: "inherit" });
  process.on("exit", () => nginx.kill());
  const url = `http://${address}`;
  await until("nginx", () => isReady(url));
  const stop = () => {
    nginx.kill();
    return Promise.all(nodes.map((node) => node.stop()));
  };
  return { url, nodes, stop };
}
