//! Names each command for the audit log, the access checks and the deduplication of requests.

use featureops_proto::internal::audit::AuditAction;
use featureops_proto::log::change_campaign::Change as Step;
use featureops_proto::log::review_change::Verdict;
use featureops_proto::log::{ChangeCampaign, ChangeRollout, ReviewChange, entry};
use featureops_proto::v1::change_rollout_request::Action;

use super::{team, token};

/// What a command does, and the name of the resource that it does it to. The name is empty for the cluster itself.
#[expect(clippy::too_many_lines, reason = "a table of all commands")]
pub fn described(kind: &entry::Command) -> (AuditAction, String) {
    use entry::Command as C;
    match kind {
        C::Initialize(c) => (AuditAction::ClusterInitialize, c.cluster.clone()),
        C::ConfirmTime(_) => (AuditAction::ClockConfirm, String::new()),
        C::RotateReceiptKey(_) => (AuditAction::ClusterRotateReceiptKey, String::new()),
        C::SetBudgets(_) => (AuditAction::ClusterSetBudgets, String::new()),
        C::SetEnvironment(c) => (
            AuditAction::EnvironmentSet,
            name_in(c.environment.as_ref(), |environment| &environment.name),
        ),
        C::ImportFlags(c) if !c.promoted_from.is_empty() => {
            (AuditAction::FlagPromote, c.parent.clone())
        }
        C::ImportFlags(c) => (AuditAction::FlagImport, c.parent.clone()),
        C::SetFlag(c) => (
            AuditAction::FlagSet,
            name_in(c.flag.as_ref(), |flag| &flag.name),
        ),
        C::ArchiveFlag(c) => (AuditAction::FlagArchive, c.name.clone()),
        C::SetSegment(c) => (
            AuditAction::SegmentSet,
            name_in(c.segment.as_ref(), |segment| &segment.name),
        ),
        C::DeleteSegment(c) => (AuditAction::SegmentDelete, c.name.clone()),
        C::UpdateSegmentUnits(c) => {
            let action = match (c.add.is_empty(), c.remove.is_empty()) {
                (false, true) => AuditAction::SegmentAddUnits,
                (true, false) => AuditAction::SegmentRemoveUnits,
                _ => AuditAction::SegmentUpdateUnits,
            };

            (action, c.name.clone())
        }
        C::RevertFlag(c) => (AuditAction::FlagRevert, c.name.clone()),
        C::SetMetric(c) => (
            AuditAction::MetricSet,
            name_in(c.metric.as_ref(), |metric| &metric.name),
        ),
        C::CreateExperiment(c) => (
            AuditAction::ExperimentCreate,
            name_in(c.experiment.as_ref(), |experiment| &experiment.name),
        ),
        C::UpdateExperiment(c) => (
            AuditAction::ExperimentUpdate,
            name_in(c.experiment.as_ref(), |experiment| &experiment.name),
        ),
        C::DiscardExperiment(c) => (AuditAction::ExperimentDiscard, c.name.clone()),
        C::StartExperiment(c) => (AuditAction::ExperimentStart, c.name.clone()),
        C::PauseExperiment(c) => (AuditAction::ExperimentPause, c.name.clone()),
        C::StopExperiment(c) => (AuditAction::ExperimentStop, c.name.clone()),
        C::SetAllocation(c) => (AuditAction::ExperimentSetAllocation, c.name.clone()),
        C::SetLayerShare(c) => (AuditAction::ExperimentSetLayerShare, c.name.clone()),
        C::ChangeAddedMetrics(c) => (AuditAction::ExperimentChangeMetrics, c.name.clone()),
        C::CloseEnrollment(c) => (AuditAction::ExperimentClose, c.name.clone()),
        C::ChangeCampaign(c) => (campaign_action(c), c.name.clone()),
        C::StartRollout(c) => (
            AuditAction::RolloutStart,
            name_in(c.rollout.as_ref(), |rollout| &rollout.name),
        ),
        C::ChangeRollout(c) => (rollout_action(c), c.name.clone()),
        C::SetLayer(c) => (
            AuditAction::LayerSet,
            name_in(c.layer.as_ref(), |layer| &layer.name),
        ),
        C::DeleteLayer(c) => (AuditAction::LayerDelete, c.name.clone()),
        C::SetHoldout(c) => (
            AuditAction::HoldoutSet,
            name_in(c.holdout.as_ref(), |holdout| &holdout.name),
        ),
        C::DeleteHoldout(c) => (AuditAction::HoldoutDelete, c.name.clone()),
        C::SubmitDecision(c) => (
            AuditAction::DecisionSubmit,
            name_in(c.decision.as_ref(), |decision| &decision.flag),
        ),
        C::ResolveDecision(c) => (AuditAction::DecisionResolve, c.name.clone()),
        C::TripFlag(c) => (
            if c.alarm {
                AuditAction::FlagAlarm
            } else {
                AuditAction::FlagTrip
            },
            c.name.clone(),
        ),
        C::ResumeFlag(c) => (AuditAction::FlagResume, c.name.clone()),
        C::SetOversight(c) => (
            AuditAction::OversightSet,
            name_in(c.oversight.as_ref(), |oversight| &oversight.name),
        ),
        C::SetFlagAutonomy(c) => (AuditAction::FlagSetAutonomy, c.name.clone()),
        C::AssignOwners(_) => (AuditAction::ClusterAssignOwners, String::new()),
        C::CreateSchedule(c) => (
            AuditAction::ScheduleCreate,
            name_in(c.schedule.as_ref(), |schedule| &schedule.name),
        ),
        C::CancelSchedule(c) => (AuditAction::ScheduleCancel, c.name.clone()),
        C::ExecuteSchedule(c) => (AuditAction::ScheduleExecute, c.name.clone()),
        C::EraseUnit(c) => (AuditAction::UnitErase, c.parent.clone()),
        C::PutRecord(c) => (AuditAction::RecordPut, c.name.clone()),
        C::DeleteRecord(c) => (AuditAction::RecordDelete, c.name.clone()),
        C::PutBlobChunk(c) => (AuditAction::BlobPut, c.digest.clone()),
        C::AddAggregates(c) => (AuditAction::AggregateAdd, c.kind.clone()),
        C::CreateToken(c) if c.overlap_seconds.is_some() => {
            (AuditAction::TokenRotate, token::resource_of(c))
        }
        C::CreateToken(c) if c.key_id.is_empty() && c.secret_hash.is_empty() => {
            (AuditAction::TokenUpdate, token::resource_of(c))
        }
        C::CreateToken(c) => (AuditAction::TokenCreate, token::resource_of(c)),
        C::ChangeAccount(c) => (super::account::action_of(c), c.name.clone()),
        C::RevokeToken(c) => (AuditAction::TokenRevoke, c.name.clone()),
        C::RevokeLastToken(c) => (AuditAction::TokenDisableAuthentication, c.name.clone()),
        C::AssignTeam(c) => (AuditAction::TeamAssign, team::resource_of(c)),
        C::DeleteEnvironment(c) => (AuditAction::EnvironmentDelete, c.name.clone()),
        C::NoteRefusal(_) => (AuditAction::RequestRefuse, String::new()),
        C::NoteMembers(_) => (AuditAction::ClusterMembers, String::new()),
        C::RaiseLevel(c) => (AuditAction::ClusterRaiseLevel, c.feature_level.to_string()),
        C::NoteBackup(note) if note.streamed.is_some() => {
            (AuditAction::ClusterStreamBackup, String::new())
        }
        C::NoteBackup(_) => (AuditAction::ClusterNoteBackup, String::new()),
        C::NoteLiveness(_) => (AuditAction::ClusterLiveness, String::new()),
        C::SubmitChange(c) => {
            let request = c.record.as_ref().and_then(|record| record.request.as_ref());
            (
                AuditAction::ChangeSubmit,
                name_in(request, |request| &request.name),
            )
        }
        C::ReviewChange(c) => (review_action(c), c.name.clone()),
        C::Tick(_) => (AuditAction::Tick, String::new()),
        C::Ingest(_) | C::IngestStream(_) => (AuditAction::Ingest, String::new()),
    }
}

