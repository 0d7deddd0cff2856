//! The table of an experiment's metrics. Running experiments and files share it.

use featureops_analysis::compare::Line;
use featureops_analysis::metrics::{Kind, Metric};
use featureops_analysis::report::Report;
use featureops_analysis::tester::Scaled;
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::result_metric::{Form, Role};
use featureops_proto::v1::{MetricCell, MetricResult, ResultMetric};
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_text::internal::result as text;

pub const fn tone(reading: Reading) -> Tone {
    match reading {
        Reading::Better => Tone::Good,
        Reading::Worse | Reading::Blocked => Tone::Bad,
        Reading::Mixed => Tone::Warn,
        Reading::Inconclusive | Reading::Early | Reading::Unspecified => Tone::Plain,
    }
}

pub fn reading_cell(reading: Reading) -> Cell {
    Cell::new(text::reading_text(reading)).tone(tone(reading))
}

/// `level` is that of the intervals, such as `95%`.
pub fn table(page: &mut Page, metrics: &[MetricResult], level: &str) {
    let mut rows = Vec::new();
    for metric in metrics {
        for (index, (cell, row)) in text::rows(metric).enumerate() {
            // Control has no comparison, which leaves room for the metric's marks.
            let remarks = if index == 0 {
                text::marks(metric)
            } else {
                row.remarks.join("; ")
            };

            rows.push(vec![
                Cell::new(text::metric_key(metric)),
                Cell::new(&cell.variant),
                Cell::number(row.value),
                Cell::number(row.counts),
                Cell::number(row.lift),
                Cell::number(row.interval),
                Cell::number(row.p_value),
                reading_cell(row.reading),
                Cell::new(remarks).tone(Tone::Faint),
            ]);
        }
    }

    let headings = [
        "METRIC",
        "VARIANT",
        "VALUE",
        "COUNTS",
        "LIFT",
        &format!("{level} INTERVAL"),
        "P-VALUE",
        "RESULT",
        "",
    ];

    page.table(&headings, rows, "no users yet");
    for metric in metrics
        .iter()
        .filter(|metric| !metric.unavailable.is_empty())
    {
        page.line(
            Tone::Plain,
            format!("{}: {}", text::metric_key(metric), metric.unavailable),
        );
    }
}

fn plain_cell(metric: &Metric, variant: &str, users: f64, mean: f64) -> MetricCell {
    MetricCell {
        variant: variant.to_owned(),
        users: users as u64,
        total: match metric.kind {
            Kind::Proportion => (users * mean).round(),
            Kind::Mean | Kind::Winsorised(_) => users * mean,
            Kind::Quantile(_) | Kind::Ratio(_) => f64::NAN,
        },
        mean: (users > 0.0).then_some(mean),
        ..MetricCell::default()
    }
}

fn compared_cell(report: &Report<'_>, line: &Line<'_>) -> MetricCell {
    let relative = line.relative.as_ref().ok();
    let absolute = line.absolute.as_ref().ok();
    let (lift_lower, lift_upper) = relative.map(Scaled::ends).unzip();
    let (difference_lower, difference_upper) = absolute.map(Scaled::ends).unzip();

    let (direction, adjusted_p_value) = report.corrected(line);
    let reading = match direction {
        _ if report.blocked(Some(line.arm)).is_some() => Reading::Blocked,
        1 => Reading::Better,
        -1 => Reading::Worse,
        _ => Reading::Inconclusive,
    };

    MetricCell {
        reading: reading.into(),
        lift: relative.map(Scaled::estimate),
        lift_lower,
        lift_upper,
        difference: absolute.map(Scaled::estimate),
        difference_lower,
        difference_upper,
        p_value: absolute.map(|scaled| scaled.test.p_value()),
        adjusted_p_value,
        ..plain_cell(
            line.metric,
            line.arm,
            line.treatment_units,
            line.treatment_mean,
        )
    }
}

/// `lines` compare each variant with control under one metric.
fn metric_result(report: &Report<'_>, lines: &[Line<'_>]) -> Option<MetricResult> {
    let first = lines.first()?;
    let metric = first.metric;
    let role = match metric.guardrail {
        _ if metric == report.lines.first()?.metric => Role::Primary,
        Some(_) => Role::Guardrail,
        None => Role::Secondary,
    };
    let form = match metric.kind {
        Kind::Proportion => Form::Proportion,
        Kind::Mean | Kind::Winsorised(_) => Form::Mean,
        Kind::Quantile(_) => Form::Quantile,
        Kind::Ratio(_) => Form::Ratio,
    };

    let mut cells = vec![plain_cell(
        metric,
        report.control(),
        first.control_units,
        first.control_mean,
    )];
    cells.extend(lines.iter().map(|line| compared_cell(report, line)));

    Some(MetricResult {
        metric: Some(ResultMetric {
            metric: metric.name.clone(),
            role: role.into(),
            form: form.into(),
            lower_is_better: metric.lower_is_better,
            limit: metric.guardrail.unwrap_or_default(),
            ..ResultMetric::default()
        }),
        cells,
        ..MetricResult::default()
    })
}

/// A file's metrics in the form of a live result: for all users first, and then for each segment.
pub(super) fn of_file(report: &Report<'_>) -> Vec<(String, Vec<MetricResult>)> {
    let group = |lines: &[Line<'_>]| {
        let name = match lines.first().and_then(|line| line.segment) {
            Some((column, value)) => format!("{column} = {value}"),
            None => "all".to_owned(),
        };
        let by_metric = lines.chunk_by(|left, right| left.metric == right.metric);

        (
            name,
            by_metric
                .filter_map(|metric_lines| metric_result(report, metric_lines))
                .collect(),
        )
    };

    report
        .lines
        .chunk_by(|left, right| left.segment == right.segment)
        .map(group)
        .collect()
}
