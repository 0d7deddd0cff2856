//! `analyze` and `uplift` read a file's users, ids and columns alike.

use featureops_simulation::story::Story;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::Value;

use super::super::csv;
use super::{items, number};
use crate::stories::assert_says;
use crate::stories::generated::seeds;

const VARIANTS: [&str; 2] = ["control", "new"];

fn analyze(story: &Story, file: &str, options: &str) -> Value {
    story.operator().json(&format!(
        "analyze {file} --arm variant --control control --metric paid {options}"
    ))
}

fn uplift(story: &Story, file: &str, options: &str) -> Value {
    story.operator().json(&format!(
        "uplift {file} --treatment variant --outcome paid {options}"
    ))
}

#[track_caller]
fn assert_same_effect(analysis: &Value, uplift: &Value) {
    let plain = number(&analysis["metrics"][0]["absolute"]["estimate"]);
    let average = number(&uplift["average_effect"]["estimate"]);

    assert!((plain - average).abs() < 1e-9, "{plain} and {average}");
}

#[test]
fn a_column_that_the_variant_changed_is_named_and_hides_no_effect() {
    Story::play(1, |story| {
        // The variant brings clicks, and only those who click pay.
        let row = |user: usize| {
            let clicks = user / 2 % 10 < 2 + 2 * (user % 2);
            let pays = clicks && (user / 20).is_multiple_of(2);
            let variant = VARIANTS[user % 2];
            format!("{variant},{},{clicks},{}", user / 40 % 3, u8::from(pays))
        };
        let file = csv(story, "variant,tier,clicked,paid", (0..4_800).map(row));
        let analysis = analyze(story, &file, "--segment tier --segment clicked --discover");
        let cause = "different distributions of clicked";

        assert_says(&analysis["hygiene"].to_string(), cause);
        assert!(items(&analysis["discovered"]["findings"]).is_empty());

        for (options, features) in [("", 1), ("--features tier,clicked", 2)] {
            let report = uplift(story, &file, options);
            assert_same_effect(&analysis, &report);
            assert_says(&report["notes"].to_string(), cause);
            assert_eq!(items(&report["features"]).len(), features);
        }
        assert_says(
            &uplift(story, &file, "")["summary"].to_string(),
            "Serve 'new' to everyone",
        );
    });
}

#[test]
fn a_few_repeated_buyers_block_both_commands_until_the_users_are_named() {
    Story::play(1, |story| {
        let pays = |user: usize| (user / 2).is_multiple_of(10);
        let row = |user: usize| {
            let variant = VARIANTS[user % 2];
            let paid = u8::from(pays(user));
            format!(
                "{},{variant},{},{paid}",
                user * 7_919 % 10_007,
                user / 20 % 3
            )
        };
        // One row in a hundred repeats a buyer, at the end of the file.
        let repeated = (0..4_000).filter(|user| pays(*user) && user % 2 == 1);
        let rows = (0..4_000).chain(repeated.take(40)).map(row);
        let file = csv(story, "Customer ID,variant,tier,paid", rows);

        let decision = &analyze(story, &file, "")["decisions"][0];
        assert_eq!(decision["decision"], "blocked");
        for options in ["", "--features tier"] {
            let report = uplift(story, &file, options);
            assert_eq!(report["blocked"], true);
            assert_says(
                report["summary"].as_str().unwrap(),
                "--user-column 'Customer ID'",
            );
        }

        let named = "--user-column 'Customer ID'";
        let scores = story.file("scores.csv", "");
        let report = uplift(story, &file, &format!("{named} --scores {scores}"));
        assert_same_effect(&analyze(story, &file, named), &report);
        assert_eq!(report["blocked"], false);
        assert_eq!(report["features"], serde_json::json!(["tier"]));

        let scores = std::fs::read_to_string(scores).unwrap();
        let lines: Vec<&str> = scores.lines().collect();
        assert_eq!(lines.len(), 4_001);
        assert_eq!(
            lines[0],
            "uplift,propensity,look_alike,targeted,Customer ID"
        );
        assert!(lines[2].ends_with(",7919"), "{}", lines[2]);
    });
}

#[test]
fn repeats_are_found_under_other_usual_names() {
    Story::play(1, |story| {
        let row = |user: usize| {
            let paid = u8::from((user / 2).is_multiple_of(10));
            format!("u{user},{},{},{paid}", VARIANTS[user % 2], user / 20 % 3)
        };
        for name in ["user_pseudo_id", "Email"] {
            let header = format!("{name},variant,tier,paid");
            let file = csv(story, &header, (0..1_000).chain(0..20).map(row));
            assert_eq!(
                analyze(story, &file, "")["decisions"][0]["decision"],
                "blocked"
            );
            assert_eq!(uplift(story, &file, "")["blocked"], true);
        }

        // Here, the column says who got an e-mail.
        let rows = (0..1_000).map(|user| format!("{},{}", user % 2, row(user)));
        let file = csv(story, "email,name,variant,tier,paid", rows);
        assert_ne!(
            analyze(story, &file, "")["decisions"][0]["decision"],
            "blocked"
        );
    });
}

