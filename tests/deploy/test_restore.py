"""A restore names what it brings back, and holds it until a person has looked."""

import time
import unittest
from contextlib import ExitStack
from datetime import datetime
from typing import Any

from harness import Client, Node, wait_for
from history.calls import stamp

DUE_SECONDS = 15


def flags_of(things: list[dict[str, Any]]) -> set[tuple[str, str, bool]]:
    return {(thing["kind"], thing["flags"][0], thing["held"]) for thing in things}


class Restore(unittest.TestCase):
    def setUp(self) -> None:
        """Makes a backup with two launches, and then cancels one. Both are overdue when this returns."""
        node = self.node = Node(self.enterContext(ExitStack()), "--data=data").start()
        for flag in ("sale", "wanted", "cart", "later"):
            node.run(f"flag create {flag}")
        node.run("--environment staging flag create preview")
        node.run("rollout start cart --by-time")
        node.run("flag on later --at +30d")
        node.create_token("admin", "--role admin")

        due = int(time.time()) + DUE_SECONDS
        for flag in ("sale", "wanted"):
            node.run(f"change submit --id {flag} --reason Launch --at {stamp(due)} -- flag on {flag}", "admin")
        self.backup = node.folder / "one.fobackup"
        node.run(f"backup create {self.backup}", "admin")
        node.run("change cancel sale", "admin")
        self.cancelled = time.time()
        node.kill()
        wait_for("the launches' time", lambda: time.time() > due + 1)

        self.restore = f"restore {self.backup} --data {node.folder}/restored"
        node.options = ["--data=restored"]

    def is_on(self, flag: str) -> bool:
        return self.node.run(f"flag explain {flag} --unit u", "admin").startswith("on")

    def test_a_dry_run_without_a_hold_lists_what_then_runs(self) -> None:
        listed = Client().read(f"{self.restore} --hold=false --dry-run")["bringsBack"]
        self.assertFalse((self.node.folder / "restored").exists())
        self.assertEqual(
            flags_of(listed["overdueSchedules"]), {("SCHEDULE", "sale", False), ("SCHEDULE", "wanted", False)}
        )
        self.assertEqual(flags_of(listed["underWay"]), {("ROLLOUT", "cart", False), ("SCHEDULE", "later", False)})
        self.assertEqual([(token["name"], token["roles"]) for token in listed["tokens"]], [("tokens/admin", ["ADMIN"])])
        self.assertLess(datetime.fromisoformat(listed["repeatAfter"]).timestamp(), self.cancelled)

        text = Client().run(f"{self.restore} --hold=false")
        self.assertRegex(text, r"(?s)Overdue schedules.*sale .* runs .*Tokens.*admin.*kill switches.*--hold")
        self.node.start()
        wait_for("the launch", lambda: self.is_on("sale"))

    def test_a_hold_lasts_until_a_person_releases_it(self) -> None:
        node = self.node
        listed = Client().read(self.restore)["bringsBack"]
        self.assertEqual({thing["held"] for thing in listed["overdueSchedules"] + listed["underWay"]}, {True})
        self.assertEqual([hold["environment"] for hold in listed["holds"]], ["production", "staging"])

        node.start()
        status = " ".join(node.run("status", "admin").split())
        self.assertIn("restored from a backup, and its automation is held", status)
        self.assertIn("featureops freeze remove 1 --environment staging", status)

        def inbox() -> list[tuple[str, str]]:
            items = node.call("OverviewService/GetInbox", {}, "admin").get("items", [])
            return [(item["kind"], item.get("reason", "")) for item in items]

        wait_for("the overdue schedules", lambda: inbox().count(("SCHEDULE", "overdue")) == 2)
        self.assertEqual(inbox().count(("FREEZE", "restored")), 2)
        node.kill()
        node.start()
        self.assertFalse(self.is_on("sale") or self.is_on("wanted"))

        node.run("change cancel sale", "admin")
        node.run("freeze remove 1", "admin")
        wait_for("the wanted launch", lambda: self.is_on("wanted"))
        self.assertFalse(self.is_on("sale"))
        self.assertEqual(inbox().count(("FREEZE", "restored")), 1)


class Ramps(unittest.TestCase):
    def test_a_held_ramp_keeps_the_share_of_the_backup_and_goes_on_afterwards(self) -> None:
        node = Node(self.enterContext(ExitStack()), "--data=data").start()
        node.run("flag create cart")
        ramp = f'ramp on from 10% at "{stamp(int(time.time()))}" to 100% at "{stamp(int(time.time()) + 7_200)}"'
        node.run(f"flag set cart --update --rule 'always -> {ramp} else off'")
        node.run(f"backup create {node.folder}/one.fobackup")
        node.kill()

        def clock() -> dict[str, Any]:
            (rule,) = node.read("flag get cart")["rules"]
            return rule["ramp"].get("clock") or {}

        backup_time = time.time()
        Client().run(f"restore {node.folder}/one.fobackup --data {node.folder}/restored")
        node.options = ["--data=restored"]
        node.start()
        self.assertLessEqual(datetime.fromisoformat(clock()["stopTime"]).timestamp(), backup_time)
        node.run("freeze remove 1")
        self.assertFalse(clock().get("stopTime"))
