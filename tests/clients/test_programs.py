"""The example programs that use the official clients."""

import sys

from harness import BINARY
from harness.programs import run_program


def test_examples() -> None:
    run_program(sys.executable, "tests/clients", "examples", "--no-rust", "--binary", BINARY)
