// Turns an evaluation context into JSON that a node accepts, in the same way for evaluations and events.
import type { Log } from "./options.js";

export type Attributes = Record<string, unknown>;
export type Fields = Attributes & { targetingKey?: unknown; anonymousId?: unknown };

export const RECEIPT = "featureopsReceipt";
export const EVENT_ID = "featureopsEventId";
export const MAX_ID_BYTES = 1_024;
const IDS = ["targetingKey", "anonymousId"];
const MAX_ATTRIBUTES = 63;
const MAX_ATTRIBUTE_BYTES = 6_000;
/** JSON takes at most this many bytes for one UTF-16 unit of a text, and for a number or a boolean. */
const MAX_UNIT_BYTES = 6;
const MAX_SCALAR_BYTES = 32;
const DIGITS = /^-?\d+$/;
const NOT_ASCII = /[\u0080-\uffff]/;
const SURROGATE = /[\ud800-\udfff]/;
const encoder = new TextEncoder();

export function isAscii(text: string): boolean {
  return !NOT_ASCII.test(text);
}

export function bytes(text: string): number {
  return isAscii(text) ? text.length : encoder.encode(text).length;
}

/** Older browsers lack `isWellFormed`, and then take the slow path for every surrogate. */
function isWellFormed(text: string): boolean {
  return (text as { isWellFormed?(): boolean }).isWellFormed?.() ?? !SURROGATE.test(text);
}

/** A lone surrogate becomes U+FFFD, as on a node. */
export function text(value: unknown): string {
  const given = String(value);
  if (isWellFormed(given)) return given;
  return given.replace(/[\ud800-\udbff][\udc00-\udfff]|[\ud800-\udfff]/g, (found) => (found.length === 2 ? found : "\ufffd"));
}

/** What is wrong with a value as an id, although its text looks like one. */
function idFlaw(key: unknown): string | undefined {
  if (typeof key === "boolean" || Array.isArray(key) || String(key) === "[object Object]") return "must be text or a whole number";
  if (!Number.isFinite(key) || Number.isSafeInteger(key)) return undefined;
  if (Number.isInteger(key)) return "is a rounded number that may have lost digits: pass a string or a bigint";
  return "is a number with a fraction: pass a string or a whole number";
}

/** 42, 42n and "42" are one user. So is a rounded number that JSON writes as digits, because a node reads those as an id. */
function keyText(key: unknown): string | undefined {
  if (typeof key === "number") return DIGITS.test(String(key)) ? String(key) : undefined;
  const isNobody = key === undefined || key === null || idFlaw(key) !== undefined;
  return isNobody ? undefined : text(key) || undefined;
}

/** The user of a flattened context, in which every id is text. */
export function userOf({ targetingKey }: Fields): string | undefined {
  return typeof targetingKey === "string" ? targetingKey : undefined;
}

export function anonymousIdOf({ anonymousId }: Fields): string | undefined {
  return typeof anonymousId === "string" ? anonymousId : undefined;
}

function plain(_name: string, value: unknown): unknown {
  // A number would round a 64-bit id.
  if (typeof value === "bigint") return Number.isSafeInteger(Number(value)) ? Number(value) : String(value);
  if (value instanceof Set) return [...value];
  return typeof value === "string" ? text(value) : value;
}

/** The context with its ids as text. Other attributes keep their types. */
export function withTextKeys<T extends Attributes>(context: T): T & Fields {
  const ids = IDS.filter((name) => name in context).map((name) => [name, keyText(context[name])]);
  return { ...context, ...Object.fromEntries(ids) };
}

/** Whether a node takes this value as it is. */
function isPlain(value: unknown): boolean {
  if (typeof value === "string") return isWellFormed(value);
  return typeof value === "boolean" || (typeof value === "number" && Math.abs(value) <= Number.MAX_SAFE_INTEGER);
}

/** The value in JSON's types. Null if it is left out. */
function converted(name: string, value: unknown, log: Log): unknown {
  if (value === undefined || value === null) return null;
  if (Array.isArray(value) && value.every(isPlain)) return Array.from(value, (item) => item ?? null);
  try {
    const copy: unknown = JSON.parse(JSON.stringify(value, plain) ?? "null");
    if (Number.isInteger(copy) && !Number.isSafeInteger(copy)) {
      log.once(`attribute '${name}' is a rounded number, so no flag can split by it: pass a string or a bigint`);
    }
    return copy;
  } catch {
    log.once(`attribute '${name}' is left out: it is not valid JSON`);
    return null;
  }
}

function setId(fields: Attributes, name: string, given: unknown, log: Log): void {
  const isText = typeof given === "string";
  const flaw = isText || given === undefined ? undefined : idFlaw(given);
  if (flaw) log.once(`the ${name} ${flaw}`);
  const id = isText ? given || undefined : keyText(given);
  // As on a node, rules still see a value that is no id.
  const value = id ?? (flaw ? given : undefined);
  if (fields[name] !== value) fields[name] = value;
}

/** A copy in JSON's types. NaN and infinities are left out, which rules treat as missing. Every read begins here. */
export function copyOf(context: Attributes, log: Log): Fields {
  const fields: Attributes = { ...context };
  setId(fields, "targetingKey", context.targetingKey, log);
  setId(fields, "anonymousId", context.anonymousId, log);
  for (const name in fields) {
    const given = fields[name];
    if (isPlain(given) && isWellFormed(name)) continue;
    const value = converted(name, given, log);
    const wellFormedName = text(name);
    if (value === null || wellFormedName !== name) delete fields[name];
    if (value !== null) fields[wellFormedName] = value;
  }
  return fields;
}

/** Sorted by name, so that equal contexts have the same JSON. */
export function sorted(fields: Fields): Fields {
  return Object.fromEntries(Object.entries(fields).sort(([one], [other]) => (one < other ? -1 : 1)));
}

/** A sorted copy in JSON's types. */
export function flatten(context: Attributes, log: Log): Fields {
  return sorted(copyOf(context, log));
}

/** An event's user, and its properties: the attributes of its context and of its details. */
export function eventFields(context: Attributes, details: Attributes, log: Log): Fields {
  const { [EVENT_ID]: _id, ...attributes } = { ...context, ...details };
  return flatten({ ...attributes, targetingKey: context.targetingKey }, log);
}

/** True only if a node takes all of these attributes. It spares most contexts an exact measurement. */
function surelyFits(fields: Fields): boolean {
  let attributes = 0;
  let size = 0;
  for (const name in fields) {
    const value = fields[name];
    const written = typeof value === "object" ? JSON.stringify(value) : value;
    attributes += 1;
    size += MAX_SCALAR_BYTES + MAX_UNIT_BYTES * (name.length + (typeof written === "string" ? written.length : 0));
  }
  return attributes <= MAX_ATTRIBUTES && size <= MAX_ATTRIBUTE_BYTES;
}

/** Leaves out the attributes for which a node would reject the event. The user's ids go first. */
export function reportable(fields: Fields, log: Log): Fields {
  if (surelyFits(fields)) return fields;
  const entries = Object.entries(sorted(fields)).sort(([one], [other]) => Number(IDS.includes(other)) - Number(IDS.includes(one)));
  const kept: [string, unknown][] = [];
  let room = MAX_ATTRIBUTE_BYTES;
  for (const entry of entries) {
    const size = bytes(JSON.stringify(entry));
    if (size <= room && kept.length < MAX_ATTRIBUTES) {
      kept.push(entry);
      room -= size;
    } else log.once(`attribute '${entry[0]}' is not reported: the context is too large`);
  }
  return Object.fromEntries(kept);
}
