// The provider for Node.js: chooses where a flag is evaluated, and starts and stops the background work.
import {
  type EvaluationContext,
  type FlagValue,
  type FlagValueType,
  type Hook,
  OpenFeatureEventEmitter,
  type Provider,
  ProviderEvents,
  type ResolutionDetails,
  type TrackingEventDetails,
} from "@openfeature/server-sdk";
import { copyOf, type Fields, flatten, sorted } from "./context.js";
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
  /** Limits the last known values, which are served while no node answers. Default: 16 MiB. */
  cacheBytes?: number;
  /** Where to save the rules, to start from while no node answers. A file from `featureops flag export` is only read. */
  rulesFile?: string;
}

const FLAG_TYPES = new Set(["boolean", "string", "number", "object"]);

/** A loop of evaluations in process would otherwise starve the event loop, and with it the rules and the events. */
const YIELD_EVERY = 1_000;

export class FeatureOpsProvider implements Provider {
  readonly runsOn = "server";
  readonly metadata = { name: "featureops" };
  readonly hooks: Hook[] = [];
  readonly events: NonNullable<Provider["events"]> = new OpenFeatureEventEmitter();
  private readonly log: Log;
  private readonly health: Status;
  private readonly reporter: Reporter;
  private readonly remote: Remote;
  private readonly sync: Sync;
  private readonly isInProcess: boolean;
  private isOpen = false;
  private flushedAtExit = 0;
  private evaluations = 0;

  constructor(options: NodeOptions) {
    if ("local" in options) throw new TypeError("unknown option 'local'; to evaluate in this process, pass inProcess");
    this.log = new Log(options);
    this.health = new Status((state, event) => this.events.emit(ProviderEvents[state], event), this.log);
    const mode = options.inProcess ? "in-process" : "remote";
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
  initialize(_context?: EvaluationContext): Promise<void> {
    const started = this.health.during(this.start());
    if (!this.isInProcess) this.holdEvaluations(started);
    return started;
  }

  async onClose(): Promise<void> {
    this.isOpen = false;
    host?.off("beforeExit", this.beforeExit).off("exit", this.exit);
    this.remote.stop();
    await Promise.all([this.sync.stop(), this.reporter.close()]);
  }

  resolveBooleanEvaluation: Provider["resolveBooleanEvaluation"] = (flag, fallback, context) => this.resolve("boolean", flag, fallback, context);
  resolveStringEvaluation: Provider["resolveStringEvaluation"] = (flag, fallback, context) => this.resolve("string", flag, fallback, context);
  resolveNumberEvaluation: Provider["resolveNumberEvaluation"] = (flag, fallback, context) => this.resolve("number", flag, fallback, context);
  resolveObjectEvaluation: Provider["resolveObjectEvaluation"] = (flag, fallback, context) => this.resolve("object", flag, fallback, context);

  private async start(): Promise<void> {
    this.open();
    await Promise.all([this.remote.start(), this.isInProcess && this.sync.wait()]);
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
  ): Promise<ResolutionDetails<T>> {
    this.open();
    const fields = copyOf(context, this.log);
    if (this.isInProcess && ++this.evaluations % YIELD_EVERY === 0) await delay(0);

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
    const resolved = await this.remote.resolve(flag, fallback, FLAG_TYPES.has(typeof fallback) ? typeof fallback : type, fields);
    this.keepRulesForOutages();
    return resolved;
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
