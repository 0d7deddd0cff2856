"""On generated flags with several rules, a sentence does what it says to the users that it names, and to no others."""

import json
import random
import shlex
from pathlib import Path

from changes.session import HERE, SEEDS, NodeTest, add_people, get_flag, served_variants, soon
from harness import wait_for

USERS = [
    {"targetingKey": f"u{country}{plan}{n}", "country": country, "plan": plan}
    for country in ("DE", "FR", "US")
    for plan in ("pro", "free", "enterprise")
    for n in range(30)
]
CLAUSES = [
    'country = "DE"',
    'country in ["DE","FR"]',
    'country != "US"',
    'plan = "pro"',
    'plan in ["pro","enterprise"]',
    'plan = "free" and country = "FR"',
]
AUDIENCES = {
    "Germany": ("country", {"DE"}),
    "users in France": ("country", {"FR"}),
    "users in Germany and France": ("country", {"DE", "FR"}),
    "pro users": ("plan", {"pro"}),
    "free users": ("plan", {"free"}),
    "pro and free users": ("plan", {"pro", "free"}),
    "non-enterprise users": ("plan", {"pro", "free"}),
}
STEPS = 14


def matches(rule, user):
    return all(
        (user.get(own["attribute"]) in own["values"]) != own["operator"].startswith("NOT_")
        for own in rule.get("conditions", [])
    )


