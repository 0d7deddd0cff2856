"""Measures what one node with default settings needs to store and judge the reference company's spans.

The company has 60 services, 500 routes and 50 guarded flags. A request has ten spans, and reads 20 flags. Each service
exports gzipped batches every five seconds, at its own moment, and sends a refused batch again as an exporter does.
The run fails without figures if the exports fall behind, or if the guardrails have not counted the requests.
"""

import argparse
import math
import sys
import time
from collections import deque
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from harness import BINARY, Node
from harness.processor_time import processor_seconds
from telemetry.company import EXPORT_SECONDS, FAILURE_RATE, GUARDED_FLAGS, JOURNEYS, SERVICES, Batch, Company, Requests
from telemetry.spans import GUARDED_METRICS, SPANS, export, start_rollouts

PERIOD_SECONDS = 60
# The guard judges a period 7.5 seconds after its end.
MIN_SECONDS = 2 * PERIOD_SECONDS + 10
# The node stores its sums four times in a period.
STORING_SECONDS = PERIOD_SECONDS / 4
SENDERS = 4
RETRY_SECONDS = 1
MIN_PACE = 0.98
MIN_COUNTED = 0.99
# Chance must not fail any of 50 flags.
STANDARD_ERRORS = 5


class InvalidRun(Exception):
    """The figures would not be those of a node that keeps up."""


@dataclass(frozen=True)
class Load:
    spans: int
    seconds: float
    refused_batches: int
    node_seconds: float
    last_period_cores: float
    driver_seconds: float


def deliver(address: str, batches: list[Batch], requests: Requests, due: float) -> int:
    """Sends a service's export, which must be accepted before its next one is due. Returns the number of refusals."""
    refusals = 0

    def check_pace() -> None:
        if time.monotonic() > due + EXPORT_SECONDS:
            raise InvalidRun(
                f"the pace was not kept: an export was over {EXPORT_SECONDS} s late, after {refusals} refusals. "
                "Free the machine, or lower --spans-per-second"
            )

    check_pace()
    with closing(HTTPConnection(address, timeout=2 * EXPORT_SECONDS)) as connection:
        for batch in batches:
            body = batch.gzipped(requests)
            while (status := export(connection, body)) == HTTPStatus.SERVICE_UNAVAILABLE:
                refusals += 1
                check_pace()
                time.sleep(RETRY_SECONDS)
            if status != HTTPStatus.OK:
                raise InvalidRun(f"a batch was rejected with status {status}")
            check_pace()
    return refusals


def sleep_until(moment: float) -> None:
    time.sleep(max(0, moment - time.monotonic()))


def wait_for_next_period() -> None:
    """A guard ignores the period in which its rollout began, and the first export has requests of the past seconds."""
    time.sleep(PERIOD_SECONDS - time.time() % PERIOD_SECONDS + 2 * EXPORT_SECONDS)