const fn campaign_action(command: &ChangeCampaign) -> AuditAction {
    match &command.change {
        Some(Step::Create(_)) | None => AuditAction::CampaignCreate,
        Some(Step::Pause(_)) => AuditAction::CampaignPause,
        Some(Step::Resume(_)) => AuditAction::CampaignResume,
        Some(Step::Stop(_)) => AuditAction::CampaignStop,
        Some(Step::Review(_)) => AuditAction::CampaignReview,
        Some(Step::Propose(_)) => AuditAction::CampaignPropose,
        Some(Step::StartRound(_)) => AuditAction::CampaignStartRound,
        Some(Step::EndRound(_)) => AuditAction::CampaignEndRound,
    }
}

fn rollout_action(c: &ChangeRollout) -> AuditAction {
    match c.action() {
        Action::Pause | Action::Unspecified => AuditAction::RolloutPause,
        Action::Resume => AuditAction::RolloutResume,
        Action::Advance => AuditAction::RolloutAdvance,
        Action::Cancel | Action::Keep => AuditAction::RolloutCancel,
    }
}

fn review_action(c: &ReviewChange) -> AuditAction {
    match c.verdict() {
        Verdict::Approve => AuditAction::ChangeApprove,
        Verdict::Reject => AuditAction::ChangeReject,
        Verdict::Comment => AuditAction::ChangeComment,
        Verdict::Cancel | Verdict::Unspecified => AuditAction::ChangeCancel,
    }
}

/// A name in a command's message. It is empty if the command lacks the message, and will be refused.
fn name_in<T>(message: Option<&T>, name: fn(&T) -> &String) -> String {
    message.map(name).cloned().unwrap_or_default()
}
