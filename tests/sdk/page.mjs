// Bundled for the browser test.
import { OpenFeature } from "@openfeature/web-sdk";
import { FeatureOpsProvider } from "featureops/web";

globalThis.visit = async ({ url, token, targetingKey }) => {
  await OpenFeature.setProviderAndWait(new FeatureOpsProvider({ url, token }), { targetingKey });
  const client = OpenFeature.getClient();
  const variant = client.getStringValue("web", "none");
  client.track("revenue", { value: 2.5 });
  setTimeout(() => location.assign("/thanks"));
  return variant;
};
