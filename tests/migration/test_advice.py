"""Impact says what it knows, and a removal considers every environment."""

import time

from changes.session import soon
from migration.moving import MovingTest


class Advice(MovingTest):
    def read(self, flag, **context):
        self.node.call(
            "EvaluationService/Evaluate", {"environment": self.environment, "flag": flag, "context": context}
        )

    def test_impact_replays_what_the_flags_own_callers_sent(self):
        for key in ("site", "phone"):
            self.client.run(f"flag create {key} --here")
        for number in range(200):
            self.read("site", targetingKey=f"u{number}", platform="desktop")
            self.read("phone", targetingKey=f"u{number}", platform="android", plan="pro")

        def share(flag, rule):
            stages = self.client.read(f"impact assess {flag} --rule '{rule} -> on'").get("stages", [{}])
            return stages[-1].get("affectedShare", {}).get("estimate", 0)

        shares = [
            share("site", 'platform = "desktop"'),
            share("phone", 'platform = "desktop"'),
            share("site", 'plan = "pro"'),
        ]
        self.assertEqual([round(own, 1) for own in shares], [1, 0, 0])
        self.assertNotIn("chance", self.client.run("impact assess site --default on"))
        single = self.client.read("""impact assess site --rule 'targetingKey = "u7" -> on'""")
        self.assertEqual((single["riskLevel"], single["recommendedStages"]), ("low", [{"share": 1}]))

    def test_keyless_requests_and_later_times_are_never_no_risk(self):
        self.client.run("flag create banner --here")
        for number in range(320):
            self.read("banner", targetingKey=f"u{number}", plan="pro")
            self.read("banner", plan="guest")
        later = '{"if": [{">": [{"var": "$flagd.timestamp"}, 4000000000]}, "on"]}'
        for draft, reason in (
            ("""--rule 'plan = "guest" -> on'""", "without a targeting key"),
            (f"--targeting '{later}'", "time"),
        ):
            assessed = self.client.read(f"impact assess banner {draft}")
            self.assertEqual(assessed["riskLevel"], "unknown", assessed)
            self.assertIn(reason, assessed["unknownReason"])
        self.assertEqual(self.client.read("""impact assess banner --rule 'plan = "none" -> on'""")["riskLevel"], "none")

    def test_a_removal_is_refused_for_another_environment_a_schedule_or_a_kill_switch(self):
        for key in ("split", "timed", "switch", "harmful", "done"):
            self.client.run(f"flag create {key} --here")
            self.client.run(f"flag on {key}")
            (self.folder / f"{key}.py").write_text(
                f'if client.get_boolean_value("{key}", False):\n    new()\nelse:\n    old()\n'
            )
        self.node.run("--environment asia flag create split --here")
        self.client.run(f"flag off timed --at {soon(3_600)}")
        self.client.run("flag set switch --update --purpose operational")
        self.client.run("trip harmful --reason test")
        reasons = {"split": "another value in asia", "timed": "scheduled", "switch": "operational"}
        for key, reason in {**reasons, "harmful": "kill switch"}.items():
            ended = self.client.attempt(f"stale remove {self.folder} --flag {key}")
            self.assertEqual((ended.returncode, reason in ended.stderr, ended.stdout), (4, True, ""))
            self.assertIn(
                "-    old()", self.client.run(f"stale remove {self.folder} --flag {key} --value true --force")
            )
        self.assertIn("-    old()", self.client.run(f"stale remove {self.folder} --flag done"))

    def test_archiving_a_used_flag_is_refused(self):
        self.client.run("flag create busy --here")
        for number in range(3):
            self.read("busy", targetingKey=f"u{number}")
        ended = self.client.attempt("flag archive busy")
        self.assertEqual((ended.returncode, "evaluated 3 times" in ended.stderr), (4, True))

    def test_the_inbox_offers_the_removal_after_a_rollout(self):
        self.client.run("flag create shipped --here")
        self.client.run("rollout start shipped --by-time --stages 50,100")
        while self.client.read("rollout status shipped")["state"] != "COMPLETED":
            self.assertNotIn("can be removed", self.client.run("status"))
            self.client.run("rollout advance shipped")
            time.sleep(0.1)
        self.assertIn("shipped can be removed", self.client.run("status"))
        self.client.run("flag set shipped --update --purpose operational")
        self.assertNotIn("can be removed", self.client.run("status"))
