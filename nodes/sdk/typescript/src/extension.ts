// The operators that featureops adds to JsonLogic: native conditions, segments, prerequisites and experiments.
import { compileCondition, type Condition } from "./conditions.js";
import type { Fields } from "./context.js";
import { type Choice, type Chooser, compile, compileChoice, type Operators, type Rule, type Setting } from "./logic.js";
import type { UserSets } from "./user-sets.js";
import { idText, inexact, valueAt } from "./values.js";
import { type Hashing, position } from "./vendor-buckets.js";

/** What one evaluation knows besides the context. */
export interface Reading {
  sets: UserSets;
  /** Some users of the flag's experiments have signed in. */
  hasLinks: boolean;
  /** Whether to guess where only a node knows the answer. */
  mayGuess: boolean;
  /** For lists that the provider does not have: whether to take the user for listed. */
  assumed: Record<string, boolean>;
  /** The results of the segments and prerequisites that were evaluated so far. */
  results?: Map<string, unknown>;
}

/** Where a rule's scope has the `Reading`. It is no text, so that no attribute has this name. */
export const READING = Symbol("reading");
export type Scope = Fields & { $flagd: { flagKey: string; timestamp: number }; [READING]: Reading };
export type Prerequisite = { targeting: unknown; defaultVariant?: string | null };
type VendorSplit = { hashing: Hashing; variants: string[]; ends: number[] };
/** `links` has the variant for each user set. An experiment on accounts has an `attribute` instead. */
type Experiment = { rule: unknown; links?: Record<string, string>; attribute?: string };

/** The provider does not have this segment's list, and the answer may depend on it. */
export class UnknownList extends Error {
  constructor(readonly list: string) {
    super();
  }
}

/** The variant that a rule's result names. flagd's rules may give a boolean, and null stands for the default. */
export function variantName({ defaultVariant }: { defaultVariant?: string | null }, chosen: unknown): unknown {
  return typeof chosen === "boolean" ? String(chosen) : (chosen ?? (defaultVariant || undefined));
}

function needsNode({ mayGuess }: Reading): void {
  if (!mayGuess) inexact();
}

function isListed(name: string, scope: Scope): boolean {
  const { sets, assumed } = scope[READING];
  const user = idText(scope.targetingKey);
  if (user === undefined) return false;
  if (sets.has(name)) return sets.contains(name, sets.hash(user));
  if (name in assumed) return assumed[name];
  throw new UnknownList(name);
}

function vendorSplit({ hashing, variants, ends }: VendorSplit, scope: Scope): Choice {
  const place = position(hashing, scope);
  if (place === undefined) return { variant: null };
  return { variant: variants.at(ends.findIndex((end) => place < end)), isSplit: true };
}

/** The variant that the user had as a visitor, if they have signed in since. */
function linkedVariant(links: Record<string, string>, user: string, reading: Reading): string | undefined {
  const { sets } = reading;
  const names = Object.keys(links);
  if (names.length === 0 || !names.every((name) => sets.has(name))) {
    if (reading.hasLinks) needsNode(reading);
    return undefined;
  }
  const hash = sets.hash(user);
  const found = names.find((name) => sets.contains(name, hash));
  return found && links[found];
}

function assign({ links = {}, attribute }: Experiment, byBucket: Rule, scope: Scope): Choice {
  const user = scope.targetingKey;
  if (user !== undefined && idText(user) === undefined) return { variant: null };
  if (attribute) return { variant: idText(scope[attribute]) ? byBucket(scope) : null, isSplit: true };

  const ofBucket = byBucket(scope);
  if (ofBucket === null || user === undefined) return { variant: null };
  const variant = linkedVariant(links, user, scope[READING]) ?? ofBucket;

  // An enrolled visitor's variant comes first, and only a node knows who is enrolled.
  const visitor = idText(scope.anonymousId) ?? user;
  if (visitor !== user && byBucket({ ...scope, targetingKey: visitor }) !== variant) needsNode(scope[READING]);
  return { variant, isSplit: true, isAssignment: true };
}

/** Compiles the operators of one document. Each segment and prerequisite is compiled when it is first read. */
export class Extension implements Operators {
  private readonly compiled = new Map<string, Rule>();

  constructor(
    private readonly segments: Record<string, unknown>,
    private readonly prerequisites: Record<string, Prerequisite>,
  ) {}

  rule(operator: string, operand: unknown, setting: Setting): Rule {
    switch (operator) {
      case "$condition":
        return compileCondition(operand as Condition);
      case "$isId":
        return (scope) => idText(valueAt(scope, operand as string)) !== undefined;
      case "$listed":
        return (scope) => isListed(operand as string, scope as Scope);
      case "$segment":
        return this.shared(`segment ${operand}`, () => compile(this.segments[operand as string], setting));
      case "$serves": {
        const [name, variants] = operand as [string, unknown[]];
        const served = this.shared(`flag ${name}`, () => this.prerequisite(name, setting));
        return (scope) => variants.includes(served(scope));
      }
      default: {
        const choose = this.choice(operator, operand, setting);
        return (scope) => choose(scope).variant;
      }
    }
  }

  choice(operator: string, operand: unknown, setting: Setting): Chooser {
    if (operator === "$split") return (scope) => vendorSplit(operand as VendorSplit, scope as Scope);
    if (operator !== "$experiment") inexact();
    const byBucket = compile((operand as Experiment).rule, setting);
    return (scope) => assign(operand as Experiment, byBucket, scope as Scope);
  }

  /** A rule that is evaluated at most once in a read, however many others refer to it. */
  private shared(name: string, compileIt: () => Rule): Rule {
    return (scope) => {
      const results = ((scope as Scope)[READING].results ??= new Map());
      if (!results.has(name)) {
        const rule = this.compiled.get(name) ?? compileIt();
        this.compiled.set(name, rule);
        // As on a node, a rule that leads back to itself finds no result.
        results.set(name, null);
        results.set(name, rule(scope));
      }
      return results.get(name);
    };
  }

  private prerequisite(name: string, setting: Setting): Rule {
    const flag = this.prerequisites[name];
    const flagKey = name.slice(name.indexOf("/") + 1);
    const choose = compileChoice(flag.targeting, { ...setting, flag: flagKey });
    return (given) => {
      const scope = given as Scope;
      return variantName(flag, choose({ ...scope, $flagd: { ...scope.$flagd, flagKey } }).variant);
    };
  }
}
