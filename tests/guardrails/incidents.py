"""Guarded flags and incidents on a three-node cluster, with a telemetry period of one second.

PYTHONPATH=tests python -m guardrails.incidents [SCENARIO ...]
"""

import itertools
import json
import random
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import UTC, datetime
from typing import Any

from harness import Cluster
from optimizer.experiments import repeat_until, start_cluster

BOOLEAN = "--type boolean --variant on=true --variant off=false --safe off"
USERS = {f"user-{number}": ("ios", "android", "web")[number % 3] for number in range(900)}
RNG = random.Random(1)
Event = dict[str, Any]


def post(cluster: Cluster, path: str, body: Event) -> Any:
    """To any node that runs."""
    return RNG.choice(list(cluster.running().values())).fetch(path, body)


def call(cluster: Cluster, method: str, **fields: Any) -> Any:
    return post(cluster, f"/featureops.v1.{method}", {"environment": "production", **fields})


def report(cluster: Cluster, outcomes: list[Event]) -> None:
    for start in range(0, len(outcomes), 4_000):
        call(cluster, "FactService/ReportOutcomes", outcomes=outcomes[start : start + 4_000])


def outcome(metric: str, user: str, value: float, seconds_ago: int = 0) -> Event:
    event = {"metric": metric, "unit": user, "value": value, "attributes": {"platform": USERS[user]}}
    return event | {"eventTime": ago(seconds_ago)} if seconds_ago else event


def ago(seconds: int) -> str:
    return datetime.fromtimestamp(time.time() - seconds, UTC).isoformat()


def decisions(cluster: Cluster, flag: str) -> list[Event]:
    """Oldest first."""
    return list(reversed(cluster.read(f"decision list --flag {flag}").get("decisions", [])))


def incidents(cluster: Cluster) -> list[Event]:
    return list(cluster.read("incident list").get("incidents", []))


def is_tripped(cluster: Cluster, flag: str) -> bool:
    return bool(cluster.read(f"flag get {flag}").get("trip"))


def assert_replays(cluster: Cluster, flag: str) -> None:
    for decision in decisions(cluster, flag):
        assert cluster.read(f"decision replay {decision['name']}")["same"], decision["reason"]


def keep_up(seconds: float, step: Callable[[], None]) -> None:
    end = time.monotonic() + seconds
    repeat_until("the time to pass", lambda: time.monotonic() > end, step)


def set_split(cluster: Cluster, flag: str, basis_points: int) -> None:
    shares = {"on": basis_points, "off": 10_000 - basis_points}
    split = {"variants": [{"variant": name, "weightBasisPoints": share} for name, share in shares.items()]}
    definition = {
        "type": "VALUE_TYPE_BOOLEAN",
        "variants": {"on": True, "off": False},
        "defaultVariant": "off",
        "safeVariant": "off",
        "rules": [{"id": "all", "split": split}],
    }
    cluster.run(f"flag set {flag} --file -", stdin=json.dumps(definition))


