"""Compares what a write costs with FEATUREOPS_OLDER_BIN and with FEATUREOPS_BIN, in one run.

Both nodes get the same flags, of which some have a rollout or an experiment. They take turns in short rounds, so that
a busy machine slows both alike. The run fails if the median round costs over a tenth more with the newer binary.
"""

import argparse
import itertools
import json
import statistics
import sys
import time
from contextlib import ExitStack
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path

from harness import BINARY, RUN_VARIABLES, Client, free_address, spawn, temporary_folder, wait_for

HERE = "environments/production"
MAX_RATIO = 1.1
IMPORTED_AT_ONCE = 500
RELEASES_OF_EACH_KIND = 5
# Without a rollout or an experiment, with a rollout, and with an experiment.
KEYS = (f"flag-{2 * RELEASES_OF_EACH_KIND}", "flag-0", f"flag-{RELEASES_OF_EACH_KIND}")


class Server:
    """A node of one binary, and one connection to its JSON API."""

    def __init__(self, stack: ExitStack, binary: str, flag_count: int) -> None:
        self.client = Client(free_address())
        command = [binary, "serve", "--listen", self.client.address, "--set=log_filter=error"]
        self.process = spawn(stack, command, temporary_folder(stack))
        wait_for("the node", lambda: self.client.request("/readyz")[0] == HTTPStatus.OK, ignoring=(OSError,))
        self.numbers = itertools.count()
        self.fill(flag_count)
        self.connection = HTTPConnection(self.client.address)
        stack.callback(self.connection.close)

    def fill(self, flag_count: int) -> None:
        for first in range(0, flag_count, IMPORTED_AT_ONCE):
            numbers = range(first, min(first + IMPORTED_AT_ONCE, flag_count))
            flags = [definition(f"flag-{number}") for number in numbers]
            self.client.call("EnvironmentService/ImportFlags", parent=HERE, flags=flags)

        for number in range(RELEASES_OF_EACH_KIND):
            rollout = {"name": f"{HERE}/rollouts/flag-{number}", "byTime": True}
            self.client.call("RolloutService/StartRollout", rollout=rollout)
            self.client.run(f"experiment run flag-{RELEASES_OF_EACH_KIND + number} --metric purchase")

    def call(self, method: str, body: dict[str, object]) -> None:
        headers = {"content-type": "application/json", "featureops-principal": "human:benchmark"}
        request = {**body, "requestId": f"request-{next(self.numbers)}"}
        self.connection.request("POST", f"/featureops.v1.{method}", json.dumps(request), headers)
        response = self.connection.getresponse()
        text = response.read()
        if response.status != HTTPStatus.OK:
            raise RuntimeError(f"{method}: HTTP {response.status}: {text!r}")

    def processor_seconds(self) -> float:
        """Of the threads that run now, from the scheduler, which counts nanoseconds."""
        threads = Path(f"/proc/{self.process.pid}/task").glob("*/schedstat")
        return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9

    def write_seconds(self, key: str, count: int) -> float:
        """The processor time of one write of a flag's description."""
        before = self.processor_seconds()
        for _ in range(count):
            flag = {"name": f"{HERE}/flags/{key}", "description": f"Edit {next(self.numbers)}"}
            self.call("FlagService/SetFlag", {"flag": flag, "updateMask": "description"})
        return (self.processor_seconds() - before) / count

    def kill_seconds(self, key: str, count: int) -> float:
        """The median time until a kill switch is acknowledged."""
        request: dict[str, object] = {"name": f"{HERE}/flags/{key}", "reason": "Benchmark"}
        durations = []
        for _ in range(count):
            start = time.perf_counter()
            self.call("AdministrationService/TripFlag", request)
            durations.append(time.perf_counter() - start)
            self.call("AdministrationService/ResumeFlag", request)
        return statistics.median(durations)


def definition(key: str) -> dict[str, object]:
    return {
        "name": f"{HERE}/flags/{key}",
        "type": "VALUE_TYPE_BOOLEAN",
        "variants": {"on": True, "off": False},
        "defaultVariant": "off",
        "safeVariant": "off",
    }


def compare(older_binary: str, flag_count: int, rounds: int, writes: int) -> bool:
    """Prints one line for each measure, and returns whether all are within the limit."""
    plain, in_rollout, in_experiment = KEYS

    # The kill switch is measured in a rollout, because an experiment allows only so many resumes.
    measures = {
        "write, processor time": lambda server: server.write_seconds(plain, writes),
        "write in a rollout, processor time": lambda server: server.write_seconds(in_rollout, writes),
        "write in an experiment, processor time": lambda server: server.write_seconds(in_experiment, writes),
        "kill switch in a rollout, latency": lambda server: server.kill_seconds(in_rollout, max(writes // 5, 1)),
    }

    is_within_limit = True
    with ExitStack() as stack:
        older = Server(stack, older_binary, flag_count)
        newer = Server(stack, BINARY, flag_count)
        for name, measure in measures.items():
            pairs = [(measure(older), measure(newer)) for _ in range(rounds)]
            older_ms, newer_ms = (1e3 * statistics.median(column) for column in zip(*pairs, strict=True))
            ratio = statistics.median(new / old for old, new in pairs)
            print(f"{flag_count:>6} flags  {name:<40} older {older_ms:7.3f} ms  newer {newer_ms:7.3f} ms  {ratio:.2f}x")
            is_within_limit &= ratio <= MAX_RATIO
    return is_within_limit


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--flags", type=int, nargs="+", default=[100, 10_000])
    parser.add_argument("--rounds", type=int, default=31)
    parser.add_argument("--writes", type=int, default=100, help="in each round")
    options = parser.parse_args()

    older_binary = RUN_VARIABLES.get("FEATUREOPS_OLDER_BIN")
    if not older_binary:
        parser.error("set FEATUREOPS_OLDER_BIN to the binary to compare with")
    if min(options.flags) <= 2 * RELEASES_OF_EACH_KIND:
        parser.error(f"--flags must be above {2 * RELEASES_OF_EACH_KIND}, because that many flags have a release")

    older_binary = str(Path(older_binary).resolve())
    results = [compare(older_binary, count, options.rounds, options.writes) for count in options.flags]
    if not all(results):
        print(f"The newer binary costs more than {MAX_RATIO} times as much as the older one.", file=sys.stderr)
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
