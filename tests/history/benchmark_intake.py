"""Measures the events a second that a node stores: with and without the history, and with 50 experiments.

FEATUREOPS_BIN=target/release/featureops PYTHONPATH=tests python -m history.benchmark_intake
"""

import argparse
import statistics
from contextlib import ExitStack

from history.benchmark import EVENTS, USERS, send, start
from history.calls import start_experiment

EXPERIMENTS = 50


def rate(users, events, history="--on", overlap=0):
    """With `overlap`, 49 more experiments each hold one in so many of the users."""
    with ExitStack() as stack:
        node = start(stack, users, history)
        for number in range(1, EXPERIMENTS if overlap else 0):
            start_experiment(node, "--primary-metric order", f"test-{number}")
            own = f"select *, 'test-{number}' as experiment from ({USERS.format(users=users)})"
            send(node, "exposure", f"{own} where hash(unit, {number}) % {overlap} = 0")
        node.run("history flush", attempts=5)
        return events / send(node, "outcome", EVENTS.format(users=users, start=0, end=events))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--users", type=int, default=40_000)
    parser.add_argument("--events", type=int, default=1_500_000)
    parser.add_argument("--rounds", type=int, default=3)
    size = parser.parse_args()
    settings = ({}, {"history": "--off"}, {"overlap": 10}, {"overlap": 1})
    rounds = [[rate(size.users, size.events, **own) for own in settings] for _ in range(size.rounds)]
    usual, without, tenth, full = map(statistics.median, zip(*rounds, strict=True))
    print(f"with the history: {usual:,.0f} a second, {usual / without:.0%} of the rate without (target: 80%)")
    print(f"50 experiments that overlap by a tenth: {tenth / usual:.0%} of one's rate (target: 50%)")
    print(f"50 experiments that all have every user: {full / usual:.0%}")
