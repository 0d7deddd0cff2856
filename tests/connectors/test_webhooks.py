"""Webhooks with their own headers and body, against a receiver that limits its rate."""

import json
import re
import threading
import time
import unittest
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from connectors.servers import Sandbox, eventually, start_node
from harness import ROOT


class Receiver(BaseHTTPRequestHandler):
    def do_POST(self):
        body = json.loads(self.rfile.read(int(self.headers["content-length"])))
        received = self.server.received.setdefault(self.path, [])
        received.append((time.monotonic(), self.headers, body))
        self.send_response_only(429 if self.path == "/pagerduty" and len(received) == 1 else 202)
        self.send_header("retry-after", "4")
        self.end_headers()


class Webhooks(unittest.TestCase):
    def test_the_manuals_templates_arrive_after_the_wait_that_was_asked_for(self):
        sandbox = self.enterContext(Sandbox())
        server = sandbox.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Receiver))
        server.received = received = {}
        threading.Thread(target=server.serve_forever, daemon=True).start()
        sandbox.callback(server.shutdown)
        node = start_node(sandbox, {})
        node.run("flag set cart --type boolean --variant on=true --variant off=false --default on --safe off")
        templates = re.findall(
            r"```json\n(.*?)```",
            (ROOT / "docs/reference/webhooks.md").read_text(),
            re.DOTALL,
        )
        for name, template in zip(["pagerduty", "teams"], templates, strict=True):
            (sandbox.folder / name).write_text(template)
            options = f"--template {sandbox.folder / name} --header 'X-Key: hunter2' --event flag"
            node.run(f"webhook create {name} --url http://127.0.0.1:{server.server_port}/{name} {options}")
        node.run("""trip cart --reason 'a "quoted" {{flag}}'""")
        eventually(lambda: "asked to wait until" in node.run("webhook list"))
        node.kill()
        node.start()
        eventually(lambda: len(received["/pagerduty"]), 2)
        (rejected, _, _), (accepted, headers, event) = received["/pagerduty"]
        self.assertGreaterEqual(accepted - rejected, 4)
        self.assertEqual((headers["x-key"], event["event_action"]), ("hunter2", "trigger"))
        self.assertIn('a "quoted" {{flag}}', event["payload"]["summary"])
        self.assertIn("quoted", json.dumps(received["/teams"][0][2]["attachments"]))
        self.assertNotRegex(
            node.run("webhook list -o json") + node.run("audit list"),
            "hunter2|routing_key",
        )
