//! A campaign's rounds. Each is an ordinary experiment whose design follows from the campaign, never from the actor.

use featureops_proto::log::{CreateExperiment, Refusal};
use featureops_proto::v1::bandit_settings::Algorithm;
use featureops_proto::v1::campaign::State as Status;
use featureops_proto::v1::campaign_round::Outcome;
use featureops_proto::v1::experiment::Policy;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{
    Arm, BanditSettings, Campaign, CampaignResults, CampaignRound, CampaignVariant, Decision,
    Experiment, Flag, Run,
};
use featureops_proto::{Collection, ErrorCode, Name, id_of, timestamp};
use prost::Message as _;

use super::campaign::require_state;
use super::{Context, flag_changed, invalid, limit_reached, not_permitted, refuse, wrong_state};
use crate::State;
use crate::effect::Effect;
use crate::experiments::allocation::BUCKETS;
use crate::experiments::campaigns::{check_variant, open_round};
use crate::experiments::optimizer::{Cause, PHASES_LEVEL};
use crate::flags::Change;
use crate::replay::levels;
use crate::state::{Key, key};

const MAX_ROUNDS: usize = 100;
const MAX_BLOCKED: usize = 400;
/// Beyond this many variants, the oldest that the campaign generated are removed from the flag.
const KEPT_VARIANTS: usize = 32;
/// What evaluation can compile.
const MAX_FLAG_VARIANTS: usize = 64;
const MAX_FLAG_BYTES: usize = 240 << 10;
/// Buckets by which the new variants move each round without a salt, so that the same users are not tested again and again.
const ROTATION: u32 = 2_503;

/// The design that all rounds share.
pub(super) fn experiment_of(campaign: &Campaign) -> Experiment {
    Experiment {
        flag: campaign.flag.clone(),
        primary_metric: campaign.primary_metric.clone(),
        guardrails: campaign.guardrails.clone(),
        policy: Policy::Thompson.into(),
        new_arm_cap_basis_points: Some(campaign.new_arm_cap_basis_points),
        min_duration_seconds: Some(campaign.min_duration_seconds),
        ..Experiment::default()
    }
}

/// The holdout always has the first buckets. Until something has shipped, they belong to control.
fn first_runs(
    campaign: &Campaign,
    round: &CampaignRound,
    cap: u32,
    has_holdout_arm: bool,
    is_salted: bool,
) -> Vec<Run> {
    let variants = round.variants.len() as u32;
    let held = campaign.holdout_basis_points();
    let each = cap / variants;
    let control = BUCKETS - held - each * variants;

    // A reallocation moves the boundaries between runs, so salted variants start far from the holdout's buckets.
    let offset = if is_salted {
        control
    } else {
        round.number.wrapping_mul(ROTATION) % control
    };

    let head = if has_holdout_arm {
        [(variants + 1, held), (0, offset)]
    } else {
        [(0, held + offset), (0, 0)]
    };

    let runs = head
        .into_iter()
        .chain((1..=variants).map(|arm| (arm, each)))
        .chain([(0, control - offset)]);

    runs.filter(|(_, length)| *length > 0)
        .map(|(arm, length)| Run { arm, length })
        .collect()
}

fn is_referenced(flag: &Flag, variant: &str) -> bool {
    let serves = |serve: &Serve| match serve {
        Serve::Variant(served) => served == variant,
        Serve::Split(split) => split
            .variants
            .iter()
            .any(|weighted| weighted.variant == variant),
        Serve::Ramp(ramp) => ramp.variant == variant || ramp.otherwise == variant,
    };
    [flag.default_variant(), flag.safe_variant()].contains(&variant)
        || flag.targeting.contains(variant)
        || flag.forced.values().any(|forced| forced == variant)
        || flag
            .rules
            .iter()
            .filter_map(|rule| rule.serve.as_ref())
            .any(serves)
}

fn is_overfull(flag: &Flag) -> bool {
    flag.variants.len() > MAX_FLAG_VARIANTS || flag.encoded_len() > MAX_FLAG_BYTES
}

fn names(round: &CampaignRound) -> String {
    round
        .variants
        .iter()
        .map(|variant| variant.variant.as_str())
        .collect::<Vec<_>>()
        .join(", ")
}

impl State {
    fn check_may_act(&self, environment: &str, campaign: &Campaign) -> Result<(), Refusal> {
        require_state(campaign, Status::Active)?;
        let hold = if self.is_below_current_level() {
            self.listed_campaign_hold(environment, campaign)
        } else {
            self.campaign_hold(environment, campaign)
        };

        match self.campaign_interruption(environment, campaign).or(hold) {
            Some(reason) => refuse(ErrorCode::StaleDecision, "name", &campaign.name, reason),
            None => Ok(()),
        }
    }

