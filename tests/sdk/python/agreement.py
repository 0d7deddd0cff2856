"""A flag and a context give one answer: on a node, on a relay, and in Python, Node.js and Chromium through either.

It runs under both hash versions. It needs the built TypeScript tests, so the check names this file after the others.
FEATUREOPS_LONG=1 generates more.
"""

import json
import random
import subprocess
from pathlib import Path
from typing import Any

import requests
from openfeature.client import OpenFeatureClient
from openfeature.evaluation_context import EvaluationContext

from harness import IS_LONG, free_port, wait_for_value
from sdk.python import generated
from sdk.python.generated import Json
from sdk.python.node_test import NodeTest

SIZE = 4 if IS_LONG else 1
SCRIPT = Path(__file__).parents[3] / "target/sdk/typescript/answers.js"
SITE_PORT = free_port()
# By context and flag: the variant and the reason.
Answers = list[dict[str, list[str | None]]]
EXPERIMENTS = {
    "even": "--policy fixed",
    "accounts": "--policy fixed --randomize-by accountId",
    "bandit": "--policy thompson",
    "held": "--policy fixed --holdout held",
    "shipped": "--policy fixed --holdout held",
    "held-accounts": "--policy fixed --randomize-by accountId --holdout held",
    "shipped-accounts": "--policy fixed --randomize-by accountId --holdout held",
    "left": "--policy fixed --layer page --layer-share 40%",
    "right": "--policy fixed --layer page --layer-share 40% --holdout held",
    "stopped-by-trip": "--policy fixed",
}
ROLLOUTS = {
    "growing": "--stages 40:1d,100",
    "by-account": "--stages 50:1d,100 --by accountId",
    "for-staff": "--stages 70:1d,100 --for 'in-segment(staff)'",
    "launched": "--stages 50:1s,100:1s",
}
VARIANTS_SERVED = {key: {"a", "b"} for key in EXPERIMENTS | ROLLOUTS} | {"stopped-by-trip": {"a"}, "launched": {"b"}}
CONTEXTS_MAX = 400


def read(client: OpenFeatureClient, flags: list[str], contexts: list[Json]) -> Answers:
    def one(flag: str, fields: Json) -> list[str | None]:
        attributes = {name: value for name, value in fields.items() if name != "targetingKey"}
        details = client.get_string_details(flag, "", EvaluationContext(fields.get("targetingKey"), attributes))
        return [details.variant, details.reason]

    return [{flag: one(flag, fields) for flag in flags} for fields in contexts]


def is_same_reason(path: str, own: str | None, of_node: str | None) -> bool:
    """A provider may word a reason differently, except SPLIT: guardrails tell a split's users by it."""
    return own == of_node if path.startswith("OFREP") else (own == "SPLIT") == (of_node == "SPLIT")


def reads_any(flags: dict[str, Json], key: str, texts: tuple[str, ...]) -> bool:
    """Whether the flag or one of its prerequisites has one of these texts in its definition."""
    needed = (reads_any(flags, own["flag"], texts) for own in flags[key].get("prerequisites", []))
    return any(text in str(flags[key]) for text in texts) or any(needed)


