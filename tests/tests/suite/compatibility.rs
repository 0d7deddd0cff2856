//! A data folder and a backup written by release b501f66 open whole, and their decisions replay.

use std::process::Command;

use featureops_tests::line::Line;
use featureops_tests::runtime;
use featureops_tests::site::Site;
use serde_json::Value;

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/fixtures/b501f66/stored.tar.gz");
/// Commands, and line by line what the release printed for them.
const READS: &str = include_str!("../../fixtures/b501f66/reads.txt");
const ANSWERS: &str = include_str!("../../fixtures/b501f66/answers.jsonl");
/// Fields that describe the running node or the present time, not stored data.
const TRANSIENT: &[&str] = &["logTime", "position", "bytes", "rows"];

fn site_with(member: &str) -> Site {
    let site = Site::new();
    let status = Command::new("tar").args(["-xzf", ARCHIVE, member]).current_dir(site.beside("")).status();
    assert!(status.unwrap().success());
    site
}

/// Lists what the release printed and this build does not. New fields are allowed.
fn differences(path: &str, released: &Value, now: &Value) -> Vec<String> {
    match (released, now) {
        (Value::Object(fields), _) => fields
            .iter()
            .filter(|(name, _)| !TRANSIENT.contains(&name.as_str()))
            .flat_map(|(name, value)| differences(&format!("{path}.{name}"), value, &now[name]))
            .collect(),
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            old.iter().zip(new).flat_map(|(old, new)| differences(&format!("{path}[]"), old, new)).collect()
        }
        (Value::Number(old), Value::Number(new)) if old.as_f64() == new.as_f64() => Vec::new(),
        _ if released == now => Vec::new(),
        _ => vec![format!("{path}: was {released}, is {now}")],
    }
}

fn assert_decisions_replay(line: Line<'_>) {
    let released: Value = serde_json::from_str(ANSWERS.lines().last().unwrap()).unwrap();
    let decisions = released["decisions"].as_array().unwrap();
    assert!(decisions.len() >= 3);
    for decision in decisions {
        let number = decision["name"].as_str().unwrap().rsplit('/').next().unwrap();
        let replay = line.json(0, &["decision", "replay", number]);
        assert_eq!(replay["same"], true, "{replay}");
    }
    line.ends(0, &["audit", "verify"]);
}

fn assert_opens_and_upgrades(site: &Site) {
    let (runtime, line) = (runtime(), Line(site));
    let node = runtime.block_on(site.start()).unwrap();
    assert_eq!(READS.lines().count(), ANSWERS.lines().count());
    let mut changed = Vec::new();
    for (command, answer) in READS.lines().zip(ANSWERS.lines()) {
        let now = line.json(0, &command.split(' ').collect::<Vec<_>>());
        // This step of `segment test` is display text, not stored data, and has been reworded.
        let answer = answer.replace("in it: the unit is on its list", "member: the unit is on the list");
        changed.extend(differences(command, &serde_json::from_str(&answer).unwrap(), &now));
    }
    assert!(changed.is_empty(), "{changed:#?}");
    assert_decisions_replay(line);

    line.ends(0, &["upgrade", "raise", "--to", &featureops_state::FEATURE_LEVEL.to_string()]);
    line.ends(0, &["flag", "set", "banner", "--update", "--default", "on"]);
    node.kill();
    let _node = runtime.block_on(site.start()).unwrap();
    assert_eq!(line.json(0, &["flag", "get", "banner"])["defaultVariant"], "on");
    assert_decisions_replay(line);
}

#[test]
fn a_released_data_folder_opens() {
    assert_opens_and_upgrades(&site_with("data"));
}

#[test]
fn a_released_backup_restores() {
    let site = site_with("cluster.fobackup");
    let backup = site.beside("cluster.fobackup");
    Line(&site).ends(0, &["restore", backup.to_str().unwrap(), "--data", site.data.to_str().unwrap()]);
    assert_opens_and_upgrades(&site);
}
