"""A relay as a member of the cluster, and the checks of what expires or delivers."""

import json
import signal
import unittest

from harness import free_address, wait_for
from relay.deployment import empty_cluster, relay_metric, report_events, start_cluster, start_relay


class Membership(unittest.TestCase):
    def setUp(self):
        self.cluster = self.enterContext(empty_cluster())

    def failing(self):
        checks = json.loads(self.cluster.attempt("doctor -o json").stdout)["checks"]
        return {check["name"]: check["detail"] for check in checks if not check.get("ok")}

    def relays(self):
        return [relay["name"] for relay in self.cluster.read("cluster members").get("relays", [])]

    def test_a_relay_without_a_valid_token_is_named_until_its_file_has_one(self):
        cluster = self.cluster
        start_cluster(cluster)
        relay = start_relay(cluster, "--name", "osaka")
        wait_for("the relay's report", lambda: self.relays() == ["osaka"])
        cluster.run("token revoke edge")
        self.assertIn("osaka has a token that was revoked", self.failing()["relays"])
        wait_for("the relay to be unready", lambda: relay.request("/readyz")[0] == 503)
        (cluster.folder / "edge.token").write_text(cluster.create_token("next", "--role relay --in production"))
        relay.wait_until_ready()
        wait_for("the check to pass", lambda: "relays" not in self.failing())
        relay.process.terminate()
        wait_for("the relay to leave", lambda: not self.relays())

    def test_a_relay_checks_events_and_its_callers_tokens_as_a_node_does(self):
        cluster = self.cluster
        start_cluster(cluster)
        token = cluster.create_token("till", "--role track --in production --expires +3d")
        relay = start_relay(cluster, "--name", "osaka")
        invalid = [{"metric": "sale"}, {"metric": "sale", "unit": "u", "attributes": {"note": "x" * 9_000}}]
        answer = report_events(relay, invalid, token)
        wait_for("the relay's check", lambda: "osaka fails its check of tokens" in self.failing().get("relays", ""))
        for series in ('check_failing{check="tokens"} 1', "disk_free_bytes ", "token_expiry_timestamp_seconds "):
            self.assertIn(f"\nfeatureops_{series}", relay.request("/metrics")[1])
        self.assertIn("OVERSIZED", answer[1])
        self.assertEqual(answer, report_events(cluster.nodes[1], invalid, token))
        self.assertEqual(relay_metric(relay, "dropped_events_total"), 0)

    def test_a_webhook_that_delivers_nothing_fails_a_check(self):
        cluster = self.cluster
        start_cluster(cluster)
        cluster.run(f"webhook create pager --url {cluster.nodes[1].url}/no-such-page")
        cluster.run("webhook ping pager")
        wait_for("the check", lambda: "pager in production" in self.failing().get("webhooks", ""))
        self.assertIn("featureops_webhooks_failing 1", cluster.nodes[1].get("/metrics", cluster.secret()))

    def test_the_kill_switch_passes_a_dead_address_and_a_frozen_leader(self):
        cluster = self.cluster
        start_cluster(cluster, 3)
        cluster.run("flag create till")
        cluster.nodes[1].process.send_signal(signal.SIGSTOP)
        servers = ",".join([free_address(), *(node.url for node in cluster.nodes.values())])
        report = cluster.run(f"--server {servers} --request-timeout 40s trip till --reason errors")
        self.assertIn("2 of 3 nodes", report)
