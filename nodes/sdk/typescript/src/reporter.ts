// Queues reads and outcomes, and sends them in batches until a node has answered for each.
import { type Batch, batchOf, halves, randomId, stamped } from "./batch.js";
import { type Attributes, bytes, EVENT_ID, eventFields, type Fields, MAX_ID_BYTES, RECEIPT, reportable, text, userOf } from "./context.js";
import { describeResponse, nodesAnswer } from "./failures.js";
import { delay, type Nodes, pause, sleep, type Unavailable } from "./nodes.js";
import { type Log, type Options, timeout } from "./options.js";
import type { Outbox } from "./outbox.js";
import { type Event, type Kind, Queue } from "./queue.js";
import { Reported } from "./reported.js";

type Verdict = { index: number; verdict: string; detail: string; stored?: boolean };
type Receipt = { verdicts: Verdict[]; duplicate: boolean };
/** A batch that no node has answered for. */
type Pending = {
  batch: Batch;
  /** A node may have counted it, as when the reply was cut. */
  mayHaveArrived: boolean;
  /** When a gateway first refused it as too large. */
  tooLargeSince?: number;
  /** The other parts of a batch with this id that may have arrived whole. */
  rest?: Pending[];
};

/** What a provider knows about a read. */
export interface Read {
  /** From the node that evaluated it, if an experiment chose the value. */
  receipt?: unknown;
  /** An experiment or a holdout may count this user, which the node finds out from the context. */
  needsContext?: boolean;
  /** No experiment chose the value, and the node need not evaluate the flag again. */
  noExposure?: boolean;
  errorCode?: string;
  /** The version of the rules, if they alone chose the value. */
  version?: string;
  at?: number;
}

const PATH = "/featureops.v1.TrackingService/ReportActivity";
const LINGER_MS = 250;
/** Shared by the nodes, so that a flush of 5 s gets past one that hangs. */
const REQUEST_MS = 6_000;
/** The halves of a batch that has arrived could count twice. A limit that lasts this long has also stopped its earlier attempts. */
const LASTING_LIMIT_MS = 30_000;
/** How many batches a closing page can send. */
const UNLOAD_BATCHES = 4;
/** In each batch. Nodes predict the impact of a change from these contexts, and compare their variants with their own. */
const MAX_SAMPLES = 100;
/** Distinct flags and variants. Only an application that makes up keys has more, and those are not counted. */
const MAX_COUNTS = 20_000;
const MAX_KEY_LENGTH = 1_024;
const MISTAKES = ["UNKNOWN_METRIC", "MISSING_UNIT", "NON_FINITE", "OUT_OF_SCALE", "OVERSIZED", "NO_ROOM", "MISSING_VALUE"];

/** An event's value: NaN if it has none, and undefined if it is no number. */
function numberOf(value: unknown): number | undefined {
  if (value === undefined || value === null || value === "NaN") return NaN;
  if (typeof value === "number") return value;
  const isNumeric = typeof value === "string" && value.trim() !== "" && !Number.isNaN(Number(value));
  return isNumeric ? Number(value) : undefined;
}

/** A context with `anonymousId` links a visitor to a user. */
function isExposure(fields: Fields, { receipt, needsContext, errorCode }: Read): boolean {
  return fields.anonymousId !== undefined || (errorCode === undefined && Boolean(receipt || needsContext));
}

/** Whether the request surely reached no node that could count it. */
function wasTurnedAway({ faults }: Unavailable): boolean {
  return faults.every((fault) => fault === "GATEWAY" || fault === 413 || fault === 429);
}

