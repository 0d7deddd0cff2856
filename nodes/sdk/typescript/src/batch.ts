// Events that are sent in one request. A batch keeps its id across retries, so it counts once.
import type { Attributes } from "./context.js";

/** Pages store this form. */
export type Batch = {
  fields: { environment: string; batchId: string; evaluations: Attributes[]; outcomes: Attributes[] };
  events: number;
  metrics: string[];
};

/** React Native has no `crypto`, and pages without TLS no `randomUUID`. The time keeps weak generators apart. */
export function randomId(): string {
  const weak = (): number[] => [Date.now(), Math.random(), Math.random()];
  return (globalThis.crypto?.getRandomValues?.(new Uint32Array(4)) ?? weak()).join("-").padEnd(16, "-");
}

export function batchOf(fields: Batch["fields"]): Batch {
  const { evaluations, outcomes } = fields;
  return { fields, events: evaluations.length + outcomes.length, metrics: outcomes.map((outcome) => String(outcome.metric)) };
}

/** The request's body, with the time of this attempt. */
export function stamped({ fields }: Batch): string {
  return JSON.stringify({ ...fields, sendTime: new Date().toISOString() });
}

/** The first half keeps the id. Exposures stay ahead of the outcomes that count for them. */
export function halves({ fields, events }: Batch, secondId: string): [Batch, Batch] {
  const { evaluations, outcomes } = fields;
  const firstEvents = Math.ceil(events / 2);
  const firstOutcomes = Math.max(firstEvents - evaluations.length, 0);
  return [
    batchOf({ ...fields, evaluations: evaluations.slice(0, firstEvents), outcomes: outcomes.slice(0, firstOutcomes) }),
    batchOf({ ...fields, batchId: secondId, evaluations: evaluations.slice(firstEvents), outcomes: outcomes.slice(firstOutcomes) }),
  ];
}
