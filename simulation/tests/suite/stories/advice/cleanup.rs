//! The stale report after a move, and removals.

use featureops_proto::v1;
use featureops_simulation::story::{DAY, MINUTE, Story};
use serde_json::json;

fn folder_with(story: &Story, code: &str) -> String {
    story
        .file("shop/app.py", code)
        .trim_end_matches("/app.py")
        .to_owned()
}

#[test]
fn an_undated_backlog_is_reviewed_after_five_weeks_and_every_decision_trains_the_order() {
    Story::play(1, |story| {
        let operator = story.operator();
        let key = |number: usize| {
            if number < 18 {
                format!("launch-{number}")
            } else {
                format!("kill-switch-{number}")
            }
        };

        let flag = |number| {
            let definition = json!({"key": key(number), "on": true, "salt": "s", "variations": [true, false], "offVariation": 1, "fallthrough": {"variation": 0}});
            (key(number), definition)
        };

        let export = json!({"flags": serde_json::Map::from_iter((0..24).map(flag))});
        operator.run(&format!(
            "flag import {}",
            story.file("export.json", export.to_string())
        ));

        let totals = || operator.json("stale report")["totals"].clone();
        assert_eq!(totals(), json!({"HEALTHY": 24}));
        for _ in 0..36 {
            story.jump(DAY);
            story.wait(MINUTE / 30);
        }

        assert_eq!(totals(), json!({"REVIEW": 24}));

        for number in 1..23 {
            operator.run(&format!(
                "{} {}",
                if number < 18 {
                    "flag archive"
                } else {
                    "stale keep"
                },
                key(number)
            ));
        }

        operator.run("model train stale");
        let shown = operator.run("model show stale");
        assert!(
            shown.contains("on your 22 decisions") && shown.contains("you kept 0 of the 17"),
            "{shown}"
        );

        let probability = |number| {
            operator.json(&format!("stale explain {}", key(number)))["probability"]
                .as_f64()
                .unwrap()
        };

        assert!(probability(0) > 0.5 && probability(23) < 0.5);
        assert!(totals()["SAFE_TO_REMOVE"].is_null());
    });
}

#[test]
fn a_removal_minds_an_environment_without_the_flag_and_a_scan_in_another() {
    Story::play(1, |story| {
        let operator = story.operator();
        let staging = operator.working_in("staging");
        staging.run("flag create wallet --here");
        staging.run("flag on wallet");
        operator.run("flag create menu");
        let folder = folder_with(
            story,
            "def page(client):\n    return client.get_boolean_value('wallet', False), client.get_boolean_value('menu', False)\n",
        );

        let removal = staging.attempt(&format!("stale remove {folder} --flag wallet"));
        assert!(
            removal.stderr.contains("absent in production"),
            "{removal:?}"
        );

        operator.run(&format!("stale scan {folder} --upload --repository shop"));
        assert!(
            staging
                .attempt("flag archive menu")
                .stderr
                .contains("1 reference")
        );

        assert!(
            operator
                .attempt(&format!("stale remove {folder} --flag mneu --check"))
                .stderr
                .contains("check its spelling")
        );
    });
}

#[test]
fn flagsmiths_read_of_a_value_is_not_replaced_by_the_flags_state() {
    Story::play(1, |story| {
        let folder = folder_with(
            story,
            "def limit(flags):\n    return flags.get_feature_value('quota')\n",
        );
        let removal = story
            .operator()
            .attempt(&format!("stale remove {folder} --flag quota --value true"));
        assert!(
            !removal.stdout.contains("True") && format!("{removal:?}").contains("app.py:2"),
            "{removal:?}"
        );
    });
}

/// Turns the flags on in production and staging.
fn launch(story: &Story, keys: &[&str]) {
    let operator = story.operator();
    let staging = operator.working_in("staging");
    for key in keys {
        staging.run(&format!("flag create {key}"));
        staging.run(&format!("flag on {key}"));
        operator.run(&format!("flag on {key}"));
    }
}

fn evaluate(story: &Story, environment: &str, key: &str) {
    let request = v1::EvaluateRequest {
        environment: environment.into(),
        flag: key.into(),
        context: Some(prost_types::Struct {
            fields: [("targetingKey".into(), "ada".into())].into(),
        }),
        ..Default::default()
    };
    story.operator().call(request).unwrap();
}

#[test]
fn no_flag_is_safe_to_remove_while_another_environment_needs_it() {
    Story::play(1, |story| {
        let operator = story.operator();
        let staging = operator.working_in("staging");
        let in_code = ["done", "differs", "standby", "timed", "required"];
        launch(story, &in_code);
        launch(story, &["unscanned", "child"]);
        staging.run("flag off differs");
        staging.run("flag set standby --update --purpose operational");
        staging.run("schedule create timed --at +300d --default off");
        staging.run("flag set child --update --prerequisite required=on");
        for _ in 0..16 {
            story.jump(6 * DAY);
            story.wait(MINUTE / 30);
        }

        let reads = in_code.map(|key| format!("show(client.get_boolean_value('{key}', False))\n"));
        let folder = folder_with(story, &reads.concat());
        operator.run(&format!("stale scan {folder} --upload --repository shop"));
        for key in in_code {
            evaluate(story, "production", key);
        }
        evaluate(story, "staging", "unscanned");

        let explain = |key: &str| operator.json(&format!("stale explain {key}"));
        assert_eq!(explain("done")["category"], "SAFE_TO_REMOVE");
        for key in ["differs", "standby", "timed", "required", "unscanned"] {
            let found = explain(key);
            assert_eq!(found["category"], "REVIEW", "{found}");
            assert!(
                found["reasons"][0].to_string().contains("in staging"),
                "{found}"
            );
        }
    });
}
