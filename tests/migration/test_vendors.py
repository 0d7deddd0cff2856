"""Imported flags are native rules, and give every user what the vendor's own SDK gives."""

import json
import os
import random
from pathlib import Path

from migration import lists, vendors
from migration.moving import MovingTest

USERS = int(os.environ.get("MIGRATION_USERS", "250"))
LISTS = {"few": vendors.keys(2, 30), "long": vendors.keys(3, 1_200), "idle": vendors.keys(5, 10)}
COUNTS = {name: str(len(users)) for name, users in LISTS.items()}
SPECIFICATION = Path("target/migration/node_modules/@unleash/client-specification/specifications")


class Vendors(MovingTest):
    def agrees(self, generate, versions=()):
        rng = random.Random(USERS)
        export, answers = lists.generated(generate.__name__, rng, LISTS, unused=["idle"])
        self.started(answers)
        done = self.client.read(f"flag import {self.file(export)} --strict")
        self.assertEqual(
            [flag["name"] for flag in self.client.read("flag list")["flags"] if "targeting" in flag], [], done
        )
        self.assertEqual({name: self.client.read(f"segment get {name}")["unitCount"] for name in LISTS}, COUNTS)
        served = set()
        for number in range(USERS):
            fields = vendors.user(rng, number)
            if versions and number % 3 == 0:
                fields["version"] = rng.choice(versions)
            ours, theirs = self.values(fields), answers(fields)
            self.assertEqual(
                {key: (ours.get(key), own) for key, own in theirs.items() if ours.get(key, 0) != own}, {}, fields
            )
            served |= set(theirs.items())
        self.assertGreater(len(served), 1.5 * vendors.FLAGS)
        self.assertEqual(self.client.read(f"flag import {self.file(export)}").get("changed", []), [])

    def test_launchdarkly(self):
        self.agrees(vendors.launchdarkly)

    def test_unleash(self):
        self.agrees(vendors.unleash)

    def test_growthbook(self):
        self.agrees(vendors.growthbook)

    def test_flipt(self):
        self.agrees(vendors.flipt)

    def test_flagsmith(self):
        self.agrees(vendors.flagsmith, versions=["2.9", "1", "v1.2.3", "1.2.3.4", "1.2.3+build.7"])

    def test_cases_of_unleashs_specification_agree_or_are_refused_by_name(self):
        agreed, refused, wrong = 0, 0, []
        for number, name in enumerate(json.loads((SPECIFICATION / "index.json").read_text())):
            suite, self.environment = json.loads((SPECIFICATION / name).read_text()), f"suite-{number}"
            ended = self.client.attempt(f"flag import {self.file(suite['state'])} --strict=false")
            said = ended.stdout + ended.stderr
            for case in suite.get("tests", []) + suite.get("variantTests", []):
                key, expected, context = case["toggleName"], case["expectedResult"], dict(case["context"])
                values = self.values(context.pop("properties", {}) | context)
                lacks_variants = isinstance(expected, dict) and f"flags.{key}: its variants are left out" in said
                if f"flags.{key}: skipped" in said or "delta API" in said or lacks_variants:
                    refused += 1
                    continue
                found = values.get(key) or False
                if isinstance(expected, dict):
                    variant = values.get(f"{key}.variant")
                    payload = expected.get("payload", {}).get("value")
                    if expected.get("payload", {}).get("type") == "number":
                        payload = float(payload)
                    is_same = variant in (expected["name"], payload) if expected["enabled"] else variant is None
                    found, expected = (found, is_same), (expected["feature_enabled"], True)
                agreed += found == expected
                wrong += [(name, case["description"], found)][: found != expected]
        print(f"\n{agreed} cases agree, and {refused} are refused by name")
        self.assertEqual(wrong, [])
        self.assertLess(refused, agreed / 8)
