"""Watching means it would act, and readings equal what was sent, for generated guardrails, telemetry and releases."""

import os
import random
import time
from contextlib import suppress

from harness import CommandError, wait_for
from rollouts.world import WorldTest, ramp

SEEDS = [int(seed) for seed in os.environ.get("TESTED_SEEDS", "1").split()]
GUARDRAILS = [
    "server_spans.error",
    "server_spans.error:max=1%",
    "server_spans.error:limit=20%,max=5%",
    "server_spans.error:by-route,min-change=0.5%",
    "server_spans.*",
]
RELEASES = ["always -> split on=30%,off=70%", "always -> split on=5%,off=95%", "always -> on", "ramp"]
SHAPES = ["plain", "untagged", "no ids", "second service", "large accounts", "sampled", "thin", "some ids"]


def traffic(shape, failing=0.002):
    def send(world):
        users = world.users(1 if shape == "thin" else 30)
        if shape == "large accounts":
            users += world.users(30, among=10)
        for user, is_on in users:
            failed = is_on and world.is_broken or world.chance(failing)
            if shape == "second service":
                world.request(user, calls=[(10, failed), (10, False)])
            else:
                named = shape != "no ids" and (shape != "some ids" or world.chance(0.9))
                weight = 16 if shape == "sampled" and not failed else 1
                world.request(user, failed, tagged=shape != "untagged", named=named, weight=weight)

    return send


class Agreement(WorldTest):
    nodes = 2

    def start(self, rng, name, shape):
        def first(world):
            world.is_broken, world.traffic = False, traffic(shape)

        world = self.world(name, first)
        release = rng.choice(RELEASES)
        world.case = (shape, rng.choice(GUARDRAILS), release)
        world.run(f"guardrail set f --metric '{world.case[1]}'")
        world.serve(ramp(20, 600) if release == "ramp" else release)
        return world

    def check_readings(self, world):
        """Only after the traffic has stopped do all three count the same requests."""
        report = world.client.call(
            "TelemetryService/GetTelemetry", parent=world.parent, flag="f", metric="server_spans.error"
        )
        shown = {own["variant"]: (own["count"], own.get("sum", 0)) for own in report.get("series", [])}
        self.assertEqual(shown, {name: (count, world.failures[name]) for name, count in world.requests.items()})
        (reading,) = world.guard()["readings"]
        for variant, value in (("on", reading["value"]), ("off", reading["expected"])):
            self.assertAlmostEqual(value, shown[variant][1] / shown[variant][0], msg=world.name)

    def test_watching_means_it_would_act(self):
        for seed in SEEDS:
            rng = random.Random(seed)
            worlds = [self.start(rng, f"s{seed}-{at}", shape) for at, shape in enumerate(SHAPES)]
            # Some fail soon after the release, and the others once it no longer counts as recent.
            watching = []
            for group, seconds in ((worlds[seed % 2 :: 2], 7), (worlds[1 - seed % 2 :: 2], 18)):
                time.sleep(seconds)
                for world in group:
                    self.assertEqual(world.reductions(), [], world.case)
                    watching += [world] if world.guard()["state"] == "watching" else []
                    world.is_broken = True
            self.assertGreaterEqual(len(watching), 4)
            for world in watching:
                self.until(f"an action in {world.case}", world.reductions, 60)
            self.worlds.clear()

    def test_readings_equal_what_was_sent(self):
        worlds = {}
        for at, shape in enumerate(own for own in SHAPES if own not in ("untagged", "thin")):
            world = worlds[shape] = self.world(f"r{at}", lambda _: None)
            world.is_broken = False
            world.run("guardrail set f --metric server_spans.error:min-change=0.9")
            world.serve("always -> split on=40%,off=60%")
        time.sleep(3)
        for shape, world in worlds.items():
            world.traffic = traffic(shape, 0.1)
        time.sleep(8)
        self.worlds.clear()

        def agrees(world):
            with suppress(AssertionError, CommandError, KeyError, ValueError):
                self.check_readings(world)
                return True

        for world in worlds.values():
            # The last periods take a moment to arrive. If they never do, the check below says what differs.
            with suppress(TimeoutError):
                wait_for("the last periods", lambda world=world: agrees(world))
            self.check_readings(world)
