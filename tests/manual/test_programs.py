"""The manual's generated pages, links and commands."""

from harness.programs import run_program


def test_manual() -> None:
    run_program(".ci/checks/docs")
