"""Reads the variables of the test run, and then removes those that would configure a node or a command."""

import os
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
RUN_VARIABLES = dict(os.environ)
"""The variables that the test run was started with. A child process that runs tests of its own needs them."""
BINARY = os.path.abspath(RUN_VARIABLES.get("FEATUREOPS_BIN", ROOT / "target/debug/featureops"))
IS_LONG = bool(RUN_VARIABLES.get("FEATUREOPS_LONG"))

for name in RUN_VARIABLES:
    if name.startswith(("FEATUREOPS_", "OTEL_")):
        del os.environ[name]
os.environ["no_proxy"] = os.environ["NO_PROXY"] = "127.0.0.1"
