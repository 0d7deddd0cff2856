"""Behind a gateway that fails, the providers for Python and Node.js keep their answers, and each event counts once."""

import time
from collections import Counter
from functools import partial
from itertools import product
from unittest.mock import patch

from openfeature.evaluation_context import EvaluationContext

from harness import free_port, wait_for, wait_for_value
from sdk.python.gateway import SENDERS, SMALL_BYTES
from sdk.python.generated import Json
from sdk.python.node_test import NodeTest
from sdk.python.worker_process import PROVIDERS

EVENTS, RULES = "/ReportActivity", "/SyncFlags"
# By the gateway's mode: what one warning must say.
CAUSES = {
    **{status: [f"HTTP {status}", "gateway"] for status in ("401", "403", "404", "413", "429")},
    "502": ["HTTP 502"],
    "sign-in": ["HTTP 200", "gateway"],
    "redirect": ["HTTP 302", "gateway"],
    "hang": ["timed out"],
    "cut": ["closed"],
    "small": ["HTTP 413", "gateway"],
}


class Gateways(NodeTest):
    def setUp(self) -> None:
        self.flag = self.experiment(self.id().rpartition(".")[2][:40].replace("_", "-").strip("-"))
        self.link = self.gateway()
        self.workers = self.start_workers(self.link.url)
        self.served: dict[str, str] = {}
        self.users_of: dict[tuple[str, str], list[str]] = {}
        # A remote provider fetches its rules after its first answer.
        self.read("first")
        self.buy()
        self.wait_for_attempts(RULES, "pass", 1)
        self.expect_change_to_arrive("warm")

    def read(self, name: str, count: int = 3) -> None:
        """New users read the experiment through each provider."""
        for (language, worker), provider in product(self.workers.items(), PROVIDERS):
            users = [f"{self.flag} {name} {language} {provider} {number}" for number in range(count)]
            answers = worker.read(provider, [(self.flag, {"targetingKey": user}) for user in users])
            self.served |= {user: str(variant) for user, (variant, _) in zip(users, answers, strict=True)}
            self.users_of[language, provider] = users

    def buy(self, attributes: Json | None = None) -> None:
        """The users of the latest `read` place an order each."""
        for (language, provider), users in self.users_of.items():
            orders = [("orders", {"targetingKey": user} | (attributes or {})) for user in users]
            self.workers[language].ask({"track": orders, "with": [provider]})

    def wait_for_attempts(self, path: str, mode: str, count: int, wanted: set[str] = SENDERS) -> None:
        def senders() -> set[str]:
            requests = [request for request in self.link.requests if request.path.endswith(path)]
            attempts = Counter(request.sender for request in requests if request.mode == mode)
            return {sender for sender, made in attempts.items() if made >= count} & wanted

        wait_for_value(senders, wanted)

    def expect_change_to_arrive(self, name: str) -> None:
        """Also at the remote providers, which announce no change until they have rules."""

        def has_arrived() -> bool:
            return all(worker.ask({"changed": name}) for worker in self.workers.values())

        def change() -> None:
            self.node.read(f"flag set {name} --type number --variant now={time.time()} --default now")
            time.sleep(1)

        wait_for("a change to arrive", has_arrived, change)

    def expect_cause(self, mode: str) -> None:
        for language, worker in self.workers.items():
            warnings: list[str] = []

            def is_named(warnings: list[str], ask: "partial[list[str]]") -> bool:
                warnings += ask()
                words = ["smaller batches" if mode == "small" else "cannot report events", *CAUSES[mode]]
                return any(all(word in warning for word in words) for warning in warnings)

            ask = partial(worker.ask, {"warnings": True})
            try:
                wait_for("the cause", partial(is_named, warnings, ask), seconds=30, pause=0.05)
            except TimeoutError:
                self.fail(f"{language} does not name the cause in the mode {mode}: {warnings}")
            self.assertNotIn("refuses", str(warnings))
            self.assertNotIn("<", str(warnings))

    def recover(self) -> None:
        self.link.set_mode("pass")
        for language, worker in self.workers.items():
            self.assertEqual((worker.ask({"flush": True}), worker.ask({"dropped": True})), (True, 0), language)
            wait_for_value(partial(worker.ask, {"status": True}), True)

    def test_a_gateways_answers_are_an_outage(self) -> None:
        self.recover()
        for mode in ("401", "403", "404", "413", "429", "502", "sign-in", "redirect"):
            self.link.set_mode(mode)
            self.read(mode)
            self.buy()
            self.wait_for_attempts(EVENTS, mode, 2)
            self.expect_cause(mode)
            if mode == "403":
                self.wait_for_attempts(RULES, mode, 1, {sender for sender in SENDERS if "remote" in sender})
            self.recover()
        self.expect_counts(self.flag, self.served)
        # A node's 403 would have paused the remote providers' fetching for ten minutes.
        self.expect_change_to_arrive("later")

    def test_a_batch_whose_reply_is_lost_counts_once(self) -> None:
        self.recover()
        self.read("hang")
        self.link.set_mode("hang")
        self.buy()
        self.expect_cause("hang")
        self.recover()

        self.link.set_mode("cut")
        self.read("cut")
        self.buy()
        self.wait_for_attempts(EVENTS, "cut", 2)
        self.expect_cause("cut")
        # The node has these batches, so their halves would count again.
        self.link.set_mode("413")
        self.wait_for_attempts(EVENTS, "413", 1)
        self.recover()
        self.expect_counts(self.flag, self.served)

    def test_large_batches_pass_a_gateway_that_takes_only_small_ones(self) -> None:
        self.recover()
        self.link.set_mode("small")
        self.read("small", 30)
        self.buy({"note": "é" * 1_000})
        self.expect_cause("small")
        for worker in self.workers.values():
            self.assertEqual((worker.ask({"flush": True}), worker.ask({"dropped": True})), (True, 0))
        self.assertEqual({request.sender for request in self.link.requests if len(request.body) > SMALL_BYTES}, SENDERS)
        self.expect_counts(self.flag, self.served)

        for request in self.link.requests:
            self.assertRegex(request.headers["x-user-agent"], r"^featureops-\w+/\d+\.\d+\.\d+ mode/\S+ app/worker$")


class SplitBatches(NodeTest):
    """Python's provider, with a batch that may have reached a node and is too large for the gateway."""

    def order(self, flag: str, first_mode: str, other_addresses: list[str]) -> None:
        self.experiment(flag)
        self.enterContext(patch("featureops.reporter.HALVING_DELAY_SECONDS", 0.2))
        link = self.gateway()
        provider, client = self.connect(",".join([link.url, *other_addresses]))
        users = [f"{flag} {number}" for number in range(30)]
        served = {user: client.get_string_value(flag, "fallback", EvaluationContext(user)) for user in users}
        self.assertTrue(provider.flush(30))

        link.set_mode(first_mode)
        for user in users:
            client.track("orders", EvaluationContext(user, {"note": "é" * 1_000}))
        wait_for("two attempts", lambda: sum(EVENTS in r.path and r.mode == first_mode for r in link.requests) > 1)
        link.set_mode("small")
        self.assertTrue(provider.flush(30))
        self.expect_counts(flag, served)

    def test_it_counts_once_after_a_lost_reply(self) -> None:
        self.order("lost", "cut", [])

    def test_it_arrives_while_another_address_is_down(self) -> None:
        self.order("down", "small", [f"http://127.0.0.1:{free_port()}"])
