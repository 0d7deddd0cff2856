"""A write names what it disturbs, at every door, and healthy use shows no warning."""

import json
import os
import pty
import shlex
import subprocess
import unittest
from contextlib import ExitStack

from changes.session import HERE, Forms, NodeTest, add_people, console_page, get_flag, new_change, review_form
from harness import BINARY, Cluster, wait_for

HEADER = "featureops-consequences"
BETA = "--for 'in-segment(beta)'"
GERMANY = """--for 'country = "DE"'"""


def consequences(client, method, body, who="", **headers):
    """The status of a call, and the consequences in its answer."""
    with client.open(f"/featureops.v1.{method}", body, client.secret(who), headers) as response:
        return response.status, json.loads(response.headers.get(HEADER, "{}"))


def codes(found):
    return [finding["code"] for finding in found.get("findings", [])]


def disable(key, **fields):
    return {"flag": {"name": f"{HERE}/flags/{key}", "disabled": True}, "updateMask": "disabled", **fields}


class ConsequenceTest(NodeTest):
    def warnings(self, line, who=""):
        """What a command that succeeds prints on standard error."""
        ended = self.node.attempt(line, who)
        self.assertEqual(ended.returncode, 0, ended.stderr)
        return ended.stderr

    def assert_warns(self, line, *parts):
        """In a dry run, and then for real."""
        for command in (f"{line} --dry-run", line):
            warnings = self.warnings(command)
            for part in parts:
                self.assertIn(part, warnings, command)

    def assert_quiet(self, *lines):
        for line in lines:
            self.assertNotIn("warning", self.warnings(line), line)

    def start_rollout(self, key="cart", options="--by-time"):
        self.node.run(f"flag create {key}")
        self.node.run(f"rollout start {key} {options}")

    def start_experiment(self, key="label", options=""):
        self.node.run(f"flag create {key} --variant old=Buy --variant new=Order")
        self.node.run(f"experiment run {key} --metric purchase {options}")


class Rollouts(ConsequenceTest):
    def guard(self):
        self.node.run("metric set timeout --kind proportion --direction lower")
        self.start_rollout(options="--guardrail timeout")

    def test_a_promotion_names_the_rollout_that_it_ends(self):
        self.node.run("--environment staging flag create cart")
        self.node.run("--environment staging flag on cart")
        self.node.run("rollout start cart --by-time")
        self.assert_warns("environment promote --from staging --to production", "This ends the rollout of cart")
        self.assertEqual(self.node.read("rollout status cart")["state"], "CANCELLED")

    def test_so_do_a_revert_an_archive_and_a_new_share(self):
        for key, line in (("a", "flag revert a --to 1"), ("b", "flag archive b"), ("c", "flag on c --share 50%")):
            self.start_rollout(key)
            self.assert_warns(line, f"This ends the rollout of {key}")

    def test_a_new_value_is_named_unless_it_repairs_a_rollback(self):
        self.node.run("flag create prompt --variant old=a --variant new=b")
        self.node.run("rollout start prompt --by-time")
        self.assert_warns("flag set prompt --update --put-variant new=c", "value of 'new' during the rollout of prompt")

        self.assertIn("The rollout of prompt waits", self.warnings("trip prompt --reason Errors"))
        self.assert_quiet("flag set prompt --update --put-variant new=d")
        self.assert_warns("resume prompt --reason Fixed", "starts again from the first stage")

    def test_a_kill_switch_names_a_paused_one_too(self):
        self.start_rollout()
        self.node.run("rollout pause cart")
        self.assertIn("The rollout of cart waits", self.warnings("trip cart --reason Errors"))

    def test_disarming_its_guardrails_is_named(self):
        self.guard()
        self.assert_warns("flag set cart --update --safe on", "makes it the safe variant of cart")
        self.assert_warns("autonomy set cart --protection observe", "cannot roll it back by themselves")

    def test_redefining_the_metric_of_a_guardrail_is_named(self):
        metric = "metric set latency --kind mean --direction"
        self.node.run(f"{metric} lower")
        self.start_rollout(options="--guardrail latency:p95")
        self.assert_quiet(f"{metric} lower --description Speed")
        self.assert_warns(f"{metric} higher --description Speed", "changes what its guardrail on latency measures")

    def test_removing_a_guardrail_is_named_only_during_a_release(self):
        self.node.run("metric set timeout --kind proportion --direction lower")
        self.node.run("flag create cart")
        self.assert_quiet("guardrail set cart --metric timeout", "guardrail remove cart")

        self.node.run("guardrail set cart --metric timeout")
        self.node.run("rollout start cart --by-time")
        self.assert_warns("guardrail remove cart", "no guardrail on timeout")

    def test_its_ordinary_course_shows_no_warning(self):
        self.guard()
        self.assert_quiet(
            "flag set cart --update --owner web",
            "flag force cart --unit qa --variant on",
            "rollout pause cart",
            "rollout resume cart",
            "rollout advance cart",
            "rollout cancel cart",
        )


