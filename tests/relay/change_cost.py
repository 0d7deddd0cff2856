"""Compares the processor time of one changed flag at 100 and at 10,000 flags: on a node, in a relay and in both SDKs.

Both sizes take turns in one run, so that a busy machine slows them alike. The run fails if the larger size costs the
node or an SDK more than twice as much.
"""

import argparse
import itertools
import json
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack

from harness import ROOT, Node, wait_for
from harness.processor_time import processor_seconds
from relay.sync_stream import poll

HERE = "environments/production"
MAX_RATIO = 2
IMPORTED_AT_ONCE = 500
WRITES_PER_ROUND = 50
CHANGES_PER_ROUND = 4
# Longer than the shortest pause between two updates of a stream, so that each change is sent at once.
CHANGE_SECONDS = 0.6

# Each reads the changed flag, and prints a line when it is ready and after each change.
PYTHON_APPLICATION = """
import sys
from featureops import FeatureOpsProvider
from openfeature import api
from openfeature.evaluation_context import EvaluationContext
from openfeature.event import ProviderEvent

api.set_provider_and_wait(FeatureOpsProvider(sys.argv[1], in_process=True, timeout=60))
client = api.get_client()

def read(_details=None):
    print(client.get_boolean_details("flag-0", False, EvaluationContext("ada", {"plan": "pro"})).reason, flush=True)

client.add_handler(ProviderEvent.PROVIDER_CONFIGURATION_CHANGED, read)
read()
sys.stdin.read()
"""
NODE_APPLICATION = """
import { OpenFeature, ProviderEvents } from "@openfeature/server-sdk";
import { FeatureOpsProvider } from "featureops/node";

const provider = new FeatureOpsProvider({ url: process.argv[1], inProcess: true, timeoutMs: 60_000 });
await OpenFeature.setProviderAndWait(provider);
const client = OpenFeature.getClient();
const user = { targetingKey: "ada", plan: "pro" };
const read = async () => console.log((await client.getBooleanDetails("flag-0", false, user)).reason);
client.addHandler(ProviderEvents.ConfigurationChanged, read);
await read();
process.stdin.resume();
"""
APPLICATIONS = {
    "Python SDK": [sys.executable, "-c", PYTHON_APPLICATION],
    "Node.js SDK": ["node", "--input-type=module", "-e", NODE_APPLICATION],
}
NODE_ALONE = "node: a write and its difference"
NODE_FOLLOWED = "node: a write, three streams and the pause"
RELAY = "relay"
WITH_TARGET = [NODE_ALONE, NODE_FOLLOWED, *APPLICATIONS]


def definition(number: int, percent: int) -> dict[str, object]:
    shares = [
        {"variant": "on", "weightBasisPoints": 100 * percent},
        {"variant": "off", "weightBasisPoints": 100 * (100 - percent)},
    ]
    condition = {"attribute": "plan", "operator": "IN", "values": ["pro", "team"]}
    return {
        "name": f"{HERE}/flags/flag-{number}",
        "type": "VALUE_TYPE_BOOLEAN",
        "variants": {"on": True, "off": False},
        "defaultVariant": "off",
        "safeVariant": "off",
        "rules": [{"id": "plans", "conditions": [condition], "split": {"variants": shares}}],
    }


