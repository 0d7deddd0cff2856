"""Measures what one changed flag costs a provider in process, with few flags and with many. `speed.py` runs it.

The time is the processor time from the write until the provider has announced the change and has
read the flag again. It includes saving the rules to a file, but not the write itself.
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
        file = temporary_folder(stack) / "rules.json"
        provider = FeatureOpsProvider(self._node.url, in_process=True, timeout=120, rules_file=file)
        api.set_provider_and_wait(provider, str(flags))
        stack.callback(api.shutdown)
        self._provider = provider
        self._client = api.get_client(str(flags))
        self._changes: queue.Queue[list[str] | None] = queue.Queue()
        event = ProviderEvent.PROVIDER_CONFIGURATION_CHANGED
        self._client.add_handler(event, lambda details: self._changes.put(details.flags_changed))

    def milliseconds(self, flag: str, percent: int) -> float:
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


def compare(rounds: int, many_flags: int) -> bool:
    """Returns whether the target is met."""
    with ExitStack() as stack:
        applications = [Application(stack, flags) for flags in (FEW_FLAGS, many_flags)]
        times: list[list[float]] = [[], []]
        for number in range(rounds):
            flag = f"flag-{number % FEW_FLAGS}"
            percent = 100 if number // FEW_FLAGS % 2 == 0 else 0
            for application, measured in zip(applications, times, strict=True):
                measured.append(application.milliseconds(flag, percent))

    few, many = map(statistics.median, times)
    is_met = many <= MAX_RATIO * few
    print(f"One changed flag takes {few:.2f} ms among {FEW_FLAGS} flags, and {many:.2f} ms among {many_flags:,}.")
    print(f"The target of at most {MAX_RATIO} times is {'met' if is_met else 'MISSED'}: {many / few:.2f} times.")
    return is_met
