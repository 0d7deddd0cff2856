"""A rollout from its start to its end: by evidence, by time, by hand, and with approval."""

import time
from itertools import pairwise

from changes.session import Forms, NodeTest, add_people, console_page, get_flag, served_variants
from rollouts.world import WorldTest

USERS = [{"targetingKey": f"user-{n}", "country": ("DE", "US")[n % 2]} for n in range(400)]


def healthy(count):
    return lambda world: [world.request(user, world.chance(0.005)) for user, _ in world.users(count)]


class Guarded(WorldTest):
    def test_a_good_change_completes_and_its_guardrails_retire(self):
        world = self.world("shop", healthy(200))
        receiver = self.receiver(world, "--event rollout")
        self.assertIn("on for 1% of users", self.start(world))
        world.run("rollout status f --wait --wait-at-most 150s")
        self.until("the notification", lambda: receiver.of("rollout.completed"))
        self.assertEqual(
            [event["type"].split(".")[1] for event in receiver.events], ["started", *["stage"] * 4, "completed"]
        )
        self.assertIn("from 50% to 100%: the data rule out serious harm", receiver.of("rollout.stage")[3]["summary"])
        self.assertEqual((world.rollout()["state"], world.flag()["rules"][0]["variant"]), ("COMPLETED", "on"))
        self.assertIn("no guarded flags", world.run("guardrail list"))
        for decision in world.listed("Decision"):
            self.assertTrue(world.client.call("DecisionService/ReplayDecision", name=decision["name"])["same"])

    def test_an_experiment_gets_the_defaults_and_takes_telemetry(self):
        def send(world):
            world.shares["f"] = 0.5
            for user, is_on in world.users(40):
                world.request(user, is_on and world.is_broken)

        world = self.world("shop", lambda world: setattr(world, "is_broken", False))
        world.traffic = send
        self.until("telemetry", lambda: "server_spans" in world.run("guardrail defaults"))
        self.assertIn(
            "server_spans.duration:limit=90%", world.run("guardrail defaults --metric server_spans.duration:limit=90%")
        )
        world.run("experiment run f --metric purchase --guardrail server_spans.duration:p95,max=2s")
        self.assertEqual(len(world.guard()["experimentRules"]), 4)
        world.is_broken = True
        self.until("the trip", lambda: world.flag().get("trip"))


class ByHand(NodeTest):
    def setUp(self):
        super().setUp()
        self.node.run("flag create f")

    def having(self, variant="on", key="f"):
        return {at for at, own in enumerate(served_variants(self.node, USERS)[key]) if own == variant}

    def test_without_telemetry_it_offers_time_alone_and_one_audience_loses_no_user(self):
        node = self.node
        self.assertIn("--by-time", node.refused("rollout start f"))
        node.run("flag on f --share 10%")
        steps = [self.having()]
        rollout = node.read("""rollout start f --by-time --for 'country = "DE"'""")
        self.assertEqual([stage["basisPoints"] for stage in rollout["stages"]], [2_500, 5_000, 10_000])
        self.assertIn("has a rollout", node.refused("rollout start f --by-time"))
        self.assertIn("Rolling out (25%)", node.run("flag list"))
        for _ in range(2):
            steps.append(self.having())
            node.run("rollout advance f")
        steps.append(self.having())
        self.assertTrue(all(before < after for before, after in pairwise(steps)))
        self.assertEqual(steps[-1], steps[0] | set(range(0, len(USERS), 2)))
        self.assertIn("is completed", node.run("rollout advance f"))

    def test_control_is_what_the_audience_had_and_an_edit_ends_it(self):
        node = self.node
        node.run("flag create color --variant red --variant green --variant blue")
        node.run("""flag on color --variant green --for 'country = "DE"'""")
        red = self.having("red", "color")
        self.assertEqual(
            node.read("""rollout start color --by-time --variant blue --for 'country = "DE"'""")["control"], "green"
        )
        self.assertEqual(self.having("red", "color"), red)
        node.run("flag set color --update --description other")
        self.assertEqual(node.read("rollout status color")["state"], "RUNNING")
        self.assertIn("This ends the rollout", node.run("flag off color"))
        self.assertEqual(node.read("rollout status color")["state"], "CANCELLED")

    def test_cancelling_restores_the_flag_as_it_was(self):
        node, germany = self.node, """--for 'country = "DE"'"""
        cases = [
            (["on {} --share 40%"], germany),
            (["on {} --share 40%"], ""),
            ([f"on {{}} --share 20% {germany}"], ""),
            ([f"on {{}} {germany}", "off {}"], ""),
        ]
        for at, (edits, options) in enumerate(cases):
            for edit in ["create {}", *edits]:
                node.run("flag " + edit.format(f"k{at}"))
            fields = ("rules", "defaultVariant", "disabled", "disabledServesSafe")
            before = [get_flag(node, f"k{at}").get(field) for field in fields]
            started = node.attempt(f"rollout start k{at} --by-time --stages 60,80,100 {options}" + " --yes" * (at == 3))
            self.assertEqual("does not reach the users" in started.stderr, at == 2)
            node.run(f"rollout advance k{at}")
            node.run(f"rollout cancel k{at}")
            self.assertEqual([get_flag(node, f"k{at}").get(field) for field in fields], before, edits)

    def test_what_would_move_users_or_confuse_the_evidence_is_refused(self):
        node = self.node
        node.run("flag on f --at +1h")
        self.assertIn("schedule cancel", node.refused("rollout start f --by-time"))
        node.run("flag create g")
        node.run("flag on g --share 30%")
        self.assertIn("would take on from users", node.refused("rollout start g --by-time --by accountId"))
        self.assertIn(
            "also splits users", node.refused("rollout start g --guardrail server_spans.error --for 'seats > 5'")
        )

    def test_one_approval_covers_the_stages_and_the_review_shows_the_last(self):
        node = self.node
        add_people(node, anna="edit", ben="approve")
        node.run("change policy --require-approval")
        change = node.read("rollout start f --by-time --stages 5:1s,100:1s --reason launch", "anna")
        self.assertEqual((change["state"], change["review"]["audiences"][0]["after"]), ("PENDING", {"on": 1}))
        self.assertEqual(self.having(), set())
        node.run(f"change approve {change['name']}", "ben")
        deadline = time.monotonic() + 60
        while node.read("rollout status f")["state"] != "COMPLETED":
            self.assertLess(time.monotonic(), deadline)
            time.sleep(0.5)
        self.assertEqual(len(self.having()), len(USERS))

    def test_the_console_starts_and_steers_the_same_rollout(self):
        node = self.node
        token = [pair for pair in Forms(console_page(node, "flags/f")).having("rollout_stages") if pair[0] == "csrf"]
        self.assertIn("by time alone", console_page(node, "flags/f", token, "rollout-start"))
        console_page(
            node, "flags/f", [*token, ["rollout_stages", "20, 100"], ["rollout_by_time", "on"]], "rollout-start"
        )
        self.assertIn("It is paused", console_page(node, "flags/f", token, "rollout-pause"))
        rollout = node.read("rollout status f")
        self.assertEqual((rollout["state"], rollout["basisPoints"]), ("PAUSED", 2_000))
