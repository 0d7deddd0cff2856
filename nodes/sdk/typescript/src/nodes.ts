// Sends a request to the first node that answers.
import type { Options } from "./options.js";

/** No node gave an answer. */
export class Unavailable extends Error {
  /** A node refused the token. */
  readonly rejected: boolean;
  /** A node timed out or asked for a pause. */
  readonly busy: boolean;

  constructor(message: string, statuses: number[] = []) {
    super(message);
    this.rejected = statuses.includes(401) || statuses.includes(403);
    this.busy = statuses.includes(408) || statuses.includes(429);
  }
}

export interface Call<T> {
  path: string;
  body: () => BodyInit;
  /** Throws if the answer is not a node's. */
  read: (response: Response) => Promise<T>;
  timeoutMs: number;
  headers?: Record<string, string>;
  signal?: AbortSignal;
  /** Called when a node may have died. */
  onFailure?: () => void;
  /** Sent once more if a kept connection breaks: a node or a proxy may close an idle one just as it is used. */
  repeatable?: boolean;
}

/** Does not keep a Node.js process alive. */
export function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms).unref?.());
}

/** Milliseconds to wait after so many failures in a row. */
export function pause(failures: number, longest = 2_000): number {
  return (Math.min(100 * 2 ** failures, longest) * (1 + Math.random())) / 2;
}

/** Stays with a node until it fails. */
export class Nodes {
  readonly urls: string[];
  private readonly headers: Record<string, string> = { "content-type": "application/json" };
  private current: string;
  /** The nodes whose last request was answered, so that a connection may be open. */
  private readonly connected = new Set<string>();

  constructor({ url, token, environment }: Options) {
    const listed = Array.isArray(url) ? url : String(url).split(",");
    this.urls = listed.map((one) => String(one).trim().replace(/\/+$/, ""));
    if (this.urls.length === 0 || !this.urls.every((one) => /^https?:\/\//.test(one))) {
      throw new Error(`url '${url}' must start with http:// or https://`);
    }
    this.current = this.urls[0];
    if (token) this.headers.authorization = `Bearer ${token.trim()}`;
    if (environment) this.headers["flagd-selector"] = `source=${environment}`;
  }

  /** The selector that requests carry, narrowed by one more term. */
  selector(term: string): string {
    return [this.headers["flagd-selector"], term].filter(Boolean).join(",");
  }

  /** Tries each node once. The nodes share the timeout, so that one that hangs leaves time for the others. */
  async post<T>(call: Call<T>): Promise<T> {
    const [deadline, first] = [performance.now() + call.timeoutMs, this.urls.indexOf(this.current)];
    const urls = [...this.urls.slice(first), ...this.urls.slice(0, first)];
    const [problems, statuses]: [string[], number[]] = [[], []];
    let { repeatable } = call;
    for (const [tried, url] of urls.entries()) {
      if (call.signal?.aborted) break;
      try {
        const answer = await this.postTo({ ...call, timeoutMs: (deadline - performance.now()) / (urls.length - tried) }, url);
        this.current = url;
        this.connected.add(url);
        return answer;
      } catch (error) {
        const { message, status = 0 } = error as Error & { status?: number };
        problems.push(`${url}: ${message}`);
        statuses.push(status);
        // fetch reports every network failure as a TypeError.
        if (status === 0 && this.connected.delete(url) && repeatable && error instanceof TypeError) {
          urls.splice(tried + 1, 0, url);
          repeatable = false;
        }
        if (![401, 403, 429].includes(status)) call.onFailure?.();
      }
    }
    throw new Unavailable(problems.join("; "), statuses);
  }

  async postTo<T>({ path, body, read, timeoutMs, headers, signal }: Call<T>, url = this.current): Promise<T> {
    const request = new AbortController();
    const abort = (): void => request.abort();
    const timer = setTimeout(abort, timeoutMs);
    signal?.addEventListener("abort", abort);
    try {
      const init = { method: "POST", headers: { ...this.headers, ...headers }, body: body(), signal: request.signal };
      const response = await fetch(url + path, init);
      const { status } = response;
      if (status < 500 && ![401, 403, 408, 429].includes(status)) return await read(response);
      throw Object.assign(new Error(`HTTP ${status} ${(await response.text()).slice(0, 300).trim()}`), { status });
    } catch (error) {
      throw request.signal.aborted ? Object.assign(new Error("timed out"), { status: 408 }) : error;
    } finally {
      clearTimeout(timer);
      signal?.removeEventListener("abort", abort);
    }
  }

  /** Starts a request that outlives the page. */
  beacon(path: string, body: string): void {
    fetch(this.current + path, { method: "POST", headers: this.headers, body, keepalive: true }).catch(() => {});
  }
}
