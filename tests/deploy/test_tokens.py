"""Rotating and revoking tokens, and the role that only uploads code references."""

import json
import os
import unittest
from contextlib import contextmanager

from harness import Client, wait_for
from relay.deployment import empty_cluster, start_cluster, start_relay

EVALUATION = ("/ofrep/v1/evaluate/flags/banner", {"context": {}})
REFUSED = 4
NOT_PERMITTED = 9


class Tokens(unittest.TestCase):
    def setUp(self):
        self.cluster = self.enterContext(empty_cluster())
        start_cluster(self.cluster)
        self.node = self.cluster.nodes[1]
        self.cluster.run("flag create banner")
        self.cluster.run("flag on banner")

    @contextmanager
    def acting_as(self, name):
        self.cluster.user = name
        yield
        self.cluster.user = "root"

    def rotate(self, line):
        return self.cluster.read(f"token rotate {line}")["secret"]

    def test_an_old_secret_works_during_its_overlap_at_nodes_and_relays(self):
        first = self.cluster.create_token("shop", "--role evaluate --in production")
        servers = [self.node, start_relay(self.cluster)]

        def statuses(*secrets):
            return {tuple(server.request(*EVALUATION, secret)[0] for secret in secrets) for server in servers}

        second = self.rotate("shop --expires +30d")
        wait_for("both secrets", lambda: statuses(first, second) == {(200, 200)})
        (earlier,) = self.cluster.read("token get shop")["earlierSecrets"]
        self.assertIn(earlier["keyId"], first)
        self.assertIn("lastUseTime", earlier)

        # A shorter overlap also ends the secrets before it.
        third = self.rotate("shop --overlap 2s")
        wait_for("the end of the overlap", lambda: statuses(first, second, third) == {(401, 401, 200)})
        self.assertIn("rotated", self.node.request(*EVALUATION, second)[1])
        fourth = self.rotate("shop --overlap 0")
        wait_for("the end at once", lambda: statuses(third, fourth) == {(401, 200)})

        fifth = self.rotate("shop")
        self.cluster.run(f"token revoke {fourth}")
        wait_for("the revocation", lambda: statuses(fourth, fifth) == {(401, 401)})
        self.assertIn("the relay", self.cluster.attempt("token revoke edge --dry-run").stderr)

    def test_a_schedule_outlasts_a_rotation_and_is_named_when_its_token_loses_its_rights(self):
        self.cluster.create_token("ci", "--role edit --role view")
        with self.acting_as("ci"):
            self.cluster.run("flag off banner --at +2d")
        self.rotate("ci --overlap 0")

        def failures():
            timeline = self.cluster.read("schedule list --flag banner")["timeline"]
            return [step["failure"] for step in timeline if "failure" in step]

        self.assertEqual(failures(), [])
        self.assertIn("changes banner in production", self.cluster.run("token get ci"))
        for line in ("token revoke ci --dry-run", "token update ci --remove-role edit"):
            self.assertRegex(self.cluster.attempt(line).stderr, "changes banner in production .* will fail")
        self.assertEqual(len(failures()), 1)
        self.assertIn("it will fail", self.cluster.run("schedule list"))
        self.cluster.run("token update ci --add-role edit")
        self.assertEqual(failures(), [])
        self.assertEqual([own["flag"] for own in self.cluster.read("token revoke ci")["dependents"]], ["banner"])

    def test_a_default_environment_limits_a_new_token_and_changes_no_shared_setting(self):
        cluster = self.cluster
        cluster.run("environment set staging")
        config = cluster.folder / "client.toml"
        config.write_text('environment = "production"\n')
        settings = cluster.read("history status")["settings"]

        for name, variable, value, other in (
            ("by-variable", "FEATUREOPS_ENVIRONMENT", "staging", "production"),
            ("by-file", "FEATUREOPS_CONFIG", str(config), "staging"),
        ):
            with self.subTest(name):
                client = Client(cluster.address, variables={**os.environ, variable: value})
                client.tokens = cluster.tokens
                client.create_token(name, "--role edit")
                client.run(f"flag create {name} --here", name)
                cluster.run(f"--environment {other} flag list", name, code=NOT_PERMITTED)

                refusal = client.run("history set --keep coupon", code=REFUSED, with_stderr=True)
                self.assertIn("covers all environments", refusal)
                self.assertEqual(cluster.read("history status")["settings"], settings)

        client.run("history set --keep coupon --yes")
        self.assertNotEqual(cluster.read("history status")["settings"], settings)

    def test_one_admin_never_expires_and_the_refusal_says_so(self):
        self.cluster.create_token("quarter", "--role admin --expires +90d")
        for line in ("token revoke root", "token rotate root --expires +1d", "token update root --role view"):
            self.assertIn("no scope and no expiry", self.cluster.attempt(line).stderr)

    def test_the_role_scan_uploads_references_and_does_nothing_else(self):
        source = self.cluster.folder / "shop"
        source.mkdir()
        (source / "page.html").write_text("<p data-flag='banner'>")
        self.cluster.run("flag create unused")
        self.cluster.create_token("scanner", "--role scan --in production")
        with self.acting_as("scanner"):
            survey = self.cluster.read(f"stale scan {source} --upload --repository shop")
            self.assertEqual(survey["unreferenced"], ["unused"])
            for line in ("flag off banner", "flag list", "flag get banner", "stale report", "stale delete-scan shop"):
                self.assertIn("lacks the required role", self.cluster.attempt(line).stderr, line)
        self.assertEqual(self.node.request(*EVALUATION, self.cluster.tokens["scanner"])[0], 403)
        self.assertIn("code", self.cluster.read("stale explain banner"))

    def test_a_script_cannot_delete_an_environment_in_use(self):
        for name in ("asia", "old"):
            self.cluster.run(f"environment set {name}")
        self.cluster.create_token("app", "--role evaluate --in asia")
        self.assertEqual(self.cluster.attempt("environment delete asia").returncode, 4)
        self.cluster.run("environment delete old --if-unused")
        self.assertIn("asia", self.cluster.run("environment list"))

    def test_a_value_that_is_nested_too_deeply_is_a_bad_request(self):
        value = json.loads('{"a":' * 40 + "1" + "}" * 40)
        flag = {"name": "environments/production/flags/deep", "variants": {"a": value}}
        status, text = self.node.request(
            "/featureops.v1.FlagService/SetFlag", {"flag": flag}, self.cluster.tokens["root"]
        )
        self.assertEqual((status, "nested too deeply" in text), (400, True))
