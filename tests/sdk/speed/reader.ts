// One SDK's process. It gets a number of reads, and answers with the processor time of one, in microseconds.
// Usage: reader.js SDK split|returning|new FOLDER URL TOKEN
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { processorMicroseconds } from "./rounds.js";

interface Sdk<User> {
  user(key: string): User;
  read(flag: string, user: User): unknown;
  /** Whether the result of a read is the variant `on`. */
  isOn(result: unknown): boolean;
  /** Sends what the reads have queued. */
  flush?(): Promise<void>;
}

const ATTRIBUTES = { plan: "pro", country: "DE", email: "ada@example.com", age: 36, beta: false };
const USERS = 5_000;
const FLAGS = 20;
const [name, load, folder, url, token] = process.argv.slice(2);

async function launchDarkly(): Promise<Sdk<{ kind: string; key: string }>> {
  const { init } = await import("@launchdarkly/node-server-sdk");
  const { FileDataSourceFactory } = await import("@launchdarkly/node-server-sdk/integrations");
  const updateProcessor = new FileDataSourceFactory({ paths: [`${folder}/launchdarkly.json`] }).getFactory();
  const client = init("none", { updateProcessor, sendEvents: false, diagnosticOptOut: true, baseUri: url, streamUri: url, eventsUri: url });
  await client.waitForInitialization({ timeout: 60 });
  return { user: (key) => ({ kind: "user", key, ...ATTRIBUTES }), read: (flag, user) => client.variation(flag, user, false), isOn: Boolean };
}

async function unleash(): Promise<Sdk<{ userId: string }>> {
  const { InMemStorageProvider, Unleash } = await import("unleash-client");
  const bootstrap = { data: JSON.parse(readFileSync(`${folder}/unleash.json`, "utf8")) };
  const client = new Unleash({ url, appName: "speed", bootstrap, refreshInterval: 0, disableMetrics: true, storageProvider: new InMemStorageProvider() });
  await new Promise((resolve) => client.once("ready", resolve));
  return { user: (userId) => ({ userId, properties: { ...ATTRIBUTES } }), read: (flag, user) => client.isEnabled(flag, user), isOn: Boolean };
}

async function featureOps(): Promise<Sdk<{ targetingKey: string }>> {
  const { OpenFeature } = await import("@openfeature/server-sdk");
  const { FeatureOpsProvider } = await import("featureops/node");
  const provider = new FeatureOpsProvider({ url, token, inProcess: true, timeoutMs: 120_000 });
  await OpenFeature.setProviderAndWait(provider);
  const client = OpenFeature.getClient();
  return {
    user: (targetingKey) => ({ targetingKey, ...ATTRIBUTES }),
    read:
      name === "openfeature"
        ? (flag, user) => client.getBooleanDetails(flag, false, user)
        : (flag, user) => provider.resolveBooleanEvaluation(flag, false, user, console),
    isOn: (result) => (result as { value: boolean }).value,
    flush: async () => assert(await provider.flush(), "events were lost"),
  };
}

const sdk: Sdk<object> = await (name === "launchdarkly" ? launchDarkly() : name === "unleash" ? unleash() : featureOps());
const flags = load === "split" ? Array.from({ length: FLAGS }, (_, number) => `flag-${number}`) : ["tested"];
let made = 0;
const newUsers = (count: number): object[] => Array.from({ length: count }, () => sdk.user(`${load}-${made++}`));
const knownUsers = newUsers(USERS);

async function measure(reads: number): Promise<number> {
  const users = load === "new" ? newUsers(reads) : knownUsers;
  const start = processorMicroseconds();
  let on = 0;
  for (let number = 0; number < reads; number++) {
    if (sdk.isOn(await sdk.read(flags[number % flags.length], users[number % users.length]))) on += 1;
  }
  await sdk.flush?.();
  const spent = processorMicroseconds() - start;
  assert(Math.abs(on / reads - 0.5) < 0.1, `${on} of ${reads} reads were on`);
  return spent / reads;
}

process.on("message", async (reads: number) => process.send?.(await measure(reads)));
process.send?.(0);
