// Turns successes and failures into OpenFeature's ready, stale and error events.
import type { Unavailable } from "./nodes.js";
import type { Log } from "./options.js";

export type State = "Ready" | "Stale" | "Error";
type Event = { message: string; errorCode?: string };
/** `since` is the start of an outage. */
type Condition = Event & { state: State; since?: number };

/** An outage is an error after this time, as in flagd's providers. */
const GRACE_MS = 5_000;
const READY: Condition = { state: "Ready", message: "a node answers again" };
const BEHIND: Condition = { state: "Stale", message: "no node is current; serving the most recent values" };

/** The status is the worst of those of the provider's jobs, such as following the rules and asking a node. */
export class Status {
  private readonly problems = new Map<object, Condition>();
  /** What OpenFeature believes. */
  private announced: State = "Ready";
  private logged: State = "Ready";
  private pending = 0;

  constructor(
    private readonly emit: (state: State, event: Event) => void,
    private readonly log: Log,
  ) {}

  /** OpenFeature takes a provider for ready when `initialize` or a change of context ends. This corrects it right after. */
  during(work: Promise<void>): Promise<void> {
    this.pending += 1;
    // Of two steps, the second runs after OpenFeature's handler, and before the application that waits for it.
    void work
      .then(() => true, () => false)
      .then((hasWorked) => {
        this.pending -= 1;
        if (!hasWorked) return;
        this.announced = "Ready";
        this.announce();
      });
    return work;
  }

  answered(job: object, isCurrent: boolean): void {
    if (isCurrent) this.forget(job);
    else this.problems.set(job, BEHIND);
    this.announce();
  }

  /** Without values, a job fails at once, unless it `canServe` all the same. */
  failed(job: object, error: Unavailable, hasValues: boolean, canServe = hasValues): void {
    const { since = performance.now(), state } = this.problems.get(job) ?? READY;
    const message = error.rejected ? `a node refuses this provider (${error.message})` : `no node answers (${error.message})`;
    const isError = error.rejected || !canServe || state === "Error" || performance.now() - since >= GRACE_MS;
    const errorCode = canServe || error.rejected ? "GENERAL" : "PROVIDER_NOT_READY";
    const served = hasValues ? "last known values" : "fallback values";
    this.problems.set(job, isError ? { state: "Error", message, errorCode, since } : { state: "Stale", message: `${message}; serving ${served}`, since });
    this.announce();
  }

  /** For a job that has stopped. */
  forget(job: object): void {
    this.problems.delete(job);
  }

  private announce(): void {
    if (this.problems.size === 0 && this.announced === "Ready") return;
    const problems = [...this.problems.values()];
    const { state, message, errorCode } = problems.find((one) => one.state === "Error") ?? problems[0] ?? READY;
    if (state === this.announced || (state === "Stale" && this.pending > 0)) return;
    const isNews = state !== this.logged;
    this.announced = this.logged = state;
    this.emit(state, { message, ...(errorCode && { errorCode }) });
    if (isNews) this.log.always(message);
  }
}
