//! Collects the failures of a run, and prints them by check and cause.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use parking_lot::Mutex;

use super::checks::Finding;

const MAX_EVIDENCE_CHARACTERS: usize = 700;
const MAX_LISTED: usize = 60;

struct Group {
    /// The variables that replay each failure.
    replays: Vec<String>,
    /// Of the failure with the shortest transcript.
    transcript: String,
    evidence: String,
}

#[derive(Default)]
struct Tally {
    played: usize,
    refused: usize,
    failed: usize,
    groups: BTreeMap<(&'static str, String), Group>,
}

#[derive(Default)]
pub struct Report(Mutex<Tally>);

impl Report {
    /// Counts one step.
    pub fn add(
        &self,
        replay: &str,
        transcript: &str,
        findings: Vec<(&'static str, Finding)>,
        is_done: bool,
    ) {
        let mut tally = self.0.lock();
        tally.played += 1;
        tally.refused += usize::from(!is_done);
        tally.failed += usize::from(!findings.is_empty());
        for (check, finding) in findings {
            let group = tally
                .groups
                .entry((check, finding.cause))
                .or_insert_with(|| Group {
                    replays: Vec::new(),
                    transcript: transcript.to_owned(),
                    evidence: finding.evidence.clone(),
                });
            if transcript.len() < group.transcript.len() {
                transcript.clone_into(&mut group.transcript);
                group.evidence = finding.evidence;
            }
            if group.replays.last().is_none_or(|last| last != replay) {
                group.replays.push(replay.to_owned());
            }
        }
    }

    pub fn played(&self) -> usize {
        self.0.lock().played
    }

    /// Counts a panic as a failed step, so that the run goes on.
    pub fn catching(&self, replay: &str, play: impl FnOnce()) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(play)) {
            let finding = Finding {
                cause: "it panicked".to_owned(),
                evidence: panic.downcast_ref::<String>().cloned().unwrap_or_default(),
            };
            self.add(replay, "", vec![("the story plays", finding)], false);
        }
    }

    /// `unit` is what a step is called.
    pub fn finish(self, unit: &str, test: &str) {
        let tally = self.0.into_inner();
        for ((check, cause), group) in &tally.groups {
            let evidence: String = group
                .evidence
                .chars()
                .take(MAX_EVIDENCE_CHARACTERS)
                .collect();
            println!("== {check}: {cause} ({} {unit})", group.replays.len());
            println!("{}=> {}", group.transcript, evidence.trim_end());
            println!("   replay: {}", group.replays[0]);
            let values = |replay: &String| {
                let values = replay
                    .split(' ')
                    .filter_map(|setting| Some(setting.split_once('=')?.1));
                Vec::from_iter(values).join("/")
            };
            let listed: Vec<_> = group.replays.iter().take(MAX_LISTED).map(values).collect();
            println!("   all: {}", listed.join(" "));
            if group.replays.len() > MAX_LISTED {
                println!("   and {} more", group.replays.len() - MAX_LISTED);
            }
            println!();
        }

        let Tally {
            played,
            refused,
            failed,
            ..
        } = tally;
        println!("{played} {unit}: the operation was refused in {refused}, and {failed} failed");
        assert!(played > 0, "the variables select nothing");
        assert_eq!(
            failed, 0,
            "to replay one, put its variables before: cargo test --workspace {test} -- --nocapture"
        );
    }
}
