//! Prints the result message: its headline, its warnings and one table of all metrics.

use featureops_text::internal::result::{self as format, Row};
use featureops_text::internal::sheet;
use v1::experiment_result::{Reading, Source};

use super::headline;
use crate::names::Names;
use crate::pages::prelude::*;

const INTERVAL: &str = "Change against control, with its 95% interval";

/// The headline, the action and when to expect a verdict, with `context` below the headline. Then the warnings.
pub fn summary(names: &Names, measured: &v1::ExperimentResult, context: Html) -> Html {
    let result = &names.in_result(measured);
    let is_blocked = result.reading() == Reading::Blocked;
    html! {
        section.banner.verdict.(Tone::from(result.reading())) {
            h2 { (headline::title(result)) }
            (context)
            (headline::further_harms(result))
            @if !result.action.is_empty() {
                p.action { strong { (ui::prose(&result.action)) } " " (expectation(result)) }
            }
            @if !headline::says_all(result) {
                p { (ui::prose(&result.headline)) }
            }
            p { (gain(names, measured)) }
            @for warning in result.warnings.iter().filter(|warning| warning.blocks && is_blocked) {
                p { (ui::prose(&warning.text)) }
            }
        }
        @for warning in result.warnings.iter().filter(|warning| !(warning.blocks && is_blocked)) {
            p.banner.(if warning.blocks { Tone::Bad } else { Tone::Warning }) {
                span { (ui::prose(&warning.text)) }
            }
        }
    }
}

/// The lift to plan for, and what it is worth per month. Empty without a winner.
pub fn gain(names: &Names, result: &v1::ExperimentResult) -> Html {
    let primary = result.metrics.first().and_then(|row| row.metric.as_ref());
    let Some((gain, primary)) = result.expected_gain.as_ref().zip(primary) else {
        return html! {};
    };
    let is_rate = primary.form() == v1::result_metric::Form::Proportion;
    let size = |value: f64| {
        text::amount(
            text::roughly(value.abs()),
            if is_rate { "" } else { &gain.unit },
        )
    };

    html! {
        "Plan for " (text::lift(gain.lift))
        @if let (Some(change), Some(lower), Some(upper)) = (gain.monthly_change, gain.monthly_lower, gain.monthly_upper) {
            ": about " (size(change)) " "
            @match (is_rate, change > 0.0) {
                (true, true) => "more conversions",
                (true, false) => { "fewer users in " (names.metric(&primary.metric)) },
                (false, true) => "more",
                (false, false) => "less",
            }
            " a month (" (size(lower.abs().min(upper.abs()))) " to " (size(lower.abs().max(upper.abs()))) ")"
            @if let Some(users) = gain.monthly_users {
                ", at " (text::about(users)) " new users a month"
            }
        }
        "."
    }
}

/// The leading variant's lift in the primary metric, with its interval as text and as a bar. Empty without a lift.
pub fn small_chart(result: &v1::ExperimentResult) -> Html {
    let cell = result.metrics.first().and_then(|primary| {
        primary
            .cells
            .iter()
            .find(|cell| cell.variant == result.variant)
    });
    html! {
        @if let Some(cell) = cell.filter(|cell| cell.lift.is_some()) {
            @let tone = Tone::from(cell.reading());
            div.small-chart {
                (chart::Axis::of_lifts(bounds(cell)).bar(bounds(cell), tone))
                div.figure.(tone) {
                    strong { (text::lift(cell.lift())) }
                    small { (format::interval_text(cell.lift_lower, cell.lift_upper)) }
                }
            }
        }
    }
}

fn detectable(effect: &v1::DetectableEffect) -> Html {
    html! {
        "By " (text::moment(effect.time)) ", this traffic can detect a change of "
        (featureops_text::format::digits(100.0 * effect.lift, 2)) "%"
    }
}

/// When to expect a verdict.
fn expectation(result: &v1::ExperimentResult) -> Html {
    html! {
        @match (format::first_verdict_time(result), result.outlook.last()) {
            (Some(time), _) => { "The first recommendation is possible on " (text::moment(Some(time))) "." }
            (None, Some(effect)) => { (detectable(effect)) "." }
            (None, None) => {}
        }
    }
}

