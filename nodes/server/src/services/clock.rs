//! Reports cluster time and confirms clock jumps.

use std::sync::Arc;

use featureops_api::rpc::clock_service_server::ClockService;
use featureops_cluster::is_clock_jump;
use featureops_core::request::{Reply, required};
use featureops_core::sent::sent;
use featureops_core::{Write, refusal};
use featureops_proto::log::ConfirmTime;
use featureops_proto::log::entry::Command;
use featureops_proto::v1::{ClockStatus, ConfirmTimeRequest, GetClockRequest, principal};
use featureops_proto::{ErrorCode, timestamp, unix_ms};
use featureops_serving::host::Host;
use featureops_state::State;
use tonic::{Request, Response};

/// Wide enough for a plain date in any time zone.
const TOLERANCE_MS: u64 = 2 * 86_400_000;

/// The service.
pub struct Clocks(pub Arc<Host>);

fn status(cluster_ms: i64, node_ms: i64) -> Response<ClockStatus> {
    Response::new(ClockStatus {
        cluster_time: Some(timestamp(cluster_ms)),
        node_time: Some(timestamp(node_ms)),
        needs_confirmation: is_clock_jump(cluster_ms, node_ms),
    })
}

/// The times that `GetClock` reports.
pub(crate) fn current(host: &Host) -> ClockStatus {
    status(host.replica.read(State::log_time_ms), host.clock.unix_ms()).into_inner()
}

#[tonic::async_trait]
impl ClockService for Clocks {
    async fn get_clock(&self, _: Request<GetClockRequest>) -> Reply<ClockStatus> {
        Ok(Response::new(current(&self.0)))
    }

    async fn confirm_time(&self, request: Request<ConfirmTimeRequest>) -> Reply<ClockStatus> {
        let host = &self.0;
        let (from, request) = sent(request);
        let time = required(request.time, "time")?;
        if host.principal(&from)?.kind() != principal::Kind::Human {
            return Err(refusal::coded(
                ErrorCode::NotPermitted,
                "only a person can confirm the time",
            ));
        }

        let cluster_ms = host.replica.read(State::log_time_ms);
        let now_ms = host.clock.unix_ms();
        if unix_ms(&time).abs_diff(now_ms) > TOLERANCE_MS {
            let message = format!(
                "does not match the node's clock, {}; correct the clock or the date",
                timestamp(now_ms)
            );

            return Err(refusal::invalid("time", timestamp(unix_ms(&time)), message));
        }

        if !is_clock_jump(cluster_ms, now_ms) {
            return Ok(status(cluster_ms, now_ms));
        }
        let command = Command::ConfirmTime(ConfirmTime { now_ms });
        let write = Write::new(&from, &request.request_id, request.validate_only, command);
        host.write(write, |state, _| Some(status(state.log_time_ms(), now_ms)))
            .await
    }
}
