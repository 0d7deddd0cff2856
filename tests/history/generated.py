"""Seeded experiments, and their results by a plain per-user computation in pandas."""

import random
from dataclasses import dataclass, field
from typing import Any

import pandas as pd

from harness import Node
from history.calls import event, exposure

Json = dict[str, Any]
HOUR = 3_600
WINDOW = 12 * HOUR
RETURN = 4 * HOUR
CAP = 120
# Events stay this far from the ends of a window, which the product knows to the minute.
MARGIN = 180
# The hours since enrollment. Nobody's window ends while a test runs.
AGES = {"complete": [(14, 60)], "incomplete": [(1, 10)], "mixed": [(14, 60), (1, 10)]}
METRICS = {
    "bought": "--event order --kind proportion",
    "orders": "--event order --kind count",
    "revenue": "--event order --value total --direction higher",
    "capped": f"--event order --value total --cap {CAP}",
    "books": "--event order --value total --where 'category = \"books\"'",
    "basket": "--kind ratio --numerator revenue --denominator orders",
    "returned": f"--event order --kind retention --window-start {RETURN}s",
    "again": "--step books --step order",
    "typical": "--event order --value total --kind quantile --quantile 0.5",
}
NEED_HISTORY = ("again", "typical")
PRIMARY = ("bought", "orders", "revenue", "capped", "books", "basket")
# The options of `experiment create` that let a policy act on revenue.
AUTOMATIONS = {
    "guardrail": "--policy fixed --guardrail revenue",
    "bandit": "--policy thompson",
    "autopilot": "--autopilot",
    "duration": "--guardrail revenue --duration 7d",
    "ramp": "--policy ramp --step 50%:1s:2500 --step 80%:1d --guardrail revenue",
}


def define_metrics(node: Node) -> None:
    for key, options in METRICS.items():
        node.run(f"metric set {key} {options} --window {WINDOW}s")


@dataclass
class Experiment:
    key: str
    variants: list[str]
    metrics: list[str]
    windows: str
    source: str = "HISTORY"
    # Whether accounts are randomized. Each row of `users` is then an account.
    has_accounts: bool = False
    options: str = "--policy fixed"
    # What happened: one row for each person, and one for each of their orders.
    users: list[Json] = field(default_factory=list)
    orders: list[Json] = field(default_factory=list)
    # What the product is told, in order of arrival.
    batches: list[tuple[str, Json]] = field(default_factory=list)

    def start(self, node: Node) -> None:
        key, (primary, *others) = self.key, self.metrics
        values = " ".join(f"--variant {name}={name}" for name in self.variants)
        node.run(f"flag set {key} --type string {values} --default a --safe a")
        if "--autopilot" in self.options or "--duration" in self.options:
            by = "--randomize-by accountId" if self.has_accounts else ""
            node.run(f"experiment run {key} --name {key} --metric {primary} {self.options} {by}")
            return
        options = [f"--arm {name} --established {name}" for name in self.variants]
        options += [f"--secondary-metric {name}" for name in others]
        options += [self.options, "--randomize-by accountId" if self.has_accounts else ""]
        node.run(f"experiment create {key} --flag {key} --primary-metric {primary} {' '.join(options)}")
        node.run(f"experiment start {key}")

    def exposure(self, number: int, variant: str, at: int, member: int = 0) -> Json:
        account = {"accountId": f"{self.key}-account-{number}"} if self.has_accounts else {}
        return exposure(self.device(number, member), variant, at, self.key, **account)

    def device(self, number: int, member: int = 0) -> str:
        return f"{self.key}-device-{number}-{member}"

    def send(self, node: Node) -> None:
        for method, batch in self.batches:
            node.call(f"FactService/{method}", batch)


