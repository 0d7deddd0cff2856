"""A write names what it disturbs at a terminal, in the headers of the API, in the console and on every node."""

import json
import os
import pty
import shlex
import subprocess
import unittest
from contextlib import ExitStack

from changes.session import HERE, Forms, NodeTest, add_people, console_page, get_flag, new_change, review_form
from harness import BINARY, Cluster

HEADER = "featureops-consequences"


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

    def start_rollout(self, key="cart", options="--by-time"):
        self.node.run(f"flag create {key}")
        self.node.run(f"rollout start {key} {options}")

    def start_experiment(self, key="label", options=""):
        self.node.run(f"flag create {key} --variant old=Buy --variant new=Order")
        self.node.run(f"experiment run {key} --metric purchase {options}")


class SchedulesAndRequests(ConsequenceTest):
    def test_a_revocation_names_each_doomed_schedule_once(self):
        add_people(self.node, ana="edit")
        self.node.run("flag create sale")
        self.node.run("flag on sale --at +1d", "ana")
        request = {"name": "tokens/ana", "validateOnly": True}
        found = consequences(self.node, "TokenService/RevokeToken", request)[1]
        self.assertEqual([finding["cause"] for finding in found["findings"]], ["author_lacks_rights"])
        self.assertEqual(self.warnings("token revoke ana").count("will fail"), 1)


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

    def test_a_terminal_does_not_ask_what_was_confirmed(self):
        code, screen = self.at_terminal("flag on cart --yes", "n")
        self.assertEqual((code, self.rollout_state(), "Go ahead?" in screen), (0, "CANCELLED", False))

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
        self.node.run("flag set label --update --prerequisite web-base=on --yes")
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
