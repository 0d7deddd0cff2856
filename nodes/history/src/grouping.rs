//! Groups users by the weights that they enrolled under, and by how long they have been followed.

use std::collections::BTreeMap;

use featureops_proto::AGE_BIN_MINUTES;
use featureops_proto::internal::units::MINUTE_MS;
use featureops_proto::v1::WeightRun;

use crate::format::Row;
use crate::plan::{Plan, Shape, Subject};
use crate::selection::MAX_SEGMENTS;

/// An exposure's time may be this much too early: it has whole seconds, and a node that stamps it allows for delays.
pub const STAMP_SLACK_MS: i64 = 5_000;
const MAX_COHORTS: usize = 64;
/// Cohorts are not merged below this.
const MIN_COHORTS: usize = 4;
/// Bounds a query's tables of sums.
const MAX_QUERY_CELLS: usize = 100_000;

/// As in `SumsGroup`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Group {
    pub cohort: u32,
    pub followed_minutes: u32,
    pub closed_variants: u32,
    pub confirming: bool,
}

/// One run of equal weights, or several neighbors.
#[derive(Debug, Clone)]
pub struct Run {
    pub start_ms: i64,
    /// The allocation's first version in it.
    pub version: i64,
    /// The index of its first run.
    pub cohort: u32,
    pub closed_variants: u32,
    weights: Vec<u32>,
}

#[derive(Debug, Clone)]
pub enum Cohorts {
    Runs(Vec<Run>),
    /// So many versions of the allocation form a cohort, up to a last cohort.
    Versions {
        each: i64,
        last: i64,
    },
}

impl Cohorts {
    /// Merges the neighbors with the most similar weights until at most `most` are left.
    fn new(subject: &Subject, most: usize) -> Self {
        if subject.runs.is_empty() {
            let versions = (subject.allocation_versions as usize).max(1);
            return Self::Versions {
                each: versions.div_ceil(most) as i64,
                last: versions.min(most) as i64 - 1,
            };
        }

        let run = |(cohort, run): (u32, &WeightRun)| {
            let closed = (0..u32::BITS)
                .zip(&run.weights_basis_points)
                .filter(|(_, weight)| **weight == 0);
            let closed_variants = closed.fold(0, |bits, (arm, _)| bits | 1 << arm);
            let version = i64::from(run.allocation_version);
            let weights = run.weights_basis_points.clone();
            Run {
                start_ms: run.start_ms,
                version,
                cohort,
                closed_variants,
                weights,
            }
        };

        let mut runs: Vec<Run> = (0..).zip(&subject.runs).map(run).collect();
        while runs.len() > most {
            let distance = |(_, (a, b)): &(usize, (&Run, &Run))| {
                let moved: u32 = a
                    .weights
                    .iter()
                    .zip(&b.weights)
                    .map(|(a, b)| a.abs_diff(*b))
                    .sum();

                (a.closed_variants != b.closed_variants, moved)
            };

            let pairs = runs.iter().zip(runs.iter().skip(1)).enumerate();
            let Some((at, _)) = pairs.min_by_key(distance) else {
                break;
            };
            let later = runs.remove(at + 1);
            if let Some(run) = runs.get_mut(at) {
                run.closed_variants |= later.closed_variants;
                run.weights
                    .iter_mut()
                    .zip(later.weights)
                    .for_each(|(weight, other)| *weight = weight.midpoint(other));
            }
        }

        Self::Runs(runs)
    }

    pub fn of_query(plan: &Plan) -> Self {
        let tables = plan
            .metrics
            .iter()
            .map(|metric| 1 + metric.measures.len() * usize::from(metric.shape == Shape::Funnel));
        let segments = if plan.by.is_empty() { 1 } else { MAX_SEGMENTS };
        let cells = tables.sum::<usize>() * segments * plan.subject.variants.len();
        Self::new(
            &plan.subject,
            (MAX_QUERY_CELLS / cells.max(1)).clamp(MIN_COHORTS, MAX_COHORTS),
        )
    }

