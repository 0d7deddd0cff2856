// Runs the installed SDKs through lost responses and, on three nodes, a leader kill, and expects exact counts.
// Usage: run.mjs FEATUREOPS 1|3 PYTHON
import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer, request as send } from "node:http";
import { tmpdir } from "node:os";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

const [binary, size, python] = process.argv.slice(2);
const nodes = size === "3" ? [1, 2, 3] : [1];
const flags = ["python", "python-in-process", "node", "node-in-process"];
const folder = mkdtempSync(`${tmpdir()}/featureops-sdk-`);
const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("FEATUREOPS_")));
const children = [];
process.on("exit", () => {
  for (const child of children) child.kill("SIGKILL");
  rmSync(folder, { recursive: true, force: true, maxRetries: 5 });
});
setTimeout(() => assert.fail("the test timed out"), 900_000);

function start(program, args) {
  children.push(spawn(program, args, { env, stdio: ["pipe", "pipe", "inherit"] }));
  return children.at(-1);
}

async function listen(handler) {
  const server = createServer(handler).listen(0, "127.0.0.1");
  await once(server, "listening");
  return Object.assign(server, { host: `127.0.0.1:${server.address().port}` });
}

async function eventually(check) {
  for (let left = 100; ; left--) {
    try {
      return await check();
    } catch (error) {
      if (left === 0) throw error;
      await sleep(300);
    }
  }
}

const reserved = await Promise.all(Array.from({ length: 6 }, () => listen()));
const hosts = reserved.map((server) => server.close().host);
if (nodes.length === 1) hosts.fill(hosts[0], 1, 3);
async function cli(line, host = hosts[1]) {
  const { stdout } = await promisify(execFile)(binary, `--server ${host} ${line} -o json`.split(" "), { env });
  return JSON.parse(stdout);
}

// A load balancer that loses the first response to every batch and sends the retry to another node.
const answered = new Set();
async function balance(request, response) {
  // It does not stream, so the providers have no rules.
  if (request.url.startsWith("/down") || request.url.endsWith("/SyncFlags")) return response.writeHead(503).end();
  const body = await text(request);
  const { batchId } = JSON.parse(body || "{}");
  const headers = { "content-type": "application/json", authorization: request.headers.authorization };
  const answer = await fetch(`http://${hosts[answered.has(batchId) ? 2 : 1]}${request.url}`, { method: "POST", headers, body });
  const content = await answer.text();
  if (!batchId || answered.has(batchId)) return response.writeHead(answer.status, { "content-type": "application/json" }).end(content);
  answered.add(batchId);
  response.destroy();
}
const proxy = await listen(balance);

// The same for the providers that evaluate in process, which need the stream of rules.
const streamingProxy = await listen((request, response) => {
  if (request.url !== "/flagd.sync.v1.FlagSyncService/SyncFlags") return balance(request, response);
  const upstream = send(`http://${hosts[1]}${request.url}`, { method: "POST", headers: request.headers });
  upstream.on("response", (answer) => answer.pipe(response.writeHead(answer.statusCode, answer.headers)));
  upstream.on("error", () => response.destroy());
  response.on("close", () => upstream.destroy());
  request.pipe(upstream);
});

for (const node of nodes) {
  const join = node > 1 ? ` --join ${hosts[3]}` : " --set initial_history=off";
  const line = `serve --data ${folder}/${node} --node ${node} --listen ${hosts[node - 1]} --peer-listen ${hosts[node + 2]}`;
  start(binary, `${line}${join} --set log_filter=error`.split(" "));
  await eventually(() => cli(node > 1 ? `cluster promote ${node}` : "flag list", hosts[0]));
}
await cli("metric set revenue --kind mean --direction higher");
await cli("flag set price --type number --variant a=2.0 --default a");
for (const flag of flags) {
  await cli(`flag set ${flag} --type string --variant a=a --variant b=b --default a --safe a --rule plan="staff"->b`);
  await cli(`experiment create ${flag} --flag ${flag} --arm a --arm b --established b --primary-metric revenue`);
  await cli(`experiment start ${flag}`);
}
env.FEATUREOPS_TOKEN = (await cli("token create root --role admin")).secret;
const service = (await cli("token create shop --role evaluate --role track")).secret;
const token = (await cli("token create site --role browser --in production")).secret;

async function expectCounts(flag, served) {
  await eventually(async () => {
    const { arms } = await cli(`experiment status ${flag}`);
    const counts = arms.map((arm) => [Number(arm.units ?? 0), Number(arm.metrics?.[0].total ?? 0)]);
    const users = ["a", "b"].map((arm) => served.filter((variant) => variant === arm).length);
    assert.equal(users[0] + users[1], served.length);
    assert.deepEqual(counts, users.map((count) => [count, count * 2.5]), `${flag}: ${JSON.stringify(arms)}`);
  });
  console.log(`${flag}: ${served.length} users and their revenue were counted once`);
}

const shops = [];
for (const flag of flags) {
  const [program, script] = flag.startsWith("python") ? [python, "shop.py"] : [process.execPath, "shop.mjs"];
  const { host } = flag.endsWith("in-process") ? streamingProxy : proxy;
  const child = start(program, [script, `http://${host}`, service, flag]);
  const exit = once(child, "exit").then(([code]) => assert.equal(code, 0, flag));
  shops.push({ flag, child, exit, served: JSON.parse((await once(createInterface(child.stdout), "line"))[0]) });
}
if (nodes.length > 1) {
  // A slow machine may have elected another leader by now.
  await eventually(async () => {
    if (Number((await cli("cluster status")).leader) !== 1) await cli("cluster transfer-leader 1");
  });
  children[0].kill("SIGKILL");
}
for (const { child } of shops) child.stdin.end("\n");
for (const { flag, exit, served } of shops) {
  await exit;
  await expectCounts(flag, served);
  await eventually(async () => assert.equal(Number((await cli(`flag usage ${flag}`)).evaluations), 200, flag));
}

const own = ["FlagService/ListFlags", "FlagService/SetFlag", "EvaluationService/Explain", "FactService/ReportOutcomes"];
for (const method of ["flagd.sync.v1.FlagSyncService/FetchAllFlags", ...own.map((name) => `featureops.v1.${name}`)]) {
  const headers = { "content-type": "application/json", authorization: `Bearer ${token}` };
  assert.equal((await fetch(`http://${hosts[1]}/${method}`, { method: "POST", headers, body: "{}" })).status, 403, method);
}
process.exit(0);
