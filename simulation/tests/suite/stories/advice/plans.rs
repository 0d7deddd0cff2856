//! Plans of a test from a file or from live traffic, against plain counts; and what lists and ratios state.

use std::fmt::Write as _;

use featureops_proto::v1::{EvaluateRequest, Outcome};
use featureops_simulation::story::{DAY, HOUR, SECOND, Story};
use serde_json::Value;

use super::traffic::{evaluation, event, report};
use crate::stories::assert_says;

#[track_caller]
fn assert_near(found: &Value, expected: f64, tolerance: f64) {
    let found = found.as_f64().unwrap();
    assert!(
        (found / expected - 1.0).abs() <= tolerance,
        "{found}, not {expected}"
    );
}

/// Exposes users to the flag `menu`. Every fourth is German.
fn visit(story: &Story, users: std::ops::Range<usize>) {
    for user in users {
        let country = if user.is_multiple_of(4) { "DE" } else { "FR" };
        let request = EvaluateRequest {
            environment: "production".into(),
            flag: "menu".into(),
            context: evaluation("menu", user, &[("country", country)]).context,
            ..Default::default()
        };
        story.operator().call(request).unwrap();
    }
    story.wait(2 * SECOND);
}

#[test]
fn a_file_of_orders_gives_the_size_and_the_duration() {
    Story::play(1, |story| {
        // On each of 20 days, 50 of 1,000 new visitors order for 40. Each orders again after a day and, too late to count, after eight.
        let mut orders = "user_id,time,total\n".to_owned();
        for day in 1..=20 {
            for buyer in 0..50 {
                for later in [day, day + 1, day + 8].into_iter().filter(|day| *day <= 20) {
                    writeln!(orders, "u{day}-{buyer},2026-03-{later:02}T10:00:00Z,40").unwrap();
                }
            }
        }
        let file = story.file("orders.csv", orders);
        let person = story.operator();
        let command = format!("design sample-size --lift 10% --file {file}");

        let rate = person.json(&format!("{command} --visitors 20000"));
        let typed = person.json("design sample-size --lift 10% --baseline 5% --daily 1000");
        assert_eq!(rate["users"], typed["users"]);
        let days = typed["users"].as_f64().unwrap() / 1_000.0;
        for plan in [&rate, &typed] {
            assert_near(&plan["duration"]["days"], days, 1e-9);
            assert_near(&plan["duration"]["days_to_verdict"], days + 7.0, 1e-9);
        }

        let revenue = person.json(&format!(
            "{command} --visitors 20000 --value total --share 25%"
        ));
        assert_near(&revenue["measured"]["mean"], 4.0, 1e-9);
        assert_near(&revenue["measured"]["sd"], 304.0_f64.sqrt(), 1e-9);
        assert_near(
            &revenue["duration"]["days"],
            revenue["users"].as_f64().unwrap() / 250.0,
            1e-9,
        );

        for (options, cause) in [
            ("--value total", "--visitors"),
            ("--visitors 10", "more than --visitors"),
            ("--visitors 20000 --window 30d", "shorter --window"),
            ("--visitors 20000 --value totl", "totl"),
        ] {
            let refused = person.attempt(&format!("{command} {options}"));
            assert_eq!(refused.exit_code, 2);
            assert_says(&refused.stderr, cause);
        }

        let single = person.run("design duration --units 10000 --daily 500");
        assert_says(&single, "20 days to enroll the users");
    });
}

