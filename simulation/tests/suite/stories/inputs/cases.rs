//! What the generated checks cannot reach: other doors, second runs and faulty files.

use featureops_proto::v1;
use featureops_simulation::story::Story;

use serde_json::json;

use super::super::assert_says;
use super::super::matrix::doors::{Browser, mcp};
use super::options::HOME;
use super::world::World;

const MISSPELT_FILE: &str =
    r#"{"flags": {}, "guardrails": {"checkout": {"rules": [{"metric": "purchse"}]}}}"#;

#[test]
fn every_door_gets_the_same_note_about_a_slip() {
    World::play(&HOME, |world| {
        let said = |line: &str| world.text(&world.attempt(line));
        let attribute = "No sampled user has the attribute 'contry'; did you mean 'country'?";
        let exclude = r#"flag off wallet --for 'contry = "DE"'"#;
        let submit =
            format!("change submit --id slip --reason Test --request-approval -- {exclude}");
        assert_says(&said(&submit), attribute);
        assert_says(&said("change show slip"), attribute);
        assert_says(&said(exclude), attribute);
        assert_says(&said("flag lint wallet"), "did you mean 'country'?");

        // The note is about what a write adds.
        let later = said("flag set wallet --update --owner web");
        assert!(!later.contains("contry"), "{later}");

        assert_says(
            &said(r#"flag on checkout --for 'loyalty = "gold"' --dry-run"#),
            "No sampled user has the attribute 'loyalty'.",
        );
        assert_says(
            &said("flag on checkout --for 'account = 7' --dry-run"),
            "clients send account as text",
        );

        assert_says(
            &said("guardrail set wallet --metric refund:where=amont=5 --dry-run"),
            "No event has had the property 'amont'; did you mean 'amount'?",
        );
        assert_says(
            &said(
                "experiment create learner --flag footer --arm plain --arm green \
                 --primary-metric purchase --policy linucb --attribute acount --dry-run",
            ),
            "No sampled user has the attribute 'acount'; did you mean 'account'?",
        );
    });
}

#[test]
fn an_agent_and_the_console_hear_of_a_slip() {
    World::play(&HOME, |world| {
        let story = world.story;
        let address = mcp::start_server(story, &world.admin);
        let arguments = json!({"flag": "wallet", "rules": [r#"contry = "DE" -> off"#]});
        let result = mcp::call_tool(story, &world.admin, &address, "assess_impact", &arguments);
        assert_says(&result.to_string(), "'contry'; did you mean 'country'?");

        let mut browser = Browser::sign_in(story, &world.admin);
        let typed = [("rule.0.attribute=country", "contry")];
        let review = browser.read_after("flags/local", "review", &typed);
        assert_says(&review, "No sampled user has the attribute");
        assert_says(&review, "did you mean");
    });
}

#[test]
fn advice_counts_a_ramp_as_far_as_it_has_come() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create cart");
        let ramp = r#"ramp on from 0% at "2025-01-01T00:00:00Z" to 100% at "2035-01-01T00:00:00Z""#;
        operator.run(&format!(
            "flag set cart --update --rule 'rest: always -> {ramp}'"
        ));
        let assessed =
            operator.json("impact assess cart --rule 'rest: always -> sticky on=50%,off=50%'");
        let command = assessed["rollout"]["command"].as_str();
        assert_says(
            command.unwrap_or_else(|| panic!("{assessed}")),
            "rollout start cart",
        );

        // The ramp is at 10%, so the draft raises `on`, and the stages of 1% and 5% are behind it.
        assert!(!command.unwrap().contains("--variant off"), "{assessed}");
        let start = assessed["recommendedStartShare"].as_f64().unwrap();
        assert!((0.1..=0.5).contains(&start), "{assessed}");
    });
}

#[test]
fn a_file_and_the_api_hear_of_a_misspelt_guardrail() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create checkout");
        operator.run("metric set purchase --kind proportion");
        let file = story.file("flags.json", MISSPELT_FILE);
        for command in ["plan", "apply"] {
            let output = operator.attempt(&format!("{command} {file}"));
            assert_says(
                &(output.stdout + &output.stderr),
                "did you mean 'purchase'?",
            );
        }

        let rollout = v1::Rollout {
            name: "environments/production/rollouts/checkout".into(),
            guardrails: vec![v1::GuardRule {
                metric: "purchaes".into(),
                higher_is_better: Some(true),
                ..Default::default()
            }],
            ..Default::default()
        };
        let start = v1::ask_step::Request::StartRollout(v1::StartRolloutRequest {
            rollout: Some(rollout),
            ..Default::default()
        });
        let change = v1::ChangeRequest {
            name: "environments/production/changes/launch".into(),
            reason: "Launch".into(),
            operations: vec![v1::AskStep {
                request: Some(start),
                ..Default::default()
            }],
            ..Default::default()
        };
        let submitted = operator.call(v1::SubmitChangeRequest {
            change: Some(change),
            validate_only: true,
            ..Default::default()
        });
        let review = submitted.unwrap().review.unwrap();
        let findings = review.consequences.unwrap().findings;
        let unknown = findings
            .iter()
            .find(|finding| finding.cause == "metric")
            .unwrap();
        assert_eq!(unknown.code(), v1::consequence::Code::UnknownName);
        assert_eq!(unknown.names, ["purchaes", "purchase"]);
    });
}

