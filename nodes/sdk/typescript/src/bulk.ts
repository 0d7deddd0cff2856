// All flags for a page's context: fetched through OFREP, refreshed, and kept for outages.
import { type Fields, RECEIPT } from "./context.js";
import { type Nodes, pause, type Unavailable } from "./nodes.js";
import { type Answer, PATH } from "./ofrep.js";
import { type Options, timeout } from "./options.js";
import type { Variants } from "./sign-in.js";
import type { Status } from "./status.js";
import { digest, type Storage, Stored } from "./storage.js";

export interface WebOptions extends Options {
  /** Milliseconds between refreshes; 0 for none. Default: 30,000. */
  pollInterval?: number;
  /** Be ready at once with a returning user's stored flags, and refresh them in the background. Default: wait for a node. */
  startFromCache?: boolean;
  /** Keeps flags and the visitor's id between visits. Default: `localStorage`, if there is one. */
  storage?: Storage;
}

type Flags = Record<string, Answer>;
type Values = { owner: string; flags: Flags; etag?: string; at: number };

const STORED_MS = 30 * 86_400_000;
const LONGEST_RETRY_MS = 30_000;
/** A node acknowledges a visitor's exposure before it can look it up. These are the pauses before a sign-in asks again. */
const SIGN_IN_PAUSES_MS = [50, 100, 200, 400, 750];

/** Whether an experiment gave another variant or none. A rule or a trip decides the same however long the page waits. */
function hasSwitched(flags: Flags, expected: Variants): boolean {
  return Object.entries(expected).some(([flag, variant]) => {
    const answer: Answer | undefined = flags[flag];
    return answer?.variant !== variant && Boolean(answer?.metadata?.[RECEIPT] || answer?.reason === "DEFAULT");
  });
}

function byKey(answers: Answer[]): Flags {
  return Object.fromEntries(answers.map((answer) => [answer.key, answer]));
}

function changes(before: Flags = {}, after: Flags = {}): string[] {
  const served = (answer?: Answer): string => JSON.stringify([answer?.value, answer?.variant]);
  return Object.keys({ ...before, ...after }).filter((flag) => served(before[flag]) !== served(after[flag]));
}

export class Bulk {
  fields: Fields = {};
  /** Whose values the page may use: the context's user, and the visitor that they were. */
  private owners: string[] = [];
  private values?: Values;
  private stored?: Stored<Values>;
  private after?: Promise<unknown>;
  /** The visitor's variants, until the user's first load ends. */
  private expected: Variants = {};
  private failures = 0;
  private request?: AbortController;
  private latest?: Promise<Unavailable | undefined>;
  private timer?: ReturnType<typeof setTimeout>;

  constructor(
    private readonly options: WebOptions,
    private readonly nodes: Nodes,
    private readonly status: Status,
    private readonly onChange: (flags: string[]) => void,
  ) {}

  get flags(): Flags | undefined {
    return this.values?.flags;
  }

  get isStale(): boolean {
    return this.failures > 0;
  }

  /** False while the flags of a new user are on their way. */
  get isCurrent(): boolean {
    return this.isOwn(this.values);
  }

  /** Keeps the latest user's values for the next visit. */
  storeFor(domain: string | undefined): void {
    const { token, environment } = this.options;
    this.stored = new Stored(`featureops:flags:${digest([this.nodes.urls, token, environment, domain])}`, this.options.storage);
  }

  /** Fetches once `after` settles. Rejects if there are no values for this user, from a node or from earlier. Loading goes on. */
  async load(fields: Fields, expected: Variants, after?: Promise<unknown>): Promise<void> {
    this.enter(fields);
    [this.expected, this.after] = [expected, after];
    const error = await this.refresh(true);
    if (error && !this.values) throw error;
    if (error) setTimeout(() => this.status.repeat());
  }

  /** Starts with these answers, or else the user's stored ones, and refreshes in the background. False if there are none. */
  start(fields: Fields, expected: Variants, answers?: Answer[]): boolean {
    this.enter(fields);
    this.values = answers ? { owner: this.owners[0], flags: byKey(answers), at: Date.now() } : this.lastKnown();
    this.expected = expected;
    if (this.values) void this.refresh();
    return this.values !== undefined;
  }

  /** Replaces a refresh that is under way. Resolves to the error, if there is one. */
  refresh(isNewContext = false): Promise<Unavailable | undefined> {
    this.stop();
    this.request = new AbortController();
    return (this.latest = this.update(this.request.signal, isNewContext));
  }

  stop(): void {
    clearTimeout(this.timer);
    this.request?.abort();
    this.latest = undefined;
  }

  private enter(fields: Fields): void {
    this.fields = fields;
    this.owners = [digest(fields.targetingKey ?? fields), ...(fields.anonymousId ? [digest(fields.anonymousId)] : [])];
  }

  private async update(signal: AbortSignal, isNewContext: boolean): Promise<Unavailable | undefined> {
    const previous = this.flags;
    let error: Unavailable | undefined;
    await this.after;
    const values = await this.fetchExpected(signal).catch((reason) => void (error = reason));
    if (signal.aborted) return this.latest;
    this.expected = {};
    this.values = values ?? this.lastKnown();
    this.stored?.set(this.values);
    this.failures = error ? this.failures + 1 : 0;

    const interval = this.options.pollInterval ?? 30_000;
    const retry = pause(this.failures + 2, interval > 0 ? Math.min(interval, LONGEST_RETRY_MS) : LONGEST_RETRY_MS);
    if (error || interval > 0) this.timer = setTimeout(() => this.refresh(), error ? retry : interval);
    if (error) this.status.failed(error, this.values !== undefined);
    else this.status.succeeded();
    const changed = changes(previous, this.flags);
    if (!isNewContext && changed.length > 0) this.onChange(changed);
    return error;
  }

  private async fetchExpected(signal: AbortSignal): Promise<Values> {
    let values = await this.fetch(signal);
    for (const ms of SIGN_IN_PAUSES_MS) {
      if (!hasSwitched(values.flags, this.expected)) break;
      await new Promise((resolve) => setTimeout(resolve, ms));
      const next = await this.fetch(signal).catch(() => undefined);
      if (!next) break;
      values = next;
    }
    return values;
  }

  private fetch(signal: AbortSignal): Promise<Values> {
    const [owner] = this.owners;
    const known = this.values?.owner === owner ? this.values : undefined;
    const read = async (response: Response): Promise<Values> => {
      if (response.status === 304 && known) return { ...known, at: Date.now() };
      const { flags, errorDetails }: { flags?: Answer[]; errorDetails?: string } = await response.json();
      if (!flags) throw new Error(errorDetails ?? "not an OFREP answer");
      const etag = response.headers.get("etag") ?? undefined;
      return { owner, flags: byKey(flags), etag, at: Date.now() };
    };
    const headers = known?.etag ? { "if-none-match": known.etag } : undefined;
    const body = (): string => JSON.stringify({ context: this.fields });
    return this.nodes.post({ path: PATH, body, read, timeoutMs: timeout(this.options), headers, signal, repeatable: true });
  }

  private isOwn(values: Values | undefined): values is Values {
    return values !== undefined && this.owners.includes(values.owner);
  }

  private lastKnown(): Values | undefined {
    if (this.isOwn(this.values)) return this.values;
    const stored = this.stored?.get();
    return this.isOwn(stored) && Date.now() - stored.at < STORED_MS ? stored : undefined;
  }
}
