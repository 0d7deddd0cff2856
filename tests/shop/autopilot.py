"""Starts two experiments with `experiment run --autopilot` on three nodes, and leaves them alone through a leader kill.

Free shipping must ship, and the tea sample, which sells more often for half of the revenue, must not. A holdout then
measures the winner. The figures are compared with pandas on the visitors' own record.
"""

import argparse
import signal
import sys
import time
from math import isclose
from typing import Any

import pandas as pd

from shop.deployment import Deployment, deploy
from shop.traffic import Traffic, describe

WINNER, MIXED = "free-shipping", "tea-sample"
PRODUCTS = {WINNER: "coffee", MIXED: "tea"}
METRICS = ("purchase", "purchase-revenue")
# New visitors for each product, until the winner ships.
ARRIVALS = {0: 1_000, 4: 50, 8: 300, 10: 100, 12: 100, 16: 100, 20: 100, 24: 100}
RETURN_DAY = 4
FIRST_DAY_TO_SHIP = 7
DECISION_SECONDS = 5


class Run:
    def __init__(self, deployment: Deployment, seed: int) -> None:
        self.deployment, self.traffic = deployment, Traffic(deployment.shop, seed)
        # Of each visitor.
        self.first_days: list[int] = []
        self.started = time.monotonic()

    def start(self) -> None:
        run = self.deployment.cluster.run
        run(f"history set --on --url {self.deployment.folder / 'history'}")
        run("holdout set year --share 15% --everywhere true")
        for flag in PRODUCTS:
            run(f"flag set {flag} --type boolean --variant on=true --variant off=false --default off --safe off")
            print(run(f"experiment run {flag} --metric purchase --secondary purchase:revenue --autopilot"))

    def run_day(self, day: int, arrivals: dict[str, int]) -> None:
        deployment, traffic = self.deployment, self.traffic
        if day:
            deployment.restart_on(day)
        returning = [one for group in traffic.returning.values() for one in group]
        traffic.returning.clear()
        traffic.returning[day] = returning if day == RETURN_DAY else []
        with deployment.open_shop(OTEL_SDK_DISABLED="true"):
            counts = traffic.run_day(
                day, arrivals, None if day else lambda: print("killed node", deployment.cluster.kill_leader())
            )
        self.first_days += [day] * counts["new"]
        time.sleep(DECISION_SECONDS)
        print(f"day {day} ({time.monotonic() - self.started:.0f} s): {describe(counts)}")
        for flag in PRODUCTS:
            print(f"  {flag:14}{self.state(flag).lower():8} {self.result(flag)['headline']}")
        assert "warnings" not in self.result(WINNER), self.result(WINNER)["warnings"]

    def state(self, flag: str) -> str:
        return str(self.deployment.cluster.read(f"experiment get {flag}-test")["state"])

    def result(self, flag: str) -> Any:
        return self.deployment.cluster.read(f"experiment analyze {flag}-test")["result"]

    def promotions(self, flag: str) -> list[str]:
        decisions = self.deployment.cluster.read(f"decision list --flag {flag} --limit 1000").get("decisions", [])
        return [decision["status"] for decision in decisions if decision["action"] == "PROMOTE"]

    def record(self) -> pd.DataFrame:
        """One row for each visitor. After the ship, only those in the holdout are denied free shipping."""
        with self.deployment.open_shop(OTEL_SDK_DISABLED="true"):
            return pd.DataFrame(
                {
                    "product": one.product,
                    "day": day,
                    "variant": "off" if one.first_offer == "plain" else "on",
                    "held_out": self.traffic.look(one, "coffee") == "plain",
                    "purchase": bool(one.order_days),
                    "purchase-revenue": sum(action.amount for action in one.actions),
                }
                for one, day in zip(self.traffic.visitors, self.first_days, strict=True)
            )


