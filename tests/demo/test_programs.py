"""The texts of the demo, and the journeys through its console."""

from harness.programs import run_module


def test_texts() -> None:
    run_module("demo.texts")
