//! Feature levels: from which level of the cluster on its log may hold which command.
//!
//! ```text
//!   a build knows levels up to FEATURE_LEVEL      the cluster has one, in the log: RaiseLevel, once every member knows it
//!   command above the cluster's level -> refused   level above the build's -> this node halts, and says why
//! ```
//!
//! A change of what a command does is chosen by the level, too. The first level is that of release 0.1 and nothing before it: builds
//! that say no level were never released, and a cluster of them is stopped as a whole and started with this one.
//!
//! So a release may bring commands that the one before cannot read, and both run in one cluster while it is upgraded. A
//! cluster of before there were levels is at the first. The level of the peer protocol is another number: that one says
//! how nodes speak, this one what they may write down for each other.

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

/// The level of a cluster that never had another.
pub const FIRST_FEATURE_LEVEL: u32 = levels::FIRST;
/// The highest level that this build knows.
pub const FEATURE_LEVEL: u32 = levels::NEWEST;

/// From which on a cluster may be one that was restored.
pub(crate) const RESTORED_LEVEL: u32 = levels::RESTORED_CLUSTERS;

/// What each of the first nine levels brings, in one sentence. Its length is part of its type, so it does not grow.
pub const FEATURE_LEVELS: [(u32, &str); 9] = *levels::SUMMARIES
    .first_chunk()
    .expect("released levels stay in the table");

/// The feature level that a command needs. There is no default, so a new command does not compile without one.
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

/// The level that a command brings about, if it does.
fn brought(kind: &C) -> u32 {
    match kind {
        C::Initialize(c) => c.feature_level,
        // One that says nothing of the members is refused, and raises nothing.
        C::RaiseLevel(c) if is_said(c) && behind(c).is_none() => c.feature_level,
        _ => 0,
    }
}

/// Whether it says of a bounded number of members what each knows.
pub fn is_said(raise: &RaiseLevel) -> bool {
    (1..=MAX_MEMBERS).contains(&raise.members.len())
}

/// The first member that does not know the level; `None` when all that are named do.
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

    /// Whether the log may hold marks of who is up.
    #[must_use]
    pub fn may_hold_marks(&self) -> bool {
        self.feature_level() >= levels::LIVENESS_MARKS
    }

    /// Whether a change is held to its author's rights, and to the flag, as they are when it takes effect.
    pub(crate) fn rechecks(&self) -> bool {
        self.feature_level() >= levels::RECHECKS
    }

    /// Whether turning authentication off and confirming a clock jump have their own commands.
    #[must_use]
    pub fn guards_operator_mistakes(&self) -> bool {
        self.feature_level() >= levels::OPERATOR_COMMANDS
    }

    /// Whether the founder is told from the members that were let in.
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

    /// Takes over what the state before it was limited to, which no snapshot holds.
    ///
    /// # Errors
    /// The cluster is at a level beyond it.
    pub fn limit_as(&mut self, before: &Self) -> Result<(), String> {
        self.level_max = before.level_max;
        check_known(self.feature_level(), self.feature_level_max())
    }

    /// Why the state machine stopped, if it met a level that this build does not know.
    #[must_use]
    pub fn stopped_at_level(&self) -> Option<&str> {
        self.stopped_at_level.as_deref()
    }

    /// What stops this build at a command that leads beyond the levels it knows.
    pub(crate) fn beyond(&self, kind: &C) -> Option<String> {
        check_known(brought(kind), self.feature_level_max()).err()
    }

    /// Checks a command before it is proposed: members that run an older release could not decode it.
    ///
    /// # Errors
    /// The cluster's feature level is too low for it.
    pub fn check_feature_level_of(&self, command: &C) -> Result<(), Refusal> {
        self.check_level(command)
    }

    /// Refuses what the cluster's level does not allow yet.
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
/// It is beyond `level_max`; the text names both, and the fix.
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
