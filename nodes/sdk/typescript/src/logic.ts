// Evaluates the part of JsonLogic in which it is certain to agree with a node, and throws `Inexact` for the rest.
// With the operators of `extension.ts`, that part covers native rules. flagd's own evaluator knows one hash version,
// and converts types in its own way.
import { bucket, type Version } from "./hashing.js";
import { inexact, isLongId } from "./values.js";
import { compareVersions } from "./versions.js";

/** What a rule reads. */
export interface Scope {
  /** The context, or in a loop an item of a list. */
  data: unknown;
  /** `$flagd.timestamp`, once a rule has read it. */
  timestamp?: number;
}
export type Rule = (scope: Scope) => unknown;
/** `version` is absent if it is unknown, and inside a loop, where the context is out of reach. */
export type Setting = { flag: string; version?: Version; isInLoop?: boolean; extension: Operators };

/** The result of a flag's whole rule. */
export interface Choice {
  /** Null stands for the flag's default. */
  variant: unknown;
  /** A percentage chose it. */
  isSplit?: boolean;
  /** An experiment on users chose it, so a sign-in can change it. */
  isAssignment?: boolean;
}
export type Chooser = (scope: Scope) => Choice;
/** The variants of `fractional`, with their weights. */
type Split = { entries: { variant: unknown; weight: number }[]; sum: number };

/** Compiles the operators whose names begin with `$`. */
export interface Operators {
  rule(operator: string, operand: unknown, setting: Setting): Rule;
  choice(operator: string, operand: unknown, setting: Setting): Chooser;
}

/** Rules that a provider up to 0.1.3 saved have "is on this segment's list" as an attribute with this prefix. */
const LIST_PREFIX = "$list:";
const TARGETING_KEY = ["targetingKey"];
const MAX_SUM = 2 ** 31 - 1;
/** A node limits the steps of an evaluation. Below this size, no loop comes near that. */
const MAX_ITEMS = 1_000;
/** A version as on .NET and Windows, which flagd's rules cannot compare. */
const FOUR_PARTS = /^[vV]?\d+(\.\d+){3}/;

function isScalar(value: unknown): boolean {
  return value === null || typeof value !== "object";
}

function isLiteral(logic: unknown): boolean {
  return isScalar(logic) || (Array.isArray(logic) && logic.every(isScalar));
}

function isTrue(value: unknown): boolean {
  return isScalar(value) ? Boolean(value) : Object.keys(value as object).length > 0;
}

/** Lists and objects equal nothing. */
function same(one: unknown, other: unknown): boolean {
  return isScalar(one) && one === other;
}

function equal(one: unknown, other: unknown): boolean {
  const needsNoConversion = typeof one === typeof other || one === null || other === null;
  return needsNoConversion ? same(one, other) : inexact();
}

function toNumber(value: unknown): number {
  const isPlain = value === null || typeof value === "number" || (typeof value === "string" && /^\d{1,15}$/.test(value));
  return isPlain ? Number(value) : inexact();
}

function toText(value: unknown): string {
  if (typeof value === "string") return value;
  if (Array.isArray(value)) return value.map(toText).join(",");
  return value === null ? "" : isScalar(value) ? String(value) : "[object Object]";
}

function order(holds: (one: number, other: number) => boolean): (values: unknown[]) => boolean {
  return (values) => {
    if (values.filter((value) => typeof value === "string").length > 1) inexact();
    return values.map(toNumber).every((number, at, all) => at === 0 || holds(all[at - 1], number));
  };
}

function fold(combine: (one: number, other: number) => number): (values: unknown[]) => number {
  return (values) => values.map(toNumber).reduce((one, other) => combine(one, other));
}

function affix(method: "startsWith" | "endsWith"): (values: unknown[]) => boolean | null {
  return ([text, part]) => (typeof text === "string" && typeof part === "string" ? text[method](part) : null);
}

function contains([needle, haystack]: unknown[]): boolean {
  if (typeof haystack === "string") return needle !== null && isScalar(needle) && haystack.includes(String(needle));
  if (!Array.isArray(haystack)) return false;
  // An exported rule asks whether a value is in a list of itself to tell it from a list, which fails for an object.
  return haystack.includes(needle) && (isScalar(needle) || inexact());
}

function substring([text, start, length]: unknown[]): string {
  const isPlain = [start, length].every((value) => Number.isInteger(value) && (value as number) >= 0);
  return isPlain ? [...toText(text)].splice(start as number, length as number).join("") : inexact();
}

function version(values: unknown[]): boolean | null {
  if (values.includes(null)) return null;
  const isPlain = (value: unknown): value is string => typeof value === "string" && !FOUR_PARTS.test(value);
  return values.every(isPlain) ? compareVersions(values[0], values[1], values[2]) : inexact();
}

