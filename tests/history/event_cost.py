"""Compares what storing an event costs with FEATUREOPS_OLDER_BIN and with FEATUREOPS_BIN, in one run.

Both nodes run the same experiments, which share a metric and all users. They take turns in short rounds, so that a busy
machine slows both alike. The run fails if the median round costs over a tenth more with the newer binary.
"""

import argparse
import csv
import itertools
import json
import random
import statistics
import sys
import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path

from harness import BINARY, RUN_VARIABLES, Client, free_address, spawn, temporary_folder, wait_for

MAX_RATIO = 1.1
EXPERIMENTS = 4

Row = dict[str, str]


class Server:
    """A node of one binary, whose users are in every experiment."""

    def __init__(self, stack: ExitStack, binary: str, user_count: int) -> None:
        self.client = Client(free_address())
        self.folder = temporary_folder(stack)
        command = [binary, "serve", "--listen", self.client.address, "--data=data", "--set=log_filter=error"]
        self.process = spawn(stack, command, self.folder)
        wait_for("the node", lambda: self.client.request("/readyz")[0] == HTTPStatus.OK, ignoring=(OSError,))
        self.client.run("history flush", attempts=60)
        self.table = Path(self.folder, "rows.csv")
        self.new_devices = itertools.count()
        self.rounds = itertools.count()

        self.client.run("metric set order --kind mean")
        for number in range(EXPERIMENTS):
            self.client.run(f"flag create flag-{number}")
            self.client.run(f"experiment run flag-{number} --name test-{number} --metric order")

        self.receipts = self.evaluate_first_flag(user_count)
        for number in range(1, EXPERIMENTS):
            rows = ({"unit": f"user-{user}", "variant": ("off", "on")[user % 2]} for user in range(user_count))
            self.write(rows)
            self.client.run(f"exposure send --experiment test-{number} --file {self.table}")

    def evaluate_first_flag(self, user_count: int) -> list[str]:
        """Returns each user's receipt."""
        connection = HTTPConnection(self.client.address)
        receipts = []
        for user in range(user_count):
            request = {"environment": "production", "flag": "flag-0", "context": {"targetingKey": f"user-{user}"}}
            headers = {"content-type": "application/json"}
            connection.request("POST", "/featureops.v1.EvaluationService/Evaluate", json.dumps(request), headers)
            receipts.append(json.load(connection.getresponse())["receipt"])
        connection.close()
        return receipts

    def write(self, rows: Iterable[Row]) -> None:
        table = list(rows)
        with self.table.open("w", newline="") as file:
            writer = csv.DictWriter(file, list(table[0]))
            writer.writeheader()
            writer.writerows(table)

    def processor_seconds(self) -> float:
        """Reads Linux's processor clock of the node's process, which includes the threads that have ended."""
        return time.clock_gettime(~self.process.pid << 3 | 2)

    def counted(self) -> int:
        events = self.client.read("event list")["events"]
        return sum(int(event.get("counted", 0)) for event in events if event["name"] == "order")

    def write_events(self, users: list[int], columns: Callable[["Server", int], Row]) -> None:
        self.write({"unit": f"user-{user}", "metric": "order", "value": "1"} | columns(self, user) for user in users)

    def event_seconds(self, event_count: int) -> float:
        """Sends the table. Returns the processor time from an event's arrival until the history has written it."""
        counted = self.counted()
        before = self.processor_seconds()
        self.client.run(f"outcome send --file {self.table} --producer round-{next(self.rounds)}")
        self.client.run("history flush")
        seconds = self.processor_seconds() - before
        if self.counted() != counted + event_count:
            raise RuntimeError("some events did not count, so their cost says nothing")
        return seconds / event_count


NEW_DEVICES = "with both ids, each from a new device"
# Links slow every later event down, so the kinds that make them come last.
KINDS: dict[str, Callable[[Server, int], Row]] = {
    "plain": lambda _server, _user: {},
    "with a receipt": lambda server, user: {"receipt": server.receipts[user]},
    "with both ids": lambda _server, user: {"attribute.anonymousId": f"device-{user}"},
    NEW_DEVICES: lambda server, _user: {"attribute.anonymousId": f"new-device-{next(server.new_devices)}"},
}


def measure(servers: list[Server], kind: str, users: list[int], rounds: int) -> list[list[float]]:
    """Returns each round's cost with each server. The servers take turns in going first."""
    pairs = []
    for number in range(rounds):
        if number == 0 or kind == NEW_DEVICES:
            for server in servers:
                server.write_events(users, KINDS[kind])
        step = -1 if number % 2 else 1
        pairs.append([server.event_seconds(len(users)) for server in servers[::step]][::step])
    return pairs


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--users", type=int, default=5_000)
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--events", type=int, default=60_000, help="in each round")
    options = parser.parse_args()

    older_binary = RUN_VARIABLES.get("FEATUREOPS_OLDER_BIN")
    if not older_binary:
        parser.error("set FEATUREOPS_OLDER_BIN to the binary to compare with")

    rng = random.Random(1)
    is_within_limit = True
    with ExitStack() as stack:
        servers = [Server(stack, binary, options.users) for binary in (str(Path(older_binary).resolve()), BINARY)]
        users = rng.choices(range(options.users), k=options.events)
        for name in KINDS:
            # A new link costs several times as much as an event.
            pairs = measure(servers, name, users[:: 8 if name == NEW_DEVICES else 1], options.rounds)
            older, newer = (1e6 * statistics.median(column) for column in zip(*pairs, strict=True))
            ratio = statistics.median(new / old for old, new in pairs)
            print(f"{name:<40} older {older:6.2f} µs  newer {newer:6.2f} µs  {ratio:.2f}x")
            is_within_limit &= ratio <= MAX_RATIO

    if not is_within_limit:
        print(f"The newer binary costs more than {MAX_RATIO} times as much as the older one.", file=sys.stderr)
    return 0 if is_within_limit else 1


if __name__ == "__main__":
    sys.exit(main())
