"""Kills one node and then the whole cluster under the shop, which knows the nodes' addresses and has no load balancer.

Every visitor must keep their variant, and afterwards the users and the revenue must be exact.
"""

import argparse
from contextlib import suppress

from shop.deployment import Deployment, deploy, wait_until
from shop.traffic import Traffic, Visitor

FLAG = "free-shipping"
OFFERS = ("plain", "free shipping")
VISITORS = 40


def check_counts(deployment: Deployment, when: str, enrolled: list[Visitor]) -> None:
    groups = [[one for one in enrolled if one.first_offer == offer] for offer in OFFERS]
    expected = [(len(group), sum(action.amount for one in group for action in one.actions)) for group in groups]

    def counted() -> list[tuple[int, float]]:
        arms = deployment.cluster.read(f"experiment status {FLAG}")["arms"]
        return [(int(arm.get("units", 0)), arm["metrics"][0].get("total", 0)) for arm in arms]

    with suppress(TimeoutError):
        wait_until("the counts", lambda: counted() == expected)
    assert all(groups) and counted() == expected, f"{when}: counted {counted()}, expected {expected}"
    assert all(set(one.offers) == {one.first_offer} for one in enrolled), f"{when}: a visitor's variant changed"
    print(f"PASS {when}: nobody's variant changed; users and revenue by variant are {expected}")


def visit(traffic: Traffic, day: int, returning: list[Visitor], new: int) -> list[Visitor]:
    """Sends these visitors and new ones, and returns the new ones."""
    traffic.returning[day] = list(returning)
    before = len(traffic.visitors)
    traffic.run_day(day, {"coffee": new})
    return traffic.visitors[before:]


def check(deployment: Deployment, seed: int) -> None:
    deployment.cluster.run("metric set purchase --kind mean --direction higher")
    deployment.start_even_split(FLAG, "--primary-metric purchase")
    traffic = Traffic(deployment.shop, seed)
    with deployment.open_shop(OTEL_SDK_DISABLED="true"):
        # The shop uses its first address, which started as the leader.
        traffic.run_day(0, {"coffee": VISITORS}, midday=deployment.cluster.nodes[1].kill)
        enrolled = list(traffic.visitors)
        enrolled += visit(traffic, 1, enrolled, VISITORS)
        check_counts(deployment, "one node killed", enrolled)

        enrolled += visit(traffic, 2, [], VISITORS)
        deployment.cluster.kill()
        # Strangers get the code default, and are in no experiment.
        strangers = visit(traffic, 3, enrolled, VISITORS // 2)
        assert {one.first_offer for one in strangers} == {"plain"}
        assert any(3 in one.order_days for one in enrolled), "nobody bought during the outage"

        deployment.restart()
        check_counts(deployment, "all nodes killed", enrolled)
        enrolled += visit(traffic, 4, [], VISITORS)
    check_counts(deployment, "after the restart", enrolled)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="seed of the visitors' behavior")
    options = parser.parse_args()
    with deploy(size=3, balanced=False) as deployment:
        check(deployment, options.seed)


if __name__ == "__main__":
    main()
