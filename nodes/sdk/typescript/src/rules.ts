// The flags of a sync document, and their answers as far as they are exact without a node.
import type { FlagMetadata } from "@openfeature/core";
import { bytes, type Fields, RECEIPT } from "./context.js";
import type { Version } from "./hashing.js";
import { type Choice, compileChoice, Inexact, lookUp } from "./logic.js";
import type { Answer } from "./ofrep.js";

type Definition = { state: string; variants: Record<string, unknown>; defaultVariant?: string; targeting?: unknown; metadata?: FlagMetadata };
/** What a node says about evaluating one flag here. */
type Limits = { fractional: Version; native: boolean; needsNode?: boolean; assigns?: boolean; ids?: string[] };

const MAX_ID_BYTES = 1_024;

function isIdOrMissing(value: unknown): boolean {
  return value === null || Number.isSafeInteger(value) || (typeof value === "string" && value !== "" && bytes(value) <= MAX_ID_BYTES);
}

function needsNode({ needsNode: always, assigns, ids = [] }: Limits, fields: Fields): boolean {
  if (always || "$flagd" in fields || !ids.every((path) => isIdOrMissing(lookUp(fields, path)))) return true;
  return assigns === true && (RECEIPT in fields || "anonymousId" in fields || !isIdOrMissing(fields.targetingKey ?? null));
}

export class Rules {
  private readonly flags: Map<string, Definition>;
  private readonly limits: Map<string, Limits>;
  /** Null for a rule that only a node can evaluate. */
  private readonly compiled = new Map<string, Choice | null>();

  constructor(readonly text: string) {
    const { flags, featureops } = JSON.parse(text);
    this.flags = new Map(Object.entries(flags));
    this.limits = new Map(Object.entries(featureops?.limits ?? {}));
  }

  changedSince(earlier: Rules): string[] {
    const keys = new Set([...earlier.flags.keys(), ...this.flags.keys()]);
    const shown = (rules: Rules, key: string): string => JSON.stringify([rules.flags.get(key), rules.limits.get(key)?.fractional]);
    return [...keys].filter((key) => shown(earlier, key) !== shown(this, key));
  }

  /** Undefined if it takes a node. With `approximate`, what nodes know about the user is left out of account. */
  answer(key: string, fields: Fields, approximate = false): Answer | undefined {
    const flag = this.flags.get(key);
    if (!flag) return { key, errorCode: "FLAG_NOT_FOUND", errorDetails: `flag '${key}' does not exist` };
    const { state, variants, defaultVariant, targeting, metadata = {} } = flag;
    if (state === "DISABLED") return { key, reason: "DISABLED", metadata };
    if (metadata.featureopsIncomplete) return undefined;
    let [chosen, isSplit]: ReturnType<Choice> = [null, false];
    try {
      if (targeting) [chosen, isSplit] = this.choose(key, targeting, fields, approximate);
    } catch (error) {
      if (error instanceof Inexact) return undefined;
      throw error;
    }
    if (chosen === null && !defaultVariant) return { key, reason: "DEFAULT", metadata };
    const variant = typeof chosen === "boolean" ? String(chosen) : (chosen ?? defaultVariant);
    if (typeof variant !== "string" || !Object.hasOwn(variants, variant) || variants[variant] === null) return undefined;
    const ruled = isSplit && this.limits.get(key)?.native ? "SPLIT" : "TARGETING_MATCH";
    const [value, reason] = [variants[variant], chosen !== null ? ruled : targeting ? "DEFAULT" : "STATIC"];
    return { key, variant, value: typeof value === "object" ? structuredClone(value) : value, reason, metadata };
  }

  private choose(flag: string, targeting: unknown, fields: Fields, approximate: boolean): ReturnType<Choice> {
    const limits = this.limits.get(flag);
    if (!limits || (!approximate && needsNode(limits, fields))) throw new Inexact();
    if (!this.compiled.has(flag)) {
      this.compiled.set(flag, null);
      this.compiled.set(flag, compileChoice(targeting, { flag, version: limits.fractional }));
    }
    const rule = this.compiled.get(flag);
    if (!rule) throw new Inexact();
    return rule({ ...fields, $flagd: { flagKey: flag, timestamp: Math.floor(Date.now() / 1_000) } });
  }
}