class Experiments(ConsequenceTest):
    def test_a_holdout_for_all_experiments_names_the_running_one(self):
        self.start_experiment()
        self.assert_quiet("holdout set private --share 10%")
        self.assert_warns("holdout set q3 --share 10% --everywhere true", "holdout q3", "experiment label-test")
        self.assert_warns("holdout set q3 --share 20% --everywhere true", "holdout q3", "experiment label-test")

    def test_turning_the_history_off_names_the_metrics_that_need_it(self):
        self.node.run("history set --on")
        self.node.run("metric set revenue --kind mean --cap p99")
        self.node.run("flag create cart")
        self.node.run("experiment run cart --metric revenue")
        self.assert_quiet("history set --retention 60d")
        self.assert_warns("history set --off", "experiment cart-test", "revenue")

    def test_switching_its_flag_off_editing_a_value_and_a_resume_are_named(self):
        self.start_experiment()
        self.assert_warns("flag off label", "label is in an experiment")
        self.assert_quiet("flag on label --restore")
        self.assert_warns("flag set label --update --put-variant new=Get", "'new' during an experiment")

        self.node.run("trip label --reason Errors")
        self.assert_warns("resume label --reason Fixed", "starts a new phase of experiment label-test")

    def test_a_new_default_names_the_round_of_a_paused_campaign(self):
        self.node.run("metric set purchase --kind proportion")
        self.node.run("flag create cart")
        self.node.run("campaign create cart --primary-metric purchase --idea on --no-generation")
        wait_for("the first round", lambda: get_flag(self.node, "cart").get("allocation"))
        self.node.run("campaign pause cart")
        self.assert_warns("flag set cart --update --default on", "This ends experiment")

    def test_only_a_rule_that_can_take_enrolled_users_is_named(self):
        self.start_experiment()
        rule = "flag set label --update --rule 'country in [{}] -> old'"
        self.assert_warns(rule.format('"DE", "FR"'), "comes before experiment label-test")
        self.assert_quiet(rule.format('"DE"'))
        self.assert_warns(rule.format('"DE", "US"'), "comes before experiment label-test")

    def test_only_a_smaller_audience_is_named(self):
        self.node.run("segment set inner")
        self.node.run("segment add inner --unit ada --unit bob")
        self.node.run("segment set beta --clause 'in-segment(inner)'")
        self.start_experiment(options=BETA)

        self.assert_quiet("segment add inner --unit cy", "unit erase --key bob")
        self.assert_warns("segment remove inner --unit ada", "decides who reaches experiment label-test")

    def test_only_a_prerequisite_that_fewer_users_meet_is_named(self):
        self.node.run("flag create base")
        self.node.run("flag on base --share 20%")
        self.start_experiment()
        self.assert_warns("flag set label --update --prerequisite base=on", "The prerequisite base")

        self.assert_quiet("flag on base --share 50%", f"flag on base {GERMANY}")
        self.assert_warns("flag on base --share 30%", "The prerequisite base", "experiment label-test")
        self.assertIn("experiment label-test cannot finish", self.warnings("trip base --reason Errors"))

    def test_its_ordinary_course_shows_no_warning(self):
        self.start_experiment()
        self.assert_quiet(
            "change submit --reason Handover -- flag set label --update --owner web",
            "flag set label --update --put-variant spare=Get",
            "flag force label --unit qa --variant new",
            "experiment set-allocation label-test old=40% new=60% --new-users-only",
            "experiment pause label-test",
            "experiment start label-test",
        )
        self.assertNotIn("ends experiment", self.warnings("experiment stop label-test"))


