// The provider for Node.js: chooses where a flag is evaluated, and starts and stops the background work.
import {
  type EvaluationContext,
  type FlagValue,
  type FlagValueType,
  type Hook,
  type Logger,
  OpenFeatureEventEmitter,
  type Provider,
  ProviderEvents,
  type ResolutionDetails,
  type TrackingEventDetails,
} from "@openfeature/server-sdk";
import { copyOf, type Fields, flatten, sorted, withTextKeys } from "./context.js";
import { host } from "./host.js";
import { userAgent } from "./identity.js";
import { LastKnown } from "./last-known.js";
import { delay, Nodes } from "./nodes.js";
import { type AllFlags, type Bootstrap, details, detailsOfAnyType } from "./ofrep.js";
import { Log, type Options, timeout } from "./options.js";
import { Remote } from "./remote.js";
import { Reporter } from "./reporter.js";
import type { LocalAnswer } from "./rules.js";
import { RulesFile } from "./rules-file.js";
import { Status } from "./status.js";
import { Sync } from "./sync.js";

export type { AllFlags, Bootstrap };
export { FeatureOpsFileProvider, type TrackedEvent } from "./file-provider.js";

export interface NodeOptions extends Options {
  /** Evaluate here, on rules that follow the nodes. Evaluations are reported as usage and exposures. */
  inProcess?: boolean;
  /** Another provider that evaluates in process. */
  local?: Provider;
  /** Limits the last known values, which are served while no node answers. Default: 16 MiB. */
  cacheBytes?: number;
  /** Where to save the rules, to start from while no node answers. A file from `featureops flag export` is only read. */
  rulesFile?: string;
}

type Resolver<T> = (flag: string, fallback: T, context: EvaluationContext, logger: Logger) => Promise<ResolutionDetails<T>>;

const METHODS = {
  boolean: "resolveBooleanEvaluation",
  string: "resolveStringEvaluation",
  number: "resolveNumberEvaluation",
  object: "resolveObjectEvaluation",
} as const;

/** A loop of evaluations in process would otherwise starve the event loop, and with it the rules and the events. */
const YIELD_EVERY = 1_000;

export class FeatureOpsProvider implements Provider {
  readonly runsOn = "server";
  readonly metadata = { name: "featureops" };
  readonly hooks: Hook[];
  readonly events: NonNullable<Provider["events"]>;
  private readonly log: Log;
  private readonly health: Status;
  private readonly reporter: Reporter;
  private readonly remote: Remote;
  private readonly sync: Sync;
  private readonly isInProcess: boolean;
  private local?: Provider;
  private isOpen = false;
  private flushedAtExit = 0;
  private evaluations = 0;

  constructor(options: NodeOptions) {
    if (options.inProcess && options.local) throw new Error("pass either inProcess or local, not both");
    this.local = options.local;
    this.hooks = [...(options.local?.hooks ?? [])];
    this.events = options.local?.events ?? new OpenFeatureEventEmitter();
    this.log = new Log(options);
    this.health = new Status((state, event) => this.events.emit(ProviderEvents[state], event), this.log);
    const mode = options.inProcess || options.local ? "in-process" : "remote";
    const agent = userAgent("node", mode, options.appName ?? globalThis.process?.env?.OTEL_SERVICE_NAME);
    // Each job stays with its own node, because a node without a quorum still evaluates but takes no events.
    this.reporter = new Reporter(options, new Nodes(options, agent), this.log, 128_000);
    this.isInProcess = options.inProcess ?? false;
    const file = options.rulesFile ? new RulesFile(options.rulesFile, options, this.log) : undefined;
    const onChange = (flagsChanged: string[]): void => this.events.emit(ProviderEvents.ConfigurationChanged, { flagsChanged });
    this.sync = new Sync(new Nodes(options, agent), timeout(options), onChange, file);
    const lastKnown = new LastKnown(options.cacheBytes ?? 16 << 20);
    this.remote = new Remote(new Nodes(options, agent), this.health, this.reporter, lastKnown, this.sync, timeout(options));
  }

