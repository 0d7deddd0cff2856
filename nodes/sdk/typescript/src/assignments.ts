// The variants that experiments gave through this process, so that a sign-in during an outage moves nobody.
import { anonymousIdOf, type Fields, userOf } from "./context.js";
import { PerUser } from "./per-user.js";
import type { LocalAnswer, Rules } from "./rules.js";

const REMEMBERED_VARIANTS = 25_000;
/**
 * For this long after a failure, a node may not have the exposures that were served here.
 * A failure takes time to notice, so the same holds for each exposure after it was served from the rules.
 */
export const RECOVERY_MS = 60_000;

/** Where a variant came from, which decides what it may outrank later. */
type Source =
  /** It outranks nothing for this user. It counts only when they sign in as someone else. */
  | "rules"
  /** It outranks a guess of the rules. */
  | "node"
  /** The user took it over from their anonymous id. It outranks the rules, which may not have the link yet. */
  | "sign-in";

type Entry = {
  variant: string;
  source: Source;
  /** The flag's, if the rules were known. */
  fingerprint?: string;
  inTransitUntil: number;
  /** The anonymous id that a node knew when it chose the variant. */
  judgedVisitor?: string;
};

/** The anonymous id, if it is another one than the user's. */
function visitorOf(fields: Fields): string | undefined {
  return fields.anonymousId === fields.targetingKey ? undefined : anonymousIdOf(fields);
}

function withVariant(answer: LocalAnswer, variant: string, rules: Rules): LocalAnswer {
  const value = rules.value(answer.key, variant);
  return value === undefined || value === null ? answer : { ...answer, variant, value };
}

export class Assignments {
  private readonly entries = new PerUser<Entry>(REMEMBERED_VARIANTS);
  private isNoting = true;

  /** For reads whose variants the user may never see. */
  withoutNotes<T>(read: () => T): T {
    this.isNoting = false;
    try {
      return read();
    } finally {
      this.isNoting = true;
    }
  }

  /** Whether a node has given this user a variant. */
  isFromNode(flag: string, fields: Fields, rules: Rules): boolean {
    const entry = this.find(flag, userOf(fields), rules);
    return entry?.source === "node" || entry?.judgedVisitor !== undefined;
  }

  noteFromNode(flag: string, fields: Fields, variant: string, rules?: Rules): void {
    const source = visitorOf(fields) ? "sign-in" : "node";
    this.note(flag, fields, { variant, source, fingerprint: rules?.fingerprint(flag), inTransitUntil: 0, judgedVisitor: visitorOf(fields) });
  }

  /** What this process served to the context's anonymous id. Only that may outrank a node's answer. */
  visit(flag: string, fields: Fields, rules: Rules): Entry | undefined {
    const visitor = visitorOf(fields);
    // A node has had the last word on this sign-in.
    if (this.find(flag, userOf(fields), rules)?.judgedVisitor === visitor) return undefined;
    return this.find(flag, visitor, rules);
  }

  /** An answer of the rules. As on a node, a user keeps the variant that they had as a visitor, or else their own. */
  keep(answer: LocalAnswer, fields: Fields, rules: Rules, isGuess: boolean): LocalAnswer {
    const { key: flag, variant } = answer;
    if (!answer.isAssignment || variant === undefined) return answer;
    const visit = isGuess ? this.visit(flag, fields, rules) : undefined;
    if (visit) {
      this.note(flag, fields, { ...visit, source: "sign-in" });
      return withVariant(answer, visit.variant, rules);
    }

    const earlier = this.find(flag, userOf(fields), rules);
    if (earlier?.source === "sign-in" || (isGuess && earlier?.source === "node")) return withVariant(answer, earlier.variant, rules);
    if (!this.isNoting) return answer;

    // A new entry for each read of a returning user would burden the garbage collector.
    const inTransitUntil = performance.now() + RECOVERY_MS;
    if (earlier?.source === "rules" && earlier.variant === variant) earlier.inTransitUntil = inTransitUntil;
    else this.note(flag, fields, { variant, source: "rules", fingerprint: rules.fingerprint(flag), inTransitUntil });
    return answer;
  }

  private note(flag: string, fields: Fields, entry: Entry): void {
    if (this.isNoting) this.entries.set(flag, userOf(fields), entry);
  }

  private find(flag: string, user: string | undefined, rules: Rules): Entry | undefined {
    const entry = this.entries.get(flag, user);
    return entry?.fingerprint === undefined || entry.fingerprint === rules.fingerprint(flag) ? entry : undefined;
  }
}
