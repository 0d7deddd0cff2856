// Sends events in batches. A batch keeps its id across retries, so it counts once.
import { type Attributes, bytes, type Fields, flatten, RECEIPT, reportable, text } from "./context.js";
import { delay, describeResponse, type Nodes, pause, sleep, type Unavailable } from "./nodes.js";
import { type Log, type Options, timeout } from "./options.js";
import type { Outbox } from "./outbox.js";

/** `samples` and `counts` are reads that no experiment chose, with and without their context. */
type Kind = "exposures" | "samples" | "counts" | "outcomes";
type Event = { kind: Kind; body: string; count: number; at: number };
export type Batch = { fields: Attributes; events: number; metrics: string[] };
type Verdict = { index: number; verdict: string; detail: string; stored?: boolean };

/** What a provider knows about a read. */
export interface Read {
  /** From the node that evaluated it, if an experiment chose the value. */
  receipt?: unknown;
  /** An experiment or a holdout may count this user, which the node finds out from the context. */
  needsContext?: boolean;
  /** No experiment chose the value, and the node need not evaluate the flag again. */
  noExposure?: boolean;
  errorCode?: string;
  at?: number;
}

const PATH = "/featureops.v1.TrackingService/ReportActivity";
const LINGER_MS = 250;
/** Shared by the nodes, so that a flush of 5 s gets past one that hangs. */
const REQUEST_MS = 6_000;
const BATCH_EVENTS = 4_096;
/** How many batches a closing page can send. */
const UNLOAD_BATCHES = 4;
/** Nodes predict the impact of a change from these contexts, and compare their variants with their own. */
const MAX_SAMPLES = 100;
/** Distinct flags and variants. Only an application that makes up keys has more, and those are not counted. */
const MAX_COUNTS = 20_000;
const MAX_COUNT = 2 ** 32 - 1;
const EVENT_ID = "featureopsEventId";
const MISTAKES = ["UNKNOWN_METRIC", "MISSING_UNIT", "NON_FINITE", "OUT_OF_SCALE", "OVERSIZED", "NO_ROOM", "MISSING_VALUE"];

function stamped({ fields }: Batch): string {
  return JSON.stringify({ ...fields, sendTime: new Date().toISOString() });
}

/** React Native has no `crypto`, and pages without TLS no `randomUUID`. The time keeps weak generators apart. */
function randomId(): string {
  const weak = (): number[] => [Date.now(), Math.random(), Math.random()];
  return (globalThis.crypto?.getRandomValues?.(new Uint32Array(4)) ?? weak()).join("-").padEnd(16, "-");
}

export class Reporter {
  dropped = 0;
  /** Starts the id of each batch, so that a server can learn this clock's offset. */
  private readonly sender = randomId();
  private readonly queue = new Map<string | number, Event>();
  private readonly sizes = { exposures: 0, samples: 0, counts: 0, outcomes: 0 };
  private readonly batches: Batch[] = [];
  /** By user: how many events had been queued with their last exposure. */
  private readonly exposed = new Map<unknown, number>();
  private added = 0;
  private finished = 0;
  /** `dropped` at the end of the previous flush. */
  private droppedBefore = 0;
  /** When the first of the latest failed attempts began. */
  private failingSince?: number;
  private makingRoom?: Promise<void>;
  private sending?: AbortController;
  private isLingering = false;

  constructor(
    private readonly options: Options,
    private readonly nodes: Nodes,
    private readonly log: Log,
    private readonly batchBytes: number,
    private readonly outbox?: Outbox,
  ) {}

  track(name: string, context: Attributes = {}, { value: given, ...details }: Attributes = {}): void {
    const value = typeof given === "string" && given.trim() ? Number(given) : given;
    const metric = text(name);
    const { [EVENT_ID]: id, ...attributes } = { ...context, ...details };
    const { targetingKey: unit, ...fields } = flatten({ ...attributes, targetingKey: context.targetingKey }, this.log);
    if (value !== undefined && !Number.isFinite(value)) {
      return this.drop(1, `the value of '${metric}' must be a finite number`);
    }
    if (!unit || unit.length > 1_024) {
      return this.drop(1, `tracking '${metric}' needs a targeting key of 1 to 1,024 characters`);
    }
    const isId = typeof id === "string" || typeof id === "bigint" || Number.isSafeInteger(id);
    if (!isId && id !== undefined && id !== null) this.log.once(`the ${EVENT_ID} of '${metric}' is left out: it must be text or a whole number`);
    const outcome = { metric: text(metric.slice(0, 1_024)), unit, value, attributes: reportable(fields, this.log) };
    this.add("outcomes", { ...outcome, id: isId ? text(id) : undefined });
  }

