//! Thompson sampling and top-two Thompson sampling, and the priors that warm-start a policy.

use featureops_proto::v1;

use super::evidence::{Evidence, Hold, Policy, Proposal};
use crate::beliefs::chances_of_contenders;
use crate::best::Posterior;
use crate::cells::{Cell, Table, arm_totals};
use crate::drift::{NOTABLE_DRIFT, Views};
use crate::error::InputError;
use crate::estimator::ledger::Cohorts;
use crate::inputs::direction;
use crate::moments::{metric_of, table};
use crate::posteriors::{SHARPNESS, conjugate, posteriors};

/// Keeps every arm in every cohort, which comparisons within cohorts need.
pub(super) const EXPLORATION: f64 = 0.01;
/// Standard errors by which an arm must fall before the others are checked again.
const DECLINE_Z: f64 = 2.8;
const DECLINE_USERS_MIN: f64 = 200.0;
/// A younger decline may only be outcomes that arrive in batches.
const DECLINE_AGE_MS: i64 = 3_600_000;
/// Prior odds that such a decline has left the ranking as it was.
const SAME_RANKING_ODDS: f64 = 0.3;
/// From this probability of being best within cohorts on, pooling would only add the bias of an unnoticed daily cycle.
const CLEAR_LEADER: f64 = 0.995;
/// The power of P(best) when only reward matters.
const REWARD_SHARPNESS: f64 = 1.5;

/// Probability matching that explores again when an arm's own rate falls.
pub(super) struct Thompson;

impl Policy for Thompson {
    fn name(&self) -> &'static str {
        "thompson/3"
    }

    fn propose(&self, evidence: &Evidence<'_>) -> Result<Proposal, Hold> {
        let ((p_best, drift), sharpness) = if evidence.beliefs()?.cautious {
            ((warm_p_best(evidence)?, 0.0), SHARPNESS)
        } else {
            (p_best_for_reward(evidence)?, REWARD_SHARPNESS)
        };
        let shares: Vec<f64> = p_best
            .iter()
            .map(|chance| libm::pow(*chance, sharpness))
            .collect();
        let reason = if drift >= NOTABLE_DRIFT {
            "a variant's rate has fallen, so recent users count more (drift)"
        } else {
            "probability of being best changed"
        };
        Ok(evidence.explore(&shares, EXPLORATION, reason))
    }
}

/// Half of the users get a sampled leader, and half the best other arm (Russo 2016).
pub(super) struct TopTwo;

impl Policy for TopTwo {
    fn name(&self) -> &'static str {
        "top-two/1"
    }

    fn propose(&self, evidence: &Evidence<'_>) -> Result<Proposal, Hold> {
        let shares = top_two(&warm_p_best(evidence)?);
        Ok(evidence.explore(
            &shares,
            EXPLORATION,
            "the leader or its challengers changed",
        ))
    }
}

fn top_two(p_best: &[f64]) -> Vec<f64> {
    // A certain leader still needs a challenger.
    let positive = || p_best.iter().map(|chance| chance.max(1e-9));
    let sum: f64 = positive().sum();
    let odds: f64 = positive().map(|chance| chance / (sum - chance)).sum();
    positive()
        .map(|chance| 0.5 * chance * (1.0 + odds - chance / (sum - chance)))
        .collect()
}

fn warm_p_best(evidence: &Evidence<'_>) -> Result<Vec<f64>, Hold> {
    if evidence.settings.priors.is_empty() {
        return Ok(evidence.beliefs()?.p_best.clone());
    }
    let lower_is_better = direction(evidence.inputs) < 0.0;
    Ok(chances_of_contenders(
        evidence.inputs,
        &warm_posteriors(evidence)?,
        lower_is_better,
    )
    .ok_or(InputError::Degenerate)?)
}

