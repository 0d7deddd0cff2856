//! Approvals, teams and freezes bind campaigns, holdouts and agents, and whatever needs approval can be requested.

use featureops_simulation::story::MINUTE;
use serde_json::{Value, json};

use super::{Caller, PRODUCTION, assert_matches, column, id_of, items, play, text};
use crate::stories::{assert_says, users_with};

const REQUIRE_APPROVAL: &str = "change policy --require-approval";
const CREATE_CAMPAIGN: &str =
    "campaign create title --primary-metric order --element 'order button'";
const TURN_METRIC: &str = "metric set order --kind proportion --direction lower";
const NEEDS_APPROVAL: &str = "requires approval";
const NEEDS_REVIEWER: &str = "reviewer of the team shop";
const OWNED: &str = "belongs to the team shop";

/// The flag `title` belongs to the team `shop`.
struct Company<'a> {
    admin: Caller<'a>,
    editor: Caller<'a>,
    /// The reviewer of `shop`.
    reviewer: Caller<'a>,
    /// A member of another team, who may approve for any team that requires no reviewer.
    approver: Caller<'a>,
    /// A member of another team.
    outsider: Caller<'a>,
}

impl<'a> Company<'a> {
    fn found(operator: &Caller<'a>) -> Self {
        operator.run("metric set order --kind proportion --direction higher");
        operator
            .run("flag set title --type string --variant plain=Order --default plain --safe plain");
        let admin = operator.add("admin", "admin");
        let company = Self {
            editor: admin.add("editor", "edit"),
            reviewer: admin.add("reviewer", "approve"),
            approver: admin.add("approver", "member edit approve/all"),
            outsider: admin.add("outsider", "edit/teams"),
            admin,
        };
        company.admin.run_all(&[
            "team set shop --reviewer reviewer --require-reviewer",
            "team set search --member outsider --member approver",
            "team assign shop --flag title",
        ]);
        company
    }

    fn campaign(&self) -> Value {
        let request = json!({"name": format!("{PRODUCTION}/campaigns/title")});
        self.admin.api("CampaignService/GetCampaign", &request)
    }

    fn propose_round(&self) {
        self.admin.run(CREATE_CAMPAIGN);
        let is_proposed = || self.campaign()["needsApproval"] == true;
        self.admin.story.wait_until(MINUTE, is_proposed);
    }

    fn await_round(&self) {
        let has_round = || !items(&self.campaign()["rounds"]).is_empty();
        self.admin.story.wait_until(MINUTE, has_round);
    }

    fn start_experiment(&self) {
        self.admin.run_all(&[
            "flag create cart",
            "holdout set year --share 30% --everywhere true",
            "experiment create cart --flag cart --arm off --arm on --established on --policy fixed --primary-metric order",
            "experiment start cart",
        ]);
    }

    fn conclusion(&self) -> String {
        let request = json!({"name": format!("{PRODUCTION}/experiments/cart")});
        let status = self
            .admin
            .api("ExperimentService/GetExperimentStatus", &request);
        let conclusion = status["conclusion"]["conclusion"].as_str();
        conclusion.unwrap_or_default().to_owned()
    }

    fn is_tripped(&self) -> bool {
        self.admin.flag("title")["trip"].is_object()
    }
}

/// Submits a change that must wait, and returns the command that approves it.
#[track_caller]
fn request(author: &Caller<'_>, commands: &str) -> String {
    let change = author.json(&format!("change submit --reason Planned -- {commands}"));
    assert_eq!(change["state"], "PENDING");
    format!("change approve {}", id_of(&change))
}

#[test]
fn only_a_teams_reviewer_approves_its_campaigns_round() {
    play(|operator| {
        let company = Company::found(operator);
        company.propose_round();
        company
            .approver
            .assert_refused("campaign approve title", NEEDS_REVIEWER);
        assert_eq!(company.campaign()["needsApproval"], true);

        company.reviewer.run("campaign approve title");
        company.await_round();
    });
}

#[test]
fn outsiders_and_agents_cannot_turn_the_metric_of_a_waiting_campaign() {
    play(|operator| {
        let company = Company::found(operator);
        let agent = company.admin.add("agent", "agent");
        company.propose_round();
        company.outsider.assert_refused(TURN_METRIC, OWNED);
        agent.assert_refused(TURN_METRIC, "a metric of the campaign");

        company.admin.run("campaign stop title");
        company.outsider.run(TURN_METRIC);
    });
}

