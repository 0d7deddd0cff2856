"""Compares the processor time of a span with FEATUREOPS_OLDER_BIN and with FEATUREOPS_BIN, in one run.

Both clusters get the same gzipped batches, and take turns in short rounds, so that a busy machine slows both alike.
A trace has ten spans in three services, each with 15 attributes, and its root span reads the flags.
The run fails if a case misses its target.
"""

import argparse
import gzip
import random
import struct
import sys
import time
from collections.abc import Iterable
from contextlib import ExitStack
from dataclasses import dataclass
from functools import cache
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path

from harness import BINARY, RUN_VARIABLES, Client, free_address, spawn, temporary_folder, wait_for

INTERNAL, SERVER, CLIENT = 1, 2, 3
TRACES_PER_BATCH = 200
BATCHES_PER_ROUND = 10
ROUTES = 20
# In the order in which they end. The last is the root.
SPANS = [
    *(("stock", kind) for kind in (CLIENT, INTERNAL, SERVER)),
    *(("checkout", kind) for kind in (CLIENT, CLIENT, INTERNAL, SERVER)),
    *(("gateway", kind) for kind in (CLIENT, INTERNAL, SERVER)),
]


@dataclass(frozen=True)
class Case:
    name: str
    flags: int
    nodes: int
    max_ratio: float


CASES = [
    Case("1 flag", flags=1, nodes=1, max_ratio=1 / 2),
    Case("50 flags", flags=50, nodes=1, max_ratio=1 / 4),
    Case("1 flag, leader of three", flags=1, nodes=3, max_ratio=1 / 3),
    Case("20 flags, leader of three", flags=20, nodes=3, max_ratio=1 / 3),
]


def varint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + varint(number >> 7)


def field(number: int, body: bytes) -> bytes:
    return varint(number << 3 | 2) + varint(len(body)) + body


def attributes(number: int, pairs: dict[str, str]) -> bytes:
    encoded = (field(1, name.encode()) + field(2, field(1, value.encode())) for name, value in pairs.items())
    return b"".join(field(number, pair) for pair in encoded)


@cache
def usual_attributes(route: int) -> bytes:
    pairs = {
        "http.request.method": "GET",
        "http.route": f"/api/v1/items{route}/{{id}}",
        "url.scheme": "https",
        "server.address": "shop.example",
        "server.port": "443",
        "network.protocol.version": "1.1",
        "network.peer.address": f"10.0.3.{route}",
        "network.peer.port": "51234",
        "client.address": f"10.1.7.{route}",
        "user_agent.original": "Mozilla/5.0 (X11; Linux x86_64) Firefox/128.0",
        "thread.name": f"worker-{route}",
        "thread.id": str(route),
        "code.function.name": f"shop.items{route}.show",
        "country": "DE",
    }
    return attributes(9, pairs)


@cache
def evaluation(flag: int, variant: str) -> bytes:
    pairs = {"key": f"f{flag}", "result.variant": variant, "result.reason": "split"}
    named = {f"feature_flag.{name}": value for name, value in pairs.items()}
    return field(2, b"feature_flag.evaluation") + attributes(3, named)


def batch(rng: random.Random, flags: int) -> bytes:
    services: dict[str, list[bytes]] = {"gateway": [], "checkout": [], "stock": []}
    for _ in range(TRACES_PER_BATCH):
        trace = rng.randbytes(16)
        route = rng.randrange(ROUTES)
        user = attributes(3, {"feature_flag.context.id": f"user-{rng.randrange(1_000_000)}"})
        variants = rng.choices(["on", "off"], [1, 3], k=flags)
        events = b"".join(field(11, evaluation(flag, variant) + user) for flag, variant in enumerate(variants))

        for position, (service, kind) in enumerate(SPANS):
            end = time.time_ns()
            start = end - int(1e6 * rng.lognormvariate(1 + position / 3, 0.3))
            name = f"GET /items{route}" if kind == SERVER else f"step-{position}"
            parts = [
                field(1, trace) + field(2, rng.randbytes(8)) + field(5, name.encode()),
                struct.pack("<BBBQBQ", 6 << 3, kind, 7 << 3 | 1, start, 8 << 3 | 1, end),
                usual_attributes(route) + attributes(9, {"url.path": f"/api/v1/items/{rng.getrandbits(32)}"}),
                events if position == len(SPANS) - 1 else field(4, trace[:8]),
            ]
            services[service].append(field(2, b"".join(parts)))
    return gzip.compress(b"".join(from_service(*group) for group in services.items()), 4)


