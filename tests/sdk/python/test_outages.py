"""Failover, last known values and provider events."""

import asyncio
import json
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from unittest.mock import patch

import requests
from openfeature import api
from openfeature.evaluation_context import EvaluationContext
from openfeature.event import ProviderEvent
from openfeature.exception import ErrorCode, ProviderNotReadyError

from harness import free_port, wait_for_value
from sdk.python.node_test import NodeTest, serve


def users(flag: str, count: int = 24) -> list[str]:
    return [f"{flag}-{number}" for number in range(count)]


@contextmanager
def forgetful_node(url: str, token: str, flag: str) -> Iterator[str]:
    """Answers from a bulk evaluation, which records no exposure, like a node that dies with a full queue."""

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            request = json.loads(self.rfile.read(int(self.headers["content-length"])))
            headers = {"authorization": f"Bearer {token}"}
            flags = requests.post(f"{url}/ofrep/v1/evaluate/flags", json=request, headers=headers).json()["flags"]
            self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n")
            answer = next(one for one in flags if one["key"] == flag)
            self.wfile.write(json.dumps({"environment": "production"} if "check" in self.path else answer).encode())

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


class Outages(NodeTest):
    def test_evaluations_and_events_pass_nodes_that_are_gone_or_hang(self) -> None:
        flag, first = self.experiment("failover"), self.relay()
        urls = [self.relay("hung").url, f"http://127.0.0.1:{free_port()}", first.url, self.url]
        _, client = self.connect(",".join(urls), timeout=16)
        served = serve(client, flag, users(flag)[:12])
        first.mode = "down"
        served |= serve(client, flag, users(flag)[12:])
        for user in served:
            client.track("orders", EvaluationContext(user))
        self.expect_counts(flag, served)
        self.assertEqual(self.events, ["READY"])

    def test_visitors_keep_their_variant_and_no_read_waits_once_the_stream_has_hung(self) -> None:
        flag, relay = self.experiment("visitors"), self.relay()
        provider, client = self.connect(relay.url, in_process=True)
        served = serve(client, flag, users(flag))
        relay.mode = "hung"
        wait_for_value(lambda: provider._remote._outage is None, False)
        with patch("featureops.remote.Remote._ask", side_effect=AssertionError):
            for visitor, variant in served.items():
                context = EvaluationContext(f"member-{visitor}", {"anonymousId": visitor})
                self.assertEqual(client.get_string_value(flag, "fallback", context), variant)

    def test_exposures_that_a_node_lost_are_reported_again(self) -> None:
        flag = self.experiment("replay")
        with forgetful_node(self.url, self.token, flag) as url:
            _, client = self.connect([url, self.url], fetches_rules=False)
            served = serve(client, flag, users(flag, 8))
        self.expect_counts(flag, {})
        served |= serve(client, flag, ["replay-last"])
        self.expect_counts(flag, served, orders_each=0)

    def test_last_known_values_and_events_through_an_outage(self) -> None:
        flag, relay = self.experiment("outage"), self.relay()
        provider, client = self.connect(relay.url, fetches_rules=False)
        served = serve(client, flag, users(flag))
        relay.mode = "down"
        self.assertEqual(serve(client, flag, served), served)
        self.assertEqual(client.get_string_details(flag, "fallback", EvaluationContext("outage-0")).reason, "STALE")
        for other in (EvaluationContext("stranger"), EvaluationContext("outage-0", {"plan": "team"})):
            details = client.get_string_details(flag, "fallback", other)
            self.assertEqual((details.value, details.error_code), ("fallback", ErrorCode.GENERAL))
        for user in served:
            client.track("orders", EvaluationContext(user))
        self.expect_status("ERROR")
        self.assertEqual(serve(client, flag, served), served)
        relay.mode = "up"
        wait_for_value(lambda: self.events, ["READY", "STALE", "ERROR", "READY"])
        self.expect_counts(flag, served)
        self.assertEqual(provider.dropped, 0)

    def test_an_outage_does_not_undo_a_trip(self) -> None:
        flag, relay = self.experiment("tripped"), self.relay()
        _, client = self.connect(relay.url)
        self.assertIn("b", serve(client, flag, users(flag)).values())
        self.node.read(f"trip {flag} --reason test")
        wait_for_value(lambda: "featureopsReason" in client.get_string_details(flag, "").flag_metadata, True)
        relay.mode = "down"
        self.assertEqual(set(serve(client, flag, users(flag)).values()), {"a"})
        relay.mode = "up"

    def test_an_idle_provider_learns_of_a_trip_before_an_outage(self) -> None:
        flag, relay = self.experiment("idle"), self.relay()
        provider, client = self.connect(relay.url)
        self.assertIn("b", serve(client, flag, users(flag)).values())
        sync = provider._sync
        assert sync
        wait_for_value(lambda: sync.snapshot is not None, True)
        before = sync.snapshot and sync.snapshot.digest
        self.node.read(f"trip {flag} --reason test")
        wait_for_value(lambda: sync.snapshot and sync.snapshot.digest != before, True)
        relay.mode = "down"
        self.assertEqual(set(serve(client, flag, users(flag)).values()), {"a"})
        relay.mode = "up"

    def test_a_visitor_who_signs_in_at_once_keeps_the_variant_in_process(self) -> None:
        flag = self.experiment("quick")
        _, client = self.connect(self.url, in_process=True)
        for user in users(flag):
            first = client.get_string_value(flag, "", EvaluationContext(f"device-{user}"))
            signed_in = EvaluationContext(user, {"anonymousId": f"device-{user}"})
            self.assertEqual(client.get_string_value(flag, "", signed_in), first, user)

    def test_returning_users_keep_the_visitors_variant_while_a_node_answers_but_takes_no_events(self) -> None:
        flag = self.experiment("unheard")
        provider, client = self.connect(self.url, in_process=True)
        with patch.object(provider._reporter, "_send"):
            serve(client, flag, [f"member-{visitor}" for visitor in users(flag)])
            for visitor, variant in serve(client, flag, users(flag)).items():
                context = EvaluationContext(f"member-{visitor}", {"anonymousId": visitor})
                self.assertEqual(client.get_string_value(flag, "fallback", context), variant, visitor)

    def test_ignoring_case_also_applies_to_the_items_of_a_list(self) -> None:
        rule = """'roles contains "Banned" ignore-case -> b'"""
        self.node.read(f"flag set bans --type string --variant a=a --variant b=b --default a --rule {rule}")
        for is_local in (True, False):
            _, client = self.connect(self.url, in_process=is_local)
            contexts = [EvaluationContext("u", {"roles": ["x", role]}) for role in ("Banned", "BANNED", "Unbanned")]
            self.assertEqual([client.get_string_value("bans", "", context) for context in contexts], ["b", "b", "a"])

    def test_a_split_takes_ids_of_64_bits(self) -> None:
        self.node.read("flag set wide --type string --variant a=a --variant b=b --default a")
        self.node.read("flag on wide --variant b --share 50% --by player")
        _, client = self.connect(self.url)
        for player in range(2**60, 2**60 + 20):
            served = {
                client.get_string_value("wide", "", EvaluationContext("u", {"player": own}))
                for own in (player, str(player))
            }
            self.assertEqual(len(served), 1)

    def test_a_64_bit_id_is_ordered_as_a_number(self) -> None:
        self.node.read(
            "flag set newer --type string --variant a=a --variant b=b --default a --rule 'signup > 500 -> b'"
        )
        for is_local in (True, False):
            _, client = self.connect(self.url, in_process=is_local)
            ids: list[int | str] = [2**60 + 1, -(2**60), 501, 500, "501", "1152921504606846977x"]
            served = [client.get_string_value("newer", "", EvaluationContext("u", {"signup": id})) for id in ids]
            self.assertEqual(served, ["b", "a", "b", "a", "a", "a"])

    def test_the_cache_keeps_only_the_latest_values(self) -> None:
        flag, relay = self.experiment("bounded"), self.relay()
        _, client = self.connect(relay.url, cache_bytes=2_000, fetches_rules=False)
        served = list(serve(client, flag, users(flag)).values())
        relay.mode = "down"
        recalled = list(serve(client, flag, users(flag)).values())
        self.assertEqual((recalled[:18], recalled[-2:]), (["fallback"] * 18, served[-2:]))
        relay.mode = "up"

    def test_a_rejected_token_is_an_error(self) -> None:
        provider, client = self.provider(token=None), api.get_client()
        self.assertRaisesRegex(ProviderNotReadyError, "401", api.set_provider_and_wait, provider)
        self.assertIn("401", client.get_boolean_details("any", False).error_message or "")
        client.track("orders", EvaluationContext("ada"))
        wait_for_value(lambda: (self.events, provider.dropped), (["ERROR"], 1))

    def test_async_evaluations_leave_the_loop_free(self) -> None:
        flag, relay = self.experiment("async"), self.relay()
        provider, client = self.connect(relay.url)

        async def evaluate() -> list[str]:
            contexts = map(EvaluationContext, users(flag, 50))
            return await asyncio.gather(*(client.get_string_value_async(flag, "fallback", one) for one in contexts))

        async def run() -> None:
            served = await evaluate()
            self.assertEqual(set(served), {"a", "b"})
            relay.mode = "hung"
            waiting = asyncio.create_task(evaluate())
            client.track("orders", EvaluationContext("async-buyer"))
            flushing = asyncio.create_task(provider.flush_async(60))
            # Only a free loop gets past this, and its default executor is free too.
            await asyncio.sleep(0.2)
            await asyncio.to_thread(lambda: None)
            self.assertFalse(waiting.done() or flushing.done())
            relay.mode = "down"
            self.assertEqual(await waiting, served)
            relay.mode = "up"
            self.assertTrue(await flushing)

        asyncio.run(run())

    def test_an_evaluation_is_repeated_once_if_its_kept_connection_breaks(self) -> None:
        relay = self.relay()
        _, client = self.connect(relay.url, fetches_rules=False)
        for at, (breaks, is_answered) in enumerate([(0, True), (1, True), (1, True), (2, False)]):
            relay.breaks = breaks
            # A key that was asked before would get its remembered answer.
            code = client.get_boolean_details(f"any-{at}", False).error_code
            self.assertEqual(code == ErrorCode.FLAG_NOT_FOUND, is_answered, breaks)

    def test_only_the_probe_waits_for_a_node_that_hangs(self) -> None:
        relay = self.relay("hung")
        _, client = self.connect(relay.url, timeout=0.5)
        details = [client.get_boolean_details("any", False) for _ in range(40)]
        self.assertTrue(all("Timeout" in str(one.error_message) for one in details))
        # Each request that times out takes a new connection.
        self.assertLess(relay.connections, len(details) / 2)
        relay.mode = "up"
        wait_for_value(lambda: client.get_boolean_details("any", False).error_code, ErrorCode.FLAG_NOT_FOUND)

    def test_in_process_rules_follow_a_trip_through_another_node(self) -> None:
        flag, first, second = self.experiment("sync"), self.relay(), self.relay()
        _, client = self.connect([first.url, second.url], in_process=True)
        changed: list[str] = []
        client.add_handler(
            ProviderEvent.PROVIDER_CONFIGURATION_CHANGED, lambda e: changed.extend(e.flags_changed or [])
        )
        first.mode = second.mode = "down"
        wait_for_value(lambda: "STALE" in self.events, True)
        served = serve(client, flag, users(flag))
        second.mode = "up"
        self.expect_status("READY")
        self.expect_counts(flag, served, orders_each=0)
        self.node.read(f"trip {flag} --reason test")
        wait_for_value(lambda: (set(serve(client, flag, served).values()), changed[-1:]), ({"a"}, [flag]))

    def test_in_process_asks_a_node_about_flags_that_use_a_list(self) -> None:
        variants = "--type string --variant a=a --variant b=b"
        self.node.read("segment set banned --description Banned")
        self.node.read(f"flag set listed {variants} --default a --rule in-segment(banned)->b")
        self.node.read(f"flag set dependent {variants} --default b --safe b --rule always->a --prerequisite listed=a")
        _, client = self.connect(in_process=True)
        self.assertEqual(serve(client, "listed", ["kim"]), {"kim": "a"})
        with tempfile.NamedTemporaryFile("w") as file:
            print("kim", file=file, flush=True)
            self.node.read(f"segment add banned --file {file.name}")
        wait_for_value(lambda: serve(client, "listed", ["kim", "lee"]), {"kim": "b", "lee": "a"})
        wait_for_value(lambda: serve(client, "dependent", ["kim", "lee"]), {"kim": "b", "lee": "a"})

    def test_in_process_recovers_from_a_failed_first_load(self) -> None:
        flag, relay = self.experiment("late"), self.relay("down")
        provider, client = self.provider(relay.url, in_process=True, timeout=1), api.get_client()
        self.assertRaises(ProviderNotReadyError, api.set_provider_and_wait, provider)
        self.assertEqual(serve(client, flag, ["early"]), {"early": "fallback"})
        relay.mode = "up"
        self.expect_status("READY")
        self.expect_counts(flag, serve(client, flag, users(flag)), orders_each=0)
