"""Generated changes reach Python and Node.js as differences, and both keep giving the node's answers.

That holds when updates are lost, cut or late, and after a restart. FEATUREOPS_SEED draws other changes.
"""

import random
from collections.abc import Callable
from functools import partial

from harness import IS_LONG, RUN_VARIABLES, wait_for, wait_for_value
from sdk.python import generated
from sdk.python.gateway import SENDERS
from sdk.python.generated import Json
from sdk.python.node_test import NodeTest
from sdk.python.sync_gateway import Fault, SyncGateway
from sdk.python.worker_process import PROVIDERS, Case

PRODUCTION = "environments/production"
# Only these are prerequisites, so the others can be archived.
BASES = [f"base-{number}" for number in range(4)]
LEAVES = [f"leaf-{number}" for number in range(10)]
EXPERIMENT = "tested"
FLAGS = [*BASES, *LEAVES, EXPERIMENT]
CHANGES_A_ROUND = 20 if IS_LONG else 5


class Changes:
    """Draws changes and makes them on a node."""

    def __init__(self, test: NodeTest, rng: random.Random) -> None:
        self.node = test.node
        self.post = test.post
        self.rng = rng
        self.tripped: set[str] = set()
        self.archived: set[str] = set()
        self.experiments = 0
        self.is_testing = False
        self.hash_version = 3
        self.deck: list[Callable[[], None]] = []

    def prepare(self) -> None:
        self.node.read("segment set listed")
        for segment in ("adults", "staff"):
            self.edit_segment(segment)
        for segment, users in generated.LISTS.items():
            self.update_list(segment, add=users)
        for key in BASES + LEAVES:
            self.edit_flag(key)
        self.set_flag(EXPERIMENT, generated.plain_flag(self.rng) | {"defaultVariant": "c"})

    def draw(self, count: int) -> None:
        """Each kind of change occurs before any occurs again."""
        for _ in range(count):
            if not self.deck:
                self.deck = [
                    lambda: self.edit_flag(self.rng.choice(BASES)),
                    lambda: self.edit_flag(self.rng.choice(LEAVES)),
                    lambda: self.edit_segment(self.rng.choice(["adults", "staff"])),
                    self.edit_list,
                    self.archive,
                    self.switch_trip,
                    self.switch_experiment,
                    self.switch_hash,
                ]
                self.rng.shuffle(self.deck)
            self.deck.pop()()

    def set_flag(self, key: str, flag: Json) -> None:
        self.post("/featureops.v1.FlagService/SetFlag", {"flag": flag | {"name": f"{PRODUCTION}/flags/{key}"}})

    def edit_flag(self, key: str) -> None:
        self.archived.discard(key)
        earlier = BASES[: BASES.index(key)] if key in BASES else BASES
        flag = generated.native_flag(self.rng, earlier)
        if key in LEAVES and self.rng.random() < 0.5:
            flag["prerequisites"] = [{"flag": self.rng.choice(BASES), "variants": ["a", "b"]}]
        marks = {"forClients": self.rng.random() < 0.5, "staleAfterSeconds": self.rng.choice([0, 0, 3_600])}
        self.set_flag(key, flag | marks)

    def edit_segment(self, name: str) -> None:
        plain = [condition for condition in generated.CONDITIONS if condition[0]]
        picked = self.rng.sample(plain, 2)
        clauses = [{"conditions": [dict(zip(("attribute", "operator", "values"), one, strict=True))]} for one in picked]
        segment = {"name": f"{PRODUCTION}/segments/{name}", "clauses": clauses}
        self.post("/featureops.v1.SegmentService/SetSegment", {"segment": segment})

    def update_list(self, segment: str, **change: list[str]) -> None:
        name = f"{PRODUCTION}/segments/{segment}"
        self.post("/featureops.v1.SegmentService/UpdateSegmentUnits", {"name": name, **change})

    def edit_list(self) -> None:
        users = [f"user-{number}" for number in self.rng.sample(range(20), 10)]
        self.update_list(self.rng.choice(list(generated.LISTS)), add=users[:5], remove=users[5:])

    def archive(self) -> None:
        if self.archived and self.rng.random() < 0.5:
            self.edit_flag(min(self.archived))
        else:
            key = self.rng.choice(sorted(set(LEAVES) - self.archived))
            self.archived.add(key)
            self.node.read(f"flag archive {key} --yes")

    def switch_trip(self) -> None:
        key = min(self.tripped, default=self.rng.choice(BASES))
        self.node.read(f"{'resume' if self.tripped else 'trip'} {key} --reason test")
        self.tripped ^= {key}

    def switch_experiment(self) -> None:
        if self.is_testing:
            self.node.read(f"experiment stop test-{self.experiments}")
        else:
            self.experiments += 1
            arms = "--arm a --arm b --established a --established b --policy fixed --primary-metric orders"
            self.node.read(f"experiment create test-{self.experiments} --flag {EXPERIMENT} {arms}")
            self.node.read(f"experiment start test-{self.experiments}")
        self.is_testing = not self.is_testing

    def switch_hash(self) -> None:
        if self.is_testing:
            self.switch_experiment()
        self.hash_version = 5 - self.hash_version
        self.node.read(f"environment set production --fractional {self.hash_version}")