class SchedulesAndRequests(ConsequenceTest):
    def test_a_freeze_and_a_launch_name_each_other_in_either_order(self):
        for key in ("sale", "banner"):
            self.node.run(f"flag create {key}")
        self.assert_quiet("flag on sale --at +1d --until +3d")
        self.assert_warns("freeze add --for 7d --reason Holidays", "scheduled change of sale", "will fail", "freeze")
        self.assert_warns("flag on banner --at +1d --until +3d", "scheduled change of banner", "will fail", "freeze")
        self.assert_quiet("flag on sale --at +8d")

    def test_the_review_of_a_launch_names_the_freeze_that_will_hold_it(self):
        self.node.run("flag create sale")
        submit = "change submit --request-approval --reason Sale --at +1d"
        self.assert_quiet(f"{submit} --id early -- flag on sale")
        self.node.run("freeze add --for 7d --reason Holidays")

        self.assertIn("is delayed, because a freeze", self.node.run("change show early"))
        self.assertIn("is delayed, because a freeze", self.warnings(f"{submit} -- flag on sale --share 10%"))
        self.assertEqual(self.warnings("flag on sale --at +2d --until +3d").count("a freeze"), 1)

    def test_an_archive_and_the_deletion_of_an_environment_name_their_schedules(self):
        staging = "--environment staging"
        self.node.run(f"{staging} flag create sale")
        self.node.run(f"{staging} flag on sale --at +1d")
        self.assert_warns("environment delete staging", "This cancels the scheduled change of sale")

        self.node.run("flag on sale --at +1d")
        self.assert_warns("flag archive sale", "scheduled change of sale")

    def launch(self):
        for key in ("cart", "wallet"):
            self.node.run(f"flag create {key}")
        self.node.run(f"change submit --reason Launch --at +1d -- flag on wallet + flag on cart {GERMANY}")

    def test_a_write_names_the_launch_that_will_no_longer_apply(self):
        self.launch()
        self.assert_quiet("flag set cart --update --owner web")
        warnings = self.warnings("experiment run cart --metric purchase")
        self.assertRegex(warnings, "The scheduled change of cart on .* will fail")

    def test_cancelling_part_of_a_launch_names_the_rest(self):
        self.launch()
        name = next(
            schedule for schedule in self.node.read("schedule list")["schedules"] if schedule["flag"] == "cart"
        )["name"]
        self.assert_warns(f"schedule cancel {name}", "This cancels the scheduled change of wallet")

    def test_a_schedule_names_the_rollout_that_it_will_end(self):
        self.start_rollout()
        self.assert_quiet("schedule create cart --at +1h --owner web")
        self.assert_warns("""schedule create cart --at +2h --rule 'plan = "staff" -> on'""", "ends the rollout of cart")

    def test_an_edit_names_the_request_that_it_outdates(self):
        for key in ("cart", "other"):
            self.node.run(f"flag create {key}")
        self.assert_quiet("flag set other --update --owner web")
        self.node.run("change submit --id trial --request-approval --reason Trial -- flag on cart --share 10%")
        self.assert_quiet("flag on other", "flag set cart --update --owner web")
        self.assert_warns("flag set cart --update --default on", "change request trial cannot be approved after this")

    def test_a_revocation_names_each_doomed_schedule_once(self):
        add_people(self.node, ana="edit")
        self.node.run("flag create sale")
        self.node.run("flag on sale --at +1d", "ana")
        request = {"name": "tokens/ana", "validateOnly": True}
        found = consequences(self.node, "TokenService/RevokeToken", request)[1]
        self.assertEqual([finding["cause"] for finding in found["findings"]], ["author_lacks_rights"])
        self.assertEqual(self.warnings("token revoke ana").count("will fail"), 1)

    def test_a_pending_request_shows_what_has_begun_since_its_review(self):
        self.node.run("segment set beta")
        self.node.run("segment add beta --unit ada --unit bob")
        self.node.run("change submit --id trim --request-approval --reason Trim -- segment remove beta --unit ada")
        self.assertNotIn("experiment", self.node.run("change show trim"))

        self.start_experiment(options=BETA)
        review = self.node.read("change show trim")["review"]
        self.assertEqual(codes(review["consequences"]), ["ENROLLED_USERS_MOVED"])
        self.assertIn(review["consequences"]["findings"][0]["text"], review["warnings"])


