"""The list of connected applications, and the record of when secrets were used, on real nodes and relays."""

import unittest
import uuid
from typing import Any
from urllib.parse import quote

import grpc

from harness import Client, wait_for
from relay.deployment import REPORT, empty_cluster, new_relay, start_cluster, start_relay

OFREP = "/ofrep/v1/evaluate/flags/banner"
EVALUATE = "/featureops.v1.EvaluationService/Evaluate"
SYNC = "/flagd.sync.v1.FlagSyncService/SyncFlags"


def named(name: str) -> dict[str, str]:
    return {"x-user-agent": f"featureops-node/9.1.0 mode/remote app/{quote(name, safe='')}"}


class Applications(unittest.TestCase):
    def start(self, size: int = 1) -> None:
        self.cluster = self.enterContext(empty_cluster())
        start_cluster(self.cluster, size)
        self.node = self.cluster.nodes[1]
        self.cluster.run("flag create banner")
        self.cluster.run("environment set staging")
        self.cluster.run("--environment staging flag create banner --here")
        self.shop = self.cluster.create_token("shop", "--role evaluate --role track --in production")

    def evaluate(self, server: Client, name: str, token: str) -> None:
        wait_for("an answer", lambda: server.request(OFREP, {"context": {}}, token, named(name))[0] == 200)

    def rows(self, who: str = "", options: str = "") -> dict[str, Any]:
        listed = self.cluster.read(f"token apps {options}", who).get("applications", [])
        return {row.get("name", ""): row for row in listed}

    def gaps(self, token: str) -> list[tuple[str, str]]:
        gaps = self.cluster.read(f"token get {token}").get("missingUses", [])
        return [(gap["cause"], gap.get("relay") or gap.get("node")) for gap in gaps]

    def open_stream(self, server: Client, name: str, token: str, request: bytes = b"") -> None:
        options = [("grpc.primary_user_agent", f"app/{name}")]
        channel = self.enterContext(grpc.insecure_channel(server.address, options))
        self.stream = channel.unary_stream(SYNC)(request, metadata=[("authorization", f"Bearer {token}")])
        next(self.stream)

    def test_every_node_knows_every_use_also_after_a_rolling_restart(self) -> None:
        self.start(3)
        cluster = self.cluster
        relay = start_relay(cluster)
        cluster.create_token("idle", "--role evaluate --in production")
        new_secret = cluster.read("token rotate shop")["secret"]
        self.evaluate(relay, "forgotten", self.shop)
        self.evaluate(cluster.nodes[3], "deployed", new_secret)
        wait_for("both applications", lambda: self.rows().keys() == {"forgotten", "deployed"})
        wait_for("all reports", lambda: not self.gaps("idle"))

        def answer(node: Client) -> Any:
            node.tokens = cluster.tokens
            token = node.read("token get shop", "root")
            times = token["earlierSecrets"][0]["lastUseTime"], token["currentSecretUseTime"]
            return times, node.read("token apps", "root")

        before = answer(self.node)
        self.assertEqual([name for name, row in self.rows().items() if "oldSecretTime" in row], ["forgotten"])
        for server in (*cluster.nodes.values(), relay):
            server.stop()
            server.start()
        wait_for("all reports", lambda: not self.gaps("idle"))
        for node in cluster.nodes.values():
            self.assertEqual(answer(node), before)
        self.assertRegex(cluster.run("token get idle"), "last used +never")

    def test_a_crash_or_an_older_relay_is_named_instead_of_never(self) -> None:
        self.start()
        cluster = self.cluster
        cluster.create_token("tester", "--role evaluate --in staging")
        relay = start_relay(cluster, "--name", "osaka")
        wait_for("the relay", lambda: cluster.read("cluster status").get("relays") and not self.gaps("shop"))

        relay.kill()
        relay.start()
        wait_for("the crash", lambda: self.gaps("shop") == [("LOST", "osaka")])
        self.assertRegex(cluster.run("token get shop"), "(?s)last used +unknown.*relay osaka ended without")

        # A relay of an older release sends only its status.
        cluster.call("RelayService/ReportRelay", status={"name": "lima", "id": "0a"})
        self.assertIn(("NOT_REPORTING", "lima"), self.gaps("shop"))
        for line in ("token list", "token apps"):
            self.assertIn("relay lima has reported no uses", cluster.run(line))
        self.assertRegex(cluster.run("token get tester"), "last used +never")

        self.node.kill()
        self.node.start()
        wait_for("the node's crash", lambda: self.gaps("tester") == [("LOST", "1")])

    def test_a_relays_whole_run_during_an_outage_is_named_instead_of_never(self) -> None:
        self.start()
        relay = start_relay(self.cluster, "--name", "osaka")
        wait_for("the relay", lambda: self.cluster.read("cluster status").get("relays") and not self.gaps("shop"))
        relay.stop()
        self.node.stop()

        relay.start()
        self.evaluate(relay, "unheard", self.shop)
        relay.stop()

        self.node.start()
        relay.start()
        wait_for("the unheard run", lambda: self.gaps("shop") == [("LOST", "osaka")])
        self.assertRegex(self.cluster.run("token get shop"), "last used +unknown")

    def test_each_protocol_is_listed_with_its_environment_for_those_who_may_view_it(self) -> None:
        self.start()
        cluster, node = self.cluster, self.node
        token = cluster.create_token("everywhere", "--role evaluate --role track")
        in_staging = {"environment": "staging"}
        node.request(OFREP, {"context": {}}, token, named("ofrep") | {"flagd-selector": "source=staging"})
        node.request(EVALUATE, {"flag": "banner", **in_staging}, token, named("native"))
        node.request(REPORT, {"batchId": str(uuid.uuid4()), **in_staging}, token, named("events"))
        self.open_stream(node, "stream", token, b"\x12\x07staging")
        node.request("/flagd.evaluation.v2.Service/ResolveBoolean", {"flagKey": "banner"}, token, named("flagd"))
        node.request(EVALUATE, {"flag": "banner", "environment": "stagign"}, token, named("typo"))
        node.request(OFREP, {"context": {}}, token, {"user-agent": "curl/8.5.0"})
        node.request(OFREP, {"context": {}}, token[:-1], named("refused"))

        rows = self.rows()
        expected = dict.fromkeys(("ofrep", "native", "events", "stream"), "staging")
        others = {"flagd": "production", "": "production", "typo": None}
        self.assertEqual({name: row.get("environment") for name, row in rows.items()}, expected | others)
        self.assertEqual({row["token"] for row in rows.values()}, {"everywhere"})
        self.assertEqual([rows[name]["sdk"] for name in ("", "stream")], ["curl", "grpc-python"])
        self.assertRegex(cluster.run("token apps"), r"ofrep +featureops-node 9\.1\.0, remote +staging")

        cluster.create_token("tester", "--role view --in staging")
        self.assertEqual(self.rows("tester").keys(), expected.keys())
        self.assertEqual(self.rows(options="--in staging").keys(), expected.keys())
        self.assertNotIn("everywhere", cluster.run("token apps -o json", "tester"))
        self.assertIn("limited to", cluster.refused("token apps --in production", "tester"))
        self.assertIn("lacks the required role", cluster.refused("token apps", "shop"))
        self.assertIn("stagign", cluster.refused("token apps --in stagign"))

    def test_names_are_plain_text_and_one_token_cannot_crowd_out_another(self) -> None:
        self.start()
        cluster = self.cluster
        site = cluster.create_token("site", "--role browser --client-flags=false --in production")
        self.evaluate(self.node, f"<b>\x1b[2J\n{self.shop}", self.shop)
        for number in range(210):
            self.evaluate(self.node, f"{'é' * 60}{number}", site)
        self.evaluate(self.node, "late", self.shop)

        rows = self.rows()
        self.assertEqual(len(rows), 202)
        self.assertIn(f"<b> [2J {self.shop[:20]}[redacted]", rows)
        self.assertIn("token site had too many applications", cluster.run("token apps"))
        self.assertEqual(self.gaps("site"), [])

        first = cluster.call("UsageService/ListApplications", pageSize=150)
        second = cluster.call("UsageService/ListApplications", pageSize=150, pageToken=first["nextPageToken"])
        self.assertEqual([row["name"] for row in first["applications"] + second["applications"]], list(rows))

    def test_a_silent_stream_stays_listed_and_a_silent_relay_is_named(self) -> None:
        self.start()
        relay = start_relay(self.cluster, "--name", "osaka")
        new_relay(self.cluster, "idle", "--name", "lima").start()
        self.evaluate(relay, "distant", self.shop)
        self.open_stream(self.node, "stream", self.shop)
        wait_for("both applications", lambda: len(self.rows()) == 2)
        before = self.rows()

        # The idle relay must keep reporting.
        relay.kill()
        wait_for("the silence", lambda: self.gaps("shop") == [("SILENT", "osaka")], seconds=150, pause=2)
        after = self.rows()
        self.assertGreater(after["stream"]["lastSeenTime"], before["stream"]["lastSeenTime"])
        self.assertEqual(after["distant"], before["distant"])
