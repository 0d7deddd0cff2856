"""Runs three experiments on the shop, unattended and with default settings, and checks what featureops decides."""

import argparse
import signal
import sys
import time
from collections import Counter
from dataclasses import dataclass
from typing import Any

from shop.deployment import Deployment, deploy, wait_until
from shop.traffic import Traffic, describe

HARMFUL, SOONER, WINNER = "address-check", "countdown", "free-shipping"
LEADER_KILL_DAY = 2
LAST_DAY_TO_SHIP = 16
# By then, the grinder's first week of visitors has had its whole window.
FIRST_DAY_TO_END = 14
# Owners check their experiment twice a second. A decision that takes longer shows in the next day's reading.
DECISION_SECONDS = 1


def arrivals(day: int) -> dict[str, int]:
    """New visitors. A new variant gets 20% of them, and a verdict or a confirmation needs 100 per variant.

    Coffee's first busy day gives the winner enough complete windows a week later, and its second confirms it.
    The grinder's busy day would confirm the countdown while most of control's buyers are still thinking.
    """
    return {"coffee": 700 if day in (0, 8) else 30, "grinder": 120 if day < 6 else 650 if day == 6 else 10}


@dataclass(frozen=True)
class Reading:
    """What `experiment status` and `experiment analyze` say about one experiment."""

    status: Any
    analysis: Any

    @property
    def state(self) -> str:
        return str(self.status["experiment"]["state"])

    @property
    def verdict(self) -> str:
        decision = self.status["decisions"][0]
        return f"{decision['verdict']}{' (early)' if decision.get('early') else ''}"

    @property
    def users(self) -> list[int]:
        return [int(arm.get("units", 0)) for arm in self.status["arms"]]

    def result(self) -> dict[str, Any]:
        """The verdict and the primary metric's numbers, which must not change once the experiment has ended."""
        effect: Any = next(iter(self.analysis.get("results", [])), {})
        contrast: Any = next((one for one in self.status.get("contrasts", []) if one["role"] == "primary"), {})
        return {
            "status verdict": self.verdict,
            "status users": self.users,
            "status means": [arm["metrics"][0].get("mean", 0) for arm in self.status["arms"]],
            "status lift": contrast.get("relative", 0),
            "status interval": [contrast.get(end, 0) for end in ("lower", "upper")],
            "analyze verdict": [self.analysis["decisions"][0].get(name) for name in ("verdict", "early")],
            "analyze users": [effect.get(name, 0) for name in ("controlUnits", "treatmentUnits")],
            "analyze means": [effect.get(name, 0) for name in ("controlMean", "treatmentMean")],
            "analyze lift": effect.get("relative", {}).get("estimate", 0),
            "analyze interval": [effect.get("relative", {}).get(end, 0) for end in ("lower", "upper")],
        }

    def __str__(self) -> str:
        result = self.result()
        lower, upper = (float(end) for end in result["analyze interval"])
        lift = float(result["analyze lift"])
        return (
            f"{self.state.lower():8} {self.verdict:21}"
            + "users {}/{}, analyzed {:.0f}/{:.0f}, ".format(*self.users, *result["analyze users"])
            + "bought {:.1%}/{:.1%}, ".format(*result["analyze means"])
            + (f"lift {lift:+.0%} [{lower:+.0%}, {upper:+.0%}]" if lower < upper else "no lift yet")
            + (f"; {self.status['promotion']}" if self.status.get("promotion") else "")
        )


def read(deployment: Deployment, flag: str) -> Reading:
    return Reading(
        deployment.cluster.read(f"experiment status {flag}"), deployment.cluster.read(f"experiment analyze {flag}")
    )


def start_experiments(deployment: Deployment) -> None:
    deployment.cluster.run("metric set purchase --kind proportion --direction higher")
    deployment.cluster.run("metric set checkout_error --kind proportion --direction lower")
    for flag, guardrail in ((HARMFUL, "--guardrail checkout_error"), (SOONER, ""), (WINNER, "")):
        deployment.cluster.run(
            f"flag set {flag} --type boolean --variant on=true --variant off=false --default off --safe off"
        )
        deployment.cluster.run(
            f"experiment create {flag} --flag {flag} --arm off --arm on --primary-metric purchase {guardrail}"
        )
        deployment.cluster.run(f"experiment start {flag} --autonomy A5")


def spans(deployment: Deployment, flag: str) -> Counter[str]:
    """Product page spans by variant."""
    series = deployment.cluster.read(f"telemetry show --flag {flag}").get("series", [])
    rows = [row for row in series if row["metric"] == "GET /products/<item>.duration"]
    return Counter({row["variant"]: int(row["count"]) for row in rows})