/** The least and the most arguments of each, and its function. */
const OPERATORS: Record<string, [number, number, (values: unknown[]) => unknown]> = {
  "!": [1, 1, ([value]) => !isTrue(value)],
  "!!": [1, 1, ([value]) => isTrue(value)],
  "===": [2, 2, ([one, other]) => same(one, other)],
  "!==": [2, 2, ([one, other]) => !same(one, other)],
  "==": [2, 2, ([one, other]) => equal(one, other)],
  "!=": [2, 2, ([one, other]) => !equal(one, other)],
  "<": [2, 3, order((one, other) => one < other)],
  "<=": [2, 3, order((one, other) => one <= other)],
  ">": [2, 2, order((one, other) => one > other)],
  ">=": [2, 2, order((one, other) => one >= other)],
  "+": [1, Infinity, fold((one, other) => one + other)],
  "-": [2, 2, fold((one, other) => one - other)],
  "*": [1, Infinity, fold((one, other) => one * other)],
  min: [1, Infinity, fold(Math.min)],
  max: [1, Infinity, fold(Math.max)],
  in: [2, 2, contains],
  cat: [1, Infinity, (values) => values.reduce((all: string, value) => all + toText(value), "")],
  substr: [3, 3, substring],
  merge: [1, Infinity, (values) => values.flat()],
  starts_with: [2, 2, affix("startsWith")],
  ends_with: [2, 2, affix("endsWith")],
  sem_ver: [3, 3, version],
};

/** The value at a path of keys, or null. */
export function lookUp(data: unknown, path: string[]): unknown {
  let value = data;
  for (const key of path) {
    if (Array.isArray(value)) inexact();
    value = !isScalar(value) && Object.hasOwn(value as object, key) ? (value as Record<string, unknown>)[key] : null;
  }
  return value;
}

function variable([path, fallback = null, ...rest]: unknown[], setting: Setting): Rule {
  if (typeof path !== "string" || rest.length > 0 || path === "$flagd") inexact();
  if (path === "") return setting.isInLoop ? (scope) => scope.data : inexact();
  if (path.startsWith(LIST_PREFIX) && !setting.isInLoop) return setting.extension.rule("$listed", path, setting);
  const otherwise = compile(fallback, setting);
  const keys = path.split(".");
  if (keys[0] !== "$flagd" || setting.isInLoop) return (scope) => lookUp(scope.data, keys) ?? otherwise(scope);
  return (scope) => {
    const timestamp = (scope.timestamp ??= Math.floor(Date.now() / 1_000));
    return lookUp({ $flagd: { flagKey: setting.flag, timestamp } }, keys) ?? otherwise(scope);
  };
}

function splitOf(values: unknown[]): Split {
  const entries = values.map((entry) => {
    const [variant, weight = 1, ...rest] = Array.isArray(entry) && entry.length > 0 ? entry : inexact();
    return isScalar(variant) && Number.isInteger(weight) && rest.length === 0 ? { variant, weight: Math.max(weight, 0) } : inexact();
  });
  return { entries, sum: entries.reduce((total, { weight }) => total + weight, 0) };
}

function variantFor({ entries, sum }: Split, hashVersion: Version, prefix: string | undefined, text: string): unknown {
  if (sum === 0 || sum > MAX_SUM) return null;
  let place = bucket(hashVersion, prefix, text, sum);
  for (const { variant, weight } of entries) if ((place -= weight) < 0) return variant;
  return null;
}

/** `by` is the text to hash. Without one, the flag's key and the user's are hashed. */
function draw(split: Split, by: unknown, scope: Scope, { flag, version: hashVersion }: Setting): unknown {
  if (!hashVersion || (by !== undefined && by !== null && typeof by !== "string")) inexact();
  const usesKey = by === undefined || (by === null && hashVersion === 2);
  const hashed = usesKey ? lookUp(scope.data, TARGETING_KEY) || null : by;
  return typeof hashed === "string" ? variantFor(split, hashVersion, usesKey ? flag : undefined, hashed) : null;
}

/** Recognizes a split by a salt and an id, as in an experiment. Version 2 can hash the two in turn, without joining them. */
function saltedSplit([by, ...weights]: unknown[], setting: Setting): Rule | undefined {
  const parts = (by as { cat?: unknown } | null)?.cat;
  if (setting.version !== 2 || !Array.isArray(parts) || !weights.every(isLiteral)) return undefined;
  const [salt, id] = parts;
  if (parts.length !== 2 || typeof salt !== "string") return undefined;

  const readId = compile(id, setting);
  let split: Split | undefined;
  return (scope) => variantFor((split ??= splitOf(weights)), 2, salt, toText(readId(scope)));
}

