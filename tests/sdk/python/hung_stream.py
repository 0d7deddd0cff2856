"""A sync stream that goes silent is given up after 6 s, so only the full check names this file."""

import time

from harness import NodeTest, eventually, serve


class HungStream(NodeTest):
    def test_a_trip_arrives_through_another_node(self) -> None:
        flag, first, users = self.experiment("hung"), self.relay(), range(1, 25)
        _, client = self.connect([first.url, self.url], in_process=True, timeout=8)
        self.cli("flag set streamed --type boolean --variant on=true --default on")
        eventually(lambda: client.get_boolean_value("streamed", False), True)
        first.mode, hung_at = "hung", time.monotonic()
        self.cli(f"trip {flag} --reason test")
        self.assertIn("b", serve(client, flag, users).values())
        eventually(lambda: set(serve(client, flag, users).values()), {"a"})
        self.assertLess(time.monotonic() - hung_at, 10)
        self.assertEqual(self.events, ["READY"])
