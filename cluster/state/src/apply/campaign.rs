//! The campaign command, and a campaign's life cycle: create, pause, resume, stop and review.
//!
//! The actor's steps must carry the etag that they were planned on. So a step takes effect at most once, and an actor that
//! was replaced or overtaken by a person changes nothing.

use featureops_proto::ErrorCode;
use featureops_proto::internal::units::DAY_SECONDS;
use featureops_proto::internal::words::ChangeKind;
use featureops_proto::log::change_campaign::Change as Step;
use featureops_proto::log::{ChangeCampaign, DeleteRecord, Refusal};
use featureops_proto::v1::campaign::State as Status;
use featureops_proto::v1::campaign_round::Outcome as RoundOutcome;
use featureops_proto::v1::principal::Kind;
use featureops_proto::v1::{AutonomyLevel, AutonomyLevels, Campaign, CampaignVariant, Flag};
use prost::Message as _;

use super::campaign_round::experiment_of;
use super::{
    Context, Outcome, done, fenced, flag_changed, invalid, limit_reached, not_found, not_permitted,
    refuse, tripped, wrong_state,
};
use crate::State;
use crate::access::oversight::default_levels;
use crate::effect::Effect;
use crate::experiments::DEFAULT_NEW_ARM_CAP;
use crate::experiments::campaigns::check_variant;
use crate::flags::{Change, check_etag};
use crate::replay::levels;
use crate::state::{Key, key};
use crate::store::{Resource as _, parse_record_name};

const MAX_REASON_CHARACTERS: usize = 1_000;
const MAX_IDEAS: usize = 100;

/// The given settings with their defaults, and no output fields.
fn settings(given: &Campaign) -> Campaign {
    let or = |value: u32, default: u32| if value == 0 { default } else { value };
    Campaign {
        flag: given.flag.clone(),
        primary_metric: given.primary_metric.clone(),
        guardrails: given.guardrails.clone(),
        brief: given.brief.clone(),
        no_generation: given.no_generation,
        no_approval: given.no_approval,
        autonomy: if given.autonomy == 0 {
            AutonomyLevel::A5Autopilot.into()
        } else {
            given.autonomy
        },
        variants_per_round: or(given.variants_per_round, 5),
        new_arm_cap_basis_points: or(given.new_arm_cap_basis_points, DEFAULT_NEW_ARM_CAP),
        holdout_basis_points: given.holdout_basis_points.or(Some(500)),
        min_duration_seconds: if given.min_duration_seconds == 0 {
            7 * DAY_SECONDS
        } else {
            given.min_duration_seconds
        },
        max_rounds: given.max_rounds,
        state: Status::Active.into(),
        ..Campaign::default()
    }
}

fn check_settings(id: &str, given: &Campaign, campaign: &Campaign) -> Result<(), Refusal> {
    let limit = campaign
        .guardrails
        .iter()
        .map(|guardrail| guardrail.limit_basis_points)
        .max()
        .unwrap_or(0);

    for (field, value, range) in [
        ("length of the id", id.len() as i64, 1..=100),
        (
            "size in bytes",
            given.encoded_len() as i64,
            0..=Campaign::MAX_BYTES as i64,
        ),
        (
            "number of ideas",
            given.ideas.len() as i64,
            i64::from(given.no_generation)..=MAX_IDEAS as i64,
        ),
        (
            "variants_per_round",
            campaign.variants_per_round.into(),
            3..=5,
        ),
        (
            "new_arm_cap_basis_points",
            campaign.new_arm_cap_basis_points.into(),
            100..=2_000,
        ),
        (
            "holdout_basis_points",
            campaign.holdout_basis_points().into(),
            0..=2_000,
        ),
        (
            "min_duration_seconds",
            campaign.min_duration_seconds,
            1..=366 * DAY_SECONDS,
        ),
        ("guardrails.limit_basis_points", limit.into(), 0..=10_000),
    ] {
        if !range.contains(&value) {
            let message = format!("must be from {} to {}", range.start(), range.end());
            return invalid(field, value, message);
        }
    }

    if campaign.autonomy() < AutonomyLevel::A4Bounded {
        return invalid(
            "autonomy",
            campaign.autonomy().as_str_name(),
            "must be A4 or A5",
        );
    }

    Ok(())
}

