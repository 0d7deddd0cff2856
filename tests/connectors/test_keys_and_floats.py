"""What stock OpenFeature providers send and expect."""

import unittest

from openfeature.contrib.provider.ofrep import OFREPProvider
from openfeature.evaluation_context import EvaluationContext

from connectors.servers import Sandbox, arm_totals, eventually, start_experiment, start_node

BOOLEAN = "--type boolean --variant on=true --variant off=false --default off"


class StockProviders(unittest.TestCase):
    def setUp(self):
        self.node = start_node(self.enterContext(Sandbox()), {})

    def variants(self, flag, key):
        """What each protocol serves."""
        context = {"targetingKey": key}
        answers = [
            self.node.fetch(f"/ofrep/v1/evaluate/flags/{flag}", {"context": context}),
            *(
                one
                for one in self.node.fetch("/ofrep/v1/evaluate/flags", {"context": context})["flags"]
                if one["key"] == flag
            ),
            self.node.fetch("/flagd.evaluation.v1.Service/ResolveAll", {"context": context})["flags"][flag],
            self.node.call(
                "EvaluationService/Evaluate",
                environment="production",
                flag=flag,
                context=context,
            ),
        ]
        return {answer["variant"] for answer in answers}

    def test_a_whole_float_stays_a_float(self):
        self.node.run("flag set price --type number --variant full=1.0 --variant less=0.85 --default full")
        self.node.run("flag set seats --type number --variant few=3 --variant many=30 --default few")
        provider, user = (
            OFREPProvider(f"http://{self.node.address}"),
            EvaluationContext("ann"),
        )
        self.assertEqual(repr(provider.resolve_float_details("price", 0.0, user).value), "1.0")
        self.assertEqual(repr(provider.resolve_integer_details("seats", 0, user).value), "3")
        values = {flag["key"]: repr(flag["value"]) for flag in self.node.fetch("/ofrep/v1/evaluate/flags", {})["flags"]}
        self.assertEqual(values, {"price": "1.0", "seats": "3"})

    def test_a_numeric_key_is_the_same_user_as_its_digits(self):
        start_experiment(self.node)
        for user in range(40):
            self.assertEqual(self.variants("checkout", user), self.variants("checkout", str(user)))
        self.node.fetch("/ofrep/v1/evaluate/flags/checkout", {"context": {"targetingKey": 2**60 + 1}})
        self.node.fetch("/ofrep/v1/evaluate/flags/checkout", {"context": {"targetingKey": str(2**60 + 1)}})
        eventually(lambda: sum(users for _, users, _ in arm_totals(self.node)), 41)
        self.node.run(f"""flag set blocked {BOOLEAN} --rule 'targetingKey in [7, "8"] -> on'""")
        self.node.run(f"flag set early {BOOLEAN} --rule 'targetingKey < 100 -> on'")
        served = [self.variants("blocked", key) for key in (7, "7", 8, "8", "07")]
        self.assertEqual(served, [{"on"}] * 4 + [{"off"}])
        self.assertEqual([self.variants("early", key) for key in (7, "7", "700")], [{"on"}, {"on"}, {"off"}])

    def test_evaluations_without_a_usable_key_are_counted(self):
        start_experiment(self.node)
        for context in (
            {},
            {"targetingKey": ""},
            {"targetingKey": 1.5},
            {"targetingKey": "ann"},
        ):
            self.node.fetch("/ofrep/v1/evaluate/flags/checkout", {"context": context})
        eventually(lambda: "3 evaluations had no usable targeting key" in self.node.run("flag get checkout"))
        self.assertIn(
            "3 evaluations had no usable targetingKey",
            self.node.run("experiment status checkout"),
        )
