"""What a rollout does and says when things go wrong: steps back, an undo, its deadline, and the incident."""

import json
import random
import time

from session import HERE, NodeTest

from world import WorldTest

SHORT = "--stages 50:6s,100:15s"


def each(count, make):
    return lambda world: [make(world, user, is_on) for user, is_on in world.users(count)]


def kinds(receiver):
    return [event["type"] for event in receiver.events]


class Course(WorldTest):
    def summary(self, world):
        return " ".join(own["summary"] for own in world.listed("Incident"))

    def test_an_outage_steps_back_once_and_shared_harm_makes_a_suspect(self):
        down = []

        def until_the_step_back(world, user, _):
            # If the test's thread ended the outage, a busy machine would decide how long it lasts.
            if world.shares["f"] < 1:
                down.clear()
            world.request(user, bool(down) and world.chance(0.3))

        outage = self.world("outage", each(60, until_the_step_back), 12)
        shared = self.world(
            "shared", each(60, lambda w, user, _: w.request(user, w.chance(0.3 * (w.shares["f"] == 1)))), 12
        )
        receivers = [self.receiver(world, "--event rollout,incident") for world in (outage, shared)]
        for world in (outage, shared):
            self.start(world, SHORT)
        self.until("100%", lambda: outage.shares["f"] == 1)
        down.append(True)
        self.until("the step back", lambda: outage.rollout()["basisPoints"] == 5_000)
        self.assertIn("stepped back", outage.run("rollout list"))
        waited = outage.command("rollout status f --wait --wait-at-most 150s")
        self.assertEqual(waited.returncode, 0, waited.stdout + waited.stderr + outage.run("decision list"))
        self.assertIn("errors of requests", outage.rollout()["note"])
        self.assertEqual([own["state"] for own in outage.listed("Incident")], ["RESOLVED"])
        once = ["rollout.stepped_back", "incident.opened", "rollout.retried", "incident.resolved"]
        self.assertEqual([kinds(receivers[0]).count(kind) for kind in once], [1] * 4, kinds(receivers[0]))
        self.assertEqual(
            ("no rollouts" in outage.run("rollout list"), "completed" in outage.run("rollout list --all")), (True, True)
        )

        waited = shared.command("rollout status f --wait --wait-at-most 150s")
        self.assertEqual((waited.returncode, "is a suspect" in waited.stdout), (7, True), waited.stdout)
        self.until("the incident", lambda: "The rollout of f is a suspect" in self.summary(shared))
        self.assertNotIn("trip", shared.flag())
        shared.traffic = each(60, lambda w, user, _: w.request(user))
        shared.run("rollout resume f")
        self.until("the end", lambda: shared.rollout()["state"] == "COMPLETED")

    def test_an_undo_keeps_other_rules_and_the_incident_says_why(self):
        def send(world, user, is_on):
            world.is_reached, world.otherwise = lambda own: own[-1] != "0", "on"
            is_broken = world.version == "2" and is_on and world.is_reached(user)
            failed = is_broken or world.chance(world.remaining if world.version == "2" and not world.shares["f"] else 0)
            world.request(user, failed, route="POST /pay", exception=("KeyError", f"no tax for order {user[5:]}"))

        world = self.world("shop", lambda world: setattr(world, "remaining", 0.2))
        world.traffic, receiver = each(60, send), self.receiver(world, "--event incident,rollout")
        world.run("flag on f --for 'tier = \"beta\"'")
        self.until("telemetry", lambda: "server_spans" in world.run("guardrail defaults"))
        self.assertIn("--on-harm undo", world.run("rollout start f --dry-run"))
        world.run("guardrail defaults --on-harm undo")
        self.start(world, "--stages 20:1h,100")
        time.sleep(5)
        world.version = "2"
        self.assertEqual(world.command("rollout status f --wait --wait-at-most 60s").returncode, 4)
        served = [world.run(f"flag explain f --unit u --attribute tier={tier}").split()[0] for tier in ("beta", "free")]
        self.assertEqual((served, "trip" in world.flag()), (["on", "off"], False))
        self.assertIn("rollout status f --environment shop", world.run("status"))

        self.until("a partial recovery", lambda: "better, but still beyond its limit" in self.summary(world))
        (incident,) = world.listed("Incident")
        for text in ('"KeyError: no tax for order <*>"', "web started to report version 2", "The rollout was undone"):
            self.assertIn(text, incident["summary"])
        self.assertTrue(incident["traceIds"] and set(incident["traceIds"]) <= world.failed_traces)
        self.assertIn("KeyError", receiver.of("incident.opened")[0]["summary"])
        self.assertIn("KeyError", world.run("ask 'why did payment errors rise?'"))
        world.remaining = 0
        self.until("the recovery", lambda: "has recovered" in self.summary(world))

        world.version = "3"
        for line in ("trip f --reason panic", "resume f --reason calm"):
            world.run(line)
        self.assertEqual(world.rollout()["state"], "ROLLED_BACK")
        world.run("resume f --reason fixed")
        self.assertEqual((world.rollout()["state"], world.rollout()["basisPoints"]), ("RUNNING", 2_000))
        time.sleep(3)
        world.version = "4"
        self.until("the restart", lambda: "web now reports version 4" in str(receiver.of("rollout.restarted")))
        for line in ("rollout pause f", "rollout resume f"):
            world.run(line)
        self.until("both events", lambda: kinds(receiver)[-2:] == ["rollout.paused", "rollout.resumed"])

    def test_an_undo_is_no_recovery_while_another_rule_serves_the_variant_and_it_fails(self):
        def traffic(world):
            world.is_reached, world.otherwise = lambda own: own != "beta", "on"
            for user, is_on in [*world.users(700), *[("beta", True)] * 3]:
                world.request(user, is_on and world.version == "2")

        world = self.world("kept", traffic)
        world.run("flag on f --for 'tier = \"beta\"'")
        self.start(world, "--stages 20:1h,100 --on-harm undo")
        self.until("20%", lambda: world.shares["f"] > 0)
        world.version = "2"
        self.assertEqual(world.command("rollout status f --wait --wait-at-most 60s").returncode, 4)
        seen = []
        self.until("the judgement", lambda: seen.append(self.summary(world)) or "has not recovered" in seen[-1])
        self.assertNotIn("has recovered", str(seen))

    def test_a_deadline_a_slow_tail_and_a_drift_are_announced(self):
        thin = self.world("thin", each(2, lambda w, user, _: w.request(user)))
        tail = self.world(
            "tail", each(80, lambda w, user, on: w.request(user, ms=700 if on and w.chance(0.03) else 100))
        )
        jobs = self.world("jobs", each(10, lambda w, user, _: w.request(user, tagged=False)))
        drift = self.world(
            "drift", each(100, lambda w, user, on: w.request(user, ms=200 * (1 + on * getattr(w, "slower", 0))))
        )
        calm, receiver = drift.traffic, self.receiver(thin, "--event incident")
        self.start(thin, "--stages 25:2s,100 --deadline 8s")
        for world in (tail, drift):
            self.start(world, "--stages 50:1h,100")
        self.start(jobs, SHORT)
        pages, invoices = jobs.traffic, each(50, lambda w, user, _: w.request(user, route="send invoices"))
        jobs.traffic = lambda w: (pages(w), invoices(w))
        drift.traffic = lambda w: (setattr(w, "slower", getattr(w, "slower", -0.02) + 0.008), calm(w))
        self.assertIn("will cross its limit", self.until("a forecast", lambda: drift.listed("Decision"))[0]["reason"])
        self.assertTrue(any(own.get("forecast") for own in drift.guard()["trends"]))
        self.assertEqual(thin.command("rollout status f --wait --wait-at-most 60s").returncode, 7)
        self.until("the page", lambda: "beyond its deadline" in str(receiver.of("incident.opened")))
        self.until("the tail", lambda: "the p99 of requests" in self.summary(tail))
        self.until("the jobs' end", lambda: jobs.rollout()["state"] == "COMPLETED")
        self.assertEqual(len(receiver.of("incident.opened")), 1)

    def test_a_step_back_to_nobody_is_no_lack_of_data(self):
        world = self.world("first", each(60, lambda w, user, _: w.request(user, w.chance(0.6 * w.shares["f"]))), 12)
        self.start(world, "--stages 50:1h,100")
        self.until("the step back", lambda: world.rollout().get("course", {}).get("breaches"))
        self.until("the retry", lambda: "breach" not in world.rollout()["course"])
        self.assertNotIn("the metric has", str([own["reason"] for own in world.listed("Decision")]))

    def test_a_job_that_first_runs_during_the_watch_and_fails_needs_a_person(self):
        world = self.world("nightly", each(60, lambda w, user, _: w.request(user)), 12)
        self.start(world, "--stages 50:6s,100:20s")
        self.until("100%", lambda: world.shares["f"] == 1)
        time.sleep(3)
        pages, runs = world.traffic, iter([each(9, lambda w, user, on: w.request(user, on, route="close books"))])
        world.traffic = lambda w: (pages(w), next(runs, lambda _: None)(w))
        waited = world.command("rollout status f --wait --wait-at-most 60s")
        self.assertEqual((waited.returncode, [own["status"] for own in world.reductions()]), (7, ["PROPOSED"]))
        self.until("the incident", lambda: "100% of close books failed" in self.summary(world))

    def test_slow_large_accounts_a_rare_route_and_a_small_excess_are_not_left_watching(self):
        def accounts(world):
            for user, is_on in world.users(50, among=14):
                world.request(user, ms=600 if is_on else 100)
            each(50, lambda w, user, _: w.request(user))(world)

        def rare(world):
            each(1, lambda w, user, on: w.request(user, on, route="POST /export"))(world)
            each(60, lambda w, user, _: w.request(user, w.chance(0.01)))(world)

        excess = each(150, lambda w, user, on: w.request(user, w.chance(0.03 if on else 0.002)))
        cases = [(accounts, "--suggested"), (rare, "--suggested"), (excess, "--metric server_spans.error:max=1%")]
        worlds = [self.world(f"case{at}", traffic) for at, (traffic, _) in enumerate(cases)]
        for world, (_, option) in zip(worlds, cases, strict=True):
            self.until("a guardrail", lambda w=world, o=option: w.command(f"guardrail set f {o}").returncode == 0)
            world.serve("always -> split on=50%,off=50%")
        for world in worlds:
            self.until(f"less traffic in {world.name}", world.reductions)