#[test]
fn new_names_on_a_node_without_traffic_get_no_warning() {
    Story::play(1, |story| {
        for line in [
            "flag create checkout",
            r#"flag on checkout --for 'country = "DE"'"#,
            r#"segment set staff --clause 'plan = "staff"'"#,
            "metric set purchase --kind proportion",
            "--environment staging flag create wallet --here",
            "--environment staging-2 flag create wallet --here",
            "--environment staging flag list",
            "--environment staging token create ci --role admin --in staging --dry-run -o json",
        ] {
            let output = story.operator().attempt(line);
            assert!(!output.stderr.contains("warning"), "{line}: {output:?}");
        }
    });
}

#[test]
fn a_second_run_with_another_guardrail_is_refused() {
    Story::play(1, |story| {
        let operator = story.operator();
        let run = |flag: &str, options: &str| {
            operator.attempt(&format!(
                "experiment run {flag} --metric purchase {options}"
            ))
        };
        let guardrail = "--guardrail server_spans.error:max=1%";
        for (flag, first) in [("onboarding", ""), ("search", guardrail)] {
            operator.run(&format!("flag create {flag}"));
            assert_eq!(run(flag, first).exit_code, 0);
            assert_says(&run(flag, first).stdout, "already running");
        }

        assert_eq!(run("onboarding", guardrail).exit_code, 4);
        assert_eq!(
            run("search", "--guardrail server_spans.error:max=2%").exit_code,
            4
        );
    });
}

#[test]
fn a_file_that_cannot_mean_what_it_says_is_refused() {
    Story::play(1, |story| {
        let operator = story.operator();
        let twice = story.file("twice.json", r#"{"flags": {"cart": {}, "cart": {}}}"#);
        let output = operator.attempt(&format!("apply {twice}"));
        assert_eq!(output.exit_code, 2);
        assert_says(&output.stderr, "has the key flags.cart twice");

        operator.run("metric set purchase --kind proportion");
        let rows = "user,variant,time,test_name\n\
            a,control,2025-12-30T10:00:00Z,checkout\n\
            b,new,2025-12-30T10:00:00Z,checkout\n\
            c,new,2025-12-30T10:00:00Z,search\n";
        let table = story.file("tests.csv", rows);
        let load = format!(
            "exposure load {table} --experiment checkout --named checkout --metric purchase"
        );
        let output = operator.attempt(&load);
        assert_eq!(output.exit_code, 2);
        assert_says(&output.stderr, "name yours with --experiment-column");
        operator.run(&format!("{load} --experiment-column test_name"));
    });
}

#[test]
fn a_dry_run_of_one_operation_is_named() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create checkout");
        let archive = v1::ArchiveFlagRequest {
            name: "environments/production/flags/checkout".into(),
            validate_only: true,
            ..Default::default()
        };
        let steps = vec![v1::AskStep {
            request: Some(v1::ask_step::Request::ArchiveFlag(archive)),
            ..Default::default()
        }];

        let warning = "validate_only has no effect on operation 1";

        let rehearsed = operator.call(v1::ApplyPlanRequest {
            parent: "environments/production".into(),
            plan: Some(v1::AskPlan {
                reason: "Tidy".into(),
                steps: steps.clone(),
                ..Default::default()
            }),
            validate_only: true,
            ..Default::default()
        });
        assert_says(&rehearsed.unwrap().warnings.concat(), warning);
        assert_ne!(operator.json("flag get checkout")["archived"], true);

        let submitted = operator.call(v1::SubmitChangeRequest {
            change: Some(v1::ChangeRequest {
                name: "environments/production/changes/tidy".into(),
                reason: "Tidy".into(),
                operations: steps,
                ..Default::default()
            }),
            ..Default::default()
        });
        let review = submitted.unwrap().review.unwrap();
        assert_says(&review.warnings.concat(), warning);
        assert_eq!(operator.json("flag get checkout")["archived"], true);
    });
}

