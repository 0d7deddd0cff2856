//! Batches of rows become sums of arms and segments; with `--user-column` rows meet in [`Units`] first.

use featureops_analysis::input::Layout;
use featureops_analysis::metrics::{Kind, Metric};
use featureops_analysis::sample::Sample;
use featureops_analysis::sums::{Sums, add_column, fill_covariate_gaps};

use super::units::{Merge, TWO_ARMS, Units};

/// Arms of a file.
pub const ARMS_MAX: usize = 32;

/// Everything of a file.
#[derive(Debug)]
pub struct Counted {
    /// By arm.
    pub whole: Vec<Sums>,
    /// By segment column, value and arm.
    pub parts: Vec<Vec<Vec<Sums>>>,
    pub in_two_arms: u64,
    /// By covariate: units without it.
    pub without_covariate: Vec<u64>,
    /// Of the units, where it was asked for.
    pub sample: Option<Sample>,
}

/// What is taken from each value of a metric before it is added: nothing, unless its size would hide how values differ.
fn shift_of(first: f64) -> f64 {
    if first.abs() >= 1e4 { first } else { 0.0 }
}

/// Sums so far, by arm; and by segment column, value and arm.
#[derive(Debug)]
struct Groups {
    metrics: Vec<Metric>,
    /// Taken from each value of a metric, as [`shift_of`] has it; NaN until there was one.
    shifts: Vec<f64>,
    /// Whether all of them are known.
    shifted: bool,
    covariates: usize,
    without_covariate: Vec<u64>,
    whole: Vec<Sums>,
    parts: Vec<Vec<Vec<Sums>>>,
}

impl Groups {
    /// Adds a unit: its arm, its segments, its numbers.
    #[inline]
    fn add(&mut self, unit: &[u64]) {
        let Some((arm, rest)) = unit.split_first() else {
            return;
        };
        let arm = *arm as usize;
        let (segments, numbers) = rest.split_at(self.parts.len().min(rest.len()));
        for (missing, word) in self.without_covariate.iter_mut().zip(numbers) {
            *missing += u64::from(f64::from_bits(*word).is_nan());
        }
        if !self.shifted {
            self.shift(numbers);
        }
        let metrics = self.metrics.as_slice();
        let shifts = self.shifts.as_slice();
        let covariates = self.covariates;
        let add = |list: &mut Vec<Sums>, segment: bool| {
            while list.len() <= arm {
                list.push(Sums::new(metrics, covariates, segment));
            }
            if let Some(sums) = list.get_mut(arm) {
                sums.add(metrics, shifts, covariates, numbers);
            }
        };

        add(&mut self.whole, false);
        for (column, value) in self.parts.iter_mut().zip(segments) {
            let value = *value as usize;
            while column.len() <= value {
                column.push(Vec::new());
            }
            if let Some(list) = column.get_mut(value) {
                add(list, true);
            }
        }
    }

    /// Whether every metric is a plain sum over the arms, which can be added a column at a time.
    fn is_plain(&self) -> bool {
        self.covariates == 0
            && self.parts.is_empty()
            && self.metrics.iter().all(|metric| {
                matches!(metric.kind, Kind::Mean | Kind::Proportion) && metric.range.is_none()
            })
    }

    fn add_columns(&mut self, arms: &[u64], values: &[Vec<u64>]) {
        let mut units = [0_u64; ARMS_MAX];
        for arm in arms {
            if let Some(count) = units.get_mut(*arm as usize) {
                *count += 1;
            }
        }

        let seen = units
            .iter()
            .rposition(|count| *count > 0)
            .map_or(0, |last| last + 1);

        self.whole.resize_with(seen.max(self.whole.len()), || {
            Sums::new(&self.metrics, 0, false)
        });
        self.whole
            .iter_mut()
            .zip(units)
            .for_each(|(sums, count)| sums.units += count);

        for (metric, (values, shift)) in values.iter().zip(&self.shifts).enumerate() {
            add_column(&mut self.whole, metric, *shift, arms, values);
        }
    }

