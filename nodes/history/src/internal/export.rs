//! Keeps each user's numbers while a result is summed, so that the rows and the sums come from one scan.

mod table;

use std::cell::RefCell;

use parking_lot::Mutex;
pub use table::{Counted, UserTable};

use super::{Scorecard, Summed, of_metric};
use crate::format::{Key, Read, Table};
use crate::plan::{MetricPlan, Plan};
use crate::population::Population;
use crate::scan::Scan;
use crate::selection::LEFT_OUT;
use crate::source::Source;
use crate::{Result, passes};

/// For the rows of one export, besides the scan's own budget.
const BUDGET_BYTES: usize = 256 << 20;
/// For each distinct object of attributes, besides its text.
const OBJECT_BYTES: usize = 48;
/// In place of a variant's index: the user was not in the other experiment.
const ABSENT: u8 = u8::MAX;
/// In place of a variant's index: the user, or the users of an account, got more than one.
const SEVERAL: u8 = u8::MAX - 1;

/// An experiment that ran at the same time.
#[derive(Debug, Clone)]
pub struct Other {
    pub key: String,
    pub variants: Vec<String>,
    /// Those of its phases that ran at the same time.
    pub phases: Vec<u32>,
}

/// Which rows and columns to keep.
#[derive(Debug, Clone)]
pub struct Extent {
    pub others: Vec<Other>,
    pub after_hash: Option<i64>,
    pub limit: usize,
}

#[derive(Debug, Clone, Copy)]
struct User {
    hash: i64,
    signed_in_hash: i64,
    time_ms: i64,
    /// An index into [`Users::objects`].
    object: u32,
    group: u16,
    arm: u8,
}

/// Users in the order of their hashes.
#[derive(Default)]
pub struct Users {
    rows: Vec<User>,
    /// By user, metric and number, as [`numbers`] counts them.
    values: Vec<f64>,
    /// By user and other experiment.
    other_arms: Vec<u8>,
    /// The users' attributes as JSON.
    objects: Vec<Box<[u8]>>,
    groups: Vec<crate::grouping::Group>,
    bytes: usize,
    /// Users after the last row.
    left: u64,
}

/// How many numbers each user has under a metric.
fn numbers(plan: &Plan, metric: &MetricPlan) -> usize {
    metric.outcomes() * (1 + usize::from(plan.uses_past(metric)))
}

impl Users {
    /// Adds the users of one part. Returns each unit's row, if it has one.
    fn add(&mut self, scan: &Scan<'_>, extent: &Extent) -> Vec<Option<u32>> {
        let Scan {
            plan, population, ..
        } = scan;
        let width: usize = plan
            .metrics
            .iter()
            .map(|metric| numbers(plan, metric))
            .sum();
        let row_bytes = size_of::<User>() + size_of::<f64>() * width + extent.others.len();

        // Doubling would exceed the budget.
        let room = BUDGET_BYTES.saturating_sub(self.bytes).div_ceil(row_bytes);
        let expected = room
            .min(population.units.len())
            .min(extent.limit.saturating_sub(self.rows.len()));
        self.rows.reserve_exact(expected);
        self.values.reserve_exact(expected * width);

        let meters: Vec<_> = scan
            .listeners
            .iter()
            .map(|listener| listener.meter.lock())
            .collect();
        let mut objects = vec![None; population.attributes.len()];
        let mut rows = vec![None; population.units.len()];
        let units = population.units.iter().zip(population.signed_in_ids());
        for (at, ((unit, signed_in_hash), row)) in units.zip(&mut rows).enumerate() {
            let is_earlier = extent
                .after_hash
                .is_some_and(|hash| unit.key.cast_unsigned() <= hash.cast_unsigned());
            if unit.segment == LEFT_OUT || is_earlier {
                continue;
            }
            if self.rows.len() >= extent.limit || self.bytes >= BUDGET_BYTES {
                self.left += 1;
                continue;
            }

            let object = match objects.get_mut(unit.attributes as usize) {
                Some(known) => {
                    *known.get_or_insert_with(|| self.add_object(population.attributes_of(unit)))
                }
                None => self.add_object(&[]),
            };

            *row = Some(self.rows.len() as u32);
            self.bytes += row_bytes;
            self.rows.push(User {
                hash: unit.key,
                signed_in_hash,
                time_ms: unit.time_ms,
                object,
                group: unit.group,
                arm: unit.arm,
            });
            for meter in &meters {
                meter.append_values(at, unit, &mut self.values);
            }
        }

        rows
    }

