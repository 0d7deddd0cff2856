//! The sums that judge experiments, for all that are due at once.

mod export;

use std::sync::Arc;

use featureops_evaluation::UnitKey;
use featureops_history::internal::{self, Scorecard, Summed};
use featureops_history::plan::{MetricPlan, Subject};
use featureops_history::source::Progress;
use featureops_proto::v1::result_metric::Role;
use featureops_proto::v1::{ExcludedSegment, MetricSums, ResultMetric};
use featureops_proto::{Collection, Name};
use featureops_state::State;

use super::question::{Phase, new_plan, of_experiment};
use super::{History, audience, gaps_of_result, ledger};

/// A phase of an experiment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Wanted {
    pub number: u32,
    pub generation: u32,
    /// Only the guardrails, followed beyond the stop.
    pub after_stop: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Failure {
    /// A file cannot be read now, or the work was cancelled.
    Unreadable(String),
    /// The history will never have the whole phase, or the phase is too large for it.
    Gap(String),
}

/// What turns a scorecard's sums into the answer.
struct Asked {
    phase: Phase,
    /// Each with the reason why it is not in the scorecard's plan, if it is not.
    metrics: Vec<(ResultMetric, Option<String>)>,
    excluded: Vec<ExcludedSegment>,
}

fn prepare(state: &State, key: &UnitKey, wanted: Wanted) -> Result<(Scorecard, Asked), Failure> {
    let unknown = || Failure::Gap("the experiment no longer has this phase".to_owned());
    let experiment = state
        .experiment_by_number(wanted.number)
        .ok_or_else(unknown)?;
    let name = Name::parse(&experiment.name, Collection::Experiments).map_err(|_| unknown())?;
    let at = state
        .phase_spans(wanted.number)
        .iter()
        .position(|span| span.id == wanted.generation);

    let (mut subject, phase) =
        of_experiment(state, name, at.ok_or_else(unknown)? as u32 + 1).map_err(|_| unknown())?;
    subject.after_stop = wanted.after_stop;
    if state.history_header().is_none() {
        return Err(Failure::Gap("the history is off".to_owned()));
    }
    let mut listed = state
        .result_inputs(wanted.number, wanted.generation)
        .ok_or_else(unknown)?
        .metrics;

    let followed_minutes = listed
        .iter()
        .flat_map(|metric| [metric.start_minutes, metric.window_minutes])
        .collect();

    listed.retain(|metric| !wanted.after_stop || metric.role() == Role::Guardrail);
    let mut plans = Vec::new();
    let mut metrics = Vec::new();
    for metric in listed {
        let find = |key: &str| state.metric(&subject.environment, key);
        let definition =
            find(&metric.metric).ok_or_else(|| "its definition was deleted".to_owned());
        let plan =
            definition.and_then(|definition| MetricPlan::new(&definition, (&[], None), &find));
        metrics.push((metric, plan.map(|plan| plans.push(plan)).err()));
    }

    let optimizer = phase.inputs.optimizer.as_ref();
    let limit_seconds = optimizer.and_then(|optimizer| optimizer.follow_up.as_ref()?.limit_seconds);
    let mut plan = new_plan(state, subject, plans, &Default::default());
    let (users, excluded) = audience::of_result(state, key, &plan.subject);
    plan.audience = users;
    let planned = metrics
        .iter()
        .filter(|(_, unavailable)| unavailable.is_none());
    for (metric_plan, (metric, _)) in plan.metrics.iter_mut().zip(planned) {
        metric_plan.wait_for_settled_rows(metric.role() == Role::Guardrail);
    }
    if let Some(gap) = gaps_of_result(state, &plan).into_iter().next() {
        return Err(Failure::Gap(gap.text));
    }

    let scorecard = Scorecard {
        plan,
        has_primary: metrics
            .first()
            .is_some_and(|(metric, why)| metric.role() == Role::Primary && why.is_none()),
        followed_minutes,
        limit_minutes: limit_seconds.map(|seconds| u32::try_from(seconds / 60).unwrap_or(0)),
        confirmation_ms: optimizer
            .and_then(|optimizer| Some(optimizer.confirmation.as_ref()?.start_ms)),
    };

    Ok((
        scorecard,
        Asked {
            phase,
            metrics,
            excluded,
        },
    ))
}

