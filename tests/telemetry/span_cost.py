"""Compares the processor time of a span with FEATUREOPS_OLDER_BIN and with FEATUREOPS_BIN, in one run.

Both clusters get the same gzipped batches, and take turns in short rounds, so that a busy machine slows both alike.
A trace has ten spans in three services, each with 15 attributes, and its root span reads the flags.
The run fails if the median round costs over a tenth more with the newer binary.
"""

import argparse
import gzip
import random
import statistics
import sys
import time
from contextlib import ExitStack
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path

from harness import BINARY, RUN_VARIABLES, Client, free_address, spawn, temporary_folder, wait_for
from harness.processor_time import processor_seconds
from telemetry.spans import ROOT, SPANS, description, evaluations, export, field, from_service, start_rollouts, times

MAX_RATIO = 1.1
TRACES_PER_BATCH = 200
BATCHES_PER_ROUND = 10
ROUTES = 20


@dataclass(frozen=True)
class Case:
    name: str
    flags: int
    nodes: int


CASES = [
    Case("1 flag", flags=1, nodes=1),
    Case("50 flags", flags=50, nodes=1),
    Case("1 flag, leader of three", flags=1, nodes=3),
    Case("20 flags, leader of three", flags=20, nodes=3),
]


def batch(rng: random.Random, flags: int) -> bytes:
    services: dict[str, list[bytes]] = {"gateway": [], "checkout": [], "stock": []}
    for _ in range(TRACES_PER_BATCH):
        trace = rng.randbytes(16)
        route = rng.randrange(ROUTES)
        user = f"user-{rng.randrange(1_000_000)}"
        variants = rng.choices(["on", "off"], [1, 3], k=flags)
        events = evaluations(dict(enumerate(variants)), user)

        for position, (service, _) in enumerate(SPANS):
            end = time.time_ns()
            start = end - int(1e6 * rng.lognormvariate(1 + position / 3, 0.3))
            ids = field(1, trace) + field(2, rng.randbytes(8))
            rest = events if position == ROOT else field(4, trace[:8])
            body = ids + times(start, end) + description(position, route, rng) + rest
            services[service].append(field(2, body))
    return gzip.compress(b"".join(from_service(*group) for group in services.items()), 4)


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

        start_rollouts(leader, case.flags)

    def leader_seconds(self) -> float:
        return processor_seconds(self.pids[0])

    def send(self, bodies: list[bytes]) -> float:
        """Returns the leader's processor time."""
        connection = HTTPConnection(self.clients[-1].address)
        before = self.leader_seconds()
        for body in bodies:
            status = export(connection, body)
            if status != HTTPStatus.OK:
                raise RuntimeError(f"a batch was refused with status {status}")
        connection.close()
        return self.leader_seconds() - before


def wait_until_ready(client: Client) -> None:
    wait_for("the node", lambda: client.request("/readyz")[0] == HTTPStatus.OK, ignoring=(OSError,))


def measure(binaries: list[str], case: Case, rounds: int) -> list[list[float]]:
    """Returns each round's microseconds per span with each binary. The binaries take turns in going first."""
    rng = random.Random(1)
    spans = BATCHES_PER_ROUND * TRACES_PER_BATCH * len(SPANS)
    pairs = []
    with ExitStack() as stack:
        clusters = [Nodes(stack, binary, case) for binary in binaries]
        for number in range(rounds):
            bodies = [batch(rng, case.flags) for _ in range(BATCHES_PER_ROUND)]
            step = -1 if number % 2 else 1
            pairs.append([1e6 * cluster.send(bodies) / spans for cluster in clusters[::step]][::step])
        if any(cluster.clients[0].read("cluster status")["leader"] != "1" for cluster in clusters):
            raise RuntimeError("the leader changed, so its time says nothing")
    return pairs


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=21)
    options = parser.parse_args()
    older_binary = RUN_VARIABLES.get("FEATUREOPS_OLDER_BIN")
    if not older_binary:
        parser.error("set FEATUREOPS_OLDER_BIN to the binary to compare with")

    is_within_limit = True
    for case in CASES:
        pairs = measure([str(Path(older_binary).resolve()), BINARY], case, options.rounds)
        older, newer = (statistics.median(column) for column in zip(*pairs, strict=True))
        ratio = statistics.median(new / old for old, new in pairs)
        print(f"{case.name:<26} older {older:6.2f} µs  newer {newer:6.2f} µs  {ratio:.2f}x")
        is_within_limit &= ratio <= MAX_RATIO

    if not is_within_limit:
        print(f"The newer binary costs more than {MAX_RATIO} times as much as the older one.", file=sys.stderr)
    return 0 if is_within_limit else 1


if __name__ == "__main__":
    sys.exit(main())
