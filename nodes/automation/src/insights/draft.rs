//! A draft beside everything that its environment learned before: what earlier experiments say of its metric, its traffic and its guardrails.

use std::collections::BTreeMap;

use featureops_decision::confidence::planned;
use featureops_decision::draft::{Draft, points, units_needed, units_to_plan};
use featureops_decision::estimator::ledger::baseline;
use featureops_decision::result::users::counted_in_ledger;
use featureops_proto::internal::words::ChecklistPoint;
use featureops_proto::v1::experiment_check::Point;
use featureops_proto::v1::{Experiment, ExperimentCheck, experiment};
use featureops_state::State;
use featureops_text::format::digits;

use super::traffic::Traffic;

/// Guardrails that are named.
const GUARDRAILS_TOLD: usize = 5;
/// Traffic to new arms when the experiment states no cap, in basis points.
const NEW_ARM_CAP: u32 = 2_000;
/// Error of all comparisons together.
const ALPHA: f64 = 0.05;

/// What somebody should look at before an experiment starts; `None` when there is no such experiment.
///
/// It learns only from the experiments on flags that the reader `sees`.
#[must_use]
pub fn check(
    state: &State,
    environment: &str,
    id: &str,
    lift: f64,
    sees: &dyn Fn(&str) -> bool,
) -> Option<ExperimentCheck> {
    let experiment = state.experiment(environment, id)?;
    let mut others = state.experiments(environment, "", usize::MAX);
    others.retain(|other| other.name != experiment.name && sees(&other.flag));

    // The newest first.
    others.sort_by_key(|other| {
        std::cmp::Reverse(
            other
                .start_time
                .as_ref()
                .map_or(0, featureops_proto::unix_ms),
        )
    });

    let started = |other: &&Experiment| other.start_time.is_some();
    let measured = others
        .iter()
        .filter(started)
        .find_map(|other| Some((other, history(state, other, &experiment)?)));

    let shares = shares(&experiment);
    let metric_name = state.metric_name(environment, &experiment.primary_metric);
    let mut draft = Draft {
        hypothesis: &experiment.hypothesis,
        metric: &metric_name,
        guardrails: experiment.guardrails.len(),
        shares: &shares,
        planned: planned(experiment.planned_units),
        lift,
        alpha: ALPHA,
        history: measured.map(|(_, found)| found),
    };

    // Without a planned size, the intervals are tuned to the traffic.
    let is_unplanned = draft.planned == planned(0);
    if is_unplanned {
        draft.planned = units_to_plan(draft.clone()).unwrap_or(draft.planned);
    }
    let needed = units_needed(&draft);
    let seen = others
        .iter()
        .filter(started)
        .find(|other| other.flag == experiment.flag);

    let duration = seen.zip(needed).and_then(|(seen, needed)| {
        let (environment, id) = place(seen)?;
        let view = state.experiment_view(environment, id)?;
        Traffic::of(state, environment, id, &view).days_of_all(needed)
    });

    let mut found = points(&draft, needed, duration.as_ref().map(|left| left.days));
    // A hypothesis may also name the metric by its key.
    let by_key =
        featureops_decision::draft::hypothesis(&experiment.hypothesis, &experiment.primary_metric);
    if let Some(point) = found.first_mut().filter(|_| !by_key.open) {
        *point = by_key;
    }
    for (point, needed) in found
        .iter_mut()
        .filter(|point| is_unplanned && point.id == ChecklistPoint::Size)
        .zip(needed)
    {
        point.open = false;
        point.text = format!(
            "a lift of {}% needs {} users for 80% power",
            digits(100.0 * lift, 6),
            featureops_text::format::count_text(needed.ceil() as u64)
        );
    }

    let mut check = ExperimentCheck {
        points: found
            .into_iter()
            .map(|point| Point {
                id: point.id.to_owned(),
                open: point.open,
                hint: hint(point.id, point.open).to_owned(),
                text: point.text,
            })
            .collect(),
        units: needed.map_or(0, |needed| needed.ceil() as u64),
        duration,
        guardrails: guardrails(&experiment, &others),
        measured_by: measured
            .map(|(other, _)| other.name.clone())
            .unwrap_or_default(),
        name: experiment.name.clone(),
    };

    if let Some(metric) = state.metric(environment, &experiment.primary_metric) {
        let parts = [&metric.numerator, &metric.denominator].into_iter();
        let parts = Vec::from_iter(parts.filter_map(|key| state.metric(environment, key)));
        let counted = featureops_text::internal::ratio::window_owner(&metric, &parts);
        let named = Experiment {
            primary_metric: metric_name,
            ..experiment
        };
        featureops_text::window::add_wait(&mut check, &named, counted);
    }
    Some(check)
}

