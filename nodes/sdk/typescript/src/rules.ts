// The flags of a sync document, and their answers as far as they are exact without a node.
import type { FlagMetadata } from "@openfeature/core";
import { type Fields, RECEIPT } from "./context.js";
import { Extension, type Prerequisite, type Reading, UnknownList, variantName } from "./extension.js";
import type { Version } from "./hashing.js";
import { type Chooser, compileChoice, lookUp } from "./logic.js";
import type { Answer } from "./ofrep.js";
import { partName, Readers } from "./readers.js";
import { digest } from "./storage.js";
import type { UserSets } from "./user-sets.js";
import { idText, Inexact, inexact } from "./values.js";

type Definition = { state: string; variants: Record<string, unknown>; defaultVariant?: string; targeting?: unknown; metadata?: FlagMetadata };
/** What a node says about evaluating one flag here. */
type Limits = {
  fractional?: Version;
  native: boolean;
  needsNode?: boolean;
  assigns?: boolean;
  hasLinks?: boolean;
  countsUsers?: boolean;
  ids?: string[];
  /** The attributes of its rules that nodes look up in Redis. */
  storeAttributes?: string[];
};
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

/** What a node sends in place of a document. Each part in it replaces the one of that name. */
export interface Difference extends Document {
  /** The digests of the rules before and after it. */
  base: string;
  digest: string;
  dropped: { flags: string[]; segments: string[]; prerequisites: string[] };
}

/** All that is held for one flag. */
interface Flag {
  definition: Definition;
  limits?: Limits;
  expiry?: Expiry;
  /** Null for a rule that only a node can evaluate. */
  chooser?: Chooser | null;
  fingerprint?: string;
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
const NOTHING_ASSUMED = {};

/** Whether flagd's operators would misjudge this context. Rules that a provider up to 0.1.3 saved have no others. */
function isBeyondFlagd({ assigns, ids = [] }: Limits, fields: Fields): boolean {
  if (assigns && "anonymousId" in fields) return true;
  const values = [...ids, ...(assigns ? ["targetingKey"] : [])].map((path) => lookUp(fields, path.split(".")));
  return values.some((value) => value !== null && idText(value) === undefined);
}

function isObject(value: unknown): boolean {
  return typeof value === "object" && value !== null && !Array.isArray(value);
}

function isDocument(document: Document): boolean {
  if (!isObject(document?.flags)) return false;
  const { limits = {}, stale = {}, segments = {}, prerequisites = {}, clientFlags = [] } = document.featureops ?? {};
  const hasTables = [limits, stale, segments, prerequisites].every(isObject) && Array.isArray(clientFlags);
  return hasTables && Object.values(document.flags).every((flag) => isObject(flag?.variants));
}

/** Whether this can be applied in full. */
export function isDifference(difference: Difference): boolean {
  if (!isDocument(difference) || !isObject(difference.featureops)) return false;
  const { base, digest: next, dropped } = difference;
  const hasDigests = typeof base === "string" && typeof next === "string";
  return hasDigests && [dropped?.flags, dropped?.segments, dropped?.prerequisites].every(Array.isArray);
}

/** A flag may be called `constructor`. */
function entryOf<T>(table: Record<string, T> | undefined, key: string): T | undefined {
  return table && Object.hasOwn(table, key) ? table[key] : undefined;
}

function differ(one: unknown, other: unknown): boolean {
  return one === undefined || other === undefined ? one !== other : JSON.stringify(one) !== JSON.stringify(other);
}

/** What applications are told of, when it changes. */
function shown(flag: Flag | undefined): unknown {
  return flag && [flag.definition, flag.limits?.fractional];
}

/** An application may change an object that it gets. */
function valueOf({ variants }: Definition, variant: string): unknown {
  const value = entryOf(variants, variant);
  return typeof value === "object" ? structuredClone(value) : value;
}

/** Undefined if the flag has no such variant. Without a variant, the code default applies. */
function serve(key: string, definition: Definition, variant: unknown, reason: string): LocalAnswer | undefined {
  const metadata = definition.metadata ?? {};
  if (variant === undefined) return { key, reason, metadata, needsContext: false };
  if (typeof variant !== "string") return undefined;
  const value = valueOf(definition, variant);
  return value === undefined || value === null ? undefined : { key, variant, value, reason, metadata, needsContext: false, isAssignment: false };
}

/** A difference changes these in place, so that its cost does not depend on the number of flags. */
export class Rules {
  private readonly flags = new Map<string, Flag>();
  private readonly segments = new Map<string, unknown>();
  private readonly prerequisites = new Map<string, Prerequisite>();
  private readonly forClients = new Set<string>();
  private readonly expiring = new Set<string>();
  private readonly readers = new Readers();
  private readonly extension = new Extension(this.segments, this.prerequisites);
  /** False for a document that has only flagd's operators. */
  private readonly isExtended: boolean;

