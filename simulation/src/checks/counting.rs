//! E1 and E2: a naive reference model. It adds up the acknowledged events and compares them with the
//! experiment's results.
//!
//! An event waiting for its exposure (WAITING) and an unanswered batch may or may not be counted, so both
//! raise the upper bound. Everything else is exact: a result below the range means a lost event, and one
//! above it a double count.
//!
//! A thinned ledger keeps only units in the lower part of the hash space, with all their events, so the model
//! counts only those. A compacted ledger keeps the earlier clicks of erased units.
//!
//! Each event counts in exactly one phase, and a user once in each. An earlier phase is frozen: it keeps
//! users that are erased or thinned out later.

use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::v1::{self, Verdict};

use super::Finding;
use crate::faults::Fault;
use crate::history::{Reported, Seen};
use crate::plan::Plan;
use crate::workload::{EXPERIMENTS, clicks};

/// Verdict of each event of a batch, from its first answer.
fn verdicts(report: &Reported) -> Option<Vec<Verdict>> {
    let answer = report.answers.first()?;
    let events = report.metrics.len().max(report.exposures.len());
    let mut verdicts = vec![Verdict::Counted; events];
    for said in &answer.verdicts {
        let index = usize::try_from(said.index).unwrap_or(usize::MAX);
        if let Some(verdict) = verdicts.get_mut(index) {
            *verdict = said.verdict();
        }
    }
    Some(verdicts)
}

fn status<'a>(seen: &'a Seen, experiment: &str) -> Vec<(u64, &'a v1::ExperimentStatus)> {
    let of = |status: &&v1::ExperimentStatus| {
        status
            .experiment
            .as_ref()
            .is_some_and(|found| found.flag == experiment)
    };
    let settled = seen.settled.iter();
    settled
        .flat_map(|(machine, settled)| {
            settled
                .experiments
                .iter()
                .filter(of)
                .map(|status| (*machine, status))
        })
        .collect()
}

/// Parts that the hash space is divided into.
const PARTS: u64 = 256;

/// Whether some phase has the unit in it.
fn keeps(seen: &Seen, status: &v1::ExperimentStatus, unit: &str) -> bool {
    is_within(seen, shares_kept(status).fold(0.0, f64::max), unit)
}

/// Whether every phase has the unit in it.
fn always_keeps(seen: &Seen, status: &v1::ExperimentStatus, unit: &str) -> bool {
    is_within(seen, shares_kept(status).fold(1.0, f64::min), unit)
}

fn shares_kept(status: &v1::ExperimentStatus) -> impl Iterator<Item = f64> {
    status
        .earlier_phases
        .iter()
        .map(|phase| phase.kept)
        .chain([status.kept])
}

fn is_within(seen: &Seen, kept: f64, unit: &str) -> bool {
    kept >= 1.0
        || seen
            .hashes
            .get(unit)
            .is_none_or(|hash| ((hash >> 56) as f64) < kept * PARTS as f64)
}

fn arms_of_all_phases(status: &v1::ExperimentStatus) -> impl Iterator<Item = &v1::ArmStatus> {
    status
        .earlier_phases
        .iter()
        .flat_map(|phase| &phase.arms)
        .chain(&status.arms)
}

