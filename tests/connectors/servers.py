"""Starts featureops nodes, Redis and librdkafka's mock Kafka cluster on loopback."""

import json
import os
import re
import shlex
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from node_process import free_port, start_node, wait_until_ready

ROOT = Path(__file__).resolve().parents[2]
BINARY = os.path.abspath(
    os.environ.get("FEATUREOPS_BIN", ROOT / "target/debug/featureops")
)
# Nothing else is inherited, and keys are always set, so no process looks for cloud credentials.
ENVIRONMENT = {
    "PATH": os.environ["PATH"],
    "AWS_ACCESS_KEY_ID": "test",
    "AWS_SECRET_ACCESS_KEY": "test",
}
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
EXPERIMENT = "environments/production/experiments/checkout"


def wait_for(read: Callable[[], object], expected: object = True) -> None:
    deadline = time.monotonic() + 90
    while True:
        try:
            found = read()
        except (OSError, subprocess.CalledProcessError) as error:
            found = error
        if found == expected:
            return
        assert time.monotonic() < deadline, f"expected {expected!r}, found {found!r}"
        time.sleep(0.05)


def execute(*command: str, stdin: str = "") -> str:
    return subprocess.check_output(
        command, input=stdin, text=True, env=ENVIRONMENT, timeout=90
    )


def http(url: str, body: bytes | None = None, method: str | None = None) -> bytes:
    request = urllib.request.Request(
        url, body, {"content-type": "application/json"}, method=method
    )
    with HTTP.open(request, timeout=30) as response:
        return bytes(response.read())


class Sandbox(ExitStack):
    """A temporary folder and the processes that run in it."""

    def __init__(self) -> None:
        super().__init__()
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory()))

    def spawn(self, *command: str, log: str = "") -> subprocess.Popen[bytes]:
        stderr = self.enter_context((self.folder / log).open("wb")) if log else None
        process = subprocess.Popen(
            command,
            cwd=self.folder,
            env=ENVIRONMENT,
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=stderr,
        )
        self.enter_context(process)
        self.callback(process.kill)
        return process


class Node:
    def __init__(self, sandbox: Sandbox, settings: dict[str, object]) -> None:
        self.sandbox, self.address = sandbox, f"127.0.0.1:{free_port()}"
        data = tempfile.mkdtemp(dir=sandbox.folder)
        self.settings = {
            "data": data,
            "log_filter": "off,featureops_server=warn",
            **settings,
        }
        self.start()

    def start(self) -> None:
        options = [f"--set={key}={value}" for key, value in self.settings.items()]
        self.process = start_node(self.sandbox, BINARY, self.sandbox.folder, self.address, *options, variables=ENVIRONMENT)
        wait_until_ready(self.process, self.address)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def run(self, line: str) -> str:
        return execute(BINARY, "--server", self.address, *shlex.split(line))

    def get(self, path: str) -> str:
        return http(f"http://{self.address}/{path}").decode()

    def post(self, path: str, **body: object) -> Any:
        return json.loads(
            http(f"http://{self.address}/{path}", json.dumps(body).encode())
        )

    def call(self, method: str, **body: object) -> Any:
        return self.post(f"featureops.v1.{method}", **body)

    def connector(self, name: str) -> Any:
        return next(
            one
            for one in self.call("ConnectorService/ListConnectors")["connectors"]
            if one["id"] == name
        )

    def count(self, name: str, field: str) -> int:
        return int(self.connector(name).get(field, 0))

    def wait_healthy(self, *names: str, healthy: bool = True) -> None:
        wait_for(
            lambda: [
                one
                for one in map(self.connector, names)
                if one.get("healthy", False) != healthy
            ],
            [],
        )

    def start_experiment(
        self, policy: str = "--policy fixed", rules: str = "", start: str = ""
    ) -> None:
        self.run("metric set revenue --kind mean --direction higher")
        self.run(
            f"flag set checkout --type string --variant a=a --variant b=b --default a --safe a {rules}"
        )
        self.run(
            "experiment create checkout --flag checkout --arm a --arm b --established b "
            f"--primary-metric revenue {policy}"
        )
        self.run(f"experiment start checkout {start}")

    def totals(self) -> list[tuple[str, int, float]]:
        """Users and revenue per arm."""
        arms = self.call("ExperimentService/GetExperimentStatus", name=EXPERIMENT)[
            "arms"
        ]
        return [
            (
                arm["variant"],
                int(arm.get("units", 0)),
                arm["metrics"][0].get("total", 0),
            )
            for arm in arms
        ]


