// A node's sync stream, read over HTTP, because flagd's gRPC client sends no token and knows one address.
import type { Fields } from "./context.js";
import { describeResponse, fault, foreign, isNodesError } from "./failures.js";
import type { Difference, Document } from "./rules.js";
import type { SetsUpdate } from "./user-sets.js";

export interface NodeStatus {
  position: number;
  current: boolean;
  /** The age of the node's state. */
  ageMs: number;
  /** The digest of its rules. */
  rules: string;
  /** Also changes with a list. */
  answers: string;
  /** The digest of its user sets, if it sends any. */
  sets?: string | null;
}
export type Message =
  | { status: NodeStatus }
  | { sets: SetsUpdate }
  | { document: Document; context: Fields }
  | { difference: Difference; context: Fields };

/** The node sent a change that does not fit the rules that are held. */
export class Mismatch extends Error {}

export const PATH = "/flagd.sync.v1.FlagSyncService/SyncFlags";
/** A Connect message starts with a byte of flags and four of length. */
const PREFIX_BYTES = 5;
const MESSAGE = '{"providerId":"featureops-sdk"}';
export const REQUEST = String.fromCharCode(0, 0, 0, 0, MESSAGE.length) + MESSAGE;
const MEDIA_TYPE = "application/connect+json";
const MAX_MESSAGE_BYTES = 256 << 20;
const STATUSES: Record<string, number> = { unauthenticated: 401, permission_denied: 403 };

/** The node sends only what differs from these digests. Without the second, it sends no user sets. */
export function headers(digest: string | undefined, setsDigest: string | undefined): Record<string, string> {
  return {
    "content-type": MEDIA_TYPE,
    "featureops-sync": "2",
    "featureops-operators": "1",
    "featureops-differences": "1",
    ...(digest && { "featureops-rules": digest }),
    ...(setsDigest && { "featureops-sets": setsDigest }),
  };
}

function parse(text: string): Message {
  const { flagConfiguration, syncContext = {}, error } = JSON.parse(text);
  if (flagConfiguration === undefined) throw fault(STATUSES[error?.code] ?? 0, error?.message ?? "the sync stream ended");
  let content;
  try {
    content = JSON.parse(flagConfiguration);
  } catch {
    throw new Mismatch("the rules are not valid JSON");
  }
  if (content.status || content.sets) return content;
  return "difference" in content ? { difference: content.difference, context: syncContext } : { document: content, context: syncContext };
}

/** Throws when the stream ends. */
export async function* messages(response: Response, onData: () => void): AsyncGenerator<Message> {
  if (!response.ok || !response.headers.get("content-type")?.startsWith(MEDIA_TYPE)) {
    const body = await response.text();
    throw isNodesError(response, body) ? new Error(describeResponse(response.status, body)) : foreign(response, body);
  }
  let [chunks, size, end]: [Uint8Array[], number, number] = [[], 0, PREFIX_BYTES];
  for await (const chunk of response.body as unknown as AsyncIterable<Uint8Array>) {
    onData();
    chunks.push(chunk);
    size += chunk.length;
    while (size >= end) {
      const buffer = Buffer.concat(chunks);
      end = PREFIX_BYTES + buffer.readUInt32BE(1);
      if (end > MAX_MESSAGE_BYTES) throw new Error("not a sync message");
      if (end > size) break;
      yield parse(buffer.toString("utf8", PREFIX_BYTES, end));
      [chunks, size, end] = [[buffer.subarray(end)], size - end, PREFIX_BYTES];
    }
  }
  throw new Error("the sync stream ended");
}
