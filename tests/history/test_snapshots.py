"""Commands that store several records of one kind."""

import unittest
from contextlib import ExitStack
from pathlib import Path

from harness import wait_for
from history.calls import event, kill_and_restart, send_events, start_node

SNAPSHOT_ENTRIES = 100
FLAGS = ("cart", "search", "signup")


class Snapshots(unittest.TestCase):
    def test_every_guardrail_of_one_apply_is_listed_and_survives_a_snapshot(self):
        node = start_node(self.enterContext(ExitStack()), f"--set=snapshot_every_entries={SNAPSHOT_ENTRIES}")
        flag = "{variants: {'on': true, 'off': false}, defaultVariant: 'off', safeVariant: 'off'}"
        flags = [f"  {key}: {flag}" for key in FLAGS]
        guardrails = [f"  {key}: {{rules: [{{metric: failed, higherIsBetter: false}}]}}" for key in FLAGS]
        file = Path(node.folder, "flags.yaml")
        file.write_text("\n".join(["flags:", *flags, "guardrails:", *guardrails]))
        node.run(f"apply {file}")

        def guarded():
            listed = node.run("guardrail list")
            return tuple(key for key in FLAGS if key in listed)

        self.assertEqual(guarded(), FLAGS)
        for _ in range(SNAPSHOT_ENTRIES):
            send_events(node, events=[event("visit", "ada")])
        wait_for("a snapshot", lambda: any(Path(node.folder, "data").glob("values/long/*")))
        kill_and_restart(node)
        self.assertEqual(guarded(), FLAGS)