/// Appends a person's variants to the campaign's ideas. One without a value takes it from the flag.
fn push_ideas(
    campaign: &mut Campaign,
    flag: &Flag,
    given: &[CampaignVariant],
) -> Result<(), Refusal> {
    for mut idea in given.iter().cloned() {
        idea.value = idea
            .value
            .or_else(|| flag.variants.get(&idea.variant).cloned());
        check_variant(campaign, flag, &idea)?;
        if campaign
            .ideas
            .iter()
            .any(|other| other.variant == idea.variant || other.value == idea.value)
        {
            return invalid("ideas", &idea.variant, "repeats a name or a value");
        }

        campaign.ideas.push(idea);
    }
    Ok(())
}

/// Adds ideas after the start.
fn add_ideas(
    campaign: &mut Campaign,
    flag: &Flag,
    given: &[CampaignVariant],
) -> Result<(), Refusal> {
    if given.len() > MAX_IDEAS {
        return invalid("ideas", given.len(), format!("is more than {MAX_IDEAS}"));
    }
    let mut mixed = campaign
        .rounds
        .iter()
        .filter_map(|round| round.results.as_ref())
        .flat_map(|results| &results.mixed);
    if let Some(name) = mixed.find(|name| given.iter().any(|idea| idea.variant == **name)) {
        return invalid("ideas", name, "harmed another metric in an earlier round");
    }

    // An idea whose variant a person has edited since can never be tested, and must not keep the new value out.
    let mut ideas = std::mem::take(&mut campaign.ideas);
    ideas.retain(|idea| check_variant(campaign, flag, idea).is_ok());
    campaign.ideas = ideas;
    push_ideas(campaign, flag, given)?;

    let bytes: usize = campaign.ideas.iter().map(|idea| idea.encoded_len()).sum();
    if campaign.ideas.len() > MAX_IDEAS || bytes > Campaign::MAX_BYTES {
        let message = format!(
            "at most {MAX_IDEAS} variants, of {} KiB in all, can wait for their round",
            Campaign::MAX_BYTES >> 10
        );
        return limit_reached("ideas", campaign.ideas.len().to_string(), message);
    }
    Ok(())
}

/// Gives a person's variants another round, if the last one was cut short before it had judged them.
fn return_ideas(campaign: &mut Campaign, flag: &Flag) {
    let Some(round) = campaign
        .rounds
        .last()
        .filter(|round| matches!(round.outcome(), RoundOutcome::Canceled | RoundOutcome::Harm))
    else {
        return;
    };

    // A generated variant is marked as such only in its first round.
    let is_idea = |name: &String| {
        let mut tested = campaign.rounds.iter().flat_map(|past| &past.variants);
        let first = tested.find(|variant| variant.variant == *name);
        first.is_some_and(|first| !first.generated)
    };
    let has_lost = |name: &String| {
        round.results.as_ref().is_some_and(|results| {
            let lift = results.lifts.get(name);
            results.mixed.contains(name) || lift.is_some_and(|lift| lift.upper < 0.0)
        })
    };
    let is_waiting = |variant: &CampaignVariant| {
        let mut ideas = campaign.ideas.iter();
        ideas.any(|idea| idea.variant == variant.variant || idea.value == variant.value)
    };

    let mut ideas: Vec<CampaignVariant> = round
        .variants
        .iter()
        .filter(|variant| is_idea(&variant.variant) && !has_lost(&variant.variant))
        .filter(|variant| !is_waiting(variant) && check_variant(campaign, flag, variant).is_ok())
        .cloned()
        .collect();
    ideas.append(&mut campaign.ideas);
    campaign.ideas = ideas;
}

pub(super) fn require_state(campaign: &Campaign, wanted: Status) -> Result<(), Refusal> {
    if campaign.state() == wanted {
        return Ok(());
    }
    let message = format!("the campaign must be {}", wanted.as_str_name());
    wrong_state("state", campaign.state().as_str_name(), message)
}

fn review(ctx: &Context, campaign: &mut Campaign, rejected: &[String]) -> Result<String, Refusal> {
    ctx.require_human("reviewing variants")?;
    let Some(mut round) = campaign.proposal.take() else {
        return wrong_state("name", &campaign.name, "has no proposed variants");
    };
    if let Some(unknown) = rejected.iter().find(|name| {
        round
            .variants
            .iter()
            .all(|variant| variant.variant != **name)
    }) {
        return invalid("rejected_variants", unknown, "is not a proposed variant");
    }

    let proposed = round.variants.len();
    campaign.blocked.extend(
        round
            .variants
            .extract_if(.., |variant| rejected.contains(&variant.variant)),
    );

    round.approved_by = ctx.caller();
    let detail = format!(
        "{} of {proposed} variants approved for round {}",
        round.variants.len(),
        round.number
    );

    campaign.proposal = (!round.variants.is_empty()).then_some(round);
    Ok(detail)
}

