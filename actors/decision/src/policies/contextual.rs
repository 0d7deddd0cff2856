//! The traffic split of a contextual bandit, and its lift.
//!
//! Users whom a model gives different variants are not comparable. So all of them count in one arm, the last, and the
//! other arms are a random holdback. Every comparison of arms, including the guardrails, stays randomized.

use featureops_proto::v1;

use super::evidence::{Evidence, Hold, Policy, Proposal};
use crate::assessment::USERS_MIN;
use crate::confidence::planned_for_pair;
use crate::error::InputError;
use crate::estimator::interval::Test;
use crate::estimator::{Accumulator, estimate};
use crate::inputs::{direction, is_excluded, users, variant};
use crate::moments::metric_of;
use crate::sums;
use crate::weights::WHOLE;

const HOLDBACK: f64 = 0.1;

/// LinUCB and the tree differ only in the model that the trainer fits. The field is the policy's name.
pub(super) struct Contextual(pub &'static str);

impl Policy for Contextual {
    fn name(&self) -> &'static str {
        self.0
    }

    fn needs_fit(&self, evidence: &Evidence<'_>) -> bool {
        check_ready(evidence).is_ok() && evidence.refit_is_due()
    }

    fn propose(&self, evidence: &Evidence<'_>) -> Result<Proposal, Hold> {
        check_ready(evidence)?;
        if !evidence.fitted {
            return Ok(evidence.unchanged("restore the control floor".to_owned()));
        }
        let inputs = evidence.inputs;
        let (personalized, variants) = inputs.arms.split_last().ok_or(InputError::Arms(0))?;
        let treatments = || variants.iter().enumerate().skip(1);
        let allowed = || treatments().filter(|(arm, _)| !is_excluded(inputs, *arm));
        let each = evidence.exploration(HOLDBACK) / (allowed().count() + 1) as f64;
        let cap = f64::from(inputs.new_arm_cap_basis_points) / f64::from(WHOLE);

        // The holdback takes at most half of the cap. Control gets what the cap denies the model.
        let new = allowed()
            .filter(|(_, input)| !input.established)
            .count()
            .max(1) as f64;
        let each_new = each.min(0.5 * cap / new);
        let share = |(arm, input): (usize, &v1::ArmInput)| match input.established {
            _ if is_excluded(inputs, arm) => 0.0,
            true => each,
            false => each_new,
        };
        let mut shares: Vec<f64> = treatments().map(share).collect();

        let rest = 1.0 - shares.iter().sum::<f64>();
        let personalized_share = (rest - each).min(if personalized.established {
            1.0
        } else {
            cap - new * each_new
        });

        shares.insert(0, rest - personalized_share);
        shares.push(personalized_share.max(0.0));
        Ok(Proposal {
            shares,
            reason: format!("update the model after {} users", inputs.exposed_units),
        })
    }
}

fn check_ready(evidence: &Evidence<'_>) -> Result<(), Hold> {
    let inputs = evidence.inputs;
    evidence.beliefs()?;
    let allowed = || (0..inputs.arms.len()).filter(|arm| !is_excluded(inputs, *arm));
    if is_excluded(inputs, inputs.arms.len().saturating_sub(1)) {
        return Err(Hold(
            "the model is excluded, so it is not updated".to_owned(),
        ));
    }
    if allowed().count() < inputs.arms.len().min(3) {
        return Err(Hold(
            "the model has no choice, because all variants but control are excluded".to_owned(),
        ));
    }
    if let Some(arm) = allowed().find(|arm| users(inputs, *arm) < USERS_MIN) {
        let name = variant(inputs, arm);
        let count = users(inputs, arm);
        return Err(Hold(format!(
            "a model needs {USERS_MIN} users in every arm; {name} has {count}"
        )));
    }
    // A new model could give the suspected variant more traffic.
    evidence.assessment.harms.first().map_or(Ok(()), |harm| {
        Err(Hold(format!(
            "the model is not updated while {} may harm {}",
            variant(inputs, harm.arm),
            harm.metric
        )))
    })
}

/// The personalized arm against the whole holdback, then against each variant. Groups with too few users are left out.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn lifts(inputs: &v1::DecisionInputs) -> Result<Vec<v1::PolicyLift>, InputError> {
    let primary = metric_of(inputs, v1::Role::Primary)?;
    let all = sums::of_ledger(inputs, primary, sums::metric(primary))?;
    let last = inputs.arms.len() - 1;
    let mut merged = all.clone();
    for group in &mut merged.groups {
        let mut holdback = Accumulator::default();
        group
            .cells
            .drain(..last)
            .for_each(|cell| holdback.merge(&(&cell).into()));

        group.cells.insert(0, holdback.cell());
        group.closed_variants = (group.closed_variants >> last & 1) << 1;
    }

    let test = Test::new(planned_for_pair(inputs.planned_units, inputs.arms.len()), 2);
    let lift = |baseline: String, metric_sums: &v1::MetricSums, pair: [usize; 2]| {
        let found = estimate(metric_sums, &sums::followed(metric_sums, 0), pair)?;
        let tested = test.of(&found, &found.effect)?;
        let has_enough_users = found.users.iter().all(|users| *users >= USERS_MIN as f64);
        if !has_enough_users {
            return None;
        }

        let [baseline_mean, _] = found.means;
        let (lower, upper) = tested.difference;
        let difference = Some(v1::PolicyInterval {
            value: found.effect.estimate,
            lower,
            upper,
        });

        Some(v1::PolicyLift {
            baseline,
            baseline_mean,
            difference,
            proven: tested.side() == direction(inputs),
        })
    };

    let singles = (0..last).filter_map(|arm| {
        lift(
            format!("always {}", variant(inputs, arm)),
            &all,
            [arm, last],
        )
    });

    Ok(lift("holdback".to_owned(), &merged, [0, 1])
        .into_iter()
        .chain(singles)
        .collect())
}
