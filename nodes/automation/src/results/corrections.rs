//! Notices when replacing loads contradict the result with which an experiment ended.

use featureops_decision::result::coverage::contradicts;
use featureops_decision::result::judge;
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::result_metric::Role;
use featureops_proto::v1::{HistorySums, MetricResult, MetricSums, ReplacedRows};
use featureops_state::State;
use featureops_state::results::JudgedPhase;
use featureops_text::internal::result::metric_key;

/// Whether a load has replaced rows from the time of an ended phase since its sums were read.
pub(super) fn has_unread_rows(state: &State, phase: &JudgedPhase, sums: &HistorySums) -> bool {
    let is_unread = |period: &featureops_proto::v1::ReplacedPeriod| {
        period.position >= sums.position
            && period.start_ms < phase.closed_ms
            && phase.start_ms < period.end_ms
    };
    (sums.at_end.is_some() || !sums.others_at_end.is_empty())
        && state.stored_revision::<ReplacedRows>().1 > sums.position
        && state
            .stored_in::<ReplacedRows>(&phase.environment, "")
            .any(|stored| stored.value.periods.iter().any(is_unread))
}

/// The results from these sums, for the metrics whose events replacing loads bring.
fn replaced_results(
    state: &State,
    phase: &JudgedPhase,
    metrics: &[MetricSums],
) -> Option<Vec<MetricResult>> {
    let replaced: Vec<&str> = metrics
        .iter()
        .filter(|sums| sums.unavailable.is_empty())
        .filter_map(|sums| sums.metric.as_ref())
        .filter(|metric| metric.replaced)
        .map(|metric| metric.metric.as_str())
        .collect();
    if replaced.is_empty() {
        return None;
    }

    let mut inputs = state
        .experiment_view(&phase.environment, &phase.experiment)?
        .inputs;
    let optimizer = inputs.optimizer.as_mut()?;
    if let Some(look) = &mut optimizer.last_look {
        look.sums = metrics.first().cloned();
    }
    optimizer.result.as_mut()?.history = Some(HistorySums {
        metrics: metrics.to_vec(),
        time_ms: state.log_time_ms(),
        ..HistorySums::default()
    });

    let mut results = judge(&inputs).ok()?.result.metrics;
    results.retain(|row| replaced.contains(&metric_key(row)));
    Some(results)
}

fn is_primary(row: &MetricResult) -> bool {
    row.metric
        .iter()
        .any(|metric| metric.role() == Role::Primary)
}

/// The metric's result when the experiment ended. The first call stores `present` as that result.
fn result_at_end<'a>(
    sums: &'a mut HistorySums,
    present: &MetricResult,
) -> Option<&'a MetricResult> {
    if is_primary(present) {
        return Some(sums.at_end.get_or_insert_with(|| present.clone()));
    }

    let is_same_metric = |row: &MetricResult| metric_key(row) == metric_key(present);
    if !sums.others_at_end.iter().any(is_same_metric) {
        sums.others_at_end.push(present.clone());
    }
    sums.others_at_end.iter().find(|row| is_same_metric(row))
}

/// Any change of the primary metric's result matters. Another metric matters only if it has become worse.
fn puts_decision_in_doubt(at_end: &MetricResult, present: &MetricResult) -> bool {
    let mut cells = at_end.cells.iter().zip(&present.cells);

    cells.any(|(earlier, later)| {
        contradicts(earlier, later) && (is_primary(present) || later.reading() == Reading::Worse)
    })
}

/// Compares a scan of an ended experiment with the first scan after its end.
pub(super) fn note(
    state: &State,
    phase: &JudgedPhase,
    sums: &mut HistorySums,
    scanned: &[MetricSums],
) {
    if phase.closed_ms == 0 || !phase.is_last {
        return;
    }
    let Some(mut results) = replaced_results(state, phase, scanned) else {
        return;
    };
    if results.is_empty() {
        return;
    }

    results.retain(|present| {
        result_at_end(sums, present).is_some_and(|at_end| puts_decision_in_doubt(at_end, present))
    });
    sums.corrected = results.into_iter().next();
}
