"""The check in memory.py."""

from harness.programs import run_module


def test_memory() -> None:
    run_module("ask.memory")
