"""The check of suggested commands finds faulty ones, accepts prose, and fails the test that met one."""

import subprocess
import sys
import unittest
from contextlib import ExitStack
from unittest import mock

from harness import RUN_VARIABLES, Node, suggestions, trying
from harness.suggestions import fault, find


def faults(output: str) -> list[str]:
    return [error for suggestion in find(output) if (error := fault(suggestion))]


class Suggestions(unittest.TestCase):
    def test_a_suggestion_is_found_without_its_sentence(self) -> None:
        for output, command in (
            ("no such team; see 'featureops team list', and try again", "team list"),
            ("Add one with `featureops webhook create`.", "webhook create"),
            ("start it with: featureops experiment start a, or add --create", "experiment start a"),
            ("a drain (featureops cluster drain NODE --undo)", "cluster drain NODE --undo"),
            ("Next:\n  featureops flag on a --for 'b in [1, 2]'  # why", "flag on a --for 'b in [1, 2]'"),
            ("""{"hint": "run 'featureops flag on a --for 'b = \\"c\\"''"}""", "flag on a --for 'b = \"c\"'"),
        ):
            self.assertEqual([suggestion.text for suggestion in find(output)], [command])
            self.assertEqual(faults(output), [])

    def test_prose_and_placeholders_are_no_faults(self) -> None:
        for output in (
            "featureops does not look users up. This is not a featureops backup file.",
            "not a member; run featureops cluster members to list the cluster's nodes",
            "To start one: featureops design goal sales --start NUMBER",
            "raise 'featureops budget set --experiment-links'",
        ):
            self.assertEqual(faults(output), [], output)

    def test_unknown_words_and_invalid_values_are_faults(self) -> None:
        for output, word in (
            ("run 'featureops campaign show'", "show"),
            ("see: featureops flags list", "flags"),
            ("To stop it: featureops trip a --because TEXT", "--because"),
            ("run `featureops flag get a b`", "'b'"),
            ("see: featureops design goal sales --start NUMBER --now", "--now"),
            ("see: featureops design goal sales --start first", "first"),
            ("see: featureops change submit -- flag on a + flag enable-all", "enable-all"),
        ):
            self.assertIn(word, "".join(faults(output)), output)

    def test_a_faulty_suggestion_fails_the_process(self) -> None:
        for hint, code in (("see: featureops flag list", 0), ("see: featureops flag lsit", 1)):
            script = f"from harness import suggestions; suggestions.collect({hint!r}, 'doctor')"
            command = [sys.executable, "-c", script]
            ended = subprocess.run(command, env=RUN_VARIABLES, capture_output=True, text=True, check=False)
            self.assertEqual((ended.returncode, "lsit" in ended.stderr), (code, bool(code)), ended.stderr)


class Trying(unittest.TestCase):
    def setUp(self) -> None:
        self.node = Node(self.enterContext(ExitStack())).start()
        self.node.run("flag create checkout")

    def failures(self, hint: str) -> str:
        """Runs the suggestions in `hint`, as if it were the first output of this process."""
        with mock.patch.object(suggestions, "FAILED_RUNS", []), mock.patch.object(trying, "TRIED_FORMS", set()):
            trying.try_suggestions(hint, "doctor", self.node.execute)
            return "".join(suggestions.FAILED_RUNS)

    def test_a_suggestion_that_parses_can_still_fail(self) -> None:
        for hint, word in (
            ("see: featureops flag get chekout", "chekout"),
            ("run 'featureops flag on checkout --for country'", "country"),
            ("run 'featureops segment add staff'", "segment add"),
        ):
            self.assertIn(word, self.failures(hint), hint)

    def test_a_working_suggestion_passes_and_changes_nothing(self) -> None:
        before = self.node.read("flag get checkout")
        for hint in (
            "see: featureops flag get checkout",
            "run 'featureops flag on checkout'",
            "define it with 'featureops metric set'",
            "see: featureops flag get FLAG",
        ):
            self.assertEqual(self.failures(hint), "", hint)
        self.assertEqual(self.node.read("flag get checkout"), before)
