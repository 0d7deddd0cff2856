// A gateway that passes gRPC to one node, and fails on command. `gateway.py` starts it and describes its input.
// Usage: gateway.mjs PORT NODE_URL
import { connect, constants, createServer } from "node:http2";
import { createInterface } from "node:readline";

const [port, nodeUrl] = process.argv.slice(2);
const PAGE = "<html><body>Please sign in</body></html>";
const ignore = () => {};

let failure = {};
const counts = { failed: 0, replyBytes: 0 };
/** The calls under way, with their paths. */
const calls = new Map();
let session;

const isAffected = (path) => failure.kind !== undefined && path.endsWith(failure.method ?? "");
const isHanging = (path) => isAffected(path) && failure.kind === "hang";

function refuse(call, status) {
  counts.failed++;
  call.respond({ ":status": status, "content-type": "text/html" });
  // Gateways often refuse without a page.
  call.end([401, 403, 404].includes(status) ? undefined : PAGE);
}

function forward(call, headers, body) {
  const path = headers[":path"];
  const isCut = isAffected(path) && failure.kind === "cut";
  if (!session || session.closed || session.destroyed) session = connect(nodeUrl).on("error", ignore);
  const upstream = session.request(headers);
  let trailers = {};
  upstream.end(body);
  upstream.on("error", () => call.close(constants.NGHTTP2_INTERNAL_ERROR));
  upstream.on("response", (reply, flags) => {
    if (call.closed) return;
    const endStream = Boolean(flags & constants.NGHTTP2_FLAG_END_STREAM);
    call.respond(reply, { endStream, waitForTrailers: !endStream && !isCut });
  });
  upstream.on("data", (chunk) => {
    if (call.closed || call.writableEnded || isHanging(path)) return;
    counts.replyBytes += chunk.length;
    if (!isCut) return void call.write(chunk);
    counts.failed++;
    call.end(chunk.subarray(0, 3));
  });
  upstream.on("trailers", (sent) => (trailers = sent));
  upstream.on("end", () => call.end());
  call.on("wantTrailers", () => call.sendTrailers(trailers));
  call.on("close", () => upstream.close(constants.NGHTTP2_CANCEL));
}

function answer(call, headers, body) {
  if (call.closed) return;
  switch (isAffected(headers[":path"]) && failure.kind) {
    case "hang":
      return void counts.failed++;
    case "http":
      return refuse(call, failure.value);
    case "grpc":
      counts.failed++;
      return call.respond({ "content-type": "application/grpc", "grpc-status": failure.value }, { endStream: true });
    case "limit":
      return body.length > failure.value ? refuse(call, 413) : forward(call, headers, body);
    default:
      return forward(call, headers, body);
  }
}

const server = createServer().on("stream", (call, headers) => {
  const chunks = [];
  calls.set(call, headers[":path"]);
  call.on("error", ignore);
  call.on("close", () => calls.delete(call));
  call.on("data", (chunk) => chunks.push(chunk));
  call.on("end", () => answer(call, headers, Buffer.concat(chunks)));
});
await new Promise((listening) => server.listen(Number(port), "127.0.0.1", listening));

for await (const line of createInterface({ input: process.stdin })) {
  const command = JSON.parse(line);
  if (command.failure) {
    const hung = [...calls].filter(([, path]) => isHanging(path));
    failure = command.failure;
    const ended = [...calls].filter(([, path]) => isAffected(path) && !isHanging(path));
    for (const [call] of [...hung, ...ended]) call.close(constants.NGHTTP2_REFUSED_STREAM);
    counts.failed = 0;
  }
  console.log(JSON.stringify(counts));
}
process.exit();
