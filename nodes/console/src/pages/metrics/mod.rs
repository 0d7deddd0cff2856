//! The list of metrics, and the controls that choose among them.

pub mod builder;

use featureops_text::window::window_seconds;
use v1::metric::Direction;

use super::create_button;
use crate::pages::prelude::*;

/// For pickers.
pub async fn all(cx: &Context) -> Result<Vec<v1::Metric>> {
    Ok(cx
        .read_all(v1::ListMetricsRequest::default())
        .await?
        .metrics)
}

pub async fn show(cx: &Context) -> Result<Page> {
    let page = cx
        .read(cx.current_page::<v1::ListMetricsRequest>(PAGE_SIZE))
        .await?;
    let rows = page.metrics.iter().map(|metric| {
        let source = html! {
            (metric.event)
            @if !metric.filter.is_empty() {
                " where " (words::conditions(&metric.filter))
            }
            (metric.steps.join(" → "))
            @if !metric.numerator.is_empty() {
                (metric.numerator) " / " (metric.denominator)
            }
        };
        row![
            ui::titled(
                html! {
                    (cx.link("metrics", &metric.name))
                    @if !metric.display_name.is_empty() {
                        " " (ui::chip(key_of(&metric.name)))
                    }
                },
                &metric.description
            ),
            ui::titled(
                html! {
                    (builder::type_of(metric).label)
                    @if !metric.unit.is_empty() {
                        ", in " (metric.unit)
                    }
                },
                source
            ),
            text::label(metric.direction().as_str_name()),
            window_label(metric)
        ]
    });

    let empty = ui::empty(
        "No metrics yet",
        html! { "Create one, then send its events with OpenFeature's " code { "track" } "." },
    );

    let content = html! {
        (card("", table(&["Metric", "Type", "Goal", "Window"], rows, empty)))
        (cx.pager(&page.next_page_token))
    };
    Ok(Page::new("Metrics", content)
        .summary("What experiments optimize and guardrails protect.")
        .actions(html! { (create_button(cx, "metrics", "Create metric")) })
        .live())
}

fn window_label(metric: &v1::Metric) -> String {
    match window_seconds(metric) {
        _ if !metric.numerator.is_empty() => "Those of its parts".to_owned(),
        None => "As long as the experiment".to_owned(),
        Some(seconds) if seconds % 86_400 == 0 || seconds == 3_600 => {
            text::duration(seconds.unsigned_abs())
        }
        Some(seconds) => featureops_text::span::span_text(seconds),
    }
}

/// The fields `metric` and `guardrail`.
pub async fn choices(cx: &Context) -> Result<Html> {
    let metrics = all(cx).await?;
    let keys = metrics
        .iter()
        .map(|metric| (key_of(&metric.name), with_direction(cx, metric)));
    Ok(html! {
        @if metrics.is_empty() {
            p.banner.warning {
                span { "There are no metrics yet. " a href=(cx.url("new/metrics")) { "Create one first." } }
            }
        }
        (cx.field("metric", "Primary metric").required().select([("", "Choose…".to_owned())].into_iter().chain(keys)))
        (guardrail_choices(cx, &metrics, &v1::Experiment::default()))
    })
}

/// The field `guardrail`, filled in from a draft.
pub fn guardrail_choices(cx: &Context, metrics: &[v1::Metric], draft: &v1::Experiment) -> Html {
    let keys = metrics.iter().map(|metric| key_of(&metric.name));
    let guarded = |key: &str| {
        draft
            .guardrails
            .iter()
            .find(|guardrail| guardrail.metric == key)
    };

    // A guardrail that had no checkbox would be removed on saving.
    let unlisted = draft
        .guardrails
        .iter()
        .map(|guardrail| guardrail.metric.as_str())
        .filter(|guarded_metric| keys.clone().all(|key| key != *guarded_metric));

    let label = |key: &str| {
        let metric = metrics.iter().find(|metric| key_of(&metric.name) == key);
        if metric.is_some_and(|metric| metric.direction_assumed) {
            return format!("{} gets worse (first choose its goal)", cx.metric_name(key));
        }

        let harm = if metric.map(v1::Metric::direction) == Some(Direction::LowerIsBetter) {
            "rises"
        } else {
            "falls"
        };

        let limit = guarded(key)
            .map(|guardrail| guardrail.limit_basis_points)
            .filter(|limit| *limit > 0)
            .unwrap_or(500);

        format!(
            "{} {harm} by more than {}",
            cx.metric_name(key),
            text::share(limit)
        )
    };

    html! {
        fieldset.choices {
            legend { "Guardrails: stop a variant if" }
            @for key in keys.clone().chain(unlisted) {
                (cx.checkbox("guardrail", key, &label(key), guarded(key).is_some()))
            }
        }
    }
}

pub fn chosen_guardrails(cx: &Context) -> Vec<v1::Guardrail> {
    cx.form
        .all("guardrail")
        .iter()
        .map(|metric| v1::Guardrail {
            metric: metric.clone(),
            ..Default::default()
        })
        .collect()
}

/// `purchase (higher is better)`, for wherever a metric is chosen as a goal.
pub fn with_direction(cx: &Context, metric: &v1::Metric) -> String {
    let way = if metric.direction() == Direction::LowerIsBetter {
        "lower"
    } else {
        "higher"
    };
    format!("{} ({way} is better)", cx.metric_name(key_of(&metric.name)))
}
