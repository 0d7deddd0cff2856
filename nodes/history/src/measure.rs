//! Each unit's value under one metric, for one part of the population.

mod values;

use std::collections::BTreeMap;

use featureops_evaluation::events::number;
use featureops_proto::internal::units::{DAY_MS, MINUTE_MS};

use crate::figures::Figures;
use crate::funnel::{self, Funnel};
use crate::job::Stage;
use crate::json;
use crate::plan::{Measure, MetricPlan, Plan, Shape};
use crate::population::{Population, Unit};
use crate::scan::{BEFORE, Hit, Tally};
use crate::selection::LEFT_OUT;

/// The periods that a user has totals for. Days since the exposure follow them.
const WINDOW: usize = 0;
const PAST: usize = 1;
const FIRST_DAY: usize = 2;

/// Whole numbers, so that the order of the events cannot change a sum.
struct Totals {
    /// By user, period and outcome.
    cells: Vec<i64>,
    /// How often a cell has wrapped around.
    carries: BTreeMap<usize, i64>,
    periods: usize,
    outcomes: usize,
}

impl Totals {
    #[inline]
    fn add(&mut self, user: u32, period: usize, outcome: usize, value: i64) {
        let at = (user as usize * self.periods + period) * self.outcomes + outcome;
        let Some(cell) = self.cells.get_mut(at).filter(|_| period < self.periods) else {
            return;
        };
        let wraps;
        (*cell, wraps) = cell.overflowing_add(value);
        if wraps {
            *self.carries.entry(at).or_default() += value.signum();
        }
    }

    #[inline]
    fn get(&self, user: usize, period: usize, outcome: usize) -> f64 {
        let at = (user * self.periods + period) * self.outcomes + outcome;
        let cell = self
            .cells
            .get(at)
            .copied()
            .filter(|_| outcome < self.outcomes)
            .unwrap_or(0);
        match self.carries.get(&at).filter(|_| outcome < self.outcomes) {
            Some(carry) => ((i128::from(*carry) << 64) + i128::from(cell)) as f64,
            None => cell as f64,
        }
    }
}

/// What a [`Meter`] holds for each user.
pub fn user_bytes(metric: &MetricPlan, figures: &Figures) -> usize {
    match metric.shape {
        Shape::Funnel => funnel::USER_BYTES,
        _ => {
            8 * metric.outcomes() * (FIRST_DAY + figures.days) + 4 * usize::from(figures.is_primary)
        }
    }
}

pub struct Meter<'a> {
    plan: &'a Plan,
    metric: &'a MetricPlan,
    population: &'a Population,
    figures: &'a mut Figures,
    stage: Stage,
    /// Finished passes over the events.
    round: usize,
    /// What a value and a denominator of 1 are in `totals`.
    ones: [f64; 2],
    totals: Totals,
    funnel: Funnel,
    /// For a primary proportion: the minutes from each unit's exposure to its conversion.
    conversion_ages: Vec<u32>,
}

impl<'a> Meter<'a> {
    pub fn new(
        plan: &'a Plan,
        metric: &'a MetricPlan,
        population: &'a Population,
        figures: &'a mut Figures,
        stage: Stage,
    ) -> Self {
        let users = if plan.per_user {
            population.links.len()
        } else {
            population.units.len()
        };

        let (in_funnel, in_totals) = if metric.shape == Shape::Funnel {
            (users, 0)
        } else {
            (0, users)
        };

        let periods = FIRST_DAY + figures.days;
        let outcomes = metric.outcomes();
        let cells = vec![0; in_totals * periods * outcomes];
        let one = |at: usize| match metric.shape {
            Shape::Quantile(_) => 1.0,
            _ => metric.measures.get(at).map_or(1.0, Measure::one),
        };

        let converts =
            figures.is_primary && metric.measures.first().is_some_and(Measure::is_proportion);
        Self {
            plan,
            metric,
            population,
            figures,
            stage,
            round: 0,
            ones: [one(0), one(1)],
            totals: Totals {
                cells,
                carries: BTreeMap::new(),
                periods,
                outcomes,
            },
            funnel: Funnel::new(in_funnel),
            conversion_ages: vec![u32::MAX; if converts { in_totals } else { 0 }],
        }
    }

    /// Whether this round needs a measure's events.
    pub fn reads(&self, measure: usize) -> bool {
        let event = |at: usize| self.metric.measures.get(at).map(|measure| &measure.event);
        match self.metric.shape {
            Shape::Funnel => measure <= self.round && event(measure) == event(self.round),
            _ => self.round == 0,
        }
    }

    pub fn end_round(&mut self) {
        if self.metric.shape == Shape::Funnel && self.round < self.metric.measures.len() {
            let rivals = (0..8)
                .filter(|step| self.reads(*step))
                .fold(0, |bits, step| bits | 1 << step);
            self.funnel.finish_step(self.round, rivals);
        }
        self.round += 1;
    }

