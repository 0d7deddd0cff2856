"""Reads that are queued during a stop or a trip: each counts, or the result says that it is missing."""

import itertools
import time
import uuid

from history.calls import NodeTest, event, live_totals, query_experiment, stamp, totals

USERS = 40


class AfterStop(NodeTest):
    def test_generated(self):
        ends = ("experiment stop {}", "experiment stop {} --ship b")
        choices = [*itertools.product(ends, ("nothing", "a rule", "a holdout", "an edit", "a new experiment"))]
        choices += itertools.product(["trip {} --reason test"], ("nothing", "a rule", "an edit", "a stop", "a resume"))
        for number, (end, meanwhile) in enumerate(choices):
            with self.subTest(end=end, meanwhile=meanwhile):
                self.check(f"test-{number}", end, meanwhile)

    def check(self, key, end, meanwhile):
        node = self.node
        definition = f"flag set {key} --type string --variant a=a --variant b=b --default a --safe a"
        experiment = f"--flag {key} --arm a --arm b --policy fixed --established b --primary-metric orders"
        node.run(definition + " --rule 'plan = \"staff\" -> b'" * (meanwhile == "a rule"))
        if meanwhile == "a holdout":
            node.run(f"holdout set {key} --share 1%")
        node.run(f"experiment create {key} {experiment}" + f" --holdout {key}" * (meanwhile == "a holdout"))
        node.run(f"experiment start {key}")
        # The cluster's clock moves in steps.
        time.sleep(0.7)
        read_at, users = time.time(), [f"{key}-{n}" for n in range(USERS)]
        time.sleep(1.9 if meanwhile == "a resume" else 0.9)
        node.run(end.format(key))
        if meanwhile in ("a stop", "a resume"):
            node.run(f"experiment stop {key}" if meanwhile == "a stop" else f"resume {key} --reason test")
        if meanwhile in ("an edit", "a new experiment"):
            time.sleep(0.7)
            node.run(definition + " --rule 'plan = \"pro\" -> b'")
        if meanwhile == "a new experiment":
            node.run(f"experiment create {key}-next {experiment}")
            node.run(f"experiment start {key}-next")
        reads = [(user, "ab"[n % 2], "free") for n, user in enumerate(users)]
        reads += [("employee", "b", "staff")] * (meanwhile == "a rule")
        evaluations = [
            {
                "flag": key,
                "variant": variant,
                "context": {"targetingKey": user, "plan": plan},
                "eventTime": stamp(read_at),
            }
            for user, variant, plan in reads
        ]
        outcomes = [event("Order Completed", user, read_at + 0.1) for user in users[:10]]
        node.call(
            "TrackingService/ReportActivity",
            {"batchId": uuid.uuid4().hex, "evaluations": evaluations, "outcomes": outcomes},
        )
        result = node.read(f"experiment analyze {key}")["result"]
        missing = [own["text"] for own in result.get("warnings", []) if own["id"] == "after_stop"]
        if meanwhile == "a resume":
            late = node.read(f"experiment status {key}")["verdicts"]["LATE"]
            self.assertEqual((live_totals(node, key), int(late)), ([(0, 0)] * 2, USERS))
        elif meanwhile == "a rule" and end.startswith("trip"):
            self.assertIn(f"{USERS + 1} reads", missing[0])
        elif meanwhile in ("nothing", "a rule", "a stop"):
            self.assertEqual(
                (totals(query_experiment(node, key=key)), int(result["enrolledUsers"]), missing),
                ([(20, 5)] * 2, USERS, []),
            )
        else:
            self.assertIn(f"{USERS} reads", missing[0])
        if meanwhile == "a new experiment":
            self.assertEqual(live_totals(node, f"{key}-next"), [(0, 0)] * 2)
