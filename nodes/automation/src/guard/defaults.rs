//! The guardrails that an environment gives its rollouts and experiments.

use std::collections::BTreeMap;

use featureops_guard::{ALL_TRAFFIC, suggest};
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::v1::GuardRule;
use featureops_proto::v1::guard_rule::Source;
use featureops_state::State;
use featureops_state::telemetry::HOURLY;

/// The environment's own defaults, or else those that suit its telemetry. Without any telemetry in the last day, only
/// those that read something else.
#[must_use]
pub fn effective(state: &State, environment: &str) -> Vec<GuardRule> {
    let mut events = BTreeMap::<&str, f64>::new();
    for point in state.metric_points(
        &HOURLY,
        &[environment, ALL_TRAFFIC],
        state.log_time_ms() - DAY_MS,
    ) {
        *events.entry(point.metric).or_default() += point.n;
    }

    match state
        .guard_settings(environment)
        .defaults
        .filter(|defaults| !defaults.rules.is_empty())
    {
        Some(mut defaults) => {
            defaults.rules.retain(|rule| {
                !events.is_empty() || rule.source() == Source::Outcomes || !rule.query.is_empty()
            });
            defaults.rules
        }
        // Logs are no requests: healthy traffic may write none, so a guardrail on them would wait for ever.
        None => suggest::guardrails(&Vec::from_iter(
            events
                .into_iter()
                .filter(|(name, _)| *name != "log.error")
                .map(|(name, events)| (name.to_owned(), events)),
        )),
    }
}
