// The provider for an application's tests: real rules from a file, without a server.
import type { EvaluationContext, Provider, ResolutionDetails, TrackingEventDetails } from "@openfeature/server-sdk";
import { Assignments } from "./assignments.js";
import { copyOf, eventFields, type Fields, reportable, userOf } from "./context.js";
import { type AllFlags, type Answer, details, detailsOfAnyType } from "./ofrep.js";
import { Log } from "./options.js";
import { fileSystem, fromTestFile, type Held } from "./rules-file.js";

export type TrackedEvent = {
  name: string;
  user?: string;
  value?: number;
  /** What metrics can filter on: the attributes of the context and of the details. It is not enumerable, so compare it by itself. */
  properties?: Record<string, unknown>;
};

/**
 * Serves the flags in a file from `featureops flag export --for-tests`, as a node would to users who are new to it.
 * It sends nothing.
 */
export class FeatureOpsFileProvider implements Provider {
  readonly runsOn = "server";
  readonly metadata = { name: "featureops" };
  /** The events that the application has tracked. */
  readonly tracked: TrackedEvent[] = [];
  private readonly held: Held;
  private readonly assignments = new Assignments();
  private readonly log = new Log({ url: "" });

  constructor(path: string) {
    const held = fromTestFile(JSON.parse(fileSystem().readFileSync(path, "utf8")));
    if (!held) throw new Error(`${path} is no file for tests; write it with \`featureops flag export --for-tests\``);
    this.held = held;
  }

  track(name: string, context: EvaluationContext = {}, eventDetails?: TrackingEventDetails): void {
    const { value, ...given } = eventDetails ?? {};
    const { targetingKey, ...properties } = eventFields(context, given, this.log);
    const user = userOf({ targetingKey });
    // Tests that compare whole events with these three fields keep passing.
    this.tracked.push(Object.defineProperty({ name, user, value }, "properties", { value: reportable(properties, this.log) }));
  }

  /** Every flag for this user. */
  async allFlags(context: EvaluationContext = {}): Promise<AllFlags> {
    const fields = copyOf(context, this.log);
    const answers = this.assignments.withoutNotes(() => this.held.rules.keys.map((flag) => this.answer(flag, fields)));
    return Object.fromEntries(answers.map((answer) => [answer.key, detailsOfAnyType(answer)]));
  }

  resolveBooleanEvaluation: Provider["resolveBooleanEvaluation"] = async (flag, fallback, context) => this.resolve(flag, fallback, context);
  resolveStringEvaluation: Provider["resolveStringEvaluation"] = async (flag, fallback, context) => this.resolve(flag, fallback, context);
  resolveNumberEvaluation: Provider["resolveNumberEvaluation"] = async (flag, fallback, context) => this.resolve(flag, fallback, context);
  resolveObjectEvaluation: Provider["resolveObjectEvaluation"] = async (flag, fallback, context) => this.resolve(flag, fallback, context);

  private resolve<T>(flag: string, fallback: T, context: EvaluationContext = {}): ResolutionDetails<T> {
    return details(this.answer(flag, copyOf(context, this.log)), fallback);
  }

  private answer(flag: string, fields: Fields): Answer {
    const { rules, sets, context } = this.held;
    // These rules never grow old.
    const answer = rules.answer(flag, { ...fields, ...context }, Infinity, sets, true);
    if (answer) return this.assignments.keep(answer, fields, rules, true);
    return { key: flag, errorDetails: `only a node can evaluate '${flag}': the file lacks a list, or it has a rare flagd operator` };
  }
}
