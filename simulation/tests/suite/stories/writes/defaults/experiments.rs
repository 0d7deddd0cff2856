//! Nothing dilutes a running experiment, no generated price goes live unseen, and what a question or a repeat names is used.

use std::fmt::Write as _;

use featureops_proto::v1;
use featureops_simulation::story::{HOUR, MINUTE, SECOND, Story};
use serde_json::{Value, json};

use crate::stories::assert_says;
use crate::stories::writes::{Caller, PRODUCTION, column, items, play, text};

/// Every fourth user is in Germany.
fn context(user: usize) -> Value {
    let country = if user.is_multiple_of(4) { "DE" } else { "US" };
    json!({"targetingKey": format!("user-{user}"), "country": country})
}

/// Evaluates the flag for so many users, which enrolls them, and returns their variants.
fn visit(operator: &Caller<'_>, flag: &str, users: usize) -> Vec<String> {
    let path = format!("/ofrep/v1/evaluate/flags/{flag}");
    let variant = |user| {
        let answer = operator.post(&path, &json!({"context": context(user)}));
        text(&answer["variant"]).to_owned()
    };
    let variants = (0..users).map(variant).collect();
    operator.story.wait(5 * SECOND);
    variants
}

/// The users who were given the variant `sending` send an event.
fn send(operator: &Caller<'_>, event: &str, variants: &[String], sending: &str) {
    let mut rows = "unit,metric\n".to_owned();
    for (user, variant) in variants.iter().enumerate() {
        if variant == sending {
            writeln!(rows, "user-{user},{event}").unwrap();
        }
    }
    let file = operator.story.file(&format!("{event}-{sending}.csv"), rows);
    operator.run(&format!("outcome send --file {file}"));
    operator.story.wait(5 * SECOND);
}

fn buy(operator: &Caller<'_>, variants: &[String], buying: &str) {
    send(operator, "buy", variants, buying);
}

/// `preparation` runs between the flag's creation and the experiment's start.
fn start(operator: &Caller<'_>, preparation: &[&str]) {
    operator.run("flag create cart");
    operator.run_all(preparation);
    operator.run("experiment run cart --metric buy");
    operator.story.wait(2 * SECOND);
}

fn status(operator: &Caller<'_>) -> v1::ExperimentStatus {
    let name = format!("{PRODUCTION}/experiments/cart-test");
    let request = v1::GetExperimentStatusRequest { name };
    operator.call(request).unwrap()
}

/// What the status says of users who count for a variant that they have lost.
fn departures(operator: &Caller<'_>) -> String {
    let mut findings = status(operator).hygiene.into_iter();
    let found = findings.find(|finding| finding.id == "departed");
    found.map(|finding| finding.text).unwrap_or_default()
}

/// The share of buyers under `off` and under `on`.
fn rates(arms: &[v1::ArmStatus]) -> Vec<f64> {
    arms.iter().map(|arm| arm.metrics[0].mean).collect()
}

#[test]
fn purchases_while_the_flag_is_off_do_not_count() {
    play(|operator| {
        start(operator, &[]);
        let variants = visit(operator, "cart", 40);
        buy(operator, &variants, "on");

        operator.run("flag off cart");
        operator.story.wait(5 * SECOND);
        buy(operator, &variants, "off");
        assert_eq!(rates(&status(operator).arms), [0.0, 1.0]);

        operator.run("flag on cart --restore");
        operator.story.wait(2 * SECOND);
        assert_eq!(visit(operator, "cart", 40), variants);
        let resumed = status(operator);
        assert_eq!(resumed.exposed_units, 40);
        assert_eq!(rates(&resumed.arms), [0.0, 0.0]);
        assert_eq!(rates(&resumed.earlier_phases[0].arms), [0.0, 1.0]);
    });
}

