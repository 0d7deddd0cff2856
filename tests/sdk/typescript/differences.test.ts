// The Node.js provider against a scripted server: differences, the rules file, and answers that could not check a rule.
import assert from "node:assert/strict";
import { appendFileSync, existsSync, readFileSync, writeFileSync } from "node:fs";
import { describe, type TestContext, test } from "node:test";
import { type EvaluationContext, ProviderEvents } from "@openfeature/server-sdk";
import { FeatureOpsProvider, type NodeOptions } from "featureops/node";
import { eventually, folder, unusedUrl, users } from "./harness.js";
import { always, rulesOf, ScriptedNode } from "./scripted-node.js";

const EXPERIMENT = { $experiment: { rule: { fractional: [["a", 0], ["b", 1]] }, links: {} } };
// Each open provider listens for the end of the process.
process.setMaxListeners(50);

function isPlan(plan: string): object {
  return { $condition: { attribute: "plan", test: "in", values: [plan] } };
}

async function open(t: TestContext, options: NodeOptions) {
  const warnings: string[] = [];
  const changes: unknown[] = [];
  const provider = new FeatureOpsProvider({ inProcess: true, timeoutMs: 30_000, onWarning: (message) => warnings.push(message), ...options });
  t.after(() => provider.onClose());
  provider.events.addHandler(ProviderEvents.ConfigurationChanged, (event) => void changes.push([...((event?.flagsChanged ?? []) as string[])].sort()));
  await provider.initialize().catch(() => {});
  const details = (flag: string, context: EvaluationContext = {}) => provider.resolveStringEvaluation(flag, "fallback", context, console);
  const read = async (flag: string, context?: EvaluationContext): Promise<string> => (await details(flag, context)).value;
  return { provider, warnings, changes, details, read };
}

async function follow(t: TestContext, node: ScriptedNode, options: Partial<NodeOptions> = {}): ReturnType<typeof open> {
  const app = await open(t, { url: node.url, ...options });
  await eventually(() => node.isFollowed, true);
  return app;
}

