//! Tells a plan what loads have recorded about its events and exposures.

use std::collections::BTreeSet;

use featureops_history::plan::{MetricPlan, Subject};
use featureops_history::tables::coverage::{self, Loads};
use featureops_proto::v1::load_gap::Cause;
use featureops_proto::v1::{LoadGap, LoadedEvent, LoadedExperiment, ReplacedRows};
use featureops_state::State;
use featureops_state::loads::record_id;

fn loads_of(state: &State, environment: &str, event: &str) -> Option<Loads> {
    let added = state.stored::<LoadedEvent>(environment, &record_id(event));
    let replaced = state.stored::<ReplacedRows>(environment, &record_id(event));
    let began_by_adding = match (&added, &replaced) {
        (None, None) => return None,
        (Some(added), Some(replaced)) => {
            added.create_ms < replaced.create_ms
                || added
                    .value
                    .covered
                    .first()
                    .is_some_and(|first| first.start_ms != 0)
        }
        (added, _) => added.is_some(),
    };

    Some(Loads {
        added: added.map(|stored| stored.value).unwrap_or_default(),
        replaced: replaced.map(|stored| stored.value).unwrap_or_default(),
        began_by_adding,
    })
}

/// The loaded events whose tables have a column of visitors.
pub(super) fn linking_events(state: &State, environment: &str) -> Vec<String> {
    let added = state
        .stored_in::<LoadedEvent>(environment, "")
        .map(|stored| stored.value.event);
    let replaced = state
        .stored_in::<ReplacedRows>(environment, "")
        .map(|stored| stored.value.event);
    let events: BTreeSet<String> = added.chain(replaced).collect();
    events
        .into_iter()
        .filter(|event| {
            loads_of(state, environment, event).is_some_and(|loads| loads.has_visitors())
        })
        .collect()
}

fn skipped_exposures(state: &State, subject: &Subject) -> Option<LoadGap> {
    let skipped = state
        .stored::<LoadedExperiment>(&subject.environment, &subject.number.to_string())?
        .value
        .skipped?;
    (skipped.start_ms < subject.end_ms()).then_some(LoadGap {
        cause: Cause::NotLoaded.into(),
        experiment: subject.experiments.first()?.clone(),
        start_ms: skipped.start_ms,
        end_ms: skipped.end_ms,
        ..LoadGap::default()
    })
}

/// `callers_events` come with the query, so their loads do not matter.
pub(super) fn add(
    state: &State,
    subject: &Subject,
    metric: &mut MetricPlan,
    callers_events: &BTreeSet<String>,
) {
    let loads = |event: &str| {
        loads_of(state, &subject.environment, event).filter(|_| !callers_events.contains(event))
    };
    metric.coverage = coverage::of(metric, subject, &loads);
    metric.link_gaps = coverage::link_gaps(metric, subject, &loads);
    if let Some(gap) = skipped_exposures(state, subject) {
        metric.coverage.get_or_insert_default().gaps.push(gap);
    }
}
