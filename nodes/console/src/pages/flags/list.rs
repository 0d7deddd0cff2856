//! The list of flags, with each one's status in several environments.

use featureops_evaluation::lint::{Qualifier, Serving};
use featureops_proto::internal::names as resource_names;
use featureops_text::internal::serving::sentence;
use v1::flag_status::Kind;
use v1::list_flag_matches_request::{Filter, Order};
use v1::list_flag_matches_response::Summary;

use super::{archive, bulk, switch};
use crate::pages::prelude::*;
use crate::pages::{changes, create_button};

/// Columns, the current environment's included.
const ENVIRONMENTS_MAX: usize = 3;
/// The API names no more flags of other environments.
const ELSEWHERE_MAX: usize = 20;
// No team's id has a star.
const ANY_TEAM: &str = "*";
const MY_TEAMS: &str = "*mine";
const NO_TEAM: &str = "*none";
const FILTERS: [(Filter, &str); 7] = [
    (Filter::Unspecified, "All"),
    (Filter::PartlyReleased, "Partly released"),
    (Filter::RollingOut, "Rolling out"),
    (Filter::InExperiment, "In an experiment"),
    (Filter::Tripped, ui::KILL_SWITCH_OR_ROLLBACK),
    (Filter::Off, "Off"),
    (Filter::Archived, "Archived"),
];
const ORDERS: [(Order, &str); 4] = [
    (Order::Unspecified, "By key"),
    (Order::RecentlyChanged, "Recently changed"),
    (Order::MostUsed, "Most used"),
    (Order::LeastUsed, "Least used"),
];

fn request(cx: &Context) -> v1::ListFlagMatchesRequest {
    v1::ListFlagMatchesRequest {
        parent: cx.parent(),
        query: cx.form.text("q"),
        filter: cx.form.choice("filter"),
        page_size: PAGE_SIZE,
        page_token: cx.page_token(),
        owner: cx.form.text("owner"),
        tag: cx.form.text("tag"),
        order: cx.form.choice("sort"),
        skip: cx.form.choice("skip").unsigned_abs(),
        summaries: false,
        teams: match team_choice(cx) {
            ANY_TEAM => Vec::new(),
            MY_TEAMS => cx.caller.teams.clone(),
            NO_TEAM => vec![String::new()],
            team => vec![team.to_owned()],
        },
    }
}

fn is_narrowed(request: &v1::ListFlagMatchesRequest) -> bool {
    let texts = [&request.query, &request.owner, &request.tag];
    request.filter() != Filter::Unspecified
        || !request.teams.is_empty()
        || texts.iter().any(|text| !text.is_empty())
}

/// The list opens on the caller's teams, unless it is a search.
fn team_choice(cx: &Context) -> &str {
    match cx.form.raw("team") {
        "" if cx.caller.teams.is_empty() || cx.path != "flags" || !cx.form.raw("q").is_empty() => {
            ANY_TEAM
        }
        "" => MY_TEAMS,
        chosen => chosen,
    }
}

pub async fn matches(cx: &Context) -> Result<v1::ListFlagMatchesResponse> {
    cx.read(request(cx)).await
}

pub async fn show(cx: &Context) -> Result<Page> {
    let found = cx
        .read(v1::ListFlagMatchesRequest {
            summaries: true,
            ..request(cx)
        })
        .await?;

    let choice = |name: &str, any: &str, values: &[String]| {
        html! {
            @if !values.is_empty() {
                select name=(name) aria-label=(text::label(name)) {
                    (ui::options([("", any)].into_iter().chain(values.iter().map(|value| (value.as_str(), value.as_str()))), cx.form.raw(name)))
                }
            }
        }
    };

    let teams = crate::pages::teams::all(cx).await?;
    let kinds = [
        (MY_TEAMS, "My teams"),
        (ANY_TEAM, "All teams"),
        (NO_TEAM, "No team"),
    ]
    .into_iter()
    .skip(cx.caller.teams.is_empty().into());

    let controls = html! {
        @if !teams.is_empty() {
            select name="team" aria-label="Team" {
                (ui::options(kinds.chain(teams.iter().map(|team| (key_of(&team.name), key_of(&team.name)))), team_choice(cx)))
            }
        }
        (choice("owner", "Any owner", &found.owners))
        (choice("tag", "Any tag", &found.tags))
        select name="sort" aria-label="Order" {
            (ui::options(ORDERS.map(|(order, label)| (order as i32, label)), cx.form.raw("sort")))
        }
    };

    let content = html! {
        (cx.search_with("Search by name, key, description, owner or tag", controls))
        @if found.flags.is_empty() {
            (card("", empty(cx)))
        } @else {
            (selectable(cx, &found).await?)
        }
        (pager(cx, &found))
        @if !found.elsewhere.is_empty() {
            p.muted {
                "Only in other environments: "
                @for (index, key) in found.elsewhere.iter().enumerate() {
                    @if index > 0 {
                        ", "
                    }
                    (cx.link("flags", key))
                }
                @if found.elsewhere.len() >= ELSEWHERE_MAX {
                    ". There may be more, so narrow the search."
                }
            }
        }
    };

    let noun = if is_narrowed(&request(cx)) {
        "matching flag"
    } else {
        "flag"
    };

    Ok(Page::new("Flags", content)
        .summary(format!(
            "{} in {}",
            text::plural(found.total, noun),
            cx.environment
        ))
        .tabs(cx.filters(&FILTERS.map(|(filter, label)| (filter.into(), label))))
        .actions(html! {
            @if cx.may(Role::Edit) {
                a.button href=(cx.url("import")) { "Import" }
            }
            (create_button(cx, "flags", "Create flag"))
        })
        .live())
}

