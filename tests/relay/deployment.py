"""Nodes with tokens and relays on loopback, which a test can stop and start again."""

import json
import os
import re
import shlex
import ssl
import subprocess
import tempfile
import urllib.error
import urllib.request
import uuid
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from local_cluster import wait_for
from node_process import free_addresses, start_node

BINARY = os.path.abspath(os.environ["TESTED_BINARY"])
ROOT = Path(__file__).resolve().parents[2]
REPORT = "/featureops.v1.TrackingService/ReportActivity"


class Server:
    """A node or a relay."""

    def __init__(self, stack: ExitStack, log: Path, url: str, arguments: list[str]) -> None:
        """`arguments` are a relay's command line, or a node's options."""
        self.stack, self.log, self.url, self.arguments = stack, log, url, arguments
        self.tls: ssl.SSLContext | None = None
        self.start()
        stack.callback(self.kill)

    def start(self) -> None:
        if self.arguments[0] != "relay":
            address = self.url.removeprefix("http://")
            self.process = start_node(self.stack, BINARY, self.log.parent, address, *self.arguments, log=self.log)
            return
        with self.log.open("ab") as log:
            self.process = subprocess.Popen([BINARY, *self.arguments], cwd=self.log.parent, stdout=log, stderr=log)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def wait_until_ready(self) -> None:
        def is_ready() -> bool:
            assert self.process.poll() is None, self.log.read_text()
            try:
                return self.call("/readyz")[0] == 200
            except OSError:
                return False

        wait_for(f"{self.log.stem} to be ready", is_ready)

    def open(self, path: str, body: object = None, token: str = "", headers: dict[str, str] | None = None) -> Any:
        """The response, whatever its status."""
        sent = {"content-type": "application/json", **(headers or {})}
        if token:
            sent["authorization"] = f"Bearer {token}"
        data = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        request = urllib.request.Request(self.url + path, data, sent)
        try:
            return urllib.request.urlopen(request, timeout=30, context=self.tls)
        except urllib.error.HTTPError as error:
            return error

    def call(
        self, path: str, body: object = None, token: str = "", headers: dict[str, str] | None = None
    ) -> tuple[int, str]:
        with self.open(path, body, token, headers) as response:
            return response.status, response.read().decode()

    def evaluate(self, flag: str, user: str, token: str) -> Any:
        status, text = self.call(f"/ofrep/v1/evaluate/flags/{flag}", {"context": {"targetingKey": user}}, token)
        assert status == 200, text
        return json.loads(text)

    def report(self, outcomes: list[dict[str, Any]], token: str, **fields: object) -> tuple[int, str]:
        return self.call(REPORT, {"batchId": str(uuid.uuid4()), "outcomes": outcomes, **fields}, token)

    def metric(self, name: str) -> float:
        """The sum of the metric's series."""
        text = self.call("/metrics")[1]
        values = re.findall(rf"^featureops_relay_{name}(?:{{.*}})? (\S+)$", text, re.MULTILINE)
        assert values, f"no {name} in {text}"
        return sum(map(float, values))


class Deployment(ExitStack):
    def __init__(self) -> None:
        super().__init__()
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory()))
        self.secrets: dict[str, str] = {}
        self.nodes: list[Server] = []

    def start(self, size: int = 1, promote: bool = True) -> None:
        addresses = free_addresses(2 * size)
        for number, (address, peer) in enumerate(zip(addresses[:size], addresses[size:], strict=True), 1):
            line = f"--data node-{number} --node {number} --peer-listen {peer}"
            join = ["--join", addresses[size]] if number > 1 else []
            self.nodes.append(Server(self, self.folder / f"{number}.log", f"http://{address}", line.split() + join))
            self.nodes[-1].wait_until_ready()
            if join and promote:
                wait_for("a promotion", lambda: self.attempt(f"cluster promote {len(self.nodes)}").returncode == 0)
        self.token("root", "--role admin")

    def attempt(self, line: str) -> subprocess.CompletedProcess[str]:
        variables = os.environ | {"FEATUREOPS_SERVER": self.nodes[0].url}
        if self.secrets:
            variables["FEATUREOPS_TOKEN"] = self.secrets["root"]
        return subprocess.run(
            [BINARY, *shlex.split(line)], env=variables, capture_output=True, text=True, check=False, timeout=60
        )

    def run(self, line: str) -> str:
        ended = self.attempt(line)
        assert ended.returncode == 0, f"featureops {line}: {ended.stdout}{ended.stderr}"
        return ended.stdout

    def read(self, line: str) -> Any:
        return json.loads(self.run(f"{line} -o json"))

    def token(self, name: str, options: str) -> str:
        self.secrets[name] = self.read(f"token create {name} {options}")["secret"]
        return self.secrets[name]

    def relay_arguments(self, data: str, listen: str) -> list[str]:
        file = self.folder / "edge.token"
        if not file.exists():
            file.touch(0o600)
            file.write_text(self.token("edge", "--role relay --in production"))
        upstream = ",".join(node.url for node in self.nodes)
        return ["relay", "--upstream", upstream, "--token-file", str(file), "--data", data, "--listen", listen]

    def relay(self, *options: str) -> Server:
        """Starts a relay with the folder `relay`."""
        (address,) = free_addresses(1)
        arguments = [*self.relay_arguments("relay", address), *options]
        relay = Server(self, self.folder / "relay.log", f"http://{address}", arguments)
        relay.wait_until_ready()
        return relay

    def stop_nodes(self) -> None:
        for node in self.nodes:
            node.process.terminate()
        for node in self.nodes:
            node.process.wait(60)

    def start_nodes(self) -> None:
        for node in self.nodes:
            node.start()
        for node in self.nodes:
            node.wait_until_ready()

    def received(self, event: str) -> int:
        events = self.read("event list").get("events", [])
        return sum(int(own.get("received", 0)) for own in events if own["name"] == event)