  constructor(document: Document) {
    if (!isDocument(document)) throw new Error("not a document of flags");
    this.isExtended = document.featureops?.clientFlags !== undefined;
    this.put(document);
  }

  get canExpire(): boolean {
    return this.expiring.size > 0;
  }

  get keys(): string[] {
    return [...this.flags.keys()];
  }

  get clientFlags(): string[] | undefined {
    return this.isExtended ? [...this.forClients].sort() : undefined;
  }

  /** The rules as a node would send them whole. */
  document(): Document {
    const flags = [...this.flags];
    const table = <T>(read: (flag: Flag) => T | undefined): Record<string, T> =>
      Object.fromEntries(flags.map(([key, flag]) => [key, read(flag)]).filter(([, value]) => value !== undefined));
    const featureops = {
      limits: table((flag) => flag.limits),
      stale: table((flag) => flag.expiry),
      segments: Object.fromEntries(this.segments),
      prerequisites: Object.fromEntries(this.prerequisites),
      clientFlags: this.clientFlags,
    };
    return { flags: table((flag) => flag.definition), featureops };
  }

  /** Returns the parts that changed. */
  apply(difference: Difference): string[] {
    const { flags, segments, prerequisites } = difference.dropped;
    return [
      ...flags.flatMap((key) => this.setFlag(key, undefined)),
      ...segments.flatMap((name) => this.setSegment(name, undefined)),
      ...prerequisites.flatMap((name) => this.setPrerequisite(name, undefined)),
      ...this.put(difference),
    ];
  }

  /** The parts that differ from those of another document. */
  partsChangedSince(earlier: Rules): string[] {
    const changed = <T>(now: Map<string, T>, before: Map<string, T>, view: (part?: T) => unknown = (part) => part): string[] =>
      [...new Set([...before.keys(), ...now.keys()])].filter((name) => differ(view(now.get(name)), view(before.get(name))));
    return [
      ...changed(this.flags, earlier.flags, shown).map((key) => partName("flag", key)),
      ...changed(this.segments, earlier.segments).map((name) => partName("segment", name)),
      ...changed(this.prerequisites, earlier.prerequisites).map((name) => partName("prerequisite", name)),
    ];
  }

  /** The flags among these parts, and those that use one of the parts or lists. */
  flagsAffectedBy(parts: string[], lists: string[]): string[] {
    return this.readers.flagsAffectedBy([...parts, ...lists.map((name) => partName("list", name))]);
  }

  value(key: string, variant: string): unknown {
    const flag = this.flags.get(key);
    return flag && valueOf(flag.definition, variant);
  }

  /** The flag's `--stale-after`, as OFREP's answers tell it to a page. */
  expiry(key: string): Answer["featureops"] {
    const { afterMs, variant } = this.flags.get(key)?.expiry ?? {};
    if (afterMs === undefined) return undefined;
    return { staleAfterMs: afterMs, safe: variant ? { variant, value: this.value(key, variant) } : undefined };
  }

