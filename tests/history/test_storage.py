"""The history through crashes, erasures, damage and limits."""

import random
import shutil
import threading
import time
from pathlib import Path

import duckdb

import harness
from harness import wait_for
from history.calls import (
    NodeTest,
    error_of,
    event,
    exposure,
    gaps,
    history_files,
    kill_and_restart,
    live_totals,
    notes,
    query_experiment,
    send_events,
    served_variant,
    start_and_flush,
    start_experiment,
    totals,
)

ORDER = "Order Completed"


class Storage(NodeTest):
    def setUp(self):
        super().setUp()
        start_experiment(self.node, "--primary-metric orders")
        send_events(self.node, [exposure("u", "a"), exposure("v", "b")], [event(ORDER, "u"), event(ORDER, "v")])
        self.node.run("history flush")

    def rows(self, condition="true"):
        files = [str(path) for path in history_files(self.node)]
        statement = f"SELECT count(*) FROM read_parquet(?, union_by_name = true) WHERE {condition}"
        return duckdb.execute(statement, [files]).fetchone()[0]

    def test_kills_during_writes_leave_no_gap_or_duplicate(self):
        node, rng = self.node, random.Random(3)

        def flush():
            try:
                node.post("/featureops.v1.HistoryService/FlushHistory", {})
            except OSError:
                pass

        for _ in range(5):
            send_events(node, events=[event(ORDER, "u")] * 1_000)
            threading.Thread(target=flush).start()
            time.sleep(rng.uniform(0, 0.15))
            kill_and_restart(node)
        result = query_experiment(node)
        self.assertEqual((totals(result), result["complete"]), ([(1, 5_001), (1, 1)], True))
        self.assertEqual(self.rows("event IS NOT NULL"), 5_002)

    def test_an_erased_user_leaves_queries_and_files(self):
        user_hash = self.node.read("unit hash u")["units"][0]["userHash"]
        send_events(self.node, events=[event(ORDER, "u")])
        self.assertTrue(self.node.read("unit erase --key u")["history"])
        self.assertEqual(totals(query_experiment(self.node)), [(0, 0), (1, 1)])
        self.node.run("history flush")
        self.assertEqual((self.rows(f"user_hash = {user_hash}"), self.rows()), (0, 2))

    def test_a_damaged_or_missing_file_is_named(self):
        (path,) = history_files(self.node, "events")
        content = bytearray(path.read_bytes())
        content[40] ^= 0xFF
        for damage in (lambda: path.write_bytes(content), lambda: path.write_bytes(content[:99]), path.unlink):
            damage()
            result = query_experiment(self.node)
            self.assertFalse(result.get("complete") or result.get("agreesWithLedger"))
            self.assertIn(path.name, gaps(result))

    def test_an_erasure_waits_for_a_missing_file(self) -> None:
        node, (path,) = self.node, history_files(self.node, "events")
        user_hash, away = node.read("unit hash u")["units"][0]["userHash"], path.rename(Path(node.folder, "away"))
        node.run("unit erase --key u")
        wait_for("the problem", lambda: f"{path.name} is missing" in node.read("history status").get("problem", ""))
        self.assertEqual(node.read("history status")["pendingErasures"], "1")
        away.rename(path)
        self.assertEqual(totals(query_experiment(node)), [(0, 0), (1, 1)])
        node.run("history flush")
        self.assertEqual((self.rows(f"user_hash = {user_hash}"), self.rows()), (0, 2))

    def test_an_empty_file_stands_for_one_that_is_lost(self) -> None:
        (path,) = history_files(self.node, "events")
        path.write_bytes(b"")
        self.node.run("unit erase --key u")
        self.node.run("history flush")
        self.assertIn(path.name, gaps(query_experiment(self.node)))

    def test_a_restore_is_a_named_gap(self) -> None:
        node, data = self.node, Path(self.node.folder, "data")
        node.run(f"backup create {node.folder}/one.fobackup --with-history=false")
        send_events(node, [exposure("w", "a")], [event(ORDER, "w")])
        node.run("history flush")
        node.kill()
        old = data.rename(data.with_name("old"))
        node.run(f"restore {node.folder}/one.fobackup --data {data}")
        shutil.copytree(old / "history", data / "history")
        start_and_flush(node)
        result = query_experiment(node)
        self.assertEqual((totals(result), result.get("complete", False)), ([(1, 1), (1, 1)], False))
        self.assertIn("restored from a backup", gaps(result))
        node.run("freeze remove 1")
        start_experiment(node, "--primary-metric orders", key="later")
        send_events(node, [exposure("u", "a", experiment="later")])
        self.assertTrue(query_experiment(node, key="later")["complete"])

    def test_fewer_users_than_the_ledger_has_are_a_gap(self) -> None:
        node, (first,) = self.node, history_files(self.node, "exposures")
        send_events(node, [exposure(f"user-{n}", "a") for n in range(50)])
        node.run("history flush")
        (second,) = set(history_files(node, "exposures")) - {first}
        shutil.copy(first, second)
        self.assertIn("the history has 2 of the 52", gaps(query_experiment(node)))

    def test_an_unwritable_folder_stops_nothing_else(self):
        node, folder = self.node, Path(self.node.folder, "data/history/events")
        moved = folder.rename(folder.with_name("moved"))
        folder.write_text("in the way")
        self.assertEqual(send_events(node, events=[event(ORDER, "u")]), {"COUNTED": 1})
        flush = threading.Thread(target=node.post, args=("/featureops.v1.HistoryService/FlushHistory", {}))
        flush.start()
        wait_for("the problem", lambda: node.read("history status").get("problem"))
        self.assertEqual((live_totals(node), served_variant(node, "v") in "ab"), ([(1, 2), (1, 1)], True))
        folder.unlink()
        moved.rename(folder)
        flush.join()
        self.assertEqual(self.rows("event IS NOT NULL"), 3)

    def test_a_pause_is_a_named_gap(self):
        self.node.run("history set --off --yes")
        send_events(self.node, events=[event(ORDER, "u")])
        self.node.run("history set --on")
        result = query_experiment(self.node)
        self.assertFalse(result.get("complete") or result.get("agreesWithLedger"))
        self.assertIn("off", gaps(result))
        self.assertIn("ledger", notes(result))

    def test_events_past_retention_are_deleted_and_named(self):
        node = self.node
        node.run("history set --retention 1d --yes")
        kill_and_restart(node, prefix=["sh", "-c", FAKETIME, "+3d"])
        wait_for("the deletion", lambda: not history_files(node), seconds=90)
        self.assertIn("retention", error_of(node, "experiment query test"))


FAKETIME = """LD_PRELOAD=$(faketime -f +0 printenv LD_PRELOAD) FAKETIME=$0 FAKETIME_DONT_FAKE_MONOTONIC=1 exec "$@" """


class Cluster(NodeTest):
    def test_a_shared_folder_survives_the_leader(self):
        node = harness.Cluster(self.stack, size=3)
        self.assertIn("--url", error_of(node, "history set --on"))
        node.run(f"history set --on --url {node.folder}/shared")
        node.run(f"metric set orders --event '{ORDER}' --kind count")
        start_experiment(node, "--primary-metric orders")
        send_events(node, [exposure("u", "a"), exposure("v", "b")], [event(ORDER, "u")])
        node.run("history flush")
        send_events(node, events=[event(ORDER, "v")] * 2)
        node.kill_leader()
        node.run("history flush", attempts=20)
        result = query_experiment(node)
        self.assertEqual((totals(result), result["complete"]), ([(1, 1), (1, 2)], True))
        self.assertEqual(node.read("history status")["events"], "3")
