//! Experiments that last longer than the history keeps their rows.

use featureops_proto::timestamp;
use featureops_simulation::story::{DAY, HOUR, SECOND, Story};

use super::retention::{has_gap, inbox_item, remedy};
use super::{DAY_MS, csv, evaluate, status, totals};
use crate::stories::assert_says;

const LONG_TEST: &str = "experiment run checkout --name test --metric revenue --duration 46d";

fn prepare(story: &Story) {
    let operator = story.operator();
    operator.run("flag create checkout");
    operator.run("metric set revenue --event payment --value total --window 60d");
    operator.run("metric set signup --event signup");
}

/// All that a confirmed command prints.
fn said(story: &Story, line: &str) -> String {
    let output = story.operator().confirming().attempt(line);
    assert_eq!(output.exit_code, 0, "{line}: {}", output.stderr);
    output.stderr + &output.stdout
}

fn pass_days(story: &Story, days: u32) {
    for _ in 0..days {
        story.jump(DAY);
        story.wait(SECOND);
    }
}

/// Runs the inbox's command, which must end the warning.
fn heed(story: &Story, reason: &str) {
    let item = inbox_item(story).unwrap();
    assert_eq!(item.reason, reason);
    assert!(!said(story, &remedy(&item.next_step).unwrap()).contains("warning"));
    assert_eq!(inbox_item(story), None);
}

#[test]
fn a_test_of_106_days_warns_at_its_start_and_gets_its_result_after_the_remedy() {
    Story::play(1, |story| {
        prepare(story);
        let start = timestamp(story.now_ms());
        assert_eq!(story.operator().attempt(LONG_TEST).exit_code, 4);
        let warning = said(story, LONG_TEST);
        assert_says(&warning, "needs 109 days of history");
        assert_says(&warning, "first rows on 2026-04-01");
        assert_says(&warning, "history set --retention 130d");
        assert_says(
            &story.operator().attempt("doctor").stdout,
            "will lose events",
        );

        (0..40).for_each(|user| drop(evaluate(story, &user.to_string())));
        story.wait(5 * SECOND);
        let paid = timestamp(story.now_ms() + DAY_MS);
        pass_days(story, 89);
        for line in ["experiment status test", "experiment analyze test"] {
            assert_says(&said(story, line), "history set --retention 150d");
        }
        heed(story, "outlasts_history");

        pass_days(story, 20);
        let rows = (0..40).map(|user| format!("{user},{user},{paid},10"));
        let file = csv(story, "id,user_id,time,total", rows);
        story.operator().run(&format!(
            "event load {file} --event payment --replace --from {start} --until now"
        ));
        assert_eq!(totals(story).iter().sum::<f64>(), 400.0);
        assert_eq!(inbox_item(story), None);

        pass_days(story, 28);
        heed(story, "history_expires");
    });
}

#[test]
fn a_dry_run_and_a_change_request_warn_before_the_start() {
    Story::play(1, |story| {
        prepare(story);
        for line in [
            format!("{LONG_TEST} --dry-run"),
            format!("change submit --id long --reason Prices -- {LONG_TEST}"),
            "change show long".to_owned(),
        ] {
            assert_says(&said(story, &line), "history set --retention 130d");
        }
    });
}

#[test]
fn a_longer_window_and_each_lower_retention_warn() {
    Story::play(1, |story| {
        prepare(story);
        let start = "experiment run checkout --name test --metric signup --duration 46d";
        assert_eq!(remedy(&said(story, start)), None);
        assert_eq!(remedy(&said(story, "history set --retention 56d")), None);
        assert_eq!(inbox_item(story), None);

        for line in [
            "history set --retention 55d",
            "history set --retention 50d",
            "experiment add-metric test revenue",
        ] {
            assert_says(&said(story, line), "history set --retention");
        }
        assert_eq!(remedy(&said(story, "history set --retention 60d")), None);

        // Neither reason hides the other.
        story.operator().run("experiment pause test");
        assert_says(&inbox_item(story).unwrap().detail, "test is paused");
        heed(story, "outlasts_history");
    });
}

