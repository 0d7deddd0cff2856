"""Drives a three-node cluster with the unmodified OpenFeature SDK and returning users.

A harmful arm must be stopped and a winner shipped, with no command after the start.
The first node is killed during the second experiment.

    pip install openfeature-sdk openfeature-provider-ofrep
    PYTHONPATH=tests python -m optimizer.experiments
"""

import itertools
import random
from collections import defaultdict
from collections.abc import Callable
from contextlib import ExitStack

from openfeature import api
from openfeature.contrib.provider.ofrep import OFREPProvider
from openfeature.evaluation_context import EvaluationContext

from harness import Cluster, wait_for

REGULARS = 2_000
TIMEOUT_SECONDS = 300
# Enough to outlast an election.
ATTEMPTS = 20


def repeat_until(what: str, done: Callable[[], bool], step: Callable[[], None]) -> None:
    wait_for(what, done, step, TIMEOUT_SECONDS)


def start_cluster(stack: ExitStack) -> Cluster:
    """Three nodes, each with an OpenFeature provider under its address."""
    cluster = Cluster(stack, size=0)
    cluster.read_attempts = ATTEMPTS
    cluster.request_seconds = 120
    for _ in range(3):
        node = cluster.add()
        api.set_provider(OFREPProvider(node.url), node.address)
    return cluster


def addresses(cluster: Cluster) -> list[str]:
    """Of the nodes that run."""
    return [node.address for node in cluster.running().values()]


class Experiment:
    """Arm b converts better than a, and fails at the given rate against 1%."""

    def __init__(self, cluster: Cluster, key: str, error_rate: float) -> None:
        self.cluster, self.key, self.error_rate = cluster, key, error_rate
        self.rng = random.Random(1)
        self.activity = list(itertools.accumulate(self.rng.lognormvariate(0, 1.3) for _ in range(REGULARS)))
        self.served: dict[str, list[str]] = defaultdict(list)
        self.batches = 0
        cluster.run(f"flag set {key} --type string --variant a=a --variant b=b --default a --safe a")
        cluster.run(
            f"experiment create {key} --flag {key} --arm a --arm b --established b "
            "--primary-metric purchase --guardrail error --min-duration 45s"
        )
        cluster.run(f"experiment start {key} --autonomy A5")

    def visit(self) -> None:
        """A hundred visits, each on a random node."""
        rows = ["unit,metric"]
        for regular in self.rng.choices(range(REGULARS), cum_weights=self.activity, k=100):
            user = f"{self.key}-{regular if self.rng.random() < 0.7 else self.rng.getrandbits(64)}"
            client = api.get_client(self.rng.choice(addresses(self.cluster)))
            answer = client.get_string_details(self.key, "none", EvaluationContext(user))
            if answer.reason == "SPLIT":
                self.served[user].append(answer.value)
            rates = (0.3, self.error_rate) if answer.value == "b" else (0.1, 0.01)
            rows += [
                f"{user},{metric}"
                for metric, rate in zip(("purchase", "error"), rates, strict=True)
                if self.rng.random() < rate
            ]
        self.batches += 1
        self.cluster.run(
            f"outcome send --file - --format csv --producer {self.key}-{self.batches}",
            stdin="\n".join(rows),
            attempts=ATTEMPTS,
        )

    def state(self) -> str:
        return str(self.cluster.read(f"experiment get {self.key}")["state"])

    def verdict(self) -> str:
        return str(self.cluster.read(f"experiment status {self.key}")["decisions"][0]["verdict"])

    def finish(self, state: str, verdict: str, value: str) -> None:
        repeat_until(state, lambda: self.state() != "RUNNING", self.visit)
        print(self.cluster.run(f"experiment status {self.key}"))
        print(self.cluster.run(f"decision list --flag {self.key}"))
        analyzed = self.cluster.read(f"experiment analyze {self.key}")["decisions"][0]["verdict"]
        assert (self.state(), self.verdict(), analyzed.lower()) == (state, verdict, verdict)
        for node, user in itertools.product(addresses(self.cluster), list(self.served)[:30]):
            assert api.get_client(node).get_string_value(self.key, "none", EvaluationContext(user)) == value


def main() -> None:
    with ExitStack() as stack:
        cluster = start_cluster(stack)
        cluster.run("metric set purchase --kind proportion --direction higher")
        cluster.run("metric set error --kind proportion --direction lower")

        harmful = Experiment(cluster, "harmful", error_rate=0.3)
        harmful.finish("TRIPPED", "kill", "a")
        assert not cluster.read("experiment status harmful")["arms"][1].get("weightBasisPoints")
        treated = sum("b" in variants for variants in harmful.served.values())
        print(f"the harmful arm was stopped after {treated} of its users")

        winner = Experiment(cluster, "winner", error_rate=0.01)
        repeat_until("500 users", lambda: len(winner.served) >= 500, winner.visit)
        cluster.nodes[1].kill()
        repeat_until("a winner", lambda: winner.verdict() == "ship", winner.visit)
        preview = cluster.run("experiment stop winner --dry-run", with_stderr=True)
        print(preview)
        assert "would serve a" in preview and "--ship b" in preview
        assert "would serve b" in cluster.run("experiment stop winner --ship b --dry-run", with_stderr=True)
        winner.finish("STOPPED", "ship", "b")
        returning = [variants for variants in winner.served.values() if len(variants) > 1]
        changed = sum(len(set(variants)) > 1 for variants in returning)
        print(f"the winner shipped; {changed} of {len(returning)} returning users changed variant")
        assert changed < 0.005 * len(returning)


if __name__ == "__main__":
    main()
