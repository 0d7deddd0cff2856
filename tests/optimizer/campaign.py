"""A campaign ships three successive improvements unattended, for an unmodified OpenFeature client.

The leader of the three nodes is killed during the second one. Afterwards a person reverts the third.

    PYTHONPATH=tests python -m optimizer.campaign
"""

import itertools
import random
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any

from openfeature import api
from openfeature.contrib.provider.ofrep import OFREPProvider
from openfeature.evaluation_context import EvaluationContext

from harness import Cluster, wait_for

# Conversion rates of the original and of each improvement.
RATES = [0.04, 0.25, 0.6, 0.95]
REGULARS = 5_000


class Shop:
    """The last variant of a round is one step better than its control. The others are worse."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.rng, self.batches = cluster, random.Random(1), 0
        self.activity = list(itertools.accumulate(self.rng.lognormvariate(0, 1.3) for _ in range(REGULARS)))
        self.rates = {"original": RATES[0]}
        for number, node in cluster.nodes.items():
            api.set_provider(OFREPProvider(node.url, timeout=60), str(number))

    def get(self, kind: str) -> Any:
        path = f"/featureops.v1.{kind}Service/Get{kind}"
        for _ in range(60):
            status, body = self.cluster.post(path, {"name": f"environments/production/{kind.lower()}s/cta"})
            if status == 200:
                return body
            time.sleep(0.5)
        raise RuntimeError(body)

    def status(self) -> Any:
        campaign = self.get("Campaign")
        assert campaign["state"] == "ACTIVE", campaign["status"]
        for round_ in campaign.get("rounds", []):
            assert len(round_["variants"]) == (1 if "promising" in round_["opportunity"] else 3), round_
            control = self.rates[round_["control"]]
            *others, last = (variant["variant"] for variant in round_["variants"])
            self.rates.setdefault(last, next((rate for rate in RATES if rate > control), 0.7 * control))
            for variant in others:
                self.rates.setdefault(variant, 0.7 * control)
        return campaign

    def winners(self) -> list[str]:
        return [round_["winner"] for round_ in self.status().get("rounds", []) if round_["winner"]]

    def serve(self, user: str) -> str:
        client = api.get_client(str(random.choice(list(self.cluster.running()))))
        return str(client.get_string_details("cta", "", EvaluationContext(user)).variant)

    def visit(self) -> None:
        outcomes = []
        regulars = self.rng.choices(range(REGULARS), cum_weights=self.activity, k=300)
        users = [f"user-{regular if self.rng.random() < 0.5 else self.rng.getrandbits(64)}" for regular in regulars]
        with ThreadPoolExecutor(24) as pool:
            variants = list(pool.map(self.serve, users))
        for user, variant in zip(users, variants, strict=True):
            if variant not in self.rates:
                self.status()
            rates = {"purchase": self.rates[variant], "error": 0.01}
            outcomes += [{"metric": metric, "unit": user} for metric in rates if self.rng.random() < rates[metric]]
        self.batches += 1
        batch = {"environment": "production", "producer": "shop", "sequence": self.batches, "outcomes": outcomes}
        wait_for("a leader", lambda: self.cluster.post("/featureops.v1.FactService/ReportOutcomes", batch)[0] == 200)
        if allocation := self.get("Flag").get("allocation"):
            arms = list(zip(allocation["variants"], allocation["weightsBasisPoints"], strict=True))[1:]
            assert sum(weight for variant, weight in arms if variant != "original") <= 2_000, arms


def main() -> None:
    with ExitStack() as stack:
        cluster = Cluster(stack, size=3)
        cluster.run("metric set purchase --kind proportion --direction higher")
        cluster.run("metric set error --kind proportion --direction lower")
        cluster.run("flag set cta --type string --variant original=Buy --default original --safe original")
        # A round lasts four minimum durations at most, so a slow machine needs a longer one.
        shop, start = Shop(cluster), time.monotonic()
        shop.visit()
        seconds = max(15, round(8 * (time.monotonic() - start)))
        cluster.run(
            "campaign create cta --primary-metric purchase --guardrail error --element 'checkout button' "
            f"--claim 'Free returns' --claim 'Ships today' --variants 3 --min-duration {seconds}s --no-approval"
        )
        wait_for("the first improvement", shop.winners, shop.visit, 400)
        wait_for("the next round", lambda: shop.status()["rounds"][-1]["outcome"] == "RUNNING", shop.visit)
        cluster.kill_leader()
        wait_for("three improvements", lambda: len(shop.winners()) == 3, shop.visit, 800)
        winners = shop.winners()
        assert [shop.rates[winner] for winner in winners] == RATES[1:]

        wait_for("the holdout", lambda: shop.status()["scorecard"].get("measuredVariant") in winners, shop.visit, 400)
        print(cluster.run("campaign status cta"))
        print(cluster.run("decision digest"))
        digest = cluster.read("decision digest")
        assert digest["applied"]["promote"] == 3
        assert digest["campaigns"][0]["scorecard"]["holdoutLift"]["estimate"] > 1

        cluster.run(f"decision revert {digest['highlights'][0]['decision']}")
        campaign = cluster.read("campaign status cta")
        assert (campaign["state"], campaign["blocked"][0]["variant"]) == ("PAUSED", winners[2])
        assert len(cluster.read("experiment list")["experiments"]) == len(campaign["rounds"])
        for command, state in (("resume", "ACTIVE"), ("pause", "PAUSED"), ("stop", "STOPPED")):
            assert cluster.read(f"campaign {command} cta")["state"] == state
        wait_for("the second winner", lambda: {shop.serve(f"user-{user}") for user in range(100)} == {winners[1]})


if __name__ == "__main__":
    main()
