// An application's process with an in-process, a remote and a file provider. `python/worker.py` describes its input.
import { createInterface } from "node:readline";
import { type EvaluationContext, OpenFeature, ProviderEvents } from "@openfeature/server-sdk";
import { FeatureOpsFileProvider, FeatureOpsProvider } from "featureops/node";

type Case = [flag: string, context: EvaluationContext];
type Request = { read?: Case[]; time?: Case[]; with?: string[]; flush?: boolean; changed?: string };

const [url, token, file] = process.argv.slice(2);
const options = { url, token, timeoutMs: 30_000, onWarning: () => {} };
const providers = { "in process": new FeatureOpsProvider({ ...options, inProcess: true }), remote: new FeatureOpsProvider(options) };
for (const [domain, provider] of Object.entries(providers)) await OpenFeature.setProviderAndWait(domain, provider);
await OpenFeature.setProviderAndWait("file", new FeatureOpsFileProvider(file));
const changes = Object.keys(providers).map((domain) => {
  const flags: string[] = [];
  OpenFeature.getClient(domain).addHandler(ProviderEvents.ConfigurationChanged, (event) => void flags.push(...(event?.flagsChanged ?? [])));
  return flags;
});

async function processorSeconds(cases: Case[]): Promise<number> {
  const client = OpenFeature.getClient("in process");
  const start = process.cpuUsage();
  for (const [flag, context] of cases) await client.getStringDetails(flag, "", context);
  const { user, system } = process.cpuUsage(start);
  return (user + system) / 1e6;
}

async function answer({ read, time, with: domains = [], flush, changed }: Request): Promise<unknown> {
  if (time) return processorSeconds(time);
  if (changed) return changes.every((flags) => flags.includes(changed));
  if (flush) return (await Promise.all(Object.values(providers).map((provider) => provider.flush(60_000)))).every(Boolean);
  if (!read) return Object.keys(providers).every((domain) => OpenFeature.getClient(domain).providerStatus === "READY");
  const answers: Record<string, unknown[]> = {};
  for (const domain of domains) {
    answers[domain] = [];
    for (const [flag, context] of read) {
      const { variant, reason } = await OpenFeature.getClient(domain).getStringDetails(flag, "", context);
      answers[domain].push([variant ?? null, reason]);
    }
  }
  return answers;
}

for await (const line of createInterface(process.stdin)) console.log(JSON.stringify(await answer(JSON.parse(line))));
await OpenFeature.close();