def report(name: str, passed: bool, seen: str) -> bool:
    print(f"{'PASS' if passed else 'FAIL'} {name}: {seen}")
    return passed


def smoke(deployment: Deployment, seed: int) -> list[bool]:
    """One day on one node: featureops must have counted exactly what the visitors did."""
    visitors = 60
    traffic = Traffic(deployment.shop, seed)
    # On some days no checkout fails, so the shop also exports its access log. Correlation keeps a copy in shop.log.
    with deployment.open_shop(OTEL_PYTHON_LOG_HANDLER_LEVEL="info", OTEL_PYTHON_LOG_CORRELATION="true"):
        print(describe(traffic.run_day(0, {"coffee": visitors, "grinder": visitors})))
    wait_until("the shop's log lines", lambda: deployment.cluster.read("telemetry show").get("logs"))
    wait_until("the product page's spans", lambda: spans(deployment, WINNER).total() >= visitors)
    groups = [traffic.group("coffee", offer) for offer in ("plain", "free shipping")]
    seen = [len(group) for group in groups]
    bought = [sum(bool(one.order_days) for one in group) for group in groups]
    reading, by_variant = read(deployment, WINNER), spans(deployment, WINNER)
    buyers = [int(arm["metrics"][0].get("total", 0)) for arm in reading.status["arms"]]
    pages = [by_variant["off"], by_variant["on"]]
    wait_until(
        "request metrics", lambda: deployment.cluster.read("telemetry show --metric http.server.duration").get("series")
    )
    return [
        report("evaluation", all(seen) and reading.users == seen, f"{seen} visitors, {reading.users} enrolled"),
        report("tracking", any(bought) and buyers == bought, f"{bought} buyers, {buyers} counted"),
        report("telemetry", pages == seen, f"{seen} product pages, {pages} spans"),
    ]


def check_sign_in(deployment: Deployment, seed: int) -> bool:
    """Everyone with a cart buys, under a user id if the variant asks for a sign-in. That must read as no effect."""
    flag, traffic = "sign-in-first", Traffic(deployment.shop, seed + 1)
    for other in (HARMFUL, SOONER, WINNER):
        deployment.cluster.run(f"experiment stop {other}")
    deployment.start_even_split(flag, "--primary-metric purchase")
    with deployment.open_shop():
        traffic.run_day(0, {"coffee": 300})
    buyers = Counter(one.had_to_sign_in for one in traffic.visitors if one.order_days)
    reading = read(deployment, flag)
    means = reading.result()["status means"]
    passed = all(reading.users) and reading.users == [buyers[False], buyers[True]] and means == [1, 1]
    return report("sign-in", passed, f"{buyers[False]}/{buyers[True]} buyers; {reading}")


