"""Completed means healthy, on a real node, for generated harm. The guard crate measures the error rates."""

import json
import os
import random
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from world import WorldTest

SEEDS = [int(seed) for seed in os.environ.get("TESTED_SEEDS", "1").split()]
WHO = ["variant", "everyone", "route", "service", "job", "large accounts"]
HOW = ["errors", "refusals", "latency"]
WHEN = ["at once", "late", "in bursts", "above a share"]
MEANWHILE = ["nothing", "outage", "deploy", "another rollout"]
WATCH = 45


class Case:
    """One rollout's traffic, and the periods in which its harm was gross."""

    def __init__(self, rng, who, meanwhile=None, query=False):
        self.who, self.how, self.when, self.query = who, rng.choice(HOW), rng.choice(WHEN), query
        self.meanwhile = meanwhile or rng.choice(MEANWHILE)
        self.period, self.watched, self.gross_periods, self.value = None, 0, 0, 0.0

    def __repr__(self):
        return f"{self.who}, {self.how}, {self.when}, {self.meanwhile}, query {self.query}"

    def is_active(self, share):
        choices = {"late": self.watched > 18, "in bursts": (self.period or 0) % 8 < 5, "above a share": share > 0.6}
        return bool(self.who and share and choices.get(self.when, True))

    def __call__(self, world):
        share = world.shares["f"]
        self.period = None if self.period is None and not share else (self.period or 0) + 1
        self.watched += share == 1
        is_active, is_event = self.is_active(share), 4 <= (self.period or 0) < 10
        self.gross_periods += is_active and (share == 1 or self.who != "everyone")
        outage = 0.3 * (self.meanwhile == "outage" and is_event)
        world.version = "2" if self.meanwhile == "deploy" and (self.period or 0) >= 4 else "1"
        self.value = 0.002 + outage + 0.2 * is_active * share * self.query
        kinds = [("GET /page", "web")] * 20 + [("GET /rows", "api")] * 12 + [("POST /pay", "web")] * 8
        for at, (route, service) in enumerate(kinds + [("send invoices", "web")] * 8 * (self.who == "job")):
            is_large = self.who == "large accounts" and at % 2
            ((user, is_on),) = world.users(1, among=12 if is_large else 20_000)
            suffers = {"route": route == "POST /pay", "service": service == "api", "job": "/" not in route}
            strength = (
                share if self.who == "everyone" else is_on * (suffers | {"large accounts": is_large}).get(self.who, 1)
            )
            harm = dict.fromkeys(HOW, 0) | {self.how: strength * is_active * (not self.query)}
            # A job has no status, so it fails instead.
            failed = world.chance(0.002 + outage + 0.3 * (harm["errors"] + harm["refusals"] * suffers["job"]))
            status = 500 if failed else 403 if world.chance(0.3 * harm["refusals"]) else 200
            world.request(user, failed, 100 * (1 + 5 * harm["latency"]), route, status=status, service=service)


class Agreement(WorldTest):
    def prometheus(self, case):
        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                data = {"resultType": "scalar", "result": [time.time(), str(case.value)]}
                self.send_response(200)
                self.end_headers()
                self.wfile.write(json.dumps({"status": "success", "data": data}).encode())

            def log_message(self, *_):
                pass

        server = self.stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.stack.callback(server.shutdown)
        return f"http://127.0.0.1:{server.server_port}"

    def begin(self, name, case):
        world = self.world(name, case, past=12, flags="fg" if case.meanwhile == "another rollout" else "f")
        if case.query:
            world.run(f"guardrail prometheus {self.prometheus(case)}")
        self.start(world, f"--stages 50:12s,100:{WATCH}s" + " --guardrail 'errors:max=1%,query=errors'" * case.query)
        if "g" in world.shares:
            world.run("rollout start g --stages 30:1h,100")
        return world

    def has_ended(self, world):
        """A rollout that a person has been told of will not complete before this test ends."""
        rollout = world.rollout()
        is_told = world.traffic.who and world.traffic.gross_periods >= 15 and world.listed("Incident")
        is_suspect = rollout.get("course", {}).get("breaches", 0) >= 2
        return rollout["state"] != "RUNNING" or is_suspect or (is_told and rollout["status"]["wait"] != "TIME")

    def test_harmful_rollouts_do_not_complete_and_harmless_ones_do(self):
        for seed in SEEDS:
            rng = random.Random(seed)
            cases = [Case(rng, who) for who in WHO] + [Case(rng, "variant", query=True)]
            cases += [Case(rng, None, "outage", query=True), Case(rng, None)]
            worlds = [self.begin(f"s{seed}-{at}", case) for at, case in enumerate(cases)]

            def remaining():
                for world in [own for own in self.worlds if self.has_ended(own)]:
                    self.worlds.remove(world)
                return [world.traffic for world in self.worlds]

            deadline = time.monotonic() + 600
            while remaining() and time.monotonic() < deadline:
                time.sleep(1)
            self.assertEqual(self.problems, [])
            for world, case in zip(worlds, cases, strict=True):
                with self.subTest(f"TESTED_SEEDS={seed}: {case}"):
                    decisions = world.listed("Decision")
                    reasons = [own["reason"] for own in decisions]
                    self.assertEqual(world.rollout()["state"] == "COMPLETED", not case.who, reasons)
                    self.assertNotIn(world, self.worlds, (reasons, world.rollout().get("status")))
                    for decision in decisions:
                        self.assertTrue(world.call("DecisionService/ReplayDecision", name=decision["name"])["same"])
            self.worlds.clear()
