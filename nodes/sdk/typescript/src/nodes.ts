// Sends a request to the first node that answers and is current.
import { describeError, describeResponse, type Fault, fault, foreign, isNodesError, nodesAnswer } from "./failures.js";
import { type Freshness, freshnessOf } from "./freshness.js";
import type { Options } from "./options.js";

/** No node gave an answer. */
export class Unavailable extends Error {
  /** A node refused the token or does not know the environment. */
  readonly rejected: boolean;
  /** A server timed out or asked for a pause. */
  readonly busy: boolean;

  constructor(
    message: string,
    readonly faults: Fault[] = [],
    wasSlow = false,
  ) {
    super(message);
    this.rejected = faults.includes(401) || faults.includes(403) || faults.includes("UNKNOWN_ENVIRONMENT");
    this.busy = wasSlow || faults.includes(408) || faults.includes(429);
  }
}

export type Reply<T> = Freshness & { value: T };

export interface Call<T> {
  path: string;
  body: () => BodyInit;
  /** Gets a success, or an error that a node wrote. Throws if a success is not a node's. `extend` starts the timeout again. */
  read: (response: Response, url: string, extend: () => void) => Promise<T>;
  timeoutMs: number;
  /** A function is called for each node, just before the request. */
  headers?: Record<string, string> | (() => Record<string, string>);
  signal?: AbortSignal;
  /** Called when a node may have died, or is cut off. */
  onFailure?: () => void;
  /** Sent once more if a kept connection breaks: a node or a proxy may close an idle one just as it is used. */
  repeatable?: boolean;
  /** Do not look further for a current node. */
  acceptsStale?: boolean;
}

/** The part of the timeout that one node gets when the caller can do without its answer. */
export const BRIEFLY = 1 / 3;
/** A failure that took this long, as when a host is gone, costs a caller as much as a timeout. */
const SLOW_FAILURE_MS = 1_000;
/** Another node may answer, or this one later. */
const NOT_NOW = [401, 403, 408, 429];
const ABSOLUTE_URL = /^https?:\/\//;

/** Unlike `sleep`, keeps a Node.js process alive. */
export function delay(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

/** Does not keep a Node.js process alive. */
export function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms).unref?.());
}

/** Milliseconds to wait after so many failures in a row. */
export function pause(failures: number, longest = 2_000): number {
  return (Math.min(100 * 2 ** failures, longest) * (1 + Math.random())) / 2;
}

/** In a browser, a path is on the page's origin. */
function absoluteUrl(url: string): string {
  if (ABSOLUTE_URL.test(url)) return url;
  const isPath = url.startsWith("/") && !url.startsWith("//");
  if (!isPath) throw new Error(`url '${url}' must start with http:// or https://, or in a browser with one /`);
  const origin = globalThis.location?.origin ?? "";
  if (!ABSOLUTE_URL.test(origin)) throw new Error(`url '${url}' must start with http:// or https://, because a path works only on a web page`);
  return origin + url;
}

async function readCheck(response: Response): Promise<void> {
  type Check = { errorCode?: string; errorDetails: string };
  const isCheck = ({ environment, errorCode }: Record<string, unknown>): boolean => typeof environment === "string" || errorCode === "UNKNOWN_ENVIRONMENT";
  const { errorCode, errorDetails } = await nodesAnswer<Check>(response, isCheck);
  if (errorCode === "UNKNOWN_ENVIRONMENT") throw fault(errorCode, errorDetails);
}

/** Follows only a redirect that keeps the request, such as one to HTTPS. A browser does not say which kind it got. */
async function send(url: string, init: RequestInit): Promise<Response> {
  const response = await fetch(url, { ...init, redirect: "manual" });
  if (response.status !== 307 && response.status !== 308 && response.type !== "opaqueredirect") return response;
  await response.body?.cancel();
  return fetch(url, init).catch((error: Error) => {
    throw new Error(`a gateway or proxy redirects the request (${describeError(error)})`);
  });
}

/** Throws for an outage. What is left is a success, or a node's verdict on this request. */
async function checkStatus(response: Response): Promise<void> {
  const { ok, status } = response;
  if (ok || status === 304) return;
  const body = await response.clone().text();
  if (!isNodesError(response, body)) throw foreign(response, body);
  if (status >= 500 || NOT_NOW.includes(status)) throw fault(status, describeResponse(status, body));
}

