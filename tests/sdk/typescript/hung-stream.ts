// A sync stream that goes silent is given up only after 30 s, so only the full check names this file.
import assert from "node:assert/strict";
import { test } from "node:test";
import { OpenFeature } from "@openfeature/server-sdk";
import { FeatureOpsProvider } from "featureops/node";
import { eventually, Node, users } from "./harness.js";

test("a trip arrives through another node when the sync stream hangs", async (t) => {
  const node = await Node.start("--role evaluate --role track");
  const [flag, first, client] = [await node.experiment("hung"), await node.relay(), OpenFeature.getClient()];
  t.after(() => OpenFeature.close());
  await OpenFeature.setProviderAndWait(new FeatureOpsProvider({ url: [first.url, node.url], token: node.token, inProcess: true, timeoutMs: 8_000 }));
  const variants = async (): Promise<Set<string>> =>
    new Set(await Promise.all(users(flag).map((targetingKey) => client.getStringValue(flag, "fallback", { targetingKey }))));
  await node.cli("flag set streamed --type boolean --variant on=true --default on");
  await eventually(() => client.getBooleanValue("streamed", false), true);
  first.set("hung");
  await node.cli(`trip ${flag} --reason test`);
  assert((await variants()).has("b"));
  await eventually(variants, new Set(["a"]));
});
