"""Exact counts through leader kills, outages and Kafka's retention."""

import json
import sys
import unittest

import boto3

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
    http,
    kill_leader,
    one_order_each,
    ordered,
    start_cluster,
    start_experiment,
    start_node,
    viewed,
    wait_healthy,
)
from connectors.test_single_node import BOOLEAN, evaluate_everywhere, report
from harness import free_port

EVENTS: dict[str, object] = {
    "kafka.topics": "events",
    "kafka.metrics": "Order Completed=revenue",
}


def shop(kafka: Kafka, users: range) -> None:
    for partition, event in enumerate((viewed, ordered)):
        kafka.produce("events", partition, map(event, users), "lz4")


class Failures(unittest.TestCase):
    def setUp(self) -> None:
        self.sandbox = self.enterContext(Sandbox())

    def test_kafka_and_export_through_two_leader_kills_and_outages(self) -> None:
        kafka = Kafka(self.sandbox, "events", "changes")
        gateway = Gateway(self.sandbox, kafka)
        nodes = start_cluster(
            self.sandbox,
            gateway.settings | EVENTS | export.SETTINGS | {"kafka.publish_topic": "changes"},
        )
        start_experiment(nodes[0])
        nodes[0].run(f"flag set risky {BOOLEAN}")
        wait_healthy(nodes[0], "kafka-in", "kafka-out", "warehouse")
        eventually(lambda: connector_count(nodes[0], "kafka-out", "lagRecords"), 0)

        with export.outage(self.sandbox):
            shop(kafka, range(1_000))
            wait_healthy(nodes[0], "warehouse", healthy=False)
            gateway.fail_after_write = True
            nodes[0].call(
                "AdministrationService/RaiseAlarm",
                name="environments/production/flags/risky",
                source="test",
                reason="errors",
            )
            wait_healthy(nodes[0], "kafka-in", "kafka-out", healthy=False)
            shop(kafka, range(1_000, 40_000))
            former = kill_leader(nodes)
            former.start()
            nodes.append(former)
        gateway.down = False
        eventually(lambda: connector_count(nodes[0], "kafka-in", "records") > 45_000)
        kill_leader(nodes)
        shop(kafka, range(40_000, 41_000))

        node = nodes[0]
        eventually(lambda: connector_count(node, "kafka-in", "records"), 82_000)
        eventually(lambda: "incident" in {json.loads(line)["type"] for line in kafka.consume("changes")})
        eventually(
            lambda: [connector_count(node, name, "lagRecords") for name in ("kafka-in", "kafka-out", "warehouse")],
            [0, 0, 0],
        )
        self.assertEqual(arm_totals(node), one_order_each(41_000))
        self.assertEqual(export.documented_totals(self.sandbox), arm_totals(node))
        self.assertEqual(export.select(self.sandbox, "count(*)", "exposures"), [(41_000,)])
        self.assertEqual(
            export.select(self.sandbox, "flag, action", "decisions"),
            [("risky", "TRIP")],
        )
        published = [json.loads(line) for line in kafka.consume("changes")]
        self.assertEqual(
            [one["data"]["action"] for one in published if one["type"] == "decision"],
            ["TRIP"],
        )
        audit = [int(one["data"]["number"]) for one in published if one["type"] == "audit"]
        self.assertEqual(audit, list(range(audit[0], audit[-1] + 1)))

    def test_records_that_kafka_deleted_are_counted_as_lost(self) -> None:
        kafka = Kafka(self.sandbox, "events")
        kafka.produce("events", 0, ["{}"] * 7)
        node = start_node(
            self.sandbox,
            EVENTS | {"kafka.brokers": kafka.address, "kafka.start": "latest"},
        )
        wait_healthy(node, "kafka-in")
        node.kill()
        kafka.produce("events", 0, [json.dumps({"padding": "x" * 10_000})] * 800)
        node.start()
        eventually(
            lambda: connector_count(node, "kafka-in", "records") + connector_count(node, "kafka-in", "lost"),
            800,
        )
        self.assertIn("Kafka deleted", connector_status(node, "kafka-in")["lastError"])

    def test_redis_through_a_leader_kill_and_a_restart(self) -> None:
        redis = Redis(self.sandbox)
        redis.run("hset user:1 plan pro")
        nodes = start_cluster(
            self.sandbox,
            {
                "redis.url": redis.url,
                "redis.attributes": "plan",
                "redis.timeout_ms": 1_000,
            },
        )
        nodes[0].run(f"flag set rule {BOOLEAN} --rule 'plan = \"pro\" -> on'")
        kill_leader(nodes)
        node = nodes[0]
        self.assertEqual(evaluate_everywhere(node, "rule", "1"), {("on", None)})
        redis.process.kill()
        redis.process.wait()
        self.assertEqual(evaluate_everywhere(node, "rule", "2"), {("off", "UNAVAILABLE")})
        self.assertEqual((connector_count(node, "redis", "records"), connector_count(node, "redis", "failed")), (16, 8))
        wait_healthy(node, "redis", healthy=False)
        redis.start()
        redis.run("hset user:2 plan pro")
        wait_healthy(node, "redis")
        self.assertEqual(evaluate_everywhere(node, "rule", "2"), {("on", None)})

    def test_s3_through_a_leader_kill_while_the_bucket_is_missing(self) -> None:
        port = str(free_port())
        endpoint = f"http://127.0.0.1:{port}"
        self.sandbox.spawn(
            sys.executable,
            "-m",
            "moto.server",
            "-H",
            "127.0.0.1",
            "-p",
            port,
            log="s3.log",
        )
        eventually(lambda: bool(http(endpoint)))
        nodes = start_cluster(
            self.sandbox,
            export.SETTINGS | {"warehouse.url": "s3://data/export", "warehouse.endpoint": endpoint},
        )
        start_experiment(nodes[0])
        wait_healthy(nodes[0], "warehouse")
        report(nodes[0], range(1_000))
        eventually(lambda: "NoSuchBucket" in connector_status(nodes[0], "warehouse").get("lastError", ""))
        kill_leader(nodes)
        s3 = boto3.client(
            "s3",
            "us-east-1",
            endpoint_url=endpoint,
            aws_access_key_id="test",
            aws_secret_access_key="test",
        )
        s3.create_bucket(Bucket="data")
        eventually(lambda: connector_count(nodes[0], "warehouse", "records"), 2_000)
        for item in s3.list_objects_v2(Bucket="data")["Contents"]:
            path = self.sandbox.folder / item["Key"]
            path.parent.mkdir(parents=True, exist_ok=True)
            s3.download_file("data", item["Key"], str(path))
        self.assertEqual(export.documented_totals(self.sandbox), one_order_each(1_000))