class Deployment:
    """A node with so many flags, of which one runs an experiment."""

    def __init__(self, stack: ExitStack, flag_count: int) -> None:
        self.stack = stack
        self.node = Node(stack, settings={"limits.writes_per_second": 100_000}).start()
        for first in range(0, flag_count - 1, IMPORTED_AT_ONCE):
            numbers = range(first, min(first + IMPORTED_AT_ONCE, flag_count - 1))
            self.node.call("EnvironmentService/ImportFlags", parent=HERE, flags=[definition(n, 50) for n in numbers])
        self.node.run("flag create checkout")
        self.node.run("experiment run checkout --metric purchase")
        self.percents = itertools.cycle(range(1, 50))
        self.digest = poll(self.node).status["rules"]
        self.difference_bytes = 0
        self.applications: dict[str, subprocess.Popen[str]] = {}

    def change(self) -> None:
        self.node.call("FlagService/SetFlag", flag=definition(0, next(self.percents)))

    def polled_round(self) -> dict[str, float]:
        before = processor_seconds(self.node.process.pid)
        for _ in range(WRITES_PER_ROUND):
            self.change()
            status, rules = poll(self.node, digest=self.digest)
            self.digest = status["rules"]
            self.difference_bytes = len(json.dumps(rules, separators=(",", ":")))
        return {NODE_ALONE: (processor_seconds(self.node.process.pid) - before) / WRITES_PER_ROUND}

    def connect_followers(self) -> None:
        self.relay = Node(self.stack, f"--upstream={self.node.url}", "--data=relay", command="relay").start()
        for name, command in APPLICATIONS.items():
            process = subprocess.Popen(
                [*command, self.node.url],
                cwd=ROOT / "target/sdk",
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
            self.stack.enter_context(process)
            self.stack.callback(process.kill)
            self.applications[name] = process
        self.wait_for_reads()

    def wait_for_reads(self) -> None:
        for name, process in self.applications.items():
            assert process.stdout
            reason = process.stdout.readline()
            assert "SPLIT" in reason, f"{name} read the flag with the reason {reason!r}"

    def followed_round(self) -> dict[str, float]:
        """Includes what each process does anyway during the pause between two changes."""
        pids = {NODE_FOLLOWED: self.node.process.pid, RELAY: self.relay.process.pid}
        pids |= {name: process.pid for name, process in self.applications.items()}
        before = {name: processor_seconds(pid) for name, pid in pids.items()}
        for _ in range(CHANGES_PER_ROUND):
            self.change()
            self.wait_for_reads()
            time.sleep(CHANGE_SECONDS)
        return {name: (processor_seconds(pid) - before[name]) / CHANGES_PER_ROUND for name, pid in pids.items()}

    def assert_relay_is_current(self) -> None:
        wait_for("the relay", lambda: poll(self.relay).status["rules"] == poll(self.node).status["rules"])


def compare(
    small: Deployment, large: Deployment, measure: Callable[[Deployment], dict[str, float]], rounds: int
) -> bool:
    """Prints one line for each process, and returns whether all meet the target. A first round only warms up."""
    pairs = [(measure(small), measure(large)) for _ in range(rounds + 1)][1:]
    is_within_limit = True
    for name in pairs[0][0]:
        small_ms = 1e3 * statistics.median(of_small[name] for of_small, _ in pairs)
        large_ms = 1e3 * statistics.median(of_large[name] for _, of_large in pairs)
        ratio = statistics.median(of_large[name] / of_small[name] for of_small, of_large in pairs)
        note = "" if name in WITH_TARGET else "  (no target)"
        print(f"{name:<44}{small_ms:9.2f} ms{large_ms:9.2f} ms{ratio:8.2f}x{note}", flush=True)
        is_within_limit &= ratio <= MAX_RATIO or name not in WITH_TARGET
    return is_within_limit


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--flags", type=int, nargs=2, default=[100, 10_000])
    parser.add_argument("--rounds", type=int, default=11)
    options = parser.parse_args()

    with ExitStack() as stack:
        small, large = (Deployment(stack, count) for count in options.flags)
        print(f"{'flags':<44}{options.flags[0]:9}   {options.flags[1]:9}")
        results = [compare(small, large, Deployment.polled_round, options.rounds)]
        print(f"{'bytes to a provider':<44}{small.difference_bytes:9}   {large.difference_bytes:9}")

        for deployment in (small, large):
            deployment.connect_followers()
        results.append(compare(small, large, Deployment.followed_round, options.rounds))
        for deployment in (small, large):
            deployment.assert_relay_is_current()

    if not all(results):
        print(f"A change costs more than {MAX_RATIO} times as much with more flags.", file=sys.stderr)
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
