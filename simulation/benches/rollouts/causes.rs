//! Incidents while four flags split the same requests, and whether the harmful one is ranked first.

use std::ops::Range;

use featureops_proto::v1::Incident;
use rand::RngExt as _;
use rand::rngs::StdRng;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::case::{Case, MEDIUM};
use crate::export::FLAG;
use crate::node::Run;
use crate::outcome::{Minute, Tally};
use crate::report::{Gate, Property};
use crate::world::{JOB, Request};

/// These serve `on` to half of the users, and have no guardrails.
pub const OTHER_FLAGS: [&str; 3] = ["g0", "g1", "g2"];
const ONSET_SECOND: i64 = 35 * 60;
/// A run without an incident ends after this time.
pub const RUN_SECONDS: i64 = 100 * 60;
/// An incident names a suspect as the cause from this probability on.
const NAMED_PROBABILITY: f64 = 0.95;

/// Which flag's variant does the harm.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Culprit {
    /// The flag that is being rolled out.
    Guarded,
    /// Another flag. The rollout is harmless, and sees only that service-wide metrics get worse.
    Unguarded,
}

pub fn is_on(flag: &str, request: &Request) -> bool {
    match flag {
        FLAG => request.is_on == Some(true),
        _ => xxh3_64_with_seed(flag.as_bytes(), request.user_id).is_multiple_of(2),
    }
}

const fn is_slowdown(case: &Case) -> bool {
    case.seed.is_multiple_of(2)
}

fn harmful_flag(case: &Case) -> Option<&'static str> {
    Some(match case.culprit? {
        Culprit::Guarded => FLAG,
        Culprit::Unguarded => OTHER_FLAGS[case.seed as usize % OTHER_FLAGS.len()],
    })
}

/// Triples the latency of the harmful variant's requests, or fails 15% of them.
pub fn inject(case: &Case, request: &mut Request, rng: &mut StdRng) {
    if request.second < ONSET_SECOND || !harmful_flag(case).is_some_and(|flag| is_on(flag, request))
    {
        return;
    }

    if is_slowdown(case) {
        request.ms *= 3.0;
    } else if rng.random_bool(0.15) {
        request.status = 500;
    }
}

/// Each flag's requests since the onset, for the plain rule.
#[derive(Debug, Default)]
pub struct ByFlag([Minute; 4]);

fn all_flags() -> impl Iterator<Item = &'static str> {
    OTHER_FLAGS.into_iter().chain([FLAG])
}

impl ByFlag {
    pub fn add(&mut self, request: &Request) {
        if request.second >= ONSET_SECOND && request.route != JOB {
            for (flag, sides) in all_flags().zip(&mut self.0) {
                sides.add(is_on(flag, request), request);
            }
        }
    }

    /// The plain rule blames the flag whose variant is furthest above its control. It is told the metric and the onset.
    fn worst(&self, case: &Case) -> Option<&'static str> {
        let mean = |tally: Tally| {
            (if is_slowdown(case) {
                tally.total_ms
            } else {
                tally.failures
            }) / tally.requests.max(1.0)
        };
        let differences = all_flags().zip(
            self.0
                .map(|sides| mean(sides.variant) - mean(sides.control)),
        );

        differences
            .max_by(|a, b| a.1.total_cmp(&b.1))
            .map(|(flag, _)| flag)
    }
}

pub fn cases(seeds: Range<u64>) -> Vec<Case> {
    let of_seed = |seed| {
        [Culprit::Guarded, Culprit::Unguarded].map(|culprit| Case {
            culprit: Some(culprit),
            ..Case::plain(seed, MEDIUM)
        })
    };
    seeds.flat_map(of_seed).collect()
}

fn incident(run: &Run) -> Option<&Incident> {
    run.outcome.first_incident.as_ref()
}

fn is_ranked_first(run: &Run) -> bool {
    let first = incident(run).and_then(|incident| incident.suspects.first());
    first.map(|suspect| suspect.flag.as_str()) == harmful_flag(&run.case)
}

fn blames_another_flag(run: &Run) -> bool {
    let first = incident(run).and_then(|incident| incident.suspects.first());
    !is_ranked_first(run) && first.is_some_and(|suspect| suspect.probability >= NAMED_PROBABILITY)
}

pub const GATES: [Gate; 3] = [
    Gate {
        name: "Incidents that did not rank the harmful flag first",
        max_percent: 10,
        is_among: |run| incident(run).is_some(),
        is_counted: |run| !is_ranked_first(run),
    },
    Gate {
        name: "The same where the harmful flag's own guardrail acted",
        max_percent: 0,
        is_among: |run| run.case.culprit == Some(Culprit::Guarded) && run.lost_traffic(),
        is_counted: |run| !is_ranked_first(run),
    },
    Gate {
        name: "Incidents that named another flag as the cause",
        max_percent: 2,
        is_among: |run| incident(run).is_some(),
        is_counted: blames_another_flag,
    },
];

pub fn report(runs: &[Run]) {
    let columns: [(&str, Property); 4] = [
        ("Incident", |run| incident(run).is_some()),
        ("Harmful flag first", is_ranked_first),
        ("Another flag named", blames_another_flag),
        ("Plain rule is right", |run| {
            incident(run).is_some()
                && run.outcome.by_flag.worst(&run.case) == harmful_flag(&run.case)
        }),
    ];
    crate::report::table("Causes", runs, &columns);
}
