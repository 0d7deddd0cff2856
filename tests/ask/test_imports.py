"""An import knows what the memory has, and the memory warns before a known mistake."""

import json
import unittest

from ask.calls import serve

HEAD = "Test,Hypothesis,Metric,Lift,SE,Date\n"
QUIZ = "Quiz,Ask three questions before signup,order,8%,2%,2025-03-10\n"
WHEEL = "Wheel,Show a prize wheel on the home page,order,-14%,3%,2025-04-02\n"
CHAT = "Chat,Offer live chat,order,1%,2%,2025-05-20\n"


class Imports(unittest.TestCase):
    def setUp(self):
        self.node = self.enterContext(serve())
        self.node.run("metric set order --kind proportion")

    def load(self, source, sheet, options=""):
        """Returns the notes and warnings."""
        done = self.node.attempt(f"memory import - --source {source} {options}", stdin=sheet)
        self.assertEqual(done.returncode, 0, done.stderr)
        return " ".join(done.stderr.split())

    def entries(self):
        return [match["entry"] for match in self.node.read("memory search --limit 100")["matches"]]

    def lifts(self):
        return sorted(
            (entry["id"], round(effect["lift"], 3)) for entry in self.entries() for effect in entry["effects"]
        )

    def test_a_later_download_counts_known_rows_once_with_its_corrections(self):
        self.assertEqual(self.load("spring", HEAD + QUIZ + WHEEL), "")
        notes = self.load("summer", HEAD + CHAT + WHEEL.replace("Wheel", "Prize wheel") + QUIZ.replace("8%", "6%"))

        self.assertIn("already has 2 experiments (Prize wheel, Quiz) from spring", notes)
        self.assertIn("replace the known ones for 1 experiment (Quiz)", notes)
        self.assertEqual(self.lifts(), [("Chat", 0.01), ("Prize wheel", -0.14), ("Quiz", 0.06)])
        self.assertEqual(self.node.read("memory stats")["experiments"], 3)

        self.node.run("memory forget summer")
        self.assertEqual(self.lifts(), [("Quiz", 0.08), ("Wheel", -0.14)])

    def test_a_rerun_counts_again_and_another_metric_joins_its_experiment(self):
        self.load("spring", HEAD + QUIZ + WHEEL)
        rerun = QUIZ.replace("8%", "2%").replace("2025", "2026")
        self.assertIn("counts both", self.load("rerun", HEAD + rerun))
        self.load("visits", HEAD + WHEEL.replace("order,-14%", "visit,5%"))

        self.assertEqual(self.lifts(), [("Quiz", 0.02), ("Quiz", 0.08), ("Wheel", -0.14), ("Wheel", 0.05)])
        wheel = [entry for entry in self.entries() if entry["id"] == "Wheel"]
        self.assertEqual([effect["metric"] for effect in wheel[0]["effects"] if not effect.get("secondary")], ["order"])

    def test_rows_without_names_are_known_by_their_content(self):
        rows = ["Offer live chat,order,1%,2%\n", "Drop the fax field,order,4%,2%\n"]
        self.load("first", "Hypothesis,Metric,Lift,SE\n" + "".join(rows))
        self.load("second", "Hypothesis,Metric,Lift,SE\n" + "".join(reversed(rows)))
        self.assertEqual(len(self.entries()), 2)

    def test_an_import_names_what_it_removes_also_in_a_dry_run(self):
        self.load("export", HEAD + QUIZ + WHEEL)
        self.assertNotIn("warning", self.load("export", HEAD + QUIZ + WHEEL + CHAT))

        self.assertIn("add --yes", self.node.refused("memory import - --source export", stdin=HEAD + CHAT))
        for options, left in [("--dry-run", 3), ("--yes", 1)]:
            notes = self.load("export", HEAD + CHAT.replace("1%", "3%"), options)
            self.assertIn("removes 2 experiments (Quiz, Wheel)", notes)
            self.assertIn("changes the results of 1 experiment (Chat)", notes)
            self.assertEqual(len(self.entries()), left)

    def test_one_date_shows_the_order_of_all(self):
        def sheet(*dates):
            return "Test,Metric,Lift,SE,Date\n" + "".join(f"t{at},order,1%,2%,{day}\n" for at, day in enumerate(dates))

        for dates, options, expected in [
            (["03/04/2025", "10/31/2025"], "", ["2025-03-04", "2025-10-31"]),
            (["03/04/2025 14:30", "31/10/2025 09:00"], "", ["2025-04-03", "2025-10-31"]),
            (["3/4/25", "10/31/25"], "", ["2025-03-04", "2025-10-31"]),
            (["03/04/2025", "20251031"], "--date-order dmy", ["2025-04-03", "2025-10-31"]),
        ]:
            self.load("dated", sheet(*dates), f"{options} --yes")
            self.assertEqual(sorted(entry["endTime"][:10] for entry in self.entries()), expected)

        for dates, options, reason in [
            (["03/04/2025"], "", "--date-order"),
            (["03/04/2025", "10/31/2025", "31/10/2025"], "", "ambiguous"),
            (["10/31/2025"], "--date-order dmy", "no date with the day first"),
        ]:
            refusal = self.node.refused(f"memory import - --source dated {options}", stdin=sheet(*dates))
            self.assertIn(reason, " ".join(refusal.split()))

    def test_a_display_name_finds_its_metric_whenever_that_is_defined(self):
        self.node.run("metric set rma --kind proportion --direction lower --display-name 'Returned parcels'")
        notes = self.load("old", "Test,Metric,Lift,SE\nSizes,returned parcels,-9%,2%\nHelp,Complaints,-7%,2%\n")
        self.assertIn("higher counts as better for Complaints;", notes)
        self.node.run("metric set ticket --kind proportion --direction lower")
        self.entries()
        self.node.run("metric set ticket --update --display-name Complaints")

        effects = [entry["effects"][0] for entry in self.entries()]
        self.assertEqual(
            sorted((each["metric"], each["lowerIsBetter"]) for each in effects), [("rma", True), ("ticket", True)]
        )

    def test_starting_a_past_loser_again_warns(self):
        self.load("old", HEAD + QUIZ + WHEEL)

        def said(line):
            done = self.node.attempt(line)
            self.assertEqual(done.returncode, 0, done.stderr)
            return " ".join((done.stdout + done.stderr).split())

        for flag, hypothesis, is_repeated in [
            ("spin", "Adding a prize wheel to the home page raises orders", True),
            ("calm", "Remove the prize wheel from the home page", False),
            ("hero", "A video on the home page raises orders", False),
            ("poll", "Ask three questions before signup", False),
        ]:
            self.node.run(f"flag create {flag}")
            output = said(f"experiment run {flag} --metric order --hypothesis '{hypothesis}'")
            self.assertEqual('past experiment "Wheel", which made order worse' in output, is_repeated, output)

        self.node.run("flag create luck")
        self.node.run(
            "experiment create luck --flag luck --arm off --arm on --primary-metric order --policy fixed "
            "--hypothesis 'Show a prize wheel on the home page'"
        )
        self.assertIn('"Wheel"', said("experiment start luck"))

    def test_a_generated_variant_is_shown_with_its_value(self):
        self.load("old", "Test,Variant,Value,Metric,Lift,SE\nButton,copy-1a2b3c,Join the club,order,8%,2%\n")
        self.assertIn('copy-1a2b3c = "Join the club"', self.node.run("memory search Button"))

    def test_a_price_campaign_that_watches_no_revenue_says_so(self):
        self.node.run("metric set net-revenue --kind mean --direction higher")
        for flag, options, is_warned in [
            ("seat-price", "", True),
            ("desk-price", "--guardrail net-revenue", False),
            ("page-size", "", False),
        ]:
            self.node.run(f"flag create {flag} --variant current=40")
            created = self.node.read(f"campaign create {flag} --primary-metric order {options}")
            self.assertEqual("Make net-revenue the primary metric" in json.dumps(created), is_warned, flag)
