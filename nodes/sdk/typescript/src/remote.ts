// Evaluates each flag on a node through OFREP, and from the last known values while none answers.
import type { ResolutionDetails } from "@openfeature/server-sdk";
import { type Fields, RECEIPT, text } from "./context.js";
import type { LastKnown } from "./last-known.js";
import { type Nodes, pause, sleep, type Unavailable } from "./nodes.js";
import { type Answer, details, failure, PATH } from "./ofrep.js";
import type { Reporter } from "./reporter.js";
import type { Status } from "./status.js";

type Exposure = { at: number; flag: string; variant?: string; fields: Fields; receipt: unknown };

/** A node that dies loses the exposures in its queue. Those of its last seconds are reported again. */
const REPLAY_MS = 10_000;
const REPLAY_MAX = 5_000;
/**
 * While nodes hang, the probe waits for them, and so does one evaluation this often: a serverless process may be frozen
 * before any probe ends.
 */
const ATTEMPT_MS = 10_000;
/** No flag has such a key. As a path it would reach another endpoint or none, which would look like an outage. */
const UNROUTABLE_KEYS = ["", ".", ".."];
const MAX_KEY_LENGTH = 1_024;

async function read(response: Response): Promise<Answer> {
  const answer = await response.json();
  if (!((response.ok ? "reason" : "errorDetails") in answer)) throw new Error("not an OFREP answer");
  return answer;
}

export class Remote {
  private readonly exposures: Exposure[] = [];
  private outage?: Unavailable;
  private nextAttempt = 0;
  private probing?: AbortController;

  constructor(
    private readonly nodes: Nodes,
    private readonly status: Status,
    private readonly reporter: Reporter,
    private readonly lastKnown: LastKnown,
    private readonly timeoutMs: number,
  ) {}

  stop(): void {
    this.probing?.abort();
    this.outage = this.probing = undefined;
  }

  /** The flags that are marked for clients. Undefined while no node answers. */
  async clientFlags(fields: Fields): Promise<Answer[] | undefined> {
    if (this.outage?.busy) return undefined;
    const readAll = async (response: Response): Promise<Answer[] | undefined> => (await response.json()).flags;
    const body = (): string => JSON.stringify({ context: fields });
    const headers = { "flagd-selector": this.nodes.selector("audience=clients") };
    return this.nodes
      .post({ path: PATH, body, read: readAll, timeoutMs: this.timeoutMs, headers, repeatable: true })
      .catch((error: Unavailable) => void this.failed(error));
  }

  /** `approximate` answers while no node does, for a context without a last known value. */
  async resolve<T>(flag: string, fallback: T, fields: Fields, approximate?: () => Answer | undefined): Promise<ResolutionDetails<T>> {
    const key = text(flag);
    if (UNROUTABLE_KEYS.includes(key) || key.length > MAX_KEY_LENGTH) {
      return failure(fallback, "FLAG_NOT_FOUND", `flag '${key.slice(0, 100)}' does not exist`);
    }
    const [at, body] = [Date.now(), JSON.stringify({ context: fields })];
    if (this.outage?.busy && performance.now() < this.nextAttempt) return this.recall(flag, fallback, fields, body, approximate);
    this.nextAttempt = performance.now() + this.timeoutMs + ATTEMPT_MS;
    let answer: Answer;
    try {
      const path = `${PATH}/${encodeURIComponent(key)}`;
      const onFailure = (): void => this.replay();
      answer = await this.nodes.post({ path, body: () => body, read, timeoutMs: this.timeoutMs, onFailure, repeatable: true });
    } catch (error) {
      this.failed(error as Unavailable);
      return this.recall(flag, fallback, fields, body, approximate);
    }
    this.succeeded();
    this.lastKnown.put(flag, body, answer);
    const resolved = details(answer, fallback);
    const receipt = resolved.flagMetadata?.[RECEIPT];
    if (receipt) this.exposures.push({ at, flag, variant: answer.variant, fields, receipt });
    if (this.exposures.length > REPLAY_MAX) this.exposures.shift();
    return resolved;
  }

  private recall<T>(flag: string, fallback: T, fields: Fields, body: string, approximate?: () => Answer | undefined): ResolutionDetails<T> {
    const known = this.lastKnown.get(flag, body);
    const answer = known ?? approximate?.();
    if (!answer) {
      return failure(fallback, "GENERAL", `no node answers, and this context has no last known value (${this.outage?.message})`);
    }
    const resolved = details(answer, fallback, true);
    this.reporter.evaluated(flag, resolved.variant, fields, known && { receipt: resolved.flagMetadata?.[RECEIPT] });
    return resolved;
  }

  private replay(): void {
    const exposures = this.exposures.splice(0);
    for (const { at, flag, variant, fields, receipt } of exposures) {
      if (at >= exposures[exposures.length - 1].at - REPLAY_MS) this.reporter.evaluated(flag, variant, fields, { receipt, at });
    }
  }

  private succeeded(): void {
    this.stop();
    this.status.succeeded();
  }

  private failed(error: Unavailable): void {
    this.outage = error;
    this.status.failed(error);
    if (!this.probing) void this.probe((this.probing = new AbortController()).signal);
  }

  /** A node checks the token and then rejects this body, so the probe records no usage and no exposure. */
  private async probe(signal: AbortSignal): Promise<void> {
    for (let failures = 0; !signal.aborted; failures++) {
      await sleep(pause(failures));
      try {
        await this.nodes.post({ path: `${PATH}/probe`, body: () => "[]", read, timeoutMs: this.timeoutMs, signal });
        this.succeeded();
      } catch (error) {
        if (!signal.aborted) this.failed(error as Unavailable);
      }
    }
  }
}
