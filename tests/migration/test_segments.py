"""Imported segments are ordinary segments, and nothing of an export is left out without being named."""

import copy
import json
import random
from pathlib import Path

from changes.session import SEEDS
from migration import lists, vendors
from migration.moving import MovingTest

# For each product: the request that release 0.1.4 sends for `lists.alone(vendor, EARLIER_LISTS, ["idle"])`.
EARLIER_REQUESTS = Path(__file__).with_name("requests_of_0.1.4.json")
EARLIER_LISTS = {"beta": ["user-1", "user-2"], "idle": ["user-3"]}


class Segments(MovingTest):
    def load(self, export: lists.Export, options: str = "") -> str:
        return self.client.run(f"flag import {self.file(export)} {options}")

    def counts(self) -> dict[str, int]:
        listed = self.client.read("segment list").get("segments", [])
        return {segment["name"].rpartition("/")[2]: int(segment.get("unitCount", 0)) for segment in listed}

    def test_edits_of_a_list_reach_the_same_users_as_at_the_vendor(self) -> None:
        for seed in SEEDS[:10]:
            for vendor in lists.ADDERS:
                self.environment = f"edited-{vendor}-{seed}"
                with self.subTest(vendor=vendor, seed=seed):
                    self.compare_edits(vendor, seed)

    def compare_edits(self, vendor: str, seed: int) -> None:
        rng = random.Random(f"{vendor} {seed}")
        members = {name: vendors.keys(2, rng.choice([1, 7, 200, 201, 1_001])) for name in ("used", "idle")}
        export, _ = lists.generated(vendor, random.Random(seed), copy.deepcopy(members), unused=["idle"])
        self.assertIn("0 skipped", self.load(export))
        named = export.get("segments") or export.get("savedGroups") or export["project"]["segments"]
        self.assertEqual(len(self.counts()), len(named))

        rule = "--type boolean --variant on=true --variant off=false --default off --rule 'in-segment(idle) -> on'"
        self.client.run(f"flag set in-idle {rule}")
        for name, users in members.items():
            removed = users.pop(rng.randrange(min(len(users), 10)))
            users.append("user-5")
            self.client.run(f"segment remove {name} --unit {removed}")
            self.client.run(f"segment add {name} --unit user-5")
            self.client.run(f"""segment set {name} --clause 'plan = "none"'""")

        # The same file takes back none of these edits.
        self.load(export)
        answers = self.started(lists.generated(vendor, random.Random(seed), members)[1])
        for number in range(20):
            fields = vendors.user(rng, number) | {"targetingKey": f"user-{number}"}
            ours = self.values(fields)
            theirs = answers(fields)
            self.assertEqual({key: ours.get(key) for key in theirs}, theirs, fields)

    def import_as_before(self, vendor: str, case: str) -> None:
        self.environment = f"{case}-{vendor}"
        request = EARLIER_REQUESTS.read_text().replace("environments/production", f"environments/{self.environment}")
        self.node.call("EnvironmentService/ImportFlags", json.loads(request)[vendor])

    def test_an_earlier_imports_form_stays_until_it_is_converted(self) -> None:
        for vendor in lists.ADDERS:
            self.import_as_before(vendor, "form")
            before = self.client.read("flag export")
            self.assertIn("--convert", self.load(lists.alone(vendor, EARLIER_LISTS, ["idle"])))
            self.assertEqual(self.client.read("flag export"), before, vendor)
            self.assertEqual(self.counts()["idle"], 1)

            # The vendor's later edits still reach the providers that receive no lists.
            grown = lists.alone(vendor, {"beta": ["user-2", "user-4"]})
            self.load(grown)
            self.assertIn("user-4", self.client.run("flag export"))
            self.assertEqual(self.holders("in-beta", 6), {2, 4})

            self.load(grown, "--convert")
            self.assertNotIn("--convert", self.load(grown))
            self.client.run("segment remove beta --unit user-2")
            self.assertEqual(self.holders("in-beta", 6), {4}, vendor)

    def test_edits_after_an_earlier_import_stay_without_a_conflict(self) -> None:
        for vendor in lists.ADDERS:
            self.import_as_before(vendor, "edits")
            for name in EARLIER_LISTS:
                self.client.run(f"""segment set {name} --clause 'targetingKey ends_with "5"'""")
            self.client.run("segment add beta --unit user-0")
            self.client.run("""flag off in-beta --for 'targetingKey = "user-1"'""")
            before = self.holders("in-beta", 6), self.client.read("segment list")

            said = self.load(lists.alone(vendor, EARLIER_LISTS, ["idle"]))
            self.assertRegex(said, "segments.idle.*: stays")
            self.assertEqual((self.holders("in-beta", 6), self.client.read("segment list")), before, vendor)

    def test_a_segment_that_only_a_flag_of_ours_uses_follows_the_vendor(self) -> None:
        rule = "--type boolean --variant on=true --variant off=false --default off --rule 'in-segment(idle) -> on'"
        for vendor in lists.ADDERS:
            self.environment = f"ours-{vendor}"
            self.load(lists.alone(vendor, {"beta": ["user-1"], "idle": ["user-2", "user-3"]}, ["idle"]))
            self.client.run(f"flag set ours {rule}")
            said = self.load(lists.alone(vendor, {"beta": ["user-1"], "idle": ["user-3"]}, ["idle"]))
            self.assertIn("also ours", said, vendor)
            self.assertEqual(self.holders("ours", 6), {3}, vendor)

    def test_a_segment_that_cannot_be_imported_is_named_and_stops_nothing(self) -> None:
        exports = {vendor: lists.alone(vendor, {"beta": ["user-1"]}) for vendor in lists.ADDERS}
        exports["launchdarkly"]["segments"]["odd"] = {"key": "odd", "unbounded": True}
        exports["unleash"]["segments"].append({"id": 2, "name": "odd"})
        exports["growthbook"]["savedGroups"]["odd"] = [{"nested": 1}]
        exports["flipt"]["segments"].append({"key": "odd", "constraints": [{"property": "a", "operator": "near"}]})
        rule = {"type": "ALL", "conditions": [{"property_": "a", "operator": "MODULO", "value": "2|0"}]}
        exports["flagsmith"]["project"]["segments"].append({"id": 2, "name": "odd", "rules": [rule]})
        for vendor, export in exports.items():
            self.environment = f"named-{vendor}"
            said = self.load(export | {"experiments": [{"key": "hero"}]}, "--strict")
            for part in ("1 skipped", "segments.odd: skipped: ", "experiments: this part of the file is not imported"):
                self.assertIn(part, said, vendor)
            self.assertEqual(self.counts(), {"beta": 1})

    def test_unused_segments_leave_the_room_to_those_that_flags_need(self) -> None:
        self.client.run("""segment set ours --clause 'plan = "pro"'""")
        unused = {f"idle-{number}": ["user-1"] for number in range(1_001)}
        said = self.load(lists.alone("launchdarkly", unused | {"used": ["user-2"]}, unused))
        self.assertEqual((said.count("skipped: no flag needs it"), self.holders("in-used", 3)), (2, {2}))

    def test_long_exclusions_and_groups_of_other_attributes_are_rules(self) -> None:
        export = lists.alone("launchdarkly", {"beta": ["user-2"]})
        everyone = {"clauses": [{"attribute": "key", "op": "startsWith", "values": ["user"]}]}
        export["segments"]["beta"] |= {"excluded": vendors.keys(2, 5_000), "rules": [everyone], "description": "Pilots"}
        self.load(export, "--strict")
        self.assertEqual(self.holders("in-beta", 6), {1, 2, 3, 5})
        self.assertEqual(self.counts(), {"beta": 1, "beta-excluded": 5_000})
        self.assertEqual(self.client.read("segment get beta")["description"], "Pilots")

        groups = {"some": ["user-1"], "most": vendors.keys(1, 4_000)}
        features = {
            name: {"defaultValue": False, "rules": [{"force": True, "condition": {"shop": {"$inGroup": name}}}]}
            for name in groups
        }
        self.assertIn("flags.most: has a copy of saved group", self.load({"features": features, "savedGroups": groups}))
        self.client.run("""segment set some --clause 'shop = "user-3"'""")
        served = [self.values({"shop": shop}) for shop in ("user-1", "user-3")]
        self.assertEqual([(values["some"], values["most"]) for values in served], [(False, True), (True, True)])

    def test_flagsmiths_old_hashing_is_named_for_every_percentage(self) -> None:
        export, _ = vendors.flagsmith(random.Random(1))
        overrides = [state for segment in export["project"]["segments"] for state in segment["feature_states"]]
        split = {
            f"flags.{state['feature']['name']}.value"
            for state in export["feature_states"] + overrides
            if state["multivariate_feature_state_values"]
        }
        for segment in export["project"]["segments"]:
            segment["rules"] = []

        for is_new, expected in ((True, set()), (False, split)):
            path = self.file(export | {"use_identity_composite_key_for_hashing": is_new})
            warnings = self.client.read(f"flag import {path}").get("warnings", [])
            self.assertEqual({note["path"] for note in warnings if "hashes its own ids" in note["message"]}, expected)

    def test_an_export_of_another_environment_is_refused(self) -> None:
        rows = [{"featureName": "menu", "environment": "development", "enabled": True}]
        settings = {"development": {"on": True, "fallthrough": {"variation": 0}}}
        exports = [
            {"features": [{"name": "menu"}], "featureEnvironments": rows, "featureStrategies": []},
            lists.alone("unleash", {"beta": ["ada"]}) | {"query": {"environment": "development"}},
            lists.alone("flagsmith", {"beta": ["ada"]}) | {"name": "development"},
            {"items": [{"key": "menu", "variations": [{"value": True}], "environments": settings}]},
            {"features": [{"id": "menu", "defaultValue": "true", "environments": {"development": {"enabled": True}}}]},
        ]
        for export in exports:
            for self.environment, options, is_refused in [
                ("production", "", True),
                ("production", "--select development", False),
                ("dev", "", False),
            ]:
                ended = self.client.attempt(f"flag import {self.file(export)} --dry-run {options}")
                self.assertEqual(ended.returncode, 4 if is_refused else 0, ended.stderr)
                self.assertEqual("the file is from 'development'" in ended.stderr, is_refused, ended.stderr)
