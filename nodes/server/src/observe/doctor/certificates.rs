//! Checks the node's certificates: whether they are in use, their names and their expiry.

use featureops_proto::internal::units::DAY_MS;
use featureops_proto::timestamp_if_set;
use featureops_serving::transport::tls::Tls;
use featureops_serving::transport::tls::peers::PeerTls;

use super::Finding;

/// Days that a certificate should still be good for.
pub(super) const DAYS_MIN: i64 = 14;

/// Checks that this node's certificate matches its advertised name, and when it expires.
///
/// Each node reports only its own. A connection outlives a renewal, so what a peer once presented may be outdated.
pub fn between_nodes(tls: &PeerTls, advertised: &str, now_ms: i64) -> Finding {
    let (soon, detail) = expiry(tls.expires_ms(), now_ms);
    let unused = tls.fault().map(|why| {
        format!("the new files were rejected and the previous ones remain in use: {why}")
    });
    let misnamed = tls.lacks_name(advertised).map(|host| {
        format!("this node's is not valid for '{host}', its advertised host, so peers reject it")
    });
    let faults: Vec<String> = unused.into_iter().chain(misnamed).chain(soon).collect();
    Finding::advice(
        "peer certificate",
        (!faults.is_empty()).then(|| faults.join("; ")),
        detail,
        "replace the node's peer_tls.cert and peer_tls.key, with its advertised host (advertise, or else \
         peer_listen) in subjectAltName; they are reloaded within seconds, or on SIGHUP",
    )
}

/// The days until expiry, and a description.
pub(super) fn ends_text(end_ms: i64, now_ms: i64) -> (i64, String) {
    let days = end_ms.saturating_sub(now_ms).div_euclid(DAY_MS);
    let text = timestamp_if_set(end_ms)
        .map(|time| time.to_string())
        .unwrap_or_default();
    (
        days,
        match days < 0 {
            true => format!(
                "expired {text}, {} days ago",
                now_ms.saturating_sub(end_ms) / DAY_MS
            ),
            false => format!("expires {text}, in {days} days"),
        },
    )
}

/// A fault if the certificate expires soon, and a description.
fn expiry(end_ms: Option<i64>, now_ms: i64) -> (Option<String>, String) {
    let Some(end_ms) = end_ms else {
        return (None, "in use; its expiry date cannot be read".to_owned());
    };
    let (days, text) = ends_text(end_ms, now_ms);
    ((days < DAYS_MIN).then(|| text.clone()), text)
}

/// When the listeners' certificate expires.
pub fn of_listeners(tls: &Tls, now_ms: i64) -> Finding {
    let (soon, detail) = expiry(tls.expires_ms(), now_ms);
    let fault = tls.fault().map(|why| {
        format!("the new files were rejected and the previous ones remain in use: {why}")
    });
    Finding::advice(
        "certificate",
        fault.or(soon),
        detail,
        "replace tls.cert and tls.key; they are reloaded within seconds, or on SIGHUP",
    )
}