    pub(super) fn check_variants(
        &self,
        environment: &str,
        campaign: &Campaign,
        round: &CampaignRound,
    ) -> Result<(), Refusal> {
        let flag = self
            .campaign_flag(environment, campaign)
            .cloned()
            .unwrap_or_default();
        if !(1..=campaign.variants_per_round as usize).contains(&round.variants.len()) {
            let message = format!("a round has 1 to {} variants", campaign.variants_per_round);
            return invalid("variants", round.variants.len(), message);
        }
        round
            .variants
            .iter()
            .try_for_each(|variant| check_variant(campaign, &flag, variant))
    }

    pub(super) fn propose_round(
        &self,
        id: &Key,
        campaign: &mut Campaign,
        given: &CampaignRound,
    ) -> Result<String, Refusal> {
        self.check_may_act(&id.0, campaign)?;
        if campaign.proposal.is_some() || open_round(campaign).is_some() {
            return wrong_state("name", &campaign.name, "already has a round");
        }
        let number = campaign
            .rounds
            .last()
            .map_or(1, |last| last.number.saturating_add(1));

        if campaign.blocked.len() >= MAX_BLOCKED || (1..number).contains(&campaign.max_rounds) {
            let message = format!(
                "has used its rounds or blocked {MAX_BLOCKED} variants; create a new campaign"
            );
            return limit_reached("name", &campaign.name, message);
        }

        let mut round = CampaignRound {
            number,
            experiment: format!("{}-round-{number}", id.1),
            opportunity: given.opportunity.chars().take(200).collect(),
            control: campaign.champion.clone(),
            variants: given.variants.clone(),
            ..CampaignRound::default()
        };

        if self.experiment_record(&id.0, &round.experiment).is_some() {
            round.experiment = format!("{}-{:x}", round.experiment, self.position);
        }

        // The actor's word is not taken for what needs no approval.
        for variant in &mut round.variants {
            let mut known = campaign
                .ideas
                .iter()
                .chain(campaign.rounds.iter().flat_map(|past| &past.variants));

            variant.generated = !known.any(|known_variant| known_variant.value == variant.value);
            if variant.generated && campaign.no_generation {
                return not_permitted("variant", &variant.variant, "is not one of the ideas");
            }
        }

        self.check_variants(&id.0, campaign, &round)?;
        let detail = format!("round {number} would test {}", names(&round));
        campaign.proposal = Some(round);
        Ok(if self.campaign_needs_approval(&id.0, campaign) {
            format!("{detail}; it needs approval")
        } else {
            detail
        })
    }

