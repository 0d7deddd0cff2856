// Listens to a node's event stream, which announces changes and has a heartbeat.
import { type Freshness, SILENCE_MS } from "./freshness.js";
import { pause } from "./nodes.js";

interface Listener {
  changed(): void;
  heard(server: Freshness, isFirst: boolean): void;
  /** The stream is closed. `follow` opens it again. */
  lost(url: string, isSilent: boolean): void;
}

/** A stream that is refused, or that a proxy buffers, is tried again after up to this long. The page polls meanwhile. */
const LONGEST_RETRY_MS = 120_000;

export class Push {
  private address?: string;
  private source?: EventSource;
  private timer?: ReturnType<typeof setTimeout>;
  private heartbeats = 0;
  private failures = 0;

  constructor(private readonly listener: Listener) {}

  get isLive(): boolean {
    return this.heartbeats > 0;
  }

  /** Does nothing if it follows this stream already, or without `EventSource`, as on a phone. */
  follow(url: string, path: string): void {
    const address = `${url}${path}${path.includes("?") ? "&" : "?"}heartbeat=true`;
    if (address === this.address || typeof EventSource === "undefined") return;
    this.close();
    this.address = address;
    this.timer = setTimeout(() => this.open(url, address), this.failures && pause(this.failures + 2, LONGEST_RETRY_MS));
  }

  close(): void {
    clearTimeout(this.timer);
    this.source?.close();
    this.source = this.address = undefined;
    this.heartbeats = 0;
  }

  private open(url: string, address: string): void {
    const lose = (isSilent: boolean): void => {
      // A node without room for the stream greets the page and ends it, so one heartbeat proves nothing.
      if (this.heartbeats < 2) this.failures += 1;
      this.close();
      this.listener.lost(url, isSilent);
    };
    const watch = (): void => {
      clearTimeout(this.timer);
      this.timer = setTimeout(() => lose(true), SILENCE_MS);
    };
    watch();
    this.source = new EventSource(address);
    this.source.addEventListener("error", () => lose(false));
    this.source.addEventListener("message", () => this.listener.changed());
    this.source.addEventListener("status", ({ data }) => {
      const { position, current } = JSON.parse(data);
      watch();
      if (++this.heartbeats > 1) this.failures = 0;
      this.listener.heard({ url, position, isCurrent: current === true }, this.heartbeats === 1);
    });
  }
}
