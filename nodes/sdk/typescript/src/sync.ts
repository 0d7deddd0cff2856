// Holds the rules. A provider in process follows a current node's stream; a remote one fetches them now and then, for outages.
import { Assignments } from "./assignments.js";
import type { Fields } from "./context.js";
import { SILENCE_MS, Timeline } from "./freshness.js";
import { type Call, type Nodes, pause, type Reply, sleep, Unavailable } from "./nodes.js";
import { type Answer, STORE_STATUS } from "./ofrep.js";
import type { Held, RulesFile } from "./rules-file.js";
import { type Difference, isDifference, type LocalAnswer, Rules } from "./rules.js";
import type { Status } from "./status.js";
import { headers, type Message, messages, Mismatch, type NodeStatus, PATH, REQUEST } from "./sync-stream.js";
import { CAN_USE_SETS, NO_SETS, type SetsUpdate, UserSets } from "./user-sets.js";

type Follower = { status: Status; onHang: (error: Unavailable) => void };
/** What a node has sent of an update so far. `difference` is not yet applied to `rules`. */
type Received = Partial<Held> & { difference?: Difference };

/** Often enough that an outage soon after a trip does not undo it. */
const REFRESH_MS = 3_000;
/** A token that may not read the rules seldom gains that right. */
const REFUSED_MS = 600_000;
/** While no node is current, all are asked at least this often. */
const LONGEST_PAUSE_MS = 1_000;
/**
 * A server that does not know the held user sets sends them whole, as happens behind a load balancer. A remote provider
 * then does without updates of them for long enough to average this many hashes a millisecond.
 */
const HASHES_PER_MS = 2;

/** The context with the attributes that nodes add to every evaluation. Most add none. */
function completed(fields: Fields, { context }: Held): Fields {
  for (const _name in context) return { ...fields, ...context };
  return fields;
}

export class Sync {
  held?: Held;
  readonly assignments = new Assignments();
  /** The position from which the rules are known to be as they are. */
  changedAt = 0;
  private timeline = new Timeline();
  private follower?: Follower;
  private problem = "no answer yet";
  /** Resolves once the start has rules, or with the refusal. */
  private started = Promise.resolve<Unavailable | undefined>(undefined);
  private running = new AbortController();
  private isRefreshing = false;
  private setsDue = 0;
  /** A difference did not fit, so the next request asks for the whole document. */
  private needsDocument = false;

  constructor(
    private readonly nodes: Nodes,
    private readonly timeoutMs: number,
    private readonly onChange: (flags: string[]) => void,
    private readonly file?: RulesFile,
  ) {}

  get isFollowing(): boolean {
    return this.follower !== undefined;
  }

  /** Takes the saved rules, if there are no others. A node then sends only rules that differ. */
  restore(): void {
    if (this.held) return;
    this.held = this.file?.read();
    this.timeline = new Timeline(this.held?.position);
  }

  follow(status: Status, onHang: Follower["onHang"]): void {
    this.follower = { status, onHang };
    this.started = new Promise((resolve) => void this.run(status, this.running.signal, resolve));
  }

  /** Rejects if a node refuses the token, or if there are no rules in time. Loading goes on. */
  async wait(): Promise<void> {
    let timer: ReturnType<typeof setTimeout> | undefined;
    const late = new Promise<Unavailable>((resolve) => (timer = setTimeout(() => resolve(new Unavailable(this.problem)), this.timeoutMs)));
    const error = await Promise.race([this.started, late]);
    clearTimeout(timer);
    if (!error) return;
    this.follower?.status.failed(this, error, this.held !== undefined);
    if (error.rejected || !this.held) throw new Error(`cannot load the flags (${error.message}); retrying`);
  }

  /** From now on, fetches changed rules in the background. A process that has nothing else to do exits first. */
  async keepRefreshing(): Promise<void> {
    if (this.isRefreshing) return;
    this.isRefreshing = true;
    const { signal } = this.running;
    for (await sleep(0); !signal.aborted; ) {
      const error = await this.load(signal).then(() => undefined, (error: Unavailable) => error);
      await sleep(error?.rejected ? REFUSED_MS : REFRESH_MS);
    }
  }

  async stop(): Promise<void> {
    this.running.abort();
    this.running = new AbortController();
    this.isRefreshing = false;
    this.follower?.status.forget(this);
    this.follower = undefined;
    await this.file?.written;
  }

