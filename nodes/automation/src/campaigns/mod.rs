//! Connects the campaign logic of `featureops_decision` to the replicated state.

pub mod actor;

use featureops_decision::campaign::{self, Situation, Step, results};
use featureops_proto::log::change_campaign::Change;
use featureops_proto::log::{ChangeCampaign, entry};
use featureops_proto::v1::campaign::State as Status;
use featureops_proto::v1::decision::Status::Proposed;
use featureops_proto::v1::metric::Direction;
use featureops_proto::v1::{Campaign, CampaignRound, DecisionDigest, DecisionInputs};
use featureops_state::State;
use featureops_state::campaigns::{check_variant, open_round};
use featureops_state::traffic::Mover;
use featureops_text::internal::variant::with_texts;

use crate::insights::{attention, hold_text, under_way};

/// Why a campaign pauses before its first round.
const NOTHING_TO_TEST: &str = "it has no variant to test. Add variants of your own";

#[must_use]
pub fn command(name: &str, etag: &str, change: Change) -> entry::Command {
    entry::Command::ChangeCampaign(ChangeCampaign {
        name: name.to_owned(),
        etag: etag.to_owned(),
        change: Some(change),
        ideas: Vec::new(),
    })
}

fn inputs(state: &State, environment: &str, round: &CampaignRound) -> Option<DecisionInputs> {
    state
        .experiment_view(environment, &round.experiment)
        .map(|view| view.inputs)
}

/// Whether a person must review the campaign's proposed round.
pub fn awaits_approval(state: &State, environment: &str, campaign: &Campaign) -> bool {
    campaign.state() == Status::Active && state.campaign_needs_approval(environment, campaign)
}

/// What the campaign's next step depends on. The campaign has its etag.
#[must_use]
pub fn situation(state: &State, environment: &str, id: &str) -> Option<Situation> {
    let stored = state.stored::<Campaign>(environment, id)?;
    let campaign = stored.value;
    let needs_approval = awaits_approval(state, environment, &campaign);
    Some(Situation {
        now_ms: state.log_time_ms(),
        inputs: open_round(&campaign).and_then(|round| inputs(state, environment, round)),
        round_is_over: state
            .campaign_round_outcome(environment, &campaign)
            .is_some(),
        interruption: state.campaign_interruption(environment, &campaign),
        hold: state.campaign_hold(environment, &campaign),
        campaign: Campaign {
            needs_approval,
            etag: stored.etag,
            ..campaign
        },
    })
}

/// A campaign with its status, current results and scorecard.
#[must_use]
pub fn describe(state: &State, environment: &str, id: &str) -> Option<Campaign> {
    let mut situation = situation(state, environment, id)?;
    let stored = &situation.campaign;
    let holds = state.holds_against(environment, &stored.flag, Mover::Round);
    let timed = if let Some(active) = holds.first() {
        situation.hold = Some(hold_text::cause_and_end(&stored.flag, active));
        hold_text::before_time(&stored.flag, active)
    } else {
        let cool_down = state.timed_campaign_hold(environment, stored);
        cool_down.map(|(lead, until_ms)| (lead.to_owned(), until_ms))
    };

    let timed_hold = timed
        .as_ref()
        .map(|(lead, until_ms)| (lead.as_str(), *until_ms));
    let (mut step, mut timed_status) = campaign::next_with_time(&situation, timed_hold);
    let needs_variants = if let Step::Propose(plan) = &mut step {
        if let Some(flag) = state.flag(environment, &stored.flag) {
            plan.retain(|variant| check_variant(stored, &flag, variant).is_ok());
        }
        plan.is_empty()
    } else {
        stored.state() == Status::Paused
            && stored.rounds.is_empty()
            && stored.ideas.is_empty()
            && stored.proposal.is_none()
    };

    let status = match step {
        Step::Wait(status) | Step::Pause(status) => status,
        Step::Propose(_) if needs_variants && stored.no_generation => {
            "it has no variant left to test. Add more of your own".to_owned()
        }
        Step::Propose(_) if needs_variants && !stored.rounds.is_empty() => {
            "looking for new variants to test. You can add your own".to_owned()
        }
        Step::Propose(plan) => {
            format!(
                "looking for variants that it has not tested recently, because {}",
                plan.opportunity
            )
        }
        Step::StartRound => "starting a round".to_owned(),
        Step::EndRound(_) => "ending a round".to_owned(),
    };

    if let Some(timed) = &mut timed_status {
        timed.lead = with_texts(&timed.lead, stored);
    }
    let mut campaign = Campaign {
        status: with_texts(&status, stored),
        timed_status,
        needs_variants,
        ..situation.campaign
    };

    for round in campaign
        .rounds
        .iter_mut()
        .filter(|round| round.results.is_none())
    {
        round.results = inputs(state, environment, round)
            .as_ref()
            .map(results::of_round);
    }

    let direction = state
        .metric(environment, &campaign.primary_metric)
        .map(|metric| metric.direction());
    campaign.scorecard = Some(results::scorecard(
        &campaign,
        direction == Some(Direction::LowerIsBetter),
    ));

    Some(campaign)
}

/// The digest of the time up to now.
#[must_use]
pub fn digest(state: &State, environment: &str, window_ms: i64) -> DecisionDigest {
    let start_ms = state.log_time_ms() - window_ms;
    let prefix = format!("environments/{environment}/");
    let campaigns = state
        .stored_in::<Campaign>(environment, "")
        .filter(|stored| stored.value.state() != Status::Stopped || stored.update_ms >= start_ms)
        .filter_map(|stored| describe(state, environment, &stored.id));
    let decisions = state
        .newest_decisions(usize::MAX)
        .filter(|decision| decision.name.starts_with(&prefix))
        .filter(|decision| {
            decision.status() != Proposed || attention::awaits_approval(state, decision)
        });

    let mut digest = campaign::digest::digest(
        decisions,
        campaigns.collect(),
        start_ms,
        state.log_time_ms(),
    );
    let entries = under_way::entries(state, environment, "");
    digest.summary.extend(under_way::digest_lines(&entries));
    digest
}
