// A page with our web provider or the stock OFREP one.
import { OFREPWebProvider } from "@openfeature/ofrep-web-provider";
import { OpenFeature, type Provider } from "@openfeature/web-sdk";
import { FeatureOpsProvider } from "featureops/web";
import { type Job, keepReading, type Own } from "./reading.js";

function provider({ kind, urls, token }: Own): Provider {
  if (kind === "page-ours") return new FeatureOpsProvider({ url: urls, token });
  return new OFREPWebProvider({ baseUrl: urls[0], headers: [["authorization", `Bearer ${token}`]] });
}

function begin(job: Job, own: Own): void {
  void keepReading(job, own, OpenFeature.getClient(), () => OpenFeature.setProviderAndWait(provider(own), job.user));
}

Object.assign(globalThis, { begin });
