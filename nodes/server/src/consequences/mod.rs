//! Turns what a write disturbs into the API's messages, and adds them to the response of every write.

pub mod kept_rules;
pub mod review;
mod words;

use std::sync::Arc;

use axum::extract::{Request, State as Shared};
use axum::middleware::Next;
use axum::response::Response;
use featureops_core::access::grant::granted;
use featureops_proto::v1::consequence::Code;
use featureops_proto::v1::{Consequence, Consequences};
use featureops_serving::host::Host;
use featureops_state::State;
use featureops_state::consequences::{Dependent, Finding, Findings, Kind, Mover, NameKind, Past};
use featureops_state::standing::{Progress, Subject};
use featureops_text::internal::consequences::METADATA;
use prost::Message as _;
use tonic::metadata::{MetadataMap, MetadataValue};

use crate::services::sight::Sight;

/// Encoded bytes in a response's metadata. Also as JSON, they then fit the 4 KiB that nginx allows for headers by default.
const MAX_METADATA_BYTES: usize = 2_000;

/// The middleware of the administrative services.
pub async fn add_to_response(
    Shared(host): Shared<Arc<Host>>,
    request: Request,
    next: Next,
) -> Response {
    let grant = granted(request.extensions()).cloned();
    let (mut response, findings) = featureops_core::consequences::collect(next.run(request)).await;
    if !findings.is_empty() {
        let mut metadata = MetadataMap::new();
        let all = host.replica.read(|state| message(state, &findings));
        let visible = Sight::new(grant.as_ref()).consequences(all);
        let bytes = fitted(visible).encode_to_vec();
        metadata.insert_bin(METADATA, MetadataValue::from_bytes(&bytes));
        response.headers_mut().extend(metadata.into_headers());
    }
    response
}

fn fitted(mut consequences: Consequences) -> Consequences {
    while consequences.encoded_len() > MAX_METADATA_BYTES && consequences.findings.pop().is_some() {
        consequences.left_out = consequences.left_out.saturating_add(1);
    }
    consequences
}

pub fn message(state: &State, findings: &Findings) -> Consequences {
    Consequences {
        findings: findings
            .items
            .iter()
            .map(|finding| consequence(state, finding))
            .collect(),
        left_out: u32::try_from(findings.left_out).unwrap_or(u32::MAX),
        unknown: findings.is_unknown,
    }
}

