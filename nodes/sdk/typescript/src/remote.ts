// Evaluates each flag on a node through OFREP, and from the last known values and the rules while none answers.
import type { ResolutionDetails } from "@openfeature/server-sdk";
import { RECOVERY_MS } from "./assignments.js";
import { type Fields, RECEIPT, text, userOf } from "./context.js";
import { nodesAnswer } from "./failures.js";
import { type Freshness, RESTORED_MS, Timeline } from "./freshness.js";
import { isForEveryone, type Known, type LastKnown } from "./last-known.js";
import { BRIEFLY, type Nodes, pause, type Reply, sleep, type Unavailable } from "./nodes.js";
import { type Answer, details, expired, failure, isUnchecked, PATH, STORE_STATUS, TYPE_HEADER } from "./ofrep.js";
import type { Reporter } from "./reporter.js";
import type { LocalAnswer } from "./rules.js";
import type { Status } from "./status.js";
import type { Sync } from "./sync.js";

type Exposure = { at: number; flag: string; variant?: string; fields: Fields; receipt: unknown };
/** `body` is the request, which also names the context. */
type Subject = { flag: string; fields: Fields; body: string };
type Question<T> = Subject & { fallback: T; type: string };

/** A node that dies loses the exposures in its queue. Those of its last seconds are reported again. */
const REPLAY_MS = 10_000;
const REPLAY_MAX = 5_000;
/**
 * While nodes hang, only the probe waits for them. If no probe ends for this long, one evaluation does, because a
 * serverless process may be frozen during each.
 */
const ATTEMPT_MS = 10_000;
/** The longest pause between two probes. */
const PROBE_MS = 1_000;
/** A provider in process reuses a node's answer for this long, unless the rules change. */
const REUSE_MS = 60_000;
/** No flag has such a key. As a path it would reach another endpoint or none, which would look like an outage. */
const UNROUTABLE_KEYS = ["", ".", ".."];
const MAX_KEY_LENGTH = 1_024;

function read(response: Response): Promise<Answer> {
  const isAnswer = ({ key, reason, errorDetails }: Record<string, unknown>): boolean =>
    response.ok ? typeof key === "string" && typeof reason === "string" : typeof errorDetails === "string";
  return nodesAnswer(response, isAnswer);
}

/** A node that refuses the context gives only `errorDetails`. */
type BulkAnswer = { flags?: Answer[]; errorDetails?: string };

function readAll(response: Response): Promise<BulkAnswer> {
  return nodesAnswer(response, ({ flags, errorDetails }) => (response.ok ? Array.isArray(flags) : typeof errorDetails === "string"));
}

function bodyOf(fields: Fields): string {
  return JSON.stringify({ context: fields });
}

export class Remote {
  private readonly exposures: Exposure[] = [];
  private readonly timeline = new Timeline();
  /** The requests of a provider in process that are under way. */
  private readonly asking = new Map<string, Promise<unknown>>();
  private outage?: Unavailable;
  /** Nodes answer, but none is current. Only the probe then looks for one. */
  private isBehind = false;
  /** The time of the last word from a current node. */
  private heardAt = 0;
  private nextAttempt = 0;
  private recoveredAt = 0;
  private starting?: AbortController;
  private probing?: AbortController;

  constructor(
    private readonly nodes: Nodes,
    private readonly status: Status,
    private readonly reporter: Reporter,
    private readonly lastKnown: LastKnown,
    private readonly sync: Sync,
    private readonly timeoutMs: number,
  ) {}

  get isHealthy(): boolean {
    return !this.outage && !this.isBehind;
  }

  /** Rejects if a node refuses the token or the environment. */
  async start(): Promise<void> {
    const { signal } = (this.starting = new AbortController());
    try {
      const reply = await this.nodes.check(this.timeoutMs * Math.min(this.nodes.urls.length * BRIEFLY, 1), signal);
      if (!signal.aborted) this.answered(reply);
    } catch (caught) {
      const error = caught as Unavailable;
      if (signal.aborted) return;
      this.failed(error);
      if (error.rejected) throw error;
      // The nodes had only part of the timeout, so evaluations still try them.
      this.outage = undefined;
    }
  }