  /** Changes with the flag's rules and its experiment's shares. */
  fingerprint(key: string): string {
    const flag = this.flags.get(key);
    return flag ? (flag.fingerprint ??= digest(flag.definition.targeting ?? null)) : digest(null);
  }

  /** Nodes remember something about this flag's users, such as who is held out. */
  isRemembering(key: string): boolean {
    return this.flags.get(key)?.limits?.needsNode === true;
  }

  /** Whether a rule of the flag reads an attribute that this context lacks, and that a node would look up. */
  lacksAttributes(key: string, fields: Fields): boolean {
    return this.flags.get(key)?.limits?.storeAttributes?.some((name) => !Object.hasOwn(fields, name)) ?? false;
  }

  /** No experiment enrolls the user past a rule that needs Redis, in the flag or in a prerequisite. */
  answerWithoutStore(key: string, fields: Fields, currentAt: number, sets: UserSets): LocalAnswer | undefined {
    // A token's scope can hide which attributes a prerequisite reads.
    const isUnchecked = (flag: string): boolean => !this.flags.has(flag) || this.lacksAttributes(flag, fields);
    const answer = this.answer(key, fields, currentAt, sets, true, isUnchecked);
    // With flagd's operators alone, the rules cannot skip an experiment.
    return answer?.isAssignment ? this.defaultAnswer(key) : answer;
  }

  /** What a user gets who stays out of the flag's experiment. */
  defaultAnswer(key: string): LocalAnswer | undefined {
    const definition = this.flags.get(key)?.definition;
    return definition && serve(key, definition, definition.defaultVariant || undefined, "DEFAULT");
  }

  /** Whether rules that were current at this time are beyond the `--stale-after` of the flag or of a prerequisite. */
  isExpired(key: string, currentAt: number): boolean {
    const expiry = this.flags.get(key)?.expiry;
    return expiry !== undefined && Date.now() - currentAt > expiry.afterMs;
  }

  /** Undefined if it takes a node. With `approximate`, what only nodes know about the user is left out of account. */
  answer(
    key: string,
    fields: Fields,
    currentAt: number,
    sets: UserSets,
    approximate = false,
    isUnchecked?: Reading["isUnchecked"],
  ): LocalAnswer | undefined {
    const flag = this.flags.get(key);
    if (!flag) return { key, errorCode: "FLAG_NOT_FOUND", errorDetails: `flag '${key}' does not exist` };
    const { definition, expiry, limits } = flag;
    const { state, defaultVariant, targeting, metadata } = definition;
    if (expiry && this.isExpired(key, currentAt)) return expiry.inherited ? undefined : serve(key, definition, expiry.variant ?? undefined, "STALE");
    if (state === "DISABLED") return serve(key, definition, undefined, "DISABLED");
    if (metadata?.featureopsIncomplete) return undefined;
    if (!targeting) return defaultVariant ? serve(key, definition, defaultVariant, "STATIC") : this.defaultAnswer(key);
    if (!limits || (!approximate && this.takesNode(limits, fields))) return undefined;
    const reading = { data: fields, sets, hasLinks: limits.hasLinks ?? false, mayGuess: approximate, isUnchecked, assumed: NOTHING_ASSUMED };
    return this.byRule(key, flag, limits, reading);
  }

  /** Adds or replaces the parts of a document, and returns those that changed. */
  private put({ flags, featureops }: Document): string[] {
    const { limits, stale, segments = {}, prerequisites = {}, clientFlags = [] } = featureops ?? {};
    const changedFlags = Object.entries(flags).flatMap(([key, definition]) =>
      this.setFlag(key, { definition, limits: featureops ? entryOf(limits, key) : EXPORTED, expiry: entryOf(stale, key) }),
    );
    for (const key of clientFlags) this.forClients.add(key);
    return [
      ...changedFlags,
      ...Object.entries(segments).flatMap(([name, rule]) => this.setSegment(name, rule)),
      ...Object.entries(prerequisites).flatMap(([name, flag]) => this.setPrerequisite(name, flag)),
    ];
  }

