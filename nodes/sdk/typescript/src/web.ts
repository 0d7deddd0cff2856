// The provider for browsers: the official OFREP provider fetches all flags, and this one reports which are read.

import { OFREPWebProvider } from "@openfeature/ofrep-web-provider";
import type { EvaluationContext, Hook, TrackingEventDetails } from "@openfeature/web-sdk";
import { baseUrl, headers, type Options, Reporter } from "./reporter.js";

export interface WebOptions extends Options {
  /** Milliseconds between refreshes. Default: 30,000. */
  pollInterval?: number;
}

export class FeatureOpsProvider extends OFREPWebProvider {
  override readonly metadata = { name: "featureops" };
  override readonly hooks: Hook[] = [
    {
      finally: ({ flagKey, context }, { errorCode, variant, flagMetadata }) => {
        const receipt = this.contextChanges > 0 ? undefined : flagMetadata.featureopsReceipt;
        this.reporter.evaluated(flagKey, errorCode ? undefined : variant, context, { receipt });
      },
    },
  ];
  private readonly reporter: Reporter;
  private readonly listeners = new AbortController();
  private contextChanges = 0;

  constructor(options: WebOptions) {
    super({
      baseUrl: baseUrl(options),
      headers: headers(options),
      timeoutMs: options.timeoutMs ?? 5_000,
      // A value from an earlier visit may have been rolled back since.
      cacheMode: "network-first",
      // An event stream would hold a connection per visitor, and cannot send a token.
      changeDetection: "polling",
      pollInterval: options.pollInterval ?? 30_000,
    });
    // A closing page may send 64 KiB in all.
    this.reporter = new Reporter(options, 14_000);
    const hidden = (): void => {
      if (document.visibilityState === "hidden") this.reporter.sendBeforeUnload();
    };
    const { signal } = this.listeners;
    globalThis.document?.addEventListener("visibilitychange", hidden, { signal });
    globalThis.addEventListener?.("pagehide", () => this.reporter.sendBeforeUnload(), { signal });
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

  /** Until this resolves, the application still reads the previous user's values. */
  override async onContextChange(previous: EvaluationContext, next: EvaluationContext): Promise<void> {
    this.contextChanges += 1;
    await super.onContextChange(previous, next).finally(() => (this.contextChanges -= 1));
  }

  override async onClose(): Promise<void> {
    await this.reporter.close();
    this.listeners.abort();
    await super.onClose?.();
  }
}
