// OFREP's answer for one flag, and what it means to OpenFeature.
import type { ErrorCode, EvaluationContext, FlagMetadata, ResolutionDetails } from "@openfeature/core";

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
}

/** What a server hands to a page, as plain JSON: the user's context, and their flags unless no node answered. */
export interface Bootstrap {
  context: EvaluationContext;
  flags?: Answer[];
}

export function failure<T>(fallback: T, code: string, errorMessage: string): ResolutionDetails<T> {
  return { value: fallback, reason: "ERROR", errorCode: code as ErrorCode, errorMessage };
}

export function details<T>(answer: Answer, fallback: T, isStale = false): ResolutionDetails<T> {
  const { value = fallback, variant, reason, metadata = {}, errorCode = "GENERAL", errorDetails } = answer;
  if (errorDetails !== undefined) return failure(fallback, errorCode, errorDetails);
  if (typeof value !== typeof fallback) {
    return failure(fallback, "TYPE_MISMATCH", `expected ${typeof fallback}, but the flag's value is ${typeof value}`);
  }
  return { value: value as T, variant, reason: isStale ? "STALE" : reason, flagMetadata: metadata };
}