impl State {
    pub(super) fn change_campaign(
        &mut self,
        ctx: &Context,
        command: &ChangeCampaign,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let (environment, id) = parse_record_name::<Campaign>(&command.name)?;
        let stored = self.stored::<Campaign>(environment, id);
        let id = key(environment, id);
        if !command.ideas.is_empty() && !matches!(command.change, Some(Step::Resume(_))) {
            return invalid(
                "ideas",
                command.ideas.len(),
                "can only be added by resuming",
            );
        }

        let (campaign, detail) = match (&command.change, stored) {
            (None, _) => return invalid("change", "", "is missing"),
            (Some(Step::Create(given)), None) => {
                let created = self.create_campaign(ctx, &id, given, effects)?;
                let detail = format!(
                    "optimizes {} at {}",
                    created.primary_metric,
                    created.autonomy().as_str_name()
                );

                (
                    Campaign {
                        name: command.name.clone(),
                        ..created
                    },
                    detail,
                )
            }
            (Some(_), None) => return not_found("name", &command.name, "no such campaign"),
            (Some(step), Some(stored)) => {
                if ctx.principal.kind() == Kind::System && command.etag != stored.etag {
                    return fenced("etag", &command.etag, "the campaign has changed since");
                }
                check_etag(&command.etag, &stored.etag)?;
                let mut campaign = stored.value;
                let detail = self.take_campaign_step(
                    ctx,
                    &id,
                    &mut campaign,
                    step,
                    &command.ideas,
                    effects,
                )?;
                (campaign, detail)
            }
        };

        let version = self.save_campaign(ctx, &id, &campaign);
        let experiment = self
            .flag_record(environment, &campaign.flag)
            .map(|flag| flag.experiment);
        let touched = experiment
            .into_iter()
            .filter(|number| *number != 0)
            .collect();

        Ok(Outcome {
            done: done(&command.name, version, format!("r{}", ctx.position)),
            detail,
            touched,
        })
    }

    /// Returns the text for the audit log.
    fn take_campaign_step(
        &mut self,
        ctx: &Context,
        id: &Key,
        campaign: &mut Campaign,
        step: &Step,
        ideas: &[CampaignVariant],
        effects: &mut Vec<Effect>,
    ) -> Result<String, Refusal> {
        let environment = id.0.as_str();
        match step {
            Step::Create(_) => refuse(
                ErrorCode::AlreadyExists,
                "name",
                &campaign.name,
                "choose another id",
            ),
            _ if campaign.state() == Status::Stopped => {
                wrong_state("name", &campaign.name, "is stopped; create a new campaign")
            }
            Step::Pause(reason) => {
                require_state(campaign, Status::Active)?;
                let reason = if reason.is_empty() {
                    format!("requested by {}", ctx.caller())
                } else {
                    reason.clone()
                };

                self.pause_campaign(ctx, environment, campaign, &reason, effects);
                campaign.paused_itself = ctx.principal.kind() == Kind::System
                    && self.feature_level() >= levels::SELF_PAUSE;
                Ok(format!("paused: {reason}"))
            }
            Step::Resume(_) => {
                campaign.paused_itself = false;
                if ideas.is_empty() {
                    self.resume_campaign(ctx, environment, campaign, effects)
                } else {
                    self.resume_with_ideas(ctx, environment, campaign, ideas, effects)
                }
            }
            Step::Stop(_) => {
                ctx.require_human("stopping a campaign")?;
                let outcome = self
                    .campaign_round_outcome(environment, campaign)
                    .unwrap_or(RoundOutcome::Canceled);
                self.close_round(ctx, environment, campaign, outcome, effects);
                self.stop_campaign(
                    ctx,
                    environment,
                    campaign,
                    format!("requested by {}", ctx.caller()),
                    effects,
                );

                Ok(format!("stopped with champion {}", campaign.champion))
            }
            Step::Review(given) => {
                let detail = review(ctx, campaign, &given.rejected_variants)?;

                // As with an experiment's proposal, any approver may reject all of it.
                if campaign.proposal.is_some() && self.feature_level() >= levels::APPROVAL_BY_EFFECT
                {
                    self.check_team_reviewer(&ctx.principal, &campaign.flag)?;
                }
                Ok(detail)
            }
            _ if ctx.principal.kind() != Kind::System => not_permitted(
                "principal",
                ctx.caller(),
                "only the campaign's actor runs rounds",
            ),
            Step::Propose(round) => self.propose_round(id, campaign, round),
            Step::StartRound(_) => self.start_round(ctx, environment, campaign, effects),
            Step::EndRound(results) => self.end_round(ctx, environment, campaign, results, effects),
        }
    }

