//! Refuses a new guardrail of which nobody has said which way is better.
//!
//! The proposer checks this, so stored guardrails keep their settings and old log entries replay.

use featureops_proto::internal::PRODUCTION;
use featureops_proto::internal::series::has_known_direction;
use featureops_proto::log::PutRecord;
use featureops_proto::log::change_campaign::Change;
use featureops_proto::log::entry::Command;
use featureops_proto::v1::guard_rule::Source;
use featureops_proto::v1::{ExperimentGuard, Guard, GuardRule, GuardSettings, Guardrail, Metric};
use featureops_state::State;
use featureops_text::format::key_of;
use featureops_text::nearest::misspelt;
use tonic::Status;

use crate::names::{environment_of, record_of};
use crate::refusal::{self, Hinted as _};

const FIELD: &str = "guardrail";

/// Checks a command against the state to which it will be applied.
///
/// # Errors
/// It adds a guardrail without a direction, or starts an experiment that has one.
pub fn check(state: &State, command: &Command) -> Result<(), Status> {
    let stored_guardrails = |name: &str| {
        let stored = state.experiment(environment_of(name), key_of(name));
        stored
            .map(|experiment| experiment.guardrails)
            .unwrap_or_default()
    };

    match command {
        Command::PutRecord(put) => of_record(state, put),
        Command::StartRollout(start) => start
            .rollout
            .iter()
            .try_for_each(|rollout| of_rules(state, &rollout.name, &rollout.guardrails, &[])),
        Command::CreateExperiment(create) => create
            .experiment
            .iter()
            .try_for_each(|new| of_guardrails(state, &new.name, &new.guardrails, &[])),
        Command::UpdateExperiment(update) => update.experiment.iter().try_for_each(|new| {
            let old = stored_guardrails(&new.name);
            of_guardrails(state, &new.name, &new.guardrails, &old)
        }),
        Command::StartExperiment(start) => {
            of_guardrails(state, &start.name, &stored_guardrails(&start.name), &[])
        }
        Command::ChangeCampaign(change) => match &change.change {
            Some(Change::Create(new)) => of_guardrails(state, &change.name, &new.guardrails, &[]),
            _ => Ok(()),
        },
        _ => Ok(()),
    }
}

fn of_record(state: &State, put: &PutRecord) -> Result<(), Status> {
    let name = put.name.as_str();
    let environment = environment_of(name);

    if let Some(guard) = record_of::<Guard>(put) {
        let stored = state.stored::<Guard>(environment, key_of(name));
        let old = stored.map(|old| old.value.rules).unwrap_or_default();
        of_rules(state, name, &guard.rules, &old)
    } else if let Some(guard) = record_of::<ExperimentGuard>(put) {
        of_rules(state, name, &guard.rules, &[])
    } else if let Some(settings) = record_of::<GuardSettings>(put) {
        let [new, old] = [settings, state.guard_settings(environment)]
            .map(|settings| settings.defaults.unwrap_or_default().rules);
        of_rules(state, name, &new, &old)
    } else {
        Ok(())
    }
}

/// An experiment's or a campaign's guardrails take the directions of their metrics.
fn of_guardrails(
    state: &State,
    subject: &str,
    new: &[Guardrail],
    old: &[Guardrail],
) -> Result<(), Status> {
    new.iter()
        .filter(|guardrail| old.iter().all(|kept| kept.metric != guardrail.metric))
        .filter_map(|guardrail| state.metric(environment_of(subject), &guardrail.metric))
        .try_for_each(|metric| of_metric(&metric))
}

fn of_rules(
    state: &State,
    subject: &str,
    new: &[GuardRule],
    old: &[GuardRule],
) -> Result<(), Status> {
    let environment = environment_of(subject);
    new.iter()
        .filter(|rule| rule.higher_is_better.is_none() && rule.query.is_empty())
        .filter(|rule| !old.contains(rule))
        .try_for_each(
            |rule| match (rule.source(), state.metric(environment, &rule.metric)) {
                (Source::Telemetry, _) | (Source::Unspecified, None) => {
                    of_series(state, environment, rule)
                }
                (_, Some(metric)) => of_metric(&metric),
                // The state machine refuses an unknown metric.
                (Source::Outcomes, None) => Ok(()),
            },
        )
}

fn of_metric(metric: &Metric) -> Result<(), Status> {
    if !metric.direction_assumed {
        return Ok(());
    }

    let key = key_of(&metric.name);
    let problem = "has no direction, so a guardrail cannot tell harm from improvement; say in the metric whether higher or lower is better";
    let option = match environment_of(&metric.name) {
        PRODUCTION => String::new(),
        other => format!(" --environment {other}"),
    };
    let hint = format!(
        "if lower is better, first run 'featureops metric set {key} --direction lower{option}'"
    );
    Err(refusal::invalid(FIELD, key, problem).hint(hint))
}

fn of_series(state: &State, environment: &str, rule: &GuardRule) -> Result<(), Status> {
    let name = rule.metric.as_str();

    // An absolute limit without a direction is a maximum. The state machine refuses an empty name.
    if rule.bound.is_some() || name.is_empty() || has_known_direction(name) {
        return Ok(());
    }

    let metrics = state.metrics(environment, "", usize::MAX);
    let keys = metrics.iter().map(|metric| key_of(&metric.name));
    let question = misspelt(name, keys.filter(|key| *key != name))
        .map(|meant| format!("; did you mean '{meant}'?"))
        .unwrap_or_default();

    let problem = format!(
        "is read from telemetry, and has no known direction; say whether higher or lower is better, or define a metric of that name{question}"
    );
    let hint = format!("for telemetry, add the option lower or higher, as in {name}:lower");
    Err(refusal::invalid(FIELD, name, problem).hint(hint))
}
