// The hash behind flagd's `fractional` operator, in both of its versions.
import Murmur from "imurmurhash";

/** 2 hashes the UTF-8 of the joined parts. 3 hashes their CBOR: one text, or a list of two. */
export type Version = 2 | 3;

/** One character per byte, which is what the hash reads. */
export function utf8(text: string): string {
  return Buffer.from(text).toString("latin1");
}

function cborText(text: string): string {
  const bytes = utf8(text);
  const size = bytes.length;
  const [head, width] = size < 24 ? [0x60 + size, 0] : size < 0x100 ? [0x78, 1] : size < 0x10000 ? [0x79, 2] : [0x7a, 4];
  const length = Array.from({ length: width }, (_, at) => (size >>> (8 * (width - 1 - at))) & 0xff);
  return String.fromCharCode(head, ...length) + bytes;
}

/** A whole number below `sum`. */
export function bucket(version: Version, parts: string[], sum: number): number {
  const bytes = version === 2 ? utf8(parts.join("")) : (parts.length === 2 ? "\x82" : "") + parts.map(cborText).join("");
  return Number((BigInt(new Murmur(bytes).result() >>> 0) * BigInt(sum)) >> 32n);
}
