"""The calls that the history's tests share. Those that start no process take a node or a cluster."""

import functools
import itertools
import json
import unittest
from collections import Counter
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

from harness import Cluster, Node

BATCH_EVENTS = 1_000


def stamp(seconds):
    return datetime.fromtimestamp(seconds, UTC).isoformat().replace("+00:00", "Z")


def exposure(unit, variant, at=None, experiment="test", **attributes):
    times = {"eventTime": stamp(at)} if at else {}
    return {"experiment": experiment, "unit": unit, "variant": variant, "attributes": attributes, **times}


def event(name, unit, at=None, value=None, **properties):
    times = {"eventTime": stamp(at)} if at else {}
    return {"metric": name, "unit": unit, "value": value, "attributes": properties, **times}


def start_node(stack, *options):
    """A node with default settings, whose history is in `data/history`."""
    node = Node(stack, "--data=data", *options)
    node.read_attempts = Cluster.read_attempts
    start_and_flush(node)
    return node


def start_and_flush(node, prefix=()):
    """Returns once the history has written the events that the node had buffered."""
    node.start(prefix=prefix, wait=False)
    node.run("history flush", attempts=60)


def kill_and_restart(node, prefix=()):
    node.kill()
    start_and_flush(node, prefix)


def history_files(node, table="*"):
    return sorted(Path(node.folder, "data/history").glob(f"{table}/*/*.parquet"))


def error_of(node, line):
    """The message of a command that must be refused. Exit code 1 would be an internal error."""
    ended = node.attempt(line)
    assert ended.returncode not in (0, 1), f"{line}: {ended}"
    return ended.stderr


def start_experiment(node, options, key="test"):
    node.run(f"flag set {key} --type string --variant a=a --variant b=b --default a --safe a")
    node.run(f"experiment create {key} --flag {key} --arm a --arm b --policy fixed --established b {options}")
    node.run(f"experiment start {key}")


@functools.cache
def batch_numbers(_node):
    return itertools.count(1)


def send_events(node, exposures=(), events=()):
    """Returns how often each verdict was given."""
    verdicts = Counter()
    for kind, facts in (("exposures", exposures), ("outcomes", events)):
        for start in range(0, len(facts), BATCH_EVENTS):
            batch = {"environment": "production", "producer": "test", "sequence": next(batch_numbers(node))}
            batch[kind] = facts[start : start + BATCH_EVENTS]
            answer = node.call(f"FactService/Report{kind.title()}", batch)
            verdicts.update({"COUNTED": answer.get("counted", 0)})
            verdicts.update(one["verdict"] for one in answer.get("verdicts", []))
    return +verdicts


def served_variant(node, unit, flag="test", **attributes):
    return node.fetch(f"/ofrep/v1/evaluate/flags/{flag}", {"context": {"targetingKey": unit, **attributes}})["variant"]


def query_experiment(node, options="", key="test"):
    return json.loads(node.run(f"experiment query {key} {options} -o json"))


def live_totals(node, key="test"):
    """Users and the primary metric's total, by arm."""
    arms = node.read(f"experiment status {key}")["arms"]
    return [(int(arm.get("units", 0)), arm["metrics"][0].get("total", 0)) for arm in arms]


def totals(result):
    return [(row.get("users", 0), row.get("total", 0)) for row in result["rows"]]


def notes(result):
    return {note["id"]: note["text"] for note in result.get("notes", [])}


def gaps(result):
    return " ".join(gap["text"] for gap in result.get("gaps", []))


class NodeTest(unittest.TestCase):
    """Gives each test a new node with the metric `orders`."""

    def setUp(self):
        self.stack = self.enterContext(ExitStack())
        self.node = start_node(self.stack)
        self.node.run("metric set orders --event 'Order Completed' --kind count")
