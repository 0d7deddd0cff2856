"""The published nginx configuration and the gRPC guide, as written except for addresses and paths."""

import json
import os
import re
import subprocess
import sys
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc

from deploy.proxy import CONFIGURATION, frozen, share_tokens, start_balancer, start_proxy
from harness import ROOT, Client, free_address, wait_for
from relay.deployment import empty_cluster, evaluate_flag, report_events, start_cluster, start_relay

# flagd's ResolveBooleanRequest for the flag.
RESOLVE_REQUEST = b"\x0a\x08checkout"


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
        cluster = self.cluster
        proxy = start_proxy(cluster, [free_address(), cluster.address, cluster.address])
        certificate = proxy.ca_cert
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


class HostNames(unittest.TestCase):
    def test_a_host_name_selects_the_environment_over_grpc_and_http(self):
        cluster = self.enterContext(empty_cluster())
        cluster.settings = {"flagd_authorities": "staging.flags.example=staging"}
        start_cluster(cluster)
        for line in ("environment set staging", "flag create checkout", "flag on checkout --environment staging"):
            cluster.run(line)
        token = cluster.create_token("shop", "--role evaluate")
        proxy = start_proxy(cluster)

        for host, variant in (("staging.flags.example", "on"), ("flags.example", "off")):
            answer = proxy.post("/ofrep/v1/evaluate/flags/checkout", {"context": {}}, {"host": host}, token)[1]
            self.assertEqual(answer["variant"], variant)

            credentials = grpc.ssl_channel_credentials(proxy.ca_cert.read_bytes())
            options = [("grpc.ssl_target_name_override", host)]
            channel = self.enterContext(grpc.secure_channel(proxy.address, credentials, options))
            metadata = [("authorization", f"Bearer {token}")]
            resolve = channel.unary_unary("/flagd.evaluation.v1.Service/ResolveBoolean")
            self.assertTrue(resolve(RESOLVE_REQUEST, metadata=metadata).count(bytes([len(variant)]) + variant.encode()))

            sync = channel.unary_stream("/flagd.sync.v1.FlagSyncService/SyncFlags")(b"", metadata=metadata)
            self.assertIn(f'"defaultVariant":"{variant}"'.encode(), next(sync))

    def test_no_stream_of_the_api_has_a_time_limit(self):
        limited = re.findall(r"location ~ (\S+) \{[^}]*_read_timeout", CONFIGURATION.read_text())
        self.assertEqual(len(limited), 2)
        for file in (ROOT / "proto/featureops/v1").glob("*.proto"):
            for method in re.findall(r"rpc (\w+)\(.*returns \(stream ", file.read_text()):
                is_limited = any(re.search(pattern, f"/featureops.v1.AnyService/{method}") for pattern in limited)
                # The location for calls in which the client streams comes first.
                self.assertTrue(method == "EvaluateStream" or not is_limited, method)


class FailingNodes(unittest.TestCase):
    def setUp(self):
        self.cluster = self.enterContext(empty_cluster())
        start_cluster(self.cluster, 3)
        share_tokens(self.cluster)
        self.cluster.run("cluster transfer-leader 1")

    def create_flags(self, keys):
        for key in keys:
            self.cluster.run(f"flag create {key}")
            self.cluster.run(f"flag on {key}")

    def trip_by_json(self, server, key):
        request = {"name": f"environments/production/flags/{key}", "reason": "errors", "requestId": key}
        return server.try_call("AdministrationService/TripFlag", request)

    def at_addresses(self, addresses):
        client = Client(",http://".join(addresses))
        client.tokens = self.cluster.tokens
        return client

    def trip_past(self, hung):
        """Uses every way to a kill switch at once. Each way meets the hung node first."""
        nodes = self.cluster.nodes
        addresses = [nodes[hung].address, *(node.address for number, node in nodes.items() if number != hung)]
        command_proxy = start_proxy(self.cluster, addresses)
        json_proxy = start_proxy(self.cluster, addresses)
        # It passes connections on in turn, and never gives up on one.
        balancer = self.at_addresses([start_balancer(self.cluster.stack, addresses)])
        commands = {"proxy": command_proxy, "several": self.at_addresses(addresses), "balancer": balancer}
        self.create_flags([*commands, "json"])

        with frozen(nodes[hung]), ThreadPoolExecutor(4) as pool:
            line = "trip {} --reason errors --request-timeout 30s"
            runs = [pool.submit(client.run, line.format(key)) for key, client in commands.items()]
            self.assertEqual(self.trip_by_json(json_proxy, "json")[0], 200)
            for run in runs:
                self.assertIn("tripped flag", run.result())
            for key in (*commands, "json"):
                self.at_addresses(addresses[1:]).run(f"resume {key} --reason fixed")

        # The node now reads the requests that it was sent. None of them may undo the resume.
        wait_for("the node to catch up", lambda: nodes[hung].attempt("flag list").returncode == 0)
        self.cluster.wait_for_tick()
        for key in (*commands, "json"):
            self.assertNotIn("trip", nodes[hung].read(f"flag get {key}"))
            records = nodes[hung].read(f"audit list --flag {key}")["records"]
            self.assertEqual([record["action"] for record in records].count("flag.trip"), 1, records)

    def test_a_kill_switch_passes_a_hung_follower_and_takes_effect_once(self):
        self.trip_past(hung=3)

    def test_a_kill_switch_passes_a_hung_leader_and_takes_effect_once(self):
        self.trip_past(hung=1)

    def test_without_a_majority_writes_get_the_documented_statuses(self):
        nodes = self.cluster.nodes
        self.create_flags(["checkout"])
        proxy = start_proxy(self.cluster)

        # The leader takes this write into its log, and then waits for the others in vain.
        nodes[2].kill()
        nodes[3].kill()
        with ThreadPoolExecutor(4) as pool:
            direct = pool.submit(self.trip_by_json, nodes[1], "checkout")
            proxied = [pool.submit(self.trip_by_json, proxy, "checkout") for _ in range(3)]
        for status, error in (call.result() for call in (direct, *proxied)):
            self.assertIn(status, (503, 504), error)
            self.assertTrue(error["code"] and error["reason"] and error["message"], error)

        ended = proxy.attempt("trip checkout --reason errors")
        self.assertIn(ended.returncode, (6, 7), ended.stderr)

        nodes[1].kill()
        self.assertEqual(proxy.try_call("FlagService/SetFlag", {})[1]["reason"], "NO_NODE")
        self.assertIn("no node behind the proxy", proxy.refused("flag list"))
