"""A gateway's failure is an outage to a relay: it keeps serving, counts each event once, and logs the cause."""

import unittest

from harness import wait_for, wait_for_value
from relay.deployment import empty_cluster, evaluate_flag, received_count, relay_metric, report_events, start_cluster
from relay.gateway import Gateway, Kind
from relay.sync_stream import poll

USERS_PER_FAILURE = 5
INVALID_ARGUMENT = 3
UNAUTHENTICATED = 16


class BehindGateway(unittest.TestCase):
    def setUp(self) -> None:
        self.cluster = self.enterContext(empty_cluster())
        start_cluster(self.cluster)
        self.token = self.cluster.create_token("service", "--role evaluate --role track --in production")
        self.cluster.run("flag create checkout")
        self.cluster.run("experiment run checkout --metric purchase")
        self.gateway = Gateway(self.cluster)
        self.relay = self.gateway.start_relay()
        self.users = 0

    def shop(self, users: int) -> None:
        """Each new user reads the flag and buys."""
        for _ in range(users):
            self.users += 1
            user = f"user-{self.users}"
            self.assertIn(evaluate_flag(self.relay, "checkout", user, self.token)["variant"], ("on", "off"))
            self.assertEqual(report_events(self.relay, [{"metric": "purchase", "unit": user}], self.token)[0], 200)

    def wait_for_log(self, *words: str) -> None:
        def is_logged() -> bool:
            return any(all(word in line for word in words) for line in self.relay.log.read_text().splitlines())

        try:
            wait_for(f"a line with {words}", is_logged, pause=0.1)
        except TimeoutError:
            self.fail(f"no line with {words} in\n{self.relay.log.read_text()}")

    def assert_all_counted_once(self) -> None:
        wait_for("the queue to empty", lambda: relay_metric(self.relay, "queued_bytes") == 0, pause=0.1)
        self.assertEqual(relay_metric(self.relay, "dropped_events_total"), 0)
        self.assertEqual(received_count(self.cluster, "purchase"), self.users)
        wait_for_value(
            lambda: self.cluster.read("experiment status checkout-test").get("exposedUnits"), str(self.users)
        )

    def test_no_answer_of_a_gateway_is_taken_for_a_nodes(self) -> None:
        failures: list[tuple[Kind, int, str]] = [
            *(("http", status, f"HTTP {status}") for status in (302, 400, 401, 403, 404, 413, 429, 502)),
            ("http", 200, "sign-in page"),
            ("grpc", INVALID_ARGUMENT, "InvalidArgument"),
            ("grpc", UNAUTHENTICATED, "Unauthenticated"),
        ]
        for kind, value, cause in failures:
            with self.subTest(cause):
                self.gateway.fail(kind, value)
                self.shop(USERS_PER_FAILURE)
                self.wait_for_log("cannot send events", "a gateway answered", cause)
                self.wait_for_log("cannot follow", "a gateway answered", cause)
                self.assertEqual(self.relay.request("/readyz")[0], 200)
        self.gateway.recover()
        self.assert_all_counted_once()

    def test_a_hang_loses_nothing(self) -> None:
        # The relay must be following by now, because it waits much longer for a stream's first message.
        self.cluster.run("flag create banner")
        wait_for("the change", lambda: "banner" in (poll(self.relay, self.token).rules or {})["flags"], pause=0.05)
        self.gateway.fail("hang")
        self.shop(USERS_PER_FAILURE)
        self.wait_for_log("cannot follow", "no answer within")
        self.wait_for_log("cannot ask a node", "no answer within")
        self.gateway.recover()
        self.assert_all_counted_once()

    def test_events_and_usage_count_once_when_replies_are_cut(self) -> None:
        self.gateway.fail("cut", method="ReportRelay")
        self.shop(USERS_PER_FAILURE)
        # A change makes the relay report its usage counts at once.
        self.cluster.run("flag create banner")
        self.wait_for_log("cannot send events", "EOF")
        self.wait_for_log("cannot report this relay's status and usage", "EOF")
        retried = self.gateway.failed_calls() + 6
        wait_for("retries", lambda: self.gateway.failed_calls() >= retried)

        self.gateway.fail("cut")
        self.wait_for_log("cannot follow", "EOF")
        self.gateway.recover()
        self.assert_all_counted_once()

        # Each process passes on its usage counts when it stops.
        self.relay.stop()
        self.cluster.stop()
        self.cluster.start()
        self.assertEqual(int(self.cluster.read("flag usage checkout")["evaluations"]), self.users)

    def test_a_backlog_passes_a_limit_on_the_size_of_requests(self) -> None:
        self.gateway.fail("http", 502)
        self.shop(40)
        self.gateway.fail("limit", 2_000)
        self.assert_all_counted_once()
        self.assertGreater(self.gateway.failed_calls(), 0)

    def test_a_relay_starts_from_its_saved_rules(self) -> None:
        for status in (401, 403, 404):
            with self.subTest(status):
                self.gateway.fail("http", status)
                self.relay.stop()
                self.relay.start()
                self.shop(1)
                self.wait_for_log("cannot load the rules", f"HTTP {status}")
        self.gateway.recover()
        self.assert_all_counted_once()
