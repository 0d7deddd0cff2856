// The Node.js provider when its nodes are stale, frozen or gone, and at its start.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { existsSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { ProviderEvents } from "@openfeature/server-sdk";
import { applications, variants } from "./application.js";
import { eventually, folder, Node, unusedUrl, users } from "./harness.js";

const node = await Node.start("--role evaluate --role track");
const { connect, connected } = applications(node);
/** This token may not read the rules. */
const unsynced = await node.createToken("unsynced --role browser --client-flags=false --in production");
const EVALUATE = "/ofrep/v1/evaluate";

describe("the Node.js provider's freshness", { concurrency: 5 }, () => {
  test("serves a trip that a node answered before the rules have it", async (t) => {
    const flag = "ahead";
    const relay = await node.relay();
    await node.cli(`flag set ${flag} --type string --variant a=a --variant b=b --default a --safe a --rule plan="team"->b`);
    await node.cli(`experiment create ${flag} --flag ${flag} --arm a --arm b --primary-metric orders`);
    await node.cli(`experiment start ${flag}`);
    const { client } = await connected(t, { url: relay.url, inProcess: true });
    const ofTeam = (): Promise<string> => client.getStringValue(flag, "fallback", { targetingKey: "ada", plan: "team" });
    assert.equal(await ofTeam(), "b");
    relay.withholdsRules = true;
    relay.set("down");
    relay.set("up");
    await node.cli(`trip ${flag} --reason test`);
    // Only a node can check a receipt, so this context always goes to one.
    const withReceipt = { targetingKey: "kim", featureopsReceipt: "unknown" };
    await eventually(async () => (await client.getStringDetails(flag, "fallback", withReceipt)).reason, "DEFAULT");
    assert.equal(await ofTeam(), "a");
    relay.withholdsRules = false;
    await node.cli(`resume ${flag} --reason test`);
    await eventually(ofTeam, "b");
  });

  test("is ready when its node catches up between the headers and the first status", async (t) => {
    const [flag, relay] = [await node.launched("caught-up"), await node.relay()];
    const { client } = await connected(t, { url: relay.url, inProcess: true });
    relay.set("down");
    await eventually(() => client.providerStatus === "READY", false);
    await node.cli(`trip ${flag} --reason test`);
    relay.catchesUp = true;
    relay.set("up");
    await eventually(async () => [await client.getStringValue(flag, "fallback", { targetingKey: "ada" }), client.providerStatus], ["a", "READY"]);
    assert.equal(relay.catchesUp, false);
  });

  test("keeps the visitor's variant for returning users while a node answers but takes no events", async (t) => {
    const own = await Node.start("--role evaluate --role track");
    const [flag, relay] = [await own.experiment("unheard"), await own.relay()];
    const { client, serve } = await connected(t, { url: relay.url, token: own.token, inProcess: true });
    relay.withholdsEvents = true;
    await serve(flag, users(`member-${flag}`, 20));
    for (const [visitor, variant] of Object.entries(await serve(flag, users(flag, 20)))) {
      assert.equal(await client.getStringValue(flag, "fallback", { targetingKey: `member-${visitor}`, anonymousId: visitor }), variant, visitor);
    }
    relay.withholdsEvents = false;
  });

  for (const inProcess of [false, true]) {
    const where = inProcess ? "in-process" : "remote";

    test(`leaves a stale node, is stale while there is no other, and does not go back (${where})`, async (t) => {
      const [flag, edge, other] = [await node.launched(`cut-off-${where}`), await node.edge(), await node.relay("down")];
      const { client, events } = await connected(t, { url: [edge.url, other.url], inProcess });
      const state = async (): Promise<string[]> => [await client.getStringValue(flag, "fallback", { targetingKey: "ada" }), client.providerStatus];
      edge.upstream.set("down");
      await eventually(state, ["b", "STALE"]);
      await node.cli(`trip ${flag} --reason test`);
      // An outage would be an error by now.
      await sleep(5_500);
      const before = other.connections;
      for (let left = 40; left > 0; left--) assert.deepEqual(await state(), ["b", "STALE"]);
      assert(other.connections - before < 20, "each evaluation tried the other node");
      other.set("up");
      await eventually(state, ["a", "READY"]);
      other.set("down");
      await eventually(state, ["a", "STALE"]);
      for (let left = 10; left > 0; left--, await sleep(150)) assert.deepEqual(await state(), ["a", "STALE"]);
      assert(!events.includes("Error"), events.join());
      other.set("up");
    });

    test(`serves the safe variant beyond a flag's limit (${where})`, async (t) => {
      const [limited, plain, relay] = [await node.launched(`limited-${where}`, "--stale-after 5s"), await node.launched(`plain-${where}`), await node.relay()];
      const child = await node.launched(`child-${where}`, `--prerequisite ${limited}=b`);
      const { client } = await connected(t, { url: relay.url, inProcess, token: inProcess ? node.token : unsynced });
      const values = (): Promise<string[]> => Promise.all([limited, child, plain].map((flag) => client.getStringValue(flag, "fallback", { targetingKey: "ada" })));
      await eventually(values, ["b", "b", "b"]);
      relay.set("down");
      await eventually(values, ["a", "fallback", "b"]);
      assert.equal((await client.getStringDetails(limited, "", { targetingKey: "ada" })).reason, "STALE");
      relay.set("up");
      await eventually(values, ["b", "b", "b"]);
    });

    test(`fails its start for a refused token or an unknown environment, and recovers (${where})`, async (t) => {
      const [refused, codes] = [connect(t, { token: "wrong", inProcess }), [] as unknown[]];
      refused.client.addHandler(ProviderEvents.Error, (details) => void codes.push(details?.errorCode));
      await assert.rejects(refused.ready, /401|token/);
      assert.deepEqual([refused.client.providerStatus, codes[0]], ["ERROR", "GENERAL"]);

      const { client, ready } = connect(t, { environment: where, inProcess });
      await assert.rejects(ready, new RegExp(where));
      assert.deepEqual([await client.getStringValue("regional", "fallback"), client.providerStatus], ["fallback", "ERROR"]);
      await node.launched("regional", `--environment ${where}`);
      await eventually(async () => [await client.getStringValue("regional", "fallback"), client.providerStatus], ["b", "READY"]);
    });

    test(`starts from saved rules in an outage (${where})`, async (t) => {
      const [flag, relay, rulesFile] = [await node.experiment(`saved-${where}`), await node.relay(), `${folder}/${where}.json`];
      const first = await connected(t, { url: relay.url, inProcess, rulesFile });
      const served = await first.serve(flag, users(flag));
      await eventually(() => existsSync(rulesFile), true);
      await node.expectCounts(flag, served, 0);
      await first.provider.onClose();
      assert.equal(statSync(rulesFile).mode & 0o777, 0o600);
      relay.set("down");

      const { client, serve } = await connected(t, { url: relay.url, inProcess, rulesFile });
      assert.equal(client.providerStatus, "STALE");
      assert.deepEqual(await serve(flag, users(flag)), served);
      Object.assign(served, await serve(flag, users("newcomer")));
      const other = connect(t, { url: await unusedUrl(), inProcess, rulesFile, environment: "staging", timeoutMs: 300 });
      await other.ready.catch(() => {});
      assert.deepEqual(await other.serve(flag, ["ada"]), { ada: "fallback" });
      relay.set("up");
      await eventually(() => client.providerStatus, "READY");
      await node.expectCounts(flag, served, 0);
    });
  }

  test("downloads no rules without a change, and leaves a stream that is silent", async (t) => {
    const quiet = await Node.start("--role evaluate --role track");
    const [flag, first, second] = [await quiet.launched("idle"), await quiet.relay(), await quiet.relay()];
    const { client, events } = await connected(t, { url: [first.url, second.url], token: quiet.token, inProcess: true });
    await eventually(() => first.received.split("ageMs").length > 4, true);
    first.set("hung");
    await eventually(() => second.received.split("ageMs").length > 2, true);
    assert.deepEqual([first, second].map(({ received }) => received.split("defaultVariant").length - 1), [1, 0]);
    await quiet.cli(`trip ${flag} --reason test`);
    await eventually(() => client.getStringValue(flag, "fallback"), "a");
    assert.deepEqual(events, ["Ready"]);
  });

  test("keeps a finished rollout on for strangers in an outage, without the rules", async (t) => {
    const [flag, relay] = ["finished", await node.relay()];
    await node.cli(`flag set ${flag} --type string --variant a=a --variant b=b --default a --rule always->b`);
    const { serve } = await connected(t, { url: relay.url, token: unsynced });
    assert.deepEqual(await serve(flag, ["ada"]), { ada: "b" });
    relay.set("down");
    assert.deepEqual(variants(await serve(flag, users(flag))), ["b"]);
    relay.set("up");
  });

  test("falls back on the rules in an outage, and on an answer that is newer", async (t) => {
    const [flag, changed, relay] = [await node.launched("nordic", '--rule country="NO"->a'), await node.launched("changed"), await node.relay()];
    const rulesFile = `${folder}/fallback.json`;
    const { client, serve } = await connected(t, { url: relay.url, rulesFile });
    await serve(changed, ["ada"]);
    await eventually(() => existsSync(rulesFile), true);
    await node.cli(`trip ${changed} --reason test`);
    await eventually(() => serve(changed, ["ada"]), { ada: "a" });
    relay.set("down");
    const { value, reason } = await client.getStringDetails(flag, "fallback", { targetingKey: "nils", country: "NO" });
    assert.deepEqual([value, reason, await serve(flag, ["ben"]), await serve(changed, ["ben"])], ["a", "STALE", { ben: "b" }, { ben: "a" }]);
    relay.set("up");
  });

  test("asks no node about a list, and ignores an attribute that claims membership", async (t) => {
    await node.list("beta.testers", ["kim", "lee"]);
    const [flag, relay] = [await node.launched("beta", '--rule country="NO"->b --rule in-segment(beta.testers)->a'), await node.relay()];
    const { client, serve } = await connected(t, { url: relay.url, inProcess: true });
    const inNorway = (targetingKey: string): Promise<string> => client.getStringValue(flag, "fallback", { targetingKey, country: "NO" });
    assert.deepEqual([await inNorway("kim"), relay.requests(EVALUATE)], ["b", 0]);
    for (const served of await Promise.all([1, 2, 3].map(() => serve(flag, ["kim", "max", "kim"])))) assert.deepEqual(served, { kim: "a", max: "b" });
    assert.equal(relay.requests(EVALUATE), 0);
    await node.expectReads(flag, 10);
    relay.set("down");
    const pretender = await client.getStringValue(flag, "fallback", { targetingKey: "eve", "$list:beta/testers": true });
    assert.deepEqual([await inNorway("nils"), await serve(flag, ["kim", "lee"]), pretender], ["b", { kim: "a", lee: "a" }, "b"]);
    relay.set("up");
  });

  test("learns of a sign-in from the rules, and asks no node about other users", async (t) => {
    const own = await Node.start("--role evaluate --role track");
    const [flag, relay] = [await own.experiment("linked"), await own.relay()];
    const { client, serve } = await connected(t, { url: relay.url, token: own.token, inProcess: true });
    const { visitor } = await serve(flag, ["visitor"]);
    await own.expectCounts(flag, { visitor }, 0);
    await eventually(() => client.getStringValue(flag, "fallback", { targetingKey: "member", anonymousId: "visitor" }), visitor);
    await eventually(() => serve(flag, ["member"]), { member: visitor });
    const before = relay.requests(EVALUATE);
    const served = await serve(flag, users(flag, 10));
    assert.deepEqual([await serve(flag, users(flag, 10)), relay.requests(EVALUATE) - before], [served, 0]);
    const overridden = served["linked-0"] === "a" ? "b" : "a";
    await own.cli(`flag set ${flag} --update --rule targetingKey="linked-0"->${overridden} --yes`);
    await eventually(() => serve(flag, ["linked-0"]), { "linked-0": overridden });
  });

  test("starts as stale while no node answers, and serves an evaluation that does not wait for the start", async (t) => {
    const [flag, relay] = [await node.launched("eager"), await node.relay("hung")];
    const { client } = await connected(t, { url: relay.url, timeoutMs: 3_000 });
    assert.equal(client.providerStatus, "STALE");
    relay.set("up");
    await eventually(() => client.providerStatus, "READY");
    assert.deepEqual(await connect(t).serve(flag, ["ada"]), { ada: "b" });
  });

  test("reads an export as far as it is exact, and survives a broken file", async (t) => {
    const [flag, split] = [await node.launched("exported", '--rule plan="team"->a'), await node.experiment("exported-split")];
    const [rulesFile, exported, relay] = [`${folder}/export.json`, JSON.stringify(await node.cli("flag export --yes")), await node.relay("down")];
    writeFileSync(rulesFile, exported);
    const { provider, client, serve } = await connected(t, { url: relay.url, inProcess: true, rulesFile });
    assert.deepEqual([await client.getStringValue(flag, "fallback", { plan: "team" }), await serve(split, ["ada"])], ["a", { ada: "fallback" }]);
    relay.set("up");
    await eventually(async () => variants(await serve(split, users(split))), ["a", "b"]);
    await provider.onClose();
    assert.equal(readFileSync(rulesFile, "utf8"), exported);

    for (const broken of ["{", "null", '{"flags":{"a":1}}', '{"format":"featureops-rules-1"}']) {
      const warnings: string[] = [];
      writeFileSync(rulesFile, broken);
      const app = await connected(t, { inProcess: true, rulesFile, onWarning: (message) => warnings.push(message) });
      assert.deepEqual(await app.serve(flag, ["ada"]), { ada: "b" });
      assert.match(warnings.join(), /ignoring the rules/);
      await app.provider.onClose();
    }
  });

  test("lets a remote provider's process exit", async () => {
    const options = JSON.stringify({ url: node.url, token: node.token, timeoutMs: 600_000 });
    const script = `new (require("featureops/node").FeatureOpsProvider)(${options}).resolveStringEvaluation("${await node.launched("brief")}", "", {})
      .then(({ value }) => setTimeout(() => console.log(value), 100))`;
    assert.equal((await promisify(execFile)(process.execPath, ["-e", script], { timeout: 90_000 })).stdout, "b\n");
  });
});
