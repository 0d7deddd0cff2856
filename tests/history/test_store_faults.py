"""A folder that is not mounted, a bucket that hangs, and a node with outdated keys."""

import os
import shutil
import unittest
from contextlib import ExitStack
from pathlib import Path

from harness import Client, Cluster, wait_for
from history.bucket import Bucket
from history.calls import NodeTest, event, exposure, query_experiment, send_events, start_experiment, totals
from history.test_store import ORDER, doctor, parquet


class Unmounted(NodeTest):
    def setUp(self) -> None:
        super().setUp()
        self.share = Path(self.node.folder, "share")
        self.node.run(f"history set --url {self.share}")
        start_experiment(self.node, "--primary-metric orders")
        send_events(self.node, [exposure("u", "a"), exposure("v", "b")])
        self.node.run("history flush")

    def restart_without_the_share(self) -> Path:
        self.node.kill()
        away = self.share.rename(self.share.with_name("away"))
        self.share.mkdir()
        self.node.start()
        send_events(self.node, events=[event(ORDER, "u")])
        self.assertIn("events wait", self.node.refused("history flush"))
        wait_for("the fault", lambda: "events wait" in doctor(self.node))
        self.assertRegex(doctor(self.node), "is mounted.*--give-up")
        self.assertEqual(list(self.share.iterdir()), [])
        return away

    def test_a_copy_of_the_files_is_accepted_without_its_marker(self) -> None:
        away = self.restart_without_the_share()
        (marker,) = away.glob("*/cluster-id")
        marker.unlink()
        away.rename(self.share)
        self.node.run("history flush")
        self.node.run("history check")
        result = query_experiment(self.node)
        self.assertEqual((totals(result), result["complete"]), ([(1, 1), (1, 0)], True))

    def test_a_copy_directly_below_the_url_is_moved_home(self) -> None:
        (root,) = self.restart_without_the_share().iterdir()
        shutil.copytree(root, self.share, dirs_exist_ok=True)
        self.node.run("history check")
        self.node.run("history flush")
        result = query_experiment(self.node)
        self.assertEqual((totals(result), result["complete"]), ([(1, 1), (1, 0)], True))

    def test_a_restored_cluster_waits_for_the_share_with_the_files_that_its_backup_lacks(self) -> None:
        node = self.node
        node.run(f"backup create {node.folder}/one.fobackup --with-history=false")
        Client().run(f"restore {node.folder}/one.fobackup --data {node.folder}/restored")
        node.options = ["--data=restored"]
        self.restart_without_the_share().rename(self.share)
        node.run("history check")
        node.run("history flush")
        self.assertEqual(totals(query_experiment(node)), [(1, 1), (1, 0)])

    def test_giving_up_a_lost_volume_keeps_the_events_that_waited(self) -> None:
        shutil.rmtree(self.restart_without_the_share())
        self.node.run("history check --give-up")
        self.node.run("history flush")
        self.assertEqual([path.parts[-3] for path in parquet(self.share)], ["events"])
        self.assertEqual(self.node.read("history status")["events"], "1")
        self.assertIn("was lost", self.node.refused("experiment query test"))


def with_key(key: str) -> dict[str, str]:
    return {**os.environ, "AWS_ACCESS_KEY_ID": key, "AWS_SECRET_ACCESS_KEY": "test", "AWS_REGION": "us-east-1"}


class S3(unittest.TestCase):
    def start(self, *keys: str) -> Cluster:
        """Starts a node for each key."""
        stack = self.enterContext(ExitStack())
        self.bucket = Bucket(stack)
        cluster = Cluster(stack, size=0, settings={"warehouse.endpoint": self.bucket.url})
        for key in keys:
            cluster.variables = with_key(key)
            cluster.add()

        cluster.run("history set --on --url s3://data/history")
        cluster.run(f"metric set orders --event '{ORDER}' --kind count")
        start_experiment(cluster, "--primary-metric orders")
        for user in "uv":
            send_events(cluster, [exposure(user, "a")], [event(ORDER, user)])
            cluster.run("history flush")
        return cluster

    def test_a_backup_waits_for_only_one_file_of_a_bucket_that_hangs(self) -> None:
        cluster = self.start("key")
        self.bucket.answers.clear()
        refusal = " ".join(cluster.refused(f"backup create {cluster.folder}/one.fobackup").split())
        self.assertIn("cannot be read by node 1 (its store does not answer)", refusal)
        self.assertEqual(refusal.count("was not tried"), 3)

        self.bucket.answers.set()
        cluster.run(f"backup create {cluster.folder}/two.fobackup")

    def test_every_node_names_the_leader_whose_keys_are_outdated(self) -> None:
        cluster = self.start("old", "new")
        self.bucket.revoked_keys.add("old")
        send_events(cluster, events=[event(ORDER, "u")])
        self.assertIn("events wait", cluster.refused("history flush"))
        for number in cluster.nodes:
            wait_for("the fault", lambda number=number: "events wait" in doctor(cluster, number))
            self.assertRegex(doctor(cluster, number), "node 1 cannot write.*refuses this node's keys")

        cluster.run("cluster transfer-leader 2")
        cluster.run("history flush", attempts=5)
        wait_for("the follower's fault", lambda: "node 1 cannot use" in doctor(cluster, 2))
        self.assertEqual(cluster.read("history status")["events"], "3")
