"""Approvals, teams and freezes bind campaigns, holdouts and agents, and whatever needs approval can be requested."""

import json

from changes.session import HERE, Forms, NodeTest, add_people, console_page, get_flag, served_variants, soon
from harness import wait_for

USERS = [{"targetingKey": f"user-{n}"} for n in range(60)]


class Doors(NodeTest):
    def setUp(self):
        super().setUp()
        self.node.run("metric set order --kind proportion --direction higher")
        self.node.run("flag set title --type string --variant plain=Order --default plain --safe plain")

    def add_teams(self):
        """The flag `title` belongs to `shop`, whose reviewer is Rita. Otto and Ava are in another team."""
        add_people(
            self.node,
            ed="edit",
            rita="approve",
            ava="member edit approve/all",
            otto="edit/teams",
            bot="agent",
        )
        self.node.run("team set shop --reviewer rita --require-reviewer")
        self.node.run("team set search --member otto --member ava")
        self.node.run("team assign shop --flag title")

    def campaign(self):
        return self.node.call("CampaignService/GetCampaign", name=f"{HERE}/campaigns/title")

    def propose_round(self):
        self.node.run("campaign create title --primary-metric order --element 'order button'")
        wait_for("a proposal", lambda: self.campaign()["needsApproval"])

    def request(self, commands, who):
        """Submits a change that must wait, and returns its id."""
        change = self.node.read(f"change submit --reason Planned -- {commands}", who)
        self.assertEqual(change["state"], "PENDING")
        return change["name"].rsplit("/", 1)[1]

    def test_only_a_teams_reviewer_approves_its_campaigns_round(self):
        self.add_teams()
        self.propose_round()
        self.assertIn("reviewer of the team shop", self.node.refused("campaign approve title", "ava"))
        self.assertTrue(self.campaign()["needsApproval"])

        self.node.run("campaign approve title", "rita")
        wait_for("the round", lambda: self.campaign()["rounds"])

    def test_outsiders_and_agents_cannot_turn_the_metric_of_a_waiting_campaign(self):
        self.add_teams()
        self.propose_round()
        turn = "metric set order --kind proportion --direction lower"
        self.assertIn("belongs to the team shop", self.node.refused(turn, "otto"))
        self.assertIn("a metric of the campaign", self.node.refused(turn, "bot"))

        self.node.run("campaign stop title")
        self.node.run(turn, "otto")

    def test_outsiders_cannot_turn_the_metric_of_a_requested_campaign(self):
        self.add_teams()
        self.node.run("change policy --require-approval")
        self.request("campaign create title --primary-metric order --element 'order button'", "ed")
        refusal = self.node.refused("metric set order --kind proportion --direction lower", "otto")
        self.assertIn("belongs to the team shop", refusal)

    def test_outsiders_cannot_change_a_segment_within_a_drafts_audience(self):
        self.add_teams()
        self.node.run("flag set title --update --variant plain=Order --variant bold=ORDER")
        self.node.run("segment set staff")
        self.node.run("segment set testers --clause 'in-segment(staff)'")
        design = {"flag": "title", "arms": [{"variant": "plain"}, {"variant": "bold"}], "primaryMetric": "order"}
        draft = {"name": f"{HERE}/experiments/bold", "audience": "testers", **design}
        self.node.call("ExperimentService/CreateExperiment", experiment=draft)
        self.assertIn("belongs to the team shop", self.node.refused("segment add staff --unit user-1", "otto"))

    def test_resuming_a_campaign_needs_approval_and_can_be_requested(self):
        self.add_teams()
        self.propose_round()
        self.node.run("change policy --require-approval")
        self.node.run("campaign pause title", "ed")
        self.assertIn("requires approval", self.node.refused("campaign resume title", "ed"))

        self.node.create_token("tom", "--role edit --flags title")
        change = self.request("campaign resume title", "tom")
        self.assertIn("Resume the campaign title on autopilot", self.node.run(f"change show {change}"))
        self.assertEqual(get_flag(self.node, "title")["autonomy"]["growth"], "A2_RECOMMEND")
        self.node.refused(f"change approve {change}", "ava")
        self.node.run(f"change approve {change}", "rita")
        self.assertEqual(get_flag(self.node, "title")["autonomy"]["growth"], "A5_AUTOPILOT")

    def test_the_console_requests_to_resume_a_campaign(self):
        self.propose_round()
        self.node.run("change policy --require-approval")
        self.node.run("campaign pause title")
        form = Forms(console_page(self.node, "campaigns/title")).having("csrf")
        self.assertIn("Resume the campaign title", console_page(self.node, "campaigns/title", form, "resume"))
        self.assertEqual(self.campaign()["state"], "PAUSED")

    def test_stopping_a_round_needs_approval_if_its_users_get_an_unsafe_default(self):
        self.add_teams()
        self.node.run("flag set title --update --variant plain=Order --variant bold=ORDER --default bold")
        self.node.run("campaign create title --primary-metric order --idea short=Go --no-generation")
        wait_for("the round", lambda: self.campaign()["rounds"])
        self.node.run("change policy --require-approval")
        self.assertIn("requires approval", self.node.refused("campaign stop title", "ed"))

        self.node.run(f"change approve {self.request('campaign stop title', 'ed')}", "rita")
        self.assertEqual(self.campaign()["state"], "STOPPED")

    def test_generated_variations_can_be_requested(self):
        self.add_teams()
        self.node.run("change policy --require-approval")
        generate = "variation generate 'order button' --flag title --apply"
        self.assertIn("requires approval", self.node.refused(generate, "ed"))

        self.node.run(f"change approve {self.request(generate, 'ed')}", "rita")
        self.assertGreater(len(get_flag(self.node, "title")["variants"]), 1)

    def start_experiment(self):
        self.node.run("flag create cart")
        self.node.run("holdout set year --share 30% --everywhere true")
        self.node.run(
            "experiment create cart --flag cart --arm off --arm on --established on --policy fixed "
            "--primary-metric order"
        )
        self.node.run("experiment start cart")

    def conclusion(self):
        status = self.node.call("ExperimentService/GetExperimentStatus", name=f"{HERE}/experiments/cart")
        return (status.get("conclusion") or {}).get("conclusion")

    def test_a_refused_stop_saves_no_conclusion_and_a_requested_one_does(self):
        self.add_teams()
        self.start_experiment()
        self.node.run("change policy --require-approval")
        stop = "experiment stop cart --ship on --conclusion Faster"
        self.assertIn("requires approval", self.node.refused(stop, "ed"))
        self.assertFalse(self.conclusion())

        change = self.request(stop, "ed")
        self.assertFalse(self.conclusion())
        self.node.run(f"change approve {change}", "ava")
        self.assertEqual(self.conclusion(), "Faster")

    def test_a_refused_conclusion_stops_nothing(self):
        self.start_experiment()
        self.node.refused(f"experiment stop cart --conclusion {'x' * 2_001}")
        self.assertEqual(self.node.read("experiment get cart")["state"], "RUNNING")

    def test_the_end_of_a_holdout_can_be_requested_and_needs_the_reviewer_of_its_flags(self):
        self.add_teams()
        self.start_experiment()
        self.node.run("team assign shop --flag cart")
        self.node.run("experiment stop cart --ship on")
        self.node.run("change policy --require-approval")

        change = self.request("holdout delete year", "ed")
        self.assertIn("reviewer of the team shop", self.node.refused(f"change approve {change}", "ava"))
        self.node.run(f"change approve {change}", "rita")
        self.assertEqual(get_flag(self.node, "cart")["heldVariants"], [])

    def test_an_approver_can_request_a_revert(self):
        self.add_teams()
        self.node.run("alarm title --source monitor --reason errors")
        self.node.run("change policy --require-approval")
        self.node.create_token("paul", "--role approve")
        self.assertIn("requires approval", self.node.refused("decision revert 1", "paul"))

        self.node.run(f"change approve {self.request('decision revert 1', 'paul')}", "rita")
        self.assertFalse(get_flag(self.node, "title").get("trip"))
        self.node.refused("change submit --reason x -- flag archive title", "paul")

    def test_only_a_teams_reviewer_overrules_its_protection(self):
        self.add_teams()
        self.node.run("autonomy set title --protection recommend")
        self.node.run("alarm title --source monitor --reason errors")
        self.assertIn("reviewer of the team shop", self.node.refused("decision reject 1", "ava"))
        self.node.run("decision approve 1", "rita")
        self.assertIn("reviewer of the flag's team", self.node.refused("decision revert 1", "ava"))

        self.node.run(f"change approve {self.request('decision revert 1', 'ava')}", "rita")
        self.assertFalse(get_flag(self.node, "title").get("trip"))

    def test_an_import_that_overwrites_can_be_requested(self):
        self.add_teams()
        flag = {"state": "ENABLED", "variants": {"plain": "Order", "bold": "ORDER"}, "defaultVariant": "bold"}
        path = self.node.folder / "flags.json"
        path.write_text(json.dumps({"flags": {"title": flag}}))
        self.node.run("change policy --require-approval")

        self.node.run(f"change approve {self.request(f'flag import {path} --overwrite', 'ed')}", "rita")
        self.assertEqual(get_flag(self.node, "title")["defaultVariant"], "bold")

    def test_one_person_cannot_make_the_second_step_of_a_sale_permanent(self):
        node = self.node
        node.run("flag create sale")
        node.run(f"flag on sale --share 10% --at {soon(3_600)} --until {soon(18_000)} --reason Sale")
        node.run(f"flag on sale --share 50% --at {soon(7_200)} --reason Sale")
        node.run("change policy --require-approval")
        changes = node.call("ChangeService/ListChanges", parent=HERE)["changes"]
        scheduled = sorted((own for own in changes if own["state"] == "SCHEDULED"), key=lambda own: own["applyTime"])
        first, second = (own["name"].rsplit("/", 1)[1] for own in scheduled)

        self.assertIn("would become permanent", node.refused(f"change cancel {first}"))
        start = min(node.call("ScheduleService/ListSchedules", parent=HERE)["schedules"], key=lambda own: own["time"])
        self.assertIn("requires approval", node.refused(f"schedule cancel {start['name'].rsplit('/', 1)[1]}"))

        node.run(f"change cancel {second}")
        node.run(f"change cancel {first}")


