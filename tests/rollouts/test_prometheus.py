"""Guardrails on a query, against a real Prometheus server."""

import json
import threading
import time
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from harness import free_address, spawn
from rollouts.world import WorldTest


class Queries(WorldTest):
    def setUp(self):
        """The application's metrics, and a proxy that can make the server's replies slow."""
        super().setUp()
        self.values, self.address, test = {"on": 0.001, "off": 0.001}, free_address(), self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                if self.path == "/metrics":
                    lines = [f'errors{{flag="f",variant="{name}"}} {value}' for name, value in test.values.items()]
                    body = "\n".join([*lines, f"old 0 {test.old_ms}", ""]).encode()
                elif self.path.startswith("/slow/") and self.headers["x-key"] == "secret":
                    time.sleep(4)
                    body = urllib.request.urlopen(f"http://{test.address}{self.path.removeprefix('/slow')}").read()
                else:
                    return self.send_error(404)
                self.send_response(200)
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_):
                pass

        self.old_ms = int(1_000 * (time.time() - 130))
        self.application = self.stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
        self.application.handle_error = lambda *_: None
        threading.Thread(target=self.application.serve_forever, daemon=True).start()
        self.stack.callback(self.application.shutdown)
        self.own = f"127.0.0.1:{self.application.server_port}"
        config = {
            "global": {"scrape_interval": "500ms"},
            "scrape_configs": [{"job_name": "app", "static_configs": [{"targets": [self.own]}]}],
            # This store fails, so the server warns of partial replies.
            "remote_read": [
                {"url": f"http://{self.own}/read", "read_recent": True, "required_matchers": {"job": "far"}}
            ],
        }
        Path(self.cluster.folder, "prometheus.yml").write_text(json.dumps(config))
        options = f"--config.file=prometheus.yml --storage.tsdb.path=tsdb --web.listen-address={self.address}"
        spawn(self.stack, ["prometheus", "--log.level=error", *options.split()], self.cluster.folder)

    def guarded(self, name, query, server=None):
        world = self.world(name, lambda _: None)
        world.run(f"guardrail prometheus {server or f'http://{self.address}'}")
        world.run(f"rollout start f --stages 10:4s,50:60s,100 --guardrail 'errors:max=1%,query={query}'")
        return world

    def test_a_query_lets_a_rollout_grow_and_rolls_it_back_and_bad_replies_are_no_data(self):
        good = self.guarded("good", 'max(errors{flag="{{flag}}",variant="{{variant}}"})')
        cases = {
            "empty": ("absent_series", "matches no series"),
            "nan": ("vector(0) / 0", "NaN"),
            "stale": ("old", "more than two minutes old"),
            "several": ("errors", "more than one number"),
            "partial": ('sum(errors{job="far"}) or vector(0)', "may be partial"),
        }
        blind = [(self.guarded(name, query), hint) for name, (query, hint) in cases.items()]
        self.until("the server", lambda: good.rollout()["basisPoints"] == 5_000)
        good.run("flag create g")
        for query, code, text in (("sum(", 8, "cannot parse this query"), ("absent_series", 0, "matches no series")):
            started = good.client.attempt(f"rollout start g --guardrail 'errors:max=1%,query={query}'")
            self.assertEqual((started.returncode, text in started.stderr), (code, True), started.stderr)
        slow = self.guarded("slow", "vector(0)", f"http://{self.own}/slow --header 'X-Key: secret'")
        self.assertNotIn("secret", slow.run("-o json guardrail prometheus"))
        self.until("the second stage", lambda: good.rollout()["basisPoints"] == 5_000)
        for world, hint in [*blind, (slow, "did not answer in time")]:
            self.until(hint, lambda world=world, hint=hint: hint in world.run("rollout status f"))
            self.until("no data", lambda world=world: world.guard()["state"] == "no_data")
            self.assertEqual((world.rollout()["basisPoints"], world.reductions()), (1_000, []))
        shared = self.guarded("shared", 'vector(0.5) + 0 * scalar(max(errors{variant="{{variant}}"}))')
        self.until("the step back", lambda: "whether the flag is the cause" in str(shared.reductions()))
        self.until("an incident", lambda: "errors was 0.5" in str(shared.listed("Incident")))
        self.assertNotIn("trip", shared.flag())
        self.assertFalse(shared.flag()["rolloutUndone"])
        self.values = {"on": 0.2, "off": 0.011}
        self.until("the rollback", lambda: good.rollout()["state"] == "ROLLED_BACK")
        self.assertIn("errors was 0.2, against a limit of 0.01 (variant 'on')", good.reductions()[0]["reason"])
