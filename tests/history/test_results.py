"""An experiment has one result, and it is right. RESULT_SEEDS=FIRST..END chooses the generated experiments."""

import os
import random
import time
import unittest
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from statistics import fmean

from history import generated
from history.calls import (
    event,
    exposure,
    history_files,
    query_experiment,
    send_events,
    served_variant,
    start_experiment,
    start_node,
)
from history.generated import HOUR, Experiment, Json
from history.surfaces import assert_all_agree, assert_prints, assert_same, cell, eventually, page, receive_webhooks

SEEDS = range(*map(int, os.environ.get("RESULT_SEEDS", "0..4").split("..")))
# A user's key, variant and time of enrollment.
User = tuple[str, str, float]


class OneNode(unittest.TestCase):
    """The tests of a class share a node."""

    @classmethod
    def setUpClass(cls) -> None:
        cls.stack = cls.enterClassContext(ExitStack())
        cls.node = start_node(cls.stack)

    def setUp(self) -> None:
        self.rng = random.Random(self._testMethodName)

    def result(self, key: str) -> Json:
        return self.node.read(f"experiment analyze {key}")["result"]

    def start(self, key: str, metric: str = "--kind proportion --window 1h", options: str = "") -> None:
        """The flag, the experiment and its primary metric have the same key."""
        self.node.run(f"metric set {key} {metric}")
        start_experiment(self.node, f"--primary-metric {key} {options}", key)

    def enroll(self, key: str, hours_ago: Iterable[float]) -> list[User]:
        now = time.time()
        users = [(f"{key}-{n}", "ab"[n % 2], now - hours * HOUR) for n, hours in enumerate(hours_ago)]
        send_events(self.node, [exposure(*user, experiment=key) for user in users])
        return users

    def convert(self, name: str, users: list[User], rates: tuple[float, float], delay: float = 300) -> list[User]:
        """Exactly these shares of control and treatment send the event. Returns those users."""
        groups = ([user for user in users if user[1] == variant] for variant in "ab")
        chosen = [
            user
            for group, rate in zip(groups, rates, strict=True)
            for user in self.rng.sample(group, round(rate * len(group)))
        ]
        send_events(self.node, events=[event(name, user, at + delay) for user, _, at in chosen])
        return chosen

    def spend(self, name: str, users: list[User], value: Callable[[str, str], float], delay: float = 300) -> float:
        """Sends each user's value unless it is 0, and returns the true lift."""
        values = [(user, variant, at, round(value(user, variant), 2)) for user, variant, at in users]
        send_events(self.node, events=[event(name, user, at + delay, own) for user, _, at, own in values if own])
        control, treatment = (fmean(own for _, variant, _, own in values if variant == name) for name in "ab")
        return treatment / control - 1

    def assert_reads(self, result: Json, reading: str, verdict: str) -> None:
        self.assertEqual((result["reading"], result["variants"][0]["verdict"]), (reading, verdict), result)


