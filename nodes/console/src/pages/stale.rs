//! Flags that can be removed, and why.

use featureops_text::internal::pages::unknown_keys_note;

use super::flags;
use crate::pages::prelude::*;

const ASSESSED_PER_PAGE: i32 = 100;
/// The filter that shows the saved report, which covers all flags at once.
const WEEKLY: i32 = 1;

pub fn category(flag: &v1::StaleAssessment) -> Html {
    let is_in_code = flag.code.as_ref().is_some_and(|code| code.count > 0);
    match flag.category() {
        v1::stale_assessment::Category::SafeToRemove if is_in_code => {
            ui::badge(Tone::Info, "Remove from code first")
        }
        category => ui::state(category.as_str_name()),
    }
}

/// Whether it is known that nothing has evaluated the flag in 30 days.
fn is_unused(flag: &v1::StaleAssessment) -> bool {
    flag.usage
        .as_ref()
        .is_some_and(|usage| usage.evaluations == 0 && !usage.hidden_clients)
}

/// The report, and what to show if it has no flags.
async fn report(cx: &Context, is_weekly: bool) -> Result<(v1::StaleReport, Html)> {
    if is_weekly {
        let request = v1::GetWeeklyStaleReportRequest {
            parent: cx.parent(),
        };
        let empty = ui::empty(
            "Nothing reported this week",
            "A report over all flags is saved every Monday.",
        );
        return Ok((cx.read_or_empty(request).await?, empty));
    }

    let owner = cx.form.text("owner");
    let request = v1::GetStaleReportRequest {
        owner: owner.clone(),
        ..cx.current_page(ASSESSED_PER_PAGE)
    };
    let mut report = cx.read(request).await?;
    if owner.is_empty() {
        let create = super::create_button(cx, "flags", "Create flag");
        return Ok((report, ui::empty("No flags to assess", create)));
    }

    // Keys that no flag has belong to no owner.
    report.unknown_keys.clear();
    let all = html! { a href=(cx.url("stale")) { "Show every owner's flags" } };
    Ok((report, ui::empty("This owner has no flags", all)))
}

async fn owner_filter(cx: &Context) -> Result<Html> {
    let request: v1::ListFlagMatchesRequest = cx.first_page(1);
    let owners = cx.read(request).await?.owners;
    let chosen = cx.form.raw("owner");
    let choices = [("", "Any owner")]
        .into_iter()
        .chain(owners.iter().map(|owner| (owner.as_str(), owner.as_str())));

    Ok(html! {
        @if !owners.is_empty() || !chosen.is_empty() {
            form.search data-instant action="/console/stale" {
                (hidden("env", &cx.environment))
                select name="owner" aria-label="Owner" { (ui::options(choices, chosen)) }
                button { "Filter" }
            }
        }
    })
}

/// A safety rule may keep a flag, whatever the model says.
fn shows_chance(flag: &v1::StaleAssessment) -> bool {
    flag.category() <= v1::stale_assessment::Category::Review
}

fn flag_row(cx: &Context, flag: &v1::StaleAssessment, may_select: bool) -> Vec<Html> {
    let reason = ui::prose(flag.reasons.first().map_or("", String::as_str));
    let name = html! {
        div.selectable {
            @if may_select {
                label.check {
                    input type="checkbox" name=(flags::bulk::SELECTED) value=(flag.flag) aria-label={ "Select " (flag.flag) };
                }
            }
            div { (ui::titled(cx.link("stale", &flag.flag), reason)) }
        }
    };

    let chance = if shows_chance(flag) {
        chart::meter(flag.probability, &text::probability(flag.probability))
    } else {
        html! { (text::MISSING) }
    };
    let uses = match &flag.usage {
        _ if is_unused(flag) => ui::badge(Tone::Neutral, "Unused"),
        Some(usage) if usage.evaluations == 0 => html! { span.muted { "None counted" } },
        Some(usage) => html! { (text::count(usage.evaluations)) },
        None => html! { (text::MISSING) },
    };
    row![name, category(flag), chance, flag.owner, uses]
}

