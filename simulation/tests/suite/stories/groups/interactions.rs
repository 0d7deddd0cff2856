//! A result is broken down by another experiment's variants, with a test of the difference in effect.

use featureops_proto::{timestamp, v1};
use featureops_simulation::story::{HOUR, SECOND, Story};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::{EXPERIMENT, Team, evaluate, events, refusal, track, visit};
use crate::stories::assert_says;
use crate::stories::matrix::doors::Browser;

fn start_both(story: &Team<'_>) {
    let operator = &story.admin;
    operator.run("metric set bought --kind proportion --window 1h");
    for (flag, name) in [("checkout", "test"), ("banner", "other")] {
        operator.run(&format!("flag create {flag}"));
        operator.run(&format!(
            "experiment run {flag} --name {name} --metric bought"
        ));
    }
}

/// With `events` in place of the history's.
fn interaction(story: &Team<'_>, events: Vec<v1::Outcome>) -> v1::Interaction {
    let request = v1::QueryExperimentRequest {
        name: EXPERIMENT.to_owned(),
        by_experiment: "other".to_owned(),
        events,
        ..Default::default()
    };
    story.admin.call(request).unwrap().interaction.unwrap()
}

#[test]
fn an_interaction_is_told_with_the_overlap() {
    Story::play(1, |story| {
        let story = &Team::new(story);
        let ada = &story.admin;
        start_both(story);
        let checkout = visit(story, "checkout", 0..2_000);
        let banner = visit(story, "banner", 0..1_500);
        visit(story, "banner", 5_000..5_100);
        let has_both = |user: usize| checkout[user] && banner.get(user) == Some(&true);
        let buys = |user: &usize| user % 7 < if has_both(*user) { 4 } else { 1 };
        track(story, "bought", (0..2_000).filter(buys));

        let query = "experiment query test --by-experiment other";
        assert_says(&ada.run(query), "Too few users with a complete window");
        story.skip(2 * HOUR);

        let mut browser = Browser::sign_in(story, ada);
        let page = browser.read("experiments/test/explore?experiment=other");
        for text in [ada.run(query), page] {
            assert_says(&text, "The effect depends on the variant of other.");
            assert_says(&text, "1,500 of 2,000 users");
            assert_says(&text, "which has 1,600 users");
            assert_says(&text, "(not in other)");
        }

        let answer = ada.json(query);
        let mut rows = answer["rows"].as_array().unwrap().iter();
        let both = rows.find(|row| row["segment"] == "on" && row["variant"] == "on");
        assert_eq!(
            both.unwrap()["users"],
            (0..2_000).filter(|user| has_both(*user)).count()
        );

        ada.run("flag create team");
        ada.run("experiment run team --metric bought --randomize-by accountId");
        for (options, expected) in [
            ("--by-experiment othr", "is no experiment"),
            ("--by-experiment test", "the experiment itself"),
            ("--by-experiment team-test", "randomized by accountId"),
            ("--by-experiment other --sql duckdb", "only on the node"),
        ] {
            let line = format!("experiment query test {options}");
            assert_says(&refusal(story, &line), expected);
        }

        let outsider = ada.invite("outsider", "--role view --flags checkout");
        outsider.run("experiment query test");
        assert_ne!(outsider.attempt(query).exit_code, 0);
    });
}

#[test]
fn a_visitor_is_found_in_an_experiment_that_they_met_after_signing_in() {
    Story::play(2, |story| {
        let story = &Team::new(story);
        start_both(story);
        for user in 0..100 {
            let visitor = format!("visitor-{user}");
            let key = user.to_string();
            evaluate(story, "checkout", &[("targetingKey", visitor.as_str())]);
            story.wait(SECOND);
            let ids = [
                ("targetingKey", key.as_str()),
                ("anonymousId", visitor.as_str()),
            ];
            evaluate(story, "checkout", &ids);
            evaluate(story, "banner", &ids[..1]);
        }

        story.wait(10 * SECOND);
        let found = interaction(story, Vec::new());
        assert_eq!([found.users, found.shared_users], [100, 100]);
    });
}

