"""The commands that analyze files, and the reference values of the statistics."""

import sys

from harness.programs import run_module, run_program


def test_bandits() -> None:
    run_module("files.bandit_commands")


def test_detection() -> None:
    run_module("files.detection_files")


def test_reference() -> None:
    run_program(sys.executable, "tests/reference/generate.py", "--check")
