"""Runs a check that is a program of its own, so that pytest can report it as a test."""

import subprocess
import sys
from pathlib import Path

from harness.variables import ROOT, RUN_VARIABLES


def run_program(*command: str, folder: Path = ROOT) -> None:
    """The program gets the variables of the test run, and must succeed."""
    subprocess.run(command, cwd=folder, env=RUN_VARIABLES, stdin=subprocess.DEVNULL, check=True)


def run_module(module: str, *arguments: str) -> None:
    run_program(sys.executable, "-m", module, *arguments)
