"""Each connector against its server, on one node."""

import json
import shutil
import signal
import unittest
from typing import Any

from connectors import export
from connectors.gateway import Gateway
from connectors.servers import (
    Kafka,
    Redis,
    Sandbox,
    arm_totals,
    connector_count,
    connector_status,
    eventually,
    one_order_each,
    ordered,
    start_experiment,
    start_node,
    viewed,
    wait_healthy,
)
from harness import ROOT, Client, Node

BOOLEAN = "--type boolean --variant on=true --variant off=false --default off --safe off"


def evaluate_everywhere(node: Node, flag: str, user: str, **attributes: str) -> set[tuple[str, str | None]]:
    """The distinct variants and feature store states that the evaluation protocols return."""
    context = {"targetingKey": user, **attributes}
    native = {"environment": "production", "context": context}
    answers: list[Any] = [
        node.call("EvaluationService/Evaluate", flag=flag, **native),
        node.call("EvaluationService/Explain", flag=flag, **native)["evaluation"],
        next(one for one in node.call("EvaluationService/EvaluateAll", **native)["evaluations"] if one["flag"] == flag),
        node.fetch(f"/ofrep/v1/evaluate/flags/{flag}", {"context": context}),
        next(
            one for one in node.fetch("/ofrep/v1/evaluate/flags", {"context": context})["flags"] if one["key"] == flag
        ),
        node.fetch("/flagd.evaluation.v1.Service/ResolveAll", {"context": context})["flags"][flag],
        node.fetch("/flagd.evaluation.v1.Service/ResolveBoolean", {"flagKey": flag, "context": context}),
        node.fetch("/flagd.evaluation.v2.Service/ResolveBoolean", {"flagKey": flag, "context": context}),
    ]
    return {
        (
            one["variant"],
            one.get("featureStore") or (one.get("metadata") or {}).get("featureopsFeatureStore"),
        )
        for one in answers
    }


def report(node: Node, users: range) -> None:
    """Sends each user's order before the exposure, and every batch twice."""
    outcomes = [{"metric": "revenue", "unit": str(user), "value": 2.5} for user in users]
    exposures = [{"experiment": "checkout", "unit": str(user), "variant": "ab"[user % 2]} for user in users]
    now = node.call("ClockService/GetClock")["clusterTime"]
    batch = {"environment": "production", "producer": f"shop-{users.start}"}
    for _ in range(2):
        node.call("FactService/ReportOutcomes", sequence=1, outcomes=outcomes, **batch)
        node.call(
            "FactService/ReportExposures",
            sequence=2,
            exposures=[e | {"eventTime": now} for e in exposures],
            **batch,
        )


def awkward_order(row: dict[str, Any]) -> str:
    """An order whose user or property is a row of the table of awkward values. It may be invalid JSON."""
    value = '"' + bytes.fromhex(row["hex"]).decode(errors="surrogateescape") + '"' if "hex" in row else row["json"]
    if row["kind"] == "id":
        return ordered(0).replace('"userId": 0', f'"userId": {value}')
    return ordered(0).replace('"revenue"', f'"note": {value}, "revenue"')


