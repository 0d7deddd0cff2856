// The provider for browsers: serves the flags that were fetched for the page's context, and reports which are read.
import {
  type Client,
  type EvaluationContext,
  type Hook,
  type JsonValue,
  OpenFeature,
  OpenFeatureEventEmitter,
  type Provider,
  ProviderEvents,
  type ResolutionDetails,
  type TrackingEventDetails,
} from "@openfeature/web-sdk";
import { Bulk, type WebOptions } from "./bulk.js";
import { anonymousIdOf, type Fields, flatten, RECEIPT, userOf, withTextKeys } from "./context.js";
import { userAgent } from "./identity.js";
import { Nodes } from "./nodes.js";
import { type Answer, type Bootstrap, details, failure } from "./ofrep.js";
import { Log } from "./options.js";
import { Outbox } from "./outbox.js";
import { renderingClient } from "./rendering.js";
import { Reporter } from "./reporter.js";
import { mayBeUnlinkedSignIn, RecentExposures, SignIn } from "./sign-in.js";
import { Status } from "./status.js";

export type { Bootstrap, WebOptions };

/**
 * Sets the default provider, and returns a client that has the flags from a server provider's `bootstrap` at once.
 * On a server, the client serves only this request and sets no default.
 */
export function bootstrapClient(bootstrap: Bootstrap, options: WebOptions): Client {
  if (typeof window === "undefined") return renderingClient(bootstrap.flags ?? []);
  OpenFeature.setProvider(new FeatureOpsProvider(options, bootstrap), bootstrap.context);
  return OpenFeature.getClient();
}

export class FeatureOpsProvider implements Provider {
  readonly runsOn = "client";
  readonly domainScoped = true;
  readonly metadata = { name: "featureops" };
  readonly events = new OpenFeatureEventEmitter();
  readonly hooks: Hook[] = [
    {
      finally: ({ flagKey }, { errorCode, variant, flagMetadata }) => {
        const mayExpose = this.bulk.isCurrent;
        const receipt = mayExpose ? flagMetadata[RECEIPT] : undefined;
        // A relay that cannot reach a node marks an experiment's answer in place of a receipt.
        const exposes = Boolean(receipt) || (mayExpose && flagMetadata.featureopsExperiment === true);
        if (exposes) this.exposed = userOf(this.bulk.fields);
        if (exposes && variant && this.exposed) this.recent.note(this.exposed, flagKey, variant);
        const read = { receipt, needsContext: exposes, noExposure: !exposes, errorCode };
        this.reporter.evaluated(flagKey, errorCode ? undefined : variant, this.bulk.fields, read);
      },
    },
  ];
  private readonly log: Log;
  private readonly health: Status;
  private readonly bulk: Bulk;
  private readonly reporter: Reporter;
  private readonly signIn: SignIn;
  private readonly recent: RecentExposures;
  private readonly startsFromCache: boolean;
  private listeners?: AbortController;
  private isClosed = false;
  /** The key that was last exposed to an experiment. */
  private exposed?: string;

  /** Pass `bootstrap` through `bootstrapClient`, which also sets its context. */
  constructor(options: WebOptions, bootstrap?: Bootstrap) {
    [this.signIn, this.recent] = [new SignIn(options.storage, options.visitorCookie ?? false), new RecentExposures(options.storage)];
    this.startsFromCache = options.startFromCache ?? false;
    this.log = new Log(options);
    this.health = new Status((state, event) => this.events.emit(ProviderEvents[state], event), this.log);
    // Shared, because a closing page has one attempt, which should go to a node that answered.
    const nodes = new Nodes(options, userAgent("web", "remote", options.appName ?? globalThis.location?.host));
    this.bulk = new Bulk(options, nodes, this.health, (flagsChanged) => this.events.emit(ProviderEvents.ConfigurationChanged, { flagsChanged }));
    // A closing page may send 64 KiB in all.
    this.reporter = new Reporter(options, nodes, this.log, 14_000, new Outbox(nodes.urls, options, options.storage));
    if (bootstrap?.flags) {
      const fields = this.enter(bootstrap.context);
      this.bulk.start(fields, this.recent.of(anonymousIdOf(fields)), bootstrap.flags);
      // OpenFeature takes a provider without this method for ready, with no wait that a first render could fall into.
      Object.assign(this, { initialize: undefined });
    }
  }

  /** Events lost to a full queue, invalid input, a rejection, or an hour in the storage. */
  get dropped(): number {
    return this.reporter.dropped;
  }

