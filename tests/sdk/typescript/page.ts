// The application in the browser test.
import { type EvaluationContext, OpenFeature, ProviderEvents } from "@openfeature/web-sdk";
import { FeatureOpsProvider, type WebOptions } from "featureops/web";

const client = OpenFeature.getClient();
let provider: FeatureOpsProvider;

const shop = {
  events: [] as string[],
  warnings: [] as string[],
  changed: [] as string[],
  /** Resolves to whether the first load worked. */
  open(options: WebOptions, context: EvaluationContext): Promise<boolean> {
    provider = new FeatureOpsProvider({ onWarning: (message) => shop.warnings.push(message), ...options });
    const loading = OpenFeature.setProviderAndWait(provider, context);
    for (const name of ["Ready", "Stale", "Error"] as const) client.addHandler(ProviderEvents[name], () => void shop.events.push(name));
    client.addHandler(ProviderEvents.ConfigurationChanged, (details) => void shop.changed.push(...(details?.flagsChanged ?? [])));
    return loading.then(() => true, () => false);
  },
  become: (context: EvaluationContext) => OpenFeature.setContext(context),
  read: (flag: string) => client.getStringValue(flag, "fallback"),
  details: (flags: string[]) =>
    Object.fromEntries(flags.map((flag) => client.getStringDetails(flag, "")).map(({ flagKey, variant, reason }) => [flagKey, [variant ?? null, reason]])),
  readBoolean: (flag: string) => client.getBooleanDetails(flag, false).errorCode,
  buy: () => client.track("orders"),
  flush: () => provider.flush(),
  restart: () => OpenFeature.close().then(() => OpenFeature.setProviderAndWait(provider)),
  state: () => ({ status: client.providerStatus as string, events: shop.events, warnings: shop.warnings, changed: shop.changed }),
};

export type Shop = Omit<typeof shop, "events" | "warnings" | "changed">;
Object.assign(globalThis, { shop });