/** Weights that the rule states are checked once. Those of a ramp depend on the time. */
function fractional(operands: unknown[], [first, ...others]: Rule[], setting: Setting): Rule {
  const isFirstLiteral = isLiteral(operands[0]);
  const areOthersLiteral = operands.slice(1).every(isLiteral);
  let stated: Split | undefined;
  return (scope) => {
    const head = first(scope);
    const by = Array.isArray(head) ? undefined : head;
    const isStated = areOthersLiteral && (by !== undefined || isFirstLiteral);
    if (isStated && stated) return draw(stated, by, scope, setting);

    const rest = others.map((rule) => rule(scope));
    const split = splitOf(by === undefined ? [head, ...rest] : rest);
    if (isStated) stated = split;
    return draw(split, by, scope, setting);
  };
}

function branch(rules: Rule[], scope: Scope): unknown {
  let at = 0;
  for (; at + 1 < rules.length; at += 2) if (isTrue(rules[at](scope))) return rules[at + 1](scope);
  return at < rules.length ? rules[at](scope) : null;
}

/** The first value whose truth is `deciding`, or else the last. */
function firstDeciding(rules: Rule[], deciding: boolean, scope: Scope): unknown {
  let value: unknown = null;
  for (const rule of rules) if (isTrue((value = rule(scope))) === deciding) break;
  return value;
}

/** Recognizes the `and` that a node writes for a rule such as `age > 18`. Its guards would reject a long id. */
function numericCondition(operands: unknown[], setting: Setting): Rule | undefined {
  const [sign, compared] = Object.entries(operands[4] ?? {})[0] ?? [];
  if (!["<", "<=", ">", ">="].includes(sign) || !Array.isArray(compared)) return undefined;
  const [attribute, bound] = compared;
  const written = [
    { "!==": [attribute, null] },
    { in: [attribute, { merge: [attribute] }] },
    { "!": [{ starts_with: [attribute, ""] }] },
    { in: [{ substr: [{ cat: [attribute] }, 0, 1] }, "-0123456789"] },
    { [sign]: [attribute, bound] },
  ];
  if (typeof bound !== "number" || JSON.stringify(operands) !== JSON.stringify(written)) return undefined;
  const read = compile(attribute, setting);
  const [, , holds] = OPERATORS[sign];
  return (scope) => {
    const value = read(scope);
    return (typeof value === "number" || isLongId(value)) && holds([Number(value), bound]);
  };
}

export function compile(logic: unknown, setting: Setting): Rule {
  if (isLiteral(logic)) return () => logic;
  if (Array.isArray(logic)) {
    const items = logic.map((item) => compile(item, setting));
    return (scope) => items.map((item) => item(scope));
  }
  const entries = Object.entries(logic as object);
  const [operator, given] = entries.length === 1 ? entries[0] : inexact();
  if (operator.startsWith("$") && !setting.isInLoop) return setting.extension.rule(operator, given, setting);
  const operands: unknown[] = Array.isArray(given) ? given : [given];
  if (operator === "var") return variable(operands, setting);
  if (operator === "some" && operands.length === 2) {
    const [list, test] = [compile(operands[0], setting), compile(operands[1], { ...setting, version: undefined, isInLoop: true })];
    return (scope) => {
      const items = list(scope) ?? [];
      return Array.isArray(items) && items.length <= MAX_ITEMS ? items.some((item) => isTrue(test({ data: item }))) : inexact();
    };
  }
  const condition = operator === "and" && numericCondition(operands, setting);
  if (condition) return condition;
  const rules = operands.map((operand) => compile(operand, setting));
  if (rules.length === 0) inexact();
  if (operator === "if") return (scope) => branch(rules, scope);
  if (operator === "and" || operator === "or") return (scope) => firstDeciding(rules, operator === "or", scope);
  if (operator === "fractional") return saltedSplit(operands, setting) ?? fractional(operands, rules, setting);
  const [least, most, apply] = Object.hasOwn(OPERATORS, operator) ? OPERATORS[operator] : inexact();
  if (rules.length < least || rules.length > most) inexact();
  const [first, second] = rules;
  if (rules.length === 2) return (scope) => apply([first(scope), second(scope)]);
  return (scope) => apply(rules.map((rule) => rule(scope)));
}

/** A flag's whole rule. */
export function compileChoice(logic: unknown, setting: Setting): Chooser {
  const [[operator, operands] = [], ...others] = isScalar(logic) ? [] : Object.entries(logic as object);
  if (operator === "$split" || operator === "$experiment") return setting.extension.choice(operator, operands, setting);
  if (operator === "if" && Array.isArray(operands) && others.length === 0) {
    const isCondition = (at: number): boolean => at % 2 === 0 && at + 1 < operands.length;
    const rules = operands.map((operand, at) => (isCondition(at) ? compile : compileChoice)(operand, setting));
    return (scope) => (branch(rules, scope) ?? { variant: null }) as Choice;
  }
  const rule = compile(logic, setting);
  return (scope) => ({ variant: rule(scope), isSplit: operator === "fractional" });
}