  /** The nodes' answers, by flag. */
  get flagCache(): Record<string, Answer> {
    return { ...this.bulk.flags };
  }

  /** Waits until a node has answered for every earlier event. Resolves to false on timeout, or if one was dropped since the last flush. */
  flush(timeoutMs?: number): Promise<boolean> {
    return this.reporter.flush(timeoutMs);
  }

  track(metric: string, context: EvaluationContext = {}, details?: TrackingEventDetails): void {
    this.reopen();
    const { targetingKey, anonymousId } = this.bulk.fields;
    const link = withTextKeys(context).targetingKey === targetingKey && { anonymousId };
    this.reporter.track(metric, { ...link, ...context }, details);
  }

  /** Rejects if a node refuses the token or the environment, or if there are no flags for this user. */
  initialize(context: EvaluationContext = {}, domain?: string): Promise<void> {
    return this.health.during(this.start(context, domain));
  }

  /** Until this settles, the application still reads the previous context's values. */
  onContextChange(_previous: EvaluationContext, context: EvaluationContext): Promise<void> {
    const [previous, next] = [this.bulk.fields, this.signIn.enter(flatten(context, this.log))];
    if (this.exposed && this.exposed === previous.targetingKey && mayBeUnlinkedSignIn(previous, next)) {
      this.log.once("the targeting key changed without a link; if this is a sign-in, give the visitor's context 'anonymous: true'");
    }
    this.open();
    // A node gives the user the visitor's variants only if it has the visitor's exposures.
    const isSignIn = this.exposed !== undefined && this.exposed === next.anonymousId;
    const sent = isSignIn && this.bulk.isHealthy ? this.reporter.drain() : undefined;
    return this.health.during(this.bulk.load(next, this.recent.of(anonymousIdOf(next)), sent).then(() => {}));
  }

  async onClose(): Promise<void> {
    this.isClosed = true;
    this.bulk.stop();
    await this.reporter.close();
    if (this.isClosed) this.listeners?.abort();
  }

  resolveBooleanEvaluation(flag: string, fallback: boolean): ResolutionDetails<boolean> {
    return this.resolve(flag, fallback);
  }

  resolveStringEvaluation(flag: string, fallback: string): ResolutionDetails<string> {
    return this.resolve(flag, fallback);
  }

  resolveNumberEvaluation(flag: string, fallback: number): ResolutionDetails<number> {
    return this.resolve(flag, fallback);
  }

  resolveObjectEvaluation<T extends JsonValue>(flag: string, fallback: T): ResolutionDetails<T> {
    return this.resolve(flag, fallback);
  }

  private async start(context: EvaluationContext, domain?: string): Promise<void> {
    const fields = this.enter(context, domain);
    const expected = this.recent.of(anonymousIdOf(fields));
    if (this.startsFromCache && this.bulk.start(fields, expected)) return;
    const error = await this.bulk.load(fields, expected);
    if (error?.rejected) throw error;
  }

  private resolve<T>(flag: string, fallback: T): ResolutionDetails<T> {
    this.reopen();
    const { flags, isStale } = this.bulk;
    if (!flags) return failure(fallback, "PROVIDER_NOT_READY", "the flags are not loaded yet");
    if (!Object.hasOwn(flags, flag)) return failure(fallback, "FLAG_NOT_FOUND", `flag '${flag}' does not exist`);
    return details(flags[flag], fallback, isStale);
  }

  private enter(context: EvaluationContext, domain?: string): Fields {
    this.bulk.storeFor(domain);
    this.open();
    return this.signIn.enter(flatten(context, this.log));
  }

  /** OpenFeature does not initialize a provider that is set again after `close`. */
  private reopen(): void {
    if (!this.isClosed) return;
    this.open();
    void this.bulk.refresh();
  }

  private open(): void {
    this.isClosed = false;
    this.reporter.sendSaved();
    this.listeners?.abort();
    const { signal } = (this.listeners = new AbortController());
    const refresh = (): void => void (this.isClosed || this.bulk.refresh());
    const leave = (): void => {
      this.bulk.rest();
      this.reporter.sendBeforeUnload(this.bulk.isStale);
    };
    globalThis.document?.addEventListener("visibilitychange", () => (document.hidden ? leave() : refresh()), { signal });
    globalThis.addEventListener?.("pagehide", leave, { signal });
    globalThis.addEventListener?.("online", refresh, { signal });
  }
}
