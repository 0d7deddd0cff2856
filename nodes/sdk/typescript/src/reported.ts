// The exposures that were queued lately. An equal one would tell a node nothing new, so that read is only counted.
import { type Fields, userOf } from "./context.js";
import { PerUser } from "./per-user.js";

/** A user is reported again after this time, in case a node could not enroll them. */
const REPEAT_MS = 60_000;
const REMEMBERED_EXPOSURES = 10_000;
const MAX_REMEMBERED_BYTES = 1_024;

/** `version` is that of the rules which chose the variant. */
export type Exposure = { variant?: string; fields: Fields; version: string; at: number };
type Remembered = Omit<Exposure, "fields"> & { items: unknown[] };

function isSameValue(one: unknown, other: unknown): boolean {
  return one === other || (typeof one === "object" && JSON.stringify(one) === JSON.stringify(other));
}

/** The names and values of a context in turn, which is quicker to compare than an object. */
function listed(fields: Fields): unknown[] {
  const items: unknown[] = [];
  for (const name in fields) items.push(name, fields[name]);
  return items;
}

/** Attributes in another order count as another context, which only costs an exposure. */
function isSameContext(items: unknown[], fields: Fields): boolean {
  let at = 0;
  for (const name in fields) {
    if (items[at++] !== name || !isSameValue(items[at++], fields[name])) return false;
  }
  return at === items.length;
}

export class Reported {
  private readonly latest = new PerUser<Remembered>(REMEMBERED_EXPOSURES);

  has(flag: string, { variant, fields, version, at }: Exposure): boolean {
    const earlier = this.latest.get(flag, userOf(fields));
    if (!earlier || earlier.variant !== variant || earlier.version !== version) return false;
    return Math.abs(at - earlier.at) < REPEAT_MS && isSameContext(earlier.items, fields);
  }

  note(flag: string, { variant, fields, version, at }: Exposure, bytes: number): void {
    if (bytes <= MAX_REMEMBERED_BYTES) this.latest.set(flag, userOf(fields), { variant, items: listed(fields), version, at });
  }

  /** For when an exposure may be lost. */
  clear(): void {
    this.latest.clear();
  }
}