/// E1: clicks, of which every counted event adds one.
pub fn events(plan: &Plan, seen: &Seen) -> Finding {
    let mut finding = Finding::default();
    let repeats = plan
        .faults
        .iter()
        .any(|scheduled| matches!(scheduled.fault, Fault::Late { .. }));

    for experiment in EXPERIMENTS {
        let metric = clicks(experiment);

        // By unit: clicks that were counted, and those that may have been.
        let mut clicked: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
        for report in &seen.reports {
            let verdicts = verdicts(report);
            for (index, (name, unit)) in report.metrics.iter().zip(&report.units).enumerate() {
                // A rejected batch counted nothing, unless an earlier attempt went unanswered or a delayed
                // duplicate reached a node that accepted it.
                if *name != metric || (report.refused.is_some() && report.sends == 1 && !repeats) {
                    continue;
                }
                let counts = match verdicts.as_ref().and_then(|verdicts| verdicts.get(index)) {
                    Some(Verdict::Counted) => (1, 1),
                    None | Some(Verdict::Waiting) => (0, 1),
                    Some(_) => continue,
                };

                let unit = clicked.entry(unit).or_default();
                *unit = (
                    unit.0.saturating_add(counts.0),
                    unit.1.saturating_add(counts.1),
                );
            }
        }

        let of_erased = || {
            seen.erased_clicks
                .iter()
                .filter(|click| click.experiment == *experiment)
        };

        // Clicks remain for units whose last erasure was not acknowledged.
        let erased = of_erased().count();
        let held = of_erased()
            .filter(|click| seen.unsure.contains(&click.unit))
            .count();
        for (machine, status) in status(seen, experiment) {
            let kept = clicked.iter().filter(|(unit, _)| keeps(seen, status, unit));
            let (least, most) = kept.fold((0_u64, 0_u64), |(least, most), (unit, counts)| {
                let certain = if always_keeps(seen, status, unit) {
                    counts.0
                } else {
                    0
                };

                (least.saturating_add(certain), most.saturating_add(counts.1))
            });

            let stays = if status.folded || !status.earlier_phases.is_empty() {
                erased
            } else {
                held
            };

            let most = most.saturating_add(stays as u64);
            let totals = arms_of_all_phases(status).flat_map(|arm| &arm.metrics);
            let of = totals.filter(|total| total.metric.ends_with(&metric));
            let shown: f64 = of.map(|total| total.total).sum();
            let holds = shown >= least as f64 && shown <= most as f64;
            finding.looked = finding.looked.saturating_add(least);
            finding.case(holds, || {
                format!("machine {machine} {metric}: shows {shown}, acknowledged {least} to {most}")
            });
        }
    }

    finding
}

/// E2: distinct units.
pub fn units(_: &Plan, seen: &Seen) -> Finding {
    let mut finding = Finding::default();
    let mut counted: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for report in &seen.reports {
        let Some(verdicts) = verdicts(report) else {
            continue;
        };
        for ((experiment, unit), verdict) in report.exposures.iter().zip(verdicts) {
            if matches!(verdict, Verdict::Counted | Verdict::Repeated) {
                counted.entry(experiment).or_default().insert(unit);
            }
        }
    }

    for experiment in EXPERIMENTS {
        for (machine, status) in status(seen, experiment) {
            let counted = counted.get(experiment).into_iter().flatten();
            let least = counted
                .filter(|unit| always_keeps(seen, status, unit))
                .count();
            let asked = seen.asked.iter().filter(|(flag, _)| flag == experiment);
            let most = asked.filter(|(_, unit)| keeps(seen, status, unit)).count();

            // A row is a unit; an arm's units are those it was ever counted in.
            let rows = usize::try_from(status.rows).unwrap_or(usize::MAX);
            let enrollments: u64 = arms_of_all_phases(status).map(|arm| arm.units).sum();
            let ever = if status.earlier_phases.is_empty() {
                rows
            } else {
                enrollments as usize
            };

            finding.case(least <= ever && rows <= most, || {
                format!("machine {machine} {experiment}: holds {rows} units, not {least} to {most}")
            });
            let by_arm: u64 = status.arms.iter().map(|arm| arm.units).sum();

            // A user who saw two arms still counts once.
            finding.case(by_arm == status.rows && status.exposed_units == status.rows, || {
                format!(
                    "machine {machine} {experiment}: arms hold {by_arm} units, {} are shown, rows {}, crossed {}",
                    status.exposed_units, status.rows, status.crossed_units
                )
            });
        }
    }

    finding
}
