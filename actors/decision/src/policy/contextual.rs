//! The traffic split of a contextual bandit, and its lift.
//!
//! Users whom a model gives different variants are not comparable. So all of them count in one arm, the last, and the
//! other arms are a random holdback. Every comparison of arms, including the guardrails, stays randomized.

use featureops_proto::v1;

use super::engine::{Evidence, Hold, Policy, Proposal, direction, users};
use super::weights::WHOLE;
use crate::confidence::{interval, planned_for_pair};
use crate::contrast::{Contrast, adjust};
use crate::error::InputError;
use crate::harm::variant;
use crate::moments::{Cell, Scope, Table, metric_of, table};
use crate::verdict::USERS_MIN;

const HOLDBACK: f64 = 0.1;
const ALPHA: f64 = 0.05;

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
        let each = evidence.exploration(HOLDBACK) / variants.len() as f64;
        let cap = f64::from(inputs.new_arm_cap_basis_points) / f64::from(WHOLE);
        // The holdback takes at most half of the cap. Control gets what the cap denies the model.
        let new = variants.iter().skip(1).filter(|arm| !arm.established).count().max(1) as f64;
        let each_new = each.min(0.5 * cap / new);
        let mut shares: Vec<f64> =
            variants.iter().skip(1).map(|arm| if arm.established { each } else { each_new }).collect();
        let rest = 1.0 - shares.iter().sum::<f64>();
        let own = (rest - each).min(if personalized.established { 1.0 } else { cap - new * each_new });
        shares.insert(0, rest - own);
        shares.push(own.max(0.0));
        Ok(Proposal { shares, reason: format!("update the model after {} users", inputs.exposed_units) })
    }
}

fn check_ready(evidence: &Evidence<'_>) -> Result<(), Hold> {
    let inputs = evidence.inputs;
    evidence.beliefs()?;
    if let Some(arm) = (0..inputs.arms.len()).find(|arm| users(inputs, *arm) < USERS_MIN) {
        let (name, count) = (variant(inputs, arm), users(inputs, arm));
        return Err(Hold(format!("a model needs {USERS_MIN} users in every arm; {name} has {count}")));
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
    let all = table(inputs, metric_of(inputs, v1::Role::Primary)?, Scope::Generation)?;
    let last = all.arms - 1;
    let singles = (0..last).map(|arm| (format!("always {}", variant(inputs, arm)), arm..arm + 1));
    let mut lifts = Vec::new();
    for (baseline, arms) in std::iter::once(("holdback".to_owned(), 0..last)).chain(singles) {
        let strata = all.strata.iter().filter_map(|cells| {
            let pair = [pooled(cells.get(arms.clone())?), *cells.last()?];
            pair.iter().all(|cell| cell.units > 0.0).then(|| pair.to_vec())
        });
        let adjusted = adjust(&Table { arms: 2, strata: strata.collect(), proportion: all.proportion })?;
        let enough = adjusted.filter(|pair| pair.arms.iter().all(|arm| arm.units >= USERS_MIN as f64));
        let Some(contrast) = enough.and_then(|pair| pair.contrast(1)) else { continue };
        let contrast = Contrast { variance: contrast.variance.max(contrast.null_variance), ..contrast };
        let bounds = interval(&contrast, planned_for_pair(inputs.planned_units, all.arms), ALPHA);
        lifts.push(v1::PolicyLift {
            baseline,
            baseline_mean: contrast.control,
            difference: Some(v1::PolicyInterval {
                value: contrast.difference,
                lower: bounds.lower,
                upper: bounds.upper,
            }),
            proven: if direction(inputs) > 0.0 { bounds.lower > 0.0 } else { bounds.upper < 0.0 },
        });
    }
    Ok(lifts)
}

fn pooled(cells: &[Cell]) -> Cell {
    let units: f64 = cells.iter().map(|cell| cell.units).sum();
    let mean = cells.iter().map(|cell| cell.units * cell.mean).sum::<f64>() / units.max(1.0);
    let squares =
        cells.iter().map(|cell| cell.squares + cell.units * (cell.mean - mean) * (cell.mean - mean));
    Cell { units, mean, squares: squares.sum(), clusters: cells.iter().map(|cell| cell.clusters).sum() }
}
