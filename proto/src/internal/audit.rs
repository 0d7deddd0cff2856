//! The actions of the audit log, and the wording of its details.
//!
//! A record stores both as text, which its hash covers, so that text never changes. A detail is
//! for people. Programs read the record's `facts`.

pub mod detail;

use std::fmt;

use super::names;
use crate::v1::{AuditRecord, ListAuditRequest};

/// The request metadata that gives the reason for a write whose request has no field for one.
pub const REASON_HEADER: &str = "featureops-reason-bin";
/// The characters of a reason that a flag's history and the audit log keep.
pub const MAX_REASON_CHARS: usize = 500;

/// The part of a reason that is kept. An ellipsis ends one that was cut.
#[must_use]
pub fn kept_reason(reason: &str) -> String {
    let reason = reason.trim();
    if reason.chars().count() <= MAX_REASON_CHARS {
        return reason.to_owned();
    }
    let start = reason.chars().take(MAX_REASON_CHARS - 1);
    start.chain(['…']).collect()
}

/// Whether a filter names an action, such as `flag.trip`, or its group, such as `flag`.
#[must_use]
pub fn names_action(filter: &str, action: &str) -> bool {
    let rest = action.strip_prefix(filter);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// The environment that a record is about, or that holds its resource.
#[must_use]
pub fn environment_of_record(record: &AuditRecord) -> Option<&str> {
    let below = record.resource.strip_prefix(names::ENVIRONMENTS)?;
    below.split('/').next()
}

/// Whether a record has one of a request's actions, and is of its environment. An erasure may be of every environment.
#[must_use]
pub fn has_action_and_environment(record: &AuditRecord, request: &ListAuditRequest) -> bool {
    let mut actions = request.actions.iter();
    let has_action =
        request.actions.is_empty() || actions.any(|filter| names_action(filter, &record.action));

    let is_in_environment = request.environment.is_empty()
        || environment_of_record(record) == Some(request.environment.as_str())
        || record.resource == names::EVERY_ENVIRONMENT;
    has_action && is_in_environment
}

macro_rules! audit_actions {
    ($($variant:ident = $text:literal,)*) => {
        /// What an audit record says was done.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum AuditAction {
            $($variant,)*
        }

        impl AuditAction {
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// The text that a record stores, such as `flag.trip`.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $text,)*
                }
            }
        }
    };
}

