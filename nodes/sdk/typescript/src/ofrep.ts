// OFREP's answer for one flag, and what it means to OpenFeature.
import type { ErrorCode, EvaluationContext, FlagMetadata, FlagValue, ResolutionDetails } from "@openfeature/core";
import { RECEIPT } from "./context.js";

export const PATH = "/ofrep/v1/evaluate/flags";

export interface Answer {
  key: string;
  /** Absent when the code default applies, as for a disabled flag. */
  value?: unknown;
  variant?: string;
  reason?: string;
  metadata?: FlagMetadata;
  errorCode?: string;
  errorDetails?: string;
  featureops?: {
    /** Who else gets this answer. */
    audience?: "everyone" | "everyoneWithKey";
    /** This long after the last word from a current node, `safe` replaces the answer, or else the code default does. */
    staleAfterMs?: number;
    safe?: { variant: string; value: unknown };
  };
}

/** What `allFlags` returns, by flag. The value is null where the code default applies. */
export type AllFlags = Record<string, ResolutionDetails<FlagValue>>;

/** Metadata of an answer whose attributes from Redis were expired (`STALE`) or missing (`UNAVAILABLE`). It is never reused. */
export const STORE_STATUS = "featureopsFeatureStore";

/** Whether a rule could not be checked, for lack of an attribute from Redis. */
export function isUnchecked({ metadata }: Answer): boolean {
  return metadata?.[STORE_STATUS] === "UNAVAILABLE";
}

/** Names the type that the caller takes. A node records no exposure for another. */
export const TYPE_HEADER = "featureops-type";

/** What a server hands to a page, as plain JSON: the user's context, and their flags unless the server has none. */
export interface Bootstrap {
  context: EvaluationContext;
  flags?: Answer[];
}

/** What a node serves in place of this answer once its state is older than the flag's `--stale-after`. */
export function expired({ key, metadata, featureops }: Answer): Answer {
  const { [RECEIPT]: _receipt, ...rest } = metadata ?? {};
  return { key, ...featureops?.safe, reason: "STALE", metadata: rest };
}

export function failure<T>(fallback: T, code: string, errorMessage: string): ResolutionDetails<T> {
  return { value: fallback, reason: "ERROR", errorCode: code as ErrorCode, errorMessage };
}

/** For a caller who takes a value of any type. */
export function detailsOfAnyType(answer: Answer, isStale = false): ResolutionDetails<FlagValue> {
  return details(answer, (answer.value ?? null) as FlagValue, isStale);
}

export function details<T>(answer: Answer, fallback: T, isStale = false): ResolutionDetails<T> {
  const { value = fallback, variant, reason, metadata = {}, errorCode = "GENERAL", errorDetails } = answer;
  if (errorDetails !== undefined) return failure(fallback, errorCode, errorDetails);
  if (typeof value !== typeof fallback) {
    return failure(fallback, "TYPE_MISMATCH", `expected ${typeof fallback}, but the flag's value is ${typeof value}`);
  }
  return { value: value as T, variant, reason: isStale ? "STALE" : reason, flagMetadata: metadata };
}
