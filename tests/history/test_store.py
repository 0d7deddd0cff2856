"""The history's check of its store: moves, restores, strays and erasures of many users."""

import json
import shutil
from pathlib import Path

import duckdb

from harness import Cluster, wait_for
from history.calls import (
    NodeTest,
    error_of,
    event,
    exposure,
    gaps,
    history_files,
    kill_and_restart,
    query_experiment,
    send_events,
    start_and_flush,
    start_experiment,
    totals,
)

ORDER = "Order Completed"


def parquet(folder):
    return sorted(Path(folder).rglob("*.parquet"))


def users_in(files):
    statement = "SELECT DISTINCT user_hash FROM read_parquet(?, union_by_name = true)"
    return {str(row[0]) for row in duckdb.execute(statement, [list(map(str, files))]).fetchall()} if files else set()


def hashes(node, users):
    return {unit["userHash"] for unit in node.read(f"unit hash {' '.join(users)}")["units"]} if users else set()


def outcome(node, line, number=None):
    """The exit code and the JSON of a command that may find a problem."""
    ended = (node.nodes[number] if number else node).attempt(f"{line} -o json")
    return ended.returncode, json.loads(ended.stdout)


def doctor(node, number=None):
    """What `doctor` finds wrong with the history."""
    (check,) = (one for one in outcome(node, "doctor", number)[1]["checks"] if one["name"] == "event history")
    return "" if check.get("ok") else check["detail"]


