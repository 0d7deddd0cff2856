"""One context gets one variant from a node, a relay, `flag explain` and `flag test`."""

import json
import unittest
from contextlib import ExitStack

from harness import Cluster, wait_for
from relay.deployment import REPORT, start_relay

BOOLEAN = "--type boolean --variant on=true --variant off=false --default off --safe off"


class Agreement(unittest.TestCase):
    def setUp(self) -> None:
        settings = {"context_values": "zone=north", "context_from_headers": "X-Tier=tier"}
        self.cluster = Cluster(self.enterContext(ExitStack()), settings=settings, logs=True)
        self.cluster.create_token("root", "--role admin")

    def saved(self, name: str, command: str) -> str:
        file = self.cluster.folder / name
        file.write_text(self.cluster.run(command))
        return str(file)

    def test_a_file_takes_a_numeric_key_for_a_user(self) -> None:
        self.cluster.run(f"flag set menu {BOOLEAN}")
        self.cluster.run("flag force menu --unit 317 --variant on")
        cases = json.dumps([{"flag": "menu", "context": {"targetingKey": 317}, "variant": "on"}])
        self.cluster.run(f"flag test --file - --definitions {self.saved('flags.yaml', 'export')}", stdin=cases)

    def test_a_list_that_a_file_lacks_is_named(self) -> None:
        self.cluster.run("segment set staff")
        self.cluster.run("segment add staff --unit ada")
        self.cluster.run(f"flag set menu {BOOLEAN} --rule 'in-segment(staff) -> on'")
        flags = self.saved("flags.yaml", "flag list -o yaml")
        segments = self.saved("segments.yaml", "segment list -o yaml")
        cases = json.dumps([{"flag": "menu", "unit": "ada", "variant": "off"}])
        problem = "flag menu uses the list of the segment staff, which is not in the file"
        test = "flag test --file - --definitions"
        self.assertIn(problem, self.cluster.refused(f"{test} {flags} --segments {segments}", stdin=cases))
        self.assertIn(problem, self.cluster.refused(f"{test} {self.saved('all.yaml', 'export')}", stdin=cases))

    def test_every_door_applies_the_context_settings(self) -> None:
        self.cluster.run(f"""flag set menu {BOOLEAN} --rule 'zone = "north" and tier = "gold" -> on'""")
        token = self.cluster.create_token("service", "--role evaluate --in production")
        relay = start_relay(self.cluster)
        ofrep = "/ofrep/v1/evaluate/flags/menu"
        wait_for("the relay's rules", lambda: relay.request(ofrep, {}, token)[0] == 200)

        own = "/featureops.v1.EvaluationService/Evaluate"
        native = {"environment": "production", "flag": "menu", "context": {"targetingKey": "ada"}}
        south = {"context": {"targetingKey": "ada", "zone": "south"}}
        doors = {ofrep: south, own: native}
        for server in (self.cluster.nodes[1], relay):
            for path, body in doors.items():
                for tier, variant in (("gold", "on"), ("free", "off")):
                    _, answer = server.post(path, body, {"X-Tier": tier}, token)
                    self.assertEqual(answer.get("variant"), variant, (path, answer))
            _, answer = server.post(own, native | south, {"X-Tier": "gold"}, token)
            self.assertEqual(answer.get("variant"), "off", "a gRPC caller's own value counts")

        explained = self.cluster.read("flag explain menu --unit ada -a tier=gold")
        self.assertEqual(explained["evaluation"]["variant"], "on")
        explained = self.cluster.read("flag explain menu --unit ada -a zone=south -a tier=gold")
        self.assertEqual(explained["evaluation"]["variant"], "off")
        self.assertEqual(explained["steps"][0]["subject"], "attribute zone")

    def test_an_event_keeps_its_header_attributes_through_a_relay(self) -> None:
        # Only a node that keeps a history lists the properties of events.
        self.cluster.run("history set --on")
        self.cluster.run(f"flag set menu {BOOLEAN}")
        self.cluster.run("metric set order --kind proportion")
        token = self.cluster.create_token("service", "--role evaluate --role track --in production")
        relay = start_relay(self.cluster)
        wait_for("the relay's rules", lambda: relay.request("/ofrep/v1/evaluate/flags/menu", {}, token)[0] == 200)

        batch = {"batchId": "one-order-through-a-relay", "outcomes": [{"metric": "order", "unit": "ada"}]}
        self.assertEqual(relay.post(REPORT, batch, {"X-Tier": "gold"}, token)[0], 200)

        def properties() -> list[str]:
            events = self.cluster.read("event list").get("events", [])
            return [name for own in events for kind in ("Kept", "NotKept") for name in own.get(f"properties{kind}", [])]

        wait_for("the event", lambda: "zone" in properties())
        self.assertIn("tier", properties())