class Sentences(NodeTest):
    def create(self, key, *rules):
        self.node.run(f"flag create {key}")
        if rules:
            self.node.run(f"flag set {key} --update " + " ".join(f"--rule {shlex.quote(rule)}" for rule in rules))

    def ask(self, text):
        return self.node.call("AskService/Ask", {"parent": HERE, "text": text})

    def say(self, *sentences):
        for text in sentences:
            response = self.ask(text)
            self.assertEqual(response["kind"], "PLAN", (text, response))
            self.node.call("AskService/ApplyPlan", {"parent": HERE, "plan": response["plan"]})

    def holders(self, key):
        return {at for at, variant in enumerate(served_variants(self.node, USERS)[key]) if variant == "on"}

    def pending(self):
        return self.node.call("ScheduleService/ListSchedules", {"parent": HERE}).get("schedules", [])

    def among(self, attribute, *values):
        return {at for at, user in enumerate(USERS) if user[attribute] in values}

    def step(self, rng, key, before):
        """Says one sentence, and returns who has the flag then, and whether it was carried out."""
        who, (attribute, values) = rng.choice(list(AUDIENCES.items()))
        share, text = rng.choice(
            [
                (0, f"turn off {key} for {who}"),
                (100, f"enable {key} for {who}"),
                (100, f"enable {key} for {who} too"),
                (20, f"set {key} to 20% for {who}"),
                (80, f"set {key} to 80% for {who}"),
                (None, f"turn {key} back on for {who}"),
            ]
        )
        response, named = self.ask(text), self.among(attribute, *values)
        if response["kind"] == "PLAN":
            self.node.call("AskService/ApplyPlan", {"parent": HERE, "plan": response["plan"]})
        after, rules = self.holders(key), get_flag(self.node, key).get("rules", [])
        said = (text, response, rules)
        self.assertEqual(after - named, before - named, said)
        if response["kind"] == "CLARIFICATION":
            self.assertEqual(after, before, said)
            return after, False
        if share == 0:
            self.assertEqual(after & named, set(), said)
        # A rule on something else, or on a part of a negative audience, may come first.
        others = [
            rule
            for rule in rules
            if any(own["attribute"] != attribute for own in rule.get("conditions", []))
            or who.startswith("non-")
            and any(own["operator"] != "NOT_EQUALS" for own in rule.get("conditions", []))
        ]
        for value in values if share else ():
            plain = {at for at in self.among(attribute, value) if not any(matches(own, USERS[at]) for own in others)}
            slack = 0 if share == 100 else 4.5 * (0.16 * len(plain)) ** 0.5
            self.assertLessEqual(abs(len(after & plain) - share / 100 * len(plain)), slack, said)
        if share == 100:
            self.assertEqual(before - after, set(), said)
        return after, True

    def test_only_the_named_users_move(self):
        done = []
        for seed in SEEDS:
            rng, key = random.Random(seed), f"flag-{seed}"
            serves = ["on", "off", "split on=50%,off=50%", "sticky off=70%,on=30%"]
            clauses = [*rng.sample(CLAUSES, rng.randint(2, 4)), *["always"] * rng.randint(0, 1)]
            self.create("vocabulary" + "s" * seed, 'plan in ["pro","free","enterprise"] -> on')
            self.create(key, *(f"r{at}: {clause} -> {rng.choice(serves)}" for at, clause in enumerate(clauses)))
            users = self.holders(key)
            for step in range(STEPS):
                users, is_done = self.step(rng, key, users)
                done.append(is_done)
                if step % 7 == 3 and users - self.among("country", "FR"):
                    self.say(f"turn off {key}")
                    self.assertEqual(self.holders(key), set())
                    if "plan" in (response := self.ask(f"turn off {key} for users in France")):
                        self.node.call("AskService/ApplyPlan", {"parent": HERE, "plan": response["plan"]})
                    self.say(f"turn {key} back on")
                    users -= self.among("country", "FR")
                    self.assertEqual(self.holders(key), users)
            for flag in (key, "vocabulary" + "s" * seed):
                self.node.run(f"flag archive {flag} --yes")
        self.assertGreater(sum(done), 0.8 * len(done))

    def test_back_on_means_as_before(self):
        self.create("tours", 'country = "FR" -> off', 'plan = "pro" -> on', "always -> split off=60%,on=40%")
        before, french = self.holders("tours"), self.among("country", "FR")
        self.say("turn off tours for Germany", "turn tours back on for Germany")
        self.assertEqual(self.holders("tours"), before)
        self.say("turn off tours", "turn tours back on at 10%")
        self.assertTrue(self.among("plan", "pro") - french < self.holders("tours") < before)
        self.assertEqual(self.ask("turn tours back on for users in the US")["kind"], "CLARIFICATION")
        self.say("turn tours back on for France")
        self.assertLess(self.among("plan", "pro"), self.holders("tours"))

    def test_a_sentence_and_its_undoing_move_nobody(self):
        serves, undone = ["on", "off", "sticky off=70%,on=30%"], 0
        for seed in SEEDS:
            rng = random.Random(seed)
            for number in range(6):
                key = f"round-{seed}-{number}"
                rules = [f"{clause} -> {rng.choice(serves)}" for clause in rng.sample(CLAUSES, 3)]
                rules += ['plan = "enterprise" and country = "US" -> on', f"always -> {serves[2]}"]
                self.create(key, *(f"r{at}: {rule}" for at, rule in enumerate(rules)))
                who, (attribute, values) = rng.choice([own for own in AUDIENCES.items() if len(own[1][1]) == 1])
                before, named = self.holders(key), self.among(attribute, *values)
                if before & named and "plan" in self.ask(f"turn off {key} for {who}"):
                    self.say(f"turn off {key} for {who}")
                    self.say(rng.choice([f"turn {key} back on for {who}", f"remove the exclusion of {who} from {key}"]))
                    self.assertEqual(self.holders(key), before, (who, rules))
                    undone += 1
                by_rule = {at for at in range(len(USERS)) if any(matches(own, USERS[at]) for own in self.named(key))}
                for share in (0, 60):
                    if "plan" in (response := self.ask(f"set {key} to {share}%")):
                        self.node.call("AskService/ApplyPlan", {"parent": HERE, "plan": response["plan"]})
                    self.assertEqual(self.holders(key) & by_rule, before & by_rule, (share, rules))
                before = self.holders(key)
                self.say(f"enable {key} for everyone except {who}")
                self.assertEqual((before - named - self.holders(key), self.holders(key) & named), (set(), set()), rules)
        self.assertGreater(undone, 3 * len(SEEDS))

    def test_overlapping_exclusions_end_in_any_order_and_leave_the_rules_as_they_were(self):
        audiences = {"Germany": ("country", "DE"), "pro users": ("plan", "pro"), "users in France": ("country", "FR")}
        for seed in SEEDS:
            rng = random.Random(seed)
            for number in range(5):
                key, shares = f"overlap-{seed}-{number}", ["on", "sticky off=70%,on=30%", "sticky off=20%,on=80%"]
                rules = [f'{value}: {name} = "{value}" -> {rng.choice(shares)}' for name, value in audiences.values()]
                self.create(key, *rng.sample(rules, 3))
                before, excluded = self.holders(key), set()
                for who in rng.sample(list(audiences), 3):
                    self.say(f"turn off {key} for {who}")
                    excluded.add(who)
                for who in rng.sample(list(audiences), 3):
                    self.say(f"turn {key} back on for {who}")
                    excluded.remove(who)
                    lost = set().union(*(self.among(*audiences[own]) for own in excluded))
                    self.assertEqual(self.holders(key), before - lost, (rules, who, get_flag(self.node, key)["rules"]))
                who = rng.choice(list(audiences))
                self.say(f"turn off {key} for {who} for 3 hours")
                self.assertEqual(self.holders(key), before - self.among(*audiences[who]), (rules, who))

    def test_a_word_that_narrows_a_sentence_is_not_dropped(self):
        self.create(
            "ledger", 'country = "DE" -> on', 'p: plan = "pro" -> sticky on=30%,off=70%', 'plan = "free" -> off'
        )
        before = self.holders("ledger")
        self.assertNotIn("plan", self.ask("set the default of ledger to off"))
        for text in ("disable ledger for account b7", "in France, restrict ledger to pro users"):
            self.assertEqual(self.ask(text)["kind"], "CLARIFICATION", text)
        self.say("set the default of ledger to on")
        rest = self.among("plan", "enterprise")
        self.assertEqual(self.holders("ledger"), before | rest)
        # The cluster's clock advances in ticks, and the two changes must not share one.
        self.node.wait_for_tick()
        self.say("enable ledger for users in France tomorrow")
        self.assertIn("has not happened yet", self.ask("undo the last change to ledger")["text"])
        self.create("everywhere", "always -> on")
        self.assertEqual(self.ask("which flags are on for everyone?")["flags"], ["everywhere"])

    def named(self, key):
        return [rule for rule in get_flag(self.node, key)["rules"] if rule.get("conditions")]

    def test_an_exclusion_is_lifted_exactly_from_the_command_line_too(self):
        self.create("reels", 'plan = "pro" -> on')
        before = self.holders("reels")
        self.node.run("""flag off reels --for 'country in ["DE", "FR"]'""")
        self.node.run("""flag on reels --restore --for 'country = "FR"'""")
        self.assertEqual(self.holders("reels"), before - self.among("country", "DE"))
        self.assertIn("excludes exactly", self.node.refused("""flag on reels --restore --for 'country = "US"'"""))

    def test_a_share_of_accounts_keeps_colleagues_together(self):
        self.create("boards")
        self.assertIn("Which attribute", self.ask("enable boards for 30% of tenants")["text"])
        self.create("other", 'tenant_id = "t0" -> on')
        self.say("enable boards for 30% of tenants")
        variants = served_variants(
            self.node, [{"targetingKey": f"u{n}", "tenant_id": f"t{n // 3}"} for n in range(150)]
        )["boards"]
        self.assertEqual((variants[::3], set(variants)), (variants[1::3], {"on", "off"}))

    def test_an_account_is_no_user_and_an_audiences_answer_has_its_exceptions(self):
        self.create(
            "seats", 'country = "FR" and plan = "free" -> on', "r: always -> sticky on=0%,off=100% by account_id"
        )
        self.say("enable seats for account big-42")
        self.assertEqual(served_variants(self.node, [{"targetingKey": "u", "account_id": "big-42"}])["seats"], ["on"])
        answer = self.ask("do free users get seats?")["text"].splitlines()[0]
        self.assertRegex(answer, 'if also country is "FR".*: 100% on; .*otherwise 100% off$')

    def test_a_rollout_guesses_no_guardrail_and_says_what_it_waits_for(self):
        self.create("feeds")
        self.node.run("metric set sync-failures --kind count --direction lower")
        self.assertIn("by time", self.ask("roll feeds out gradually with guardrails")["text"])
        for request in (
            "roll out feeds to our enterprise customers gradually",
            "gradually roll out feeds starting tomorrow",
        ):
            self.assertIn("advances by time alone", " ".join(self.node.run(f"ask '{request}' --plan-only").split()))
        self.say("roll feeds out gradually")
        status = self.node.read("rollout status feeds")
        self.assertNotIn("guardrails", status)
        self.assertIn(status["status"]["nextStep"][:20], self.ask("status of feeds")["text"])

    def test_an_answer_is_to_the_question_that_was_asked(self):
        self.node.run("--environment staging flag create notice --here")
        self.node.run("flag create notice --here")
        self.node.run("flag create theme --variant a --variant b --variant c --variant d --here")
        self.create("older", 'app_version = "1.0.0" -> on')
        self.say("turn on notice", "split theme equally between all four variants")
        self.assertEqual(set(served_variants(self.node, USERS)["theme"]), set("abcd"))
        compared = self.ask("how do production and staging differ?")
        self.assertIn("notice differs in: default variant", compared["text"])
        self.assertIn("theme is only in production", compared["text"])
        self.assertNotEqual(self.ask("show the notice flag tomorrow from 1am to 3am")["kind"], "ANSWER")
        self.say("disable notice for app versions below 2.1.0")
        self.assertEqual(
            served_variants(self.node, [{"app_version": "2.0.9"}, {"app_version": "2.1.0"}])["notice"], ["off", "on"]
        )
        self.assertNotIn("nearest", str(self.ask("notice seems great, let us make it seventy-ish")))

    def test_a_share_without_an_audience_asks_once_its_rollout_is_complete(self):
        self.create("drafts", 'country = "FR" -> split on=30%,off=70%')
        self.say("drafts to 100%")
        self.assertEqual(self.holders("drafts"), self.among("country", "FR"))
        self.assertIn("of all users", self.ask("drafts to 60%")["text"])

    def test_an_unrelated_edit_keeps_schedules_and_a_time_limit_has_an_end(self):
        # These plans replace schedules, and are applied as `ask --yes` does.
        self.node.confirms = True
        self.create("sale")
        self.say("turn on sale for the next 3 hours", "turn off sale for user 7", "turn off sale for Germany")
        (end,) = self.pending()
        self.say("keep sale on for the next 9 hours")
        (later,) = self.pending()
        self.assertEqual((later["change"]["flag"]["defaultVariant"], later["time"] > end["time"]), ("off", True))
        self.say("turn on sale")
        self.assertEqual(self.pending(), [])
        self.say("keep sale on for the next 5 hours")
        self.assertTrue(self.pending()[0]["change"]["flag"]["disabled"])
        self.say("turn on sale")
        self.say(
            "gradually roll out wishlist to premium users or users in Germany by time", "turn off wishlist for user 7"
        )
        self.assertEqual(len(self.pending()), 3)
        self.run_pending()
        users = [{"targetingKey": key, "country": "DE"} for key in ("7", *(f"d{n}" for n in range(20)))]
        self.assertEqual(served_variants(self.node, users)["wishlist"], ["off", *["on"] * 20])

    def run_pending(self):
        """Runs the schedules now, in their order."""
        found = self.pending()
        for own in found:
            self.node.run(f"schedule cancel {own['name'].rsplit('/', 1)[1]}")
        for at, own in enumerate(sorted(found, key=lambda own: own["time"])):
            name = own["name"].replace("/ask-", f"/ask-now{at:02}-")
            again = {"name": name, "flag": own["flag"], "change": own["change"], "time": soon(3)}
            self.node.call("ScheduleService/CreateSchedule", {"schedule": again})
        wait_for("the schedules", lambda: not self.pending())

    def test_what_was_scheduled_happens_whatever_is_said_until_then(self):
        everyone, german, pro = set(range(len(USERS))), self.among("country", "DE"), self.among("plan", "pro")
        self.node.confirms = True
        limited = "turn on F for free users for the next 2 hours"
        cases = {
            "alpha": ([limited, "kill F", "resume F"], pro),
            "bravo": ([limited, "disable F", "turn F back on"], pro),
            "delta": ([limited, "tag F with web", "undo the last change to F"], pro),
            "gamma": (["turn off F in 2 hours", "turn on F for user 7", "turn off F for user 8"], set()),
            "kappa": (["turn on F for everyone in 2 hours", "turn off F for pro users"], everyone - pro),
            "omega": (["turn off F for the next 2 hours", "turn off F for Germany"], pro - german),
        }
        for key, (sentences, _) in cases.items():
            self.create(key, 'plan = "pro" -> on', 'plan = "free" and country = "IT" -> off')
            self.say(*(text.replace("F", key) for text in sentences))
        self.assertEqual(self.ask("turn on omega for user 7")["kind"], "CLARIFICATION")
        self.run_pending()
        for key, (_, users) in cases.items():
            self.assertEqual(self.holders(key), users, key)

    def test_undoing_a_label_keeps_a_rollout(self):
        self.say("gradually roll out badges to free users by time", "tag badges with web")
        self.assertNotIn("ends", str(self.ask("undo the last change to badges").get("notes")))
        self.say("undo the last change to badges")
        self.assertEqual(self.node.read("rollout status badges")["state"], "RUNNING")

    def test_a_rollout_with_a_later_start_has_all_its_stages(self):
        self.create("atlas", 'country = "FR" -> off')
        self.say("gradually roll out atlas to users in Germany starting tomorrow, by time")
        self.assertEqual(len(self.pending()), 4)
        self.assertEqual(self.holders("atlas"), set())

    def test_environments_versions_and_exact_keys(self):
        self.node.run("--environment staging flag create syncEngineLogging --here")
        self.node.run("flag create syncEngineLogging --here")
        self.say("enable syncEngineLogging in staging")
        self.assertEqual(get_flag(self.node, "syncEngineLogging", "staging")["defaultVariant"], "on")
        self.assertEqual(self.holders("syncEngineLogging"), set())
        self.assertIn("Did you mean syncEngineLogging", self.ask("turn on syncEngine")["text"])
        self.say("enable syncEngineLogging for app version 4.9 or later")
        users = [{"targetingKey": "u", "appVersion": own} for own in ("4.8.9", "4.9.0", "4.10.1")]
        self.assertEqual(served_variants(self.node, users)["syncEngineLogging"], ["off", "on", "on"])
        notes = " ".join(self.ask("enable syncEngineLogging for the five biggest companies")["hints"])
        self.assertRegex(notes, "featureops flag on .*llm.model")

    def test_a_token_reaches_no_other_environment_through_a_sentence(self):
        for environment in ("staging", "production"):
            self.node.run(f"--environment {environment} flag create cards --here")
        plan = self.ask("enable cards in staging")["plan"]
        add_people(self.node)
        self.node.tokens["local"] = self.node.read("token create local --role edit --in production")["secret"]
        for method, body in (("Ask", {"text": "who gets cards in staging?"}), ("ApplyPlan", {"plan": plan})):
            status, _ = self.node.try_call(f"AskService/{method}", {"parent": HERE, **body}, "local")
            self.assertEqual(status, 403, method)

    def test_questions_about_use_and_variations(self):
        self.create("signup-cta")
        self.create("busy")
        self.node.call("EvaluationService/Evaluate", {"environment": "production", "flag": "busy"})
        self.node.run("flag usage busy")
        for text in ("list flags that nobody has used in 60 days", "which flags had no evaluations in the last week?"):
            wait_for(text, lambda text=text: self.ask(text).get("flags") == ["signup-cta"])
        self.assertIn("Variations for", self.ask("Create test variations for our signup CTA button")["text"])

    def test_a_variant_may_have_the_name_of_a_plan(self):
        self.node.run("flag set offer --type string --variant basic=b --variant pro=p --default basic --safe basic")
        self.say("set offer to pro for users in France")
        users = [{"targetingKey": "u", "country": "FR"}, {"targetingKey": "u", "country": "US", "plan": "pro"}]
        self.assertEqual(served_variants(self.node, users)["offer"], ["pro", "basic"])

    def test_past_results_follow_a_direction_that_is_defined_later(self):
        rows = "tips,Tips on the first day,cancel,-0.15,0.02\npopups,Daily popups,cancel,0.25,0.03\n"
        path = Path(self.node.folder, "past.csv")
        path.write_text("experiment,description,metric,effect,se\n" + rows)
        self.node.run(f"memory import {path}")
        for is_defined in (False, True):
            if is_defined:
                self.node.run("metric set cancel --kind proportion --direction lower")
                for title, wins in [("popups", 0), ("tips", 1)]:
                    found = json.loads(self.node.run(f"memory search {title} -o json"))
                    self.assertEqual((found["results"], found.get("wins", 0)), (1, wins), found)
            ideas = self.node.run("design goal 'reduce cancel'")
            self.assertTrue("tips" in ideas and "popups" not in ideas, ideas)

    def test_an_answer_drops_neither_a_negation_nor_a_prerequisite(self):
        self.create("base")
        self.create("extra", 'plan = "pro" -> on')
        for audience in ("who are not pro", "not in France", "outside France"):
            self.assertIn("Whom do you mean", self.ask(f"is extra on for users {audience}?")["text"])
        self.node.run("flag set extra --update --prerequisite base=on")
        self.assertIn("only for those who get on from base", self.ask("is extra on for pro users?")["text"])
        self.assertRegex(self.ask("what do pro users get?")["text"], r"^If plan[^(]*Off \(2\)")