/// The table of all metrics. Its counts, intervals and method show on demand.
pub fn details(cx: &Context, result: &v1::ExperimentResult) -> Html {
    let is_about_lifts = |note: &&v1::ResultNote| {
        matches!(
            note.id.as_str(),
            "coverage"
                | "reallocated"
                | "omitted"
                | "cuped"
                | "first_complete"
                | "excluded"
                | "excluded_later"
        )
    };

    let source = match result.source() {
        Source::Unspecified => "",
        Source::Ledger => "Live counts",
        Source::History => "Event history",
    };

    html! {
        section.card.result.untrusted[result.reading() == Reading::Blocked] {
            (metrics(&cx.names, &result.metrics))
            // These say what the data cover, and why a change is not the ratio of the two values beside it.
            @for note in result.notes.iter().filter(is_about_lifts) {
                small { (ui::prose(&note.text)) }
            }
            details.more.method {
                summary {
                    "Show counts, intervals and method"
                    @if !source.is_empty() {
                        small { (source) ", " (cx.time(result.data_time)) }
                    }
                }
                ul.bullets {
                    @if headline::says_all(result) {
                        li { (ui::prose(&result.headline)) }
                    }
                    @for variant_result in format::other_variants(result) {
                        li { (ui::prose(&variant_result.text)) }
                    }
                    @for effect in &result.outlook {
                        li { (detectable(effect)) ", with " (text::plural(effect.users, "user")) "." }
                    }
                    @for note in result.notes.iter().filter(|note| !is_about_lifts(note)) {
                        li { (ui::prose(&note.text)) }
                    }
                }
            }
            (ui::csv_download(key_of(&result.name), &sheet::of_result(result)))
        }
        @if !result.after_stop.is_empty() {
            (card(format::AFTER_STOP, metrics(&cx.names, &result.after_stop)))
        }
    }
}

/// How a difference in a metric reads: in percentage points for a rate, and otherwise in the metric's unit.
///
/// Without a key, the metric is the primary one.
pub fn difference_format(
    names: &Names,
    result: &v1::ExperimentResult,
    key: Option<&str>,
) -> impl Fn(f64) -> String + use<> {
    let found = result
        .metrics
        .iter()
        .filter_map(|row| row.metric.as_ref())
        .find(|metric| key.is_none_or(|key| metric.metric == key));
    let is_rate = found.is_some_and(|metric| metric.form() == v1::result_metric::Form::Proportion);
    let unit = found
        .map(|metric| names.unit(&metric.metric))
        .unwrap_or_default();

    move |difference| {
        if is_rate {
            text::points(difference)
        } else {
            text::amount(difference, &unit)
        }
    }
}

