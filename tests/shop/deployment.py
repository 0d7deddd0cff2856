"""Runs featureops nodes and the shop on loopback, with clocks moved forward by whole days."""

import os
import secrets
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path

from harness import Cluster, free_address, spawn, temporary_folder, wait_for

TIMEOUT_SECONDS = 120
ENVIRONMENT = os.environ | {"PYTHONDONTWRITEBYTECODE": "1"}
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


def wait_until(what: str, done: Callable[[], object]) -> None:
    wait_for(what, done, seconds=TIMEOUT_SECONDS, pause=0.1)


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


def kill_and_clean_up(process: subprocess.Popen[bytes]) -> None:
    """libfaketime leaves files behind when its process is killed or replaced by another program."""
    process.kill()
    process.wait()
    for leftover in (f"faketime_shm_{process.pid}", f"sem.faketime_sem_{process.pid}"):
        Path("/dev/shm", leftover).unlink(missing_ok=True)


class Deployment:
    """The shop and its services around a cluster. With several nodes and `balanced`, HAProxy stands between them."""

    def __init__(self, stack: ExitStack, cluster: Cluster, balanced: bool) -> None:
        self.stack, self.cluster, self.folder = stack, cluster, cluster.folder
        self.shop = free_address()
        self.balanced = balanced and len(cluster.nodes) > 1
        self.entry = free_address() if self.balanced else cluster.address
        self.secret_key = secrets.token_hex()
        self.services: dict[str, subprocess.Popen[bytes]] = {}
        self.clock = clock(0)
        if self.balanced:
            servers = "".join(f"  server node-{number} {node.address}\n" for number, node in cluster.nodes.items())
            (self.folder / "haproxy.cfg").write_text(HAPROXY.format(address=self.entry) + servers)
            self.spawn("haproxy", ["haproxy", "-db", "-f", "haproxy.cfg"], {})
            self.wait_until_serving("haproxy", self.entry, "/readyz")

    def restart_on(self, day: int) -> None:
        """A running node ignores a step of its clock, but a cluster that starts later catches up.

        The nodes are killed, because a graceful stop waits seconds for another node to take over.
        """
        self.cluster.kill()
        self.clock = clock(day)
        self.restart()

    def restart(self) -> None:
        """Starts all nodes again after they were killed. Each may join through any of the others."""
        self.cluster.variables = ENVIRONMENT | self.clock
        for number, node in self.cluster.nodes.items():
            node.variables = self.cluster.variables
            if "--join" in node.options:
                del node.options[node.options.index("--join") :]
            if others := [peer for other, peer in self.cluster.peers.items() if other != number]:
                node.options += ["--join", ",".join(others)]
        self.cluster.start()
        for node in self.cluster.nodes.values():
            self.stack.callback(kill_and_clean_up, node.process)

    @contextmanager
    def open_shop(self, **more: str) -> Iterator[None]:
        """Runs the shop as the tutorial does, with `more` variables. Afterwards the nodes have all of its events."""
        entries = [self.entry] if self.balanced else [node.address for node in self.cluster.nodes.values()]
        settings = {
            "SHOP_SECRET_KEY": self.secret_key,
            "SHOP_FLAGS_URL": ",".join(f"http://{one}" for one in entries),
            "OTEL_SERVICE_NAME": "shop",
            "OTEL_EXPORTER_OTLP_ENDPOINT": f"http://{self.entry}",
            "OTEL_EXPORTER_OTLP_PROTOCOL": "http/protobuf",
        }
        self.start_service("shop", "app.py", self.shop, settings | more)
        yield
        self.services["shop"].terminate()
        if status := self.services["shop"].wait(TIMEOUT_SECONDS):
            raise RuntimeError(f"the shop exited with status {status}")

    def start_service(self, name: str, source: str, address: str, variables: dict[str, str]) -> None:
        """Runs a Flask application under OpenTelemetry's automatic instrumentation."""
        instrument = str(Path(sys.executable).with_name("opentelemetry-instrument"))
        flask = [sys.executable, "-m", "flask", "--app", str(Path(__file__).resolve().with_name(source))]
        # Flask writes to the service's log file only if no other handler takes its warnings.
        exported_logs = {"OTEL_PYTHON_LOG_HANDLER_LEVEL": "error"}
        command = [instrument, *flask, "run", "--port", address.split(":")[1]]
        self.spawn(name, command, exported_logs | variables | self.clock)
        self.wait_until_serving(name, address, "/")

    def start_even_split(self, flag: str, options: str) -> None:
        """Creates a boolean flag and starts an experiment of the same name, with fixed and equal weights."""
        self.cluster.run(
            f"flag set {flag} --type boolean --variant on=true --variant off=false --default off --safe off"
        )
        self.cluster.run(
            f"experiment create {flag} --flag {flag} --arm off --arm on --established on --policy fixed {options}"
        )
        self.cluster.run(f"experiment start {flag}")

    def spawn(self, name: str, command: list[str], variables: dict[str, str]) -> None:
        """Starts a service, which logs to `NAME.log`."""
        log = self.folder / f"{name}.log"
        self.services[name] = spawn(self.stack, command, self.folder, variables=ENVIRONMENT | variables, log=log)
        self.stack.callback(kill_and_clean_up, self.services[name])

    def kill_service(self, name: str) -> None:
        kill_and_clean_up(self.services.pop(name))

    def wait_until_serving(self, name: str, address: str, path: str) -> None:
        def answers() -> bool:
            if (status := self.services[name].poll()) is not None:
                raise RuntimeError(f"{name} exited with status {status}")
            with suppress(OSError), closing(HTTPConnection(address, timeout=10)) as connection:
                connection.request("GET", path)
                return connection.getresponse().status == HTTPStatus.OK
            return False

        wait_until(f"{name} to serve {path}", answers)


@contextmanager
def deploy(size: int, balanced: bool = True) -> Iterator[Deployment]:
    """Starts the nodes, prints the end of each log after an error, and leaves no process behind."""
    with ExitStack() as stack:
        folder = temporary_folder(stack)
        try:
            yield Deployment(stack, Cluster(stack, size, folder=folder, variables=ENVIRONMENT, logs=True), balanced)
        except Exception:
            for log in sorted(folder.glob("*.log")):
                print(f"-- {log.name}", *log.read_text().splitlines()[-20:], sep="\n", file=sys.stderr)
            raise