fn empty(cx: &Context) -> Html {
    if ["q", "owner", "tag", "skip"]
        .iter()
        .all(|name| cx.form.raw(name).is_empty())
        && cx.form.choice("filter") == 0
        && team_choice(cx) == ANY_TEAM
    {
        ui::empty(
            "No flags yet",
            html! { "Create one, or " a href=(cx.url("import")) { "import yours from another tool" } "." },
        )
    } else {
        ui::empty(
            "No flags match",
            html! { a href=(cx.url_with("flags", &[("team", ANY_TEAM)])) { "Clear the search and filter" } },
        )
    }
}

/// The table, in the form that acts on its selected rows.
async fn selectable(cx: &Context, found: &v1::ListFlagMatchesResponse) -> Result<Html> {
    let schedules = changes::schedules(cx, "").await?;
    let requests = changes::pending(cx, "").await?;
    let environments = crate::pages::environments::shown(cx, ENVIRONMENTS_MAX);
    let may_select = cx.may(Role::Edit);
    let are_archived = cx.form.choice("filter") == Filter::Archived as i32;
    let coming = |key: &str| {
        html! {
            @if let Some(next) = schedules.iter().find(|schedule| schedule.flag == key) {
                small { "Changes " (cx.time(next.time)) }
            }
            @if requests.iter().any(|change| change.flags.iter().any(|changed_flag| changed_flag == key)) {
                small { "Awaiting approval" }
            }
        }
    };

    let has_owners = found
        .flags
        .iter()
        .any(|flag| !flag.owner.is_empty() || !flag.team.is_empty());

    let mut rows = Vec::new();
    for (flag, summary) in found.flags.iter().zip(&found.summaries) {
        let mut cells = vec![name(cx, flag, may_select)];
        for id in &environments {
            cells.push(html! {
                (state(cx, id, flag, summary).await?)
                @if *id == cx.environment {
                    (coming(key_of(&flag.name)))
                }
            });
        }
        cells.extend(has_owners.then(|| owner(flag)));
        cells.extend(row![usage(cx, summary), cx.time(flag.update_time)]);
        rows.push(cells);
    }

    let mut headings = [&["Flag"], &environments[..]].concat();
    headings.extend(has_owners.then_some("Owner"));
    headings.extend(["#Evaluations, 7 days", "#Changed"]);

    Ok(html! {
        form.stack data-sheet action="/console/bulk/flags" {
            (hidden("env", &cx.environment))
            (card("", table(&headings, rows, "")))
            @if may_select {
                div.bulk {
                    button.quiet type="button" data-select-all data-needs-script hidden { "Select all" }
                    @if are_archived {
                        button name="do" value="restore" { "Restore" }
                    } @else {
                        input name="tags" aria-label="Tag to add or remove" placeholder="Tag" autocomplete="off";
                        button name="do" value="tag" { "Add tag" }
                        button name="do" value="untag" { "Remove tag" }
                        button.danger name="do" value="archive" { "Archive" }
                    }
                }
            }
        }
    })
}

fn name(cx: &Context, flag: &v1::Flag, may_select: bool) -> Html {
    let key = key_of(&flag.name);
    html! {
        div.selectable {
            @if may_select {
                label.check {
                    input type="checkbox" name=(bulk::SELECTED) value=(key) aria-label={ "Select " (key) };
                }
            }
            div {
                a.key href=(cx.url_of("flags", key)) { (names::of_flag(flag)) }
                @if !flag.display_name.is_empty() {
                    " " (ui::chip(key))
                }
                @for tag in flag.tags.iter().take(3) {
                    " " span.tag { (tag) }
                }
                small.clipped { (flag.description) }
            }
        }
    }
}

/// A summary has no status for an environment that lacks the flag, or has archived it.
async fn without_status(cx: &Context, environment: &str, flag: &v1::Flag) -> Result<Html> {
    if environment == cx.environment {
        return Ok(html! {
            div.status {
                (super::status(cx, flag))
                @if flag.archived {
                    (archive::restore_link(cx, flag))
                }
            }
        });
    }

    let key = key_of(&flag.name);
    let name = resource_names::resource(environment, "flags", key);
    let there = cx.optional(v1::GetFlagRequest { name }).await?;
    Ok(html! {
        @match &there {
            Some(there) => (super::status(cx, there)),
            None => a.muted href=(url_in(environment, &format!("flags/{key}"), &[])) { "Not there" },
        }
    })
}