def generate(seed: int, now: int) -> Experiment:
    """Any four consecutive seeds have both sources, accounts and every kind of window."""
    rng, source = random.Random(seed), "LEDGER" if seed % 4 == 3 else "HISTORY"
    keys = [key for key in METRICS if source == "HISTORY" or key not in NEED_HISTORY]
    variants = ["a", "b", "c"][: 2 + seed % 2]
    primary = PRIMARY[seed % len(PRIMARY)]
    windows = list(AGES)[(seed + seed // 6) % 3]
    metrics = [primary, *(key for key in keys if key != primary)]
    made = Experiment(f"seed-{seed}", variants, metrics, windows, source, has_accounts=(seed + seed // 4) % 4 == 2)
    # Each treatment changes how often and how much people buy, differently for regulars and newcomers.
    effects = {
        (variant, is_regular): (1.0, 1.0) if variant == "a" else (rng.uniform(0.6, 1.5), rng.uniform(0.7, 1.4))
        for variant in variants
        for is_regular in (False, True)
    }
    has_past, refund_rate = rng.random() < 0.7, rng.choice((0, 0.05))
    exposures: list[Json] = []
    events: list[Json] = []
    for number in range(rng.randint(450, 700) * len(variants)):
        variant, is_regular = variants[number % len(variants)], rng.random() < 0.25
        youngest, oldest = AGES[windows][0] if is_regular else rng.choice(AGES[windows])
        hours = max(oldest - rng.expovariate(1), youngest) if is_regular else rng.uniform(youngest, oldest)
        exposed, device = now - int(hours * HOUR), made.device(number)
        members = rng.randint(1, 3) if made.has_accounts else 1
        made.users.append({"user": number, "variant": variant, "exposed": exposed})
        exposures += [made.exposure(number, variant, exposed, member) for member in range(members)]
        if rng.random() < 0.2 and source == "HISTORY":
            exposures.append(made.exposure(number, variant, rng.randint(exposed, now)))

        rate, size = (0.6, 80) if is_regular else (0.2, 20)
        habit, (often, much) = size * rng.lognormvariate(0, 0.6), effects[variant, is_regular]
        delays = [-rng.randint(MARGIN, 8 * HOUR) for _ in range(2) if has_past and rng.random() < rate]
        delays += [rng.randint(MARGIN, WINDOW - MARGIN) for _ in range(2) if rng.random() < rate * often]
        delays += [WINDOW + rng.randint(MARGIN, HOUR)] if rng.random() < 0.1 else []
        delays = [delay for delay in delays if abs(delay - RETURN) > MARGIN]
        signs_in, is_linked = rng.random() < 0.3 and source == "HISTORY" and not made.has_accounts, False
        for delay in sorted({delay for delay in delays if exposed + delay < now}):
            total = round(habit * rng.uniform(0.7, 1.3) * (much if delay > 0 else 1), 2)
            total *= -rng.choice((1, 8)) if rng.random() < refund_rate else 1
            order = {"total": total, "category": rng.choice(("books", "toys"))}
            made.orders.append({"user": number, "delay": delay, **order})
            # Only the first order after the sign-in names the device.
            unit, link = made.device(number, rng.randrange(members)), {}
            if signs_in and delay > 0:
                unit, link, is_linked = f"{made.key}-user-{number}", {} if is_linked else {"anonymousId": device}, True
            events.append(event("order", unit, exposed + delay, **order, **link))
    made.batches = deliver(rng, made.key, exposures, events, in_order=source == "LEDGER")
    return made


def generate_automated(seed: int, now: int) -> Experiment:
    """Regulars enroll first, spend ten times as much, and react against the newcomers. They decide the lift's sign.

    Any ten consecutive seeds have each policy with each sign, and both sources.
    """
    rng, (kind, options) = random.Random(seed), list(AUTOMATIONS.items())[seed % len(AUTOMATIONS)]
    sign, source = (1, -1)[seed % 2], "LEDGER" if (seed + seed // 4) % 4 == 3 else "HISTORY"
    primary = "bought" if "--guardrail" in options else "revenue"
    has_accounts = (seed + seed // 16) % 4 == 1
    made = Experiment(f"{kind}-{seed}", ["a", "b"], [primary], "complete", source, has_accounts, options)
    effects = {True: 1 + sign * rng.uniform(0.5, 0.6), False: 1 - sign * rng.uniform(0.2, 0.35)}
    exposures: list[Json] = []
    events: list[Json] = []
    for number in range(6_000):
        variant, is_regular = made.variants[number % 2], number < 1_200
        exposed = now - int(HOUR * (rng.uniform(56, 60) if is_regular else rng.uniform(14, 55)))
        total = (100 if is_regular else 10) * rng.uniform(0.5, 1.5) * (effects[is_regular] if variant == "b" else 1)
        order = {"total": round(total, 2), "category": "books"}
        made.users.append({"user": number, "variant": variant, "exposed": exposed})
        made.orders.append({"user": number, "delay": MARGIN, **order})
        exposures.append(made.exposure(number, variant, exposed))
        events.append(event("order", made.device(number), exposed + MARGIN, **order))
    made.batches = deliver(rng, made.key, exposures, events, in_order=True)
    return made


def deliver(
    rng: random.Random, producer: str, exposures: list[Json], events: list[Json], in_order: bool
) -> list[tuple[str, Json]]:
    """Some batches are retried. Half of the events come before their exposure, unless they are sent in order."""
    batches: list[tuple[str, Json]] = []
    for kind, rows in (("exposures", exposures), ("outcomes", events)):
        rng.shuffle(rows)
        for start in range(0, len(rows), 250):
            batch = {"environment": "production", "producer": producer, "sequence": len(batches) + 1}
            batches.append((f"Report{kind.title()}", batch | {kind: rows[start : start + 250]}))
    batches += rng.sample(batches, len(batches) // 3)
    rng.shuffle(batches)
    return sorted(batches, key=lambda batch: in_order and batch[0] == "ReportOutcomes")


def per_user(made: Experiment) -> pd.DataFrame:
    """Each user's value of each metric, in order of enrollment."""
    users, orders = pd.DataFrame(made.users).set_index("user"), pd.DataFrame(made.orders)
    orders = orders[orders["delay"].between(0, WINDOW)]
    delays, books = orders.groupby("user")["delay"], orders[orders["category"] == "books"].groupby("user")
    users = users.assign(
        orders=orders.groupby("user").size(),
        revenue=orders.groupby("user")["total"].sum(),
        books=books["total"].sum(),
        again=((delays.max() - books["delay"].min()) > 0).astype(int),
        returned=(delays.max() >= RETURN).astype(int),
    ).fillna(0)
    users = users.assign(totals=orders.groupby("user")["total"].agg(list))
    return users.assign(bought=users["orders"] > 0, capped=users["revenue"].clip(-CAP, CAP)).sort_values("exposed")


def cells(users: pd.DataFrame, metric: str) -> pd.DataFrame:
    """The users, total, mean and lift of each variant."""
    groups = users.groupby("variant")
    total = groups["revenue" if metric == "basket" else metric].sum()
    mean = total / (groups["orders"].sum() if metric == "basket" else groups.size())
    return pd.DataFrame({"users": groups.size(), "total": total, "mean": mean, "lift": mean / mean["a"] - 1})


def median_range(users: pd.DataFrame, variant: str) -> tuple[float, float]:
    """The two order totals in the middle. Every definition of a median lies between them."""
    totals = users[users["variant"] == variant]["totals"].dropna().explode()
    return totals.quantile(0.5, "lower"), totals.quantile(0.5, "higher")
