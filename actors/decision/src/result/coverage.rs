//! What a result says about the loads that its metrics rest on.

use featureops_proto::internal::number::lift as percent;
use featureops_proto::internal::units::MINUTE_MS;
use featureops_proto::internal::words::FindingId;
use featureops_proto::timestamp;
use featureops_proto::v1::load_coverage::Basis;
use featureops_proto::v1::load_gap::Cause;
use featureops_proto::v1::result_metric::Role;
use featureops_proto::v1::{
    DecisionInputs, HistorySums, LoadCoverage, LoadGap, MetricCell, MetricSums, ResultNote,
};

use crate::inputs::metric_name;
use crate::loads::has_gaps;

/// Whether a metric lacks rows, columns or corrections that a load could bring.
pub(crate) fn is_incomplete(sums: &MetricSums) -> bool {
    has_gaps(sums)
        || sums
            .coverage
            .as_ref()
            .is_some_and(|coverage| !coverage.event_with_short_period.is_empty())
}

fn minute_text(time_ms: i64) -> String {
    timestamp(time_ms - time_ms.rem_euclid(MINUTE_MS)).to_string()
}

/// Why a period has to be loaded again.
#[must_use]
pub fn gap_text(gap: &LoadGap) -> String {
    let LoadGap { event, column, .. } = gap;
    let period = format!(
        "from {} until {}",
        minute_text(gap.start_ms),
        minute_text(gap.end_ms + MINUTE_MS - 1)
    );
    match gap.cause() {
        _ if event.is_empty() => format!("no load has covered the exposures {period}"),
        Cause::NotLoaded | Cause::Unspecified => format!("no load has covered '{event}' {period}"),
        Cause::MissingColumn => {
            format!("the rows of '{event}' {period} were loaded without the column {column}")
        }
        Cause::Unsettled => {
            format!("the rows of '{event}' {period} were last loaded while they could still change")
        }
    }
}

/// The warnings about one metric's loads.
pub(super) fn warnings(inputs: &DecisionInputs, sums: &MetricSums) -> Vec<ResultNote> {
    let (Some(coverage), Some(metric)) = (&sums.coverage, &sums.metric) else {
        return Vec::new();
    };
    let warning = |gap: &LoadGap| {
        let id = match gap.cause() {
            Cause::NotLoaded | Cause::Unspecified => FindingId::SkippedLoad.as_str(),
            Cause::MissingColumn => FindingId::MissingColumn.as_str(),
            Cause::Unsettled => FindingId::UnsettledRows.as_str(),
        };

        let rows = if gap.event.is_empty() {
            "exposures"
        } else {
            "events"
        };

        let or_declare = if gap.end_ms <= coverage.start_ms && !gap.event.is_empty() {
            format!(
                " If the table had no rows yet, repeat its first load from {}.",
                minute_text(gap.start_ms)
            )
        } else {
            String::new()
        };

        let text = format!(
            "The metric {} cannot be computed, because {}. Load the {rows} of that period.{or_declare}",
            metric_name(inputs, &metric.metric),
            gap_text(gap)
        );

        ResultNote {
            id: id.to_owned(),
            text,
            blocks: metric.role() != Role::Secondary,
        }
    };

    let mut warnings: Vec<ResultNote> = coverage.gaps.iter().map(warning).collect();
    if warnings.is_empty() && has_gaps(sums) {
        let text = format!(
            "The metric {} cannot be computed, because {}. Load the events of that period.",
            metric_name(inputs, &metric.metric),
            sums.unavailable
        );

        warnings.push(ResultNote {
            id: FindingId::MissingColumn.as_str().to_owned(),
            text,
            blocks: metric.role() != Role::Secondary,
        });
    }

    if !coverage.event_with_short_period.is_empty() {
        let text = format!(
            "Rows of '{}' still change when they leave the period that your job replaces, so later changes are lost and automatic \
             decisions wait. Replace a longer period, or state when rows are final.",
            coverage.event_with_short_period
        );

        warnings.push(ResultNote {
            id: FindingId::ShortLoadPeriod.as_str().to_owned(),
            text,
            blocks: false,
        });
    }

    warnings
}

fn age_text(age_ms: i64) -> String {
    match (age_ms + MINUTE_MS - 1) / MINUTE_MS {
        minutes @ ..120 => format!("{minutes} min"),
        minutes @ ..5_760 => format!("{} hours", (minutes + 30) / 60),
        minutes => format!("{} days", (minutes + 720) / 1_440),
    }
}

