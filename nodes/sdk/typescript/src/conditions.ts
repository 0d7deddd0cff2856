// Evaluates one condition of a native rule, which a node sends with its values already parsed.
// For example: {"attribute": "email", "test": "endsWith", "values": ["@acme.example"], "lowercase": true}
import { isFoundIn, type Step } from "./patterns.js";
import { converted, inexact, ipAddress, isLongId, MAX_UNIX_SECONDS, unixMs, valueAt } from "./values.js";
import { type Hashing, position } from "./vendor-buckets.js";
import { compareVersions } from "./versions.js";

type Sign = "<" | "<=" | ">" | ">=";
type Switch = "negate" | "lowercase" | "anyItem" | "convert" | "orTargetingKey" | "orClock";
export type Condition = { attribute: string; test: string; values: unknown[]; sign?: Sign; hashing?: Hashing } & Partial<Record<Switch, boolean>>;
/** Takes the value of an attribute, or null if it is missing. */
type Test = (value: unknown) => boolean;
/** The bits of an address, the first address in hexadecimal, and the length of the prefix. */
type Network = [number, string, number];

const DAY_SECONDS = 86_400;
/** Three numbers without a label, and a fourth, as on .NET and Windows. */
const WITH_REVISION = /^([^.+-]*\.[^.+-]*\.[^.+-]*)\.(\d{1,40})$/;

function compare<T extends number | bigint>(one: T, sign: Sign, other: T): boolean {
  return one === other ? sign.endsWith("=") : one < other === sign.startsWith("<");
}

function ofText(holds: (text: string) => boolean): Test {
  return (value) => typeof value === "string" && holds(value);
}

/** 2027.01.0 as 2027.1.0. A prerelease and build metadata stay as they are. */
function withoutLeadingZeros(version: string): string {
  return version.replace(/^[^+-]*/, (numbers) => numbers.replace(/(^|\D)0+(?=\d)/g, "$1"));
}

function withoutRevision(version: string): [string, bigint] {
  const found = WITH_REVISION.exec(version);
  return found && BigInt(found[2]) < 2n ** 64n ? [found[1], BigInt(found[2])] : [version, 0n];
}

function compareVersion(text: string, sign: Sign, bound: string): boolean {
  const [version, revision] = withoutRevision(withoutLeadingZeros(text));
  const [boundVersion, boundRevision] = withoutRevision(bound);
  if (compareVersions(version, "=", boundVersion)) return compare(revision, sign, boundRevision);
  return compareVersions(version, sign, boundVersion) === true;
}

/** A text's own time zone decides its day. A number is a Unix time, whose day is that in UTC. */
function compareDay(value: unknown, sign: Sign, [day, firstSecond]: number[]): boolean {
  if (typeof value === "number") {
    const unit = value < MAX_UNIX_SECONDS ? 1 : 1_000;
    const daysLater = Number(value >= firstSecond * unit) + Number(value >= (firstSecond + DAY_SECONDS) * unit) - 1;
    return compare(daysLater, sign, 0);
  }
  const found = typeof value === "string" ? /^(\d{4})-(\d\d)-(\d\d)/.exec(value) : null;
  return found !== null && compare(Number(found.slice(1).join("")), sign, day);
}

function isInNetwork(text: string, networks: Network[]): boolean {
  const address = ipAddress(text);
  const isWithin = ([bits, first, prefix]: Network): boolean =>
    bits === address?.bits && (address.number ^ BigInt(`0x${first}`)) >> BigInt(bits - prefix) === 0n;
  return networks.some(isWithin);
}

function plainTest({ test, values, sign = "<" }: Condition): Test {
  const wanted = new Set(values);
  const texts = values.filter((value) => typeof value === "string");
  const bound = values[0] as number;
  switch (test) {
    case "in":
      return (value) => wanted.has(value);
    case "contains": {
      const hasPart = ofText((text) => texts.some((part) => text.includes(part)));
      return (value) => (Array.isArray(value) ? value.some((item) => wanted.has(item)) : hasPart(value));
    }
    case "exists":
      return (value) => value !== null;
    case "startsWith":
      return ofText((text) => texts.some((part) => text.startsWith(part)));
    case "endsWith":
      return ofText((text) => texts.some((part) => text.endsWith(part)));
    case "matches":
      return ofText((text) => isFoundIn(values as Step[], text));
    case "inNetwork":
      return ofText((text) => isInNetwork(text, values as Network[]));
    case "version":
      return ofText((text) => compareVersion(text, sign, texts[0]));
    case "number":
      return (value) => (typeof value === "number" || isLongId(value)) && compare(Number(value), sign, bound);
    case "date":
      return (value) => compareDay(value, sign, values as number[]);
    case "time":
      return (value) => {
        const timeMs = unixMs(value);
        return timeMs !== undefined && compare(timeMs, sign, bound);
      };
    default:
      return inexact();
  }
}

/** The test, with the options that change the attribute's value first. */
function inAnyForm(condition: Condition): Test {
  const test = plainTest(condition);
  const lowered = (value: unknown): unknown => (typeof value === "string" ? value.toLowerCase() : value);
  const inSmallLetters: Test = (value) => test(Array.isArray(value) ? value.map(lowered) : lowered(value));
  const asGiven = condition.lowercase ? inSmallLetters : test;
  const alsoConverted: Test = (value) => {
    const other = converted(value);
    return asGiven(value) || (other !== undefined && asGiven(other));
  };
  return condition.convert ? alsoConverted : asGiven;
}

/** A function of the flattened context. */
export function compileCondition(condition: Condition): (fields: unknown) => boolean {
  const { attribute, hashing, negate = false } = condition;
  if (hashing) {
    const [start, end] = condition.values as number[];
    return (fields) => {
      const place = position(hashing, fields);
      return (place !== undefined && start <= place && place < end) !== negate;
    };
  }

  const test = inAnyForm(condition);
  const path = attribute.split(".");
  return (fields) => {
    let value = valueAt(fields, path);
    if (condition.orClock) value ??= Date.now();
    if (condition.orTargetingKey) value ??= valueAt(fields, ["targetingKey"]);
    return (condition.anyItem && Array.isArray(value) ? value.some(test) : test(value)) !== negate;
  };
}