class Scenario:
    def __init__(self, deployment: Deployment, seed: int) -> None:
        self.deployment = deployment
        self.traffic = Traffic(deployment.shop, seed)
        self.started = time.monotonic()
        self.counts: list[Counter[str]] = []
        self.readings: dict[str, list[Reading]] = {HARMFUL: [], SOONER: [], WINNER: []}
        self.countdown_lead: list[float] = []

    def run(self) -> list[bool]:
        print("Pairs are control/variant.")
        day = 0
        while day <= self.last_day():
            self.run_day(day)
            day += 1
        for flag in self.readings:
            print(f"\n{self.deployment.cluster.run(f'decision list --flag {flag} --limit 5')}", end="")
        print()
        return [
            self.check_leader_kill(),
            self.check_harmful(),
            self.check_sooner(),
            self.check_winner(),
            self.check_result_stays(),
        ]

    def last_day(self) -> int:
        shipped = self.first_day(WINNER, "STOPPED")
        return LAST_DAY_TO_SHIP if shipped is None else max(shipped + 7, FIRST_DAY_TO_END)

    def run_day(self, day: int) -> None:
        if day:
            self.deployment.restart_on(day)
        with self.deployment.open_shop():
            counts = self.traffic.run_day(day, arrivals(day), self.kill_leader if day == LEADER_KILL_DAY else None)
        time.sleep(DECISION_SECONDS)
        self.counts.append(counts)
        self.countdown_lead.append(
            self.traffic.conversion("grinder", "countdown") - self.traffic.conversion("grinder", "plain")
        )
        print(f"day {day} ({time.monotonic() - self.started:.0f} s): {describe(counts)}")
        for flag, readings in self.readings.items():
            readings.append(read(self.deployment, flag))
            print(f"  {flag:14}{readings[-1]}")

    def kill_leader(self) -> None:
        print(f"killed the leader, node {self.deployment.cluster.kill_leader()}, during day {LEADER_KILL_DAY}")

    def first_day(self, flag: str, state: str) -> int | None:
        return next((day for day, reading in enumerate(self.readings[flag]) if reading.state == state), None)

    def decided(self, flag: str, action: str) -> bool:
        decisions = self.deployment.cluster.read(f"decision list --flag {flag} --status applied").get("decisions", [])
        return any(decision["action"] == action for decision in decisions)

    def check_leader_kill(self) -> bool:
        """A killed node loses the exposures that it has queued, so a few visitors may be missing."""
        sent = self.counts[LEADER_KILL_DAY]["new"]
        before, after = (
            sum(sum(self.readings[flag][day].users) for flag in (SOONER, WINNER))
            for day in (LEADER_KILL_DAY - 1, LEADER_KILL_DAY)
        )
        enrolled = after - before
        return report(
            "enrollment goes on through the leader kill",
            0.8 * sent <= enrolled <= sent,
            f"{enrolled} of that day's {sent} new visitors enrolled",
        )

    def check_harmful(self) -> bool:
        day, last = self.first_day(HARMFUL, "TRIPPED"), self.readings[HARMFUL][-1]
        failed = [counts["failed"] for counts in self.counts]
        stopped = day is not None and day <= 1 and not any(failed[day + 1 :]) and self.decided(HARMFUL, "TRIP")
        return report(
            "(a) a guardrail stops the harmful variant",
            stopped and last.state == "TRIPPED" and last.verdict.startswith("kill"),
            f"tripped on day {day}, verdict {last.verdict}; failed checkouts by day: {failed}",
        )

    def check_sooner(self) -> bool:
        name, readings = "(b) the variant that sells sooner but less is not shipped", self.readings[SOONER]
        ship_days = [day for day, reading in enumerate(readings) if reading.verdict == "ship"]
        if self.decided(SOONER, "PROMOTE"):
            return report(name, False, f"promoted on day {self.first_day(SOONER, 'STOPPED')}")
        if ship_days:
            return report(name, False, f"not promoted, but the verdict was ship, and not early, on days {ship_days}")
        lead, final_lead = self.countdown_lead[6], self.countdown_lead[-1]
        lift = float(readings[-1].result()["analyze lift"])
        return report(
            name,
            lead > 0 > final_lead and lift < 0,
            f"its true lead was {100 * lead:+.0f} points on day 6 and {100 * final_lead:+.0f} at the end; "
            f"featureops says {readings[-1].verdict}, lift {lift:+.0%}",
        )

    def check_winner(self) -> bool:
        name, day = "(c) the winner ships unattended", self.first_day(WINNER, "STOPPED")
        if day is None:
            return report(name, False, f"not shipped by day {LAST_DAY_TO_SHIP}")
        coffee = [visitor for visitor in self.traffic.visitors if visitor.product == "coffee"]
        offers = Counter(visitor.first_offer for visitor in coffee[-arrivals(len(self.counts) - 1)["coffee"] :])
        reading = self.readings[WINNER][day]
        proven = reading.verdict == "ship" and float(reading.result()["analyze interval"][0]) > 0
        return report(
            name,
            day >= 7 and proven and self.decided(WINNER, "PROMOTE") and set(offers) == {"free shipping"},
            f"ended on day {day} with the verdict {reading.verdict}; the last day's new visitors saw {dict(offers)}",
        )

    def check_result_stays(self) -> bool:
        name, day = "(d) the winner's result is unchanged a week later", self.first_day(WINNER, "STOPPED")
        if day is None:
            return report(name, False, "nothing was shipped")
        shipped, later = self.readings[WINNER][day].result(), self.readings[WINNER][day + 7].result()
        changes = [f"\n  {key}: {shipped[key]} became {later[key]}" for key in shipped if shipped[key] != later[key]]
        control = self.traffic.group("coffee", "plain")
        switched = sum(day < one.order_days[0] <= day + 7 for one in control if one.order_days)
        return report(
            name,
            switched > 0 and not changes,
            f"{switched} visitors from control first bought with free shipping on days {day + 1} to {day + 7}; "
            f"{len(changes)} of {len(shipped)} values changed{''.join(changes)}",
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--smoke", action="store_true", help="only check evaluation, tracking, telemetry and sign-in")
    parser.add_argument("--seed", type=int, default=1, help="seed of the visitors' behavior")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    with deploy(size=1 if options.smoke else 3) as deployment:
        start_experiments(deployment)
        results = smoke(deployment, options.seed) if options.smoke else Scenario(deployment, options.seed).run()
        if options.smoke:
            results.append(check_sign_in(deployment, options.seed))
    if not all(results):
        sys.exit(f"{results.count(False)} of {len(results)} checks failed with --seed {options.seed}")


if __name__ == "__main__":
    main()
