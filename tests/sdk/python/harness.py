"""A real node, relays that make it look like several that fail, and the checks that the tests share."""

import json
import logging
import os
import select
import shlex
import socket
import socketserver
import subprocess
import tempfile
import threading
import time
import unittest
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack, nullcontext, suppress
from typing import Any, ClassVar, Literal
from unittest.mock import patch

import requests
from featureops import FeatureOpsProvider
from node_process import free_port, start_node, wait_until_ready
from openfeature import api
from openfeature.client import OpenFeatureClient
from openfeature.evaluation_context import EvaluationContext
from openfeature.event import ProviderEvent

BINARY = os.environ["FEATUREOPS_BIN"]
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("FEATUREOPS_")}
DEADLINE_SECONDS = 90
LONG = bool(os.environ.get("FEATUREOPS_LONG"))
Mode = Literal["up", "down", "hung"]

logging.getLogger("featureops").addHandler(logging.NullHandler())


def eventually(read: Callable[[], object], expected: object) -> None:
    deadline = time.monotonic() + DEADLINE_SECONDS
    while (seen := read()) != expected:
        assert time.monotonic() < deadline, f"expected {expected}, but still got {seen}"
        time.sleep(0.05)


def serve(client: OpenFeatureClient, flag: str, users: Iterable[Any]) -> dict[Any, str]:
    return {user: client.get_string_value(flag, "fallback", EvaluationContext(user)) for user in users}


class Relay(socketserver.ThreadingTCPServer):
    """Another address of the node.

    `down` closes every connection, and `hung` passes nothing on.
    """

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, target: int, mode: Mode) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.target, self.mode, self.connections = target, mode, 0
        self.breaks = 0
        """How many of the next requests have their connection closed."""
        self.sent, self.received = bytearray(), 0
        """What clients have sent, and how many bytes the node has answered."""
        self.url = f"http://127.0.0.1:{self.server_address[1]}"
        threading.Thread(target=self.serve_forever, args=[0.02], daemon=True).start()

    def evaluations(self, flag: str) -> int:
        return self.sent.count(f"POST /ofrep/v1/evaluate/flags/{flag} ".encode())

    def finish_request(self, request: Any, client_address: object) -> None:
        self.connections += 1
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.target)) as node:
            for end in (request, node):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while self.mode != "down":
                for source in select.select([request, node], [], [], 0.02)[0]:
                    if not (data := source.recv(65_536)):
                        return
                    if self.breaks and source is request:
                        self.breaks -= 1
                        return
                    if source is request:
                        self.sent += data
                    else:
                        self.received += len(data)
                    if self.mode != "hung":
                        (node if source is request else request).sendall(data)