/** Stays with a node until it fails or is stale. */
export class Nodes {
  readonly urls: string[];
  private readonly headers: Record<string, string> = { "content-type": "application/json" };
  private current: string;
  /** The nodes whose last request was answered, so that a connection may be open. */
  private readonly connected = new Set<string>();

  constructor({ url, token, environment }: Options, userAgent: string) {
    const listed = Array.isArray(url) ? url : String(url).split(",");
    this.urls = listed.map((one) => absoluteUrl(String(one).trim()).replace(/\/+$/, ""));
    if (this.urls.length === 0 || !this.urls.every((one) => ABSOLUTE_URL.test(one))) {
      throw new Error(`url '${url}' must start with http:// or https://`);
    }
    this.current = this.urls[0];
    this.headers["x-user-agent"] = userAgent;
    if (token) this.headers.authorization = `Bearer ${token.trim()}`;
    if (environment) this.headers["flagd-selector"] = `source=${environment}`;
  }

  /** The selector that requests carry, narrowed by one more term. */
  selector(term: string): string {
    return [this.headers["flagd-selector"], term].filter(Boolean).join(",");
  }

  /** The next request tries this node last. */
  leave(url: string): void {
    if (url === this.current) this.current = this.urls[(this.urls.indexOf(url) + 1) % this.urls.length];
  }

  /** Has a node check the token and the environment. It records no usage and no exposure. */
  check(timeoutMs: number, signal?: AbortSignal): Promise<Reply<void>> {
    return this.post({ path: "/ofrep/v1/check", body: () => "{}", read: readCheck, timeoutMs, signal, repeatable: true });
  }

  /**
   * Tries each node once, until one is current. If none is, the reply is that with the highest position.
   * The nodes share the timeout, so that one that hangs leaves time for the others.
   */
  async post<T>(call: Call<T>): Promise<Reply<T>> {
    const [deadline, first] = [performance.now() + call.timeoutMs, this.urls.indexOf(this.current)];
    const urls = [...this.urls.slice(first), ...this.urls.slice(0, first)];
    const [problems, faults]: [string[], Fault[]] = [[], []];
    let { repeatable } = call;
    let best: Reply<T> | undefined;
    for (const [tried, url] of urls.entries()) {
      if (call.signal?.aborted) break;
      try {
        const share = (deadline - performance.now()) / (urls.length - tried);
        const reply = await this.postTo({ ...call, timeoutMs: best ? Math.min(share, call.timeoutMs * BRIEFLY) : share }, url);
        this.connected.add(url);
        if (!best || reply.isCurrent || reply.position > best.position) best = reply;
        if (reply.isCurrent || call.acceptsStale) break;
        call.onFailure?.();
      } catch (error) {
        const { status = 0 } = error as { status?: Fault };
        problems.push(`${url}: ${describeError(error as Error)}`);
        faults.push(status);
        // fetch reports every network failure as a TypeError.
        if (status === 0 && this.connected.delete(url) && repeatable && error instanceof TypeError) {
          urls.splice(tried + 1, 0, url);
          repeatable = false;
        }
        if (status !== 401 && status !== 403 && status !== 429) call.onFailure?.();
      }
    }
    if (!best) throw new Unavailable(problems.join("; "), faults, performance.now() - (deadline - call.timeoutMs) >= SLOW_FAILURE_MS);
    this.current = best.url;
    return best;
  }

  async postTo<T>({ path, body, read, timeoutMs, headers, signal }: Call<T>, url: string): Promise<Reply<T>> {
    const request = new AbortController();
    const abort = (): void => request.abort();
    let timer = setTimeout(abort, timeoutMs);
    const extend = (): void => {
      clearTimeout(timer);
      timer = setTimeout(abort, timeoutMs);
    };
    signal?.addEventListener("abort", abort);
    try {
      const allHeaders = { ...this.headers, ...(typeof headers === "function" ? headers() : headers) };
      const response = await send(url + path, { method: "POST", headers: allHeaders, body: body(), signal: request.signal });
      await checkStatus(response);
      return { ...freshnessOf(response, url), value: await read(response, url, extend) };
    } catch (error) {
      throw request.signal.aborted ? fault(408, "timed out") : error;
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
