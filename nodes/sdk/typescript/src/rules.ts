// The flags of a sync document, and their answers as far as they are exact without a node.
import type { FlagMetadata } from "@openfeature/core";
import { type Fields, RECEIPT } from "./context.js";
import { Extension, type Prerequisite, READING, type Scope, UnknownList, variantName } from "./extension.js";
import type { Version } from "./hashing.js";
import { type Choice, type Chooser, compileChoice, lookUp } from "./logic.js";
import type { Answer } from "./ofrep.js";
import { digest } from "./storage.js";
import type { UserSets } from "./user-sets.js";
import { idText, Inexact, inexact } from "./values.js";

type Definition = { state: string; variants: Record<string, unknown>; defaultVariant?: string; targeting?: unknown; metadata?: FlagMetadata };
/** What a node says about evaluating one flag here. */
type Limits = { fractional?: Version; native: boolean; needsNode?: boolean; assigns?: boolean; hasLinks?: boolean; countsUsers?: boolean; ids?: string[] };
/** A flag's `--stale-after`, or a prerequisite's. */
type Expiry = { afterMs: number; variant?: string; inherited?: boolean };

export interface Document {
  flags: Record<string, Definition>;
  featureops?: {
    limits?: Record<string, Limits>;
    stale?: Record<string, Expiry>;
    segments?: Record<string, unknown>;
    prerequisites?: Record<string, Prerequisite>;
    /** The keys of the flags that pages may see. Absent in a document that has only flagd's operators. */
    clientFlags?: string[];
  };
}

export type LocalAnswer = Answer & {
  /** An experiment, a rollout or a holdout may count this read. */
  needsContext?: boolean;
  /** An experiment on users chose the answer. */
  isAssignment?: boolean;
};

/** Each list that the provider lacks doubles the evaluations. */
const MAX_UNKNOWN_LISTS = 4;
/** A flagd document does not say how the environment hashes, so its splits take a node. */
const EXPORTED: Limits = { native: false };

/** Whether flagd's operators would misjudge this context. Nodes up to 0.1.3 send no others. */
function isBeyondFlagd({ assigns, ids = [] }: Limits, fields: Fields): boolean {
  if (assigns && "anonymousId" in fields) return true;
  const values = [...ids, ...(assigns ? ["targetingKey"] : [])].map((path) => lookUp(fields, path));
  return values.some((value) => value !== null && idText(value) === undefined);
}

function mentions(rule: unknown, names: Set<string>): boolean {
  const text = JSON.stringify(rule ?? null);
  return [...names].some((name) => text.includes(JSON.stringify(name)));
}

export class Rules {
  private readonly flags: Map<string, Definition>;
  private readonly limits: Map<string, Limits>;
  private readonly expiries: Map<string, Expiry>;
  /** Null for a rule that only a node can evaluate. */
  private readonly compiled = new Map<string, Chooser | null>();
  private readonly extension: Extension;
  private readonly fingerprints = new Map<string, string>();

  constructor(readonly document: Document) {
    const { flags, featureops } = document;
    const isObject = (value: unknown): boolean => typeof value === "object" && value !== null && !Array.isArray(value);
    if (!isObject(flags) || !Object.values(flags).every((flag) => isObject(flag?.variants))) throw new Error("not a document of flags");
    this.flags = new Map(Object.entries(flags));
    this.limits = new Map(featureops ? Object.entries(featureops.limits ?? {}) : Object.keys(flags).map((key) => [key, EXPORTED]));
    this.expiries = new Map(Object.entries(featureops?.stale ?? {}));
    this.extension = new Extension(featureops?.segments ?? {}, featureops?.prerequisites ?? {});
  }

  get canExpire(): boolean {
    return this.expiries.size > 0;
  }

  get clientFlags(): string[] | undefined {
    return this.document.featureops?.clientFlags;
  }

  /** The flags that differ, or that use a segment, a prerequisite or a list that does. */
  changedSince(earlier: Rules, changedLists: string[]): string[] {
    if (earlier === this && changedLists.length === 0) return [];
    const { segments, prerequisites } = this.document.featureops ?? {};
    const shared = Object.keys({ ...segments, ...prerequisites });
    const differs = (name: string): boolean => JSON.stringify(this.sharedRules(name)) !== JSON.stringify(earlier.sharedRules(name));
    const changed = new Set([...changedLists, ...shared.filter(differs)]);
    for (let known = 0; known < changed.size; ) {
      known = changed.size;
      for (const name of shared) if (mentions(this.sharedRules(name), changed)) changed.add(name);
    }

    const keys = new Set([...earlier.flags.keys(), ...this.flags.keys()]);
    const shown = (rules: Rules, key: string): string => JSON.stringify([rules.flags.get(key), rules.limits.get(key)?.fractional]);
    return [...keys].filter((key) => shown(earlier, key) !== shown(this, key) || (changed.size > 0 && mentions(this.flags.get(key), changed)));
  }

  /** The flag's `--stale-after`, as OFREP's answers tell it to a page. */
  expiry(key: string): Answer["featureops"] {
    const { afterMs, variant } = this.expiries.get(key) ?? {};
    if (afterMs === undefined) return undefined;
    return { staleAfterMs: afterMs, safe: variant ? { variant, value: this.flags.get(key)?.variants[variant] } : undefined };
  }

