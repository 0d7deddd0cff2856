// Measures a read in Node.js beside LaunchDarkly's and Unleash's SDKs, and a change among few and among many flags.
// Usage: main.js [--rounds N] [--reads N]. It fails if a target is missed.
import { writeFileSync } from "node:fs";
import { parseArgs } from "node:util";
import { eventually, folder, Node } from "../typescript/harness.js";
import { rulesOf, ScriptedNode } from "../typescript/scripted-node.js";
import { ask, interleaved, median, ratio, reply, start } from "./rounds.js";

/** `counts` says what the SDK does for a read besides evaluating. `baseline` is the row of LaunchDarkly to compare with. */
type Row = { title: string; sdk: string; load: "split" | "returning" | "new"; counts: string; baseline: number; hasTarget?: boolean };

const READ_TARGET = 1.2;
const CHANGE_TARGET = 2;
const FLAGS = Array.from({ length: 20 }, (_, number) => `flag-${number}`);
const PLANS = ["pro", "team"];
/** Enough to include the rewriting of a large rules file, which happens once in about 500 changes. */
const CHANGES = 600;
const ROWS: Row[] = [
  { title: "50% split: LaunchDarkly", sdk: "launchdarkly", load: "split", counts: "nothing", baseline: 0 },
  { title: "50% split: Unleash", sdk: "unleash", load: "split", counts: "nothing", baseline: 0 },
  { title: "50% split: featureops", sdk: "featureops", load: "split", counts: "every read, and samples of contexts", baseline: 0, hasTarget: true },
  { title: "  through OpenFeature's client", sdk: "openfeature", load: "split", counts: "the same", baseline: 0 },
  { title: "Experiment: LaunchDarkly", sdk: "launchdarkly", load: "returning", counts: "nothing", baseline: 4 },
  { title: "Experiment: featureops", sdk: "featureops", load: "returning", counts: "every read, and each user once a minute", baseline: 4, hasTarget: true },
  { title: "  when every user is new", sdk: "featureops", load: "new", counts: "an exposure for every read", baseline: 4 },
];

const { values } = parseArgs({ options: { rounds: { type: "string" }, reads: { type: "string" } } });
const rounds = Number(values.rounds ?? 9);
const reads = Number(values.reads ?? 100_000);

function writeVendorFiles(): void {
  const variations = [0, 1].map((variation) => ({ variation, weight: 50_000 }));
  const plain = { version: 1, on: true, salt: "salt", variations: [true, false], offVariation: 1 };
  const clauses = [{ contextKind: "user", attribute: "plan", op: "in", values: PLANS, negate: false }];
  const split = { ...plain, fallthrough: { variation: 1 }, rules: [{ id: "plans", clauses, rollout: { variations } }] };
  const tested = { ...plain, key: "tested", fallthrough: { rollout: { kind: "experiment", seed: 1, variations } } };
  const flags = { ...Object.fromEntries(FLAGS.map((key) => [key, { ...split, key }])), tested };
  writeFileSync(`${folder}/launchdarkly.json`, JSON.stringify({ flags }));

  const constraints = [{ contextName: "plan", operator: "IN", values: PLANS }];
  const strategy = (groupId: string): object => ({ name: "flexibleRollout", parameters: { rollout: "50", stickiness: "userId", groupId }, constraints });
  writeFileSync(`${folder}/unleash.json`, JSON.stringify(FLAGS.map((name) => ({ name, enabled: true, strategies: [strategy(name)] }))));
}

async function startNode(): Promise<Node> {
  const node = await Node.start("--role evaluate --role track");
  const boolean = "--type boolean --variant on=true --variant off=false --default off --safe off";
  const rule = `plan in ${JSON.stringify(PLANS)} -> split on=50%,off=50%`.replaceAll(" ", "\t");
  for (const flag of FLAGS) await node.cli(`flag set ${flag} ${boolean} --rule ${rule}`);
  await node.cli(`flag set tested ${boolean}`);
  await node.cli("experiment create tested --flag tested --arm off --arm on --established on --policy fixed --primary-metric orders");
  await node.cli("experiment start tested");
  return node;
}

/** Each resolves to whether its targets are met. */
async function compareReads(): Promise<boolean> {
  writeVendorFiles();
  const node = await startNode();
  const measurements = [];
  for (const { sdk, load } of ROWS) {
    const child = start("reader.js", [sdk, load, folder, node.url, node.token]);
    await reply(child);
    // A node has to store each new user, and the client is slow.
    measurements.push(() => ask(child, load === "new" || sdk === "openfeature" ? Math.ceil(reads / 10) : reads));
  }

  const results = await interleaved(rounds, measurements);
  console.log(`Node.js ${process.version}: processor time of a read with five attributes, median of ${rounds} rounds, with the sending of reports`);
  console.log(`${"".padEnd(32)}     µs  x LaunchDarkly  What it counts`);
  const verdicts = ROWS.map(({ title, counts, baseline, hasTarget }, index) => {
    const times = ratio(results[index], results[baseline]);
    const isMissed = hasTarget && times > READ_TARGET;
    const figures = median(results[index]).toFixed(2).padStart(7) + times.toFixed(2).padStart(16);
    console.log(`${title.padEnd(32)}${figures}  ${counts}${isMissed ? `; MISSES the target of ${READ_TARGET}` : ""}`);
    return !isMissed;
  });
  return verdicts.every(Boolean);
}

/** A scripted server sends the changes, because a node sends only two a second. */
async function changeMeasurement(flags: number): Promise<() => Promise<number>> {
  const rule = (share: number): object => ({
    if: [{ $condition: { attribute: "plan", test: "in", values: PLANS } }, { fractional: [["b", share], ["a", 10_000 - share]] }],
  });
  const node = await ScriptedNode.start(rulesOf(Object.fromEntries(Array.from({ length: flags }, (_, number) => [`flag-${number}`, rule(0)]))));
  const child = start("follower.js", [`${folder}/${flags}.json`, node.url]);
  await reply(child);
  await eventually(() => node.isFollowed, true);
  let sent = 0;
  return async () => {
    const before = await ask(child, "time");
    for (let left = CHANGES; left > 0; left--) {
      sent += 1;
      node.change(rulesOf({ [`flag-${sent % flags}`]: rule(1 + (sent % 9_973)) }));
      await reply(child);
    }
    return ((await ask(child, "time")) - before) / CHANGES;
  };
}

async function compareChanges(): Promise<boolean> {
  const [few, many] = await interleaved(Math.min(rounds, 3), [await changeMeasurement(100), await changeMeasurement(10_000)]);
  const times = ratio(many, few);
  console.log("Processor time of one change, with its event, a read and the rules file");
  console.log(`${median(few).toFixed(0)} µs at 100 flags, ${median(many).toFixed(0)} µs at 10,000: ${times.toFixed(2)} times, and the target is ${CHANGE_TARGET}`);
  return times <= CHANGE_TARGET;
}

const verdicts = [await compareReads(), await compareChanges()];
process.exit(verdicts.every(Boolean) ? 0 : 1);
