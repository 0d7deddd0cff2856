//! Tells the cluster which secrets and applications a relay has served.

use std::sync::Arc;
use std::time::Duration;

use featureops_core::access::reports;
use featureops_proto::v1::{ReportRelayRequest, UsesReport};

use super::Relay;
use crate::host::Host;

const RETRY: Duration = Duration::from_secs(5);

/// Returns whether the cluster has recorded the report.
async fn send(relay: &Relay, report: UsesReport) -> bool {
    let request = ReportRelayRequest {
        parent: relay.parent(),
        uses: Some(UsesReport {
            relay_id: relay.folder.id().to_owned(),
            starts: relay.folder.starts(),
            ..report
        }),
        ..Default::default()
    };
    relay.upstream.report(request).await.is_ok()
}

pub(super) async fn keep_reporting(relay: Arc<Relay>, host: Arc<Host>) {
    reports::keep_reporting(&host, RETRY, |report| send(&relay, report)).await;
}

pub(super) async fn report_last(relay: &Relay, host: &Host) {
    reports::report_last(host, |report| send(relay, report)).await;
}
