// A gateway in front of a node, which fails on request. It adds CORS headers, so that a page can read its failures.
import { createServer, type IncomingMessage, request as forward, type ServerResponse } from "node:http";
import { buffer } from "node:stream/consumers";
import { listen } from "./harness.js";

/** Each with what a page's warning must say. */
export const FAILURES = [
  ...["401", "403", "404", "413", "429"].map((status) => [status, new RegExp(`HTTP ${status} .*gateway`)] as const),
  ["502", /HTTP 502/],
  ["sign-in", /HTTP 200 with a web page.*gateway/],
  ["empty", /HTTP 200.*gateway/],
  ["redirect", /redirect to .*\/sign-in, from a gateway/],
  ["hang", /timed out/],
  ["cut", /gateway/],
] as const;

const PAGE = "<!doctype html><title>Sign in</title>";
const CORS = { "access-control-allow-origin": "*" };

export class Gateway {
  url = "";
  /** It answers 413 to a larger body. */
  maxBytes = Infinity;
  /** The values of `x-user-agent`. A request without one is listed by its path. */
  readonly agents = new Set<string>();
  private failure?: string;
  private readonly hanging: ServerResponse[] = [];

  static async start(nodeUrl: string): Promise<Gateway> {
    const gateway = new Gateway();
    const server = createServer((request, response) => void gateway.respond(nodeUrl, request, response).catch(() => response.destroy()));
    gateway.url = await listen(server.on("connection", (socket) => socket.unref()));
    return gateway;
  }

  fail(failure: string | undefined): void {
    this.failure = failure;
    for (const response of this.hanging.splice(0)) response.destroy();
  }

  private async respond(nodeUrl: string, request: IncomingMessage, response: ServerResponse): Promise<unknown> {
    const { method, url = "", headers } = request;
    const body = await buffer(request);
    const failure = method === "OPTIONS" ? undefined : this.failure;
    if (method === "POST") this.agents.add(String(headers["x-user-agent"] ?? url));
    if (url.startsWith("/sign-in") && method === "OPTIONS") return response.writeHead(204, { ...CORS, "access-control-allow-headers": "*, authorization" }).end();
    if (url.startsWith("/sign-in") || failure === "sign-in") return response.writeHead(200, { ...CORS, "content-type": "text/html" }).end(PAGE);
    if (body.length > this.maxBytes) return response.writeHead(413, CORS).end();
    if (failure === "empty") return response.writeHead(200, CORS).end("{}");
    if (failure === "redirect") return response.writeHead(302, { ...CORS, location: `/sign-in?state=${Math.random()}` }).end();
    if (failure === "hang") return this.hanging.push(response);
    // This is close to the form of a node's errors.
    if (Number(failure)) return response.writeHead(Number(failure), CORS).end('{"code": "permission_denied", "message": "Not here"}');

    const upstream = forward(nodeUrl + url, { method, headers, agent: false }, (answer) => {
      response.writeHead(answer.statusCode ?? 502, answer.headers);
      if (failure === "cut") answer.once("data", (data: Buffer) => response.write(data.subarray(0, 5), () => response.destroy()));
      else answer.pipe(response);
      answer.on("error", () => response.destroy());
    });
    response.on("close", () => upstream.destroy());
    return upstream.on("error", () => response.destroy()).end(body);
  }
}
