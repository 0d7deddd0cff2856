"""The same generated Segment messages give the same counts through every intake, and those of a naive reference.

INTAKE_SEEDS=FIRST..END and INTAKE_PEOPLE set the depth.
"""

import json
import os
import random
import time
import unittest
from collections import Counter
from datetime import UTC, datetime

from connectors.servers import (
    Kafka,
    Sandbox,
    arm_totals,
    connector_count,
    connector_status,
    eventually,
    http,
    start_node,
)

SEEDS = range(*map(int, os.environ.get("INTAKE_SEEDS", "0..1").split("..")))
PEOPLE = int(os.environ.get("INTAKE_PEOPLE", "40"))
ORDER = "Order Completed"
ROUTES = ["track", "identify", "alias", "page", "screen", "group", "batch", "t", "i"]
METRICS = {
    "sales": f"--event '{ORDER}' --value total",
    "pages": "--event page --kind count",
    "carts": "--event screen --kind count --where 'name = \"Cart\"'",
    "on-ios": f"--event '{ORDER}' --kind count --where 'os = \"iOS\"'",
}
QUESTIONS = [
    *((metric, "") for metric in METRICS),
    ("sales", "country"),
    ("pages", "plan"),
]


def generate(rng):
    """Messages in the order of their arrival, which is not that of their times. `at` is a message's time."""
    messages, start = [], int(time.time()) - 7_200

    def add(kind, at, **fields):
        moment = datetime.fromtimestamp(at, UTC).isoformat()
        stamp = {rng.choice(["timestamp", "originalTimestamp"]): moment}
        message = {
            "type": kind,
            "messageId": f"m{len(messages)}",
            "at": at,
            **stamp,
            **fields,
        }
        messages.extend([message] * rng.choice([1, 1, 1, 2, 3]))

    for number in range(PEOPLE):
        device, user = (
            f"device-{number}",
            rng.choice([f"usér-{number}", 2**53 + number]),
        )
        at, context = (
            start + rng.randrange(600),
            {"os": {"name": rng.choice(["iOS", "Android"])}},
        )
        if rng.random() < 0.8:
            context["location"] = {"country": rng.choice(["DE", "US"])}
        if rng.random() < 0.9:
            names = rng.choice([("experiment_id", "variation_id"), ("experimentName", "variationName")])
            properties = dict(zip(names, ("checkout", "ab"[number % 2]), strict=True))
            add(
                "track",
                at,
                event="Experiment Viewed",
                anonymousId=device,
                properties=properties,
                context=context,
            )
        match rng.randrange(4):
            case 0:
                add("alias", at + 30, previousId=device, userId=user)
            case 1 | 2:
                add(
                    rng.choice(["identify", "group"]),
                    at + 30,
                    anonymousId=device,
                    userId=user,
                )
        senders = [
            {"anonymousId": device},
            {"userId": user},
            {"userId": user, "anonymousId": device},
        ]
        for offset in rng.sample([-900, -600, -300, 600], rng.randrange(4)):
            traits = rng.choice(
                [
                    {"plan": "free"},
                    {"plan": "pro", "email": "a@example.com"},
                    {"tier": "gold"},
                ]
            )
            add("identify", at + offset, traits=traits, **rng.choice(senders))
        for _ in range(rng.choice([0, 2, 4, 12])):
            when = at + rng.choice([-200, 120, 1_000, 5_000]) + rng.randrange(60)
            own = rng.choice(senders) | {"context": context}
            total = rng.randrange(400) / 4
            kind, fields = rng.choice(
                [
                    (
                        "track",
                        {
                            "event": ORDER,
                            "properties": {"total": rng.choice([total, str(total)])},
                        },
                    ),
                    (
                        "track",
                        {"event": ORDER, "properties": {"total": total, "os": "iOS"}},
                    ),
                    ("track", {"event": "Signed Out"}),
                    ("page", {"name": "Home"}),
                    ("screen", {"name": rng.choice(["Cart", "Home"])}),
                ]
            )
            add(kind, when, **own, **fields)
    rng.shuffle(messages)
    return messages


def reference(messages, metric, by):
    """Users and the total, by segment and variant."""
    unique = sorted({one["messageId"]: one for one in messages}.values(), key=lambda one: one["at"])
    devices = {}
    for one in unique:
        if "userId" in one and (device := one.get("previousId", one.get("anonymousId"))):
            devices[one["userId"]] = device
    users, totals = Counter(), Counter()
    for seen in (one for one in unique if one.get("event") == "Experiment Viewed"):
        own = [one for one in unique if one.get("anonymousId", devices.get(one.get("userId"))) == seen["anonymousId"]]
        traits = dict(seen["context"].get("location", {}))
        for one in own:
            if one["at"] < seen["at"]:
                traits |= one.get("traits", {})
        key = (
            traits.get(by, "(none)") if by else "all",
            list(seen["properties"].values())[1],
        )
        users[key] += 1
        for one in (one for one in own if one["at"] > seen["at"]):
            if one.get("event") == ORDER and metric == "sales":
                totals[key] += float(one["properties"]["total"])
            elif one.get("event") == ORDER and metric == "on-ios":
                totals[key] += one["properties"].get("os", one["context"]["os"]["name"]) == "iOS"
            elif metric == "pages":
                totals[key] += one["type"] == "page"
            elif metric == "carts":
                totals[key] += one["type"] == "screen" and one["name"] == "Cart"
    return {key: (count, totals[key]) for key, count in users.items()}


