//! Names the relays that have dropped events or stopped reporting.

use featureops_proto::v1::RelayStatus;
use featureops_text::format::plural;

use super::Finding;
use crate::host::Host;

/// A relay reports every five minutes.
const SILENT_MS: i64 = 15 * 60_000;
const NAMED: usize = 5;

/// It only warns, because a relay that was killed with its machine is remembered for a day.
pub(super) fn finding(host: &Host) -> Option<Finding> {
    let (all, now_ms) = host.replica.read(|state| {
        let of = |environment: &String| state.stored_in::<RelayStatus>(environment, "").collect::<Vec<_>>();
        let environments =
            if state.stored_count::<RelayStatus>() > 0 { state.environments() } else { Vec::new() };
        (environments.iter().flat_map(of).collect::<Vec<_>>(), state.log_time_ms())
    });
    let problems = all.iter().filter_map(|own| match (&own.value, now_ms - own.update_ms) {
        (RelayStatus { name, .. }, ms @ SILENT_MS..) => {
            Some(format!("{name} has not reported for {} minutes", ms / 60_000))
        }
        (RelayStatus { name, dropped_events: count @ 1.., .. }, _) => Some(format!(
            "{name} has dropped {} since its start, and its log says why",
            plural(*count, "event")
        )),
        _ => None,
    });
    let detail = match problems.take(NAMED).collect::<Vec<_>>().join("; ") {
        none if none.is_empty() => {
            format!("{} reported within the last {} minutes", all.len(), SILENT_MS / 60_000)
        }
        problems => format!("warning: {problems}"),
    };
    (!all.is_empty()).then(|| Finding::note("relays", detail))
}