class Freezes(NodeTest):
    def test_an_agents_launch_waits_for_a_person(self):
        node = self.node
        node.run("flag create cart")
        node.run("flag on cart --share 50%")
        node.run("freeze add --for 1h --reason Sale")
        add_people(node, bot="agent", rita="approve")

        change = node.read("change submit --reason Ready -- flag on cart", "bot")
        self.assertEqual(change["state"], "PENDING")
        node.run("flag on cart --share 10%", "bot")
        self.assertLess(served_variants(node, USERS)["cart"].count("on"), 20)

        change_id = change["name"].rsplit("/", 1)[1]
        etag = node.read(f"change refresh {change_id}", "bot")["etag"]
        node.run(f"change approve {change_id} --etag {etag}", "rita")
        self.assertEqual(set(served_variants(node, USERS)["cart"]), {"on"})
        node.run("flag off cart", "bot")
        self.assertNotIn("on", served_variants(node, USERS)["cart"])


class Pauses(NodeTest):
    def test_an_agent_cannot_end_a_pause_and_then_launch(self):
        node = self.node
        endings = {
            "cancelled": "rollout cancel cancelled",
            "disabled": "flag off disabled",
            "lowered": "flag on lowered --share 1%",
            "reverted": "flag revert reverted --to 1",
        }
        node.run("telemetry configure --period 1s")
        for key in endings:
            node.run(f"flag create {key}")
            node.run(f"rollout start {key} --stages 10:5s,100:5s --guardrail http.server.request.duration:p95")
        add_people(node, bot="agent")

        for key, ending in endings.items():
            wait_for("the pause", lambda key=key: node.attempt(f"flag on {key} --dry-run", "bot").returncode)
            node.run(ending, "bot")
            self.assertIn("a guardrail has paused", node.refused(f"flag on {key} --share 100%", "bot"))

            node.run(f"flag on {key} --share 20%")
            node.run(f"flag on {key}", "bot")
