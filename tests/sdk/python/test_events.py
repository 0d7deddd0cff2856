"""Events and reads are counted once, in the right environment, and a loss is never hidden."""

import io
import unittest
from typing import Any

import requests
from featureops.failures import Unavailable, raise_for_outage
from openfeature.evaluation_context import EvaluationContext
from openfeature.exception import ErrorCode
from openfeature.track import TrackingEventDetails

from harness import IS_LONG, wait_for_value
from sdk.python.node_test import NodeTest, serve


class Warnings(unittest.TestCase):
    def test_an_outage_is_described_without_a_proxys_error_page(self) -> None:
        descriptions = {
            b"<html>\r\n<head><title>502 Bad Gateway</title></head>\r\n</html>": "HTTP 502",
            b'{"code": "unavailable", "message": "no leader"}': "HTTP 502 no leader",
            b'{"errorDetails": "no rules"}': "HTTP 502 no rules",
            b"[1]": "HTTP 502",
            b"no healthy\nupstream\n": "HTTP 502 no healthy upstream",
            b"long " * 100: "HTTP 502",
        }
        for body, description in descriptions.items():
            response = requests.Response()
            response.status_code, response.raw = 502, io.BytesIO(body)
            with self.assertRaises(Unavailable) as raised:
                raise_for_outage(response)
            self.assertEqual(str(raised.exception), description)


