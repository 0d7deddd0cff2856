"""The metrics behind a rollout's guardrails: who may edit them, and how their events count."""

import json
import random
import time

from session import HERE, NodeTest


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
