// Listens to a node's event stream, which announces changes and has a heartbeat.
//
// Over HTTP/1.1, all pages of a browser share six connections to a node, so they share one stream too. A page passes
// on what its stream says, and closes it once it hears a newer one. The others open theirs when that ends or falls silent.
import { type Freshness, SILENCE_MS } from "./freshness.js";
import { pause } from "./nodes.js";
import { digest } from "./storage.js";

interface Listener {
  changed(): void;
  heard(server: Freshness, isFirst: boolean): void;
  /** The stream is closed. `follow` opens it again. */
  lost(url: string, isSilent: boolean): void;
}

/** What pages tell each other. A stream's id is the time at which it was opened, with a random fraction. */
type News = { stream: number } & ({ type: "changed" } | { type: "closed" } | { type: "heartbeat"; server: Freshness });

/** A stream that is refused, or that a proxy buffers, is tried again after up to this long. The page polls meanwhile. */
const LONGEST_RETRY_MS = 120_000;
/** Another page's stream has missed a heartbeat by then, as when that page has crashed. */
const TAKEOVER_MS = 3_000;

export class Push {
  private target?: { url: string; address: string };
  private source?: EventSource;
  private pages?: BroadcastChannel;
  /** The id of this page's stream, or of the one that it listens to. */
  private stream = 0;
  private silence?: ReturnType<typeof setTimeout>;
  private opening?: ReturnType<typeof setTimeout>;
  /** The stream of the last heartbeat. A change may be missed between two streams. */
  private heardFrom = 0;
  private heartbeats = 0;
  private failures = 0;

  constructor(private readonly listener: Listener) {}

  get isLive(): boolean {
    return this.heartbeats > 0;
  }

  /** Does nothing if it follows this stream already, or without `EventSource`, as on a phone. */
  follow(url: string, path: string): void {
    const address = `${url}${path}${path.includes("?") ? "&" : "?"}heartbeat=true`;
    if (address === this.target?.address || typeof EventSource === "undefined") return;
    this.close();
    this.target = { url, address };
    this.pages = typeof BroadcastChannel === "undefined" ? undefined : new BroadcastChannel(`featureops:stream:${digest(address)}`);
    this.pages?.addEventListener("message", ({ data }) => this.fromOtherPage(data));
    this.openIn(this.failures && pause(this.failures + 2, LONGEST_RETRY_MS));
  }

  close(): void {
    clearTimeout(this.silence);
    clearTimeout(this.opening);
    if (this.source) this.tell({ type: "closed", stream: this.stream });
    this.source?.close();
    this.pages?.close();
    this.source = this.pages = this.target = undefined;
    this.heartbeats = this.heardFrom = 0;
  }

  private tell(news: News): void {
    this.pages?.postMessage(news);
  }

  private openIn(ms: number): void {
    clearTimeout(this.opening);
    this.opening = setTimeout(() => this.target && this.open(this.target.url, this.target.address), ms);
  }

  private open(url: string, address: string): void {
    const stream = (this.stream = Date.now() + Math.random());
    // After a takeover, the silence counts from the last heartbeat.
    if (!this.isLive) this.watch();
    this.source = new EventSource(address);
    this.source.addEventListener("error", () => this.lose(false));
    this.source.addEventListener("message", () => {
      this.tell({ type: "changed", stream });
      this.listener.changed();
    });
    this.source.addEventListener("status", ({ data }) => {
      const { position, current } = JSON.parse(data);
      const server = { url, position, isCurrent: current === true };
      this.tell({ type: "heartbeat", stream, server });
      this.hear(server, stream);
    });
  }

  private fromOtherPage(news: News): void {
    if (news.type === "changed") return this.listener.changed();
    if (news.type === "closed") return news.stream === this.stream ? this.openIn(0) : undefined;
    if (this.source && news.stream < this.stream) return;
    this.source?.close();
    this.source = undefined;
    this.stream = news.stream;
    this.openIn(TAKEOVER_MS);
    this.hear(news.server, news.stream);
  }

  private hear(server: Freshness, stream: number): void {
    const isFirst = stream !== this.heardFrom;
    this.heardFrom = stream;
    this.watch();
    if (++this.heartbeats > 1) this.failures = 0;
    this.listener.heard(server, isFirst);
  }

  private watch(): void {
    clearTimeout(this.silence);
    this.silence = setTimeout(() => this.lose(true), SILENCE_MS);
  }

  private lose(isSilent: boolean): void {
    const { target } = this;
    // A node without room for the stream greets the page and ends it, so one heartbeat proves nothing.
    if (this.heartbeats < 2) this.failures += 1;
    this.close();
    if (target) this.listener.lost(target.url, isSilent);
  }
}