/// The posteriors, with each treatment's difference from control shrunk towards its prior. For two arms this is the
/// exact normal posterior of the difference.
pub(super) fn warm_posteriors(evidence: &Evidence<'_>) -> Result<Vec<Posterior>, Hold> {
    let inputs = evidence.inputs;
    let priors = &evidence.settings.priors;
    let mut posteriors = evidence.beliefs()?.posteriors.clone();
    let Some((control, treatments)) = posteriors.split_first_mut() else {
        return Ok(Vec::new());
    };
    let base = control.mean();
    let base_sd = control.sd();
    if priors.is_empty() || base == 0.0 {
        return Ok(posteriors);
    }
    let mut mean_trust = 1.0;
    let count = treatments.len() as f64;
    for (posterior, arm) in treatments.iter_mut().zip(inputs.arms.iter().skip(1)) {
        // All arms must be of one family.
        *posterior = Posterior::Normal {
            mean: posterior.mean(),
            sd: posterior.sd(),
        };

        let Some(prior) = priors.iter().find(|prior| prior.variant == arm.variant) else {
            continue;
        };
        let expected = base + direction(inputs) * prior.lift * base.abs();
        let spread = prior.standard_deviation * base;
        let sd = posterior.sd();
        let trust = spread * spread / (spread * spread + sd * sd + base_sd * base_sd);
        let mean = expected + trust * (posterior.mean() - expected);
        *posterior = Posterior::Normal {
            mean,
            sd: sd * libm::sqrt(trust),
        };

        mean_trust -= (1.0 - trust) / count;
    }

    *control = Posterior::Normal {
        mean: base,
        sd: base_sd * libm::sqrt(mean_trust.max(1e-12)),
    };

    Ok(posteriors)
}

/// The posteriors over all cohorts together while no conversion rate moves, and the warm ones otherwise.
/// An index policy gives most cohorts to one arm, so estimates within cohorts would hardly improve.
pub(super) fn steady_posteriors(evidence: &Evidence<'_>) -> Result<Vec<Posterior>, Hold> {
    let inputs = evidence.inputs;
    let warm = warm_posteriors(evidence)?;
    let is_clear = evidence
        .beliefs()?
        .p_best
        .iter()
        .any(|chance| *chance >= CLEAR_LEADER);

    if evidence.beliefs()?.cautious || is_clear || !evidence.settings.priors.is_empty() {
        return Ok(warm);
    }
    let table = table(inputs, metric_of(inputs, v1::Role::Primary)?)?;

    if [1.0, -1.0]
        .into_iter()
        .any(|sign| decline(&table, sign).is_some())
    {
        return Ok(warm);
    }

    Ok(conjugate(&arm_totals(&table), inputs.learner.as_ref())?)
}

/// P(best) for a rate of prompt conversions, when no promotion is waiting for evidence, and the weight of recent
/// cohorts in it.
fn p_best_for_reward(evidence: &Evidence<'_>) -> Result<(Vec<f64>, f64), Hold> {
    let inputs = evidence.inputs;
    let sign = direction(evidence.inputs);
    let cohorts = Cohorts::of(inputs, metric_of(inputs, v1::Role::Primary)?)?;

    let table = &cohorts.table;
    let learner = inputs.learner.as_ref();
    let p_best_of = |posteriors: Option<Vec<Posterior>>| {
        chances_of_contenders(inputs, &posteriors?, sign < 0.0)
    };
    let p_best = warm_p_best(evidence)?;
    let Some(first) = decline(table, sign) else {
        // Within cohorts, a lucky leader's later users cannot correct its early lead. While no rate moves, pooling can.
        let is_clear = p_best.iter().any(|chance| *chance >= CLEAR_LEADER);
        let pools =
            evidence.settings.priors.is_empty() && !is_clear && decline(table, -sign).is_none();
        let pooled = pools
            .then(|| p_best_of(conjugate(&arm_totals(table), learner).ok()))
            .flatten();
        return Ok((pooled.unwrap_or(p_best), 0.0));
    };

    let since = table.strata.get(first..).unwrap_or_default();
    if !awaits_outcomes(inputs, since)
        && let Some(recent) = p_best_of(posteriors(&cohorts, first, learner).ok().flatten())
    {
        // A decline may be a quiet hour for all arms. The Bayes factor for that is how well the two rankings agree.
        let agreement: f64 = p_best
            .iter()
            .zip(&recent)
            .map(|(all, recent)| all * recent)
            .sum();

        let changed = 1.0 / (1.0 + SAME_RANKING_ODDS * agreement * recent.len() as f64);
        let views = Views {
            all: &p_best,
            recent: &recent,
            cohorts: since,
        };

        let drift = changed.min(views.most_weight_after_decline());
        return Ok((views.mixed(drift), drift));
    }

    Ok((p_best, 0.0))
}

