//! One check per connector. None of them affects readiness.

use featureops_proto::v1::Connector;
use featureops_proto::v1::node_health::Check;

const REMEDY: &str =
    "check its server and settings; it retries by itself. 'featureops connector list' has details";

pub fn check(connector: Connector) -> Check {
    let Connector {
        id,
        healthy,
        lag_records,
        lag_seconds,
        failed,
        lost,
        last_error,
        ..
    } = connector;

    let mut detail =
        format!("lag {lag_records} records ({lag_seconds:.0} s), {failed} failed, {lost} lost");
    if connector.pending_erasures > 0 {
        detail = format!("{detail}, {} erasures pending", connector.pending_erasures);
    }
    if !last_error.is_empty() {
        detail = format!("{detail}; last error: {last_error}");
    }
    Check {
        name: id,
        ok: healthy,
        notice: healthy && (lost > 0 || connector.pending_erasures > 0),
        detail,
        remedy: if healthy { "" } else { REMEDY }.to_owned(),
    }
}
