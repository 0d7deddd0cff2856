//! Which commands need a second person, in an environment that requires approval.
//!
//! A command needs one if it can give a user a variant other than the safe one, beyond an approved plan. The match has no
//! default, so a new command does not compile until it is classified.

use featureops_proto::internal::flag::{boolean_variant, serving};
use featureops_proto::log::entry::Command as C;
use featureops_proto::log::resolve_decision::Resolution;
use featureops_proto::log::{ChangeRollout, PutRecord, ResolveDecision, change_campaign};
use featureops_proto::v1::change_rollout_request::Action as RolloutAction;
use featureops_proto::v1::decision::Action;
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{ChangePolicy, Flag, Guard, Principal};
use prost::Message as _;

use crate::State;
use crate::access::changes::{STRICT_LEVEL, is_end, part};
use crate::access::oversight::default_levels;
use crate::apply::described;
use crate::state::key;
use crate::store::Resource as _;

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
    #[doc(hidden)]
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
            || matches!(command, C::ChangeRollout(change) if ends_guardrails(change))
    }

    fn can_raise_exposure(&self, command: &C, environment: &str, id: &str) -> bool {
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
            C::SetSegment(set) => self
                .segment(environment, id)
                .is_some_and(|old| set.segment.iter().any(|new| new.clauses != old.clauses)),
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
            C::CloseEnrollment(_) => self.leaves_unsafe_default(environment, id),
            C::ChangeRollout(change) => match change.action() {
                RolloutAction::Advance => true,
                RolloutAction::Cancel => self
                    .rollout(environment, id)
                    .zip(self.flag(environment, id))
                    .is_some_and(|(rollout, flag)| flag.safe_variant() != rollout.control),
                RolloutAction::Pause
                | RolloutAction::Resume
                | RolloutAction::Keep
                | RolloutAction::Unspecified => false,
            },
            C::ChangeCampaign(change) => {
                matches!(change.change, Some(change_campaign::Change::Create(_)))
            }
            C::ResolveDecision(resolve) => {
                is_strict && self.undoes_protection(resolve, environment, id)
            }
            C::SetFlagAutonomy(set) => {
                let before = self
                    .flag_record(environment, id)
                    .and_then(|record| record.autonomy)
                    .unwrap_or_else(default_levels);

                is_strict
                    && set
                        .autonomy
                        .is_some_and(|levels| levels.growth > before.growth)
            }
            C::PutRecord(put) => is_strict && self.redirects_rollback(put, environment, id),
            // The end is part of what was approved.
            C::CancelSchedule(cancel) => is_strict && is_end(&cancel.name),

            // These only protect, or let an approved plan go on.
            C::TripFlag(_) | C::PauseExperiment(_) | C::SetOversight(_) | C::DeleteRecord(_) => {
                false
            }
            // These serve nobody anything.
            C::SetMetric(_)
            | C::ChangeAddedMetrics(_)
            | C::CreateExperiment(_)
            | C::UpdateExperiment(_)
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
            | C::NoteRefusal(_)
            | C::NoteMembers(_)
            | C::NoteBackup(_)
            | C::NoteLiveness(_)
            | C::RaiseLevel(_) => false,
        }
    }

    fn serves_otherwise(&self, environment: &str, id: &str, new: &Flag) -> bool {
        let Some(old) = self.flag(environment, id) else {
            // Code may already ask for the key, so a new flag must start on its safe variant.
            return !(new.rules.is_empty() && new.targeting.is_empty() && new.forced.is_empty())
                || new.default_variant != new.safe_variant
                || new.variants.get(new.default_variant()) == Some(&true.into());
        };
        // The maps of sticky splits are not sent with a definition.
        let mut new = new.clone();
        old.archived
            || crate::settle_sticky_splits(&mut new, Some(&old)).is_err()
            || serving(&old) != serving(&new)
    }

    /// Whether the users whom a started experiment lets go get another variant than the safe one.
    fn leaves_unsafe_default(&self, environment: &str, id: &str) -> bool {
        let started = self
            .experiment(environment, id)
            .filter(|experiment| experiment.start_time.is_some());
        let flag = started.and_then(|experiment| self.flag(environment, &experiment.flag));
        flag.is_some_and(|flag| {
            flag.default_variant.is_some() && flag.default_variant != flag.safe_variant
        })
    }

    /// Whether it takes back a trip, a guardrail's step, or a promotion that replaced an unsafe default.
    fn undoes_protection(&self, resolve: &ResolveDecision, environment: &str, id: &str) -> bool {
        let found = id
            .parse()
            .ok()
            .and_then(|number| self.decisions.get(number));

        let Some((flag, decision)) = found.filter(|_| resolve.resolution() == Resolution::Revert)
        else {
            return false;
        };

        match decision.action() {
            Action::Trip => true,
            Action::Stop => false,
            Action::Reallocate | Action::Unspecified => {
                decision.guard.as_ref().is_some_and(|guard| !guard.advance)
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
