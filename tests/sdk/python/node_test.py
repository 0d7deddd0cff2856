"""A real node, relays that make it look like several that fail, and the checks that the tests share."""

import json
import logging
import os
import select
import socket
import socketserver
import tempfile
import threading
import unittest
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack, nullcontext, suppress
from pathlib import Path
from typing import Any, ClassVar, Literal
from unittest.mock import patch

import requests
from featureops import FeatureOpsProvider
from openfeature import api
from openfeature.client import OpenFeatureClient
from openfeature.evaluation_context import EvaluationContext
from openfeature.event import ProviderEvent

from harness import Node, wait_for_value
from sdk.python.gateway import Gateway
from sdk.python.worker_process import LANGUAGES, Worker

DEADLINE_SECONDS = 90
# The application that the tests run under web servers.
APP = "sdk.python.app:app"
Mode = Literal["up", "down", "hung"]

logging.getLogger("featureops").addHandler(logging.NullHandler())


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
    node: ClassVar[Node]
    port: ClassVar[int]
    url: ClassVar[str]
    token: ClassVar[str]

    @classmethod
    def setUpClass(cls) -> None:
        options = f"--data data --anonymous-evaluation {cls.anonymous} {cls.options}".split()
        cls.node = Node(cls.enterClassContext(ExitStack()), *options).start()
        cls.port, cls.url = int(cls.node.address.rpartition(":")[2]), cls.node.url
        cls.node.read("metric set orders --kind count --direction higher")
        cls.node.create_token("root", "--role admin")
        cls.token = cls.node.create_token("shop", "--role evaluate --role track")

    def post(self, path: str, body: Any, token: str = "") -> Any:
        """Without a token, it posts as the admin."""
        return self.node.fetch(path, body, token or self.node.secret())

    def experiment(self, flag: str) -> str:
        self.node.read(f"flag set {flag} --type string --variant a=a --variant b=b --default a --safe a")
        arms = "--arm a --arm b --established b --policy fixed"
        self.node.read(f"experiment create {flag} --flag {flag} {arms} --primary-metric orders")
        self.node.read(f"experiment start {flag}")
        return flag

    def relay(self, mode: Mode = "up") -> Relay:
        relay = self.enterContext(Relay(self.port, mode))
        self.addCleanup(relay.shutdown)
        self.addCleanup(setattr, relay, "mode", "down")
        return relay

    def gateway(self) -> Gateway:
        gateway = Gateway(self.url).start()
        self.addCleanup(gateway.stop)
        return gateway

    def start_workers(self, url: str) -> dict[str, Worker]:
        """By language. Their file providers have the rules of this moment."""
        file = Path(self.enterContext(tempfile.TemporaryDirectory()), "flags.json")
        file.write_text(json.dumps(self.node.read("flag export --for-tests")))
        workers = {language: Worker(language, url, self.token, file) for language in LANGUAGES}
        for worker in workers.values():
            self.addCleanup(worker.stop)
        return workers

    def edge(self) -> tuple[str, Relay]:
        """The address of a real `featureops relay`, and its link to the node. Without that link it turns stale."""
        link = self.relay()
        return self.start_relay(f"edge-{len(self.node.tokens)}", "production", link.url), link

    def start_relay(self, name: str, environment: str, upstream: str, *options: str) -> str:
        """Starts `featureops relay` with a new token of this name, and returns its URL once it is current."""
        token = self.node.create_token(name, f"--role relay --in {environment}")
        arguments = ["--upstream", upstream, "--data", "data", *options]
        variables = os.environ | {"FEATUREOPS_TOKEN": token}
        relay = Node(self.enterContext(ExitStack()), *arguments, command="relay", variables=variables)
        relay.start(wait=False)
        self.expect_current(relay.url, True)
        return relay.url

    def expect_current(self, url: str, expected: bool) -> None:
        def is_current() -> bool | None:
            with suppress(requests.ConnectionError):
                response = requests.post(f"{url}/ofrep/v1/check", headers={"authorization": f"Bearer {self.token}"})
                return "featureops-stale" not in response.headers if response.ok else None
            return None

        wait_for_value(is_current, expected)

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
        wait_for_value(lambda: api.get_client().get_provider_status().value, status)

    def expect_counts(self, flag: str, served: Mapping[Any, str], orders_each: int = 1) -> None:
        """Exactly these users are in the experiment, for these variants."""
        users = [list(served.values()).count(arm) for arm in "ab"]
        self.assertEqual(sum(users), len(served), served)

        def counted() -> list[tuple[int, float]]:
            arms = self.node.read(f"experiment status {flag}")["arms"]
            return [(int(arm.get("units", 0)), arm["metrics"][0].get("total", 0)) for arm in arms]

        wait_for_value(counted, [(count, count * orders_each) for count in users])
