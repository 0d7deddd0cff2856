//! The one estimator on the ledger's sums, for guardrails, ramps and bandits. They never wait for the history, but the same
//! sums give them the same estimate as the result.

use std::ops::Range;

use featureops_proto::v1::{self, MetricSums, SumsGroup};

use super::{Difference, Estimate, estimate, quasi_variances};
use crate::cells::{Cell, Table, arm_totals};
use crate::error::InputError;
use crate::means::{Adjusted, AdjustedArm, Contrast};
use crate::moments::table;
use crate::sums;

/// One metric's cohorts of the running generation that have users, oldest first.
pub(crate) struct Cohorts {
    pub table: Table,
    /// Has a group for each row of the table.
    sums: MetricSums,
}

impl Cohorts {
    pub fn of(inputs: &v1::DecisionInputs, metric: &v1::MetricInput) -> Result<Self, InputError> {
        let table = table(inputs, metric)?;
        let mut sums = sums::of_ledger(inputs, metric, sums::metric(metric))?;
        let mut is_current = inputs
            .strata
            .iter()
            .map(|stratum| stratum.generation == inputs.generation);

        sums.groups.retain(|group| {
            is_current.next() == Some(true) && group.cells.iter().any(|cell| cell.users > 0)
        });
        Ok(Self { table, sums })
    }

    /// The arms' means over a range of cohorts; `None` without users.
    pub fn means(&self, range: Range<usize>) -> Option<Adjusted> {
        let groups = self.sums.groups.get(range.clone()).unwrap_or_default();
        let table = Table {
            strata: self.table.strata.get(range).unwrap_or_default().to_vec(),
            ..self.table
        };
        adjusted(&self.sums, &Vec::from_iter(groups), &table)
    }

    /// The means from this cohort on.
    pub fn since(&self, first: usize) -> Option<Adjusted> {
        self.means(first..self.table.strata.len())
    }
}

/// The arms' means over the running generation; `None` without users.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn means(
    inputs: &v1::DecisionInputs,
    metric: &v1::MetricInput,
) -> Result<Option<Adjusted>, InputError> {
    Ok(Cohorts::of(inputs, metric)?.since(0))
}

/// Control's mean and the variance of one user, without covariates: what a next experiment is sized by. `None` if control has
/// no users.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn baseline(
    inputs: &v1::DecisionInputs,
    metric: &v1::MetricInput,
) -> Result<Option<(f64, f64)>, InputError> {
    let plain = v1::DecisionInputs {
        covariates: Vec::new(),
        ..inputs.clone()
    };

    Ok(means(&plain, metric)?.and_then(|found| {
        let control = found.arms.first().filter(|arm| arm.units > 0.0)?;
        Some((control.mean, found.unit_variance))
    }))
}

/// The users of some cells, their mean, and their sum of squares about it.
fn pooled(cells: &[Cell]) -> (f64, f64, f64) {
    let users: f64 = cells.iter().map(|cell| cell.units).sum();
    let mean = cells.iter().map(|cell| cell.units * cell.mean).sum::<f64>() / users;
    let squares = cells
        .iter()
        .map(|cell| cell.squares + cell.units * (cell.mean - mean) * (cell.mean - mean));
    (users, mean, squares.sum())
}

pub(crate) fn contrast(found: &Estimate) -> Contrast {
    let [control, mean] = found.means;
    Contrast {
        difference: found.effect.estimate,
        variance: found.effect.variance,
        null_variance: found.effect.null_variance,
        effective_units: found.effective_users,
        mean,
        control,
    }
}

/// `table` has the same users as `groups`. An arm that cannot be compared with control keeps its plain mean.
fn adjusted(sums: &MetricSums, groups: &[&SumsGroup], table: &Table) -> Option<Adjusted> {
    let totals = arm_totals(table);
    let (users, mean, _) = Some(pooled(&totals)).filter(|(users, ..)| *users > 0.0)?;
    let unit_variance = table
        .strata
        .iter()
        .map(|cells| pooled(cells).2)
        .sum::<f64>()
        / users;

    let plain = |cell: &Cell| {
        let variance = if cell.units > 0.0 {
            unit_variance / cell.units
        } else {
            f64::INFINITY
        };

        AdjustedArm {
            units: cell.units,
            mean: cell.mean,
            variance,
        }
    };

    let mut arms: Vec<AdjustedArm> = totals.iter().map(plain).collect();
    let found: Vec<Option<Estimate>> = (0..table.arms)
        .map(|arm| {
            (arm > 0)
                .then(|| estimate(sums, groups, [0, arm]))
                .flatten()
        })
        .collect();

    if let Some(largest) = found
        .iter()
        .flatten()
        .max_by(|a, b| a.effective_users.total_cmp(&b.effective_users))
    {
        let effects: Vec<Difference> = found
            .iter()
            .flatten()
            .map(|estimate| estimate.effect)
            .collect();

        let [control, _] = largest.means;
        let (of_control, of_treatments) = quasi_variances(&effects);
        let treatments = effects
            .iter()
            .map(|effect| control + effect.estimate)
            .zip(of_treatments);

        let linked = arms
            .iter_mut()
            .zip(&found)
            .enumerate()
            .filter(|(at, (_, estimate))| *at == 0 || estimate.is_some());

        for ((_, (arm, _)), (mean, variance)) in
            linked.zip(std::iter::once((control, of_control)).chain(treatments))
        {
            *arm = AdjustedArm {
                mean,
                variance,
                ..*arm
            };
        }
    }

    let contrasts = found
        .iter()
        .map(|estimate| estimate.as_ref().map(contrast))
        .collect();

    Some(Adjusted {
        arms,
        strata: table.strata.len(),
        unit_variance,
        mean,
        contrasts,
    })
}
