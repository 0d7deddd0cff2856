//! Feature levels, which let nodes of two releases run in one cluster during an upgrade.
//!
//! A new release may add commands that an older node cannot decode, or change what a command does. Each such change belongs
//! to a feature level, and takes effect only when the cluster has reached that level. [`levels`] lists them.
//!
//! - A build supports all levels up to [`FEATURE_LEVEL`].
//! - The cluster's level is stored in the log. An operator raises it with `RaiseLevel`, once every member supports the new one.
//! - A command that needs more than the cluster's level is rejected.
//! - A node halts, and says why, if the log raises the cluster to a level that its build does not support.
//!
//! Level 1 is that of release 0.1, and a cluster whose log has no level is at level 1. Builds without levels were never
//! released. To upgrade a cluster of them, stop all its nodes and start them with this build.
//!
//! The peer protocol has a separate level. That one governs the messages between nodes, and this one the log's content.

use featureops_proto::internal::levels;
use featureops_proto::log::entry::Command as C;
use featureops_proto::log::{RaiseLevel, Refusal};
use featureops_proto::v1::decision::Action;
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{Metric, Token};
use featureops_proto::{ErrorCode, log};

use crate::State;
use crate::access::changes;
use crate::experiments::optimizer::{AUTOPILOT_LEVEL, PHASES_LEVEL};
use crate::members::MAX_MEMBERS;
use crate::store::STORE_LEVEL;

/// The lowest feature level. A cluster is at this level if its log names no other.
pub const FIRST_FEATURE_LEVEL: u32 = levels::FIRST;
/// The highest level that this build knows.
pub const FEATURE_LEVEL: u32 = levels::NEWEST;

/// The level that can record a restore from a backup. A restore raises a cluster to at least this level.
pub(crate) const RESTORED_LEVEL: u32 = levels::RESTORED_CLUSTERS;

/// A one-sentence summary of each of the first nine levels. The array's length is part of its public type, so later levels
/// are only in [`levels::SUMMARIES`].
pub const FEATURE_LEVELS: [(u32, &str); 9] = *levels::SUMMARIES
    .first_chunk()
    .expect("released levels stay in the table");

