//! The first engine's verdicts.

use featureops_proto::v1;
use featureops_proto::v1::arm_decision::Verdict;

use super::follow_up::{self, Reading, alpha};
use super::guardrail::SECOND as GUARDRAIL;
use super::inverse_variance::{ESTIMATOR, adjust};
use crate::assessment::{ArmVerdict, Assessment, P_BEST_MIN, USERS_MIN};
use crate::beliefs::beliefs;
use crate::blocks::blocks;
use crate::confidence::{evidence, planned, planned_for_pair};
use crate::error::InputError;
use crate::inputs::{configuration, fewest_users, is_finished, is_retired, variant};
use crate::means::Contrast;
use crate::moments::{Scope, metric_of, table};
use crate::result::breaches;

/// The first engine's verdicts. Only its recorded decisions use them, so not a byte may change.
///
/// # Errors
/// When the inputs are inconsistent.
#[doc(hidden)]
pub fn assess_as_first_engine(inputs: &v1::DecisionInputs) -> Result<Assessment, InputError> {
    let primary = metric_of(inputs, v1::Role::Primary)?;
    let reading = follow_up::reading(inputs)?;
    let counted = reading.as_ref().map_or(inputs, Reading::inputs);
    let adjusted = adjust(&table(counted, primary, Scope::Generation)?)?;
    let sign = if primary.lower_is_better { -1.0 } else { 1.0 };
    let alpha = alpha(inputs);
    let pair = planned_for_pair(inputs.planned_units, inputs.arms.len());
    let optimizer = inputs.optimizer.as_ref();
    let edited = optimizer.is_some_and(|optimizer| optimizer.arms_edited);
    let block = blocks(inputs)
        .first()
        .map(|block| block.text())
        .or_else(|| edited.then(|| "an arm's value was changed after the start".to_owned()))
        .or_else(|| Some(crate::quality::block(inputs, ESTIMATOR)?.text));

    let searching =
        configuration(inputs).is_some_and(|(settings, state)| !is_finished(settings, state));
    let mut found = Assessment {
        arms: Vec::new(),
        harms: breaches::harms(inputs, GUARDRAIL)?,
        beliefs: beliefs(inputs, ESTIMATOR)?,
        ln_threshold: -libm::log(alpha),
    };

    for arm in 1..inputs.arms.len() {
        let name = variant(inputs, arm);
        let metric = &primary.metric;
        let contrast = adjusted
            .as_ref()
            .and_then(|all| all.contrast(arm))
            .filter(|_| fewest_users(counted, arm) >= USERS_MIN);

        let early = reading.as_ref().filter(|reading| reading.is_early_for(arm));
        let [better, worse] = match &reading {
            Some(_) if early.is_some() => [0.0; 2],
            Some(reading) => [reading.evidence(arm).better, reading.evidence(arm).worse],
            None => [sign, -sign].map(|side| {
                contrast.map_or(0.0, |contrast| evidence(&contrast, side, pair, alpha))
            }),
        };

        let means = contrast
            .map(|contrast| means_text(primary, name, &contrast, reading.is_some()))
            .unwrap_or_default();

        let harm = found.harms.iter().find(|harm| harm.arm == arm);
        let leads = found
            .beliefs
            .as_ref()
            .is_some_and(|beliefs| beliefs.leader == arm);

        // Two equally good treatments never separate. At the planned size the leading one will do.
        let tied = inputs.exposed_units >= planned(inputs.planned_units)
            && found.p_best(0) <= 1.0 - P_BEST_MIN;
        let (verdict, reason) = if let Some(harm) = harm.filter(|harm| harm.trips()) {
            (
                Verdict::Kill,
                format!("{name} harms a guardrail: {}", harm.text),
            )
        } else if optimizer.is_some_and(|optimizer| optimizer.tripped_variant == name) {
            (Verdict::Kill, format!("{name} tripped a guardrail."))
        } else if is_retired(inputs, arm) {
            (
                Verdict::Kill,
                format!("{name} harmed a guardrail and was retired."),
            )
        } else if let Some(block) = &block {
            (
                Verdict::Blocked,
                format!("The data cannot be trusted: {block}."),
            )
        } else if worse >= found.ln_threshold && !leads {
            (Verdict::Kill, format!("{name} is worse: {means}."))
        } else if let Some(harm) = harm {
            (
                Verdict::KeepRunning,
                format!(
                    "{name} may harm a guardrail and gains no traffic: {}",
                    harm.text
                ),
            )
        } else if let Some(reading) = early {
            (Verdict::KeepRunning, early_reason(reading, name))
        } else if better >= found.ln_threshold && searching {
            (
                Verdict::KeepRunning,
                format!("{means}, but the search has more values to try."),
            )
        } else if better >= found.ln_threshold && leads && (tied || found.p_best(arm) >= P_BEST_MIN)
        {
            (Verdict::Ship, format!("{name} is better: {means}."))
        } else if better >= found.ln_threshold {
            (
                Verdict::KeepRunning,
                format!("{means}, but {name} is not clearly the best arm now."),
            )
        } else if worse >= found.ln_threshold {
            (
                Verdict::KeepRunning,
                format!("{means}, but {name} leads among recent users."),
            )
        } else {
            let threshold = reading
                .as_ref()
                .map(|reading| higher_threshold(inputs, reading))
                .unwrap_or_default();

            (
                Verdict::KeepRunning,
                format!(
                    "There is not enough evidence yet that {name} changes {metric}{threshold}."
                ),
            )
        };

        found.arms.push(ArmVerdict {
            arm,
            verdict,
            reason,
            contrast,
            ln_evidence: better,
        });
    }

    Ok(found)
}

/// A variant's mean beside control's. Decisions that followed users over time word it differently.
fn means_text(
    primary: &v1::MetricInput,
    name: &str,
    contrast: &Contrast,
    follows_users: bool,
) -> String {
    let metric = &primary.metric;
    let value = |mean: f64| match primary.kind() {
        v1::metric::Kind::Proportion if follows_users => format!("{:.2}%", 100.0 * mean),
        _ => format!("{mean:.4}"),
    };

    let treatment = value(contrast.mean);
    let control = value(contrast.control);
    if follows_users {
        format!("{metric} is {treatment} for variant '{name}' and {control} for control")
    } else {
        format!("{metric} is {treatment} on {name} and {control} on control")
    }
}

fn early_reason(reading: &Reading<'_>, name: &str) -> String {
    if reading.is_early() {
        return reading.text();
    }
    format!("Early reading: fewer than {USERS_MIN} users of {name} have had time to convert.")
}

/// Why an interval that excludes zero may still not be a verdict.
fn higher_threshold(inputs: &v1::DecisionInputs, reading: &Reading<'_>) -> String {
    let margin = if reading.has_margin() {
        " by more than 2%"
    } else {
        ""
    };
    match inputs.arms.len().saturating_sub(1) {
        0 | 1 => margin.to_owned(),
        treatments => format!("{margin}, after correcting for {treatments} treatments"),
    }
}
