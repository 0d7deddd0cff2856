"""Starts featureops nodes, Redis and librdkafka's mock Kafka cluster on loopback."""

import json
import os
import re
import subprocess
import sys
import tempfile
import urllib.request
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from typing import Any

from harness import CallError, Cluster, CommandError, Node, free_port, spawn, temporary_folder, wait_for_value

# Nothing else is inherited, and keys are always set, so no process looks for cloud credentials.
ENVIRONMENT = {
    "PATH": os.environ["PATH"],
    "AWS_ACCESS_KEY_ID": "test",
    "AWS_SECRET_ACCESS_KEY": "test",
}
HTTP = urllib.request.build_opener(urllib.request.ProxyHandler({}))
WARNINGS: dict[str, object] = {"log_filter": "off,featureops_server=warn"}
COMMAND_SECONDS = 90
EXPERIMENT = "environments/production/experiments/checkout"


def eventually(read: Callable[[], object], expected: object = True) -> None:
    """Waits for a value, also while the server that has it is down."""
    wait_for_value(read, expected, ignoring=(OSError, subprocess.CalledProcessError, CallError, CommandError))


def execute(*command: str, stdin: str = "") -> str:
    """A surrogate in `stdin` stands for a byte that is not UTF-8."""
    return subprocess.check_output(
        command, input=stdin, text=True, errors="surrogateescape", env=ENVIRONMENT, timeout=COMMAND_SECONDS
    )


def http(url: str, body: bytes | None = None, method: str | None = None) -> bytes:
    request = urllib.request.Request(url, body, {"content-type": "application/json"}, method=method)
    with HTTP.open(request, timeout=30) as response:
        return bytes(response.read())


class Sandbox(ExitStack):
    """A temporary folder and the processes that run in it."""

    def __init__(self) -> None:
        super().__init__()
        self.folder = temporary_folder(self)

    def spawn(self, *command: str, log: str = "") -> subprocess.Popen[bytes]:
        return spawn(self, command, self.folder, variables=ENVIRONMENT, log=self.folder / log if log else None)


def start_node(sandbox: Sandbox, settings: dict[str, object]) -> Node:
    own = {"data": tempfile.mkdtemp(dir=sandbox.folder), **WARNINGS, **settings}
    node = Node(sandbox, settings=own, folder=sandbox.folder, variables=ENVIRONMENT)
    node.command_seconds = COMMAND_SECONDS
    return node.start()


def start_cluster(sandbox: Sandbox, settings: dict[str, object]) -> list[Node]:
    cluster = Cluster(sandbox, size=0, settings=WARNINGS | settings, folder=sandbox.folder, variables=ENVIRONMENT)
    cluster.command_seconds = COMMAND_SECONDS
    return [cluster.add() for _ in range(3)]


def connector_status(node: Node, name: str) -> Any:
    return next(one for one in node.call("ConnectorService/ListConnectors")["connectors"] if one["id"] == name)


def connector_count(node: Node, name: str, field: str) -> int:
    return int(connector_status(node, name).get(field, 0))


def wait_healthy(node: Node, *names: str, healthy: bool = True) -> None:
    def others() -> list[Any]:
        statuses = [connector_status(node, name) for name in names]
        return [status for status in statuses if status.get("healthy", False) != healthy]

    eventually(others, [])


def start_experiment(node: Node, policy: str = "--policy fixed", rules: str = "", start: str = "") -> None:
    node.run("metric set revenue --kind mean --direction higher")
    node.run(f"flag set checkout --type string --variant a=a --variant b=b --default a --safe a {rules}")
    arms = "--arm a --arm b --established b"
    node.run(f"experiment create checkout --flag checkout {arms} --primary-metric revenue {policy}")
    node.run(f"experiment start checkout {start}")


def arm_totals(node: Node) -> list[tuple[str, int, float]]:
    """Users and revenue per arm."""
    arms = node.call("ExperimentService/GetExperimentStatus", name=EXPERIMENT)["arms"]
    return [(arm["variant"], int(arm.get("units", 0)), arm["metrics"][0].get("total", 0)) for arm in arms]


def kill_leader(nodes: list[Node]) -> Node:
    """Kills the leader, removes it from the list, and waits for the next one."""

    def leaders() -> list[Node]:
        return [node for node in nodes if "\nfeatureops_raft_leads 1" in node.get("/metrics")]

    eventually(lambda: len(leaders()), 1)
    leader = leaders()[0]
    leader.kill()
    nodes.remove(leader)
    eventually(lambda: len(leaders()), 1)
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

        eventually(lambda: bool(ports()))
        self.port = int(ports()[0])
        self.address = f"127.0.0.1:{self.port}"
        for topic in topics:
            execute("kcat", "-b", self.address, "-L", "-t", topic)

    def produce(self, topic: str, partition: int, records: Iterable[str], codec: str = "none") -> None:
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
        eventually(lambda: self.run("ping"), "PONG\n")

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
