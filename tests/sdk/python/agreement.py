"""A flag and a context give one answer: on a node, and in Python, Node.js and Chromium, under both hash versions.

It needs the built TypeScript tests, so the check names this file after the others. FEATUREOPS_LONG=1 generates more.
"""

import json
import os
import random
import subprocess
from pathlib import Path

from openfeature.client import OpenFeatureClient
from openfeature.evaluation_context import EvaluationContext

import generated
from generated import Json
from harness import NodeTest, eventually, free_port

SIZE = 4 if os.environ.get("FEATUREOPS_LONG") else 1
SCRIPT = Path(__file__).parents[3] / "target/sdk/typescript/answers.js"
SITE_PORT = free_port()
# By context and flag: the variant and the reason.
Answers = list[dict[str, list[str | None]]]


def read(client: OpenFeatureClient, flags: list[str], contexts: list[Json]) -> Answers:
    def one(flag: str, fields: Json) -> list[str | None]:
        attributes = {name: value for name, value in fields.items() if name != "targetingKey"}
        details = client.get_string_details(flag, "", EvaluationContext(fields.get("targetingKey"), attributes))
        return [details.variant, details.reason]

    return [{flag: one(flag, fields) for flag in flags} for fields in contexts]


class Agreement(NodeTest):
    options = f"--cors-origin http://127.0.0.1:{SITE_PORT}"

    def define(self, version: int, rng: random.Random) -> tuple[dict[str, Json], list[str]]:
        """Returns the flags with only rules, and the keys of the others."""
        environment = f"v{version}"
        self.cli(f"environment set {environment} --fractional {version}")
        there = f"--environment {environment}"
        self.cli(f"{there} segment set adults --clause 'age >= 18'")
        self.cli(f"{there} segment set listed")
        name = f"environments/{environment}"
        self.post(
            "/featureops.v1.SegmentService/UpdateSegmentUnits",
            {"name": f"{name}/segments/listed", "add": generated.LISTED},
        )
        native: dict[str, Json] = {}
        for number in range(16 * SIZE):
            native[f"rules-{number}"] = generated.native_flag(rng, list(native))
        others = {
            f"logic-{n}": generated.plain_flag(rng) | {"targeting": json.dumps(generated.logic(rng))}
            for n in range(8 * SIZE)
        }
        experiments = {"even": "", "accounts": "--randomize-by accountId", "bandit": "--policy thompson"}
        others |= {key: generated.plain_flag(rng) | {"defaultVariant": "a"} for key in experiments}
        for key, flag in (native | others).items():
            self.post(
                "/featureops.v1.FlagService/SetFlag",
                {"flag": flag | {"name": f"{name}/flags/{key}", "forClients": True}},
            )
        self.cli(f"{there} metric set orders --kind count")
        for key, options in experiments.items():
            policy = "" if key == "bandit" else "--policy fixed"
            arms = "--arm a --arm b --established b --primary-metric orders"
            self.cli(f"{there} experiment create {key} --flag {key} {arms} {policy} {options}")
            self.cli(f"{there} experiment start {key}")
        return native, list(others)

    def check(self, version: int) -> None:
        rng, environment = random.Random(version), f"v{version}"
        native, others = self.define(version, rng)
        flags, usual = [*native, *others], 15 * SIZE
        contexts = [generated.context(rng, number, awkward=number >= usual) for number in range(40 * SIZE)]

        def on_node(fields: Json) -> dict[str, str | None]:
            request = {"environment": environment, "context": fields, "noExposure": True}
            found = self.post("/featureops.v1.EvaluationService/EvaluateAll", request)["evaluations"]
            return {own["flag"]: own.get("variant") for own in found}

        expected = [on_node(fields) for fields in contexts]
        for fields, served in zip(contexts, expected, strict=True):
            for key in native:
                self.assertEqual(served[key], generated.expected(native, key, fields, version), (native[key], fields))

        answers: dict[str, Answers] = {}
        for in_process in (False, True):
            client = self.connect(environment=environment, in_process=in_process)[1]
            answers[f"Python, in process: {in_process}"] = read(client, flags, contexts)
        browser = self.cli(f"token create site-{version} --role browser --client-flags --in {environment}")["secret"]
        job = {"url": self.url, "token": self.token, "browser": browser, "environment": environment, "port": SITE_PORT}
        job_text = json.dumps(job | {"flags": flags, "contexts": contexts})
        answers |= json.loads(subprocess.check_output(["node", SCRIPT], input=job_text, text=True))
        self.assertEqual(len(answers), 5)
        remote = answers["Python, in process: False"]
        for path, found in answers.items():
            for fields, served, own, other in zip(contexts, expected, found, remote, strict=True):
                for key in flags:
                    self.assertEqual(own[key][0], served[key], (path, key, fields))
                    # Guardrails tell a split's users by this reason.
                    self.assertEqual(own[key][1] == "SPLIT", other[key][1] == "SPLIT", (path, key, fields))

        relay = self.relay()
        client = self.connect(relay.url, environment=environment, in_process=True)[1]
        relay.mode = "down"
        needs_node = ("listed", "prerequisites", "'org.length', 'operator'")
        local = [key for key, flag in native.items() if not any(text in str(flag) for text in needs_node)]
        self.assertGreater(len(local), 4)
        for served, own in zip(expected, read(client, [*local, "even", "accounts"], contexts[:usual]), strict=False):
            for key, (variant, reason) in own.items():
                self.assertEqual((variant, reason in ("STALE", "ERROR")), (served[key], False), key)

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

        eventually(on_other_devices, list(visitors.values()))
        relay.mode = "down"
        details = client.get_string_details(flag, "", EvaluationContext("newcomer"))
        self.assertEqual((details.value in "ab", details.reason, details.error_code), (True, "STALE", None))
