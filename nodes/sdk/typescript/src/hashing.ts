// The hash behind flagd's `fractional` operator, in both of its versions.
import Murmur from "imurmurhash";
import { isAscii } from "./context.js";

/** 2 hashes the UTF-8 of the joined parts. 3 hashes their CBOR: one text, or a list of two. */
export type Version = 2 | 3;

/** One character per byte, which is what the hash reads. */
export function utf8(text: string): string {
  return isAscii(text) ? text : Buffer.from(text).toString("latin1");
}

function cborText(text: string): string {
  const bytes = utf8(text);
  const size = bytes.length;
  if (size < 24) return String.fromCharCode(0x60 + size) + bytes;
  if (size < 0x100) return String.fromCharCode(0x78, size) + bytes;
  if (size < 0x10000) return String.fromCharCode(0x79, size >>> 8, size & 0xff) + bytes;
  return String.fromCharCode(0x7a, size >>> 24, (size >>> 16) & 0xff, (size >>> 8) & 0xff, size & 0xff) + bytes;
}

/** A whole number below `sum`, for a text alone or for a flag's key and a user. */
export function bucket(version: Version, flag: string | undefined, text: string, sum: number): number {
  const murmur = new Murmur();
  if (flag !== undefined) murmur.hash(version === 2 ? utf8(flag) : `\x82${cborText(flag)}`);
  const hash = murmur.hash(version === 2 ? utf8(text) : cborText(text)).result() >>> 0;

  // hash * sum / 2^32, in two halves, because a double would round the whole product.
  const scaled = (hash >>> 16) * sum + Math.floor(((hash & 0xffff) * sum) / 0x10000);
  return Math.floor(scaled / 0x10000);
}
