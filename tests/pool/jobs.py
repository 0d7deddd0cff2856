"""Turns names such as `history` or `history/test_loads` into jobs, and runs one job."""

import os
import resource
import signal
import subprocess
import tempfile
from contextlib import suppress
from dataclasses import dataclass

from pool.areas import AREAS, ROOT, Area

LIMIT_SECONDS = 3_600
# A node computes results and trains models at niceness 19. Jobs at the usual priority would starve those threads.
NICENESS = 17


class SelectionError(Exception):
    """A name selects nothing that can run."""


@dataclass(frozen=True)
class Outcome:
    exit_code: int
    output: str
    processor_seconds: float
    """Of the job and of the processes that it waited for."""


def variables(area: Area) -> dict[str, str]:
    return os.environ | {
        "PYTHON": str(ROOT / area.venv / "bin/python"),
        "PYTHONPATH": os.pathsep.join(str(ROOT / folder) for folder in ["tests", *area.imports]),
        "PYTHONUNBUFFERED": "1",
    }


def package(area_name: str) -> str:
    return AREAS[area_name].package or area_name


def discover(area_name: str, tests: list[str]) -> list[str]:
    """The jobs of these tests. Both are named without their package."""
    if not tests:
        return []
    environment = variables(AREAS[area_name])
    prefix = f"{package(area_name)}."
    command = [environment["PYTHON"], "-P", "-m", "pool.discover", *(prefix + test for test in tests)]
    listed = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    if listed.returncode != 0:
        raise SelectionError(listed.stderr)
    return [job.removeprefix(prefix) for job in listed.stdout.split()]


def select(name: str) -> list[str]:
    """The jobs of an area or of a part of it, each as `AREA/NAME`."""
    area_name, _, part = name.partition("/")
    if area_name not in AREAS:
        raise SelectionError(f"unknown area '{area_name}'; choose from: {' '.join(AREAS)}")
    area = AREAS[area_name]
    if part in area.scripts:
        return [name]
    parts = discover(area_name, [part]) if part else [*area.scripts, *discover(area_name, list(area.tests))]
    return [f"{area_name}/{part}" for part in dict.fromkeys(parts)]


def children_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def without_long(selected: list[str]) -> list[str]:
    """Leaves out the jobs that `.ci/long jobs` runs. Every job on that list must be among the selected ones."""
    long_jobs = (ROOT / "tests/pool/long.txt").read_text().split()
    if unknown := [job for job in long_jobs if job not in selected]:
        raise SelectionError(f"tests/pool/long.txt names jobs that do not exist: {' '.join(unknown)}")
    return [job for job in selected if job not in long_jobs]


def batches(selected: list[str]) -> list[list[str]]:
    """Each job that must run alone, and then all others together."""
    alone = [job for job in selected if AREAS[job.partition("/")[0]].runs_alone]
    together = [job for job in selected if job not in alone]
    return [batch for batch in (*([job] for job in alone), together) if batch]


def run(job: str) -> Outcome:
    area_name, _, part = job.partition("/")
    area = AREAS[area_name]
    script = area.scripts.get(part, f'"$PYTHON" -m unittest --verbose {package(area_name)}.{part}')
    command = ["timeout", "--verbose", str(LIMIT_SECONDS), "nice", f"-n{NICENESS}", "bash", "-euc", script]
    seconds_before = children_seconds()
    # A pipe would stay open for as long as a forgotten server lives.
    with tempfile.TemporaryFile("w+", errors="replace") as log:
        process = subprocess.Popen(
            command, cwd=ROOT, env=variables(area), stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0
        )
        try:
            exit_code = process.wait()
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
        log.seek(0)
        return Outcome(exit_code, log.read(), children_seconds() - seconds_before)
