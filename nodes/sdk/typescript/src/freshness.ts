// How recent a server's state is, and whether to accept it after a more recent one.

export interface Freshness {
  url: string;
  /** The place in the cluster's log. 0 if the server does not say. */
  position: number;
  /** The server has just heard from the leader. */
  isCurrent: boolean;
}

/** A server sends a status at least every 2 s, so one that is silent for this long is dead. */
export const SILENCE_MS = 6_000;
/** A current server that stays behind for this long was restored from a backup. */
export const RESTORED_MS = 5_000;

export function freshnessOf({ headers }: Response, url: string): Freshness {
  return { url, position: Number(headers.get("featureops-position")) || 0, isCurrent: headers.get("featureops-stale") !== "true" };
}

/** Keeps a provider from going back in time when it changes servers. */
export class Timeline {
  private url?: string;
  private seenAt = -Infinity;

  constructor(private position = 0) {}

  /** The nodes behind a load balancer share a URL, and each is a little ahead of the others in turn. */
  allows({ url, position, isCurrent }: Freshness): boolean {
    return position >= this.position || (isCurrent && (url === this.url || performance.now() - this.seenAt > RESTORED_MS));
  }

  /** Moves to this server's position. False if that is not allowed. */
  advance(server: Freshness): boolean {
    if (!this.allows(server)) return false;
    if (server.isCurrent || server.position > this.position) this.seenAt = performance.now();
    [this.url, this.position] = [server.url, server.position];
    return true;
  }
}
