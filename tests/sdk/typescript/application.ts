// An application with the Node.js provider, in an OpenFeature domain of its own.
import type { TestContext } from "node:test";
import { OpenFeature, ProviderEvents } from "@openfeature/server-sdk";
import { FeatureOpsProvider, type NodeOptions } from "featureops/node";
import type { Node, Served } from "./harness.js";

let domains = 0;

export function applications(node: Node) {
  function connect(t: TestContext, options: Partial<NodeOptions> = {}) {
    const provider = new FeatureOpsProvider({ url: node.url, token: node.token, timeoutMs: 30_000, onWarning() {}, ...options });
    t.after(() => provider.onClose());
    const [domain, events]: [string, string[]] = [`test-${domains++}`, []];
    const ready = OpenFeature.setProviderAndWait(domain, provider);
    const client = OpenFeature.getClient(domain);
    for (const name of ["Ready", "Stale", "Error"] as const) client.addHandler(ProviderEvents[name], () => void events.push(name));

    async function serve(flag: string, keys: unknown[]): Promise<Served> {
      const served: Served = {};
      for (const key of keys) served[String(key)] = await client.getStringValue(flag, "fallback", { targetingKey: key as string });
      return served;
    }
    const buy = (keys: unknown[]): void => keys.forEach((key) => client.track("orders", { targetingKey: key as string }));
    return { provider, client, events, serve, buy, ready };
  }

  async function connected(t: TestContext, options?: Partial<NodeOptions>): Promise<ReturnType<typeof connect>> {
    const app = connect(t, options);
    await app.ready;
    return app;
  }

  return { connect, connected };
}

export function variants(served: Served): string[] {
  return [...new Set(Object.values(served))].sort();
}
