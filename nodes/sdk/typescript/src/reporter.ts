// Sends events in batches. A batch keeps its id across retries, so it counts once.

export interface Options {
  /** The address of a node or load balancer, such as `http://localhost:7400`. */
  url: string;
  token?: string;
  /** Default: `production`. */
  environment?: string;
  /** How many outcomes, and how many distinct evaluations, may wait. Default: 10,000. */
  maxQueue?: number;
  /** Limits a remote evaluation and the flush on close. Default: 5,000. */
  timeoutMs?: number;
  /** Hears each problem once. Default: `console.warn`. */
  onWarning?: (message: string) => void;
}

type Attributes = Record<string, unknown>;
type Kind = "evaluations" | "outcomes";
type Event = { kind: Kind; body: string; count: number; eventTime: string };
type Batch = { fields: Attributes; events: number; metrics: string[] };
type Verdict = { index: number; verdict: string; detail: string; stored?: boolean };

const LINGER_MS = 250;
const MAX_ATTRIBUTES = 63;
const MAX_ATTRIBUTE_BYTES = 6_000;
const MISTAKES = ["UNKNOWN_METRIC", "MISSING_UNIT", "NON_FINITE", "OUT_OF_SCALE", "OVERSIZED", "NO_ROOM", "MISSING_VALUE"];
const encoder = new TextEncoder();

/** The server would reject a whole batch for one lone surrogate. */
function encode(value: unknown): string {
  return JSON.stringify(value, (_, item) => (typeof item === "string" ? item.replace(/\p{Cs}/gu, "?") : item));
}

/** Does not keep a Node.js process alive. */
function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms).unref?.());
}

export function headers({ token, environment }: Options): [string, string][] {
  const all: [string, string][] = [];
  if (token) all.push(["authorization", `Bearer ${token.trim()}`]);
  if (environment) all.push(["flagd-selector", `source=${environment}`]);
  return all;
}