/// How to follow a point on the command line.
fn hint(id: &str, is_open: bool) -> &'static str {
    match ChecklistPoint::of(id) {
        Some(ChecklistPoint::History) if is_open => "See `featureops design sample-size`.",
        Some(ChecklistPoint::Size) if is_open => "To plan more users, raise --planned-units.",
        _ => "",
    }
}

fn place(experiment: &Experiment) -> Option<(&str, &str)> {
    let name =
        featureops_proto::Name::parse(&experiment.name, featureops_proto::Collection::Experiments)
            .ok()?;
    Some((name.environment, name.id))
}

/// The draft's metric as another experiment had it: control's mean, and the variance of a unit.
fn history(state: &State, other: &Experiment, draft: &Experiment) -> Option<(f64, f64)> {
    let (environment, id) = place(other)?;
    let mut metrics = std::iter::once(&other.primary_metric)
        .chain(&other.secondary_metrics)
        .chain(other.guardrails.iter().map(|guardrail| &guardrail.metric));
    if !metrics.any(|metric| *metric == draft.primary_metric) {
        return None;
    }
    let view = state.experiment_view(environment, id)?;

    // Users who have not had time to convert would understate the mean.
    let inputs = counted_in_ledger(&view.inputs).ok()?.inputs;
    let metric = inputs
        .metrics
        .iter()
        .find(|metric| metric.metric == draft.primary_metric)?;

    baseline(&inputs, metric)
        .ok()?
        .filter(|(mean, variance)| *mean != 0.0 && *variance > 0.0)
}

/// Shares of the arms as their owner may make them: new ones share their cap.
fn shares(experiment: &Experiment) -> Vec<f64> {
    let count = experiment.arms.len().max(1) as f64;
    let new = experiment
        .arms
        .iter()
        .skip(1)
        .filter(|arm| !arm.established)
        .count() as f64;

    let cap = match experiment.policy() {
        experiment::Policy::Ramp => experiment
            .ramp_steps
            .last()
            .map_or(10_000, |step| step.basis_points),
        _ => experiment.new_arm_cap_basis_points.unwrap_or(NEW_ARM_CAP),
    };

    let each_new = if new > 0.0 {
        (f64::from(cap) / 10_000.0 / new).min(1.0 / count)
    } else {
        0.0
    };

    let rest = (1.0 - each_new * new) / (count - new);
    experiment
        .arms
        .iter()
        .enumerate()
        .map(|(at, arm)| {
            if at == 0 || arm.established {
                rest
            } else {
                each_new
            }
        })
        .collect()
}

/// What guards the other experiments and not this one.
fn guardrails(draft: &Experiment, others: &[Experiment]) -> Vec<String> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for guardrail in others.iter().flat_map(|other| &other.guardrails) {
        *counts.entry(&guardrail.metric).or_default() += 1;
    }
    let is_own = |metric: &str| {
        metric == draft.primary_metric
            || draft
                .guardrails
                .iter()
                .any(|guardrail| guardrail.metric == metric)
    };

    let mut found: Vec<(&str, usize)> = counts
        .into_iter()
        .filter(|(metric, _)| !is_own(metric))
        .collect();

    found.sort_by_key(|(metric, count)| (std::cmp::Reverse(*count), *metric));
    found
        .into_iter()
        .take(GUARDRAILS_TOLD)
        .map(|(metric, _)| metric.to_owned())
        .collect()
}
