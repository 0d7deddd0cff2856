"""The published nginx configuration and the gRPC guide, as written except for addresses and paths."""

import json
import os
import re
import subprocess
import sys
import unittest
from pathlib import Path

from harness import ROOT, Client, free_port, start_nginx, wait_for
from relay.deployment import empty_cluster, evaluate_flag, report_events, start_cluster, start_relay


class Proxy(unittest.TestCase):
    def setUp(self):
        self.cluster = self.enterContext(empty_cluster())
        start_cluster(self.cluster)
        self.cluster.run("flag create checkout")
        self.token = self.cluster.create_token("shop", "--role evaluate --role track --in production")

    def shell(self, script):
        variables = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "TOKEN": self.token}
        # The SDK owns the package's name, and must not hide the generated code.
        variables["PYTHONPATH"] = str(ROOT / "nodes/sdk/python")
        return subprocess.check_output(["bash", "-ec", script], cwd=self.cluster.folder, env=variables, text=True)

    def test_a_generated_client_evaluates_and_tracks_directly_and_through_a_relay(self):
        cluster = self.cluster
        cluster.run("experiment run checkout --metric purchase")
        generate, client = re.findall(r"(?ms)^```\w+\n(.*?)^```", (ROOT / "docs/guides/grpc.md").read_text())[:2]
        (cluster.folder / "proto").symlink_to(ROOT / "proto")
        self.shell(generate)
        for user, server in (("near", cluster.nodes[1]), ("far", start_relay(cluster))):
            code = client.replace("127.0.0.1:7400", server.address).replace("user-1", user)
            (cluster.folder / "client.py").write_text(code)
            printed = self.shell("python -B client.py").splitlines()[0]
            self.assertEqual(printed, str(evaluate_flag(server, "checkout", user, self.token)["value"]))

        def purchases():
            arms = cluster.read("experiment status checkout-test")["arms"]
            return sum(arm["metrics"][0].get("total", 0) for arm in arms)

        wait_for("both purchases", lambda: purchases() == 2)

    def test_commands_relays_and_pages_share_one_port(self):
        cluster, port = self.cluster, free_port()
        self.shell(
            "openssl req -x509 -newkey rsa:2048 -nodes -days 2 -subj /CN=proxy -keyout proxy.key -out proxy.pem"
            " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE 2>/dev/null"
        )
        certificate = cluster.folder / "proxy.pem"
        published = (ROOT / "nodes/deploy/nginx.conf").read_text().replace("listen 443", f"listen 127.0.0.1:{port}")
        published = published.replace("flags-1:7400", f"127.0.0.1:{free_port()}")
        published = re.sub(r"flags-\d:7400", cluster.nodes[1].address, published)
        start_nginx(cluster.stack, published.replace("/etc/featureops", str(cluster.folder)), port)
        proxy = Client(f"127.0.0.1:{port}", ca_cert=certificate)
        cluster.entry, cluster.ca_cert = proxy.address, certificate
        # For the relay.
        os.environ["FEATUREOPS_CA_CERT"] = str(certificate)
        self.addCleanup(os.environ.pop, "FEATUREOPS_CA_CERT")

        cluster.run("flag on checkout")
        relay = start_relay(cluster)
        self.assertTrue(evaluate_flag(relay, "checkout", "u", self.token)["value"])
        self.assertTrue(evaluate_flag(proxy, "checkout", "u", self.token)["value"])
        self.assertEqual(proxy.request("/console/sign-in")[0], 200)
        self.assertEqual(report_events(proxy, [{"metric": "sale", "unit": "u"}], self.token)[0], 200)
        flags = json.loads(proxy.request("/flags/ofrep/v1/evaluate/flags", {"context": {}}, self.token)[1])
        address = flags["eventStreams"][0]["endpoint"]["requestUri"]
        self.assertTrue(address.startswith("/flags/"), address)
        with proxy.open(address) as stream:
            stream.readline()
            cluster.run("trip checkout --reason errors")
            self.assertIn(b"refetchEvaluation", next(line for line in stream if line.startswith(b"data")))
        wait_for("the relay's trip", lambda: not evaluate_flag(relay, "checkout", "u", self.token)["value"])
