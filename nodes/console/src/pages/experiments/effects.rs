//! Prints the result message: its headline, its warnings and one table of all metrics.

use featureops_text::internal::result::{self as format, Row};

use crate::pages::prelude::*;

const INTERVAL: &str = "95% interval";

/// The reading, the headline and the action, with `context` above the headline. Then the warnings.
pub fn summary(result: &v1::ExperimentResult, context: Markup) -> Markup {
    let title = Some(format::reading_title(result.reading())).filter(|title| !title.is_empty());
    html! {
        section.banner.verdict.(Tone::from(result.reading())) {
            h2 { (title.as_deref().unwrap_or("No result")) }
            (context)
            p { (ui::verbatim(&result.headline)) }
            @if !result.action.is_empty() { p { strong { (ui::verbatim(&result.action)) } } }
        }
        @for warning in &result.warnings {
            p.banner.(if warning.blocks { Tone::Bad } else { Tone::Warning }) { span { (ui::verbatim(&warning.text)) } }
        }
    }
}

/// The table of all metrics, and what else the result holds.
pub fn details(cx: &Context, result: &v1::ExperimentResult) -> Markup {
    let now = prost_types::Timestamp { seconds: cx.now_ms / 1_000, nanos: 0 };
    html! {
        (card("", html! {
            (metrics(&result.metrics))
            @for note in &result.notes { small { (ui::verbatim(&note.text)) } }
            small { (format::source_text(result, Some(now))) }
        }))
        @if !result.after_stop.is_empty() { (card(format::AFTER_STOP, metrics(&result.after_stop))) }
        (sentences("Other variants", format::other_variants(result).map(|own| own.text.clone())))
        (sentences("Outlook", format::outlook(result)))
        (sentences(format::SEGMENTS, result.segments.iter().map(|segment| segment.text.clone())))
    }
}

fn sentences(title: &str, lines: impl Iterator<Item = String>) -> Markup {
    let lines: Vec<_> = lines.collect();
    html! { @if !lines.is_empty() { (card(title, html! { ul.bullets { @for line in &lines { li { (ui::verbatim(line)) } } } })) } }
}

/// An absent end is unbounded.
fn bounds(cell: &v1::MetricCell) -> [f64; 3] {
    [
        cell.lift_lower.unwrap_or(f64::NEG_INFINITY),
        cell.lift.unwrap_or(f64::NAN),
        cell.lift_upper.unwrap_or(f64::INFINITY),
    ]
}

/// One row for each metric and treatment.
fn metrics(all: &[v1::MetricResult]) -> Markup {
    let axis = chart::LiftAxis::new(all.iter().flat_map(|metric| &metric.cells).flat_map(bounds));
    let value = |row: &Row| ui::titled(&row.value, &row.counts);
    let mut rows = Vec::new();
    for metric in all {
        let name = html! { strong { (format::metric_key(metric)) } };
        let mut cells = format::rows(metric).enumerate();
        let Some((_, (_, control))) = cells.next() else { continue };
        rows.extend(cells.map(|(index, (cell, row))| {
            let tone = Tone::from(row.reading);
            row![
                html! { (name) @if index == 1 { small { (format::marks(metric)) } } },
                chart::swatch(index, &cell.variant),
                value(&control),
                value(&row),
                html! { div.figure.(tone) { strong { (row.lift) } small { (row.interval) } } },
                chart::interval(bounds(cell), axis.scale, tone),
                row.p_value,
                html! { (ui::reading(row.reading)) @for remark in &row.remarks { small { (remark) } } },
            ]
        }));
    }
    let headings = ["Metric", "Variant", "#Control", "#Value", "#Lift", INTERVAL, "#p-value", "Reading"];
    html! {
        @if rows.is_empty() { (ui::empty("No results yet", "They appear once users have seen the flag.")) }
        @else { (ui::grid(&headings, &rows, Some((INTERVAL, &axis.labels())))) }
        @for metric in all.iter().filter(|metric| !metric.unavailable.is_empty()) {
            p { strong { (format::metric_key(metric)) } ": " (ui::verbatim(&metric.unavailable)) }
        }
    }
}

#[cfg(test)]
mod tests {
    use v1::experiment_result::Reading;

    use super::*;

    #[test]
    fn a_cell_has_one_rate_with_its_counts_and_the_intervals_an_axis() {
        let cell = |variant: &str, total: f64| v1::MetricCell {
            variant: variant.into(),
            users: 1_282,
            total,
            mean: Some(total / 1_282.0),
            ..Default::default()
        };
        let treatment = v1::MetricCell {
            lift: Some(0.25),
            lift_lower: Some(0.1),
            lift_upper: Some(0.42),
            reading: Reading::Early.into(),
            ..cell("<b>", 200.0)
        };
        let form = v1::result_metric::Form::Proportion.into();
        let metric = Some(v1::ResultMetric { metric: "purchase".into(), form, ..Default::default() });
        let page = metrics(&[v1::MetricResult {
            metric,
            cells: vec![cell("off", 160.0), treatment],
            ..Default::default()
        }])
        .into_string();
        for shown in [
            "12.48%<small>160 of 1,282 users",
            "+10.0% to +42.0%",
            ">Early reading<",
            ">-50%<",
            ">+50%<",
            "&lt;b&gt;",
        ] {
            assert!(page.contains(shown), "{shown}: {page}");
        }
    }

    #[test]
    fn sentences_are_printed_as_they_are() {
        let action = "Cap it with --cap; see 'featureops metric set'.";
        let result = v1::ExperimentResult {
            reading: Reading::Mixed.into(),
            action: action.into(),
            ..Default::default()
        };
        let page = summary(&result, html! {}).into_string();
        assert!(page.contains("<h2>Mixed result</h2>") && page.contains(action), "{page}");
    }
}
