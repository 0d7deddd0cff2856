//! Flags that can be removed, and why.

use super::flags;
use crate::pages::prelude::*;

const ASSESSED_PER_PAGE: i32 = 100;
/// The filter that shows the saved report, which covers all flags at once.
const WEEKLY: i32 = 1;

pub fn category(flag: &v1::StaleAssessment) -> Markup {
    let is_in_code = flag.code.as_ref().is_some_and(|code| code.count > 0);
    match flag.category() {
        v1::stale_assessment::Category::SafeToRemove if is_in_code => {
            ui::badge(Tone::Info, "Remove from code first")
        }
        category => ui::state(category.as_str_name()),
    }
}

pub async fn list(cx: &Context) -> Result<Page> {
    let (mut report, empty) = if cx.form.choice("filter") == WEEKLY {
        let saved = cx
            .optional(v1::GetWeeklyStaleReportRequest {
                parent: cx.parent(),
            })
            .await?;

        (
            saved.unwrap_or_default(),
            ui::empty(
                "Nothing reported this week",
                "A report over all flags is saved every Monday.",
            ),
        )
    } else {
        let request = cx.current_page::<v1::GetStaleReportRequest>(ASSESSED_PER_PAGE);
        (
            cx.read(request).await?,
            ui::empty(
                "No flags to assess",
                super::create_button(cx, "flags", "Create flag"),
            ),
        )
    };

    report.flags.sort_by(|a, b| {
        a.category
            .cmp(&b.category)
            .then(b.probability.total_cmp(&a.probability))
    });

    let total = |category: &str| {
        text::count(
            report
                .totals
                .get(category)
                .copied()
                .unwrap_or_default()
                .into(),
        )
    };

    let rows = report.flags.iter().map(|flag| {
        row![
            ui::titled(
                cx.link("stale", &flag.flag),
                ui::prose(flag.reasons.first().map_or("", String::as_str))
            ),
            category(flag),
            chart::meter(flag.probability, &text::probability(flag.probability)),
            flag.owner,
            text::count(flag.usage.as_ref().map_or(0, |usage| usage.evaluations)),
        ]
    });

    let unknown = report.unknown_keys.iter().map(|key| {
        row![
            key.key,
            if key.archived {
                "Archived"
            } else {
                "Not defined"
            },
            cx.time(key.last_request_time),
            text::count(key.requests)
        ]
    });

    let content = html! {
        (ui::stats(&[("Safe to remove", total("SAFE_TO_REMOVE")), ("To review", total("REVIEW")), ("Healthy", total("HEALTHY")), ("Exempt", total("EXEMPT"))]))
        @if !report.next_page_token.is_empty() || !cx.page_token().is_empty() {
            p.muted { "These counts cover this page. The weekly report covers all flags." }
        }
        (card("", table(&["Flag", "Status", "Chance that removal is safe", "Owner", "#Uses in 30 days"], rows, empty)))
        (cx.pager(&report.next_page_token))
        @if !report.unknown_keys.is_empty() {
            (card("Requested by clients, but missing", table(&["Key", "Status", "Last request", "#Requests"], unknown, "")))
        }
        div.muted { (ui::bullets(&report.notes)) }
    };

    Ok(Page::new("Stale flags", content)
        .summary("Flags that have done their job, judged by usage, age and code references.")
        .tabs(cx.filters(&[(0, "Now"), (WEEKLY, "Weekly report")])))
}

pub async fn show(cx: &Context) -> Result<Page> {
    let flag = cx
        .read(v1::ExplainStaleFlagRequest {
            name: cx.name("flags", cx.key()),
        })
        .await?;

    let flag_page = cx
        .embed(&cx.environment, &format!("flags/{}", cx.key()))
        .await?;
    let stored = cx
        .read(v1::GetFlagRequest {
            name: flag_page.resource(),
        })
        .await?;
    let references = flag.code.as_ref().map_or(0, |code| code.count);
    let is_removable = flag.category() == v1::stale_assessment::Category::SafeToRemove;

    let scale = chart::scale(flag.factors.iter().map(|factor| factor.contribution));
    let factors = flag.factors.iter().map(|factor| {
        let weight = factor.contribution;
        row![
            ui::prose(&text::sentence(&factor.description)),
            chart::interval([0.0, weight, weight], scale, Tone::Info),
            format!("{weight:+.2}")
        ]
    });

    let content = html! {
        (card("Assessment", html! {
            dl.facts {
                (fact("Chance that removal is safe", chart::meter(flag.probability, &text::probability(flag.probability))))
                (fact("Everyone gets", ui::chip(&flag.fixed_value.as_ref().map(text::value_text).unwrap_or_default())))
                (fact("Predicted to be stale", cx.time(flag.stale_time)))
                (fact("Owner", &flag.owner))
            }
            (ui::bullets(flag.reasons.iter().chain(&flag.notes)))
            @if references > 0 && is_removable {
                p { strong { "Have an engineer remove it from the code below, and then archive it." } }
            }
            (ui::method("What the model weighed", table(&["Factor", "Keep or remove", "#Log-odds"], factors, "No factors.")))
        }))
        @if let Some(code) = flag.code.as_ref().filter(|_| references > 0) {
            (card(&text::plural(code.count.into(), "code reference"), ui::bullets(&code.locations)))
        }
    };

    let actions = html! {
        @if cx.may(Role::Edit) {
            (cx.confirm("keep", "Keep for 90 days", "", html! { (cx.field("reason", "Reason").required()) }))
        }
        a.button href=(cx.url_of("flags", cx.key())) { "Open the flag" }
        (flags::archive::button(&Context { back: cx.url("stale"), ..flag_page }, &stored, if is_removable && references == 0 { "primary" } else { "" }).await?)
    };

    Ok(Page::new(names::of_flag(&stored), content)
        .status(category(&flag))
        .actions(actions))
}

pub async fn keep(cx: &Context) -> Result<Outcome> {
    let request = v1::KeepFlagRequest {
        name: cx.name("flags", cx.key()),
        reason: cx.form.text("reason"),
        ..Default::default()
    };
    cx.save(request, "Marked healthy for 90 days").await
}