class Store(NodeTest):
    def setUp(self):
        super().setUp()
        start_experiment(self.node, "--primary-metric orders")
        send_events(self.node, [exposure("u", "a"), exposure("v", "b")], [event(ORDER, "u"), event(ORDER, "v")])
        self.node.run("history flush")
        self.folder = Path(self.node.folder)

    def assert_exact(self, expected=((1, 1), (1, 1))):
        result = query_experiment(self.node)
        self.assertEqual((totals(result), gaps(result)), (list(expected), ""))

    def test_a_url_that_cannot_be_written_is_refused(self):
        (self.folder / "file").touch()
        self.assertIn("cannot write a test file", error_of(self.node, f"history set --url {self.folder}/file/below"))
        self.assertNotIn("url", self.node.read("history status")["settings"])

    def test_files_move_with_the_url_but_not_onto_themselves(self):
        node, first = self.node, self.folder / "first"
        node.run(f"history set --url {first}")
        self.assertEqual((len(parquet(first)), history_files(node)), (2, []))
        (self.folder / "link").symlink_to(first)
        node.run(f"history set --url {self.folder}/link")
        self.assertEqual(len(parquet(first)), 2)
        self.assert_exact()
        first.rename(self.folder / "second")
        (self.folder / "link").unlink()
        node.run(f"history set --url {self.folder}/second")
        self.assert_exact()
        node.run("history set --url ''")
        self.assertEqual((parquet(self.folder / "second"), len(history_files(node)), doctor(node)), ([], 2, ""))

    def test_an_erasure_waits_for_a_folder_that_is_away(self):
        node, home = self.node, self.folder / "data/history"
        away = home.rename(self.folder / "away")
        node.run("unit erase --key u")
        wait_for("the fault", lambda: "an erasure cannot finish" in doctor(node))
        code, status = outcome(node, "history check")
        self.assertEqual((code, status["pendingErasures"]), (1, "1"))
        away.rename(home)
        node.run("history check")
        node.run("history flush")
        self.assertEqual((users_in(history_files(node)), doctor(node)), (hashes(node, "v"), ""))

    def test_a_lost_file_is_given_up_and_stays_gone(self):
        node, (path,) = self.node, history_files(self.node, "events")
        away = path.rename(self.folder / "away")
        node.run("unit erase --key u")
        self.assertIn(path.name, outcome(node, "history check")[1]["checkProblems"][0])
        node.run("history check --give-up")
        node.run("history flush")
        self.assertIn("was lost", gaps(query_experiment(node)))
        away.rename(path)
        node.run("history check")
        self.assertEqual(users_in(parquet(self.folder)), hashes(node, "v"))

    def test_a_copy_from_before_an_erasure_is_reported(self):
        node, (path,) = self.node, history_files(self.node, "events")
        old = path.read_bytes()
        node.run("unit erase --key u")
        node.run("history flush")
        path.write_bytes(old)
        self.assertIn("before an erasure", outcome(node, "history check")[1]["problem"])

    def test_leftovers_go_at_the_start_and_foreign_files_stay(self):
        node, (path,) = self.node, history_files(self.node, "events")
        expired = self.folder / "data/history/events/date=2001-09-09/1000000000000-000000000001.parquet"
        expired.parent.mkdir()
        unfinished, foreign = Path(f"{path}#1"), path.with_name("notes.txt")
        for copy in (expired, unfinished, foreign):
            shutil.copy(path, copy)
        kill_and_restart(node)
        wait_for("the report", lambda: "notes.txt" in str(node.read("history status").get("checkNotes")))
        self.assertEqual([one.exists() for one in (expired, unfinished, foreign)], [False, False, True])
        self.assert_exact()

    def test_files_from_after_the_backup_are_set_aside_and_erased(self):
        node, data = self.node, self.folder / "data"
        node.run(f"backup create {self.folder}/one.fobackup --with-history=false")
        send_events(node, [exposure("w", "a"), exposure("x", "a")], [event(ORDER, "w")])
        node.run("history flush")
        node.kill()
        old = data.rename(self.folder / "old")
        node.run(f"restore {self.folder}/one.fobackup --data {data}")
        shutil.copytree(old / "history", data / "history", dirs_exist_ok=True)
        start_and_flush(node)
        self.assertEqual(users_in(history_files(node)), hashes(node, "uv"))
        self.assertEqual(users_in(parquet(data / "history/unlisted")), hashes(node, "wx"))
        node.run("unit erase --key w")
        node.run("history flush")
        self.assertEqual(users_in(parquet(data)), hashes(node, "uvx"))

    def test_unwanted_numbers_stay_out_of_the_files(self):
        node = self.node
        self.assertIn("always kept", error_of(node, "history set --no-keep country"))
        node.run("history set --no-keep salary")
        send_events(node, events=[event(ORDER, "u", salary=71_000, birthdate=19_800_101, items=3)])
        node.run("history set --keep salary")
        send_events(node, events=[event(ORDER, "u", salary=72_000)])
        node.run("history flush")
        stored = str(duckdb.execute("FROM read_parquet(?)", [list(map(str, history_files(node, "events")))]).fetchall())
        self.assertIn('{"birthdate":null,"items":3,"salary":null}', stored)
        self.assertIn('{"salary":72000}', stored)

    def test_many_users_are_erased_from_a_file(self):
        node, users = self.node, [f"user-{n}" for n in range(200)]
        send_events(node, [exposure(user, "a") for user in users], [event(ORDER, user) for user in users])
        node.run("history flush")
        (self.folder / "keys.csv").write_text("\n".join(["user_id", *users, "user-0", "nobody"]))
        self.assertIn(
            "201 users; live experiments or segments had 200", node.run(f"unit erase --file {self.folder}/keys.csv")
        )
        self.assert_exact()
        node.run("history flush")
        self.assertEqual(users_in(history_files(node)), hashes(node, "uv"))


class Nodes(NodeTest):
    def test_every_node_must_share_the_folder(self):
        node = Cluster(self.stack)
        node.run(f"metric set orders --event '{ORDER}' --kind count")
        node.run("history set --on")
        start_experiment(node, "--primary-metric orders")
        send_events(node, [exposure("u", "a"), exposure("v", "b")])
        node.run("history flush")
        elsewhere = Path(node.folder, "elsewhere")
        elsewhere.mkdir()
        node.add(folder=elsewhere)
        # Each node resolves this path to a folder of its own.
        unshared = "/proc/self/cwd/shared"
        self.assertIn("node 2 does not see", error_of(node, f"history set --url {unshared}"))
        (elsewhere / "shared").symlink_to(Path(node.folder, "shared"))
        node.run(f"history set --url {unshared}")
        self.assertEqual((len(parquet(Path(node.folder, "shared"))), parquet(Path(node.folder, "1"))), (1, []))
        wait_for("both nodes", lambda: not doctor(node, 1) + doctor(node, 2))
        (elsewhere / "shared").unlink()
        wait_for("the fault", lambda: "node 2 cannot use the history" in doctor(node, 1))