class Agreement(OneNode):
    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        cls.nodes = {"HISTORY": cls.node, "LEDGER": start_node(cls.stack)}
        for node in cls.nodes.values():
            generated.define_metrics(node)
        cls.nodes["LEDGER"].run("history set --off")

    def assert_plain(self, made: Experiment, result: Json, now: float) -> None:
        users, followed = generated.per_user(made), int(result.get("followedSeconds", 0))
        ages, count = now - users["exposed"], int(result["users"])
        # Users who enrolled in the same hour count together.
        self.assertLessEqual((ages >= followed + HOUR + 120).sum(), count)
        self.assertLessEqual(count, (ages >= followed).sum())
        self.assertEqual((result["source"], int(result["enrolledUsers"])), (made.source, len(users)))
        self.assertEqual(result["reading"] == "EARLY", made.windows == "incomplete", result["headline"])
        self.assertEqual([row["metric"]["metric"] for row in result["metrics"]], made.metrics)
        for variant in made.variants if "typical" in made.metrics else ():
            low, high = generated.median_range(users if made.windows == "incomplete" else users.head(count), variant)
            own = cell(result, "typical", variant)
            self.assertTrue(low - 1e-6 <= own.get("mean", -1) <= high + 1e-6, (low, high, result["metrics"][-1]))
        # Retention leaves out users who have not reached its period; `Cases` has a test of that.
        for metric in set(made.metrics) - {"typical", "returned" if made.windows == "incomplete" else ""}:
            for variant, expected in generated.cells(users.head(count), metric).iterrows():
                own = cell(result, metric, variant)
                self.assertEqual(int(own["users"]), expected["users"], (metric, own))
                self.assertAlmostEqual(own.get("total", 0), expected["total"], 6, (metric, own))
                self.assertAlmostEqual(own["mean"], expected["mean"], 9, (metric, own))
                if variant != "a":
                    self.assertAlmostEqual(own.get("unadjustedLift", own["lift"]), expected["lift"], 9, (metric, own))
                    for name in ("lift", "difference"):
                        excludes_zero = own.get(f"{name}Lower", 0) > 0 or own.get(f"{name}Upper", 0) < 0
                        self.assertEqual(own["pValue"] < 0.05, excludes_zero, (metric, own))

    def check(self, made: Experiment) -> None:
        node = self.node = self.nodes[made.source]
        made.start(node)
        made.send(node)
        self.assert_plain(made, self.result(made.key), time.time())
        eventually(lambda: assert_all_agree(node, made.key))
        node.run(f"experiment stop {made.key}")
        stopped = self.result(made.key)
        self.assert_plain(made, stopped, time.time())
        eventually(lambda: assert_same(self.summary(made.key), stopped, "summary"))
        assert_prints(node.run(f"experiment summary get {made.key}"), stopped, "summary")

    def summary(self, key: str) -> Json:
        summaries = self.node.read("experiment summary list").get("summaries", [])
        self.assertIn(key, [own["name"].rpartition("/")[2] for own in summaries])
        return self.node.read(f"experiment summary get {key}")["analysis"]["result"]

    def test_every_surface_has_the_result_of_a_plain_computation(self) -> None:
        for seed in SEEDS:
            with self.subTest(f"RESULT_SEEDS={seed}..{seed + 1} .ci/run history/test_results.Agreement"):
                self.check(generated.generate(seed, int(time.time())))

    def check_decisions(self, made: Experiment) -> None:
        node = self.node = self.nodes[made.source]
        made.start(node)
        made.send(node)
        lift = generated.cells(generated.per_user(made), "revenue")["lift"]["b"]

        def assert_agree() -> None:
            status = node.read(f"experiment status {made.key}")
            revenue = cell(status["result"], "revenue")
            self.assertEqual(revenue.get("reading"), "BETTER" if lift > 0 else "WORSE")
            self.assertAlmostEqual(revenue.get("unadjustedLift", revenue["lift"]), lift, 9)
            decisions = node.read(f"decision list --flag {made.key}").get("decisions", [])
            trips = [own["status"] for own in decisions if own["action"] == "TRIP"]
            moves = [own["weightsAfter"] for own in decisions if own["action"] == "REALLOCATE"]
            if "--guardrail" in made.options:
                self.assertEqual(trips, [] if lift > 0 else ["APPLIED"])
                if "ramp" in made.options and lift > 0:
                    self.assertEqual(moves, [[2_000, 8_000]])
            elif "--autopilot" in made.options:
                # Control keeps pace with a winner, so only a loser loses users.
                self.assertEqual(any(treated < control for control, treated in moves), lift < 0, moves)
                self.assertFalse(lift > 0 and any(own["action"] == "STOP" for own in decisions))
            else:
                self.assertTrue(moves)
                self.assertEqual(moves[0][1] > moves[0][0], lift > 0, moves)

        eventually(assert_agree)
        # The owner has then seen all events, and would have acted on them.
        time.sleep(3)
        assert_agree()
        if node.read(f"experiment get {made.key}")["state"] != "STOPPED":
            node.run(f"experiment stop {made.key}")

    def test_automatic_decisions_agree_with_the_result(self) -> None:
        for seed in range(SEEDS.start * 5 // 2, SEEDS.stop * 5 // 2):
            with self.subTest(f"RESULT_SEEDS={SEEDS.start}..{SEEDS.stop}, decisions of seed {seed}"):
                self.check_decisions(generated.generate_automated(seed, int(time.time())))

    def test_a_webhook_carries_the_result(self) -> None:
        received = receive_webhooks(self.node, self.stack)
        self.start("hook", options="--min-duration 0s")
        self.convert("hook", self.enroll("hook", [6] * 1_000), (0.2, 0.4))
        result = self.result("hook")
        self.assert_reads(result, "BETTER", "ship")

        def proposal() -> Json:
            found = [own["data"] for own in received if own["type"] == "decision.proposed"]
            self.assertIn("hook", [own["flag"] for own in found])
            return next(own for own in found if own["flag"] == "hook")

        assert_same(eventually(proposal)["result"], result, "webhook")


class Cases(OneNode):
    def test_regulars_who_enroll_first_count_as_much_as_anyone(self) -> None:
        self.start("regulars", "--kind mean --window 1h")
        users = self.enroll("regulars", [50] * 800 + [self.rng.uniform(3, 45) for _ in range(2_400)])
        regulars = {user for user, _, _ in users[:800]}

        def value(user: str, variant: str) -> float:
            usual, effect = (100, 0.6) if user in regulars else (5, 1.5)
            return usual * self.rng.uniform(0.5, 1.5) * (effect if variant == "b" else 1)

        truth, result = self.spend("regulars", users, value), self.result("regulars")
        self.assertAlmostEqual(cell(result, "regulars")["lift"], truth)
        self.assert_reads(result, "WORSE", "kill")

    def test_harm_after_a_manual_ship_opens_an_incident(self) -> None:
        node = self.node
        node.run("metric set returned --kind proportion --direction lower --window 21d")
        self.start("returns", options="--guardrail returned")
        users = self.enroll("returns", [30] * 2_000)
        self.convert("returns", users, (0.2, 0.35))
        self.assertEqual(self.result("returns")["openGuardrails"], ["returned"])
        node.run("experiment stop returns --ship b")
        shipped = self.result("returns")
        time.sleep(2)
        self.convert("returned", users, (0.02, 0.15), delay=time.time() - users[0][2])

        def totals(options: str) -> list[float]:
            return [
                row.get("total", 0) for row in query_experiment(node, f"--metric returned {options}", "returns")["rows"]
            ]

        self.assertEqual((totals(""), totals("--after-stop")), ([0, 0], [20, 150]))
        eventually(lambda: self.assertIn("returned", node.run("incident list --flag returns")))
        later = self.result("returns")
        self.assertEqual(cell({"metrics": later["afterStop"]}, "returned")["reading"], "WORSE")
        self.assert_reads(later, "BETTER", "ship")
        self.assertEqual(later["metrics"], shipped["metrics"])

    def test_a_large_effect_among_few_accounts_gets_a_verdict(self) -> None:
        self.start("accounts", "--kind proportion", "--randomize-by accountId --min-duration 0s")
        members = [(f"member-{n}", "ab"[n % 2], time.time() - 60) for n in range(140)]
        send_events(
            self.node, [exposure(*user, experiment="accounts", accountId=f"team-{user[0]}") for user in members]
        )
        self.convert("accounts", members, (0.6, 0.1), delay=30)
        self.assert_reads(self.result("accounts"), "WORSE", "kill")
        for options in ("", "--per-user"):
            self.assertGreaterEqual(query_experiment(self.node, options, "accounts")["rows"][1]["liftLower"], -1)

    def test_a_busy_first_day_gets_no_advice_from_a_size_that_nobody_chose(self) -> None:
        self.start("busy", "--kind proportion")
        self.convert("busy", self.enroll("busy", [4] * 42_000), (0.03, 0.03))
        result = self.result("busy")
        self.assert_reads(result, "EARLY", "keep_running")
        self.assertNotIn("warnings", result)
        self.assertTrue(result["verdictTime"] and 0 < result["outlook"][0]["lift"] < 1, result)
        self.assertNotIn("planned", self.node.run("experiment analyze busy"))

    def test_the_verdict_uses_the_users_past(self) -> None:
        self.start("cuped", "--kind mean --window 1h")
        users = self.enroll("cuped", [8] * 2_000)
        habits = {user: self.rng.lognormvariate(3, 0.7) for user, _, _ in users}
        self.spend("cuped", users, lambda user, _: habits[user], delay=-20 * HOUR)
        effects = {"a": 1, "b": 1.08}
        plain = self.spend("cuped", users, lambda user, own: habits[user] * self.rng.uniform(0.8, 1.2) * effects[own])
        result = self.result("cuped")
        own = cell(result, "cuped")
        self.assert_reads(result, "BETTER", "ship")
        self.assertAlmostEqual(own["unadjustedLift"], plain)
        self.assertGreater(own["varianceReduction"], 0.8)
        self.assertTrue(0.04 < own["liftLower"] < 0.08 < own["liftUpper"] < 0.12, own)

    def test_outliers_are_found_and_capped_in_both_directions(self) -> None:
        self.node.run("metric set limited --event refund --kind mean --cap 200 --window 1h")
        self.start("refund", "--kind mean --window 1h", "--secondary-metric limited")
        users = self.enroll("refund", [9] * 1_000)
        extremes = {"refund-1": -90_000, "refund-3": -4}
        self.spend("refund", users, lambda user, own: extremes.get(user, 50 if own == "a" else 70))
        result = self.result("refund")
        self.assertIn("dominated", [own["id"] for own in result["warnings"]])
        self.assertEqual(cell(result, "limited")["total"], 498 * 70 - 200 - 4)
        self.assertEqual(cell(result, "limited")["reading"], "BETTER")

    def test_a_cap_at_a_percentile_limits_the_largest_totals(self) -> None:
        self.start("whales", "--kind mean --cap p90 --window 1h")
        users = self.enroll("whales", [9] * 1_000)
        totals = {user: round(self.rng.paretovariate(1), 2) * (n < 400) for n, (user, _, _) in enumerate(users)}
        self.spend("whales", users, lambda user, _: totals[user])
        result, spenders = self.result("whales"), sorted(filter(None, totals.values()))
        cap = result["metrics"][0]["cap"]
        self.assertTrue(spenders[359] <= cap <= spenders[360], (cap, spenders[359:361]))
        expected = sum(min(totals[user], cap) for user, variant, _ in users if variant == "b")
        self.assertAlmostEqual(cell(result, "whales")["total"], expected)

    def test_retention_counts_only_users_who_reached_the_period(self) -> None:
        self.node.run("metric set second-day --event visit --kind retention --window-start 1d --window 2d")
        self.start("retention", options="--secondary-metric second-day")
        users = self.enroll("retention", [55] * 400 + [4] * 1_200)
        self.convert("visit", users[:400], (0.3, 0.5), delay=33 * HOUR)
        rows = query_experiment(self.node, "--metric second-day", "retention")["rows"]
        cells = [cell(self.result("retention"), "second-day", variant) for variant in "ab"]
        for found in (rows, cells):
            self.assertEqual([(int(own["users"]), own["mean"]) for own in found], [(200, 0.3), (200, 0.5)])

    def test_one_event_takes_one_step_of_a_funnel(self) -> None:
        self.start("funnel")
        users = self.enroll("funnel", [5] * 200)
        self.node.run("metric set plans --event screen --where 'category = \"plans\"'")
        self.node.run("metric set onward --step screen --step plans")
        views = [(user, at + 60) for user, _, at in users] + [(user, at + 90) for user, _, at in users[:50]]
        send_events(self.node, events=[event("screen", user, at, category="plans") for user, at in views])
        self.assertEqual(
            [row["mean"] for row in query_experiment(self.node, "--metric onward", "funnel")["rows"]], [0.25, 0.25]
        )

    def test_a_healthy_experiment_that_some_users_never_reach_has_no_warning(self) -> None:
        def assert_no_warning() -> None:
            analysis, status = (self.node.read(f"experiment {verb} partial") for verb in ("analyze", "status"))
            self.assertEqual([analysis["result"].get("warnings"), status["result"].get("warnings")], [None, None])
            self.assertEqual([analysis.get("hygiene"), status.get("hygiene")], [None, None])

        self.start("partial")
        assert_no_warning()
        self.convert("partial", self.enroll("partial", [7] * 1_600), (0.2, 0.32))
        send_events(self.node, events=[event("partial", f"elsewhere-{n}") for n in range(600)])
        assert_no_warning()
        self.assert_reads(self.result("partial"), "BETTER", "ship")
        self.node.run("experiment stop partial --ship b")
        assert_no_warning()

    def test_more_purchases_and_less_revenue_is_a_mixed_result(self) -> None:
        self.node.run("metric set takings --kind mean --window 1h")
        self.node.run("metric set complaint --kind proportion --direction lower --window 1h")
        self.start("offer", options="--secondary-metric takings --secondary-metric complaint")
        users = self.enroll("offer", [12] * 2_400)
        self.convert("complaint", users, (0.02, 0.1))
        buyers = {user for user, _, _ in self.convert("offer", users, (0.2, 0.3))}
        self.spend("takings", users, lambda user, own: (user in buyers) * (60 if own == "a" else 20))
        result = eventually(lambda: assert_all_agree(self.node, "offer"))
        self.assert_reads(result, "MIXED", "keep_running")
        self.assertEqual(sorted(result["variants"][0]["harmedMetrics"]), ["complaint", "takings"])
        self.assertAlmostEqual(cell(result, "takings")["lift"], -0.5)
        self.assertIn("takings", result["headline"])
        self.assertIn("Mixed", page(self.node, "experiments/offer"))

    def test_a_metric_that_is_added_later_counts_from_the_start(self) -> None:
        self.start("later")
        users = self.enroll("later", [6] * 600)
        self.convert("shared", self.convert("later", users, (0.5, 0.5)), (0.2, 0.6), delay=600)
        self.node.run("metric set shared --kind proportion --window 1h")
        self.node.run("metric set both --step later --step shared --window 1h")
        for metric in ("shared", "both"):
            self.node.run(f"experiment add-metric later {metric}")
        result = eventually(lambda: assert_all_agree(self.node, "later"))
        self.assertEqual([row["metric"].get("addedLater") for row in result["metrics"]], [None, True, True])
        for metric in ("shared", "both"):
            self.assertEqual([cell(result, metric, variant)["total"] for variant in "ab"], [30, 90])

    def test_closed_enrollment_keeps_variants_and_finishes_windows(self) -> None:
        node = self.node
        self.start("closing", "--kind count --window 1d")
        seen = {f"inside-{n}": served_variant(node, f"inside-{n}", "closing") for n in range(60)}
        eventually(lambda: self.assertEqual(self.result("closing").get("enrolledUsers"), "60"))
        node.run("experiment close closing")
        self.assertEqual({user: served_variant(node, user, "closing") for user in seen}, seen)
        self.assertEqual({served_variant(node, f"outside-{n}", "closing") for n in range(30)}, {"a"})
        send_events(node, events=[event("closing", user) for user in [*seen, "outside-0"]])
        counts = [list(seen.values()).count(variant) for variant in "ab"]
        cells = self.result("closing")["metrics"][0]["cells"]
        self.assertEqual([(int(own["users"]), own["total"]) for own in cells], [(count, count) for count in counts])


class Sources(OneNode):
    def setUp(self) -> None:
        super().setUp()
        self.node = start_node(self.enterContext(ExitStack()))
        self.start("test")
        self.users = self.enroll("test", [6] * 1_200)
        self.convert("test", self.users, (0.2, 0.4))
        self.assert_reads(self.result("test"), "BETTER", "ship")

    def test_an_unreadable_history_blocks_the_verdict_until_it_is_repaired(self) -> None:
        self.node.run("history flush")
        contents = {path: path.read_bytes() for path in history_files(self.node, "events")}
        self.assertTrue(contents)
        for path in contents:
            path.write_bytes(b"damaged")
        send_events(self.node, events=[event("test", "somebody")])
        result = self.result("test")
        self.assert_reads(result, "BLOCKED", "blocked")
        self.assertTrue(any(own.get("blocks") and "history" in own["text"] for own in result["warnings"]), result)
        eventually(lambda: self.assert_reads(self.node.read("experiment status test")["result"], "BLOCKED", "blocked"))
        for path, content in contents.items():
            path.write_bytes(content)
        self.assert_reads(self.result("test"), "BETTER", "ship")

    def test_a_history_that_is_turned_off_switches_once_to_the_ledger(self) -> None:
        def assert_from_ledger() -> None:
            result = self.result("test")
            self.assertEqual((result["source"], cell(result, "test")["total"]), ("LEDGER", 600))
            told = [own["text"] for own in result.get("warnings", []) + result.get("notes", [])]
            self.assertIn("history", " ".join(told))
            self.assertIn("history", self.node.run("experiment analyze test"))

        self.assertEqual(self.result("test")["source"], "HISTORY")
        self.node.run("history set --off --yes")
        self.convert("test", self.users, (0, 1))
        eventually(assert_from_ledger)
        self.node.run("history set --on")
        assert_from_ledger()