    pub(super) fn start_round(
        &mut self,
        ctx: &Context,
        environment: &str,
        campaign: &mut Campaign,
        effects: &mut Vec<Effect>,
    ) -> Result<String, Refusal> {
        self.check_may_act(environment, campaign)?;
        if self.campaign_needs_approval(environment, campaign) {
            return not_permitted("name", &campaign.name, "the round needs approval");
        }
        let Some(round) = campaign.proposal.take() else {
            return wrong_state("name", &campaign.name, "has no proposed round");
        };
        self.check_variants(environment, campaign, &round)?;
        let flag = key(environment, &campaign.flag);
        let definition = self.with_round_variants(&flag, campaign, &round)?;
        let has_holdout_arm = campaign.holdout_basis_points() > 0
            && campaign.baseline != campaign.champion
            && definition.variants.contains_key(&campaign.baseline)
            && campaign
                .blocked
                .iter()
                .all(|blocked| blocked.variant != campaign.baseline);

        let arms = std::iter::once(&round.control)
            .chain(round.variants.iter().map(|variant| &variant.variant))
            .chain(has_holdout_arm.then_some(&campaign.baseline));
        let is_balanced = self.feature_level() >= crate::experiments::optimizer::AUTOPILOT_LEVEL;
        let metric = &campaign.primary_metric;
        // The keys of generated variants, such as `urgency-b82658`, tell a reader nothing.
        let hypothesis = if self.feature_level() >= crate::flags::display_names::LEVEL {
            format!("A new variant improves {metric}.")
        } else {
            format!(
                "One of {} improves {metric} over {}.",
                names(&round),
                round.control
            )
        };

        let experiment = Experiment {
            name: Name::format(environment, Collection::Experiments, &round.experiment),
            arms: arms
                .map(|variant| Arm {
                    variant: variant.clone(),
                    established: false,
                })
                .collect(),
            hypothesis,
            bandit: is_balanced.then(|| BanditSettings {
                algorithm: Algorithm::Balanced.into(),
                ..Default::default()
            }),
            ..experiment_of(campaign)
        };

        let number = self.start_with_definition(ctx, &flag, definition, experiment)?;
        self.optimizer_mut(number)
            .into_iter()
            .for_each(|optimizer| optimizer.in_campaign = is_balanced);
        if has_holdout_arm && let Some(record) = self.experiment_mut(number) {
            record.optimizer.get_or_insert_default().holdout = true;
            if let Some(arm) = record
                .definition
                .as_mut()
                .and_then(|design| design.arms.last_mut())
            {
                arm.established = true;
            }
        }

        self.reserve_holdout(environment, campaign, number);
        let cap = self
            .experiments
            .get(&number)
            .map_or(0, |record| self.new_arm_cap(record));

        let optimizer = self
            .experiments
            .get(&number)
            .and_then(|record| record.optimizer.as_ref());

        let is_salted = optimizer.is_some_and(|optimizer| !optimizer.salt.is_empty());
        self.reallocate(
            number,
            first_runs(campaign, &round, cap, has_holdout_arm, is_salted),
            Cause::Policy,
        );

        self.change_flag(ctx, &flag, Change::Set, "");
        effects.extend([flag_changed(&flag), Effect::ExperimentChanged { number }]);

        let detail = format!(
            "round {} tests {} against {}",
            round.number,
            names(&round),
            round.control
        );

        campaign.ideas.retain(|idea| {
            round
                .variants
                .iter()
                .all(|variant| variant.value != idea.value)
        });

        campaign.rounds.push(CampaignRound {
            start_time: Some(timestamp(ctx.now_ms)),
            ..round
        });

        campaign
            .rounds
            .drain(..campaign.rounds.len().saturating_sub(MAX_ROUNDS));
        Ok(detail)
    }

    /// Each round randomizes afresh, except for the holdout, which keeps its users. A campaign that began without salts
    /// continues without them for that reason.
    fn reserve_holdout(&mut self, environment: &str, campaign: &Campaign, number: u32) {
        let last = campaign
            .rounds
            .last()
            .and_then(|last| self.experiment_record(environment, &last.experiment));

        let kept = last
            .and_then(|last| last.optimizer.as_ref())
            .map(|last| last.reserved_salt.clone());
        let held = campaign.holdout_basis_points();
        let Some(round) = self
            .optimizer_mut(number)
            .filter(|round| held > 0 && !round.salt.is_empty())
        else {
            return;
        };

        round.reserved_salt = kept.unwrap_or_else(|| format!("holdout:{}", round.salt));
        if round.reserved_salt.is_empty() {
            round.salt.clear();
        } else {
            round.reserved_buckets = held;
        }
    }

    /// The flag's definition with the round's variants, and without the campaign's oldest unused ones.
    fn with_round_variants(
        &self,
        id: &Key,
        campaign: &mut Campaign,
        round: &CampaignRound,
    ) -> Result<Flag, Refusal> {
        let mut flag = self
            .campaign_flag(&id.0, campaign)
            .cloned()
            .unwrap_or_default();

        campaign
            .added_variants
            .retain(|name| flag.variants.contains_key(name));
        campaign
            .added_ideas
            .retain(|name| flag.variants.contains_key(name));
        let keeps_ideas = self.feature_level() >= levels::ADDED_IDEAS;
        for variant in &round.variants {
            if flag
                .variants
                .insert(
                    variant.variant.clone(),
                    variant.value.clone().unwrap_or_default(),
                )
                .is_none()
            {
                campaign.added_variants.push(variant.variant.clone());
                let is_idea = campaign
                    .ideas
                    .iter()
                    .any(|idea| idea.value == variant.value);
                if keeps_ideas && is_idea {
                    campaign.added_ideas.push(variant.variant.clone());
                }
            }
        }

        let mut needed: Vec<&String> = round
            .variants
            .iter()
            .map(|variant| &variant.variant)
            .collect();

        // The last promotions must stay revertible.
        let shipped = campaign
            .rounds
            .iter()
            .rev()
            .filter(|past| past.outcome() == Outcome::Shipped);

        needed.extend(shipped.take(10).map(|past| &past.control));
        let drafts = self
            .unarchived_experiments()
            .filter(|other| other.end_ms == 0 && other.environment == id.0);
        let drafts = drafts
            .filter_map(|other| other.definition.as_ref())
            .filter(|other| other.flag == id.1);
        needed.extend(drafts.flat_map(|other| &other.arms).map(|arm| &arm.variant));
        let held = self
            .flags
            .get(id)
            .into_iter()
            .flat_map(|record| &record.held_variants);

        needed.extend(held.map(|held| &held.variant));
        let is_unused =
            |flag: &Flag, name: &String| !needed.contains(&name) && !is_referenced(flag, name);
        for name in &campaign.added_variants {
            if flag.variants.len() > KEPT_VARIANTS
                && !campaign.added_ideas.contains(name)
                && is_unused(&flag, name)
            {
                flag.variants.remove(name);
            }
        }

        // A campaign takes more ideas than a flag can hold.
        for name in &campaign.added_ideas {
            if is_overfull(&flag) && is_unused(&flag, name) {
                flag.variants.remove(name);
            }
        }

        if is_overfull(&flag) {
            return limit_reached("flag", &id.1, "has no room for more variants; remove some");
        }
        self.check_named(id, &flag)?;
        Ok(flag)
    }