/// The feature level that a command needs. There is no default, so a new command does not compile without one.
/// The first arm that matches wins. Of the arms that can match one command, the one with the highest level must come first.
#[expect(clippy::too_many_lines, reason = "a table of all commands")]
fn needed(kind: &C) -> u32 {
    match kind {
        C::ChangeCampaign(change) if !change.ideas.is_empty() => levels::ADDED_IDEAS,
        C::UpdateExperiment(update) if update.only_excluded_segments => levels::EXCLUDED_SEGMENTS,
        C::CreateExperiment(log::CreateExperiment {
            experiment: Some(experiment),
        })
        | C::UpdateExperiment(log::UpdateExperiment {
            experiment: Some(experiment),
            ..
        }) if !experiment.excluded_segments.is_empty() => levels::EXCLUDED_SEGMENTS,
        _ if crate::flags::switch::needs_level(kind) => {
            featureops_proto::internal::levels::EXACT_UNDO
        }
        _ if crate::flags::display_names::needs_level(kind) => crate::flags::display_names::LEVEL,
        C::CreateToken(create)
            if create.overlap_seconds.is_some()
                || create
                    .token
                    .iter()
                    .flat_map(Token::roles)
                    .any(|role| role == Role::Scan) =>
        {
            crate::access::tokens::ROTATION_LEVEL
        }
        C::StartRollout(start)
            if start
                .rollout
                .iter()
                .flat_map(|rollout| &rollout.stages)
                .any(|stage| stage.needs_approval) =>
        {
            crate::guards::rollouts::PER_USER_LEVEL
        }
        C::SetMetric(set)
            if set
                .metric
                .iter()
                .any(crate::events::metrics::has_long_window) =>
        {
            crate::events::metrics::LONG_WINDOW_LEVEL
        }
        _ if changes::needs_intent_level(kind) => changes::INTENT_LEVEL,
        C::CreateExperiment(log::CreateExperiment {
            experiment: Some(experiment),
        })
        | C::UpdateExperiment(log::UpdateExperiment {
            experiment: Some(experiment),
            ..
        }) if experiment
            .external
            .iter()
            .any(|external| external.by_visitor || external.ramp_end_time.is_some()) =>
        {
            crate::events::loads::TABLES_LEVEL
        }
        C::CreateToken(create)
            if create
                .token
                .iter()
                .any(|token| token.limited_to_teams || !token.all_teams_roles.is_empty()) =>
        {
            crate::access::teams::ROLE_SCOPE_LEVEL
        }
        _ if crate::flags::relays::needs_level(kind) => crate::flags::relays::LEVEL,
        _ if crate::access::teams::needs_level(kind) => crate::access::teams::LEVEL,
        C::ChangeAccount(_) => levels::ACCOUNTS,
        C::AssignTeam(_) | C::DeleteEnvironment(_) | C::NoteRefusal(_) => {
            crate::access::teams::LEVEL
        }
        _ if changes::needs_strict_level(kind) => changes::STRICT_LEVEL,
        C::CreateExperiment(log::CreateExperiment {
            experiment: Some(experiment),
        })
        | C::UpdateExperiment(log::UpdateExperiment {
            experiment: Some(experiment),
            ..
        }) if experiment.duration_seconds != 0
            || experiment.external.is_some()
            || crate::experiments::policies::is_balanced(experiment) =>
        {
            AUTOPILOT_LEVEL
        }
        C::SubmitDecision(submit)
            if submit
                .decision
                .iter()
                .any(|decision| decision.action() == Action::Stop) =>
        {
            AUTOPILOT_LEVEL
        }
        C::ChangeAddedMetrics(_) | C::CloseEnrollment(_) => crate::experiments::results::LEVEL,
        C::StartRollout(start)
            if start
                .rollout
                .iter()
                .any(|rollout| !rollout.release.is_empty()) =>
        {
            crate::guards::rollouts::RELEASE_LEVEL
        }
        C::StartRollout(start)
            if start
                .rollout
                .iter()
                .any(|rollout| rollout.on_harm != 0 || rollout.deadline_seconds != 0) =>
        {
            crate::guards::rollouts::COURSE_LEVEL
        }
        C::StartRollout(_) | C::ChangeRollout(_) => crate::guards::rollouts::LEVEL,
        C::SetMetric(set) if set.metric.iter().any(|metric| metric.cap_quantile != 0.0) => {
            crate::experiments::results::LEVEL
        }
        C::SubmitChange(_) | C::ReviewChange(_) => changes::LEVEL,
        _ if changes::uses_new_targeting(kind) => changes::LEVEL,
        C::ImportFlags(import) if import.flags.iter().any(|flag| flag.origin.is_some()) => {
            crate::learning::ORIGIN_LEVEL
        }
        C::CreateToken(create) if create.token.iter().any(|token| token.single_sign_on) => {
            changes::LEVEL
        }
        C::CreateToken(create)
            if create
                .token
                .iter()
                .flat_map(Token::roles)
                .any(|role| role == Role::Browser) =>
        {
            crate::BATCH_ID_LEVEL
        }
        C::UpdateExperiment(_) | C::DiscardExperiment(_) => PHASES_LEVEL,
        C::SetAllocation(set) if set.new_users_only => PHASES_LEVEL,
        C::SetMetric(set)
            if set
                .metric
                .as_ref()
                .is_some_and(|metric| metric.whole_experiment_window) =>
        {
            PHASES_LEVEL
        }
        C::SetMetric(set)
            if set
                .metric
                .iter()
                .any(|metric| metric.event_definition() != Metric::default()) =>
        {
            crate::events::history::LEVEL
        }
        C::CreateExperiment(create)
            if create.experiment.iter().any(|experiment| {
                !experiment.unit_attribute.is_empty()
                    || !experiment.audience.is_empty()
                    || experiment
                        .guardrails
                        .iter()
                        .any(|guardrail| guardrail.trust_browsers)
            }) =>
        {
            crate::events::history::LEVEL
        }
        C::SetBudgets(set)
            if set
                .budgets
                .is_some_and(|budgets| budgets.experiment_links != 0 || budgets.links != 0) =>
        {
            crate::experiments::results::LEVEL
        }
        C::SetBudgets(set) if set.budgets.is_some_and(|budgets| budgets.store_bytes != 0) => {
            crate::store::budget::BUDGET_LEVEL
        }
        C::RevokeLastToken(_) | C::ConfirmTime(_) => levels::OPERATOR_COMMANDS,
        C::ChangeCampaign(_) => STORE_LEVEL,
        C::NoteBackup(note) if note.streamed.is_some() => crate::access::teams::LEVEL,
        C::NoteBackup(_) => levels::NOTED_BACKUPS,
        C::IngestStream(_) => STORE_LEVEL,
        C::NoteLiveness(_) => levels::LIVENESS_MARKS,
        C::PutRecord(_) | C::DeleteRecord(_) | C::PutBlobChunk(_) | C::AddAggregates(_) => {
            STORE_LEVEL
        }
        C::Initialize(_)
        | C::Tick(_)
        | C::Ingest(_)
        | C::SetFlag(_)
        | C::ArchiveFlag(_)
        | C::RevertFlag(_)
        | C::SetMetric(_)
        | C::CreateExperiment(_)
        | C::StartExperiment(_)
        | C::PauseExperiment(_)
        | C::StopExperiment(_)
        | C::SetAllocation(_)
        | C::SubmitDecision(_)
        | C::ResolveDecision(_)
        | C::TripFlag(_)
        | C::ResumeFlag(_)
        | C::SetOversight(_)
        | C::SetFlagAutonomy(_)
        | C::AssignOwners(_)
        | C::RotateReceiptKey(_)
        | C::SetEnvironment(_)
        | C::ImportFlags(_)
        | C::SetSegment(_)
        | C::DeleteSegment(_)
        | C::UpdateSegmentUnits(_)
        | C::SetLayer(_)
        | C::DeleteLayer(_)
        | C::SetHoldout(_)
        | C::DeleteHoldout(_)
        | C::SetLayerShare(_)
        | C::CreateSchedule(_)
        | C::CancelSchedule(_)
        | C::ExecuteSchedule(_)
        | C::SetBudgets(_)
        | C::EraseUnit(_)
        | C::CreateToken(_)
        | C::RevokeToken(_)
        | C::NoteMembers(_)
        | C::RaiseLevel(_) => FIRST_FEATURE_LEVEL,
    }
}

