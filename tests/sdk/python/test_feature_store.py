"""A read that could not check a rule, because Redis or the node is away, enrolls nobody and is not reused."""

import subprocess
import unittest
import uuid
from contextlib import ExitStack
from functools import partial
from itertools import product

from harness import free_port, spawn, temporary_folder, wait_for, wait_for_value
from sdk.python.node_test import NodeTest
from sdk.python.worker_process import PROVIDERS, Worker

REDIS_PORT = free_port()
FLAG = "checkout"
USERS_EACH = 6


def redis(*words: str) -> str:
    command = ["redis-cli", "-h", "127.0.0.1", "-p", str(REDIS_PORT), *words]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip()


def setUpModule() -> None:
    stack = unittest.enterModuleContext(ExitStack())
    options = ["--bind", "127.0.0.1", "--port", str(REDIS_PORT), "--save", ""]
    spawn(stack, ["redis-server", *options], temporary_folder(stack))
    wait_for_value(partial(redis, "PING"), "PONG")


def variants(worker: Worker, provider: str, users: list[str]) -> list[str | None]:
    return [variant for variant, _ in worker.read(provider, [(FLAG, {"targetingKey": user}) for user in users])]


class FeatureStore(NodeTest):
    # No cache, so that each read needs Redis, and enough time for a busy machine.
    options = (
        f"--set redis.url=redis://127.0.0.1:{REDIS_PORT} --set redis.attributes=plan "
        "--set redis.timeout_ms=1000 --set redis.cache_seconds=0 --set redis.cache_users=1"
    )

    def setUp(self) -> None:
        names = " ".join(f"--variant {name}={name}" for name in ("a", "b", "default", "excluded"))
        rule = """'plan = "enterprise" -> excluded'"""
        self.node.read(f"flag set {FLAG} --type string {names} --default default --safe a --rule {rule}")
        arms = "--arm a --arm b --established a --established b --policy fixed"
        self.node.read(f"experiment create {FLAG} --flag {FLAG} {arms} --primary-metric orders")
        self.node.read(f"experiment start {FLAG}")
        self.link = self.gateway()
        self.workers = self.start_workers(self.link.url)

    def read(self, group: str) -> dict[str, str | None]:
        """Each provider has its own users of the group."""
        served: dict[str, str | None] = {}
        for (language, worker), provider in product(self.workers.items(), PROVIDERS):
            users = [f"{group} {language} {provider} {number}" for number in range(USERS_EACH)]
            served |= zip(users, variants(worker, provider, users), strict=True)
        return served

    def exclude(self, group: str) -> None:
        for language, provider, number in product(self.workers, PROVIDERS, range(USERS_EACH)):
            redis("HSET", f"user:{group} {language} {provider} {number}", "plan", "enterprise")

    def wait_for_store(self, status: str | None) -> None:
        def is_so() -> bool:
            # A cached user would get expired attributes.
            probe = uuid.uuid4().hex
            answers = self.post("/ofrep/v1/evaluate/flags", {"context": {"targetingKey": probe}})["flags"]
            metadata = next(answer["metadata"] for answer in answers if answer["key"] == FLAG)
            return bool(metadata.get("featureopsFeatureStore") == status)

        wait_for(f"the store's status {status}", is_so, pause=0.05)

    def test_nobody_is_enrolled_past_a_rule_that_was_not_checked(self) -> None:
        self.exclude("paused")
        self.exclude("outage")
        self.wait_for_store(None)
        enrolled = self.read("enrolled")
        self.assertEqual(set(enrolled.values()), {"a", "b"})
        self.node.read("flag create marker")
        for worker in self.workers.values():
            wait_for_value(partial(worker.ask, {"changed": "marker"}), True)
        self.assertEqual(self.read("enrolled"), enrolled)

        # Unlike a pause, this lasts until the test ends it.
        redis("ACL", "SETUSER", "default", "-@read")
        self.wait_for_store("UNAVAILABLE")
        self.assertEqual(set(self.read("paused").values()), {"default"})
        self.assertEqual(self.read("enrolled"), enrolled)
        redis("ACL", "SETUSER", "default", "+@all")
        self.wait_for_store(None)
        self.assertEqual(set(self.read("paused").values()), {"excluded"})

        self.link.set_mode("502")
        self.assertEqual(set(self.read("outage").values()), {"default"})
        self.assertEqual(set(self.read("eligible").values()), {"default"})
        self.assertEqual(self.read("enrolled"), enrolled)
        self.link.set_mode("pass")
        for worker in self.workers.values():
            self.assertTrue(worker.ask({"flush": True}))
            wait_for_value(partial(worker.ask, {"status": True}), True)
        wait_for_value(lambda: set(self.read("outage").values()), {"excluded"})
        self.expect_counts(FLAG, {user: str(variant) for user, variant in enrolled.items()}, orders_each=0)


class OtherExperiments(NodeTest):
    options = FeatureStore.options

    def test_an_outage_enrolls_no_account_and_nobody_in_a_prerequisite(self) -> None:
        values = "--type string --variant a=a --variant b=b --variant default=default --default default --safe a"
        rule = """--rule 'plan = "enterprise" -> default'"""
        arms = "--arm a --arm b --established a --established b --policy fixed --primary-metric orders"
        experiments = {"users": (rule, ""), "accounts": (rule, "--randomize-by accountId"), "open": ("", "")}
        for flag, (rules, unit) in experiments.items():
            self.node.read(f"flag set {flag} {values} {rules}")
            self.node.read(f"experiment create {flag} --flag {flag} {arms} {unit}")
            self.node.read(f"experiment start {flag}")
        for needed in ("users", "open"):
            self.node.read(f"flag set after-{needed} {values} --prerequisite {needed}=a,b {rule} --rule 'always -> b'")

        link = self.gateway()
        workers = self.start_workers(link.url)
        for worker, provider in product(workers.values(), PROVIDERS):
            worker.read(provider, [("open", {"targetingKey": "first"})])

        def change() -> None:
            self.node.read(f"flag set marker --type string --variant now={uuid.uuid4().hex} --default now")

        wait_for("the rules", lambda: all(one.ask({"changed": "marker"}) for one in workers.values()), change, pause=1)
        link.set_mode("502")
        expected = {"accounts": "default", "after-users": "default", "after-open": "b"}
        for (language, worker), provider, flag in product(workers.items(), PROVIDERS, expected):
            reads = [(flag, {"targetingKey": f"u{n}", "accountId": f"a{n}"}) for n in range(USERS_EACH)]
            served = {variant for variant, _ in worker.read(provider, reads)}
            self.assertEqual(served, {expected[flag]}, (language, provider, flag))