  evaluated(key: string, variant: string | undefined, fields: Fields, read: Read): void {
    const [flag, kind] = [text(String(key).slice(0, 1_024)), this.kindOf(fields, read)];
    const wrongType = read.errorCode === "TYPE_MISMATCH" || undefined;
    const noExposure = kind === "counts" || read.noExposure || read.errorCode !== undefined || undefined;
    const context = kind === "counts" ? undefined : { ...reportable(fields, this.log), [RECEIPT]: read.receipt };
    this.add(kind, { flag, variant, context, noExposure, wrongType }, read.at);
    if (kind !== "exposures" || read.receipt) return;
    this.exposed.set(fields.targetingKey, this.added);
    if (this.exposed.size > this.maxQueue) this.exposed.delete(this.exposed.keys().next().value);
  }

  /** Waits for a visitor's queued exposures. A node must have them to keep the variant at the sign-in. */
  async publish(visitor: string): Promise<void> {
    const isQueued = (this.exposed.get(visitor) ?? 0) > this.finished;
    this.exposed.delete(visitor);
    if (isQueued && this.failingSince === undefined) await this.drain(timeout(this.options) / 5);
  }

  /** As `evaluated`, but a full queue first waits for a node that is taking events, so that a fast loop loses none. */
  async evaluatedPatiently(flag: string, variant: string | undefined, fields: Fields, read: Read): Promise<void> {
    while (this.kindOf(fields, read) === "exposures" && this.isCrowded && performance.now() < this.patienceEnd) {
      await (this.makingRoom ??= this.makeRoom());
    }
    this.evaluated(flag, variant, fields, read);
  }

  /** Resolves to false on timeout, and if an event was dropped since the previous flush. */
  async flush(timeoutMs?: number): Promise<boolean> {
    const before = this.droppedBefore;
    const isDrained = await this.drain(timeoutMs);
    this.droppedBefore = this.dropped;
    return isDrained && this.dropped === before;
  }

  /** Waits until a node has answered for every earlier event. Resolves to false on timeout. */
  async drain(timeoutMs = timeout(this.options)): Promise<boolean> {
    const [target, deadline] = [this.added, performance.now() + timeoutMs];
    while (this.finished < target && performance.now() < deadline) {
      void this.send();
      await delay(10);
    }
    return this.finished >= target;
  }

  /** Sends what it can, and saves or drops the rest. Later events are sent as usual. */
  async close(): Promise<void> {
    if (!(await this.drain())) this.discard();
  }

  discard(): void {
    const unsent = this.saveAll(0);
    if (unsent > 0) this.drop(unsent, `${unsent} were not acknowledged before shutdown`);
    this.interrupt();
    this.queue.clear();
    this.batches.length = this.sizes.exposures = this.sizes.samples = this.sizes.counts = this.sizes.outcomes = 0;
    this.finished = this.added;
  }

  /** Stops sending until the next event or flush, and keeps the queue. */
  interrupt(): void {
    this.sending?.abort();
    this.sending = undefined;
  }

  /** How many events were ever queued, or 0 if none is waiting. */
  get backlogMark(): number {
    return this.finished < this.added ? this.added : 0;
  }

  /** Starts requests that outlive the page. If the page survives, the usual retries continue. */
  sendBeforeUnload(isOutageKnown = false): void {
    while (this.queue.size > 0 && this.batches.length < UNLOAD_BATCHES) this.batches.push(this.nextBatch());
    for (const batch of this.batches.slice(0, UNLOAD_BATCHES)) this.nodes.beacon(PATH, stamped(batch));
    const isOutage = isOutageKnown || this.failingSince !== undefined;
    const endangeredEvents = this.saveAll(isOutage ? 0 : UNLOAD_BATCHES);
    if (endangeredEvents > 0) this.log.once("some events are lost if the page closes now: the storage is full or missing");
  }

  /** Sends the batches that earlier pages saved. */
  sendSaved(): void {
    if (!this.outbox) return;
    const { batches, expiredEvents } = this.outbox.load();
    if (expiredEvents > 0) this.drop(expiredEvents, `${expiredEvents} from an earlier page were not acknowledged within an hour`);
    const heldIds = new Set(this.batches.map(({ fields }) => fields.batchId));
    for (const batch of batches.filter(({ fields }) => !heldIds.has(fields.batchId))) {
      this.batches.push(batch);
      this.added += batch.events;
      this.sendSoon();
    }
  }

  /** Saves waiting events until the storage is full. Returns how many are neither saved nor in the first `sentBatches` batches. */
  private saveAll(sentBatches: number): number {
    let unsavedEvents = this.added - this.finished;
    for (let index = 0; this.outbox && (index < this.batches.length || this.queue.size > 0); index++) {
      const batch = (this.batches[index] ??= this.nextBatch());
      const isSent = index < sentBatches;
      const isSaved = this.outbox.save(batch, isSent);
      if (!isSaved && !isSent) break;
      unsavedEvents -= batch.events;
    }
    return unsavedEvents;
  }

  private get maxQueue(): number {
    return this.options.maxQueue ?? 10_000;
  }

  /** `track` cannot wait, so the evaluation before it leaves room for its outcomes. */
  private get isCrowded(): boolean {
    return this.finished < this.added && (this.sizes.exposures >= this.maxQueue || this.sizes.outcomes > this.maxQueue / 2);
  }

