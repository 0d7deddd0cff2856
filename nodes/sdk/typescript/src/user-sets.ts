// The users on segments' lists, and the signed-in users who keep an experiment's variant, as sets of hashes.
import { nodeCrypto } from "./host.js";

/** Hashes are in base64, each in 8 little-endian bytes, in rising order. */
export type SetsUpdate = {
  key: string;
  base: string;
  digest: string;
  changes: Record<string, { added: string; removed: string }>;
  dropped: string[];
};

/** The digest of no sets. As an update's base, it means that the update replaces everything. */
export const NO_SETS = "0";
/** Without SHA-256, the provider asks a node about listed and linked users. */
export const CAN_USE_SETS = nodeCrypto !== undefined;
const IS_BIG_ENDIAN = new Uint8Array(Uint16Array.of(1).buffer)[0] === 0;

/** An unsigned 64-bit hash in two halves, because a `bigint` would be allocated at every step of a search. */
export type Hash = { high: number; low: number };
/** Reused for the key and the user's id, if they fit. */
const SHORT_INPUT = new Uint8Array(512);
const ENCODER = new TextEncoder();
/** UTF-8 takes at most this many bytes for each UTF-16 unit. */
const BYTES_PER_UNIT = 3;

/** Four little-endian bytes of a text that holds one byte in each character. */
function wordAt(bytes: string, start: number): number {
  let word = 0;
  for (let place = start + 3; place >= start; place--) word = word * 256 + bytes.charCodeAt(place);
  return word;
}

function unpack(text: string): BigUint64Array {
  const bytes = Buffer.from(text, "base64");
  // The copy is aligned.
  return new BigUint64Array(new Uint8Array(IS_BIG_ENDIAN ? bytes.swap64() : bytes).buffer);
}

function pack(hashes: BigUint64Array): string {
  const bytes = Buffer.from(hashes.slice().buffer);
  return (IS_BIG_ENDIAN ? bytes.swap64() : bytes).toString("base64");
}

/** The place of the first hash that is not smaller. */
function placeOf(hashes: BigUint64Array, hash: bigint): number {
  let low = 0;
  let high = hashes.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    if (hashes[middle] < hash) low = middle + 1;
    else high = middle;
  }
  return low;
}

/** Copies the stretches between the changes, so that a small change to a large set is quick. */
function changed(hashes: BigUint64Array, added: BigUint64Array, removed: BigUint64Array): BigUint64Array {
  if (hashes.length === 0) return added;
  const result = new BigUint64Array(hashes.length + added.length - removed.length);
  let copied = 0;
  let written = 0;
  for (const hash of BigUint64Array.from([...added, ...removed]).sort()) {
    const place = placeOf(hashes, hash);
    result.set(hashes.subarray(copied, place), written);
    written += place - copied;
    const isRemoved = hashes[place] === hash;
    if (!isRemoved) result[written++] = hash;
    copied = isRemoved ? place + 1 : place;
  }
  result.set(hashes.subarray(copied), written);
  return result;
}

/** Never changes, so that a read sees one version. */
export class UserSets {
  constructor(
    private readonly key: Uint8Array = new Uint8Array(),
    readonly digest = NO_SETS,
    private readonly byName = new Map<string, BigUint64Array>(),
  ) {}

  get size(): number {
    return [...this.byName.values()].reduce((sum, hashes) => sum + hashes.length, 0);
  }

  has(name: string): boolean {
    return CAN_USE_SETS && this.byName.has(name);
  }

  isEmpty(name: string): boolean {
    return !this.byName.get(name)?.length;
  }

  hash(user: string): Hash {
    const longest = this.key.length + BYTES_PER_UNIT * user.length;
    const input = longest <= SHORT_INPUT.length ? SHORT_INPUT : new Uint8Array(longest);
    input.set(this.key);
    const { written } = ENCODER.encodeInto(user, input.subarray(this.key.length));
    // A digest as text is several times quicker than one in a new buffer.
    const digest = nodeCrypto!.hash("sha256", input.subarray(0, this.key.length + written), "binary");
    return { high: wordAt(digest, 4), low: wordAt(digest, 0) };
  }

  contains(name: string, { high, low }: Hash): boolean {
    const hashes = this.byName.get(name);
    if (hashes === undefined) return false;
    const words = new Uint32Array(hashes.buffer, hashes.byteOffset, 2 * hashes.length);
    const highPlace = IS_BIG_ENDIAN ? 0 : 1;
    let start = 0;
    let end = hashes.length;
    while (start < end) {
      const middle = (start + end) >>> 1;
      const difference = words[2 * middle + highPlace] - high || words[2 * middle + 1 - highPlace] - low;
      if (difference === 0) return true;
      if (difference < 0) start = middle + 1;
      else end = middle;
    }
    return false;
  }

  /** The sets after an update from a server. */
  updated({ key, base, digest, changes, dropped }: SetsUpdate): UserSets {
    if (base !== NO_SETS && base !== this.digest) throw new Error("the update is for other user sets");
    const byName = new Map(base === NO_SETS ? [] : this.byName);
    for (const name of dropped) byName.delete(name);
    for (const [name, { added, removed }] of Object.entries(changes)) {
      byName.set(name, changed(byName.get(name) ?? new BigUint64Array(), unpack(added), unpack(removed)));
    }
    return new UserSets(Buffer.from(key, "base64"), digest, byName);
  }

  /** The update that makes these sets from nothing. */
  asUpdate(): SetsUpdate {
    const changes = [...this.byName].map(([name, hashes]) => [name, { added: pack(hashes), removed: "" }]);
    const key = Buffer.from(this.key).toString("base64");
    return { key, base: NO_SETS, digest: this.digest, changes: Object.fromEntries(changes), dropped: [] };
  }

  listsChangedSince(earlier: UserSets): string[] {
    if (earlier === this) return [];
    const hasChanged = ([name, hashes]: [string, BigUint64Array]): boolean => {
      const held = earlier.byName.get(name);
      if (name.split("/")[1] !== "lists" || held === hashes) return false;
      return !held || !Buffer.from(held.buffer).equals(Buffer.from(hashes.buffer));
    };
    return [...this.byName].filter(hasChanged).map(([name]) => name);
  }
}
