//! Batches of rows become sums of arms and segments; with `--unit` rows meet in [`Units`] first.
//!
//! A short file is counted where it is read. From the second batch on a thread of its own counts while the next rows are read: in their
//! order, so that the sums are the same to the last bit.

use std::sync::mpsc::{SyncSender, sync_channel};
use std::thread::JoinHandle;

use super::tally::{Columns, Fault};
use super::units::{Merge, TWO_ARMS, Units};
use featureops_analysis::input::Layout;
use featureops_analysis::metrics::{Kind, Metric};
use featureops_analysis::sample::Sample;
use featureops_analysis::sums::Sums;

/// Batches that wait to be counted.
const WAITING: usize = 8;

/// Everything of a file.
#[derive(Debug)]
pub struct Counted {
    /// By arm.
    pub whole: Vec<Sums>,
    /// By segment column, value and arm.
    pub parts: Vec<Vec<Vec<Sums>>>,
    pub in_two_arms: u64,
    /// By covariate, with `--unit`: units without it.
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
    whole: Vec<Sums>,
    parts: Vec<Vec<Vec<Sums>>>,
}

impl Groups {
    /// Adds a unit: its arm, its segments, its numbers.
    #[inline]
    fn add(&mut self, unit: &[u64]) {
        let Some((arm, rest)) = unit.split_first() else { return };
        let arm = *arm as usize;
        let (segments, numbers) = rest.split_at(self.parts.len().min(rest.len()));
        if !self.shifted {
            self.shift(numbers);
        }
        let (metrics, shifts, covariates) =
            (self.metrics.as_slice(), self.shifts.as_slice(), self.covariates);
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

    /// Settles what is taken from each value, by the first one of each metric.
    #[cold]
    fn shift(&mut self, numbers: &[u64]) {
        let mut values = numbers.iter().skip(self.covariates).map(|word| f64::from_bits(*word));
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
    /// Words of a row.
    width: usize,
}

impl Counter {
    /// For rows of these columns.
    #[must_use]
    pub fn new(layout: &Layout, columns: &Columns) -> Self {
        let numbers: usize = columns.metrics.iter().map(|(_, below)| 1 + usize::from(below.is_some())).sum();
        let (covariates, segments) = (columns.covariates.len(), columns.segments.len());
        let units = columns.unit.map(|_| {
            let mut merges = vec![Merge::First; covariates];
            merges.resize(covariates + numbers, Merge::Sum);
            Units::new(segments, merges)
        });
        Self {
            groups: Groups {
                shifts: vec![f64::NAN; layout.metrics.len()],
                shifted: false,
                metrics: layout.metrics.clone(),
                covariates,
                whole: Vec::new(),
                parts: columns.segments.iter().map(|_| Vec::new()).collect(),
            },
            sample: layout
                .metrics
                .first()
                .filter(|_| layout.discover)
                .map(|metric| Sample::new(segments, covariates, metric)),
            units_max: layout.units_max,
            width: if units.is_some() { 3 } else { 1 } + segments + covariates + numbers,
            units,
        }
    }

    fn count(&mut self, batch: &[u64]) -> Result<(), Fault> {
        let Some(units) = &mut self.units else {
            batch.chunks_exact(self.width).for_each(|row| self.groups.add(row));
            if let Some(sample) = &mut self.sample {
                batch.chunks_exact(self.width).for_each(|row| sample.take(None, row));
            }
            return Ok(());
        };
        batch.chunks_exact(self.width).for_each(|row| units.add(row));
        if units.known() > self.units_max { Err(too_many(self.units_max, units)) } else { Ok(()) }
    }

    fn finish(mut self) -> Result<Counted, Fault> {
        let (mut in_two_arms, mut without_covariate) = (0, vec![0; self.groups.covariates]);
        if let Some(mut units) = self.units.take() {
            let from = 1 + self.groups.parts.len();
            let mut row = Vec::new();
            units.each(|hash, unit| {
                if unit.first() == Some(&TWO_ARMS) {
                    in_two_arms += 1;
                    return;
                }
                if let Some(sample) = &mut self.sample {
                    sample.take(Some(hash), unit);
                }
                if without_covariate.is_empty() {
                    return self.groups.add(unit);
                }
                row.clear();
                row.extend_from_slice(unit);
                for (word, missing) in row.iter_mut().skip(from).zip(&mut without_covariate) {
                    if f64::from_bits(*word).is_nan() {
                        *word = 0.0_f64.to_bits();
                        *missing += 1;
                    }
                }
                self.groups.add(&row);
            });
            if units.known() > self.units_max {
                return Err(too_many(self.units_max, &units));
            }
        }
        let Groups { whole, parts, .. } = self.groups;
        Ok(Counted { whole, parts, in_two_arms, without_covariate, sample: self.sample })
    }
}

fn too_many(units_max: usize, units: &Units) -> Fault {
    Fault::File(format!(
        "has more than {units_max} units; raise --max-units (about {} bytes each), or add up the file's rows first",
        units.bytes() * 3 / 2
    ))
}

/// Where rows are counted.
#[derive(Debug)]
pub enum Behind {
    /// Where they are read.
    Here(Box<Counter>),
    /// On a thread of its own.
    There(SyncSender<Vec<u64>>, JoinHandle<Result<Counter, Fault>>),
    /// Nowhere: it failed, or is done.
    Ended,
}

impl Behind {
    /// Here, for now.
    #[must_use]
    pub fn new(counter: Counter) -> Self {
        Self::Here(Box::new(counter))
    }

    /// Takes a full batch and leaves an empty one.
    ///
    /// # Errors
    /// What an earlier batch showed.
    pub fn count(&mut self, batch: &mut Vec<u64>) -> Result<(), Fault> {
        if let Self::Here(_) = self
            && let Self::Here(mut counter) = std::mem::replace(self, Self::Ended)
        {
            let (sender, receiver) = sync_channel::<Vec<u64>>(WAITING);
            let thread = std::thread::spawn(move || {
                while let Ok(batch) = receiver.recv() {
                    counter.count(&batch)?;
                }
                Ok(*counter)
            });
            *self = Self::There(sender, thread);
        }
        let capacity = batch.capacity();
        let full = std::mem::replace(batch, Vec::with_capacity(capacity));
        if let Self::There(sender, _) = self
            && sender.send(full).is_ok()
        {
            return Ok(());
        }
        // It listens no longer: it says why.
        self.end().map(|_| ())
    }

    fn end(&mut self) -> Result<Counter, Fault> {
        match std::mem::replace(self, Self::Ended) {
            Self::Here(counter) => Ok(*counter),
            Self::There(sender, thread) => {
                drop(sender);
                thread
                    .join()
                    .unwrap_or_else(|_| Err(Fault::File("could not be counted: a defect".to_owned())))
            }
            Self::Ended => Err(Fault::File("could not be counted: a defect".to_owned())),
        }
    }

    /// Counts the last batch, and gives everything.
    ///
    /// # Errors
    /// What any batch showed.
    pub fn finish(mut self, rest: &[u64]) -> Result<Counted, Fault> {
        let mut counter = self.end()?;
        counter.count(rest)?;
        counter.finish()
    }
}
