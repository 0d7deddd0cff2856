"""What an experiment's automatic changes tell the history, the audit log and the webhooks."""

import json
import threading
from collections import defaultdict
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from changes.session import NodeTest
from harness import wait_for


class Receiver(BaseHTTPRequestHandler):
    def do_POST(self):
        event = json.loads(self.rfile.read(int(self.headers["content-length"])))
        self.server.events[self.path.strip("/")].append({"type": event["type"], **event["data"]})
        self.send_response_only(204)
        self.end_headers()


class Told(NodeTest):
    def setUp(self):
        super().setUp()
        self.server = self.enterContext(ThreadingHTTPServer(("127.0.0.1", 0), Receiver))
        self.server.events = defaultdict(list)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()
        self.addCleanup(self.server.shutdown)
        for key in ("banner", "cart", "search"):
            self.node.run(f"flag create {key}")

    def listen(self, name, options=""):
        # A new webhook also hears of change requests that have the same log time as its creation.
        self.node.wait_for_tick()
        self.node.run(f"webhook create {name} --url http://127.0.0.1:{self.server.server_port}/{name} {options}")

    def heard(self, name, count):
        """A webhook's events, once it has `count`. They arrive in order, so an extra one shows among them."""
        wait_for(f"{count} events of {name}", lambda: len(self.server.events[name]) >= count)
        return self.server.events[name]

    def kinds(self, name, count):
        return [(event["type"], event["flag"]) for event in self.heard(name, count)]

    def newest_version(self, key):
        return self.node.read(f"flag history {key}")["versions"][0]

    def test_a_ramps_step_and_a_removed_variant_are_told(self):
        node = self.node
        node.run("flag set offer --type string --variant a=a --variant b=b --variant c=c --default a")
        node.run("experiment run offer --metric buy --autopilot --guardrail crash:lower")
        node.run(
            "experiment create climb --flag cart --arm off --arm on --primary-metric buy"
            " --policy ramp --step 5%:2s --step 20%:1h"
        )
        node.run("autonomy set cart --growth A4")
        node.run("experiment start climb")
        self.listen("offer", "--flag offer")
        self.listen("cart", "--flag cart --event change.flag")

        users = range(3000)
        ramp = [f"r{user},{'off' if user % 20 else 'on'}" for user in range(2000)]
        offer = [f"u{user},{'abc'[user % 3]}" for user in users]
        outcomes = [f"u{user},buy" for user in users if user % 5 == 0]
        outcomes += [f"u{user},crash" for user in users if user % (2 if user % 3 == 2 else 20) == 0]
        for command, rows in (
            ("exposure send --experiment climb", ["unit,variant", *ramp]),
            ("exposure send --experiment offer-test", ["unit,variant", *offer]),
            ("outcome send", ["unit,metric,value", *(f"{row},1" for row in outcomes)]),
        ):
            path = node.folder / "events.csv"
            path.write_text("\n".join(rows))
            node.run(f"{command} --file {path}")

        for key in ("offer", "cart"):
            with self.subTest(key):
                self.assertEqual(self.kinds(key, 1)[0], ("change.flag", key))
                version = self.newest_version(key)
                self.assertEqual(version["change"], "reallocate")
                self.assertIn(version["description"], self.heard(key, 1)[0]["summary"])
                records = node.read(f"audit list --flag {key} --in production --action decision.submit")["records"]
                self.assertIn(version["description"], [record["title"] for record in records])
