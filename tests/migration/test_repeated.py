"""Imported flags stay editable, and a repeated import keeps what was changed here."""

from changes.session import review_form
from migration.moving import MovingTest


def feature(name, percent=25, **more):
    parameters = {"rollout": str(percent), "stickiness": "default", "groupId": name}
    return {
        "name": name,
        "enabled": True,
        "strategies": [{"name": "flexibleRollout", "parameters": parameters}],
        **more,
    }


def flagd(targeting, **more):
    variants = {"on": True, "off": False}
    return {
        "flags": {
            "menu": {"state": "ENABLED", "variants": variants, "defaultVariant": "off", "targeting": targeting, **more}
        }
    }


class Repeated(MovingTest):
    def load(self, *features, options="", **more):
        return self.client.attempt(f"flag import {self.file({'version': 2, 'features': features, **more})} {options}")

    def test_a_switch_off_an_edit_and_an_archive_stay(self):
        names = ("off", "edited", "archived", "untouched")
        self.load(*map(feature, names))
        self.client.run("flag off off")
        self.client.run("flag on edited --share 60%")
        self.client.run("flag archive archived")
        edited = self.holders("edited")
        for _ in range(2):
            again = self.load(
                feature("off", 50), feature("edited", description="new"), feature("archived"), feature("untouched", 0)
            )
            self.assertRegex(
                again.stdout,
                "(?s)archived: stays archived.*edited: keeps its targeting.*off: keeps its state|keeps its",
            )
            self.assertEqual([self.holders(name) for name in names], [set(), edited, set(), set()])
        self.assertEqual(self.client.read("flag get edited")["description"], "new")
        self.client.run("flag on off --restore")
        self.assertGreater(len(self.holders("off")), 120)

    def test_a_conflict_stops_the_whole_import_until_a_side_is_chosen(self):
        self.load(feature("both"), feature("other"))
        self.client.run("flag on both --share 60%")
        ours, changed = self.holders("both"), (feature("both", 0), feature("other", 0))
        stopped = self.load(*changed)
        self.assertEqual((stopped.returncode, "flags.both" in stopped.stderr), (4, True))
        self.assertTrue(self.holders("other"))
        self.load(*changed, options="--keep")
        self.assertEqual((self.holders("both"), self.holders("other")), (ours, set()))
        self.assertEqual(self.load(*changed).returncode, 0)
        self.load(*changed, options="--overwrite")
        self.assertEqual(self.holders("both"), set())

    def test_a_file_of_five_thousand_long_values_is_imported_and_merged(self):
        def load(**changed):
            values = {f"text-{number}": f"{number:04}" * 100 for number in range(5_000)} | changed
            flags = {
                key: {"state": "ENABLED", "variants": {"only": value}, "defaultVariant": "only"}
                for key, value in values.items()
            }
            self.client.run(f"--request-timeout 2m flag import {self.file({'flags': flags})}")

        load()
        self.client.run("flag set text-1 --update --description ours")
        load(**{"text-1": "theirs"})
        merged = self.client.read("flag get text-1")
        self.assertEqual((merged["description"], merged["variants"]), ("ours", {"only": "theirs"}))

    def test_archives_follow_the_file(self):
        self.load(feature("old"), feature("kept"))
        self.assertRegex(self.load(feature("old", archived=True), feature("kept")).stdout, "archived +old")
        self.assertNotIn("old", self.values({}))
        self.load(feature("old"), feature("kept"))
        self.assertIn("old", self.values({}))

    def test_widening_keeps_users_by_every_path(self):
        self.load(feature("wide", 10))
        users = self.holders("wide")
        for line in (
            "flag set wide --update --rule 'always -> split off=75%,on=25%'",
            "flag on wide --share 40%",
            "rollout start wide --by-time --stages 55,100",
        ):
            self.client.run(line)
            before, users = users, self.holders("wide")
            self.assertTrue(before < users, line)

    def test_a_grown_share_has_the_users_that_it_has_at_the_vendor(self):
        self.load(feature("grown", 30), feature("rolled", 30))
        self.client.run("flag on grown --share 60%")
        self.client.run("rollout start rolled --by-time --stages 45,60,100")
        self.client.run("rollout advance rolled")
        ours = [self.holders(key) for key in ("grown", "rolled")]
        self.assertEqual(self.load(feature("grown", 60), feature("rolled", 60)).returncode, 0)
        self.environment += "-2"
        self.load(feature("grown", 60), feature("rolled", 60))
        self.assertEqual([self.holders(key) for key in ("grown", "rolled")], ours)

    def test_a_kill_switch_outlasts_the_vendors_edits(self):
        def load(**changes):
            flag = {"on": True, "variations": [True, False], "offVariation": 1, "fallthrough": {"variation": 0}}
            self.client.run(f"flag import {self.file({'flags': {key: flag | changes for key in ('tripped', 'off')}})}")

        load()
        self.client.run("trip tripped --reason test")
        self.client.run("flag off off")
        for changes in ({"offVariation": 0}, {"on": False}, {}):
            load(**changes)
            self.assertEqual(self.values({}), {"tripped": False, "off": False}, changes)

    def test_a_missing_flag_and_a_changed_segment_are_named(self):
        def segments(country):
            test = {"contextName": "country", "operator": "IN", "values": [country]}
            return [{"id": 1, "name": "home", "constraints": [test]}]

        local = {"name": "local", "enabled": True, "strategies": [{"name": "default", "segments": [1]}]}
        self.load(local, feature("gone"), segments=segments("DE"))
        said = self.load(local, segments=segments("FR"), options="--dry-run").stdout
        self.assertRegex(said, "(?s)(?=.*segments.home: changes)(?=.*still served here: gone)")

    def test_a_name_follows_its_value(self):
        for values, served in (([{"n": 1}, {"n": 2}], 1), ([{"n": 0}, {"n": 1}, {"n": 2}], 2)):
            flag = {"on": True, "variations": values, "offVariation": 0, "fallthrough": {"variation": served}}
            self.client.run(f"flag import {self.file({'flags': {'config': flag}})}")
            self.assertEqual(self.client.read("flag get config")["defaultVariant"], "value-2")

    def test_variants_follow_their_feature(self):
        self.load(feature("theme", 30, variants=[{"name": name, "weight": 500} for name in "ab"]))
        for line, count in (("flag on theme", 40), ("trip theme --reason test", 0)):
            self.client.run(line)
            found = [self.values({"targetingKey": f"u{number}"}).get("theme.variant") for number in range(40)]
            self.assertEqual(len([own for own in found if own]), count)

    def test_a_tripped_prerequisite_turns_its_dependants_off(self):
        self.load(feature("parent", 100), feature("child", 100, dependencies=[{"feature": "parent"}]))
        self.assertTrue(self.values({})["child"])
        self.client.run("trip parent --reason test")
        self.assertFalse(self.values({})["child"])

    def test_a_segment_that_was_changed_here_stays(self):
        def segments(*countries):
            return [
                {
                    "id": 1,
                    "name": "Home market",
                    "constraints": [{"contextName": "country", "operator": "IN", "values": countries}],
                }
            ]

        local = {"name": "local", "enabled": True, "strategies": [{"name": "default", "segments": [1]}]}
        self.load(local, segments=segments("DE"))
        self.load(local, segments=segments("FR"))
        self.assertEqual([self.values({"country": own})["local"] for own in ("DE", "FR")], [False, True])
        self.client.run("""segment set Home-market --clause 'country = "IT"'""")
        self.assertIn("segments.Home-market: stays", self.load(local, segments=segments("FR")).stdout)
        self.assertIn("segments.Home-market", self.load(local, segments=segments("ES")).stderr)
        self.assertTrue(self.values({"country": "IT"})["local"])
        self.assertEqual(self.load(local, segments=segments("ES"), options="--keep").returncode, 0)
        self.assertEqual(self.load(local, segments=segments("ES")).returncode, 0)
        self.assertTrue(self.values({"country": "IT"})["local"])
        self.assertIn("segments.Home-market", self.load(local, segments=segments("PT")).stderr)

    def test_a_flag_that_was_made_here_is_kept_or_replaced_only_on_request(self):
        for key in ("pilot", "trial"):
            self.client.run(f"flag create {key}")
            self.client.run(f"flag off {key}")
        self.load(feature("pilot", 100), options="--keep")
        stopped = self.load(feature("pilot", 100), feature("trial", 100))
        self.assertEqual((stopped.returncode, "flags.trial (made here)" in stopped.stderr), (4, True))
        self.assertEqual(self.holders("trial", 20), set())
        self.load(feature("trial", 100), options="--overwrite")
        self.assertEqual((self.holders("pilot"), bool(self.holders("trial"))), (set(), True))

    def test_json_logic_keeps_its_buckets_until_it_is_converted(self):
        self.client.run(f"flag import {self.file(flagd({'fractional': [['on', 25], ['off', 75]]}))}")
        users = self.holders("menu")
        self.client.run(f"flag import {self.file(flagd({'fractional': [['on', 25], ['off', 75]]}))} --convert")
        self.assertEqual((self.holders("menu"), "rules" in self.client.read("flag get menu")), (users, True))
        seed = {"cat": ["menu:", {"var": "targetingKey"}]}
        self.client.run(f"flag import {self.file(flagd({'fractional': [seed, ['on', 25], ['off', 75]]}))}")
        users = self.holders("menu")
        self.assertIn("keeps its buckets", self.load(feature("menu")).stdout)
        self.assertEqual(self.holders("menu"), users)
        self.load(feature("menu"), options="--convert")
        self.assertEqual(self.client.read("flag get menu")["rules"][0]["split"]["hashing"]["function"], "UNLEASH")

    def test_ordinary_json_logic_converts_to_rules_with_the_same_answers(self):
        young = {"and": [{"<": [{"var": "age"}, 18]}, {"!": {"in": [{"var": "country"}, ["DE"]]}}]}
        rule = {
            "if": [
                {"or": [young, {"ends_with": [{"var": "email"}, "@a.test"]}]},
                "on",
                {"==": [{"var": "tier"}, 2]},
                "on",
            ]
        }
        contexts = [
            {},
            {"age": "17"},
            {"age": 30, "tier": "2"},
            {"country": "DE"},
            {"age": 40, "email": "x@a.test"},
            {"age": 18},
        ]
        answers = []
        for option in ("", "--convert"):
            self.client.run(f"flag import {self.file(flagd(rule))} {option}")
            answers.append([self.values(context)["menu"] for context in contexts])
        self.assertEqual(answers, [[True, True, True, False, True, False]] * 2)
        self.assertNotIn("targeting", self.client.read("flag get menu"))

    def test_an_export_during_a_trip_has_the_definition(self):
        self.client.run("flag create sale --here")
        self.client.run("segment set testers --clause 'beta = true'")
        self.client.run("flag on sale --for 'in-segment(testers)'")
        self.client.run("trip sale --reason test")
        self.assertEqual(self.client.attempt("flag export").returncode, 4)
        exported = self.client.read("flag export --yes")
        self.client.run("resume sale --reason test")
        self.client.run(f"flag import {self.file(exported)}")
        self.assertTrue(self.values({"beta": True})["sale"])
        exported["flags"]["sale"]["metadata"] = {"team": "web"}
        self.assertIn("no longer uses the segment testers", self.client.run(f"flag import {self.file(exported)}"))

    def test_the_consoles_form_saves_imported_rules_unchanged(self):
        self.environment = "production"
        constraint = {
            "contextName": "email",
            "operator": "STR_CONTAINS",
            "values": ["@A.test, b"],
            "caseInsensitive": True,
        }
        first = feature("form", 10)["strategies"][0] | {"constraints": [constraint]}
        self.load(feature("form") | {"strategies": [first, *feature("form", 25)["strategies"]]})
        self.assertIsNone(review_form(self.node, "flags/form"))

    def test_a_share_of_none_or_all_keeps_its_buckets(self):
        features = [feature(f"at-{percent}", percent) for percent in (0, 30, 100)]
        for own in features:
            own["strategies"][0]["parameters"] |= {"stickiness": "shopId", "groupId": "same"}
        self.load(*features)
        for own in features:
            self.client.run(f"flag on {own['name']} --share 50%")
        served = [self.values({"targetingKey": f"u{at}", "shopId": f"s{at // 2}"}) for at in range(60)]
        self.assertEqual(served[::2], served[1::2])
        self.assertEqual({tuple(own.values()) for own in served}, {(True,) * 3, (False,) * 3})

    def test_a_segment_of_other_flags_is_not_replaced_unasked(self):
        def load(key, country, options=""):
            constraint = {"contextName": "country", "operator": "IN", "values": [country]}
            own = feature(key) | {"strategies": [{"name": "default", "segments": [1]}]}
            segments = [{"id": 1, "name": "early", "constraints": [constraint]}]
            path = self.file({"version": 2, "features": [own], "segments": segments})
            return self.client.attempt(f"flag import {path} {options}")

        self.assertEqual(load("first", "NO").returncode, 0)
        self.assertIn("used here by first", load("second", "PT").stderr)
        self.assertEqual(self.values({"country": "NO"}), {"first": True})
        self.assertIn("also first", load("second", "PT", "--overwrite").stdout)

    def test_another_vendors_flag_of_the_same_key_is_not_replaced_unasked(self):
        def load_other(options=""):
            features = {"menu": {"defaultValue": False}, "search": {"defaultValue": True}}
            return self.client.attempt(f"flag import {self.file({'features': features})} {options}")

        self.load(feature("menu", 100), feature("basket", 100))
        refusal = load_other().stderr
        self.assertIn("flags.menu (imported from Unleash)", refusal)
        self.assertNotIn("changed both", refusal)
        self.assertEqual(self.values({"targetingKey": "ada"}), {"menu": True, "basket": True})
        kept = load_other("--keep").stdout
        self.assertIn("stays as it was imported from Unleash", kept)
        self.assertNotIn("basket", kept)
        self.assertEqual(self.values({"targetingKey": "ada"}), {"menu": True, "basket": True, "search": True})
        # Each vendor still updates and archives its own flags, and only those.
        self.load(feature("menu", 0), feature("basket", 100), feature("search", archived=True))
        self.assertEqual(self.values({"targetingKey": "ada"}), {"menu": False, "basket": True, "search": True})
        self.assertEqual(load_other("--overwrite").returncode, 0)
        self.assertIn("flags.menu (imported from GrowthBook)", self.load(feature("menu", 100)).stderr)

    def test_a_share_is_not_added_to_an_imported_one(self):
        constraint = {"contextName": "country", "operator": "IN", "values": ["NO"]}
        wider = feature("both", 70)["strategies"][0] | {"constraints": [constraint]}
        self.load(feature("both") | {"strategies": [*feature("both", 20)["strategies"], wider]})
        ended = self.client.attempt("flag on both --share 10%")
        self.assertIn("would add to it", ended.stderr)
