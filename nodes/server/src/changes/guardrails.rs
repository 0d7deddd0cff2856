//! Lets a request's guardrails read the metrics that its earlier operations write.

use featureops_proto::log::SetMetric;
use featureops_proto::log::entry::Command;
use featureops_proto::v1::GuardRule;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_state::State;
use featureops_text::format::key_of;

use super::expand::Expanded;
use crate::caller::Caller;
use crate::services::guardrail::pinned;

/// Gives each guardrail the source and direction that it has after the metrics before it. Its handler sees only the
/// present state, and would take a new metric for telemetry.
pub fn after_metrics(caller: &Caller, before: &State, mut all: Vec<Expanded>) -> Vec<Expanded> {
    let mut with_metrics = None::<State>;
    for Expanded { operation, .. } in &mut all {
        if let Operation::SetMetric(set) = operation {
            let command = Command::SetMetric(SetMetric {
                metric: set.metric.clone(),
                etag: set.etag.clone(),
            });

            // The rehearsal of the whole request reports a refusal.
            let state = with_metrics.get_or_insert_with(|| before.clone());
            state.rehearse_step(&caller.principal, &command).ok();
        } else if let Some(state) = &with_metrics {
            pin(state, &caller.environment, operation);
        }
    }

    all
}

fn pin(state: &State, environment: &str, operation: &mut Operation) {
    let pin_rules = |rules: &mut Vec<GuardRule>| {
        *rules = pinned(state, environment, std::mem::take(rules));
    };

    match operation {
        Operation::SetGuard(set) => {
            if let Some(guard) = &mut set.guard {
                *guard = state.pinned_guard(environment, key_of(&guard.name), guard.clone());
            }
        }
        Operation::SetExperimentGuard(set) => {
            if let Some(guard) = &mut set.guard {
                pin_rules(&mut guard.rules);
            }
        }
        Operation::SetGuardSettings(set) => {
            let settings = set.settings.as_mut();
            if let Some(defaults) = settings.and_then(|given| given.defaults.as_mut()) {
                pin_rules(&mut defaults.rules);
            }
        }
        _ => {}
    }
}
