//! Each metric's sums by cohort and variant: from the event history, or from the ledger's integer moments.

use featureops_proto::v1::metric::Kind;
use featureops_proto::v1::result_metric::{Form, Role as MetricRole};
use featureops_proto::v1::{self, MetricSums, ResultMetric, SumsCell, SumsGroup};

use crate::covariates::checked;
use crate::error::InputError;
use crate::inputs::{
    LIMIT_BASIS_POINTS, age, follow_up, is_from_history, is_non_negative, last_look, result_inputs,
};
use crate::moments::{ARMS_MAX, centred, metric_of, pair_of, power_of_ten, slot, spread};
use crate::weights::WHOLE;

/// Without a record of the weights, a variant that got none of so many users is taken to have had no weight.
const CLOSED_USERS: u64 = 100;

/// Each metric's sums from the phase's source, the primary metric first. After a last look, that metric has the sums
/// that were recorded then.
pub(crate) fn of_result(inputs: &v1::DecisionInputs) -> Result<Vec<MetricSums>, InputError> {
    metric_of(inputs, v1::Role::Primary)?;
    let mut metrics = result_inputs(inputs)
        .map(|result| result.metrics.clone())
        .unwrap_or_default();
    if metrics.is_empty() {
        metrics = inputs.metrics.iter().map(metric).collect();
    }
    metrics.sort_by_key(|metric| metric.role() != MetricRole::Primary);
    let history = result_inputs(inputs).and_then(|result| result.history.as_ref());
    let of = |metric: ResultMetric| {
        let missing = |why: &str| MetricSums {
            unavailable: why.to_owned(),
            ..MetricSums::default()
        };

        let found = if is_from_history(inputs) {
            let mut stored = history.iter().flat_map(|history| &history.metrics);
            let stored_sums = stored.find(|sums| {
                sums.metric
                    .as_ref()
                    .is_some_and(|stored_metric| stored_metric.metric == metric.metric)
            });

            stored_sums
                .cloned()
                .unwrap_or_else(|| missing("it has not been computed yet"))
        } else if metric.replaced {
            missing(
                "replacing loads bring its events, and the event history does not cover this phase",
            )
        } else if let Some(input) = inputs
            .metrics
            .iter()
            .find(|input| input.metric == metric.metric)
        {
            return of_ledger(inputs, input, metric);
        } else {
            missing("only the event history can compute it, and that does not cover this phase")
        };

        Ok(MetricSums {
            metric: Some(metric),
            ..found
        })
    };

    let mut all: Vec<MetricSums> = metrics.into_iter().map(of).collect::<Result<_, _>>()?;
    if let Some((last, primary)) = last_look(inputs).zip(all.first_mut()) {
        *primary = match &last.sums {
            Some(sums) => MetricSums {
                coverage: primary.coverage.take(),
                ..sums.clone()
            },
            None => {
                let then = v1::DecisionInputs {
                    strata: last.strata.clone(),
                    ..inputs.clone()
                };

                of_ledger(
                    &then,
                    metric_of(inputs, v1::Role::Primary)?,
                    primary.metric.clone().unwrap_or_default(),
                )?
            }
        };
    }

    Ok(all)
}

pub(crate) fn followed(sums: &MetricSums, minutes: u32) -> Vec<&SumsGroup> {
    sums.groups
        .iter()
        .filter(|group| group.followed_minutes >= minutes)
        .collect()
}

pub(crate) fn users_of(groups: &[&SumsGroup], arm: usize) -> u64 {
    groups
        .iter()
        .filter_map(|group| group.cells.get(arm))
        .fold(0, |sum, cell| sum.saturating_add(cell.users))
}

pub(crate) fn users(groups: &[&SumsGroup]) -> u64 {
    groups
        .iter()
        .flat_map(|group| &group.cells)
        .fold(0, |sum, cell| sum.saturating_add(cell.users))
}

pub(crate) fn arms(sums: &MetricSums) -> usize {
    sums.groups.first().map_or(0, |group| group.cells.len())
}

