"""The rules that pytest applies to every Python test."""

import os
import unittest
from collections.abc import Generator, Iterator
from contextlib import suppress

import psutil
import pytest


def shares_setup(test_class: type) -> bool:
    bases = (base for base in test_class.__mro__ if base is not unittest.TestCase)
    return any("setUpClass" in vars(base) for base in bases)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Sends the tests of a class that shares a node to one worker."""
    for item in items:
        test_class = getattr(item, "cls", None)
        if test_class and shares_setup(test_class):
            item.add_marker(pytest.mark.xdist_group(f"{test_class.__module__}.{test_class.__name__}"))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """CI installs every prerequisite, so a skipped test fails there."""
    report = yield
    if report.skipped and os.environ.get("SKIPS_FAIL"):
        report.outcome = "failed"
        report.longrepr = f"a test must not be skipped when SKIPS_FAIL is set: {report.longrepr}"
    return report


@pytest.fixture(scope="module", autouse=True)
def module_cleanups() -> Iterator[None]:
    """Pytest does not run what `unittest.enterModuleContext` has registered."""
    yield
    unittest.doModuleCleanups()


@pytest.fixture(scope="class", autouse=True)
def no_child_outlives_its_class() -> Iterator[None]:
    earlier_children = set(psutil.Process().children(recursive=True))
    yield
    for child in set(psutil.Process().children(recursive=True)) - earlier_children:
        with suppress(psutil.NoSuchProcess):
            child.kill()


@pytest.fixture(scope="class", autouse=True)
def suggested_commands_work() -> Iterator[None]:
    # Importing the harness removes the FEATUREOPS_* variables. xdist's main process must keep them for its workers.
    from harness import suggestions, trying

    yield
    trying.TRIED_FORMS.clear()
    if faults := suggestions.take_faults():
        pytest.fail("\n".join(faults), pytrace=False)
