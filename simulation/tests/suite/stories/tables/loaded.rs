//! Experiments that another system assigned follow their rows.

use featureops_proto::timestamp;
use featureops_proto::v1::experiment_result::Reading;
use featureops_simulation::story::Story;

use super::{DAY_MS, HOUR_MS, csv, status, totals};
use crate::stories::assert_says;

/// 2025-12-01. Each day has 200 new users.
const START_MS: i64 = 1_764_547_200_000;
const WHOLE_PERIOD: &str = "--replace --from 2025-12-01 --until now";

fn time_ms(user: i64) -> i64 {
    START_MS + user * DAY_MS / 200
}

fn variant(is_treated: bool) -> &'static str {
    if is_treated { "on" } else { "off" }
}

fn load_exposures(story: &Story, is_treated: fn(i64) -> bool, options: &str) -> String {
    let row = |user| {
        format!(
            "{user},{},{},{}",
            timestamp(time_ms(user)),
            variant(is_treated(user)),
            user % 3
        )
    };
    let file = csv(story, "user_id,time,variant,store", (0..2_400).map(row));
    story.operator().run(&format!(
        "exposure load {file} --experiment test --metric revenue {WHOLE_PERIOD} {options}"
    ))
}

fn load_orders(story: &Story, buys: fn(&i64) -> bool) {
    let operator = story.operator();
    operator.run("metric set revenue --event order --value total --window 1d");
    let row = |user| format!("{user},{user},{},10", timestamp(time_ms(user) + 60_000));
    let file = csv(
        story,
        "id,user_id,time,total",
        (0..2_400).filter(buys).map(row),
    );
    operator.run(&format!("event load {file} --event order {WHOLE_PERIOD}"));
}

#[test]
fn a_changing_split_is_blocked_until_it_is_called_a_ramp() {
    Story::play(1, |story| {
        // Everyone buys less often once the variant has more users.
        load_orders(story, |user| {
            user / 10 % 4 < if *user < 1_200 { 3 } else { 1 }
        });
        let is_treated = |user| user % if user < 1_200 { 10 } else { 2 } == 0;
        let loaded = load_exposures(story, is_treated, "--share on=30");
        assert_says(&loaded, "ramped until 2025-12-07");
        assert_says(&loaded, "--ramped-until");
        assert_says(
            &story.operator().run("experiment status test"),
            "--ramped-until",
        );

        assert_eq!(status(story).result.unwrap().reading(), Reading::Blocked);

        load_exposures(story, is_treated, "--ramped-until 2025-12-07");
        let result = status(story).result.unwrap();
        assert_eq!(
            (result.reading(), &result.warnings),
            (Reading::Inconclusive, &Vec::new())
        );

        assert!(
            result.metrics[0].cells[1].lift().abs() < 0.01,
            "{}",
            result.headline
        );
    });
}

#[test]
fn an_end_a_dimension_and_a_cap_can_be_added_later() {
    Story::play(1, |story| {
        let operator = story.operator();
        load_orders(story, |user| user % 8 < 2);
        let is_treated = |user| user % 2 == 1;
        load_exposures(story, is_treated, "--hypothesis 'Fewer steps sell more'");
        assert_eq!(totals(story), [3_000.0, 3_000.0]);

        operator.run("metric set revenue --event order --value total --window 1d --cap 4");
        assert_eq!(totals(story), [1_200.0, 1_200.0]);
        load_exposures(
            story,
            is_treated,
            "--dimension store --ended 2025-12-06T23:59:00Z",
        );

        story.restart_after(featureops_simulation::story::MINUTE);
        let edited = status(story);
        assert_eq!(edited.result.unwrap().enrolled_users, 1_200);
        assert_eq!(
            edited.experiment.unwrap().hypothesis,
            "Fewer steps sell more"
        );

        assert_eq!(
            operator.json("experiment query test --by store")["rows"]
                .as_array()
                .unwrap()
                .len(),
            6
        );

        operator.run("experiment stop test");
        let unshipped = operator.json("experiment find --not-shipped").to_string();
        assert!(!unshipped.contains("Fewer steps"), "{unshipped}");
        assert!(unshipped.contains("no record of shipping"), "{unshipped}");

        let one_look = operator.run("experiment analyze test --method fixed");
        assert!(!one_look.to_lowercase().contains("blocked"), "{one_look}");
    });
}

#[test]
fn a_visitor_who_signs_in_and_is_exposed_again_counts_once() {
    Story::play(1, |story| {
        load_orders(story, |user| user % 4 < 2);
        let rows = |user: i64| {
            let row = |id: &str, ms| {
                format!(
                    "Checkout Test,{id},v{user},{},{}",
                    timestamp(time_ms(user) + ms),
                    variant(user % 2 == 1)
                )
            };

            [
                row("", 0),
                row(&user.to_string(), HOUR_MS),
                format!("Other,,v{user},2025-12-01,blue"),
            ]
        };

        let file = csv(
            story,
            "EXPERIMENT_NAME,USER_ID,ANONYMOUS_ID,TIME,VARIANT",
            (0..400).flat_map(rows),
        );

        let output = story.operator().run(&format!(
            "exposure load {file} --experiment test --named 'Checkout Test' --metric revenue"
        ));
        assert_says(
            &output,
            "took the user from USER_ID, visitor from ANONYMOUS_ID, time from TIME",
        );

        assert_eq!(status(story).result.unwrap().enrolled_users, 400);
        assert_eq!(totals(story), [1_000.0, 1_000.0]);
    });
}

