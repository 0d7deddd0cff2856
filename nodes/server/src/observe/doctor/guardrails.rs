//! Checks that guardrails have data, that telemetry is kept, and that the stores have room.

use featureops_automation::guard::health;
use featureops_proto::internal::cut::Cut;
use featureops_serving::host::Host;
use featureops_state::State;
use featureops_state::telemetry::DROPS;
use featureops_text::format::plural;

use super::Finding;

/// Flags and environments that one check names.
const MAX_NAMED: usize = 5;
/// How long losses are reported.
const RECENT_MS: i64 = 15 * 60_000;

fn guardrails(state: &State, host: &Host) -> Option<Finding> {
    let guarded = Some(state.guarded_flags().len()).filter(|count| *count > 0)?;
    let blind = health::blind_flags(state);
    let lost = host.guards.lost();
    let (shown, left_out) = Cut::new(&blind, MAX_NAMED).into_parts();
    let named = shown.into_iter().filter_map(|stored_health| {
        Some(format!(
            "{}/{}: {}",
            stored_health.environment,
            stored_health.id,
            health::summary(&stored_health.value)?
        ))
    });

    let mut faults: Vec<String> = named.collect();
    faults.extend((left_out > 0).then(|| format!("{left_out} more flags")));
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

/// What an environment has lost recently, with each cause once.
fn losses(state: &State, environment: &str, now_ms: i64) -> Vec<String> {
    let mut losses = state.losses(environment, now_ms - RECENT_MS, now_ms);
    losses.dedup_by_key(|lost| lost.loss);
    let described = losses.iter().map(health::loss_text);
    described
        .map(|text| format!("{environment}: {text}"))
        .collect()
}

/// What helps against the points that an environment has dropped, by their results.
fn remedies(state: &State, environment: &str) -> Vec<&'static str> {
    let (counts, _) = state.telemetry_drops(environment);
    let dropped = DROPS
        .into_iter()
        .zip(counts)
        .filter(|(_, count)| *count > 0);
    let remedy = |(result, _): (&str, u64)| match result {
        "over_limit" | "cluster_over_limit" => Some("send fewer metric and span names"),
        "late" | "early" => Some("fix the senders' clocks"),
        "flags_over_limit" => Some("record fewer evaluations in each request"),
        "traces_over_limit" => {
            Some("keep traces short, and sample them by their id in the Collector")
        }
        "lost" => Some("check that the cluster has a quorum"),
        _ => None,
    };
    dropped.filter_map(remedy).collect()
}

fn telemetry(state: &State, now_ms: i64) -> Option<Finding> {
    let mut faults = Vec::new();
    for name in state.environments_after("", usize::MAX) {
        faults.extend(losses(state, &name, now_ms));
        if let Some(dropped) = health::dropped_telemetry(state, &name) {
            let mut remedies = remedies(state, &name);
            remedies.dedup();
            faults.push(format!("{name}: {dropped}: {}", remedies.join(", and ")));
        }
    }

    let remedy = "a flag is held while its guardrails lose data; for the counts, see 'featureops telemetry show'";
    let faults = Cut::new(faults, MAX_NAMED).lines();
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
    let now_ms = host.log_time_ms();
    host.replica.read(|state| {
        [
            Some(stores(state)),
            guardrails(state, host),
            telemetry(state, now_ms),
        ]
        .into_iter()
        .flatten()
        .collect()
    })
}
