// The Node.js provider against a real node.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import { createRequire } from "node:module";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { describe, test } from "node:test";
import { promisify } from "node:util";
import { runInNewContext } from "node:vm";
import { type EvaluationContext, ProviderEvents } from "@openfeature/server-sdk";
import { build } from "esbuild";
import type { FeatureOpsProvider } from "featureops/node";
import { applications, variants } from "./application.js";
import { eventually, listen, Node, unusedUrl, users } from "./harness.js";

const node = await Node.start("--role evaluate --role track");
const run = promisify(execFile);
const { connect, connected } = applications(node);
/** This token may not read the rules, so its providers have only last known values in an outage. */
const token = await node.createToken("unsynced --role browser --client-flags=false --in production");

describe("the Node.js provider", { concurrency: 4 }, () => {
  test("serves last known values and emits events through an outage", async (t) => {
    const [flag, relay] = [await node.experiment("outage"), await node.relay()];
    const { provider, client, events, serve, buy } = await connected(t, { url: relay.url, token });
    const served = await serve(flag, users(flag));
    relay.set("down");
    assert.deepEqual(await serve(flag, users(flag)), served);
    assert.equal((await client.getStringDetails(flag, "fallback", { targetingKey: "outage-0" })).reason, "STALE");
    for (const other of [{ targetingKey: "stranger" }, { targetingKey: "outage-0", plan: "team" }] as EvaluationContext[]) {
      const { value, errorCode } = await client.getStringDetails(flag, "fallback", other);
      assert.deepEqual([value, errorCode], ["fallback", "GENERAL"]);
    }
    buy(users(flag));
    await eventually(() => client.providerStatus, "ERROR");
    assert.deepEqual(await serve(flag, users(flag)), served);
    relay.set("up");
    await eventually(() => events, ["Ready", "Stale", "Error", "Ready"]);
    await node.expectCounts(flag, served);
    assert.equal(provider.dropped, 0);
  });

  test("passes nodes that are gone or hang", async (t) => {
    const [flag, first, hung] = [await node.experiment("failover"), await node.relay(), await node.relay("hung")];
    const { events, serve, buy } = await connected(t, { url: [hung.url, await unusedUrl(), first.url, node.url], timeoutMs: 16_000 });
    const served = await serve(flag, users(flag).slice(0, 12));
    first.set("down");
    Object.assign(served, await serve(flag, users(flag).slice(12)));
    buy(users(flag));
    await node.expectCounts(flag, served);
    assert.deepEqual(events, ["Ready"]);
  });

  for (const inProcess of [false, true]) {
    const where = inProcess ? "in-process" : "remote";

    test(`enrolls keys that are not text (${where})`, async (t) => {
      const flag = await node.experiment(`keys-${where}`);
      const { serve, buy } = await connected(t, { inProcess });
      const first = inProcess ? 100 : 0;
      const keys = [...Array.from({ length: 20 }, (_, n) => first + n), 2n ** 70n + BigInt(first), { toString: () => where }];
      const served = await serve(flag, keys);
      assert.deepEqual(await serve(flag, keys.map(String)), served);
      buy(keys);
      await node.expectCounts(flag, served);
    });

    test(`takes awkward attributes, and tells errors from outages (${where})`, async (t) => {
      const [flag, values] = [`audience-${where}`, "--variant big=2.5 --variant scored=1 --variant other=0"];
      await node.cli(`flag set ${flag} --type number ${values} --default other --rule score<1->scored --rule seats>10->big`);
      await node.cli(`flag set retired-${where} --type boolean --variant on=true --default on --disabled`);
      const { client } = await connected(t, { inProcess });
      const cycle: unknown[] = [];
      cycle.push(cycle);
      const context = { targetingKey: "ada", score: NaN, seats: 11n, cycle, cut: "\ud83d", at: new Date() };
      assert.equal(await client.getNumberValue(flag, -1, context as unknown as EvaluationContext), 2.5);
      assert.equal((await client.getBooleanDetails(flag, false)).errorCode, "TYPE_MISMATCH");
      assert.equal((await client.getBooleanDetails("no/such flag", false)).errorCode, "FLAG_NOT_FOUND");
      const { value, reason, errorCode } = await client.getBooleanDetails(`retired-${where}`, false);
      assert.deepEqual([value, reason, errorCode, client.providerStatus], [false, "DISABLED", undefined, "READY"]);
    });
  }

  test("splits by a 64-bit id as by its text", async (t) => {
    await node.cli("flag set by-id --type string --variant a=a --variant b=b --default a --rule always->split\ta=50%,b=50%\tby\tsteam");
    const { client } = await connected(t, { inProcess: true });
    const ids = Array.from({ length: 20 }, (_, n) => 76561198000000001n + BigInt(n));
    const read = (steam: unknown) => client.getStringValue("by-id", "", { targetingKey: "ada", steam } as EvaluationContext);
    const expected = await Promise.all(ids.map(String).map(read));
    assert.deepEqual([await Promise.all(ids.map(read)), new Set(expected).size], [expected, 2]);
  });

  test("orders a 64-bit id as a number", async (t) => {
    await node.cli("flag set newer --type string --variant a=a --variant b=b --default a --rule signup\t>\t500->b");
    for (const inProcess of [true, false]) {
      const { client } = await connected(t, { inProcess });
      const read = (signup: unknown) => client.getStringValue("newer", "", { targetingKey: "ada", signup } as EvaluationContext);
      const ids = [2n ** 60n + 1n, -(2n ** 60n), 501n, 500, "501", "1152921504606846977x"];
      assert.deepEqual(await Promise.all(ids.map(read)), ["b", "a", "b", "a", "a", "a"]);
    }
  });

  test("asks a node about a split by an attribute below a list", async (t) => {
    await node.cli("flag set by-org --type string --variant a=a --variant b=b --default a --rule always->split\ta=50%,b=50%\tby\torg.id");
    const { client } = await connected(t, { inProcess: true });
    const { value, reason } = await client.getStringDetails("by-org", "fallback", { targetingKey: "ada", org: ["acme"] });
    assert.deepEqual([value, reason], ["a", "DEFAULT"]);
  });

  test("reports exposures again that a node lost", async (t) => {
    const flag = await node.experiment("replay");
    // A bulk evaluation records no exposure, like a node that dies with a full queue.
    const forgetful = createServer(async (request, response) => {
      if (!request.url?.endsWith(flag)) return response.end('{"environment":"production"}');
      const init = { method: "POST", headers: { authorization: `Bearer ${node.token}`, "content-type": "application/json" } };
      const { flags } = await (await fetch(`${node.url}/ofrep/v1/evaluate/flags`, { ...init, body: await text(request) })).json();
      response.end(JSON.stringify(flags.find((one: { key: string }) => one.key === flag)));
    });
    const { serve } = await connected(t, { url: `${await listen(forgetful)},${node.url}` });
    const served = await serve(flag, users(flag, 8));
    forgetful.close().closeAllConnections();
    await node.expectCounts(flag, {});
    await node.expectCounts(flag, { ...served, ...(await serve(flag, ["replay-last"])) }, 0);
  });

  test("keeps a trip, and only the latest values, through an outage", async (t) => {
    const [flag, relay] = [await node.experiment("tripped"), await node.relay()];
    const [large, small] = [await connected(t, { url: relay.url, token }), await connected(t, { url: relay.url, token, cacheBytes: 1_500 })];
    const served = Object.values(await small.serve(flag, users(flag)));
    assert.deepEqual(variants(await large.serve(flag, users(flag))), ["a", "b"]);
    await node.cli(`trip ${flag} --reason test`);
    await eventually(async () => (await large.client.getStringDetails(flag, "")).flagMetadata.featureopsReason, "TRIPPED");
    relay.set("down");
    assert.deepEqual(variants(await large.serve(flag, users(flag))), ["a"]);
    const recalled = Object.values(await small.serve(flag, users(flag)));
    assert.deepEqual([recalled.slice(0, 18), recalled.slice(-2)], [Array(18).fill("fallback"), served.slice(-2)]);
    relay.set("up");
  });

  test("learns of a trip while it is idle, and keeps it through an outage", async (t) => {
    const [flag, relay] = [await node.experiment("idle"), await node.relay()];
    const { provider, serve } = await connected(t, { url: relay.url });
    assert.deepEqual(variants(await serve(flag, users(flag))), ["a", "b"]);
    await node.cli(`trip ${flag} --reason test`);
    const { sync } = provider as unknown as { sync: { answer(flag: string, fields: object): { variant?: string } | undefined } };
    await eventually(async () => users(flag).every((user) => sync.answer(flag, { targetingKey: user })?.variant === "a"), true);
    relay.set("down");
    assert.deepEqual(variants(await serve(flag, users(flag))), ["a"]);
    relay.set("up");
  });

  test("repeats an evaluation once if its kept connection breaks", async (t) => {
    const relay = await node.relay("up");
    const { client } = await connected(t, { url: relay.url, token });
    await client.getStringDetails("first", "");
    await eventually(() => /permission_denied|403 Forbidden/.test(relay.received), true);
    for (const [at, breaks] of [0, 1, 1, 2].entries()) {
      relay.breaks = breaks;
      // A key that was asked before would get its remembered answer.
      assert.equal((await client.getStringDetails(`any-${at}`, "")).errorCode === "FLAG_NOT_FOUND", breaks < 2, `${breaks} breaks`);
    }
  });

  test("lets only the probe wait for a node that hangs", async (t) => {
    const relay = await node.relay("hung");
    const { client, serve } = await connected(t, { url: relay.url, timeoutMs: 500 });
    assert.deepEqual(variants(await serve("any", users("any", 40))), ["fallback"]);
    assert(relay.connections < 20, `${relay.connections} requests waited`);
    relay.set("up");
    await eventually(async () => (await client.getStringDetails("any", "")).errorCode, "FLAG_NOT_FOUND");
  });

  test("reports a rejected token as an error", async (t) => {
    const { provider, client, events, buy, ready } = connect(t, { token: undefined });
    await assert.rejects(ready, /401/);
    assert.match((await client.getBooleanDetails("any", false)).errorMessage ?? "", /401/);
    buy(["ada"]);
    await eventually(() => [new Set(events), provider.dropped], [new Set(["Error"]), 1]);
  });

  test("follows a segment's list, and bootstraps a page from it in an outage", async (t) => {
    const folder = await mkdtemp(join(tmpdir(), "list-"));
    t.after(() => rm(folder, { recursive: true }));
    await writeFile(join(folder, "users.txt"), "kim\n");
    await node.cli("segment set banned --description Banned");
    await node.cli("flag set listed --type string --variant a=a --variant b=b --default a --rule in-segment(banned)->b --client");
    const relay = await node.relay();
    const { provider, serve } = await connected(t, { url: relay.url, inProcess: true });
    await node.cli(`segment add banned --file ${join(folder, "users.txt")}`);
    await eventually(() => serve("listed", ["kim", "lee"]), { kim: "b", lee: "a" });
    relay.set("down");
    const { flags = [] } = await provider.bootstrap({ targetingKey: "kim" });
    assert.equal(flags.find(({ key }) => key === "listed")?.value, "b");
  });

  test("follows a trip in process through another node, and again after it was closed", async (t) => {
    const [flag, first, second] = [await node.experiment("sync"), await node.relay(), await node.relay()];
    const { provider, client, events, serve } = await connected(t, { url: [first.url, second.url], inProcess: true });
    const changed: string[] = [];
    client.addHandler(ProviderEvents.ConfigurationChanged, (details) => void changed.push(...(details?.flagsChanged as string[])));
    for (const relay of [first, second]) relay.set("down");
    await eventually(() => events.includes("Stale"), true);
    const served = await serve(flag, users(flag));
    second.set("up");
    await eventually(() => client.providerStatus, "READY");
    await node.expectCounts(flag, served, 0);
    await node.cli(`trip ${flag} --reason test`);
    await eventually(async () => [variants(await serve(flag, users(flag))), changed.includes(flag)], [["a"], true]);
    await provider.onClose();
    await node.cli("flag set after-close --type string --variant new=new --default new");
    await eventually(() => client.getStringValue("after-close", "fallback"), "new");
  });

  test("enrolls nobody for reads of a tripped flag that arrive after it was resumed", async (t) => {
    const [flag, relay] = [await node.experiment("paused"), await node.relay()];
    await node.cli(`trip ${flag} --reason test`);
    const { provider, events, serve } = await connected(t, { url: relay.url, inProcess: true });
    relay.set("down");
    await eventually(() => events.includes("Stale"), true);
    assert.deepEqual(variants(await serve(flag, users(flag))), ["a"]);
    await node.cli(`resume ${flag} --reason test`);
    relay.set("up");
    await eventually(() => provider.flush(), true);
    await node.expectReads(flag, users(flag).length);
    assert.match(relay.sent, /"noExposure":true/);
    await node.expectCounts(flag, {}, 0);
  });

  test("recovers in process from a failed first load", async (t) => {
    const [flag, relay] = [await node.experiment("late"), await node.relay("down")];
    const { client, serve, ready } = connect(t, { url: relay.url, inProcess: true, timeoutMs: 1_000 });
    await assert.rejects(ready, /cannot load the flags/);
    assert.deepEqual(await serve(flag, ["early"]), { early: "fallback" });
    relay.set("up");
    await eventually(() => client.providerStatus, "READY");
    await node.expectCounts(flag, await serve(flag, users(flag)), 0);
  });

  test("loses nothing in a CommonJS handler whose event loop empties between calls", async () => {
    const flag = await node.experiment("handler");
    const { stdout } = await run(process.execPath, [new URL("handler.cjs", import.meta.url).pathname, node.url, node.token, flag]);
    const { served, dropped } = JSON.parse(stdout);
    assert.deepEqual([Object.keys(served).length, dropped], [12, 0]);
    await node.expectCounts(flag, served);
  });

  test("does not take a key that no flag can have for an outage", async (t) => {
    const { client, events } = await connected(t);
    for (const flag of ["", ".", "..", "x".repeat(100_000)]) {
      assert.equal((await client.getBooleanDetails(flag, false)).errorCode, "FLAG_NOT_FOUND");
    }
    assert.deepEqual(events, ["Ready"]);
  });

  test("evaluates and tracks in an edge runtime, which has few of Node's modules", async () => {
    const flag = await node.experiment("edge");
    const stdin = { contents: 'export * from "featureops/node"', resolveDir: new URL(".", import.meta.url).pathname };
    const external = ["node:events", "async_hooks", "node:async_hooks"];
    const { outputFiles } = await build({ stdin, external, bundle: true, write: false, globalName: "sdk" });
    const web = { fetch, AbortController, TextEncoder, TextDecoder, crypto, performance, setTimeout, clearTimeout, console };
    const globals = { ...web, EdgeRuntime: "edge-runtime", process: { env: {} }, require: createRequire(import.meta.url) };
    const EdgeProvider: typeof FeatureOpsProvider = runInNewContext(`${outputFiles[0].text}; sdk.FeatureOpsProvider`, globals);
    const [provider, user] = [new EdgeProvider({ url: node.url, token: node.token, timeoutMs: 30_000 }), { targetingKey: "ada" }];
    const { value } = await provider.resolveStringEvaluation(flag, "fallback", user, console);
    provider.track("orders", user);
    await provider.onClose();
    await node.expectCounts(flag, { ada: value });
  });

  test("lets a process exit while no node answers, and says what is lost", async () => {
    const options = JSON.stringify({ url: (await node.relay("hung")).url, timeoutMs: 200 });
    const script = `new (require("featureops/node").FeatureOpsProvider)(${options}).track("orders", { targetingKey: "ada" })`;
    assert.match((await run(process.execPath, ["-e", script], { timeout: 90_000 })).stderr, /1 were not acknowledged/);
  });
});
