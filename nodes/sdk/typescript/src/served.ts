// The flags that a page reads: those fetched last, with the safe variant for any that has outlived its `--stale-after`.
import { type Answer, expired } from "./ofrep.js";

export type Flags = Record<string, Answer>;
/** How the page is in touch with a current node. */
type Contact = "stream" | "polling" | "none";

/**
 * How long silence is normal, whatever a flag's limit. A heartbeat comes every 2 s. A page that polls hears nothing
 * between two refreshes, so its limits apply once one fails.
 */
const QUIET_MS: Record<Contact, number> = { stream: 3_000, polling: Infinity, none: 0 };
/** `setTimeout` takes 32 bits. */
const LONGEST_TIMER_MS = 86_400_000;

function changes(before: Flags = {}, after: Flags = {}): string[] {
  const served = (answer?: Answer): string => JSON.stringify([answer?.value, answer?.variant]);
  return Object.keys({ ...before, ...after }).filter((flag) => before[flag] !== after[flag] && served(before[flag]) !== served(after[flag]));
}

export class Served {
  flags?: Flags;
  private fetched?: Flags;
  private timer?: ReturnType<typeof setTimeout>;

  constructor(private readonly onChange: (flags: string[]) => void) {}

  /** Returns the flags that changed. `heardAt` is the time of the last word from a current node. */
  set(fetched: Flags | undefined, heardAt: number | undefined, contact: Contact): string[] {
    const [before, ageMs] = [this.flags, Date.now() - (heardAt ?? 0)];
    this.stop();
    this.flags = this.fetched = fetched;
    let nextMs = Infinity;
    for (const answer of Object.values(fetched ?? {})) {
      const leftMs = Math.max(answer.featureops?.staleAfterMs ?? Infinity, QUIET_MS[contact]) - ageMs;
      if (leftMs > 0) nextMs = Math.min(nextMs, leftMs);
      else this.flags = { ...this.flags, [answer.key]: expired(answer) };
    }
    if (nextMs < Infinity) this.timer = setTimeout(() => this.confirm(heardAt, contact), Math.min(nextMs, LONGEST_TIMER_MS));
    return changes(before, this.flags);
  }

  /** Applies the limits to the same flags again, and announces what that changes. */
  confirm(heardAt: number | undefined, contact: Contact): void {
    const changed = this.set(this.fetched, heardAt, contact);
    if (changed.length > 0) this.onChange(changed);
  }

  stop(): void {
    clearTimeout(this.timer);
  }
}