  stop(): void {
    this.starting?.abort();
    this.recover();
    this.status.forget(this);
  }

  /** Spares the next read the wait that the stream of rules has had. */
  streamHung(error: Unavailable): void {
    if (this.outage) return;
    this.outage = error;
    this.postponeAttempt();
    this.probe();
  }

  /** The flags that are marked for clients. Undefined while no node answers. */
  async clientFlags(fields: Fields): Promise<Answer[] | undefined> {
    return (await this.askForAll(fields, { "flagd-selector": this.nodes.selector("audience=clients") }))?.value.flags;
  }

  /** Every flag, from a node or else from memory. It reports no read, and throws if the flags are unknown. */
  async allFlags(fields: Fields): Promise<{ answer: Answer; isStale: boolean }[]> {
    const reply = await this.askForAll(fields, {});
    const { assignments, held } = this.sync;
    const body = bodyOf(fields);
    if (reply && (reply.isCurrent || reply.position >= (held?.position ?? 0))) {
      if (!reply.value.flags) throw new Error(`cannot evaluate the flags (${reply.value.errorDetails})`);
      return reply.value.flags.map((answer) => {
        const checked = this.checkedEarlier({ flag: answer.key, fields, body }, answer);
        return { answer: checked ?? answer, isStale: checked !== undefined };
      });
    }

    if (!held) throw new Error(`no node answers, and the provider has no rules (${this.outage?.message})`);
    return assignments.withoutNotes(() => held.rules.keys.map((flag) => ({ answer: this.recalled({ flag, fields, body }), isStale: true })));
  }

  /** A node's answer for every context, such as a trip, that has not arrived in the rules yet. */
  aheadOfRules(flag: string): Answer | undefined {
    const { held } = this.sync;
    if (!held || this.lastKnown.sharedPosition < held.position) return undefined;
    const known = this.lastKnown.forEveryone(flag);
    const isAhead = known && known.position >= held.position && held.at < known.at + RESTORED_MS;
    return isAhead && !this.sync.isExpired(flag) ? known.answer : undefined;
  }

  async resolve<T>(flag: string, fallback: T, type: string, fields: Fields): Promise<ResolutionDetails<T>> {
    const key = text(flag);
    if (UNROUTABLE_KEYS.includes(key) || key.length > MAX_KEY_LENGTH) {
      return failure(fallback, "FLAG_NOT_FOUND", `flag '${key.slice(0, 100)}' does not exist`);
    }
    const question = { flag, fallback, type, fields, body: bodyOf(fields) };
    if (!this.sync.isFollowing) return this.ask(question);
    const name = JSON.stringify(flag) + question.body;
    if (this.asking.has(name)) await this.asking.get(name);
    const known = this.known(question);
    const isReusable = known?.digest && known.digest === this.sync.held?.version && Date.now() - known.at < REUSE_MS;
    // If the rules have an answer, the user has signed in since the known one.
    if (isReusable && !this.sync.isExpired(flag) && !this.sync.fromRules(flag, fields, false)) return this.serve(question, known.answer, false);
    const asked = this.ask(question).finally(() => this.asking.delete(name));
    this.asking.set(name, asked);
    return asked;
  }

  /** Undefined while no node answers. */
  private async askForAll(fields: Fields, selector: Record<string, string>): Promise<Reply<BulkAnswer> | undefined> {
    if (this.outage?.busy) return undefined;
    const headers = { ...selector, [TYPE_HEADER]: "any" };
    const call = { path: PATH, body: () => bodyOf(fields), read: readAll, timeoutMs: this.timeoutMs, headers, repeatable: true };
    const reply = await this.nodes.post({ ...call, acceptsStale: this.isBehind }).catch((error: Unavailable) => void this.failed(error));
    if (reply) this.evaluated(reply);
    // For an unknown environment, a node answers with no flags.
    return this.outage ? undefined : reply;
  }