#[test]
fn a_test_that_no_retention_can_hold_is_told_to_close_sooner() {
    Story::play(1, |story| {
        prepare(story);
        let warning = said(story, &LONG_TEST.replace("46d", "360d"));
        assert_says(&warning, "featureops experiment close test");

        story.operator().run(&remedy(&warning).unwrap());
        assert_eq!(remedy(&inbox_item(story).unwrap().next_step), None);
        story.operator().run("experiment close test");
        assert_eq!(inbox_item(story), None);
    });
}

#[test]
fn a_size_limit_that_an_experiment_nearly_fills_warns() {
    Story::play(1, |story| {
        let operator = story.operator();
        prepare(story);
        operator.run("experiment run checkout --name test --metric signup");
        story.wait(5 * SECOND);
        let time = timestamp(story.now_ms());
        let rows = (0..60_000).map(|user| format!("{user},{user},{time},{user}"));
        let file = csv(story, "id,user_id,time,total", rows);
        operator.run(&format!("event load {file} --event payment"));
        operator.run("history flush");
        assert_eq!(inbox_item(story), None);

        assert_says(
            &said(story, "history set --max-size 1MiB --dry-run"),
            "history set --max-size",
        );
        let bytes: u64 = operator.json("history status")["bytes"]
            .as_str()
            .unwrap()
            .parse()
            .unwrap();
        let settings = featureops_proto::v1::HistorySettings {
            enabled: true,
            max_bytes: bytes / 9 * 10,
            ..Default::default()
        };
        let request = featureops_proto::v1::SetHistoryRequest {
            settings: Some(settings),
            ..Default::default()
        };
        operator.call(request).unwrap();
        heed(story, "history_full");
    });
}

#[test]
fn a_loaded_experiment_needs_only_the_history_since_its_loads() {
    Story::play(1, |story| {
        let operator = story.operator();
        prepare(story);
        let start_ms = story.now_ms();
        let start = timestamp(start_ms);
        let load = || {
            let time = timestamp(start_ms + DAY_MS);
            let rows = (0..40).map(|user| format!("{user},{user},{time},10"));
            let period = format!("--replace --from {start} --until now");
            let file = csv(story, "id,user_id,time,total", rows);
            operator.run(&format!("event load {file} --event payment {period}"));

            let rows = (0..40).map(|user| format!("{user},{start},{}", ["off", "on"][user % 2]));
            let file = csv(story, "user_id,time,variant", rows);
            said(
                story,
                &format!("exposure load {file} --experiment test --metric revenue {period}"),
            )
        };

        // The history has other files of the experiment's time, and deletes them on day 92.
        pass_days(story, 2);
        let rows = [format!("1,1,{start}")];
        let file = csv(story, "id,user_id,time", rows);
        operator.run(&format!("event load {file} --event signup"));
        operator.run("history flush");
        pass_days(story, 83);

        assert_eq!(remedy(&load()), None);

        pass_days(story, 10);
        assert_eq!(totals(story), [200.0, 200.0]);
        assert_eq!(inbox_item(story), None);
        assert_says(
            &said(story, "history set --retention 5d"),
            "history set --retention",
        );
        story.skip(HOUR);
        assert!(has_gap(&status(story).result.unwrap()));

        operator.run("history set --retention 120d");
        load();
        assert_eq!(totals(story), [200.0, 200.0]);
    });
}

#[test]
fn the_load_that_creates_an_experiment_warns() {
    Story::play(1, |story| {
        prepare(story);
        story.operator().run("history set --retention 30d");
        let time = timestamp(story.now_ms() - DAY_MS);
        let rows = (0..40).map(|user| format!("{user},{time},{}", ["off", "on"][user % 2]));
        let file = csv(story, "user_id,time,variant", rows);

        let load = format!("exposure load {file} --experiment test --metric revenue");
        assert_says(&said(story, &load), "history set --retention");
        heed(story, "outlasts_history");
    });
}
