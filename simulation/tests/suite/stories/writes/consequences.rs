//! A write names the rollout, experiment, schedule or request that it disturbs, and healthy use shows no warning.
//!
//! `assert_asks` is for a write that needs confirmation, and `assert_warns` for one that does not.

use featureops_simulation::story::MINUTE;

use super::{Caller, assert_matches, column, items, play, text};
use crate::stories::assert_says;

const BETA: &str = "--for 'in-segment(beta)'";
const TIMEOUT_METRIC: &str = "metric set timeout --kind proportion --direction lower";

/// The command is refused with these warnings, and gives them too in a dry run and once it is confirmed.
#[track_caller]
fn assert_asks(operator: &Caller<'_>, line: &str, parts: &[&str]) {
    for part in parts.iter().chain(&["add --yes"]) {
        operator.assert_ends(line, 4, part);
    }
    assert_warns(operator, &format!("--yes {line}"), parts);
}

/// In a dry run, and then for real.
#[track_caller]
fn assert_warns(operator: &Caller<'_>, line: &str, parts: &[&str]) {
    let dry_run = format!("{line} --dry-run");
    for command in [dry_run.as_str(), line] {
        let warnings = operator.warnings(command);
        for part in parts {
            assert_says(&warnings, part);
        }
    }
}

#[track_caller]
fn assert_quiet(operator: &Caller<'_>, lines: &[&str]) {
    for line in lines {
        let warnings = operator.warnings(line);
        assert!(!warnings.contains("warning"), "{line}: {warnings}");
    }
}

fn start_rollout(operator: &Caller<'_>, flag: &str, options: &str) {
    operator.run(&format!("flag create {flag}"));
    operator.run(&format!("rollout start {flag} {options}"));
}

fn start_experiment(operator: &Caller<'_>, options: &str) {
    operator.run("flag create label --variant old=Buy --variant new=Order");
    operator.run(&format!("experiment run label --metric purchase {options}"));
}

#[test]
fn a_promotion_a_revert_an_archive_and_a_new_share_name_the_rollout_that_they_end() {
    play(|operator| {
        operator.run_all(&[
            "--environment staging flag create cart",
            "--environment staging flag on cart",
            "rollout start cart --by-time",
        ]);
        let promote = "environment promote --from staging --to production";
        assert_asks(operator, promote, &["This ends the rollout of cart"]);
        assert_eq!(operator.json("rollout status cart")["state"], "CANCELLED");

        for (flag, line) in [("b", "flag archive b"), ("c", "flag on c --share 50%")] {
            start_rollout(operator, flag, "--by-time");
            assert_asks(
                operator,
                line,
                &[&format!("This ends the rollout of {flag}")],
            );
        }

        // This revert only takes the flag from users.
        start_rollout(operator, "a", "--by-time");
        assert_warns(
            operator,
            "flag revert a --to 1",
            &["This ends the rollout of a"],
        );
    });
}

#[test]
fn a_kill_switch_names_a_rollout_and_a_new_value_is_named_unless_it_repairs_one() {
    play(|operator| {
        operator.run("flag create prompt --variant old=a --variant new=b");
        operator.run("rollout start prompt --by-time");
        let edit = "flag set prompt --update --put-variant new=c";
        assert_asks(
            operator,
            edit,
            &["value of 'new' during the rollout of prompt"],
        );

        let warnings = operator.warnings("trip prompt --reason Errors");
        assert_says(&warnings, "The rollout of prompt waits");
        assert_quiet(operator, &["flag set prompt --update --put-variant new=d"]);
        let resume = "resume prompt --reason Fixed";
        assert_warns(operator, resume, &["starts again from the first stage"]);

        start_rollout(operator, "cart", "--by-time");
        operator.run("rollout pause cart");
        let warnings = operator.warnings("trip cart --reason Errors");
        assert_says(&warnings, "The rollout of cart waits");
    });
}

#[test]
fn disarming_a_rollouts_guardrails_is_named() {
    play(|operator| {
        operator.run(TIMEOUT_METRIC);
        start_rollout(operator, "cart", "--guardrail timeout");
        let safe_on = "flag set cart --update --safe on";
        assert_asks(operator, safe_on, &["makes it the safe variant of cart"]);
        let observe = "autonomy set cart --protection observe";
        assert_asks(operator, observe, &["cannot roll it back by themselves"]);
    });
}