#[test]
fn users_in_both_variants_block_both_commands() {
    Story::play(1, |story| {
        // Every visit drew its own variant, and visits of the new one pay more often.
        let file_of = |column: &str, values: usize| {
            let row = |visit: usize| {
                let paid = u8::from(visit / 2 % 10 <= 3 * (visit % 2));
                let variant = VARIANTS[visit % 2];
                format!("v{},{variant},{},{paid}", visit % values, visit / 20 % 3)
            };
            csv(
                story,
                &format!("{column},variant,tier,paid"),
                (0..900).map(row),
            )
        };

        let file = file_of("visitor_id", 225);
        let analysis = analyze(story, &file, "");
        let cause = "visitor_id repeats a user in 675 rows and has 225 users in two variants";
        assert_eq!(analysis["decisions"][0]["decision"], "blocked");
        assert_says(&analysis["hygiene"].to_string(), cause);
        assert_says(&uplift(story, &file, "")["summary"].to_string(), cause);

        // Three units of measure are no users.
        let analysis = analyze(story, &file_of("unit", 3), "");
        assert_eq!(analysis["decisions"][0]["decision"], "ship");
    });
}

#[test]
fn scores_hold_no_formula_and_keep_other_ids_as_they_are() {
    Story::play(1, |story| {
        let odd_ids = ["=2*3", "@sum", "-2+5", "+4930123", "-8123", "\"a,b\""];
        let row = |user: usize| {
            let id = odd_ids
                .get(user)
                .map_or_else(|| format!("u{user}"), |id| (*id).to_owned());
            let paid = u8::from((user / 2).is_multiple_of(5));
            format!("{id},{},{},{paid}", VARIANTS[user % 2], user / 20 % 3)
        };
        let file = csv(story, "user_id,variant,tier,paid", (0..1_000).map(row));
        let scores = story.file("scores.csv", "");
        uplift(story, &file, &format!("--scores {scores}"));

        let mut reader = ::csv::Reader::from_path(scores).unwrap();
        let rows = reader.records().take(7);
        let ids: Vec<String> = rows.map(|row| row.unwrap()[4].to_owned()).collect();
        assert_eq!(
            ids,
            ["'=2*3", "'@sum", "'-2+5", "+4930123", "-8123", "a,b", "u6"]
        );
    });
}

#[test]
fn a_row_without_a_variant_counts_in_neither_command() {
    Story::play(1, |story| {
        let tested = (0..2_000).map(|user: usize| {
            let paid = u8::from(user / 2 % 10 <= user % 2);
            format!("u{user},{},{},{paid}", VARIANTS[user % 2], user / 20 % 3)
        });
        let untested = |user: usize| format!("u{user},,{},1", user / 20 % 3);
        let before = (0..600).map(untested);
        let after = (1_001..2_000).step_by(2).map(untested);
        let rows = before.chain(tested).chain(after);
        let file = csv(story, "user_id,variant,tier,paid", rows);

        let named = "--user-column user_id";
        let report = uplift(story, &file, named);
        assert_eq!(report["blocked"], false);
        assert_same_effect(&analyze(story, &file, named), &report);
    });
}

#[test]
fn uplift_learns_from_no_id_and_gives_none_an_order() {
    Story::play(1, |story| {
        // The variant helps in the stores from 3 up.
        let row = |user: usize| {
            let store = user / 20 % 4 + 1;
            let paid = u8::from(user / 2 % 10 < if user % 2 == 1 && store > 2 { 7 } else { 2 });
            let id = user * 7_919 % 10_007;
            format!("{id},{id}.5,{store},{},{paid}", VARIANTS[user % 2])
        };
        let header = "kunde,sessionId,store_id,variant,paid";
        let report = uplift(story, &csv(story, header, (0..2_000).map(row)), "");
        let rules = report["rules"].to_string();

        assert_eq!(report["features"], serde_json::json!(["store_id"]));
        assert!(
            rules.contains("store_id in") && !rules.contains(">="),
            "{rules}"
        );
    });
}

