"""Recovery needs no option: a default backup outlives its machine, and a new cluster keeps its events."""

import shutil
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from harness import Client, Node, free_address, wait_for
from history.calls import (
    event,
    exposure,
    history_files,
    live_totals,
    query_experiment,
    send_events,
    start_and_flush,
    start_experiment,
    start_node,
    totals,
)

USERS = [f"user-{number}" for number in range(120)]
STEP_USERS = 10
"""In each variant."""


def variant_of(node: Node, flag: str, user: str) -> str:
    request = {"environment": "production", "flag": flag, "context": {"targetingKey": user}, "noExposure": True}
    return node.call("EvaluationService/Evaluate", request)["variant"]


def variants(node: Node) -> dict[str, list[str]]:
    return {flag: [variant_of(node, flag, user) for user in USERS] for flag in ("test", "cart", "beta")}


def result(node: Node) -> tuple[list[tuple[int, float]], list[str]]:
    """Each variant's users and orders, and what blocks the result."""
    found = node.read("experiment analyze test")["result"]
    cells = [(int(cell.get("users", 0)), cell.get("total", 0)) for cell in found["metrics"][0].get("cells", [])]
    return cells, [warning["id"] for warning in found.get("warnings", []) if warning.get("blocks")]


def send_step(node: Node, step: int) -> None:
    """New users enter the experiment `busy`, and order once. A repeated step counts once."""
    users = [(f"{step}-{variant}-{number}", variant) for variant in "ab" for number in range(STEP_USERS)]
    batch = {"environment": "production", "producer": "load"}
    exposures = [exposure(user, variant, experiment="busy") for user, variant in users]
    node.call("FactService/ReportExposures", batch, sequence=2 * step + 1, exposures=exposures)
    orders = [event("orders", user) for user, _ in users]
    node.call("FactService/ReportOutcomes", batch, sequence=2 * step + 2, outcomes=orders)


class Load:
    """Sends steps, and has the history write files meanwhile."""

    def __init__(self, node: Node) -> None:
        self.node = node
        self.steps = 0
        self.ended = threading.Event()

    def send(self) -> None:
        while not self.ended.wait(0.01):
            send_step(self.node, self.steps)
            self.steps += 1

    def flush(self) -> None:
        while not self.ended.wait(0.1):
            self.node.call("HistoryService/FlushHistory")


class LostDisk(unittest.TestCase):
    def test_a_default_backup_under_load_restores_the_same_variants_and_results(self) -> None:
        stack = self.enterContext(ExitStack())
        old = start_node(stack)
        new = Node(stack, "--data=restored")
        old.run("metric set orders --kind count --direction higher")
        for key in ("test", "busy"):
            start_experiment(old, "--primary-metric orders", key=key)
        for line in (
            "flag create cart",
            "flag on cart --share 40%",
            "segment set testers",
            "segment add testers --unit user-7",
            "flag create beta",
            "flag on beta --for 'in-segment(testers)'",
        ):
            old.run(line)

        served = variants(old)
        self.assertEqual([set(served["test"]), set(served["cart"])], [{"a", "b"}, {"on", "off"}])
        self.assertEqual(served["beta"].count("on"), 1)
        exposures = [exposure(user, variant) for user, variant in zip(USERS, served["test"], strict=True)]
        send_events(old, exposures, [event("orders", user) for user in USERS[::3]])
        old.run("history flush")
        self.assertTrue(history_files(old))

        expected = [(served["test"].count(variant), served["test"][::3].count(variant)) for variant in "ab"]
        wait_for("the result", lambda: result(old) == (expected, []))
        rows = query_experiment(old)["rows"]

        backup = new.folder / "shop.fobackup"
        load = Load(old)
        with ThreadPoolExecutor() as pool:
            workers = [pool.submit(load.send), pool.submit(load.flush)]
            try:
                wait_for("the load", lambda: load.steps >= 10, pause=0.02)
                acknowledged = load.steps
                old.run(f"backup create {backup}")
                meanwhile = load.steps
                wait_for("later events", lambda: load.steps > meanwhile + 2, pause=0.02)
            finally:
                load.ended.set()
        for worker in workers:
            worker.result()
        busy = totals(query_experiment(old, key="busy"))
        self.assertEqual(busy, [(load.steps * STEP_USERS,) * 2] * 2)

        old.kill()
        shutil.rmtree(old.folder / "data")
        Client().run(f"restore {backup} --data {new.folder}/restored")
        start_and_flush(new)

        self.assertEqual(variants(new), served)
        wait_for("the same result", lambda: result(new) == (expected, []))
        self.assertEqual(query_experiment(new)["rows"], rows)

        # The history and the live counts are of the same moment, which lies within the backup's run.
        restored = totals(query_experiment(new, key="busy"))
        self.assertEqual(restored, live_totals(new, "busy"))
        whole_steps = int(restored[0][1]) // STEP_USERS
        self.assertTrue(acknowledged <= whole_steps < load.steps, (acknowledged, whole_steps, load.steps))

        for step in range(whole_steps - 1, load.steps):
            send_step(new, step)
        self.assertEqual(totals(query_experiment(new, key="busy")), busy)


