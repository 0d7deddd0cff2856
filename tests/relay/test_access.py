"""A relay never serves more than its caller's token allows, and protects its port and its folder."""

import json
import shlex
import shutil
import struct
import subprocess
import unittest

from harness import ROOT, Client, Cluster, Node, wait_for
from relay.deployment import (
    empty_cluster,
    evaluate_flag,
    new_relay,
    received_count,
    relay_metric,
    relay_options,
    report_events,
    start_cluster,
    start_relay,
)

CONTEXT = {"context": {"targetingKey": "user-1"}}
FLAGS = {"shop-public", "shop-hidden", "billing", "staging-only"}
STAGING = {"flagd-selector": "source=staging"}
# After many unknown tokens, an address gets 429 for further ones.
UNKNOWN = (401, 429)
PURCHASE = [{"metric": "purchase", "unit": "user-1"}]
OWN_PROVIDER = b'{"providerId":"featureops-sdk"}'
OWN_HEADERS = {"featureops-sync": "2", "featureops-operators": "1"}


def first_sync_message(
    server: Node, token: str, headers: dict[str, str], message: bytes = OWN_PROVIDER, skip: int = 0
) -> str:
    headers = {"content-type": "application/connect+json", **headers}
    body = struct.pack(">BI", 0, len(message)) + message
    with server.open("/flagd.sync.v1.FlagSyncService/SyncFlags", body, token, headers) as response:
        if response.status != 200:
            return ""
        while True:
            is_last, length = struct.unpack(">BI", response.read(5))
            text: str = response.read(length).decode()
            if is_last or not skip:
                return text
            skip -= 1


