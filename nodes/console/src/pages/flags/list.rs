//! Flag search.

use v1::list_flag_matches_request::Filter;

use crate::pages::prelude::*;
use crate::pages::{changes, create_button};

pub async fn matches(cx: &Context) -> Result<v1::ListFlagMatchesResponse> {
    let (query, filter) = (cx.form.text("q"), cx.form.choice("filter"));
    cx.read(v1::ListFlagMatchesRequest {
        parent: cx.parent(),
        query,
        filter,
        page_size: PAGE_SIZE,
        page_token: cx.page_token(),
        owner: cx.form.text("owner"),
        tag: cx.form.text("tag"),
    })
    .await
}

pub async fn show(cx: &Context) -> Result<Page> {
    let found = matches(cx).await?;
    let (schedules, requests) = (changes::schedules(cx, "").await?, changes::pending(cx, "").await?);
    let status = |flag: &v1::Flag| {
        let key = key_of(&flag.name);
        html! {
            (super::status(cx, flag))
            @if let Some(next) = schedules.iter().find(|schedule| schedule.flag == key) { small { "Changes " (cx.time(next.time)) } }
            @if requests.iter().any(|change| change.flags.iter().any(|own| own == key)) { small { "Awaiting approval" } }
        }
    };
    let choice = |name: &str, any: &str, values: &[String]| {
        html! { @if !values.is_empty() { select name=(name) aria-label=(text::label(name)) {
            (ui::options([("", any)].into_iter().chain(values.iter().map(|value| (value.as_str(), value.as_str()))), cx.form.raw(name)))
        } } }
    };
    let rows = found.flags.iter().map(|flag| {
        let name = html! { (cx.link("flags", &flag.name)) @for tag in flag.tags.iter().take(3) { " " span.tag { (tag) } } };
        row![ui::titled(name, &flag.description), status(flag), serving(flag), flag.owner, cx.time(flag.update_time)]
    });
    let empty = if ["q", "owner", "tag"].iter().all(|name| cx.form.raw(name).is_empty())
        && cx.form.choice("filter") == 0
    {
        ui::empty(
            "No flags yet",
            html! { "Create one, or " a href=(cx.url("import")) { "import yours from another tool" } "." },
        )
    } else {
        ui::empty("No flags match", html! { a href=(cx.url("flags")) { "Clear the search and filter" } })
    };
    let content = html! {
        (cx.search_with("Search by key, description, owner or tag", html! { (choice("owner", "Any owner", &found.owners)) (choice("tag", "Any tag", &found.tags)) }))
        (card("", table(&["Flag", "Status", "Serving", "Owner", "Updated"], rows, empty)))
        (cx.pager(&found.next_page_token))
    };
    let filters = [
        (Filter::Unspecified, "All"),
        (Filter::InExperiment, "In an experiment"),
        (Filter::Tripped, "Rolled back"),
        (Filter::Off, "Off"),
        (Filter::Archived, "Archived"),
    ];
    Ok(Page::new("Flags", content)
        .summary(format!("{} in {}", text::plural(found.total, "flag"), cx.environment))
        .tabs(cx.filters(&filters.map(|(filter, label)| (filter.into(), label))))
        .actions(html! { @if cx.may(Role::Edit) { a.button href=(cx.url("import")) { "Import" } } (create_button(cx, "flags", "Create flag")) })
        .live())
}

/// What users get who match no rule's conditions, and how many rules serve others.
pub fn serving(flag: &v1::Flag) -> Markup {
    let shares = featureops_evaluation::lint::shares_of_everyone_else(flag);
    let is_serving = !flag.archived && !flag.disabled && flag.trip.is_none();
    let targeted = flag.rules.iter().take_while(|rule| !rule.conditions.is_empty()).count() as u64;
    let is_ramp = flag
        .rules
        .iter()
        .find(|rule| rule.conditions.is_empty())
        .is_some_and(|rule| matches!(rule.serve, Some(v1::rule::Serve::Ramp(_))));
    let name =
        |variant: &String| if variant.is_empty() { "default in code".to_owned() } else { variant.clone() };
    let (variants, weights): (Vec<_>, Vec<_>) =
        shares.iter().map(|(variant, share)| (name(variant), basis_points(share * 100.0))).unzip();
    html! {
        @match variants.as_slice() {
            [] => span.muted { "By JsonLogic targeting" },
            [only] => { (ui::chip(only)) @if targeted == 0 || !is_serving { span.muted { " for everyone" } } }
            _ => { @if is_ramp { small { "Ramps to" } } (chart::split(&variants, &weights)) }
        }
        @if is_serving && targeted > 0 { small { "Unless " @if targeted == 1 { "its rule matches" } @else { "one of " (targeted) " rules matches" } } }
    }
}
