"""Every piece of advice respects the result, and what needs a person is in the inbox."""

import re
import time
from pathlib import Path

from history.calls import event, exposure, send_events, served_variant, stamp
from history.generated import HOUR, Json
from history.surfaces import cell, eventually
from history.test_results import OneNode, User


class Advice(OneNode):
    def enroll_with(self, key: str, attribute: str, values: list[object], count: int) -> list[User]:
        """Each value goes to as many users of either variant."""
        users = [(f"{key}-{n}", "ab"[n % 2], time.time() - 6 * HOUR) for n in range(count)]
        attributes = [{attribute: values[n // 2 % len(values)]} for n in range(count)]
        send_events(
            self.node, [exposure(*user, experiment=key, **own) for user, own in zip(users, attributes, strict=True)]
        )
        return users

    def waiting(self, key: str) -> Json:
        items = self.node.call("OverviewService/GetInbox", {}).get("items", [])
        found = [own for own in items if own["name"].endswith(f"/experiments/{key}")]
        self.assertEqual(len(found), 1, items)
        self.assertIn(found[0]["summary"], " ".join(self.node.run("status").split()))
        return found[0]

    def proposals(self, key: str) -> list[Json]:
        items = self.node.call("OverviewService/GetInbox", {}).get("items", [])
        return [own for own in items if own["summary"] == f"Proposal to ship a variant of {key}"]

    def test_a_mixed_result_is_mixed_in_a_file_in_uplift_advice_and_in_the_inbox(self) -> None:
        node = self.node
        node.run("metric set takings --kind mean --window 1h")
        self.start("offer", options="--secondary-metric takings")
        users = self.enroll_with("offer", "plan", ["free", "pro"], 4_000)
        buyers = {user for user, _, _ in self.convert("offer", users, (0.2, 0.32))}
        # The takings arrive only after the ship has been proposed.
        self.result("offer")
        eventually(lambda: self.assertEqual(len(self.proposals("offer")), 1))
        (proposal,) = self.proposals("offer")
        prices = {"a": 60, "b": 22}
        self.spend("takings", users, lambda user, own: (user in buyers) * prices[own])
        self.assert_reads(self.result("offer"), "MIXED", "keep_running")

        rows = [f"{own},{int(user in buyers)},{(user in buyers) * prices[own]}" for user, own, _ in users]
        path = Path(node.folder, "offer.csv")
        path.write_text("\n".join(["arm,offer,takings", *rows]))
        metrics = "--metric offer=offer:proportion --metric takings=takings:mean"
        (decision,) = node.read(f"analyze {path} --arm arm --control a {metrics}")["decisions"]
        self.assertEqual((decision["reading"], decision["decision"]), ("mixed", "keep_running"))

        advice = " ".join(node.run("experiment uplift offer").split())
        self.assertIn("cannot advise serving 'b'", advice)
        self.assertNotIn("to everyone", advice)
        self.assertEqual(eventually(lambda: self.waiting("offer"))["summary"], "offer has a mixed result")
        self.assertEqual(self.proposals("offer"), [])
        with self.assertRaisesRegex(RuntimeError, "(?s)the result has changed.*takings"):
            node.run(f"decision approve {proposal['name']}")

    def test_a_ship_that_waits_for_a_stopped_load_is_in_the_inbox(self) -> None:
        node = self.node
        node.run("metric set sent-back --kind proportion --direction lower --window 1d")
        self.start("nightly", options="--guardrail sent-back")
        users = self.enroll("nightly", [70] * 2_000)
        self.convert("nightly", users, (0.2, 0.35))
        self.result("nightly")
        eventually(lambda: self.moves("nightly"))
        path = Path(node.folder, "returns.csv")
        rows = [f"{user},{user},{stamp(at + 600)}" for user, _, at in users[:40]]
        path.write_text("\n".join(["id,user_id,time", *rows]))
        node.run(f"event load {path} --event sent-back --complete-until {int(time.time()) - 60 * HOUR}")
        self.result("nightly")
        item = eventually(lambda: self.waiting("nightly"))
        self.assertEqual((item["summary"], "sent-back" in item["detail"]), ("nightly waits for a load", True))

    def check_confirmation(self, key: str, values: list[object]) -> None:
        """Only users with the first value gain."""
        node = self.node
        self.start(key)
        users = self.enroll_with(key, "tier", values, 4_500)
        inside = [user for n, user in enumerate(users) if n // 2 % len(values) == 0]
        self.convert(key, inside, (0.15, 0.5))
        self.convert(key, sorted(set(users) - set(inside)), (0.2, 0.2))

        def command() -> str:
            found = re.search(r"featureops (experiment run .*)", node.run(f"experiment analyze {key}"))
            assert found, self.result(key)
            return found[1]

        node.run(eventually(command))
        self.assertEqual(node.read(f"experiment get {key}")["state"], "STOPPED")
        self.assertEqual(node.read(f"experiment get {key}-test")["primaryMetric"], key)
        served = [
            {served_variant(node, f"new-{at}-{n}", key, tier=own) for n in range(30)} for at, own in enumerate(values)
        ]
        self.assertEqual(served, [{"a", "b"}, {"a"}, {"a"}])

    def test_one_command_confirms_a_segment_with_quotes_in_its_name(self) -> None:
        self.check_confirmation("quoted", ["""it's "$gold\"""", "silver", "bronze"])

    def test_one_command_confirms_a_segment_that_is_a_number(self) -> None:
        self.check_confirmation("numbered", [5, 6, 7])

    def test_a_sample_ratio_mismatch_names_its_segment(self) -> None:
        self.start("skewed")
        browsers = ["chrome", "firefox", "edge"]
        users = [(f"skewed-{n}", "ab"[n % 2], browsers[n // 2 % 3]) for n in range(6_000)]
        kept = [own for n, own in enumerate(users) if own[1:] != ("b", "edge") or n % 5 == 0]
        send_events(self.node, [exposure(user, own, experiment="skewed", browser=name) for user, own, name in kept])

        def assert_named() -> None:
            (text,) = (own["text"] for own in self.result("skewed").get("warnings", []) if own.get("blocks"))
            self.assertEqual([name in text for name in browsers], [False, False, True], text)

        eventually(assert_named)

    def test_a_mismatch_in_a_small_segment_is_a_warning(self) -> None:
        self.start("hidden")
        users = [(f"hidden-{n}", "ab"[n % 2], "NZ" if n < 400 else "FR") for n in range(5_000)]
        kept = [own for n, own in enumerate(users) if own[1:] != ("b", "NZ") or n % 3 == 0]
        send_events(self.node, [exposure(user, own, experiment="hidden", country=name) for user, own, name in kept])
        (warning,) = (own for own in self.result("hidden")["warnings"] if own["id"] == "segment_sample_ratio")
        self.assertEqual(("NZ" in warning["text"], warning.get("blocks", False)), (True, False))

    def start_autopilot(self, key: str, variants: str, options: str = "") -> None:
        values = " ".join(f"--variant {name}={name}" for name in variants)
        self.node.run(f"flag set {key} --type string {values} --default a --safe a")
        self.node.run(f"experiment run {key} --name {key} --metric {key} --window 1h --autopilot {options}")

    def moves(self, key: str) -> list[Json]:
        found = self.node.read(f"decision list --flag {key}").get("decisions", [])
        self.assertTrue(found)
        return found

    def test_a_revert_says_that_it_ends_the_autopilot(self) -> None:
        self.start_autopilot("undone", "ab")
        self.convert("undone", self.enroll("undone", [0.2] * 600), (0.4, 0.1))
        number = eventually(lambda: self.moves("undone"))[0]["name"].rpartition("/")[2]
        self.assertIn("would lower the growth autonomy", self.node.run(f"decision revert {number} --dry-run"))
        self.assertIn("autonomy set undone --growth A5", " ".join(self.node.run(f"decision revert {number}").split()))

    def test_a_leader_that_may_do_harm_yields_to_a_sound_variant_and_a_ship_leads_the_headline(self) -> None:
        self.start_autopilot("lure", "abc", "--secondary regret:lower")
        users = [(f"lure-{n}", "abc"[n % 3], time.time() - 6 * HOUR) for n in range(1_500)]
        send_events(self.node, [exposure(*user, experiment="lure") for user in users])
        # 36 regrets against 20 are suspicious, and prove nothing.
        for name, counts in (("regret", (20, 36, 20)), ("lure", (100, 250, 110))):
            senders = [user for n, user in enumerate(users) if n // 3 < counts[n % 3]]
            send_events(self.node, events=[event(name, user, at + 300) for user, _, at in senders])

        def assert_held() -> None:
            self.result("lure")
            latest = self.moves("lure")[0]
            self.assertLess(latest["weightsAfter"][1], latest["weightsAfter"][2])
            self.assertIn("may harm regret", " ".join(own["text"] for own in latest["narrative"]))

        eventually(assert_held)
        self.node.run("experiment stop lure --ship c")
        self.assertEqual([self.result("lure")[name] for name in ("variant", "reading")], ["c", "INCONCLUSIVE"])

    def test_a_closed_test_without_a_verdict_is_in_the_inbox(self) -> None:
        self.start("spent", "--kind proportion --window 60s")
        self.convert("spent", self.enroll("spent", [1] * 600), (0.2, 0.2), delay=10)
        self.node.run("experiment close spent")
        self.assertEqual(eventually(lambda: self.waiting("spent"))["summary"], "spent has no winner")

    def test_many_users_in_both_variants_of_a_fixed_split_are_a_warning(self) -> None:
        self.start("crossed")
        users = self.enroll("crossed", [6] * 1_000)
        other = {"a": "b", "b": "a"}
        send_events(self.node, [exposure(user, other[own], at + 600, "crossed") for user, own, at in users[:300]])
        self.assertRegex(" ".join(own["text"] for own in self.result("crossed")["warnings"]), r"30(\.0)?%")

    def test_another_alpha_changes_only_the_width_of_the_interval(self) -> None:
        self.start("alpha")
        self.convert("alpha", self.enroll("alpha", [6] * 3_000), (0.2, 0.21))
        usual = cell(self.result("alpha"), "alpha")
        answer = self.node.read("experiment analyze alpha --alpha 0.1")
        narrow = answer["results"][0]["relative"]
        self.assertAlmostEqual(narrow["estimate"], usual["lift"], 12)
        self.assertTrue(usual["liftLower"] < narrow["lower"] < narrow["upper"] < usual["liftUpper"], (usual, narrow))
        self.assertNotIn("million", self.node.run("experiment analyze alpha --alpha 0.1"))
