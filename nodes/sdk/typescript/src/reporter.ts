// Sends events in batches. A batch keeps its id across retries, so it counts once.
import { type Attributes, bytes, type Fields, flatten, RECEIPT, reportable, text } from "./context.js";
import { type Nodes, pause, sleep, type Unavailable } from "./nodes.js";
import { type Log, type Options, timeout } from "./options.js";

type Kind = "evaluations" | "outcomes";
type Event = { kind: Kind; body: string; count: number; at: number };
type Batch = { fields: Attributes; events: number; metrics: string[] };
type Verdict = { index: number; verdict: string; detail: string; stored?: boolean };

const PATH = "/featureops.v1.TrackingService/ReportActivity";
const LINGER_MS = 250;
/** Shared by the nodes, so that a flush of 5 s gets past one that hangs. */
const REQUEST_MS = 6_000;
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
  private readonly queue = new Map<string | number, Event>();
  private readonly sizes = { evaluations: 0, outcomes: 0 };
  private readonly batches: Batch[] = [];
  private added = 0;
  private finished = 0;
  /** Events up to this number were given up. */
  private discarded = 0;
  private sending?: AbortController;
  private isLingering = false;

  constructor(
    private readonly options: Options,
    private readonly nodes: Nodes,
    private readonly log: Log,
    private readonly batchBytes: number,
  ) {}

  track(name: string, context: Attributes = {}, { value, ...details }: Attributes = {}): void {
    const metric = text(name);
    const { targetingKey: unit, ...fields } = flatten({ ...context, ...details, targetingKey: context.targetingKey }, this.log);
    if (value !== undefined && !Number.isFinite(value)) {
      return this.drop(1, `the value of '${metric}' must be a finite number`);
    }
    if (!unit || unit.length > 1_024) {
      return this.drop(1, `tracking '${metric}' needs a targeting key of 1 to 1,024 characters`);
    }
    this.add("outcomes", { metric: text(metric.slice(0, 1_024)), unit, value, attributes: reportable(fields, this.log) });
  }

  /** `remote` is set for a value that a node evaluated. Without a receipt, no experiment chose that value. */
  evaluated(flag: string, variant: string | undefined, fields: Fields, remote?: { receipt: unknown; at?: number }): void {
    const context = { ...reportable(fields, this.log), [RECEIPT]: remote?.receipt };
    const noExposure = remote && !remote.receipt;
    this.add("evaluations", { flag: text(String(flag).slice(0, 1_024)), variant, context, noExposure }, remote?.at);
  }

  async flush(timeoutMs = timeout(this.options)): Promise<boolean> {
    const [start, target, deadline] = [this.finished, this.added, performance.now() + timeoutMs];
    while (this.finished < target && performance.now() < deadline) {
      void this.send();
      await new Promise((resolve) => setTimeout(resolve, 10));
    }
    return this.finished >= target && this.discarded <= start;
  }

  /** Flushes and drops what is left. Later events are sent as usual. */
  async close(): Promise<void> {
    if (!(await this.flush())) this.discard();
  }

  discard(): void {
    const unsent = this.added - this.finished;
    if (unsent > 0) this.drop(unsent, `${unsent} were not acknowledged before shutdown`);
    this.interrupt();
    this.queue.clear();
    this.batches.length = this.sizes.evaluations = this.sizes.outcomes = 0;
    this.finished = this.discarded = this.added;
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
  sendBeforeUnload(): void {
    while (this.queue.size > 0 && this.batches.length < 4) this.batches.push(this.nextBatch());
    for (const batch of this.batches) this.nodes.beacon(PATH, stamped(batch));
  }

  /** Each kind has its own limit, so evaluations cannot displace outcomes. */
  private add(kind: Kind, event: Attributes, at = Date.now()): void {
    const body = JSON.stringify(event);
    const key = kind === "evaluations" ? body : this.added;
    const queued = this.queue.get(key);
    if (queued) {
      queued.count += 1;
      queued.at = Math.min(queued.at, at);
    } else if (this.sizes[kind] >= (this.options.maxQueue ?? 10_000)) {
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
    const events: Record<Kind, Attributes[]> = { evaluations: [], outcomes: [] };
    let size = 0;
    for (const [key, { kind, body, count, at }] of this.queue) {
      this.queue.delete(key);
      this.sizes[kind] -= 1;
      events[kind].push({ ...JSON.parse(body), eventTime: new Date(at).toISOString(), ...(kind === "evaluations" && { count }) });
      size += bytes(body);
      if (size >= this.batchBytes) break;
    }
    const batchId = randomId();
    return {
      fields: { environment: this.options.environment ?? "production", batchId, ...events },
      events: events.evaluations.length + events.outcomes.length,
      metrics: events.outcomes.map((outcome) => String(outcome.metric)),
    };
  }

  private async send(): Promise<void> {
    if (this.sending) return;
    const [target, { signal }] = [this.added, (this.sending = new AbortController())];
    for (let failures = 0; this.finished < target; ) {
      const batch = (this.batches[0] ??= this.nextBatch());
      const isDone = await this.deliver(batch, signal);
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
      if (!response.ok) return this.drop(batch.events, `HTTP ${response.status}: ${content.slice(0, 300)}`);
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
