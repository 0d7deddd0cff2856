//! Incoming events and telemetry, with the reason when something does not count.

use featureops_text::nearest::nearest;
use v1::Verdict;

use crate::pages::metrics;
use crate::pages::prelude::*;

const NAMES_MAX: usize = 100;
const LATEST_MAX: usize = 25;
const SERIES_MAX: usize = 50;

/// Why no experiment counted an event. `is_guarded`: a guardrail reads events of its name.
fn outcome(verdict: Verdict, is_guarded: bool) -> String {
    match verdict {
        Verdict::Unused if is_guarded => "Only guardrails read it".to_owned(),
        Verdict::Waiting => "The user has not seen a variant yet".to_owned(),
        Verdict::NoExposure => "The user saw no variant".to_owned(),
        Verdict::Unused => "No running experiment uses it".to_owned(),
        Verdict::UnknownMetric => "No metric reads it".to_owned(),
        Verdict::BeforeExposure => "Before the user saw a variant".to_owned(),
        Verdict::OutsideWindow => "After the metric's window".to_owned(),
        Verdict::MissingUnit => "No user key".to_owned(),
        Verdict::MissingValue => "No value".to_owned(),
        Verdict::Filtered => "Meets no metric's filter".to_owned(),
        Verdict::Early => "Its time is in the future".to_owned(),
        other => text::label(other.as_str_name()),
    }
}

pub async fn show(cx: &Context) -> Result<Page> {
    let mut events = cx
        .read_or_empty(v1::ListEventsRequest {
            parent: cx.parent(),
        })
        .await?
        .events;

    let latest = cx
        .read_or_empty(v1::TailEventsRequest {
            parent: cx.parent(),
            after: 0,
        })
        .await?
        .events;

    let metrics = metrics::all(cx).await?;
    let read = || {
        metrics.iter().map(|metric| {
            if metric.event.is_empty() {
                key_of(&metric.name)
            } else {
                &metric.event
            }
        })
    };

    events.sort_by_key(|event| std::cmp::Reverse(event.received));
    let names = events.iter().take(NAMES_MAX).map(|event| {
        let is_guarded = !event.guarded_flags.is_empty();
        let reasons = html! {
            @for reason in &event.reasons {
                p { (text::count(reason.events)) ": " (outcome(reason.verdict(), is_guarded)) }
            }
            @if let Some(near) = nearest(&event.name, read()).filter(|_| event.metrics.is_empty()) {
                small { "Did you mean " (ui::chip(near)) "?" }
            }
        };

        let metrics = html! {
            (ui::first(&event.metrics, 5, |key| html! { p { (cx.link("metrics", key)) } }))
            (ui::first(&event.guarded_flags, 5, |key| html! {
                small { "Guardrail of " (cx.link("flags", key)) }
            }))
            @if event.metrics.is_empty() && !event.name.starts_with('(') && cx.may(Role::Edit) {
                a href=(cx.url_with("new/metrics", &[("event", &event.name)])) { "Create a metric" }
            }
        };

        row![
            html! { strong { (event.name) } },
            text::count(event.received),
            text::count(event.counted),
            reasons,
            metrics,
            cx.time(event.last_time)
        ]
    });

    let latest = latest.iter().rev().take(LATEST_MAX).map(|event| {
        let is_guarded = events.iter().any(|listed_event| {
            listed_event.name == event.name && !listed_event.guarded_flags.is_empty()
        });
        let result = match event.verdict() {
            Verdict::Counted => ui::badge(Tone::Good, "Counted"),
            verdict => {
                let tone = if is_guarded && verdict == Verdict::Unused {
                    Tone::Good
                } else {
                    Tone::Neutral
                };

                ui::badge(tone, &outcome(verdict, is_guarded))
            }
        };

        let properties: String = event.properties.chars().take(200).collect();
        row![
            ui::titled(&event.name, properties),
            event.value.map(text::number).unwrap_or_default(),
            result,
            cx.time(event.time)
        ]
    });

    let empty = ui::empty(
        "No events yet",
        html! {
            "Send one with " code { "track" } ", as " a href=(cx.url("connect")) { "the code" } " shows."
        },
    );

    let content = html! {
        (card("Events", html! {
            (table(&["Event", "#Received", "#Counted in experiments", "The others, on arrival", "Read by", "Last seen"], names, empty))
            @if events.len() > NAMES_MAX {
                p.muted { "These are the most frequent of " (events.len()) " names." }
            }
        }))
        @if !events.is_empty() {
            (card("Latest events", table(&["Event", "#Value", "Result", "Received"], latest, "")))
        }
        (telemetry(cx).await?)
    };

    Ok(Page::new("Incoming data", content)
        .summary(format!(
            "What arrives in {}, and why it does or does not count.",
            cx.environment
        ))
        .live())
}

async fn telemetry(cx: &Context) -> Result<Html> {
    let report = cx
        .read_or_empty(v1::GetTelemetryRequest {
            parent: cx.parent(),
            ..Default::default()
        })
        .await?;

    let rows = report.series.iter().take(SERIES_MAX).map(|series| {
        let traffic = html! {
            @if series.flag.is_empty() {
                "All traffic"
            } @else {
                (cx.link("flags", &series.flag)) " " (ui::chip(&series.variant))
            }
        };
        row![
            series.metric,
            traffic,
            text::number(series.count),
            text::number(series.mean.unwrap_or(series.sum)),
            cx.time(series.last_time)
        ]
    });

    let points: Vec<String> = report
        .points
        .iter()
        .map(|(result, count)| format!("{} {}", text::count(*count), result.replace('_', " ")))
        .collect();

    let empty = ui::empty(
        "No telemetry in the last 15 minutes",
        html! { "Point an OpenTelemetry exporter at " code { (cx.origin) } "." },
    );

    Ok(card(
        "Telemetry",
        html! {
            @if !points.is_empty() {
                p.muted { "Data points in the last 15 minutes: " (points.join(", ")) "." }
            }
            (table(&["Metric", "Of", "#Observations", "#Mean or total", "Last seen"], rows, empty))
            @if report.series.len() > SERIES_MAX {
                p.muted {
                    (report.series.len() - SERIES_MAX + report.omitted_series as usize)
                    " more series are not shown."
                }
            }
        },
    ))
}
