//! Metric definitions, and the controls that choose among them.

use featureops_text::window::window_seconds;
use v1::metric::{Direction, Kind};

use crate::pages::prelude::*;

const KINDS: [(i32, &str); 4] = [
    (Kind::Proportion as i32, "Conversion rate"),
    (Kind::Mean as i32, "Value per user"),
    (Kind::Count as i32, "Events per user"),
    (Kind::Ratio as i32, "Ratio of two metrics"),
];
const DIRECTIONS: [(i32, &str); 2] = [
    (Direction::HigherIsBetter as i32, "Higher is better"),
    (Direction::LowerIsBetter as i32, "Lower is better"),
];
const WHOLE_EXPERIMENT: &str = "experiment";
/// In seconds; 0 is the default.
const WINDOWS: [(&str, &str); 7] = [
    ("3600", "1 hour"),
    ("86400", "1 day"),
    ("259200", "3 days"),
    ("0", "7 days"),
    ("1209600", "14 days"),
    ("2592000", "30 days"),
    (WHOLE_EXPERIMENT, "As long as the experiment"),
];
const CHOICES_MAX: i32 = 1_000;

pub async fn show(cx: &Context) -> Result<Page> {
    let page = cx
        .read(v1::ListMetricsRequest {
            parent: cx.parent(),
            page_size: PAGE_SIZE,
            page_token: cx.page_token(),
        })
        .await?;
    let rows = page.metrics.iter().map(|metric| {
        let kind = KINDS.iter().find(|(kind, _)| *kind == metric.kind).map_or("", |(_, label)| label);
        row![
            ui::titled(html! { strong { (key_of(&metric.name)) } }, &metric.description),
            kind,
            text::label(metric.direction().as_str_name()),
            window_label(metric)
        ]
    });
    let empty = ui::empty(
        "No metrics yet",
        html! { "Create one, then send its events with OpenFeature's " code { "track" } "." },
    );
    let create = html! { @if cx.may(Role::Edit) { (cx.confirm("create", "Create metric", "primary", html! {
        (cx.field("key", "Key").example("purchase").hint("The event name that your code sends.").required())
        (cx.field("description", "Description"))
        div.fields { (cx.field("kind", "Type").select(KINDS)) (cx.field("direction", "Goal").select(DIRECTIONS)) }
        (cx.field("window", "Window").initial(0).hint("How long after a user's first exposure their events count. A verdict waits for it.").select(WINDOWS))
        div.fields data-when="kind" data-is=(Kind::Ratio as i32) { (cx.field("numerator", "Numerator")) (cx.field("denominator", "Denominator")) }
    })) } };
    let content = html! { (card("", table(&["Metric", "Type", "Goal", "Window"], rows, empty))) (cx.pager(&page.next_page_token)) };
    Ok(Page::new("Metrics", content)
        .summary("What experiments optimize and guardrails protect.")
        .actions(create)
        .live())
}

fn window_label(metric: &v1::Metric) -> String {
    match window_seconds(metric) {
        None => "As long as the experiment".to_owned(),
        Some(seconds) if seconds % 86_400 == 0 || seconds == 3_600 => text::duration(seconds.unsigned_abs()),
        Some(seconds) => featureops_text::span::span_text(seconds),
    }
}

pub async fn create(cx: &Context) -> Result<Outcome> {
    let (name, kind) = (cx.name("metrics", &cx.form.text("key")), cx.form.choice("kind"));
    if cx.optional(v1::GetMetricRequest { name: name.clone() }).await?.is_some() {
        return Err(Status::already_exists("A metric with this key already exists."));
    }
    let [numerator, denominator] = ["numerator", "denominator"]
        .map(|part| if kind == Kind::Ratio as i32 { cx.form.text(part) } else { String::new() });
    let metric = v1::Metric {
        name,
        kind,
        numerator,
        denominator,
        direction: cx.form.choice("direction"),
        description: cx.form.text("description"),
        attribution_window_seconds: cx.form.choice("window").into(),
        whole_experiment_window: cx.form.raw("window") == WHOLE_EXPERIMENT,
        ..Default::default()
    };
    cx.write(v1::SetMetricRequest { metric: Some(metric), ..Default::default() })
        .await
        .and(cx.done("Metric created"))
}

/// The fields `metric` and `guardrail`.
pub async fn choices(cx: &Context) -> Result<Markup> {
    choices_for(cx, &v1::Experiment::default()).await
}

/// The same fields, filled in from a draft.
pub async fn choices_for(cx: &Context, draft: &v1::Experiment) -> Result<Markup> {
    let page = cx
        .read(v1::ListMetricsRequest { parent: cx.parent(), page_size: CHOICES_MAX, ..Default::default() })
        .await?;
    let keys = page.metrics.iter().map(|metric| key_of(&metric.name));
    let guarded = |key: &str| draft.guardrails.iter().find(|guardrail| guardrail.metric == key);
    // A guardrail that had no checkbox would be removed on saving.
    let unlisted = draft
        .guardrails
        .iter()
        .map(|own| own.metric.as_str())
        .filter(|own| keys.clone().all(|key| key != *own));
    let label = |key: &str| match guarded(key).map(|guardrail| guardrail.limit_basis_points) {
        None | Some(0 | 500) => key.to_owned(),
        Some(limit) => format!("{key} (limit {})", text::share(limit)),
    };
    let primary = cx.field("metric", "Primary metric").required();
    let primary =
        if draft.primary_metric.is_empty() { primary } else { primary.initial(&draft.primary_metric) };
    Ok(html! {
        @if page.metrics.is_empty() { p.banner.warning { "There are no metrics yet. " a href=(cx.url("metrics")) { "Create one first." } } }
        (primary.select([("", "Choose…")].into_iter().chain(keys.clone().map(|key| (key, key)))))
        fieldset.choices {
            legend { "Guardrails: stop a variant that makes one of these more than 5% worse" }
            @for key in keys.clone().chain(unlisted) { (cx.checkbox("guardrail", key, &label(key), guarded(key).is_some())) }
        }
    })
}

pub fn chosen_guardrails(cx: &Context) -> Vec<v1::Guardrail> {
    cx.form
        .all("guardrail")
        .iter()
        .map(|metric| v1::Guardrail { metric: metric.clone(), ..Default::default() })
        .collect()
}
