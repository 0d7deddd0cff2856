"""Measures a node's CPU, memory and threads with many guarded flags, beside the same node and traffic without guardrails.

FEATUREOPS_BIN=target/release/featureops PYTHONPATH=tests python3 actors/guard/benches/load.py [--flags 1000] [--source outcomes|telemetry]

Each flag has three guardrails, one of them a p99, and the default period. Outcomes start with an hour of history, and every
outcome counts for every flag. Telemetry, which cannot be dated further back, starts with nine minutes, and each flag has
its own series. At the end one flag becomes slow, and must lose traffic. Linux only.
"""

import argparse
import bisect
import os
import random
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from harness import Node

USERS = 2_000
# Per metric and minute.
OUTCOMES = 600
# Per variant and minute.
REQUESTS = 200
BOUNDS = [5, 10, 25, 50, 75, 100, 250, 500, 750, 1_000, 2_500, 5_000, 7_500, 10_000]
STEP_SECONDS = 5
RNG = random.Random(1)
Json = dict[str, Any]


def cpu_seconds(node: Node) -> float:
    fields = Path(f"/proc/{node.process.pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def process_status(node: Node, name: str) -> int:
    lines = Path(f"/proc/{node.process.pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith(name))


class Load:
    def __init__(self, node: Node, flags: int, source: str) -> None:
        self.node, self.source, self.flags = node, source, [f"f{number}" for number in range(flags)]
        self.slow_users: set[str] = set()
        self.steps = 0

    def each_flag(self, action: Callable[[str], Any]) -> list[Any]:
        with ThreadPoolExecutor(4) as pool:
            return list(pool.map(action, self.flags))

    def create(self, flag: str) -> None:
        split = {"variants": [{"variant": name, "weightBasisPoints": 5_000} for name in ("on", "off")]}
        definition = {"name": f"environments/production/flags/{flag}", "type": "VALUE_TYPE_BOOLEAN"}
        served = {"variants": {"on": True, "off": False}, "rules": [{"id": "all", "split": split}]}
        self.node.call(
            "FlagService/SetFlag", flag=definition | served | {"defaultVariant": "off", "safeVariant": "off"}
        )

    def guard(self, flag: str) -> None:
        errors = "errors" if self.source == "outcomes" else "latency.error"
        rules: list[Json] = [{"metric": errors}, {"metric": "query", "limitBasisPoints": 2_000}]
        rules.append({"metric": "latency", "statistic": "p99", "limitBasisPoints": 2_000})
        self.node.call(
            "GuardrailService/SetGuard", guard={"name": f"environments/production/guards/{flag}", "rules": rules}
        )

    def send_outcomes(self, count: int, second: float) -> None:
        outcomes, moment = [], datetime.fromtimestamp(second, UTC).isoformat()
        for user in map(str, RNG.sample(range(USERS), count)):
            latency = RNG.lognormvariate(4, 0.6) * (5 if user in self.slow_users else 1)
            values = {"errors": int(RNG.random() < 0.01), "query": RNG.lognormvariate(2, 0.4), "latency": latency}
            for metric, value in values.items():
                outcomes.append({"metric": metric, "unit": user, "value": round(value, 2), "eventTime": moment})
        self.node.call("FactService/ReportOutcomes", environment="production", outcomes=outcomes)

    def histogram(self, name: str, labels: dict[str, str], count: int, factor: int, second: float) -> Json:
        values, buckets = [factor * RNG.lognormvariate(4, 0.6) for _ in range(count)], [0] * (len(BOUNDS) + 1)
        for value in values:
            buckets[bisect.bisect_left(BOUNDS, value)] += 1
        attributes = [{"key": key, "value": {"stringValue": value}} for key, value in labels.items()]
        point = {"attributes": attributes, "timeUnixNano": str(int(second * 1e9)), "count": count, "sum": sum(values)}
        points = [point | {"explicitBounds": BOUNDS, "bucketCounts": buckets}]
        return {"name": name, "histogram": {"aggregationTemporality": 1, "dataPoints": points}}

    def send_telemetry(self, flags: list[str], second: float) -> None:
        metrics = []
        for flag in flags:
            for variant in ("on", "off"):
                labels, failed = {f"feature_flag.{flag}": variant}, sum(RNG.random() < 0.01 for _ in range(REQUESTS))
                factor = 5 if self.slow_users and (flag, variant) == ("f0", "on") else 1
                metrics.append(self.histogram("query", labels, REQUESTS, 1, second))
                for code, count in (("200", REQUESTS - failed), ("500", failed)):
                    metrics.append(self.histogram("latency", labels | {"code": code}, count, factor, second))
        self.node.fetch("/v1/metrics", {"resourceMetrics": [{"scopeMetrics": [{"metrics": metrics}]}]})

    def fill(self) -> None:
        start, parts = time.time(), 60 // STEP_SECONDS
        for minutes in range(62 if self.source == "outcomes" else 9, 0, -1):
            if self.source == "outcomes":
                self.send_outcomes(OUTCOMES, start - 60 * minutes + 60)
                time.sleep(0.0015 * len(self.flags))
            else:
                for part in range(parts):
                    self.send_telemetry(self.flags[part::parts], start - 60 * minutes + 60)

    def run_until(self, done: Callable[[], object]) -> None:
        parts = 60 // STEP_SECONDS
        while not done():
            self.steps += 1
            if self.source == "outcomes":
                self.send_outcomes(OUTCOMES // parts, time.time())
            else:
                self.send_telemetry(self.flags[self.steps % parts :: parts], time.time())
            time.sleep(STEP_SECONDS - time.time() % STEP_SECONDS)

    def measure(self, name: str, seconds: int) -> float:
        start, cpu = time.monotonic(), cpu_seconds(self.node)
        self.run_until(lambda: time.monotonic() - start >= seconds)
        share = (cpu_seconds(self.node) - cpu) / (time.monotonic() - start)
        memory = f"{process_status(self.node, 'VmRSS') // 1_000} MB (peak {process_status(self.node, 'VmHWM') // 1_000})"
        print(f"{name}: {share:.1%} of a core, {memory}, {process_status(self.node, 'Threads')} threads", flush=True)
        return share

    def is_judged(self, flag: str) -> bool:
        status = self.node.call("GuardrailService/GetGuard", name=f"environments/production/guards/{flag}")["status"]
        return bool(sum(one.get("evidence") == "GUARD_EVIDENCE_SPLIT" for one in status.get("readings", [])) == 3)

    def reduced(self) -> set[str]:
        decisions = self.node.call("DecisionService/ListDecisions", parent="environments/production", pageSize=200)
        return {one["flag"].rsplit("/", 1)[1] for one in decisions.get("decisions", [])}


def run(load: Load, minutes: int) -> None:
    node = load.node
    if load.source == "outcomes":
        for metric, kind in (("errors", "proportion"), ("query", "mean"), ("latency", "mean")):
            node.run(f"metric set {metric} --kind {kind} --direction lower")
    load.each_flag(load.create)
    without = load.measure("without guardrails", 30)
    load.each_flag(load.guard)
    load.fill()
    load.measure("catching up", 30)
    guarded = load.measure("with guardrails", 60 * minutes)
    print(f"CPU with guardrails to without: {guarded / without:.1f}")
    print(f"flags with three readings: {sum(load.each_flag(load.is_judged))} of {len(load.flags)}")
    print(next(line for line in node.run("budget get").splitlines() if "stores" in line))
    for user in map(str, range(USERS)):
        if node.fetch("/ofrep/v1/evaluate/flags/f0", {"context": {"targetingKey": user}})["variant"] == "on":
            load.slow_users.add(user)
    start = time.monotonic()
    load.run_until(lambda: "f0" in load.reduced() or time.monotonic() - start > 600)
    print(
        f"after {time.monotonic() - start:.0f} s with f0 slow, these flags have lost traffic: {sorted(load.reduced())}"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--flags", type=int, default=1_000)
    parser.add_argument("--source", choices=["outcomes", "telemetry"], default="outcomes")
    parser.add_argument("--minutes", type=int, default=3)
    options = parser.parse_args()
    with ExitStack() as stack:
        node = Node(stack, "--data", "node")
        node.request_seconds = 600
        run(Load(node.start(), options.flags, options.source), options.minutes)


if __name__ == "__main__":
    main()
