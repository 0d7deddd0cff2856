// The events that wait for a batch. Equal reads share one entry.
import { type Attributes, bytes } from "./context.js";

/** `samples` and `counts` are reads that enroll nobody, with and without their context. */
export type Kind = "exposures" | "samples" | "counts" | "outcomes";
export type Event = { kind: Kind; fields: Attributes; bytes: number; count: number; at: number };

const BATCH_EVENTS = 4_096;
const MAX_COUNT = 2 ** 32 - 1;

export class Queue {
  /** How many entries were ever made. */
  added = 0;
  readonly sizes: Record<Kind, number> = { exposures: 0, samples: 0, counts: 0, outcomes: 0 };
  private readonly events = new Map<string | number, Event>();
  /** Waiting counts by flag and variant, so that most reads only increment a number. */
  private readonly counters = new Map<string, Map<string | undefined, Event>>();

  /** Each kind has its own limit, so none can displace another. */
  constructor(private readonly limits: Record<Kind, number>) {}

  get isEmpty(): boolean {
    return this.events.size === 0;
  }

  /** Takes the fields over. Undefined if there is no room. */
  add(kind: Kind, fields: Attributes, at: number): Event | undefined {
    const body = JSON.stringify(fields);
    const key = kind === "outcomes" ? this.added : body;
    const queued = this.events.get(key);
    if (queued) {
      queued.count += 1;
      queued.at = Math.min(queued.at, at);
      return queued;
    }
    if (this.sizes[kind] >= this.limits[kind]) return undefined;

    const event = { kind, fields, bytes: bytes(body), count: 1, at };
    this.events.set(key, event);
    this.sizes[kind] += 1;
    this.added += 1;
    return event;
  }

  /** Adds a read to a count that is waiting. False if there is none. */
  increment(flag: string, variant: string | undefined): boolean {
    const counter = this.counters.get(flag)?.get(variant);
    if (counter) counter.count += 1;
    return counter !== undefined;
  }

  /** Lets `increment` find this count until the next batch is taken. */
  keepCounter(flag: string, variant: string | undefined, counter: Event): void {
    this.counters.set(flag, (this.counters.get(flag) ?? new Map()).set(variant, counter));
  }

  /** Removes the oldest events, up to about this size. */
  take(maxBytes: number): { evaluations: Attributes[]; outcomes: Attributes[] } {
    const evaluations: Attributes[] = [];
    const outcomes: Attributes[] = [];
    let size = 0;
    let time = { at: NaN, text: "" };
    for (const [key, event] of this.events) {
      this.events.delete(key);
      this.sizes[event.kind] -= 1;
      if (event.at !== time.at) time = { at: event.at, text: new Date(event.at).toISOString() };
      event.fields.eventTime = time.text;
      if (event.kind !== "outcomes") event.fields.count = Math.min(event.count, MAX_COUNT);
      (event.kind === "outcomes" ? outcomes : evaluations).push(event.fields);
      size += event.bytes;
      if (size >= maxBytes || evaluations.length + outcomes.length >= BATCH_EVENTS) break;
    }
    this.counters.clear();
    return { evaluations, outcomes };
  }

  clear(): void {
    this.events.clear();
    this.counters.clear();
    this.sizes.exposures = this.sizes.samples = this.sizes.counts = this.sizes.outcomes = 0;
  }
}
