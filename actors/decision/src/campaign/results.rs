//! What a campaign has achieved: lifts per round, and the cumulative lift against its holdout.

use featureops_proto::v1::arm_decision::Verdict;
use featureops_proto::v1::campaign_round::Outcome;
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::{
    Campaign, CampaignLift, CampaignResults, CampaignRound, CampaignScorecard, DecisionInputs,
};

use super::lift::{self, lead};
use crate::assessment::USERS_MIN;
use crate::inputs;
use crate::inputs::variant;
use crate::result::Judgement;
use crate::result::judge;
use crate::result::table::Row;

/// Whether the arm is neither control nor the holdout.
pub(super) fn is_new(inputs: &DecisionInputs, arm: usize) -> bool {
    arm > 0 && inputs::holdout_arm(inputs) != Some(arm)
}

/// The variants without a verdict, ordered by their lead among all users. The lifts may rest on only some of those.
fn undecided(inputs: &DecisionInputs, found: &Judgement) -> Vec<String> {
    let lifts = lift::of_arms(&found.unbiased().unwrap_or_else(|| found.everyone()));
    let lead_of = |arm: usize| {
        lifts
            .get(arm)
            .and_then(Option::as_ref)
            .map_or(f64::NEG_INFINITY, lead)
    };

    let open = found.assessment.arms.iter().filter(|arm_verdict| {
        arm_verdict.verdict == Verdict::Blocked
            || (arm_verdict.verdict != Verdict::Kill
                && arm_verdict.ln_evidence < found.assessment.ln_threshold)
    });

    let mut arms: Vec<usize> = open
        .map(|arm_verdict| arm_verdict.arm)
        .filter(|arm| is_new(inputs, *arm))
        .collect();

    arms.sort_by(|a, b| lead_of(*b).total_cmp(&lead_of(*a)));
    arms.into_iter()
        .map(|arm| variant(inputs, arm).to_owned())
        .collect()
}

/// The share of the metric that was lost against serving the best arm to everyone.
fn regret(row: &Row) -> f64 {
    let measured = row
        .compared
        .iter()
        .flatten()
        .map(|compared| &compared.estimate);

    let means = measured
        .filter(|estimate| {
            estimate
                .users
                .iter()
                .all(|users| *users >= USERS_MIN as f64)
        })
        .flat_map(|estimate| estimate.means);

    let best = means
        .map(|mean| row.direction() * mean)
        .fold(f64::NEG_INFINITY, f64::max);
    let cells = || row.result.cells.iter();
    let mean = cells()
        .map(|cell| cell.users as f64 * cell.mean())
        .sum::<f64>()
        / cells().map(|cell| cell.users as f64).sum::<f64>();

    Some((best - row.direction() * mean) / best.abs())
        .filter(|regret| regret.is_finite())
        .map_or(0.0, |regret| regret.max(0.0))
}

/// The results of a round so far, on the users that its verdicts rest on. They are empty without usable data.
#[must_use]
pub fn of_round(inputs: &DecisionInputs) -> CampaignResults {
    let mut results = CampaignResults {
        users: inputs.exposed_units,
        ..CampaignResults::default()
    };

    let Ok(found) = judge(inputs) else {
        return results;
    };
    let Some(row) = found.primary() else {
        return results;
    };
    if let Some(follow_up) = found.follow_up() {
        results.early = follow_up.early;
        results.undecided = undecided(inputs, &found);
    }

    let is_bounded = |lift: &CampaignLift| lift.lower.is_finite() && lift.upper.is_finite();
    for (arm, lift) in lift::of_arms(row)
        .into_iter()
        .enumerate()
        .filter(|(arm, _)| is_new(inputs, *arm))
    {
        let name = variant(inputs, arm).to_owned();
        results
            .mixed
            .extend((found.reading_of(arm) == Reading::Mixed).then(|| name.clone()));
        results
            .lifts
            .extend(lift.filter(is_bounded).map(|lift| (name, lift)));
    }

    let over_holdout = inputs::holdout_arm(inputs).and_then(|arm| found.between([arm, 0]));
    results.holdout = over_holdout
        .and_then(|(estimate, interval)| lift::of(row, &estimate, interval))
        .filter(is_bounded);
    results.regret = regret(row);
    results
}

/// The results if the round ends now. Stopping an experiment can change which users its analysis counts.
pub(super) fn at_end(inputs: &DecisionInputs) -> CampaignResults {
    let mut ended = inputs.clone();
    let follow_up = ended
        .optimizer
        .as_mut()
        .and_then(|optimizer| optimizer.follow_up.as_mut());
    if let Some(follow_up) = follow_up.filter(|follow_up| follow_up.end_ms == 0) {
        follow_up.end_ms = inputs.log_time_ms;
    }
    of_round(&ended)
}

/// The users and the holdout lift of each of these rounds in which a variant was the champion.
fn holdout_lifts<'a>(
    rounds: impl Iterator<Item = &'a CampaignRound>,
    champion: &str,
) -> Vec<(f64, CampaignLift)> {
    let results = rounds
        .filter(|round| round.control == champion)
        .filter_map(|round| round.results.as_ref());
    results
        .filter_map(|results| Some((results.users as f64, results.holdout?)))
        .collect()
}

/// Averages by users. Rounds share their holdout users, so the errors are averaged too, as if perfectly correlated.
fn pooled(lifts: &[(f64, CampaignLift)]) -> Option<CampaignLift> {
    let users: f64 = lifts.iter().map(|(users, _)| users).sum();
    let mean = |field: fn(&CampaignLift) -> f64| {
        lifts
            .iter()
            .map(|(round_users, lift)| round_users * field(lift))
            .sum::<f64>()
            / users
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
    let lifts = holdout_lifts(campaign.rounds.iter(), &campaign.champion);
    let (earlier, later) = lifts.split_at(lifts.len() / 2);
    pooled(earlier)
        .zip(pooled(later))
        .is_some_and(|(earlier, later)| {
            earlier.estimate - later.estimate
                > 2.0 * libm::hypot(earlier.standard_error, later.standard_error)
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
    let count = |outcome| {
        campaign
            .rounds
            .iter()
            .filter(|round| round.outcome() == outcome)
            .count() as u32
    };

    // An early reading shows who converts sooner, and not who converts more.
    let is_measured = |round: &&CampaignRound| {
        round
            .results
            .as_ref()
            .is_some_and(|results| results.holdout.is_some() && !results.early)
            && campaign
                .blocked
                .iter()
                .all(|blocked| blocked.variant != round.control)
    };

    let measured = campaign
        .rounds
        .iter()
        .rfind(is_measured)
        .map_or("", |round| &round.control);

    let results = || {
        campaign
            .rounds
            .iter()
            .filter_map(|round| round.results.as_ref())
    };

    let users: f64 = results().map(|results| results.users as f64).sum();
    CampaignScorecard {
        shipped: count(Outcome::Shipped),
        reverted: count(Outcome::Reverted),
        harmful: count(Outcome::Harm),
        holdout_lift: pooled(&holdout_lifts(
            campaign.rounds.iter().filter(is_measured),
            measured,
        )),
        measured_variant: measured.to_owned(),
        predicted_lift: predicted_lift(
            campaign,
            measured,
            if lower_is_better { -1.0 } else { 1.0 },
        ),
        regret: results().fold(0.0, |sum, results| {
            sum + results.regret * results.users as f64
        }) / users.max(1.0),
    }
}
