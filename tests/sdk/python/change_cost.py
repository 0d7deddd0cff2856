"""Measures what one changed flag costs a provider in process, with few flags and with many. `speed.py` runs it.

The time is the processor time from the write until the provider has announced the change and has
read the flag again, without the write itself. It is measured without and with a rules file. A small file is written
whole after each change and a large one gets a line in its journal, so the second ratio compares different work.
"""

import queue
import statistics
import time
from contextlib import ExitStack

from featureops import FeatureOpsProvider
from openfeature import api
from openfeature.evaluation_context import EvaluationContext
from openfeature.event import ProviderEvent

from harness import Node, temporary_folder
from sdk.python import speed_rules

FEW_FLAGS = 100
MAX_RATIO = 2
USER = EvaluationContext("ada", {"plan": "pro"})
# A node waits this long between two messages with rules.
PACE_SECONDS = 0.5


class Application:
    """A node with so many flags, and a provider that follows it."""

    def __init__(self, stack: ExitStack, flags: int) -> None:
        self._node = Node(stack, "--data", "data", settings={"limits.writes_per_second": 100_000}).start()
        speed_rules.set_flags(self._node, (f"flag-{number}" for number in range(flags)))
        self._file = temporary_folder(stack) / "rules.json"
        self._domain = str(flags)
        self._percents: dict[str, int] = {}

    def follow(self, *, saves_rules: bool) -> None:
        file = self._file if saves_rules else None
        self._provider = FeatureOpsProvider(self._node.url, in_process=True, timeout=120, rules_file=file)
        api.set_provider_and_wait(self._provider, self._domain)
        self._client = api.get_client(self._domain)
        self._changes: queue.Queue[list[str] | None] = queue.Queue()
        event = ProviderEvent.PROVIDER_CONFIGURATION_CHANGED
        self._client.add_handler(event, lambda details: self._changes.put(details.flags_changed))

    def milliseconds(self, flag: str) -> float:
        percent = self._percents[flag] = 100 - self._percents.get(flag, 0)
        time.sleep(PACE_SECONDS)
        start, own_start = time.process_time(), time.thread_time()
        speed_rules.set_flag(self._node, flag, percent)
        # The provider's thread may be at work before the write has returned.
        writing = time.thread_time() - own_start
        assert self._changes.get(timeout=120) == [flag]
        assert self._client.get_boolean_value(flag, percent == 0, USER) == (percent == 100)
        seconds = time.process_time() - start - writing
        assert self._provider.flush(120)
        return seconds * 1e3


def _compare(applications: list[Application], rounds: int, *, saves_rules: bool) -> bool:
    times: list[list[float]] = [[], []]
    try:
        for application in applications:
            application.follow(saves_rules=saves_rules)
        for number in range(rounds):
            for application, measured in zip(applications, times, strict=True):
                measured.append(application.milliseconds(f"flag-{number % FEW_FLAGS}"))
    finally:
        api.shutdown()

    few, many = map(statistics.median, times)
    print(f"{'with' if saves_rules else 'without':7} a rules file {few:8.2f} {many:8.2f} {many / few:6.2f}")
    return many <= MAX_RATIO * few


def compare(rounds: int, many_flags: int) -> bool:
    """Returns whether the target is met."""
    with ExitStack() as stack:
        applications = [Application(stack, flags) for flags in (FEW_FLAGS, many_flags)]
        print(f"{'ms a change, among':20} {FEW_FLAGS:8,} {many_flags:8,} {'ratio':>6}")
        results = [_compare(applications, rounds, saves_rules=saves_rules) for saves_rules in (False, True)]
    print(f"The target of at most {MAX_RATIO} times is {'met' if all(results) else 'MISSED'}.")
    return all(results)
