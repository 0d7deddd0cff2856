"""Orders jobs by their recorded times, and reports the times of a run."""

import re
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path

import pytest

RECORDED = Path(__file__).with_name("slowest.txt")
RECORDED_JOBS = 60
REPORTED_JOBS = 20
# Where a Rust test has panicked, and the first lines of its message.
PANIC = re.compile(r"^thread .* panicked at .*(?:\n.+){0,8}", re.MULTILINE)


def longest_first(jobs: list[str], workers: int) -> list[str]:
    ranks = {job: rank for rank, job in enumerate(RECORDED.read_text().split())}
    ordered = sorted(jobs, key=lambda job: ranks.get(job, len(ranks)))
    # xdist starts each worker with two neighbors. The second one waits, so it should be short.
    if len(ordered) >= 2 * workers:
        for worker in range(workers):
            ordered.insert(2 * worker + 1, ordered.pop())
    return ordered


@dataclass
class Time:
    elapsed: float = 0
    processor: float = 0

    def __str__(self) -> str:
        return f"{self.elapsed:7.1f} s {self.processor:7.1f} s"


def slowest(times: dict[str, Time]) -> list[str]:
    return sorted(times, key=lambda name: times[name].elapsed, reverse=True)


class Report:
    """A pytest plugin that prints each job as it ends, and then the slowest jobs and each area's sum."""

    def __init__(self) -> None:
        self.jobs: dict[str, Time] = {}
        self.panics: list[str] = []
        self.failed_jobs: list[str] = []

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        facts = {name: str(value) for name, value in report.user_properties}
        if report.when != "call" or not facts:
            return
        time = self.jobs[facts["job"]] = Time(report.duration, float(facts["processor_seconds"]))
        if report.failed:
            self.failed_jobs.append(facts["job"])
        self.panics.extend(PANIC.findall(report.longreprtext))
        print(f"{report.outcome} {time}  {facts['job']}\n{facts['skipped']}".rstrip(), flush=True)

    def pytest_report_teststatus(self, report: pytest.TestReport) -> tuple[str, str, str] | None:
        """Leaves out pytest's own dots."""
        return (report.outcome, "", "") if report.when == "call" else None

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        areas: dict[str, Time] = defaultdict(Time)
        for job, time in self.jobs.items():
            for name in (job.partition("/")[0], "all areas"):
                areas[name].elapsed += time.elapsed
                areas[name].processor += time.processor
        terminalreporter.section("slowest jobs: elapsed and processor time")
        for job in slowest(self.jobs)[:REPORTED_JOBS]:
            terminalreporter.line(f"{self.jobs[job]}  {job}")
        terminalreporter.section("areas: sums of elapsed and processor time")
        for area in slowest(areas):
            terminalreporter.line(f"{areas[area]}  {area}")

        # They come last, because a viewer that shortens a long log keeps its end.
        for panic in self.panics:
            terminalreporter.line(panic)
        for job in self.failed_jobs:
            terminalreporter.line(f"failed: {job}")

    def record(self) -> None:
        RECORDED.write_text("".join(f"{job}\n" for job in slowest(self.jobs)[:RECORDED_JOBS]))
