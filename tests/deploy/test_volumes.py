"""The history and the export on a small volume of their own, which needs user namespaces."""

import json
import os
import subprocess
import unittest
from contextlib import ExitStack
from pathlib import Path

from harness import Node, wait_for
from history.calls import event, exposure, query_experiment, send_events, start_experiment, totals

MIB = 1 << 20
VOLUME_BYTES = 20 * MIB
MOUNT = f'mkdir small && mount -t tmpfs -o size={VOLUME_BYTES} small small && exec "$@"'
PRIVATE_VOLUME = ["unshare", "--map-root-user", "--mount", "sh", "-c", MOUNT, "sh"]


class Alerts(unittest.TestCase):
    def test_a_filling_volume_or_buffer_fires_and_a_steady_one_does_not(self) -> None:
        subprocess.run(["promtool", "test", "rules", Path(__file__).with_name("storage_alerts_test.yml")], check=True)


class Volumes(unittest.TestCase):
    def start(self, settings: dict[str, str]) -> None:
        self.node = Node(self.enterContext(ExitStack()), "--data=data", settings=settings)
        self.node.start(prefix=PRIVATE_VOLUME)
        self.volume = Path(f"/proc/{self.node.process.pid}/cwd/small")
        self.node.run("metric set orders --event order --kind count")
        start_experiment(self.node, "--primary-metric orders")

    def fill(self, percent: int) -> None:
        with (self.volume / "filler").open("wb") as filler:
            if percent:
                os.posix_fallocate(filler.fileno(), 0, VOLUME_BYTES * percent // 100)

    def failure(self, name: str) -> str:
        checks = json.loads(self.node.attempt("doctor -o json").stdout)["checks"]
        return " ".join(check["detail"] for check in checks if check["name"] == name and not check.get("ok"))

    def files(self) -> list[Path]:
        return sorted(self.volume.rglob("*.parquet"))

    def test_history_events_wait_for_a_full_volume_after_a_warning(self) -> None:
        self.start({})
        node = self.node
        node.run(f"history set --url {node.folder}/small")
        size = f'featureops_volume_size_bytes{{volume="history"}} {VOLUME_BYTES}'
        wait_for("the volume's series", lambda: size in node.get("/metrics"))
        self.assertNotIn("history (", self.failure("disk space"))

        self.fill(82)
        wait_for("the warning", lambda: "history (" in self.failure("disk space"))
        self.assertIn('featureops_check_failing{check="disk space"} 1', node.get("/metrics"))
        send_events(node, [exposure("u", "a"), exposure("v", "b")])
        node.run("history flush")
        written = self.files()

        for orders, percent in enumerate((92, 99), start=1):
            self.fill(percent)
            send_events(node, events=[event("order", "u")] * 500)
            self.assertIn("events wait", node.refused("history flush"))
            wait_for("the fault", lambda: "nearly full" in self.failure("event history"))
            self.assertEqual(node.read("history status")["bufferedEvents"], str(500 * orders))
        self.assertEqual(self.files(), written)
        self.assertIn("featureops_history_up 0", node.get("/metrics"))
        self.assertEqual(totals(query_experiment(node)), [(1, 1_000), (1, 0)])

        self.fill(0)
        wait_for("the events", lambda: node.read("history status").get("events") == "1000")
        result = query_experiment(node)
        self.assertEqual((totals(result), result["complete"]), ([(1, 1_000), (1, 0)], True))
        self.assertIn("featureops_history_lost_total 0", node.get("/metrics"))
        wait_for("the recovery", lambda: not self.failure("event history"))

    def test_the_export_waits_and_leaves_the_rest_of_its_volume_free(self) -> None:
        self.start({"warehouse.url": "small/export", "warehouse.interval_seconds": "1"})
        self.fill(92)
        wait_for("the warning", lambda: "warehouse (" in self.failure("disk space"))
        send_events(self.node, [exposure("u", "a")])
        wait_for("the fault", lambda: "node 1 cannot export: the volume" in self.failure("warehouse"))
        self.assertEqual(self.files(), [])

        self.fill(0)
        wait_for("the file", lambda: any("exposures" in path.parts for path in self.files()))
        self.assertIn('featureops_connector_lost_total{connector="warehouse"} 0', self.node.get("/metrics"))
