//! Tables of sums by slice, group and variant, and the rows that the estimator makes of them.

use std::collections::BTreeMap;
use std::ops::Range;

use featureops_decision::estimator::{Accumulator, quantile_cell};
use featureops_decision::result;
use featureops_proto::v1::result_metric::Form;
use featureops_proto::v1::{MetricCell, MetricSums, QueryRow, ResultMetric, SumsCell, SumsGroup};

use crate::grouping::Group;
use crate::plan::Subject;

const Z_975: f64 = 1.959_963_984_540_054;

/// A slice is a segment or a day.
#[derive(Clone)]
pub struct Table {
    arms: usize,
    /// The columns with users' past. Those before them are outcomes.
    pasts: Range<usize>,
    /// Each by group and variant.
    slices: BTreeMap<i64, Vec<Accumulator>>,
    pub has_negative: bool,
}

impl Table {
    pub fn new(arms: usize, pasts: Range<usize>) -> Self {
        Self {
            arms,
            pasts,
            slices: BTreeMap::new(),
            has_negative: false,
        }
    }

    #[inline]
    pub fn at(&mut self, slice: i64, group: usize, arm: usize) -> Option<&mut Accumulator> {
        let cells = self.slices.entry(slice).or_default();
        if cells.len() <= group * self.arms {
            cells.resize((group + 1) * self.arms, Accumulator::default());
        }
        cells.get_mut(group * self.arms + arm)
    }

    #[inline]
    pub fn add(&mut self, slice: i64, group: u16, arm: u8, row: &[f64]) {
        self.has_negative |= row.iter().take(self.pasts.start).any(|value| *value < 0.0);
        self.at(slice, group.into(), arm.into())
            .into_iter()
            .for_each(|cell| cell.add(row));
    }

    pub fn slices(&self) -> impl Iterator<Item = i64> {
        self.slices.keys().copied()
    }

    pub fn users(&self) -> u64 {
        self.slices
            .values()
            .flatten()
            .map(|cell| cell.cell().users)
            .sum()
    }

    pub fn sums(&self, slice: i64, groups: &[Group], metric: ResultMetric) -> MetricSums {
        self.sums_with(slice, groups, metric, &|_, _| ())
    }

    /// `complete` may add to each cell, given its index by group and variant.
    pub fn sums_with(
        &self,
        slice: i64,
        groups: &[Group],
        metric: ResultMetric,
        complete: &dyn Fn(usize, &mut SumsCell),
    ) -> MetricSums {
        let mut cells: Vec<_> = self
            .slices
            .get(&slice)
            .into_iter()
            .flatten()
            .map(Accumulator::cell)
            .collect();

        for column in self.pasts.clone().rev() {
            let is_zero =
                |cell: &SumsCell| sum(cell, column) == 0.0 && product(cell, column, column) == 0.0;
            if cells.iter().all(is_zero) {
                cells
                    .iter_mut()
                    .for_each(|cell| remove_column(cell, column));
            }
        }

        cells
            .iter_mut()
            .enumerate()
            .for_each(|(at, cell)| complete(at, cell));

        let mut found: Vec<_> = groups.iter().zip(cells.chunks(self.arms.max(1))).collect();
        found.retain(|(_, cells)| cells.iter().any(|cell| cell.users > 0));
        found.sort_by_key(|(group, _)| **group);
        let group = |(group, cells): (&Group, &[SumsCell])| {
            let &Group {
                cohort,
                followed_minutes,
                closed_variants,
                confirming,
            } = group;

            SumsGroup {
                cohort,
                followed_minutes,
                closed_variants,
                confirming,
                cells: cells.to_vec(),
            }
        };

        let groups = found.into_iter().map(group).collect();
        let has_negative = self.has_negative;
        MetricSums {
            metric: Some(metric),
            groups,
            has_negative,
            ..MetricSums::default()
        }
    }
}

fn sum(cell: &SumsCell, column: usize) -> f64 {
    cell.sums.get(column).copied().unwrap_or(0.0)
}

fn product(cell: &SumsCell, row: usize, column: usize) -> f64 {
    cell.products
        .get(row * (row + 1) / 2 + column)
        .copied()
        .unwrap_or(0.0)
}

