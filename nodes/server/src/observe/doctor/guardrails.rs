//! Checks that guardrails have data, that telemetry is kept, and that the stores have room.

use featureops_automation::guard::health;
use featureops_serving::host::Host;
use featureops_state::State;
use featureops_text::format::plural;
use featureops_text::internal::cut::Cut;

use super::Finding;

/// Flags and environments that one check names.
const MAX_NAMED: usize = 5;
/// How long lost outcomes are reported.
const RECENT_MS: i64 = 15 * 60_000;

fn guardrails(state: &State, host: &Host) -> Option<Finding> {
    let guarded = Some(state.guarded_flags().len()).filter(|count| *count > 0)?;
    let blind = health::blind_flags(state);
    let lost = host.guards.lost();
    let named = blind.iter().take(MAX_NAMED).filter_map(|stored_health| {
        Some(format!(
            "{}/{}: {}",
            stored_health.environment,
            stored_health.id,
            health::summary(&stored_health.value)?
        ))
    });

    let mut faults: Vec<String> = named.collect();
    faults.extend(
        (blind.len() > MAX_NAMED).then(|| format!("{} more flags", blind.len() - MAX_NAMED)),
    );
    let is_recent = lost.outcomes > 0 && state.log_time_ms() - lost.last_ms < RECENT_MS;
    faults.extend(
        is_recent.then(|| format!("this node was too busy to sum {} events", lost.outcomes)),
    );
    Some(Finding::advice(
        "guardrails",
        (!faults.is_empty()).then(|| faults.join(". ")),
        format!("{} guarded", plural(guarded as u64, "flag")),
        "these flags are not protected, and their automatic growth is held; see 'featureops guardrail get FLAG'",
    ))
}

fn telemetry(state: &State) -> Option<Finding> {
    let environments = state.environments_after("", usize::MAX);
    let dropped = environments.iter().filter_map(|name| {
        Some(format!(
            "{name}: {}",
            health::dropped_telemetry(state, name)?
        ))
    });
    let faults = Cut::new(dropped, MAX_NAMED).lines();
    let remedy = "series that a guardrail names have their own room; send fewer metric and span names, or fix the senders' \
                  clocks (featureops telemetry show)";
    (!faults.is_empty())
        .then(|| Finding::advice("telemetry", Some(faults.join("; ")), String::new(), remedy))
}

fn stores(state: &State) -> Finding {
    let usage = state.store_usage();
    let [total, budget, records, aggregates, decisions] = [
        usage.total(),
        usage.budget,
        usage.records,
        usage.aggregates,
        usage.decisions,
    ]
    .map(|bytes| bytes >> 20);
    let detail = format!(
        "{total} of {budget} MiB: records and models {records}, telemetry and usage {aggregates}, decisions {decisions}"
    );
    let is_near =
        usage.total() > usage.budget / 100 * 85 || usage.records > usage.budget / 100 * 45;
    let remedy = "when the budget is full, the oldest telemetry and decision inputs are dropped, and at half of it new records are \
                  refused; raise it with 'featureops budget set --stores'";
    Finding::advice("stores", is_near.then(|| detail.clone()), detail, remedy)
}

pub(super) fn findings(host: &Host) -> Vec<Finding> {
    host.replica.read(|state| {
        [
            Some(stores(state)),
            guardrails(state, host),
            telemetry(state),
        ]
        .into_iter()
        .flatten()
        .collect()
    })
}