/// The reference is statsmodels 0.15 on the same rows: `ols("bought ~ test * other").fit(cov_type="HC0")`.
#[test]
fn the_difference_in_effect_equals_a_regression() {
    Story::play(3, |story| {
        let story = &Team::new(story);
        let operator = &story.admin;
        let period = "--replace --from 2025-12-01 --until now";
        let time = |user: i64| timestamp(1_764_547_200_000 + user * 60_000);
        operator.run("metric set bought --kind proportion --window 1d");

        for (name, step) in [("test", 1), ("other", 2)] {
            let row = |user: i64| {
                let variant = if user / step % 2 == 1 { "on" } else { "off" };
                format!("{user},{},{variant}\n", time(user))
            };
            let rows: String = (0..4_000).map(row).collect();
            let file = story.file("exposures.csv", format!("user_id,time,variant\n{rows}"));
            operator.run(&format!(
                "exposure load {file} --experiment {name} --metric bought {period}"
            ));
        }

        let buys = |user: &i64| user / 4 % 50 < [10, 11, 10, 15][*user as usize % 4];
        let row = |user: i64| format!("{user},{user},{}\n", time(user + 1));
        let rows: String = (0..4_000).filter(buys).map(row).collect();
        let file = story.file("orders.csv", format!("id,user_id,time\n{rows}"));
        operator.run(&format!("event load {file} --event bought {period}"));

        let found = interaction(story, Vec::new());
        let test = &found.tests[0];
        assert!((test.difference() - 0.08).abs() < 1e-9, "{test:?}");
        assert!(
            (test.standard_error() - 0.026_487_733).abs() < 1e-6,
            "{test:?}"
        );
    });
}

/// Each simulated test draws new purchases for the same 4,000 users, and runs the real query on them.
#[test]
fn few_tests_without_an_interaction_report_one() {
    const USERS: usize = 4_000;
    let runs = featureops_testkit::count(4, 400);

    Story::play(4, |story| {
        let story = &Team::new(story);
        start_both(story);
        let checkout = visit(story, "checkout", 0..USERS);
        let banner = visit(story, "banner", 0..USERS);
        story.skip(2 * HOUR);
        let mut rng = StdRng::seed_from_u64(4);

        // The rates are those under neither variant, the tested one, the other one, and both.
        let mut share_found = |name: &str, rates: [f64; 4]| {
            let rate =
                |user: usize| rates[usize::from(checkout[user]) + 2 * usize::from(banner[user])];
            let mut found = 0;
            for _ in 0..runs {
                let buyers = (0..USERS).filter(|user| rng.random_bool(rate(*user)));
                let tests = interaction(story, events("bought", buyers)).tests;
                assert!(tests[0].p_value.is_some());
                found += u32::from(tests[0].interacts);
            }
            println!("{name}: {found} of {runs}");
            f64::from(found) / f64::from(runs)
        };

        let limit = 0.05 + 2.0 * (0.05 * 0.95 / f64::from(runs)).sqrt();
        assert!(share_found("no effect", [0.1; 4]) <= limit);
        assert!(share_found("rare event", [0.01; 4]) <= limit);
        assert!(share_found("effects add up", [0.1, 0.15, 0.15, 0.2]) <= limit);
        assert!(share_found("effects multiply", [0.1, 0.15, 0.15, 0.225]) <= limit);

        // These two only measure the power.
        if featureops_testkit::long() {
            share_found("3 points together", [0.1, 0.1, 0.1, 0.13]);
            share_found("6 points together", [0.1, 0.1, 0.1, 0.16]);
        }
        assert!(share_found("10 points together", [0.1, 0.1, 0.1, 0.2]) >= 0.85);
    });
}
