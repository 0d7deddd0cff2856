// An application with one provider of each Node.js kind. It takes a job per line, and prints a line per read.
import { createInterface } from "node:readline";
import { FlagdProvider } from "@openfeature/flagd-provider";
import { OFREPProvider } from "@openfeature/ofrep-provider";
import { OpenFeature, type Provider } from "@openfeature/server-sdk";
import { FeatureOpsProvider } from "featureops/node";
import { type Job, keepReading, type Own } from "./reading.js";

type FlagdService = { _metadata: Map<string, string>; _client: { eventStream(request: object, ...rest: object[]): unknown } };

/** The provider has no option for a token, so this adds the header that a service mesh would. */
function flagd(url: string, token: string): Provider {
  const provider = new FlagdProvider({ host: "127.0.0.1", port: Number(new URL(url).port), deadlineMs: 5_000, retryBackoffMaxMs: 1_000 });
  const { _metadata: headers, _client: client } = (provider as unknown as { _service: FlagdService })._service;
  const eventStream = client.eventStream.bind(client);
  headers.set("authorization", `Bearer ${token}`);
  client.eventStream = (request, options) => eventStream(request, headers, options);
  return provider;
}

function provider({ kind, urls, token }: Own): Provider {
  if (kind === "node-flagd") return flagd(urls[0], token);
  if (kind !== "node-ofrep") return new FeatureOpsProvider({ url: urls, token, inProcess: kind === "node-in-process", onWarning: () => {} });
  return new OFREPProvider({
    baseUrl: urls[0],
    headers: [["authorization", `Bearer ${token}`]],
    fetchImplementation: (request) => fetch(request, { signal: AbortSignal.timeout(5_000) }),
  });
}

// Each of our providers listens for the exit.
process.setMaxListeners(0);

for await (const line of createInterface(process.stdin)) {
  const job = JSON.parse(line) as Job;
  for (const own of job.clients.filter(({ kind }) => kind.startsWith("node"))) {
    void keepReading(job, own, OpenFeature.getClient(own.name), () => OpenFeature.setProviderAndWait(own.name, provider(own)));
  }
}
process.exit(0);
