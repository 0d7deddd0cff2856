"""A large rules file takes each change as a line of its journal, and no file serves another token's environment."""

import stat
import tempfile
from pathlib import Path
from typing import Any
from unittest.mock import patch

from featureops import FeatureOpsProvider
from openfeature.evaluation_context import EvaluationContext
from openfeature.exception import ProviderNotReadyError

from harness import wait_for
from sdk.python.node_test import NodeTest


def value(provider: FeatureOpsProvider) -> str:
    return provider.resolve_string_details("color", "fallback", EvaluationContext("ada")).value


class RulesFile(NodeTest):
    def setUp(self) -> None:
        self.file = Path(self.enterContext(tempfile.TemporaryDirectory()), "rules.json")
        self.journal = self.file.with_name("rules.json.changes")
        self.down = self.relay("down").url
        self.set_color("first")

    def set_color(self, color: str, options: str = "") -> None:
        self.node.read(f"{options} flag set color --type string --variant only={color} --default only")

    def follow(self, **options: Any) -> FeatureOpsProvider:
        provider = self.provider(in_process=True, rules_file=self.file, **options)
        self.addCleanup(provider.shutdown)
        provider.initialize(EvaluationContext())
        return provider

    def follow_large_rules(self) -> FeatureOpsProvider:
        self.node.read(f"flag set ballast --type string --variant long={'x' * 1_000} --default long")
        self.enterContext(patch("featureops.rules_file.MIN_JOURNAL_FILE_BYTES", 1_000))
        return self.follow()

    def in_outage(self, **options: Any) -> str:
        """What a process serves that starts while no node answers."""
        provider = self.provider(self.down, in_process=True, rules_file=self.file, timeout=0.1, **options)
        try:
            provider.initialize(EvaluationContext())
            return value(provider)
        finally:
            provider.shutdown()

    def save(self, color: str) -> None:
        self.set_color(color)
        wait_for(f"{color} on disk", lambda: self.in_outage() == color)

    def test_changes_go_to_the_journal_until_it_is_full(self) -> None:
        self.follow_large_rules()
        whole = self.file.read_bytes()
        for color in ("red", "first", "blue"):
            self.save(color)
        self.assertEqual(self.file.read_bytes(), whole)
        self.assertEqual(len(self.journal.read_bytes().splitlines()), 3)
        self.assertEqual(stat.S_IMODE(self.journal.stat().st_mode), 0o600)

        with patch("featureops.journal.MAX_BYTES", self.journal.stat().st_size):
            self.save("green")
        self.assertIn("green", self.file.read_text())
        wait_for("the journal's removal", lambda: not self.journal.exists())

    def test_a_line_that_a_crash_has_cut_is_ignored(self) -> None:
        self.follow_large_rules()
        self.save("red")
        self.save("blue")
        self.journal.write_bytes(self.journal.read_bytes()[:-20])
        self.assertEqual(self.in_outage(), "red")
        self.save("green")

    def test_workers_share_the_file(self) -> None:
        leaving = self.follow_large_rules()
        self.save("red")
        self.follow()
        self.save("blue")
        leaving.shutdown()
        self.save("green")
        self.save("red")

    def test_another_token_gets_the_rules_only_in_a_named_environment(self) -> None:
        self.node.read("environment set staging")
        self.set_color("staged", "--environment staging")
        staging = self.node.create_token("staging", "--role evaluate --role track --in staging")
        self.follow(token=staging).shutdown()
        self.assertNotIn(staging, self.file.read_text())
        self.assertEqual(self.in_outage(token=staging), "staged")
        with self.assertLogs("featureops") as logs:
            self.assertRaises(ProviderNotReadyError, self.in_outage)
        self.assertIn("saved with another token", logs.output[0])

        self.follow(token=staging, environment="staging").shutdown()
        self.assertEqual(self.in_outage(environment="staging"), "staged")