pub async fn list(cx: &Context) -> Result<Page> {
    let is_weekly = cx.form.choice("filter") == WEEKLY;
    let (mut report, empty) = report(cx, is_weekly).await?;
    report.flags.sort_by(|a, b| {
        a.category
            .cmp(&b.category)
            .then(is_unused(b).cmp(&is_unused(a)))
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

    let may_select = cx.may_request(&cx.environment);
    let rows = report
        .flags
        .iter()
        .map(|flag| flag_row(cx, flag, may_select));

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
        @if !is_weekly {
            (owner_filter(cx).await?)
        }
        (ui::stats(&[("Safe to remove", total("SAFE_TO_REMOVE")), ("To review", total("REVIEW")), ("Healthy", total("HEALTHY")), ("Exempt", total("EXEMPT"))]))
        @if !report.next_page_token.is_empty() || !cx.page_token().is_empty() {
            p.muted { "These counts cover this page. The weekly report covers all flags." }
        }
        form.stack data-sheet action="/console/bulk/flags" {
            (hidden("env", &cx.environment))
            (card("", table(&["Flag", "Status", "Chance that removal is safe", "Owner", "#Uses in 30 days"], rows, empty)))
            @if may_select {
                div.bulk { button.danger name="do" value="archive" { "Archive" } }
            }
        }
        (cx.pager(&report.next_page_token))
        @if !report.unknown_keys.is_empty() {
            (card("Requested by clients, but missing", table(&["Key", "Status", "Last request", "#Requests"], unknown, "")))
        }
        @if let Some(note) = unknown_keys_note(&report.unknown_keys) {
            p.muted { (note) }
        }
        div.muted { (ui::bullets(&report.notes)) }
    };

    let archived = (v1::list_flag_matches_request::Filter::Archived as i32).to_string();
    Ok(Page::new("Stale flags", content)
        .actions(html! { a.button href=(cx.url_with("flags", &[("filter", &archived)])) { "Archived flags" } })
        .summary("Flags that have done their job, judged by usage, age and code references.")
        .tabs(cx.filters(&[(0, "Now"), (WEEKLY, "Weekly report")])))
}

/// Archiving returns to the page of the assessment, which an archived flag no longer has.
fn archived(cx: &Context, flag: &v1::Flag) -> Page {
    let content = ui::banner(
        Tone::Neutral,
        "This flag is archived",
        "Applications get the fallback value in their code.",
    );
    Page::new(names::of_flag(flag), content).actions(html! {
        a.button href=(cx.url("stale")) { "Back to stale flags" }
        (flags::archive::restore_button(cx, flag))
    })
}

pub async fn show(cx: &Context) -> Result<Page> {
    let name = cx.name("flags", cx.key());
    let stored = cx.read(v1::GetFlagRequest { name: name.clone() }).await?;
    if stored.archived {
        return Ok(archived(cx, &stored));
    }

    let flag = cx.read(v1::ExplainStaleFlagRequest { name }).await?;
    let references = flag.code.as_ref().map_or(0, |code| code.count);
    let is_removable = flag.category() == v1::stale_assessment::Category::SafeToRemove;

    let scale = chart::scale(flag.factors.iter().map(|factor| factor.contribution));
    let factors = flag.factors.iter().map(|factor| {
        let weight = factor.contribution;
        row![
            ui::prose(&text::capitalized(&factor.description)),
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

    let archive_style = if is_removable && references == 0 {
        "primary"
    } else {
        ""
    };
    let actions = html! {
        @if cx.may(Role::Edit) {
            (cx.confirm("keep", "Keep for 90 days", "", html! { (cx.field("reason", "Reason").required()) }))
        }
        a.button href=(cx.url_of("flags", cx.key())) { "Open the flag" }
        (flags::archive::button(cx, &stored, archive_style))
    };

    Ok(Page::new(names::of_flag(&stored), content)
        .status(category(&flag))
        .actions(actions))
}

pub async fn keep(cx: &Context) -> Result<Outcome> {
    let request = v1::KeepFlagRequest {
        name: cx.name("flags", cx.key()),
        reason: cx.form.required_reason()?,
        ..Default::default()
    };
    cx.save(request, "Marked healthy for 90 days").await
}
