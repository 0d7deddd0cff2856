// The Node.js counterpart of shop.py.
import assert from "node:assert/strict";
import { text } from "node:stream/consumers";
import { OpenFeature } from "@openfeature/server-sdk";
import { FeatureOpsProvider } from "featureops/node";

const [url, token, flag] = process.argv.slice(2);
const inProcess = flag.endsWith("in-process");
assert.throws(() => new FeatureOpsProvider({ url, local: {} }), /unknown option 'local'/);
const provider = new FeatureOpsProvider({ url, token, inProcess, timeoutMs: 60_000 });
await OpenFeature.setProviderAndWait(provider);
const client = OpenFeature.getClient();
const users = Array.from({ length: 100 }, (_, n) => ({ targetingKey: `${flag}-${n}`, plan: n < 10 ? "staff" : "free" }));
const served = [];
for (const user of [...users, ...users]) served.push(await client.getStringValue(flag, "none", user));
assert(await provider.flush());

const unreachable = new FeatureOpsProvider({ url: `${url}/down`, maxQueue: 5, timeoutMs: 0 });
for (const user of users) unreachable.track("revenue", user);
assert.deepEqual([unreachable.dropped, await unreachable.flush(100)], [95, false]);
client.track("revenue");
client.track("revenue", users[20], { value: "12 EUR" });
assert.equal(provider.dropped, 2);

console.log(JSON.stringify(served.slice(10, 100)));
await text(process.stdin);
const awkward = { at: new Date(), huge: "x".repeat(9_000), big: 1n, cut: "\ud83d" };
for (const user of users) client.track("revenue", user, { value: 2.5, ...awkward });
// The sync stream keeps the process alive.
if (inProcess) await OpenFeature.close();