    fn create_campaign(
        &mut self,
        ctx: &Context,
        id: &Key,
        given: &Campaign,
        effects: &mut Vec<Effect>,
    ) -> Result<Campaign, Refusal> {
        ctx.require_human("creating a campaign")?;
        let mut campaign = settings(given);
        check_settings(&id.1, given, &campaign)?;
        let flag = self.optimizable_flag(&id.0, &campaign)?;
        campaign.baseline = flag.default_variant().to_owned();
        campaign.champion = flag.default_variant().to_owned();
        push_ideas(&mut campaign, flag, &given.ideas)?;

        self.shape(id, &experiment_of(&campaign))?;
        let mut others = self.stored_in::<Campaign>(&id.0, "");
        let rival = others.find(|other| {
            other.value.flag == campaign.flag && other.value.state() != Status::Stopped
        });
        drop(others);
        if let Some(rival) = rival {
            let message = format!("campaign {} uses the flag; stop it first", rival.id);
            return wrong_state("flag", &campaign.flag, message);
        }

        if self.stored_count::<Campaign>() >= Campaign::MAX_RECORDS {
            let oldest = self
                .all_stored::<Campaign>()
                .find(|other| other.value.state() == Status::Stopped);
            let Some(oldest) = oldest else {
                let message = format!(
                    "{} campaigns are running; stop one first",
                    Campaign::MAX_RECORDS
                );

                return limit_reached("name", &id.1, message);
            };

            self.delete_record(
                ctx,
                &DeleteRecord {
                    name: oldest.value.name,
                    etag: String::new(),
                },
            )?;
        }

        let level = campaign.autonomy();
        campaign.previous_autonomy = self
            .update_growth(ctx, &key(&id.0, &campaign.flag), |_| level, effects)
            .into();
        Ok(campaign)
    }

    /// The flag, if a campaign may start or resume on it. Raising its autonomy must not affect an unrelated
    /// experiment.
    fn optimizable_flag(&self, environment: &str, campaign: &Campaign) -> Result<&Flag, Refusal> {
        let record = self.flag_record(environment, &campaign.flag);
        let Some((record, flag)) = record.zip(self.campaign_flag(environment, campaign)) else {
            return not_found("flag", &campaign.flag, "no such flag in this environment");
        };
        let round_experiment = campaign.rounds.last().map(|round| &round.experiment);
        let other = self
            .experiments
            .get(&record.experiment)
            .filter(|held| Some(&held.experiment) != round_experiment);

        if record.trip.is_some() {
            tripped("flag", &campaign.flag, "is tripped; resume the flag first")
        } else if flag.default_variant.is_none() || flag.safe_variant.is_none() {
            invalid("flag", &campaign.flag, "needs a default and a safe variant")
        } else if let Some(other) = other {
            let message = format!(
                "experiment {} uses the flag; stop it first",
                other.experiment
            );

            wrong_state("flag", &campaign.flag, message)
        } else {
            Ok(flag)
        }
    }

    /// Adds ideas, and resumes the campaign if it is paused.
    fn resume_with_ideas(
        &mut self,
        ctx: &Context,
        environment: &str,
        campaign: &mut Campaign,
        ideas: &[CampaignVariant],
        effects: &mut Vec<Effect>,
    ) -> Result<String, Refusal> {
        ctx.require_human("adding variants to a campaign")?;
        let flag = self.optimizable_flag(environment, campaign)?;
        add_ideas(campaign, flag, ideas)?;

        let names: Vec<&str> = ideas.iter().map(|idea| idea.variant.as_str()).collect();
        let added = format!("added {}", names.join(", "));
        if campaign.state() == Status::Active {
            return Ok(added);
        }
        let resumed = self.resume_campaign(ctx, environment, campaign, effects)?;
        Ok(format!("{added}; {resumed}"))
    }

