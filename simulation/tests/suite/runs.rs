//! Tests the simulator binary, one process per seed. Determinism comes first because everything else depends
//! on it.

use std::process::{Command, Output};

use featureops_simulation::bugs::in_features::FeatureBug;
use featureops_simulation::plan::Plan;
use featureops_simulation::workload::features;

/// Runs the simulator, or another build of it, and returns what it printed.
fn simulate(words: &[&str]) -> (Output, String) {
    let simulator = std::env::var("FEATUREOPS_SIM");
    let simulator = simulator.unwrap_or_else(|_| env!("CARGO_BIN_EXE_featureops-sim").to_owned());
    let output = Command::new(simulator).args(words).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    (output, text)
}

fn digest(text: &str) -> &str {
    text.split("digest ")
        .nth(1)
        .expect("no digest was printed")
        .split_whitespace()
        .next()
        .unwrap()
}

/// Short runs, which take seconds even in an unoptimized build.
#[test]
fn a_seed_determines_the_run_and_seeds_differ() {
    let meta = |seed, nodes| {
        let (output, text) =
            simulate(&["meta", "--seed", seed, "--nodes", nodes, "--seconds", "9"]);
        assert!(
            output.status.success() && text.contains("the same twice"),
            "{text}"
        );
        text
    };
    if featureops_testkit::long() {
        meta("1", "3");
    }
    assert_ne!(digest(&meta("1", "1")), digest(&meta("2", "1")));
}

#[test]
fn a_short_run_exercises_changes_rollouts_links_and_results() {
    let seed = (0..)
        .find(|seed| features::are_active(&Plan::among(*seed, None, Some(1))))
        .unwrap();
    let (output, text) = simulate(&[
        "run",
        "--seed",
        &seed.to_string(),
        "--nodes",
        "1",
        "--seconds",
        "25",
    ]);

    assert!(output.status.success(), "{text}");
    let count = |start: &str, before: &str| -> u64 {
        let line = text
            .lines()
            .find(|line| line.trim_start().starts_with(start));
        let (_, rest) = line
            .and_then(|line| line.rsplit_once(before))
            .unwrap_or_else(|| panic!("{start}: {text}"));
        rest.split([' ', ',']).next().unwrap().parse().unwrap()
    };

    for bug in FeatureBug::ALL {
        assert!(
            count(bug.checker, "looked at ") > 0,
            "{}: {text}",
            bug.checker
        );
    }

    for situation in [
        "change applied to several flags",
        "timed change applied",
        "change rejected or cancelled",
        "change reviews raced",
        "rollout completed",
        "rollout rolled back",
        "rollout paused by a person",
        "sign-ins raced on one device",
        "result compared with acknowledged events",
        "experiment shipped automatically",
    ] {
        assert!(
            count(&format!("situation {situation}"), ": ") > 0,
            "{situation}: {text}"
        );
    }
}

#[test]
#[ignore = "run by .ci/long"]
fn a_few_seeds_hold_every_property() {
    let (output, text) = simulate(&["sweep", "--seeds", "0..8", "--few"]);
    assert!(output.status.success(), "{text}");
}

/// A few seeds must reach every rare situation. A sweep without a compaction proves nothing about compaction.
#[test]
#[ignore = "run by .ci/long"]
fn a_few_seeds_reach_every_rare_ledger_situation() {
    let (output, text) = simulate(&["sweep", "--seeds", "16..24", "--nodes", "1", "--few"]);
    assert!(output.status.success(), "{text}");
    for mark in featureops_simulation::coverage::OF_LEDGERS {
        let line = text
            .lines()
            .find(|line| line.starts_with(&format!("situation {mark}: ")));
        let line = line.unwrap_or_else(|| panic!("no mark '{mark}' in\n{text}"));
        assert!(!line.contains(": 0 times"), "{line}");
    }
}

/// Each bug must be found by its intended checker, which shows that the checker can fail.
#[test]
#[ignore = "run by .ci/long"]
fn every_injected_bug_is_found() {
    let (output, text) = simulate(&["bugs", "--within", "200"]);
    assert!(output.status.success(), "{text}");
}

/// Runs a shell command in which `$0` is the simulator.
fn shell(line: &str) -> Output {
    Command::new("sh")
        .args(["-c", line, env!("CARGO_BIN_EXE_featureops-sim")])
        .output()
        .unwrap()
}

#[test]
fn a_run_whose_process_dies_fails_and_is_named() {
    for words in ["sweep --few --seeds 1..2", "shrink --seed 1"] {
        let output = shell(&format!(
            "ulimit -c 0; ulimit -t 1; \"$0\" {words} --seconds 3600"
        ));
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.code() == Some(1)
                && text.contains("END")
                && text.contains("run --seed 1 "),
            "{text}"
        );
    }
}

#[test]
fn a_trace_ends_with_its_reader() {
    let output =
        shell("timeout 60 sh -c '\"$0\" run --seed 7 --digest --trace 2>&1 | head -n 1' \"$0\"");
    assert!(
        output.status.success() && !output.stdout.is_empty(),
        "{output:?}"
    );
}

#[test]
fn a_multi_node_bug_is_not_injected_into_a_single_node_run() {
    let (output, _) = simulate(&[
        "sweep", "--seeds", "1..2", "--nodes", "1", "--plant", "no-dedup",
    ]);
    assert_eq!(output.status.code(), Some(2));
    assert!(
        String::from_utf8_lossy(&output.stderr).contains("use 3 or 5"),
        "{output:?}"
    );
}

#[test]
fn the_scorecard_compares_the_autopilot_with_an_even_split_and_gbstats() {
    let (output, text) = simulate(&[
        "scorecard",
        "--seeds",
        "0..2",
        "--only",
        "+10%, 5,000 a day",
    ]);

    assert!(output.status.success(), "{text}");
    let rows: Vec<&str> = text
        .lines()
        .filter(|line| line.starts_with("+10%"))
        .collect();

    assert!(
        rows.len() == 2 && rows.iter().all(|row| row.contains(" 100.0%")),
        "{text}"
    );

    assert!(
        rows[0].contains("gbstats") && rows[1].contains("of the even split's days"),
        "{text}"
    );
}
