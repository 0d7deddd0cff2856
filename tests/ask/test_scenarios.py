"""`featureops ask` end to end, without a language model."""

import unittest
from datetime import UTC, datetime, timedelta

from node import PARENT, http_server, serve, wait_for


class Scenarios(unittest.TestCase):
    def setUp(self) -> None:
        self.node = self.enterContext(serve())
        self.node.ask("Create a checkout flag for 10 % of premium US users")

    def users_with(self, flag: str, count: int, **attributes: str) -> set[str]:
        def gets(user: str) -> bool:
            context = {"targetingKey": user, **attributes}
            return bool(
                self.node.call("EvaluationService/Evaluate", environment=PARENT, flag=flag, context=context)["value"]
            )

        return set(filter(gets, (f"user-{number}" for number in range(count))))

    def test_create_explain_grow_and_search(self) -> None:
        chosen = self.users_with("checkout", 200, plan="premium", country="US")
        self.assertIn(len(chosen), range(3, 45))
        self.assertFalse(self.users_with("checkout", 50, plan="premium", country="DE"))
        self.assertFalse(self.users_with("checkout", 50, plan="free", country="US"))

        why = self.node.ask(f"Why does {min(chosen)}, on the premium plan in the US, get checkout?")
        self.assertIn('serves "on"', why["text"])
        self.assertIn("country, plan", self.node.ask("why does user 7 not see checkout?")["notes"][0])

        self.node.ask("bump checkout to half")
        self.assertLess(chosen, self.users_with("checkout", 200, plan="premium", country="US"))
        self.assertIn("+ rule", self.node.ask("who changed checkout?")["text"])

        self.node.ask("create a flag called banner")
        found = self.node.ask("Show me all flags related to checkout that were modified last week")
        self.assertEqual(found["flags"], ["checkout"])
        self.assertNotIn("flags", self.node.ask("which flags changed before 2020-01-01?"))
        self.assertEqual(self.node.ask("which flags are off?")["flags"], ["banner"])

    def test_gradual_rollout(self) -> None:
        received: list[str] = []

        def receive(_path: str, body: str) -> tuple[int, str]:
            received.append(body)
            return 200, "{}"

        webhook = {"name": f"{PARENT}/webhooks/team", "url": self.enterContext(http_server(receive))}
        self.assertIn("secret", self.node.call("WebhookService/CreateWebhook", webhook=webhook))
        text = "Gradually roll out dark mode to enterprise customers"
        self.assertIn("advances by time alone", str(self.node.run(f"ask '{text}' --plan-only")["notes"]))
        self.assertIn("no telemetry", self.node.ask(f"{text}, with guardrails", code=2)["text"])
        self.node.run("metric set errors --kind proportion --direction lower")
        plan = self.node.ask(f"{text}, and roll back if errors rise by 10%")["plan"]

        flag = self.node.run("flag get dark-mode")
        rollout = self.node.run("rollout status dark-mode")
        self.assertEqual(flag["rules"][0]["conditions"][0]["values"], ["enterprise"])
        self.assertEqual(flag["rules"][0]["split"]["variants"][0]["weightBasisPoints"], 500)
        self.assertEqual([stage["basisPoints"] for stage in rollout["stages"]], [500, 2_500, 5_000, 10_000])
        self.assertEqual(
            timedelta(seconds=sum(stage["seconds"] for stage in rollout["stages"][:3])), timedelta(weeks=2)
        )
        self.assertEqual(rollout["guardrails"][0]["metric"], "errors")
        self.assertIn("rollout, running: 5% for", plan["runbook"])
        self.node.ask("pause dark mode")
        self.assertEqual(self.node.run("rollout status dark-mode")["state"], "PAUSED")
        self.node.ask("resume dark mode")
        wait_for("the notification", lambda: any("rollout.started" in body for body in received))

        self.node.ask("dark mode is broken, kill it")
        self.assertIn("trip", self.node.run("flag get dark-mode"))
        self.assertEqual(self.node.run("rollout status dark-mode")["state"], "ROLLED_BACK")
        self.node.ask("turn dark mode back on")
        resumed = self.node.run("flag get dark-mode")
        self.assertEqual((resumed.get("trip"), resumed["rules"]), (None, flag["rules"]))

    def test_stages_stop_after_a_manual_edit_or_trip(self) -> None:
        keys = ("banner", "sidebar", "wishlist")
        stages = []
        for key in keys:
            # A rollout has one audience, so this takes schedules.
            text = f"gradually roll out {key} to premium users or users in Germany by time"
            plan = self.node.call("AskService/Ask", parent=PARENT, text=text)["plan"]
            stages += [step["createSchedule"]["schedule"] for step in plan["steps"] if "createSchedule" in step]
            plan["steps"] = [step for step in plan["steps"] if "createSchedule" not in step]
            self.assertIn("flag", self.node.call("AskService/ApplyPlan", parent=PARENT, plan=plan))
        self.node.run("flag set banner --update --description 'Not a targeting change'")
        self.node.run("flag set sidebar --update --rule 'seats > 5 -> on'")
        self.node.run("trip wishlist --reason errors")
        before = {key: self.node.run(f"flag get {key}")["rules"] for key in keys}

        # The planned stages are days away, so they are created here with earlier times.
        for stage in stages:
            stage["time"] = (datetime.now(UTC) + timedelta(seconds=3)).isoformat()
            self.assertIn("name", self.node.call("ScheduleService/CreateSchedule", schedule=stage))
        wait_for("the stages", lambda: not self.node.call("ScheduleService/ListSchedules", parent=PARENT)["schedules"])

        states = [self.node.call("ScheduleService/GetSchedule", name=stage["name"])["state"] for stage in stages]
        self.assertEqual(states, ["DONE"] * 3 + ["FAILED"] * 6)
        self.assertEqual(self.node.run("flag get banner")["rules"][0]["variant"], "on")
        for key in keys[1:]:
            self.assertEqual(self.node.run(f"flag get {key}")["rules"], before[key])

    def test_advice_and_variations(self) -> None:
        advice = self.node.ask("How can we improve checkout conversion?")
        self.assertRegex(advice["text"], "(?s)suggests no change.*language model")
        self.assertNotIn("Chance of success:", advice["text"], "there is no history to support a number")
        variations = self.node.ask("Generate 3 variations of the checkout button")["text"]
        self.assertIn("\n3. ", variations)
        self.assertNotIn("\n4. ", variations)
        self.assertIn("among 0 past", self.node.ask("have we ever tested pricing?")["text"])

    def test_nothing_is_applied_without_a_clear_and_confirmed_request(self) -> None:
        before = self.node.flags()
        for text in ["", "x" * 50_000, "set checkout to 120 %", "don't kill checkout", "should we kill checkout?"]:
            self.node.ask(text, code=2)
        self.assertIn("+ killed", self.node.ask("kill checkout", "--plan-only")["plan"]["diff"])
        self.assertFalse(self.node.ask("kill checkout", "", code=4)["applied"])
        self.assertEqual(self.node.flags(), before)

    def test_a_plan_applies_once_and_only_to_the_flag_it_saw(self) -> None:
        plan = self.node.ask("ramp up checkout over 3 days", "--plan-only")["plan"]
        before = self.node.flags()
        broken = plan | {
            "steps": [
                *plan["steps"],
                {"createSchedule": {"schedule": {"name": f"{PARENT}/schedules/s", "flag": "checkout"}}},
            ]
        }
        self.assertEqual(self.node.call("AskService/ApplyPlan", parent=PARENT, plan=broken)["code"], "invalid_argument")
        self.assertIn("flag", self.node.call("AskService/ApplyPlan", parent=PARENT, plan=plan, validateOnly=True))
        self.assertEqual(self.node.flags(), before)
        first, repeat, stale = (
            self.node.call("AskService/ApplyPlan", parent=PARENT, plan=plan, requestId=key) for key in "aab"
        )
        self.assertEqual(first["flag"], repeat["flag"])
        self.assertEqual(stale["reason"], "ETAG_MISMATCH")

    def test_each_step_takes_the_callers_rights(self) -> None:
        admin = self.node.with_token("root", "ADMIN")
        viewer, editor, operator = (admin.with_token(role.lower(), role) for role in ("VIEW", "EDIT", "OPERATE"))
        scoped = admin.with_token("scoped", "EDIT", flagPrefix="search-")
        before = admin.flags()
        viewer.ask("disable checkout", code=9)
        operator.ask("disable checkout", code=9)
        editor.ask("kill checkout", code=9)
        self.assertNotIn("flags", scoped.ask("list flags"))
        plan = admin.ask("disable checkout", "--plan-only")["plan"]
        for sent, code in [(plan, "permission_denied"), (plan | {"flag": "search-x", "etag": ""}, "invalid_argument")]:
            self.assertEqual(scoped.call("AskService/ApplyPlan", parent=PARENT, plan=sent)["code"], code)
        self.assertEqual(admin.flags(), before)
        operator.ask("kill checkout")
        self.assertEqual(admin.flags()[0]["trip"]["principal"]["id"], "operate")
