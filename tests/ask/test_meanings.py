"""A question gets its own answer, or the answer says how it differs. The labels are model-labelled."""

import re
import tempfile
import unittest
from datetime import UTC, datetime, timedelta
from pathlib import Path

from ask.calls import ask, serve

FLAGS = ["wallet", "one-click", "tap-to-pay", "dark-mode", "new-cart", "promo-banner", "pricing-page"]
COMPANY = [
    *(f"flag create {key}" for key in FLAGS),
    "flag set one-click --update --prerequisite wallet=on",
    "flag set tap-to-pay --update --prerequisite one-click=on",
    "--principal human:priya flag on dark-mode --share 25%",
    "--principal human:lindiwe flag on dark-mode --share 50%",
    "rollout start new-cart --by-time",
    "flag on promo-banner",
    "trip promo-banner --reason errors",
    """segment set locals --clause 'country = "FR"'""",
    "metric set signup --kind proportion",
    "experiment run pricing-page --metric signup",
]

# Each would be answered as a broader or a different question.
APPROXIMATED = [
    "Which flags are off or killed?",
    "Which flags are on but stale?",
    "Which flags were off yesterday?",
    "Which flags are unused?",
    "Which flags are not fully rolled out?",
    "Which flags are new?",
    "Which flags were changed more than once?",
    "Which flags without an owner are on?",
    "Which flags were on last week?",
    "Which segments use country?",
    "Which incidents are resolved?",
    "Which decisions were reverted?",
    "Which campaigns are running?",
    "What are my pending change requests?",
    "What was the first change today?",
    "What was released today?",
    "Which flags did priya roll out?",
    "Which experiments were rolled back?",
    "Which tests end this week?",
    "Which tests did dana not start?",
]


class Meanings(unittest.TestCase):
    def setUp(self):
        self.node = self.enterContext(serve())
        for line in COMPANY:
            self.node.read(line)

    def exact(self, question):
        answer = ask(self.node, question, "--plan-only")
        self.assertNotIn("not used", answer["text"], question)
        self.assertEqual(answer.get("notes", []), [], question)
        return answer["text"]

    def file(self, text):
        path = Path(self.enterContext(tempfile.TemporaryDirectory())) / "rows.csv"
        path.write_text(text)
        return path

    def test_a_question_selects_what_it_names(self):
        for question, expected in [
            ("Which flags are rolling out?", ["new-cart"]),
            ("What is ramping up right now?", ["new-cart"]),
            ("Which flags are partly on?", ["dark-mode", "new-cart"]),
            ("Which flags depend on one-click?", ["wallet", "one-click", "tap-to-pay"]),
            ("Which flags are in an experiment?", ["pricing-page"]),
            ("What did priya change?", ["dark-mode"]),
            ("What are lindiwe's latest changes?", ["dark-mode"]),
            ("Which change requests were approved?", []),
        ]:
            text = self.exact(question)
            self.assertEqual([key for key in FLAGS if key in text], expected, f"{question}\n{text}")

        dependents = "2 flags depending on wallet\n  one-click\n  tap-to-pay, through one-click\n0 flags"
        self.assertIn(dependents, self.exact("Which flags depend on wallet?"))
        self.assertIn("2 flags with a prerequisite", self.exact("Which flags have prerequisites?"))
        self.assertEqual(re.findall(r"edited by (\w+)", self.exact("priya's changes to dark-mode")), ["priya"])

    def test_an_approximate_answer_says_so(self):
        for question in APPROXIMATED:
            output = self.node.attempt(f"ask '{question}' --plan-only -o json").stdout
            self.assertRegex(output, r'Words not used|CLARIFICATION|"notes": \[\s*"', question)

    def test_freezes(self):
        self.assertIn("No freeze is in effect", self.exact("Is there a freeze?"))
        self.node.read("freeze add --for 1h --reason sale")
        self.assertRegex(self.exact("When does the freeze end?"), r"(?s)A freeze is in effect.*until .*: sale")
        self.assertIn("0 freeze windows", self.exact("Is there a freeze in the first quarter of 2099?"))

    def test_a_history_cites_each_edit_s_own_request_and_no_empty_reason(self):
        requests = self.node.read("change list --flag dark-mode")["changes"]
        authors = {request["name"].rsplit("/")[-1]: request["author"]["id"] for request in requests}
        cited = re.findall(r"edited by (\w+): change (\w+)", self.exact("Show the history of dark-mode"))
        self.assertEqual([authors[change] for _, change in cited], ["lindiwe", "priya"])

        text = self.exact("How is pricing-page-test doing?")
        self.assertRegex(text, r"\(change \w+\)")
        self.assertNotIn(": )", text)

    def test_every_list_has_a_test_as_soon_as_it_stops(self):
        sheet = "Test,Variant,Metric,Lift,SE\nforms,short,signup,0.2,0.02\nforms,long,signup,0.3,0.02\n"
        self.node.read(f"memory import {self.file(sheet)}")
        self.node.read("experiment stop pricing-page-test --ship on")

        self.assertIn("Of 2 ended experiments, 1 won (50%)", self.exact("What is our win rate?"))
        (found,) = self.node.read("experiment find --flag pricing-page")["experiments"]
        reading = found["variants"][0]["reading"].lower()
        for command in ("experiment list", "experiment summary list"):
            self.assertRegex(self.node.run(command), rf"pricing-page-test .* on: {reading}.* on\b")

    def test_an_experiment_without_a_flag_has_no_decisions_of_other_flags(self):
        self.node.read("alarm dark-mode --source pager --reason overheating")
        self.assertIn("overheating", self.exact("What did the system decide?"))

        time = (datetime.now(UTC) - timedelta(hours=1)).isoformat()
        rows = "".join(f"u{user},{('control', 'new')[user % 2]},{time}\n" for user in range(20))
        path = self.file(f"user_id,variant,time\n{rows}")
        self.node.read(f"exposure load {path} --experiment regions --metric signup")
        text = self.exact("How is the regions experiment doing?")
        self.assertIn("regions is", text)
        self.assertNotIn("overheating", text)

    def test_the_digest_says_that_it_leaves_out_change_requests(self):
        self.node.read("change policy --require-approval")
        self.node.attempt("flag on wallet --reason launch")
        self.assertIn("1 item waiting", self.exact("What is waiting for approval?"))
        self.assertIn("not counting change requests", self.node.run("decision digest"))