    fn len(&self) -> usize {
        match self {
            Self::Runs(runs) => runs.len(),
            Self::Versions { last, .. } => *last as usize + 1,
        }
    }

    /// A query's group for a cohort.
    pub fn group(&self, cohort: u32) -> Group {
        let run = match self {
            Self::Runs(runs) => runs.iter().find(|run| run.cohort == cohort),
            Self::Versions { .. } => None,
        };
        Group {
            cohort,
            closed_variants: run.map_or(0, |run| run.closed_variants),
            ..Group::default()
        }
    }
}

pub struct Grouping {
    cohorts: Cohorts,
    /// Rising.
    followed_minutes: Vec<u32>,
    confirmation_ms: i64,
    end_ms: i64,
    /// In the order in which they were met.
    groups: Vec<Group>,
    known: BTreeMap<Group, u16>,
}

impl Grouping {
    /// By cohort alone.
    pub fn of_query(plan: &Plan) -> Self {
        Self {
            cohorts: Cohorts::of_query(plan),
            followed_minutes: Vec::new(),
            confirmation_ms: i64::MAX,
            end_ms: plan.subject.end_ms(),
            groups: Vec::new(),
            known: BTreeMap::new(),
        }
    }

    /// About `most` groups, which always separate the `needed` lengths of follow-up.
    pub fn of_result(
        plan: &Plan,
        needed: &[u32],
        confirmation_ms: Option<i64>,
        most: usize,
    ) -> Self {
        // Cohorts and lengths both follow the time of enrollment, so their numbers add up.
        let subject = &plan.subject;
        let spare = most.saturating_sub(needed.len() + 1);
        let cohorts = Cohorts::new(
            subject,
            spare
                .saturating_sub(AGE_BIN_MINUTES.len())
                .clamp(MIN_COHORTS, MAX_COHORTS),
        );

        let step = AGE_BIN_MINUTES
            .len()
            .div_ceil(spare.saturating_sub(cohorts.len()).max(1));
        let mut followed_minutes: Vec<u32> =
            AGE_BIN_MINUTES.into_iter().rev().step_by(step).collect();
        followed_minutes.extend(needed);
        followed_minutes.sort_unstable();
        let confirmation_ms = confirmation_ms.unwrap_or(i64::MAX);
        Self {
            cohorts,
            followed_minutes,
            confirmation_ms,
            ..Self::of_query(plan)
        }
    }

    pub fn groups(&self) -> &[Group] {
        &self.groups
    }

    /// The index of an exposure's group.
    pub fn of(&mut self, exposure: &Row) -> u16 {
        // Near a change of the weights, its arrival and the allocation's version at that moment tell on which side it was.
        let time_ms = exposure
            .time
            .clamp(exposure.event_time, exposure.event_time + STAMP_SLACK_MS);
        let mut confirming = time_ms >= self.confirmation_ms;
        let (cohort, closed_variants) = match &self.cohorts {
            Cohorts::Runs(runs) => {
                let begun = runs
                    .partition_point(|run| {
                        run.start_ms <= time_ms && run.version <= exposure.allocation_version()
                    })
                    .max(1);

                confirming &= runs
                    .get(begun)
                    .is_none_or(|next| next.start_ms > self.confirmation_ms);
                runs.get(begun - 1)
                    .map_or((0, 0), |run| (run.cohort, run.closed_variants))
            }
            Cohorts::Versions { each, last } => (
                ((exposure.allocation_version() - 1).max(0) / each).min(*last) as u32,
                0,
            ),
        };

        let minutes = (self.end_ms - exposure.event_time) / MINUTE_MS;
        let reached = self
            .followed_minutes
            .iter()
            .rfind(|threshold_minutes| i64::from(**threshold_minutes) <= minutes);

        let followed_minutes = reached.copied().unwrap_or(0);
        let group = Group {
            cohort,
            followed_minutes,
            closed_variants,
            confirming,
        };

        *self.known.entry(group).or_insert_with(|| {
            self.groups.push(group);
            (self.groups.len() - 1) as u16
        })
    }
}
