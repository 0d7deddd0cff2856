//! What segment discovery, uplift models and impact assessments read from the history.

use std::cmp::Reverse;
use std::sync::Arc;

use featureops_evaluation::UnitKey;
use featureops_history::behavior::{Behavior, MAX_EVENTS, explore};
use featureops_history::plan::Measure;
use featureops_history::sample::{self, Sample};
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::v1::metric::{Aggregation, Kind};
use featureops_proto::v1::{Experiment, Metric, QueryExperimentRequest};
use featureops_state::State;
use tonic::Status;

use super::{History, OwnEvents, Question, unavailable};

/// How far a design looks back.
const BEHAVIOR_MS: i64 = 14 * DAY_MS;

/// Whether the history has the experiment's users from its start. Loaded exposures may be older than the history itself.
#[must_use]
pub fn covers(state: &State, experiment: &Experiment) -> bool {
    let start_ms = state
        .phase_spans(experiment.number)
        .last()
        .map(|span| span.generation.opened_ms);
    state
        .history_header()
        .zip(start_ms)
        .is_some_and(|(header, start_ms)| {
            experiment.external.is_some() || header.start_ms <= start_ms
        })
}

impl History {
    /// All of an experiment's users with their kept attributes and their value of a metric, also those whose window is
    /// open. To compare variants, take only those whom the result counts, with `ResultUsers`. It blocks.
    ///
    /// # Errors
    /// Events are missing, so a finding could be wrong.
    pub fn sample(
        &self,
        (state, key): (&State, &UnitKey),
        experiment: &Experiment,
        metric: &str,
        named: &[String],
    ) -> Result<Sample, Status> {
        let request = QueryExperimentRequest {
            name: experiment.name.clone(),
            metrics: vec![metric.to_owned()],
            ..Default::default()
        };

        let mut question = Question::new(state.clone(), key, request, OwnEvents::default())?;
        let is_guardrail = metric != experiment.primary_metric
            && experiment
                .guardrails
                .iter()
                .any(|guardrail| guardrail.metric == metric);
        for metric_plan in &mut question.plan.metrics {
            metric_plan.wait_for_settled_rows(is_guardrail);
        }

        let source = question.open(self, Arc::default())?;
        let sample = sample::sample(&source, &question.plan, named).map_err(unavailable)?;
        match question
            .gaps()
            .into_iter()
            .chain(question.load_gaps())
            .chain(source.gaps())
            .next()
        {
            Some(gap) => Err(unavailable(format!(
                "the history is incomplete for this experiment; {}",
                gap.text
            ))),
            None => Ok(sample),
        }
    }

    /// What users did in the last two weeks on their way to a goal. `steps` are metric keys; without any, they are found. It blocks.
    #[must_use]
    pub fn behavior(
        &self,
        state: &State,
        environment: &str,
        goal: &Metric,
        steps: &[String],
    ) -> Option<Behavior> {
        self.read_behavior(state, environment, goal, steps).ok()
    }

    /// What users did on their way to a goal, or the cause if the history cannot tell.
    pub(crate) fn read_behavior(
        &self,
        state: &State,
        environment: &str,
        goal: &Metric,
        steps: &[String],
    ) -> Result<Behavior, Status> {
        let event_of = |step: &String| {
            state
                .metric(environment, step)
                .map_or_else(|| step.clone(), |metric| metric.event_name().to_owned())
        };

        let (goal, steps) = match goal.steps.last() {
            Some(last) => (
                &Metric {
                    event: event_of(last),
                    aggregation: 0,
                    ..goal.clone()
                },
                goal.steps.as_slice(),
            ),
            None if goal.kind() == Kind::Ratio
                || goal.aggregation() != Aggregation::Unspecified =>
            {
                return Err(unavailable("the metric is no sum of one event"));
            }
            None => (goal, steps),
        };

        let mut received = state.received_events(environment).events;
        received.retain(|event| !event.name.starts_with('('));
        received.sort_by_key(|event| Reverse(event.received));
        let events: Vec<String> = match steps {
            [] => received
                .into_iter()
                .take(MAX_EVENTS)
                .map(|event| event.name)
                .collect(),
            steps => steps.iter().take(MAX_EVENTS).map(event_of).collect(),
        };

        let since_ms = state.log_time_ms() - BEHAVIOR_MS;
        let source = self.open(state, i64::MAX, (since_ms, i64::MAX), Arc::default())?;
        let behavior = explore(
            &source,
            (environment, since_ms),
            &Measure::new(goal, &[]).map_err(unavailable)?,
            (&events, !steps.is_empty()),
        );

        match source.gaps().pop() {
            Some(gap) => Err(unavailable(gap.text)),
            None => behavior.map_err(unavailable),
        }
    }
}
