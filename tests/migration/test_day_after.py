"""What follows an import: a launch, a second export, a test of the answers, and the report of stale flags."""

import time

from migration.moving import MovingTest

LONG_AGO_MS = int(time.time() - 120 * 86400) * 1000


def targeting(key, default, **more):
    return {"key": key, "on": True, "salt": "s", "offVariation": 1, "fallthrough": {"variation": default}} | more


def in_segment(segment, variation):
    clause = {"attribute": "segmentMatch", "op": "segmentMatch", "values": [segment]}
    return {"variation": variation, "clauses": [clause]}


def rest_item(settings, values, owner):
    variations = [{"value": value, "name": f"Named {value}"} for value in values]
    environments = {"production": settings | {"lastModified": LONG_AGO_MS}}
    return {
        "key": settings["key"],
        "temporary": True,
        "creationDate": LONG_AGO_MS,
        "maintainerTeamKey": owner,
        "variations": variations,
        "environments": environments,
    }


class DayAfter(MovingTest):
    def test_a_launch_spares_the_users_whom_the_vendor_excluded(self):
        flag = targeting("search", 1, variations=[True, False], targets=[{"values": ["user-7"], "variation": 1}])
        self.client.run(f"flag import {self.file({'flags': {'search': flag}})}")
        self.client.run("flag on search")
        self.assertEqual(self.holders("search", 10), set(range(10)) - {7})

    def test_launchdarklys_two_exports_combine_however_often_they_are_imported(self):
        theme = targeting("theme", 1, rules=[in_segment("pilots", 0)])
        unknown = targeting("odd", 1, rules=[in_segment("big", 0)])
        sdk = {
            "flags": {
                "theme": theme | {"variations": ["dark", "light"]},
                "odd": targeting("odd", 1, variations=[1, 2]),
            },
            "segments": {"pilots": {"key": "pilots", "included": ["user-3"]}},
        }
        rest = {"items": [rest_item(theme, ["dark", "light"], "design"), rest_item(unknown, [1, 2], "design")]}
        self.client.run(f"flag import {self.file(sdk)} --segment-prefix ld-")
        output = self.client.run(f"flag import {self.file(rest)} --segment-prefix ld- --strict=false")
        self.assertIn("flags.odd: skipped", output)
        self.assertNotIn("lacks", output)
        for export in (sdk, rest):
            self.assertEqual(
                self.client.read(f"flag import {self.file(export)} --segment-prefix ld- --strict=false").get(
                    "changed", []
                ),
                [],
            )
            self.assertEqual(self.client.read("flag get theme")["owner"], "design")
            self.assertEqual([self.values({"targetingKey": f"user-{n}"})["theme"] for n in (3, 4)], ["dark", "light"])

    def test_a_test_is_no_usage_and_the_report_says_what_was_seen(self):
        items = [rest_item(targeting(key, 0), [True, False], owner) for key, owner in [("a", "web"), ("b", "pay")]]
        self.client.run(f"flag import {self.file({'items': items})}")
        cases = self.folder / "cases.csv"
        cases.write_text("flag,unit,value\n" + "".join(f"a,user-{number},true\n" for number in range(30)))
        self.client.run(f"flag test --file {cases}")
        report = self.client.read("stale report --owner web")
        (flag,) = report["flags"]
        self.assertEqual((flag["flag"], flag["usage"].get("evaluations"), report["totals"]), ("a", None, {"REVIEW": 1}))
        self.assertEqual(flag["reasons"][0], "On for everyone for 120 days")
        self.assertEqual(self.client.attempt("stale report --owner nobody").returncode, 3)