def compare(name: str, result: Any, users: pd.DataFrame, is_fixed: bool) -> None:
    """`users` has the column `group`: 0 for control, 1 for the treatment."""
    assert (result["source"], int(result["users"])) == ("HISTORY", len(users)), (name, len(users), result)
    assert tuple(row["metric"]["metric"] for row in result["metrics"]) == METRICS
    for metric, row in zip(METRICS, result["metrics"], strict=True):
        expected = users.groupby("group").agg(users=(metric, "size"), total=(metric, "sum"), mean=(metric, "mean"))
        seen = pd.DataFrame(row["cells"])[["users", "total", "mean"]].astype(float)
        pd.testing.assert_frame_equal(seen, expected.astype(float).reset_index(drop=True), rtol=1e-9, obj=name)
        own, plain = row["cells"][1], expected["mean"].iloc[1] / expected["mean"].iloc[0] - 1
        # A bandit's lift compares users who enrolled under the same weights, which the visitors cannot know.
        if is_fixed:
            assert isclose(own.get("unadjustedLift", own["lift"]), plain, rel_tol=1e-9), (name, own, plain)
        assert own["liftLower"] < plain < own.get("liftUpper", float("inf")), (name, own, plain)
        print(f"PASS {name}, {metric}: counts equal pandas; lift {own['lift']:+.1%}, plain {plain:+.1%}")


def compare_experiment(run: Run, flag: str, visitors: pd.DataFrame) -> None:
    result = run.result(flag)
    users = visitors[(visitors["product"] == PRODUCTS[flag]) & ~visitors["held_out"]]
    # The result counts those who were followed for long enough: all who came up to some day.
    last_day = users["day"].iloc[int(result["users"]) - 1]
    compare(flag, result, users[users["day"] <= last_day].assign(group=users["variant"] == "on"), is_fixed=False)


def check(deployment: Deployment, seed: int) -> None:
    run = Run(deployment, seed)
    run.start()
    for day, count in ARRIVALS.items():
        run.run_day(day, dict.fromkeys(PRODUCTS.values(), count))
        if run.state(WINNER) != "RUNNING":
            break
    shipped = run.result(WINNER)
    assert day >= FIRST_DAY_TO_SHIP and run.promotions(WINNER) == ["APPLIED"], (day, run.promotions(WINNER))
    assert (shipped["reading"], shipped["variant"]) == ("BETTER", "on"), shipped
    print(f"PASS {WINNER} shipped unattended on day {day}")

    run.run_day(day + 1, {"coffee": 400, "tea": 600})
    for later in (5, 9):
        run.run_day(day + later, {})

    # The record visits every page, so the holdout is read before.
    query = "holdout query year --metric purchase --metric purchase-revenue"
    since_ship = deployment.cluster.read(query)["result"]
    print(deployment.cluster.run(query))
    visitors = run.record()
    held_out = visitors[visitors["held_out"]]
    assert 0.12 < len(held_out) / len(visitors) < 0.18 and set(held_out["variant"]) == {"off"}, held_out.describe()
    for flag in PRODUCTS:
        compare_experiment(run, flag, visitors)
    holdout = deployment.cluster.read(f"{query} --phase 1")["result"]
    compare("holdout", holdout, visitors.assign(group=~visitors["held_out"]), is_fixed=True)
    # Those who came for coffee after the ship show the winner alone: 80% against 20%.
    after = visitors[(visitors["day"] > day) & (visitors["product"] == "coffee")].groupby("held_out")["purchase"].mean()
    assert holdout["metrics"][0]["cells"][1]["reading"] == "BETTER" and after[False] > 2 * after[True], (holdout, after)
    shipped, whole = (own["metrics"][0]["cells"][1] for own in (since_ship, holdout))
    assert shipped["reading"] == "BETTER" and int(shipped["users"]) < int(whole["users"]), (shipped, whole)

    mixed = run.result(MIXED)
    assert (mixed["reading"], mixed["variants"][0].get("harmedMetrics")) == ("MIXED", ["purchase-revenue"]), mixed
    assert (run.state(MIXED), run.promotions(MIXED)) == ("RUNNING", [])
    print(f"PASS {MIXED} is still held back on day {day + later}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="seed of the visitors' behavior")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with deploy(size=3, balanced=False) as deployment:
        check(deployment, options.seed)


if __name__ == "__main__":
    main()
