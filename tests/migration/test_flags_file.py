"""The flags file loses nothing, shows drift, and never undoes a trip or a rollout."""

import json
import random
import re
from contextlib import ExitStack
from pathlib import Path

import jsonschema
import yaml

from changes.session import SEEDS, start_node
from migration import vendors
from migration.moving import MovingTest

SCHEMA = Path("docs/reference/flags.schema.json")


def without_time(export):
    return re.sub(r"(?m)^exported: .*$", "", export)


class FlagsFile(MovingTest):
    def fill(self, rng, generate):
        self.client.run(f"environment set {self.environment} --fractional {rng.choice([2, 3])}")
        export, _ = generate(rng)
        lists = dict(export.get("savedGroups", {}))
        if "many" in export.get("segments", []):
            lists["many"] = export["segments"]["many"]["included"] = vendors.keys(3, 100)
        for name, users in lists.items():
            (self.folder / f"{name}.txt").write_text("\n".join(users))
        self.client.run(f"flag import {self.file(export)}")
        mixed = {"state": "ENABLED", "variants": {"a": 1, "b": "two", "c": [3]}, "defaultVariant": "a"}
        mixed["targeting"] = {"if": [{"$ref": "adult"}, "c", "b"]}
        evaluators = {"adult": {">": [{"var": "age"}, 17]}}
        self.client.run(f"flag import {self.file({'flags': {'mixed': mixed}, '$evaluators': evaluators})}")
        self.client.run("flag create grown --here")
        self.client.run("""flag set grown --update --targeting '{"if": [{"$ref": "adult"}, "on"]}'""")
        self.client.run(
            "flag create no --here --client --variant 1=1.0 --variant on=2.0 --description 'Two\nlines: # yes'"
        )
        self.client.run("flag force no --unit 0123 --variant on")
        self.client.run("flag create moved --here --variant a --variant b --variant c --owner 'ops & co'")
        for _ in range(3):
            first, second = rng.randrange(50), rng.randrange(50)
            split = f"sticky a={first}%,b={second}%,c={100 - first - second}%"
            self.client.run(f"flag set moved --update --rule 'my.rule: age > 1.5 -> {split}'")
        self.client.run("metric set failed --kind proportion --direction lower")
        self.client.run("""metric set big --kind mean --event order --where 'value >= 100' --value total""")
        self.client.run("guardrail set moved --metric failed:rate")

    def test_export_apply_export_gives_the_same_file_and_answers(self):
        generators = [vendors.launchdarkly, vendors.unleash, vendors.growthbook, vendors.flagsmith, vendors.flipt]
        source, empty = self.node, start_node(self.enterContext(ExitStack()))
        for seed in SEEDS:
            rng, self.environment, self.node = random.Random(seed), f"seed-{seed}", source
            self.fill(rng, generators[seed % len(generators)])
            text, users = self.client.run("export"), [vendors.user(rng, number) for number in range(100)]
            jsonschema.validate(yaml.safe_load(text), json.loads(SCHEMA.read_text()))
            self.assertNotIn("operator:", text.partition("\nflags:")[2].partition("\nguardrails:")[0])
            answers = [self.values(user) for user in users]
            self.client.run(f"plan {self.file(text)}")
            with_lists = re.sub(r"(?m)^(  (\S+):\n(?:    .*\n)*?    )hasList: true", r"\1list: \2.txt", text)
            self.node = empty
            self.assertEqual(self.client.attempt(f"plan {self.file(with_lists)}").returncode, 4)
            self.assertEqual(self.values({}), {})
            self.client.run(f"apply {self.file(with_lists)}")
            self.assertEqual(without_time(self.client.run("export")), without_time(text))
            self.assertEqual([self.values(user) for user in users], answers)
            self.assertEqual(len(self.client.read("change list")["changes"]), 1)
            self.client.run(f"plan {self.file(text)}")

    def test_the_published_schema_is_current(self):
        self.assertEqual(json.loads(self.client.run("export --schema")), json.loads(SCHEMA.read_text()))

    def test_a_handwritten_file_of_200_flags_applies_once_and_shows_drift(self):
        flags = {
            f"flag-{number}": {"variants": {"on": True, "off": False}, "defaultVariant": "off", "safeVariant": "off"}
            for number in range(200)
        }
        flags["flag-0"] |= {
            "rules": ["in-segment(beta) -> on"],
            "prerequisites": [{"flag": "flag-9", "variants": ["off"]}],
            "purpose": "release",
        }
        metrics = {"failed": {"kind": "PROPORTION", "direction": "LOWER_IS_BETTER"}}
        file = {"flags": flags, "segments": {"beta": {"clauses": ['plan = "pro"']}}, "metrics": metrics}
        path = self.file(yaml.safe_dump(file | {"guardrails": {"flag-0": {"rules": [{"metric": "failed"}]}}}))
        self.client.run(f"apply {path}")
        self.assertTrue(self.values({"plan": "pro"})["flag-0"])
        self.assertEqual(self.client.read("guardrail get flag-0")["rules"][0]["source"], "OUTCOMES")
        self.assertIn("nothing to apply", self.client.run(f"plan {path}"))
        self.client.run("flag on flag-1")
        self.client.run("flag create extra --here")
        self.assertEqual(len(self.client.read(f"apply {path} --prune")["drift"]), 1)
        self.assertEqual([self.values({}).get(key) for key in ("flag-1", "extra")], [True, False])
        drift = self.client.attempt(f"plan {path} --overwrite")
        self.assertEqual((drift.returncode, "flag-1" in drift.stdout, "such as extra" in drift.stdout), (4, True, True))
        self.client.run(f"apply {path} --prune --overwrite")
        self.assertEqual([self.values({}).get(key) for key in ("flag-1", "extra")], [False, None])

    def test_a_trip_and_a_rollout_stay(self):
        for key in ("tripped", "rolling"):
            self.client.run(f"flag create {key} --here")
        self.client.run("flag on tripped")
        file = yaml.safe_load(self.client.run("export"))
        self.client.run("trip tripped --reason test")
        self.client.run("rollout start rolling --by-time --stages 30,100")
        file["flags"]["tripped"]["safeVariant"] = "on"
        file["flags"]["rolling"]["defaultVariant"] = "on"
        users = self.holders("rolling")
        for content in (file, {"flags": {}}):
            ended = self.client.attempt(f"apply {self.file(content)} --prune")
            self.assertEqual(ended.returncode, 4 if content["flags"] else 0, ended.stderr)
            self.assertRegex(ended.stdout, "(?s)(?=.*is tripped)(?=.*rollout under way)")
            self.assertEqual((self.holders("tripped"), self.holders("rolling")), (set(), users))
        file["flags"]["rolling"]["disabled"] = True
        self.client.run(f"apply {self.file(file)} --fail-on-held=false")
        self.assertEqual(self.holders("rolling"), set())

    def test_a_fault_names_its_place_and_changes_nothing(self):
        good = {"variants": {"on": True}}
        for entry, named in (
            ({"rules": ["a = b -> on"]}, "flags.bad: rule 1"),
            ({"ruls": []}, "did you mean 'rules'"),
            ({"defaultVariant": "x"}, "no such variant"),
        ):
            ended = self.client.attempt(f"apply {self.file({'flags': {'a': good, 'bad': good | entry}})}")
            self.assertIn(named, ended.stderr)
            self.assertEqual(self.values({}), {})
