// A real node with access control, relays that make it look like several that fail, and the checks that the tests share.
import assert from "node:assert/strict";
import { type ChildProcess, execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { type AddressInfo, connect, createServer, type Server, type Socket } from "node:net";
import { tmpdir } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { isDeepStrictEqual, promisify } from "node:util";

type Mode = "up" | "down" | "hung";
type Arm = { units?: string; metrics: { total?: number }[] };
/** Variants by user. */
export type Served = Record<string, string>;

const DEADLINE_MS = 90_000;
const binary = process.env.FEATUREOPS_BIN ?? assert.fail("set FEATUREOPS_BIN");

/** Of the installed package. */
export const version: string = JSON.parse(readFileSync(new URL("../node_modules/featureops/package.json", import.meta.url), "utf8")).version;

/** The tests' files, and the servers' folders. */
export const folder = mkdtempSync(`${tmpdir()}/featureops-sdk-`);
const children: ChildProcess[] = [];
process.on("exit", () => {
  for (const child of children) child.kill("SIGKILL");
  rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
});

export async function eventually(read: () => unknown, expected: unknown): Promise<void> {
  const deadline = performance.now() + DEADLINE_MS;
  for (let seen; !isDeepStrictEqual((seen = await read()), expected); await sleep(50)) {
    if (performance.now() > deadline) assert.deepEqual(seen, expected);
  }
}

/** Resolves to the server's address. It does not keep the process alive. */
export async function listen(server: Server): Promise<string> {
  await once(server.listen(0, "127.0.0.1").unref(), "listening");
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

export async function unusedUrl(): Promise<string> {
  const server = createServer();
  return listen(server).finally(() => server.close());
}

export function users(flag: string, count = 24): string[] {
  return Array.from({ length: count }, (_, number) => `${flag}-${number}`);
}

/** Another address of the node. `down` closes every connection, and `hung` passes nothing on. */
export class Relay {
  url = "";
  connections = 0;
  /** How many of the next requests have their connection closed. */
  breaks = 0;
  /** Requests for the rules fail, while all others pass. */
  withholdsRules = false;
  /** The same for reports of events. */
  withholdsEvents = false;
  /** The headers of the next answer with rules say that the node is stale, as if it caught up before it wrote the body. */
  catchesUp = false;
  /** What clients have sent, and what the node has. */
  sent = "";
  received = "";
  private readonly sockets: Socket[] = [];

  constructor(private mode: Mode) {}

  set(mode: Mode): void {
    this.mode = mode;
    if (mode === "down") for (const socket of this.sockets.splice(0)) socket.destroy();
  }

  /** How many requests had a path that starts like this. */
  requests(path: string): number {
    return this.sent.split(`POST ${path}`).length - 1;
  }

  accept(client: Socket, port: number): void {
    this.connections += 1;
    const node = connect({ port, host: "127.0.0.1", noDelay: true });
    node.on("data", (data) => (this.received += data));
    client.on("data", (data) => {
      this.sent += data;
      if (this.withholdsRules && data.includes("SyncFlags")) client.destroy();
      if (this.withholdsEvents && data.includes("ReportActivity")) node.destroy();
      if (this.breaks === 0) return;
      this.breaks -= 1;
      client.destroy();
    });
    for (const [from, to] of [[client, node], [node, client]]) {
      this.sockets.push(from.unref());
      from.on("data", (data: Buffer) => this.mode === "up" && to.write(from === node ? this.answer(data) : data));
      from.on("error", () => to.destroy()).on("close", () => to.end());
    }
    this.set(this.mode);
  }

  private answer(data: Buffer): Buffer {
    if (!this.catchesUp || !data.includes("application/connect+json")) return data;
    this.catchesUp = false;
    return Buffer.from(data.toString("latin1").replace("\r\n", "\r\nfeatureops-stale: true\r\n"), "latin1");
  }
}

export class Node {
  url = "";
  token = "";
  private readonly env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("FEATUREOPS_")));

  static async start(roles: string, options = ""): Promise<Node> {
    const node = new Node();
    node.url = await node.launch("serve", `--anonymous-evaluation none --set log_filter=error ${options}`);
    await eventually(() => node.cli("metric set orders --kind count --direction higher").then(Boolean, String), true);
    node.env.FEATUREOPS_TOKEN = await node.createToken("root --role admin");
    node.token = await node.createToken(`shop ${roles}`);
    return node;
  }

  /** Resolves to the server's address. */
  private async launch(command: string, options: string, env = this.env): Promise<string> {
    const [url, cwd] = [await unusedUrl(), mkdtempSync(`${folder}/${command}-`)];
    const line = `${command} --data data --listen ${new URL(url).host} ${options}`;
    const child = spawn(binary, line.trim().split(" "), { cwd, env, stdio: "ignore" });
    child.unref();
    children.push(child);
    return url;
  }

  /** A `featureops relay`. It answers but is stale while its `upstream` is down, like a node that is cut off. */
  async edge(options = ""): Promise<{ url: string; upstream: Relay }> {
    const upstream = await this.relay();
    const token = await this.createToken(`edge-${new URL(upstream.url).port} --role relay --in production`);
    const url = await this.launch("relay", `--upstream ${upstream.url} ${options}`, { ...this.env, FEATUREOPS_TOKEN: token });
    await eventually(() => fetch(`${url}/readyz`).then(({ status }) => status, String), 200);
    return { url, upstream };
  }

  async createToken(line: string): Promise<string> {
    return (await this.cli<{ secret: string }>(`token create ${line}`)).secret;
  }

  /** A flag that serves `b` until it is tripped. */
  async launched(flag: string, options = ""): Promise<string> {
    await this.cli(`flag set ${flag} --type string --variant a=a --variant b=b --default b --safe a ${options}`.trim());
    return flag;
  }

  async list(segment: string, keys: string[]): Promise<void> {
    writeFileSync(`${folder}/${segment}.txt`, keys.join("\n"));
    await this.cli(`segment set ${segment} --description Listed`);
    await this.cli(`segment add ${segment} --file ${folder}/${segment}.txt`);
  }

  async expectReads(flag: string, count: number): Promise<void> {
    await eventually(async () => Number((await this.cli<{ evaluations?: string }>(`flag usage ${flag}`)).evaluations), count);
  }

  async cli<T>(line: string): Promise<T> {
    const { stdout } = await promisify(execFile)(binary, `--server ${this.url} ${line} -o json`.split(" "), { env: this.env });
    return JSON.parse(stdout);
  }

  async experiment(flag: string): Promise<string> {
    await this.cli(`flag set ${flag} --type string --variant a=a --variant b=b --default a --safe a`);
    await this.cli(`experiment create ${flag} --flag ${flag} --arm a --arm b --established b --policy fixed --primary-metric orders`);
    await this.cli(`experiment start ${flag}`);
    return flag;
  }

  async relay(mode: Mode = "up"): Promise<Relay> {
    const relay = new Relay(mode);
    relay.url = await listen(createServer({ noDelay: true }, (client) => relay.accept(client, Number(new URL(this.url).port))));
    return relay;
  }

  /** Exactly these users are in the experiment, for these variants. */
  async expectCounts(flag: string, served: Served, ordersEach = 1): Promise<void> {
    const counts = ["a", "b"].map((arm) => Object.values(served).filter((variant) => variant === arm).length);
    assert.equal(counts[0] + counts[1], Object.keys(served).length, JSON.stringify(served));
    const counted = async (): Promise<number[][]> => {
      const { arms } = await this.cli<{ arms: Arm[] }>(`experiment status ${flag}`);
      return arms.map((arm) => [Number(arm.units ?? 0), arm.metrics[0].total ?? 0]);
    };
    await eventually(counted, counts.map((count) => [count, count * ordersEach]));
  }
}
