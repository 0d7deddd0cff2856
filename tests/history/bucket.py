"""A small S3 on loopback, which can hang or refuse a key. It checks no signature."""

import threading
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, unquote, urlsplit

MODIFIED = "Thu, 01 Jan 2026 00:00:00 GMT"


class Bucket(ThreadingHTTPServer):
    def __init__(self, stack: ExitStack) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.objects: dict[str, bytes] = {}
        self.revoked_keys: set[str] = set()
        self.answers = threading.Event()
        self.answers.set()

        threading.Thread(target=self.serve_forever, daemon=True).start()
        stack.callback(self.server_close)
        stack.callback(self.shutdown)
        stack.callback(self.answers.set)

    def listing(self, prefix: str) -> bytes:
        entries = "".join(
            f"<Contents><Key>{key}</Key><Size>{len(content)}</Size>"
            "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
            for key, content in self.objects.copy().items()
            if key.startswith(prefix)
        )
        return f"<ListBucketResult>{entries}</ListBucketResult>".encode()

    def handle_error(self, request: object, client_address: object) -> None:
        """A node closes the connections that it has given up on."""


class Handler(BaseHTTPRequestHandler):
    server: Bucket

    def outcome(self, body: bytes) -> tuple[int, bytes]:
        url = urlsplit(self.path)
        key = unquote(url.path).removeprefix("/data/")
        query = parse_qs(url.query)
        objects = self.server.objects

        if any(f"Credential={revoked}/" in self.headers["authorization"] for revoked in self.server.revoked_keys):
            return 403, b"<Error><Code>InvalidAccessKeyId</Code></Error>"
        if "list-type" in query:
            return 200, self.server.listing(query.get("prefix", [""])[0])
        if self.command == "PUT":
            objects[key] = body
            return 200, b""
        if self.command == "POST":
            deleted = body.decode().split("<Key>")[1].split("</Key>")[0]
            objects.pop(deleted, None)
            return 200, f"<DeleteResult><Deleted><Key>{deleted}</Key></Deleted></DeleteResult>".encode()
        return (200, objects[key]) if key in objects else (404, b"")

    def answer(self) -> None:
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        self.server.answers.wait()
        status, content = self.outcome(body)

        self.send_response(status)
        self.send_header("content-length", str(len(content)))
        self.send_header("etag", '"1"')
        self.send_header("last-modified", MODIFIED)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(content)

    do_GET = do_HEAD = do_PUT = do_POST = answer

    def log_message(self, format: str, *args: object) -> None:
        """Keeps the test's output short."""
