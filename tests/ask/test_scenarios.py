"""`featureops ask` end to end, without a language model."""

import unittest
from datetime import UTC, datetime, timedelta

from ask.calls import PARENT, answer_to, ask, http_server, list_flags, serve, with_token
from harness import wait_for


class Scenarios(unittest.TestCase):
    def setUp(self) -> None:
        self.node = self.enterContext(serve())
        ask(self.node, "Create a checkout flag for 10 % of premium US users")

    def users_with(self, flag: str, count: int, **attributes: str) -> set[str]:
        def gets(user: str) -> bool:
            context = {"targetingKey": user, **attributes}
            return bool(
                answer_to(self.node, "EvaluationService/Evaluate", environment=PARENT, flag=flag, context=context)[
                    "value"
                ]
            )

        return set(filter(gets, (f"user-{number}" for number in range(count))))

    def test_create_explain_grow_and_search(self) -> None:
        chosen = self.users_with("checkout", 200, plan="premium", country="US")
        self.assertIn(len(chosen), range(3, 45))
        self.assertFalse(self.users_with("checkout", 50, plan="premium", country="DE"))
        self.assertFalse(self.users_with("checkout", 50, plan="free", country="US"))

        why = ask(self.node, f"Why does {min(chosen)}, on the premium plan in the US, get checkout?")
        self.assertIn('serves "on"', why["text"])
        self.assertIn("country, plan", ask(self.node, "why does user 7 not see checkout?")["notes"][0])

        ask(self.node, "bump checkout to half")
        self.assertLess(chosen, self.users_with("checkout", 200, plan="premium", country="US"))
        self.assertIn("+ rule", ask(self.node, "who changed checkout?")["text"])

        ask(self.node, "create a flag called banner")
        found = ask(self.node, "Show me all flags related to checkout that were modified in the last week")
        self.assertEqual(found["flags"], ["checkout"])
        self.assertNotIn("flags", ask(self.node, "which flags changed before 2020-01-01?"))
        self.assertEqual(ask(self.node, "which flags are off?")["flags"], ["banner"])

    def test_gradual_rollout(self) -> None:
        received: list[str] = []

        def receive(_path: str, body: str) -> tuple[int, str]:
            received.append(body)
            return 200, "{}"

        webhook = {"name": f"{PARENT}/webhooks/team", "url": self.enterContext(http_server(receive))}
        self.assertIn("secret", answer_to(self.node, "WebhookService/CreateWebhook", webhook=webhook))
        text = "Gradually roll out dark mode to enterprise customers"
        self.assertIn("advances by time alone", str(self.node.read(f"ask '{text}' --plan-only")["notes"]))
        self.assertIn("no telemetry", ask(self.node, f"{text}, with guardrails", code=2)["text"])
        self.node.read("metric set errors --kind proportion --direction lower")
        plan = ask(self.node, f"{text}, and roll back if errors rise by 10%")["plan"]

        flag = self.node.read("flag get dark-mode")
        rollout = self.node.read("rollout status dark-mode")
        self.assertEqual(flag["rules"][0]["conditions"][0]["values"], ["enterprise"])
        self.assertEqual(flag["rules"][0]["split"]["variants"][0]["weightBasisPoints"], 500)
        self.assertEqual([stage["basisPoints"] for stage in rollout["stages"]], [500, 2_500, 5_000, 10_000])
        self.assertEqual(
            timedelta(seconds=sum(stage["seconds"] for stage in rollout["stages"][:3])), timedelta(weeks=2)
        )
        self.assertEqual(rollout["guardrails"][0]["metric"], "errors")
        self.assertIn("rollout, running: 5% for", plan["runbook"])
        ask(self.node, "pause dark mode")
        self.assertEqual(self.node.read("rollout status dark-mode")["state"], "PAUSED")
        ask(self.node, "resume dark mode")
        wait_for("the notification", lambda: any("rollout.started" in body for body in received))

        ask(self.node, "dark mode is broken, kill it")
        self.assertIn("trip", self.node.read("flag get dark-mode"))
        self.assertEqual(self.node.read("rollout status dark-mode")["state"], "ROLLED_BACK")
        ask(self.node, "turn dark mode back on")
        resumed = self.node.read("flag get dark-mode")
        self.assertEqual((resumed.get("trip"), resumed["rules"]), (None, flag["rules"]))

    def test_stages_fail_after_a_manual_edit_and_wait_for_a_trip(self) -> None:
        keys = ("banner", "sidebar", "wishlist")
        stages = []
        for key in keys:
            # A rollout has one audience, so this takes schedules.
            text = f"gradually roll out {key} to premium users or users in Germany by time"
            plan = answer_to(self.node, "AskService/Ask", parent=PARENT, text=text)["plan"]
            stages += [step["createSchedule"]["schedule"] for step in plan["steps"] if "createSchedule" in step]
            plan["steps"] = [step for step in plan["steps"] if "createSchedule" not in step]
            self.assertIn("flag", answer_to(self.node, "AskService/ApplyPlan", parent=PARENT, plan=plan))
        self.node.read("flag set banner --update --description 'Not a targeting change'")
        self.node.read("flag set sidebar --update --rule 'seats > 5 -> on'")
        self.node.read("trip wishlist --reason errors")
        before = {key: self.node.read(f"flag get {key}")["rules"] for key in keys}

        # The planned stages are days away, so they are created here with earlier times, although some will fail.
        self.node.confirms = True
        for stage in stages:
            stage["time"] = (datetime.now(UTC) + timedelta(seconds=3)).isoformat()
            self.assertIn("name", answer_to(self.node, "ScheduleService/CreateSchedule", schedule=stage))

        def pending() -> list[str]:
            schedules = answer_to(self.node, "ScheduleService/ListSchedules", parent=PARENT)["schedules"]
            return [schedule["flag"] for schedule in schedules]

        wait_for("the stages that nothing holds", lambda: pending() == ["wishlist"] * 3)
        self.assertEqual(self.node.read("flag get banner")["rules"][0]["variant"], "on")
        for key in keys[1:]:
            self.assertEqual(self.node.read(f"flag get {key}")["rules"], before[key])

        self.node.read("resume wishlist --reason fixed --yes")
        wait_for("the held stages", lambda: not pending())
        states = [answer_to(self.node, "ScheduleService/GetSchedule", name=stage["name"])["state"] for stage in stages]
        self.assertEqual(states, ["DONE"] * 3 + ["FAILED"] * 3 + ["DONE"] * 3)

    def test_advice_and_variations(self) -> None:
        advice = ask(self.node, "How can we improve checkout conversion?")
        self.assertRegex(advice["text"], "(?s)suggests no change.*language model")
        self.assertNotIn("Chance of success:", advice["text"], "there is no history to support a number")
        variations = ask(self.node, "Generate 3 variations of the checkout button")["text"]
        self.assertIn("\n3. ", variations)
        self.assertNotIn("\n4. ", variations)
        self.assertIn("among 0 past", ask(self.node, "have we ever tested pricing?")["text"])

    def test_nothing_is_applied_without_a_clear_and_confirmed_request(self) -> None:
        before = list_flags(self.node)
        for text in ["", "x" * 50_000, "set checkout to 120 %", "don't kill checkout", "should we kill checkout?"]:
            ask(self.node, text, code=2)
        self.assertIn("+ killed", ask(self.node, "kill checkout", "--plan-only")["plan"]["diff"])
        self.assertFalse(ask(self.node, "kill checkout", "", code=4)["applied"])
        self.assertEqual(list_flags(self.node), before)

    def test_a_plan_applies_once_and_only_to_the_flag_it_saw(self) -> None:
        plan = ask(self.node, "ramp up checkout over 3 days", "--plan-only")["plan"]
        before = list_flags(self.node)
        broken = plan | {
            "steps": [
                *plan["steps"],
                {"createSchedule": {"schedule": {"name": f"{PARENT}/schedules/s", "flag": "checkout"}}},
            ]
        }
        self.assertEqual(
            answer_to(self.node, "AskService/ApplyPlan", parent=PARENT, plan=broken)["code"], "invalid_argument"
        )
        self.assertIn("flag", answer_to(self.node, "AskService/ApplyPlan", parent=PARENT, plan=plan, validateOnly=True))
        self.assertEqual(list_flags(self.node), before)
        first, repeat, stale = (
            answer_to(self.node, "AskService/ApplyPlan", parent=PARENT, plan=plan, requestId=key) for key in "aab"
        )
        self.assertEqual(first["flag"], repeat["flag"])
        self.assertEqual(stale["reason"], "ETAG_MISMATCH")

    def test_each_step_takes_the_callers_rights(self) -> None:
        admin = with_token(self.node, "root", "ADMIN")
        viewer, editor, operator = (with_token(admin, role.lower(), role) for role in ("VIEW", "EDIT", "OPERATE"))
        scoped = with_token(admin, "scoped", "EDIT", flagPrefix="search-")
        before = list_flags(admin)
        ask(viewer, "disable checkout", code=9)
        ask(operator, "disable checkout", code=9)
        ask(editor, "kill checkout", code=9)
        self.assertNotIn("flags", ask(scoped, "list flags"))
        plan = ask(admin, "disable checkout", "--plan-only")["plan"]
        for sent, code in [(plan, "permission_denied"), (plan | {"flag": "search-x", "etag": ""}, "invalid_argument")]:
            self.assertEqual(answer_to(scoped, "AskService/ApplyPlan", parent=PARENT, plan=sent)["code"], code)
        self.assertEqual(list_flags(admin), before)
        ask(operator, "kill checkout")
        self.assertEqual(list_flags(admin)[0]["trip"]["principal"]["id"], "operate")
