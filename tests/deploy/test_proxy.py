"""The published nginx configuration and the gRPC guide, as written except for addresses and paths."""

import json
import os
import re
import ssl
import subprocess
import sys
import unittest
from copy import copy
from pathlib import Path

from deployment import ROOT, Deployment
from local_cluster import wait_for
from nginx import start_nginx
from node_process import free_port


class Proxy(unittest.TestCase):
    def setUp(self):
        self.cluster = self.enterContext(Deployment())
        self.cluster.start()
        self.cluster.run("flag create checkout")
        self.token = self.cluster.token("shop", "--role evaluate --role track --in production")

    def shell(self, script):
        variables = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "TOKEN": self.token}
        # The SDK owns the package's name, and must not hide the generated code.
        variables["PYTHONPATH"] = str(ROOT / "nodes/sdk/python")
        return subprocess.check_output(["bash", "-ec", script], cwd=self.cluster.folder, env=variables, text=True)

    def test_a_generated_client_evaluates_and_tracks_directly_and_through_a_relay(self):
        cluster = self.cluster
        cluster.run("experiment run checkout --metric purchase")
        generate, client = re.findall(r"(?ms)^```\w+\n(.*?)^```", (ROOT / "docs/guides/grpc.md").read_text())
        (cluster.folder / "proto").symlink_to(ROOT / "proto")
        self.shell(generate)
        for user, server in (("near", cluster.nodes[0]), ("far", cluster.relay())):
            code = client.replace("127.0.0.1:7400", server.url.removeprefix("http://")).replace("user-1", user)
            (cluster.folder / "client.py").write_text(code)
            printed = self.shell("python -B client.py").splitlines()[0]
            self.assertEqual(printed, str(server.evaluate("checkout", user, self.token)["value"]))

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
        published = re.sub(r"flags-\d:7400", cluster.nodes[0].url.removeprefix("http://"), published)
        start_nginx(cluster, published.replace("/etc/featureops", str(cluster.folder)), port)
        proxy = cluster.nodes[0] = copy(cluster.nodes[0])
        proxy.url, proxy.tls = f"https://127.0.0.1:{port}", ssl.create_default_context(cafile=certificate)
        os.environ["FEATUREOPS_CA_CERT"] = str(certificate)
        self.addCleanup(os.environ.pop, "FEATUREOPS_CA_CERT")

        cluster.run("flag on checkout")
        relay = cluster.relay()
        self.assertTrue(relay.evaluate("checkout", "u", self.token)["value"])
        self.assertTrue(proxy.evaluate("checkout", "u", self.token)["value"])
        self.assertEqual(proxy.call("/console/sign-in")[0], 200)
        self.assertEqual(proxy.report([{"metric": "sale", "unit": "u"}], self.token)[0], 200)
        flags = json.loads(proxy.call("/flags/ofrep/v1/evaluate/flags", {"context": {}}, self.token)[1])
        address = flags["eventStreams"][0]["endpoint"]["requestUri"]
        self.assertTrue(address.startswith("/flags/"), address)
        with proxy.open(address) as stream:
            stream.readline()
            cluster.run("trip checkout --reason errors")
            self.assertIn(b"refetchEvaluation", next(line for line in stream if line.startswith(b"data")))
        wait_for("the relay's trip", lambda: not relay.evaluate("checkout", "u", self.token)["value"])