#[test]
fn outsiders_cannot_turn_the_metric_of_a_requested_campaign() {
    play(|operator| {
        let company = Company::found(operator);
        company.admin.run(REQUIRE_APPROVAL);
        request(&company.editor, CREATE_CAMPAIGN);
        company.outsider.assert_refused(TURN_METRIC, OWNED);
    });
}

#[test]
fn outsiders_cannot_change_a_segment_within_a_drafts_audience() {
    play(|operator| {
        let company = Company::found(operator);
        company.admin.run_all(&[
            "flag set title --update --variant plain=Order --variant bold=ORDER",
            "segment set staff",
            "segment set testers --clause 'in-segment(staff)'",
        ]);
        let draft = json!({"experiment": {
            "name": format!("{PRODUCTION}/experiments/bold"),
            "audience": "testers",
            "flag": "title",
            "arms": [{"variant": "plain"}, {"variant": "bold"}],
            "primaryMetric": "order",
        }});
        company
            .admin
            .api("ExperimentService/CreateExperiment", &draft);
        company
            .outsider
            .assert_refused("segment add staff --unit user-1", OWNED);
    });
}

#[test]
fn resuming_a_campaign_needs_approval_and_can_be_requested() {
    play(|operator| {
        let company = Company::found(operator);
        let growth = || company.admin.flag("title")["autonomy"]["growth"].clone();
        company.propose_round();
        company.admin.run(REQUIRE_APPROVAL);
        company.editor.run("campaign pause title");
        company
            .editor
            .assert_refused("campaign resume title", NEEDS_APPROVAL);

        let author = company
            .admin
            .add_with("author", "--role edit --flags title");
        let approve = request(&author, "campaign resume title");
        let review = company
            .admin
            .run(&approve.replace("change approve", "change show"));
        assert_says(&review, "Resume the campaign title on autopilot");
        assert_eq!(growth(), "A2_RECOMMEND");
        company.approver.refusal(&approve);
        company.reviewer.run(&approve);
        assert_eq!(growth(), "A5_AUTOPILOT");
    });
}

#[test]
fn stopping_a_round_needs_approval_if_its_users_get_an_unsafe_default() {
    play(|operator| {
        let company = Company::found(operator);
        company.admin.run_all(&[
            "flag set title --update --variant plain=Order --variant bold=ORDER --default bold",
            "campaign create title --primary-metric order --idea short=Go --no-generation",
        ]);
        company.await_round();
        company.admin.run(REQUIRE_APPROVAL);
        company
            .editor
            .assert_refused("campaign stop title", NEEDS_APPROVAL);

        company
            .reviewer
            .run(&request(&company.editor, "campaign stop title"));
        assert_eq!(company.campaign()["state"], "STOPPED");
    });
}

#[test]
fn generated_variations_can_be_requested() {
    play(|operator| {
        let company = Company::found(operator);
        company.admin.run(REQUIRE_APPROVAL);
        let generate = "variation generate 'order button' --flag title --apply";
        company.editor.assert_refused(generate, NEEDS_APPROVAL);

        company.reviewer.run(&request(&company.editor, generate));
        let flag = company.admin.flag("title");
        assert!(flag["variants"].as_object().unwrap().len() > 1, "{flag}");
    });
}

#[test]
fn a_refused_stop_or_conclusion_saves_neither_and_a_requested_stop_saves_both() {
    play(|operator| {
        let company = Company::found(operator);
        company.start_experiment();
        let too_long = "x".repeat(2_001);
        company
            .admin
            .refusal(&format!("experiment stop cart --conclusion {too_long}"));
        assert_eq!(
            company.admin.json("experiment get cart")["state"],
            "RUNNING"
        );

        company.admin.run(REQUIRE_APPROVAL);
        let stop = "experiment stop cart --ship on --conclusion Faster";
        company.editor.assert_refused(stop, NEEDS_APPROVAL);
        assert_eq!(company.conclusion(), "");

        let approve = request(&company.editor, stop);
        assert_eq!(company.conclusion(), "");
        company.approver.run(&approve);
        assert_eq!(company.conclusion(), "Faster");
    });
}