class Doors(ConsequenceTest):
    def setUp(self):
        super().setUp()
        self.start_rollout()

    def rollout_state(self):
        return self.node.read("rollout status cart")["state"]

    def at_terminal(self, line, answer):
        """Runs a command whose standard input and standard error are a terminal. Returns its exit code and screen."""
        screen, terminal = pty.openpty()
        self.addCleanup(os.close, screen)
        os.write(screen, f"{answer}\n".encode())
        command = [BINARY, "--server", self.node.url, *shlex.split(line)]
        ended = subprocess.run(command, stdin=terminal, stdout=subprocess.PIPE, stderr=terminal, check=False)
        text = os.read(screen, 1 << 16).decode()
        os.close(terminal)
        return ended.returncode, text

    def test_a_script_gets_the_same_json_and_a_warning(self):
        ended = self.node.attempt("-o json flag set cart --update --disabled")
        self.assertEqual((ended.returncode, json.loads(ended.stdout)["disabled"]), (0, True))
        self.assertEqual(ended.stderr, "warning: This ends the rollout of cart, and its guardrails.\n")

    def test_a_terminal_asks_first(self):
        code, screen = self.at_terminal("flag on cart", "n")
        self.assertEqual((code, self.rollout_state()), (4, "RUNNING"))
        self.assertRegex(screen, r"This ends the rollout of cart.*\s+Go ahead\?")

        code, screen = self.at_terminal("flag on cart", "y")
        self.assertEqual((code, self.rollout_state(), screen.count("This ends the rollout")), (0, "CANCELLED", 1))

    def test_a_terminal_never_asks_in_an_emergency_or_about_a_harmless_write(self):
        for line in ("flag set cart --update --owner web", "trip cart --reason Errors", "flag off cart"):
            code, screen = self.at_terminal(line, "n")
            self.assertEqual(code, 0, line)
            self.assertNotIn("Go ahead?", screen)

    def test_the_api_can_hold_a_write_back_but_not_a_kill_switch(self):
        confirm = {"featureops-confirm": "any"}
        status, found = consequences(self.node, "FlagService/SetFlag", disable("cart"), **confirm)
        self.assertEqual((status, codes(found), self.rollout_state()), (400, ["ROLLOUT_ENDED"], "RUNNING"))

        trip = {"name": f"{HERE}/flags/cart", "reason": "Errors"}
        status, found = consequences(self.node, "AdministrationService/TripFlag", trip, **confirm)
        self.assertEqual((status, codes(found)), (200, ["WAITS"]))

    def test_a_review_and_ask_have_them(self):
        preview = self.node.call("ChangeService/PreviewChange", new_change(self.node, {"setFlag": disable("cart")}))
        self.assertEqual(codes(preview["review"]["consequences"]), ["ROLLOUT_ENDED"])
        self.assertEqual(self.node.run("ask 'turn off cart' --plan-only").count("This ends the rollout of cart"), 1)

    def test_a_long_list_is_cut_and_counted(self):
        for number in range(19):
            self.start_rollout(f"flag-{number}")
        oversight = self.node.call("AdministrationService/GetOversight", name=f"{HERE}/oversight")
        oversight["freezes"] = [{"start": "2020-01-01T00:00:00Z", "end": "2099-01-01T00:00:00Z", "reason": "Audit"}]

        found = consequences(self.node, "AdministrationService/SetOversight", {"oversight": oversight})[1]
        self.assertEqual(len(found["findings"]) + found["leftOut"], 20)
        self.assertLess(len(json.dumps(found)), 3_500)

    def test_a_token_is_not_told_the_names_of_flags_outside_its_scope(self):
        self.node.run("flag create web-base")
        self.node.run("flag on web-base")
        self.start_experiment()
        self.node.run("flag set label --update --prerequisite web-base=on")
        add_people(self.node)
        self.node.create_token("web", "--role edit --flags web-")

        status, found = consequences(self.node, "FlagService/SetFlag", disable("web-base"), "web")
        self.assertEqual((status, found), (200, {"leftOut": 2}))


class Console(ConsequenceTest):
    def test_a_review_shows_them_and_is_not_asked_twice(self):
        self.start_experiment()
        form = review_form(self.node, "flags/label/settings", value=["Get", "Buy"])
        self.assertIn("during an experiment", console_page(self.node, "flags/label/settings", form, "review"))
        console_page(self.node, "flags/label/settings", form, "save")
        self.assertEqual(get_flag(self.node, "label")["variants"]["new"], "Get")

    def test_the_resume_dialog_says_that_the_result_restarts(self):
        self.start_experiment()
        self.node.run("trip label --reason Errors")
        page = console_page(self.node, "flags/label")
        self.assertIn("starts a new phase of experiment label-test", page)

        console_page(self.node, "flags/label", [*Forms(page).having("confirmed"), ["reason", "Fixed"]], "resume")
        self.assertNotIn("trip", get_flag(self.node, "label"))

    def test_any_other_form_shows_them_before_it_writes(self):
        self.start_rollout()
        form = Forms(console_page(self.node, "flags/cart/history")).having("version")
        question = console_page(self.node, "flags/cart/history", form, "revert")
        self.assertIn("This ends the rollout of cart", question)
        self.assertEqual(self.node.read("rollout status cart")["state"], "RUNNING")

        console_page(self.node, "flags/cart/history", Forms(question).having("confirmed"), "revert")
        self.assertEqual(self.node.read("rollout status cart")["state"], "CANCELLED")


class Followers(unittest.TestCase):
    def test_every_node_answers_a_write_and_its_repetition_alike(self):
        cluster = Cluster(self.enterContext(ExitStack()), size=3)
        cluster.run("flag create cart")
        cluster.run("rollout start cart --by-time")
        leader = cluster.leader()

        followers_first = sorted(cluster.nodes, key=lambda number: number == leader)
        for number in followers_first:
            status, found = consequences(cluster.nodes[number], "FlagService/SetFlag", disable("cart", requestId="off"))
            self.assertEqual((status, codes(found)), (200, ["ROLLOUT_ENDED"]), number)
