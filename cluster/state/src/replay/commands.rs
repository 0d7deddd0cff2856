//! The level that each command needed, up to level 10.
//!
//! Old logs hold commands that this check refused, for example inside change requests.

use featureops_proto::log::Refusal;
use featureops_proto::log::entry::Command as C;
use featureops_proto::v1::decision::Action;
use featureops_proto::v1::token::Role;
use featureops_proto::v1::{Metric, Token};
use featureops_proto::{ErrorCode, log};

use super::levels;
use crate::State;
use crate::access::changes;
use crate::experiments::optimizer::{AUTOPILOT_LEVEL, PHASES_LEVEL};
use crate::store::STORE_LEVEL;

/// The feature level that a command needs.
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
        _ if crate::flags::switch::needs_level(kind) => levels::EXACT_UNDO,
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
            levels::BATCH_IDS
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
        | C::RaiseLevel(_) => levels::FIRST,
    }
}

impl State {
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