#[test]
fn disarming_the_guardrails_of_an_undone_rollout_is_named() {
    play(|operator| {
        operator.run(TIMEOUT_METRIC);
        operator.run("metric set crash --kind proportion --direction lower");
        start_rollout(operator, "cart", "--guardrail timeout");
        operator.run("guardrail set cart --metric crash");
        let warnings = operator.warnings("alarm cart --source pager --reason Slow");
        assert_says(&warnings, "a guardrail has undone it");
        assert!(!warnings.contains("timeout"), "{warnings}");

        let turn = "metric set timeout --update --direction higher";
        assert_asks(
            operator,
            turn,
            &["changes what its guardrail on timeout measures"],
        );
        let observe = "autonomy set cart --protection observe";
        assert_asks(operator, observe, &["cannot roll it back by themselves"]);
    });
}

#[test]
fn redefining_the_metric_of_a_guardrail_is_named() {
    play(|operator| {
        let metric = "metric set latency --kind mean --direction";
        operator.run(&format!("{metric} lower"));
        start_rollout(operator, "cart", "--guardrail latency:p95");
        assert_quiet(operator, &[&format!("{metric} lower --description Speed")]);
        let turn = format!("{metric} higher --description Speed");
        assert_asks(
            operator,
            &turn,
            &["changes what its guardrail on latency measures"],
        );
    });
}

#[test]
fn removing_a_guardrail_is_named_only_during_a_release() {
    play(|operator| {
        let guard = "guardrail set cart --metric timeout";
        operator.run_all(&[TIMEOUT_METRIC, "flag create cart"]);
        assert_quiet(operator, &[guard, "guardrail remove cart"]);

        operator.run_all(&[guard, "rollout start cart --by-time"]);
        assert_asks(
            operator,
            "guardrail remove cart",
            &["no guardrail on timeout"],
        );
    });
}

#[test]
fn the_ordinary_course_of_a_rollout_or_an_experiment_shows_no_warning() {
    play(|operator| {
        operator.run(TIMEOUT_METRIC);
        start_rollout(operator, "cart", "--guardrail timeout");
        let course = [
            "flag set cart --update --owner web",
            "flag force cart --unit qa --variant on",
            "rollout pause cart",
            "rollout resume cart",
            "rollout advance cart",
            "rollout cancel cart",
        ];
        assert_quiet(operator, &course);

        start_experiment(operator, "");
        let course = [
            "change submit --reason Handover -- flag set label --update --owner web",
            "flag set label --update --put-variant spare=Get",
            "flag force label --unit qa --variant new",
            "experiment set-allocation label-test old=40% new=60% --new-users-only",
            "experiment pause label-test",
            "experiment start label-test",
        ];
        assert_quiet(operator, &course);
        let warnings = operator.warnings("experiment stop label-test");
        assert!(!warnings.contains("ends experiment"), "{warnings}");
    });
}

#[test]
fn a_holdout_for_all_experiments_disturbs_no_running_one() {
    play(|operator| {
        start_experiment(operator, "");
        assert_quiet(operator, &["holdout set private --share 10%"]);
        for share in ["10%", "20%"] {
            let line = format!("holdout set q3 --share {share} --everywhere true");
            assert_quiet(operator, &[&line]);
        }
    });
}

#[test]
fn turning_the_history_off_names_the_metrics_that_need_it() {
    play(|operator| {
        operator.run_all(&[
            "history set --on",
            "metric set revenue --kind mean --cap p99",
            "flag create cart",
            "experiment run cart --metric revenue",
        ]);
        assert_quiet(operator, &["history set --retention 60d"]);
        assert_asks(
            operator,
            "history set --off",
            &["experiment cart-test", "revenue"],
        );
    });
}

#[test]
fn a_switch_off_a_new_value_and_a_resume_name_the_experiment() {
    play(|operator| {
        start_experiment(operator, "");
        assert_warns(operator, "flag off label", &["label is in an experiment"]);
        assert_warns(operator, "flag on label --restore", &["starts a new phase"]);
        let edit = "flag set label --update --put-variant new=Get";
        assert_asks(operator, edit, &["'new' during an experiment"]);

        operator.run("trip label --reason Errors");
        let resume = "resume label --reason Fixed";
        assert_warns(
            operator,
            resume,
            &["starts a new phase of experiment label-test"],
        );
    });
}

