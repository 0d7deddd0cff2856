"""A short run of the shop's experiment."""

from harness.programs import run_module


def test_smoke() -> None:
    run_module("shop.scenario", "--smoke")
