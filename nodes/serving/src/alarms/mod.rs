//! Alarms from external monitors.

pub mod alerts;
pub mod webhook;

use featureops_core::request::{name, text};
use featureops_core::sent::Sent;
use featureops_core::{Write, refusal};
use featureops_proto::Collection;
use featureops_proto::log::{self, entry};
use featureops_proto::v1::{RaiseAlarmRequest, RaiseAlarmResponse};
use tonic::Status;

use crate::host::Host;

/// Raises an alarm: the one way for the gRPC method and the webhook.
///
/// # Errors
/// The request is malformed, refused, or got no answer.
pub async fn raise_alarm(
    host: &Host,
    from: &Sent,
    request: RaiseAlarmRequest,
) -> Result<RaiseAlarmResponse, Status> {
    let parsed = name(&request.name, Collection::Flags, "name")?;
    let environment = parsed.environment.to_owned();
    let flag = parsed.id.to_owned();
    if request.source.is_empty() {
        return Err(refusal::invalid(
            "source",
            "",
            "is empty; name the monitor that raises the alarm",
        ));
    }

    let command = entry::Command::TripFlag(log::TripFlag {
        name: request.name.clone(),
        reason: text(&request.reason, "reason")?,
        alarm: true,
        source: text(&request.source, "source")?,
    });

    let write = Write::new(from, &request.request_id, request.validate_only, command);
    host.write(write, |state, done| {
        let tripped = state
            .flag(&environment, &flag)
            .is_some_and(|flag| flag.trip.is_some());
        let undone = state
            .rollout(&environment, &flag)
            .and_then(|rollout| rollout.undone)
            .is_some_and(|undo| undo.decision == done.decision);
        Some(RaiseAlarmResponse {
            decision: done.decision.clone(),
            tripped,
            undone,
        })
    })
    .await
}