class SingleNode(unittest.TestCase):
    def setUp(self) -> None:
        self.sandbox = self.enterContext(Sandbox())

    def test_kafka_sets_bad_records_aside(self) -> None:
        kafka = Kafka(self.sandbox, "events", "invalid")
        topics = {"kafka.topics": "events", "kafka.dead_letter_topic": "invalid"}
        node = start_node(
            self.sandbox,
            Gateway(self.sandbox, kafka).settings | topics | {"kafka.metrics": "Order Completed=revenue"},
        )
        start_experiment(node)
        bad = [
            "{not json",
            '{"event": "Order Completed"}',
            viewed(1, variation_id="z"),
            ordered(1).replace("2.5", "1e99"),
        ]
        unrelated = [
            '{"type": "identify"}',
            '{"event": "Signed In"}',
            viewed(1, experiment_id="other"),
        ]
        kafka.produce("events", 0, [*bad, *unrelated, *map(viewed, range(100))])
        for partition, codec in enumerate(["gzip", "snappy", "lz4", "zstd"]):
            kafka.produce("events", partition, map(ordered, range(partition, 100, 4)), codec)
        wait_healthy(node, "kafka-in")
        eventually(
            lambda: [connector_count(node, "kafka-in", field) for field in ("records", "failed", "skipped")],
            [207, 4, 3],
        )
        self.assertEqual(arm_totals(node), one_order_each(100))
        self.assertEqual(kafka.consume("invalid"), bad)
        self.assertIn("events/0 offset 1: user is missing", node.run("connector list"))
        self.assertIn(
            'featureops_connector_failed_total{connector="kafka-in"} 4',
            node.get("/metrics"),
        )
        self.check_awkward_values(kafka, node, bad)

    def check_awkward_values(self, kafka: Kafka, node: Node, set_aside: list[str]) -> None:
        """Each row is an order between two healthy ones. It counts for the user whom it names, or is set aside."""
        table = json.loads((ROOT / "nodes/values/tests/awkward.json").read_bytes())
        rows = [row for row in table if row["kind"] in ("id", "attribute") and ("json" in row or "hex" in row)]
        self.assertEqual(len(rows), 35)

        users = [row["reads"] for row in rows if row["kind"] == "id" and "reads" in row]
        views = [json.dumps(json.loads(viewed(0)) | {"userId": user}) for user in users]
        orders = [order for row in rows for order in (ordered(0), awkward_order(row), ordered(0))]
        refused = [awkward_order(row) for row in rows if "refused" in row]

        def revenue() -> float:
            return sum(total for _, _, total in arm_totals(node))

        expected = revenue() + 2.5 * (len(orders) - len(refused))
        kafka.produce("events", 0, views + orders)
        eventually(revenue, expected)
        eventually(lambda: kafka.consume("invalid"), set_aside + refused)

    def test_a_reset_reads_only_the_topic_that_it_names_again(self) -> None:
        kafka = Kafka(self.sandbox, "views", "orders")
        settings = {"kafka.topics": "views,orders", "kafka.metrics": "Order Completed=revenue"}
        node = start_node(self.sandbox, Gateway(self.sandbox, kafka).settings | settings)
        start_experiment(node)
        kafka.produce("views", 0, map(viewed, range(10)))
        kafka.produce("orders", 0, map(ordered, range(10)))
        eventually(lambda: arm_totals(node), one_order_each(10))

        self.assertIn("--topic", node.refused("connector reset kafka-in"))
        self.assertIn("no stored offsets", node.refused("connector reset kafka-in --topic viewz"))
        node.run("connector reset kafka-in --topic views", attempts=5)
        eventually(lambda: connector_count(node, "kafka-in", "records"), 30)
        self.assertEqual(arm_totals(node), one_order_each(10))

    def test_kafka_links_a_visitor_to_a_user(self) -> None:
        kafka = Kafka(self.sandbox, "events")
        settings: dict[str, object] = {
            "kafka.brokers": kafka.address,
            "kafka.topics": "events",
        }
        node = start_node(self.sandbox, settings | {"kafka.metrics": "Order Completed=revenue"})
        start_experiment(node)
        named = {
            "experiment_id": "77",
            "experiment_name": "checkout",
            "variation_id": "77b",
            "variation_name": "b",
        }
        records = [
            {
                "event": "Experiment Viewed",
                "anonymousId": "visitor",
                "properties": named,
            },
            {"type": "identify", "userId": "buyer", "anonymousId": "visitor"},
            {
                "event": "Order Completed",
                "userId": "buyer",
                "properties": {"total": 12.5},
            },
            {
                "event": "Order Completed",
                "userId": "buyer",
                "properties": {"currency": "EUR"},
            },
        ]
        kafka.produce("events", 0, map(json.dumps, records))
        eventually(lambda: connector_count(node, "kafka-in", "records"), 4)
        self.assertEqual(arm_totals(node), [("a", 0, 0), ("b", 1, 12.5)])
        self.assertIn("missing value", node.run("event list"))

    def test_a_wrong_kafka_password_fails_doctor_but_not_readiness(self) -> None:
        gateway = Gateway(self.sandbox, Kafka(self.sandbox, "events"))
        node = start_node(
            self.sandbox,
            gateway.settings | {"kafka.topics": "events", "kafka.password": "mistyped"},
        )
        eventually(lambda: "sasl" in connector_status(node, "kafka-in").get("lastError", "").lower())
        health = node.call("AdministrationService/GetNodeHealth")
        self.assertIn(
            "kafka-in",
            [check["name"] for check in health["checks"] if not check.get("ok")],
        )
        self.assertTrue(health["ready"])
        self.assertNotIn("mistyped", str(health))

    def test_redis_serves_every_protocol_and_may_fail(self) -> None:
        redis = Redis(self.sandbox)
        redis.run("hset user:1 plan pro spend 120")
        settings = {
            "redis.url": redis.url,
            "redis.attributes": "plan,spend:number",
            "redis.cache_seconds": 0,
        }
        node = start_node(self.sandbox, settings | {"redis.timeout_ms": 500})
        node.run(f"flag set plain {BOOLEAN}")
        self.assertEqual(evaluate_everywhere(node, "plain", "1"), {("off", None)})
        self.assertEqual(connector_count(node, "redis", "records"), 0)

        logic = json.dumps({"if": [{">": [{"var": "spend"}, 100]}, "on", "off"]})
        node.run("segment set paying --clause 'plan = \"pro\"'")
        flags = {
            "rule": "--rule 'plan = \"pro\" -> on'",
            "logic": f"--targeting '{logic}'",
            "segment": "--rule 'in-segment(paying) -> on'",
            "dependent": "--prerequisite rule=on --rule 'always -> on'",
        }
        for flag, definition in flags.items():
            node.run(f"flag set {flag} {BOOLEAN} {definition}")
            self.assertEqual(evaluate_everywhere(node, flag, "1"), {("on", None)}, flag)
            self.assertEqual(evaluate_everywhere(node, flag, "2"), {("off", None)}, flag)
        self.assertEqual(evaluate_everywhere(node, "rule", "1", plan="free"), {("off", None)})

        redis.process.send_signal(signal.SIGSTOP)
        self.assertEqual(evaluate_everywhere(node, "rule", "1"), {("on", "STALE")})
        self.assertEqual(evaluate_everywhere(node, "rule", "3"), {("off", "UNAVAILABLE")})
        self.assertEqual(evaluate_everywhere(node, "plain", "3"), {("off", None)})
        wait_healthy(node, "redis", healthy=False)
        self.assertNotIn("hunter2", node.run("connector list"))
        redis.process.send_signal(signal.SIGCONT)
        eventually(lambda: evaluate_everywhere(node, "rule", "1"), {("on", None)})

    def test_the_export_survives_a_kill_between_two_files(self) -> None:
        node = start_node(
            self.sandbox,
            export.SETTINGS | {"snapshot_every_bytes": 65_536, "log_keep_entries": 10},
        )
        start_experiment(node)
        wait_healthy(node, "warehouse")
        with export.outage(self.sandbox):
            report(node, range(2_000))
            wait_healthy(node, "warehouse", healthy=False)
            report(node, range(2_000, 4_000))
            node.kill()
        node.start()
        node.run("experiment stop checkout")
        eventually(
            lambda: export.select(self.sandbox, "experiment, status", "summaries"),
            [("checkout", "PROVISIONAL")],
        )
        self.assertEqual(
            export.select(self.sandbox, "count(*), avg(propensity)", "exposures"),
            [(4_000, 0.5)],
        )
        self.assertEqual(export.documented_totals(self.sandbox), one_order_each(4_000))
        self.assertEqual(arm_totals(node), one_order_each(4_000))

    def test_a_restored_cluster_exports_no_row_again(self) -> None:
        folder = self.sandbox.folder
        node = start_node(self.sandbox, export.SETTINGS)
        start_experiment(node)
        wait_healthy(node, "warehouse")
        with export.outage(self.sandbox):
            report(node, range(100))
            wait_healthy(node, "warehouse", healthy=False)
            report(node, range(100, 200))
            node.run(f"backup create {folder}/waiting.fobackup")
            report(node, range(200, 300))
        eventually(lambda: connector_count(node, "warehouse", "lagRecords"), 0)
        self.assertEqual(export.documented_totals(self.sandbox), one_order_each(300))

        node.kill()
        shutil.rmtree(str(node.settings["data"]))
        Client().run(f"restore {folder}/waiting.fobackup --data {folder}/restored")
        node.settings["data"] = folder / "restored"
        node.start()
        report(node, range(300, 400))
        eventually(lambda: connector_count(node, "warehouse", "lagRecords"), 0)
        for table in ("exposures", "outcomes"):
            self.assertEqual(export.select(self.sandbox, "count(*), count(distinct user_hash)", table), [(400, 400)])

    def test_a_full_buffer_is_reported_as_a_gap(self) -> None:
        node = start_node(self.sandbox, export.SETTINGS | {"warehouse.buffer_bytes": 65_536})
        start_experiment(node)
        wait_healthy(node, "warehouse")
        with export.outage(self.sandbox):
            report(node, range(4_000))
        eventually(lambda: export.select(self.sandbox, "sum(lost)", "gaps"), [(4_000,)])
        self.assertEqual(export.select(self.sandbox, "count(*)", "outcomes"), [(4_000,)])
        self.assertEqual(
            (connector_count(node, "warehouse", "lost"), arm_totals(node)),
            (4_000, one_order_each(4_000)),
        )
        node.run("connector reset warehouse")
        wait_healthy(node, "warehouse")
        self.assertEqual(connector_count(node, "warehouse", "lost"), 0)

    def test_redis_attributes_reach_a_contextual_bandit_and_the_export(self) -> None:
        redis = Redis(self.sandbox)
        redis.run("hset user:1 plan pro")
        settings = {
            "redis.url": redis.url,
            "redis.attributes": "plan",
            "redis.timeout_ms": 1_000,
        }
        node = start_node(self.sandbox, export.SETTINGS | settings)
        start_experiment(node, "--policy linucb --attribute plan")
        wait_healthy(node, "warehouse", "redis")
        for _ in range(3):
            answer = node.call(
                "EvaluationService/Evaluate",
                environment="production",
                flag="checkout",
                context={"targetingKey": "1"},
            )
        self.assertIn("keyspace_hits:1\n", redis.run("info stats"))
        expected = [(answer["variant"], answer["propensityBasisPoints"] / 1e4, '{"plan":"pro"}')]
        eventually(
            lambda: export.select(self.sandbox, "variant, propensity, attributes", "exposures"),
            expected,
        )
