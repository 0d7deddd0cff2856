//! Which commands need a second person, in an environment that requires approval.
//!
//! A command needs one if it can give a user a variant other than the safe one, beyond an approved plan. The match has no
//! default, so a new command does not compile until it is classified.

use featureops_proto::internal::flag::{boolean_variant, serving};
use featureops_proto::log::change_campaign::Change as CampaignStep;
use featureops_proto::log::entry::Command as C;
use featureops_proto::log::resolve_decision::Resolution;
use featureops_proto::log::{
    ChangeCampaign, ChangeRollout, PutRecord, ResolveDecision, ScheduleRecord,
};
use featureops_proto::v1::change_rollout_request::Action as RolloutAction;
use featureops_proto::v1::decision::Action;
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{
    Allocation, Campaign, ChangePolicy, Decision, Flag, Guard, GuardSettings, Principal,
};
use prost::Message as _;

use crate::State;
use crate::access::changes::{STRICT_LEVEL, change_of, is_end, part};
use crate::apply::described;
use crate::experiments::campaigns::open_round;
use crate::flags::schedules::{flag_of, time_ms};
use crate::flags::stages::is_launch;
use crate::replay::levels;
use crate::state::key;
use crate::store::Resource as _;

/// Whether a new flag gives everyone its safe variant. Code may already ask for its key.
pub(crate) fn starts_safe(flag: &Flag) -> bool {
    flag.rules.is_empty()
        && flag.targeting.is_empty()
        && flag.forced.is_empty()
        && flag.default_variant == flag.safe_variant
        && flag.variants.get(flag.default_variant()) != Some(&true.into())
}

impl State {
    /// Whether the command may change what users get, in an environment that requires approval for that.
    #[must_use]
    pub fn needs_approval(&self, command: &C) -> bool {
        if self.stored_count::<ChangePolicy>() == 0 {
            return false;
        }
        let resource = described(command).1;
        let environment = part(&resource, 1);
        let id = part(&resource, 3);
        self.requires_approval(environment) && self.can_raise_exposure(command, environment, id)
    }

    /// Whether this caller's command needs approval. Ending a rollout's guardrails early takes the right to remove guardrails, or an approval.
    /// During a freeze, an agent needs one to raise exposure in any environment. So does an approver who undoes the
    /// protection of a flag whose team requires its own reviewers.
    #[must_use]
    pub fn needs_approval_for(&self, who: &Principal, command: &C) -> bool {
        let ends_guardrails = |change: &ChangeRollout| {
            let flag = key(part(&change.name, 1), part(&change.name, 3));
            change.action() == RolloutAction::Keep
                && self.feature_level() >= crate::guards::rollouts::COURSE_LEVEL
                && self.requires_approval(&flag.0)
                && self
                    .rollout(&flag.0, &flag.1)
                    .is_some_and(|rollout| !rollout.guardrails.is_empty())
                && !self.may(who, Role::Operate, &flag)
        };
        self.needs_approval(command)
            || self.waits_in_freeze(who, command)
            || self.waits_for_team_reviewer(who, command)
            || matches!(command, C::ChangeRollout(change) if ends_guardrails(change))
    }

    /// Whether the command reverts a protective decision about a flag whose team lets only others approve.
    pub(crate) fn waits_for_team_reviewer(&self, who: &Principal, command: &C) -> bool {
        let C::ResolveDecision(resolve) = command else {
            return false;
        };
        let is_reserved = |flag: &String| self.check_team_reviewer(who, flag).is_err();

        self.feature_level() >= levels::APPROVAL_BY_EFFECT
            && self.undoes_protection(resolve, part(&resolve.name, 1), part(&resolve.name, 3))
            && self.concerns(command).flags.iter().any(is_reserved)
    }

