// The provider for an application's tests: real rules from a file, without a server.
import type { EvaluationContext, Provider, ResolutionDetails, TrackingEventDetails } from "@openfeature/server-sdk";
import { Assignments } from "./assignments.js";
import { flatten } from "./context.js";
import { details, failure } from "./ofrep.js";
import { Log } from "./options.js";
import { fileSystem, fromTestFile, type Held } from "./rules-file.js";

export type TrackedEvent = { name: string; user?: string; value?: number };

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
    this.tracked.push({ name, user: flatten(context, this.log).targetingKey, value: eventDetails?.value });
  }

  resolveBooleanEvaluation: Provider["resolveBooleanEvaluation"] = async (flag, fallback, context) => this.resolve(flag, fallback, context);
  resolveStringEvaluation: Provider["resolveStringEvaluation"] = async (flag, fallback, context) => this.resolve(flag, fallback, context);
  resolveNumberEvaluation: Provider["resolveNumberEvaluation"] = async (flag, fallback, context) => this.resolve(flag, fallback, context);
  resolveObjectEvaluation: Provider["resolveObjectEvaluation"] = async (flag, fallback, context) => this.resolve(flag, fallback, context);

  private resolve<T>(flag: string, fallback: T, context: EvaluationContext = {}): ResolutionDetails<T> {
    const { rules, sets } = this.held;
    const fields = flatten(context, this.log);
    // These rules never grow old.
    const answer = rules.answer(flag, { ...fields, ...this.held.context }, 0, sets, true);
    if (!answer) return failure(fallback, "GENERAL", `only a node can evaluate '${flag}': the file lacks a list, or it has a rare flagd operator`);
    return details(this.assignments.keep(answer, fields, rules, true), fallback);
  }
}
