"""One featureops node on loopback with default settings, and the calls that the history's tests share.

Run from the repository's root with PYTHONPATH=tests/history:tests/e2e. TESTED_BINARY selects the binary.
"""

import itertools
import json
import os
import shlex
import subprocess
import tempfile
import unittest
from collections import Counter
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

from local_cluster import LocalCluster
from node_process import free_address, start_node

BINARY = os.path.abspath(os.environ.get("TESTED_BINARY", "target/debug/featureops"))
BATCH_EVENTS = 1_000


def stamp(seconds):
    return datetime.fromtimestamp(seconds, UTC).isoformat().replace("+00:00", "Z")


def exposure(unit, variant, at=None, experiment="test", **attributes):
    times = {"eventTime": stamp(at)} if at else {}
    return {"experiment": experiment, "unit": unit, "variant": variant, "attributes": attributes, **times}


def event(name, unit, at=None, value=None, **properties):
    times = {"eventTime": stamp(at)} if at else {}
    return {"metric": name, "unit": unit, "value": value, "attributes": properties, **times}


class Node(LocalCluster):
    def __init__(self, stack, *options):
        self.binary, self.stack, self.options = BINARY, stack, options
        self.folder = stack.enter_context(tempfile.TemporaryDirectory())
        self.sequences = itertools.count(1)
        self.start(free_address())

    def start(self, address, prefix=()):
        process = start_node(self.stack, BINARY, self.folder, address, "--data=data", *self.options, prefix=prefix)
        self.nodes = {1: (address, process)}
        self.run("history flush", attempts=60)

    def kill_and_restart(self, prefix=()):
        address, process = self.nodes[1]
        process.kill()
        process.wait()
        self.start(address, prefix)

    def files(self, table="*"):
        return sorted(Path(self.folder, "data/history").glob(f"{table}/*/*.parquet"))

    def error(self, line):
        command = [BINARY, "--server", self.address, *shlex.split(line)]
        ended = subprocess.run(command, capture_output=True, text=True, check=False)
        assert ended.returncode not in (0, 1), f"{line}: {ended}"
        return ended.stderr

    def start_experiment(self, options, key="test"):
        self.run(f"flag set {key} --type string --variant a=a --variant b=b --default a --safe a")
        self.run(f"experiment create {key} --flag {key} --arm a --arm b --policy fixed --established b {options}")
        self.run(f"experiment start {key}")

    def call(self, method, body, headers=None):
        status, answer = self.post(f"/featureops.v1.{method}", body, headers)
        assert status == 200, answer
        return answer

    def send(self, exposures=(), events=(), headers=None):
        """Returns how often each verdict was given."""
        verdicts = Counter()
        for kind, facts in (("exposures", exposures), ("outcomes", events)):
            for start in range(0, len(facts), BATCH_EVENTS):
                batch = {"environment": "production", "producer": "test", "sequence": next(self.sequences)}
                batch[kind] = facts[start : start + BATCH_EVENTS]
                answer = self.call(f"FactService/Report{kind.title()}", batch, headers)
                verdicts.update({"COUNTED": answer.get("counted", 0)})
                verdicts.update(one["verdict"] for one in answer.get("verdicts", []))
        return +verdicts

    def evaluate(self, unit, flag="test", **attributes):
        status, answer = self.post(
            f"/ofrep/v1/evaluate/flags/{flag}", {"context": {"targetingKey": unit, **attributes}}
        )
        assert status == 200, answer
        return answer["variant"]

    def query(self, options="", key="test"):
        return json.loads(self.run(f"experiment query {key} {options} -o json"))

    def live(self, key="test"):
        """Users and the primary metric's total, by arm."""
        arms = self.read(f"experiment status {key}")["arms"]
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
        self.node = Node(self.stack)
        self.node.run("metric set orders --event 'Order Completed' --kind count")
