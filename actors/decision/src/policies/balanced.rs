//! `balanced/1`: the allocation of `--autopilot` and of campaigns, which aims at an early verdict.
//!
//! - Half of the traffic is split evenly among the remaining variants, and half by their chance of being best.
//! - Control is then raised to the leading treatment's share, because a verdict needs both, and all shares are scaled back.
//! - A treatment that is held back, as for a mixed result, has only its part of the even half. So has one under which
//!   another metric merely looks worse, while some other treatment is free of doubt.
//! - A hopeless treatment is dropped. It returns if it becomes the favorite, as when the leader turns out to do harm.

use featureops_proto::v1;
use featureops_proto::v1::arm_decision::Verdict;

use super::bandit;
use super::evidence::{Evidence, Hold, Policy, Proposal};
use super::sampling::warm_posteriors;
use crate::assessment::{ArmVerdict, is_contradicted};
use crate::best::probability_best;
use crate::error::InputError;
use crate::inputs::{
    direction, holdout_arm, is_excluded, is_left_out, is_retired, treatments, variant,
};
use crate::number::number;
use crate::records::sentence;
use crate::result::Judgement;
use crate::result::table::Row;
use crate::weights::{WHOLE, moved};

/// The policy's name and version, as its decisions record them.
pub(crate) const POLICY: &str = "balanced/1";
const EVEN_SHARE: f64 = 0.5;
/// A variant is dropped if its chance of being best is below this value, divided by the number of variants besides
/// control.
const HOPELESS_CHANCE: f64 = 0.03;
const FAVORITE_CHANCE: f64 = 0.5;
/// The fewest events that control and a variant need before the variant can be dropped.
/// With a short window, it could otherwise be dropped very early.
const EVENTS_MIN: u64 = 50;

pub(super) struct Balanced;

impl Policy for Balanced {
    fn name(&self) -> &'static str {
        POLICY
    }

    fn propose(&self, evidence: &Evidence<'_>) -> Result<Proposal, Hold> {
        evidence.beliefs()?;
        Ok(Proposal {
            shares: shares(evidence, &[]),
            reason: "probability of being best changed".to_owned(),
        })
    }
}

/// Each variant's chance of being the best of these. The chances are equal while the data cannot tell.
fn chances(evidence: &Evidence<'_>, arms: &[usize]) -> Vec<f64> {
    let posteriors: Option<Vec<_>> = match warm_posteriors(evidence) {
        Ok(all) if !is_contradicted(evidence.inputs, evidence.assessment) => {
            arms.iter().map(|arm| all.get(*arm).copied()).collect()
        }
        _ => None,
    };
    posteriors
        .filter(|posteriors| posteriors.len() > 1)
        .and_then(|posteriors| probability_best(&posteriors, direction(evidence.inputs) < 0.0))
        .unwrap_or_else(|| vec![1.0 / arms.len() as f64; arms.len()])
}

/// Computes each variant's share of traffic. `suspects` are the variants that may harm another metric, and they get
/// less traffic.
fn shares(evidence: &Evidence<'_>, suspects: &[usize]) -> Vec<f64> {
    let inputs = evidence.inputs;
    let remaining = treatments(inputs).filter(|arm| {
        !evidence.state.dropped_arms.contains(&(*arm as u32)) && !is_excluded(inputs, *arm)
    });
    let remaining: Vec<usize> = std::iter::once(0).chain(remaining).collect();
    let drawn: Vec<usize> = remaining
        .iter()
        .copied()
        .filter(|arm| !(evidence.assessment.is_held(*arm) || suspects.contains(arm)))
        .collect();

    let chances = chances(evidence, &drawn);
    let share = |arm: usize| {
        let even = f64::from(remaining.contains(&arm)) / remaining.len() as f64;
        let chance = drawn
            .iter()
            .zip(&chances)
            .find(|(drawn_arm, _)| **drawn_arm == arm)
            .map_or(0.0, |(_, chance)| *chance);

        EVEN_SHARE * even + (1.0 - EVEN_SHARE) * chance
    };

    let mut shares: Vec<f64> = (0..inputs.arms.len()).map(share).collect();
    let leading = shares.iter().copied().fold(0.0, f64::max);
    shares
        .iter_mut()
        .take(1)
        .for_each(|control| *control = leading);

    let sum: f64 = shares.iter().sum();
    let holdout = holdout_arm(inputs).and_then(|arm| inputs.weights.get(arm));
    let holdout = holdout.map_or(0.0, |weight| f64::from(*weight) / f64::from(WHOLE));
    let scaled = |(arm, arm_share)| {
        if holdout_arm(inputs) == Some(arm) {
            holdout
        } else {
            (1.0 - holdout) * arm_share / sum
        }
    };

    shares.into_iter().enumerate().map(scaled).collect()
}

/// A variant that loses all its traffic now, or that gets traffic again. It comes with two chances that the variant is
/// best: among the users who have been followed long enough, and among all users.
struct Change {
    arm: usize,
    chances: [f64; 2],
}

fn hopeless_chance(inputs: &v1::DecisionInputs) -> f64 {
    HOPELESS_CHANCE / treatments(inputs).len().max(1) as f64
}