  private async ask<T>(question: Question<T>): Promise<ResolutionDetails<T>> {
    const [{ flag, fallback, type, fields, body }, at] = [question, Date.now()];
    if (this.outage?.busy && performance.now() < this.nextAttempt) return this.recall(question);
    // Until an outage is over, a node may not have learned the variants that were served here.
    const { assignments, held } = this.sync;
    const isKnownHere = !this.isHealthy && held && assignments.visit(flag, fields, held.rules);
    if (isKnownHere && this.sync.fromRules(flag, fields, true)) return this.recall(question);
    this.postponeAttempt();
    let reply: Reply<Answer>;
    try {
      const [path, headers] = [`${PATH}/${encodeURIComponent(text(flag))}`, { [TYPE_HEADER]: type }];
      const call = { path, headers, body: () => body, read, timeoutMs: this.timeoutMs, repeatable: true };
      reply = await this.nodes.post({ ...call, onFailure: () => this.replay(), acceptsStale: this.isBehind });
    } catch (error) {
      this.failed(error as Unavailable);
      return this.recall(question);
    }
    this.evaluated(reply);
    const [{ value: answer, position }, isInOrder] = [reply, this.timeline.advance(reply)];
    const newer = isInOrder && reply.isCurrent ? undefined : this.remembered(question, position);
    if (newer) return this.serve(question, newer, true);
    const isGuess = isUnchecked(answer) && !isForEveryone(answer);
    const kept = isGuess ? this.checkedEarlier(question, answer) : this.keepAssignment(question, answer);
    if (kept) return this.serve(question, kept, true);
    // A mismatch is about this call, not about the flag.
    if (isInOrder && !isGuess && answer.errorCode !== "TYPE_MISMATCH") {
      const isSound = reply.isCurrent && !answer.errorCode && !answer.metadata?.[STORE_STATUS];
      const isReusable = this.sync.isFollowing && isSound && position >= this.sync.changedAt;
      this.lastKnown.put(flag, body, userOf(fields) !== undefined, { answer, position, at, digest: isReusable ? this.sync.held?.version : undefined });
    }
    const resolved = details(answer, fallback);
    const receipt = resolved.flagMetadata?.[RECEIPT];
    if (receipt) this.exposures.push({ at, flag, variant: answer.variant, fields, receipt });
    if (this.exposures.length > REPLAY_MAX) this.exposures.shift();
    return resolved;
  }

  /** In place of an answer that could not check a rule: the last one that could, unless the rules have changed since. */
  private checkedEarlier(subject: Subject, answer: Answer): Answer | undefined {
    if (!isUnchecked(answer) || isForEveryone(answer) || !this.sync.held) return undefined;
    const known = this.known(subject);
    return known && known.position >= this.sync.changedAt ? known.answer : undefined;
  }

  /** Notes a server's assignment, or replaces one that moves a visitor whom it may not have heard of. */
  private keepAssignment({ flag, fields }: Question<unknown>, answer: Answer): LocalAnswer | undefined {
    const { assignments, held } = this.sync;
    const { variant } = answer;
    const otherVariant = (): LocalAnswer | undefined => {
      const kept = this.sync.answerInOutage(flag, fields);
      return kept?.isAssignment && kept.variant !== variant ? kept : undefined;
    };

    if (answer.metadata?.[RECEIPT] && variant !== undefined) {
      const visit = held && !(RECEIPT in fields) ? assignments.visit(flag, fields, held.rules) : undefined;
      const movesVisitor = visit && visit.variant !== variant && performance.now() < Math.max(this.recoveredAt, visit.inTransitUntil);
      const kept = movesVisitor ? otherVariant() : undefined;
      if (!kept) assignments.noteFromNode(flag, fields, variant, held?.rules);
      return kept;
    }

    // A relay without a node answers as the rules do, and gives no receipt.
    const guess = answer.reason === "STALE" ? this.sync.fromRules(flag, fields, true) : undefined;
    if (!guess?.isAssignment || guess.variant !== variant) return undefined;
    this.beginRecovery();
    return otherVariant();
  }

  private beginRecovery(): void {
    this.recoveredAt = performance.now() + RECOVERY_MS;
  }

