"""Runs tests of any area from one pool of workers, the longest first. `.ci/run` builds and installs what they need."""

import argparse
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from pool import jobs
from pool.areas import AREAS
from pool.times import Report, longest_first

# Most tests wait much of the time.
WORKERS_PER_CORE = 2
MAX_DEFAULT_WORKERS = 16


def run(batch: list[str], max_workers: int, report: Report) -> int:
    """Runs the jobs side by side, and returns pytest's exit code."""
    workers = min(max_workers, len(batch))
    os.environ["POOL_JOBS"] = " ".join(longest_first(batch, workers))
    scheduling = [f"--numprocesses={workers}", "--maxschedchunk=1", "--max-worker-restart=0"]
    output = [
        "--quiet",
        "-rN",
        "-o",
        "console_output_style=classic",
        "-p",
        "no:cacheprovider",
        "--import-mode=importlib",
    ]
    return pytest.main([str(Path(__file__).with_name("worker.py")), *scheduling, *output], plugins=[report])


def main() -> int:
    parser = argparse.ArgumentParser(prog=".ci/run", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help="an area, or AREA/TEST; all areas by default")
    parser.add_argument("--workers", type=int, help="how many jobs run at once")
    parser.add_argument("--record", action="store_true", help="write the order of the slowest jobs to slowest.txt")
    options = parser.parse_args()
    if options.record and options.names:
        parser.error("--record needs the times of all areas; leave out the names")
    cores = len(os.sched_getaffinity(0))
    try:
        with ThreadPoolExecutor(cores) as threads:
            selections = list(threads.map(jobs.select, options.names or AREAS))
        selected = list(dict.fromkeys(job for selection in selections for job in selection))
        if not options.names:
            selected = jobs.without_long(selected)
    except jobs.SelectionError as error:
        parser.error(str(error))
    workers = options.workers or min(WORKERS_PER_CORE * cores, MAX_DEFAULT_WORKERS)

    report = Report()
    exit_codes = [run(batch, workers, report) for batch in jobs.batches(selected)]
    if options.record:
        report.record()
    return max(exit_codes)


if __name__ == "__main__":
    sys.exit(main())
