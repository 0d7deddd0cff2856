"""Runs a featureops node for a test. FEATUREOPS_BIN names the binary."""

import json
import os
import shlex
import subprocess
import tempfile
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from node_process import free_address, start_node, wait_until_ready

BINARY = os.path.abspath(os.environ.get("FEATUREOPS_BIN", "target/debug/featureops"))
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("FEATUREOPS_")}
PARENT = "environments/production"


def wait_for(what: str, done: Callable[[], object], seconds: float = 60) -> None:
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        with suppress(OSError):
            if done():
                return
        time.sleep(0.05)
    raise TimeoutError(f"waited {seconds} s for {what}")


def is_up(url: str) -> bool:
    with urllib.request.urlopen(url, timeout=5):
        return True


@contextmanager
def running(*command: str) -> Iterator[None]:
    with subprocess.Popen(command, env=ENVIRONMENT, stdout=subprocess.DEVNULL) as process:
        try:
            yield
        finally:
            process.kill()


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


@dataclass
class Node:
    url: str
    token: str = ""

    def run(self, line: str, code: int = 0) -> Any:
        """Runs a command, checks its exit code and returns its JSON output."""
        command = [BINARY, "--server", self.url, "-o", "json", *shlex.split(line)]
        environment = ENVIRONMENT | ({"FEATUREOPS_TOKEN": self.token} if self.token else {})
        ended = subprocess.run(command, input="", capture_output=True, text=True, env=environment, check=False)
        assert ended.returncode == code, (line[:200], ended.returncode, ended.stdout, ended.stderr)
        return json.loads(ended.stdout or "null")

    def ask(self, text: str, options: str = "--yes", code: int = 0) -> Any:
        return self.run(f"ask {shlex.quote(text)} {options}", code)

    def call(self, method: str, **fields: Any) -> Any:
        """Calls the JSON API. An error is returned, with its `code`."""
        headers = {"content-type": "application/json"} | (
            {"authorization": f"Bearer {self.token}"} if self.token else {}
        )
        request = urllib.request.Request(f"{self.url}/featureops.v1.{method}", json.dumps(fields).encode(), headers)
        try:
            with urllib.request.urlopen(request, timeout=600) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            with error:
                return json.load(error)

    def flags(self) -> Any:
        return self.call("FlagService/ListFlags", parent=PARENT)["flags"]

    def with_token(self, name: str, role: str, **scope: Any) -> "Node":
        token = {"name": f"tokens/{name}", "roles": [role], **scope}
        return Node(self.url, self.call("TokenService/CreateToken", token=token)["secret"])


@contextmanager
def serve(*settings: str, data: str = "data") -> Iterator[Node]:
    """The node's data is temporary, unless `data` is an absolute path."""
    with ExitStack() as stack:
        address, folder = free_address(), stack.enter_context(tempfile.TemporaryDirectory())
        options = ["--data", data, *(f"--set={setting}" for setting in settings)]
        wait_until_ready(start_node(stack, BINARY, folder, address, *options), address)
        yield Node(f"http://{address}")