/// The flag's switch and status in one environment.
async fn state(
    cx: &Context,
    environment: &str,
    flag: &v1::Flag,
    summary: &Summary,
) -> Result<Html> {
    let key = key_of(&flag.name);
    let is_here = environment == cx.environment;
    let Some(status) = summary.statuses.get(environment) else {
        return Box::pin(without_status(cx, environment, flag)).await;
    };

    // A status does not tell the kill switch from a rollback, or what a share is of.
    let is_unclear = status.kind() == Kind::RolledBack || super::is_unclear_share(flag, status);
    let there = if !is_here && is_unclear {
        let name = resource_names::resource(environment, "flags", key);
        cx.optional(v1::GetFlagRequest { name }).await?
    } else {
        None
    };

    let known = if is_here { Some(flag) } else { there.as_ref() };
    let served = summary.served.get(environment);
    let served = served.map(|variant| names::of_variant(flag, variant));
    Ok(html! {
        div.status {
            @match known {
                Some(flag) => (switch::toggle(cx, environment, flag)),
                None => (switch::toggle_at(cx, environment, flag, status.kind())),
            }
            @match known.filter(|_| is_unclear) {
                Some(flag) => (super::status(cx, flag)),
                None => (super::served_badge(status, served.as_ref())),
            }
        }
    })
}

fn owner(flag: &v1::Flag) -> Html {
    html! {
        (flag.owner)
        @if !flag.team.is_empty() {
            small { "Team " (flag.team) }
        }
    }
}

fn usage(cx: &Context, summary: &Summary) -> Html {
    html! {
        @match &summary.usage {
            None => (text::MISSING),
            Some(usage) if usage.evaluations > 0 => (text::count(usage.evaluations)),
            // Clients that read all flags at once may use it.
            Some(usage) if usage.hidden_clients => span.muted { "None counted" },
            Some(usage) if usage.last_use_time.is_some() => span.muted {
                "Last read " (cx.time(usage.last_use_time))
            },
            Some(_) => span.muted { "None" },
        }
    }
}

fn pager(cx: &Context, found: &v1::ListFlagMatchesResponse) -> Html {
    if !cx.page_token().is_empty() {
        return cx.pager(&found.next_page_token);
    }
    let first = u64::from(request(cx).skip);
    let end = first + found.flags.len() as u64;
    let kept =
        ["q", "filter", "team", "owner", "tag", "sort"].map(|name| (name, cx.form.raw(name)));
    let url = |skip: u64| {
        cx.url_with(
            "flags",
            &[&kept[..], &[("skip", &skip.to_string())]].concat(),
        )
    };
    html! {
        @if !found.flags.is_empty() && (first > 0 || end < found.total) {
            div.actions.end {
                span.muted {
                    (text::count(first + 1)) " to " (text::count(end)) " of " (text::count(found.total))
                }
                @if first > 0 {
                    a.button href=(url(first.saturating_sub(PAGE_SIZE.unsigned_abs().into()))) rel="prev" { "Previous page" }
                }
                @if end < found.total {
                    a.button href=(url(end)) rel="next" { "Next page" }
                }
            }
        }
    }
}

/// What users get who match no rule's conditions, and how many rules serve others.
pub fn serving(cx: &Context, flag: &v1::Flag) -> Html {
    let serving = Serving::of(flag, cx.now_ms);
    let mut audiences = serving.audiences();
    let (_, shares) = audiences.pop().unwrap_or_default();
    let targeted = audiences.len() as u64;
    let has_exception = targeted > 0 || serving.qualifiers.iter().any(Qualifier::is_exception);

    let name = |variant: &String| {
        if variant.is_empty() {
            "fallback value".to_owned()
        } else {
            names::of_variant(flag, variant)
        }
    };

    let (variants, weights): (Vec<_>, Vec<_>) = shares
        .iter()
        .map(|(variant, share)| (name(variant), basis_points(share * 100.0)))
        .unzip();

    html! {
        @match variants.as_slice() {
            [] => span.muted { "By JsonLogic targeting" },
            [only] => {
                (ui::chip(only))
                @if !has_exception {
                    span.muted { " for everyone" }
                }
            }
            _ => (chart::split(&variants, &weights)),
        }
        @if targeted > 0 {
            small {
                "Unless "
                @if targeted == 1 {
                    "its rule matches"
                } @else {
                    "one of " (targeted) " rules matches"
                }
            }
        }
        @for qualifier in &serving.qualifiers {
            small { (sentence(qualifier)) }
        }
    }
}