audit_actions! {
    AggregateAdd = "aggregate.add",
    BlobPut = "blob.put",
    CampaignCreate = "campaign.create",
    CampaignEndRound = "campaign.end_round",
    CampaignPause = "campaign.pause",
    CampaignPropose = "campaign.propose",
    CampaignResume = "campaign.resume",
    CampaignReview = "campaign.review",
    CampaignStartRound = "campaign.start_round",
    CampaignStop = "campaign.stop",
    ChangeApprove = "change.approve",
    ChangeCancel = "change.cancel",
    ChangeComment = "change.comment",
    ChangeReject = "change.reject",
    ChangeSubmit = "change.submit",
    ClockConfirm = "clock.confirm",
    ClockRestart = "clock.restart",
    ClusterAssignOwners = "cluster.assign_owners",
    ClusterInitialize = "cluster.initialize",
    ClusterLiveness = "cluster.liveness",
    ClusterMembers = "cluster.members",
    ClusterNoteBackup = "cluster.note_backup",
    ClusterRaiseLevel = "cluster.raise_level",
    ClusterRestore = "cluster.restore",
    ClusterRotateReceiptKey = "cluster.rotate_receipt_key",
    ClusterSetBudgets = "cluster.set_budgets",
    ClusterStreamBackup = "cluster.stream_backup",
    DecisionResolve = "decision.resolve",
    DecisionSubmit = "decision.submit",
    EnvironmentDelete = "environment.delete",
    EnvironmentSet = "environment.set",
    ExperimentChangeMetrics = "experiment.change_metrics",
    ExperimentClose = "experiment.close",
    ExperimentCreate = "experiment.create",
    ExperimentDiscard = "experiment.discard",
    ExperimentFold = "experiment.fold",
    ExperimentPause = "experiment.pause",
    ExperimentSetAllocation = "experiment.set_allocation",
    ExperimentSetLayerShare = "experiment.set_layer_share",
    ExperimentStart = "experiment.start",
    ExperimentStop = "experiment.stop",
    ExperimentThin = "experiment.thin",
    ExperimentUpdate = "experiment.update",
    FlagAlarm = "flag.alarm",
    FlagArchive = "flag.archive",
    FlagChangePrerequisite = "flag.change_prerequisite",
    FlagDemote = "flag.demote",
    FlagImport = "flag.import",
    FlagPromote = "flag.promote",
    FlagRestoreAutonomy = "flag.restore_autonomy",
    FlagResume = "flag.resume",
    FlagRevert = "flag.revert",
    FlagSet = "flag.set",
    FlagSetAutonomy = "flag.set_autonomy",
    FlagTrip = "flag.trip",
    HoldoutDelete = "holdout.delete",
    HoldoutSet = "holdout.set",
    Ingest = "ingest",
    LayerDelete = "layer.delete",
    LayerSet = "layer.set",
    MetricSet = "metric.set",
    OversightSet = "oversight.set",
    RecordDelete = "record.delete",
    RecordPut = "record.put",
    RequestRefuse = "request.refuse",
    RolloutAdvance = "rollout.advance",
    RolloutCancel = "rollout.cancel",
    RolloutPause = "rollout.pause",
    RolloutResume = "rollout.resume",
    RolloutStart = "rollout.start",
    ScheduleCancel = "schedule.cancel",
    ScheduleCreate = "schedule.create",
    ScheduleExecute = "schedule.execute",
    SegmentAddUnits = "segment.add_units",
    SegmentDelete = "segment.delete",
    SegmentRemoveUnits = "segment.remove_units",
    SegmentSet = "segment.set",
    SegmentUpdateUnits = "segment.update_units",
    StoresTrim = "stores.trim",
    TeamAssign = "team.assign",
    Tick = "tick",
    TokenCancelInvitation = "token.cancel_invitation",
    TokenCreate = "token.create",
    TokenDisableAuthentication = "token.disable_authentication",
    TokenInvite = "token.invite",
    TokenRevoke = "token.revoke",
    TokenRotate = "token.rotate",
    TokenSetPassword = "token.set_password",
    TokenSignIn = "token.sign_in",
    TokenSignOut = "token.sign_out",
    TokenUpdate = "token.update",
    UnitErase = "unit.erase",
}

impl AuditAction {
    /// A record's action. It is `None` for an action that is named after a kind of stored record,
    /// such as `webhook.set`, and for an action of a later version.
    #[must_use]
    pub fn of(record: &AuditRecord) -> Option<Self> {
        Self::ALL
            .iter()
            .copied()
            .find(|action| action.as_str() == record.action)
    }

    /// Whether this is a record's action.
    #[must_use]
    pub fn is_in(self, record: &AuditRecord) -> bool {
        record.action == self.as_str()
    }

    /// Whether the action submits a change request or decides about one. A comment does neither.
    #[must_use]
    pub const fn moves_change_request(self) -> bool {
        matches!(
            self,
            Self::ChangeSubmit | Self::ChangeApprove | Self::ChangeReject | Self::ChangeCancel
        )
    }

    /// Whether the action is a step of a campaign.
    #[must_use]
    pub fn is_campaign_step(self) -> bool {
        self.as_str().starts_with("campaign.")
    }
}

impl fmt::Display for AuditAction {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_action_is_read_back_from_its_record() {
        let record = |action: &str| AuditRecord {
            action: action.to_owned(),
            ..AuditRecord::default()
        };
        for action in AuditAction::ALL {
            assert_eq!(AuditAction::of(&record(action.as_str())), Some(*action));
        }
        assert_eq!(AuditAction::of(&record("webhook.set")), None);
    }
}
