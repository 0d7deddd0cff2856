// Turns successes and failures into OpenFeature's ready, stale and error events.
import type { Unavailable } from "./nodes.js";
import type { Log } from "./options.js";

export type State = "Ready" | "Stale" | "Error";

/** An outage is an error after this time, as in flagd's providers. */
const GRACE_MS = 5_000;

export class Status {
  private state: State = "Ready";
  private message = "";
  private since = 0;

  constructor(
    private readonly emit: (state: State, message: string) => void,
    private readonly log: Log,
  ) {}

  /** Notes a state that OpenFeature announces by itself, after `initialize` or a change of context. */
  assume(state: State): void {
    this.state = state;
  }

  /** Emits an outage again, after OpenFeature has announced that the provider is ready. */
  repeat(): void {
    if (this.state !== "Ready") this.emit(this.state, this.message);
  }

  succeeded(): void {
    this.change("Ready", "a node answers again");
  }

  failed(error: Unavailable, hasValues = true): void {
    if (this.state === "Ready") this.since = performance.now();
    const message = `no node answers (${error.message})`;
    if (error.rejected || !hasValues || performance.now() - this.since >= GRACE_MS) this.change("Error", message);
    else if (this.state === "Ready") this.change("Stale", `${message}; serving last known values`);
  }

  private change(state: State, message: string): void {
    if (state === this.state) return;
    [this.state, this.message] = [state, message];
    this.emit(state, message);
    this.log.always(message);
  }
}