class Guardrails(NodeTest):
    def setUp(self):
        super().setUp()
        self.node.add_people(anna="edit", bot="agent", olga="operate")
        for line in ("telemetry configure --period 1s", "flag create f", "flag create g"):
            self.node.ok(line)

    def test_an_edit_cannot_disarm_them(self):
        node = self.node
        for metric in ("running", "pending", "default", "free"):
            node.ok(f"metric set {metric} --kind proportion --direction lower")
        node.ok("rollout start f --no-default-guardrails --guardrail running")
        node.ok("guardrail defaults --metric default --replace")
        node.ok("change policy --require-approval")
        node.ok("rollout start g --no-default-guardrails --guardrail pending --reason launch", "anna")
        edit = "--event heartbeat --kind proportion --direction lower"
        for who in ("anna", "bot"):
            for metric, owner in (
                ("running", "rollout of f"),
                ("pending", "pending change"),
                ("default", "every rollout"),
            ):
                self.assertIn(owner, node.refused(f"metric set {metric} {edit}", who))
        node.ok(f"metric set free {edit}", "anna")
        node.ok(f"metric set default {edit}")
        self.assertEqual(node.json("rollout cancel f --keep --reason done", "anna")["state"], "PENDING")
        keep = {"name": f"{HERE}/rollouts/f", "action": "KEEP"}
        self.assertEqual(node.attempt("RolloutService/ChangeRollout", keep, "anna")[0], 403)
        self.assertEqual(node.json("rollout cancel f --keep", "olga")["state"], "CANCELLED")

    def test_a_zero_is_a_success_under_another_event_name(self):
        node, rng = self.node, random.Random(1)
        node.ok("metric set freeze --event app_hang --kind proportion --direction lower")
        node.ok("rollout start f --stages 40:1h,100 --guardrail freeze")
        token = {"authorization": f"Bearer {node.tokens['root']}"}
        answers = {
            f"u{n}": node.post("/ofrep/v1/evaluate/flags/f", {"context": {"targetingKey": f"u{n}"}}, token)[1]
            for n in range(150)
        }
        deadline = time.monotonic() + 60
        while node.json("rollout status f")["state"] != "ROLLED_BACK":
            self.assertLess(time.monotonic(), deadline)
            events = [
                {"metric": "app_hang", "unit": user, "value": int(rng.random() < (0.5 if own["value"] else 0.03))}
                for user, own in answers.items()
            ]
            node.call("FactService/ReportOutcomes", {"environment": "production", "outcomes": events})
            time.sleep(1)
        self.assertRegex(json.dumps(node.json("decision list")), r"freeze rate was [3-6]\d%, against \d(\.\d+)?%")
