"""A sync stream that goes silent is given up after 6 s, so only the full check names this file."""

import time

from harness import wait_for_value
from sdk.python.node_test import NodeTest, serve


class HungStream(NodeTest):
    def test_a_trip_arrives_through_another_node(self) -> None:
        flag, first, users = self.experiment("hung"), self.relay(), range(1, 25)
        _, client = self.connect([first.url, self.url], in_process=True, timeout=8)
        self.node.read("flag set streamed --type boolean --variant on=true --default on")
        wait_for_value(lambda: client.get_boolean_value("streamed", False), True)
        first.mode, hung_at = "hung", time.monotonic()
        self.node.read(f"trip {flag} --reason test")
        self.assertIn("b", serve(client, flag, users).values())
        wait_for_value(lambda: set(serve(client, flag, users).values()), {"a"})
        self.assertLess(time.monotonic() - hung_at, 10)
        self.assertEqual(self.events, ["READY"])
