// The buckets of other products, so that a user keeps their variant when a flag moves to featureops.
import Murmur from "imurmurhash";
import { utf8 } from "./hashing.js";
import { nodeCrypto } from "./host.js";
import { idText, inexact, valueAt } from "./values.js";

export type Hashing = { function: string; seed: string; attributes: string[]; buckets: number };

const UNLEASH_VARIANT_START = 86_028_157;

function hexDigest(algorithm: string, text: string): string {
  return nodeCrypto?.hash(algorithm, text) ?? inexact();
}

/** FNV-1a over UTF-16, as GrowthBook computes it. */
function fnv(text: string): number {
  let hash = 0x811c9dc5;
  for (let at = 0; at < text.length; at++) hash = Math.imul(hash ^ text.charCodeAt(at), 0x01000193);
  return hash >>> 0;
}

function crc32(text: string): number {
  let remainder = ~0;
  for (const byte of Buffer.from(text)) {
    remainder ^= byte;
    for (let bit = 0; bit < 8; bit++) remainder = (remainder >>> 1) ^ (remainder & 1 ? 0xedb88320 : 0);
  }
  return ~remainder >>> 0;
}

function share(hash: number, buckets: number): number {
  return (hash % buckets) / buckets;
}

function unleash(seed: string, user: string, start: number): number {
  return new Murmur(utf8(`${seed}:${user}`), start).result() >>> 0;
}

/** Flagsmith repeats the text for as long as the position would be exactly 1. */
function flagsmith(seed: string, user: string): number {
  for (let times = 1; times <= 8; times++) {
    const repeated = Array<string>(times).fill(seed + user).join(",");
    const bucket = Number(BigInt(`0x${hexDigest("md5", repeated)}`) % 9_999n);
    if (bucket < 9_998) return bucket / 9_998;
  }
  return 0;
}

const FUNCTIONS: Record<string, (seed: string, user: string, buckets: number) => number> = {
  LAUNCHDARKLY: (seed, user) => Number(BigInt(`0x${hexDigest("sha1", seed + user).slice(0, 15)}`)) / 2 ** 60,
  UNLEASH: (seed, user) => share(unleash(seed, user, 0), 100),
  UNLEASH_VARIANT: (seed, user, buckets) => share(unleash(seed, user, UNLEASH_VARIANT_START), buckets),
  GROWTHBOOK_1: (seed, user) => share(fnv(user + seed), 1_000),
  GROWTHBOOK_2: (seed, user) => share(fnv(String(fnv(seed + user))), 10_000),
  FLIPT: (seed, user) => share(crc32(seed + user), 1_000),
  FLIPT_THRESHOLD: (seed, user) => share(crc32(user + seed), 100),
  FLAGSMITH: flagsmith,
};

/** The user's place from 0 to 1, by the first of the hashing's attributes that holds an id. */
export function position({ function: name, seed, attributes, buckets }: Hashing, fields: unknown): number | undefined {
  const positionOf = FUNCTIONS[name] ?? inexact();
  for (const path of attributes) {
    const value = valueAt(fields, path.split("."));
    const user = typeof value === "number" ? idText(value) : value;
    if (typeof user === "string" && (user !== "" || name === "LAUNCHDARKLY")) return positionOf(seed, user, buckets);
  }

  // The products differ in what they do without an id.
  if (name.startsWith("FLIPT")) return positionOf(seed, "", buckets);
  return name === "LAUNCHDARKLY" ? 0 : undefined;
}
