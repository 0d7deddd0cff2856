// The exposures that were queued lately. An equal one would tell a node nothing new, so that read is only counted.
import type { Fields } from "./context.js";
import { PerUser } from "./per-user.js";

/** A user is reported again after this time, in case a node could not enroll them. */
const REPEAT_MS = 60_000;
const REMEMBERED_EXPOSURES = 10_000;
const MAX_REMEMBERED_BYTES = 1_024;

/** `version` is that of the rules which chose the variant. */
export type Exposure = { variant?: string; fields: Fields; version: string; at: number };

function isSameValue(one: unknown, other: unknown): boolean {
  return one === other || (typeof one === "object" && JSON.stringify(one) === JSON.stringify(other));
}

function isSameContext(one: Fields, other: Fields): boolean {
  let unmatched = 0;
  for (const name in one) {
    if (!isSameValue(one[name], other[name])) return false;
    unmatched += 1;
  }
  for (const _name in other) unmatched -= 1;
  return unmatched === 0;
}

export class Reported {
  private readonly latest = new PerUser<Exposure>(REMEMBERED_EXPOSURES);

  has(flag: string, { variant, fields, version, at }: Exposure): boolean {
    const earlier = this.latest.get(flag, fields.targetingKey);
    if (!earlier || earlier.variant !== variant || earlier.version !== version) return false;
    return Math.abs(at - earlier.at) < REPEAT_MS && isSameContext(earlier.fields, fields);
  }

  note(flag: string, exposure: Exposure, bytes: number): void {
    if (bytes <= MAX_REMEMBERED_BYTES) this.latest.set(flag, exposure.fields.targetingKey, exposure);
  }

  /** For when an exposure may be lost. */
  clear(): void {
    this.latest.clear();
  }
}