    fn add_object(&mut self, json: &[u8]) -> u32 {
        self.bytes += OBJECT_BYTES + json.len();
        self.objects.push(json.into());
        self.objects.len() as u32 - 1
    }

    /// Reads which variants of the other experiments the users of one part got, under any of their ids.
    fn add_other_arms(
        &mut self,
        source: &Source,
        scan: &Scan<'_>,
        rows: &[Option<u32>],
        others: &[Other],
    ) -> Result<()> {
        let cells = self.rows.len() * others.len();
        let added = cells - self.other_arms.len();
        if added == 0 {
            return Ok(());
        }
        self.other_arms.reserve_exact(added);
        self.other_arms.resize(cells, ABSENT);

        let subject = &scan.plan.subject;
        let environment = &subject.environment;
        let until_ms = if subject.has_end() {
            subject.end_ms()
        } else {
            i64::MAX
        };
        let population = scan.population;
        let find = |key: &Key| {
            let (column, other) = others
                .iter()
                .enumerate()
                .find(|(_, other)| other.key == key.name && key.environment == *environment)?;
            let arm = other.variants.iter().position(|name| *name == key.tag)?;
            Some((column, other, arm as u8))
        };

        let arms = Mutex::new(&mut self.other_arms);
        source.each(
            Table::Exposures,
            &|key| find(key).map(|_| Read::Numbers),
            &|key, columns| {
                let Some((column, other, arm)) = find(key) else {
                    return;
                };

                let mut arms = arms.lock();
                let units = columns
                    .rows()
                    .filter(|row| {
                        row.event_time <= until_ms && other.phases.contains(&(row.kind as u32))
                    })
                    .flat_map(|row| [row.unit(), row.user])
                    .filter_map(|id| unit_of(population, id));
                for row in units.filter_map(|unit| *rows.get(unit as usize)?) {
                    if let Some(cell) = arms.get_mut(row as usize * others.len() + column) {
                        let is_only = *cell == ABSENT || *cell == arm;
                        *cell = if is_only { arm } else { SEVERAL };
                    }
                }
            },
        )
    }
}

/// The unit that an id counts for, if that is in this part.
fn unit_of(population: &Population, id: i64) -> Option<u32> {
    match population.links.find(id) {
        Some(link) => population.links.get(link as usize)?.unit,
        None => population.units.find(id),
    }
}

/// A scorecard's sums, and the users that they add up. It blocks.
///
/// # Errors
/// The experiment does not fit in memory, or the work was cancelled.
pub fn collect(source: &Source, scorecard: &Scorecard, extent: &Extent) -> Result<(Summed, Users)> {
    let users = RefCell::new(Users::default());
    let keep = |scan: &Scan<'_>| {
        let mut users = users.borrow_mut();
        let rows = users.add(scan, extent);
        users.add_other_arms(source, scan, &rows, &extent.others)
    };

    let job = passes::run_watched(source, scorecard.job(), &keep)?;
    let (from_ms, until_ms) = job.plan.subject.period();
    let metrics = job.plan.metrics.iter().zip(&job.figures);
    let summed = Summed {
        metrics: metrics
            .map(|(metric, figures)| of_metric(&job, metric, figures))
            .collect(),
        enrolled: job.selection.enrolled(),
        excluded: job.selection.excluded.clone(),
        unreadable: source.gaps_between(from_ms, until_ms),
    };

    let mut users = users.take();
    users.groups = job.grouping.groups().to_vec();
    Ok((summed, users))
}