#[test]
fn a_new_default_names_the_round_of_a_paused_campaign() {
    play(|operator| {
        operator.run_all(&[
            "metric set purchase --kind proportion",
            "flag create cart",
            "campaign create cart --primary-metric purchase --idea on --no-generation",
        ]);
        let has_round = || operator.flag("cart")["allocation"].is_object();
        operator.story.wait_until(MINUTE, has_round);
        operator.run("campaign pause cart");
        let edit = "flag set cart --update --default on";
        assert_asks(operator, edit, &["This ends experiment"]);
    });
}

#[test]
fn only_a_rule_that_can_take_enrolled_users_is_named() {
    const MOVED: &str = "comes before experiment label-test";
    play(|operator| {
        let rule = |countries: &str| {
            format!("flag set label --update --rule 'country in [{countries}] -> old'")
        };
        start_experiment(operator, "");
        assert_warns(operator, &rule(r#""DE", "FR""#), &[MOVED]);
        assert_quiet(operator, &[&rule(r#""DE""#)]);
        assert_asks(operator, &rule(r#""DE", "US""#), &[MOVED]);
    });
}

#[test]
fn only_a_smaller_audience_is_named() {
    play(|operator| {
        operator.run_all(&[
            "segment set inner",
            "segment add inner --unit ada --unit bob",
            "segment set beta --clause 'in-segment(inner)'",
        ]);
        start_experiment(operator, BETA);

        assert_quiet(
            operator,
            &["segment add inner --unit cy", "unit erase --key bob"],
        );
        let remove = "segment remove inner --unit ada";
        assert_warns(
            operator,
            remove,
            &["decides who reaches experiment label-test"],
        );
    });
}

#[test]
fn only_a_prerequisite_that_fewer_users_meet_is_named() {
    play(|operator| {
        operator.run_all(&["flag create base", "flag on base --share 20%"]);
        start_experiment(operator, "");
        let require = "flag set label --update --prerequisite base=on";
        // Whoever fails it gets the safe variant, so this only lowers exposure.
        assert_warns(operator, require, &["The prerequisite base"]);

        let for_germany = r#"flag on base --for 'country = "DE"'"#;
        assert_quiet(operator, &["flag on base --share 50%", for_germany]);
        let named = ["The prerequisite base", "experiment label-test"];
        assert_warns(operator, "flag on base --share 30%", &named);
        let warnings = operator.warnings("trip base --reason Errors");
        assert_says(&warnings, "experiment label-test cannot finish");
    });
}

#[test]
fn a_freeze_and_a_launch_name_each_other_in_either_order() {
    play(|operator| {
        operator.run_all(&["flag create sale", "flag create banner"]);
        assert_quiet(operator, &["flag on sale --at +1d --until +3d"]);
        let freeze = "freeze add --for 7d --reason Holidays";
        assert_warns(
            operator,
            freeze,
            &["scheduled change of sale", "will fail", "freeze"],
        );
        let launch = "flag on banner --at +1d --until +3d";
        assert_asks(
            operator,
            launch,
            &["scheduled change of banner", "will fail", "freeze"],
        );
        assert_quiet(operator, &["flag on sale --at +8d"]);
    });
}

#[test]
fn the_review_of_a_launch_names_the_freeze_that_will_hold_it() {
    const DELAYED: &str = "is delayed, because a freeze";
    play(|operator| {
        let submit = "change submit --request-approval --reason Sale --at +1d";
        operator.run("flag create sale");
        assert_quiet(operator, &[&format!("{submit} --id early -- flag on sale")]);
        operator.run("freeze add --for 7d --reason Holidays");

        assert_says(&operator.run("change show early"), DELAYED);
        let warnings = operator.warnings(&format!("{submit} -- flag on sale --share 10%"));
        assert_says(&warnings, DELAYED);
        let warnings = operator.warnings("flag on sale --at +2d --until +3d --yes");
        assert_eq!(warnings.matches("a freeze").count(), 1, "{warnings}");
    });
}

#[test]
fn an_archive_and_the_deletion_of_an_environment_name_their_schedules() {
    play(|operator| {
        operator.run("--environment staging flag create sale");
        operator.run("--environment staging flag on sale --at +1d");
        let delete = "environment delete staging";
        assert_asks(
            operator,
            delete,
            &["This cancels the scheduled change of sale"],
        );

        operator.run("flag on sale --at +1d");
        assert_asks(operator, "flag archive sale", &["scheduled change of sale"]);
    });
}

fn plan_launch(operator: &Caller<'_>) {
    operator.run_all(&[
        "flag create cart",
        "flag create wallet",
        r#"change submit --reason Launch --at +1d -- flag on wallet + flag on cart --for 'country = "DE"'"#,
    ]);
}

#[test]
fn a_write_names_the_launch_that_will_no_longer_apply() {
    play(|operator| {
        plan_launch(operator);
        assert_quiet(operator, &["flag set cart --update --owner web"]);
        let warnings = operator.refusal("experiment run cart --metric purchase");
        assert_matches(&warnings, "The scheduled change of cart on .* will fail");
    });
}

#[test]
fn cancelling_part_of_a_launch_names_the_rest() {
    play(|operator| {
        plan_launch(operator);
        let listed = operator.json("schedule list --flag cart");
        let cancel = format!("schedule cancel {}", listed["schedules"][0]["name"]);
        assert_warns(
            operator,
            &cancel,
            &["This cancels the scheduled change of wallet"],
        );
    });
}

#[test]
fn a_schedule_names_the_rollout_that_it_will_end() {
    play(|operator| {
        start_rollout(operator, "cart", "--by-time");
        assert_quiet(operator, &["schedule create cart --at +1h --owner web"]);
        let replace = r#"schedule create cart --at +2h --rule 'plan = "staff" -> on'"#;
        assert_asks(operator, replace, &["ends the rollout of cart"]);
    });
}

#[test]
fn an_edit_names_the_request_that_it_outdates() {
    play(|operator| {
        operator.run_all(&["flag create cart", "flag create other"]);
        assert_quiet(operator, &["flag set other --update --owner web"]);
        operator.run("change submit --id trial --request-approval --reason Trial -- flag on cart --share 10%");
        assert_quiet(
            operator,
            &["flag on other", "flag set cart --update --owner web"],
        );
        let edit = "flag set cart --update --default on";
        assert_warns(
            operator,
            edit,
            &["change request trial cannot be approved after this"],
        );
    });
}

#[test]
fn a_pending_request_shows_what_has_begun_since_its_review() {
    play(|operator| {
        operator.run_all(&[
            "segment set beta",
            "segment add beta --unit ada --unit bob",
            "change submit --id trim --request-approval --reason Trim -- segment remove beta --unit ada",
        ]);
        assert!(!operator.run("change show trim").contains("experiment"));

        start_experiment(operator, BETA);
        let review = &operator.json("change show trim")["review"];
        let findings = items(&review["consequences"]["findings"]);
        assert_eq!(column(findings, "code"), ["ENROLLED_USERS_MOVED"]);
        let mut warnings = items(&review["warnings"]).iter();
        assert!(
            warnings.any(|warning| warning == text(&findings[0]["text"])),
            "{review}"
        );
    });
}

#[test]
fn a_switch_off_cancels_the_schedules_that_would_undo_it() {
    play(|operator| {
        operator.run_all(&[
            "flag create paused",
            "flag on paused --share 50%",
            "flag off paused --until +1h",
            "flag create planned",
            "flag on planned --share 50%",
            "flag off planned",
            "flag on planned --share 80% --at +1h",
            "flag on planned --restore",
        ]);
        let pending = || items(&operator.json("schedule list")["schedules"]).len();
        assert_eq!(pending(), 2);

        for flag in ["paused", "planned"] {
            let answer = operator.run(&format!("flag off {flag} --reason incident"));
            assert_says(&answer, "cancel the scheduled change");
        }
        assert_eq!(pending(), 0);
    });
}

#[test]
fn turning_a_flag_on_names_its_end_and_nobody_can_name_a_schedule_as_one() {
    play(|operator| {
        operator.run("flag create cart");
        let forged = "schedule create cart --id change-1-0-end --at +1h --default on";
        operator.assert_refused(forged, "is kept for");

        operator.run("flag on cart --until +1h");
        assert_says(&operator.run("flag on cart"), "to all users' still runs");
    });
}