    /// Writes the flag and starts the experiment, or does neither. Returns the experiment's number.
    fn start_with_definition(
        &mut self,
        ctx: &Context,
        flag: &Key,
        definition: Flag,
        experiment: Experiment,
    ) -> Result<u32, Refusal> {
        let number = self.experiments.len() as u32 + 1;
        self.define(flag, Some(definition));
        let create = CreateExperiment {
            experiment: Some(experiment),
        };
        let started = self
            .create_experiment(ctx, &create, &mut Vec::new())
            .and_then(|_| {
                let record = self.experiments.get(&number).cloned().unwrap_or_default();
                self.first_start(
                    ctx,
                    &record,
                    &record.definition.clone().unwrap_or_default(),
                    flag,
                )
            });

        if started.is_err() {
            self.restore_before();
            if let Some(draft) = self.experiments.remove(&number) {
                self.experiment_numbers
                    .remove(&key(&draft.environment, &draft.experiment));
                self.unarchived.remove(&number);
            }
        }

        started.map(|()| number)
    }

    pub(super) fn end_round(
        &mut self,
        ctx: &Context,
        environment: &str,
        campaign: &mut Campaign,
        results: &CampaignResults,
        effects: &mut Vec<Effect>,
    ) -> Result<String, Refusal> {
        let Some(number) = open_round(campaign).map(|round| round.number) else {
            return wrong_state("name", &campaign.name, "has no running round");
        };
        let mut results = results.clone();

        // Older builds drop these fields, so below their level this one does too.
        if self.feature_level() < PHASES_LEVEL {
            results.early = false;
            results.undecided = Vec::new();
        }

        if results.encoded_len() > 4 << 10 {
            return invalid("results", results.encoded_len(), "at most 4096 bytes");
        }
        let outcome = match self.campaign_round_outcome(environment, campaign) {
            Some(outcome) => outcome,
            None => self
                .check_may_act(environment, campaign)
                .map(|()| Outcome::NoWinner)?,
        };

        self.close_round(ctx, environment, campaign, outcome, effects);
        if let Some(round) = campaign.rounds.last_mut() {
            round.results = Some(results);
        }
        let detail = match outcome {
            Outcome::Shipped => format!("round {number} shipped {}", campaign.champion),
            Outcome::NoWinner => format!("round {number} found no winner"),
            _ => {
                let reason = self.cause_of_pause(environment, campaign, outcome);
                self.pause_campaign(ctx, environment, campaign, &reason, effects);
                format!("round {number} ended and the campaign is paused: {reason}")
            }
        };

        if number == campaign.max_rounds {
            self.stop_campaign(
                ctx,
                environment,
                campaign,
                format!("round {number} was the last"),
                effects,
            );
        }

        Ok(detail)
    }

