// All flags for a page's context: fetched through OFREP, refreshed when a node announces a change, and kept for outages.
import { anonymousIdOf, type Fields, RECEIPT, userOf } from "./context.js";
import { nodesAnswer } from "./failures.js";
import { Timeline } from "./freshness.js";
import { delay, type Nodes, pause, type Reply, type Unavailable } from "./nodes.js";
import { type Answer, isUnchecked, PATH, STORE_STATUS, TYPE_HEADER } from "./ofrep.js";
import { type Options, timeout } from "./options.js";
import { Push } from "./push.js";
import { type Flags, Served } from "./served.js";
import type { Variants } from "./sign-in.js";
import type { Status } from "./status.js";
import { digest, type Storage, Stored } from "./storage.js";

export interface WebOptions extends Options {
  /** Milliseconds between refreshes, besides those for pushed changes; 0 for neither. Default: 30,000. */
  pollInterval?: number;
  /** Be ready at once with a returning user's stored flags, and refresh them in the background. Default: wait for a node. */
  startFromCache?: boolean;
  /** Keeps flags, the visitor's id and unacknowledged events between visits. Default: `localStorage`, if there is one. */
  storage?: Storage;
  /** Also keep the visitor's id in the cookie `featureops_visitor`, for a server to pass to `bootstrap` as `anonymousId`. */
  visitorCookie?: boolean;
}

/** `heardAt` is when a current node last vouched for the flags. */
type Values = { owner: string; flags: Flags; etag?: string; at: number; position?: number; heardAt?: number };
type Fetched = Reply<{ flags: Flags; etag?: string; stream?: string }>;
type Body = { flags: Answer[]; eventStreams?: { type: string; endpoint?: { requestUri?: string } }[] };

const STORED_MS = 30 * 86_400_000;
const LONGEST_RETRY_MS = 30_000;
/** A visible page looks for a current node at least this often, unless nodes refuse it or ask for a pause. */
const LONGEST_VISIBLE_MS = 4_000;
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

/** What may be served on a later visit: no answer that could not check a rule. */
function lasting(values: Values | undefined): Values | undefined {
  const answers = Object.values(values?.flags ?? {});
  if (!values || !answers.some(isUnchecked)) return values;
  return { ...values, flags: byKey(answers.filter((answer) => !isUnchecked(answer))), etag: undefined };
}

export class Bulk {
  fields: Fields = {};
  /** The flags are from before the latest refresh, which failed or reached only a node that is behind. */
  isStale = false;
  /** Whose values the page may use: the context's user, and the visitor that they were. */
  private owners: string[] = [];
  private values?: Values;
  private stored?: Stored<Values>;
  private after?: Promise<unknown>;
  /** The visitor's variants, until the user's first load ends. */
  private expected: Variants = {};
  private failures = 0;
  /** How many refreshes in a row had an answer without current attributes from Redis. */
  private storeFailures = 0;
  private request?: AbortController;
  private latest?: Promise<Unavailable | undefined>;
  private timer?: ReturnType<typeof setTimeout>;
  /** A change was announced while a refresh was under way. */
  private isDue = false;
  /** The path of the event stream. It holds a ticket, so it is not stored. */
  private stream?: string;
  private readonly timeline = new Timeline();
  private readonly served: Served;
  private readonly push: Push;

  constructor(
    private readonly options: WebOptions,
    private readonly nodes: Nodes,
    private readonly status: Status,
    private readonly onChange: (flags: string[]) => void,
  ) {
    this.served = new Served(onChange);
    this.push = new Push({
      changed: () => this.refreshNext(),
      heard: ({ position, isCurrent }, isFirst) => {
        // A change may have come between the fetch and the start of the stream.
        const isMissed = isFirst && position > (this.values?.position ?? 0);
        if (isMissed || (!isCurrent && this.isHealthy)) this.refreshNext();
        else if (isCurrent && this.isHealthy && !this.request && this.values) this.served.confirm((this.values.heardAt = Date.now()), "stream");
      },
      lost: (url, isSilent) => {
        if (isSilent) nodes.leave(url);
        // The next attempt at the same node would take seconds to fail.
        if (isSilent && nodes.urls.length === 1) status.answered(this, false);
        this.stream = undefined;
        this.refreshNext();
      },
    });
  }

  get flags(): Flags | undefined {
    return this.served.flags;
  }

