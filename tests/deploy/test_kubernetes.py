"""Helm installs a released chart on a real API server, and upgrades it as the chart's README says. No pod runs."""

import json
import os
import shlex
import subprocess
import tempfile
import unittest
from contextlib import ExitStack
from pathlib import Path

from harness import free_address, spawn, wait_for

CHART = "nodes/deploy/helm/featureops"
RELEASES = ["b501f66", "1b123f3", "ae71a2dc", "c9d1ddde", "6cd031c4", "fa8dffda", "7456b910"]
OWN_VALUES = "--set image.repository=registry.example/featureops --set storage.size=20Gi --set bootstrap=true"


class Upgrade(unittest.TestCase):
    def setUp(self):
        stack = self.enterContext(ExitStack())
        self.folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        etcd, peer, api = (free_address() for _ in range(3))
        self.run_line("openssl genrsa -out account.key 2048")
        (self.folder / "tokens.csv").write_text("secret,admin,1,system:masters\n")
        servers = [
            (
                f"etcd --listen-client-urls http://{etcd} --advertise-client-urls http://{etcd} "
                f"--listen-peer-urls http://{peer} --log-level error"
            ),
            (
                f"kube-apiserver --etcd-servers http://{etcd} --bind-address 127.0.0.1 "
                f"--secure-port {api.split(':')[1]} --token-auth-file tokens.csv "
                "--advertise-address 192.0.2.1 --endpoint-reconciler-type none --cert-dir . "
                "--service-account-issuer test --service-account-key-file account.key "
                "--service-account-signing-key-file account.key --service-cluster-ip-range 10.0.0.0/24"
            ),
        ]
        for line in servers:
            spawn(stack, shlex.split(line), self.folder)
        cluster = {"server": f"https://{api}", "certificate-authority": str(self.folder / "apiserver.crt")}
        config = {
            "clusters": [{"name": "test", "cluster": cluster | {"tls-server-name": "kubernetes"}}],
            "users": [{"name": "admin", "user": {"token": "secret"}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
            "current-context": "test",
        }
        (self.folder / "config").write_text(json.dumps(config))
        wait_for("the API server", lambda: self.attempt("helm list").returncode == 0)

    def attempt(self, line):
        variables = os.environ | {"KUBECONFIG": str(self.folder / "config")}
        words = shlex.split(line.replace(f" {CHART} ", f" {Path(CHART).resolve()} "))
        return subprocess.run(words, cwd=self.folder, env=variables, capture_output=True, text=True, check=False)

    def run_line(self, line):
        ended = self.attempt(line)
        self.assertEqual(ended.returncode, 0, f"{line}: {ended.stderr}")
        return ended.stdout

    def test_each_release_survives_the_upgrades_of_the_readme(self):
        lines = Path(CHART, "README.md").read_text().splitlines()
        # A larger volume needs a controller that this server lacks.
        upgrades = [line for line in lines if line.startswith("helm upgrade shop") and "storage.size" not in line]
        self.assertGreaterEqual(len(upgrades), 4)
        for release in RELEASES:
            with self.subTest(release):
                archive = subprocess.run(
                    ["git", "archive", f"--prefix={release}/", release, CHART], capture_output=True, check=True
                )
                subprocess.run(["tar", "-x"], input=archive.stdout, cwd=self.folder, check=True)
                self.run_line(f"helm install shop {release}/{CHART} -n flags --create-namespace {OWN_VALUES}")
                for line in upgrades:
                    self.run_line(line)
                manifest = self.run_line("helm get manifest shop -n flags")
                for part in ("registry.example/featureops:", "storage: 20Gi", "replicas: 5", "kind: CronJob"):
                    self.assertIn(part, manifest)
                self.assertNotIn("--recover-admin", manifest)
                self.run_line("helm uninstall shop -n flags")