describe("the Node.js provider's copy of the rules", { concurrency: 4 }, () => {
  test("takes differences, and announces the flags that they reach", async (t) => {
    const segments = { "p/inner": isPlan("pro"), "p/outer": { $segment: "p/inner" } };
    const prerequisites = { "p/parent": { targeting: { if: [{ $segment: "p/outer" }, "b"] }, defaultVariant: "a" } };
    const flags = { child: { if: [{ $serves: ["p/parent", ["b"]] }, "b"] }, constructor: always("a"), old: always("b"), same: always("b") };
    const node = await ScriptedNode.start(rulesOf(flags, { segments, prerequisites, clientFlags: ["old", "same"] }));
    const { provider, changes, read } = await follow(t, node);
    const values = (): Promise<string[]> => Promise.all(["child", "constructor", "old", "added"].map((flag) => read(flag, { plan: "pro" })));
    assert.deepEqual(await values(), ["b", "a", "b", "fallback"]);

    node.change(rulesOf({ constructor: always("b"), added: always("b"), same: always("b") }, { clientFlags: ["added"] }), { flags: ["old", "unknown"] });
    await eventually(values, ["b", "b", "fallback", "b"]);
    assert.deepEqual((await provider.bootstrap({})).flags?.map(({ key }) => key), ["added"]);
    node.change(rulesOf({}, { segments: { "p/inner": isPlan("team") } }));
    await eventually(values, ["a", "b", "fallback", "b"]);
    node.change(rulesOf({ child: always("b") }), { segments: Object.keys(segments), prerequisites: ["p/parent"] });
    await eventually(() => changes, [["added", "constructor", "old"], ["child"], ["child"]]);
  });

  test("keeps its rules when a difference does not fit, and asks for all of them", async (t) => {
    for (const spoiled of [{ base: "lost" }, { digest: "other" }, { dropped: null }, { flags: { one: rulesOf({ one: always("a") }).flags.one, two: 2 } }]) {
      const node = await ScriptedNode.start(rulesOf({ one: always("b") }));
      const { changes, warnings, read } = await follow(t, node);
      node.rules = rulesOf({ one: always("b"), two: always("b") });
      node.change(rulesOf({ one: always("a") }), {}, spoiled);
      await eventually(() => read("two"), "b");
      assert.deepEqual([await read("one"), changes, warnings], ["b", [["two"]], []]);
      const syncs = (): unknown[] => node.requests.filter(({ path }) => path.endsWith("/SyncFlags")).map(({ headers }) => headers["featureops-rules"]);
      await eventually(syncs, [undefined, "rules-1", undefined, "rules-2"]);
    }
  });

  test("saves a change beside a large rules file, and starts from both", async (t) => {
    const rulesFile = `${folder}/large.json`;
    const node = await ScriptedNode.start(rulesOf(Object.fromEntries(users("flag", 1_000).map((flag) => [flag, always("a")]))));
    const { provider, read } = await follow(t, node, { rulesFile });
    const restarted = async (): Promise<string[]> => {
      const app = await open(t, { url: await unusedUrl(), rulesFile, timeoutMs: 100 });
      const values = await Promise.all(users("flag", 4).map((flag) => app.read(flag)));
      await app.provider.onClose();
      return values;
    };
    await eventually(() => existsSync(rulesFile), true);
    const whole = readFileSync(rulesFile, "utf8");

    node.change(rulesOf({ "flag-0": always("b") }));
    await eventually(restarted, ["b", "a", "a", "a"]);
    appendFileSync(`${rulesFile}.changes`, '{"position": 9, "cut by a cra');
    node.change(rulesOf({}), { flags: ["flag-1"] });
    await eventually(restarted, ["b", "fallback", "a", "a"]);
    assert.equal(readFileSync(rulesFile, "utf8"), whole);

    // Another worker has saved rules that this one never had.
    writeFileSync(rulesFile, whole.replace('"rules-1"', '"others"'));
    node.change(rulesOf({ "flag-2": always("b") }));
    await eventually(async () => [await restarted(), existsSync(`${rulesFile}.changes`)], [["b", "fallback", "b", "a"], false]);

    node.change(rulesOf({ "flag-3": { if: [isPlan("x".repeat(300_000)), "a", "b"] } }));
    await eventually(() => read("flag-3"), "b");
    await provider.onClose();
    assert.deepEqual([await restarted(), existsSync(`${rulesFile}.changes`)], [["b", "fallback", "b", "b"], false]);
  });

  test("ignores a rules file of another token, unless the environment is named", async (t) => {
    for (const environment of [undefined, "staging"]) {
      const rulesFile = `${folder}/token-${environment}.json`;
      const node = await ScriptedNode.start(rulesOf({ one: always("b") }));
      await (await follow(t, node, { rulesFile, environment, token: "staging-secret" })).provider.onClose();
      assert(!readFileSync(rulesFile, "utf8").includes("staging-secret"));
      const offline = { url: await unusedUrl(), rulesFile, environment, timeoutMs: 300 };
      assert.equal(await (await open(t, { ...offline, token: "staging-secret" })).read("one"), "b");
      const other = await open(t, { ...offline, token: "another-secret" });
      assert.deepEqual([await other.read("one"), /another token/.test(other.warnings.join())], environment ? ["b", false] : ["fallback", true]);

      // As providers up to 0.1.4 wrote it.
      writeFileSync(rulesFile, readFileSync(rulesFile, "utf8").replace(/"token":"\w+",/, ""));
      assert.equal(await (await open(t, { ...offline, token: "another-secret" })).read("one"), "b");
    }
  });

  test("enrolls nobody in an outage whom a rule on an attribute from Redis may exclude", async (t) => {
    const limits = { tested: { fractional: 2, native: true, assigns: true, needsNode: true, storeAttributes: ["plan"] } };
    const node = await ScriptedNode.start(rulesOf({ tested: { if: [isPlan("enterprise"), "a", EXPERIMENT] } }, { limits, clientFlags: ["tested"] }));
    const { provider, details, read } = await follow(t, node);
    node.answer = { key: "tested", reason: "SPLIT", variant: "b", value: "b", metadata: { featureopsReceipt: "signed" } };
    await read("tested", { targetingKey: "enrolled" });
    node.answer = undefined;

    const { value, reason, flagMetadata } = await details("tested", { targetingKey: "unknown" });
    assert.deepEqual([value, reason, flagMetadata], ["a", "STALE", { featureopsFeatureStore: "UNAVAILABLE" }]);
    assert.equal((await provider.bootstrap({ targetingKey: "unknown" })).flags?.[0].metadata?.featureopsExperiment, undefined);
    assert.equal(await read("tested", { targetingKey: "stated", plan: "pro" }), "b");
    assert.equal(await read("tested", { targetingKey: "enrolled", country: "NO" }), "b");
    assert(await provider.flush());
    const exposed = node.evaluations.filter(({ noExposure }) => !noExposure).map(({ context }) => context?.targetingKey);
    assert.deepEqual([...new Set(exposed)].sort(), ["enrolled", "stated"]);
  });

  test("reuses no answer that a node gave without Redis", async (t) => {
    const node = await ScriptedNode.start(rulesOf({ tested: always("a") }, { limits: { tested: { native: true, needsNode: true } } }));
    const { read } = await follow(t, node);
    const answered = (targetingKey: string, variant: string, featureopsFeatureStore?: string): Promise<string> => {
      node.answer = { key: "tested", reason: "DEFAULT", variant, value: variant, metadata: { featureopsFeatureStore } };
      return read("tested", { targetingKey });
    };
    assert.deepEqual([await answered("ada", "a", "UNAVAILABLE"), await answered("ada", "b"), await answered("ada", "a")], ["a", "b", "b"]);
    assert.deepEqual([await answered("ben", "b", "STALE"), await answered("ben", "a", "UNAVAILABLE"), await answered("ben", "a")], ["b", "b", "a"]);
  });

  test("reports a returning user again only if the rules or the attributes have changed, and counts every read", async (t) => {
    const rules = rulesOf({ tested: EXPERIMENT }, { limits: { tested: { fractional: 2, native: true, assigns: true } } });
    const node = await ScriptedNode.start(rules);
    const { provider, read, changes } = await follow(t, node);
    async function exposures(attributes: EvaluationContext): Promise<number> {
      for (let left = 3; left > 0; left--) await read("tested", { targetingKey: "ada", ...attributes });
      assert(await provider.flush());
      const reports = node.evaluations.splice(0);
      assert.equal(reports.reduce((sum, { count }) => sum + count, 0), 3);
      return reports.filter(({ noExposure }) => !noExposure).length;
    }

    const contexts: EvaluationContext[] = [{}, {}, { teams: ["x"] }, { teams: ["x"] }, { teams: ["y"] }, {}, { anonymousId: "v" }, { anonymousId: "v" }, {}];
    const counts = [];
    for (const context of contexts) counts.push(await exposures(context));
    assert.deepEqual(counts, [1, 0, 1, 0, 1, 1, 1, 1, 0]);
    node.change(rulesOf({ other: always("a") }));
    await eventually(() => changes.length, 1);
    assert.equal(await exposures({}), 1);
  });
});
