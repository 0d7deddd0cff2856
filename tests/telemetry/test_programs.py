"""The receivers of telemetry and of webhooks."""

from harness.programs import run_module


def test_receivers() -> None:
    run_module("telemetry.receivers")


def test_webhooks() -> None:
    run_module("telemetry.webhooks")