class Shop:
    """Returning users who report whether each request timed out, and log it over OTLP."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.version = cluster, ""
        self.treated = set(USERS)
        self.base_rate, self.is_faulty = 0.02, False

    def variant(self, user: str) -> str:
        answer = call(self.cluster, "EvaluationService/Evaluate", flag="checkout", context={"targetingKey": user})
        return str(answer["variant"])

    def visit(self) -> None:
        version = self.cluster.read("flag get checkout")["flagVersion"]
        if version != self.version:
            time.sleep(0.2)
            with ThreadPoolExecutor(16) as pool:
                served = zip(self.treated, pool.map(self.variant, self.treated), strict=True)
                self.version, self.treated = version, {user for user, variant in served if variant == "on"}
        outcomes, logs = [], []
        for user, platform in USERS.items():
            hit = self.is_faulty and user in self.treated and platform == "ios" and RNG.random() < 0.4
            outcomes.append(outcome("timeout", user, int(hit or RNG.random() < self.base_rate)))
            if hit or RNG.random() < 0.1:
                line = "payment sheet timed out after {} ms" if hit else "cart loaded in {} ms"
                variant = {"stringValue": "on" if user in self.treated else "off"}
                logs.append(
                    {
                        "timeUnixNano": str(time.time_ns()),
                        "severityNumber": 17 if hit else 9,
                        "body": {"stringValue": line.format(RNG.randrange(9_000))},
                        "attributes": [{"key": "feature_flag.checkout", "value": variant}],
                    }
                )
        report(self.cluster, outcomes)
        post(self.cluster, "/v1/logs", {"resourceLogs": [{"scopeLogs": [{"logRecords": logs}]}]})
        time.sleep(0.4)


def rollback(cluster: Cluster) -> None:
    """A shock is left alone. A flag that hurts iOS is stepped down and rolled back, across a leader kill."""
    cluster.run("metric set timeout --kind proportion --direction lower")
    for flag, share in (("checkout", 2_500), ("search", 5_000)):
        set_split(cluster, flag, share)
        cluster.run(f"guardrail set {flag} --metric timeout")
    shop = Shop(cluster)
    past = [(user, age) for age in range(120, 0, -1) for user in RNG.sample(list(USERS), 30)]
    report(cluster, [outcome("timeout", user, int(RNG.random() < 0.02), age) for user, age in past])
    shop.visit()
    keep_up(5, shop.visit)

    shop.base_rate = 0.4
    repeat_until("the shock's incident", lambda: bool(incidents(cluster)), shop.visit)
    shop.base_rate = 0.02
    assert incidents(cluster)[0]["summary"].startswith("No flag is to blame")
    keep_up(8, shop.visit)
    assert not decisions(cluster, "checkout")

    owner = int(cluster.read("guardrail get checkout")["status"]["ownerNode"])
    if cluster.leader() != owner:
        cluster.run(f"cluster transfer-leader {owner}")
    cluster.nodes[owner].kill()
    cluster.run("incident event deploy payments-2.4.1", attempts=40)
    shop.is_faulty = True
    repeat_until("the rollback", lambda: is_tripped(cluster, "checkout"), shop.visit)
    repeat_until("the recovery", lambda: incidents(cluster)[0].get("recovery") == "RECOVERED", shop.visit)
    incident = incidents(cluster)[0]
    print(cluster.run("guardrail get checkout"), cluster.run(f"incident show {incident['name']}"), sep="\n")
    assert "featureops resume checkout --reason" in cluster.run("guardrail get checkout", with_stderr=True)
    assert "featureops resume checkout --reason" in cluster.read("guardrail get checkout")["status"]["hints"][0]
    made = decisions(cluster, "checkout")
    assert [one["guard"]["action"] for one in made] == ["GUARD_ACTION_STEP_DOWN", "GUARD_ACTION_ROLLBACK"]
    assert not decisions(cluster, "search") and not shop.treated
    assert incident["flag"] == incident["suspects"][0]["flag"] == "checkout"
    assert [segment["attributes"] for segment in incident["segments"]] == [{"platform": "ios"}]
    assert "payment sheet timed out" in incident["logs"][0]["template"]
    assert "payments-2.4.1" in [event["description"] for event in incident["related"]]
    assert 150 < int(incident["usersProtected"]) < 300
    assert_replays(cluster, "checkout")

    cluster.run(f"incident resolve {incident['name']} --resolution larger-pool")
    for decision in reversed(made):
        cluster.run(f"decision revert {decision['name']} --note fixed")
    shop.is_faulty, shop.treated = False, set(USERS)
    keep_up(8, shop.visit)
    assert len(shop.treated) > 180 and len(decisions(cluster, "checkout")) == 2
    shop.is_faulty = True
    repeat_until("a similar incident", lambda: bool(incidents(cluster)[0].get("similar")), shop.visit)
    assert incidents(cluster)[0]["similar"][0]["resolution"] == "larger-pool"


def experiments(cluster: Cluster) -> None:
    """More requests at equal latency do not trip. A slow tail does, as do errors after the attribution window."""
    cluster.run("metric set purchase --kind proportion --direction higher")
    for key, kind, option in (("busy", "mean", ""), ("tail", "mean", ":p99"), ("late", "proportion", ":rate")):
        cluster.run(f"metric set {key} --kind {kind} --direction lower --window {'1m' if key == 'late' else '1d'}")
        cluster.run(f"flag set {key} {BOOLEAN} --default off")
        cluster.run(
            f"experiment create {key} --flag {key} --arm off --arm on --established on --policy fixed "
            f"--primary-metric purchase --guardrail {key}{option}"
        )
        cluster.run(f"experiment start {key}")

    def served(user: str) -> dict[str, str]:
        answer = call(cluster, "EvaluationService/EvaluateAll", context={"targetingKey": user}, noExposure=True)
        return {one["flag"]: one["variant"] for one in answer["evaluations"] if one["reason"] == "SPLIT"}

    # After a step down, users are attributed by their bucket, so they must start in the arm that it gives them.
    repeat_until("the start", lambda: all(len(served("probe")) == 3 for _ in range(30)), lambda: time.sleep(0.2))
    with ThreadPoolExecutor(8) as pool:
        arms = dict(zip(USERS, pool.map(served, USERS), strict=True))
    for key in ("busy", "tail", "late"):
        exposures = [
            {"experiment": key, "unit": user, "variant": arm[key], "eventTime": ago(3_600)}
            for user, arm in arms.items()
        ]
        assert call(cluster, "FactService/ReportExposures", exposures=exposures)["counted"] == len(USERS)

    seen = 0

    def visit() -> None:
        nonlocal seen
        if (made := len(decisions(cluster, "tail"))) > seen:
            # Users whom a step down moves to control stop being slow.
            seen = made
            time.sleep(0.5)
            for user in [user for user, arm in arms.items() if arm["tail"] == "on"]:
                arms[user] |= served(user)
        outcomes = []
        for user, arm in arms.items():
            treated = arm["tail"] == "on"
            outcomes += [outcome("busy", user, RNG.uniform(80, 120)) for _ in range(2 if arm["busy"] == "on" else 1)]
            is_slow = treated and RNG.random() < 0.05
            outcomes.append(outcome("tail", user, 500 if is_slow else RNG.uniform(80, 120) - 20 * treated))
            outcomes += [outcome("late", user, 1)] * (arm["late"] == "on")
        report(cluster, outcomes)
        time.sleep(0.5)

    repeat_until("both trips", lambda: is_tripped(cluster, "tail") and is_tripped(cluster, "late"), visit)
    (reading,) = cluster.read("guardrail get busy")["status"]["readings"]
    assert abs(reading["value"] - reading["expected"]) < 3 and not decisions(cluster, "busy")
    assert_replays(cluster, "tail")


def without_control(cluster: Cluster) -> None:
    """The learner backtests an LSTM. A flag that is turned on for everyone and slows them down is rolled back."""
    cluster.run("metric set latency --kind mean --direction lower")
    cluster.run(f"flag set cache {BOOLEAN} --default off")
    cluster.run("guardrail set cache --metric latency")

    def requests(mean: float, age: int = 0) -> list[Event]:
        return [outcome("latency", user, RNG.gauss(mean, 10), age) for user in RNG.sample(list(USERS), 30)]

    def visit(mean: float) -> None:
        report(cluster, requests(mean))
        time.sleep(0.3)

    report(cluster, [event for age in range(300, 0, -1) for event in requests(100, age)])
    repeat_until(
        "a backtest",
        lambda: "Backtest error" in cluster.run("guardrail get cache", with_stderr=True),
        lambda: visit(100),
    )
    cluster.run("flag set cache --update --default on")
    repeat_until("the rollback", lambda: is_tripped(cluster, "cache"), lambda: visit(200))
    assert_replays(cluster, "cache")
    cluster.run("guardrail remove cache")
    assert not cluster.read("guardrail list").get("guards")


def telemetry(cluster: Cluster) -> None:
    """Cumulative OTLP metrics, sent to any node, roll back by a ratio, a quantile and a prefix, but not by a shock."""
    rules = {"ratio": "errors:per=requests,lower", "tail": "db.duration:p99", "prefix": "db.*", "healthy": "db.*"}
    for flag, rule in rules.items():
        set_split(cluster, flag, 2_500)
        cluster.run(f"guardrail set {flag} --metric {rule}")
    start = str(time.time_ns())
    totals: dict[tuple[str, ...], list[int]] = {}

    def export(version: str) -> None:
        """From version 2 on, everyone is slower, and iOS users of the three faulty flags far more so."""
        points: dict[str, list[Event]] = {"requests": [], "errors": [], "db.duration": []}
        for flag, variant, platform in itertools.product(rules, ("on", "off"), ("ios", "android", "web")):
            is_hit = flag != "healthy" and (variant, platform) == ("on", "ios")
            rate = 0.002 if version == "1" else 0.2 if is_hit else 0.004
            counts = totals.setdefault((flag, variant, platform, version), [0, 0])
            for _ in range(300 if variant == "on" else 900):
                counts[RNG.random() < rate] += 1
            labels = {f"feature_flag.{flag}": variant, "platform": platform, "service.version": version}
            attributes = [{"key": key, "value": {"stringValue": value}} for key, value in labels.items()]
            point: Event = {"attributes": attributes, "startTimeUnixNano": start, "timeUnixNano": str(time.time_ns())}
            fast, slow = counts
            points["requests"].append(point | {"asInt": fast + slow})
            points["errors"].append(point | {"asInt": slow})
            buckets = {"explicitBounds": [100, 500, 1_000], "bucketCounts": [fast, 0, slow, 0]}
            points["db.duration"].append(point | buckets | {"count": fast + slow, "sum": 50 * fast + 750 * slow})
        metrics = []
        for name, own in points.items():
            data: Event = {"aggregationTemporality": 2, "dataPoints": own}
            kind = {"histogram": data} if name == "db.duration" else {"sum": data | {"isMonotonic": True}}
            metrics.append({"name": name, **kind})
        reply = post(cluster, "/v1/metrics", {"resourceMetrics": [{"scopeMetrics": [{"metrics": metrics}]}]})
        assert not reply, reply
        time.sleep(0.6)

    def rolled_back() -> dict[str, Event]:
        return {one["flag"]: one for one in incidents(cluster) if "GUARD_ACTION_ROLLBACK" in str(one.get("actions"))}

    for _ in range(8):
        export("1")
    repeat_until("three rollbacks", lambda: len(rolled_back()) >= 3, lambda: export("2"))
    assert not decisions(cluster, "healthy")
    for flag, incident in rolled_back().items():
        print(incident["summary"])
        assert [segment["attributes"].get("platform") for segment in incident["segments"]] == ["ios"], incident
        assert "deploy" in [event["kind"] for event in incident["related"]], incident
        assert_replays(cluster, flag)


def main(names: list[str]) -> None:
    scenarios = {scenario.__name__: scenario for scenario in (experiments, rollback, without_control, telemetry)}
    for name in names or scenarios:
        with ExitStack() as stack:
            cluster = start_cluster(stack)
            cluster.run("telemetry configure --period 1s")
            try:
                scenarios[name](cluster)
            except (AssertionError, TimeoutError):
                for guard in cluster.read("guardrail list").get("guards", []):
                    print(cluster.run(f"guardrail get {guard['name'].rsplit('/', 1)[1]}"))
                print(cluster.run("decision list"), cluster.run("incident list"))
                raise
        print(f"{name}: passed")


if __name__ == "__main__":
    main(sys.argv[1:])
