"""Runs featureops nodes and the shop on loopback, with clocks moved forward by whole days."""

import json
import os
import random
import secrets
import shlex
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

TIMEOUT_SECONDS = 120
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith(("FEATUREOPS_", "OTEL_"))}
ENVIRONMENT |= {"no_proxy": "127.0.0.1", "NO_PROXY": "127.0.0.1", "PYTHONDONTWRITEBYTECODE": "1"}
HAPROXY = """\
global
  maxconn 100
defaults
  mode http
  timeout connect 5s
  timeout client 60s
  timeout server 60s
  retries 3
  retry-on conn-failure empty-response 503
  option redispatch 1
listen featureops
  bind {address}
  balance roundrobin
"""


def wait_for(what: str, done: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not done():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {TIMEOUT_SECONDS} s for {what}")
        time.sleep(0.1)


def free_addresses() -> Iterator[str]:
    """Ports below the ephemeral range, so that no outgoing connection takes one while its server is down."""
    for port in random.sample(range(20_000, 30_000), 1_000):
        try:
            socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            continue
        yield f"127.0.0.1:{port}"


def clock(day: int) -> dict[str, str]:
    """The variables that move a process's wall clock forward. Its timers keep real time."""
    if day == 0:
        return {}
    library = subprocess.check_output(["faketime", "-f", "+0", "printenv", "LD_PRELOAD"], text=True).strip()
    return {
        "LD_PRELOAD": library,
        "FAKETIME": f"+{day}d",
        "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        # This workaround makes Python's threads spin while they wait for the interpreter lock.
        "FAKETIME_FORCE_MONOTONIC_FIX": "0",
    }


class Deployment:
    """The shop and its nodes. With several nodes, HAProxy stands between them unless `balanced` is false."""

    def __init__(self, binary: Path, folder: Path, size: int, balanced: bool) -> None:
        self.binary, self.folder = binary.resolve(), folder
        addresses = free_addresses()
        self.nodes = {f"node-{number}": next(addresses) for number in range(1, size + 1)}
        self.peers = {node: next(addresses) for node in self.nodes}
        self.shop = next(addresses)
        self.balanced = balanced and size > 1
        self.entry = next(addresses) if self.balanced else self.nodes["node-1"]
        self.secret_key = secrets.token_hex()
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.clock = clock(0)

    def start(self) -> None:
        for node in self.nodes:
            self.start_node(node, join=[] if node == "node-1" else [self.peers["node-1"]])
            self.wait_until_ready(node)
            if node != "node-1":
                self.run(f"cluster promote {node.removeprefix('node-')}", attempts=20)
        if self.balanced:
            servers = "".join(f"  server {node} {address}\n" for node, address in self.nodes.items())
            (self.folder / "haproxy.cfg").write_text(HAPROXY.format(address=self.entry) + servers)
            self.spawn("haproxy", ["haproxy", "-db", "-f", "haproxy.cfg"], {})
            self.wait_until_serving("haproxy", self.entry, "/readyz")

    def restart_on(self, day: int) -> None:
        """A running node ignores a step of its clock, but a cluster that starts later catches up.

        The nodes are killed, because a graceful stop waits seconds for another node to take over.
        """
        self.kill(*self.running_nodes())
        self.clock = clock(day)
        self.restart()

    def restart(self) -> None:
        """Starts all nodes again after they were killed."""
        for node in self.nodes:
            self.start_node(node, join=[peer for other, peer in self.peers.items() if other != node])
        for node in self.nodes:
            self.wait_until_ready(node)

    def start_node(self, node: str, join: list[str]) -> None:
        options = f"--data {node} --node {node.removeprefix('node-')} --listen {self.nodes[node]}"
        options += f" --peer-listen {self.peers[node]}" + (f" --join {','.join(join)}" if join else "")
        self.spawn(node, [str(self.binary), "serve", *options.split()], self.clock)

    @contextmanager
    def open_shop(self, **more: str) -> Iterator[None]:
        """Runs the shop as the tutorial does, with `more` variables. Afterwards the nodes have all of its events."""
        entries = [self.entry] if self.balanced else list(self.nodes.values())
        settings = {
            "SHOP_SECRET_KEY": self.secret_key,
            "SHOP_FLAGS_URL": ",".join(f"http://{one}" for one in entries),
            "OTEL_SERVICE_NAME": "shop",
            "OTEL_EXPORTER_OTLP_ENDPOINT": f"http://{self.entry}",
            "OTEL_EXPORTER_OTLP_PROTOCOL": "http/protobuf",
        }
        self.start_service("shop", "app.py", self.shop, settings | more)
        yield
        self.processes["shop"].terminate()
        if status := self.reap("shop"):
            raise RuntimeError(f"the shop exited with status {status}")

    def start_service(self, name: str, source: str, address: str, variables: dict[str, str]) -> None:
        """Runs a Flask application under OpenTelemetry's automatic instrumentation."""
        instrument = str(Path(sys.executable).with_name("opentelemetry-instrument"))
        flask = [sys.executable, "-m", "flask", "--app", str(Path(__file__).resolve().with_name(source))]
        self.spawn(name, [instrument, *flask, "run", "--port", address.split(":")[1]], variables | self.clock)
        self.wait_until_serving(name, address, "/")

    def start_even_split(self, flag: str, options: str) -> None:
        """Creates a boolean flag and starts an experiment of the same name, with fixed and equal weights."""
        self.run(f"flag set {flag} --type boolean --variant on=true --variant off=false --default off --safe off")
        self.run(f"experiment create {flag} --flag {flag} --arm off --arm on --established on --policy fixed {options}")
        self.run(f"experiment start {flag}")

    def kill_leader(self) -> str:
        node = f"node-{self.read('cluster status')['leader']}"
        self.kill(node)
        return node

    def running_nodes(self) -> list[str]:
        return [node for node in self.nodes if node in self.processes]

    def run(self, line: str, attempts: int = 1) -> str:
        command = [str(self.binary), "--server", self.nodes[self.running_nodes()[0]], *shlex.split(line)]
        for _ in range(attempts):
            ended = subprocess.run(command, env=ENVIRONMENT | self.clock, capture_output=True, text=True, check=False)
            if ended.returncode == 0:
                return ended.stdout
            time.sleep(0.5)
        raise RuntimeError(f"featureops {line}: {ended.stdout}{ended.stderr}")

    def read(self, line: str) -> Any:
        return json.loads(self.run(f"{line} -o json", attempts=10))

    def spawn(self, name: str, command: list[str], variables: dict[str, str]) -> None:
        with (self.folder / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(
                command, cwd=self.folder, env=ENVIRONMENT | variables, stdout=log, stderr=log
            )

    def kill(self, *names: str) -> None:
        for name in names:
            self.processes[name].kill()
        for name in names:
            self.reap(name)

    def reap(self, name: str) -> int:
        status = self.processes[name].wait(TIMEOUT_SECONDS)
        pid = self.processes.pop(name).pid
        # libfaketime leaves these behind when its process is killed or replaced by another program.
        for leftover in (f"faketime_shm_{pid}", f"sem.faketime_sem_{pid}"):
            Path("/dev/shm", leftover).unlink(missing_ok=True)
        return status

    def wait_until_ready(self, node: str) -> None:
        self.wait_until_serving(node, self.nodes[node], "/readyz")

    def wait_until_serving(self, name: str, address: str, path: str) -> None:
        def answers() -> bool:
            if (status := self.processes[name].poll()) is not None:
                raise RuntimeError(f"{name} exited with status {status}")
            with suppress(OSError), closing(HTTPConnection(address, timeout=10)) as connection:
                connection.request("GET", path)
                return connection.getresponse().status == HTTPStatus.OK
            return False

        wait_for(f"{name} to serve {path}", answers)


@contextmanager
def deploy(binary: Path, size: int, balanced: bool = True) -> Iterator[Deployment]:
    """Starts the nodes, prints the end of each log after an error, and leaves no process behind."""
    with TemporaryDirectory() as folder:
        deployment = Deployment(binary, Path(folder), size, balanced)
        try:
            deployment.start()
            yield deployment
        except Exception:
            for log in sorted(deployment.folder.glob("*.log")):
                print(f"-- {log.name}", *log.read_text().splitlines()[-20:], sep="\n", file=sys.stderr)
            raise
        finally:
            deployment.kill(*deployment.processes)
