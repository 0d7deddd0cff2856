// A serverless handler in CommonJS, called whenever the event loop is empty. Usage: handler.cjs URL TOKEN FLAG
import { OpenFeature } from "@openfeature/server-sdk";
import { FeatureOpsProvider } from "featureops/node";
import type { WebOptions } from "featureops/web";

const [url, token, flag] = process.argv.slice(2);
const options: WebOptions = { url, token, timeoutMs: 60_000 };
const provider = new FeatureOpsProvider(options);
const served: Record<string, string> = {};

async function handle(call: number): Promise<void> {
  await OpenFeature.setProviderAndWait(provider);
  const [client, targetingKey] = [OpenFeature.getClient(), `${flag}-${call}`];
  served[targetingKey] = await client.getStringValue(flag, "fallback", { targetingKey });
  client.track("orders", { targetingKey });
  // Handlers flush, close, or do neither.
  if (call % 3 === 0) await provider.flush();
  if (call % 3 === 1) await OpenFeature.close();
}

let calls = 0;
process.on("beforeExit", () => calls < 12 && handle(calls++));
process.on("exit", () => console.log(JSON.stringify({ served, dropped: provider.dropped })));
