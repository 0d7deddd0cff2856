//! The raise of an old cluster's feature level, with a crash at each of its points.

use std::process::Command;

use featureops_server::config::NodeConfig;
use featureops_simulation::story::{SECOND, Story};
use featureops_state::{FEATURE_LEVEL, State};
use serde_json::Value;

use super::{assert_says, users_with};

/// A cluster at level 6, with paused experiments and a paused rollout that the raise migrates.
const FIXTURE: &str = "/../tests/fixtures/c9d1ddde/stored.tar.gz";

/// What must not depend on a crash: the flags, the experiments with their users, and the variants.
fn outcome(story: &Story) -> (Vec<Value>, [usize; 3]) {
    let operator = story.operator();
    let answers = [
        operator.json("flag list"),
        operator.json("experiment list"),
        operator.json("experiment status autopilot")["arms"].take(),
    ];
    let served = ["gateway", "checkout", "prices"].map(|flag| users_with(&operator, flag, 100));
    (answers.into(), served)
}

#[test]
fn a_crash_at_any_point_of_the_raise_loses_nothing_and_migrates_once() {
    let folder = tempfile::tempdir().unwrap();
    let archive = format!("{}{FIXTURE}", env!("CARGO_MANIFEST_DIR"));
    let mut tar = Command::new("tar");
    tar.args(["-xzf", &archive, "cluster.fobackup"]);
    assert!(tar.current_dir(&folder).status().unwrap().success());

    Story::play_on(NodeConfig::default(), 1, |story| {
        let backup = folder.path().join("cluster.fobackup");
        let crashes = story.restore_and_keep_crashes(backup, SECOND);
        let raise = story.host().replica.read(|state| state.upgrade().cloned());
        let snapshot = story.host().replica.health().snapshot;
        assert!(snapshot >= Some(raise.unwrap().position), "{snapshot:?}");
        assert!(crashes.len() > 5, "{} syncs", crashes.len());

        let expected = outcome(story);
        for (number, disk) in crashes.into_iter().enumerate() {
            story.restart_on(disk);
            let level = story.host().replica.read(State::feature_level);
            assert_eq!(level, FEATURE_LEVEL, "crash {number}");
            assert_eq!(outcome(story), expected, "crash {number}");

            let operator = story.operator();
            let audit = operator.run("audit export -");
            assert_eq!(audit.matches("from 6 to 11").count(), 1, "crash {number}");
            assert_says(
                &audit,
                "restarted the stage of: environments/production/flags/gateway",
            );
            operator.run("audit verify");
        }
    });
}

#[test]
fn a_clean_shutdown_leaves_no_command_to_replay() {
    Story::play(1, |story| {
        story.operator().run("flag create cart");
        let written = story.host().replica.read(State::position);
        story.restart_after(SECOND);
        assert!(story.host().replica.health().snapshot >= Some(written));
    });
}
