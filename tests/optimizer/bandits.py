"""Drives contextual bandits and a parameter search on three nodes with unmodified OpenFeature clients.

The first node is killed during the second experiment.

    pip install openfeature-sdk openfeature-provider-ofrep openfeature-provider-flagd
    PYTHONPATH=tests python -m optimizer.bandits
"""

import itertools
import json
import math
import random
import time
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

from openfeature import api
from openfeature.contrib.provider.flagd import FlagdProvider
from openfeature.contrib.provider.flagd.config import ResolverType
from openfeature.evaluation_context import EvaluationContext

from harness import Cluster
from optimizer.experiments import ATTEMPTS, addresses, repeat_until, start_cluster

REGULARS = 3_000
PREFERRED = {"desktop": 0.25, "mobile": 0.75}
PROBES = 600


def device_of(user: int) -> str:
    return "mobile" if user % 2 else "desktop"


class Site:
    """A number flag with returning users, who convert at rate(device, value)."""

    def __init__(self, cluster: Cluster, key: str, options: str, rate: Callable[[str, float], float]) -> None:
        self.cluster, self.key, self.rate = cluster, key, rate
        self.rng = random.Random(1)
        self.activity = list(itertools.accumulate(self.rng.lognormvariate(0, 1.3) for _ in range(REGULARS)))
        self.served: dict[int, set[float]] = {}
        cluster.run(f"flag set {key} --type number --variant a=0.25 --variant b=0.75 --default a --safe a")
        cluster.run(f"experiment create {key} --flag {key} --arm a --primary-metric purchase {options}")
        cluster.run(f"experiment start {key} --autonomy A5")

    def value(self, user: int, domain: str | None = None) -> float:
        client = api.get_client(domain or self.rng.choice(addresses(self.cluster)))
        context = EvaluationContext(f"{self.key}-{user}", {"device": device_of(user), "age": 18 + user % 61})
        return client.get_float_value(self.key, math.nan, context)

    def visit(self) -> None:
        rows = ["unit,metric"]
        for regular in self.rng.choices(range(REGULARS), cum_weights=self.activity, k=200):
            user = regular if self.rng.random() < 0.4 else self.rng.getrandbits(60)
            value = self.value(user)
            self.served.setdefault(user, set()).add(value)
            if self.rng.random() < self.rate(device_of(user), value):
                rows.append(f"{self.key}-{user},purchase")
        self.cluster.run("outcome send --file - --format csv", stdin="\n".join(rows), attempts=ATTEMPTS)

    def status(self) -> Any:
        return self.cluster.read(f"experiment status {self.key}")

    def replay(self) -> list[str]:
        """Replays the listed decisions and returns their numbers, newest first."""
        decisions = self.cluster.read(f"decision list --flag {self.key}")["decisions"]
        numbers = [decision["name"].rsplit("/", 1)[1] for decision in decisions]
        assert all(self.cluster.read(f"decision replay {number}")["same"] for number in numbers)
        return numbers


def personalize(cluster: Cluster, policy: str, kill: bool) -> Site:
    options = f"--arm b --established b --policy {policy} --attribute device,age --planned-units 2000"
    site = Site(cluster, policy, options, lambda device, value: 0.7 if value == PREFERRED[device] else 0.1)
    repeat_until("a model", lambda: bool(site.status()["bandit"].get("rules")), site.visit)
    if kill:
        # Exposures that die with their node would look like users who changed variant.
        time.sleep(1)
        cluster.nodes[1].kill()
    repeat_until("800 users", lambda: len(site.served) >= 800, site.visit)
    repeat_until("a proven lift", lambda: bool(site.status()["bandit"]["lifts"][0].get("proven")), site.visit)
    print(cluster.run(f"experiment status {policy}"))
    cluster.run(f"experiment pause {policy}")

    right = sum(site.value(user) == PREFERRED[device_of(user)] for user in range(REGULARS, REGULARS + PROBES))
    share = 2 * right / PROBES - 1
    print(f"{policy}: new users get {share:.0%} of the oracle's gain")
    assert share >= 0.8
    assert sum(len(values) > 1 for values in site.served.values()) < 0.005 * len(site.served)
    explained = [
        cluster.run(f"flag explain {policy} --unit new-{n} -a device=mobile -a age=30", with_stderr=True)
        for n in range(5)
    ]
    print(next(text for text in explained if "device = " in text))
    site.replay()
    return site


def evaluate_in_process(site: Site) -> None:
    """The flagd provider computes the same variants from exported rules, and its exposures count in the right arm."""
    cluster, users = site.cluster, range(10 * REGULARS, 10 * REGULARS + 200)
    host, port = cluster.address.split(":")
    provider = FlagdProvider(host=host, port=int(port), resolver_type=ResolverType.IN_PROCESS, deadline_ms=10_000)
    api.set_provider(provider, "local")
    repeat_until("the rules", lambda: not math.isnan(site.value(0, "local")), lambda: time.sleep(0.1))
    local = {user: site.value(user, "local") for user in users}
    assert local == {user: site.value(user) for user in users}
    time.sleep(1)
    crossed = site.status().get("crossedUnits")
    rows = [{"unit": f"tree-{user}", "variant": "a" if value < 0.5 else "b"} for user, value in local.items()]
    cluster.run("exposure send --file - --format jsonl --experiment tree", stdin="\n".join(map(json.dumps, rows)))
    assert site.status().get("crossedUnits") == crossed
    provider.shutdown()


def search(cluster: Cluster) -> None:
    def rate(_device: str, value: float) -> float:
        return 0.1 + 0.6 * math.exp(-(((value - 0.65) / 0.35) ** 2))

    options = "--policy gp --parameter x=0.01..0.99 --trials 9 --users-per-trial 250 --planned-units 2000"
    site = Site(cluster, "search", f"{options} --new-arm-cap 10000 --min-duration 10s", rate)
    repeat_until("a promotion", lambda: site.status()["experiment"]["state"] == "STOPPED", site.visit)
    print(cluster.run("experiment status search"))
    value = site.value(0)
    print(f"the search shipped {value}, which earns {rate('', value) / 0.7:.1%} of the best reward")
    assert rate("", value) >= 0.95 * 0.7
    site.replay()


def main() -> None:
    with ExitStack() as stack:
        cluster = start_cluster(stack)
        cluster.run("metric set purchase --kind proportion --direction higher")
        # The version that the Python provider implements.
        cluster.run("environment set --fractional 3")
        tree = personalize(cluster, "tree", kill=False)
        evaluate_in_process(tree)
        cluster.run(f"decision revert {tree.replay()[-1]}")
        assert not tree.status()["bandit"].get("rules")
        personalize(cluster, "linucb", kill=True)
        search(cluster)


if __name__ == "__main__":
    main()
