//! Each unit's value under one metric.

use featureops_decision::analysis::sketch::{Ranked, Sketch};
use parking_lot::Mutex;

use crate::plan::{Measure, MetricPlan, Shape};
use crate::population::Unit;
use crate::scan::{BEFORE, Hit, NO_DAY, Scan, Tally};
use crate::{DAY_MS, Result};

/// Bounds the table of days since exposure.
const MAX_DAYS: usize = 35;
const MAX_DAY_CELLS: usize = 1 << 24;
/// A quantile is exact up to this many distinct values in a segment's arm, and then within about 0.02%.
const SKETCH_BUCKETS: usize = 1 << 17;
const NEVER: i64 = i64::MAX;

/// A number for each unit, in the metric's unit.
pub type Column = Vec<f64>;

#[derive(Default)]
pub struct Measured {
    pub values: Column,
    /// A ratio's denominators, or the values from before the exposure. Empty: there are none.
    pub second: Column,
    pub is_ratio: bool,
    pub is_proportion: bool,
    /// The same by days since exposure, `days` for each unit.
    pub days: usize,
    pub daily: Column,
    pub daily_second: Column,
    /// For each step of a funnel, who reached it.
    pub steps: Vec<Column>,
    /// By segment and arm. `values` then counts a unit's events up to the quantile, and `second` all of them.
    pub quantiles: Vec<Ranked>,
    pub tallies: Vec<Tally>,
}

/// For each unit: its total, its events, its total before the exposure, and then one total or two for each day.
struct Totals {
    cells: Vec<f64>,
    width: usize,
}

const FIXED: usize = 3;

impl Totals {
    fn column(&self, at: usize, finish: impl Fn(f64) -> f64) -> Column {
        self.cells.iter().skip(at).step_by(self.width).copied().map(finish).collect()
    }

    fn days(&self, (first, days): (usize, usize), finish: impl Fn(f64) -> f64) -> Column {
        self.cells
            .chunks(self.width)
            .flat_map(|row| row.iter().skip(FIXED + first).take(days))
            .copied()
            .map(finish)
            .collect()
    }
}

fn finisher(measure: &Measure) -> impl Fn(f64) -> f64 + Copy {
    let (one, cap) =
        (measure.one(), if measure.is_proportion() { 1.0 } else { measure.cap.unwrap_or(f64::INFINITY) });
    move |total| (total / one).min(cap)
}

