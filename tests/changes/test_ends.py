"""Changes that end by themselves, and what may and may not come between."""

from local_cluster import wait_for

from session import NodeTest, soon

USERS = [{"targetingKey": f"user-{n}"} for n in range(40)]


class Ends(NodeTest):
    def count(self, key):
        return self.node.variants(USERS)[key].count("on")

    def test_an_approved_end_outlasts_a_freeze_and_its_authors_rights(self):
        node = self.node
        node.add_people(anna="edit operate", ben="approve")
        for line in ("create trial", "create paused", "on paused"):
            node.ok(f"flag {line}")
        node.ok("change policy --require-approval")
        for line in ("off paused --until +9s", "on trial --until +10s"):
            node.ok(f"change approve {node.json(f'flag {line} --reason test', 'anna')['name']}", "ben")
        node.ok("freeze add --for 30d --reason holidays", "anna")
        node.ok("token update anna --role view")
        self.assertEqual(self.count("trial"), 40)
        wait_for("the end", lambda: self.count("trial") == 0)
        self.assertEqual(self.count("paused"), 0)

    def test_a_failed_end_shows_in_everyones_inbox(self):
        node = self.node
        node.add_people(anna="edit", ben="view")
        node.ok("flag create cart")
        node.ok("flag on cart")
        change = node.json("flag off cart --until +5s", "anna")["name"]
        node.ok("token update anna --role view")
        wait_for("the failure", lambda: "cart was not taken back" in node.ok("status", "ben"))
        self.assertIn("Its end failed", node.ok(f"change show {change}"))

    def test_a_switch_off_cancels_what_would_undo_it(self):
        node = self.node
        for key in ("paused", "planned"):
            node.ok(f"flag create {key}")
            node.ok(f"flag on {key} --share 50%")
        node.ok(f"flag off paused --until {soon(3_600)}")
        for line in ("off planned", f"on planned --share 80% --at {soon(3_600)}", "on planned --restore"):
            node.ok(f"flag {line}")
        self.assertEqual(len(node.json("schedule list")["schedules"]), 2)
        for key in ("paused", "planned"):
            self.assertIn("cancel the scheduled change", node.ok(f"flag off {key} --reason incident"))
        self.assertEqual(node.json("schedule list").get("schedules", []), [])

    def test_nobody_can_name_a_schedule_as_an_end(self):
        self.node.ok("flag create cart")
        self.assertIn(
            "is kept for", self.node.refused("schedule create cart --id change-1-0-end --at +1h --default on")
        )