    fn resume_campaign(
        &mut self,
        ctx: &Context,
        environment: &str,
        campaign: &mut Campaign,
        effects: &mut Vec<Effect>,
    ) -> Result<String, Refusal> {
        ctx.require_human("resuming a campaign")?;
        require_state(campaign, Status::Paused)?;
        let default = self
            .optimizable_flag(environment, campaign)?
            .default_variant()
            .to_owned();

        if let Some(outcome) = self.campaign_round_outcome(environment, campaign) {
            self.close_round(ctx, environment, campaign, outcome, effects);
        }
        if !self.is_below_current_level() {
            self.end_left_pause(ctx, &key(environment, &campaign.flag));
        }
        if default != campaign.champion {
            self.replace_champion(environment, campaign, default);
        }

        if self.feature_level() >= levels::ADDED_IDEAS
            && let Some(flag) = self.campaign_flag(environment, campaign)
        {
            return_ideas(campaign, flag);
        }

        // The flag may have changed so that the proposal can never start.
        if campaign
            .proposal
            .as_ref()
            .is_some_and(|round| self.check_variants(environment, campaign, round).is_err())
        {
            campaign.proposal = None;
        }

        campaign.set_state(Status::Active);
        campaign.status.clear();
        let level = campaign.autonomy();
        self.update_growth(ctx, &key(environment, &campaign.flag), |_| level, effects);
        Ok(format!("resumed at {}", level.as_str_name()))
    }

    /// Lowers autonomy rather than pausing the experiment, because below level 10 a paused experiment has no guardrails per user.
    pub(super) fn pause_campaign(
        &mut self,
        ctx: &Context,
        environment: &str,
        campaign: &mut Campaign,
        reason: &str,
        effects: &mut Vec<Effect>,
    ) {
        campaign.set_state(Status::Paused);
        campaign.status = reason.chars().take(MAX_REASON_CHARACTERS).collect();
        let most = AutonomyLevel::A2Recommend;
        self.lower_growth(ctx, environment, campaign, most, effects);
    }

    pub(super) fn stop_campaign(
        &mut self,
        ctx: &Context,
        environment: &str,
        campaign: &mut Campaign,
        reason: String,
        effects: &mut Vec<Effect>,
    ) {
        campaign.set_state(Status::Stopped);
        campaign.status = reason;
        campaign.proposal = None;
        let previous = campaign.previous_autonomy();
        self.lower_growth(ctx, environment, campaign, previous, effects);
    }

    /// Takes back the campaign's level. Another experiment with a level of its own keeps it, and gives back the lower one.
    fn lower_growth(
        &mut self,
        ctx: &Context,
        environment: &str,
        campaign: &Campaign,
        most: AutonomyLevel,
        effects: &mut Vec<Effect>,
    ) {
        let flag = key(environment, &campaign.flag);
        let other = self
            .flags
            .get(&flag)
            .filter(|record| self.is_lent(record, campaign))
            .map(|record| record.experiment);

        if let Some(number) = other
            && let Some(experiment) = self.experiment_mut(number)
            && experiment.growth_before != 0
        {
            experiment.growth_before = experiment.growth_before.min(most as i32);
            return;
        }
        self.update_growth(ctx, &flag, |level| level.min(most), effects);
    }

    /// Changes a flag's growth autonomy and returns the earlier level.
    fn update_growth(
        &mut self,
        ctx: &Context,
        flag: &Key,
        update: impl Fn(AutonomyLevel) -> AutonomyLevel,
        effects: &mut Vec<Effect>,
    ) -> AutonomyLevel {
        let levels = self
            .flags
            .get(flag)
            .and_then(|record| record.autonomy)
            .unwrap_or_else(default_levels);

        let growth = update(levels.growth());
        if growth != levels.growth()
            && let Some(record) = self.flag_mut(flag)
        {
            record.autonomy = Some(AutonomyLevels {
                growth: growth.into(),
                ..levels
            });

            self.change_flag(
                ctx,
                flag,
                Change::Other(ChangeKind::SetAutonomy.as_str()),
                "",
            );
            effects.push(flag_changed(flag));
        }

        levels.growth()
    }
}
