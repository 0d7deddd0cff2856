"""Imported flags stay editable, and a repeated import keeps what was changed here."""

from moving import MovingTest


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
        return self.command(f"flag import {self.file({'version': 2, 'features': features, **more})} {options}")

    def test_a_switch_off_an_edit_and_an_archive_stay(self):
        names = ("off", "edited", "archived", "untouched")
        self.load(*map(feature, names))
        self.ok("flag off off")
        self.ok("flag on edited --share 60%")
        self.ok("flag archive archived")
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
        self.assertEqual(self.json("flag get edited")["description"], "new")
        self.ok("flag on off --restore")
        self.assertGreater(len(self.holders("off")), 120)

    def test_a_conflict_stops_the_whole_import_until_a_side_is_chosen(self):
        self.load(feature("both"), feature("other"))
        self.ok("flag on both --share 60%")
        ours, changed = self.holders("both"), (feature("both", 0), feature("other", 0))
        stopped = self.load(*changed)
        self.assertEqual((stopped.returncode, "flags.both" in stopped.stderr), (4, True))
        self.assertTrue(self.holders("other"))
        self.load(*changed, options="--keep")
        self.assertEqual((self.holders("both"), self.holders("other")), (ours, set()))
        self.assertEqual(self.load(*changed).returncode, 0)
        self.load(*changed, options="--overwrite")
        self.assertEqual(self.holders("both"), set())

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
            self.ok(line)
            before, users = users, self.holders("wide")
            self.assertTrue(before < users, line)

    def test_a_tripped_prerequisite_turns_its_dependants_off(self):
        self.load(feature("parent", 100), feature("child", 100, dependencies=[{"feature": "parent"}]))
        self.assertTrue(self.values({})["child"])
        self.ok("trip parent --reason test")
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
        self.ok("""segment set Home-market --clause 'country = "IT"'""")
        self.assertIn("segments.Home-market: stays", self.load(local, segments=segments("FR")).stdout)
        self.assertIn("segments.Home-market", self.load(local, segments=segments("ES")).stderr)
        self.assertTrue(self.values({"country": "IT"})["local"])

    def test_json_logic_keeps_its_buckets_until_it_is_converted(self):
        self.ok(f"flag import {self.file(flagd({'fractional': [['on', 25], ['off', 75]]}))}")
        users = self.holders("menu")
        self.ok(f"flag import {self.file(flagd({'fractional': [['on', 25], ['off', 75]]}))} --convert")
        self.assertEqual((self.holders("menu"), "rules" in self.json("flag get menu")), (users, True))
        seed = {"cat": ["menu:", {"var": "targetingKey"}]}
        self.ok(f"flag import {self.file(flagd({'fractional': [seed, ['on', 25], ['off', 75]]}))}")
        users = self.holders("menu")
        self.assertIn("keeps its buckets", self.load(feature("menu")).stdout)
        self.assertEqual(self.holders("menu"), users)
        self.load(feature("menu"), options="--convert")
        self.assertEqual(self.json("flag get menu")["rules"][0]["split"]["hashing"]["function"], "UNLEASH")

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
            self.ok(f"flag import {self.file(flagd(rule))} {option}")
            answers.append([self.values(context)["menu"] for context in contexts])
        self.assertEqual(answers, [[True, True, True, False, True, False]] * 2)
        self.assertNotIn("targeting", self.json("flag get menu"))

    def test_an_export_during_a_trip_has_the_definition(self):
        self.ok("flag create sale --here")
        self.ok("segment set testers --clause 'beta = true'")
        self.ok("flag on sale --for 'in-segment(testers)'")
        self.ok("trip sale --reason test")
        exported = self.json("flag export")
        self.ok("resume sale --reason test")
        self.ok(f"flag import {self.file(exported)}")
        self.assertTrue(self.values({"beta": True})["sale"])
        exported["flags"]["sale"]["metadata"] = {"team": "web"}
        self.assertIn("no longer uses the segment testers", self.ok(f"flag import {self.file(exported)}"))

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
        self.assertIsNone(self.node.review_form("flags/form"))
