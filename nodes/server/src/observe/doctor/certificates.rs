//! Checks the node's certificates: whether they are in use, their names and their expiry.

use featureops_proto::internal::units::DAY_MS;
use featureops_proto::timestamp_if_set;
use featureops_serving::transport::tls::Tls;
use featureops_serving::transport::tls::peers::PeerTls;

use super::Finding;

/// Days that a certificate should still be good for.
pub(super) const DAYS_MIN: i64 = 14;

/// Checks that this node's certificate matches its advertised name, and when it and its peers' certificates
/// expire.
pub fn between_nodes(tls: &PeerTls, advertised: &str, now_ms: i64) -> Finding {
    let own_expiry = ("this node's".to_owned(), tls.expires_ms());
    let shown = tls
        .shown()
        .into_iter()
        .map(|(address, end_ms)| (format!("that of {address}"), Some(end_ms)));

    let all: Vec<(String, Option<i64>)> = std::iter::once(own_expiry).chain(shown).collect();
    let told = |(whose, end_ms): &(String, Option<i64>)| match end_ms {
        Some(end_ms) => format!("{whose} {}", ends_text(*end_ms, now_ms).1),
        None => format!("cannot read when {whose} expires"),
    };

    let is_soon = |(_, end_ms): &&(String, Option<i64>)| {
        end_ms.is_some_and(|end_ms| ends_text(end_ms, now_ms).0 < DAYS_MIN)
    };
    let soon: Vec<String> = all.iter().filter(is_soon).map(told).collect();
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
        all.iter().map(told).collect::<Vec<_>>().join("; "),
        "replace that node's peer_tls.cert and peer_tls.key, with its advertised host (advertise, or else \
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

/// When the listeners' certificate expires.
pub fn of_listeners(tls: &Tls, now_ms: i64) -> Finding {
    let ends = tls.expires_ms().map(|end_ms| ends_text(end_ms, now_ms));
    let fault = tls.fault().map(|why| {
        format!("the new files were rejected and the previous ones remain in use: {why}")
    });
    let soon = ends
        .as_ref()
        .filter(|(days, _)| *days < DAYS_MIN)
        .map(|(_, text)| text.clone());
    let detail = ends.map_or_else(
        || "in use; its expiry date cannot be read".to_owned(),
        |(_, text)| text,
    );
    Finding::advice(
        "certificate",
        fault.or(soon),
        detail,
        "replace tls.cert and tls.key; they are reloaded within seconds, or on SIGHUP",
    )
}
