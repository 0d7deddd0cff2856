"""Events from the SDKs and Kafka together with Redis attributes, guardrails, bandits and the export."""

import json
import time
import unittest
import uuid
from collections import Counter
from typing import Any

from connectors import export
from connectors.servers import (
    EXPERIMENT,
    Kafka,
    Redis,
    Sandbox,
    arm_totals,
    eventually,
    execute,
    start_experiment,
    start_node,
    wait_healthy,
)
from harness import Node, free_port

USERS = 1_000


def report(node: Node, **events: object) -> None:
    node.call(
        "TrackingService/ReportActivity",
        environment="production",
        batchId=uuid.uuid4().hex,
        **events,
    )


def fetch(node: Node, user: int) -> Any:
    """Reads the only flag as the web provider does, and returns what that provider reports."""
    context = {"targetingKey": str(user)}
    [flag] = node.fetch("/ofrep/v1/evaluate/flags", {"context": context})["flags"]
    return {
        "flag": flag["key"],
        "variant": flag["variant"],
        "context": context | flag.get("metadata", {}),
    }


def status(node: Node) -> Any:
    return node.call("ExperimentService/GetExperimentStatus", name=EXPERIMENT)


class Tracking(unittest.TestCase):
    def setUp(self) -> None:
        """Odd users have the plan pro, which only Redis knows."""
        self.sandbox = self.enterContext(Sandbox())
        redis = Redis(self.sandbox)
        commands = "".join(f"hset user:{user} plan {('free', 'pro')[user % 2]}\n" for user in range(USERS))
        execute("redis-cli", "-p", redis.port, stdin=f"auth hunter2\n{commands}")
        self.settings = export.SETTINGS | {
            "redis.url": redis.url,
            "redis.attributes": "plan",
            "redis.timeout_ms": 1_000,
        }

    def start(self, settings: dict[str, object]) -> Node:
        node = start_node(self.sandbox, self.settings | settings)
        wait_healthy(node, "warehouse", "redis")
        return node

    def test_guardrails_see_the_attributes_that_rules_read(self) -> None:
        kafka = Kafka(self.sandbox, "events")
        node = self.start(
            {
                "kafka.brokers": kafka.address,
                "kafka.topics": "events",
                "context_values": "zone=eu",
            }
        )
        node.run("telemetry configure --period 1s")
        for source in ("sdk", "kafka"):
            node.run(f"metric set {source} --kind proportion --direction lower")
        node.run(
            "flag set checkout --type string --variant a=a --variant b=b --default a --safe a "
            """--rule 'plan = "pro" and zone = "eu" -> split a=50%,b=50%'"""
        )
        node.run("guardrail set checkout --metric sdk --metric kafka --window 360")
        treated = [user for user in range(200) if fetch(node, user)["variant"] == "b"]
        self.assertGreater(len(treated), 25)
        # Another node may have served these users, so start with an empty cache.
        node.kill()
        node.start()
        wait_healthy(node, "redis")

        def guard() -> Any:
            return node.call(
                "GuardrailService/GetGuard",
                name="environments/production/guards/checkout",
            )["status"]

        report(
            node,
            outcomes=[{"metric": "sdk", "unit": str(user), "value": 0} for user in range(200)],
        )
        record = {"event": "kafka", "properties": {"zone": "eu", "value": 0}}
        record["timestamp"] = node.call("ClockService/GetClock")["clusterTime"]
        kafka.produce("events", 0, (json.dumps(record | {"userId": user}) for user in range(200)))
        eventually(
            lambda: [round(one["events"]) for one in guard()["readings"]],
            [len(treated)] * 2,
        )

        def harm() -> object:
            report(
                node,
                outcomes=[{"metric": "sdk", "unit": str(n), "value": int(n in treated)} for n in range(200)],
            )
            time.sleep(0.5)
            return guard()["state"]

        eventually(harm, "rolled_back")

    def assert_held(self, node: Node, cause: str) -> None:
        """The events that still arrive show no harm."""

        def names_the_cause() -> bool:
            report(node, outcomes=[{"metric": "errors", "unit": str(user), "value": 0} for user in range(200)])
            return cause in node.run("rollout status menu")

        eventually(names_the_cause)

    def start_rollout(self, node: Node, options: str = "") -> None:
        node.run("telemetry configure --period 1s")
        node.run("metric set errors --kind proportion --direction lower")
        node.run("flag create menu")
        node.run(f"rollout start menu --guardrail errors:missing=ignore --no-default-guardrails {options}")

    def test_a_rollout_is_held_while_kafka_cannot_be_read(self) -> None:
        node = self.start({"kafka.brokers": f"127.0.0.1:{free_port()}", "kafka.topics": "events"})
        self.start_rollout(node)
        self.assert_held(node, "events wait in Kafka")

    def test_an_experiment_waits_while_kafka_cannot_be_read_and_is_configured(self) -> None:
        node = self.start({"kafka.brokers": f"127.0.0.1:{free_port()}", "kafka.topics": "events"})
        start_experiment(node)
        eventually(lambda: "kafka_backlog" in [finding["id"] for finding in status(node).get("hygiene", [])])
        self.assertIn("the result does not yet include all events from Kafka", status(node)["blocked"])

        node.stop()
        del node.settings["kafka.brokers"], node.settings["kafka.topics"]
        node.start()
        eventually(lambda: "kafka_backlog" not in [finding["id"] for finding in status(node).get("hygiene", [])])
        self.assertNotIn("the result does not yet include all events from Kafka", status(node).get("blocked", []))

    def test_a_rollout_is_held_while_its_audience_cannot_be_looked_up(self) -> None:
        node = start_node(self.sandbox, {"redis.url": f"redis://127.0.0.1:{free_port()}", "redis.attributes": "plan"})
        self.start_rollout(node, "--for 'plan = \"pro\"'")
        self.assert_held(node, "lookups in Redis fail")

    def test_an_in_process_evaluation_is_judged_without_redis(self) -> None:
        node = self.start({"context_values": "zone=eu"})
        start_experiment(node, "--dimension plan --dimension zone", """--rule 'plan = "pro" -> a'""")
        report(
            node,
            evaluations=[{"flag": "checkout", "variant": "b", "context": {"targetingKey": "1"}}],
        )
        self.assertEqual(arm_totals(node), [("a", 0, 0), ("b", 1, 0)])
        eventually(
            lambda: export.select(self.sandbox, "attributes", "exposures"),
            [('{"plan":"pro","zone":"eu"}',)],
        )

    def test_a_browser_trains_a_contextual_bandit_and_logs_its_propensities(
        self,
    ) -> None:
        node = self.start({})
        start_experiment(node, "--policy linucb --attribute plan", start="--autonomy A5")
        reads = [fetch(node, user) for user in range(500)]
        buyers = [user for user in range(480) if (reads[user]["variant"] == "ab"[user % 2]) != (user % 7 == 0)]
        report(
            node,
            evaluations=reads[:480],
            outcomes=[{"metric": "revenue", "unit": str(user), "value": 1} for user in buyers],
        )
        eventually(lambda: bool(status(node)["bandit"].get("rules")))
        # The first 20 were fetched before there was a model.
        report(
            node,
            evaluations=reads[480:] + [fetch(node, user) for user in range(500, 600)],
        )
        eventually(lambda: export.select(self.sandbox, "count(*)", "exposures"), [(600,)])
        columns = "log_position, log_index, variant, attributes, round(propensity, 2)"
        rows = export.select(self.sandbox, columns, "exposures")
        self.assertEqual({row[4] for row in rows[:500]}, {0.5})
        for *_, variant, attributes, propensity in rows[500:]:
            self.assertEqual(propensity, 0.95 if (variant == "b") == ("pro" in attributes) else 0.05)

    def test_a_browser_advances_a_parameter_search(self) -> None:
        node = self.start({})
        node.run("metric set revenue --kind mean --direction higher")
        node.run("flag set price --type number --variant a=0.5 --default a --safe a")
        node.run(
            "experiment create checkout --flag price --arm a --primary-metric revenue "
            "--policy gp --parameter x=0..1 --trials 6 --users-per-trial 100 --new-arm-cap 10000"
        )
        node.run("experiment start checkout --autonomy A5")
        # The first user gets control and starts the first round.
        report(node, evaluations=[fetch(node, USERS)])
        eventually(lambda: bool(status(node)["bandit"].get("trials")))
        trials, reads = (
            len(status(node)["bandit"]["trials"]),
            [fetch(node, user) for user in range(800)],
        )
        outcomes = [{"metric": "revenue", "unit": str(user), "value": user % 5} for user in range(750)]
        report(node, evaluations=reads[:750], outcomes=outcomes)
        eventually(lambda: len(status(node)["bandit"]["trials"]) > trials)
        report(node, evaluations=reads[750:])
        served = Counter(read["variant"] for read in reads) + Counter("a")
        self.assertEqual({arm: users for arm, users, _ in arm_totals(node) if users}, served)
        eventually(lambda: export.select(self.sandbox, "count(*)", "exposures"), [(801,)])
        logged = export.select(self.sandbox, "distinct variant, propensity", "exposures")
        logged.remove(("a", 1))
        self.assertEqual([variant for variant, _ in logged], sorted(served))
        self.assertAlmostEqual(sum(propensity for _, propensity in logged), 1)
