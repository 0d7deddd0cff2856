//! Flag search.

use v1::list_flag_matches_request::Filter;

use crate::pages::create_button;
use crate::pages::prelude::*;

pub async fn matches(cx: &Context) -> Result<v1::ListFlagMatchesResponse> {
    let (query, filter) = (cx.form.text("q"), cx.form.choice("filter"));
    cx.read(v1::ListFlagMatchesRequest {
        parent: cx.parent(),
        query,
        filter,
        page_size: PAGE_SIZE,
        page_token: cx.page_token(),
    })
    .await
}

pub async fn show(cx: &Context) -> Result<Page> {
    let found = matches(cx).await?;
    let rows = found.flags.iter().map(|flag| {
        let name = html! { (cx.link("flags", &flag.name)) @for tag in flag.tags.iter().take(3) { " " span.tag { (tag) } } };
        row![ui::titled(name, &flag.description), super::status(flag), serving(flag), flag.owner, cx.time(flag.update_time)]
    });
    let empty = if cx.form.raw("q").is_empty() && cx.form.choice("filter") == 0 {
        ui::empty(
            "No flags yet",
            html! { "Create one, or import yours from another tool with " code { "featureops flag import" } "." },
        )
    } else {
        ui::empty("No flags match", html! { a href=(cx.url("flags")) { "Clear the search and filter" } })
    };
    let content = html! {
        (cx.search("Search by key, description, owner or tag"))
        (card("", table(&["Flag", "Status", "Serving", "Owner", "Updated"], rows, empty)))
        (cx.pager(&found.next_page_token))
    };
    let filters = [
        (Filter::Unspecified, "All"),
        (Filter::InExperiment, "In an experiment"),
        (Filter::Tripped, "Tripped"),
        (Filter::Disabled, "Disabled"),
        (Filter::Archived, "Archived"),
    ];
    Ok(Page::new("Flags", content)
        .summary(format!("{} in {}", text::plural(found.total, "flag"), cx.environment))
        .tabs(cx.filters(&filters.map(|(filter, label)| (filter.into(), label))))
        .actions(create_button(cx, "flags", "Create flag"))
        .live())
}

fn serving(flag: &v1::Flag) -> Markup {
    html! {
        @if flag.archived || flag.disabled { span.muted { "Default in code" } }
        @else if flag.trip.is_some() { (ui::chip(flag.safe_variant())) }
        @else if let Some(allocation) = &flag.allocation { (chart::split(&allocation.variants, &allocation.weights_basis_points)) }
        @else {
            @if !flag.rules.is_empty() { span.muted { (text::plural(flag.rules.len() as u64, "rule")) ", then " } }
            @if !flag.targeting.is_empty() { span.muted { "Targeting, then " } }
            (ui::chip(flag.default_variant.as_deref().unwrap_or("default in code")))
        }
    }
}