class Differences(NodeTest):
    def follow(self, url: str) -> None:
        """Starts the providers behind a gateway to `url`."""
        self.link = SyncGateway(url).start()
        self.addCleanup(self.link.stop)
        self.workers = self.start_workers(self.link.url)
        # A remote provider fetches its rules after its first answer.
        for worker in self.workers.values():
            worker.read("remote", [("base-0", {"targetingKey": "first"})])
        wait_for_value(lambda: {sender for sender, updates in self.link.delivered.items() if updates}, SENDERS)
        self.link.passes_evaluations = False
        self.served = self.on_node()

    def setUp(self) -> None:
        rng = random.Random(f"{RUN_VARIABLES.get('FEATUREOPS_SEED', '1')} {type(self).__name__}")
        self.changes = Changes(self, rng)
        self.changes.prepare()
        self.contexts = [generated.context(rng, number, awkward=False) for number in range(20)]
        self.cases: list[Case] = [(flag, fields) for fields in self.contexts for flag in FLAGS]
        self.markers = 0

    def on_node(self) -> list[str | None]:
        served: list[str | None] = []
        for fields in self.contexts:
            request = {"environment": "production", "context": fields, "noExposure": True}
            found = self.post("/featureops.v1.EvaluationService/EvaluateAll", request)["evaluations"]
            variants = {answer["flag"]: answer.get("variant") for answer in found}
            served += [variants.get(flag) for flag in FLAGS]
        return served

    def wait_for_providers(self) -> None:
        """Until every provider has announced a change that the node made after all others."""
        self.markers += 1
        marker = f"marker-{self.markers}"
        self.node.read(f"flag create {marker}")
        for worker in self.workers.values():
            wait_for_value(partial(worker.ask, {"changed": marker}), True)

    def expect_agreement(self, name: str) -> None:
        """Providers also announce each flag whose answers have changed."""
        self.wait_for_providers()
        before = self.served
        self.served = self.on_node()
        changed = {flag for (flag, _), old, new in zip(self.cases, before, self.served, strict=True) if old != new}

        for language, worker in self.workers.items():
            announced = worker.ask({"changes": True})
            for provider in PROVIDERS:
                place = f"{name}: {language}, {provider}"
                answers = worker.read(provider, self.cases)
                compared = zip(self.cases, answers, self.served, strict=True)
                wrong = [(case, answer, variant) for case, answer, variant in compared if answer[0] != variant]
                self.assertEqual(wrong[:3], [], place)
                self.assertEqual(changed - set(announced[provider]), set(), place)
                if provider == "in process":
                    self.assertNotIn("STALE", [reason for _, reason in answers], place)

    def play(self, name: str, change: Callable[[], None], *, reloads: bool | None) -> None:
        """`reloads` says whether every provider must get all rules again, or none may. None allows both."""
        earlier = {sender: len(self.link.delivered[sender]) for sender in SENDERS}
        change()
        self.expect_agreement(name)
        if reloads is None:
            return
        for sender in SENDERS:
            kinds = {update.kind for update in self.link.delivered[sender][earlier[sender] :]}
            self.assertEqual("whole" in kinds, reloads, f"{name}: {sender}")

    def change(self) -> None:
        self.changes.draw(CHANGES_A_ROUND)

    def change_with(self, fault: Fault) -> None:
        self.link.faults = dict.fromkeys(SENDERS, fault)
        self.change()
        wait_for("the faults", lambda: not self.link.faults, pause=0.05)

    def change_in_outage(self) -> None:
        self.link.set_mode("502")
        self.change()
        self.link.set_mode("pass")


class FromNode(Differences):
    def change_and_restart(self) -> None:
        self.link.set_mode("502")
        self.change()
        self.node.kill()
        self.node.start()
        self.link.set_mode("pass")

    def test_providers_agree_with_the_node_through_every_fault(self) -> None:
        self.follow(self.url)
        self.play("no fault", self.change, reloads=False)
        self.play("outage", self.change_in_outage, reloads=False)
        self.play("cut", partial(self.change_with, "cut"), reloads=False)
        self.play("other base", partial(self.change_with, "other base"), reloads=True)
        # A provider may notice these before a difference arrives, and then connects again with its digest.
        for fault in ("lose", "late difference", "late whole"):
            self.play(fault, partial(self.change_with, fault), reloads=None)
        self.play("restart", self.change_and_restart, reloads=True)


class FromRelay(Differences):
    def change_while_the_relay_is_cut_off(self) -> None:
        self.upstream.mode = "down"
        self.change()
        self.upstream.mode = "up"

    def test_providers_agree_with_the_node_through_a_relay(self) -> None:
        url, self.upstream = self.edge()
        self.follow(url)
        self.play("no fault", self.change, reloads=False)
        self.play("relay cut off", self.change_while_the_relay_is_cut_off, reloads=False)
        self.play("other base", partial(self.change_with, "other base"), reloads=True)
        self.play("no fault again", self.change, reloads=False)
