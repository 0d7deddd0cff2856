"""The metrics behind a rollout's guardrails: who may edit them, and how their events count."""

import json
import random
import time

from changes.session import HERE, NodeTest, add_people


class Guardrails(NodeTest):
    def setUp(self):
        super().setUp()
        add_people(self.node, anna="edit", bot="agent", olga="operate")
        for line in ("telemetry configure --period 1s", "flag create f", "flag create g"):
            self.node.run(line)

    def test_an_edit_cannot_disarm_them(self):
        node = self.node
        for metric in ("running", "pending", "default", "free"):
            node.run(f"metric set {metric} --kind proportion --direction lower")
        node.run("rollout start f --no-default-guardrails --guardrail running")
        node.run("guardrail defaults --metric default --replace")
        node.run("change policy --require-approval")
        node.run("rollout start g --no-default-guardrails --guardrail pending --reason launch", "anna")
        edit = "--event heartbeat --kind proportion --direction lower"
        for who in ("anna", "bot"):
            for metric, owner in (
                ("running", "rollout of f"),
                ("pending", "pending change"),
                ("default", "every rollout"),
            ):
                self.assertIn(owner, node.refused(f"metric set {metric} {edit}", who))
        node.run(f"metric set free {edit}", "anna")
        node.run(f"metric set default {edit}")
        self.assertEqual(node.read("rollout cancel f --keep --reason done", "anna")["state"], "PENDING")
        keep = {"name": f"{HERE}/rollouts/f", "action": "KEEP"}
        self.assertEqual(node.try_call("RolloutService/ChangeRollout", keep, "anna")[0], 403)
        self.assertEqual(node.read("rollout cancel f --keep", "olga")["state"], "CANCELLED")

    def test_a_zero_is_a_success_under_another_event_name(self):
        node, rng = self.node, random.Random(1)
        node.run("metric set freeze --event app_hang --kind proportion --direction lower")
        node.run("rollout start f --stages 40:1h,100 --guardrail freeze")
        token = {"authorization": f"Bearer {node.tokens['root']}"}
        answers = {
            f"u{n}": node.post("/ofrep/v1/evaluate/flags/f", {"context": {"targetingKey": f"u{n}"}}, token)[1]
            for n in range(150)
        }
        deadline = time.monotonic() + 60
        while node.read("rollout status f")["state"] != "ROLLED_BACK":
            self.assertLess(time.monotonic(), deadline)
            events = [
                {"metric": "app_hang", "unit": user, "value": int(rng.random() < (0.5 if own["value"] else 0.03))}
                for user, own in answers.items()
            ]
            node.call("FactService/ReportOutcomes", {"environment": "production", "outcomes": events})
            time.sleep(1)
        finding = r"freeze (rate|per user) was [3-6]\d%, against \d(\.\d+)?%"
        self.assertRegex(json.dumps(node.read("decision list")), finding)
