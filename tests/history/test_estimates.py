"""Estimates from the history when weights change, and their agreement with the live results."""

import random
import time
from pathlib import Path

import chdb
import duckdb

from history.calls import (
    NodeTest,
    error_of,
    event,
    exposure,
    notes,
    query_experiment,
    send_events,
    start_experiment,
    totals,
)

ORDER = "Order Completed"


class Estimates(NodeTest):
    def wave(self, name, size, share, rate, countries):
        """Users on whom the variant has no effect."""
        rng = random.Random(name)
        users = [f"{name}-{n}" for n in range(size)]
        arms = [exposure(user, "ab"[rng.random() < share], country=rng.choice(countries)) for user in users]
        send_events(self.node, arms, [event(ORDER, user) for user in users if rng.random() < rate])

    def assert_same_as_live(self):
        row, live = (
            query_experiment(self.node)["rows"][1],
            self.node.read("experiment analyze test")["results"][0]["relative"],
        )
        for own, other in (("lift", "estimate"), ("liftLower", "lower"), ("liftUpper", "upper")):
            self.assertAlmostEqual(row[own], live[other], delta=0.01, msg=own)

    def test_a_rare_event_has_the_live_interval(self):
        start_experiment(self.node, "--primary-metric orders")
        users = [(f"user-{n}", "ab"[n % 2]) for n in range(2_000)]
        buyers = [event(ORDER, user) for n, (user, arm) in enumerate(users) if n < {"a": 80, "b": 180}[arm]]
        send_events(self.node, [exposure(*user) for user in users], buyers)
        self.assert_same_as_live()

    def check_changed_weights(self, options):
        node = self.node
        start_experiment(node, f"--primary-metric orders {options}")
        self.wave("first", 3_000, 0.5, 0.1, ("US", "DE"))
        node.run("experiment set-allocation test a=10% b=90% --new-users-only")
        self.wave("second", 3_000, 0.9, 0.7, ("US",))
        self.assert_same_as_live()
        segments = node.read("experiment analyze test --segments")["segments"]
        self.assertEqual((segments.get("findings"), int(segments["candidates"]) > 0), (None, True))
        report = node.run("experiment uplift test")
        self.assertIn("left out to give every cohort the same split", " ".join(report.split()))
        self.assertNotIn("-> b", report)
        self.assertNotIn("to everyone", report.replace("Serve 'a' to everyone", ""))

    def test_changed_weights_invent_no_segment_in_the_history(self):
        self.check_changed_weights("")

    def test_changed_weights_invent_no_segment_among_declared_dimensions(self):
        self.check_changed_weights("--dimension country")

    def test_a_proportion_cannot_fall_by_more_than_all(self) -> None:
        self.node.run(f"metric set bought --event '{ORDER}'")
        start_experiment(self.node, "--primary-metric bought")
        users = [(f"user-{n}", "ab"[n % 2]) for n in range(190)]
        buyers = [event(ORDER, user) for n, (user, arm) in enumerate(users) if n < {"a": 118, "b": 22}[arm]]
        send_events(self.node, [exposure(*user) for user in users], buyers)
        self.assertGreaterEqual(query_experiment(self.node)["rows"][1]["liftLower"], -1)

    def test_a_query_follows_users_beyond_the_stop(self) -> None:
        node, body = self.node, {"name": "environments/production/experiments/test", "afterStop": True}
        start_experiment(node, "--primary-metric orders")
        send_events(node, [exposure("u", "a"), exposure("v", "b")], [event(ORDER, "u")])
        node.run("experiment stop test")
        send_events(node, events=[event(ORDER, "v")] * 2)
        self.assertEqual(totals(query_experiment(node)), [(1, 1), (1, 0)])
        result = node.call("HistoryService/QueryExperiment", body)
        self.assertEqual((totals(result), result["exploratory"]), ([(1, 1), (1, 2)], True))
        sql = node.call("HistoryService/QueryExperiment", body | {"sql": "DUCKDB"})["sql"]
        self.assertEqual(list(duckdb.sql(sql).df().sum_y), [1, 2])

    def test_sql_agrees_on_links_cohorts_covariates_and_refunds(self) -> None:
        node, earlier = self.node, time.time() - 3_600
        node.run(f"metric set spend --event '{ORDER}' --value total --cap 50")
        start_experiment(node, "--primary-metric spend --covariate visits")
        for wave in "xy":
            users = [(f"{wave}-{n}", "ab"[n % 2], n) for n in range(60)]
            exposures = [exposure(device, arm, visits=n) for device, arm, n in users]
            signed_in = [event("sign-in", f"user-{device}", anonymousId=device) for device, _, _ in users[:30]]
            send_events(node, exposures, signed_in)
            send_events(node, events=[event(ORDER, f"user-{device}", total=7 * n - 90) for device, _, n in users])
            send_events(
                node, events=[event(ORDER, key, earlier, total=n) for d, _, n in users for key in (d, f"user-{d}")]
            )
            if wave == "x":
                node.run("experiment set-allocation test a=40% b=60% --new-users-only")
        spent = [2 * sum(max(-50, min(50, 7 * n - 90)) for n in range(arm, 30, 2)) for arm in (0, 1)]
        self.assertEqual(totals(query_experiment(node)), [(60, spent[0]), (60, spent[1])])
        engines = {"duckdb": lambda sql: duckdb.sql(sql).df(), "clickhouse": lambda sql: chdb.query(sql, "DataFrame")}
        for dialect, run in engines.items():
            table = run(node.run(f"experiment query test --sql {dialect}"))
            self.assertEqual(list(table.users), [30] * 4, dialect)
            self.assertEqual(list(table.groupby("variant").sum_y.sum()), spent, dialect)
            self.assertEqual(table.sum_x.sum(), 2 * sum(min(n, 50) for n in range(60)), dialect)
            self.assertIn("more_sums", table)

    def test_an_earlier_phase_is_no_covariate(self):
        node, earlier = self.node, time.time() - 600
        node.run(f"metric set spend --event '{ORDER}' --value total")
        start_experiment(node, "--primary-metric spend")
        users = [(f"user-{n}", "ab"[n % 2], (10 + n // 2 % 50) * (1.3 if n % 2 else 1)) for n in range(1_000)]
        for at in (earlier, None):
            orders = [event(ORDER, user, at, total=total) for user, _, total in users]
            send_events(node, [exposure(user, arm, at) for user, arm, _ in users], orders)
            if at:
                node.run("experiment set-allocation test a=49% b=51%")
        result = query_experiment(node)
        self.assertEqual(result["phase"], 2)
        self.assertAlmostEqual(result["rows"][1]["lift"], 0.3)

    def test_accounts_say_what_a_breakdown_and_an_erasure_mean(self):
        node = self.node
        start_experiment(node, "--primary-metric orders --randomize-by accountId")
        members = [exposure(user, "a", accountId="team", country=user.upper()) for user in ("de", "us")]
        send_events(node, members, [event(ORDER, "de"), event(ORDER, "us")])
        self.assertIn("whole accountId", notes(query_experiment(node, "--per-user --by country"))["whole_units"])
        self.assertIn("sums of an account", node.run("unit erase --key us"))
        self.assertIn("Cause: a user was erased", notes(query_experiment(node))["ledger"])

    def test_a_table_that_no_metric_reads_is_an_error(self):
        start_experiment(self.node, "--primary-metric orders")
        path = Path(self.node.folder, "orders.csv")
        path.write_text("user_id,event\nu,order completed\n")
        self.assertIn("no row would be used", error_of(self.node, f"experiment query test --events {path}"))

    def test_a_design_finds_the_drop_off_and_the_weak_segment(self):
        rng, at, events, reads = random.Random(2), time.time(), [], []
        for number in range(2_000):
            platform = rng.choice(("ios", "web"))
            context = {"targetingKey": f"user-{number}", "platform": platform}
            reads.append({"flag": "menu", "variant": "off", "count": 1, "context": context})
            reach = {"Product Viewed": 1, "Cart Viewed": 0.8, ORDER: 0.08 if platform == "ios" else 0.32}
            draw = rng.random()
            steps = [name for name, share in reach.items() if draw < share]
            events += [event(name, f"user-{number}", at + n / 10) for n, name in enumerate(steps)]
        self.node.run(f"metric set bought --event '{ORDER}'")
        self.node.run("flag create menu")
        self.node.call("TrackingService/ReportActivity", {"batchId": "0" * 16, "evaluations": reads})
        send_events(self.node, events=events)
        design = self.node.run("design goal 'increase orders' --metric bought")
        self.assertIn("for users with platform = ios", design)
        self.assertIn("between Cart Viewed and bought", design)