#[test]
fn the_event_history_gives_a_plan_for_one_country() {
    Story::play(2, |story| {
        let person = story.operator();
        person.run("flag create menu");
        person.run("metric set order --kind proportion --window 2d");
        let command = "design sample-size --metric order --lift 20%";
        assert_says(&person.attempt(command).stderr, "no baseline for order");

        // A quarter of the users are German, and a fifth of those order. Nobody else does.
        let country = |user: usize| if user.is_multiple_of(4) { "DE" } else { "FR" };
        let reads = (0..2_000).map(|user| evaluation("menu", user, &[("country", country(user))]));
        let orders = (0..2_000).step_by(20).map(|user| event("order", user));
        report(story, reads.collect(), Vec::new());
        report(story, Vec::new(), orders.collect());

        assert_near(&person.json(command)["measured"]["mean"], 0.05, 1e-9);
        let plan = person.json(&format!(r#"{command} --for 'country = "DE"' --share 20%"#));
        assert_near(&plan["measured"]["mean"], 0.2, 1e-9);
        let days = plan["users"].as_f64().unwrap() / 100.0;
        assert_near(&plan["duration"]["days_to_verdict"], days + 2.0, 0.1);

        let unknown = person.attempt(&format!(r#"{command} --for 'country = "JP"'"#));
        assert_says(&unknown.stderr, "country = DE");
    });
}

#[test]
fn a_test_on_a_share_gives_the_traffic_of_its_whole_audience() {
    Story::play(3, |story| {
        let person = story.operator();
        person.run("flag create menu");
        person.run("experiment run menu --metric order --window 1h --share 50%");
        for day in 0..3 {
            let users = day * 600..(day + 1) * 600;
            visit(story, users.clone());
            let orders = users.step_by(5).map(|user| event("order", user));
            report(story, Vec::new(), orders.collect());
            story.skip(DAY);
        }

        let plan = person.json("design sample-size --metric order --lift 20%");
        assert_near(&plan["measured"]["mean"], 0.2, 0.25);
        assert_near(
            &plan["duration"]["days"],
            plan["users"].as_f64().unwrap() / 600.0,
            0.1,
        );
    });
}

#[test]
fn the_days_before_a_raise_do_not_count_as_traffic() {
    Story::play(7, |story| {
        let person = story.operator();
        let command = "design sample-size --metric order --lift 20%";
        person.run("flag create menu");
        person.run("experiment run menu --metric order --window 1h --share 25%");
        for day in 0..6 {
            if day == 3 {
                person.run("experiment layer-share menu-test 100%");
                assert_says(&person.run(command), "not known by the day");
                story.skip(2 * HOUR);
            }
            let users = day * 400..(day + 1) * 400;
            visit(story, users.clone());
            let orders = users.step_by(5).map(|user| event("order", user));
            report(story, Vec::new(), orders.collect());
            story.skip(DAY);
        }

        let plan = person.json(command);
        assert_near(
            &plan["duration"]["days"],
            plan["users"].as_f64().unwrap() / 400.0,
            0.1,
        );
    });
}

#[test]
fn users_without_the_attribute_are_outside_the_audience() {
    Story::play(8, |story| {
        let person = story.operator();
        person.run("flag create menu");
        person.run("metric set order --kind proportion --window 2d");

        // Only a fifth of the users have a plan, and half of those have the plan pro.
        let read = |user: usize| match user % 10 {
            0 => evaluation("menu", user, &[("plan", "pro")]),
            1 => evaluation("menu", user, &[("plan", "free")]),
            _ => evaluation("menu", user, &[]),
        };
        let orders = (0..2_000).step_by(50).map(|user| event("order", user));
        report(story, (0..2_000).map(read).collect(), Vec::new());
        report(story, Vec::new(), orders.collect());

        let plan =
            person.json(r#"design sample-size --metric order --lift 20% --for 'plan = "pro"'"#);
        let days = plan["users"].as_f64().unwrap() / 200.0;
        assert_near(&plan["duration"]["days"], days, 0.1);
    });
}

#[test]
fn a_plan_names_separators_stray_rows_and_mixed_events() {
    Story::play(9, |story| {
        let person = story.operator();
        let typed = "design sample-size --lift 10% --baseline 5% --daily";
        for daily in ["4,000", "12,500", "4,100,3,050"] {
            let refused = person.attempt(&format!("{typed} {daily}"));
            assert_eq!(refused.exit_code, 2);
            assert_says(&refused.stderr, "thousands separator");
        }
        for daily in ["4100,3900", "50,60", "900,810,730,655", "99,101,98,103"] {
            person.run(&format!("{typed} {daily}"));
        }
        let warned = person.attempt("design duration --units 9000 --daily 12,500");
        assert_eq!(warned.exit_code, 0);
        assert_says(&warned.stderr, "thousands separator");

        let plan = |name: &str, last_row: &str| {
            let mut rows = "user_id,date,event\n".to_owned();
            for user in 0..200 {
                writeln!(rows, "u{user},2026-03-{:02},order", 1 + user / 10).unwrap();
            }
            let file = story.file(name, rows + last_row);
            person.attempt(&format!(
                "design sample-size --lift 10% --file {file} --visitors 20,000"
            ))
        };
        let plain = plan("plain.csv", "").stdout;
        assert_says(&plain, "from user_id, and times from date");
        assert!(!plain.contains("no row between"), "{plain}");
        assert_says(
            &plan("stray.csv", "tester,2025-11-01,order\n").stdout,
            "no row between 2025-11-01 and 2026-03-01",
        );
        assert_says(
            &plan("mixed.csv", "u1,2026-03-02,view\n").stderr,
            "'view' after 'order'",
        );
        assert_says(&plan("slip.csv", "u1,soon,order\n").stderr, "line 202");
    });
}

#[test]
fn four_counts_give_the_answer_of_a_file_of_sums() {
    Story::play(4, |story| {
        let person = story.operator();
        let sums = r#"{"control": {"type": "proportion", "n": 2400, "sum": 120}, "treatment": {"type": "proportion", "n": 2380, "sum": 150}}"#;
        let file = story.file("sums.json", sums);
        assert_eq!(
            person.json("analyze --counts 120/2,400 150/2380"),
            person.json(&format!("analyze --stats {file}"))
        );

        for counts in [
            "2400/120 2380/150",
            "1,5/20 3/20",
            "120/2400",
            "1/9 2/9 --cap 3",
        ] {
            let refused = person.attempt(&format!("analyze --counts {counts}"));
            assert_eq!(refused.exit_code, 2, "{counts}");
        }
    });
}

#[test]
fn a_ratio_shows_its_denominator_and_the_windows_that_count() {
    Story::play(5, |story| {
        let person = story.operator();
        for line in [
            "flag create menu",
            "metric set revenue --event order --kind mean --window 1h",
            "metric set orders --event order --kind count --window 2h",
        ] {
            person.run(line);
        }
        let define = "metric set basket --kind ratio --numerator revenue --denominator orders";
        assert_eq!(person.attempt(define).stderr, "");
        let warned = person.attempt(&format!("{define} --window 30d")).stderr;
        assert_says(
            &warned,
            "no effect, because a ratio uses the windows of its parts",
        );
        assert_says(&person.run("metric get basket"), "revenue 1h, orders 2h");
        assert_says(&person.run("metric list"), "1h / 2h");
        let preview = person.run("experiment run menu --metric basket --dry-run");
        assert_says(&preview, "first possible 2h after the start");

        person.run("experiment run menu --metric basket");
        visit(story, 0..200);
        let order = |user| Outcome {
            value: Some(30.0),
            ..event("order", user)
        };
        report(
            story,
            Vec::new(),
            (0..200).chain(0..200).map(order).collect(),
        );
        story.skip(5 * HOUR);

        let status = person.json("experiment status menu-test");
        let users = &status["result"]["metrics"][0]["cells"][0]["users"];
        let users: u64 = users.as_str().unwrap().parse().unwrap();
        let counts = format!(" / {} from {users} users", 2 * users);
        assert_says(&person.run("experiment status menu-test"), &counts);
    });
}

#[test]
fn lists_have_a_test_at_its_stop_and_count_its_winners_once() {
    Story::play(6, |story| {
        let person = story.operator();
        let past = "experiment,variant,metric,lift,se\n\
            banner,big,order,0.3,0.01\nbanner,bold,order,0.2,0.01\nfooter,short,order,0.0,0.01\n";
        person.run(&format!("memory import {}", story.file("past.csv", past)));
        person.run("flag create menu");
        person.run("experiment run menu --metric order --hypothesis '=Shorter, clearer'");
        person.run("experiment stop menu-test");

        for (list, experiments) in [
            ("experiment summary list", 1),
            ("experiment find", 3),
            ("memory search", 3),
        ] {
            assert_says(&person.run(list), "menu-test");
            let sheet = person.run(&format!("{list} --csv"));
            assert_eq!(sheet.lines().count(), 1 + experiments, "{sheet}");
            assert_says(
                &sheet,
                r#""menu-test","stopped","","menu","'=Shorter, clearer"#,
            );
        }
        assert_says(
            &person.attempt("memory search --csv --limit 1").stderr,
            "leaves out 2",
        );

        for line in ["memory stats", "ask 'What is our win rate?'"] {
            assert_says(&person.run(line), "Of 3 ended experiments, 1 won (33%)");
        }
        assert_says(
            &person.run("memory search"),
            "1 of these 3 experiments had a winner",
        );
        assert_eq!(person.json("memory search")["wins"], 2);
    });
}
