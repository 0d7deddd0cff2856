// Holds the rules. A provider in process follows a current node's stream; a remote one fetches them now and then, for outages.
import { Assignments } from "./assignments.js";
import type { Fields } from "./context.js";
import { SILENCE_MS, Timeline } from "./freshness.js";
import { type Call, type Nodes, pause, type Reply, sleep, Unavailable } from "./nodes.js";
import type { Answer } from "./ofrep.js";
import type { Held, RulesFile } from "./rules-file.js";
import { type LocalAnswer, Rules } from "./rules.js";
import type { Status } from "./status.js";
import { headers, messages, type NodeStatus, PATH, REQUEST } from "./sync-stream.js";

type Follower = { status: Status; onChange: (flags: string[]) => void; onHang: (error: Unavailable) => void };

/** Often enough that an outage soon after a trip does not undo it. */
const REFRESH_MS = 3_000;
/** A token that may not read the rules seldom gains that right. */
const REFUSED_MS = 600_000;
/** While no node is current, all are asked at least this often. */
const LONGEST_STALE_MS = 1_000;
/** A node of an earlier version sends rules without a status. */
const UNSTATED: NodeStatus = { position: 0, current: true, ageMs: 0 };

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

  constructor(
    private readonly nodes: Nodes,
    private readonly timeoutMs: number,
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

  follow(status: Status, onChange: Follower["onChange"], onHang: Follower["onHang"]): void {
    this.follower = { status, onChange, onHang };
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

  /** Undefined if it takes a node, or if there are no rules. */
  answer(key: string, fields: Fields, approximate = false): LocalAnswer | undefined {
    const { held } = this;
    const answer = held?.rules.answer(key, { ...fields, ...held.context }, Date.now() - held.at, approximate);
    if (!answer || !held?.rules.isAssignment(answer)) return answer;
    const served = approximate ? this.assignments.keep(answer, fields, held.rules) : answer;
    this.assignments.note(key, fields, served.variant, held.rules, true);
    return served;
  }

  /** The error for every flag until there are rules. */
  notReady(key: string): LocalAnswer | undefined {
    const error: Answer = { key, errorCode: "PROVIDER_NOT_READY", errorDetails: `the flags are not loaded yet (${this.problem})` };
    return this.held ? undefined : error;
  }

  isExpired(key: string): boolean {
    return this.held?.rules.isExpired(key, Date.now() - this.held.at) ?? false;
  }

  /** Finds a current node and follows it. However that ends, the next load tells whether the node has failed. */
  private async run(status: Status, signal: AbortSignal, onStart: (refusal?: Unavailable) => void): Promise<void> {
    for (let failures = 0; !signal.aborted; failures++) {
      let longest: number | undefined;
      try {
        const { url, isCurrent, value: canFollow } = await this.load(signal);
        if (signal.aborted) return;
        status.answered(this, isCurrent);
        onStart();
        longest = LONGEST_STALE_MS;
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
          if (performance.now() - start > LONGEST_STALE_MS) failures = 0;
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
      await sleep(pause(failures, longest));
    }
  }

  /** Reads one status, and the rules if they differ. */
  private load(signal: AbortSignal): Promise<Reply<boolean>> {
    return this.nodes.post({ ...this.call(signal, false), repeatable: true });
  }

  private call(signal: AbortSignal, follows: boolean): Call<boolean> {
    const known = this.held;
    const read: Call<boolean>["read"] = async (response, url, extend) => {
      // One call may go to several nodes. Each takes the rules that the request named, or that it sent last, for known.
      let [latest, status, heardAt] = [known, UNSTATED, Date.now()];
      for await (const message of messages(response, extend)) {
        if ("status" in message) [status, heardAt] = [message.status, Date.now()];
        const server = { url, position: status.position, isCurrent: status.current };
        if (!this.timeline.allows(server)) break;
        const source = "status" in message ? latest?.digest === status.rules && latest : { ...message, rules: new Rules(message.document) };
        if (!source) continue;
        this.timeline.advance(server);
        latest = { rules: source.rules, context: source.context, digest: status.rules, position: status.position, at: heardAt - status.ageMs };
        this.hold(latest);
        if (!follows || !status.current) return status.current;
        // The node may have caught up only after it wrote the headers of the last load.
        this.follower?.status.answered(this, true);
      }
      return false;
    };
    return { path: PATH, body: () => REQUEST, headers: headers(known?.digest), timeoutMs: follows ? SILENCE_MS : this.timeoutMs, read, signal };
  }

  private hold(held: Held): void {
    const earlier = this.held?.rules;
    this.held = held;
    this.file?.save(held);
    if (held.rules === earlier) return;
    this.changedAt = held.position;
    const changed = earlier && this.follower ? held.rules.changedSince(earlier) : [];
    if (changed.length > 0) this.follower?.onChange(changed);
  }
}
