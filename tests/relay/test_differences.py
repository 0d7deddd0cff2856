"""Providers and relays get only what has changed, and end up with what a whole document holds."""

import random
import unittest

from harness import Client, wait_for, wait_for_value
from relay.deployment import empty_cluster, evaluate_flag, report_events, start_cluster
from relay.gateway import Gateway
from relay.sync_stream import Json, apply_difference, poll

BOOLEAN = "--type boolean --variant on=true --variant off=false --default off --safe off"
# Each succeeds in this order. In another order some are refused.
CHANGES = [
    """segment set staff --clause 'team = "web"'""",
    "segment set insiders --clause 'in-segment(staff)'",
    f"flag set base {BOOLEAN} --rule 'in-segment(insiders) -> on'",
    f"flag set middle {BOOLEAN} --prerequisite base=on --rule 'always -> on'",
    f"flag set top {BOOLEAN} --prerequisite middle=on --client --rule 'in-segment(staff) -> on'",
    "segment add staff --unit ada",
    """segment set staff --clause 'team = "app"'""",
    "flag set base --update --stale-after 10m",
    "environment set production --put-metadata team=shop",
    "trip base --reason test",
    "resume base --reason test",
    "flag set base --update --rule 'always -> split on=30%,off=70%'",
    "segment delete insiders",
    "flag set top --update --no-prerequisites --client=false",
    "flag archive middle",
    "segment remove staff --unit ada",
    "flag archive top",
    f"flag set trial {BOOLEAN}",
    "holdout set everyone --share 5% --everywhere true",
    "experiment run trial --metric purchase",
    "experiment stop trial-test --ship on",
]


class Follower:
    """A provider that polls one server."""

    def __init__(self, server: Client, token: str) -> None:
        self.server = server
        self.token = token
        self.status, document = poll(server, token)
        assert document
        self.document = document

    def update(self) -> Json | None:
        """Returns the difference that it has applied, if any."""
        held = self.status["rules"]
        self.status, rules = poll(self.server, self.token, held)
        if rules is None:
            return None
        difference: Json = rules["difference"]
        assert (difference["base"], difference["digest"]) == (held, self.status["rules"])
        apply_difference(self.document, difference)
        return difference


class Differences(unittest.TestCase):
    def setUp(self) -> None:
        self.maxDiff = None
        self.cluster = self.enterContext(empty_cluster())
        start_cluster(self.cluster)
        self.node = self.cluster.nodes[1]
        self.token = self.cluster.create_token("service", "--role evaluate --role track --in production")
        self.gateway = Gateway(self.cluster)

    def assert_agreement(self, of_node: Follower, of_relay: Follower) -> None:
        """A relay exports all flags at every change, so it shows what the node's updates flag by flag have missed."""
        of_node.update()

        def has_caught_up() -> bool:
            of_relay.update()
            return bool(of_relay.status["position"] >= of_node.status["position"])

        wait_for("the relay", has_caught_up, pause=0.05)
        self.assertEqual(of_node.document, of_relay.document)
        self.assertEqual(of_node.status["rules"], of_relay.status["rules"])
        self.assertEqual(of_node.document, poll(self.node, self.token).rules)

    def test_differences_add_up_to_the_whole_document(self) -> None:
        of_node = Follower(self.node, self.token)
        of_relay = Follower(self.gateway.start_relay(), self.token)
        laggard = Follower(self.node, self.token)
        for line in CHANGES:
            self.cluster.run(line)
            with self.subTest(line):
                self.assert_agreement(of_node, of_relay)

        shuffled = random.Random(1).sample(CHANGES, len(CHANGES))
        for first in range(0, len(shuffled), 3):
            lines = shuffled[first : first + 3]
            # The relay then connects again, and gets these changes at once.
            self.gateway.fail("http", 502)
            for line in lines:
                self.cluster.attempt(line)
            self.gateway.recover()
            with self.subTest(lines):
                self.assert_agreement(of_node, of_relay)

        laggard.update()
        self.assertEqual(laggard.document, of_node.document)

    def test_a_sign_in_changes_the_limits_of_a_flag_that_nobody_wrote(self) -> None:
        self.cluster.run("flag create menu")
        self.cluster.run(f"flag set banner {BOOLEAN} --prerequisite menu=on")
        self.cluster.run("experiment run menu --metric sale")
        of_node = Follower(self.node, self.token)
        of_relay = Follower(self.gateway.start_relay(), self.token)
        evaluate_flag(self.node, "menu", "device", self.token)
        context = {"targetingKey": "member", "anonymousId": "device"}
        self.node.fetch("/ofrep/v1/evaluate/flags/menu", {"context": context}, self.token)

        def linked_flags(follower: Follower) -> list[str]:
            follower.update()
            return sorted(
                key for key, limits in follower.document["featureops"]["limits"].items() if "hasLinks" in limits
            )

        wait_for_value(lambda: [linked_flags(of_node), linked_flags(of_relay)], [["banner", "menu"]] * 2)
        self.assert_agreement(of_node, of_relay)

    def test_one_change_sends_one_flag_unless_the_client_needs_all(self) -> None:
        flag = {"type": "VALUE_TYPE_BOOLEAN", "variants": {"on": True, "off": False}, "defaultVariant": "off"}
        flags = [flag | {"name": f"environments/production/flags/flag-{number}"} for number in range(300)]
        self.cluster.call("EnvironmentService/ImportFlags", parent="environments/production", flags=flags)
        relay = self.gateway.start_relay()
        all_bytes = self.gateway.reply_bytes()
        follower = Follower(self.node, self.token)
        first_digest = follower.status["rules"]

        self.cluster.run("flag set flag-7 --update --default on")
        self.assertEqual(list((follower.update() or {})["flags"]), ["flag-7"])
        wait_for("the change", lambda: evaluate_flag(relay, "flag-7", "ada", self.token)["value"], pause=0.05)
        late = self.cluster.create_token("late", "--role track --in production")
        wait_for("the token", lambda: report_events(relay, [{"metric": "sale", "unit": "ada"}], late)[0] == 200)
        self.assertLess(self.gateway.reply_bytes() - all_bytes, all_bytes / 5)

        self.assertEqual(poll(self.node, self.token, first_digest, takes_differences=False).rules, follower.document)
        self.assertEqual(poll(self.node, self.token, "1234").rules, follower.document)

        # The relay has saved the whole rules, and the node remembers no earlier version after a restart.
        relay.kill()
        self.cluster.stop()
        relay.start()
        self.assertEqual(poll(relay, self.token).rules, follower.document)
        self.cluster.start()
        self.assertEqual(poll(self.node, self.token, first_digest).rules, follower.document)
        self.assertIsNone(follower.update())
