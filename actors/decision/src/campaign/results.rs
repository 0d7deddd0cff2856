//! What a campaign has achieved: lifts per round, and the cumulative lift against its holdout.

use featureops_proto::v1::campaign_round::Outcome;
use featureops_proto::v1::{
    Campaign, CampaignLift, CampaignResults, CampaignRound, CampaignScorecard, DecisionInputs, Role,
};

use super::holdout;
use crate::confidence::{planned_for_pair, ratio, two_sided_radius};
use crate::contrast::{Contrast, adjust};
use crate::harm::{fewest_users, variant};
use crate::moments::{Scope, metric_of, table};
use crate::verdict::USERS_MIN;

const ALPHA: f64 = 0.05;

/// The estimate in standard errors.
pub(super) fn lead(lift: &CampaignLift) -> f64 {
    lift.estimate / lift.standard_error
}

/// The difference relative to `base`. `inflation` allows for the error of the base.
fn relative(
    inputs: &DecisionInputs,
    contrast: &Contrast,
    sign: f64,
    base: f64,
    inflation: f64,
) -> Option<CampaignLift> {
    let estimate = sign * contrast.difference / base.abs();
    let standard_error = inflation * libm::sqrt(contrast.variance.max(contrast.null_variance)) / base.abs();
    let planned = planned_for_pair(inputs.planned_units, inputs.arms.len());
    let radius = standard_error * two_sided_radius(ratio(contrast.effective_units, planned, ALPHA), ALPHA);
    let lift = CampaignLift { estimate, standard_error, lower: estimate - radius, upper: estimate + radius };
    (radius > 0.0 && lift.upper.is_finite()).then_some(lift)
}

/// The results of a round so far. They are empty without usable data.
#[must_use]
pub fn of_round(inputs: &DecisionInputs) -> CampaignResults {
    let mut results = CampaignResults { users: inputs.exposed_units, ..CampaignResults::default() };
    let Ok(metric) = metric_of(inputs, Role::Primary) else { return results };
    let Ok(Some(adjusted)) = table(inputs, metric, Scope::Generation).and_then(|cells| adjust(&cells)) else {
        return results;
    };
    let sign = if metric.lower_is_better { -1.0 } else { 1.0 };
    let mut best = f64::NEG_INFINITY;
    for arm in (1..inputs.arms.len()).filter(|arm| fewest_users(inputs, *arm) >= USERS_MIN) {
        let Some(contrast) = adjusted.contrast(arm) else { continue };
        best = best.max(sign * contrast.mean).max(sign * contrast.control);
        if holdout::arm(inputs) == Some(arm) {
            // The small arm is the base here. By the delta method its error is scaled by the ratio of the means.
            let inflation = (contrast.control / contrast.mean).abs().max(1.0);
            results.holdout = relative(inputs, &contrast, -sign, contrast.mean, inflation);
        } else if let Some(lift) = relative(inputs, &contrast, sign, contrast.control, 1.0) {
            results.lifts.insert(variant(inputs, arm).to_owned(), lift);
        }
    }
    let regret = (best - sign * adjusted.mean) / best.abs();
    results.regret = if regret.is_finite() { regret.max(0.0) } else { 0.0 };
    results
}

/// The users and the holdout lift of each round in which a variant was the champion.
fn holdout_lifts(campaign: &Campaign, champion: &str) -> Vec<(f64, CampaignLift)> {
    let results = campaign
        .rounds
        .iter()
        .filter(|round| round.control == champion)
        .filter_map(|round| round.results.as_ref());
    results.filter_map(|results| Some((results.users as f64, results.holdout?))).collect()
}

/// Averages by users. Rounds share their holdout users, so the errors are averaged too, as if perfectly correlated.
fn pooled(lifts: &[(f64, CampaignLift)]) -> Option<CampaignLift> {
    let users: f64 = lifts.iter().map(|(users, _)| users).sum();
    let mean = |field: fn(&CampaignLift) -> f64| {
        lifts.iter().map(|(own, lift)| own * field(lift)).sum::<f64>() / users
    };
    (users > 0.0).then(|| CampaignLift {
        estimate: mean(|lift| lift.estimate),
        standard_error: mean(|lift| lift.standard_error),
        lower: mean(|lift| lift.lower),
        upper: mean(|lift| lift.upper),
    })
}

/// Whether the champion's lift in its later rounds is two standard errors below that in its earlier ones.
pub(super) fn lift_has_faded(campaign: &Campaign) -> bool {
    let lifts = holdout_lifts(campaign, &campaign.champion);
    let (earlier, later) = lifts.split_at(lifts.len() / 2);
    pooled(earlier).zip(pooled(later)).is_some_and(|(earlier, later)| {
        earlier.estimate - later.estimate > 2.0 * libm::hypot(earlier.standard_error, later.standard_error)
    })
}

/// Compounds the promotions that led from the baseline to a variant. `None` if one of them is not stored.
fn predicted_lift<'a>(campaign: &'a Campaign, mut variant: &'a str, sign: f64) -> Option<f64> {
    let mut factor = 1.0;
    for round in campaign.rounds.iter().rev() {
        if round.winner == variant && variant != campaign.baseline {
            factor *= 1.0 + sign * round.results.as_ref()?.lifts.get(variant)?.estimate;
            variant = &round.control;
        }
    }
    (variant == campaign.baseline).then_some(sign * (factor - 1.0))
}

/// Scores the campaign's stored rounds.
#[must_use]
pub fn scorecard(campaign: &Campaign, lower_is_better: bool) -> CampaignScorecard {
    let count = |outcome| campaign.rounds.iter().filter(|round| round.outcome() == outcome).count() as u32;
    let is_measured = |round: &&CampaignRound| {
        round.results.as_ref().is_some_and(|results| results.holdout.is_some())
            && campaign.blocked.iter().all(|blocked| blocked.variant != round.control)
    };
    let measured = campaign.rounds.iter().rfind(is_measured).map_or("", |round| &round.control);
    let results = || campaign.rounds.iter().filter_map(|round| round.results.as_ref());
    let users: f64 = results().map(|results| results.users as f64).sum();
    CampaignScorecard {
        shipped: count(Outcome::Shipped),
        reverted: count(Outcome::Reverted),
        harmful: count(Outcome::Harm),
        holdout_lift: pooled(&holdout_lifts(campaign, measured)),
        measured_variant: measured.to_owned(),
        predicted_lift: predicted_lift(campaign, measured, if lower_is_better { -1.0 } else { 1.0 }),
        regret: results().fold(0.0, |sum, results| sum + results.regret * results.users as f64)
            / users.max(1.0),
    }
}