    /// Whether the command is of a kind that can raise exposure. Any change of what a flag serves is, because it is reviewed whole.
    pub(crate) fn can_raise_exposure(&self, command: &C, environment: &str, id: &str) -> bool {
        // Logs of earlier levels must replay as they were applied.
        let is_strict = self.feature_level() >= STRICT_LEVEL;
        match command {
            C::ArchiveFlag(_)
            | C::RevertFlag(_)
            | C::ResumeFlag(_)
            | C::ImportFlags(_)
            | C::SetEnvironment(_)
            | C::CreateSchedule(_)
            | C::StartExperiment(_)
            | C::StartRollout(_)
            | C::SetAllocation(_)
            | C::SetLayerShare(_) => true,

            C::SetFlag(set) => set
                .flag
                .iter()
                .any(|new| self.serves_otherwise(environment, id, new)),
            C::SetSegment(set) => match self.segment(environment, id) {
                Some(old) => set.segment.iter().any(|new| new.clauses != old.clauses),
                // It would say whom an approved schedule is for.
                None => {
                    self.feature_level() >= levels::APPROVAL_BY_EFFECT
                        && self.flags_scheduled_with(environment, id).next().is_some()
                }
            },
            C::UpdateSegmentUnits(_) | C::DeleteSegment(_) => {
                self.segment(environment, id).is_some()
            }
            C::SetHoldout(set) => {
                self.holdout(environment, id).is_some()
                    || set.holdout.iter().any(|holdout| holdout.everywhere)
            }
            C::DeleteHoldout(_) => is_strict && self.holdout(environment, id).is_some(),
            C::StopExperiment(stop) => {
                stop.serve.is_some() || is_strict && self.leaves_unsafe_default(environment, id)
            }
            // The users whom a result counts decide which variant gains traffic and ships.
            C::UpdateExperiment(update) => {
                update.only_excluded_segments && !self.is_below_current_level()
            }
            C::CloseEnrollment(_) => self.leaves_unsafe_default(environment, id),
            C::ChangeRollout(change) => self.rollout_step_raises(change, environment, id),
            C::ChangeCampaign(change) => self.campaign_step_raises(change, environment, id),
            C::ResolveDecision(resolve) => {
                is_strict && self.undoes_protection(resolve, environment, id)
            }
            C::SetFlagAutonomy(set) => {
                let granted = self.granted_growth(&key(environment, id));
                is_strict && set.autonomy.is_some_and(|levels| levels.growth > granted)
            }
            C::PutRecord(put) => {
                is_strict && self.redirects_rollback(put, environment, id)
                    || self.changes_default_stages(put, environment)
            }
            // The end is part of what was approved.
            C::CancelSchedule(cancel) => {
                (is_strict && is_end(&cancel.name)) || self.drops_end_of_later_step(environment, id)
            }

            // These only protect, or let an approved plan go on.
            C::TripFlag(_) | C::PauseExperiment(_) | C::SetOversight(_) | C::DeleteRecord(_) => {
                false
            }
            // These serve nobody anything.
            C::SetMetric(_)
            | C::ChangeAddedMetrics(_)
            | C::CreateExperiment(_)
            | C::DiscardExperiment(_)
            | C::SetLayer(_)
            | C::DeleteLayer(_) => false,
            // It is refused wherever approval is required.
            C::DeleteEnvironment(_) => false,
            // A legal duty does not wait.
            C::EraseUnit(_) => false,
            // Their steps were classified, or an autonomy level bounds them.
            C::SubmitChange(_)
            | C::ReviewChange(_)
            | C::ExecuteSchedule(_)
            | C::SubmitDecision(_) => false,
            // These belong to no environment, or are data.
            C::Initialize(_)
            | C::Tick(_)
            | C::Ingest(_)
            | C::IngestStream(_)
            | C::AddAggregates(_)
            | C::PutBlobChunk(_)
            | C::ConfirmTime(_)
            | C::RotateReceiptKey(_)
            | C::SetBudgets(_)
            | C::AssignOwners(_)
            | C::CreateToken(_)
            | C::RevokeToken(_)
            | C::RevokeLastToken(_)
            | C::AssignTeam(_)
            | C::ChangeAccount(_)
            | C::NoteRefusal(_)
            | C::NoteMembers(_)
            | C::NoteBackup(_)
            | C::NoteLiveness(_)
            | C::RaiseLevel(_) => false,
        }
    }

    /// Whether cancelling a scheduled start also cancels an end that a later launch, which has none of its own, relies on.
    pub(crate) fn drops_end_of_later_step(&self, environment: &str, id: &str) -> bool {
        if self.feature_level() < levels::APPROVAL_BY_EFFECT {
            return false;
        }
        let (ends, starts): (Vec<&ScheduleRecord>, Vec<&ScheduleRecord>) = self
            .schedules
            .all()
            .filter(|record| record.environment == environment && record.finish_position == 0)
            .partition(|record| {
                change_of(&record.schedule).is_some() && record.schedule.ends_with("-end")
            });
        let Some(cancelled) = starts.iter().find(|record| record.schedule == id) else {
            return false;
        };

        let is_end_of = |end: &ScheduleRecord, start: &ScheduleRecord| {
            change_of(&end.schedule) == change_of(&start.schedule)
        };
        let relies_on = |later: &ScheduleRecord, end: &ScheduleRecord| {
            flag_of(later) == flag_of(end)
                && is_launch(later)
                && (time_ms(cancelled)..time_ms(end)).contains(&time_ms(later))
                && !ends.iter().any(|other| is_end_of(other, later))
        };

        ends.iter()
            .filter(|end| is_end_of(end, cancelled))
            .any(|end| starts.iter().any(|later| relies_on(later, end)))
    }

    fn rollout_step_raises(&self, change: &ChangeRollout, environment: &str, id: &str) -> bool {
        let rollout = self.rollout(environment, id);
        match change.action() {
            RolloutAction::Advance => true,
            RolloutAction::Cancel => rollout
                .zip(self.flag(environment, id))
                .is_some_and(|(rollout, flag)| flag.safe_variant() != rollout.control),
            // After a step back, it overrules the guardrail, as reverting that decision would.
            RolloutAction::Resume => {
                self.feature_level() >= levels::APPROVAL_BY_EFFECT
                    && rollout
                        .and_then(|rollout| rollout.course)
                        .is_some_and(|course| course.breach.is_some())
            }
            RolloutAction::Pause | RolloutAction::Keep | RolloutAction::Unspecified => false,
        }
    }

