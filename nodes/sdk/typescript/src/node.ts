// The provider for Node.js: delegates evaluation to an official provider and adds tracking.

import { OFREPProvider } from "@openfeature/ofrep-provider";
import type { EvaluationContext, Hook, Provider, TrackingEventDetails } from "@openfeature/server-sdk";
import { baseUrl, headers, type Options, Reporter } from "./reporter.js";

export interface NodeOptions extends Options {
  /** A provider that evaluates in process. Its evaluations are reported as usage and exposures. */
  local?: Provider;
}

export class FeatureOpsProvider implements Provider {
  readonly runsOn = "server";
  readonly metadata = { name: "featureops" };
  readonly hooks: Hook[];
  readonly events: Provider["events"];
  private readonly evaluator: Provider;
  private readonly reporter: Reporter;
  private readonly beforeExit = (): void => void this.reporter.close();

  constructor(options: NodeOptions) {
    this.reporter = new Reporter(options, 128_000);
    this.evaluator =
      options.local ??
      new OFREPProvider({
        baseUrl: baseUrl(options),
        headers: headers(options),
        fetchImplementation: (input, init) =>
          fetch(input, { ...init, signal: AbortSignal.timeout(options.timeoutMs ?? 5_000) }),
      });
    const report: Hook = {
      finally: ({ flagKey, context }, { errorCode, variant }) =>
        this.reporter.evaluated(flagKey, errorCode ? undefined : variant, context),
    };
    this.hooks = options.local ? [...(options.local.hooks ?? []), report] : [];
    this.events = this.evaluator.events;
    process.once("beforeExit", this.beforeExit);
  }

  /** Events lost to a full queue, invalid input or a rejection. */
  get dropped(): number {
    return this.reporter.dropped;
  }

  /** Waits until the server has answered for every earlier event. Resolves to false on timeout. */
  flush(timeoutMs?: number): Promise<boolean> {
    return this.reporter.flush(timeoutMs);
  }

  track(metric: string, context?: EvaluationContext, details?: TrackingEventDetails): void {
    this.reporter.track(metric, context, details);
  }

  async initialize(context?: EvaluationContext): Promise<void> {
    await this.evaluator.initialize?.(context);
  }

  async onClose(): Promise<void> {
    process.off("beforeExit", this.beforeExit);
    await this.reporter.close();
    await this.evaluator.onClose?.();
  }

  resolveBooleanEvaluation: Provider["resolveBooleanEvaluation"] = (...call) =>
    this.evaluator.resolveBooleanEvaluation(...call);
  resolveStringEvaluation: Provider["resolveStringEvaluation"] = (...call) =>
    this.evaluator.resolveStringEvaluation(...call);
  resolveNumberEvaluation: Provider["resolveNumberEvaluation"] = (...call) =>
    this.evaluator.resolveNumberEvaluation(...call);
  resolveObjectEvaluation: Provider["resolveObjectEvaluation"] = (...call) =>
    this.evaluator.resolveObjectEvaluation(...call);
}
