"""The counts that programs in both languages report."""

import sys

from harness import BINARY, ROOT, RUN_VARIABLES
from harness.programs import run_program


def test_counts() -> None:
    nodes = RUN_VARIABLES.get("SDK_NODES", "1")
    run_program("node", "run.mjs", BINARY, nodes, sys.executable, folder=ROOT / "target/sdk")
