"""What real producers and brokers leave in a topic."""

import unittest

from connectors.log_broker import GZIP, LogBroker
from connectors.servers import (
    Sandbox,
    arm_totals,
    connector_count,
    connector_status,
    eventually,
    start_experiment,
    start_node,
    viewed,
    wait_healthy,
)


def users(*numbers):
    return [viewed(number).encode() for number in numbers]


class KafkaLog(unittest.TestCase):
    def setUp(self):
        self.sandbox = self.enterContext(Sandbox())
        self.broker = LogBroker(self.sandbox, partitions=2)
        self.log = self.broker.partitions[0]
        self.node = start_node(self.sandbox, self.broker.settings)
        start_experiment(self.node)

    def expect(self, enrolled, failed=0, lost=0):
        def found():
            counts = [
                connector_count(self.node, "kafka-in", field) for field in ("records", "failed", "lost", "lagRecords")
            ]
            return sum(count for _, count, _ in arm_totals(self.node)), counts

        eventually(found, (enrolled, [enrolled + failed, failed, lost, 0]))
        wait_healthy(self.node, "kafka-in")

    def test_only_committed_transactions_count_also_after_a_restart(self):
        self.log.append(*users(1, 2), producer=5)
        self.log.append(*users(90, 91), producer=6)
        self.log.end_transaction(5, commit=True)
        self.log.end_transaction(6, commit=False)
        self.log.append(*users(3), producer=7)
        self.broker.partitions[1].append(*users(4))
        self.expect(3)
        self.node.kill()
        self.log.end_transaction(7, commit=True)
        self.node.start()
        self.expect(4)
        # Retention has deleted only markers and records that were read.
        self.node.kill()
        self.log.start = self.log.end - 1
        self.log.append(*users(5))
        self.node.start()
        self.expect(5)

    def test_compaction_null_headers_and_the_schema_registry_prefix(self):
        self.log.append(*users(1), removed=6)
        self.log.append(*users(2), null_header=True)
        self.log.append(removed=3)
        self.log.append(b"\0\0\0\1\x2a" + users(3)[0], b"\0\0\0\1\x2b\x02\x06abc", removed=2)
        self.expect(3, failed=1)
        self.assertIn("Avro or Protobuf", self.node.run("connector list"))

    def test_no_record_stalls_a_partition(self):
        self.log.append(*users(80, 81), attributes=GZIP)
        self.log.append(viewed(1, note="x" * (20 << 20)).encode(), b"[" * (2 << 20))
        self.log.append(*users(2))
        self.expect(2, failed=1, lost=2)

    def test_retention_and_new_partitions(self):
        self.log.append(*users(1))
        self.expect(1)
        self.log.start = self.log.end = 8
        self.log.append(*users(2))
        self.expect(2, lost=7)
        self.broker.partitions.append(type(self.log)())
        self.broker.partitions[2].append(*users(3))
        self.expect(3, lost=7)

    def test_a_partition_that_sends_nothing_is_reported(self):
        self.log.append(*users(1))
        self.expect(1)
        self.log.fetch = lambda offset: type(self.log)(end=9).fetch(offset)
        self.log.end = 9
        eventually(lambda: "events/0 from offset 1" in connector_status(self.node, "kafka-in").get("lastError", ""))
        wait_healthy(self.node, "kafka-in", healthy=False)
