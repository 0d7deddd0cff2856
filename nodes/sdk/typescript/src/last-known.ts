// The latest answers of the nodes, to serve while none can be reached.
import { LRUCache } from "lru-cache";
import type { Answer } from "./ofrep.js";

/** About what Node.js needs for an entry besides its texts. */
const ENTRY_BYTES = 100;

/** A flag that is static, off, tripped or gone gives every context the same answer. */
function isForEveryone({ reason, errorCode, metadata }: Answer): boolean {
  return reason === "STATIC" || reason === "DISABLED" || errorCode === "FLAG_NOT_FOUND" || metadata?.featureopsReason === "TRIPPED";
}

/** Holds answers as text, so that an application that changes an object value cannot change the cache. */
export class LastKnown {
  private readonly answers: LRUCache<string, string>;

  constructor(maxBytes: number) {
    const sizeCalculation = (answer: string, key: string): number => answer.length + key.length + ENTRY_BYTES;
    this.answers = new LRUCache({ maxSize: Math.max(maxBytes, 1), sizeCalculation });
  }

  put(flag: string, context: string, answer: Answer): void {
    const [shared, own] = [JSON.stringify(flag), JSON.stringify(flag) + context];
    this.answers.delete(shared);
    this.answers.delete(own);
    this.answers.set(isForEveryone(answer) ? shared : own, JSON.stringify(answer));
  }

  /** An answer for everyone is newer than any other, so a trip also holds for users who have not seen it yet. */
  get(flag: string, context: string): Answer | undefined {
    const answer = this.answers.get(JSON.stringify(flag)) ?? this.answers.get(JSON.stringify(flag) + context);
    return answer === undefined ? undefined : JSON.parse(answer);
  }
}
