// The operators that featureops adds to JsonLogic: native conditions, segments, prerequisites and experiments.
import { compileCondition, type Condition } from "./conditions.js";
import { type Fields, userOf } from "./context.js";
import { type Choice, type Chooser, compile, compileChoice, type Operators, type Rule, type Scope, type Setting } from "./logic.js";
import { partName } from "./readers.js";
import type { UserSets } from "./user-sets.js";
import { idText, inexact, valueAt } from "./values.js";
import { type Hashing, position } from "./vendor-buckets.js";

/** What one evaluation knows. */
export interface Reading extends Scope {
  data: Fields;
  sets: UserSets;
  /** Some users of the flag's experiments have signed in. */
  hasLinks: boolean;
  /** Whether to guess where only a node knows the answer. */
  mayGuess: boolean;
  /** Tells the flags with a rule that could not be checked. Their experiments enroll nobody. */
  isUnchecked?: (flag: string) => boolean;
  /** For lists that the provider does not have: whether to take the user for listed. */
  assumed: Record<string, boolean>;
  /** The results of the segments and prerequisites that were evaluated so far. */
  results?: Map<string, unknown>;
}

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

function isListed(name: string, { data, sets, assumed }: Reading): boolean {
  const user = idText(data.targetingKey);
  if (user === undefined) return false;
  if (sets.has(name)) return sets.contains(name, sets.hash(user));
  if (name in assumed) return assumed[name];
  throw new UnknownList(name);
}

function vendorSplit({ hashing, variants, ends }: VendorSplit, scope: Scope): Choice {
  const place = position(hashing, scope.data);
  if (place === undefined) return { variant: null };
  return { variant: variants.at(ends.findIndex((end) => place < end)), isSplit: true };
}

/** The variant that the user had as a visitor, if they have signed in since. */
function linkedVariant(links: [name: string, variant: string][], user: string, reading: Reading): string | undefined {
  const { sets } = reading;
  if (links.length === 0 || !links.every((link) => sets.has(link[0]))) {
    if (reading.hasLinks) needsNode(reading);
    return undefined;
  }
  // The hash would be the largest part of the read.
  if (links.every((link) => sets.isEmpty(link[0]))) return undefined;
  const hash = sets.hash(user);
  return links.find((link) => sets.contains(link[0], hash))?.[1];
}

function compileExperiment({ rule, links = {}, attribute }: Experiment, setting: Setting): Chooser {
  const byBucket = compile(rule, setting);
  const linkedSets = Object.entries(links);
  return (scope) => {
    const reading = scope as Reading;
    const fields = reading.data;
    const user = userOf(fields);
    if (reading.isUnchecked?.(setting.flag)) return { variant: null };
    if (user !== undefined && idText(user) === undefined) return { variant: null };
    if (attribute) return { variant: idText(fields[attribute]) ? byBucket(scope) : null, isSplit: true };

    const ofBucket = byBucket(scope);
    if (ofBucket === null || user === undefined) return { variant: null };
    const variant = linkedVariant(linkedSets, user, reading) ?? ofBucket;

    // An enrolled visitor's variant comes first, and only a node knows who is enrolled.
    const visitor = idText(fields.anonymousId) ?? user;
    if (visitor !== user && byBucket({ ...scope, data: { ...fields, targetingKey: visitor } }) !== variant) needsNode(reading);
    return { variant, isSplit: true, isAssignment: true };
  };
}

/** Compiles the operators of one set of rules. Each segment and prerequisite is compiled when it is first read. */
export class Extension implements Operators {
  /** Each with its version of `fractional`, which can change while the definition stays. */
  private readonly compiled = new Map<string, { rule: Rule; version: Setting["version"] }>();

  constructor(
    private readonly segments: ReadonlyMap<string, unknown>,
    private readonly prerequisites: ReadonlyMap<string, Prerequisite>,
  ) {}

  /** For a segment or a prerequisite that has changed. The rules that read it stay compiled. */
  forget(part: string): void {
    this.compiled.delete(part);
  }

  rule(operator: string, operand: unknown, setting: Setting): Rule {
    switch (operator) {
      case "$condition": {
        const holds = compileCondition(operand as Condition);
        return (scope) => holds(scope.data);
      }
      case "$isId": {
        const path = String(operand).split(".");
        return (scope) => idText(valueAt(scope.data, path)) !== undefined;
      }
      case "$listed":
        return (scope) => isListed(operand as string, scope as Reading);
      case "$segment":
        return this.shared(partName("segment", operand), setting, () => compile(this.segments.get(operand as string), setting));
      case "$serves": {
        const [name, variants] = operand as [string, unknown[]];
        const served = this.shared(partName("prerequisite", name), setting, () => this.prerequisite(name, setting));
        return (scope) => variants.includes(served(scope));
      }
      default: {
        const choose = this.choice(operator, operand, setting);
        return (scope) => choose(scope).variant;
      }
    }
  }

  choice(operator: string, operand: unknown, setting: Setting): Chooser {
    if (operator === "$split") return (scope) => vendorSplit(operand as VendorSplit, scope);
    return operator === "$experiment" ? compileExperiment(operand as Experiment, setting) : inexact();
  }

  /** A rule that is evaluated at most once in a read, however many others refer to it. */
  private shared(part: string, { version }: Setting, compileIt: () => Rule): Rule {
    return (scope) => {
      const results = ((scope as Reading).results ??= new Map());
      if (!results.has(part)) {
        let compiled = this.compiled.get(part);
        if (!compiled || compiled.version !== version) this.compiled.set(part, (compiled = { rule: compileIt(), version }));
        // As on a node, a rule that leads back to itself finds no result.
        results.set(part, null);
        results.set(part, compiled.rule(scope));
      }
      return results.get(part);
    };
  }

  private prerequisite(name: string, setting: Setting): Rule {
    const flag = this.prerequisites.get(name) ?? inexact();
    const choose = compileChoice(flag.targeting, { ...setting, flag: name.slice(name.indexOf("/") + 1) });
    return (scope) => variantName(flag, choose(scope).variant);
  }
}
