//! The start page: what needs attention, and what the platform did this week.

use v1::inbox::item::Kind;

use super::experiments::shipping;
use super::{changes, connect, create_button, decisions};
use crate::pages::prelude::*;

/// Of each kind.
const ITEMS_MAX: i32 = 5;

pub async fn show(cx: &Context) -> Result<Page> {
    let overview = cx.read(v1::GetOverviewRequest { parent: cx.parent() }).await?;
    let attention = attention(cx).await?;
    let is_connected = connect::is_connected(&connect::usage(cx).await?);
    let schedules = changes::schedules(cx, "").await?;
    let mut recent = Vec::new();
    for decision in &overview.weekly_decisions {
        recent.push(decision_item(cx, decision).await?);
    }
    let weekly = |action: &str| text::count(overview.weekly_actions.get(action).copied().unwrap_or_default());
    let content = html! {
        @if overview.flags == 0 || (!is_connected && overview.active_experiments == 0) { (first_steps(cx, overview.flags > 0)) }
        @if overview.flags > 0 {
            (ui::stats(&[
                ("Flags", text::count(overview.flags)),
                ("Active experiments", text::count(overview.active_experiments)),
                ("Awaiting approval", text::count(overview.proposals)),
                ("Decisions in 7 days", text::count(overview.weekly_actions.values().sum())),
            ]))
        }
        div.columns {
            (card("Needs attention", html! {
                @if attention.is_empty() { (ui::empty("All clear", "Incidents, tripped flags, and changes and decisions to approve appear here.")) }
                ul.feed { @for item in &attention { (item) } }
            }))
            (card("What featureops did this week", html! {
                @if overview.weekly_decisions.is_empty() {
                    (ui::empty("No automatic decisions yet", html! { a href=(cx.url("experiments")) { "Run an experiment" } " or " a href=(cx.url("guardrails")) { "guard a rollout" } "." }))
                } @else {
                    (ui::stats(&[("Shipped", weekly("PROMOTE")), ("Rolled back", weekly("TRIP")), ("Traffic changes", weekly("REALLOCATE"))]))
                    ul.feed { @for item in &recent { (item) } }
                }
            }))
        }
        @if !schedules.is_empty() { (card("Scheduled", html! { ul.feed { @for schedule in schedules.iter().take(ITEMS_MAX as usize) {
            (item(&cx.url_of("flags", &schedule.flag), &schedule.flag, &schedule.description, ui::titled(cx.time(schedule.time), text::utc(schedule.time))))
        } } })) }
    };
    Ok(Page::new("Overview", content)
        .summary(format!("The state of {} at a glance.", cx.environment))
        .actions(create_button(cx, "flags", "Create flag"))
        .live())
}

async fn attention(cx: &Context) -> Result<Vec<Markup>> {
    let mut items = Vec::new();
    let inbox = cx.read(v1::GetInboxRequest {}).await?;
    for own in inbox
        .items
        .chunk_by(|one, other| one.kind == other.kind)
        .flat_map(|kind| kind.iter().take(2 * ITEMS_MAX as usize))
    {
        let [_, environment, collection, id] = Vec::from_iter(own.name.split('/'))[..] else { continue };
        let collection = if own.kind() == Kind::Rollout { "flags" } else { collection };
        let is_here = environment == cx.environment;
        let badge = match own.kind() {
            Kind::Proposal if is_here => {
                items.push(
                    decision_item(cx, &cx.read(v1::GetDecisionRequest { name: own.name.clone() }).await?)
                        .await?,
                );
                continue;
            }
            Kind::Incident | Kind::Unspecified => ui::state("open"),
            Kind::RolledBack => ui::state("rolled back"),
            Kind::Rollout => ui::state("held"),
            Kind::Removal => ui::badge(Tone::Good, "Finished"),
            Kind::Change => ui::badge(Tone::Warning, "Awaiting approval"),
            Kind::Proposal | Kind::Campaign => ui::state("proposed"),
            Kind::RejectedChange => ui::state("rejected"),
            Kind::FailedChange => ui::state("failed"),
        };
        let detail = html! { @if !is_here { span.tag { (environment) } " " } (own.detail) };
        let status = ui::titled(badge, html! { @if own.time.is_some() { (cx.time(own.time)) } });
        items.push(item(
            &format!("/console/{collection}/{id}?env={environment}"),
            &own.summary,
            detail,
            status,
        ));
    }
    let stale =
        cx.optional(v1::GetWeeklyStaleReportRequest { parent: cx.parent() }).await?.unwrap_or_default();
    if let Some(count @ 1..) = stale.totals.get("SAFE_TO_REMOVE").copied() {
        let title = format!("{} can be removed", text::plural(count.into(), "flag"));
        items.push(item(
            &cx.url("stale"),
            &title,
            "From this week's stale-flag report.",
            ui::badge(Tone::Info, "Cleanup"),
        ));
    }
    for check in cx.read(v1::GetNodeHealthRequest {}).await?.checks.iter().filter(|check| !check.ok) {
        items.push(item(
            &cx.url("cluster"),
            &text::label(&check.name),
            ui::prose(&check.detail),
            ui::badge(Tone::Warning, "Cluster"),
        ));
    }
    Ok(items)
}

async fn decision_item(cx: &Context, decision: &v1::Decision) -> Result<Markup> {
    let status = ui::titled(ui::state(decision.status().as_str_name()), cx.time(decision.time));
    let limit = shipping::promotion_limit(cx, decision).await?.filter(|point| point.open);
    let result = shipping::proposed_result(cx, decision).await?.unwrap_or_default();
    let detail = html! {
        (ui::prose(&decision.reason))
        (shipping::short_caution(&result, &decision.variant))
        @if let Some(point) = &limit { br; strong { (shipping::sentence(point)) } }
    };
    Ok(item(&cx.url_of("decisions", &decision.name), &decisions::headline(decision), detail, status))
}

fn item(url: &str, title: &str, detail: impl maud::Render, status: Markup) -> Markup {
    html! { li { div { a.key href=(url) { (ui::prose(title)) } small { (detail) } } div { (status) } } }
}

fn first_steps(cx: &Context, has_flags: bool) -> Markup {
    card(
        "Get started",
        html! { ol.steps {
            li { a.key href=(cx.url("new/flags")) { "Create a flag" } @if has_flags { " " (ui::badge(Tone::Good, "Done")) } small { "Change it here without a deploy." } }
            li { a.key href=(cx.url("connect")) { "Connect your application" } small { "Copy a token and a few lines of code for any OpenFeature SDK." } }
            li { a.key href=(cx.url("metrics")) { "Define a metric" } small { "Send events such as purchases and errors." } }
            li { a.key href=(cx.url("new/experiments")) { "Run an experiment" } small { "Traffic moves to the better variant, and harmful ones are stopped." } }
        } },
    )
}