/// The level to which a command sets the cluster, or 0 if it sets none.
fn level_set_by(kind: &C) -> u32 {
    match kind {
        C::Initialize(c) => c.feature_level,
        // A raise is rejected unless it lists the members and all support the level.
        // A rejected raise sets no level, so it cannot halt this node.
        C::RaiseLevel(c) if is_said(c) && behind(c).is_none() => c.feature_level,
        _ => 0,
    }
}

/// Whether a raise lists the supported level of at least one member, and of at most `MAX_MEMBERS`.
pub fn is_said(raise: &RaiseLevel) -> bool {
    (1..=MAX_MEMBERS).contains(&raise.members.len())
}

/// The first listed member whose build does not support the new level. `None` if all of them support it.
pub fn behind(raise: &RaiseLevel) -> Option<&log::MemberLevel> {
    raise
        .members
        .iter()
        .find(|member| member.feature_level < raise.feature_level)
}

impl State {
    /// The level that the cluster is at.
    #[must_use]
    pub fn feature_level(&self) -> u32 {
        self.feature_level.max(FIRST_FEATURE_LEVEL)
    }

    /// Whether the log may record which members are up, which decides where experiments' owners run.
    #[must_use]
    pub fn may_hold_marks(&self) -> bool {
        self.feature_level() >= levels::LIVENESS_MARKS
    }