def from_service(service: str, spans: Iterable[bytes]) -> bytes:
    resource = attributes(1, {"service.name": service, "service.version": "1.4.2", "host.name": f"{service}-1"})
    return field(1, field(1, resource) + field(2, b"".join(spans)))


class Nodes:
    """A cluster of one binary. The first node leads, and the last one receives the spans."""

    def __init__(self, stack: ExitStack, binary: str, case: Case) -> None:
        self.clients = [Client(free_address()) for _ in range(case.nodes)]
        self.pids: list[int] = []
        leader = self.clients[0]
        peers = [free_address() for _ in self.clients]
        for number, (client, peer) in enumerate(zip(self.clients, peers, strict=True), start=1):
            command = [binary, "serve", "--listen", client.address, "--data=data", "--set=log_filter=error"]
            command += ["--node", str(number), "--peer-listen", peer, *(["--join", peers[0]] if number > 1 else [])]
            self.pids.append(spawn(stack, command, temporary_folder(stack)).pid)
            wait_until_ready(client)
            if number > 1:
                leader.run(f"cluster promote {number}", attempts=60)

        for flag in range(case.flags):
            variants = "--type boolean --variant on=true --variant off=false --default off --safe off"
            leader.run(f"flag set f{flag} {variants}", attempts=10)
            guardrails = "--guardrail server_spans.error --guardrail server_spans.duration"
            leader.run(f"rollout start f{flag} --stages 25:1h,100 {guardrails}")

    def leader_seconds(self) -> float:
        """Reads Linux's processor clock of the leader's process, which includes the threads that have ended."""
        return time.clock_gettime(~self.pids[0] << 3 | 2)

    def send(self, bodies: list[bytes]) -> float:
        """Returns the leader's processor time."""
        connection = HTTPConnection(self.clients[-1].address)
        headers = {"content-type": "application/x-protobuf", "content-encoding": "gzip"}
        before = self.leader_seconds()
        for body in bodies:
            connection.request("POST", "/v1/traces", body, headers)
            response = connection.getresponse()
            response.read()
            if response.status != HTTPStatus.OK:
                raise RuntimeError(f"a batch was refused with status {response.status}")
        connection.close()
        return self.leader_seconds() - before


def wait_until_ready(client: Client) -> None:
    wait_for("the node", lambda: client.request("/readyz")[0] == HTTPStatus.OK, ignoring=(OSError,))


def measure(binaries: list[str], case: Case, rounds: int) -> list[float]:
    """Returns the microseconds per span of each binary."""
    rng = random.Random(1)
    seconds = [0.0] * len(binaries)
    with ExitStack() as stack:
        clusters = [Nodes(stack, binary, case) for binary in binaries]
        for number in range(rounds):
            bodies = [batch(rng, case.flags) for _ in range(BATCHES_PER_ROUND)]
            for index, cluster in list(enumerate(clusters))[:: -1 if number % 2 else 1]:
                seconds[index] += cluster.send(bodies)
        if any(cluster.clients[0].read("cluster status")["leader"] != "1" for cluster in clusters):
            raise RuntimeError("the leader changed, so its time says nothing")
    spans = rounds * BATCHES_PER_ROUND * TRACES_PER_BATCH * len(SPANS)
    return [1e6 * total / spans for total in seconds]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=10)
    options = parser.parse_args()
    older_binary = RUN_VARIABLES.get("FEATUREOPS_OLDER_BIN")
    if not older_binary:
        parser.error("set FEATUREOPS_OLDER_BIN to the binary of version 0.1.4")

    is_on_target = True
    for case in CASES:
        older, newer = measure([str(Path(older_binary).resolve()), BINARY], case, options.rounds)
        ratio = newer / older
        times = f"older {older:6.2f} µs  newer {newer:6.2f} µs"
        print(f"{case.name:<26} {times}  {ratio:.2f}x, target {case.max_ratio:.2f}x")
        is_on_target &= ratio <= case.max_ratio
    return 0 if is_on_target else 1


if __name__ == "__main__":
    sys.exit(main())