class NodeTest(unittest.TestCase):
    """The tests of a class share a node with access control, which by default takes no request without a token."""

    anonymous = "none"
    options = ""
    node: ClassVar["subprocess.Popen[bytes]"]
    folder: ClassVar[str]
    port: ClassVar[int]
    url: ClassVar[str]
    admin: ClassVar[str]
    token: ClassVar[str]

    @classmethod
    def setUpClass(cls) -> None:
        cls.port, cls.admin = free_port(), ""
        cls.url = f"http://127.0.0.1:{cls.port}"
        cls.folder = cls.enterClassContext(tempfile.TemporaryDirectory())
        cls.start_node()
        cls.cli("metric set orders --kind count")
        cls.admin = cls.cli("token create root --role admin")["secret"]
        cls.token = cls.cli("token create shop --role evaluate --role track")["secret"]

    @classmethod
    def start_node(cls) -> None:
        address = f"127.0.0.1:{cls.port}"
        options = f"--data data --anonymous-evaluation {cls.anonymous} {cls.options}".split()
        cls.node = start_node(cls.enterClassContext(ExitStack()), BINARY, cls.folder, address, *options)
        wait_until_ready(cls.node, address)

    @classmethod
    def cli(cls, line: str) -> Any:
        command = [BINARY, "--server", cls.url, *shlex.split(line), "-o", "json"]
        variables = ENVIRONMENT | ({"FEATUREOPS_TOKEN": cls.admin} if cls.admin else {})
        ended = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
        assert ended.returncode == 0, f"{line}: {ended.stderr}"
        return json.loads(ended.stdout)

    def post(self, path: str, body: Any, token: str = "") -> Any:
        response = requests.post(self.url + path, json=body, headers={"authorization": f"Bearer {token or self.admin}"})
        assert response.ok, response.text
        return response.json()

    def experiment(self, flag: str) -> str:
        self.cli(f"flag set {flag} --type string --variant a=a --variant b=b --default a --safe a")
        arms = "--arm a --arm b --established b --policy fixed"
        self.cli(f"experiment create {flag} --flag {flag} {arms} --primary-metric orders")
        self.cli(f"experiment start {flag}")
        return flag

    def relay(self, mode: Mode = "up") -> Relay:
        relay = self.enterContext(Relay(self.port, mode))
        self.addCleanup(relay.shutdown)
        self.addCleanup(setattr, relay, "mode", "down")
        return relay

    def edge(self) -> tuple[str, Relay]:
        """The address of a real `featureops relay`, and its link to the node. Without that link it turns stale."""
        link, port = self.relay(), free_port()
        token = self.cli(f"token create edge-{port} --role relay --in production")["secret"]
        folder = self.enterContext(tempfile.TemporaryDirectory())
        command = [BINARY, "relay", "--upstream", link.url, "--data", folder, "--listen", f"127.0.0.1:{port}"]
        process = subprocess.Popen(command, env=ENVIRONMENT | {"FEATUREOPS_TOKEN": token}, stdout=subprocess.DEVNULL)
        self.addCleanup(self.enterContext(process).kill)
        self.expect_current(f"http://127.0.0.1:{port}", True)
        return f"http://127.0.0.1:{port}", link

    def expect_current(self, url: str, expected: bool) -> None:
        def is_current() -> bool | None:
            with suppress(requests.ConnectionError):
                response = requests.post(f"{url}/ofrep/v1/check", headers={"authorization": f"Bearer {self.token}"})
                return "featureops-stale" not in response.headers if response.ok else None
            return None

        eventually(is_current, expected)

    def provider(self, url: str | list[str] = "", *, fetches_rules: bool = True, **options: Any) -> FeatureOpsProvider:
        """Without `fetches_rules`, it has only the last known values in an outage."""
        self.addCleanup(api.shutdown)
        self.events: list[str] = []
        for event in (ProviderEvent.PROVIDER_STALE, ProviderEvent.PROVIDER_ERROR, ProviderEvent.PROVIDER_READY):
            name = event.value.removeprefix("PROVIDER_")
            api.add_handler(event, self.recorder(name))
        with nullcontext() if fetches_rules else patch("featureops.sync.Sync.refresh"):
            return FeatureOpsProvider(url or self.url, **{"token": self.token, "timeout": 30, **options})

    def recorder(self, name: str) -> Callable[[Any], None]:
        events = self.events
        return lambda details: events.append(name) if details.provider_name == "featureops" else None

    def connect(self, url: str | list[str] = "", **options: Any) -> tuple[FeatureOpsProvider, OpenFeatureClient]:
        provider = self.provider(url, **options)
        api.set_provider_and_wait(provider)
        return provider, api.get_client()

    def expect_status(self, status: str) -> None:
        eventually(lambda: api.get_client().get_provider_status().value, status)

    def expect_counts(self, flag: str, served: Mapping[Any, str], orders_each: int = 1) -> None:
        """Exactly these users are in the experiment, for these variants."""
        users = [list(served.values()).count(arm) for arm in "ab"]
        self.assertEqual(sum(users), len(served), served)

        def counted() -> list[tuple[int, float]]:
            arms = self.cli(f"experiment status {flag}")["arms"]
            return [(int(arm.get("units", 0)), arm["metrics"][0].get("total", 0)) for arm in arms]

        eventually(counted, [(count, count * orders_each) for count in users])