    /// A campaign's command needs approval where the same command about its round's experiment would.
    fn campaign_step_raises(&self, change: &ChangeCampaign, environment: &str, id: &str) -> bool {
        let Some(step) = &change.change else {
            return false;
        };
        let is_by_effect = self.feature_level() >= levels::APPROVAL_BY_EFFECT;
        let leaves_unsafe_default = || {
            let campaign = self.stored::<Campaign>(environment, id);
            campaign
                .as_ref()
                .and_then(|stored| open_round(&stored.value))
                .is_some_and(|round| self.leaves_unsafe_default(environment, &round.experiment))
        };

        match step {
            CampaignStep::Create(_) => true,
            // It raises the flag's autonomy to the campaign's level.
            CampaignStep::Resume(_) => is_by_effect,
            CampaignStep::Stop(_) => is_by_effect && leaves_unsafe_default(),
            // A review is itself the approval of an automatic proposal.
            CampaignStep::Pause(_) | CampaignStep::Review(_) => false,
            // Only the campaign's actor takes these, within the approved plan.
            CampaignStep::Propose(_) | CampaignStep::StartRound(_) | CampaignStep::EndRound(_) => {
                false
            }
        }
    }

    fn serves_otherwise(&self, environment: &str, id: &str, new: &Flag) -> bool {
        let Some(old) = self.flag(environment, id) else {
            return !starts_safe(new);
        };
        // The maps of sticky splits are not sent with a definition.
        let mut new = new.clone();
        old.archived
            || crate::settle_sticky_splits(&mut new, Some(&old)).is_err()
            || serving(&old) != serving(&new)
    }

    /// Whether the users whom a started experiment lets go get another variant than the safe one.
    pub(crate) fn leaves_unsafe_default(&self, environment: &str, id: &str) -> bool {
        if self.is_below_current_level() {
            return self.has_unsafe_default(environment, id);
        }
        self.experiment_record(environment, id)
            .is_some_and(|record| self.allocation_raises_exposure(record, None))
    }

    /// Whether it takes back a trip, a guardrail's step, a cut of a variant's traffic, or a promotion that replaced an
    /// unsafe default.
    fn undoes_protection(&self, resolve: &ResolveDecision, environment: &str, id: &str) -> bool {
        if resolve.resolution() != Resolution::Revert {
            return false;
        }
        let found = id
            .parse()
            .ok()
            .and_then(|number| self.decisions.get(number));
        let Some((flag, decision)) = found else {
            return false;
        };

        match decision.action() {
            Action::Trip => true,
            Action::Stop => false,
            Action::Reallocate | Action::Unspecified => {
                decision.guard.as_ref().is_some_and(|guard| !guard.advance)
                    || (self.feature_level() >= levels::APPROVAL_BY_EFFECT
                        && self.revert_returns_traffic(environment, decision))
            }
            Action::Promote => {
                let before = decision
                    .inverse
                    .as_ref()
                    .and_then(|inverse| inverse.default_variant.clone());

                before.is_some()
                    && self
                        .flag(environment, &flag.1)
                        .is_some_and(|flag| flag.safe_variant != before)
            }
        }
    }

    /// Whether the split from before a decision gives users another variant than the safe one, which they do not have now.
    fn revert_returns_traffic(&self, environment: &str, decision: &Decision) -> bool {
        if self.is_below_current_level() {
            return self.revert_raises_weight(environment, decision);
        }
        let record = self.experiment_record(environment, part(&decision.experiment, 3));
        let Some((record, inverse)) = record.zip(decision.inverse.as_ref()) else {
            return false;
        };

        let restored = self.allocation_from(record).map(|present| Allocation {
            runs: inverse.runs.clone(),
            ..present
        });
        !inverse.runs.is_empty() && self.allocation_raises_exposure(record, restored)
    }

    /// Whether it changes the stages of later rollouts. Their reviewers may rely on the defaults, so no change counts as harmless.
    fn changes_default_stages(&self, put: &PutRecord, environment: &str) -> bool {
        self.feature_level() >= levels::DEFAULT_ROLLOUT_STAGES
            && part(&put.name, 2) == GuardSettings::COLLECTION
            && GuardSettings::decode(put.value.as_slice()).is_ok_and(|new| {
                new.default_stages != self.guard_settings(environment).default_stages
            })
    }

    /// Whether a guardrail on a flag without a safe variant would roll back to another variant than the one that means off.
    fn redirects_rollback(&self, put: &PutRecord, environment: &str, id: &str) -> bool {
        if part(&put.name, 2) != Guard::COLLECTION {
            return false;
        }
        let Ok(Guard { control, .. }) = Guard::decode(put.value.as_slice()) else {
            return false;
        };
        let is_off = |flag: Flag| {
            flag.safe_variant.is_some()
                || boolean_variant(&flag, false).or(flag.default_variant.as_ref()) == Some(&control)
        };
        !control.is_empty()
            && !self.flag(environment, id).is_some_and(is_off)
            && self
                .stored::<Guard>(environment, id)
                .is_none_or(|old| old.value.control != control)
    }
}
