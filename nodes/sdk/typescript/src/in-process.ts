// Keeps the rules for in-process evaluation current, by following a node's sync stream.
// The stream is read over HTTP, because flagd's gRPC client sends no token and knows one address.
import type { Fields } from "./context.js";
import { type Call, type Nodes, pause, sleep, type Unavailable } from "./nodes.js";
import type { Answer } from "./ofrep.js";
import { Rules } from "./rules.js";
import type { Status } from "./status.js";

type Message = { flagConfiguration?: string; syncContext?: Fields };

const PATH = "/flagd.sync.v1.FlagSyncService/SyncFlags";
/** The stream has no heartbeat. The node ends it after this time, and one that does not has stopped responding. */
const STREAM_MS = 30_000;
const HEADERS = { "content-type": "application/connect+json", "connect-timeout-ms": String(STREAM_MS) };
/** A Connect message starts with a byte of flags and four of length. */
const PREFIX_BYTES = 5;
const MESSAGE = '{"providerId":"featureops-sdk"}';
const REQUEST = String.fromCharCode(0, 0, 0, 0, MESSAGE.length) + MESSAGE;
const MAX_MESSAGE_BYTES = 256 << 20;

/** The stream's messages. The last one has only the error that ended it. */
async function* messages(response: Response): AsyncGenerator<Message> {
  if (!response.ok) throw new Error(`HTTP ${response.status}`);
  let [chunks, size, end]: [Uint8Array[], number, number] = [[], 0, PREFIX_BYTES];
  for await (const chunk of response.body as unknown as AsyncIterable<Uint8Array>) {
    chunks.push(chunk);
    size += chunk.length;
    while (size >= end) {
      const buffer = Buffer.concat(chunks);
      end = PREFIX_BYTES + buffer.readUInt32BE(1);
      if (end > MAX_MESSAGE_BYTES) throw new Error("not a sync message");
      if (end > size) break;
      yield JSON.parse(buffer.toString("utf8", PREFIX_BYTES, end));
      [chunks, size, end] = [[buffer.subarray(end)], size - end, PREFIX_BYTES];
    }
  }
}

export class InProcess {
  private rules?: Rules;
  private context: Fields = {};
  private problem = "no answer yet";
  private loaded = Promise.resolve();
  private running?: AbortController;

  constructor(
    private readonly nodes: Nodes,
    private readonly status: Status,
    private readonly onChange: (flags: string[]) => void,
    private readonly timeoutMs: number,
  ) {}

  start(): void {
    if (this.running) return;
    const { signal } = (this.running = new AbortController());
    this.loaded = new Promise((resolve) => void this.run(signal, resolve));
  }

  /** Rejects if the rules do not arrive in time. Loading goes on. */
  async wait(): Promise<void> {
    let timer: ReturnType<typeof setTimeout> | undefined;
    const late = new Promise<boolean>((resolve) => (timer = setTimeout(() => resolve(true), this.timeoutMs)));
    const isLate = await Promise.race([this.loaded, late]);
    clearTimeout(timer);
    if (!isLate) return;
    this.status.assume("Error");
    throw new Error(`cannot load the flags (${this.problem}); retrying`);
  }

  stop(): void {
    this.running?.abort();
    this.running = undefined;
  }

  /** Undefined if it takes a node. */
  answer(key: string, fields: Fields, approximate = false): Answer | undefined {
    if (!this.rules) return { key, errorCode: "PROVIDER_NOT_READY", errorDetails: `the flags are not loaded yet (${this.problem})` };
    return this.rules.answer(key, { ...fields, ...this.context }, approximate);
  }

  private async run(signal: AbortSignal, onLoad: () => void): Promise<void> {
    const call = { path: PATH, body: () => REQUEST, headers: HEADERS, signal };
    // The first message must come within the timeout, but later ones need not, so they take another request.
    const load: Call<void> = { ...call, timeoutMs: this.timeoutMs, read: (response) => this.read(response, 1) };
    const follow: Call<void> = { ...call, timeoutMs: STREAM_MS + this.timeoutMs, read: (response) => this.read(response) };
    for (let failures = 0; !signal.aborted; failures++) {
      try {
        await this.nodes.post(load);
        this.status.succeeded();
        onLoad();
        // However the stream ends, the next load tells whether the node has failed.
        if (!signal.aborted) await this.nodes.postTo(follow).catch(() => {});
        failures = 3;
      } catch (error) {
        if (signal.aborted) return;
        this.problem = (error as Unavailable).message;
        this.status.failed(error as Unavailable, this.rules !== undefined);
      }
      await sleep(pause(failures));
    }
  }

  private async read(response: Response, count = Infinity): Promise<void> {
    for await (const { flagConfiguration: rules, syncContext = {} } of messages(response)) {
      if (rules === undefined) break;
      const earlier = this.rules;
      [this.rules, this.context] = [rules === earlier?.text ? earlier : new Rules(rules), syncContext];
      const changed = earlier && earlier !== this.rules ? this.rules.changedSince(earlier) : [];
      if (changed.length > 0) this.onChange(changed);
      if (--count === 0) return;
    }
    throw new Error("the sync stream ended");
  }
}