  /** Changes with the flag's rules and its experiment's shares. */
  fingerprint(key: string): string {
    const fingerprint = this.fingerprints.get(key) ?? digest(this.flags.get(key)?.targeting ?? null);
    this.fingerprints.set(key, fingerprint);
    return fingerprint;
  }

  /** Nodes remember something about this flag's users, such as who is held out. */
  isRemembering(key: string): boolean {
    return this.limits.get(key)?.needsNode === true;
  }

  /** Whether rules of this age are beyond the `--stale-after` of the flag or of a prerequisite. */
  isExpired(key: string, ageMs: number): boolean {
    return ageMs > (this.expiries.get(key)?.afterMs ?? Infinity);
  }

  /** Undefined if it takes a node. With `approximate`, what only nodes know about the user is left out of account. */
  answer(key: string, fields: Fields, ageMs: number, sets: UserSets, approximate = false): LocalAnswer | undefined {
    const flag = this.flags.get(key);
    if (!flag) return { key, errorCode: "FLAG_NOT_FOUND", errorDetails: `flag '${key}' does not exist` };
    const { state, variants, defaultVariant, targeting, metadata = {} } = flag;
    const serve = (variant: unknown, reason: string, needsContext = false): LocalAnswer | undefined => {
      if (variant === undefined) return { key, reason, metadata, needsContext };
      if (typeof variant !== "string" || !Object.hasOwn(variants, variant) || variants[variant] === null) return undefined;
      const value = variants[variant];
      return { key, variant, value: typeof value === "object" ? structuredClone(value) : value, reason, metadata, needsContext };
    };
    const [expiry, limits] = [this.expiries.get(key), this.limits.get(key)];
    if (expiry && this.isExpired(key, ageMs)) return expiry.inherited ? undefined : serve(expiry.variant ?? undefined, "STALE");
    if (state === "DISABLED") return serve(undefined, "DISABLED");
    if (metadata.featureopsIncomplete) return undefined;
    if (!targeting) return defaultVariant ? serve(defaultVariant, "STATIC") : serve(undefined, "DEFAULT");
    if (!limits) return undefined;

    const results = this.choices(key, limits, fields, sets, approximate).map((choice) => {
      const isSplit = choice.variant !== null && (choice.isAssignment || (choice.isSplit && limits.native));
      // With flagd's operators alone, an experiment looks like any other split.
      const mayBeExperiment = !this.clientFlags && limits.assigns && !limits.ids?.length;
      return {
        variant: variantName(flag, choice.variant),
        reason: choice.variant === null ? "DEFAULT" : isSplit ? "SPLIT" : "TARGETING_MATCH",
        needsContext: limits.needsNode || ((limits.assigns || limits.countsUsers) && (choice.isSplit || !limits.native)),
        isAssignment: choice.isAssignment || (isSplit && mayBeExperiment),
      };
    });
    const [first] = results;
    // If only the reason depends on a list, a node gives the exact one, and the value survives an outage.
    if (!first || results.some(({ variant, reason }) => variant !== first.variant || (reason !== first.reason && !approximate))) return undefined;
    const answer = serve(first.variant, first.reason, results.some((result) => result.needsContext));
    return answer && first.isAssignment ? { ...answer, isAssignment: true } : answer;
  }

  private sharedRules(name: string): unknown[] {
    const { segments, prerequisites } = this.document.featureops ?? {};
    return [segments?.[name], prerequisites?.[name]];
  }

  private takesNode(limits: Limits, fields: Fields): boolean {
    if (limits.needsNode || "$flagd" in fields || (limits.assigns && RECEIPT in fields)) return true;
    return !this.clientFlags && isBeyondFlagd(limits, fields);
  }

  private rule(flag: string, { fractional }: Limits): Chooser {
    if (!this.compiled.has(flag)) {
      this.compiled.set(flag, null);
      this.compiled.set(flag, compileChoice(this.flags.get(flag)?.targeting, { flag, version: fractional, extension: this.extension }));
    }
    return this.compiled.get(flag) ?? inexact();
  }

  /** The rule's choice. If it asks for lists that the provider lacks, one choice for each possibility. Empty if it takes a node. */
  private choices(flag: string, limits: Limits, fields: Fields, sets: UserSets, mayGuess: boolean): Choice[] {
    const $flagd = { flagKey: flag, timestamp: Math.floor(Date.now() / 1_000) };
    const possibleChoices = (assumed: Record<string, boolean>): Choice[] => {
      const scope: Scope = { ...fields, $flagd, [READING]: { sets, hasLinks: limits.hasLinks ?? false, mayGuess, assumed } };
      try {
        return [this.rule(flag, limits)(scope)];
      } catch (error) {
        if (!(error instanceof UnknownList)) throw error;
        if (Object.keys(assumed).length >= MAX_UNKNOWN_LISTS) inexact();
        return [false, true].flatMap((isListed) => possibleChoices({ ...assumed, [error.list]: isListed }));
      }
    };

    try {
      return !mayGuess && this.takesNode(limits, fields) ? [] : possibleChoices({});
    } catch (error) {
      if (error instanceof Inexact) return [];
      throw error;
    }
  }
}