def send(node: Node, company: Company, intervals: int) -> Load:
    exports: deque[Future[int]] = deque()
    refusals = 0
    # The node's processor time at the start of each interval.
    node_seconds = []
    driver_start = time.process_time()
    start = time.monotonic()

    with ThreadPoolExecutor(SENDERS) as senders:
        for interval in range(intervals):
            node_seconds.append(processor_seconds(node.process.pid))
            requests = company.draw_requests(until_ns=time.time_ns())
            for service, batches in company.batches.items():
                due = start + (interval + service / SERVICES) * EXPORT_SECONDS
                sleep_until(due)
                exports.append(senders.submit(deliver, node.address, batches, requests, due))
                while exports and exports[0].done():
                    refusals += exports.popleft().result()
            sleep_until(start + (interval + 1) * EXPORT_SECONDS)
        refusals += sum(pending.result() for pending in exports)

    seconds = time.monotonic() - start
    node_end = processor_seconds(node.process.pid)
    pace = intervals * EXPORT_SECONDS / seconds
    if pace < MIN_PACE:
        raise InvalidRun(f"the pace was not kept: {pace:.1%} of the rate, with {refusals} refused batches")

    last_period = max(0, intervals - PERIOD_SECONDS // EXPORT_SECONDS)
    return Load(
        spans=intervals * company.requests_per_interval * len(SPANS),
        seconds=seconds,
        refused_batches=refusals,
        node_seconds=node_end - node_seconds[0],
        last_period_cores=(node_end - node_seconds[last_period]) / (seconds - last_period * EXPORT_SECONDS),
        driver_seconds=time.process_time() - driver_start,
    )


def check_guard(flag: str, rollout: Any, sent: int) -> float:
    """Compares a rollout's status with the requests that were sent with `on`. Returns the share of traces kept."""
    guard = rollout["status"].get("guard", {})
    losses = [coverage["loss"] for coverage in guard.get("coverage", []) if coverage.get("loss")]
    if losses:
        raise InvalidRun(f"the guardrails of {flag} lost data: {', '.join(losses)}")
    if rollout["state"] != "RUNNING" or guard.get("state") != "watching" or not guard.get("ownerNode"):
        raise InvalidRun(f"{flag} is not being judged: its rollout is {rollout['state']}, and its guard is {guard}")

    readings = {
        reading["rule"]["metric"]: reading
        for reading in guard.get("readings", [])
        if reading.get("evidence") == "GUARD_EVIDENCE_SPLIT" and reading.get("events")
    }
    for metric in GUARDED_METRICS:
        if metric not in readings:
            raise InvalidRun(f"the guard of {flag} has not compared {metric}")

    # Only the reading of errors includes the unfinished period. Its events are the traces that were kept.
    errors = readings["server_spans.error"]
    kept_share = float(guard.get("sampledShare", 1))
    kept = sent * kept_share
    tolerance = 1 - MIN_COUNTED + STANDARD_ERRORS * math.sqrt((1 - kept_share) / kept)
    counted = errors["events"]
    if not kept * (1 - tolerance) <= counted <= sent:
        raise InvalidRun(f"the guard of {flag} counted {counted:,.0f} of {sent:,} requests, keeping {kept_share:.1%}")

    # Requests fail in another service than the one that reads the flags, so this shows that traces were joined.
    failure_rate = errors.get("value", 0)
    if abs(failure_rate - FAILURE_RATE) > STANDARD_ERRORS * math.sqrt(FAILURE_RATE / kept):
        raise InvalidRun(f"the guard of {flag} saw {failure_rate:.2%} of requests fail, and not {FAILURE_RATE:.2%}")
    return kept_share


def check_guards(node: Node, company: Company, intervals: int) -> float:
    """Returns the smallest share of traces that a flag's guardrails have judged."""
    shares = []
    for number in range(GUARDED_FLAGS):
        flag = f"f{number}"
        rollout = node.call("RolloutService/GetRollout", name=f"environments/production/rollouts/{flag}")
        shares.append(check_guard(flag, rollout, sent=intervals * company.exposures[number]))
    return min(shares)


def peak_mib(pid: int) -> float:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM:")) / 1024


def measure(company: Company, intervals: int) -> None:
    with ExitStack() as stack:
        node = Node(stack).start()
        start_rollouts(node, GUARDED_FLAGS)
        wait_for_next_period()
        load = send(node, company, intervals)
        time.sleep(STORING_SECONDS + 3)
        if not node.is_running:
            raise InvalidRun(f"the node exited with code {node.process.returncode}")

        memory = peak_mib(node.process.pid)
        kept_share = check_guards(node, company, intervals)

    cores = load.node_seconds / load.seconds
    print(f"binary            {BINARY}")
    print(f"rate              {load.spans / load.seconds:,.0f} spans a second for {load.seconds:.0f} s")
    print(f"node's processor  {cores:.2f} cores, and {load.last_period_cores:.2f} in the last minute")
    print(f"time for a span   {1e6 * load.node_seconds / load.spans:.1f} µs")
    print(f"peak memory       {memory:,.0f} MiB")
    print(f"refused batches   {load.refused_batches}")
    print(f"traces kept       {kept_share:.1%}")
    print(f"driver            {load.driver_seconds / load.seconds:.2f} cores")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=int, default=180, help=f"{MIN_SECONDS} to 3,000 (default: %(default)s)")
    parser.add_argument("--spans-per-second", type=int, default=50_000, help="(default: %(default)s)")
    options = parser.parse_args()
    if not MIN_SECONDS <= options.seconds <= 3_000:
        parser.error(f"--seconds must be {MIN_SECONDS} to 3,000: two judged periods, within the rollouts' first stage")
    min_rate = JOURNEYS * len(SPANS) // EXPORT_SECONDS
    if options.spans_per_second < min_rate:
        parser.error(f"--spans-per-second must be at least {min_rate}, so that every route has requests")

    company = Company(requests_per_interval=options.spans_per_second * EXPORT_SECONDS // len(SPANS))
    try:
        measure(company, intervals=math.ceil(options.seconds / EXPORT_SECONDS))
    except (InvalidRun, ConnectionError, TimeoutError) as error:
        print(f"FAILED: {error}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
