"""An evaluation that could not check a rule enrolls nobody, on a node and in a relay."""

import signal
import unittest
from typing import Any

from connectors.servers import Redis, Sandbox, connector_count, wait_healthy
from harness import Client, Cluster, wait_for, wait_for_value
from relay.deployment import relay_metric
from relay.gateway import Gateway
from relay.sync_stream import poll

EXCLUDED = [f"enterprise-{number}" for number in range(12)]
STORE = "featureopsFeatureStore"


class FailedLookups(unittest.TestCase):
    def setUp(self) -> None:
        sandbox = self.enterContext(Sandbox())
        self.redis = Redis(sandbox)
        for user in EXCLUDED:
            self.redis.run(f"hset user:{user} plan enterprise")
        settings = {"redis.url": self.redis.url, "redis.attributes": "plan,spend:number", "redis.timeout_ms": 1_000}
        self.cluster = Cluster(sandbox, settings=settings, logs=True)
        self.node = self.cluster.nodes[1]
        self.cluster.create_token("root", "--role admin")
        self.token = self.cluster.create_token("service", "--role evaluate --in production")
        wait_healthy(self.cluster, "redis")

        self.cluster.run("""segment set large --clause 'plan = "enterprise"'""")
        for flag in ("checkout", "menu"):
            self.cluster.run(f"flag create {flag}")
        self.cluster.run("flag set checkout --update --rule 'in-segment(large) -> off'")
        self.cluster.run("experiment run checkout --metric purchase")
        self.cluster.run("experiment run menu --metric purchase")

    def read(self, server: Client, user: str, **attributes: str | None) -> Any:
        context = {"targetingKey": user, **attributes}
        answer = server.fetch("/ofrep/v1/evaluate/flags/checkout", {"context": context}, self.token)
        return {"metadata": {}} | answer

    def assert_unchecked(self, server: Client) -> None:
        for user in EXCLUDED:
            answer = self.read(server, user)
            self.assertEqual((answer["variant"], answer["metadata"].get(STORE)), ("off", "UNAVAILABLE"), answer)
            self.assertFalse({"featureopsReceipt", "featureopsExperiment"} & set(answer["metadata"]), answer)

    def assert_checked(self, server: Client) -> None:
        def outcomes() -> set[tuple[str, str | None]]:
            answers = (self.read(server, user) for user in EXCLUDED)
            return {(answer["reason"], answer["metadata"].get(STORE)) for answer in answers}

        wait_for_value(outcomes, {("TARGETING_MATCH", None)})

    def assert_enrolled(self, users: int) -> None:
        wait_for_value(lambda: self.cluster.read("experiment status checkout-test").get("exposedUnits"), str(users))

    def test_a_node_without_redis(self) -> None:
        relay = Gateway(self.cluster).start_relay()
        answers = {user: self.read(self.node, user, plan="free") for user in map(str, range(10))}
        member, enrolled = next((user, answer) for user, answer in answers.items() if answer["value"])
        self.redis.process.send_signal(signal.SIGSTOP)
        wait_healthy(self.cluster, "redis", healthy=False)

        self.assert_unchecked(self.node)
        self.assertEqual(connector_count(self.cluster, "redis", "skipped"), len(EXCLUDED))
        self.assert_unchecked(relay)
        self.assertEqual(self.read(self.node, EXCLUDED[0], plan=None)["metadata"].get(STORE), "UNAVAILABLE")
        receipt = enrolled["metadata"]["featureopsReceipt"]
        self.assertTrue(self.read(self.node, member, featureopsReceipt=receipt)["value"])

        # A flag that reads nothing from Redis is not affected, also in the same request.
        flags = self.node.fetch("/ofrep/v1/evaluate/flags", {"context": {"targetingKey": EXCLUDED[0]}}, self.token)
        self.assertEqual(
            {flag["key"]: flag["reason"] for flag in flags["flags"]}, {"checkout": "DEFAULT", "menu": "SPLIT"}
        )
        self.assertIn("lookup failed", self.cluster.run(f"flag explain checkout --unit {EXCLUDED[0]}"))

        self.redis.process.send_signal(signal.SIGCONT)
        wait_healthy(self.cluster, "redis")
        for server in (self.node, relay):
            self.assertEqual(self.read(server, EXCLUDED[0])["reason"], "TARGETING_MATCH")
            self.assertEqual(self.read(server, EXCLUDED[0], plan=None)["reason"], "TARGETING_MATCH")
        # Exposures keep their order, so this one arrives last.
        self.read(relay, "last")
        self.assert_enrolled(len(answers) + 1)

    def test_a_relay_without_a_node(self) -> None:
        gateway = Gateway(self.cluster)
        relay = gateway.start_relay()
        for server in (self.node, relay):
            limits = (poll(server, self.token).rules or {})["featureops"]["limits"]
            self.assertEqual([limits[flag].get("storeAttributes") for flag in ("checkout", "menu")], [["plan"], None])
        members = {user: self.read(relay, user)["variant"] for user in map(str, range(10))}

        gateway.fail("http", 502)
        self.assert_unchecked(relay)
        for user, variant in members.items():
            self.assertEqual(self.read(relay, user, page="cart")["variant"], variant)
        self.assertNotIn(STORE, self.read(relay, "last", plan="free")["metadata"])

        gateway.recover()
        self.assert_checked(relay)
        wait_for("the queue to empty", lambda: relay_metric(relay, "queued_bytes") == 0)
        self.assert_enrolled(len(members) + 1)
        wait_for_value(lambda: connector_count(self.cluster, "redis", "skipped"), len(EXCLUDED))
