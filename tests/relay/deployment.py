"""Clusters with tokens, their relays, and the requests that an application sends to either."""

import re
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

from harness import Client, Cluster, Node

REPORT = "/featureops.v1.TrackingService/ReportActivity"


@contextmanager
def empty_cluster() -> Iterator[Cluster]:
    """A cluster without nodes. Its nodes will keep logs, and its commands are not repeated."""
    with ExitStack() as stack:
        cluster = Cluster(stack, size=0, logs=True)
        cluster.read_attempts = 1
        cluster.command_seconds = 60
        cluster.request_seconds = 30
        yield cluster


def start_cluster(cluster: Cluster, size: int = 1, promote: bool = True) -> None:
    """Adds the nodes, and creates the admin token `root`."""
    for _ in range(size):
        cluster.add(promote=promote)
    cluster.create_token("root", "--role admin")


def relay_options(cluster: Cluster, data: str) -> list[str]:
    """The options of a relay that follows the cluster's entry, or else all of its nodes."""
    file = cluster.folder / "edge.token"
    if not file.exists():
        file.touch(0o600)
        file.write_text(cluster.create_token("edge", "--role relay --in production"))
    upstream = cluster.url if cluster.entry else ",".join(node.url for node in cluster.nodes.values())
    return ["--upstream", upstream, "--token-file", str(file), "--data", data]


def new_relay(cluster: Cluster, data: str, *options: str) -> Node:
    """A relay that has not started yet. Its log is named after its data folder, and its metrics need no token."""
    arguments = [*relay_options(cluster, data), "--set", "metrics_need_token=false", *options]
    relay = Node(cluster.stack, *arguments, command="relay", folder=cluster.folder, log=cluster.folder / f"{data}.log")
    relay.request_seconds = cluster.request_seconds
    return relay


def start_relay(cluster: Cluster, *options: str) -> Node:
    """Starts a relay with the folder `relay`."""
    return new_relay(cluster, "relay", *options).start()


def evaluate_flag(server: Client, flag: str, user: str, token: str) -> Any:
    return server.fetch(f"/ofrep/v1/evaluate/flags/{flag}", {"context": {"targetingKey": user}}, token)


def report_events(server: Client, outcomes: list[dict[str, Any]], token: str, **fields: object) -> tuple[int, str]:
    return server.request(REPORT, {"batchId": str(uuid.uuid4()), "outcomes": outcomes, **fields}, token)


def relay_metric(relay: Client, name: str) -> float:
    """The sum of the metric's series."""
    text = relay.request("/metrics")[1]
    values = re.findall(rf"^featureops_relay_{name}(?:{{.*}})? (\S+)$", text, re.MULTILINE)
    assert values, f"no {name} in {text}"
    return sum(map(float, values))


def received_count(cluster: Cluster, event: str) -> int:
    events = cluster.read("event list").get("events", [])
    return sum(int(own.get("received", 0)) for own in events if own["name"] == event)