    /// Takes the same events as they count for each measure.
    pub fn take(&mut self, found: Vec<(usize, Vec<Hit>, Tally)>) {
        let is_funnel = self.metric.shape == Shape::Funnel;
        if is_funnel {
            self.funnel.take(
                self.round,
                found.iter().map(|(step, hits, _)| (*step, hits.as_slice())),
            );
        }
        for (measure, hits, tally) in found {
            match self.metric.shape {
                Shape::Funnel => {}
                Shape::Quantile(_) => self.take_ranks(&hits),
                _ => self.take_amounts(measure, &hits),
            }
            let is_new = self.stage == Stage::Sum && (!is_funnel || measure == self.round);
            if let Some(total) = self.figures.tallies.get_mut(measure).filter(|_| is_new) {
                total.add(tally);
            }
        }
    }

    fn take_amounts(&mut self, measure: usize, hits: &[Hit]) {
        let counts = self.metric.shape == Shape::EventMean;
        for hit in hits {
            let mut add = |period: usize| {
                self.totals.add(hit.subject, period, measure, hit.value);
                if counts {
                    self.totals.add(hit.subject, period, 1, 1);
                }
            };

            if hit.day == BEFORE {
                add(PAST);
            } else {
                add(WINDOW);
                add(FIRST_DAY + hit.day as usize);
            }
        }

        let arms = self.plan.subject.variants.len();
        let is_primary = self.figures.is_primary;
        let is_counted = measure == 0 && self.stage == Stage::Sum;
        for hit in hits
            .iter()
            .filter(|hit| is_counted && hit.day != BEFORE && (hit.value != 0 || !is_primary))
        {
            if let Some(age) = self.conversion_ages.get_mut(hit.subject as usize) {
                *age = hit.age.min(*age);
            } else if let Some(events) = self.figures.events_at(arms, hit.group, hit.arm) {
                if is_primary {
                    events.add_aged(hit.age, hit.value.unsigned_abs());
                } else {
                    events.count += 1;
                }
            }
        }
    }

    /// One stage finds the quantiles. The next counts each unit's events up to them, which the variance needs.
    fn take_ranks(&mut self, hits: &[Hit]) {
        let arms = self.plan.subject.variants.len();
        let one = self.metric.measures.first().map_or(1.0, Measure::one);
        for hit in hits {
            let cell = usize::from(hit.segment) * arms + usize::from(hit.arm);
            let value = hit.value as f64 / one;
            if let Some(sketch) = self.figures.sketches.get_mut(cell) {
                sketch.add(value);
            } else if let Some(cut) = self.figures.cuts.get(cell) {
                self.totals
                    .add(hit.subject, WINDOW, 0, (value <= *cut).into());
                self.totals.add(hit.subject, WINDOW, 1, 1);
            }
        }
    }

    /// When a unit completed the funnel.
    fn completion_ms(&self, user: usize) -> Option<i64> {
        let (steps, time_ms) = self.funnel.reached(user);
        (steps == self.metric.measures.len()).then_some(time_ms)
    }

    /// A user's value and denominator in a period.
    #[inline]
    fn outcome(&self, user: usize, unit: &Unit, period: usize) -> [f64; 2] {
        if self.metric.shape == Shape::Funnel {
            let day =
                |time_ms: i64| (time_ms.saturating_sub(unit.time_ms).max(0) / DAY_MS) as usize;
            let completes = self
                .completion_ms(user)
                .is_some_and(|ms| period == WINDOW || period == FIRST_DAY + day(ms));
            return [f64::from(u8::from(completes)), 0.0];
        }
        let [one, other] = self.ones;
        let [cap, other_cap] = self.figures.caps;
        [(0, one, cap), (1, other, other_cap)].map(|(outcome, one, cap)| {
            let total = self.totals.get(user, period, outcome) / one;
            cap.map_or(total, |cap| total.min(cap).max(-cap))
        })
    }

    fn counts(&self, unit: &Unit) -> bool {
        unit.segment != LEFT_OUT && unit.time_ms <= self.figures.last_ms
    }

    /// The members of accounts that count, each with the index of their account.
    fn members(&self) -> impl Iterator<Item = (usize, usize, &'a Unit)> {
        let population = self.population;
        let links = population
            .links
            .iter()
            .enumerate()
            .filter(|(_, link)| link.is_user);
        let members = links.filter_map(move |(user, link)| {
            let at = link.unit? as usize;
            Some((user, at, population.units.get(at)?))
        });
        members.filter(|(.., unit)| self.counts(unit))
    }

    /// Adds the part to the figures.
    pub fn finish(mut self) {
        match self.stage {
            Stage::Sum => self.add_units(),
            _ if matches!(self.metric.shape, Shape::Quantile(_)) => {}
            _ => self.sketch_totals(),
        }
    }

    fn sketch_totals(&mut self) {
        let mut sketches = std::mem::take(&mut self.figures.sketches);
        let mut add = |user: usize| {
            for (outcome, (sketch, one)) in sketches.iter_mut().zip(self.ones).enumerate() {
                let total = self.totals.get(user, WINDOW, outcome);
                if total != 0.0 {
                    sketch.add(total.abs() / one);
                }
            }
        };
        // Those who do not count have no events.
        (0..self.totals.cells.len() / (self.totals.periods * self.totals.outcomes))
            .for_each(&mut add);
        self.figures.sketches = sketches;
    }