fn consequence(state: &State, finding: &Finding) -> Consequence {
    let mut message = Consequence {
        code: code(&finding.kind).into(),
        subject: finding.subject.clone(),
        flag: finding.flag.clone(),
        destructive: finding.kind.is_destructive(),
        text: words::sentence(state, finding),
        hint: words::hint(finding),
        ..Consequence::default()
    };

    match &finding.kind {
        Kind::RolloutEnded { basis_points } | Kind::RolloutRestarted { basis_points } => {
            message.basis_points = *basis_points;
        }
        Kind::RolloutValueChanged { variant, .. }
        | Kind::ExperimentValueChanged { variant }
        | Kind::ExclusionKept { variant, .. }
        | Kind::PrerequisitesIdle { on: variant, .. } => message.names = vec![variant.clone()],
        Kind::SafeVariantLost { variant } => message.names = Vec::from_iter(variant.clone()),
        Kind::GuardrailsRemoved { metrics } | Kind::ExperimentHistoryLost { metrics, .. } => {
            message.names.clone_from(metrics);
        }
        Kind::GuardrailMetricsChanged { metrics } => {
            "redefined".clone_into(&mut message.cause);
            message.names.clone_from(metrics);
        }
        Kind::HoldoutReleased {
            holdout, variant, ..
        } => message.names = vec![holdout.clone(), variant.clone()],
        Kind::RepeatsLoss { experiment, .. } => message.names = vec![experiment.clone()],
        Kind::ExperimentAudienceLost { rule } | Kind::SplitRedrawn { rule } => {
            message.names = vec![rule.clone()];
        }
        Kind::ExperimentRestarted { users } => message.enrolled_users = *users,
        Kind::EnrolledUsersMoved { by, users, .. } => {
            let (cause, id) = cause(by);
            cause.clone_into(&mut message.cause);
            message.names = Vec::from_iter(id.cloned());
            message.enrolled_users = *users;
        }
        Kind::BuiltOnDecision { dependent, .. } => {
            let (cause, ids) = dependent_cause(dependent);
            cause.clone_into(&mut message.cause);
            message.names = ids;
        }
        Kind::ExcludedVariantTested {
            variant,
            experiment,
        } => message.names = vec![variant.clone(), experiment.clone()],
        Kind::UnknownName {
            kind,
            name,
            nearest,
        } => {
            name_kind(*kind).clone_into(&mut message.cause);
            message.names = [name].into_iter().chain(nearest).cloned().collect();
        }
        Kind::WrongType { attribute, .. } => message.names = vec![attribute.clone()],
        Kind::TrafficMissing { gaps } => {
            message.names = gaps.iter().map(|gap| gap.node.to_string()).collect();
        }
        Kind::RollbackDropped { decision, .. } => {
            "proposal".clone_into(&mut message.cause);
            message.names = vec![decision.to_string()];
        }
        Kind::LeftBehind { cause, .. } => (*cause).clone_into(&mut message.cause),
        Kind::PastForgotten { what, .. } => past_kind(*what).clone_into(&mut message.cause),
        Kind::HiddenFromClients => "clients".clone_into(&mut message.cause),
        Kind::ScheduleFails { .. } => "conflict".clone_into(&mut message.cause),
        Kind::ScheduleAhead { schedule, flag, .. } => {
            "schedule_ahead".clone_into(&mut message.cause);
            message.names = vec![schedule.clone(), flag.clone()];
        }
        Kind::RampAhead { flag, .. } => {
            "ramp_ahead".clone_into(&mut message.cause);
            message.names = vec![flag.clone()];
        }
        Kind::Worse(_, reason) => reason.code().clone_into(&mut message.cause),
        Kind::RolloutRecounts
        | Kind::GuardrailsDisarmed
        | Kind::GuardrailPauseEnded { .. }
        | Kind::ExperimentReopened
        | Kind::ExperimentSwitchedOff { .. }
        | Kind::TargetingRemoved { .. }
        | Kind::KeptRulesRemoved { .. }
        | Kind::ScheduleReleased { .. }
        | Kind::FlagInUse { .. }
        | Kind::ResultsRemoved { .. }
        | Kind::EnvironmentInUse { .. }
        | Kind::TokenWidened { .. }
        | Kind::Ended(_) => {}
    }
    message
}

const fn cause(mover: &Mover) -> (&'static str, Option<&String>) {
    match mover {
        Mover::Rule(id) => ("rule", Some(id)),
        Mover::Targeting => ("targeting", None),
        Mover::Prerequisite(id) => ("prerequisite", Some(id)),
        Mover::Segment(id) => ("segment", Some(id)),
        Mover::Holdout(id) => ("holdout", Some(id)),
        Mover::Split => ("split", None),
        Mover::Clients => ("clients", None),
    }
}

fn dependent_cause(dependent: &Dependent) -> (&'static str, Vec<String>) {
    match dependent {
        Dependent::Moves { numbers, .. } => ("moves", numbers.iter().map(u64::to_string).collect()),
        Dependent::Experiment(id) => ("experiment", vec![id.clone()]),
        Dependent::Round(id) => ("round", vec![id.clone()]),
        Dependent::Rule(id) => ("rule", vec![id.clone()]),
        Dependent::SafeVariant => ("safe_variant", Vec::new()),
        Dependent::Prerequisite(id) => ("prerequisite", vec![id.clone()]),
    }
}

