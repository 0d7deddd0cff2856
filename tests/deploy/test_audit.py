"""`audit tail` follows the log through restarts and restores, and leaves no gap."""

import json
import os
import subprocess
import unittest

from harness import BINARY, wait_for
from relay.deployment import empty_cluster, start_cluster


class Tail(unittest.TestCase):
    def setUp(self):
        self.cluster = self.enterContext(empty_cluster())
        self.output, self.errors = self.cluster.folder / "audit.jsonl", self.cluster.folder / "tail.log"

    def tail(self, nodes, *options):
        variables = os.environ | {"FEATUREOPS_TOKEN": self.cluster.tokens["root"]}
        command = [BINARY, "--server", ",".join(node.url for node in nodes), "-o", "json", "audit", "tail", *options]
        with self.output.open("ab") as output, self.errors.open("ab") as errors:
            process = subprocess.Popen(command, cwd=self.cluster.folder, env=variables, stdout=output, stderr=errors)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def records(self):
        return [json.loads(line) for line in self.output.read_text().split("\n")[:-1]]

    def create(self, key):
        """Returns once the tail has shown it."""
        self.cluster.run(f"flag create {key}")
        wait_for(key, lambda: f"flags/{key}" in self.output.read_text())

    def whole_log(self):
        return [json.loads(line) for line in self.cluster.run("audit export -").splitlines()]

    def test_it_continues_on_another_node(self):
        start_cluster(self.cluster, 3)
        first, second, third = self.cluster.nodes.values()
        self.tail([second, third, first], "--from", "1")
        self.create("before")
        second.process.terminate()
        self.create("after-a-stop")
        second.process.wait()
        second.start()
        third.kill()
        self.create("after-a-crash")
        shown = self.records()
        self.assertEqual(shown, self.whole_log()[: len(shown)])

    def test_a_cursor_finds_the_restore_although_its_number_is_in_use_again(self):
        cluster = self.cluster
        start_cluster(cluster)
        node = cluster.nodes[1]
        cluster.run(f"backup create {cluster.folder}/last.fobackup")
        tail = self.tail([node], "--from", "1", "--cursor", "cursor")
        for number in range(5):
            self.create(f"lost-{number}")
        lost = int(self.records()[-1]["number"])
        wait_for("the cursor", lambda: json.loads((cluster.folder / "cursor").read_text())["number"] >= lost)
        tail.kill()

        cluster.stop()
        cluster.run(f"restore {cluster.folder}/last.fobackup --data {cluster.folder}/restored")
        node.options[1] = "restored"
        cluster.start()
        beyond = cluster.attempt(f"audit tail --from {lost + 1}")
        self.assertIn("is beyond the audit log", beyond.stderr)
        for number in range(8):
            cluster.run(f"flag create new-{number}")

        self.tail([node], "--from", "1", "--cursor", "cursor")
        self.create("latest")
        # The restored node also records its own membership, which may come after the latest flag.
        whole_log = self.whole_log()
        wait_for("the log's last record", lambda: whole_log[-1] in self.records())
        shown = self.records()
        self.assertEqual([record for record in whole_log if record not in shown], [])
        self.assertEqual(len({record["hash"] for record in shown}), len(shown))
        self.assertIn(f"to {lost}; their numbers are used again", self.errors.read_text())
        self.assertEqual([numbers[1] for numbers in cluster.read(f"audit verify {self.output}")["undone"]], [lost])
