//! What stands beside the result of a loaded test, in which the even users have control.

use featureops_proto::timestamp;
use featureops_simulation::story::Story;

use super::super::{DAY_MS, csv};
use super::{items, number};
use crate::stories::assert_says;

const USERS: usize = 4_000;

fn is_treated(user: usize) -> bool {
    user % 2 == 1
}

fn is_in_us(user: usize) -> bool {
    user % 4 < 2
}

/// From 0 to 9, evenly within each variant and country.
fn tenth(user: usize) -> usize {
    user / 4 % 10
}

fn start_ms(story: &Story) -> i64 {
    (story.now_ms() / DAY_MS - 20) * DAY_MS
}

fn exposed_ms(story: &Story, user: usize) -> i64 {
    start_ms(story) + user as i64 * 60_000
}

/// `total` is the value of a user's one event, if they have it.
fn load_events(story: &Story, event: &str, total: impl Fn(usize) -> Option<usize>) {
    let row = |user: usize| {
        let time = timestamp(exposed_ms(story, user) + 10_000);
        Some(format!("{user},{user},{time},{}", total(user)?))
    };
    story.operator().run(&format!(
        "event load {} --event {event} --replace --from {} --until now --settles 1m",
        csv(story, "id,user_id,time,total", (0..USERS).filter_map(row)),
        timestamp(start_ms(story))
    ));
}

fn load_exposures(story: &Story, options: &str) {
    let row = |user: usize| {
        format!(
            "{user},{},{},{}",
            timestamp(exposed_ms(story, user)),
            if is_treated(user) { "on" } else { "off" },
            if is_in_us(user) { "US" } else { "IN" }
        )
    };
    story.operator().run(&format!(
        "exposure load {} --experiment test {options}",
        csv(story, "user_id,time,variant,country", (0..USERS).map(row))
    ));
}

#[test]
fn a_segment_of_a_ratio_needs_a_change_in_its_own_ratio() {
    for gain_in_us in [0, 20] {
        Story::play(1, |story| {
            let operator = story.operator();
            operator.run("metric set basket --kind event-mean --event order --value total");

            // The variant brings more orders in both countries.
            load_events(story, "order", |user| {
                let usual = if is_in_us(user) { 100 } else { 20 };
                let gain = gain_in_us * usize::from(is_treated(user) && is_in_us(user));
                let orders = tenth(user) < if is_treated(user) { 8 } else { 5 };
                orders.then_some(usual + gain + user / 40 % 10)
            });
            load_exposures(story, "--metric basket");

            let search = &operator.json("experiment analyze test --segments")["segments"];
            let effects: Vec<f64> = items(&search["findings"])
                .iter()
                .map(|finding| {
                    let in_us = finding["conditions"][0]["value"] == "US";
                    number(&finding[if in_us { "effect" } else { "othersEffect" }])
                })
                .collect();

            assert_eq!(number(&search["units"]) as usize, USERS, "{search}");
            assert_eq!(effects.len(), usize::from(gain_in_us > 0), "{search}");
            assert!(effects.iter().all(|effect| (effect - 20.0).abs() < 1e-6));
        });
    }
}

#[test]
fn a_model_of_another_metric_gives_no_rule_for_a_variant_that_loses() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("metric set paid --event paid --direction higher");
        operator.run("metric set click --event click --direction higher");
        load_events(story, "paid", |user| {
            (tenth(user) < if is_treated(user) { 1 } else { 2 }).then_some(1)
        });
        load_events(story, "click", |user| {
            let gains = is_treated(user) && is_in_us(user);
            (tenth(user) < if gains { 6 } else { 2 }).then_some(1)
        });
        load_exposures(story, "--metric paid --secondary click");

        let model = operator.json("experiment uplift test --metric click");
        let report = &model["report"];
        assert_eq!(model["objection"], "HARM", "{model}");
        assert_eq!(report["heterogeneity"], true, "{report}");
        assert!(items(&report["rules"]).is_empty(), "{report}");
        assert_says(&report["summary"].to_string(), "cannot advise");
    });
}

#[test]
fn a_blocked_result_has_no_segments() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("metric set click --event click --direction higher");
        load_events(story, "click", |user| {
            let gains = is_treated(user) && is_in_us(user);
            (tenth(user) < if gains { 6 } else { 2 }).then_some(1)
        });
        load_exposures(story, "--metric click --share on=40");

        let search = &operator.json("experiment analyze test --segments")["segments"];
        assert!(items(&search["findings"]).is_empty(), "{search}");
        assert_says(&search["unavailable"].to_string(), "blocked");

        let sheet = operator.attempt("experiment uplift test --csv");
        assert_says(&sheet.stderr, "There is no advice");
    });
}