class NewCluster(unittest.TestCase):
    def setUp(self) -> None:
        self.stack = self.enterContext(ExitStack())
        self.peer = free_address()
        self.first = Node(self.stack, "--data=1", "--peer-listen", self.peer)

    def start_two_voters(self) -> Node:
        """Returns the second one."""
        first = self.first.start()
        wait_for("the history", lambda: first.read("history status")["settings"].get("enabled"))
        options = ["--data=2", "--node=2", "--peer-listen", free_address(), "--join", self.peer]
        second = Node(self.stack, *options, folder=first.folder).start()
        first.run("cluster promote 2", attempts=120)
        return second

    def check(self) -> dict[str, object]:
        checks = self.first.call("AdministrationService/GetNodeHealth")["checks"]
        return next(check for check in checks if check["name"] == "event history")

    def inbox(self) -> list[str]:
        return [item["summary"] for item in self.first.call("OverviewService/GetInbox").get("items", [])]

    def send_and_query(self, asked: Node) -> None:
        self.first.run("metric set orders --kind count --direction higher")
        start_experiment(self.first, "--primary-metric orders")
        send_events(self.first, [exposure("u", "a"), exposure("v", "b")], [event("orders", "v")])
        wait_for("the rows", lambda: totals(query_experiment(asked)) == [(1, 0), (1, 1)], ignoring=(RuntimeError,))

    def test_its_events_wait_until_it_is_given_a_shared_folder(self) -> None:
        first = self.first
        second = self.start_two_voters()
        self.send_and_query(second)
        self.assertFalse(self.check().get("ok"))
        self.assertIn("needs a shared folder", self.check()["detail"])
        self.assertIn("The event history needs a shared folder or S3", self.inbox())

        first.run(f"history set --url {first.folder}/shared")
        first.run("history flush")
        wait_for("doctor", lambda: self.check().get("ok"))
        self.assertNotIn("The event history needs a shared folder or S3", self.inbox())
        answer = query_experiment(second)
        self.assertEqual((totals(answer), answer["complete"]), ([(1, 0), (1, 1)], True))

    def test_a_setting_names_the_folder_from_the_first_start(self) -> None:
        first = self.first
        self.assertIn(
            "initial_history: must be an absolute", Client().refused("serve --check --set initial_history=shared")
        )

        first.settings["initial_history"] = first.folder / "shared"
        self.send_and_query(self.start_two_voters())
        first.run("history flush")
        self.assertTrue(list((first.folder / "shared").rglob("*.parquet")))
        wait_for("doctor", lambda: self.check().get("ok"))

    def test_an_erasure_needs_no_folder_in_a_cluster_that_kept_no_events(self) -> None:
        first = self.first
        self.start_two_voters()
        for line in ("history set --off", "flag create cart", "unit erase --key u", "history flush"):
            first.run(line)
        self.assertTrue(self.check().get("ok"))
