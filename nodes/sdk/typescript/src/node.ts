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
import { flatten, withTextKeys } from "./context.js";
import { InProcess } from "./in-process.js";
import { LastKnown } from "./last-known.js";
import { Nodes } from "./nodes.js";
import { type Bootstrap, details } from "./ofrep.js";
import { Log, type Options, timeout } from "./options.js";
import { Remote } from "./remote.js";
import { Reporter } from "./reporter.js";
import { Status } from "./status.js";

export type { Bootstrap };

export interface NodeOptions extends Options {
  /** Evaluate here, on rules that follow the nodes. Evaluations are reported as usage and exposures. */
  inProcess?: boolean;
  /** Another provider that evaluates in process. */
  local?: Provider;
  /** Limits the last known values, which are served while no node answers. Default: 16 MiB. */
  cacheBytes?: number;
}

type Call<T> = [flag: string, fallback: T, context: EvaluationContext, logger: Logger];

const METHODS = {
  boolean: "resolveBooleanEvaluation",
  string: "resolveStringEvaluation",
  number: "resolveNumberEvaluation",
  object: "resolveObjectEvaluation",
} as const;

/** An edge runtime has no exit events. Its `process` is missing, or has methods that throw. */
const host: NodeJS.Process | undefined = "EdgeRuntime" in globalThis ? undefined : globalThis.process;

export class FeatureOpsProvider implements Provider {
  readonly runsOn = "server";
  readonly metadata = { name: "featureops" };
  readonly hooks: Hook[];
  readonly events: NonNullable<Provider["events"]>;
  private readonly log: Log;
  private readonly health: Status;
  private readonly reporter: Reporter;
  private readonly remote: Remote;
  private readonly inProcess?: InProcess;
  private local?: Provider;
  private isOpen = false;
  private flushedAtExit = 0;

  constructor(options: NodeOptions) {
    if (options.inProcess && options.local) throw new Error("pass either inProcess or local, not both");
    this.local = options.local;
    this.hooks = [...(options.local?.hooks ?? [])];
    this.events = options.local?.events ?? new OpenFeatureEventEmitter();
    this.log = new Log(options);
    this.health = new Status((state, message) => this.events.emit(ProviderEvents[state], { message }), this.log);
    // Each job stays with its own node, because a node without a quorum still evaluates but takes no events.
    this.reporter = new Reporter(options, new Nodes(options), this.log, 128_000);
    const lastKnown = new LastKnown(options.cacheBytes ?? 16 << 20);
    this.remote = new Remote(new Nodes(options), this.health, this.reporter, lastKnown, timeout(options));
    if (options.inProcess) {
      const onChange = (flagsChanged: string[]): void => this.events.emit(ProviderEvents.ConfigurationChanged, { flagsChanged });
      this.inProcess = new InProcess(new Nodes(options), this.health, onChange, timeout(options));
    }
  }

  /** Events lost to a full queue, invalid input or a rejection. */
  get dropped(): number {
    return this.reporter.dropped;
  }

  /** Waits until a node has answered for every earlier event. Resolves to false on timeout. */
  flush(timeoutMs?: number): Promise<boolean> {
    return this.reporter.flush(timeoutMs);
  }

  /** A user's flags that are marked for clients, for `bootstrapClient` in the page. The page can read the whole context too. */
  async bootstrap(context: EvaluationContext): Promise<Bootstrap> {
    this.open();
    const fields = flatten(context, this.log);
    const flags = await this.remote.clientFlags(fields);
    return { context: fields as EvaluationContext, ...(flags && { flags }) };
  }

  track(metric: string, context?: EvaluationContext, details?: TrackingEventDetails): void {
    this.open();
    this.reporter.track(metric, context, details);
  }

  async initialize(context?: EvaluationContext): Promise<void> {
    this.health.assume("Ready");
    this.open();
    await this.inProcess?.wait();
    await this.local?.initialize?.(context);
  }

  async onClose(): Promise<void> {
    this.isOpen = false;
    host?.off("beforeExit", this.beforeExit).off("exit", this.exit);
    this.inProcess?.stop();
    this.remote.stop();
    const local = this.local;
    // flagd's gRPC client cannot be opened again, so later evaluations go to a node.
    if (local?.metadata.name === "flagd") this.local = undefined;
    await Promise.all([this.reporter.close(), local?.onClose?.()]);
  }

  resolveBooleanEvaluation: Provider["resolveBooleanEvaluation"] = (...call) => this.resolve("boolean", ...call);
  resolveStringEvaluation: Provider["resolveStringEvaluation"] = (...call) => this.resolve("string", ...call);
  resolveNumberEvaluation: Provider["resolveNumberEvaluation"] = (...call) => this.resolve("number", ...call);
  resolveObjectEvaluation: Provider["resolveObjectEvaluation"] = (...call) => this.resolve("object", ...call);

  private async resolve<T extends FlagValue>(type: FlagValueType, ...call: Call<T>): Promise<ResolutionDetails<T>> {
    const [flag, fallback, context = {}, logger] = call;
    this.open();
    const fields = flatten(context, this.log);
    const { inProcess, local } = this;
    const answer = inProcess?.answer(flag, fields);
    if (!answer && !local) return this.remote.resolve(flag, fallback, fields, () => inProcess?.answer(flag, fields, true));
    let resolved: ResolutionDetails<T> | undefined;
    try {
      const resolveLocally = local?.[METHODS[type]] as unknown as (...call: Call<T>) => Promise<ResolutionDetails<T>>;
      resolved = answer ? details(answer, fallback) : await resolveLocally.call(local, flag, fallback, withTextKeys(context), logger);
      return resolved;
    } finally {
      this.reporter.evaluated(flag, resolved?.errorCode ? undefined : resolved?.variant, fields);
    }
  }

  /** Any use opens the provider, because OpenFeature does not initialize one that is set again after `close`. */
  private open(): void {
    if (this.isOpen) return;
    this.isOpen = true;
    host?.on("beforeExit", this.beforeExit).on("exit", this.exit);
    this.inProcess?.start();
  }

  /** An empty event loop need not be the end: a serverless process is frozen and called again. Each backlog gets one flush. */
  private readonly beforeExit = async (): Promise<void> => {
    const mark = this.reporter.backlogMark;
    if (mark <= this.flushedAtExit) return;
    this.flushedAtExit = mark;
    if (!(await this.reporter.flush())) this.reporter.interrupt();
  };

  private readonly exit = (): void => this.reporter.discard();
}
