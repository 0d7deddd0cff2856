"""The checks before a merge or a promotion name what would go wrong."""

import json
from contextlib import ExitStack

from changes.session import add_people, start_node
from migration.moving import MovingTest

FLAGS = """\
drift: keep
environments: [staging, production]
segments:
  beta: {list: beta.txt}
flags:
  cart:
    variants: {'on': true, 'off': false}
    defaultVariant: 'off'
    safeVariant: 'off'
    rules: ['in-segment(beta) -> on']
"""
CODE = {
    "shop.js": 'if (client.getBooleanValue("cart", false)) pay();\n',
    "old.js": 'if (client.getBooleanValue("old-menu", false)) show();\n',
    "typo.py": 'if client.get_boolean_value("crat", False):\n    pay()\n',
    "menu.rb": 'show if UNLEASH.is_enabled?("old-menu")\n',
    "notes.rb": '# "old-menu" is gone\n',
    "README.md": 'We had "old-menu".\n',
    "shop.test.js": 'client.getBooleanValue("missing", false);\n',
}


class Checks(MovingTest):
    def write_flags(self, text: str) -> None:
        (self.folder / "beta.txt").write_text("ada\n")
        (self.folder / "flags.yaml").write_text(text)

    def findings(self, options: str = "") -> list[tuple[str, list[str]]]:
        report = self.node.read(f"flag lint --definitions {self.folder} --allow segment-list {options}")
        return [(finding["code"], finding["environments"]) for finding in report["findings"]]

    def test_lint_checks_each_environment_of_a_folder(self) -> None:
        strict = f"flag lint --definitions {self.folder} --strict"
        self.write_flags(FLAGS)
        self.assertIn("--allow segment-list", self.node.run(strict, code=1, with_stderr=True))
        self.node.run(f"{strict} --allow segment-list")

        self.write_flags(FLAGS + "    environments: {staging: {rules: ['in-segment(btea) -> on']}}\n")
        self.assertEqual(self.findings(), [("reference", ["staging"])])
        self.assertEqual(self.findings("--environment production"), [])
        self.assertRegex(self.node.run(f"{strict} --allow segment-list", code=1), "cart +staging +reference")

    def test_a_shared_exclusion_that_an_environment_misses_is_named(self) -> None:
        shared = FLAGS.replace("rules: [", """rules: ['country = "DE" -> off', """)
        for rules, is_lost in [("'in-segment(beta) -> on'", True), ("""'country = "DE" -> on'""", False)]:
            self.write_flags(shared + f"    environments: {{production: {{rules: [{rules}]}}}}\n")
            self.assertEqual(self.findings(), [("exclusion-lost", ["production"])] if is_lost else [])
            for environment in ("staging", "production"):
                said = self.node.run(f"--environment {environment} plan {self.folder} --allow-changes")
                self.assertEqual("does not apply" in said, is_lost and environment == "production", said)

    def test_a_promotions_dry_run_shows_the_audiences_of_its_change_request(self) -> None:
        target = self.node.in_environment("promoted")
        for client in (self.client, target):
            client.run("flag create cart --here")
        self.client.run("""flag on cart --for 'country = "DE"'""")
        promote = f"environment promote --from {self.environment} --to promoted"
        requested = target.run(f"change submit --reason test --dry-run -- {promote}")
        table = requested[requested.index("FLAG  AUDIENCE") :].partition("\n\n")[0].splitlines()[:2]
        self.assertIn("DE", table[1])
        self.assertIn("\n".join(table), self.node.run(f"{promote} --dry-run"))
        self.assertNotIn("rules", target.read("flag get cart"))

    def test_an_explanation_names_a_value_of_another_type(self) -> None:
        for number, (condition, wrong, right, types) in enumerate(
            [
                ('version >= "5.2.0"', "5.10", '"5.10"', "a number; the condition expects text"),
                ('version in ["5.3", "6"]', "5.3", '"5.3"', "a number; the condition expects text"),
                ("version > 4", '"5"', "5", "text; the condition expects a number"),
                ('version = "true"', "true", '"true"', "a boolean; the condition expects text"),
            ]
        ):
            self.client.run(f"flag create typed-{number} --here")
            self.client.run(f"flag on typed-{number} --for '{condition}'")
            self.assertRegex(self.client.run(f"flag explain typed-{number} -a 'version={wrong}'"), f"(?s)^off.*{types}")
            matching = self.client.run(f"flag explain typed-{number} -a 'version={right}'")
            self.assertEqual((matching[:2], "expects" in matching), ("on", False))

    def test_a_strict_scan_fails_for_reads_of_archived_and_unknown_flags(self) -> None:
        node = start_node(self.enterContext(ExitStack()))
        add_people(node, ci="scan")
        for line in ("flag create cart", "flag create old-menu", "flag archive old-menu"):
            node.run(line)
        code = self.folder / "code"
        code.mkdir()
        for name, text in CODE.items():
            (code / name).write_text(text)

        scan = f"stale scan {code}"
        listed = self.file(node.read("flag list --archived"))
        for options, who in [("", "root"), ("", "ci"), ("--upload", "ci"), (f"--flags {listed}", "ci")]:
            ended = node.attempt(f"{scan} --strict {options} -o json", who)
            reads = [read["path"] for read in json.loads(ended.stdout)["brokenReads"]]
            self.assertEqual((ended.returncode, reads), (4, ["typo.py", "menu.rb", "old.js"]))
            self.assertRegex(ended.stderr, "(?s)typo.py:1: crat is not defined.*old.js:1: old-menu is archived")

        sections = r"but archived\s+old-menu\s+Referenced but not defined\s+crat\s+missing\s+Flags"
        self.assertRegex(node.run(f"{scan} --upload", "ci"), sections)
        self.assertIn("'old-menu' is archived", node.run(f"{scan} --upload -o sarif", "ci"))
        node.run(f"{scan} --strict --exclude old.js --exclude typo.py --exclude menu.rb", "ci")
        node.run(f"{scan} --strict --exclude '*'", "ci", code=2)

    def test_a_strict_scan_tells_reads_in_templates_from_namesakes(self) -> None:
        node = start_node(self.enterContext(ExitStack()))
        for line in ("flag create cart", "flag create old-menu", "flag archive old-menu"):
            node.run(line)
        reads = {
            "angular.html": """<nav *booleanFeatureFlag="'old-menu'; default: false"></nav>\n""",
            "choice.js": 'const on = client.getBooleanValue(mobile ? "old-menu" : "cart", false);\n',
            "guessed.py": 'if has_feature("old-menu"):\n    show()\n',
            "menu.html.erb": '<% if client.fetch_boolean_value(flag_key: "old-menu") %>\n',
            "menu.razor": '@if (await client.GetBooleanValueAsync("old-menu", false)) { }\n',
            "menu.tsx": 'export const Menu = () => <FeatureFlag flagKey="old-menu"><b /></FeatureFlag>;\n',
            "menu.vue": """<template><a v-if="client.getBooleanValue('old-menu', false)" /></template>\n""",
        }
        namesakes = {
            "page.html": '<nav class="old-menu"></nav>\n',
            "events.js": 'track("old-menu");\n',
            "plans.py": 'if account.plan.has_feature("sso"):\n    sign_in()\n',
        }
        code = self.folder / "code"
        code.mkdir()
        for name, text in (reads | namesakes).items():
            (code / name).write_text(text)

        def failing(options: str = "") -> set[str]:
            ended = node.attempt(f"stale scan {code} --strict {options} -o json")
            return {read["path"] for read in json.loads(ended.stdout)["brokenReads"]}

        self.assertEqual(failing(), set(reads))
        self.assertEqual(failing("--wrapper has_feature"), {*reads, "plans.py"})

        listed = self.folder / "keys.txt"
        listed.write_text("cart\nold-menu\n")
        ended = node.attempt(f"stale scan {code} --strict --upload --flags {listed}")
        self.assertIn("old-menu is archived on the server", ended.stderr)

        retired = [f"retired-{number}" for number in range(33)]
        for key in retired:
            name = f"environments/production/flags/{key}"
            flag = {"name": name, "type": "VALUE_TYPE_BOOLEAN", "variants": {"on": True}}
            node.call("FlagService/SetFlag", {"flag": flag})
            node.call("FlagService/ArchiveFlag", {"name": name})
        listed.write_text("\n".join(["cart", "old-menu", *retired]))
        ended = node.attempt(f"stale scan {code} --strict --upload --flags {listed}")
        self.assertEqual(ended.stderr.count("is archived on the server"), 30)
        self.assertIn("and 4 more that are archived on the server", ended.stderr)
