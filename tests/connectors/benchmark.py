"""Measures Kafka ingest on one node, with and without the Parquet export.

Needs kcat, and the Python package confluent-kafka.

FEATUREOPS_BIN=target/release/featureops PYTHONPATH=tests python3 -m connectors.benchmark
"""

import argparse
import statistics
import time

from connectors.servers import (
    Kafka,
    Sandbox,
    arm_totals,
    connector_count,
    eventually,
    start_experiment,
    start_node,
    wait_healthy,
)

# Compressed, this fits in one partition of the mock cluster.
EVENTS_PER_PARTITION = 100_000
ORDERS_PER_USER = 4
TRACK = '{"type":"track","messageId":"m-%d","userId":"user-%d","timestamp":"%s","context":{"locale":"en-US"},%s}'
VIEWED = '"event":"Experiment Viewed","properties":{"experiment_id":"checkout","variation_id":"%s"}'
ORDERED = '"event":"Order Completed","properties":{"revenue":2.5,"currency":"USD"}'


def record(number: int, now: str) -> str:
    user, order = divmod(number, ORDERS_PER_USER + 1)
    return TRACK % (number, user, now, ORDERED if order else VIEWED % "ab"[user % 2])


def measure(settings: dict[str, object], events: int) -> float:
    """Events per second, from the first commit to the last."""
    with Sandbox() as sandbox:
        node = start_node(
            sandbox,
            {key: value for key, value in settings.items() if not key.startswith("kafka")},
        )
        start_experiment(node)
        exports = "warehouse.url" in settings
        if exports:
            wait_healthy(node, "warehouse")
        node.kill()
        node.settings |= settings
        node.start()
        eventually(lambda: connector_count(node, "kafka-in", "records") > 0)
        first, start = connector_count(node, "kafka-in", "records"), time.monotonic()
        eventually(lambda: connector_count(node, "kafka-in", "records"), events)
        rate = (events - first) / (time.monotonic() - start)
        users = events // (ORDERS_PER_USER + 1) // 2
        if exports:
            print(f"export lag at the end of ingest: {connector_count(node, 'warehouse', 'lagRecords'):,} events")
            eventually(lambda: connector_count(node, "warehouse", "records"), events)
        assert arm_totals(node) == [(arm, users, users * ORDERS_PER_USER * 2.5) for arm in "ab"], arm_totals(node)
        return rate


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--partitions", type=int, default=8, help="each holds 100,000 events")
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    events = arguments.partitions * EVENTS_PER_PARTITION
    topics = [f"events-{partition // 4}" for partition in range(arguments.partitions)]
    # Slightly ahead, so that no event is older than the experiment of a later round.
    now = time.strftime("%FT%TZ", time.gmtime(time.time() + 240))
    with Sandbox() as sandbox:
        kafka = Kafka(sandbox)
        for partition, topic in enumerate(topics):
            numbers = range(partition * EVENTS_PER_PARTITION, (partition + 1) * EVENTS_PER_PARTITION)
            kafka.produce(topic, partition % 4, (record(number, now) for number in numbers), "lz4")
        plain: dict[str, object] = {
            "kafka.brokers": kafka.address,
            "kafka.topics": ",".join(topics),
            "kafka.metrics": "Order Completed=revenue",
        }
        exporting = plain | {"warehouse.url": "export", "warehouse.interval_seconds": 1}
        rates = [(measure(plain, events), measure(exporting, events)) for _ in range(arguments.rounds)]
    alone, with_export = map(statistics.median, zip(*rates, strict=True))
    print(f"Kafka ingest: {alone:,.0f} events/s (target: at least 200,000)")
    print(f"with export:  {with_export:,.0f} events/s, costing {1 - with_export / alone:.1%} (target: at most 10%)")


if __name__ == "__main__":
    main()