  /** Events lost to a full queue, invalid input or a rejection. */
  get dropped(): number {
    return this.reporter.dropped;
  }

  /** Waits until a node has answered for every earlier event. Resolves to false on timeout, or if one was dropped since the last flush. */
  flush(timeoutMs?: number): Promise<boolean> {
    return this.reporter.flush(timeoutMs);
  }

  /**
   * A user's flags that are marked for clients, for `bootstrapClient` in the page.
   * While no node answers, they come from the provider's rules. The page can read the whole context too.
   */
  async bootstrap(context: EvaluationContext): Promise<Bootstrap> {
    this.open();
    const fields = flatten(context, this.log);
    const flags = (await this.remote.clientFlags(fields)) ?? this.sync.clientFlags(fields);
    return { context: fields as EvaluationContext, ...(flags && { flags }) };
  }

  /**
   * Every flag for this user. It is no read of any flag, so it records no exposure and no usage.
   * Rejects if no node answers and the provider has no rules.
   */
  async allFlags(context: EvaluationContext = {}): Promise<AllFlags> {
    this.open();
    const fields = flatten(context, this.log);
    const keys = this.isInProcess ? this.sync.held?.rules.keys : undefined;
    const exact = this.sync.assignments.withoutNotes(() => keys?.flatMap((flag) => this.exactAnswer(flag, fields) ?? []) ?? []);
    const others = exact.length === keys?.length ? [] : await this.remote.allFlags(fields);
    this.keepRulesForOutages();
    return Object.fromEntries([
      ...others.map(({ answer, isStale }) => [answer.key, detailsOfAnyType(answer, isStale)]),
      ...exact.map((answer) => [answer.key, detailsOfAnyType(answer)]),
    ]);
  }

  track(metric: string, context?: EvaluationContext, details?: TrackingEventDetails): void {
    this.open();
    this.reporter.track(metric, context, details);
  }

  /** Rejects if a node refuses the token or the environment, and in process if there are no rules in time. */
  initialize(context?: EvaluationContext): Promise<void> {
    const started = this.health.during(this.start(context));
    if (!this.isInProcess && !this.local) this.holdEvaluations(started);
    return started;
  }

  async onClose(): Promise<void> {
    this.isOpen = false;
    host?.off("beforeExit", this.beforeExit).off("exit", this.exit);
    this.remote.stop();
    const local = this.local;
    // flagd's gRPC client cannot be opened again, so later evaluations go to a node.
    if (local?.metadata.name === "flagd") this.local = undefined;
    await Promise.all([this.sync.stop(), this.reporter.close(), local?.onClose?.()]);
  }

  resolveBooleanEvaluation: Provider["resolveBooleanEvaluation"] = (flag, fallback, context, logger) =>
    this.resolve("boolean", flag, fallback, context, logger);
  resolveStringEvaluation: Provider["resolveStringEvaluation"] = (flag, fallback, context, logger) =>
    this.resolve("string", flag, fallback, context, logger);
  resolveNumberEvaluation: Provider["resolveNumberEvaluation"] = (flag, fallback, context, logger) =>
    this.resolve("number", flag, fallback, context, logger);
  resolveObjectEvaluation: Provider["resolveObjectEvaluation"] = (flag, fallback, context, logger) =>
    this.resolve("object", flag, fallback, context, logger);

  private async start(context?: EvaluationContext): Promise<void> {
    this.open();
    await Promise.all([this.remote.start(this.local !== undefined), this.isInProcess && this.sync.wait(), this.local?.initialize?.(context)]);
  }

  /** After a `setProvider` that nobody waits for, OpenFeature would serve code defaults until the token is checked. */
  private holdEvaluations(started: Promise<void>): void {
    const hook: Hook = { before: () => ended };
    const ended: Promise<void> = started.catch(() => {}).then(() => void this.hooks.splice(this.hooks.indexOf(hook), 1));
    this.hooks.push(hook);
  }