    /// Records the open round's outcome, if there is such a round, and ends its experiment.
    pub(super) fn close_round(
        &mut self,
        ctx: &Context,
        environment: &str,
        campaign: &mut Campaign,
        outcome: Outcome,
        effects: &mut Vec<Effect>,
    ) {
        let experiment = open_round(campaign)
            .and_then(|round| self.experiment_record(environment, &round.experiment));
        let Some(experiment) = experiment.cloned() else {
            return;
        };
        let harmful = self.harmful_variants(environment, campaign);
        for variant in self
            .rejected_winner(environment, campaign)
            .into_iter()
            .chain(harmful)
            .chain(
                experiment
                    .exclusions
                    .iter()
                    .map(|exclusion| exclusion.variant.clone()),
            )
        {
            self.block_variant(environment, campaign, variant);
        }

        let Some(round) = campaign.rounds.last_mut() else {
            return;
        };
        round.set_outcome(outcome);
        round.end_time = Some(timestamp(ctx.now_ms));
        if outcome == Outcome::Shipped {
            round.winner = experiment.definition.unwrap_or_default().shipped_variant;
            campaign.champion.clone_from(&round.winner);
        }

        if experiment.end_ms == 0 {
            self.end_experiment(
                ctx,
                experiment.number,
                &key(environment, &campaign.flag),
                None,
                effects,
            );

            effects.push(Effect::ExperimentChanged {
                number: experiment.number,
            });
        }
    }

    fn block_variant(&self, environment: &str, campaign: &mut Campaign, variant: String) {
        let tested = campaign
            .rounds
            .iter()
            .flat_map(|round| &round.variants)
            .rfind(|round_variant| round_variant.variant == variant);

        let value = tested.and_then(|tested_variant| tested_variant.value.clone());
        let value = value.or_else(|| {
            self.campaign_flag(environment, campaign)?
                .variants
                .get(&variant)
                .cloned()
        });

        if value.is_some()
            && campaign
                .blocked
                .iter()
                .all(|blocked| blocked.value != value)
        {
            campaign.blocked.push(CampaignVariant {
                variant,
                value,
                ..CampaignVariant::default()
            });
        }
    }

    /// Accepts a person's choice of default. The variant that it replaces is never shipped again.
    pub(super) fn replace_champion(
        &self,
        environment: &str,
        campaign: &mut Campaign,
        default: String,
    ) {
        let replaced = std::mem::replace(&mut campaign.champion, default);
        campaign.proposal = None;
        if let Some(round) = campaign
            .rounds
            .iter_mut()
            .rfind(|round| round.winner == replaced)
        {
            round.set_outcome(Outcome::Reverted);
        } else if replaced == campaign.baseline {
            campaign.baseline.clone_from(&campaign.champion);
        }
        self.block_variant(environment, campaign, replaced);
    }

    /// Reverts a campaign's promotion of the current default, although later rounds have changed the flag.
    /// Returns false and changes nothing for any other promotion.
    pub(super) fn revert_campaign_promotion(
        &mut self,
        ctx: &Context,
        flag: &Key,
        decision: &Decision,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let environment = flag.0.as_str();
        let experiment = id_of(&decision.experiment, Collection::Experiments);
        let has_round = |campaign: &Campaign, id: &str| {
            campaign.rounds.iter().any(|round| round.experiment == id)
        };
        let stored = self
            .stored_in::<Campaign>(environment, "")
            .find(|stored_campaign| has_round(&stored_campaign.value, experiment));
        let previous = decision
            .inverse
            .as_ref()
            .and_then(|inverse| inverse.default_variant.clone());

        let Some((stored, previous)) = stored.zip(previous) else {
            return false;
        };
        let mut campaign = stored.value;
        let running = self
            .flags
            .get(flag)
            .and_then(|record| self.experiments.get(&record.experiment));

        let is_current = self
            .campaign_flag(environment, &campaign)
            .is_some_and(|definition| {
                definition.default_variant() == decision.variant
                    && definition.variants.contains_key(&previous)
            });

        if !is_current || running.is_some_and(|running| !has_round(&campaign, &running.experiment))
        {
            return false;
        }

        let outcome = self
            .campaign_round_outcome(environment, &campaign)
            .unwrap_or(Outcome::Canceled);
        self.close_round(ctx, environment, &mut campaign, outcome, effects);
        self.replace_champion(environment, &mut campaign, previous.clone());
        if let Some(definition) = self
            .flag_mut(flag)
            .and_then(|record| record.definition.as_mut())
        {
            definition.default_variant = Some(previous);
        }

        let number = self.named_experiment(&decision.experiment).unwrap_or(0);
        if let Some(design) = self
            .experiment_mut(number)
            .and_then(|record| record.definition.as_mut())
        {
            design.shipped_variant.clear();
        }

        self.change_flag(ctx, flag, Change::Set, &decision.name);
        effects.push(flag_changed(flag));
        if campaign.state() != Status::Stopped {
            let reason = format!(
                "{} reverted the promotion of {}",
                ctx.caller(),
                decision.variant
            );

            self.pause_campaign(ctx, environment, &mut campaign, &reason, effects);
        }

        self.save_campaign(ctx, &key(environment, &stored.id), &campaign);
        true
    }
}
