//! Campaign records, their limits, and the conditions that both the state machine and the campaign actor check.

use featureops_proto::log::FlagRecord;
use featureops_proto::log::{Refusal, StoredRecord};
use featureops_proto::v1::campaign::State as Status;
use featureops_proto::v1::campaign_round::Outcome;
use featureops_proto::v1::experiment::State as Phase;
use featureops_proto::v1::{
    AutonomyLevel, Campaign, CampaignRound, CampaignVariant, Flag, GuardAction, ValueType, decision,
};
use featureops_proto::{Collection, check_id, id_of, timestamp};
use prost::Message as _;
use prost_types::Value;
use prost_types::value::Kind;

use crate::State;
use crate::access::oversight::{ActionClass, default_levels};
use crate::apply::{Context, invalid, not_permitted};
use crate::replay::levels;
use crate::state::{Key, key};
use crate::store::{Change, Resource};
use crate::traffic::Mover;

/// Why a campaign pauses after it has shipped a variant on a flag with prerequisites.
pub(crate) const CHAMPION_BEHIND_PREREQUISITES: &str = "the flag has prerequisites, so its champion cannot be its default; remove them and its last rule to go on";

const MAX_VARIANT_BYTES: usize = 4 << 10;
const MAX_VALUE_DEPTH: u32 = 8;
const MAX_NUMBER: f64 = 9e15;

impl Resource for Campaign {
    const COLLECTION: &'static str = "campaigns";
    const LEVEL: u32 = levels::STORE;
    const MAX_RECORDS: usize = 256;
    /// Of the definition. Rounds and blocked variants have their own limits.
    const MAX_BYTES: usize = 128 << 10;

    fn validate(change: &Change<'_, Self>) -> Result<(), Refusal> {
        let is_stopped = change.old.is_some_and(|old| old.state() == Status::Stopped);
        if is_stopped && change.new.is_none() {
            return Ok(());
        }
        not_permitted(
            "name",
            change.id,
            "only campaign commands change a campaign",
        )
    }
}

/// The round that has started and is not yet recorded as ended.
#[must_use]
pub fn open_round(campaign: &Campaign) -> Option<&CampaignRound> {
    campaign
        .rounds
        .last()
        .filter(|round| round.outcome() == Outcome::Running)
}

/// Whether a value is shallow enough, and its numbers small enough, for every client.
fn is_servable(value: &Value, depth: u32) -> bool {
    let nested = |inner: &Value| depth < MAX_VALUE_DEPTH && is_servable(inner, depth + 1);
    match &value.kind {
        Some(Kind::NumberValue(number)) => number.abs() <= MAX_NUMBER,
        Some(Kind::StructValue(object)) => object.fields.values().all(nested),
        Some(Kind::ListValue(list)) => list.values.iter().all(nested),
        other => other.is_some(),
    }
}

fn unapproved_round(campaign: &Campaign) -> Option<&CampaignRound> {
    let proposal = campaign.proposal.as_ref();
    proposal.filter(|round| round.approved_by.is_empty())
}

/// The generated variants of the proposed round that a person has yet to approve.
pub(crate) fn unseen_variants(campaign: &Campaign) -> impl Iterator<Item = &CampaignVariant> {
    unapproved_round(campaign)
        .into_iter()
        .flat_map(|round| &round.variants)
        .filter(|variant| variant.generated && !campaign.no_approval)
}

fn contains_text(value: &Value) -> bool {
    match &value.kind {
        Some(Kind::StringValue(_)) => true,
        Some(Kind::StructValue(object)) => object.fields.values().any(contains_text),
        Some(Kind::ListValue(list)) => list.values.iter().any(contains_text),
        _ => false,
    }
}