#[test]
fn the_end_of_a_holdout_can_be_requested_and_needs_the_reviewer_of_its_flags() {
    play(|operator| {
        let company = Company::found(operator);
        company.start_experiment();
        company.admin.run_all(&[
            "team assign shop --flag cart",
            "experiment stop cart --ship on",
            REQUIRE_APPROVAL,
        ]);

        let approve = request(&company.editor, "holdout delete year");
        company.approver.assert_refused(&approve, NEEDS_REVIEWER);
        company.reviewer.run(&approve);
        assert_eq!(company.admin.flag("cart")["heldVariants"], json!([]));
    });
}

#[test]
fn an_approver_can_request_a_revert() {
    play(|operator| {
        let company = Company::found(operator);
        company
            .admin
            .run("alarm title --source monitor --reason errors");
        company.admin.run(REQUIRE_APPROVAL);
        let author = company.admin.add("author", "approve");
        author.assert_refused("decision revert 1", NEEDS_APPROVAL);

        company.reviewer.run(&request(&author, "decision revert 1"));
        assert!(!company.is_tripped());
        author.refusal("change submit --reason x -- flag archive title");
    });
}

#[test]
fn only_a_teams_reviewer_decides_on_its_protection() {
    play(|operator| {
        let company = Company::found(operator);
        let lead = company.admin.add("lead", "edit approve");
        company
            .admin
            .run("autonomy set title --protection recommend");
        company
            .admin
            .run("alarm title --source monitor --reason errors");
        company
            .approver
            .assert_refused("decision reject 1", NEEDS_REVIEWER);
        lead.assert_refused("decision approve 1", NEEDS_REVIEWER);
        company.reviewer.run("decision approve 1");
        assert!(company.is_tripped());

        let revert = "decision revert 1";
        company
            .approver
            .assert_refused(revert, "reviewer of the flag's team");
        company.reviewer.run(&request(&company.approver, revert));
        assert!(!company.is_tripped());
    });
}

#[test]
fn an_import_that_overwrites_can_be_requested() {
    play(|operator| {
        let company = Company::found(operator);
        let document = r#"{"flags": {"title": {"state": "ENABLED", "variants": {"plain": "Order", "bold": "ORDER"}, "defaultVariant": "bold"}}}"#;
        let path = operator.story.file("flags.json", document);
        company.admin.run(REQUIRE_APPROVAL);

        let import = format!("flag import {path} --overwrite");
        company.reviewer.run(&request(&company.editor, &import));
        assert_eq!(company.admin.flag("title")["defaultVariant"], "bold");
    });
}

#[test]
fn one_person_cannot_make_the_second_step_of_a_sale_permanent() {
    play(|operator| {
        operator.run("flag create sale");
        let first = operator.json("flag on sale --share 10% --at +1h --until +5h --reason Sale");
        let second = operator.json("flag on sale --share 50% --at +2h --reason Sale");
        operator.run(REQUIRE_APPROVAL);

        let cancel = |change: &Value| format!("change cancel {}", id_of(change));
        operator.assert_refused(&cancel(&first), "would become permanent");
        let listed = operator.json("schedule list");
        let schedules = items(&listed["schedules"]).iter();
        let start = schedules.min_by_key(|schedule| text(&schedule["time"]));
        let cancel_start = format!("schedule cancel {}", id_of(start.unwrap()));
        operator.assert_refused(&cancel_start, NEEDS_APPROVAL);

        operator.run(&cancel(&second));
        operator.run(&cancel(&first));
    });
}

#[test]
fn in_a_freeze_an_agents_launch_waits_for_a_person() {
    const USERS: usize = 60;
    play(|operator| {
        operator.run_all(&[
            "flag create cart",
            "flag on cart --share 50%",
            "freeze add --for 1h --reason Sale",
        ]);
        let admin = operator.add("admin", "admin");
        let agent = admin.add("agent", "agent");
        let approver = admin.add("approver", "approve");

        let approve = request(&agent, "flag on cart");
        agent.run("flag on cart --share 10%");
        assert!(users_with(&admin, "cart", USERS) < 20);

        let refresh = approve.replace("change approve", "change refresh");
        agent.assert_refused(&refresh, "was lowered after this was requested");
        approver.run(&request(&agent, "flag on cart"));
        assert_eq!(users_with(&admin, "cart", USERS), USERS);
        agent.run("flag off cart");
        assert_eq!(users_with(&admin, "cart", USERS), 0);
    });
}

