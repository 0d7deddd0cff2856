//! Flags files and vendors' exports, beside what people do in the cluster.

use featureops_simulation::story::Story;
use serde_json::{Value, json};

use crate::stories::{assert_says, users_in_country_with, users_with};

const REFUSED: u8 = 4;

fn flags_file(story: &Story, default: &str, rules: &[&str]) -> String {
    let flag = json!({"variants": {"on": true, "off": false}, "safeVariant": "off", "defaultVariant": default, "rules": rules});
    story.file(
        "flags.json",
        json!({"drift": "keep", "flags": {"maps": flag}}).to_string(),
    )
}

#[test]
fn an_edit_that_waits_for_a_trip_is_named_until_it_is_applied() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run(&format!("apply {}", flags_file(story, "on", &[])));
        operator.run("trip maps --reason errors");
        let fix = flags_file(story, "on", &[r#"country = "FR" -> off"#]);
        let held = operator.attempt(&format!("apply {fix}"));
        assert_eq!(held.exit_code, REFUSED, "{held:?}");
        assert_says(&held.stdout, "an edit waits");
        assert_says(&operator.run("status"), "An edit of maps is not applied");
        let edit = "waits: Turn off maps for users where country is";
        assert_says(
            &operator
                .attempt("resume maps --reason fixed --dry-run")
                .stderr,
            edit,
        );

        assert_says(
            &operator.run("change submit --reason fixed --dry-run -- resume maps --reason fixed"),
            edit,
        );

        operator.run(&format!("apply {fix} --tripped"));
        assert_eq!(users_in_country_with(&operator, "IT", "maps", 1), 0);
        assert_eq!(operator.attempt("resume maps --reason fixed").stderr, "");
        assert_eq!(
            ["IT", "FR"].map(|country| users_in_country_with(&operator, country, "maps", 1)),
            [1, 0]
        );

        assert_eq!(operator.json("status")["inbox"].get("items"), None);
    });
}

#[test]
fn a_files_new_default_conflicts_with_a_share_that_would_hide_it() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run(&format!("apply {}", flags_file(story, "off", &[])));
        operator.run("flag on maps --share 0%");
        let released = operator.attempt(&format!("apply {}", flags_file(story, "on", &[])));
        assert_eq!(released.exit_code, 5, "{}", released.stderr);

        operator.run("flag on maps --share 40%");
        let released = operator.attempt(&format!("apply {}", flags_file(story, "on", &[])));
        assert_eq!(released.exit_code, 5, "{}", released.stderr);
    });
}

#[test]
fn a_file_agrees_with_a_finished_rollout_and_a_plan_fails_only_if_it_is_refused() {
    Story::play(1, |story| {
        let operator = story.operator();
        operator.run(&format!("apply {}", flags_file(story, "off", &[])));
        operator.run("rollout start maps --by-time --stages 50:1s,100:1s");
        operator.run("rollout status maps --wait");
        let released = flags_file(story, "on", &[]);
        let plan = operator.attempt(&format!("plan {released}"));
        assert_eq!(
            (plan.exit_code, plan.stderr.trim()),
            (REFUSED, "production differs from the file")
        );

        operator.run(&format!("plan {released} --allow-changes"));
        operator.run(&format!("apply {released}"));

        operator.run("flag create zoom");
        operator.run("flag set zoom --update --prerequisite maps=on");
        let renamed = json!({"variants": {"shown": true, "off": false}, "safeVariant": "off", "defaultVariant": "shown"});
        let path = story.file(
            "flags.json",
            json!({"drift": "keep", "flags": {"maps": renamed}}).to_string(),
        );

        assert_eq!(
            operator
                .attempt(&format!("plan {path} --allow-changes"))
                .exit_code,
            REFUSED
        );
    });
}

