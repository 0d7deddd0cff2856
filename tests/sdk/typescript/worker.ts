// An application's process with an in-process, a remote and a file provider. `python/worker.py` describes its input.
import { createInterface } from "node:readline";
import { type EvaluationContext, OpenFeature, ProviderEvents } from "@openfeature/server-sdk";
import { FeatureOpsFileProvider, FeatureOpsProvider } from "featureops/node";

type Case = [flag: string, context: EvaluationContext];
type Request = {
  read?: Case[];
  time?: Case[];
  track?: Case[];
  all?: EvaluationContext;
  with?: string[];
  flush?: boolean;
  changed?: string;
  changes?: boolean;
  warnings?: boolean;
  dropped?: boolean;
};

const [url, token, file] = process.argv.slice(2);
const warnings: string[] = [];
const options = { url, token, appName: "worker", timeoutMs: 30_000, onWarning: (message: string) => void warnings.push(message) };
const providers = { "in process": new FeatureOpsProvider({ ...options, inProcess: true }), remote: new FeatureOpsProvider(options) };
for (const [domain, provider] of Object.entries(providers)) await OpenFeature.setProviderAndWait(domain, provider);
const fromFile = new FeatureOpsFileProvider(file);
await OpenFeature.setProviderAndWait("file", fromFile);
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

async function allFlags(domain: string, context: EvaluationContext): Promise<object> {
  const provider = domain === "file" ? fromFile : providers[domain as keyof typeof providers];
  const flags = Object.entries(await provider.allFlags(context));
  return Object.fromEntries(flags.map(([flag, { variant, value }]) => [flag, [variant ?? null, value]]));
}

/** By provider, since the last call. */
function takeChanges(): object {
  return Object.fromEntries(Object.keys(providers).map((domain, index) => [domain, [...new Set(changes[index].splice(0))].sort()]));
}

async function answer(request: Request): Promise<unknown> {
  const { read, time, track, all, with: domains = [], flush, changed } = request;
  if (time) return processorSeconds(time);
  if (changed) return changes.every((flags) => flags.includes(changed));
  if (request.changes) return takeChanges();
  if (request.warnings) return warnings.splice(0);
  if (request.dropped) return Object.values(providers).reduce((sum, provider) => sum + provider.dropped, 0);
  if (all) return Object.fromEntries(await Promise.all(domains.map(async (domain) => [domain, await allFlags(domain, all)])));
  if (track) {
    for (const domain of domains) for (const [event, context] of track) OpenFeature.getClient(domain).track(event, context);
    return true;
  }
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