/// Checks that the campaign may test a variant on its flag.
///
/// # Errors
/// It may not.
pub fn check_variant(
    campaign: &Campaign,
    flag: &Flag,
    variant: &CampaignVariant,
) -> Result<(), Refusal> {
    let bad = |message: &str| invalid("variant", &variant.variant, message);
    let Some(value) = &variant.value else {
        return bad("is not a variant of the flag; give it a value");
    };
    let has_type = matches!(
        (flag.r#type(), &value.kind),
        (ValueType::Boolean, Some(Kind::BoolValue(_)))
            | (ValueType::String, Some(Kind::StringValue(_)))
            | (ValueType::Number, Some(Kind::NumberValue(_)))
            | (ValueType::Object, Some(Kind::StructValue(_)))
    );

    let existing = flag.variants.get(&variant.variant);
    let is_served = |name: &String| flag.variants.get(name) == Some(value);
    if existing.is_none() && check_id(&variant.variant).is_err() {
        bad("a name has 1 to 128 letters, digits or . _ - :")
    } else if !has_type {
        bad("its value does not have the flag's type")
    } else if variant.encoded_len() > MAX_VARIANT_BYTES || !is_servable(value, 0) {
        bad("a value has at most 4 KiB, 8 levels and numbers up to 9e15")
    } else if existing.is_some_and(|existing| existing != value) {
        bad("the flag has this variant with another value; choose another name")
    } else if is_served(&campaign.champion) || is_served(&campaign.baseline) {
        bad("has the value of the current or the original default")
    } else if campaign
        .blocked
        .iter()
        .any(|blocked| blocked.value == variant.value)
    {
        bad("did harm, or a person rejected or reverted it")
    } else {
        Ok(())
    }
}

impl State {
    /// Writes a campaign and returns its version. An entry may write only one.
    pub(crate) fn save_campaign(&mut self, ctx: &Context, id: &Key, campaign: &Campaign) -> u64 {
        let old = self.store.get(Campaign::COLLECTION, id);
        let (version, create_ms) =
            old.map_or((1, ctx.now_ms), |old| (old.version + 1, old.create_ms));
        self.insert_record(
            Campaign::COLLECTION,
            StoredRecord {
                environment: id.0.clone(),
                id: id.1.clone(),
                value: campaign.encode_to_vec(),
                version,
                position: ctx.position,
                create_ms,
                update_ms: ctx.now_ms,
                blobs: Vec::new(),
            },
        );
        version
    }

    pub(crate) fn campaign_flag(&self, environment: &str, campaign: &Campaign) -> Option<&Flag> {
        self.flag_record(environment, &campaign.flag)
            .filter(|flag| !flag.archived)?
            .definition
            .as_ref()
    }

    /// Whether the flag is held by an experiment that is not one of the campaign's rounds. Its level is then that experiment's.
    pub(crate) fn is_lent(&self, record: &FlagRecord, campaign: &Campaign) -> bool {
        let round = campaign.rounds.last().map(|round| &round.experiment);
        let holder = self.experiments.get(&record.experiment);
        self.feature_level() >= levels::APPROVAL_BY_EFFECT
            && holder.is_some_and(|holder| Some(&holder.experiment) != round)
    }

    /// The growth level that a flag had before its campaign raised it. `None` without a campaign.
    pub(crate) fn growth_before_campaign(&self, flag: &Key) -> Option<AutonomyLevel> {
        self.stored_in::<Campaign>(&flag.0, "")
            .map(|stored| stored.value)
            .find(|campaign| campaign.flag == flag.1 && campaign.state() != Status::Stopped)
            .map(|campaign| campaign.previous_autonomy())
    }

    /// The variant of the open round whose promotion a person rejected.
    pub(crate) fn rejected_winner(&self, environment: &str, campaign: &Campaign) -> Option<String> {
        let round = open_round(campaign)?;
        let rejected = self
            .flag_decisions(environment, &campaign.flag)
            .find(|made| {
                (made.action(), made.status())
                    == (decision::Action::Promote, decision::Status::Rejected)
                    && id_of(&made.experiment, Collection::Experiments) == round.experiment
            });
        rejected.map(|made| made.variant.clone())
    }

    /// The variants of the open round that a guardrail has stepped down, removed or rolled back.
    pub(crate) fn harmful_variants(&self, environment: &str, campaign: &Campaign) -> Vec<String> {
        let Some(round) = open_round(campaign) else {
            return Vec::new();
        };
        let protective = self
            .flag_decisions(environment, &campaign.flag)
            .filter(|made| {
                (made.action() == decision::Action::Trip
                    || made
                        .guard
                        .as_ref()
                        .is_some_and(|guard| guard.action() != GuardAction::Hold))
                    && made.status() == decision::Status::Applied
                    && id_of(&made.experiment, Collection::Experiments) == round.experiment
                    && round
                        .variants
                        .iter()
                        .any(|variant| variant.variant == made.variant)
            });

        protective.map(|made| made.variant.clone()).collect()
    }

    /// Whether the flag's safe variant has done harm in the open round. Its rollback ends the round's experiment, and trips nothing.
    fn has_harmful_safe_variant(&self, environment: &str, campaign: &Campaign) -> bool {
        let safe = self
            .campaign_flag(environment, campaign)
            .and_then(|flag| flag.safe_variant.as_ref());
        self.feature_level() >= levels::LASTING_GUARDS
            && safe.is_some_and(|safe| self.harmful_variants(environment, campaign).contains(safe))
    }

    /// The outcome of the open round, if its experiment or a person has already decided it.
    #[must_use]
    pub fn campaign_round_outcome(
        &self,
        environment: &str,
        campaign: &Campaign,
    ) -> Option<Outcome> {
        let round = open_round(campaign)?;
        let experiment = self.experiment_record(environment, &round.experiment)?;
        let shipped = &experiment.definition.as_ref()?.shipped_variant;
        let default = self
            .campaign_flag(environment, campaign)
            .map(Flag::default_variant);
        match experiment.state() {
            Phase::Stopped if !shipped.is_empty() && *shipped != round.control => {
                Some(Outcome::Shipped)
            }
            Phase::Stopped if self.has_harmful_safe_variant(environment, campaign) => {
                Some(Outcome::Harm)
            }
            Phase::Stopped => Some(Outcome::Canceled),
            Phase::Tripped => Some(Outcome::Harm),
            _ if !self.harmful_variants(environment, campaign).is_empty() => Some(Outcome::Harm),
            _ if default != Some(round.control.as_str()) => Some(Outcome::Canceled),
            _ => self
                .rejected_winner(environment, campaign)
                .map(|_| Outcome::NoWinner),
        }
    }

    /// Why the campaign must pause until a person resumes it.
    #[must_use]
    pub fn campaign_interruption(&self, environment: &str, campaign: &Campaign) -> Option<String> {
        self.interruption_by(self.flag_record(environment, &campaign.flag), campaign)
    }

    /// Why the campaign must pause if its flag has this record.
    pub(crate) fn interruption_by(
        &self,
        record: Option<&FlagRecord>,
        campaign: &Campaign,
    ) -> Option<String> {
        let live = record.filter(|record| !record.archived);
        let Some((record, flag)) =
            live.and_then(|record| Some((record, record.definition.as_ref()?)))
        else {
            return Some("the flag was archived".to_owned());
        };
        if let Some(trip) = &record.trip {
            Some(format!("the flag is tripped: {}", trip.reason))
        } else if flag.default_variant() != campaign.champion
            && !flag.prerequisites.is_empty()
            && self.feature_level() >= crate::access::changes::INTENT_LEVEL
        {
            Some(CHAMPION_BEHIND_PREREQUISITES.to_owned())
        } else if flag.default_variant() != campaign.champion {
            Some("the flag's default variant was changed".to_owned())
        } else if record.autonomy.unwrap_or_else(default_levels).growth() < AutonomyLevel::A4Bounded
            && !self.is_lent(record, campaign)
        {
            Some("the flag's autonomy was lowered, or a decision was reverted".to_owned())
        } else {
            None
        }
    }

    /// Why a campaign pauses after a round that was cancelled or found harm.
    pub(crate) fn cause_of_pause(
        &self,
        environment: &str,
        campaign: &Campaign,
        outcome: Outcome,
    ) -> String {
        let cause = if outcome == Outcome::Harm {
            "a variant harmed a guardrail"
        } else {
            "a person stopped the experiment"
        };
        self.campaign_interruption(environment, campaign)
            .unwrap_or_else(|| cause.to_owned())
    }

    /// A wait that ends at a known time, as the words before that time, and the time.
    #[must_use]
    pub fn timed_campaign_hold(
        &self,
        environment: &str,
        campaign: &Campaign,
    ) -> Option<(&'static str, i64)> {
        let flag = self.flags.get(&key(environment, &campaign.flag))?;
        if let Some(until_ms) = self.frozen_until(environment) {
            return Some(("a freeze window lasts until", until_ms));
        }
        (flag.cool_down_until_ms > self.log_time_ms()).then_some((
            "the cool-down after a person's change lasts until",
            flag.cool_down_until_ms,
        ))
    }

    /// Why the campaign must not start or abandon a round now: a hold, or something that the round itself lacks.
    #[must_use]
    pub fn campaign_hold(&self, environment: &str, campaign: &Campaign) -> Option<String> {
        let id = key(environment, &campaign.flag);
        let flag = self.flags.get(&id)?;
        let experiment = self.experiments.get(&flag.experiment);
        let holds = self.holds_against(environment, &campaign.flag, Mover::Round);

        if let Some((lead, until_ms)) = self.timed_campaign_hold(environment, campaign) {
            Some(format!("{lead} {}", timestamp(until_ms)))
        } else if let Some(active) = holds.first() {
            Some(active.cause(&campaign.flag))
        } else if experiment.is_some_and(|record| self.lacks_kafka_events(record)) {
            Some("its round waits for events from Kafka".to_owned())
        } else if experiment.is_some_and(|record| self.lacks_relayed_events(record)) {
            Some("its round waits for a relay that has stopped reporting".to_owned())
        } else if self.effective_level(&id, ActionClass::Reallocate) < AutonomyLevel::A4Bounded
            && !self.is_lent(flag, campaign)
        {
            Some("the environment limits autonomy to less than A4".to_owned())
        } else if self
            .oversight(environment)
            .new_arm_budget_basis_points
            .is_some_and(|budget| budget < 100)
        {
            Some("the environment allows less than 1% of traffic on new variants".to_owned())
        } else if open_round(campaign).is_none() {
            experiment.map(|other| format!("experiment {} uses the flag", other.experiment))
        } else {
            let paused = experiment.filter(|experiment| experiment.state() == Phase::Paused);
            paused.map(|experiment| format!("experiment {} is paused", experiment.experiment))
        }
    }

    /// Whether the proposed round needs a person: below A5 always, and at A5 for a generated variant.
    #[must_use]
    pub fn campaign_needs_approval(&self, environment: &str, campaign: &Campaign) -> bool {
        if unapproved_round(campaign).is_none() {
            return false;
        }
        // Earlier releases served generated numbers without approval.
        let waits = |variant: &CampaignVariant| {
            !self.is_below_current_level() || variant.value.as_ref().is_some_and(contains_text)
        };
        // Another experiment's level does not bind a round, which starts only after it.
        let id = key(environment, &campaign.flag);
        let level = match self.flags.get(&id) {
            Some(record) if self.is_lent(record, campaign) => campaign.autonomy(),
            _ => self.effective_level(&id, ActionClass::Reallocate),
        };
        level.min(campaign.autonomy()) < AutonomyLevel::A5Autopilot
            || unseen_variants(campaign).any(waits)
    }
}
