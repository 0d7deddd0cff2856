"""Presents each job to pytest as a test, so that xdist can share them out. Start it through `.ci/run`."""

import os
import re
from collections.abc import Callable

import pytest

from pool import jobs
from pool.areas import ROOT

JOBS = os.environ.pop("POOL_JOBS").split()
# What unittest and the Rust tests print for a test that did not run.
SKIPPED = re.compile(r"^SKIPPED .*|^.* \.\.\. skipped .*", re.MULTILINE)


@pytest.mark.parametrize("job", JOBS)
def test(job: str, record_property: Callable[[str, object], None]) -> None:
    outcome = jobs.run(job)
    log = ROOT / "target/logs" / f"{job}.log"
    log.parent.mkdir(parents=True, exist_ok=True)
    log.write_text(outcome.output)
    record_property("job", job)
    record_property("processor_seconds", outcome.processor_seconds)
    record_property("skipped", "\n".join(SKIPPED.findall(outcome.output)))
    if outcome.exit_code != 0:
        message = f"exit code {outcome.exit_code}\n{outcome.output}\nRepeat it with: .ci/run {job}"
        pytest.fail(message, pytrace=False)