#[test]
fn users_whom_an_exclusion_takes_no_longer_count() {
    play(|operator| {
        start(operator, &[]);
        let mut variants = visit(operator, "cart", 40);

        operator.run(r#"flag off cart --for 'country = "DE"'"#);
        operator.story.wait(2 * SECOND);
        for german in variants.iter_mut().step_by(4) {
            "off".clone_into(german);
        }
        assert_eq!(visit(operator, "cart", 40), variants);

        buy(operator, &variants, "on");
        let narrowed = status(operator);
        assert_eq!(narrowed.exposed_units, 30);
        assert_eq!(rates(&narrowed.arms), [0.0, 1.0]);
        assert_eq!(narrowed.earlier_phases[0].ended_by, "audience");
    });
}

#[test]
fn guardrails_outlast_the_last_phase_of_a_closed_experiment() {
    let exclusion = [r#"flag off cart --for 'country = "DE"'"#];
    let pause = ["flag off cart", "flag on cart --restore"];
    for lines in [&exclusion[..], &pause[..]] {
        Story::play(1, |story| {
            let operator = &Caller::of(story);
            operator.run_all(&[
                "metric set crash --kind proportion --direction lower",
                "flag create cart",
                "experiment run cart --metric buy --guardrail crash",
            ]);
            story.wait(2 * SECOND);
            visit(operator, "cart", 80);
            operator.run("experiment close cart-test");
            operator.run_all(lines);
            story.wait(2 * SECOND);

            let variants = visit(operator, "cart", 80);
            buy(operator, &variants, "on");
            assert_eq!(rates(&status(operator).arms), [0.0, 0.0], "{lines:?}");

            send(operator, "crash", &variants, "on");
            story.wait_until(MINUTE, || operator.flag("cart")["trip"].is_object());
        });
    }
}

#[test]
fn a_block_list_ends_the_phase_once_it_has_taken_over_one_percent() {
    play(|operator| {
        let block = "flag set cart --update --rule 'in-segment(blocked) -> off'";
        start(operator, &["segment set blocked", block]);
        visit(operator, "cart", 100);

        let warnings = operator.warnings("segment add blocked --unit user-1 --unit stranger");
        assert!(!warnings.contains("warning"), "{warnings}");
        assert_eq!(status(operator).exposed_units, 100);
        assert_says(&departures(operator), "up to 1 enrolled user.");

        let warnings = operator.warnings("segment add blocked --unit user-2");
        assert_says(&warnings, "which ends their phase");
        operator.story.wait(2 * SECOND);
        visit(operator, "cart", 100);
        assert_eq!(status(operator).exposed_units, 98);
        assert_eq!(departures(operator), "");
    });
}

#[test]
fn the_result_counts_the_enrolled_users_whom_an_override_moves() {
    play(|operator| {
        start(operator, &[]);
        let variants = visit(operator, "cart", 10);
        let force = |user: &str, variant: &str| {
            operator.run(&format!(
                "flag force cart --unit {user} --variant {variant}"
            ));
        };
        force("tester", "on");
        force("user-0", &variants[0]);
        assert_eq!(departures(operator), "");

        force("user-1", if variants[1] == "on" { "off" } else { "on" });
        assert_says(&departures(operator), "up to 1 enrolled user.");
    });
}

#[test]
fn a_prerequisite_that_a_schedule_turns_off_ends_the_phase() {
    play(|operator| {
        let require = "flag set cart --update --prerequisite wallet=on";
        start(operator, &["flag create wallet", "flag on wallet", require]);
        let variants = visit(operator, "cart", 40);
        buy(operator, &variants, "on");

        operator.run("flag off wallet --at +1h");
        operator.story.skip(2 * HOUR);
        operator.story.wait(5 * SECOND);
        buy(operator, &variants, "off");
        assert_eq!(rates(&status(operator).arms), [0.0, 1.0]);

        operator.run("flag on wallet --restore");
        operator.story.wait(2 * SECOND);
        visit(operator, "cart", 10);
        assert_eq!(status(operator).exposed_units, 10);
    });
}

#[test]
fn a_holdout_takes_no_user_from_a_running_experiment() {
    play(|operator| {
        start(operator, &[]);
        let variants = visit(operator, "cart", 40);
        for share in ["50%", "100%"] {
            operator.run(&format!(
                "holdout set year --share {share} --everywhere true"
            ));
            assert_eq!(visit(operator, "cart", 40), variants, "{share}");
        }

        operator.run_all(&["flag create banner", "experiment run banner --metric buy"]);
        assert_eq!(visit(operator, "banner", 10), ["off"; 10]);
        operator.run("experiment stop cart-test --ship on");
        assert_eq!(visit(operator, "cart", 10), ["on"; 10]);
    });
}

#[test]
fn a_holdout_that_keeps_an_earlier_variant_does_not_grow_into_the_next_experiment() {
    play(|operator| {
        operator.run_all(&[
            "holdout set year --share 10%",
            "flag create cart --variant a=A --variant b=B --variant c=C",
            "experiment run cart --metric buy --holdout year",
            "experiment stop cart-test --ship b",
            "experiment run cart --metric buy --variant c --name next",
        ]);
        let variants = visit(operator, "cart", 40);
        operator.run("holdout set year --share 100%");
        assert_eq!(visit(operator, "cart", 40), variants);

        operator.run("experiment stop next");
        assert_eq!(visit(operator, "cart", 10), ["a"; 10]);
    });
}

#[test]
fn a_raised_holdout_counts_its_new_members_only_once_it_holds_them() {
    Story::play(1, |story| {
        let operator = &Caller::of(story);
        start(
            operator,
            &["holdout set year --share 10% --everywhere true"],
        );
        visit(operator, "cart", 40);
        operator.run("holdout set year --share 50%");
        let query = "holdout query year --metric buy";
        operator.assert_refused(query, "measured only from their ship on");

        operator.run("experiment stop cart-test --ship on");
        story.wait(2 * SECOND);
        let variants = visit(operator, "cart", 40);
        let held_out = variants.iter().filter(|variant| *variant == "off").count();
        let answer = operator.json(query);
        assert_eq!(
            column(items(&answer["rows"]), "variant"),
            ["held-out", "others"]
        );
        assert_eq!(answer["rows"][0]["users"], held_out, "{answer}");
    });
}

#[test]
fn a_script_cannot_change_the_value_of_a_variant_under_test() {
    play(|operator| {
        operator.run("flag create label --variant old=Buy --variant new=Order");
        operator.run("experiment run label --metric buy");
        let edit = "flag set label --update --put-variant new=Get";
        operator.assert_ends(edit, 4, "'new' during an experiment");
        assert_eq!(operator.flag("label")["variants"]["new"], "Order");
    });
}

#[test]
fn nobody_gets_a_generated_price_before_a_person_approves_it() {
    play(|operator| {
        operator.run_all(&[
            "metric set buy --kind proportion",
            "flag create price --variant current=49.99",
            "campaign create price --primary-metric buy",
        ]);
        operator.story.wait(MINUTE);
        assert_eq!(visit(operator, "price", 60), ["current"; 60]);

        operator.run("campaign approve price");
        let has_round = || operator.flag("price")["allocation"].is_object();
        operator.story.wait_until(MINUTE, has_round);
        assert_ne!(visit(operator, "price", 60), ["current"; 60]);
    });
}

#[test]
fn a_repeated_experiment_keeps_its_guardrails_and_its_duration() {
    play(|operator| {
        let guardrails = || {
            let request = json!({"name": format!("{PRODUCTION}/guards/cart")});
            let guard = operator.api("GuardrailService/GetGuard", &request);
            items(&guard["status"]["experimentRules"]).to_vec()
        };
        operator.run("flag create cart");
        operator.run(
            "experiment run cart --metric buy --duration 14d --guardrail server_spans.error:max=3%",
        );
        let first = guardrails();
        assert_eq!(first.len(), 1);

        operator.run("experiment stop cart-test");
        operator.run("experiment run cart --confirm cart-test --name again");
        assert_eq!(guardrails(), first);
        let name = format!("{PRODUCTION}/experiments/again");
        let again = operator.call(v1::GetExperimentRequest { name }).unwrap();
        assert_eq!(again.duration_seconds, 14 * 86_400);
    });
}

#[test]
fn ask_answers_for_no_other_confidence_and_reads_the_inbox() {
    play(|operator| {
        start(operator, &["flag create wallet"]);
        operator.assert_ends("ask 'is cart-test significant at 80%?'", 2, "leaves out");

        operator.run("trip wallet --reason Errors");
        let answer = operator.run("ask 'What needs my attention?'");
        assert_says(&answer, "in the inbox of production");
        assert_says(&answer, "wallet");
    });
}

#[test]
fn a_query_per_user_counts_the_events_that_it_leaves_out() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("metric set order --kind count");
        operator.run("flag create seats");
        operator.run("experiment run seats --metric order --randomize-by accountId");
        story.wait(2 * SECOND);

        let exposures = "unit,variant,attribute.accountId\nada,on,acme\nbob,off,globex\n";
        let file = story.file("exposures.csv", exposures);
        operator.run(&format!(
            "exposure send --file {file} --experiment seats-test"
        ));
        story.wait(2 * SECOND);
        let orders = "unit,metric,attribute.accountId\nada,order,acme\nada,order,globex\n";
        let file = story.file("orders.csv", orders);
        operator.run(&format!("outcome send --file {file}"));
        story.wait(2 * SECOND);

        let answer = operator.json("experiment query seats-test --per-user");
        assert_says(&answer.to_string(), "1 event named another account");
    });
}

#[test]
fn the_total_of_a_sheet_is_no_past_experiment() {
    play(|operator| {
        let sheet = "experiment,effect,se\nBanner,0.1,0.02\nBadge,0.3,0.02\nTotal,0.4,0.01\n";
        let file = operator.story.file("past.csv", sheet);
        let imported = operator.run(&format!("memory import {file}"));
        assert_says(&imported, "Imported 2 experiments");

        let pooled = operator.json(&format!("memory meta {file}"));
        assert!((pooled["estimate"].as_f64().unwrap() - 0.2).abs() < 1e-6);
    });
}