    /// Users of one account are not independent, so a mean per user is a ratio of accounts' sums.
    fn sum_members(&mut self) -> Vec<[f64; 2]> {
        let arms = self.plan.subject.variants.len();
        let mut members = std::mem::take(&mut self.figures.members);
        let mut sums = vec![[0.0; 2]; self.population.units.len()];
        for (user, at, unit) in self.members() {
            let [value, denominator] = self.outcome(user, unit, WINDOW);
            if let Some([values, denominators]) = sums.get_mut(at) {
                *values += value;
                *denominators += if self.metric.outcomes() == 2 {
                    denominator
                } else {
                    1.0
                };
            }

            let cell = usize::from(unit.segment) * arms + usize::from(unit.arm);
            members.resize(members.len().max(cell + arms), 0);
            members
                .get_mut(cell)
                .into_iter()
                .for_each(|count| *count += 1);
        }

        self.figures.members = members;
        sums
    }

    /// The declared covariates of each object of attributes. A missing one is 0.
    fn covariates(&self) -> Vec<f64> {
        let names = self.plan.covariates(self.metric);
        let mut values = vec![None; names.len()];
        let mut all = Vec::new();
        for object in self
            .population
            .attributes
            .iter()
            .filter(|_| !names.is_empty())
        {
            json::pick(object, names, &mut values);
            all.extend(
                values
                    .iter()
                    .map(|value| value.as_ref().and_then(number).unwrap_or(0.0)),
            );
        }
        all
    }

    /// Units are added in the order of their hashes, so the sums do not depend on the number of parts.
    fn add_units(&mut self) {
        let plan = self.plan;
        let metric = self.metric;
        let population = self.population;
        let of_members = if plan.per_user {
            self.sum_members()
        } else {
            Vec::new()
        };

        let covariates = self.covariates();
        let declared = plan.covariates(metric).len();
        let outcomes = if plan.per_user { 2 } else { metric.outcomes() };
        let complete_ms = metric.complete_before_ms(&plan.subject);
        let mut row = Vec::new();
        for (at, unit) in population
            .units
            .iter()
            .enumerate()
            .filter(|(_, unit)| unit.segment != LEFT_OUT)
        {
            if !self.counts(unit) {
                self.figures.left_out += 1;
                continue;
            }

            self.figures.young += u64::from(unit.time_ms > complete_ms);
            let outcome = of_members
                .get(at)
                .copied()
                .unwrap_or_else(|| self.outcome(at, unit, WINDOW));

            row.clear();
            row.extend(outcome.into_iter().take(outcomes));
            if plan.uses_past(metric) {
                row.extend(self.outcome(at, unit, PAST).into_iter().take(outcomes));
            }
            row.extend(
                covariates
                    .iter()
                    .skip(unit.attributes as usize * declared)
                    .take(declared),
            );

            self.figures
                .total
                .add(unit.segment.into(), unit.group, unit.arm, &row);
            self.add_conversion(at, unit);
            if let Some(sampler) = &mut self.figures.sampler {
                sampler.add(unit, population.attributes_of(unit), outcome);
            }
            if self.figures.has_details {
                self.add_details(at, unit, &row);
            }
        }
    }

    fn add_conversion(&mut self, at: usize, unit: &Unit) {
        let minutes = |ms: i64| (ms / MINUTE_MS - unit.time_ms / MINUTE_MS).max(0) as u32;
        let age = match self.metric.shape {
            Shape::Funnel if !self.plan.per_user => self.completion_ms(at).map(minutes),
            _ => self
                .conversion_ages
                .get(at)
                .copied()
                .filter(|age| *age != u32::MAX),
        };

        let (Some(age), is_primary) = (age, self.figures.is_primary) else {
            return;
        };
        match self
            .figures
            .events_at(self.plan.subject.variants.len(), unit.group, unit.arm)
        {
            Some(events) if is_primary => events.add_aged(age, 1),
            Some(events) => events.count += 1,
            None => {}
        }
    }

    fn add_details(&mut self, at: usize, unit: &Unit, row: &[f64]) {
        let (reached, _) = self.funnel.reached(at);
        for (step, table) in self.figures.steps.iter_mut().enumerate() {
            table.add(
                unit.segment.into(),
                unit.group,
                unit.arm,
                &[f64::from(u8::from(reached > step))],
            );
        }

        let first_day = self.plan.audience.dates.calendar.day(unit.time_ms);
        self.figures
            .by_day
            .add(first_day, unit.group, unit.arm, row);

        // A user counts for a day once it has begun for them.
        let begun = ((self.plan.subject.end_ms() - unit.time_ms).max(0) / DAY_MS + 1) as usize;
        for day in 0..self.figures.days.min(begun) {
            let outcome = self.outcome(at, unit, FIRST_DAY + day);
            self.figures.by_days_since.add(
                day as i64,
                unit.group,
                unit.arm,
                outcome.split_at(self.metric.outcomes()).0,
            );
        }
    }
}
