"""The check of suggested commands finds faulty ones, accepts prose, and fails the test that met one."""

import subprocess
import sys
import unittest

from harness import RUN_VARIABLES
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