impl Scan<'_> {
    fn subjects(&self) -> usize {
        if self.plan.per_user { self.population.members.len() } else { self.population.units.len() }
    }

    fn unit(&self, subject: u32) -> Option<&Unit> {
        let unit = if self.plan.per_user { *self.population.members.get(subject as usize)? } else { subject };
        self.population.units.get(unit as usize)
    }

    fn days(&self, metric: &MetricPlan) -> usize {
        let first_ms = self.population.units.iter().map(|unit| unit.time_ms).min().unwrap_or(0);
        let elapsed = (self.plan.subject.end_ms() - first_ms).max(0) / DAY_MS + 1;
        let days = elapsed.min((metric.window_minutes() + 1_439) / 1_440) as usize;
        if self.plan.per_user { 0 } else { days.min(MAX_DAYS).min(MAX_DAY_CELLS / self.subjects().max(1)) }
    }

    fn totals(
        &self,
        measure: &Measure,
        days: usize,
        (with_before, with_counts): (bool, bool),
    ) -> Result<(Totals, Tally)> {
        let width = FIXED + days * (1 + usize::from(with_counts));
        let cells = Mutex::new(vec![0.0; width * self.subjects()]);
        let tally = self.run(measure, with_before, &|hits| {
            let mut cells = cells.lock();
            for hit in hits {
                let mut add = |at: usize, value: f64| {
                    cells.get_mut(hit.unit as usize * width + at).into_iter().for_each(|cell| *cell += value);
                };
                if hit.day == BEFORE {
                    add(2, hit.value);
                    continue;
                }
                add(0, hit.value);
                add(1, 1.0);
                if (hit.day as usize) < days {
                    add(FIXED + hit.day as usize, hit.value);
                    if with_counts {
                        add(FIXED + days + hit.day as usize, 1.0);
                    }
                }
            }
        })?;
        Ok((Totals { cells: cells.into_inner(), width }, tally))
    }

    pub fn measure(&self, metric: &MetricPlan) -> Result<Measured> {
        let days = self.days(metric);
        let mut measured = match (metric.shape, metric.measures.as_slice()) {
            (Shape::Quantile(level), [measure]) => self.quantile(measure, level)?,
            (Shape::Funnel, steps) => self.funnel(steps, days)?,
            (shape, measures) => {
                let mut measured = Measured { days, is_ratio: shape != Shape::Total, ..Measured::default() };
                for measure in measures {
                    let is_event_mean = shape == Shape::EventMean;
                    let (totals, tally) = self.totals(
                        measure,
                        days,
                        (shape == Shape::Total && !self.plan.per_user, is_event_mean),
                    )?;
                    let finish = finisher(measure);
                    let own = (totals.column(0, finish), totals.days((0, days), finish));
                    if measured.tallies.is_empty() {
                        (measured.values, measured.daily) = own;
                    } else {
                        (measured.second, measured.daily_second) = own;
                    }
                    if is_event_mean {
                        (measured.second, measured.daily_second) =
                            (totals.column(1, |own| own), totals.days((days, days), |own| own));
                    } else if shape == Shape::Total {
                        measured.is_proportion = measure.is_proportion();
                        measured.second = Some(totals.column(2, finish))
                            .filter(|own| own.iter().any(|value| *value != 0.0))
                            .unwrap_or_default();
                    }
                    measured.tallies.push(tally);
                }
                measured
            }
        };
        if measured.tallies.iter().any(|tally| tally.timeless > 0) {
            measured.days = 0;
        }
        if self.plan.per_user {
            self.sum_members(&mut measured);
        }
        Ok(measured)
    }

    /// Users of one account are not independent, so a mean per user is a ratio of accounts' sums.
    fn sum_members(&self, measured: &mut Measured) {
        let by_unit = |values: &[f64]| {
            let mut sums = vec![0.0; self.population.units.len()];
            for (unit, value) in self.population.members.iter().zip(values) {
                sums.get_mut(*unit as usize).into_iter().for_each(|sum| *sum += value);
            }
            sums
        };
        let second =
            if measured.is_ratio { by_unit(&measured.second) } else { by_unit(&vec![1.0; self.subjects()]) };
        (measured.values, measured.second) = (by_unit(&measured.values), second);
        (measured.is_ratio, measured.is_proportion, measured.steps) = (true, false, Vec::new());
    }

    /// One pass finds the quantiles. A second counts each unit's events below them, which the variance needs.
    fn quantile(&self, measure: &Measure, level: f64) -> Result<Measured> {
        let arms = self.plan.subject.variants.len();
        let cell_of = |hit: &Hit| {
            self.unit(hit.unit)
                .map_or(usize::MAX, |unit| usize::from(unit.segment) * arms + usize::from(unit.arm))
        };
        let (cells, one) = (self.population.segments.len() * arms, measure.one());
        let sketches = Mutex::new(vec![Sketch::new(SKETCH_BUCKETS.min((8 << 20) / cells.max(1))); cells]);
        let tally = self.run(measure, false, &|hits| {
            let mut sketches = sketches.lock();
            for hit in hits {
                sketches.get_mut(cell_of(hit)).into_iter().for_each(|sketch| sketch.add(hit.value / one));
            }
        })?;
        let quantiles: Vec<Ranked> = sketches.into_inner().iter().map(Sketch::ranked).collect();
        let cuts: Vec<f64> = quantiles.iter().map(|ranked| ranked.at_level(level)).collect();
        let counts = Mutex::new(vec![(0.0, 0.0); self.subjects()]);
        self.run(measure, false, &|hits| {
            let mut counts = counts.lock();
            for hit in hits {
                if let Some((own, cut)) = counts.get_mut(hit.unit as usize).zip(cuts.get(cell_of(hit))) {
                    *own = (own.0 + f64::from(u8::from(hit.value / one <= *cut)), own.1 + 1.0);
                }
            }
        })?;
        let (values, second) = counts.into_inner().into_iter().unzip();
        Ok(Measured {
            values,
            second,
            is_ratio: true,
            quantiles,
            tallies: vec![tally],
            ..Measured::default()
        })
    }

    /// One pass for each step finds its earliest event that does not precede the step before.
    fn funnel(&self, steps: &[Measure], days: usize) -> Result<Measured> {
        let mut measured = Measured { is_proportion: true, days, ..Measured::default() };
        let mut reached = vec![i64::MIN; self.subjects()];
        for (at, step) in steps.iter().enumerate() {
            let strict = i64::from(repeats(steps, at));
            let next = Mutex::new(vec![NEVER; reached.len()]);
            measured.tallies.push(self.run(step, false, &|hits| {
                let mut next = next.lock();
                for hit in hits.iter().filter(|hit| hit.value != 0.0) {
                    let Some((earliest, before)) =
                        next.get_mut(hit.unit as usize).zip(reached.get(hit.unit as usize))
                    else {
                        continue;
                    };
                    if hit.day == NO_DAY {
                        *earliest = *before;
                    } else if hit.time_ms >= before.saturating_add(strict) {
                        *earliest = hit.time_ms.min(*earliest);
                    }
                }
            })?);
            reached = next.into_inner();
            measured.steps.push(reached.iter().map(|time| f64::from(u8::from(*time != NEVER))).collect());
        }
        measured.values = measured.steps.last().cloned().unwrap_or_default();
        for (time, unit) in reached.iter().zip(&self.population.units) {
            let day = time.saturating_sub(unit.time_ms).max(0) / DAY_MS;
            measured.daily.extend((0..days as i64).map(|own| f64::from(u8::from(own == day))));
        }
        Ok(measured)
    }
}

/// Whether a step is the same as the one before, so that one event must not take both.
pub(crate) fn repeats(steps: &[Measure], at: usize) -> bool {
    at.checked_sub(1)
        .and_then(|before| steps.get(before))
        .zip(steps.get(at))
        .is_some_and(|(before, own)| before.key == own.key)
}

/// How many times a metric reads the events.
pub(crate) fn passes(metric: &MetricPlan) -> u64 {
    metric.measures.len() as u64 + u64::from(matches!(metric.shape, Shape::Quantile(_)))
}