    /// Whether a scheduled change is checked again when it runs, against its author's rights and the flag at that time.
    pub(crate) fn rechecks(&self) -> bool {
        self.feature_level() >= levels::RECHECKS
    }

    /// Whether turning authentication off and confirming a clock jump have their own commands.
    #[must_use]
    pub fn guards_operator_mistakes(&self) -> bool {
        self.feature_level() >= levels::OPERATOR_COMMANDS
    }

    /// Whether the cluster's first member is recorded as its founder, and not as a node that somebody admitted.
    pub(crate) fn knows_founder(&self) -> bool {
        self.feature_level() >= levels::FOUNDER
    }

    /// A state that knows levels up to `level_max` only, as an older build would.
    #[must_use]
    pub fn limited_to(level_max: u32) -> Self {
        Self {
            level_max: Some(level_max),
            ..Self::default()
        }
    }

    /// The highest level that this state can be at.
    #[must_use]
    pub fn feature_level_max(&self) -> u32 {
        self.level_max.unwrap_or(FEATURE_LEVEL).min(FEATURE_LEVEL)
    }

    /// Copies the limit of [`Self::limited_to`] from the state that this one replaces, because a snapshot does not store it.
    ///
    /// # Errors
    /// The cluster's level is above that limit.
    pub fn limit_as(&mut self, before: &Self) -> Result<(), String> {
        self.level_max = before.level_max;
        check_known(self.feature_level(), self.feature_level_max())
    }

    /// Why the state machine stopped, if it met a level that this build does not know.
    #[must_use]
    pub fn stopped_at_level(&self) -> Option<&str> {
        self.stopped_at_level.as_deref()
    }

    /// The reason to halt, if a command sets the cluster to a level that this build does not support.
    pub(crate) fn reason_to_halt(&self, kind: &C) -> Option<String> {
        check_known(level_set_by(kind), self.feature_level_max()).err()
    }

    /// Checks a command before it is proposed: members that run an older release could not decode it.
    ///
    /// # Errors
    /// The cluster's feature level is too low for it.
    pub fn check_feature_level_of(&self, command: &C) -> Result<(), Refusal> {
        self.check_level(command)
    }

    /// Rejects a command that needs a higher level than the cluster has.
    pub(crate) fn check_level(&self, kind: &C) -> Result<(), Refusal> {
        let needed = needed(kind);
        let level = self.feature_level();
        if needed <= level {
            return Ok(());
        }

        let (action, _) = crate::apply::described(kind);
        let message = format!(
            "{action} takes feature level {needed}, and the cluster is at {level}: upgrade every node ('featureops upgrade \
             plan'), then 'featureops upgrade raise --to {needed}'"
        );
        Err(Refusal::new(
            ErrorCode::FeatureLevelTooLow,
            "feature_level",
            level,
            message,
        ))
    }
}

/// Refuses a level that the build does not know.
///
/// # Errors
/// `level` is above `level_max`. The message names both levels, and the fix.
pub fn check_known(level: u32, level_max: u32) -> Result<(), String> {
    if level <= level_max {
        return Ok(());
    }
    Err(format!(
        "the cluster is at feature level {level}, and this build knows levels up to {level_max}: start a release that knows \
         level {level} (featureops upgrade plan on a node that runs names the releases)"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_public_array_has_the_first_nine_levels() {
        assert!(FEATURE_LEVELS.iter().map(|(level, _)| *level).eq(1..=9));
    }

    #[test]
    fn noting_a_backup_needs_the_second_level() {
        assert_eq!(needed(&C::NoteBackup(log::NoteBackup::default())), 2);
    }
}
