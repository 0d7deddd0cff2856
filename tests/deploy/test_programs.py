"""The files in nodes/deploy."""

from harness.programs import run_program


def test_files() -> None:
    run_program(".ci/deploy")