/// What a reader must know about a metric, starting with its unit.
fn marks(metric: &v1::MetricResult) -> String {
    let is_per_user = metric
        .metric
        .as_ref()
        .is_some_and(|result_metric| result_metric.form() == v1::result_metric::Form::Mean);
    let parts = [
        is_per_user.then(|| "per user".to_owned()),
        Some(format::marks(metric)).filter(|marks| !marks.is_empty()),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

/// An absent end is unbounded.
fn bounds(cell: &v1::MetricCell) -> [f64; 3] {
    [
        cell.lift_lower.unwrap_or(f64::NEG_INFINITY),
        cell.lift.unwrap_or(f64::NAN),
        cell.lift_upper.unwrap_or(f64::INFINITY),
    ]
}

/// One row for each metric and treatment: the primary metric first, then those that are harmed.
pub fn metrics(names: &Names, all: &[v1::MetricResult]) -> Html {
    let axis = chart::Axis::of_lifts(all.iter().flat_map(|metric| &metric.cells).flat_map(bounds));
    let on_demand = |shown: &str, detail: &str| {
        html! {
            span title=(detail) { (shown) }
            small.detail { (detail) }
        }
    };
    let mut ordered: Vec<_> = all.iter().enumerate().collect();
    ordered.sort_by_key(|(at, metric)| {
        (
            *at > 0,
            metric
                .cells
                .iter()
                .all(|cell| cell.reading() != Reading::Worse),
        )
    });

    let variants: Vec<&str> = all
        .iter()
        .map(|metric| &metric.cells)
        .find(|cells| !cells.is_empty())
        .into_iter()
        .flatten()
        .map(|cell| cell.variant.as_str())
        .collect();

    let mut rows = Vec::new();
    for (_, metric) in ordered {
        let mut cells = format::rows(metric).enumerate();
        let Some((_, (control_cell, control))) = cells.next() else {
            continue;
        };

        let name = names.metric(format::metric_key(metric));
        let is_rate = metric
            .metric
            .iter()
            .any(|metric| metric.form() == v1::result_metric::Form::Proportion);
        let unit = names.unit(format::metric_key(metric));
        let value = |cell: &v1::MetricCell, row: &Row| match cell.mean {
            Some(mean) if !is_rate => on_demand(&text::amount(mean, &unit), &row.counts),
            _ => on_demand(&row.value, &row.counts),
        };
        rows.extend(cells.map(|(index, (cell, row))| {
            let tone = Tone::from(row.reading);
            let mut cells = row![
                html! {
                    @if index == 1 {
                        strong { (name) }
                        small { (marks(metric)) }
                    } @else {
                        span.muted { (name) }
                    }
                },
                value(control_cell, &control),
                value(cell, &row),
                html! { div.figure.(tone) { strong { (on_demand(&row.lift, &row.interval)) } } },
                axis.bar(bounds(cell), tone),
                html! {
                    (ui::reading(row.reading))
                    small.detail { "p-value " (row.p_value) }
                    @for remark in &row.remarks {
                        small.detail { (remark) }
                    }
                },
            ];

            cells.splice(
                1..1,
                (variants.len() > 2).then(|| chart::swatch(index, &names.variant(&cell.variant))),
            );
            cells
        }));
    }

    let (control, treatment) = match variants.as_slice() {
        [control, only] => (
            format!("#{} (control)", names.variant(control)),
            format!("#{}", names.variant(only)),
        ),
        _ => ("#Control".to_owned(), "#Value".to_owned()),
    };

    let mut headings = vec![
        "Metric", &control, &treatment, "#Change", INTERVAL, "Result",
    ];
    headings.splice(1..1, (variants.len() > 2).then_some("Variant"));
    html! {
        (axis.table(&headings, INTERVAL, rows, ui::empty("No results yet", "They appear once users have seen the flag.")))
        @for metric in all.iter().filter(|metric| !metric.unavailable.is_empty()) {
            p { strong { (names.metric(format::metric_key(metric))) } ": " (ui::prose(&metric.unavailable)) }
        }
    }
}

#[cfg(test)]
mod tests {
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
        let metric = Some(v1::ResultMetric {
            metric: "purchase".into(),
            form,
            ..Default::default()
        });

        let page = metrics(
            &Names::default(),
            &[v1::MetricResult {
                metric,
                cells: vec![cell("off", 160.0), treatment],
                ..Default::default()
            }],
        )
        .into_string();

        for shown in [
            "12.48%</span><small class=\"detail\">160 of 1,282 users",
            "+10.0% to +42.0%",
            ">Early result<",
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
        let page = summary(&Names::default(), &result, html! {}).into_string();
        assert!(
            page.contains("<h2>Mixed result") && page.contains(action),
            "{page}"
        );
    }

    #[test]
    fn a_difference_has_the_unit_of_its_own_metric() {
        use v1::result_metric::Form;

        let row = |(key, form): (&str, Form)| v1::MetricResult {
            metric: Some(v1::ResultMetric {
                metric: key.to_owned(),
                form: form.into(),
                ..Default::default()
            }),
            ..Default::default()
        };
        let result = v1::ExperimentResult {
            metrics: [("click", Form::Proportion), ("spend", Form::Mean)]
                .map(row)
                .into(),
            ..Default::default()
        };
        let shown = |key| difference_format(&Names::default(), &result, key)(0.5);

        assert_eq!(shown(None), "+50.00 pp");
        assert_eq!(shown(Some("spend")), text::number(0.5));
    }
}
