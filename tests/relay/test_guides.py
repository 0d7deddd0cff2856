"""Runs the guides' code as written, except for the ports, and checks what they say of outages and failover."""

import os
import re
import signal
import subprocess
import sys
import unittest
from contextlib import suppress
from pathlib import Path

from harness import BINARY, ROOT, Node, free_address, wait_for
from relay.deployment import empty_cluster, evaluate_flag, received_count, report_events, start_cluster, start_relay


def blocks(page: str, language: str) -> list[str]:
    text = (ROOT / "docs/guides" / page).read_text()
    return re.findall(rf"^```{language}\n(.*?)^```", text, re.DOTALL | re.MULTILINE)


class Guides(unittest.TestCase):
    def setUp(self) -> None:
        self.cluster = self.enterContext(empty_cluster())
        self.variables = os.environ | {"PATH": f"{Path(BINARY).parent}:{os.environ['PATH']}"}

    def shell(self, script: str) -> subprocess.Popen[str]:
        """Starts the script. What it leaves running ends with the test."""
        command = ["bash", "-euo", "pipefail", "-c", script + "\nexit"]
        folder, pipe = self.cluster.folder, subprocess.PIPE
        shell = subprocess.Popen(command, cwd=folder, env=self.variables, stdout=pipe, text=True, process_group=0)
        self.cluster.stack.enter_context(shell)
        self.cluster.stack.callback(self.end, shell.pid)
        return shell

    @staticmethod
    def end(group: int) -> None:
        with suppress(ProcessLookupError):
            os.killpg(group, signal.SIGKILL)

    def python(self, code: str) -> str:
        paths = os.pathsep.join(map(os.path.abspath, sys.path))
        variables, command = os.environ | {"PYTHONPATH": paths}, [sys.executable, "-Bc", code]
        return subprocess.check_output(command, cwd=self.cluster.folder, env=variables, text=True, timeout=60)

    def test_a_relay_starts_evaluates_and_tracks(self) -> None:
        cluster = self.cluster
        start_cluster(cluster)
        cluster.run("flag create checkout")
        cluster.run("experiment run checkout --metric purchase")
        node, address = cluster.nodes[1].url, free_address()
        self.variables |= {"FEATUREOPS_SERVER": node, "FEATUREOPS_TOKEN": cluster.tokens["root"]}
        self.variables["TOKEN"] = cluster.create_token("shop", "--role evaluate --role track --in production")
        start, evaluate, track = (
            block.replace("http://127.0.0.1:7400", node).replace("127.0.0.1:7410", address)
            for block in blocks("relay.md", "sh")
        )
        self.shell(f"{start.rstrip()} --listen {address}")
        wait_for("an answer", lambda: '"SPLIT"' in self.shell(f"({evaluate}) 2>/dev/null").communicate()[0])
        for _ in range(2):
            self.assertIn("duplicate", self.shell(f"({track}) 2>/dev/null").communicate()[0])

        def purchases() -> list[float]:
            arms = cluster.read("experiment status checkout-test")["arms"]
            return [arm["metrics"][0]["total"] for arm in arms if "total" in arm["metrics"][0]]

        wait_for("the purchase to count", lambda: purchases() == [1])
        self.assertEqual(received_count(cluster, "purchase"), 1)

    def test_a_region_takes_over_from_its_non_voting_node(self) -> None:
        cluster = self.cluster
        start_cluster(cluster, 2, promote=False)
        home, distant = cluster.nodes.values()
        token = cluster.create_token("shop", "--role evaluate --role track --in production")
        cluster.run("flag create checkout")
        cluster.run("flag on checkout")
        cluster.run("flag create risky")
        cluster.run("flag on risky")
        cluster.run("flag set risky --update --stale-after 5s")
        relay = start_relay(cluster)
        wait_for("the node to catch up", lambda: distant.request("/ofrep/v1/check", {}, token)[0] == 200)
        cluster.run(f"--server {distant.url} token list")
        cluster.run(f"--server {distant.url} backup create {cluster.folder}/earlier.fobackup --local")
        wait_for("the backup's audit record", lambda: "cluster.stream_backup" in cluster.run("audit list"))
        home.kill()
        for server in (relay, distant):
            server.kill()
            server.start(wait=False)
        relay.wait_until_ready()

        def serves(server: Node, flag: str, value: bool) -> bool:
            with suppress(OSError, AssertionError):
                return evaluate_flag(server, flag, "user-1", token)["value"] is value
            return False

        wait_for("the flag", lambda: serves(relay, "checkout", True) and serves(distant, "checkout", True))
        wait_for("the safe variant", lambda: serves(relay, "risky", False))
        self.assertIs(evaluate_flag(relay, "checkout", "user-1", token)["metadata"]["featureopsStale"], True)
        self.assertEqual(report_events(relay, [{"metric": "purchase", "unit": "user-1"}], token)[0], 200)

        backup = cluster.folder / "last.fobackup"
        cluster.run(f"--server {distant.url} backup create {backup} --local")
        logged = [line for line in distant.log.read_text().splitlines() if "streaming a backup" in line]
        self.assertRegex(logged[-1], "root.*with_unit_key.*true")
        wait_for("the node's warning", lambda: "audit log may lack the request" in distant.log.read_text())
        distant.kill()
        cluster.run(f"restore {backup} --data {cluster.folder}/restored")
        options = ["--data", "restored", "--peer-listen", free_address()]
        restored = Node(cluster.stack, *options, folder=cluster.folder, log=cluster.folder / "restored.log")
        cluster.nodes = {1: restored.start()}
        relay.kill()
        relay = start_relay(cluster)
        wait_for("the queued event", lambda: received_count(cluster, "purchase") == 1)
        cluster.run("flag off checkout")
        wait_for("the change", lambda: serves(relay, "checkout", False))

    def test_each_way_to_test_an_application(self) -> None:
        address, peer = free_address(), free_address()
        self.variables |= {"FEATUREOPS_SERVER": f"http://{address}", "TMPDIR": str(self.cluster.folder)}
        self.variables |= {"FEATUREOPS_LISTEN": address, "FEATUREOPS_PEER_LISTEN": peer}
        export, serve = blocks("testing.md", "sh")
        self.assertEqual(self.shell(f"exec 2>serve.log\n{serve}{export}").wait(60), 0)

        imports = "from openfeature import api\nfrom openfeature.evaluation_context import EvaluationContext\n"
        read = 'print(api.get_client().get_boolean_value("checkout", False, EvaluationContext("user-1")))\n'
        fixed_values, real_rules = blocks("testing.md", "python")
        for provider in (fixed_values, real_rules):
            self.assertEqual(self.python(f"{imports}{provider}{read}api.shutdown()"), "True\n", provider)

        connect = f'import featureops\nprovider = featureops.FeatureOpsProvider("http://{address}")\n'
        track = 'api.get_client().track("purchase", EvaluationContext("user-1"))\nassert provider.flush()'
        self.assertEqual(self.python(f"{imports}{connect}api.set_provider_and_wait(provider)\n{read}{track}"), "True\n")
        self.assertIn("purchase", self.shell("featureops event list").communicate()[0])
