//! Metric definitions, and the controls that choose among them.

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
            text::label(metric.direction().as_str_name())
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
        div.fields data-when="kind" data-is=(Kind::Ratio as i32) { (cx.field("numerator", "Numerator")) (cx.field("denominator", "Denominator")) }
    })) } };
    let content = html! { (card("", table(&["Metric", "Type", "Goal"], rows, empty))) (cx.pager(&page.next_page_token)) };
    Ok(Page::new("Metrics", content)
        .summary("What experiments optimize and guardrails protect.")
        .actions(create)
        .live())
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
        ..Default::default()
    };
    cx.write(v1::SetMetricRequest { metric: Some(metric), ..Default::default() })
        .await
        .and(cx.done("Metric created"))
}

/// The fields `metric` and `guardrail`.
pub async fn choices(cx: &Context) -> Result<Markup> {
    let page = cx
        .read(v1::ListMetricsRequest { parent: cx.parent(), page_size: CHOICES_MAX, ..Default::default() })
        .await?;
    let keys = page.metrics.iter().map(|metric| key_of(&metric.name));
    Ok(html! {
        @if page.metrics.is_empty() { p.banner.warning { "There are no metrics yet. " a href=(cx.url("metrics")) { "Create one first." } } }
        (cx.field("metric", "Primary metric").required().select([("", "Choose…")].into_iter().chain(keys.clone().map(|key| (key, key)))))
        fieldset.choices {
            legend { "Guardrails: stop a variant that makes one of these more than 5% worse" }
            @for key in keys { (cx.checkbox("guardrail", key, key, false)) }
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