class Access(unittest.TestCase):
    cluster: Cluster
    relay: Node

    @classmethod
    def setUpClass(cls) -> None:
        cluster = cls.cluster = cls.enterClassContext(empty_cluster())
        start_cluster(cluster)
        cluster.run("environment set staging")
        cluster.run("flag create shop-public --client")
        cluster.run("flag create shop-hidden")
        cluster.run("flag create billing")
        cluster.run("--environment staging flag create staging-only --here")
        cluster.create_token("service", "--role evaluate --role track --in production")
        cluster.create_token("everywhere", "--role evaluate --role track")
        cluster.create_token("staging", "--role evaluate --role track --in staging")
        cluster.create_token("prefix", "--role evaluate --flags shop-")
        cluster.create_token("page", "--role browser --client-flags --in production")
        cluster.create_token("tracker", "--role track")
        cluster.create_token("viewer", "--role view")
        cls.relay = start_relay(cluster)

    def visible(self, token: str, headers: dict[str, str] | None = None) -> tuple[set[str], set[str]]:
        """The flags that the token can evaluate, and those whose rules it gets. All protocols must agree."""

        def named(text: str) -> set[str]:
            return {flag for flag in FLAGS if flag in text}

        def call(path: str, body: object) -> str:
            status, text = self.relay.request(path, body, token, headers)
            self.assertLess(status, 500, text)
            return text if status == 200 else ""

        flagd = "/flagd.evaluation.v1.Service"
        values = [
            {flag for flag in FLAGS if call(f"/ofrep/v1/evaluate/flags/{flag}", CONTEXT)},
            {flag for flag in FLAGS if call(f"{flagd}/ResolveBoolean", {"flagKey": flag, **CONTEXT})},
            named(call("/ofrep/v1/evaluate/flags", CONTEXT)),
            named(call(f"{flagd}/ResolveAll", CONTEXT)),
        ]
        rules = [
            named(call("/flagd.sync.v1.FlagSyncService/FetchAllFlags", {})),
            named(first_sync_message(self.relay, token, headers or {}, message=b"{}")),
            named(first_sync_message(self.relay, token, OWN_HEADERS | (headers or {}), skip=1)),
        ]
        self.assertEqual(values, values[:1] * len(values))
        self.assertEqual(rules, rules[:1] * len(rules))
        return values[0], rules[0]

    def test_a_token_sees_only_its_flags(self) -> None:
        production, shop = FLAGS - {"staging-only"}, {"shop-public", "shop-hidden"}
        expected: dict[str, tuple[set[str], set[str]]] = {
            "service": (production, production),
            "everywhere": (production, production),
            "prefix": (shop, shop),
            "page": ({"shop-public"}, set()),
            "staging": (set(), set()),
            "tracker": (set(), set()),
            "viewer": (set(), set()),
        }
        for name, flags in expected.items():
            with self.subTest(name):
                self.assertEqual(self.visible(self.cluster.tokens[name]), flags)

    def test_a_provider_that_lacks_the_operators_is_told_to_upgrade(self) -> None:
        for server in (self.cluster.nodes[1], self.relay):
            for headers in ({}, {"featureops-sync": "2"}):
                error = json.loads(first_sync_message(server, self.cluster.tokens["service"], headers))["error"]
                self.assertEqual(error["code"], "failed_precondition")
                self.assertIn("upgrade the SDK", error["message"])

    def test_a_flag_that_is_off_does_not_serve_the_safe_variant_on(self) -> None:
        token = self.cluster.tokens["service"]
        self.cluster.run("flag set cache --type boolean --variant on=true --variant off=false --default on --safe on")
        self.cluster.run("flag off cache")
        self.assertIs(self.cluster.read("flag get cache")["disabledServesOff"], True)

        def served() -> object:
            _, text = self.relay.request("/ofrep/v1/evaluate/flags/cache", CONTEXT, token)
            return json.loads(text).get("variant")

        wait_for("the flag to be off", lambda: served() == "off")
        self.cluster.run("trip cache --reason test")
        wait_for("the safe variant", lambda: served() == "on")

    def test_another_environment_is_not_answered_from_this_one(self) -> None:
        for name in ("everywhere", "staging"):
            with self.subTest(name):
                token = self.cluster.tokens[name]
                self.assertEqual(self.visible(token, STAGING), (set(), set()))
                self.assertIn(report_events(self.relay, PURCHASE, token, environment="staging")[0], range(400, 500))

    def test_a_missing_or_unknown_token_is_refused(self) -> None:
        service = self.cluster.tokens["service"]
        for token in ("", service[:-8] + "00000000"):
            self.assertEqual(self.visible(token), (set(), set()))
            self.assertIn(self.relay.request("/ofrep/v1/check", {}, token)[0], UNKNOWN)
            self.assertIn(report_events(self.relay, PURCHASE, token)[0], UNKNOWN)
        self.assertEqual(self.relay.request("/ofrep/v1/check", {}, service)[0], 200)

    def test_a_new_token_works_until_it_is_revoked(self) -> None:
        token = self.cluster.create_token("brief", "--role evaluate --role track")
        wait_for("the new token", lambda: self.relay.request("/ofrep/v1/check", {}, token)[0] == 200)
        self.assertIn("billing", self.visible(token)[0])
        self.cluster.run("token revoke brief")
        wait_for("the revocation", lambda: self.relay.request("/ofrep/v1/check", {}, token)[0] in UNKNOWN)
        self.assertEqual(self.visible(token), (set(), set()))
        self.assertIn(report_events(self.relay, PURCHASE, token)[0], UNKNOWN)

    def test_tracking_needs_the_role_and_the_environment(self) -> None:
        # A relay is not told of other environments' tokens.
        for name, statuses in (("prefix", (403,)), ("staging", UNKNOWN), ("tracker", (200,)), ("page", (200,))):
            answer = report_events(self.relay, PURCHASE, self.cluster.tokens[name], environment="production")
            self.assertIn(answer[0], statuses, (name, answer))
        wait_for("the queue to empty", lambda: relay_metric(self.relay, "queued_bytes") == 0)
        self.assertEqual(received_count(self.cluster, "purchase"), 2)

    def test_an_admin_cannot_manage_the_cluster_through_it(self) -> None:
        for line in ("flag list", "flag on billing", "token list", "flag explain billing --unit user-1"):
            self.assertNotEqual(self.cluster.attempt(f"--server {self.relay.url} {line}").returncode, 0, line)

    def refusal(self, data: str, listen: str) -> str:
        operator = Client(cwd=self.cluster.folder)
        operator.command_seconds = 30
        return operator.refused(shlex.join(["relay", *relay_options(self.cluster, data), "--listen", listen]))

    def test_a_folder_takes_one_relay(self) -> None:
        self.assertRegex(self.refusal("relay", "127.0.0.1:0"), "in use|another")
        self.assertEqual(self.relay.request("/readyz")[0], 200)

    def test_it_listens_beyond_loopback_only_with_tls(self) -> None:
        self.assertIn("--tls-cert", self.refusal("open", "0.0.0.0:0"))

        script = shutil.copy(ROOT / "nodes/deploy/compose/certificates.sh", self.cluster.folder)
        subprocess.run([script], check=True, capture_output=True)
        tls = ["--tls-cert", "certificates/relay.pem", "--tls-key", "certificates/relay.key"]
        relay = new_relay(self.cluster, "open", *tls)
        relay.listen = relay.address.replace("127.0.0.1", "0.0.0.0")
        relay.ca_cert = self.cluster.folder / "certificates/ca.pem"
        relay.start()
        self.assertIs(evaluate_flag(relay, "billing", "user-1", self.cluster.tokens["service"])["value"], False)
        status, text = relay.request("/ofrep/v1/evaluate/flags/billing", CONTEXT)
        self.assertEqual((status, "value" in json.loads(text)), (401, False))
        self.assertEqual(relay.request("/metrics")[0], 401)
        self.assertEqual(relay.request("/metrics", token=self.cluster.tokens["viewer"])[0], 200)