  /** The answer of the rules, if a node would give the same. Undefined if it takes a node, or if there are no rules. */
  answer(key: string, fields: Fields): LocalAnswer | undefined {
    const exact = this.fromRules(key, fields, false);
    const kept = exact && this.assignments.keep(exact, fields, this.held!.rules, false);
    // They differ after a sign-in, which takes a moment to reach the user sets.
    return kept?.variant === exact?.variant ? exact : undefined;
  }

  /** The best answer without a node. Unless `mayGuess`, there is none where only a node knows the user. */
  answerInOutage(key: string, fields: Fields, mayGuess = true): LocalAnswer | undefined {
    const exact = this.fromRules(key, fields, false);
    const answer = exact ?? (mayGuess ? this.fromRules(key, fields, true) : undefined);
    if (!answer || !this.held) return undefined;
    const { rules } = this.held;
    const isUnchecked = !exact && rules.lacksAttributes(key, completed(fields, this.held));
    if (!isUnchecked || this.assignments.isFromNode(key, fields, rules)) return this.assignments.keep(answer, fields, rules, !exact);

    // The rule that could not be checked may exclude this user from the experiment.
    const outside = rules.answerWithoutStore(key, completed(fields, this.held), this.held.at, this.held.sets);
    return outside && { ...outside, needsContext: false, metadata: { ...outside.metadata, [STORE_STATUS]: "UNAVAILABLE" } };
  }

  fromRules(key: string, fields: Fields, approximate: boolean): LocalAnswer | undefined {
    const { held } = this;
    return held?.rules.answer(key, completed(fields, held), held.at, held.sets, approximate);
  }

  /** The flags that are marked for clients, as a relay without a node answers. Undefined if the rules do not name them. */
  clientFlags(fields: Fields): Answer[] | undefined {
    const rules = this.held?.rules;
    const answers = rules?.clientFlags?.flatMap((key) => this.answerInOutage(key, fields) ?? []);
    return answers?.map(({ key, value, variant, metadata, needsContext }) => ({
      key,
      value,
      variant,
      reason: "STALE",
      // This mark makes the page report an exposure when it reads the flag.
      metadata: needsContext ? { ...metadata, featureopsExperiment: true } : metadata,
      featureops: rules?.expiry(key),
    }));
  }

  /** The error for every flag until there are rules. */
  notReady(key: string): LocalAnswer | undefined {
    if (this.held) return undefined;
    return { key, errorCode: "PROVIDER_NOT_READY", errorDetails: `the flags are not loaded yet (${this.problem})` };
  }

  isExpired(key: string): boolean {
    return this.held?.rules.isExpired(key, this.held.at) ?? false;
  }

  /** Finds a current node and follows it. However that ends, the next load tells whether the node has failed. */
  private async run(status: Status, signal: AbortSignal, onStart: (refusal?: Unavailable) => void): Promise<void> {
    for (let failures = 0; !signal.aborted; failures++) {
      try {
        const { url, isCurrent, value: canFollow } = await this.load(signal);
        if (signal.aborted) return;
        status.answered(this, isCurrent);
        onStart();
        if (canFollow && !signal.aborted) {
          const start = performance.now();
          await this.nodes.postTo(this.call(signal, true), url).catch((error) => {
            if (error.status !== 408 || signal.aborted) return;
            this.nodes.leave(url);
            // The next attempt at the same node would take seconds to fail.
            if (this.nodes.urls.length > 1) return;
            status.answered(this, false);
            this.follower?.onHang(new Unavailable(`${url}: timed out`, [408]));
          });
          if (performance.now() - start > LONGEST_PAUSE_MS) failures = 0;
        }
      } catch (error) {
        if (signal.aborted) return;
        const unavailable = error as Unavailable;
        this.problem = unavailable.message;
        status.failed(this, unavailable, this.held !== undefined);
        if (unavailable.busy && this.held) this.follower?.onHang(unavailable);
        if (unavailable.rejected) onStart(unavailable);
        else if (this.held) onStart();
      }
      await sleep(pause(failures, LONGEST_PAUSE_MS));
    }
  }