export function baseUrl({ url }: Options): string {
  if (!/^https?:\/\//.test(url)) throw new Error(`url '${url}' must start with http:// or https://`);
  return url.replace(/\/+$/, "");
}

export class Reporter {
  dropped = 0;
  private readonly url: string;
  private readonly queue = new Map<string | number, Event>();
  private readonly sizes = { evaluations: 0, outcomes: 0 };
  private readonly batches: Batch[] = [];
  private readonly warned = new Set<string>();
  private added = 0;
  private finished = 0;
  private closed = false;
  private sending = false;
  private request?: AbortController;

  constructor(
    private readonly options: Options,
    private readonly batchBytes: number,
  ) {
    this.url = `${baseUrl(options)}/featureops.v1.TrackingService/ReportActivity`;
  }

  track(metric: string, { targetingKey, ...context }: Attributes = {}, { value, ...details }: Attributes = {}): void {
    const unit = String(targetingKey ?? "");
    if (value !== undefined && !Number.isFinite(value)) {
      return this.drop(1, `the value of '${metric}' must be a finite number`);
    }
    if (!unit || unit.length > 1_024) {
      return this.drop(1, `tracking '${metric}' needs a targeting key of 1 to 1,024 characters`);
    }
    const attributes = this.sendable({ ...context, ...details });
    this.add("outcomes", encode({ metric: String(metric).slice(0, 1_024), unit, value, attributes }));
  }

  /** `remote` is set for a value that a node evaluated. Without a receipt, no experiment chose that value. */
  evaluated(flag: string, variant: string | undefined, attributes: Attributes, remote?: { receipt: unknown }): void {
    const sendable = this.sendable({ targetingKey: attributes.targetingKey, ...attributes });
    const context = { ...sendable, featureopsReceipt: remote?.receipt };
    const noExposure = remote && !remote.receipt;
    this.add("evaluations", encode({ flag: String(flag).slice(0, 1_024), variant, context, noExposure }));
  }

  async flush(timeoutMs = this.options.timeoutMs ?? 5_000): Promise<boolean> {
    const [target, deadline] = [this.added, performance.now() + timeoutMs];
    void this.send();
    while (this.finished < target && !this.closed && performance.now() < deadline) {
      await new Promise((resolve) => setTimeout(resolve, 10));
    }
    return this.finished >= target;
  }

  async close(): Promise<void> {
    await this.flush();
    const unsent = this.added - this.finished;
    if (unsent > 0 && !this.closed) this.drop(unsent, `${unsent} were not acknowledged before shutdown`);
    this.closed = true;
    this.request?.abort();
  }

  /** Starts requests that outlive the page. If the page survives, the usual retries continue. */
  sendBeforeUnload(): void {
    while (this.queue.size > 0 && this.batches.length < 4) this.batches.push(this.nextBatch());
    for (const batch of this.batches) this.post(batch, { keepalive: true }).catch(() => {});
  }

  /** Leaves out the attributes for which the server would reject the event. */
  private sendable(attributes: Attributes): Attributes {
    const kept: [string, unknown][] = [];
    let room = MAX_ATTRIBUTE_BYTES;
    for (const entry of Object.entries(attributes)) {
      let size: number;
      try {
        size = encoder.encode(JSON.stringify(entry)).length;
      } catch {
        size = Infinity;
      }
      if (size <= room && kept.length < MAX_ATTRIBUTES) {
        kept.push(entry);
        room -= size;
      } else this.warn(`attribute '${entry[0]}' is not reported: it is too large or not valid JSON`);
    }
    return Object.fromEntries(kept);
  }

  /** Each kind has its own limit, so evaluations cannot displace outcomes. */
  private add(kind: Kind, body: string): void {
    const key = kind === "evaluations" ? body : this.added;
    const queued = this.queue.get(key);
    if (this.closed) this.drop(1, "the provider is closed");
    else if (queued) queued.count += 1;
    else if (this.sizes[kind] >= (this.options.maxQueue ?? 10_000)) {
      this.drop(1, "the queue is full; check that the server is reachable, or raise maxQueue");
    } else {
      this.queue.set(key, { kind, body, count: 1, eventTime: new Date().toISOString() });
      this.sizes[kind] += 1;
      this.added += 1;
      if (this.queue.size === 1) void sleep(LINGER_MS).then(() => this.send());
    }
  }

  private nextBatch(): Batch {
    const events: Record<Kind, Attributes[]> = { evaluations: [], outcomes: [] };
    let bytes = 0;
    for (const [key, { kind, body, count, eventTime }] of this.queue) {
      this.queue.delete(key);
      this.sizes[kind] -= 1;
      events[kind].push({ ...JSON.parse(body), eventTime, ...(kind === "evaluations" && { count }) });
      bytes += encoder.encode(body).length;
      if (bytes >= this.batchBytes) break;
    }
    // `randomUUID` is missing on pages served without TLS.
    const batchId = crypto.getRandomValues(new Uint32Array(4)).join("-").padEnd(16, "-");
    return {
      fields: { environment: this.options.environment ?? "production", batchId, ...events },
      events: events.evaluations.length + events.outcomes.length,
      metrics: events.outcomes.map((outcome) => String(outcome.metric)),
    };
  }

  private async send(): Promise<void> {
    if (this.sending) return;
    this.sending = true;
    const target = this.added;
    for (let pause = 100; !this.closed && this.finished < target; ) {
      const batch = (this.batches[0] ??= this.nextBatch());
      try {
        await this.deliver(batch);
        this.batches.shift();
        this.finished += batch.events;
        pause = 100;
      } catch (error) {
        if (!this.closed) this.warn(`cannot report to ${this.url} (${error}); retrying`);
        await sleep((pause * (1 + Math.random())) / 2);
        pause = Math.min(2 * pause, 2_000);
      }
    }
    this.sending = false;
    if (!this.closed && this.finished < this.added) void sleep(LINGER_MS).then(() => this.send());
  }

  /** Throws if the batch should be sent again. */
  private async deliver(batch: Batch): Promise<void> {
    const request = (this.request = new AbortController());
    const timer = setTimeout(() => request.abort(), 10_000);
    try {
      const response = await this.post(batch, { signal: request.signal });
      const [status, text] = [response.status, await response.text()];
      if (status >= 500 || status === 408 || status === 429) throw new Error(`HTTP ${status}`);
      if (!response.ok) return this.drop(batch.events, `HTTP ${status}: ${text.slice(0, 300)}`);
      for (const { index, verdict, detail, stored } of JSON.parse(text).verdicts as Verdict[]) {
        if (!MISTAKES.includes(verdict)) continue;
        const reason = `'${batch.metrics[index]}': ${detail}`;
        if (stored) this.warn(reason);
        else this.drop(1, reason);
      }
    } finally {
      clearTimeout(timer);
    }
  }

  private post({ fields }: Batch, init: RequestInit): Promise<Response> {
    const body = JSON.stringify({ ...fields, sendTime: new Date().toISOString() });
    const all: [string, string][] = [["content-type", "application/json"], ...headers(this.options)];
    return fetch(this.url, { ...init, method: "POST", headers: all, body });
  }

  private drop(events: number, reason: string): void {
    this.dropped += events;
    this.warn(`dropped events: ${reason}`);
  }

  private warn(message: string): void {
    if (this.warned.has(message) || this.warned.size >= 100) return;
    this.warned.add(message);
    (this.options.onWarning ?? console.warn)(`featureops: ${message}`);
  }
}