/// A metric of the ledger, without its window.
pub(crate) fn metric(input: &v1::MetricInput) -> ResultMetric {
    let role = match input.role() {
        v1::Role::Primary => MetricRole::Primary,
        v1::Role::Guardrail => MetricRole::Guardrail,
        v1::Role::Secondary | v1::Role::Unspecified => MetricRole::Secondary,
    };

    let form = match input.kind() {
        Kind::Proportion => Form::Proportion,
        Kind::Ratio => Form::Ratio,
        Kind::Mean | Kind::Count | Kind::Unspecified => Form::Mean,
    };

    let limit = Some(input.limit_basis_points)
        .filter(|basis_points| *basis_points > 0)
        .unwrap_or(LIMIT_BASIS_POINTS);
    ResultMetric {
        metric: input.metric.clone(),
        role: role.into(),
        form: form.into(),
        lower_is_better: input.lower_is_better,
        limit: if role == MetricRole::Guardrail {
            f64::from(limit) / f64::from(WHOLE)
        } else {
            0.0
        },
        ..ResultMetric::default()
    }
}

/// One metric's sums. While the weights never changed, all strata are one cohort; otherwise each is its own.
pub(crate) fn of_ledger(
    inputs: &v1::DecisionInputs,
    input: &v1::MetricInput,
    metric: ResultMetric,
) -> Result<MetricSums, InputError> {
    let arms = inputs.arms.len();
    if !(2..=ARMS_MAX).contains(&arms) {
        return Err(InputError::Arms(arms));
    }
    let runs = result_inputs(inputs).map_or(&[][..], |result| &result.runs);
    let is_steady = match runs.len() {
        0 => {
            let is_one = inputs
                .strata
                .iter()
                .all(|stratum| stratum.generation == inputs.generation);

            inputs.allocation_version <= 1
                && inputs.policy() == v1::experiment::Policy::Fixed
                && is_one
        }
        runs => runs == 1,
    };

    let mut columns = vec![(input.slot, power_of_ten(input.decimal_scale)?)];
    if input.kind() == Kind::Ratio {
        columns.push((
            input.denominator_slot,
            power_of_ten(input.denominator_decimal_scale)?,
        ));
    }

    for covariate in checked(inputs)? {
        columns.push((covariate.slot, power_of_ten(covariate.decimal_scale)?));
    }
    let mut groups = Vec::with_capacity(inputs.strata.len());
    for (at, stratum) in (0..).zip(&inputs.strata) {
        if stratum.arms.len() != arms {
            return Err(InputError::Shape("a stratum's arms"));
        }
        let cells = stratum
            .arms
            .iter()
            .map(|arm| cell(inputs, input, &columns, arm));

        groups.push(SumsGroup {
            cohort: if is_steady { 0 } else { at },
            followed_minutes: u32::try_from(age(inputs, stratum)).unwrap_or(u32::MAX),
            closed_variants: if is_steady {
                0
            } else {
                closed_variants(stratum, runs)
            },
            confirming: stratum.confirming,
            cells: cells.collect::<Result<_, _>>()?,
        });
    }

    widen(&mut groups, inputs, input);

    // The ledger counts the other metrics' events only over the whole phase.
    let events = follow_up(inputs)
        .and_then(|settings| settings.counts.as_ref())
        .map(|counts| &counts.events);
    if input.role() != v1::Role::Primary
        && let Some((first, events)) = groups.first_mut().zip(events)
    {
        for (cell, events) in first
            .cells
            .iter_mut()
            .zip(events.chunks((events.len() / arms).max(1)))
        {
            cell.events = events.get(input.slot as usize).copied().unwrap_or(0);
        }
    }

    let has_negative = !is_non_negative(inputs, input);
    Ok(MetricSums {
        metric: Some(metric),
        groups,
        has_negative,
        ..MetricSums::default()
    })
}