export class Reporter {
  dropped = 0;
  /** Starts the id of each batch, so that a server can learn this clock's offset. */
  private readonly sender = randomId();
  private readonly queue: Queue;
  private readonly reported = new Reported();
  private readonly pending: Pending[] = [];
  /** By user: how many events had been queued with their last exposure. */
  private readonly exposed = new Map<unknown, number>();
  private readonly waiting = new Set<() => void>();
  private finished = 0;
  /** The reads whose contexts were offered as samples since the last batch. */
  private sampled = 0;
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
  ) {
    this.queue = new Queue({ exposures: this.maxQueue, outcomes: this.maxQueue, samples: Infinity, counts: MAX_COUNTS });
  }

  track(name: string, context: Attributes = {}, { value: given, ...details }: Attributes = {}): void {
    const metric = text(name);
    const id = { ...context, ...details }[EVENT_ID];
    const { targetingKey: unit, ...fields } = eventFields(context, details, this.log);
    const number = numberOf(given);
    if (number === undefined) return this.drop(1, `the value of '${metric}' must be a number`);
    // A value that is not finite is missing, as at a node.
    const value = Number.isFinite(number) ? number : undefined;
    if (unit === undefined) return this.drop(1, `the targeting key of '${metric}' is missing or empty`);
    if (typeof unit !== "string") return this.drop(1, `the targeting key of '${metric}' names no user`);
    if (bytes(unit) > MAX_ID_BYTES) return this.drop(1, `the targeting key of '${metric}' has more than ${MAX_ID_BYTES} bytes`);
    const isId = typeof id === "string" || typeof id === "bigint" || Number.isSafeInteger(id);
    if (!isId && id !== undefined && id !== null) this.log.once(`the ${EVENT_ID} of '${metric}' is left out: it must be text or a whole number`);
    const outcome = { metric: text(metric.slice(0, 1_024)), unit, value, attributes: reportable(fields, this.log) };
    this.add("outcomes", { ...outcome, id: isId ? text(id) : undefined }, Date.now());
  }

  evaluated(flag: string, variant: string | undefined, fields: Fields, read: Read): void {
    const at = read.at ?? Date.now();
    if (isExposure(fields, read)) this.expose(flag, variant, fields, read, at);
    else if (this.queue.sizes.samples < MAX_SAMPLES && this.sampled++ < MAX_SAMPLES) this.addRead("samples", flag, variant, fields, read, at);
    else this.count(flag, variant, read, at);
  }

  /** Waits for a visitor's queued exposures. A node must have them to keep the variant at the sign-in. */
  async publish(visitor: string): Promise<void> {
    const isQueued = (this.exposed.get(visitor) ?? 0) > this.finished;
    this.exposed.delete(visitor);
    if (isQueued && this.failingSince === undefined) await this.drain(timeout(this.options) / 5);
  }

  /**
   * As `evaluated`, but a full queue first waits for a node that is taking events, so that a fast loop loses none.
   * Returns a promise only if it waits.
   */
  evaluatedPatiently(flag: string, variant: string | undefined, fields: Fields, read: Read): Promise<void> | undefined {
    if (this.isCrowded && isExposure(fields, read) && performance.now() < this.patienceEnd) {
      return (this.makingRoom ??= this.makeRoom()).then(() => this.evaluatedPatiently(flag, variant, fields, read));
    }
    this.evaluated(flag, variant, fields, read);
    return undefined;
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
    while (this.finished < target && performance.now() < deadline) await this.sendAndWait(deadline);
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
    this.reported.clear();
    this.pending.length = this.sampled = 0;
    this.finished = this.added;
    this.wakeAll();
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
    while (!this.queue.isEmpty && this.pending.length < UNLOAD_BATCHES) this.pending.push(this.nextBatch());
    for (const pending of this.pending.slice(0, UNLOAD_BATCHES)) {
      pending.mayHaveArrived = true;
      this.nodes.beacon(PATH, stamped(pending.batch));
    }
    const isOutage = isOutageKnown || this.failingSince !== undefined;
    const endangeredEvents = this.saveAll(isOutage ? 0 : UNLOAD_BATCHES);
    if (endangeredEvents > 0) this.log.once("some events are lost if the page closes now: the storage is full or missing");
  }

  /** Sends the batches that earlier pages saved. */
  sendSaved(): void {
    if (!this.outbox) return;
    const { batches, expiredEvents } = this.outbox.load();
    if (expiredEvents > 0) this.drop(expiredEvents, `${expiredEvents} from an earlier page were not acknowledged within an hour`);
    const heldIds = new Set(this.pending.map(({ batch }) => batch.fields.batchId));
    for (const batch of batches.filter(({ fields }) => !heldIds.has(fields.batchId))) {
      this.pending.push({ batch, mayHaveArrived: true });
      this.queue.added += batch.events;
      this.sendSoon();
    }
  }

  /** Saves waiting events until the storage is full. Returns how many are neither saved nor in the first `sentBatches` batches. */
  private saveAll(sentBatches: number): number {
    let unsavedEvents = this.added - this.finished;
    for (let index = 0; this.outbox && (index < this.pending.length || !this.queue.isEmpty); index++) {
      const pending = (this.pending[index] ??= this.nextBatch());
      const isSent = index < sentBatches;
      const isSaved = this.save(pending, isSent);
      if (!isSaved && !isSent) break;
      unsavedEvents -= pending.batch.events;
    }
    return unsavedEvents;
  }

  /** Another page may send a saved batch. */
  private save(pending: Pending, isProbablyDelivered: boolean): boolean {
    const isSaved = this.outbox?.save(pending.batch, isProbablyDelivered) ?? false;
    pending.mayHaveArrived ||= isSaved;
    return isSaved;
  }

  private get added(): number {
    return this.queue.added;
  }

  private get maxQueue(): number {
    return this.options.maxQueue ?? 10_000;
  }

  /** `track` cannot wait, so the evaluation before it leaves room for its outcomes. */
  private get isCrowded(): boolean {
    const { exposures, outcomes } = this.queue.sizes;
    return this.finished < this.added && (exposures >= this.maxQueue || outcomes > this.maxQueue / 2);
  }

  private get patienceEnd(): number {
    return (this.failingSince ?? performance.now()) + timeout(this.options);
  }

  /** Ends when a batch is made or finished, or at the deadline. Its timer keeps a Node.js process alive. */
  private sendAndWait(deadline: number): Promise<void> {
    return new Promise((resolve) => {
      const wake = (): void => {
        clearTimeout(timer);
        this.waiting.delete(wake);
        resolve();
      };
      // Sending may be interrupted meanwhile, and must then start again.
      const timer = setTimeout(wake, Math.min(deadline - performance.now(), LINGER_MS));
      this.waiting.add(wake);
      void this.send();
    });
  }

  private wakeAll(): void {
    for (const wake of this.waiting) wake();
  }

  /** Waits for one batch. */
  private async makeRoom(): Promise<void> {
    // The time counts once the callers have let go of the event loop.
    await delay(0);
    const [before, start, end] = [this.finished, performance.now(), this.patienceEnd];
    while (this.finished === before && this.isCrowded && performance.now() < end) await this.sendAndWait(end);
    if (this.finished === before && this.isCrowded) this.failingSince ??= start;
    this.makingRoom = undefined;
  }

  private expose(flag: string, variant: string | undefined, fields: Fields, read: Read, at: number): void {
    const { version } = read;
    const exposure = version !== undefined && fields.anonymousId === undefined ? { variant, fields, version, at } : undefined;
    if (exposure && this.reported.has(flag, exposure)) return this.count(flag, variant, read, at);
    const event = this.addRead("exposures", flag, variant, fields, read, at);
    if (!event || read.receipt) return;
    if (exposure) this.reported.note(flag, exposure, event.bytes);

    this.exposed.set(userOf(fields), this.added);
    if (this.exposed.size <= 2 * this.maxQueue) return;
    for (const user of [...this.exposed.keys()].slice(0, this.maxQueue)) this.exposed.delete(user);
  }

  private count(flag: string, variant: string | undefined, { errorCode }: Read, at: number): void {
    const isRightType = errorCode !== "TYPE_MISMATCH";
    if (isRightType && this.queue.increment(flag, variant)) return this.sendSoon();
    const event = this.addRead("counts", flag, variant, undefined, { errorCode, noExposure: true }, at);
    if (event && isRightType && event.fields.flag === flag) this.queue.keepCounter(flag, variant, event);
  }

  private addRead(kind: Kind, key: string, variant: string | undefined, fields: Fields | undefined, read: Read, at: number): Event | undefined {
    const flag = text(String(key).slice(0, MAX_KEY_LENGTH));
    const wrongType = read.errorCode === "TYPE_MISMATCH" || undefined;
    const noExposure = read.noExposure || read.errorCode !== undefined || undefined;
    let context = fields && reportable(fields, this.log);
    if (context && (read.receipt || RECEIPT in context)) context = { ...context, [RECEIPT]: read.receipt };
    return this.add(kind, { flag, variant, context, noExposure, wrongType }, at);
  }

  private add(kind: Kind, fields: Attributes, at: number): Event | undefined {
    const event = this.queue.add(kind, fields, at);
    if (!event && kind === "counts") this.log.once("some reads are not counted: too many different flags are waiting");
    else if (!event) this.drop(1, "the queue is full; check that the server is reachable, or raise maxQueue");
    this.sendSoon();
    return event;
  }

  private sendSoon(): void {
    if (this.isLingering) return;
    this.isLingering = true;
    void sleep(LINGER_MS).then(() => {
      this.isLingering = false;
      void this.send();
    });
  }

  private nextBatchId(): string {
    return `${this.sender}~${randomId()}`;
  }

  private nextBatch(): Pending {
    this.sampled = 0;
    this.wakeAll();
    const fields = { environment: this.options.environment ?? "", batchId: this.nextBatchId(), ...this.queue.take(this.batchBytes) };
    return { batch: batchOf(fields), mayHaveArrived: false };
  }

  private async send(): Promise<void> {
    if (this.sending) return;
    const [target, { signal }] = [this.added, (this.sending = new AbortController())];
    for (let failures = 0; this.finished < target; ) {
      const pending = (this.pending[0] ??= this.nextBatch());
      const start = performance.now();
      const error = await this.deliver(pending, signal);
      if (signal.aborted) return;
      if (!error) {
        this.finish(pending);
        this.failingSince = undefined;
        failures = 0;
        continue;
      }

      if (error.faults.includes(413) && this.halve(pending)) {
        this.log.once(`sending events in smaller batches (${error.message})`);
        continue;
      }
      this.log.once(`cannot report events (${error.message}); retrying`);
      this.failingSince ??= start;
      // A phone's app ends without notice.
      if (failures === 0) this.save(pending, false);
      await sleep(pause(failures++));
      if (signal.aborted) return;
    }
    this.sending = undefined;
    if (this.finished < this.added) this.sendSoon();
  }

  private finish(pending: Pending): void {
    const index = this.pending.indexOf(pending);
    if (index < 0) return;
    this.pending.splice(index, 1);
    this.outbox?.remove(pending.batch);
    this.finished += pending.batch.events;
    this.wakeAll();
  }

  /** Replaces the first batch, which is too large for a gateway. False if it has to wait as it is. */
  private halve(pending: Pending): boolean {
    const { batch, mayHaveArrived } = pending;
    const tooLargeSince = (pending.tooLargeSince ??= performance.now());
    if (batch.events < 2 || (mayHaveArrived && performance.now() - tooLargeSince < LASTING_LIMIT_MS)) return false;
    const [first, second] = halves(batch, this.nextBatchId()).map((half): Pending => ({ batch: half, mayHaveArrived: false, tooLargeSince }));
    if (mayHaveArrived || pending.rest) first.rest = [second, ...(pending.rest ?? [])];
    this.outbox?.remove(batch);
    this.pending.splice(0, 1, first, second);
    return true;
  }

  /** Resolves to the error if the batch should be sent again. */
  private async deliver(pending: Pending, signal: AbortSignal): Promise<Unavailable | undefined> {
    const { batch, rest = [] } = pending;
    let isFirstAttempt = !pending.mayHaveArrived;
    const onFailure = (): void => void (isFirstAttempt = false);
    const read = async (response: Response): Promise<void> => {
      if (!response.ok) return this.reject(batch, describeResponse(response.status, await response.text()));
      const isReceipt = (content: Attributes): boolean => Array.isArray(content.verdicts) && typeof content.duplicate === "boolean";
      const { verdicts, duplicate } = await nodesAnswer<Receipt>(response, isReceipt);
      // Only the whole batch can have brought this id to a node.
      if (duplicate && isFirstAttempt) for (const part of rest) this.finish(part);
      for (const { index, verdict, detail, stored } of verdicts) {
        if (!MISTAKES.includes(verdict)) continue;
        const reason = `'${batch.metrics[index]}': ${detail}`;
        if (stored) this.log.once(reason);
        else this.drop(1, reason);
      }
    };

    try {
      await this.nodes.post({ path: PATH, body: () => stamped(batch), read, timeoutMs: REQUEST_MS, signal, onFailure });
      return undefined;
    } catch (caught) {
      const error = caught as Unavailable;
      pending.mayHaveArrived ||= !wasTurnedAway(error);
      if (signal.aborted || !error.rejected) return error;
      this.reject(batch, error.message);
      return undefined;
    }
  }

  private reject(batch: Batch, reason: string): void {
    this.reported.clear();
    this.drop(batch.events, reason);
  }

  private drop(events: number, reason: string): void {
    this.dropped += events;
    this.log.once(`dropped events: ${reason}`);
  }
}