fn remove_column(cell: &mut SumsCell, removed: usize) {
    let kept = || (0..cell.sums.len()).filter(|column| *column != removed);
    let pairs = kept().flat_map(|row| {
        kept()
            .take_while(move |column| *column <= row)
            .map(move |column| (row, column))
    });
    let products = pairs
        .map(|(row, column)| product(cell, row, column))
        .collect();
    let sums = kept().map(|column| sum(cell, column)).collect();
    cell.sums = sums;
    cell.products = products;
}

/// Turns the sums of each user's events up to a quantile, and of all their events, into the quantile's one group. `at` returns a
/// variant's quantile at a level.
///
/// A user's events are not independent. So the uncertainty of the share of events below the quantile is found by the delta
/// method over users, and carried through the quantile function (Deng, Knoblich and Lu 2018, section 4).
pub fn quantile_sums(counts: MetricSums, level: f64, at: &dyn Fn(usize, f64) -> f64) -> MetricSums {
    let Some(arms) = counts.groups.first().map(|group| group.cells.len()) else {
        return counts;
    };
    let followed_minutes = counts
        .groups
        .iter()
        .map(|group| group.followed_minutes)
        .min()
        .unwrap_or(0);

    let mut group = SumsGroup {
        followed_minutes,
        ..SumsGroup::default()
    };

    let mut has_negative = false;
    for arm in 0..arms {
        let mut whole = Accumulator::default();
        counts
            .groups
            .iter()
            .filter_map(|group| group.cells.get(arm))
            .for_each(|cell| whole.merge(&cell.into()));

        let whole = whole.cell();
        let users = whole.users as f64;
        let events = sum(&whole, 1);
        let share = sum(&whole, 0) / events;
        let squares = product(&whole, 0, 0) - 2.0 * share * product(&whole, 1, 0)
            + share * share * product(&whole, 1, 1);
        let clustered = squares * users / (users - 1.0).max(1.0) / (events * events);
        let reach = Z_975 * clustered.max(level * (1.0 - level) / events).sqrt();

        // With too few events beyond the quantile it has no standard error, and the variant is not compared.
        let is_bounded = level - reach > 0.0 && level + reach < 1.0;
        group.closed_variants |= u32::from(!is_bounded) << (arm % 32);
        let error = if is_bounded {
            (at(arm, level + reach) - at(arm, level - reach)) / (2.0 * Z_975)
        } else {
            0.0
        };

        has_negative |= is_bounded && at(arm, level - reach) < 0.0;
        group.cells.push(match events as u64 {
            0 => SumsCell {
                users: whole.users,
                ..SumsCell::default()
            },
            events => SumsCell {
                events,
                ..quantile_cell(whole.users, at(arm, level), error)
            },
        });
    }

    MetricSums {
        groups: vec![group],
        has_negative,
        ..counts
    }
}

/// Makes a query's rows.
pub struct Comparing<'a> {
    pub subject: &'a Subject,
    /// Of the whole query. A slice's interval is tuned for its share of them.
    pub users: u64,
}

impl Comparing<'_> {
    /// One row for each variant, unless there are no users.
    pub fn rows(&self, sums: &MetricSums, template: &QueryRow) -> Vec<QueryRow> {
        let cells = || sums.groups.iter().flat_map(|group| &group.cells);
        let users: u64 = cells().map(|cell| cell.users).sum();
        if users == 0 {
            return Vec::new();
        }
        let tuned_users = self.subject.tuned_users() * (users as f64 / self.users.max(1) as f64);
        let is_quantile = sums
            .metric
            .as_ref()
            .is_some_and(|metric| metric.form() == Form::Quantile);

        let row = |(cell, first): (MetricCell, &SumsCell)| QueryRow {
            users: cell.users as u32,
            mean: cell.mean.filter(|_| !is_quantile || first.events > 0),
            total: cell.total,
            lift: cell.lift,
            lift_lower: cell.lift_lower,
            lift_upper: cell.lift_upper,
            p_value: cell.p_value,
            difference: cell.difference,
            difference_lower: cell.difference_lower,
            difference_upper: cell.difference_upper,
            unadjusted_lift: cell.unadjusted_lift,
            variance_reduction: cell.variance_reduction,
            variant: cell.variant,
            ..template.clone()
        };

        let table = result::table(&self.subject.variants, sums, tuned_users.max(1.0));
        table.cells.into_iter().zip(cells()).map(row).collect()
    }
}
