"""Starts featureops nodes on loopback, and calls them by command line and HTTP."""

import json
import os
import shlex
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack
from datetime import UTC, datetime
from typing import Any

from node_process import free_addresses, start_node

# Read first, because the variables of the product are removed below.
IS_LONG = bool(os.environ.get("FEATUREOPS_LONG"))
for variable in [name for name in os.environ if name.startswith(("FEATUREOPS_", "OTEL_"))]:
    del os.environ[variable]
os.environ["no_proxy"] = os.environ["NO_PROXY"] = "127.0.0.1"


def wait_for(
    what: str, done: Callable[[], object], step: Callable[[], object] | None = None, seconds: int = 60
) -> None:
    deadline = time.monotonic() + seconds
    while not done():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {seconds} s for {what}")
        if step:
            step()
        else:
            time.sleep(0.3)


def spawn(stack: ExitStack, command: list[str], folder: str) -> subprocess.Popen[bytes]:
    process = stack.enter_context(subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL))
    stack.callback(process.kill)
    return process


class LocalCluster:
    def __init__(self, binary: str, stack: ExitStack, size: int = 1) -> None:
        self.binary = os.path.abspath(binary)
        self.folder = stack.enter_context(tempfile.TemporaryDirectory())
        self.nodes: dict[int, tuple[str, subprocess.Popen[bytes]]] = {}
        join = ""
        for node in range(1, size + 1):
            address, peer = free_addresses(2)
            options = f"--data {node} --node {node} --peer-listen {peer} {join}".split()
            self.nodes[node] = (address, start_node(stack, binary, self.folder, address, *options))
            self.run(f"cluster promote {node}" if join else "flag list", attempts=60)
            join = join or f"--join {peer}"

    @property
    def address(self) -> str:
        return next(iter(self.nodes.values()))[0]

    def run(self, line: str, attempts: int = 1) -> str:
        command = [self.binary, "--server", self.address, *shlex.split(line)]
        for _ in range(attempts):
            ended = subprocess.run(command, capture_output=True, text=True, check=False)
            if ended.returncode == 0:
                return ended.stdout
            time.sleep(0.5)
        raise RuntimeError(f"featureops {line}: {ended.stdout}{ended.stderr}")

    def read(self, line: str) -> Any:
        return json.loads(self.run(f"{line} -o json", attempts=10))

    def post(self, path: str, body: object, headers: dict[str, str] | None = None, node: int = 0) -> tuple[int, Any]:
        """Sends JSON and returns the status and the JSON response."""
        headers = {"content-type": "application/json", **(headers or {})}
        address = self.nodes[node][0] if node else self.address
        request = urllib.request.Request(f"http://{address}{path}", json.dumps(body).encode(), headers)
        try:
            with urllib.request.urlopen(request, timeout=60) as response:
                return response.status, json.load(response)
        except urllib.error.HTTPError as error:
            return error.code, json.load(error)

    def wait_for_tick(self) -> None:
        """Waits until cluster time, which advances in ticks, is later than all that has happened so far."""
        now = datetime.now(UTC)
        wait_for("a tick", lambda: datetime.fromisoformat(self.read("clock status")["clusterTime"]) > now)

    def kill_leader(self) -> None:
        self.nodes.pop(int(self.read("cluster status")["leader"]))[1].kill()
