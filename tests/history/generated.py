"""Seeded experiments at a fixed split, and their results by a plain per-user computation in pandas."""

import random
from dataclasses import dataclass, field
from typing import Any

import pandas as pd

from node import Node, event, exposure

Json = dict[str, Any]
HOUR = 3_600
WINDOW = 12 * HOUR
CAP = 120
# Events stay this far from the ends of a window, which the product knows to the minute.
MARGIN = 180
# The hours since enrollment. Nobody's window ends while a test runs.
AGES = {"complete": [(14, 60)], "incomplete": [(1, 10)], "mixed": [(14, 60), (1, 10)]}
METRICS = {
    "bought": "--event order --kind proportion",
    "orders": "--event order --kind count",
    "revenue": "--event order --value total",
    "capped": f"--event order --value total --cap {CAP}",
    "books": "--event order --value total --where 'category = \"books\"'",
    "basket": "--kind ratio --numerator revenue --denominator orders",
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
    # What happened: one row for each person, and one for each of their orders.
    users: list[Json] = field(default_factory=list)
    orders: list[Json] = field(default_factory=list)
    # What the product is told, in order of arrival.
    batches: list[tuple[str, Json]] = field(default_factory=list)

    def start(self, node: Node) -> None:
        key, (primary, *others) = self.key, self.metrics
        values = " ".join(f"--variant {name}={name}" for name in self.variants)
        node.run(f"flag set {key} --type string {values} --default a --safe a")
        options = [f"--arm {name} --established {name}" for name in self.variants]
        options += [f"--secondary-metric {name}" for name in others]
        node.run(f"experiment create {key} --flag {key} --policy fixed --primary-metric {primary} {' '.join(options)}")
        node.run(f"experiment start {key}")

    def send(self, node: Node) -> None:
        for method, batch in self.batches:
            node.call(f"FactService/{method}", batch)


def generate(seed: int, now: int) -> Experiment:
    """Any six consecutive seeds have every primary metric, and any three have every kind of window."""
    rng, keys = random.Random(seed), list(METRICS)
    variants = ["a", "b", "c"][: 2 + seed % 2]
    primary = keys[seed % len(keys)]
    windows = list(AGES)[(seed + seed // 6) % 3]
    made = Experiment(f"seed-{seed}", variants, [primary, *(key for key in keys if key != primary)], windows)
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
        exposed, device = now - int(hours * HOUR), f"{made.key}-device-{number}"
        made.users.append({"user": number, "variant": variant, "exposed": exposed})
        exposures.append(exposure(device, variant, exposed, made.key))
        if rng.random() < 0.2:
            exposures.append(exposure(device, variant, rng.randint(exposed, now), made.key))

        rate, size = (0.6, 80) if is_regular else (0.2, 20)
        habit, (often, much) = size * rng.lognormvariate(0, 0.6), effects[variant, is_regular]
        delays = [-rng.randint(MARGIN, 8 * HOUR) for _ in range(2) if has_past and rng.random() < rate]
        delays += [rng.randint(MARGIN, WINDOW - MARGIN) for _ in range(2) if rng.random() < rate * often]
        delays += [WINDOW + rng.randint(MARGIN, HOUR)] if rng.random() < 0.1 else []
        signs_in, is_linked = rng.random() < 0.3, False
        for delay in sorted(delay for delay in delays if exposed + delay < now):
            total = round(habit * rng.uniform(0.7, 1.3) * (much if delay > 0 else 1), 2)
            total *= -rng.choice((1, 8)) if rng.random() < refund_rate else 1
            order = {"total": total, "category": rng.choice(("books", "toys"))}
            made.orders.append({"user": number, "delay": delay, **order})
            # Only the first order after the sign-in names the device.
            unit, link = device, {}
            if signs_in and delay > 0:
                unit, link, is_linked = f"{made.key}-user-{number}", {} if is_linked else {"anonymousId": device}, True
            events.append(event("order", unit, exposed + delay, **order, **link))
    made.batches = deliver(rng, made.key, exposures, events)
    return made


def deliver(rng: random.Random, producer: str, exposures: list[Json], events: list[Json]) -> list[tuple[str, Json]]:
    """Batches in any order, so that half of the events come before their exposure. Some batches are retried."""
    batches: list[tuple[str, Json]] = []
    for kind, rows in (("exposures", exposures), ("outcomes", events)):
        rng.shuffle(rows)
        for start in range(0, len(rows), 250):
            batch = {"environment": "production", "producer": producer, "sequence": len(batches) + 1}
            batches.append((f"Report{kind.title()}", batch | {kind: rows[start : start + 250]}))
    batches += rng.sample(batches, len(batches) // 3)
    rng.shuffle(batches)
    return batches


def per_user(made: Experiment) -> pd.DataFrame:
    """Each user's value of each metric, in order of enrollment."""
    users, orders = pd.DataFrame(made.users).set_index("user"), pd.DataFrame(made.orders)
    orders = orders[orders["delay"].between(0, WINDOW)]
    users = users.assign(
        orders=orders.groupby("user").size(),
        revenue=orders.groupby("user")["total"].sum(),
        books=orders[orders["category"] == "books"].groupby("user")["total"].sum(),
    ).fillna(0)
    return users.assign(bought=users["orders"] > 0, capped=users["revenue"].clip(-CAP, CAP)).sort_values("exposed")


def cells(users: pd.DataFrame, metric: str) -> pd.DataFrame:
    """The users, total, mean and lift of each variant."""
    groups = users.groupby("variant")
    total = groups["revenue" if metric == "basket" else metric].sum()
    mean = total / (groups["orders"].sum() if metric == "basket" else groups.size())
    return pd.DataFrame({"users": groups.size(), "total": total, "mean": mean, "lift": mean / mean["a"] - 1})