  private async resolve<T extends FlagValue>(
    type: FlagValueType,
    flag: string,
    fallback: T,
    context: EvaluationContext = {},
    logger: Logger,
  ): Promise<ResolutionDetails<T>> {
    this.open();
    const { local } = this;
    const fields = copyOf(context, this.log);
    if ((this.isInProcess || local) && ++this.evaluations % YIELD_EVERY === 0) await delay(0);
    if (local) {
      const resolveLocally = local[METHODS[type]] as unknown as Resolver<T>;
      return this.byOtherProvider(flag, fields, () => resolveLocally.call(local, flag, fallback, withTextKeys(context), logger));
    }

    const answer = this.isInProcess ? (this.exactAnswer(flag, fields) ?? this.sync.notReady(flag)) : undefined;
    if (!answer) return this.byNode(type, flag, fallback, sorted(fields));
    const resolved = details(answer, fallback);
    const { needsContext, reason } = answer;
    // A node would otherwise enroll the sampled reads of a tripped flag, if it is resumed before they arrive.
    const noExposure = reason === "STALE" || !(needsContext || reason === "SPLIT");
    const read = { errorCode: resolved.errorCode, needsContext, noExposure, version: this.sync.held?.version };
    const waiting = this.reporter.evaluatedPatiently(flag, resolved.variant, fields, read);
    if (waiting) await waiting;
    return resolved;
  }

  /** Undefined if it takes a node. */
  private exactAnswer(flag: string, fields: Fields): LocalAnswer | undefined {
    return this.remote.aheadOfRules(flag) ?? this.sync.answer(flag, fields);
  }

  private async byNode<T>(type: FlagValueType, flag: string, fallback: T, fields: Fields): Promise<ResolutionDetails<T>> {
    if (this.remote.isHealthy && fields.anonymousId !== undefined) await this.reporter.publish(String(fields.anonymousId));
    // The default's type decides what the caller takes: `getObjectValue` accepts any JSON value as its default.
    const resolved = await this.remote.resolve(flag, fallback, typeof fallback in METHODS ? typeof fallback : type, fields);
    this.keepRulesForOutages();
    return resolved;
  }

  private async byOtherProvider<T>(flag: string, fields: Fields, resolve: () => Promise<ResolutionDetails<T>>): Promise<ResolutionDetails<T>> {
    let resolved: ResolutionDetails<T> | undefined;
    let errorCode: string | undefined;
    try {
      resolved = await resolve();
      errorCode = resolved.errorCode;
      return resolved;
    } catch (error) {
      errorCode = (error as { code?: string } | undefined)?.code ?? "GENERAL";
      throw error;
    } finally {
      // Another provider does not say whether an experiment chose the value.
      await this.reporter.evaluatedPatiently(flag, errorCode ? undefined : resolved?.variant, fields, { errorCode, needsContext: true });
    }
  }

  /** An edge runtime is too short-lived for rules to be of use. */
  private keepRulesForOutages(): void {
    if (host && this.isOpen && !this.isInProcess && this.remote.isHealthy) void this.sync.keepRefreshing();
  }

  /** Any use opens the provider, because OpenFeature does not initialize one that is set again after `close`. */
  private open(): void {
    if (this.isOpen) return;
    this.isOpen = true;
    host?.on("beforeExit", this.beforeExit).on("exit", this.exit);
    this.sync.restore();
    if (this.isInProcess) this.sync.follow(this.health, (error) => this.remote.streamHung(error));
  }

  /** An empty event loop need not be the end: a serverless process is frozen and called again. Each backlog gets one flush. */
  private readonly beforeExit = async (): Promise<void> => {
    const mark = this.reporter.backlogMark;
    if (mark <= this.flushedAtExit) return;
    this.flushedAtExit = mark;
    if (!(await this.reporter.drain())) this.reporter.interrupt();
  };

  private readonly exit = (): void => this.reporter.discard();
}
