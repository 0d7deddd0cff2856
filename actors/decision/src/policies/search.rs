//! The rounds of a search over numeric parameters.
//!
//! Each tried value is an arm of its own, so guardrails, sticky assignment and promotion work as for any variant. A round
//! serves a few new values beside control and the best value so far. After the last round the finalists compete.
//!
//! The last trial is the model's optimum, and the winner's evidence is corrected for the number of trials. If a harmful
//! trial cannot be retired at once (below A4, in a cool-down or in a freeze), the flag trips.

use featureops_proto::v1;

use super::evidence::{Evidence, Hold, Policy, Proposal};
use super::{bandit, trip};
use crate::error::InputError;
use crate::estimator::ledger::Cohorts;
use crate::inputs::{competes, is_excluded, is_finished, is_retired, trial, users, variant};
use crate::moments::metric_of;
use crate::records::sentence;

/// The share of new users that control and the finalists split equally.
const FINAL_EXPLORATION: f64 = 0.25;
const FITTING_ITERATIONS: usize = 200;

pub(super) struct Search;

impl Policy for Search {
    fn name(&self) -> &'static str {
        "gp/1"
    }

    fn needs_fit(&self, evidence: &Evidence<'_>) -> bool {
        !is_finished(evidence.settings, evidence.state)
            && running_trials(evidence).is_empty()
            && (evidence.state.fit_error.is_empty() || evidence.refit_is_due())
    }

    fn propose(&self, evidence: &Evidence<'_>) -> Result<Proposal, Hold> {
        let Evidence {
            inputs,
            state,
            settings,
            ..
        } = *evidence;

        let arms = 0..inputs.arms.len();
        if is_finished(settings, state) {
            let even = evidence.exploration(FINAL_EXPLORATION) / (state.finalists.len() + 1) as f64;
            let learned = if evidence.fitted {
                0.0
            } else {
                1.0 - evidence.exploration(FINAL_EXPLORATION)
            };

            let shares = arms.map(|arm| {
                f64::from(competes(settings, state, arm))
                    * (even + learned * evidence.assessment.p_best(arm))
            });

            return Ok(Proposal {
                shares: shares.collect(),
                reason: "compare the finalists".to_owned(),
            });
        }

        let running = running_trials(evidence);
        if running.is_empty() {
            return Err(Hold("waiting to choose the next values".to_owned()));
        }
        if !evidence.fitted
            && running
                .iter()
                .all(|arm| inputs.weights.get(*arm) != Some(&0))
        {
            return Err(Hold(format!(
                "the round ends when each of its trials has {} users",
                settings.users_per_trial
            )));
        }

        let best = state
            .finalists
            .first()
            .map(|arm| *arm as usize)
            .filter(|arm| !is_retired(inputs, *arm));

        let shares =
            arms.map(|arm| f64::from(arm == 0 || Some(arm) == best || running.contains(&arm)));
        let values: Vec<String> = running
            .iter()
            .filter_map(|arm| Some(describe(settings, &trial(state, *arm)?.values)))
            .collect();

        Ok(Proposal {
            shares: shares.collect(),
            reason: format!("try {}", values.join("; ")),
        })
    }
}

/// Parameter values as `timeout=250, retries=3`.
#[must_use]
pub fn describe(settings: &v1::BanditSettings, values: &[f64]) -> String {
    let named = settings
        .parameters
        .iter()
        .zip(values)
        .map(|(parameter, value)| format!("{}={value}", parameter.name));
    named.collect::<Vec<_>>().join(", ")
}

/// The arms of trials that still need users.
#[must_use]
pub fn running_trials(evidence: &Evidence<'_>) -> Vec<usize> {
    let needed = u64::from(evidence.settings.users_per_trial);
    let is_running = |arm: &usize| {
        users(evidence.inputs, *arm) < needed
            && !evidence.assessment.is_held(*arm)
            && !is_excluded(evidence.inputs, *arm)
    };
    (1..=evidence.state.trials.len())
        .filter(is_running)
        .collect()
}

/// A decision that withdraws the trials that would trip the flag, so that the search can go on without them.
///
/// # Errors
/// When the inputs are inconsistent.
pub(crate) fn retirement(evidence: &Evidence<'_>) -> Result<Option<v1::Decision>, InputError> {
    let Evidence {
        inputs, assessment, ..
    } = *evidence;
    let mut state = evidence.state.clone();
    let mut proposal = evidence.unchanged(String::new());
    let mut narrative = Vec::new();
    for harm in assessment.harms.iter().filter(|harm| harm.trips()) {
        let Some(trial) = harm
            .arm
            .checked_sub(1)
            .and_then(|at| state.trials.get_mut(at))
        else {
            return Ok(None);
        };

        if std::mem::replace(&mut trial.retired, true) {
            continue;
        }
        let freed = proposal
            .shares
            .get_mut(harm.arm)
            .map_or(0.0, std::mem::take);

        if let Some(control) = proposal.shares.first_mut() {
            *control += freed;
        }
        let name = variant(inputs, harm.arm);
        let values = describe(evidence.settings, &trial.values);
        let text = format!(
            "{name} ({values}) now serves control's value. {}",
            harm.text
        );

        narrative.push(sentence(text, &["limit", "ln_evidence_min"]));
    }

    let Some(trip) = trip::decide(inputs, &assessment.harms).filter(|trip| !trip.needs_approval)
    else {
        return Ok(None);
    };

    proposal.reason = format!("retire {}: {}", trip.variant, trip.reason);
    let weights = bandit::bounded(inputs, assessment, &proposal.shares)?;
    let decision = evidence.record(Search.name(), proposal, weights, state)?;
    Ok(Some(v1::Decision {
        narrative,
        statistics: trip.statistics,
        thresholds: trip.thresholds,
        ..decision
    }))
}

/// Each arm's primary metric as if all had run at the same time, and the variance of one user's outcome.
///
/// Later cohorts have had less time to convert, which scales all of their arms alike. A metric that is never negative is
/// therefore fitted as cohort level times arm effect, and any other as their sum.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn adjusted_means(inputs: &v1::DecisionInputs) -> Result<(Vec<f64>, f64), InputError> {
    let cohorts = Cohorts::of(inputs, metric_of(inputs, v1::Role::Primary)?)?;
    let table = &cohorts.table;
    let Some(additive) = cohorts.since(0) else {
        return Ok((vec![0.0; table.arms], 0.0));
    };
    let cells = || table.strata.iter().flatten();
    let variance =
        cells().map(|cell| cell.squares).sum::<f64>() / cells().map(|cell| cell.units).sum::<f64>();
    if cells().any(|cell| cell.mean < 0.0) {
        return Ok((additive.arms.iter().map(|arm| arm.mean).collect(), variance));
    }
    let ratio = |sum: f64, expected: f64| if expected > 0.0 { sum / expected } else { 0.0 };
    let mut means = vec![additive.mean; table.arms];
    for _ in 0..FITTING_ITERATIONS {
        let mut totals = vec![(0.0, 0.0); table.arms];
        for cells in &table.strata {
            let expected = cells
                .iter()
                .zip(&means)
                .map(|(cell, mean)| cell.units * mean)
                .sum();

            let level = ratio(
                cells.iter().map(|cell| cell.units * cell.mean).sum(),
                expected,
            );

            for ((sum, exposure), cell) in totals.iter_mut().zip(cells) {
                *sum += cell.units * cell.mean;
                *exposure += cell.units * level;
            }
        }

        means = totals
            .into_iter()
            .map(|(sum, exposure)| ratio(sum, exposure))
            .collect();
    }

    Ok((means, variance))
}
