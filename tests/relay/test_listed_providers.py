"""Real providers appear in `token apps`, each in one row."""

import unittest

from featureops import FeatureOpsProvider
from openfeature import api
from openfeature.evaluation_context import EvaluationContext

from harness import wait_for
from relay.deployment import empty_cluster, received_count, start_cluster, start_relay


class ListedProviders(unittest.TestCase):
    def test_evaluations_rules_and_events_of_a_provider_share_a_row(self) -> None:
        cluster = self.enterContext(empty_cluster())
        start_cluster(cluster)
        cluster.run("environment set staging")
        cluster.run("flag create banner")
        token = cluster.create_token("shop", "--role evaluate --role track")
        relay = start_relay(cluster)
        self.addCleanup(api.shutdown)

        providers = {
            "café api": FeatureOpsProvider(relay.url, token=token, app_name="café api", timeout=30),
            "worker": FeatureOpsProvider(
                cluster.url, token=token, app_name="worker", timeout=30, environment="staging", in_process=True
            ),
        }
        for name, provider in providers.items():
            api.set_provider_and_wait(provider, name)
            client = api.get_client(name)
            self.assertIsNone(client.get_boolean_details("banner", True, EvaluationContext("ada")).error_code)
            client.track("purchase", EvaluationContext("ada"))
        api.shutdown()
        wait_for("the relay's event", lambda: received_count(cluster, "purchase") == 1)
        relay.stop()

        fields = ("name", "sdk", "mode", "environment", "token")
        rows = cluster.read("token apps")["applications"]
        self.assertEqual(
            [tuple(row.get(field) for field in fields) for row in rows],
            [
                ("café api", "featureops-python", "REMOTE", "production", "shop"),
                ("worker", "featureops-python", "IN_PROCESS", "staging", "shop"),
            ],
        )
        for row in rows:
            self.assertRegex(row["sdkVersion"], r"^\d+\.\d+\.\d+")