  private get patienceEnd(): number {
    return (this.failingSince ?? performance.now()) + timeout(this.options);
  }

  /** Waits for one batch. */
  private async makeRoom(): Promise<void> {
    // The time counts once the callers have let go of the event loop.
    await delay(0);
    const [before, start, end] = [this.finished, performance.now(), this.patienceEnd];
    while (this.finished === before && this.isCrowded && performance.now() < end) {
      void this.send();
      await delay(2);
    }
    if (this.finished === before && this.isCrowded) this.failingSince ??= start;
    this.makingRoom = undefined;
  }

  /** A context with `anonymousId` links a visitor to a user. */
  private kindOf(fields: Fields, { receipt, needsContext, errorCode }: Read): Kind {
    if (fields.anonymousId !== undefined || (errorCode === undefined && (receipt || needsContext))) return "exposures";
    return this.sizes.samples < MAX_SAMPLES ? "samples" : "counts";
  }

  /** Each kind has its own limit, so none can displace another. */
  private add(kind: Kind, event: Attributes, at = Date.now()): void {
    const body = JSON.stringify(event);
    const key = kind === "outcomes" ? this.added : body;
    const queued = this.queue.get(key);
    if (queued) {
      queued.count = Math.min(queued.count + 1, MAX_COUNT);
      queued.at = Math.min(queued.at, at);
    } else if (kind === "counts" && this.sizes.counts >= MAX_COUNTS) {
      this.log.once("some reads are not counted: too many different flags are waiting");
    } else if ((kind === "exposures" || kind === "outcomes") && this.sizes[kind] >= this.maxQueue) {
      this.drop(1, "the queue is full; check that the server is reachable, or raise maxQueue");
    } else {
      this.queue.set(key, { kind, body, count: 1, at });
      this.sizes[kind] += 1;
      this.added += 1;
    }
    this.sendSoon();
  }

  private sendSoon(): void {
    if (this.isLingering) return;
    this.isLingering = true;
    void sleep(LINGER_MS).then(() => {
      this.isLingering = false;
      void this.send();
    });
  }

  private nextBatch(): Batch {
    const events: Record<"evaluations" | "outcomes", Attributes[]> = { evaluations: [], outcomes: [] };
    let size = 0;
    for (const [key, { kind, body, count, at }] of this.queue) {
      this.queue.delete(key);
      this.sizes[kind] -= 1;
      const event = { ...JSON.parse(body), eventTime: new Date(at).toISOString() };
      if (kind === "outcomes") events.outcomes.push(event);
      else events.evaluations.push({ ...event, count });
      size += bytes(body);
      if (size >= this.batchBytes || events.evaluations.length + events.outcomes.length >= BATCH_EVENTS) break;
    }
    const batchId = `${this.sender}~${randomId()}`;
    return {
      fields: { environment: this.options.environment ?? "", batchId, ...events },
      events: events.evaluations.length + events.outcomes.length,
      metrics: events.outcomes.map((outcome) => String(outcome.metric)),
    };
  }

  private async send(): Promise<void> {
    if (this.sending) return;
    const [target, { signal }] = [this.added, (this.sending = new AbortController())];
    for (let failures = 0; this.finished < target; ) {
      const batch = (this.batches[0] ??= this.nextBatch());
      const start = performance.now();
      const isDone = await this.deliver(batch, signal);
      this.failingSince = isDone ? undefined : (this.failingSince ?? start);
      if (isDone) this.outbox?.remove(batch);
      // A phone's app ends without notice.
      else if (failures === 0) this.outbox?.save(batch, false);
      if (!isDone) await sleep(pause(failures++));
      if (signal.aborted) return;
      if (isDone) {
        this.batches.shift();
        this.finished += batch.events;
        failures = 0;
      }
    }
    this.sending = undefined;
    if (this.finished < this.added) this.sendSoon();
  }

  /** Resolves to false if the batch should be sent again. */
  private async deliver(batch: Batch, signal: AbortSignal): Promise<boolean> {
    const read = async (response: Response): Promise<void> => {
      const content = await response.text();
      if (!response.ok) return this.drop(batch.events, describeResponse(response.status, content));
      for (const { index, verdict, detail, stored } of JSON.parse(content).verdicts as Verdict[]) {
        if (!MISTAKES.includes(verdict)) continue;
        const reason = `'${batch.metrics[index]}': ${detail}`;
        if (stored) this.log.once(reason);
        else this.drop(1, reason);
      }
    };
    try {
      await this.nodes.post({ path: PATH, body: () => stamped(batch), read, timeoutMs: REQUEST_MS, signal });
      return true;
    } catch (error) {
      const { message, rejected } = error as Unavailable;
      if (signal.aborted) return false;
      if (rejected) this.drop(batch.events, message);
      else this.log.once(`cannot report events (${message}); retrying`);
      return rejected;
    }
  }

  private drop(events: number, reason: string): void {
    this.dropped += events;
    this.log.once(`dropped events: ${reason}`);
  }
}
