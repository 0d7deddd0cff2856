// The variants that experiments gave through this process, so that a sign-in during an outage moves nobody.
import type { Fields } from "./context.js";
import type { LocalAnswer, Rules } from "./rules.js";

/** Two generations of this size are kept. */
const GENERATION = 25_000;
const MAX_ID_LENGTH = 256;
/**
 * For this long after a failure, a node may not have the exposures that were served here.
 * A failure takes time to notice, so the same holds for each exposure after it was served from the rules.
 */
export const RECOVERY_MS = 60_000;

/** `fingerprint` is the flag's, if the rules were known. */
type Entry = { variant: string; fingerprint?: string; inTransitUntil: number };

/** The user's, and then the visitor's. */
function keys(flag: string, { targetingKey, anonymousId }: Fields): string[] {
  return [targetingKey, anonymousId].filter((id) => id && String(id).length <= MAX_ID_LENGTH).map((id) => `${flag}/${id}`);
}

export class Assignments {
  private young = new Map<string, Entry>();
  private old = new Map<string, Entry>();

  note(flag: string, fields: Fields, variant: string | undefined, rules?: Rules, isFromRules = false): void {
    if (this.young.size >= GENERATION) [this.old, this.young] = [this.young, new Map()];
    const [key] = keys(flag, fields);
    const inTransitUntil = isFromRules ? performance.now() + RECOVERY_MS : 0;
    if (key && variant) this.young.set(key, { variant, fingerprint: rules?.fingerprint(flag), inTransitUntil });
  }

  private entries(flag: string, fields: Fields): (Entry | undefined)[] {
    return keys(flag, fields).map((key) => this.young.get(key) ?? this.old.get(key));
  }

  /** Whether the visitor's exposure may still be on its way to a node. */
  isInTransit(flag: string, fields: Fields): boolean {
    const [, visit] = this.entries(flag, fields);
    return visit !== undefined && performance.now() < visit.inTransitUntil;
  }

  /** As on a node, a user keeps the variant that they had as a visitor, or else their own. */
  variant(flag: string, fields: Fields, rules: Rules): string | undefined {
    const entries = this.entries(flag, fields).reverse();
    return entries.find((entry) => entry && [undefined, rules.fingerprint(flag)].includes(entry.fingerprint))?.variant;
  }

  /** An answer of the rules, with the variant that this user has had. */
  keep(answer: LocalAnswer, fields: Fields, rules: Rules): LocalAnswer {
    const variant = this.variant(answer.key, fields, rules);
    const value = variant === undefined ? undefined : rules.document.flags[answer.key].variants[variant];
    return value === undefined || value === null ? answer : { ...answer, variant, value: structuredClone(value) };
  }
}