  /** Reads one status, and the rules if they differ. */
  private async load(signal: AbortSignal): Promise<Reply<boolean>> {
    const askedForDocument = this.needsDocument;
    const post = (): Promise<Reply<boolean>> => this.nodes.post({ ...this.call(signal, false), repeatable: true });
    return post().catch((error) => (this.needsDocument && !askedForDocument ? post() : Promise.reject(error)));
  }

  private call(signal: AbortSignal, follows: boolean): Call<boolean> {
    const wantsSets = CAN_USE_SETS && (this.isFollowing || performance.now() >= this.setsDue);
    // One call may go to several nodes, and each request names what is held by then.
    let known: Held | undefined;
    const named = (): Record<string, string> => {
      known = this.held;
      return headers(this.needsDocument ? undefined : known?.digest, wantsSets ? (known?.sets.digest ?? NO_SETS) : undefined);
    };

    const receive: Call<boolean>["read"] = async (response, url, extend) => {
      let latest: Received = { sets: new UserSets(), ...known };
      let status: NodeStatus | undefined;
      let heardAt = Date.now();
      for await (const message of messages(response, extend)) {
        if ("status" in message) {
          status = message.status;
          heardAt = Date.now();
        }
        if (!status) throw new Error("the sync stream began without a status");
        const server = { url, position: status.position, isCurrent: status.current };
        if (signal.aborted || !this.timeline.allows(server)) break;
        latest = this.withMessage(latest, message, status, wantsSets);

        // A status announces the rules and the sets that follow it.
        const { rules, sets, context = {}, digest, difference } = latest;
        if (!rules || !sets || digest !== status.rules || sets.digest !== (status.sets ?? sets.digest)) continue;
        this.timeline.advance(server);
        this.hold({ rules, sets, context, digest, version: status.answers, position: status.position, at: heardAt - status.ageMs }, difference);
        latest.difference = undefined;
        if (!follows || !status.current) return status.current;
        // The node may have caught up only after it wrote the headers of the last load.
        this.follower?.status.answered(this, true);
      }
      return false;
    };

    const read: Call<boolean>["read"] = (...reply) =>
      receive(...reply).catch((error) => {
        if (error instanceof Mismatch) this.needsDocument = true;
        throw error;
      });
    return { path: PATH, body: () => REQUEST, headers: named, timeoutMs: follows ? SILENCE_MS : this.timeoutMs, read, signal };
  }

  private withMessage(latest: Received, message: Message, status: NodeStatus, wantsSets: boolean): Received {
    if ("document" in message) return { sets: latest.sets, rules: new Rules(message.document), context: message.context, digest: status.rules };
    if ("difference" in message) {
      const { difference, context } = message;
      const isOnHeld = latest.rules === this.held?.rules && latest.digest === this.held?.digest;
      const fits = isOnHeld && isDifference(difference) && difference.base === latest.digest && difference.digest === status.rules;
      if (!fits) throw new Mismatch("a change is for other rules");
      return { ...latest, difference, context, digest: status.rules };
    }
    if ("sets" in message) return { ...latest, sets: this.updated(latest.sets ?? new UserSets(), message.sets) };
    // If this server sends no sets, those that are held would grow old.
    const dropsSets = wantsSets && !status.sets && latest.sets?.digest !== NO_SETS;
    return dropsSets ? { ...latest, sets: new UserSets() } : latest;
  }

  private updated(held: UserSets, update: SetsUpdate): UserSets {
    const sets = held.updated(update);
    if (update.base === NO_SETS && held.digest !== NO_SETS) this.setsDue = performance.now() + sets.size / HASHES_PER_MS;
    return sets;
  }

  /** A difference is applied here, together with its status and sets, so that no read sees half an update. */
  private hold(held: Held, difference?: Difference): void {
    const earlier = this.held;
    const { rules } = held;
    const isReplaced = earlier !== undefined && rules !== earlier.rules;
    const parts = difference ? rules.apply(difference) : isReplaced ? rules.partsChangedSince(earlier.rules) : [];
    this.held = held;
    this.needsDocument = false;
    this.file?.save(held, difference);
    if (!earlier || isReplaced || held.version !== earlier.version) this.changedAt = held.position;
    const changed = earlier ? rules.flagsAffectedBy(parts, held.sets.listsChangedSince(earlier.sets)) : [];
    if (changed.length > 0) this.onChange(changed);
  }
}