#[test]
fn a_period_without_a_load_of_exposures_is_named() {
    Story::play(1, |story| {
        load_orders(story, |user| user % 4 < 2);
        let load_day = |day: i64| {
            let row = |user| {
                format!(
                    "{user},{},{}",
                    timestamp(time_ms(user)),
                    variant(user % 2 == 1)
                )
            };

            let file = csv(
                story,
                "user_id,time,variant",
                (200 * day..200 * (day + 1)).map(row),
            );

            let [from, until] = [day, day + 1].map(|day| timestamp(START_MS + day * DAY_MS));
            story.operator().run(&format!("exposure load {file} --experiment test --metric revenue --replace --from {from} --until {until}"))
        };

        load_day(0);
        assert_says(
            &load_day(2),
            "no load has covered the exposures from 2025-12-02T00:00:00Z until 2025-12-03T00:00:00Z",
        );

        load_day(1);
        assert_eq!(totals(story), [1_500.0, 1_500.0]);
    });
}

#[test]
fn local_times_and_guests_are_named_and_can_be_loaded_again() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run(
            r#"metric set revenue --event order --value total --window 1h --where 'region = "NA"'"#,
        );
        load_exposures(story, |user| user % 2 == 1, "");
        let local = |user| {
            timestamp(time_ms(user) + 9 * HOUR_MS + 60_000)
                .to_string()
                .replace('Z', "")
        };

        let rows = (0..2_400)
            .map(|user| format!("{user},{user},{},1,NA", local(user)))
            .chain([format!("guest,,{},1,NA", local(9))]);
        let load = format!(
            "event load {} --event order {WHOLE_PERIOD}",
            csv(story, "id,user_id,time,total,region", rows)
        );

        assert_says(&operator.attempt(&load).stderr, "--skip-guests");
        assert_says(
            &operator.run(&format!("{load} --skip-guests")),
            "were read as UTC",
        );

        assert_eq!(totals(story), [0.0, 0.0]);
        assert_says(
            &operator.run(&format!("{load} --skip-guests --time-zone +09:00")),
            "skipped 1 row of guests",
        );

        assert_eq!(totals(story), [1_200.0, 1_200.0]);
    });
}

#[test]
fn a_table_of_sign_ins_must_be_complete_only_where_it_links_users() {
    for (prefix, is_needed) in [("v", true), ("", false)] {
        Story::play(1, |story| {
            let operator = story.operator();
            load_orders(story, |user| user % 4 < 2);
            let exposure = |user| {
                format!(
                    "{prefix}{user},{},{}",
                    timestamp(time_ms(user)),
                    variant(user % 2 == 1)
                )
            };

            let file = csv(story, "user_id,time,variant", (0..800).map(exposure));
            operator.run(&format!(
                "exposure load {file} --experiment test --metric revenue"
            ));
            let is_blocked_after = |from: &str, until: &str| {
                let file = csv(
                    story,
                    "user_id,anonymous_id,time",
                    (0..800).map(|user| format!("{user},v{user},{}", timestamp(time_ms(user)))),
                );

                operator.run(&format!("event load {file} --event sign-in --keep-unmatched --replace --from {from} --until {until}"));
                operator
                    .run("experiment analyze test")
                    .contains("covered 'sign-in'")
            };

            assert_eq!(is_blocked_after("2025-12-01", "2025-12-02"), is_needed);
            assert_eq!(is_blocked_after("2025-12-03", "now"), is_needed);
            assert!(!is_blocked_after("2025-12-02", "2025-12-03"));
            assert_eq!(totals(story), [2_000.0, 2_000.0]);
        });
    }
}

#[test]
fn past_files_show_a_skipped_day_and_a_value_from_another_column() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("metric set revenue --event order --kind mean --window 1d");
        load_exposures(story, |user| user % 2 == 1, "");
        let load_day = |day: i64, last_column: &str| {
            let rows = (200 * day..200 * (day + 1))
                .map(|user| format!("{user},{user},{},10,8", timestamp(time_ms(user))));
            operator.run(&format!(
                "event load {} --event order",
                csv(story, &format!("id,user_id,time,total,{last_column}"), rows)
            ))
        };

        load_day(0, "items");
        assert_says(
            &load_day(2, "items"),
            "no load has covered 'order' from 2025-12-01T23:52:00Z",
        );

        load_day(1, "items");
        assert_eq!(totals(story), [3_000.0, 3_000.0]);
        assert_says(
            &load_day(3, "revenue"),
            "were loaded without the column revenue",
        );
    });
}
