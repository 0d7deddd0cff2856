// The latest answers of the nodes, to serve while none can be reached, and to spare a provider in process a second request.
import { LRUCache } from "lru-cache";
import type { Answer } from "./ofrep.js";

/** About what Node.js needs for an entry besides its texts. */
const ENTRY_BYTES = 100;

export interface Known {
  answer: Answer;
  /** Of the node that gave it. */
  position: number;
  at: number;
  /** The version of the rules and lists under which it may be reused. */
  digest?: string;
}

/** A flag that is static, off, tripped or gone gives every context the same answer. */
export function isForEveryone({ reason, errorCode, metadata }: Answer): boolean {
  return reason === "STATIC" || reason === "DISABLED" || errorCode === "FLAG_NOT_FOUND" || metadata?.featureopsReason === "TRIPPED";
}

/** A node names other flags whose value is shared. */
function audience(answer: Answer): string | undefined {
  return isForEveryone(answer) ? "everyone" : answer.featureops?.audience;
}

/** Whose answers hold for this context, from the widest audience to the context itself. */
function audiences(context: string, hasKey: boolean): string[] {
  return hasKey ? ["everyone", "everyoneWithKey", context] : ["everyone", context];
}

/** Holds answers as text, so that an application that changes an object value cannot change the cache. */
export class LastKnown {
  /** The highest position of an answer for every context. */
  sharedPosition = -1;
  private readonly answers: LRUCache<string, string>;

  constructor(maxBytes: number) {
    const sizeCalculation = (answer: string, key: string): number => answer.length + key.length + ENTRY_BYTES;
    this.answers = new LRUCache({ maxSize: Math.max(maxBytes, 1), sizeCalculation });
  }

  get isEmpty(): boolean {
    return this.answers.size === 0;
  }

  put(flag: string, context: string, hasKey: boolean, known: Known): void {
    if (isForEveryone(known.answer)) this.sharedPosition = Math.max(this.sharedPosition, known.position);
    const [prefix, replaced, shared] = [JSON.stringify(flag), audiences(context, hasKey), audience(known.answer)];
    for (const one of replaced) this.answers.delete(prefix + one);
    this.answers.set(prefix + (replaced.find((one) => one === shared) ?? context), JSON.stringify(known));
  }

  /** The answer that every context gets, with the same reason. */
  forEveryone(flag: string): Known | undefined {
    const text = this.answers.get(JSON.stringify(flag) + "everyone");
    const known: Known | undefined = text === undefined ? undefined : JSON.parse(text);
    return known && isForEveryone(known.answer) ? known : undefined;
  }

  /** An answer for a wider audience is newer than any other, so a trip also holds for users who have not seen it yet. */
  get(flag: string, context: string, hasKey: boolean): Known | undefined {
    for (const one of audiences(context, hasKey)) {
      const known = this.answers.get(JSON.stringify(flag) + one);
      if (known !== undefined) return JSON.parse(known);
    }
    return undefined;
  }
}
