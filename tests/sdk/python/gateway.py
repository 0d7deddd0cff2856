"""A gateway in front of a node, which fails in the ways that real ones do. It needs only the standard library.

Usage: gateway.py NODE_URL. It prints its own URL, and then answers each mode on its input with the line `ok`.

    pass        forwards requests, and streams the replies
    401 .. 502  answers with that status and a body of its own
    sign-in     answers with a sign-in page and the status 200
    redirect    redirects to that page
    hang        answers nothing until the mode changes
    cut         forwards the request, and closes the connection in the middle of the node's reply
    small       answers 413 to a large request, and forwards the others
"""

import socket
import sys
import threading
import time
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException, HTTPResponse
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any, NamedTuple, Self
from urllib.parse import urlsplit

SMALL_BYTES = 16_000
SIGN_IN_PATH = "/sign-in"
HOP_HEADERS = ("connection", "content-length", "transfer-encoding")
# Each `Request.sender` of the workers.
SENDERS = {f"featureops-{sdk} {mode}" for sdk in ("python", "node") for mode in ("in-process", "remote")}


class Reply(NamedTuple):
    status: int
    content_type: str
    body: bytes


REPLIES = {
    "401": Reply(401, "application/json", b'{"message": "Unauthorized"}'),
    "403": Reply(403, "application/json", b'{"code": "permission_denied", "message": "blocked by policy"}'),
    "404": Reply(404, "text/plain", b"404 page not found\n"),
    "413": Reply(413, "text/html", b"<html><h1>413 Request Entity Too Large</h1></html>"),
    "429": Reply(429, "application/json", b'{"error": "rate limit exceeded"}'),
    "502": Reply(502, "text/html", b"<html><h1>502 Bad Gateway</h1></html>"),
    "sign-in": Reply(200, "text/html", b"<!doctype html><title>Sign in</title><form></form>"),
    "redirect": Reply(302, "text/html", b""),
}
MODES = ("pass", *REPLIES, "hang", "cut", "small")


class Request(NamedTuple):
    path: str
    # By their names in small letters.
    headers: dict[str, str]
    body: bytes
    # The gateway's, when the request arrived.
    mode: str

    @property
    def sender(self) -> str:
        """The SDK and where it evaluates, such as `featureops-python remote`."""
        sdk, mode, *_ = self.headers["x-user-agent"].split()
        return f"{sdk.partition('/')[0]} {mode.removeprefix('mode/')}"


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: "Gateway"

    def handle(self) -> None:
        # Either side may leave at any time.
        with suppress(OSError, HTTPException):
            super().handle()

    def log_message(self, *_arguments: Any) -> None:
        pass

    def do_GET(self) -> None:
        self.send_reply(REPLIES["sign-in" if self.path.startswith(SIGN_IN_PATH) else "404"])

    def do_POST(self) -> None:
        headers = {name.lower(): value for name, value in self.headers.items()}
        body = self.rfile.read(int(headers.get("content-length", 0)))
        request = Request(self.path, headers, body, self.server.mode)
        self.server.requests.append(request)

        if request.mode == "hang":
            while self.server.mode == "hang":
                time.sleep(0.02)
            self.close_connection = True
        elif request.mode == "small" and len(body) > SMALL_BYTES:
            self.send_reply(REPLIES["413"])
        elif request.mode in REPLIES:
            self.send_reply(REPLIES[request.mode])
        else:
            self.forward(request)

    def send_reply(self, reply: Reply) -> None:
        self.send_response(reply.status)
        self.send_header("content-type", reply.content_type)
        self.send_header("content-length", str(len(reply.body)))
        if reply is REPLIES["redirect"]:
            self.send_header("location", f"{SIGN_IN_PATH}?state={time.time_ns()}")
        self.end_headers()
        self.wfile.write(reply.body)

    def forward(self, request: Request) -> None:
        with closing(HTTPConnection(self.server.node)) as node:
            node.request("POST", request.path, request.body, request.headers | {"host": self.server.node})
            response = node.getresponse()
            self.send_response(response.status)
            for name, value in response.getheaders():
                if name.lower() not in HOP_HEADERS:
                    self.send_header(name, value)
            self.send_header("transfer-encoding", "chunked")
            self.end_headers()

            if request.mode == "cut":
                chunk = response.read1()
                self.wfile.write(b"%x\r\n%s" % (len(chunk), chunk[: len(chunk) // 2]))
                self.close_connection = True
            elif request.path.endswith("/SyncFlags"):
                self.server.streams.append(self.connection)
                # The mode may have changed before the stream was listed.
                if self.server.mode != request.mode:
                    raise ConnectionAbortedError
                self.pass_stream(request, response)
            else:
                self.pass_body(response)

    def pass_stream(self, _request: Request, response: HTTPResponse) -> None:
        self.pass_body(response)

    def pass_body(self, response: HTTPResponse) -> None:
        while chunk := response.read1():
            self.send_chunk(chunk)
        self.send_chunk(b"")

    def send_chunk(self, chunk: bytes) -> None:
        self.wfile.write(b"%x\r\n%s\r\n" % (len(chunk), chunk))


class Gateway(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self, node_url: str, handler: type[Handler] = Handler) -> None:
        super().__init__(("127.0.0.1", 0), handler)
        self.node = urlsplit(node_url).netloc
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.mode = "pass"
        self.requests: list[Request] = []
        self.streams: list[socket.socket] = []

    def start(self) -> Self:
        threading.Thread(target=self.serve_forever, args=[0.02], daemon=True).start()
        return self

    def stop(self) -> None:
        self.set_mode("502")
        self.shutdown()
        self.server_close()

    def set_mode(self, mode: str) -> None:
        """Also ends the open sync streams, as a gateway does when its route changes."""
        if mode not in MODES:
            raise ValueError(f"unknown mode {mode!r}; use one of {MODES}")
        self.mode = mode
        while self.streams:
            with suppress(OSError):
                self.streams.pop().shutdown(socket.SHUT_RDWR)


if __name__ == "__main__":
    gateway = Gateway(sys.argv[1]).start()
    print(gateway.url, flush=True)
    for line in sys.stdin:
        gateway.set_mode(line.strip())
        print("ok", flush=True)
