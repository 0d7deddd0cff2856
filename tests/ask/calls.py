"""Asks a node in plain language, and stands in for the servers of language models."""

import shlex
import threading
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from harness import Client, Node, spawn

PARENT = "environments/production"
# A local language model can take minutes to answer.
REQUEST_SECONDS = 600


def is_up(url: str) -> bool:
    with urllib.request.urlopen(url, timeout=5):
        return True


@contextmanager
def running(*command: str) -> Iterator[None]:
    with ExitStack() as stack:
        spawn(stack, command)
        yield


@contextmanager
def http_server(respond: Callable[[str, str], tuple[int, str]]) -> Iterator[str]:
    """Answers each POST with respond(path, body), and yields the base URL."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            status, body = respond(self.path, self.rfile.read(int(self.headers["content-length"])).decode())
            with suppress(ConnectionError):
                self.send_response_only(status)
                self.send_header("content-type", "application/json")
                self.end_headers()
                self.wfile.write(body.encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def ask(node: Client, text: str, options: str = "--yes", code: int = 0) -> Any:
    return node.read(f"ask {shlex.quote(text)} {options}", code=code)


def answer_to(node: Client, method: str, **fields: Any) -> Any:
    """Calls the JSON API. An error is returned, with its `code`."""
    return node.try_call(method, fields)[1]


def list_flags(node: Client) -> Any:
    return node.call("FlagService/ListFlags", parent=PARENT)["flags"]


def signed_in(node: Client, secret: str) -> Client:
    """Another caller of the same node."""
    client = Client(node.address)
    client.request_seconds = REQUEST_SECONDS
    client.tokens[client.user] = secret
    return client


def with_token(node: Client, name: str, role: str, **scope: Any) -> Client:
    token = {"name": f"tokens/{name}", "roles": [role], **scope}
    return signed_in(node, node.call("TokenService/CreateToken", token=token)["secret"])


@contextmanager
def serve(*settings: str, data: str = "data") -> Iterator[Node]:
    """The node's data is temporary, unless `data` is an absolute path."""
    with ExitStack() as stack:
        node = Node(stack, "--data", data, *(f"--set={setting}" for setting in settings))
        node.request_seconds = REQUEST_SECONDS
        yield node.start()
