// Turns an evaluation context into JSON that a node accepts, in the same way for evaluations and events.
import type { Log } from "./options.js";

export type Attributes = Record<string, unknown>;
export type Fields = Attributes & { targetingKey?: string; anonymousId?: string };

export const RECEIPT = "featureopsReceipt";
const IDS = ["targetingKey", "anonymousId"];
const MAX_ATTRIBUTES = 63;
const MAX_ATTRIBUTE_BYTES = 6_000;
const encoder = new TextEncoder();

export function bytes(text: string): number {
  return encoder.encode(text).length;
}

/** A node would reject a whole batch for one lone surrogate. */
export function text(value: unknown): string {
  return String(value).replace(/[\ud800-\udbff][\udc00-\udfff]|[\ud800-\udfff]/g, (found) => (found.length === 2 ? found : "?"));
}

/** 42, 42n and "42" are one user. Null, NaN and a plain object are nobody, or all such users would be one. */
function keyText(key: unknown): string | undefined {
  const isNobody = key === undefined || key === null || Number.isNaN(key) || String(key) === "[object Object]";
  return isNobody ? undefined : text(key) || undefined;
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

/** A copy in JSON's types, sorted by name. NaN and infinities are left out, which rules treat as missing. */
export function flatten(context: Attributes, log: Log): Fields {
  const fields: [string, unknown][] = [];
  for (const [name, value] of Object.entries(withTextKeys(context))) {
    try {
      const copy: unknown = JSON.parse(JSON.stringify(value, plain) ?? "null");
      if (Number.isInteger(copy) && !Number.isSafeInteger(copy)) {
        log.once(`attribute '${name}' is a rounded number, so no flag can split by it: pass a string or a bigint`);
      }
      if (copy !== null) fields.push([text(name), copy]);
    } catch {
      log.once(`attribute '${name}' is left out: it is not valid JSON`);
    }
  }
  return Object.fromEntries(fields.sort(([one], [other]) => (one < other ? -1 : 1)));
}

/** Leaves out the attributes for which a node would reject the event. The user's ids go first. */
export function reportable(fields: Fields, log: Log): Fields {
  const entries = Object.entries(fields).sort(([one], [other]) => Number(IDS.includes(other)) - Number(IDS.includes(one)));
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
