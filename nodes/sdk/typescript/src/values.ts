// Reads a context's values as a node does. Types never convert unless a rule asks for it.
import { bytes, MAX_ID_BYTES } from "./context.js";

/** Only a node can tell the answer. */
export class Inexact extends Error {}

export function inexact(): never {
  throw new Inexact();
}

/** Larger Unix times are milliseconds. */
export const MAX_UNIX_SECONDS = 1e11;
const MAX_TIME_LENGTH = 64;
const DECIMAL_NUMBER = /^[+-]?(\d+(\.\d*)?|\.\d+)(e[+-]?\d+)?$/i;
const DAY = "(?<year>\\d{4}|\\+\\d{5,}|-\\d{4,})-(?<month>\\d\\d)-(?<day>\\d\\d)";
const CLOCK = "(?<hour>[01]\\d|2[0-3]):(?<minute>[0-5]\\d):(?<second>[0-5]\\d|60)(?:\\.(?<fraction>\\d+))?";
const ZONE = "Z|(?<sign>[+-])(?<offsetHours>[01]\\d|2[0-3])(?::?(?<offsetMinutes>[0-5]\\d))?";
const TIME = new RegExp(`^${DAY}(?:[T ]${CLOCK}(?: ?(?:${ZONE}))?)?$`, "i");

/** Whether this is a whole number that a context holds as text, because a double would round it. */
export function isLongId(value: unknown): boolean {
  return typeof value === "string" && /^-?[1-9]\d*$/.test(value) && !Number.isSafeInteger(Number(value));
}

/** The value at a path of keys, or null. A path leads only through objects. */
export function valueAt(fields: unknown, path: string[]): unknown {
  let value = fields;
  for (const key of path) {
    const isObject = typeof value === "object" && value !== null && !Array.isArray(value);
    value = isObject && Object.hasOwn(value as object, key) ? (value as Record<string, unknown>)[key] : null;
  }
  return value;
}

/** A whole number's digits, or a text of 1 to 1,024 bytes. Any other value identifies nobody. */
export function idText(value: unknown): string | undefined {
  if (typeof value !== "string") return Number.isSafeInteger(value) ? String(value) : undefined;
  // A character takes at most three bytes, so most texts need no encoding.
  const isShort = value.length <= MAX_ID_BYTES / 3 || bytes(value) <= MAX_ID_BYTES;
  return value !== "" && isShort ? value : undefined;
}

/** A node writes no exponent. */
function decimalText(number: number): string {
  const [digits, exponentText] = String(Math.abs(number)).split("e");
  if (exponentText === undefined) return String(number);
  const significant = digits.replace(".", "");
  const exponent = Number(exponentText);
  const unsigned = exponent > 0 ? significant.padEnd(exponent + 1, "0") : `0.${"0".repeat(-exponent - 1)}${significant}`;
  return number < 0 ? `-${unsigned}` : unsigned;
}

/** A text as the number that it spells, and a number or a boolean as text. Undefined for anything else. */
export function converted(value: unknown): string | number | undefined {
  if (typeof value === "boolean") return String(value);
  if (typeof value === "number") return decimalText(value);
  const isNumber = typeof value === "string" && DECIMAL_NUMBER.test(value) && Number.isFinite(Number(value));
  return isNumber ? Number(value) : undefined;
}

/** The time of a number of Unix seconds or milliseconds, or of a text as in RFC 3339. */
export function unixMs(value: unknown): number | undefined {
  if (typeof value === "number") return Math.trunc(value < MAX_UNIX_SECONDS ? value * 1_000 : value);
  const parts = typeof value === "string" && value.length <= MAX_TIME_LENGTH ? TIME.exec(value)?.groups : undefined;
  if (!parts) return undefined;
  const part = (name: string): number => Number(parts[name] ?? 0);
  if (part("year") < 1 || part("year") > 9_999) inexact();

  const moment = new Date(0);
  moment.setUTCFullYear(part("year"), part("month") - 1, part("day"));
  // A day that does not exist has moved into another month.
  if (moment.getUTCMonth() !== part("month") - 1) return undefined;
  const milliseconds = Number((parts.fraction ?? "").padEnd(3, "0").slice(0, 3));
  // A leap second counts as the second before it.
  moment.setUTCHours(part("hour"), part("minute"), Math.min(part("second"), 59), milliseconds);
  const offsetMinutes = (part("offsetHours") * 60 + part("offsetMinutes")) * (parts.sign === "-" ? -1 : 1);
  return moment.getTime() - offsetMinutes * 60_000;
}

/** An IP address as a number of 32 or 128 bits. An IPv4 address within IPv6, as in ::ffff:10.0.0.1, counts as IPv4. */
export function ipAddress(text: string): { bits: number; number: bigint } | undefined {
  if (/^((0|[1-9]\d{0,2})\.){3}(0|[1-9]\d{0,2})$/.test(text)) {
    const octets = text.split(".").map(BigInt);
    const number = octets.reduce((all, octet) => (all << 8n) | octet);
    return octets.every((octet) => octet < 256n) ? { bits: 32, number } : undefined;
  }
  const url = `http://[${text}]`;
  if (!/^[\da-f:.]+$/i.test(text) || !URL.canParse(url)) return undefined;

  // The parser has rewritten the address as hexadecimal groups, with at most one gap.
  const halves = new URL(url).hostname.slice(1, -1).split("::");
  const [head, tail = []] = halves.map((half) => half.split(":").filter(Boolean));
  const groups = [...head, ...Array<string>(8 - head.length - tail.length).fill("0"), ...tail];
  const number = BigInt(`0x${groups.map((group) => group.padStart(4, "0")).join("")}`);
  return number >> 32n === 0xffffn ? { bits: 32, number: number & 0xffff_ffffn } : { bits: 128, number };
}
