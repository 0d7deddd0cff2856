// What an application on a server needs besides single reads: its name, all flags, causes in the log, and a clean exit.
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { createServer as createTlsServer } from "node:https";
import { describe, test } from "node:test";
import { FeatureOpsFileProvider } from "featureops/node";
import { applications } from "./application.js";
import { Gateway } from "./gateway.js";
import { eventually, folder, listen, Node, unusedUrl, users, version } from "./harness.js";

const node = await Node.start("--role evaluate --role track");
const { connected } = applications(node);
process.env.OTEL_SERVICE_NAME = "from the environment";

describe("an application with the Node.js provider", { concurrency: 3 }, () => {
  test("names itself on every request", async (t) => {
    const flag = await node.launched("named");
    const cases = [
      [true, undefined, "mode/in-process app/from%20the%20environment"],
      [false, ` a\r\n\ud83d${"é".repeat(100)}`, `mode/remote app/a%0D%0A%EF%BF%BD${"%C3%A9".repeat(60)}`],
      [false, "", "mode/remote"],
    ] as const;
    for (const [inProcess, appName, expected] of cases) {
      const gateway = await Gateway.start(node.url);
      const { provider, serve, buy } = await connected(t, { url: gateway.url, inProcess, appName });
      assert.deepEqual(await serve(flag, ["ada"]), { ada: "b" });
      buy(["ada"]);
      assert(await provider.flush());
      assert.deepEqual([...gateway.agents], [`featureops-node/${version} ${expected}`]);
    }
  });

  for (const inProcess of [false, true]) {
    test(`gets all of a user's flags, also in an outage, and enrolls nobody (${inProcess ? "in-process" : "remote"})`, async (t) => {
      const [flag, off] = [await node.experiment(`all-${inProcess}`), await node.launched(`off-${inProcess}`, "--disabled")];
      const [relay, rulesFile] = [await node.relay(), `${folder}/all-${inProcess}.json`];
      const { provider, serve } = await connected(t, { url: relay.url, inProcess, rulesFile });
      const ofAll = async (): Promise<unknown[][]> => {
        const all = await Promise.all(users(flag, 8).map((targetingKey) => provider.allFlags({ targetingKey })));
        return all.map((flags) => [flags[flag].value, flags[flag].reason, flags[off].value]);
      };
      const healthy = await ofAll();
      assert.equal(relay.requests("/ofrep/v1/evaluate"), inProcess ? 0 : 8);
      await eventually(() => existsSync(rulesFile), true);
      relay.set("down");
      assert.deepEqual(await ofAll(), healthy.map(([value]) => [value, inProcess ? "SPLIT" : "STALE", null]));
      relay.set("up");
      assert(await provider.flush());

      const direct = await connected(t);
      await node.expectCounts(flag, await direct.serve(flag, ["witness"]), 0);
      assert.deepEqual(healthy, Object.values(await serve(flag, users(flag, 8))).map((variant) => [variant, "SPLIT", null]));
    });
  }

  test("gets an error for all flags, and is told of fallback values, if no node ever answered", async (t) => {
    const warnings: string[] = [];
    const { provider } = await connected(t, { url: await unusedUrl(), onWarning: (message) => warnings.push(message) });
    await assert.rejects(provider.allFlags({ targetingKey: "ada" }), /no node answers.*ECONNREFUSED/);
    assert.match(warnings[0], /ECONNREFUSED.*serving fallback values$/);
  });

  test("is told that a certificate is not trusted", async (t) => {
    const pem = `${folder}/untrusted.pem`;
    const request = `req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=localhost -keyout ${pem} -out ${pem}.crt`;
    execFileSync("openssl", request.split(" "), { stdio: "ignore" });
    const url = await listen(createTlsServer({ key: readFileSync(pem), cert: readFileSync(`${pem}.crt`) }));
    const warnings: string[] = [];
    await connected(t, { url: url.replace("http", "https"), onWarning: (message) => warnings.push(message) });
    assert.match(warnings[0], /self.signed certificate.*NODE_EXTRA_CA_CERTS/);
  });

  test("gets every event past a gateway that takes only small requests", async (t) => {
    const [flag, gateway] = [await node.experiment("small-requests"), await Gateway.start(node.url)];
    gateway.maxBytes = 4_000;
    const { provider, serve, buy } = await connected(t, { url: gateway.url, inProcess: true });
    const served = await serve(flag, users(flag, 150));
    buy(users(flag, 150));
    assert(await provider.flush());
    await node.expectCounts(flag, served);
  });

  test("follows a redirect that keeps the request", async (t) => {
    const flag = await node.launched("moved");
    const server = createServer(async (request, response) => {
      if (!request.url?.startsWith("/new")) return response.writeHead(308, { location: `/new${request.url}` }).end();
      response.end(JSON.stringify({ environment: "production", key: flag, reason: "STATIC", value: "b" }));
    });
    const { serve } = await connected(t, { url: await listen(server.on("connection", (socket) => socket.unref())) });
    assert.deepEqual(await serve(flag, ["ada"]), { ada: "b" });
  });

  test("loses no event at SIGTERM, with the handler in the reference", async () => {
    const flag = await node.experiment("deployed");
    const script = `
      import { createServer } from "node:http";
      import { OpenFeature } from "@openfeature/server-sdk";
      import { FeatureOpsProvider } from "featureops/node";
      await OpenFeature.setProviderAndWait(new FeatureOpsProvider(${JSON.stringify({ url: node.url, token: node.token, inProcess: true, timeoutMs: 30_000 })}));
      const server = createServer().listen(0, "127.0.0.1");
      process.once("SIGTERM", () => server.close(() => OpenFeature.close().finally(() => process.exit())));
      await new Promise((resolve) => server.once("listening", resolve));
      process.stdout.write(await OpenFeature.getClient().getStringValue("${flag}", "", { targetingKey: "ada" }));
      OpenFeature.getClient().track("orders", { targetingKey: "ada" });
      process.kill(process.pid, "SIGTERM");`;
    const child = spawn(process.execPath, ["--input-type=module", "-e", script], { stdio: ["ignore", "pipe", "inherit"], timeout: 90_000 });
    const [[variant], [code]] = await Promise.all([once(child.stdout, "data"), once(child, "exit")]);
    assert.equal(code, 0);
    await node.expectCounts(flag, { ada: String(variant) });
  });

  test("checks all flags and an event's properties in its own tests", async () => {
    const flag = await node.launched("filed", '--rule plan="team"->a');
    writeFileSync(`${folder}/tests.json`, JSON.stringify(await node.cli("flag export --for-tests")));
    const provider = new FeatureOpsFileProvider(`${folder}/tests.json`);
    assert.equal((await provider.allFlags({ plan: "team" }))[flag].value, "a");
    provider.track("orders", { targetingKey: "ada", country: "NO" }, { value: 2, items: ["hat"], featureopsEventId: "order-1" });
    assert.deepEqual(provider.tracked[0].properties, { country: "NO", items: ["hat"] });
    assert.deepEqual(provider.tracked, [{ name: "orders", user: "ada", value: 2 }]);
  });
});