  /** The latest refresh reached a current node. */
  get isHealthy(): boolean {
    return this.failures === 0;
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

  /**
   * Fetches once `after` settles, and resolves to the error, if there is one. Rejects if there are no values for this user,
   * from a node or from earlier. Loading goes on.
   */
  async load(fields: Fields, expected: Variants, after?: Promise<unknown>): Promise<Unavailable | undefined> {
    this.enter(fields);
    [this.expected, this.after] = [expected, after];
    const error = await this.refresh(true);
    if (error && !this.values) throw error;
    return error;
  }

  /** Starts with these answers, or else the user's stored ones, and refreshes in the background. False if there are none. */
  start(fields: Fields, expected: Variants, answers?: Answer[]): boolean {
    this.enter(fields);
    this.values = answers ? { owner: this.owners[0], flags: byKey(answers), at: Date.now(), heardAt: Date.now() } : this.lastKnown();
    this.expected = expected;
    this.served.set(this.values?.flags, this.values?.heardAt, answers ? "polling" : "none");
    if (this.values) void this.refresh();
    return this.values !== undefined;
  }

  /** Replaces a refresh that is under way. Resolves to the error, if there is one. */
  refresh(isNewContext = false): Promise<Unavailable | undefined> {
    this.cancel();
    this.request = new AbortController();
    return (this.latest = this.update(this.request.signal, isNewContext));
  }

  /** Leaves the stream to other pages, until the next refresh of this one while it is visible. */
  rest(): void {
    this.push.close();
    if (this.isHealthy && !this.request) this.served.confirm(this.values?.heardAt, "polling");
    if (this.isCurrent) this.stored?.set(lasting(this.values));
  }

  stop(): void {
    this.cancel();
    this.push.close();
    this.served.stop();
  }

  private cancel(): void {
    clearTimeout(this.timer);
    this.request?.abort();
    this.latest = this.request = undefined;
    this.isDue = false;
  }

  /** Lets a refresh that is under way finish, or a run of changes could keep any from finishing. */
  private refreshNext(): void {
    if (this.request) this.isDue = true;
    else void this.refresh();
  }

  private enter(fields: Fields): void {
    this.fields = fields;
    const visitor = anonymousIdOf(fields);
    this.owners = [digest(userOf(fields) ?? fields), ...(visitor ? [digest(visitor)] : [])];
  }

  private async update(signal: AbortSignal, isNewContext: boolean): Promise<Unavailable | undefined> {
    let error: Unavailable | undefined;
    await this.after;
    const reply = await this.fetchExpected(signal).catch((reason) => void (error = reason));
    if (signal.aborted) return this.latest;
    [this.expected, this.request] = [{}, undefined];
    this.accept(reply);
    const isHealthy = reply?.isCurrent === true && !this.isStale;
    this.failures = isHealthy ? 0 : this.failures + 1;
    const lacksAttributes = Object.values(reply?.value.flags ?? {}).some(({ metadata }) => metadata?.[STORE_STATUS]);
    this.storeFailures = lacksAttributes ? this.storeFailures + 1 : 0;
    this.schedule(reply, error);
    const changed = this.served.set(this.values?.flags, this.values?.heardAt, !isHealthy ? "none" : this.push.isLive ? "stream" : "polling");
    if (error) this.status.failed(this, error, this.values !== undefined);
    else this.status.answered(this, reply?.isCurrent === true);
    if (!isNewContext && changed.length > 0) this.onChange(changed);
    return error;
  }

  /** Takes the reply's flags, unless that would go back in time. */
  private accept(reply: Fetched | undefined): void {
    const known = this.lastKnown();
    const isTrusted = reply !== undefined && this.timeline.advance(reply) && reply.isCurrent;
    this.isStale = !reply || (!isTrusted && reply.position < (known?.position ?? 0));
    if (reply && !this.isStale) {
      const { position, value, isCurrent } = reply;
      const heardAt = isCurrent ? Date.now() : known?.heardAt;
      this.values = { owner: this.owners[0], flags: value.flags, etag: value.etag, at: Date.now(), position, heardAt };
    } else this.values = known;
    this.stream = reply?.value.stream;
    this.stored?.set(lasting(this.values));
  }

  /** Arranges the next refresh, and follows the node that answered. */
  private schedule(reply: Fetched | undefined, error?: Unavailable): void {
    const [interval, isVisible] = [this.options.pollInterval ?? 30_000, !globalThis.document?.hidden];
    // A phone does not say whether the app is on the screen.
    const isUrgent = isVisible && "document" in globalThis && !error?.rejected && !error?.faults.includes(429);
    const longest = Math.min(interval > 0 ? interval : Infinity, isUrgent ? LONGEST_VISIBLE_MS : LONGEST_RETRY_MS);
    const failures = this.failures || this.storeFailures;
    const ms = this.isDue && reply ? 0 : failures > 0 ? pause(failures + 2, longest) : interval > 0 ? interval : undefined;
    if (ms !== undefined) this.timer = setTimeout(() => this.refresh(), ms);
    if (reply && this.stream && interval > 0 && isVisible) this.push.follow(reply.url, this.stream);
    else this.push.close();
  }

  private async fetchExpected(signal: AbortSignal): Promise<Fetched> {
    let reply = await this.fetch(signal);
    // An unknown environment has no flags either.
    if (this.options.environment && Object.keys(reply.value.flags).length === 0) {
      await this.nodes.check(timeout(this.options), signal).catch((error: Unavailable) => error.rejected && Promise.reject(error));
    }
    for (const ms of SIGN_IN_PAUSES_MS) {
      if (!hasSwitched(reply.value.flags, this.expected)) break;
      await delay(ms);
      const next = await this.fetch(signal).catch(() => undefined);
      if (!next) break;
      reply = next;
    }
    return reply;
  }

  private fetch(signal: AbortSignal): Promise<Fetched> {
    const { stream, values } = this;
    // Only a whole answer names the stream.
    const known = stream !== undefined && values?.owner === this.owners[0] ? values : undefined;
    const read = async (response: Response): Promise<Fetched["value"]> => {
      if (response.status === 304 && known) return { flags: known.flags, etag: known.etag, stream };
      const { flags, eventStreams } = await nodesAnswer<Body>(response, (content) => Array.isArray(content.flags));
      const offered = eventStreams?.find(({ type }) => type === "sse")?.endpoint?.requestUri;
      return { flags: byKey(flags), etag: response.headers.get("etag") ?? undefined, stream: offered?.startsWith("/") ? offered : "" };
    };
    const headers = { [TYPE_HEADER]: "any", ...(known?.etag && { "if-none-match": known.etag }) };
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