fn coverage_text(coverage: &LoadCoverage) -> String {
    let start = if coverage.start_ms == 0 {
        String::new()
    } else {
        format!("from {} ", minute_text(coverage.start_ms))
    };

    let age = age_text(coverage.settling_ms);
    let settling = match coverage.basis() {
        Basis::Unspecified if coverage.settling_ms > 0 => format!(
            "Verdicts leave out the last {age}, until two regular loads have shown how long rows change. If they are final \
             sooner, say so when you load them."
        ),
        Basis::Unspecified => {
            "Rows are taken as final, because no two regular loads have been compared yet."
                .to_owned()
        }
        Basis::Learned if coverage.settling_ms == 0 => {
            "Rows have not changed between loads.".to_owned()
        }
        Basis::Declared if coverage.settling_ms == 0 => "Rows were declared final.".to_owned(),
        Basis::Declared => format!("Verdicts wait until rows are {age} old, as declared."),
        Basis::Overlap => {
            format!(
                "Verdicts wait until rows are {age} old, until loads have shown how long they change."
            )
        }
        Basis::Learned => {
            format!("Verdicts wait until rows are {age} old, because they change for that long.")
        }
    };

    format!("{start}until {}. {settling}", minute_text(coverage.end_ms))
}

/// The periods that loads cover, with one note for all metrics that share theirs.
pub(super) fn notes(inputs: &DecisionInputs, all: &[MetricSums]) -> Vec<ResultNote> {
    let mut shared: Vec<(&LoadCoverage, Vec<&str>)> = Vec::new();
    for sums in all.iter().filter(|sums| !has_gaps(sums)) {
        let (Some(coverage), Some(metric)) = (&sums.coverage, &sums.metric) else {
            continue;
        };
        match shared.iter_mut().find(|(other, _)| *other == coverage) {
            Some((_, metrics)) => metrics.push(metric_name(inputs, &metric.metric)),
            None if coverage.end_ms != 0 => {
                shared.push((coverage, vec![metric_name(inputs, &metric.metric)]))
            }
            None => {}
        }
    }

    let note = |(coverage, metrics): (&LoadCoverage, Vec<&str>)| ResultNote {
        id: "coverage".to_owned(),
        text: format!(
            "Loads cover {} {}",
            metrics.join(", "),
            coverage_text(coverage)
        ),
        blocks: false,
    };

    shared.into_iter().map(note).collect()
}

/// Whether a variant has another reading now, with an effect that its earlier interval had ruled out.
#[must_use]
pub fn contradicts(earlier: &MetricCell, later: &MetricCell) -> bool {
    let (Some(lower), Some(upper), Some(difference)) = (
        earlier.difference_lower,
        earlier.difference_upper,
        later.difference,
    ) else {
        return false;
    };
    earlier.reading != later.reading && !(lower..=upper).contains(&difference)
}

/// What restores from backups have lost of the phase.
pub(super) fn restore_text(history: &HistorySums) -> Option<String> {
    (history.restore_gap_end_ms != 0).then(|| {
        format!(
            "The cluster was restored from a backup, so users and events that arrived between {} and {} can be missing. \
             Repeat the loads of that time, and send its events again if you can.",
            minute_text(history.restore_gap_start_ms),
            minute_text(history.restore_gap_end_ms + MINUTE_MS - 1)
        )
    })
}

/// What loads have changed since the experiment ended, if that contradicts its result.
#[must_use]
pub fn correction_text(history: &HistorySums) -> Option<String> {
    let corrected = history.corrected.as_ref()?;
    let key = &corrected.metric.as_ref()?.metric;
    let mut results_at_end = history.at_end.iter().chain(&history.others_at_end);
    let at_end =
        results_at_end.find(|row| row.metric.iter().any(|metric| metric.metric == *key))?;

    let mut cells = at_end.cells.iter().zip(&corrected.cells);
    let (earlier, later) = cells.find(|(earlier, later)| contradicts(earlier, later))?;
    let effect = |cell: &MetricCell| {
        cell.lift
            .map_or_else(|| format!("{:+.3}", cell.difference()), percent)
    };
    Some(format!(
        "Rows were corrected after the end: '{}' changes {key} by {}, where the result showed {}. Review the decision.",
        later.variant,
        effect(later),
        effect(earlier)
    ))
}