const fn name_kind(kind: NameKind) -> &'static str {
    match kind {
        NameKind::Attribute => "attribute",
        NameKind::Metric => "metric",
        NameKind::Event => "event",
        NameKind::Property => "property",
        NameKind::Flag => "flag",
        NameKind::Environment => "environment",
        NameKind::Person => "person",
        NameKind::Team => "team",
    }
}

const fn past_kind(what: Past) -> &'static str {
    match what {
        Past::Draws => "draws",
        Past::BucketOrders => "bucket_orders",
        Past::RampClocks => "ramp_clocks",
    }
}

const fn code(kind: &Kind) -> Code {
    match kind {
        Kind::RolloutEnded { .. } => Code::RolloutEnded,
        Kind::RolloutRestarted { .. } => Code::RolloutRestarted,
        Kind::RolloutRecounts => Code::RolloutRecounts,
        Kind::RolloutValueChanged { .. } => Code::RolloutValueChanged,
        Kind::GuardrailsRemoved { .. } | Kind::GuardrailMetricsChanged { .. } => {
            Code::GuardrailsRemoved
        }
        Kind::GuardrailsDisarmed => Code::GuardrailsDisarmed,
        Kind::GuardrailPauseEnded { .. } | Kind::RollbackDropped { .. } => {
            Code::GuardrailPauseEnded
        }
        Kind::SafeVariantLost { .. } => Code::SafeVariantLost,
        Kind::ExperimentRestarted { .. } | Kind::ExperimentReopened => Code::ExperimentRestarted,
        Kind::ExperimentValueChanged { .. } => Code::ExperimentValueChanged,
        Kind::ExperimentAudienceLost { .. } => Code::ExperimentAudienceLost,
        Kind::ExperimentSwitchedOff { .. } => Code::ExperimentSwitchedOff,
        Kind::ExperimentHistoryLost { .. } => Code::ExperimentMetricsLost,
        Kind::EnrolledUsersMoved { .. } => Code::EnrolledUsersMoved,
        Kind::HoldoutReleased { .. } => Code::HoldoutReleased,
        Kind::TargetingRemoved { .. } => Code::TargetingRemoved,
        Kind::KeptRulesRemoved { .. } => Code::KeptRulesRemoved,
        Kind::SplitRedrawn { .. } => Code::SplitRedrawn,
        Kind::PastForgotten { .. } => Code::PastForgotten,
        Kind::PrerequisitesIdle { .. } => Code::PrerequisitesIdle,
        Kind::UnknownName { .. } => Code::UnknownName,
        Kind::WrongType { .. } => Code::WrongType,
        Kind::TrafficMissing { .. } => Code::TrafficMissing,
        Kind::ScheduleFails { .. }
        | Kind::ScheduleAhead { .. }
        | Kind::RampAhead { .. }
        | Kind::HiddenFromClients => Code::CannotFinish,
        Kind::ScheduleReleased { .. } => Code::ScheduleReleased,
        Kind::BuiltOnDecision { .. } => Code::BuiltOnDecision,
        Kind::ExclusionKept { .. } => Code::ExclusionKept,
        Kind::ExcludedVariantTested { .. } => Code::ExcludedVariantTested,
        Kind::RepeatsLoss { .. } => Code::RepeatsLoss,
        Kind::FlagInUse { .. } => Code::FlagInUse,
        Kind::EnvironmentInUse { .. } => Code::EnvironmentInUse,
        Kind::LeftBehind { .. } => Code::LeftBehind,
        Kind::ResultsRemoved { .. } => Code::ResultsRemoved,
        Kind::TokenWidened { .. } => Code::TokenWidened,
        Kind::Ended(standing) => match standing.subject {
            Subject::Experiment => Code::ExperimentEnded,
            Subject::Campaign => Code::CampaignEnded,
            Subject::Schedule => Code::ScheduleCancelled,
            _ => Code::RampEnded,
        },
        Kind::Worse(_, reason) => match reason.progress() {
            Progress::CannotFinish => Code::CannotFinish,
            Progress::Waits => Code::Waits,
            Progress::Delayed | Progress::Progresses => Code::Delayed,
        },
    }
}