    /// Settles what is taken from each value, by the first one of each metric.
    #[cold]
    fn shift(&mut self, numbers: &[u64]) {
        let mut values = numbers
            .iter()
            .skip(self.covariates)
            .map(|word| f64::from_bits(*word));
        for (metric, shift) in self.metrics.iter().zip(&mut self.shifts) {
            let value = values.next().unwrap_or(f64::NAN);
            match &metric.kind {
                Kind::Mean if shift.is_nan() && !value.is_nan() => *shift = shift_of(value),
                Kind::Mean => {}
                kind => {
                    *shift = 0.0;
                    if let Kind::Ratio(_) = kind {
                        values.next();
                    }
                }
            }
        }
        self.shifted = self.shifts.iter().all(|shift| !shift.is_nan());
    }
}

/// Counts rows.
#[derive(Debug)]
pub struct Counter {
    groups: Groups,
    units: Option<Units>,
    sample: Option<Sample>,
    units_max: usize,
}

impl Counter {
    /// For rows of these columns.
    #[must_use]
    pub fn new(layout: &Layout) -> Self {
        let covariates = layout.covariates.len();
        let segments = layout.segments.len();
        let units = layout.unit.as_ref().map(|_| {
            let mut merges = vec![Merge::First; covariates];
            merges.resize(super::numeric_columns(layout).count(), Merge::Sum);
            Units::new(segments, merges)
        });

        Self {
            groups: Groups {
                shifts: vec![f64::NAN; layout.metrics.len()],
                shifted: false,
                metrics: layout.metrics.clone(),
                covariates,
                without_covariate: vec![0; covariates],
                whole: Vec::new(),
                parts: layout.segments.iter().map(|_| Vec::new()).collect(),
            },
            sample: layout
                .metrics
                .first()
                .filter(|_| layout.discover)
                .map(|metric| Sample::new(segments, covariates, metric)),
            units_max: layout.units_max,
            units,
        }
    }

    /// Counts a batch: the unit's hash if there is one, then the arm, the segments and the numbers.
    pub fn count(&mut self, columns: &[Vec<u64>]) -> Result<(), String> {
        let Some((first, rest)) = columns.split_first() else {
            return Ok(());
        };
        if self.units.is_none()
            && self.sample.is_none()
            && self.groups.shifted
            && self.groups.is_plain()
        {
            self.groups.add_columns(first, rest);
            return Ok(());
        }

        let mut rows = vec![0; first.len() * columns.len()];
        for (position, column) in columns.iter().enumerate() {
            for (slot, word) in rows
                .iter_mut()
                .skip(position)
                .step_by(columns.len())
                .zip(column)
            {
                *slot = *word;
            }
        }

        let rows = rows.chunks_exact(columns.len());
        let Some(units) = &mut self.units else {
            rows.clone().for_each(|row| self.groups.add(row));
            if let Some(sample) = &mut self.sample {
                rows.for_each(|row| sample.take(None, row));
            }
            return Ok(());
        };

        rows.for_each(|row| units.add(row));
        if units.known() > self.units_max {
            Err(too_many(self.units_max, units))
        } else {
            Ok(())
        }
    }

    pub fn finish(mut self) -> Result<Counted, String> {
        let mut in_two_arms = 0;
        if let Some(mut units) = self.units.take() {
            units.each(|hash, unit| {
                if unit.first() == Some(&TWO_ARMS) {
                    in_two_arms += 1;
                    return;
                }

                if let Some(sample) = &mut self.sample {
                    sample.take(Some(hash), unit);
                }
                self.groups.add(unit);
            });

            if units.known() > self.units_max {
                return Err(too_many(self.units_max, &units));
            }
        }

        let Groups {
            mut whole,
            mut parts,
            without_covariate,
            ..
        } = self.groups;

        fill_covariate_gaps(&mut whole);
        parts
            .iter_mut()
            .flatten()
            .for_each(|arms| fill_covariate_gaps(arms));

        Ok(Counted {
            whole,
            parts,
            in_two_arms,
            without_covariate,
            sample: self.sample,
        })
    }
}

fn too_many(units_max: usize, units: &Units) -> String {
    format!(
        "has more than {units_max} users; raise --max-units (about {} bytes each), or add up the file's rows first",
        units.bytes() * 3 / 2
    )
}
