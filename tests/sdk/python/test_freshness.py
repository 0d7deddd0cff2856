"""Providers leave a server that is behind, never go back in time, and honour `--stale-after`."""

import time
from typing import Any

from featureops import FeatureOpsProvider
from openfeature import api
from openfeature.client import OpenFeatureClient
from openfeature.evaluation_context import EvaluationContext

from harness import wait_for_value
from sdk.python.node_test import NodeTest

ADA = EvaluationContext("ada", {"plan": "team"})
SWITCH = '--type string --variant new=new --variant old=old --default old --safe old --rule plan=\\"team\\"->new'


def read(client: OpenFeatureClient, flag: str, context: EvaluationContext = ADA) -> tuple[str, object]:
    details = client.get_string_details(flag, "fallback", context)
    return details.value, details.reason


def statuses(*clients: OpenFeatureClient) -> list[str]:
    return [client.get_provider_status().value for client in clients]


class Freshness(NodeTest):
    def client(self, name: str, url: str | list[str], **options: Any) -> OpenFeatureClient:
        provider: FeatureOpsProvider = self.provider(url, **options)
        api.set_provider_and_wait(provider, name)
        return api.get_client(name)

    def test_a_trip_arrives_although_the_first_server_is_cut_off(self) -> None:
        self.node.read(f"flag set leave {SWITCH}")
        edge, link = self.edge()
        clients = [self.client(str(mode), [edge, self.url], in_process=mode) for mode in (False, True)]
        self.assertEqual([read(client, "leave")[0] for client in clients], ["new", "new"])
        link.mode = "down"
        self.node.read("trip leave --reason test")
        wait_for_value(lambda: [read(client, "leave")[0] for client in clients], ["old", "old"])
        self.assertEqual(statuses(*clients), ["READY", "READY"])

    def test_a_stale_server_does_not_undo_a_trip(self) -> None:
        for flag in ("undo", "unread"):
            self.node.read(f"flag set {flag} {SWITCH}")
        (edge, link), node, frozen = self.edge(), self.relay(), self.relay("hung")
        link.mode = "down"
        self.node.read("trip undo --reason test")
        self.expect_current(edge, False)
        urls = [node.url, edge, frozen.url]
        remote = self.client("remote", urls, fetches_rules=False, timeout=3)
        local = self.client("local", urls, in_process=True, timeout=10)
        self.assertEqual([read(remote, "undo")[0], read(local, "undo")[0]], ["old", "old"])
        node.mode = "down"
        self.assertEqual(read(remote, "undo", EvaluationContext("ben", {"plan": "team"})), ("old", "STALE"))
        # Where the provider knows nothing better, the stale answer serves, and the frozen address costs no time.
        answers = [remote.get_string_details("unread", "fallback", ADA) for _ in range(30)]
        self.assertEqual({(own.value, own.flag_metadata["featureopsStale"]) for own in answers}, {("new", True)})
        self.assertEqual(frozen.evaluations("unread"), 0)
        wait_for_value(lambda: statuses(remote, local), ["STALE", "STALE"])
        # Without any answer, this would be an error by now.
        time.sleep(6)
        self.assertEqual([read(remote, "undo")[0], read(local, "undo")[0]], ["old", "old"])
        self.assertEqual(statuses(remote, local), ["STALE", "STALE"])
        node.mode = "up"
        wait_for_value(lambda: statuses(remote, local), ["READY", "READY"])

    def test_stale_after_holds_for_rules_and_remembered_answers(self) -> None:
        self.node.read(f"flag set careful {SWITCH} --stale-after 4s")
        self.node.read(f"flag set dependent {SWITCH} --prerequisite careful=new")
        self.node.read(f"flag set patient {SWITCH}")
        (edge, link), node = self.edge(), self.relay()
        cut_off = self.client("cut-off", edge, in_process=True)
        alone = self.client("alone", node.url, in_process=True)
        remote = self.client("remote", node.url, fetches_rules=False)
        clients = [cut_off, alone, remote]
        for flag in ("careful", "dependent", "patient"):
            wait_for_value(lambda: {read(client, flag)[0] for client in clients}, {"new"})  # noqa: B023
        link.mode = node.mode = "down"
        wait_for_value(lambda: {read(client, "careful") for client in clients}, {("old", "STALE")})
        wait_for_value(lambda: "new" in [read(client, "dependent")[0] for client in clients], False)
        self.assertEqual({read(client, "patient")[0] for client in clients}, {"new"})
        link.mode = node.mode = "up"
        wait_for_value(lambda: {read(client, "careful") for client in clients}, {("new", "TARGETING_MATCH")})

    def test_rules_are_downloaded_only_after_a_change(self) -> None:
        self.node.read(f"flag set large --type string --variant text={'x' * 20_000} --default text")
        node = self.relay()
        _, client = self.connect(node.url, in_process=True)
        loaded = node.received
        self.assertGreater(loaded, 20_000)
        node.mode = "down"
        self.expect_status("STALE")
        node.mode = "up"
        self.expect_status("READY")
        reconnected = node.received
        wait_for_value(lambda: node.received > reconnected, True)
        self.assertLess(node.received - loaded, 5_000)
        self.node.read("flag set large --update --variant text=short")
        wait_for_value(lambda: read(client, "large")[0], "short")