def post(node, route, body):
    answer = json.loads(http(f"http://{node.address}/v1/{route}", json.dumps(body).encode()))
    assert answer == {"success": True}, answer


def chunks(rng, messages):
    while messages:
        size = rng.randrange(1, 100)
        yield messages[:size]
        messages = messages[size:]


def as_batches(node, _kafka, rng, messages):
    for chunk in chunks(rng, messages):
        post(node, "batch", {"batch": chunk})


def to_own_routes(node, _kafka, _rng, messages):
    for message in messages:
        post(
            node,
            message["type"],
            {name: value for name, value in message.items() if name != "type"},
        )


def as_webhook(node, _kafka, rng, messages):
    """Any shape to any address. A forwarded message keeps the sender's `sentAt`, which must not move its time again."""
    forwarded = {"sentAt": "2020-01-01T00:00:00Z", "receivedAt": "2020-01-01T00:00:01Z"}
    for first, *rest in chunks(rng, [message | forwarded for message in messages]):
        post(node, rng.choice(ROUTES), first)
        post(node, rng.choice(ROUTES), rng.choice([rest, {"batch": rest}]))


def through_kafka(node, kafka, _rng, messages):
    for partition in range(4):
        kafka.produce("events", partition, map(json.dumps, messages[partition::4]))
    eventually(lambda: connector_count(node, "kafka-in", "records"), len(messages))
    assert connector_count(node, "kafka-in", "failed") == 0, connector_status(node, "kafka-in")


def start(sandbox, settings):
    node = start_node(sandbox, settings)
    eventually(lambda: bool(node.run("history flush")))
    for key, definition in METRICS.items():
        node.run(f"metric set {key} {definition}")
    node.run("flag set checkout --type string --variant a=a --variant b=b --default a --safe a")
    node.run(
        "experiment create checkout --flag checkout --arm a --arm b --established b --policy fixed "
        "--primary-metric sales"
    )
    node.run("experiment start checkout")
    return node


def ask(node, metric, by):
    rows = json.loads(node.run(f"experiment query checkout --metric {metric} {by and '--by ' + by} -o json"))["rows"]
    return {
        (row.get("segment") or "all", row["variant"]): (
            row["users"],
            row.get("total", 0),
        )
        for row in rows
        if row.get("users")
    }


class OneEvent(unittest.TestCase):
    maxDiff = None

    def test_every_intake_counts_as_the_reference_does(self):
        for seed in SEEDS:
            rng = random.Random(seed)
            messages = generate(rng)
            for send in (as_batches, to_own_routes, as_webhook, through_kafka):
                with (
                    self.subTest(seed=seed, intake=send.__name__),
                    Sandbox() as sandbox,
                ):
                    kafka = Kafka(sandbox, "events") if send is through_kafka else None
                    node = start(
                        sandbox,
                        {"kafka.brokers": kafka.address, "kafka.topics": "events"} if kafka else {},
                    )
                    send(node, kafka, rng, messages)
                    live = {("all", variant): (users, total) for variant, users, total in arm_totals(node)}
                    self.assertEqual(live, reference(messages, "sales", ""))
                    for metric, by in QUESTIONS:
                        self.assertEqual(
                            ask(node, metric, by),
                            reference(messages, metric, by),
                            (metric, by),
                        )

    def test_printed_sql_applies_traits_too(self):
        import chdb
        import duckdb

        rng = random.Random(0)
        messages = generate(rng)
        engines = {
            "duckdb": lambda sql: duckdb.sql(sql).df(),
            "clickhouse": lambda sql: chdb.query(sql, "DataFrame"),
        }
        with Sandbox() as sandbox:
            node = start(sandbox, {})
            as_batches(node, None, rng, messages)
            node.run("history flush")
            for dialect, run in engines.items():
                table = run(node.run(f"experiment query checkout --metric pages --by plan --sql {dialect}"))
                found = {(row.segment, row.variant): (row.users, row.sum_y) for row in table.itertuples()}
                self.assertEqual(found, reference(messages, "pages", "plan"), dialect)

    def test_a_trait_applies_to_the_evaluation_that_follows_it(self):
        with Sandbox() as sandbox:
            node = start(sandbox, {})
            for user in range(20):
                post(
                    node,
                    "identify",
                    {
                        "userId": f"u{user}",
                        "traits": {"plan": ["free", "pro"][user % 2]},
                    },
                )
                node.fetch("/ofrep/v1/evaluate/flags/checkout", {"context": {"targetingKey": f"u{user}"}})
            eventually(lambda: sum(users for _, users, _ in arm_totals(node)), 20)
            found = Counter()
            for (plan, _), (users, _) in ask(node, "pages", "plan").items():
                found[plan] += users
            self.assertEqual(found, {"free": 10, "pro": 10})
