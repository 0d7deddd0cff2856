"""Requests are judged whole: across services and nodes, by route, with large accounts and with sampling weights."""

import time

from rollouts.world import WorldTest, ramp

SPLIT = "always -> split on=40%,off=60%"


def each(count, make, among=20_000):
    return lambda world: [make(world, user, is_on) for user, is_on in world.users(count, among)]


def large_accounts(failing):
    def send(world):
        each(40, lambda w, user, _: w.request(user, w.chance(0.002)))(world)
        for user in [f"large-{world.rng.randrange(10)}" for _ in range(40)]:
            world.request(user, user in failing(world))

    return send


def treated(world):
    return [user for user in (f"large-{number}" for number in range(10)) if world.variant(user) == "on"]


def one_route(world, user, is_on):
    if world.chance(0.05):
        world.request(user, is_on, route="POST /pay")
    else:
        world.request(user, world.chance(0.05))


class Requests(WorldTest):
    nodes = 2

    def released(self, name, traffic, rule=SPLIT, guardrail="--suggested", **more):
        world = self.world(name, traffic, **more)
        for flag in world.shares:
            self.until(
                "a guardrail",
                lambda flag=flag: world.client.attempt(f"guardrail set {flag} {guardrail}").returncode == 0,
            )
            world.serve(rule, flag)
        return world

    def reason(self, world):
        return self.until(f"an action in {world.name}", world.reductions)[-1]["reason"]

    def test_calls_to_another_service_neither_hide_nor_fake_harm(self):
        cases = {
            "fewer": lambda w, user, on: w.request(user, ms=150 if on else 170, calls=[(8, False)] * (not on)),
            "more": lambda w, user, on: w.request(user, ms=150, calls=[(8, False)] * 3 * on),
            "slower": lambda w, user, on: w.request(user, ms=290 if on else 150, calls=[(8, False)] * on),
            "failing": lambda w, user, on: w.request(user, calls=[(8, on and w.chance(0.5))]),
        }
        worlds = {name: self.released(name, each(30, make)) for name, make in cases.items()}
        self.assertIn("ms on average", self.reason(worlds["slower"]))
        self.reason(worlds["failing"])
        incidents = self.until("an incident", lambda: worlds["failing"].listed("Incident"))
        self.until(
            f"the route, after {incidents}",
            lambda: "of POST /rows failed, against 0% for control" in str(worlds["failing"].listed("Incident")),
        )
        time.sleep(8)
        for name in ("fewer", "more"):
            self.assertEqual((worlds[name].listed("Decision"), worlds[name].guard()["state"]), ([], "watching"))

    def test_large_accounts_count_and_a_single_one_is_named(self):
        several = self.released("several", large_accounts(treated), "always -> split on=60%,off=40%")
        single = self.released("single", large_accounts(lambda world: treated(world)[:1]), ramp(50, 900))
        self.assertIn("very large users", self.reason(several))
        self.until("the hold", lambda: single.guard()["state"] == "dominant_user" and single.is_ramp_held())
        self.until("the name", lambda: f"the user is '{treated(single)[0]}'" in single.run("guardrail get f"))
        self.assertEqual(single.reductions(), [])

    def test_the_defaults_catch_one_route_the_tail_and_lost_requests(self):
        route = self.released("route", each(60, one_route))
        tail = self.released(
            "tail", each(60, lambda w, user, on: w.request(user, ms=(1_200 if w.chance(0.06) else 135) if on else 200))
        )
        lost = self.released(
            "lost", each(80, lambda w, user, on: on and w.chance(0.5) or w.request(user)), ramp(30, 900)
        )
        self.assertIn("100% of POST /pay failed", self.reason(route))
        self.assertIn("the p99 of requests", self.reason(tail))
        self.until("the hold", lambda: lost.guard()["state"] == "sample_mismatch" and lost.is_ramp_held())

    def test_absolute_limits_act_on_untagged_requests_and_respect_sampling(self):
        limit = "--metric server_spans.error:max=2%"

        def keep_errors(world, user, _):
            if world.chance(0.004):
                world.request(user, True)
            elif world.chance(1 / 16):
                world.request(user, weight=16)

        untagged = self.released(
            "untagged", each(30, lambda w, user, on: w.request(user, on, tagged=False)), SPLIT, limit
        )
        sampled = self.released("sampled", each(600, keep_errors), "always -> on", limit)
        self.assertIn("against a limit of 2% (all traffic)", self.reason(untagged))
        time.sleep(20)
        self.assertEqual(sampled.reductions(), [])
        self.assertLess(sampled.guard()["readings"][0]["value"], 0.01)

    def test_a_late_outage_is_one_incident_and_trips_nothing(self):
        failing = [0.002]
        traffic = each(30, lambda w, user, _: w.request(user, w.chance(failing[0])))
        world = self.released("shop", traffic, "always -> on", "--metric server_spans.error:max=2%", flags="fgh")
        time.sleep(24)
        failing[0] = 0.4
        self.until("three proposals", lambda: [len(own["actions"]) for own in world.listed("Incident")] == [3])
        (incident,) = world.listed("Incident")
        self.assertIn("No flag is singled out", incident["summary"])
        self.assertEqual({own["status"] for own in world.reductions()}, {"PROPOSED"})

    def test_an_alert_names_the_route_and_recovery_is_checked_there(self):
        def send(world, user, is_on):
            world.request(user, is_on and world.chance(0.5), route="GET /cart")
            world.request(f"other-{world.rng.random()}", world.chance(0.3), route="GET /old", tagged=False)

        world = self.world("shop", each(30, send, among=200))
        receiver = self.receiver(world, "--event incident --console-url https://flags.example.com/")
        self.until("telemetry", lambda: world.client.attempt("rollout start f --stages 40,100").returncode == 0)
        last = self.until(
            "recovery", lambda: [own for own in receiver.of("incident.updated") if "has recovered" in own["summary"]]
        )[0]
        self.assertRegex(last["summary"], r"\d+% of GET /cart failed, against 0% for control.*was undone")
        self.assertEqual(last["url"], "https://flags.example.com/console/incidents/1?env=shop")
        self.assertTrue(0 < int(world.listed("Incident")[0]["usersProtected"]) <= 200)
