"""What a relay queues in an outage keeps its caller's rights and its time, and nothing is lost unreported."""

import json
import resource
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime

from harness import Node, wait_for
from relay.deployment import (
    empty_cluster,
    evaluate_flag,
    received_count,
    relay_metric,
    report_events,
    start_cluster,
    start_relay,
)


class Queue(unittest.TestCase):
    def setUp(self) -> None:
        self.cluster = self.enterContext(empty_cluster())
        start_cluster(self.cluster)
        self.service = self.cluster.create_token("service", "--role evaluate --role track --in production")

    def test_queued_events_keep_their_rights_and_time_but_no_secret(self) -> None:
        cluster = self.cluster
        senders = {"page": cluster.create_token("page", "--role browser --in production"), "service": self.service}
        cluster.run("history set --on")
        cluster.run("metric set sale --kind proportion")
        for flag in senders:
            cluster.run(f"metric set crash-{flag} --kind proportion --direction lower")
            cluster.run(f"flag create {flag} --client")
            arms = "--arm off --arm on --established on --policy fixed --primary-metric sale"
            cluster.run(f"experiment create {flag} --flag {flag} {arms} --guardrail crash-{flag}:per-user")
            cluster.run(f"experiment start {flag}")
        relay = start_relay(cluster)
        users = [f"user-{number}" for number in range(150)]
        crashed = {
            flag: [user for user in users if evaluate_flag(relay, flag, user, token)["value"] or user.endswith("0")]
            for flag, token in senders.items()
        }
        wait_for(
            "the exposures",
            lambda: all(received_count(cluster, f"(exposure) {flag}") >= len(users) for flag in senders),
        )
        cluster.stop()

        first = time.time()
        for flag, token in senders.items():
            outcomes = [{"metric": f"crash-{flag}", "unit": user} for user in crashed[flag]]
            # The second is a retry.
            for _ in range(2):
                self.assertEqual(report_events(relay, outcomes, token, batchId=f"one-batch-of-the-{flag}")[0], 200)
        relay.kill()

        files = [path for path in (cluster.folder / "relay").rglob("*") if path.is_file()]
        stored = b"".join(path.read_bytes() for path in files)
        self.assertIn(b"user-140", stored)
        for name, secret in cluster.tokens.items():
            self.assertNotIn(secret[-20:].encode(), stored + relay.log.read_bytes(), name)
        self.assertEqual((cluster.folder / "relay").stat().st_mode & 0o077, 0)

        # The time of delivery must differ visibly from the time of arrival.
        time.sleep(2)
        cluster.start()
        relay.start(wait=False)

        def trips(flag: str) -> list[str]:
            decisions = cluster.read(f"decision list --flag {flag}").get("decisions", [])
            return [own["status"] for own in decisions if own["action"] == "TRIP"]

        wait_for("a decision on both flags", lambda: all(map(trips, senders)))
        self.assertEqual({flag: trips(flag) for flag in senders}, {"page": ["PROPOSED"], "service": ["APPLIED"]})
        for flag in senders:
            self.assertEqual(received_count(cluster, f"crash-{flag}"), len(crashed[flag]))
        events = [own for own in cluster.read("event tail")["events"] if "crash" in own["name"]]
        self.assertTrue(events)
        for event in events:
            happened, delivered = (datetime.fromisoformat(event[name]).timestamp() for name in ("eventTime", "time"))
            self.assertTrue(first - 1 <= happened <= delivered - 1, (first, event))

    def test_a_full_queue_refuses_events_and_counts_dropped_exposures(self) -> None:
        cluster, limit = self.cluster, 65_536
        cluster.run("flag create checkout")
        cluster.run("experiment run checkout --metric purchase")
        relay = start_relay(cluster, "--queue-bytes", str(limit))
        cluster.stop()
        wait_for("the relay to notice", lambda: relay_metric(relay, "current") == 0)

        acknowledged = 0
        for size in (100, 1):
            for _ in range(200):
                status, text = report_events(relay, [{"metric": "purchase", "unit": "buyer"}] * size, self.service)
                if status != 200:
                    break
                acknowledged += size
            self.assertIn(status, (429, 503), text)
            self.assertRegex(text, "full")
        self.assertGreater(acknowledged, 0)
        self.assertEqual(relay_metric(relay, "refused_events_total"), 100 + 1)

        users = 200
        for number in range(users):
            self.assertIn(evaluate_flag(relay, "checkout", f"user-{number}", self.service)["variant"], ("on", "off"))
        wait_for("a reported drop", lambda: relay_metric(relay, "dropped_events_total") > 0)
        self.assertLessEqual(relay_metric(relay, "queued_bytes"), limit)
        self.assertRegex(relay.log.read_text(), "full")

        cluster.start()
        wait_for("the queue to empty", lambda: relay_metric(relay, "queued_bytes") == 0)
        self.assertEqual(received_count(cluster, "purchase"), acknowledged)

        def accounted() -> float:
            enrolled = int(cluster.read("experiment status checkout-test").get("exposedUnits", 0))
            return enrolled + relay_metric(relay, "dropped_events_total")

        wait_for("each exposure to be counted or reported", lambda: accounted() >= users)
        self.assertEqual(accounted(), users)
        self.assertEqual(report_events(relay, [{"metric": "purchase", "unit": "buyer"}], self.service)[0], 200)

    def start_experiment(self, flag: str) -> None:
        self.cluster.run(f"flag create {flag}")
        self.cluster.run(f"experiment run {flag} --metric sale")

    def test_a_user_who_signs_in_at_once_keeps_the_visitors_variant(self) -> None:
        self.start_experiment("menu")
        relay = start_relay(self.cluster)
        for number in range(20):
            seen = evaluate_flag(relay, "menu", f"device-{number}", self.service)["value"]
            context = {"targetingKey": f"member-{number}", "anonymousId": f"device-{number}"}
            text = relay.request("/ofrep/v1/evaluate/flags/menu", {"context": context}, self.service)[1]
            self.assertEqual(json.loads(text)["value"], seen, number)

    def moved_visitors(self, relay: Node) -> list[int]:
        """Lets 24 visitors sign in at the same time."""

        def is_moved(number: int) -> bool:
            seen = evaluate_flag(relay, "menu", f"device-{number}", self.service)["value"]
            context = {"targetingKey": f"member-{number}", "anonymousId": f"device-{number}"}
            text = relay.request("/ofrep/v1/evaluate/flags/menu", {"context": context}, self.service)[1]
            return json.loads(text)["value"] != seen

        with ThreadPoolExecutor(24) as pool:
            return [number for number, moved in enumerate(pool.map(is_moved, range(24))) if moved]

    def test_visitors_keep_their_variant_before_the_relay_notices_a_full_disk(self) -> None:
        self.start_experiment("menu")
        relay = start_relay(self.cluster)
        for node in self.cluster.nodes.values():
            resource.prlimit(node.process.pid, resource.RLIMIT_FSIZE, (1, resource.RLIM_INFINITY))
        self.assertEqual(self.moved_visitors(relay), [])

    def test_returning_users_keep_the_visitors_variant_in_an_outage(self) -> None:
        self.start_experiment("menu")
        relay = start_relay(self.cluster)
        for number in range(24):
            evaluate_flag(relay, "menu", f"member-{number}", self.service)
        self.cluster.stop()
        self.assertEqual(self.moved_visitors(relay), [])

    def test_a_page_can_report_what_it_showed_during_an_outage(self) -> None:
        self.start_experiment("menu")
        self.cluster.run("flag create plain")
        relay = start_relay(self.cluster)
        self.cluster.stop()
        for number in range(10):
            context = {"targetingKey": f"reader-{number}"}
            flags = json.loads(relay.request("/ofrep/v1/evaluate/flags", {"context": context}, self.service)[1])[
                "flags"
            ]
            (shown,) = (own for own in flags if own.get("metadata", {}).get("featureopsExperiment"))
            evaluations = [{"flag": shown["key"], "variant": shown["variant"], "context": context}]
            self.assertEqual(report_events(relay, [], self.service, evaluations=evaluations)[0], 200)
        self.cluster.start()
        wait_for("the exposures", lambda: self.cluster.read("experiment status menu-test").get("exposedUnits") == "10")

    def test_reads_that_share_a_call_get_their_own_answers(self) -> None:
        self.start_experiment("menu")
        relay, users = start_relay(self.cluster), [f"user-{number}" for number in range(200)]
        with ThreadPoolExecutor(32) as pool:
            answers = list(pool.map(lambda user: evaluate_flag(relay, "menu", user, self.service), users))
        expected = [evaluate_flag(self.cluster.nodes[1], "menu", user, self.service)["value"] for user in users]
        self.assertEqual([own["value"] for own in answers], expected)
