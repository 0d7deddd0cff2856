//! What is wrong with the cluster's relays, and a relay's checks of itself.

use std::collections::BTreeSet;

use featureops_proto::timestamp;
use featureops_proto::v1::node_health::Check;
use featureops_proto::v1::{ClusterRelay, RelayStatus};
use featureops_serving::host::Host;
use featureops_serving::relay::Relay;
use featureops_state::State;
use featureops_text::format::plural;

use super::{Finding, capacity, certificates, some_of, tokens};

/// A relay reports every five minutes.
const SILENT_MS: i64 = 15 * 60_000;

/// Those that have been silent for longest come first.
pub fn listed(state: &State) -> Vec<ClusterRelay> {
    let valid_keys: BTreeSet<String> = match state.stored_count::<RelayStatus>() {
        0 => return Vec::new(),
        _ => state
            .tokens("", usize::MAX)
            .into_iter()
            .filter(|token| !token.expired)
            .flat_map(|token| crate::services::token::key_ids(&token))
            .collect(),
    };

    let mut all = Vec::from_iter(state.all_stored::<RelayStatus>());
    all.sort_by_key(|stored| stored.update_ms);
    let relays = all.into_iter().map(|stored| {
        let RelayStatus {
            name,
            key_id,
            failing_checks,
            ..
        } = stored.value;

        let silence_ms = state.log_time_ms() - stored.update_ms;
        let fault = if state.has_tokens() && !key_id.is_empty() && !valid_keys.contains(&key_id) {
            "has a token that was revoked or has expired".to_owned()
        } else if silence_ms >= SILENT_MS {
            format!("has not reported for {} minutes", silence_ms / 60_000)
        } else if failing_checks.is_empty() {
            String::new()
        } else {
            format!("fails its check of {:.200}", failing_checks.join(" and "))
        };

        ClusterRelay {
            name,
            id: stored.id,
            environment: stored.environment,
            report_time: Some(timestamp(stored.update_ms)),
            fault,
        }
    });

    relays.collect()
}

pub(super) fn finding(state: &State) -> Option<Finding> {
    let relays = Some(listed(state)).filter(|relays| !relays.is_empty())?;
    let faults = relays
        .iter()
        .filter(|relay| !relay.fault.is_empty())
        .map(|relay| format!("{} {}", relay.name, relay.fault));

    let drops = state
        .all_stored::<RelayStatus>()
        .map(|stored| stored.value)
        .filter(|relay| relay.dropped_events > 0)
        .map(|relay| {
            format!(
                "{} has dropped {} since its start, and its log says why",
                relay.name,
                plural(relay.dropped_events, "event")
            )
        });

    let detail = match some_of(drops) {
        Some(drops) => format!("warning: {drops}"),
        None => format!(
            "{} reported within the last {} minutes",
            relays.len(),
            SILENT_MS / 60_000
        ),
    };

    let remedy = "read the relay's log, because one that is cut off misses trips; if it is gone, run 'featureops cluster remove --relay NAME'";
    Some(Finding::advice("relays", some_of(faults), detail, remedy))
}

pub fn checks_of_relay(host: &Host, relay: &Relay) -> Vec<Check> {
    let health = relay.health.lock().clone();
    let findings = [
        Finding::advice(
            "relay token",
            health.refusal,
            "accepted".to_owned(),
            "write a valid token to the relay's token file",
        ),
        Finding::advice(
            "saved rules",
            health.unsaved_rules,
            "on disk".to_owned(),
            "make the relay's folder writable",
        ),
    ];

    findings
        .into_iter()
        .chain(capacity::disk(host))
        .chain(tokens::finding(host))
        .chain(
            host.tls
                .as_ref()
                .map(|tls| certificates::of_listeners(tls, host.clock.unix_ms())),
        )
        .map(Finding::check)
        .collect()
}
