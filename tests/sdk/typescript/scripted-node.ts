// A server that speaks a node's sync stream and takes events, so that a test decides each message.
import { createServer, type IncomingHttpHeaders, type ServerResponse } from "node:http";
import { text } from "node:stream/consumers";
import { listen } from "./harness.js";

export type Rules = {
  flags: Record<string, object>;
  featureops: { limits: Record<string, object>; stale: object; segments: object; prerequisites: object; clientFlags: string[] };
};
export type Dropped = Partial<Record<"flags" | "segments" | "prerequisites", string[]>>;
export type Evaluation = { flag: string; variant?: string; count: number; noExposure?: boolean; context?: { targetingKey?: string } };

const HEARTBEAT_MS = 1_000;

/** Flags with the variants `a` and `b`, by their rules. */
export function rulesOf(targeting: Record<string, unknown>, extension: Partial<Rules["featureops"]> = {}): Rules {
  const keys = Object.keys(targeting);
  const flag = (key: string): object => ({ state: "ENABLED", variants: { a: "a", b: "b" }, defaultVariant: "a", targeting: targeting[key] });
  const limits = Object.fromEntries(keys.map((key) => [key, { fractional: 2, native: true }]));
  return {
    flags: Object.fromEntries(keys.map((key) => [key, flag(key)])),
    featureops: { limits, stale: {}, segments: {}, prerequisites: {}, clientFlags: [], ...extension },
  };
}

export function always(variant: string): object {
  return { if: [true, variant] };
}

function frame(content: object): Buffer {
  const message = Buffer.from(JSON.stringify({ flagConfiguration: JSON.stringify(content) }));
  const prefix = Buffer.alloc(5);
  prefix.writeUInt32BE(message.length, 1);
  return Buffer.concat([prefix, message]);
}

export class ScriptedNode {
  url = "";
  digest = "rules-1";
  readonly requests: { path: string; headers: IncomingHttpHeaders }[] = [];
  readonly evaluations: Evaluation[] = [];
  /** OFREP's answer for any flag. Without one, evaluations fail as in an outage. */
  answer?: object;
  private position = 1;
  private readonly streams = new Set<ServerResponse>();

  /** `rules` go to a provider that has another digest. */
  private constructor(public rules: Rules) {}

  static async start(rules: Rules): Promise<ScriptedNode> {
    const node = new ScriptedNode(rules);
    const server = createServer(async (request, response) => {
      const body = await text(request);
      node.requests.push({ path: request.url ?? "", headers: request.headers });
      node.respond(request.url ?? "", request.headers, body, response);
    });
    node.url = await listen(server.on("connection", (socket) => socket.unref()));
    setInterval(() => node.send(node.status()), HEARTBEAT_MS).unref();
    return node;
  }

  /** A provider's first request only loads the rules. */
  get isFollowed(): boolean {
    return this.streams.size > 0 && this.requests.filter(({ path }) => path.endsWith("/SyncFlags")).length > 1;
  }

  /** Sends a difference. `overrides` can spoil it. */
  change(changed: Rules, dropped: Dropped = {}, overrides: object = {}): void {
    const base = this.digest;
    this.digest = `rules-${++this.position}`;
    const difference = { base, digest: this.digest, ...changed, dropped: { flags: [], segments: [], prerequisites: [], ...dropped }, ...overrides };
    this.send(this.status(), { difference });
  }

  private status(): object {
    return { status: { position: this.position, current: true, ageMs: 0, rules: this.digest, answers: this.digest } };
  }

  private send(...messages: object[]): void {
    for (const stream of this.streams) stream.write(Buffer.concat(messages.map(frame)));
  }

  private respond(path: string, headers: IncomingHttpHeaders, body: string, response: ServerResponse): void {
    if (path.endsWith("/SyncFlags")) {
      response.writeHead(200, { "content-type": "application/connect+json" }).write(frame(this.status()));
      if (headers["featureops-rules"] !== this.digest) response.write(frame(this.rules));
      this.streams.add(response.on("close", () => this.streams.delete(response)));
    } else if (path.endsWith("/ReportActivity")) {
      this.evaluations.push(...JSON.parse(body).evaluations);
      response.end('{"verdicts":[],"duplicate":false}');
    } else if (path.endsWith("/check")) response.end('{"environment":"production"}');
    else if (this.answer) response.writeHead(200, { "featureops-position": this.position }).end(JSON.stringify(this.answer));
    else response.writeHead(502).end();
  }
}
