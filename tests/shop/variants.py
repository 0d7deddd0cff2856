"""Starts one `experiment run --autopilot` with four variants on three nodes, and leaves it alone through a leader kill.

The preorder must be dropped. The sample sells most often but halves the revenue, so it must be held. The tin must ship.
"""

import argparse
import signal
import sys
import time
from collections import Counter
from typing import Any

from shop.deployment import Deployment, deploy
from shop.traffic import Traffic, describe

FLAG, EXPERIMENT = "tea-offer", "tea-offer-test"
VARIANTS = ("plain", "preorder", "sample", "tin")
# New visitors by day. The first ones complete their window on day 7.
ARRIVALS = {0: 800, 4: 0, 8: 0, 9: 900, 13: 600, 17: 600, 21: 600, 25: 600, 29: 600}
DECISION_SECONDS = 8


def run_day(deployment: Deployment, traffic: Traffic, day: int, visitors: int) -> Counter[str]:
    """Returns how many new visitors saw each offer."""
    if day:
        deployment.restart_on(day)
    known = len(traffic.visitors)
    with deployment.open_shop(OTEL_SDK_DISABLED="true"):
        midday = None if day else lambda: print("killed node", deployment.cluster.kill_leader())
        counts = traffic.run_day(day, {"tea": visitors}, midday)
    time.sleep(DECISION_SECONDS)
    offers = Counter(one.first_offer for one in traffic.visitors[known:])
    print(f"day {day}: {describe(counts)}; {dict(offers)}\n  {result(deployment)['headline']}")
    return offers


def result(deployment: Deployment) -> Any:
    return deployment.cluster.read(f"experiment analyze {EXPERIMENT}")["result"]


def check(deployment: Deployment, seed: int) -> None:
    traffic = Traffic(deployment.shop, seed)
    deployment.cluster.run(f"history set --on --url {deployment.folder / 'history'}")
    variants = " ".join(f"--variant {name}={name}" for name in VARIANTS)
    deployment.cluster.run(f"flag set {FLAG} --type string {variants} --default plain --safe plain")
    print(deployment.cluster.run(f"experiment run {FLAG} --metric purchase --secondary purchase:revenue --autopilot"))
    for day, visitors in ARRIVALS.items():
        offers = run_day(deployment, traffic, day, visitors)
        if day > 8:
            assert not offers["preorder"] and offers["sample"] < 0.3 * visitors, offers
        if deployment.cluster.read(f"experiment get {EXPERIMENT}")["state"] != "RUNNING":
            break

    decisions = deployment.cluster.read(f"decision list --flag {FLAG} --limit 1000")["decisions"]
    assert {own["status"] for own in decisions} == {"APPLIED"}, decisions
    assert [own["reason"] for own in decisions if "drop" in own["reason"]] == ["drop preorder"], decisions
    print("PASS preorder was dropped, and got no visitors afterwards")

    final = result(deployment)
    verdicts = {own["variant"]: own for own in final["variants"]}
    sample = verdicts["sample"]
    assert (sample["reading"], sample["harmedMetrics"]) == ("MIXED", ["purchase-revenue"]), final
    print("PASS sample was held as a mixed result")

    assert [own["variant"] for own in decisions if own["action"] == "PROMOTE"] == ["tin"], decisions
    assert (final["reading"], final["variant"]) == ("BETTER", "tin"), final
    assert int(final["enrolledUsers"]) <= len(traffic.visitors), final
    assert run_day(deployment, traffic, day + 1, 100) == {"tin": 100}
    print(f"PASS tin shipped unattended on day {day}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="seed of the visitors' behavior")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with deploy(size=3, balanced=False) as deployment:
        check(deployment, options.seed)


if __name__ == "__main__":
    main()
