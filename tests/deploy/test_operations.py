"""Three nodes behind the shipped nginx.conf, with Prometheus on the shipped alert rules.

An alert fires only minutes after its condition starts to hold. The short run therefore waits until the right alerts are
pending. With FEATUREOPS_LONG=1, it waits until they fire.
"""

import json
import re
import resource
import subprocess
import threading
import time
import unittest
import urllib.request
from collections import Counter
from contextlib import contextmanager

import grpc

from harness import IS_LONG, ROOT, Client, free_address, free_port, spawn, start_nginx, wait_for
from relay.deployment import empty_cluster, received_count, report_events, start_cluster

# These checks fail on a busy test machine, and say nothing about the faults that are played here.
CHECKS_OF_LOAD = {"disk sync", "publication", "heartbeats", "members' clocks"}
# EvaluateRequest with the environment and the flag.
GRPC_REQUEST = b"\x0a\x0aproduction\x12\x08checkout"


class Operations(unittest.TestCase):
    def setUp(self):
        self.cluster = self.enterContext(empty_cluster())
        start_cluster(self.cluster, 3)
        self.nodes = self.cluster.nodes
        self.token = self.cluster.create_token("shop", "--role evaluate --role track --in production")
        for line in ("flag create checkout", "flag on checkout", f"backup create {self.cluster.folder}/first"):
            self.cluster.run(line)
        self.start_proxy()
        self.start_prometheus()

    def start_proxy(self):
        folder, port = self.cluster.folder, free_port()
        certificate = "-subj /CN=proxy -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
        line = f"openssl req -x509 -newkey rsa:2048 -nodes -keyout proxy.key -out proxy.pem {certificate}"
        subprocess.run(line.split(), cwd=folder, capture_output=True, check=True)
        shipped = (ROOT / "nodes/deploy/nginx.conf").read_text().replace("listen 443", f"listen 127.0.0.1:{port}")
        shipped = re.sub(r"flags-(\d):7400", lambda name: self.address(int(name[1])), shipped)
        start_nginx(self.cluster.stack, shipped.replace("/etc/featureops", str(folder)), port)

        self.proxy = Client(f"127.0.0.1:{port}", ca_cert=folder / "proxy.pem")
        self.proxy.tokens = self.cluster.tokens
        credentials = grpc.ssl_channel_credentials((folder / "proxy.pem").read_bytes())
        channel = self.enterContext(grpc.secure_channel(f"127.0.0.1:{port}", credentials))
        self.evaluate = channel.unary_unary("/featureops.v1.EvaluationService/Evaluate")

    def start_prometheus(self):
        job = {
            "job_name": "featureops",
            "authorization": {"credentials": self.cluster.create_token("prometheus", "--role view")},
            "static_configs": [{"targets": [self.address(node) for node in self.nodes]}],
            # Other programs fill the machine's volume. test_volumes.py checks its alert on series that it controls.
            "metric_relabel_configs": [
                {"source_labels": ["__name__"], "regex": "featureops_volume_free_bytes", "action": "drop"}
            ],
        }
        config = {
            "global": {"scrape_interval": "2s", "evaluation_interval": "2s"},
            "rule_files": [str(ROOT / "nodes/deploy/monitoring/alerts.yml")],
            "scrape_configs": [job],
        }
        (self.cluster.folder / "prometheus.yml").write_text(json.dumps(config))
        self.prometheus = free_address()
        options = f"--config.file=prometheus.yml --storage.tsdb.path=series --web.listen-address={self.prometheus}"
        spawn(self.cluster.stack, ["prometheus", "--log.level=error", *options.split()], str(self.cluster.folder))
        wait_for("three scraped nodes", lambda: len(self.query("featureops_raft_leads")) == 3)

    def address(self, node):
        return self.nodes[node].address

    def query(self, expression):
        try:
            with urllib.request.urlopen(f"http://{self.prometheus}/api/v1/query?query={expression}") as response:
                return [series["metric"] for series in json.load(response)["data"]["result"]]
        except OSError:
            return []

    def alerts(self, *states):
        """Each as its name and its node, or 0 for the whole cluster."""
        numbers = {self.address(node): node for node in self.nodes}
        return {
            (alert["alertname"].removeprefix("FeatureOps"), numbers.get(alert.get("instance"), 0))
            for alert in self.query("ALERTS")
            if alert["alertstate"] in states and alert.get("check") not in CHECKS_OF_LOAD
        }

    def expect_alerts(self, *expected):
        # A node counts as stale only after 30 seconds, which the short run does not wait for.
        optional = {alert for alert in expected if alert[0] == "StaleNode" and not IS_LONG}
        states = ["firing"] if IS_LONG else ["firing", "pending"]

        def are_right():
            self.assertLessEqual(self.alerts("firing") - self.earlier_alerts, set(expected))
            return self.alerts(*states) | optional == set(expected) >= self.alerts("firing", "pending")

        try:
            wait_for("the alerts", are_right, seconds=800 if IS_LONG else 90)
        except TimeoutError:
            self.fail(f"expected {expected}, but found {self.query('ALERTS')}")
        self.earlier_alerts = set(expected)

    def answers(self):
        """What one HTTP client and one gRPC client get through the proxy."""
        status, text = self.proxy.request("/ofrep/v1/evaluate/flags/checkout", {"context": {}}, self.token)
        yield json.loads(text)["variant"] if status == 200 else f"HTTP {status}"
        try:
            encoded = self.evaluate(GRPC_REQUEST, timeout=30, metadata=[("authorization", f"Bearer {self.token}")])
            yield "on" if b"\x12\x02on" in encoded else "off"
        except grpc.RpcError as error:
            yield f"gRPC {error.code()}: {error.details()}"

    def served(self):
        return {answer for _ in range(12) for answer in self.answers()}

    def send_event(self):
        return report_events(self.proxy, [{"metric": "sale", "unit": "u"}], self.token)[0]

    @contextmanager
    def traffic(self):
        seen, stop = Counter(), threading.Event()

        def send():
            while not stop.wait(0.02):
                seen.update([*self.answers(), self.send_event()])

        sender = threading.Thread(target=send)
        sender.start()
        try:
            yield seen
        finally:
            stop.set()
            sender.join()

    def wait_until_unready(self, node):
        wait_for(f"node {node} to be unready", lambda: self.nodes[node].request("/readyz")[0] == 503)

    def wait_until_stale(self, node):
        def is_stale():
            with self.nodes[node].open("/ofrep/v1/evaluate/flags/checkout", {"context": {}}, self.token) as response:
                return "featureops-stale" in response.headers

        wait_for(f"node {node} to know that it is behind", is_stale)

    def restart_each_node(self):
        with self.traffic() as seen:
            for node in (2, 3, 1):
                self.nodes[node].stop()
                time.sleep(1)
                self.nodes[node].start()
            time.sleep(2)
        self.assertEqual(set(seen), {"on", 200})
        self.assertEqual(received_count(self.cluster, "sale"), seen[200])
        self.assertEqual(self.alerts("firing"), set())
        self.expect_alerts()

    def fill_a_disk(self):
        self.cluster.run("cluster transfer-leader 1")
        process = self.nodes[2].process.pid
        resource.prlimit(process, resource.RLIMIT_FSIZE, (1, resource.RLIM_INFINITY))
        self.wait_until_unready(2)
        self.wait_until_stale(2)
        self.proxy.run("trip checkout --reason errors")
        self.assertEqual(self.served(), {"off"})
        self.assertEqual({self.send_event() for _ in range(12)}, {200})
        # The other nodes can no longer reach it as a peer.
        self.expect_alerts(*(("CheckFailing", node) for node in self.nodes), ("StaleNode", 2))

        resource.prlimit(process, resource.RLIMIT_FSIZE, (resource.RLIM_INFINITY,) * 2)
        self.nodes[2].wait_until_ready()
        self.proxy.run("resume checkout --reason fixed")
        self.expect_alerts()

    def stop_a_majority(self):
        self.cluster.run("cluster transfer-leader 1")
        self.nodes[2].stop()
        self.nodes[3].stop()
        self.wait_until_stale(1)
        self.assertEqual(self.served(), {"on"})
        self.expect_alerts(("NoLeader", 0), ("NodeDown", 2), ("NodeDown", 3), ("CheckFailing", 1), ("StaleNode", 1))
        self.nodes[2].start()
        self.nodes[3].start()
        self.expect_alerts()

    def remove_a_node(self):
        self.cluster.run("cluster remove 3")
        self.wait_until_unready(3)
        evaluation = ("/ofrep/v1/evaluate/flags/checkout", {"context": {}}, self.token)
        wait_for("a refusal", lambda: self.nodes[3].request(*evaluation)[0] == 503)
        self.assertIn("was removed", self.nodes[3].request(*evaluation)[1])
        self.proxy.run("trip checkout --reason errors")
        self.assertEqual(self.served(), {"off"})
        self.expect_alerts(("CheckFailing", 3), ("StaleNode", 3))

        # Not even when it is the last one running.
        self.nodes[1].stop()
        self.nodes[2].stop()
        self.assertFalse(self.served() & {"on", "off"})

    def test_clients_and_alerts_through_restarts_a_full_disk_a_lost_majority_and_a_removal(self):
        self.earlier_alerts = set()
        self.expect_alerts()
        self.restart_each_node()
        self.fill_a_disk()
        self.stop_a_majority()
        self.remove_a_node()
