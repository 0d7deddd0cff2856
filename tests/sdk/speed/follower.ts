// A provider with a rules file. It answers each change, and each message, with its processor time so far.
// Usage: follower.js RULES_FILE URL
import assert from "node:assert/strict";
import { OpenFeature, ProviderEvents } from "@openfeature/server-sdk";
import { FeatureOpsProvider } from "featureops/node";
import { processorMicroseconds } from "./rounds.js";

const [rulesFile, url] = process.argv.slice(2);
const provider = new FeatureOpsProvider({ url, rulesFile, inProcess: true, timeoutMs: 120_000, onWarning() {} });
await OpenFeature.setProviderAndWait(provider);
const { file } = (provider as unknown as { sync: { file: { written: Promise<void> } } }).sync;

async function report(): Promise<void> {
  await file.written;
  process.send?.(processorMicroseconds());
}

OpenFeature.addHandler(ProviderEvents.ConfigurationChanged, async (event) => {
  const [flag, ...others] = (event?.flagsChanged ?? []) as string[];
  const { reason } = await provider.resolveStringEvaluation(flag, "", { targetingKey: "ada", plan: "pro" }, console);
  assert.deepEqual([reason, others], ["SPLIT", []]);
  await report();
});
process.on("message", report);
await report();