fn closed_variants(stratum: &v1::Stratum, runs: &[v1::WeightRun]) -> u32 {
    let start_ms = i64::from(stratum.start_minute) * 60_000;
    let end_ms = start_ms + i64::from(stratum.minutes) * 60_000;
    let first = runs
        .partition_point(|run| run.start_ms <= start_ms)
        .saturating_sub(1);
    let during = || {
        runs.iter()
            .skip(first)
            .take_while(|run| run.start_ms <= end_ms)
    };

    let users = stratum
        .arms
        .iter()
        .fold(0_u64, |sum, arm| sum.saturating_add(arm.units));

    let is_closed = |arm: usize| match runs {
        [] => users >= CLOSED_USERS,
        _ => during().any(|run| run.weights_basis_points.get(arm) == Some(&0)),
    };

    let closed = stratum
        .arms
        .iter()
        .enumerate()
        .filter(|(arm, moments)| moments.units == 0 && is_closed(*arm));

    closed.fold(0, |bits, (arm, _)| bits | 1 << arm)
}

/// Whether the metric's squares are those of users, also after the other sums were merged into clusters.
fn is_by_user(inputs: &v1::DecisionInputs, input: &v1::MetricInput) -> bool {
    (input.capped || input.kind() == Kind::Proportion) && inputs.covariates.is_empty()
}

fn cell(
    inputs: &v1::DecisionInputs,
    input: &v1::MetricInput,
    columns: &[(u32, f64)],
    arm: &v1::ArmMoments,
) -> Result<SumsCell, InputError> {
    let mut cell = SumsCell {
        users: arm.units,
        ..SumsCell::default()
    };

    if arm.units == 0 {
        return Ok(cell);
    }
    let (total, _) = slot(arm, input.slot)?;
    if input.kind() == Kind::Proportion && !(0..=i128::from(arm.units)).contains(&total) {
        return Err(InputError::Moments(
            "more converted units than exposed ones",
        ));
    }

    let cross = |at: usize| {
        arm.cross
            .get(at)
            .map(v1::Int128::get)
            .ok_or(InputError::Shape("a cross product"))
    };

    let keeps_users = input.capped || input.kind() == Kind::Proportion;
    for (row, &(left, left_scale)) in columns.iter().enumerate() {
        let (sum, squares) = slot(arm, left)?;
        cell.sums.push(sum as f64 / left_scale);
        for (column, &(right, right_scale)) in columns.iter().enumerate().take(row + 1) {
            let left = (left, sum);
            let right = (right, slot(arm, right)?.0);
            let product = match (row, column) {
                (0, 0) if keeps_users && (arm.clusters == 0 || is_by_user(inputs, input)) => {
                    centred(
                        arm.units,
                        if input.kind() == Kind::Proportion {
                            sum
                        } else {
                            squares
                        },
                        sum,
                        sum,
                    )
                }
                (0, 0) if keeps_users => {
                    spread(arm, cross(pair_of(inputs, left.0, left.0)?)?, left, right)?
                }
                _ if row == column => spread(arm, squares, left, right)?,
                (1, 0) if input.kind() == Kind::Ratio => {
                    spread(arm, cross(input.pair as usize)?, left, right)?
                }
                _ => spread(arm, cross(pair_of(inputs, left.0, right.0)?)?, left, right)?,
            };

            if row == column && product < -1e-9 * squares as f64 {
                return Err(InputError::Moments("n Q is less than S^2"));
            }
            cell.products.push(product / (left_scale * right_scale));
        }
    }

    if input.role() == v1::Role::Primary {
        cell.events = arm.primary_events;
        let one = columns.first().map_or(1.0, |(_, scale)| *scale);
        cell.by_age = arm
            .primary_by_age
            .iter()
            .map(|weight| *weight as f64 / one)
            .collect();
    }

    Ok(cell)
}

/// A variance from few clusters is uncertain; see `moments::widen`.
fn widen(groups: &mut [SumsGroup], inputs: &v1::DecisionInputs, input: &v1::MetricInput) {
    if is_by_user(inputs, input) {
        return;
    }

    for arm in 0..inputs.arms.len() {
        let cells = inputs
            .strata
            .iter()
            .filter_map(|stratum| stratum.arms.get(arm));
        let freedom: f64 = cells
            .map(|cell| cell.clusters.saturating_sub(1) as f64)
            .sum();
        let products = groups
            .iter_mut()
            .filter_map(|group| group.cells.get_mut(arm))
            .flat_map(|cell| &mut cell.products);
        if freedom > 0.0 {
            products.for_each(|product| *product *= 1.0 + 5.0 / freedom);
        }
    }
}