#[test]
fn a_table_reads_a_gain_as_the_recommendation_does() {
    Story::play(1, |story| {
        let variants = [("control", 200), ("a", 243), ("b", 200), ("c", 204)];
        let rows = variants.into_iter().flat_map(|(variant, paying)| {
            (0..2_000).map(move |user| format!("{variant},{}", u8::from(user < paying)))
        });
        let file = csv(story, "variant,paid", rows);
        let run = |options: &str| {
            story.operator().run(&format!(
                "analyze {file} --arm variant --control control --metric paid {options}"
            ))
        };

        assert_says(&run(""), "not significant after correcting");
        assert_says(&run(""), "after the correction over variants");
        assert_says(
            &run("--csv"),
            r#""inconclusive","not significant after the correction"#,
        );
        assert_says(&run("--arms a --csv"), r#""better","""#);
    });
}

/// Files and live experiments share the search and the model. A live result names only some of the search's findings.
#[test]
fn few_tests_without_an_effect_have_a_segment_or_a_rule() {
    Story::play(1, |story| {
        let mut tests = 0.0;
        let mut with_segment = 0.0;
        let mut with_rule = 0.0;

        for seed in seeds(featureops_testkit::count(4, 400)) {
            // Who pays depends on the plan and the tenure, and never on the variant.
            let rng = &mut StdRng::seed_from_u64(seed);
            let row = |user: u32| {
                let plan: u32 = rng.random_range(0..2);
                let tenure: u32 = rng.random_range(0..100);
                let rate = 0.05 + 0.1 * f64::from(plan) + 0.001 * f64::from(tenure);
                format!(
                    "{user},{},p{plan},c{},d{},{tenure},{}",
                    VARIANTS[rng.random_range(0..2)],
                    rng.random_range(0..4),
                    rng.random_range(0..2),
                    u8::from(rng.random_bool(rate))
                )
            };
            let header = "user_id,variant,plan,country,device,tenure,paid";
            let file = csv(story, header, (0..3_000).map(row));
            let options = "--segment plan --segment country --segment device --discover";
            let search = &analyze(story, &file, options)["discovered"];

            tests += 1.0;
            with_segment += f64::from(!items(&search["findings"]).is_empty());
            with_rule += f64::from(!items(&uplift(story, &file, "")["rules"]).is_empty());
        }

        println!("{tests} tests: {with_segment} with a segment, and {with_rule} with a rule");

        // 5%, and two standard errors.
        let limit = 0.05 * tests + 2.0 * f64::sqrt(0.05 * 0.95 * tests);
        assert!(with_segment <= limit && with_rule <= limit);
    });
}

#[test]
fn more_orders_make_no_segment_of_the_order_value() {
    Story::play(1, |story| {
        let row = |user: usize| {
            let (country, usual) = [("US", 100), ("IN", 20)][user / 2 % 2];
            let orders = usize::from(user / 4 % 10 < 5 + 3 * (user % 2));
            let total = orders * (usual + user / 40 % 10);
            format!("{},{country},{orders},{total}", VARIANTS[user % 2])
        };
        let file = csv(story, "variant,country,orders,total", (0..4_000).map(row));
        let search = &story.operator().json(&format!(
            "analyze {file} --arm variant --control control --metric basket=total:ratio/orders \
             --segment country --discover"
        ))["discovered"];

        assert_eq!(search["candidates"], 2, "{search}");
        assert!(items(&search["findings"]).is_empty(), "{search}");
    });
}

#[test]
fn users_without_an_order_count_in_both_commands() {
    Story::play(1, |story| {
        // The variant doubles the buyers, whose orders are a little smaller.
        let row = |user: usize| {
            let pays = user / 2 % 10 <= user % 2;
            let total = if pays { ["50", "45"][user % 2] } else { "" };
            format!("{},{},{total}", VARIANTS[user % 2], user / 20 % 3)
        };
        let file = csv(story, "variant,tier,paid", (0..1_200).map(row));
        let analysis = story.operator().json(&format!(
            "analyze {file} --arm variant --control control --metric paid:revenue"
        ));
        let report = uplift(story, &file, "");

        assert_same_effect(&analysis, &report);
        assert_says(&report["notes"].to_string(), "missing counts as 0");
    });
}

#[test]
fn uplift_names_a_split_that_blocks_the_analysis() {
    Story::play(1, |story| {
        for loses_users in [false, true] {
            let pays = |user: usize| user / 2 % 10 < 2;
            let is_lost = |user: usize| loses_users && user % 2 == 1 && user / 2 % 10 > 6;
            let row = |user: usize| {
                let paid = u8::from(pays(user));
                format!("{},{},{paid}", VARIANTS[user % 2], user / 20 % 3)
            };
            let rows = (0..1_200).filter(|user| !is_lost(*user)).map(row);
            let file = csv(story, "variant,tier,paid", rows);
            let notes = uplift(story, &file, "")["notes"].to_string();

            assert_eq!(notes.contains("--users 600,420"), loses_users, "{notes}");
            assert_eq!(notes.contains("mismatch"), loses_users, "{notes}");
        }
    });
}

#[test]
fn a_narrow_prior_at_the_planned_lift_has_the_power_as_its_assurance() {
    Story::play(1, |story| {
        for lift in ["0.1", "-0.1"] {
            let plan = story.operator().json(&format!(
                "design power --baseline .05 --lift {lift} --units 40000 --prior {lift},0.0001"
            ));
            let gap = number(&plan["assurance"]) - number(&plan["power"]);

            assert!(gap.abs() < 0.001, "{plan}");
        }
    });
}