/// An export of each vendor, whose project has `notice` and two flags of its own.
fn exports(project: &str, is_on: bool) -> [Value; 3] {
    let keys = [
        "notice".to_owned(),
        format!("{project}-list"),
        format!("{project}-page"),
    ];
    let of_flipt = |key| json!({"key": key, "type": "BOOLEAN_FLAG_TYPE", "enabled": is_on});
    let of_flagsmith = |key| json!({"feature": {"id": 1, "name": key}, "enabled": is_on});
    let of_launchdarkly = |key: String| {
        let flag = json!({"key": key, "on": is_on, "variations": [true, false], "offVariation": 1, "fallthrough": {"variation": 0}});
        (key, flag)
    };
    [
        json!({"namespace": project, "flags": keys.clone().map(of_flipt)}),
        json!({"api_key": "key", "project": {"name": project, "segments": []}, "feature_states": keys.clone().map(of_flagsmith)}),
        json!({"flags": Value::from_iter(keys.map(of_launchdarkly)), "segments": {}}),
    ]
}

#[test]
fn a_second_project_neither_switches_nor_prunes_the_first() {
    for (first, second) in exports("maps", false)
        .into_iter()
        .zip(exports("chat", true))
    {
        Story::play(1, |story| {
            let operator = story.operator();
            operator.run(&format!(
                "flag import {}",
                story.file("first.json", first.to_string())
            ));

            operator.run("flag create made-here");
            let import = format!(
                "flag import {}",
                story.file("second.json", second.to_string())
            );

            for option in ["", "--prune"] {
                assert_says(
                    &operator.attempt(&import).stderr,
                    "flags.notice (imported from the",
                );

                assert!(
                    !operator
                        .run(&format!("{import} --keep {option}"))
                        .contains("lacks")
                );
            }

            assert_eq!(
                ["notice", "chat-list"].map(|flag| users_with(&operator, flag, 1)),
                [0, 1]
            );

            assert_eq!(
                operator.json("flag list")["flags"]
                    .as_array()
                    .unwrap()
                    .len(),
                6
            );
        });
    }
}

#[test]
fn a_parent_that_must_be_off_becomes_a_prerequisite() {
    Story::play(1, |story| {
        let operator = story.operator();
        let half = json!({"name": "flexibleRollout", "parameters": {"rollout": "50", "stickiness": "userId", "groupId": "teaser"}});
        let features = json!([
            {"name": "maps", "enabled": true, "strategies": [{"name": "default"}]},
            {"name": "teaser", "enabled": true, "strategies": [half], "dependencies": [{"feature": "maps", "enabled": false}]},
        ]);

        operator.run(&format!(
            "flag import {}",
            story.file(
                "export.json",
                json!({"version": 2, "features": features}).to_string()
            )
        ));

        assert_says(&operator.run("flag get teaser"), "hashed unleash");
        assert_eq!(users_with(&operator, "teaser", 100), 0);
        operator.run("flag off maps");
        assert!((35..65).contains(&users_with(&operator, "teaser", 100)));
    });
}

#[test]
fn two_projects_keep_their_segments_of_one_name() {
    Story::play(1, |story| {
        let operator = story.operator();
        for (project, country, option) in
            [("maps", "IT", ""), ("chat", "ES", "--segment-prefix chat-")]
        {
            let constraint = json!({"type": "STRING_COMPARISON_TYPE", "property": "country", "operator": "eq", "value": country});
            let flag = json!({"key": project, "type": "BOOLEAN_FLAG_TYPE", "rollouts": [{"segment": {"key": "pilot", "value": true}}]});
            let export = json!({"namespace": project, "flags": [flag], "segments": [{"key": "pilot", "constraints": [constraint]}]});
            operator.run(&format!(
                "flag import {} {option}",
                story.file("export.json", export.to_string())
            ));
        }

        assert_eq!(
            ["maps", "chat"].map(|flag| users_in_country_with(&operator, "IT", flag, 1)),
            [1, 0]
        );

        assert_eq!(
            ["maps", "chat"].map(|flag| users_in_country_with(&operator, "ES", flag, 1)),
            [0, 1]
        );
    });
}
