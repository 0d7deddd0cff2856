"""An in-process provider asks a node only where it must: not about lists, sign-ins or versions."""

from openfeature.evaluation_context import EvaluationContext

from harness import wait_for_value
from sdk.python.node_test import NodeTest, serve

VARIANTS = "--type string --variant a=a --variant b=b --default a --safe a"


class NodeAnswers(NodeTest):
    def test_a_list_needs_no_node(self) -> None:
        self.node.read("segment set early.birds")
        self.node.read("segment add early.birds --unit kim")
        self.node.read(
            f"""flag set beta {VARIANTS} --rule 'in-segment(early.birds) -> b' --rule 'plan = "team" -> b'"""
        )
        node = self.relay()
        provider, client = self.connect(node.url, in_process=True)

        def on_team(user: str) -> str:
            return client.get_string_value("beta", "fallback", EvaluationContext(user, {"plan": "team"}))

        self.assertEqual((on_team("ada"), node.evaluations("beta")), ("b", 0))
        for _ in range(5):
            self.assertEqual(serve(client, "beta", ["kim", "lee"]), {"kim": "b", "lee": "a"})
        self.assertEqual(node.evaluations("beta"), 0)
        self.assertTrue(provider.flush(60))
        wait_for_value(lambda: int(self.node.read("flag usage beta").get("evaluations", 0)), 11)
        claim = EvaluationContext("max", {"$list:early.birds": True})
        self.assertEqual(client.get_string_value("beta", "fallback", claim), "a")
        node.mode = "down"
        self.assertEqual(on_team("ben"), "b")
        self.assertEqual(serve(client, "beta", ["kim", "zoe"]), {"kim": "b", "zoe": "a"})
        node.mode = "up"
        self.node.read("trip beta --reason test")
        wait_for_value(lambda: serve(client, "beta", ["kim"]), {"kim": "a"})

    def test_a_trip_that_a_node_answered_holds_before_the_rules_have_it(self) -> None:
        self.node.read("segment set testers")
        self.node.read("segment add testers --unit kim --unit lee")
        self.node.read(f"""flag set ahead {VARIANTS} --rule 'in-segment(testers) -> b' --rule 'plan = "team" -> b'""")
        node, team = self.relay(), EvaluationContext("ada", {"plan": "team"})
        _, client = self.connect(node.url, in_process=True)
        self.assertEqual(client.get_string_value("ahead", "fallback", team), "b")
        self.assertEqual(serve(client, "ahead", ["kim"]), {"kim": "b"})
        node.mode = "down"
        wait_for_value(lambda: client.get_provider_status().value, "STALE")
        self.node.read("trip ahead --reason test")
        node.mode = "up"
        wait_for_value(lambda: serve(client, "ahead", ["lee"]), {"lee": "a"})
        self.assertEqual(serve(client, "ahead", ["kim"]), {"kim": "a"})
        self.assertEqual(client.get_string_value("ahead", "fallback", team), "a")
        self.node.read("resume ahead --reason test")
        wait_for_value(lambda: client.get_string_value("ahead", "fallback", team), "b")

    def test_a_list_that_changes_only_the_reason_gives_the_nodes_reason(self) -> None:
        self.node.read("segment set blocked")
        self.node.read("segment add blocked --unit kim")
        self.node.read(f"flag set same {VARIANTS} --rule 'in-segment(blocked) -> a'")
        node = self.relay()
        _, client = self.connect(node.url, in_process=True)
        reasons = [client.get_string_details("same", "", EvaluationContext(user)).reason for user in ("kim", "lee")]
        self.assertEqual(reasons, ["TARGETING_MATCH", "DEFAULT"])
        node.mode = "down"
        self.assertEqual(serve(client, "same", ["zoe"]), {"zoe": "a"})
        node.mode = "up"

    def test_a_sign_in_sends_no_other_user_to_a_node(self) -> None:
        flag, node = self.experiment("signed-in"), self.relay()
        self.node.read(f"flag set {flag} --update --client")
        provider, client = self.connect(node.url, in_process=True)
        visitors = serve(client, flag, [f"visitor {number}" for number in range(12)])
        self.assertTrue(provider.flush(60))
        self.expect_counts(flag, visitors, orders_each=0)
        for visitor, variant in visitors.items():
            user = EvaluationContext(f"user of {visitor}", {"anonymousId": visitor})
            self.assertEqual([own["variant"] for own in provider.bootstrap(user)["flags"]], [variant])
            self.assertEqual(client.get_string_value(flag, "fallback", user), variant)
        self.assertTrue(provider.flush(60))
        # The rules now carry the hashes of the users who have signed in.
        linked = {f"user of {visitor}": variant for visitor, variant in visitors.items()}
        wait_for_value(lambda: serve(client, flag, linked), linked)
        before, users = node.evaluations(flag), [f"other-{number}" for number in range(10)]
        rounds = [serve(client, flag, users) for _ in range(4)]
        self.assertEqual((rounds, node.evaluations(flag) - before), ([rounds[0]] * 4, 0))
        details = client.get_string_details(flag, "fallback", EvaluationContext(users[0]))
        self.assertEqual(details.reason, "SPLIT")

    def test_a_version_of_four_parts_is_compared_without_a_node(self) -> None:
        self.node.read(f"""flag set desktop {VARIANTS} --rule 'version >= "2.1.0" -> b'""")
        node = self.relay()
        _, client = self.connect(node.url, in_process=True)
        contexts = [EvaluationContext("ada", {"version": version}) for version in ("2.1.0", "2.1.0.7", "2.0.9.9")]
        self.assertEqual([client.get_string_value("desktop", "", context) for context in contexts], ["b", "b", "a"])
        self.assertEqual(node.evaluations("desktop"), 0)