  /** This and the next two return the part if it changed, and otherwise nothing. */
  private setFlag(key: string, flag: Flag | undefined): string[] {
    const part = partName("flag", key);
    const earlier = this.flags.get(key);
    if (flag) this.flags.set(key, flag);
    else this.flags.delete(key);
    if (flag?.expiry) this.expiring.add(key);
    else this.expiring.delete(key);
    this.forClients.delete(key);
    this.readers.replace(part, earlier?.definition.targeting, flag?.definition.targeting);
    return differ(shown(earlier), shown(flag)) ? [part] : [];
  }

  private setSegment(name: string, rule: unknown): string[] {
    return this.setShared(this.segments, partName("segment", name), name, rule);
  }

  private setPrerequisite(name: string, flag: Prerequisite | undefined): string[] {
    return this.setShared(this.prerequisites, partName("prerequisite", name), name, flag);
  }

  private setShared<T>(table: Map<string, T>, part: string, name: string, content: T | undefined): string[] {
    const earlier = table.get(name);
    if (content === undefined) table.delete(name);
    else table.set(name, content);
    this.extension.forget(part);
    this.readers.replace(part, earlier, content);
    return differ(earlier, content) ? [part] : [];
  }

  private takesNode(limits: Limits, fields: Fields): boolean {
    if (limits.needsNode || "$flagd" in fields || (limits.assigns && RECEIPT in fields)) return true;
    return !this.isExtended && isBeyondFlagd(limits, fields);
  }

  private chooser(key: string, flag: Flag): Chooser {
    if (flag.chooser === undefined) {
      flag.chooser = null;
      flag.chooser = compileChoice(flag.definition.targeting, { flag: key, version: flag.limits?.fractional, extension: this.extension });
    }
    return flag.chooser ?? inexact();
  }

  private byRule(key: string, flag: Flag, limits: Limits, reading: Reading): LocalAnswer | undefined {
    try {
      const { variant, isSplit = false, isAssignment = false } = this.chooser(key, flag)(reading);
      const isDrawn = variant !== null && (isAssignment || (isSplit && limits.native));
      const reason = variant === null ? "DEFAULT" : isDrawn ? "SPLIT" : "TARGETING_MATCH";
      const answer = serve(key, flag.definition, variantName(flag.definition, variant), reason);
      if (!answer) return undefined;

      // With flagd's operators alone, an experiment looks like any other split.
      const mayBeExperiment = !this.isExtended && limits.assigns === true && !limits.ids?.length;
      answer.isAssignment = isAssignment || (isDrawn && mayBeExperiment);
      answer.needsContext = Boolean(limits.needsNode || ((limits.assigns || limits.countsUsers) && (isSplit || !limits.native)));
      return answer;
    } catch (error) {
      if (error instanceof UnknownList) return this.withAndWithout(error.list, key, flag, limits, reading);
      if (error instanceof Inexact) return undefined;
      throw error;
    }
  }

  /** The answer, if it is the same whether or not the user is on a list that the provider lacks. */
  private withAndWithout(list: string, key: string, flag: Flag, limits: Limits, reading: Reading): LocalAnswer | undefined {
    if (Object.keys(reading.assumed).length >= MAX_UNKNOWN_LISTS) return undefined;
    const [unlisted, listed] = [false, true].map((isListed) =>
      this.byRule(key, flag, limits, { ...reading, assumed: { ...reading.assumed, [list]: isListed }, results: undefined }),
    );
    if (!unlisted || !listed || unlisted.variant !== listed.variant) return undefined;
    // If only the reason depends on the list, a node gives the exact one, and the value survives an outage.
    if (unlisted.reason !== listed.reason && !reading.mayGuess) return undefined;
    return { ...unlisted, needsContext: unlisted.needsContext || listed.needsContext };
  }
}
