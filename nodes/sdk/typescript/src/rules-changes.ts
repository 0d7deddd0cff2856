// Reads the changes that were saved beside a rules file, one line of JSON each.
import type { Fields } from "./context.js";
import { objectIn } from "./failures.js";
import { type Difference, isDifference } from "./rules.js";

/** `time` is in Unix seconds. */
export type Change = { position: number; time: number; syncContext: Fields; difference: Difference };
/** A change, and the way to the rules that it builds on. */
type Step = { change: Change; previous?: Step };

/**
 * The changes that lead from the saved rules to the most recent ones.
 * Workers that share the file append the same changes, and one may get in a single step what another gets in two.
 */
export function changesAfter(saved: { digest: string; position: number }, lines: string): Change[] {
  const reached = new Map<string, Step | undefined>([[saved.digest, undefined]]);
  let last: Step | undefined;
  for (const line of lines.split("\n").filter(Boolean)) {
    const change = objectIn(line) as Change;
    const { position, time, difference } = change;
    if (!Number.isFinite(position + time) || !isDifference(difference) || !reached.has(difference.base)) continue;
    const step = { change, previous: reached.get(difference.base) };
    if (!reached.has(difference.digest)) reached.set(difference.digest, step);
    if (position > (last?.change ?? saved).position) last = step;
  }

  const changes: Change[] = [];
  for (let step = last; step; step = step.previous) changes.push(step.change);
  return changes.reverse();
}