#[test]
fn an_agent_cannot_end_a_pause_and_then_launch() {
    play(|operator| {
        let endings = [
            ("cancelled", "rollout cancel cancelled"),
            ("disabled", "flag off disabled"),
            ("lowered", "flag on lowered --share 1%"),
            ("reverted", "flag revert reverted --to 1"),
        ];
        operator.run("telemetry configure --period 1s");
        for (flag, _) in endings {
            operator.run(&format!("flag create {flag}"));
            operator.run(&format!(
                "rollout start {flag} --stages 10:5s,100:5s --guardrail http.server.request.duration:p95"
            ));
        }
        let admin = operator.add("admin", "admin");
        let agent = admin.add("agent", "agent");

        for (flag, ending) in endings {
            let launch = format!("flag on {flag}");
            let is_paused = || agent.attempt(&format!("{launch} --dry-run")).exit_code != 0;
            operator.story.wait_until(5 * MINUTE, is_paused);
            agent.run(ending);
            agent.assert_refused(&format!("{launch} --share 100%"), "a guardrail has paused");

            admin.run(&format!("{launch} --share 20%"));
            agent.run(&launch);
        }
    });
}

#[test]
fn a_changed_segment_voids_the_review_of_a_flag_that_uses_it() {
    play(|operator| {
        let admin = operator.add("admin", "admin");
        let approver = admin.add("approver", "approve");
        admin.run_all(&[
            r#"segment set beta --clause 'country = "DE"'"#,
            "flag create cart",
            "change submit --id c --reason test --request-approval -- flag on cart --for 'in-segment(beta)'",
            "segment set beta --clause 'country exists'",
        ]);
        approver.assert_refused("change approve c", "beta has changed");
        let refreshed = admin.json("change refresh c");
        approver.run(&format!("change approve c --etag {}", refreshed["etag"]));
    });
}

/// The kinds of the items in someone's inbox, which must all be in production.
fn inbox(reader: &Caller<'_>) -> Vec<String> {
    let status = reader.json("status");
    let found = items(&status["inbox"]["items"]);
    for name in column(found, "name") {
        assert!(name.starts_with(PRODUCTION), "{name}");
    }
    column(found, "kind")
        .into_iter()
        .map(str::to_owned)
        .collect()
}

#[test]
fn labels_void_no_review_and_the_outcome_of_a_request_shows() {
    play(|operator| {
        let admin = operator.add("admin", "admin");
        let author = admin.add("author", "edit");
        let approver = admin.add("ben", "approve");
        admin.run_all(&[
            "flag create cart",
            "flag create banner",
            "flag set banner --update --prerequisite cart=on",
            REQUIRE_APPROVAL,
        ]);
        let first = author.json("flag on cart --share 5% --reason test");
        let second = author.json("flag on cart --share 90% --reason test");
        assert_eq!(first["review"]["dependentFlags"], json!(["banner"]));
        assert_eq!(inbox(&approver), ["CHANGE", "CHANGE"]);

        author.run("flag set cart --update --description 'The new cart'");
        approver.run(&format!("change approve {}", first["name"]));
        assert_eq!(admin.flag("cart")["description"], "The new cart");
        assert_eq!(admin.statuses("cart"), json!({"production": "SHARE"}));

        approver.assert_refused(&format!("change approve {}", second["name"]), "has changed");
        approver.run(&format!(
            "change reject {} --comment 'Too fast'",
            second["name"]
        ));
        assert_eq!(inbox(&author), ["REJECTED_CHANGE"]);
        assert_eq!(inbox(&approver), [""; 0]);
        assert_matches(&admin.run("flag history cart"), "rejected.*ben +Too fast");
    });
}

#[test]
fn a_flag_that_needs_approval_always_has_a_kill_switch() {
    play(|operator| {
        operator.create_without_safe_variant("cart", "on");
        operator.run_all(&[
            "flag set color --type string --variant on=red --variant b=blue --default on",
            REQUIRE_APPROVAL,
        ]);
        for flag in ["cart", "color"] {
            operator.run(&format!("trip {flag} --reason errors"));
            assert_eq!(users_with(operator, flag, 200), 0);
        }
    });
}