/// The variants to stop giving traffic to, or to bring back.
/// Early users may be unlike later ones, so a variant is dropped only once half of all users have been followed long
/// enough, or once it is significantly worse.
fn changes(evidence: &Evidence<'_>, found: &Judgement) -> Vec<Change> {
    let Evidence {
        inputs,
        assessment,
        state,
        ..
    } = *evidence;

    let is_dropped = |arm: usize| state.dropped_arms.contains(&(arm as u32));
    let may_change = |arm_verdict: &&ArmVerdict| {
        let is_ripe = found.is_half_complete() && found.events(arm_verdict.arm) >= EVENTS_MIN;
        treatments(inputs).contains(&arm_verdict.arm)
            && !is_retired(inputs, arm_verdict.arm)
            && !is_excluded(inputs, arm_verdict.arm)
            && arm_verdict.verdict != Verdict::Blocked
            && !found.is_early_for(arm_verdict.arm)
            && (is_ripe || arm_verdict.verdict == Verdict::Kill)
    };

    let candidates: Vec<usize> = assessment
        .arms
        .iter()
        .filter(may_change)
        .map(|arm_verdict| arm_verdict.arm)
        .collect();

    if candidates.is_empty() {
        return Vec::new();
    }
    let Some(counted) = found.primary() else {
        return Vec::new();
    };

    // A treatment that may never ship makes no other one hopeless.
    let rivals = treatments(inputs).filter(|arm| {
        !(is_left_out(inputs, *arm) || assessment.is_held(*arm) || found.is_doubtful(*arm))
    });
    let rivals: Vec<usize> = rivals.collect();
    let everyone: Row = found.everyone();
    let change = |arm: usize| {
        let chance = |row: &Row| {
            row.chance(arm, &rivals)
                .filter(|chance| match is_dropped(arm) {
                    true => *chance > FAVORITE_CHANCE && !assessment.is_held(arm),
                    false => *chance < hopeless_chance(inputs),
                })
        };

        Some(Change {
            arm,
            chances: [chance(counted)?, chance(&everyone)?],
        })
    };

    candidates.into_iter().filter_map(change).collect()
}

/// The decision to change the variants' shares now, if one is due.
/// `found` is the experiment's result for the same inputs.
pub(crate) fn decide(
    inputs: &v1::DecisionInputs,
    found: &Judgement,
) -> Result<Option<v1::Decision>, InputError> {
    let Some(before) = Evidence::of(inputs, &found.assessment) else {
        return Ok(None);
    };
    if bandit::must_wait(inputs) {
        return Ok(None);
    }

    let changes = changes(&before, found);
    if changes.is_empty() && found.assessment.beliefs.is_none() {
        return Ok(None);
    }
    let was_dropped = |arm: usize| before.state.dropped_arms.contains(&(arm as u32));
    let dropped = treatments(inputs)
        .filter(|arm| was_dropped(*arm) != changes.iter().any(|change| change.arm == *arm));
    let state = v1::PolicyState {
        dropped_arms: dropped.map(|arm| arm as u32).collect(),
        ..before.state.clone()
    };

    let suspects: Vec<usize> = treatments(inputs)
        .filter(|arm| found.yields_to_others(inputs, *arm))
        .collect();
    let shares = shares(
        &Evidence {
            state: &state,
            ..before
        },
        &suspects,
    );

    let weights = bandit::bounded(inputs, &found.assessment, &shares)?;
    if changes.is_empty() && moved(&inputs.weights, &weights) < bandit::MOVE_MIN_BASIS_POINTS {
        return Ok(None);
    }
    let step = |change: &Change| {
        format!(
            "{} {}",
            if was_dropped(change.arm) {
                "restore"
            } else {
                "drop"
            },
            variant(inputs, change.arm)
        )
    };

    let reason = match changes.as_slice() {
        [] => "probability of being best changed".to_owned(),
        some => some.iter().map(step).collect::<Vec<_>>().join(", "),
    };

    let mut decision = before.record(POLICY, Proposal { shares, reason }, weights, state)?;

    for arm in
        treatments(inputs).filter(|arm| suspects.contains(arm) || found.assessment.is_held(*arm))
    {
        let metrics = found.suspected_metrics(arm).join(", ");
        if !metrics.is_empty() {
            let text = format!(
                "'{}' is held back whatever its probability, because it may harm {metrics}.",
                variant(inputs, arm)
            );

            decision.narrative.insert(0, sentence(text, &[]));
        }
    }

    for Change { arm, chances } in changes {
        let name = variant(inputs, arm);
        let [counted, all] =
            ["chance_among_counted", "chance_among_all"].map(|prefix| format!("{prefix}.{name}"));
        let (threshold, chance, text) = match was_dropped(arm) {
            true => (
                "chance_to_return",
                FAVORITE_CHANCE,
                "gets new users again, because its chance of being best is over",
            ),
            false => (
                "chance_min",
                hopeless_chance(inputs),
                "gets no new users, because its chance of being best is under",
            ),
        };

        let text = format!(
            "'{name}' {text} {:.1}%, both among users who had time to convert and among all users.",
            100.0 * chance
        );

        decision
            .narrative
            .insert(0, sentence(text, &[&counted, &all, threshold]));
        decision.statistics.extend(
            [counted, all]
                .into_iter()
                .zip(chances)
                .map(|(name, chance)| number(name, chance)),
        );

        decision
            .thresholds
            .retain(|listed_threshold| listed_threshold.name != threshold);
        decision.thresholds.push(number(threshold, chance));
    }

    Ok(Some(decision))
}