#[test]
fn a_rollout_names_the_options_that_it_does_not_use() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create checkout");
        operator.run("metric set signup --kind proportion --direction higher");
        let said = |line: &str| {
            let output = operator.attempt(line);
            assert_eq!(output.exit_code, 0, "{line}: {output:?}");
            output.stdout + &output.stderr
        };

        let start = "rollout start checkout --dry-run";
        assert_says(
            &said(&format!("{start} --guardrail signup:warm-up=10m")),
            "The warm-up has no effect on the comparison of signup per user",
        );
        let plain = said(&format!(
            "{start} --guardrail signup --stages 10,100 --watch 2h"
        ));
        assert!(!plain.contains("no effect"), "{plain}");

        let timed = said(&format!(
            "{start} --by-time --stages 10:1d,100:2h --stage-time 3h --watch 5h"
        ));
        assert_says(&timed, "--stage-time has no effect");
        assert_says(&timed, "--watch has no effect");

        let submit = "change submit --reason Launch --dry-run --";
        assert_says(
            &said(&format!(
                "{submit} rollout start checkout --by-time --reason Ready"
            )),
            "--reason has no effect",
        );
    });
}

#[test]
fn a_requested_flag_cannot_name_its_team() {
    Story::play(1, |story| {
        let line = "change submit --reason New -- flag create checkout --team payments";
        let output = story.operator().attempt(line);
        assert_eq!(output.exit_code, 2);
        assert_says(&output.stderr, "leave out --team");
    });
}

#[test]
fn an_agents_dry_run_of_one_operation_is_never_applied() {
    World::play(&HOME, |world| {
        let address = mcp::start_server(world.story, &world.admin);
        let archive = json!({"operation": "archive_flag", "name": "wallet", "validate_only": true});
        let arguments = json!({"operations": [archive], "reason": "Tidy"});
        let result = mcp::call_tool(
            world.story,
            &world.admin,
            &address,
            "apply_change",
            &arguments,
        );
        assert_says(&result.to_string(), "cannot be set on one operation");
        assert_ne!(world.admin.json("flag get wallet")["archived"], true);
    });
}

#[test]
fn offline_commands_name_the_options_that_they_do_not_use() {
    World::play(&HOME, |world| {
        let said = |line: &str| world.text(&world.attempt(line));

        // The options are named before the file is read.
        let sums = said("analyze --stats <flag.json> --share bold=10% --lower-is-better spend");
        assert_says(&sums, "--share has no effect");
        assert_says(&sums, "--lower-is-better has no effect");
        assert!(!sums.contains("--mde"), "{sums}");

        let rows =
            "analyze <table.csv> --arm variant --control plain --metric bought --covariate spend";
        assert!(!said(rows).contains("--covariate has no effect"));
        assert_says(
            &said(&format!("{rows} --method exact")),
            "--covariate has no effect",
        );

        let fixed = "bandit simulate --arms .1,.2 --horizon 200 --seeds 2 --policy fixed";
        assert_says(
            &said(&format!("{fixed} --exploration 50%")),
            "--exploration has no effect",
        );
    });
}
