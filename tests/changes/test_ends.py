"""Changes that end by themselves, and what may and may not come between."""

from changes.session import NodeTest, soon


class Ends(NodeTest):
    def test_a_switch_off_cancels_what_would_undo_it(self):
        node = self.node
        for key in ("paused", "planned"):
            node.run(f"flag create {key}")
            node.run(f"flag on {key} --share 50%")
        node.run(f"flag off paused --until {soon(3_600)}")
        for line in ("off planned", f"on planned --share 80% --at {soon(3_600)}", "on planned --restore"):
            node.run(f"flag {line}")
        self.assertEqual(len(node.read("schedule list")["schedules"]), 2)
        for key in ("paused", "planned"):
            self.assertIn("cancel the scheduled change", node.run(f"flag off {key} --reason incident"))
        self.assertEqual(node.read("schedule list").get("schedules", []), [])

    def test_nobody_can_name_a_schedule_as_an_end(self):
        self.node.run("flag create cart")
        self.assertIn(
            "is kept for", self.node.refused("schedule create cart --id change-1-0-end --at +1h --default on")
        )
