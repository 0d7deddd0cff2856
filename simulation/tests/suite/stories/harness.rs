//! What stories rely on: time, restarts, files, exit codes and the console.

use std::fmt::Write as _;

use axum::http::Request;
use featureops_proto::timestamp;
use featureops_simulation::story::{DAY, HOUR, SECOND, Story};

use super::{assert_says, users_with};

fn get(story: &Story, path: &str) -> String {
    let request = Request::get(path).body(Vec::new()).unwrap();
    let response = story.block_on(story.operator().connection().http(request));
    assert_eq!(response.status(), 200, "{path}: {}", response.body());
    response.into_body()
}

#[test]
fn a_quiet_week_passes_and_the_node_stays_healthy() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create sale");
        operator.run("flag on sale --at +2d --until +5d");
        let start_ms = story.now_ms();

        story.skip(2 * DAY - 5 * SECOND);
        assert_eq!(users_with(&operator, "sale", 1), 0);
        story.wait(10 * SECOND);
        assert_eq!(users_with(&operator, "sale", 1), 1);
        story.skip(5 * DAY - 5 * SECOND);
        assert_eq!(users_with(&operator, "sale", 1), 0);

        assert_eq!((story.now_ms() - start_ms) / 1_000, 7 * 86_400);
        let checks = operator.run("doctor --all");
        assert!(
            checks.contains("task: schedules") && !checks.contains("restart"),
            "{checks}"
        );
    });
}

#[test]
fn an_applied_file_survives_a_restart_and_shows_in_the_console() {
    Story::play(1, |story| {
        let operator = story.operator();
        let flags = "flags:\n  dark-mode:\n    variants: {'on': true, 'off': false}\n    defaultVariant: 'on'\n";
        operator.run(&format!("apply {}", story.file("flags.yaml", flags)));
        story.restart_after(3 * HOUR);
        assert_eq!(users_with(&operator, "dark-mode", 3), 3);
        assert_says(&get(story, "/console/flags?env=production"), "dark-mode");
    });
}

#[test]
fn nightly_loads_reach_an_experiments_result() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create checkout");
        operator.run("metric set orders --event order --kind count");
        operator.run("experiment run checkout --metric orders --name test");
        let treated = users_with(&operator, "checkout", 40);
        story.wait(5 * SECOND);

        for night in 1..=3 {
            let from = timestamp(story.now_ms());
            let noon = timestamp(story.now_ms() + 12 * 3_600_000);
            let mut table = String::from("id,user_id,created_at\n");
            for user in 0..40 {
                writeln!(table, "{night}-{user},user-{user},{noon}").unwrap();
            }
            story.skip(DAY);
            let file = story.file("orders.csv", table);
            operator.run(&format!(
                "event load {file} --event order --replace --from {from} --until now"
            ));
        }

        let result = operator.json("experiment query test --metric orders");
        let totals: Vec<_> = result["rows"]
            .as_array()
            .unwrap()
            .iter()
            .map(|row| row["total"].as_f64())
            .collect();

        assert_eq!(
            totals,
            [40 - treated, treated].map(|users| Some(3.0 * users as f64)),
            "{result}"
        );
    });
}

#[test]
fn commands_have_their_callers_rights_and_report_failures() {
    Story::play(1, |story| {
        let admin = story.operator().invite("admin", "--role admin");
        let viewer = admin.invite("viewer", "--role view");
        assert_says(&viewer.attempt("flag create cart").stderr, "edit");
        assert_eq!(admin.attempt("flag get cart").exit_code, 3);

        let misspelled = admin.attempt("flag craete cart");
        assert_eq!((misspelled.exit_code, misspelled.stdout.as_str()), (2, ""));
        assert_says(&misspelled.stderr, "'create'");
    });
}

#[test]
fn a_seed_repeats_its_story() {
    let audit_log = |seed| {
        Story::play(seed, |story| {
            let admin = story.operator().invite("admin", "--role admin");
            admin.run("flag create cart");
            admin.run("rollout start cart --by-time --stages 10:1h,100:1h");
            story.skip(DAY);
            admin.run("audit export -")
        })
    };
    let first = audit_log(1);
    assert_eq!(first, audit_log(1));
    assert_ne!(first, audit_log(2));
}

#[test]
#[should_panic(expected = "a background task of the story failed")]
fn a_failure_in_the_background_fails_the_story() {
    Story::play(1, |story| {
        story.spawn(async { panic!("the application failed") });
        story.wait(SECOND);
    });
}
