"""Two relays, and two processes each of Python and Node.js, give the node's answers before, during and after an outage.

The flags are drawn from all operators, lists, prerequisites and experiments, and some users sign in.
It needs the built TypeScript tests. FEATUREOPS_SEED draws other cases.
"""

import json
import random
import sys
import tempfile
import time
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path

import requests

from harness import RUN_VARIABLES, wait_for_value
from sdk.python import generated, operators
from sdk.python.generated import Json
from sdk.python.node_test import NodeTest
from sdk.python.worker_process import LANGUAGES, Answer, Case, Worker

LOCAL_EXPERIMENTS = {"even": "--policy fixed", "accounts": "--policy fixed --randomize-by accountId"}
# Only a node knows their users' variants.
NODE_EXPERIMENTS = {
    "bandit": "--policy thompson",
    "held": "--policy fixed --holdout held",
    "layered": "--policy fixed --layer page --layer-share 60%",
    "closed": "--policy fixed",
}
Client = Callable[[list[Case]], list[Answer]]


def every(flags: Iterable[str], contexts: Iterable[Json]) -> list[Case]:
    return [(flag, fields) for fields in contexts for flag in flags]


class OutageAgreement(NodeTest):
    def set_flag(self, key: str, flag: Json) -> None:
        named = flag | {"name": f"environments/production/flags/{key}"}
        self.post("/featureops.v1.FlagService/SetFlag", {"flag": named})

    def define_segments(self, conditions: list[Json]) -> None:
        self.node.read("segment set adults --clause 'age >= 18'")
        self.node.read("segment set listed")
        self.node.read("""segment set staff --clause 'country = "FR"'""")
        for segment, users in generated.LISTS.items():
            name = f"environments/production/segments/{segment}"
            self.post("/featureops.v1.SegmentService/UpdateSegmentUnits", {"name": name, "add": users})
        unlisted = {"operator": "NOT_IN_SEGMENT", "values": ["listed", "adults"]}
        clauses = [{"conditions": [unlisted, conditions[0]]}, {"conditions": conditions[1:]}]
        nested = {"name": "environments/production/segments/nested", "clauses": clauses}
        self.post("/featureops.v1.SegmentService/SetSegment", {"segment": nested})

    def define_experiments(self, rng: random.Random) -> None:
        self.node.read("holdout set held --share 30%")
        self.node.read("layer set page")
        for key, options in (LOCAL_EXPERIMENTS | NODE_EXPERIMENTS).items():
            self.set_flag(key, generated.plain_flag(rng) | {"defaultVariant": "c"})
            arms = "--arm a --arm b --established b --primary-metric orders"
            self.node.read(f"experiment create {key} --flag {key} {arms} {options}")
            self.node.read(f"experiment start {key}")

    def define_rules(self, rng: random.Random) -> list[str]:
        conditions = operators.conditions(rng)
        self.define_segments(rng.sample(conditions, 3))
        conditions.append({"operator": "IN_SEGMENT", "values": ["nested"]})

        flags: dict[str, Json] = {}
        for number, condition in enumerate(conditions):
            serves = {"split": operators.vendor_split(rng)} if number % 4 == 0 else {"variant": "b"}
            rule = {"id": "only", "conditions": [condition], **serves}
            flags[f"operator-{number}"] = generated.plain_flag(rng) | {"defaultVariant": "c", "rules": [rule]}
        for number in range(15):
            flags[f"rules-{number}"] = generated.native_flag(rng, [*flags, *LOCAL_EXPERIMENTS])
        after_sign_in = {
            "prerequisites": [{"flag": "even", "variants": ["b"]}],
            "rules": [{"id": "all", "variant": "b"}],
        }
        flags["after-even"] = generated.plain_flag(rng) | after_sign_in

        for key, flag in flags.items():
            self.set_flag(key, flag)
        self.node.read(f"trip {rng.choice(list(flags)[:-1])} --reason test")
        return list(flags)

    def on_node(self, cases: list[Case]) -> list[str | None]:
        """Enrolls and links nobody."""
        by_context: dict[str, dict[str, str | None]] = {}
        for _, fields in cases:
            if str(fields) not in by_context:
                request = {"environment": "production", "context": fields, "noExposure": True}
                found = self.post("/featureops.v1.EvaluationService/EvaluateAll", request)["evaluations"]
                by_context[str(fields)] = {answer["flag"]: answer.get("variant") for answer in found}
        return [by_context[str(fields)][flag] for flag, fields in cases]

    def over_ofrep(self, url: str, cases: list[Case]) -> list[Answer]:
        session = self.enterContext(requests.Session())
        session.headers["authorization"] = f"Bearer {self.token}"
        path = f"{url}/ofrep/v1/evaluate/flags"
        found = (session.post(f"{path}/{flag}", json={"context": fields}).json() for flag, fields in cases)
        return [[answer.get("variant"), answer.get("reason", "ERROR")] for answer in found]

    def start_clients(self) -> None:
        """The first process of each language asks the node, and the second a relay."""
        self.relays = [self.edge()[0] for _ in range(2)]
        self.clients: dict[str, Client] = {
            f"relay {number}": partial(self.over_ofrep, url) for number, url in enumerate(self.relays)
        }

        file = Path(self.enterContext(tempfile.TemporaryDirectory()), "flags.json")
        file.write_text(json.dumps(self.node.read("flag export --for-tests")))
        self.workers: dict[str, Worker] = {}
        for language, relay in zip(LANGUAGES, self.relays, strict=True):
            for place, url in {"the node": self.url, "a relay": relay}.items():
                worker = self.workers[f"{language} on {place}"] = Worker(language, url, self.token, file)
                self.addCleanup(worker.stop)
                for provider in ("in process", "remote"):
                    self.clients[f"{language} on {place}, {provider}"] = partial(worker.read, provider)

    def flush(self) -> None:
        self.assertTrue(all(worker.ask({"flush": True}) for worker in self.workers.values()))

    def differences(
        self, name: str, cases: list[Case], answers: list[Answer], wanted: list[str | None]
    ) -> list[object]:
        compared = zip(cases, answers, wanted, strict=True)
        return [(name, *case, answer, variant) for case, answer, variant in compared if answer[0] != variant]

    def expect_agreement(self, cases: list[Case], wanted: list[str | None]) -> None:
        found = (self.differences(name, cases, read(cases), wanted) for name, read in self.clients.items())
        self.assertEqual([difference for differences in found for difference in differences][:5], [])

    def sign_in(self, rng: random.Random, count: int) -> list[Json]:
        """Each visitor reads the experiments through one client, and signs in through another."""
        clients = list(self.clients.values())
        variants = [
            rng.choice(clients)(every(["even", "closed"], [{"targetingKey": f"device-{n}"}]))[0][0]
            for n in range(count)
        ]
        self.flush()

        users: list[Json] = [{"targetingKey": f"member-{n}", "anonymousId": f"device-{n}"} for n in range(count)]
        wait_for_value(lambda: self.on_node(every(["even"], users)), variants)
        self.assertEqual([rng.choice(clients)([("even", user)])[0][0] for user in users], variants)
        self.flush()

        on_other_devices = [{"targetingKey": user["targetingKey"]} for user in users]
        wait_for_value(lambda: self.on_node(every(["even"], on_other_devices)), variants)
        return users + on_other_devices

    def wait_for_clients(self) -> None:
        """Until every provider has announced a change that the node made after all others."""
        # Sign-ins reach a node's user sets within half a second.
        time.sleep(1)
        self.set_flag("marker", generated.plain_flag(random.Random(0)) | {"defaultVariant": "b"})
        for worker in self.workers.values():
            wait_for_value(partial(worker.ask, {"changed": "marker"}), True)

    def test_every_client_gives_the_nodes_answers(self) -> None:
        rng = random.Random(int(RUN_VARIABLES.get("FEATUREOPS_SEED", "1")))
        self.node.read(f"environment set production --fractional {rng.choice([2, 3])}")
        self.define_experiments(rng)
        local_flags = [*self.define_rules(rng), *LOCAL_EXPERIMENTS]
        self.start_clients()

        def strangers(numbers: range) -> list[Json]:
            return [generated.context(rng, n, awkward=n % 3 == 0) | operators.attributes(rng) for n in numbers]

        before = rng.sample(every([*local_flags, *NODE_EXPERIMENTS], strangers(range(20))), 60)
        self.expect_agreement(before, self.on_node(before))
        for name, worker in self.workers.items():
            cases = every(local_flags, strangers(range(20, 30)))
            self.assertEqual(self.differences(name, cases, worker.read("file", cases), self.on_node(cases)), [])

        members = self.sign_in(rng, 16)
        self.node.read("experiment close closed")
        # These visitors are enrolled at the node, and will sign in for the first time during the outage.
        self.over_ofrep(self.url, [("even", {"targetingKey": f"phone-{n}"}) for n in range(12)])
        newcomers: list[Json] = [{"targetingKey": f"new-{n}", "anonymousId": f"phone-{n}"} for n in range(12)]
        self.wait_for_clients()

        during = every(local_flags, strangers(range(30, 48))) + every(["even", "after-even"], members)
        self.assertGreater(len(during), 1_000)
        wanted = self.on_node(during)
        left_to_nodes = every(NODE_EXPERIMENTS, [{"targetingKey": f"guest-{n}"} for n in range(4)])
        first_sign_ins = every(["even"], newcomers)
        guessable = left_to_nodes + first_sign_ins
        unknown = self.on_node(guessable)
        after_sign_in = unknown[len(left_to_nodes) :]

        self.node.kill()
        for relay in self.relays:
            self.expect_current(relay, False)
        self.expect_agreement(during, wanted)
        for name, read in self.clients.items():
            guesses = read(guessable)
            self.assertNotIn(None, [variant for variant, _ in guesses], name)
            wrong = [reason for (guess, reason), variant in zip(guesses, unknown, strict=True) if guess != variant]
            self.assertEqual(set(wrong), {"STALE"}, name)

        self.node.start()
        returned = time.monotonic()
        for relay in self.relays:
            self.expect_current(relay, True)
        for worker in self.workers.values():
            wait_for_value(partial(worker.ask, {"status": True}), True)
        print(f"all clients were current {time.monotonic() - returned:.1f} s after the node", file=sys.stderr)

        # The first answers count: no client may prefer its own guess.
        self.expect_agreement(first_sign_ins, after_sign_in)
        after = rng.sample(during, 40) + [case for case in left_to_nodes if case[0] != "bandit"]
        self.expect_agreement(after, self.on_node(after))
