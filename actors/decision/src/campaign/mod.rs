//! The next step of a campaign, from replicated state alone.
//!
//! ```text
//!   opportunity ─> proposal ─> approval ─> round: bandit, confirmation, promotion ─┐
//!        ^                                                                         │
//!        └──────────────────────────── shipped, or no winner ──────────────────────┘
//! ```
//!
//! The experiment's owner runs the round. The campaign chooses what to test and gives up on unpromising rounds early.
//! Giving up never causes a false promotion in that round.
//!
//! Frequent users enroll in the first days and keep their variant, so the bandit can give a late leader few of them.
//! A leader that is not yet clear therefore gets a runoff: a new round in which it has the whole cap from the start.
//! So does every idea of a person's that a shared round leaves undecided.

pub mod digest;
pub mod holdout;
mod lift;
pub mod results;
mod review;
mod selection;
mod step;
#[cfg(test)]
mod tests;
mod time;

use featureops_proto::v1::campaign::State;
use featureops_proto::v1::campaign_round::Outcome;
use featureops_proto::v1::{Campaign, CampaignRound, DecisionInputs, TimedStatus};
pub use selection::Plan;
pub use step::Step;
use step::{Next, wait, wait_until};
use time::{age, end_ms};

/// After this many rounds in a row without a promising variant, the campaign rests for one minimum duration.
const ROUNDS_BEFORE_REST: usize = 10;

/// What a step depends on.
#[derive(Debug, Clone, Default)]
pub struct Situation {
    /// With `needs_approval` set.
    pub campaign: Campaign,
    pub now_ms: i64,
    /// The data of the open round.
    pub inputs: Option<DecisionInputs>,
    /// The open round has shipped or tripped, or a person has ended it.
    pub round_is_over: bool,
    /// Why the campaign must pause.
    pub interruption: Option<String>,
    /// Why it must wait.
    pub hold: Option<String>,
}

/// Whether the open round would end if its result were fresh.
#[must_use]
pub fn awaits_fresh_sums(situation: &Situation) -> bool {
    let Some(inputs) = situation
        .inputs
        .as_ref()
        .filter(|inputs| !crate::inputs::is_fresh(inputs))
    else {
        return false;
    };

    let mut fresh = inputs.clone();
    let settings = fresh
        .optimizer
        .as_mut()
        .and_then(|optimizer| optimizer.result.as_mut());

    settings
        .into_iter()
        .for_each(|result_inputs| result_inputs.stored_ms = inputs.log_time_ms);
    matches!(
        next(&Situation {
            inputs: Some(fresh),
            ..situation.clone()
        }),
        Step::EndRound(_)
    )
}

/// Decides the next step.
#[must_use]
pub fn next(situation: &Situation) -> Step {
    next_with_time(situation, None).0
}

/// Like [`next`], with the parts of a status that ends with a time. `timed_hold` has those parts of the situation's hold.
#[must_use]
pub fn next_with_time(
    situation: &Situation,
    timed_hold: Option<(&str, i64)>,
) -> (Step, Option<TimedStatus>) {
    let Situation {
        campaign,
        now_ms,
        inputs,
        ..
    } = situation;

    if situation.round_is_over {
        let last = inputs.as_ref().map(results::at_end).unwrap_or_default();
        return (Step::EndRound(last), None);
    }
    if campaign.state() != State::Active {
        return wait(campaign.status.clone());
    }
    if let Some(reason) = &situation.interruption {
        return (Step::Pause(reason.clone()), None);
    }
    if let Some(reason) = &situation.hold {
        let lead = timed_hold.map_or(reason.as_str(), |(lead, _)| lead);
        let until_ms = timed_hold.map(|(_, until_ms)| until_ms);
        return wait_until(format!("waiting because {lead}"), until_ms);
    }
    if let Some((round, inputs)) = campaign.rounds.last().zip(inputs.as_ref()) {
        return review::round(campaign, round, inputs, *now_ms);
    }
    match &campaign.proposal {
        Some(round) if campaign.needs_approval => {
            wait(format!("round {} needs approval", round.number))
        }
        Some(_) => (Step::StartRound, None),
        None => find_opportunity(campaign, *now_ms),
    }
}

fn find_opportunity(campaign: &Campaign, now_ms: i64) -> Next {
    let propose = |reason: &str| (Step::Propose(Plan::new(campaign, reason, now_ms)), None);
    let Some(last) = campaign.rounds.last() else {
        return propose("the flag has not been optimized yet");
    };
    let is_fruitless = |round: &&CampaignRound| {
        round.outcome() == Outcome::NoWinner && selection::promising(campaign, round).is_none()
    };
    let fruitless = campaign
        .rounds
        .iter()
        .rev()
        .take_while(is_fruitless)
        .count();

    if selection::promising(campaign, last).is_some() {
        propose("the last round's leader is promising")
    } else if !selection::due_runoffs(campaign, now_ms).is_empty() {
        propose("an undecided variant has not had a round to itself")
    } else if last.outcome() == Outcome::Shipped {
        propose("a new champion can be varied further")
    } else if results::lift_has_faded(campaign) {
        propose("the champion's lift over the holdout has faded")
    } else if selection::untested_ideas(campaign).next().is_some() {
        propose("there are untested ideas")
    } else if fruitless > 0
        && fruitless.is_multiple_of(ROUNDS_BEFORE_REST)
        && age(campaign, end_ms(last), now_ms) < 1.0
    {
        let rest_ms = campaign.min_duration_seconds.saturating_mul(1_000);
        let lead = format!("{fruitless} rounds found no winner; resting until");
        wait_until(lead, Some(end_ms(last).saturating_add(rest_ms)))
    } else {
        propose("the traffic for new variants is unused")
    }
}