class Agreement(NodeTest):
    options = f"--cors-origin http://127.0.0.1:{SITE_PORT}"

    def set_flag(self, environment: str, key: str, flag: Json) -> None:
        """Also gives `flag` the buckets that the node keeps for its sticky splits."""
        named = flag | {"name": f"environments/{environment}/flags/{key}", "forClients": True}
        # A generated flag can have a ramp that nobody reaches.
        confirmed = {"featureops-confirm": "yes"}
        status, stored = self.node.post(
            "/featureops.v1.FlagService/SetFlag", {"flag": named}, confirmed, self.node.secret()
        )
        self.assertEqual(status, 200, stored)
        for split, kept in zip(generated.sticky_splits(flag), generated.sticky_splits(stored), strict=True):
            split["runs"] = kept["runs"]
            for arm, variant in enumerate(split["variants"]):
                buckets = sum(run["length"] for run in kept["runs"] if run.get("arm", 0) == arm)
                self.assertEqual(buckets, variant["weightBasisPoints"], kept)

    def define_rules(self, environment: str, rng: random.Random) -> dict[str, Json]:
        there = f"--environment {environment}"
        self.node.read(f"{there} segment set adults --clause 'age >= 18'")
        self.node.read(f"{there} segment set listed")
        self.node.read(f"""{there} segment set staff --clause 'country = "FR"'""")
        for segment, keys in generated.LISTS.items():
            name = f"environments/{environment}/segments/{segment}"
            self.post("/featureops.v1.SegmentService/UpdateSegmentUnits", {"name": name, "add": keys})
        native: dict[str, Json] = {}
        for key in (f"rules-{number}" for number in range(20 * SIZE)):
            flag = native[key] = generated.native_flag(rng, list(native))
            self.set_flag(environment, key, flag)
            # New weights scatter a sticky split's buckets.
            for split in generated.sticky_splits(flag):
                split["variants"] = generated.weighted(rng)
                del split["runs"]
            self.set_flag(environment, key, flag)
        for key in rng.sample(list(native), 2 * SIZE):
            self.node.read(f"{there} trip {key} --reason test")
            native[key]["trip"] = True
        for feature in ("'ramp'", "'runs'", "'staff'", "'listed'", "'2.10.0'", "'2.10.0.5'", "'prerequisites'"):
            self.assertIn(feature, str([flag for flag in native.values() if "trip" not in flag]))
        return native

    def define_others(self, environment: str, rng: random.Random) -> list[str]:
        """Flags that have no reference but the node."""
        there = f"--environment {environment}"
        others = {
            f"logic-{n}": generated.plain_flag(rng) | {"targeting": json.dumps(generated.logic(rng))}
            for n in range(8 * SIZE)
        }
        others |= {key: generated.plain_flag(rng) | {"defaultVariant": "a"} for key in EXPERIMENTS | ROLLOUTS}
        for key, flag in others.items():
            self.set_flag(environment, key, flag)
        for key, options in ROLLOUTS.items():
            self.node.read(f"{there} rollout start {key} --variant b --by-time {options}")
        self.node.read(f"{there} metric set orders --kind count")
        self.node.read(f"{there} holdout set held --share {rng.randint(30, 50)}%")
        self.node.read(f"{there} layer set page")
        for key, options in EXPERIMENTS.items():
            arms = "--arm a --arm b --established b --primary-metric orders"
            self.node.read(f"{there} experiment create {key} --flag {key} {arms} {options}")
            self.node.read(f"{there} experiment start {key}")
        self.node.read(f"{there} experiment stop shipped --ship b")
        self.node.read(f"{there} experiment stop shipped-accounts --ship b")
        self.node.read(f"{there} trip stopped-by-trip --reason test")
        wait_for_value(lambda: self.node.read(f"{there} rollout status launched")["state"], "COMPLETED")
        return list(others)

    def relay_of(self, environment: str, upstream: str) -> str:
        return self.start_relay(f"edge-{environment}", environment, upstream, *self.options.split())

    def over_ofrep(self, url: str, environment: str, flags: list[str], contexts: list[Json], bulk: bool) -> Answers:
        session = self.enterContext(requests.Session())
        session.headers.update({"authorization": f"Bearer {self.token}", "flagd-selector": f"source={environment}"})

        def ask(path: str, fields: Json) -> Any:
            return session.post(f"{url}/ofrep/v1/evaluate/flags{path}", json={"context": fields}).json()

        def answers(fields: Json) -> dict[str, list[str | None]]:
            found = ask("", fields)["flags"] if bulk else [ask(f"/{flag}", fields) for flag in flags]
            for own in found:
                self.assertEqual(own.get("value"), own.get("variant"), own)
            return {own["key"]: [own.get("variant"), own.get("reason", own.get("errorCode"))] for own in found}

        return [answers(fields) for fields in contexts]

    def check(self, version: int) -> None:
        rng, environment = random.Random(version), f"v{version}"
        self.node.read(f"environment set {environment} --fractional {version}")
        native = self.define_rules(environment, rng)
        flags, usual = [*native, *self.define_others(environment, rng)], 15 * SIZE
        contexts = [generated.context(rng, number, awkward=number >= usual) for number in range(40 * SIZE)]
        link = self.relay()
        edge = self.relay_of(environment, link.url)

        def on_node(fields: Json) -> dict[str, str | None]:
            request = {"environment": environment, "context": fields, "noExposure": True}
            found = self.post("/featureops.v1.EvaluationService/EvaluateAll", request)["evaluations"]
            return {own["flag"]: own.get("variant") for own in found}

        def variants_served() -> dict[str, set[str | None]]:
            return {key: {served[key] for served in expected} for key in VARIANTS_SERVED}

        expected = [on_node(fields) for fields in contexts]
        # Each cluster draws its own salts, so a variant with a small share can miss all of the first users.
        while variants_served() != VARIANTS_SERVED and len(contexts) < CONTEXTS_MAX:
            contexts.append(generated.context(rng, len(contexts), awkward=False))
            expected.append(on_node(contexts[-1]))
        self.assertEqual(variants_served(), VARIANTS_SERVED)
        for fields, served in zip(contexts, expected, strict=True):
            for key in native:
                self.assertEqual(served[key], generated.expected(native, key, fields, version), (native[key], fields))

        # The relay comes first, while it has no answer cached and no user is enrolled.
        # Python's requests are slow, so its single reads through the relay take only the first contexts.
        few = contexts if SIZE > 1 else contexts[:10]
        answers: dict[str, Answers] = {
            "OFREP on the relay": self.over_ofrep(edge, environment, flags, few, bulk=False),
            "OFREP in bulk on the relay": self.over_ofrep(edge, environment, flags, contexts, bulk=True),
        }
        on_the_node = self.over_ofrep(self.url, environment, flags, contexts, bulk=True)
        urls = {"the node": self.url, "the relay": edge}
        for place, url in urls.items():
            for in_process in (False, True):
                client = self.connect(url, environment=environment, in_process=in_process)[1]
                answers[f"Python on {place}, in process: {in_process}"] = read(
                    client, flags, few if url == edge else contexts
                )
        browser = self.node.read(f"token create site-{version} --role browser --client-flags --in {environment}")[
            "secret"
        ]
        job = {"urls": urls, "token": self.token, "browser": browser, "environment": environment, "port": SITE_PORT}
        job_text = json.dumps(job | {"flags": flags, "contexts": contexts})
        answers |= json.loads(subprocess.check_output(["node", SCRIPT], input=job_text, text=True))
        self.assertEqual(sorted(map(len, answers.values())), [len(few)] * 3 + [len(contexts)] * 9)
        differences = {
            (path, key): (own[key], other[key], fields)
            for path, found in answers.items()
            for fields, served, own, other in zip(contexts, expected, found, on_the_node, strict=False)
            for key in flags
            if own[key][0] != served[key] or not is_same_reason(path, own[key][1], other[key][1])
        }
        self.assertFalse(differences)

        client = self.connect(link.url, environment=environment, in_process=True)[1]
        link.mode = "down"
        lists, everywhere = ("'listed'", "'staff'"), ["even", "accounts", "stopped-by-trip", "growing", "launched"]
        needs_node = (*lists, "prerequisites", "'org.length', 'operator'", "2.10.0.5")
        local = [key for key in native if not reads_any(native, key, needs_node)]
        self.assertGreater(len(local), 4)
        for fields, served in zip(contexts[:usual], expected, strict=False):
            has_four_parts = fields.get("version", "").count(".") == 3 and "rc" not in fields["version"]
            exact = [key for key in local if not (has_four_parts and reads_any(native, key, ("'version'",)))]
            for key, (variant, reason) in read(client, exact + everywhere, [fields])[0].items():
                self.assertEqual((variant, reason in ("STALE", "ERROR")), (served[key], False), (key, fields))

        # The relay has the node's evaluator, so only the lists are beyond it. These contexts are not in its cache.
        self.expect_current(edge, False)
        unlisted = [key for key in native if not reads_any(native, key, lists)]
        new = [
            generated.context(rng, number, awkward=number % 2 == 0)
            for number in range(CONTEXTS_MAX, CONTEXTS_MAX + usual)
        ]
        for fields, own in zip(new, self.over_ofrep(edge, environment, flags, new, bulk=True), strict=True):
            served = on_node(fields)
            for key in [*unlisted, *(key for key in flags if key.startswith("logic")), *everywhere]:
                self.assertEqual(own[key][0], served[key], (key, fields))

    def test_version_2(self) -> None:
        self.check(2)

    def test_version_3(self) -> None:
        self.check(3)

    def test_a_linked_user_keeps_the_variant_in_process_and_gets_one_in_an_outage(self) -> None:
        flag, relay = self.experiment("linked"), self.relay()
        provider, client = self.connect(relay.url, in_process=True)
        visitors = {
            f"visitor-{n}": client.get_string_value(flag, "", EvaluationContext(f"visitor-{n}")) for n in range(20)
        }
        self.assertTrue(provider.flush(60))
        self.expect_counts(flag, visitors, 0)
        for visitor, variant in visitors.items():
            user = EvaluationContext(f"user-of-{visitor}", {"anonymousId": visitor})
            self.assertEqual(client.get_string_value(flag, "", user), variant)

        def on_other_devices() -> list[str]:
            fresh = self.connect(relay.url, in_process=True)[1]
            return [fresh.get_string_value(flag, "", EvaluationContext(f"user-of-{visitor}")) for visitor in visitors]

        wait_for_value(on_other_devices, list(visitors.values()))
        relay.mode = "down"
        details = client.get_string_details(flag, "", EvaluationContext("newcomer"))
        on_node = self.post(f"/ofrep/v1/evaluate/flags/{flag}", {"context": {"targetingKey": "newcomer"}})["value"]
        self.assertEqual((details.value, details.reason, details.error_code), (on_node, "SPLIT", None))