fn finish(
    state: &State,
    subject: &Subject,
    asked: Asked,
    summed: Summed,
) -> Result<Vec<MetricSums>, Failure> {
    if let Some(file) = summed.unreadable.into_iter().next() {
        return Err(Failure::Unreadable(file.text));
    }
    if let Some(text) = ledger::missing_users(state, subject, &asked.phase, summed.enrolled) {
        return Err(Failure::Gap(text));
    }
    let mut excluded = asked.excluded;
    let counted = excluded
        .iter_mut()
        .filter(|segment| segment.unavailable.is_empty());
    for (segment, users) in counted.zip(summed.excluded) {
        segment.users = users;
    }

    let mut computed = summed.metrics.into_iter();
    let sums = |(metric, unavailable): (ResultMetric, Option<String>)| {
        let sums = match unavailable {
            Some(unavailable) => MetricSums {
                unavailable,
                ..MetricSums::default()
            },
            None => computed.next().unwrap_or_else(|| MetricSums {
                unavailable: "the history returned no sums for it".to_owned(),
                ..MetricSums::default()
            }),
        };

        MetricSums {
            metric: Some(metric),
            excluded_segments: excluded.clone(),
            ..sums
        }
    };

    Ok(asked.metrics.into_iter().map(sums).collect())
}

impl History {
    /// For each phase, the sums of its scorecard's metrics in their order. It blocks.
    pub(crate) fn sums(
        &self,
        state: &State,
        key: &UnitKey,
        wanted: &[Wanted],
        progress: Arc<Progress>,
    ) -> Vec<Result<Vec<MetricSums>, Failure>> {
        let mut scorecards = Vec::new();
        let add = |wanted: &Wanted| {
            let (scorecard, asked) = prepare(state, key, *wanted)?;
            scorecards.push(scorecard);
            Ok(asked)
        };

        let asked: Vec<Result<Asked, Failure>> = wanted.iter().map(add).collect();
        let mut found = match self.scan(state, &scorecards, progress) {
            Ok(found) => scorecards.iter().zip(found),
            Err(failure) => {
                return asked
                    .into_iter()
                    .map(|prepared_request| prepared_request.and(Err(failure.clone())))
                    .collect();
            }
        };

        let answer = |asked: Result<Asked, Failure>| {
            let asked = asked?;
            let (scorecard, summed) = found
                .next()
                .ok_or_else(|| Failure::Unreadable("it was not read".to_owned()))?;
            finish(
                state,
                &scorecard.plan.subject,
                asked,
                summed.map_err(Failure::Gap)?,
            )
        };

        asked.into_iter().map(answer).collect()
    }

    fn scan(
        &self,
        state: &State,
        scorecards: &[Scorecard],
        progress: Arc<Progress>,
    ) -> Result<Vec<Result<Summed, String>>, Failure> {
        let subjects = || scorecards.iter().map(|scorecard| &scorecard.plan.subject);
        let start_ms = subjects().map(|subject| subject.span.opened_ms).min();
        let period = subjects()
            .map(Subject::period)
            .reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
        let Some((start_ms, period)) = start_ms.zip(period) else {
            return Ok(Vec::new());
        };
        let source = self.open(state, start_ms, period, progress);
        let mut source =
            source.map_err(|status| Failure::Unreadable(status.message().to_owned()))?;
        if subjects().any(Subject::lacks_ledger) {
            super::add_older_sign_ins(&mut source, state, period.0);
        }
        internal::sums(&source, scorecards).map_err(Failure::Unreadable)
    }
}