def cluster(sandbox: Sandbox, settings: dict[str, object]) -> list[Node]:
    nodes: list[Node] = []
    for number in (1, 2, 3):
        join = nodes[0].settings["peer_listen"] if nodes else ""
        own = {"node": number, "peer_listen": f"127.0.0.1:{free_port()}", "join": join}
        nodes.append(Node(sandbox, settings | own))
        if join:
            wait_for(lambda: bool(nodes[0].run(f"cluster promote {len(nodes)}")))
    return nodes


def kill_leader(nodes: list[Node]) -> Node:
    """Kills the leader, removes it from the list, and waits for the next one."""

    def leaders() -> list[Node]:
        return [
            node for node in nodes if "\nfeatureops_raft_leads 1" in node.get("metrics")
        ]

    wait_for(lambda: len(leaders()), 1)
    leader = leaders()[0]
    leader.kill()
    nodes.remove(leader)
    wait_for(lambda: len(leaders()), 1)
    return leader


class Kafka:
    """Topics have four partitions, each of which keeps its newest 5 MB."""

    def __init__(self, sandbox: Sandbox, *topics: str) -> None:
        # The mock in Debian's kcat garbles the answer to a request for several offsets.
        mock = "from confluent_kafka import Producer; p = Producer({'test.mock.num.brokers': 1}); p.poll(86_400)"
        sandbox.spawn(sys.executable, "-c", mock, log="kafka.log")

        def ports() -> list[str]:
            return re.findall(
                r"replaced with 127.0.0.1:(\d+)\s",
                (sandbox.folder / "kafka.log").read_text(),
            )

        wait_for(lambda: bool(ports()))
        self.port = int(ports()[0])
        self.address = f"127.0.0.1:{self.port}"
        for topic in topics:
            execute("kcat", "-b", self.address, "-L", "-t", topic)

    def produce(
        self, topic: str, partition: int, records: Iterable[str], codec: str = "none"
    ) -> None:
        options = f"-P -b {self.address} -t {topic} -p {partition} -z {codec} -X linger.ms=100"
        execute("kcat", *options.split(), stdin="\n".join(records) + "\n")

    def consume(self, topic: str) -> list[str]:
        options = f"-C -b {self.address} -t {topic} -p 0 -o beginning -e -q -X fetch.wait.max.ms=10"
        return execute("kcat", *options.split()).splitlines()


class Redis:
    def __init__(self, sandbox: Sandbox) -> None:
        self.sandbox, self.port = sandbox, str(free_port())
        self.url = f"redis://:hunter2@127.0.0.1:{self.port}"
        self.start()

    def start(self) -> None:
        options = f"--bind 127.0.0.1 --port {self.port} --requirepass hunter2"
        self.process = self.sandbox.spawn("redis-server", *options.split())
        wait_for(lambda: self.run("ping"), "PONG\n")

    def run(self, line: str) -> str:
        return execute(
            "redis-cli",
            "-p",
            self.port,
            "-a",
            "hunter2",
            "--no-auth-warning",
            *line.split(),
        )


def viewed(user: int, **attributes: str) -> str:
    properties = {
        "experiment_id": "checkout",
        "variation_id": "ab"[user % 2],
        **attributes,
    }
    return json.dumps(
        {
            "type": "track",
            "event": "Experiment Viewed",
            "userId": user,
            "properties": properties,
        }
    )


def ordered(user: int) -> str:
    return json.dumps(
        {
            "type": "track",
            "event": "Order Completed",
            "userId": user,
            "properties": {"revenue": 2.5},
        }
    )


def one_order_each(users: int) -> list[tuple[str, int, float]]:
    return [(arm, users // 2, users // 2 * 2.5) for arm in "ab"]
