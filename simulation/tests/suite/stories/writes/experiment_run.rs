//! `experiment run`, and commands that are recorded as a change request.

use featureops_simulation::story::Story;
use serde_json::{Value, json};

use super::Caller;
use crate::stories::assert_says;

const RUN: &str =
    "experiment run cart --metric purchase --secondary purchase:revenue --guardrail refund:lower";
const RUN_ANOTHER: &str = "experiment run cart --metric signup";

fn play(steps: fn(&Caller<'_>)) {
    Story::play(1, |story| {
        let operator = Caller::of(story);
        operator.create_without_safe_variant("cart", "off");
        steps(&operator);
    });
}

/// Everything that the command may write.
fn state(operator: &Caller<'_>) -> [Value; 3] {
    ["flag get cart", "metric list", "experiment list"].map(|line| operator.json(line))
}

#[test]
fn one_command_starts_an_even_test_and_is_safe_to_repeat() {
    play(|operator| {
        let output = operator.attempt(RUN);
        for shown in [
            "cart-test on flag cart: off 50%, on 50%",
            "A recommendation is first possible",
            "experiment status cart-test",
        ] {
            assert_says(&output.stdout, shown);
        }
        assert_says(&output.stderr, "no 'refund' event has been received");

        let started = operator.json("experiment get cart-test");
        assert_eq!(started["policy"], "FIXED");
        assert_eq!(started["secondaryMetrics"], json!(["purchase-revenue"]));
        assert_eq!(
            operator.json("metric get refund")["direction"],
            "LOWER_IS_BETTER"
        );
        assert_eq!(operator.json("flag get cart")["safeVariant"], "off");

        let before = state(operator);
        operator.assert_ends(RUN, 0, "cart-test is already running");
        operator.assert_ends(RUN_ANOTHER, 4, "already has the experiment cart-test");
        assert_eq!(state(operator), before);

        operator.run("experiment stop cart-test");
        operator.assert_ends(&format!("{RUN} --name cart-test"), 5, "already exists");
        let autopilot = format!("{RUN} --autopilot");
        operator.assert_ends(&autopilot, 0, "cart-test-2 on flag cart: off 50%, on 50%");
        let status = operator.json("experiment status cart-test-2");
        assert_eq!(status["experiment"]["policy"], "THOMPSON");
        assert_eq!(status["autonomy"]["growth"], "A5_AUTOPILOT");
    });
}

#[test]
fn a_dry_run_and_a_failure_leave_nothing_behind() {
    play(|operator| {
        let before = state(operator);
        operator.assert_ends(
            &format!("{RUN} --dry-run"),
            0,
            "would start experiment cart-test",
        );
        operator.assert_ends(&format!("{RUN} --holdout missing"), 3, "missing");
        assert_eq!(state(operator), before);
        operator.run("flag set cart --update --disabled");
        operator.assert_ends(RUN, 4, "flag cart is off");
    });
}

#[test]
fn where_approval_is_required_it_makes_one_change_request() {
    play(|operator| {
        operator.run("change policy --require-approval");
        let before = state(operator);
        let change = operator.json(RUN);
        assert_eq!(change["state"], "PENDING");
        assert_eq!(operator.json(RUN)["name"], change["name"]);
        operator.assert_ends(RUN_ANOTHER, 5, "already requests another experiment");
        assert_eq!(state(operator), before);

        let name = &change["name"];
        operator.run(&format!("--principal human:reviewer change approve {name}"));
        assert_eq!(
            operator.json("experiment get cart-test")["state"],
            "RUNNING"
        );
    });
}

#[test]
fn a_recorded_segment_change_waits_for_its_change_request() {
    play(|operator| {
        operator.run("segment set beta --description testers");
        operator.run("segment add beta --unit old");
        let before = operator.json("segment get beta");
        for command in [
            "segment add beta --unit new",
            "segment remove beta --unit old",
        ] {
            let submit = |options: &str| format!("change submit {options} --reason x -- {command}");
            operator.assert_ends(&submit("--dry-run"), 0, "dry run");
            operator.assert_ends(&submit("--request-approval"), 0, "pending");
            operator.assert_ends(&submit("--dry-run --at +1d"), 8, "an existing flag");
            let misplaced = format!("{} --dry-run", submit(""));
            operator.assert_ends(&misplaced, 2, "put --dry-run before the --");
            assert_eq!(operator.json("segment get beta"), before);
        }

        let add = "change submit --reason x -- segment add beta --unit new";
        operator.assert_ends(add, 0, "applied");
        assert_eq!(operator.json("segment get beta")["unitCount"], "2");
    });
}