class Events(NodeTest):
    def test_an_event_that_one_metric_cannot_read_is_not_dropped(self) -> None:
        self.node.read("metric set carts --kind count")
        self.node.read("metric set cart-total --kind mean --event carts --value total")
        provider, client = self.connect()
        with self.assertLogs("featureops") as logs:
            client.track("carts", EvaluationContext("ada"))
            self.assertTrue(provider.flush(60))
        self.assertIn("one metric leaves the event out", logs.output[0])

    def test_an_event_whose_value_is_not_finite_counts_as_one_without_a_value(self) -> None:
        flag = self.experiment("no-value")
        provider, client = self.connect()
        served = serve(client, flag, ["nan-buyer"])
        values: list[Any] = [None, float("nan"), float("-inf"), 10**400, "NaN", "12 EUR"]
        for value in values:
            client.track("orders", EvaluationContext("nan-buyer"), TrackingEventDetails(value))
        provider.flush(60)
        self.expect_counts(flag, served, orders_each=5)
        self.assertEqual(provider.dropped, 1)

    def test_an_event_with_an_id_counts_once(self) -> None:
        flag, node = self.experiment("ids"), self.relay()
        provider, client = self.connect(node.url)
        served = serve(client, flag, [f"buyer-{number}" for number in range(10)])
        for number, user in enumerate(served):
            ids: list[Any] = [number, str(number), float(number), f"order-{number}", f"order-{number}"]
            for one in ids:
                details = TrackingEventDetails(attributes={"featureopsEventId": one})
                client.track("orders", EvaluationContext(user), details)
        self.assertTrue(provider.flush(60))
        self.expect_counts(flag, served, orders_each=2)
        self.assertNotIn(b"featureopsEventId", node.sent)

    def test_a_read_of_the_wrong_type_enrolls_nobody(self) -> None:
        for in_process in (False, True):
            flag, node = self.experiment(f"typed-{in_process}".lower()), self.relay()
            provider, client = self.connect(node.url, in_process=in_process)
            for number in range(20):
                details = client.get_integer_details(flag, 7, EvaluationContext(f"mistaken-{number}"))
                self.assertEqual((details.value, details.error_code), (7, ErrorCode.TYPE_MISMATCH))
            served = serve(client, flag, ["ada", "ben", "cleo"])
            self.assertTrue(provider.flush(60))
            self.expect_counts(flag, served, orders_each=0)
            self.assertEqual(b'"wrongType": true' in node.sent, in_process)

    def expect_rollout_users(self, flag: str, served: list[str]) -> None:
        def counted() -> list[tuple[int, int]]:
            gate = self.node.read(f"rollout status {flag}")["status"].get("guard", {}).get("gate", [])
            checks = [check for check in gate if "userEvidence" in check]
            return [(int(check["userEvidence"].get("controlUsers", 0)), check.get("events", 0)) for check in checks]

        wait_for_value(counted, [(served.count("a"), served.count("b"))])

    def test_a_rollout_learns_who_got_which_variant(self) -> None:
        for flag in ("remote", "in-process", "relayed"):
            self.node.read(f"flag set {flag} --type string --variant a=a --variant b=b --default a --safe a")
            self.node.read(f"rollout start {flag} --variant b --guardrail orders --stages 50,100")
            url = self.edge()[0] if flag == "relayed" else ""

            provider, client = self.connect(url, in_process=flag == "in-process")
            served = serve(client, flag, [f"{flag}-{number}" for number in range(300)])
            self.assertTrue(provider.flush(60))

            self.expect_rollout_users(flag, list(served.values()))

    def test_plain_reads_in_an_outage_leave_room_for_exposures(self) -> None:
        self.node.read("""flag set plain --type string --variant a=a --variant b=b --default a --rule 'age > 9 -> b'""")
        flag, node = self.experiment("roomy"), self.relay()
        provider, client = self.connect(node.url, in_process=True, max_queue=200)
        node.mode = "down"
        serve(client, "plain", range(3_000))
        served = serve(client, flag, [f"roomy-{number}" for number in range(200)])
        node.mode = "up"
        self.assertTrue(provider.flush(60))
        self.expect_counts(flag, served, orders_each=0)
        wait_for_value(lambda: int(self.node.read("flag usage plain").get("evaluations", 0)), 3_000)

    def test_a_repeated_exposure_is_only_counted(self) -> None:
        flag, node = self.experiment("repeated"), self.relay()
        provider, client = self.connect(node.url, in_process=True)
        contexts: list[dict[str, Any]] = [{"beta": True}, {"beta": True}, {"beta": 1}, {"beta": True}, {"beta": 1}]
        for attributes in contexts:
            variant = client.get_string_value(flag, "", EvaluationContext("ada", attributes))
            self.assertTrue(provider.flush(60))
        self.assertEqual(node.sent.count(b'"targetingKey": "ada"'), 2)
        self.expect_counts(flag, {"ada": variant}, orders_each=0)
        wait_for_value(lambda: int(self.node.read(f"flag usage {flag}").get("evaluations", 0)), len(contexts))

    def test_a_loop_that_outruns_the_sender_loses_no_exposure(self) -> None:
        flag, (users, max_queue) = self.experiment("newsletter"), (40_000, 10_000) if IS_LONG else (2_000, 50)
        provider, client = self.connect(in_process=True, max_queue=max_queue)
        served = serve(client, flag, [f"reader-{number}" for number in range(users)])
        self.assertTrue(provider.flush(60))
        self.expect_counts(flag, served, orders_each=0)

    def test_flush_reports_each_drop_once(self) -> None:
        node = self.relay("down")
        provider, client = self.connect(node.url, max_queue=3)
        for number in range(20):
            client.track("orders", EvaluationContext(f"lost-{number}"))
        node.mode = "up"
        wait_for_value(lambda: b"lost-0" in node.sent, True)
        self.assertEqual([provider.flush(60), provider.flush(60)], [False, True])
        self.assertGreaterEqual(provider.dropped, 14)

    def test_events_go_to_the_environment_of_the_token(self) -> None:
        self.node.read("environment set preview")
        token = self.node.read("token create preview --role evaluate --role track --in preview")["secret"]
        provider, client = self.connect(token=token)
        client.track("previewed", EvaluationContext("ada"))
        self.assertTrue(provider.flush(60))
        wait_for_value(lambda: "previewed" in str(self.node.read("--environment preview event list")), True)
        self.assertNotIn("previewed", str(self.node.read("event list")))
