"""Puts `gateway.mjs` between a cluster's first node and a relay. Python's standard library has no HTTP/2."""

import json
import subprocess
from pathlib import Path
from typing import Literal

from harness import Cluster, Node, free_port
from relay.deployment import new_relay

Kind = Literal["http", "grpc", "limit", "hang", "cut"]


class Gateway:
    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        port = free_port()
        self.url = f"http://127.0.0.1:{port}"
        command = ["node", str(Path(__file__).with_suffix(".mjs")), str(port), cluster.nodes[1].url]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        cluster.stack.enter_context(self._process)
        cluster.stack.callback(self._process.kill)
        self.recover()

    def _ask(self, command: dict[str, object]) -> dict[str, int]:
        assert self._process.stdin and self._process.stdout
        print(json.dumps(command), file=self._process.stdin, flush=True)
        counts: dict[str, int] = json.loads(self._process.stdout.readline())
        return counts

    def start_relay(self) -> Node:
        relay = new_relay(self._cluster, "relay")
        relay.options[relay.options.index("--upstream") + 1] = self.url
        return relay.start()

    def fail(self, kind: Kind, value: int = 0, method: str = "") -> None:
        """Fails all calls from now on, or those of one method.

        `http` answers with the status `value` and a page, and `grpc` with the gRPC status `value`, as Envoy does.
        `limit` answers 413 to a request of more than `value` bytes. `hang` never answers.
        `cut` passes the request, and ends the reply within its first message.
        """
        self._ask({"failure": {"kind": kind, "value": value, "method": method}})

    def recover(self) -> None:
        self._ask({"failure": {}})

    def failed_calls(self) -> int:
        """Since the latest `fail`."""
        return self._ask({})["failed"]

    def reply_bytes(self) -> int:
        return self._ask({})["replyBytes"]