/// Whether late outcomes can explain a decline in these newest cohorts: it is young, or no later cohort has an event.
fn awaits_outcomes(inputs: &v1::DecisionInputs, cohorts: &[Vec<Cell>]) -> bool {
    let cutoff_ms = inputs.log_time_ms.saturating_sub(DECLINE_AGE_MS);
    let young = inputs
        .strata
        .iter()
        .filter(|cohort| i64::from(cohort.start_minute) * 60_000 > cutoff_ms);
    let young_users: f64 = young
        .flat_map(|cohort| &cohort.arms)
        .map(|cell| cell.units as f64)
        .sum();
    cohorts.iter().flatten().map(|cell| cell.units).sum::<f64>() <= young_users
        || cohorts
            .iter()
            .skip(1)
            .flatten()
            .all(|cell| cell.mean == 0.0)
}

/// The first cohort after the clearest decline in any arm's conversion rate.
fn decline(table: &Table, sign: f64) -> Option<usize> {
    let mut clearest = (DECLINE_Z, None);
    for arm in 0..table.arms {
        let cells = || table.strata.iter().filter_map(|cells| cells.get(arm));
        let users: f64 = cells().map(|cell| cell.units).sum();
        let rate = cells().map(|cell| cell.units * cell.mean).sum::<f64>() / users;
        let mut earlier = 0.0;
        let mut excess = 0.0;
        for (at, cell) in cells().enumerate() {
            let z = sign * excess
                / libm::sqrt(rate * (1.0 - rate) * earlier * (users - earlier) / users);
            if f64::min(earlier, users - earlier) >= DECLINE_USERS_MIN && z > clearest.0 {
                clearest = (z, Some(at));
            }
            earlier += cell.units;
            excess += cell.units * (cell.mean - rate);
        }
    }
    clearest.1
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cohort(start_minute: u32, cells: [(u64, i128); 3]) -> v1::Stratum {
        let arms = cells.map(|(units, conversions)| {
            let sum = Some(v1::Int128::new(conversions));
            let slots = vec![v1::SlotMoments {
                sum,
                squares: sum,
                ..Default::default()
            }];
            v1::ArmMoments {
                units,
                slots,
                ..Default::default()
            }
        });
        v1::Stratum {
            start_minute,
            arms: arms.to_vec(),
            ..Default::default()
        }
    }

    #[test]
    fn outcomes_that_have_not_arrived_do_not_unseat_the_leader() {
        // Almost none after ten minutes, and none after ten hours.
        for (minute, pending) in [
            (990, [(40, 1), (800, 8), (40, 0)]),
            (400, [(40, 0), (800, 0), (40, 0)]),
        ] {
            let mut strata = vec![cohort(0, [(300, 60), (2_000, 560), (300, 60)]); 3];
            strata.extend([cohort(minute, pending), cohort(minute + 1, pending)]);
            let inputs = v1::DecisionInputs {
                arms: vec![v1::ArmInput::default(); 3],
                weights: vec![500, 9_000, 500],
                metrics: vec![v1::MetricInput {
                    kind: v1::metric::Kind::Proportion.into(),
                    role: v1::Role::Primary.into(),
                    ..Default::default()
                }],
                policy: v1::experiment::Policy::Thompson.into(),
                sample_ratio: Some(v1::SampleRatio::default()),
                optimizer: Some(v1::OptimizerInputs {
                    bandit: Some(v1::BanditSettings::default()),
                    policy_state: Some(v1::PolicyState::default()),
                    ..Default::default()
                }),
                log_time_ms: 1_000 * 60_000,
                strata,
                ..Default::default()
            };

            let assessment = crate::result::assess(&inputs).unwrap();
            let shares = Thompson
                .propose(&Evidence::of(&inputs, &assessment).unwrap())
                .unwrap()
                .shares;

            assert!(
                assessment.p_best(1) > 0.95 && shares[1] > 0.95,
                "minute {minute}: {shares:?}"
            );
        }
    }

    #[test]
    fn top_two_splits_between_the_leader_and_its_challengers() {
        for (p_best, expected) in [
            (vec![0.9, 0.1], vec![0.5, 0.5]),
            (vec![1.0, 0.0, 0.0], vec![0.5, 0.25, 0.25]),
            (
                vec![0.5, 0.25, 0.25],
                vec![5.0 / 12.0, 7.0 / 24.0, 7.0 / 24.0],
            ),
        ] {
            let shares = top_two(&p_best);
            assert!(
                shares
                    .iter()
                    .zip(expected)
                    .all(|(a, b)| (a - b).abs() < 1e-5),
                "{shares:?}"
            );
        }
    }
}
