"""Measures a read in process beside LaunchDarkly's and Unleash's SDKs, and then the cost of one changed flag.

Usage: python -m sdk.python.speed, with the variables of the tests and the packages of requirements-speed.txt.
The exit code is 1 if a target is missed.

All SDKs read the same rule for users with five attributes, in short rounds that take turns. Times are this process's
processor time, with all of its threads. The contexts are built beforehand, and OpenFeature's client is not included.
"""

import argparse
import statistics
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from importlib import import_module, metadata
from pathlib import Path
from typing import Any, NamedTuple

from featureops import FeatureOpsProvider
from openfeature.evaluation_context import EvaluationContext

from harness import Node, temporary_folder, wait_for_value
from sdk.python import change_cost, speed_rules

ATTRIBUTES: dict[str, Any] = {"plan": "pro", "country": "DE", "email": "ada@example.com", "age": 36, "beta": False}
FLAGS = [f"flag-{number}" for number in range(20)]
EXPERIMENT = "tested"
MAX_RATIO = 1.2


class Contender(NamedTuple):
    name: str
    # What it does in a read besides evaluating.
    counts: str
    flags: list[str]
    context: Callable[[str], Any]
    read: Callable[[str, Any], bool]
    # Ends a round, within its time.
    finish: Callable[[], object] = lambda: None
    has_target: bool = False
    # Whether each round has the same users, who have then been read before.
    has_returning_users: bool = False


def launchdarkly(stack: ExitStack, folder: Path) -> Contender:
    sdk, file = import_module("ldclient"), folder / "launchdarkly.json"
    speed_rules.write_for_launchdarkly(file, FLAGS)
    source = import_module("ldclient.integrations").Files.new_data_source(paths=[str(file)])
    config = sdk.Config("none", update_processor_class=source, send_events=False, diagnostic_opt_out=True)
    client = stack.enter_context(sdk.LDClient(config))
    return Contender(
        f"LaunchDarkly {metadata.version('launchdarkly-server-sdk')}",
        "nothing: its events are off",
        FLAGS,
        lambda user: sdk.Context.from_dict({"kind": "user", "key": user, **ATTRIBUTES}),
        lambda flag, context: bool(client.variation(flag, context, False)),
    )


def unleash(stack: ExitStack, folder: Path, unused_url: str) -> Contender:
    file = folder / "unleash.json"
    speed_rules.write_for_unleash(file, FLAGS)
    cache = import_module("UnleashClient.cache").FileCache("speed", directory=str(folder))
    cache.bootstrap_from_file(file)
    options = {"cache": cache, "disable_metrics": True, "disable_registration": True}
    client = import_module("UnleashClient").UnleashClient(unused_url, "speed", **options)
    client.initialize_client(fetch_toggles=False)
    stack.callback(client.destroy)
    return Contender(
        f"Unleash {metadata.version('UnleashClient')}",
        "reads in memory, which it never sends",
        FLAGS,
        lambda user: {"userId": user, "properties": dict(ATTRIBUTES)},
        lambda flag, context: bool(client.is_enabled(flag, context)),
    )


def featureops(stack: ExitStack, node: Node) -> list[Contender]:
    provider = FeatureOpsProvider(node.url, in_process=True, timeout=60)
    provider.initialize(EvaluationContext())
    stack.callback(provider.shutdown)

    def flush() -> None:
        assert provider.flush(120), "an event was dropped or is still waiting"

    plain = Contender(
        "featureops",
        "every read and a sample of contexts, and sends them to a node",
        FLAGS,
        lambda user: EvaluationContext(user, dict(ATTRIBUTES)),
        lambda flag, context: bool(provider.resolve_boolean_details(flag, False, context).value),
        flush,
        has_target=True,
    )
    returning = plain._replace(
        name="featureops, experiment",
        counts="every read, and sends each user's exposure at least once a minute",
        flags=[EXPERIMENT],
        has_returning_users=True,
    )
    # The vendors' SDKs send nothing here, so this is no comparison of equals.
    new = plain._replace(
        name="the same, all users new",
        counts="every read as an exposure with its context, and sends them all",
        flags=[EXPERIMENT],
        has_target=False,
    )
    return [plain, returning, new]


def microseconds(contender: Contender, round_number: int, reads: int) -> float:
    first_user = 0 if contender.has_returning_users else (round_number + 1) * reads
    users = range(first_user, first_user + reads)
    read, flags = contender.read, contender.flags
    work = [(flags[number % len(flags)], contender.context(f"user-{number}")) for number in users]
    start = time.process_time()
    served = sum(read(flag, context) for flag, context in work)
    contender.finish()
    seconds = time.process_time() - start
    # Five standard errors.
    assert abs(served - len(work) / 2) < 2.5 * len(work) ** 0.5, f"{contender.name} served {served} of {len(work)}"
    return seconds / len(work) * 1e6


def compare_reads(rounds: int, reads: int) -> bool:
    """Returns whether the target is met."""
    with ExitStack() as stack:
        node, folder = Node(stack, "--data", "data").start(), temporary_folder(stack)
        speed_rules.set_flags(node, FLAGS)
        speed_rules.start_experiment(node, EXPERIMENT)
        vendors = [launchdarkly(stack, folder), unleash(stack, folder, node.url)]
        contenders = [*vendors, *featureops(stack, node)]

        times: dict[str, list[float]] = {contender.name: [] for contender in contenders}
        # The first round warms up.
        for number in range(rounds + 1):
            first = number % len(contenders)
            for contender in contenders[first:] + contenders[:first]:
                times[contender.name].append(microseconds(contender, number, reads))
        arms = f"experiment status {EXPERIMENT}"
        wait_for_value(lambda: sum(int(arm.get("units", 0)) for arm in node.read(arms)["arms"]), (rounds + 2) * reads)

    print(f"Python {sys.version.split()[0]}, medians of {rounds} rounds of {reads:,} reads")
    print(f"{'SDK':24} {'µs a read':>9} {'ratio':>6} {'target':>6}  It counts")
    is_met = True
    for contender in contenders:
        measured = times[contender.name][1:]
        pairs = zip(measured, times[vendors[0].name][1:], strict=True)
        ratio = statistics.median(duration / baseline for duration, baseline in pairs)
        target = MAX_RATIO if contender.has_target else ""
        print(f"{contender.name:24} {statistics.median(measured):9.1f} {ratio:6.2f} {target:>6}  {contender.counts}")
        is_met &= not contender.has_target or ratio <= MAX_RATIO
    print(f"The ratio is to LaunchDarkly's time in the same round. The targets are {'met' if is_met else 'MISSED'}.")
    return is_met


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--reads", type=int, default=3_000, help="in each round; 0 skips this part")
    parser.add_argument("--flags", type=int, default=10_000, help="for the cost of a change; 0 skips that part")
    options = parser.parse_args()
    reads_are_fast = not options.reads or compare_reads(options.rounds, options.reads)
    changes_are_cheap = not options.flags or change_cost.compare(options.rounds, options.flags)
    sys.exit(0 if reads_are_fast and changes_are_cheap else 1)