  private postponeAttempt(): void {
    this.nextAttempt = performance.now() + this.timeoutMs + ATTEMPT_MS;
  }

  private known({ flag, body, fields }: Subject): Known | undefined {
    return this.lastKnown.get(flag, body, userOf(fields) !== undefined);
  }

  /** The newer of the last known answer and that of the rules, as far as they are from beyond this position. */
  private remembered(question: Subject, beyond = -1): LocalAnswer | undefined {
    const [known, { held }] = [this.known(question), this.sync];
    const hasRules = held !== undefined && held.position > beyond;
    const ruled = hasRules && held.position > (known?.position ?? -1) ? this.sync.answerInOutage(question.flag, question.fields, false) : undefined;
    if (ruled || !known || known.position <= beyond) return ruled;
    const ageMs = Date.now() - Math.max(this.heardAt, held?.at ?? 0);
    return ageMs > (known.answer.featureops?.staleAfterMs ?? Infinity) ? expired(known.answer) : known.answer;
  }

  /** The best answer without a node, or an error. */
  private recalled(subject: Subject): LocalAnswer {
    const answer = this.remembered(subject) ?? this.sync.answerInOutage(subject.flag, subject.fields);
    const errorDetails = `no node answers, and this context has no last known value (${this.outage?.message})`;
    return answer ?? { key: subject.flag, errorDetails };
  }

  private async recall<T>(question: Question<T>): Promise<ResolutionDetails<T>> {
    const answer = this.recalled(question);
    const isUnknown = answer.errorDetails !== undefined && answer.errorCode === undefined;
    return isUnknown ? details(answer, question.fallback) : this.serve(question, answer, true);
  }

  /** Reports the read, because no node saw it. */
  private async serve<T>({ flag, fallback, fields }: Question<T>, answer: LocalAnswer, isStale: boolean): Promise<ResolutionDetails<T>> {
    const resolved = details(answer, fallback, isStale);
    const [{ errorCode, variant }, receipt] = [resolved, resolved.flagMetadata?.[RECEIPT]];
    const needsContext = answer.needsContext ?? this.sync.held?.rules.isRemembering(flag);
    await this.reporter.evaluatedPatiently(flag, variant, fields, { receipt, errorCode, needsContext, noExposure: !receipt && !answer.needsContext });
    return resolved;
  }

  private replay(): void {
    this.beginRecovery();
    const exposures = this.exposures.splice(0);
    for (const { at, flag, variant, fields, receipt } of exposures) {
      if (at >= exposures[exposures.length - 1].at - REPLAY_MS) this.reporter.evaluated(flag, variant, fields, { receipt, at });
    }
  }

  /** A node also evaluates for an unknown environment, and finds no flag. Only the probe tells when it exists. */
  private evaluated(server: Freshness): void {
    if (!this.outage?.faults.includes("UNKNOWN_ENVIRONMENT")) this.answered(server);
  }

  private answered({ isCurrent }: Freshness): void {
    if (isCurrent) {
      this.recover();
      this.heardAt = Date.now();
    } else {
      [this.outage, this.isBehind] = [undefined, true];
      this.probe();
    }
    this.status.answered(this, isCurrent);
  }

  private failed(error: Unavailable): void {
    this.outage = error;
    this.probe();
    this.status.failed(this, error, this.sync.held !== undefined || !this.lastKnown.isEmpty, true);
  }

  private recover(): void {
    this.probing?.abort();
    this.outage = this.probing = undefined;
    this.isBehind = false;
  }

  /** Looks for a current node in the background, until there is one. */
  private probe(): void {
    this.beginRecovery();
    if (this.probing) return;
    const { signal } = (this.probing = new AbortController());
    void (async () => {
      for (let failures = 0; !signal.aborted; failures++) {
        await sleep(pause(failures, PROBE_MS));
        const frozenAfter = performance.now() + this.timeoutMs + 1_000;
        await this.nodes.check(this.timeoutMs, signal).then(
          (reply) => signal.aborted || this.answered(reply),
          (error) => signal.aborted || this.failed(error),
        );
        if (performance.now() < frozenAfter) this.postponeAttempt();
      }
    })();
  }
}
