//! Past rollouts with their outcomes, and an environment's default stages.

use featureops_proto::v1;
use featureops_simulation::story::{Person, SECOND, Story};

use crate::stories::assert_says;

const START: &str = "rollout start f --by-time --stages 50:1h,100:1h";

/// `f` is rolled back and cancelled, then cancelled, then completed. `g` is still running.
fn release_four_times(story: &Story) -> Person<'_> {
    let operator = story.operator();
    for line in [
        "flag create f",
        "flag create g",
        &format!("{START} --release one"),
        "trip f --reason 'carts are empty'",
        &format!("{START} --release two --after-rollback"),
        "rollout cancel f",
        &format!("{START} --release three"),
        "rollout advance f",
        "rollout advance f",
        "rollout start g --by-time",
    ] {
        operator.run(line);
        story.wait(SECOND);
    }
    operator
}

#[test]
fn every_rollout_of_a_flag_is_listed_and_counted_by_its_outcome() {
    Story::play(1, |story| {
        let operator = release_four_times(story);
        let listed = operator.run("rollout list --all");
        let rows: Vec<&str> = listed.lines().skip(1).collect();
        let outcomes = [
            "running",
            "completed",
            "cancelled",
            "rolled back, then cancelled",
        ];
        assert_eq!(rows.len(), outcomes.len(), "{listed}");
        for (row, outcome) in rows.iter().zip(outcomes) {
            assert_says(row, outcome);
        }
        assert_eq!(operator.run("rollout list").lines().count(), 2);

        let since = operator.json(&format!("rollout list --since {}", story.now_ms() / 1_000));
        assert_eq!(since["rollouts"].as_array().unwrap().len(), 1, "{since}");

        let answer = operator.run("ask 'how many rollouts were rolled back this month?'");
        assert!(
            answer.starts_with("1 rollout rolled back since"),
            "{answer}"
        );
        assert_says(&answer, "carts are empty");
        assert_says(
            &operator.run("ask 'how many rollouts were rolled back last year?'"),
            "0 rollouts",
        );
        assert_says(
            &operator.run("ask 'which rollouts completed this month?'"),
            "f (three)",
        );

        let metrics = featureops_server::observe::exposition::exposition(&story.host());
        for series in [
            "featureops_rollouts{state=\"running\"} 1",
            "featureops_rollouts{state=\"rolled_back\"} 0",
            "featureops_rollout_outcomes{outcome=\"rolled_back\"} 1",
            "featureops_rollout_outcomes{outcome=\"cancelled\"} 1",
            "featureops_rollout_outcomes{outcome=\"completed\"} 1",
        ] {
            assert_says(&metrics, series);
        }
    });
}

#[test]
fn a_list_that_lost_rollouts_says_so() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run("flag create f");
        for _ in 0..103 {
            operator.run(START);
            operator.run("rollout cancel f");
        }
        assert_says(&operator.run("rollout list --all"), "may be missing");

        let mut request = v1::ListRolloutsRequest {
            parent: "environments/production".to_owned(),
            show_earlier: true,
            page_size: 60,
            ..Default::default()
        };
        let first = operator.call(request.clone()).unwrap();
        request.page_token = first.next_page_token;
        assert_eq!(
            first.rollouts.len() + operator.call(request).unwrap().rollouts.len(),
            101
        );
    });
}

fn stages(person: &Person<'_>, flag: &str) -> Vec<(u32, u32, bool)> {
    let request = v1::GetRolloutRequest {
        name: format!("environments/production/rollouts/{flag}"),
        ..Default::default()
    };
    let stages = person.call(request).unwrap().stages.into_iter();
    stages
        .map(|stage| (stage.basis_points, stage.seconds, stage.needs_approval))
        .collect()
}

#[test]
fn every_way_to_start_a_rollout_uses_the_default_stages() {
    Story::play(1, |story| {
        let operator = story.operator();
        for flag in ["typed", "called", "basket", "requested", "hurried"] {
            operator.run(&format!("flag create {flag}"));
        }
        for wrong in ["50,20,100", "5,50", "100", "5:approve,100"] {
            let refused = operator.attempt(&format!("guardrail defaults --stages {wrong}"));
            assert_ne!(refused.exit_code, 0, "{wrong}");
        }
        operator.run("guardrail defaults --stages 2:10m,30:2h,100:1d:approve");

        operator.run("rollout start typed --by-time");
        operator.run("ask 'roll out basket gradually' --yes");
        operator.run("change submit --reason test -- rollout start requested --by-time");
        let rollout = v1::Rollout {
            name: "environments/production/rollouts/called".to_owned(),
            by_time: true,
            ..Default::default()
        };
        let request = v1::StartRolloutRequest {
            rollout: Some(rollout),
            ..Default::default()
        };
        operator.call(request).unwrap();
        for flag in ["typed", "called", "basket", "requested"] {
            let expected = [
                (200, 600, false),
                (3_000, 7_200, false),
                (10_000, 86_400, true),
            ];
            assert_eq!(stages(&operator, flag), expected, "{flag}");
        }

        operator.run("rollout start hurried --by-time --stage-time 1m");
        assert_eq!(stages(&operator, "hurried")[1], (3_000, 60, false));
        assert_says(
            &operator.run("guardrail defaults --reset-stages"),
            "1,5,25,50,100",
        );
    });
}

#[test]
fn one_person_cannot_change_the_default_stages_where_changes_need_approval() {
    Story::play(1, |story| {
        let author = story.operator().invite("author", "--role admin");
        let reviewer = author.invite("reviewer", "--role admin");
        author.run("guardrail defaults --stages 1,10,100:approve");
        author.run("change policy --require-approval");

        for weaker in ["--stages 99,100", "--reset-stages"] {
            let refused = author.attempt(&format!("guardrail defaults {weaker}"));
            assert_says(&refused.stderr, "change submit");
        }
        author.run("guardrail defaults --on-harm undo");

        let request = author
            .json("change submit --id fast --reason test -- guardrail defaults --stages 99,100");
        let approve = format!(
            "change approve fast --etag {}",
            request["etag"].as_str().unwrap()
        );
        assert_says(&reviewer.run("change show fast"), "99,100");
        assert_ne!(author.attempt(&approve).exit_code, 0);
        assert_says(&author.run("guardrail defaults"), "1,10,100:approve");

        reviewer.run(&approve);
        assert_says(&author.run("guardrail defaults"), "use 99,100");
    });
}
