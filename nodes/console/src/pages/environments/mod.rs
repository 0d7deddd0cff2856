//! Environments side by side, for all flags and for one.

mod comparison;
mod copy;
mod create;

pub use copy::{copy, show_copy};
pub use create::create;
use featureops_proto::internal::names as resource_names;

use self::comparison::{DifferingSegments, comparable, differences, is_same};
use super::flags;
use crate::pages::prelude::*;

/// Besides the current one.
const OTHERS_MAX: usize = 3;
const FLAGS_PER_PAGE: i32 = 25;

fn copy_link(key: &str, from: &str, to: &str, label: &str) -> Html {
    html! { a.button href=(url_in(to, "environments/copy", &[("from", from), ("flag", key)])) { (label) } }
}

/// The current environment, production and others, at most `count`. They keep one order, with production last.
pub fn shown(cx: &Context, count: usize) -> Vec<&str> {
    let is_production = |id: &&str| *id == featureops_proto::internal::PRODUCTION;
    let mut shown: Vec<&str> = others(cx).collect();
    shown.sort_by_key(|id| !is_production(id));
    shown.truncate(count - 1);
    shown.push(&cx.environment);
    shown.sort_by_key(|id| (is_production(id), *id));
    shown
}

fn others(cx: &Context) -> impl Iterator<Item = &str> {
    cx.caller
        .environments
        .iter()
        .map(String::as_str)
        .filter(|id| *id != cx.environment)
}

async fn flag_in(cx: &Context, environment: &str, key: &str) -> Result<Option<v1::Flag>> {
    let flag = cx
        .optional(v1::GetFlagRequest {
            name: resource_names::resource(environment, "flags", key),
        })
        .await?;
    Ok(flag.filter(|flag| !flag.archived))
}

/// The cell of another environment's flag, in the row of the current one's.
fn compared_cell(
    cx: &Context,
    flag: &v1::Flag,
    there: Option<v1::Flag>,
    segments: &DifferingSegments,
) -> Html {
    let Some(there) = there else {
        return html! { span.muted { "Not there" } };
    };
    html! {
        (flags::list::serving(cx, &there))
        @if let Some(parts) = differences(flag, &there, segments) {
            p { (ui::badge(Tone::Warning, "Differs")) }
            small { "In: " (parts) }
        }
    }
}

pub async fn list(cx: &Context) -> Result<Page> {
    let request = v1::ListFlagMatchesRequest {
        query: cx.form.text("q"),
        ..cx.current_page(FLAGS_PER_PAGE)
    };

    let found = cx.read(request).await?;
    let mut all_others: Vec<&str> = others(cx).collect();
    all_others.sort_by_key(|id| *id != featureops_proto::internal::PRODUCTION);
    let (compared, not_compared) = Cut::new(all_others, OTHERS_MAX).into_parts();
    let mut columns = Vec::new();
    for id in &compared {
        columns.push((*id, DifferingSegments::between(cx, id).await?));
    }

    let mut rows = Vec::new();
    for flag in &found.flags {
        let key = key_of(&flag.name);
        let mut cells = row![
            html! { a.key href=(cx.url(&format!("flags/{key}/environments"))) { (names::of_flag(flag)) } },
            flags::list::serving(cx, flag)
        ];

        for (id, segments) in &columns {
            let there = flag_in(cx, id, key).await?;
            cells.push(compared_cell(cx, flag, there, segments));
        }

        rows.push(cells);
    }

    let mut unlisted = 0;
    let mut sources = Vec::new();
    if cx.page_token().is_empty() {
        let all = cx
            .read_all(v1::ListFlagStatusesRequest::default())
            .await?
            .flags;
        let is_elsewhere = |status_row: &&v1::list_flag_statuses_response::Row| {
            !status_row.statuses.contains_key(&cx.environment)
                && status_row.flag.contains(&cx.form.text("q"))
        };

        let has_more = |id: &&str| {
            let mut missing = all.iter().filter(is_elsewhere);
            missing.any(|status_row| status_row.statuses.contains_key(*id))
        };
        sources.extend(compared.iter().copied().filter(has_more));

        let elsewhere;
        (elsewhere, unlisted) =
            Cut::new(all.iter().filter(is_elsewhere), FLAGS_PER_PAGE as usize).into_parts();
        for status_row in elsewhere {
            let absent = || html! { span.muted { "Not there" } };
            let status = |id: &&str| {
                status_row.statuses.get(*id).map_or_else(
                    absent,
                    |status| html! { (featureops_text::internal::review::status(status)) },
                )
            };

            rows.push(
                [cx.link("flags", &status_row.flag), absent()]
                    .into_iter()
                    .chain(compared.iter().map(status))
                    .collect(),
            );
        }
    }

    let headings = [&["Flag", &cx.environment][..], &compared].concat();
    let content = html! {
        (create::outcome(cx))
        (cx.search("Search flags"))
        (card("", table(&headings, rows, ui::empty("No flags found", "Switch to another environment to copy its flags here."))))
        @if unlisted > 0 {
            p.muted {
                "Other environments have " (text::plural(unlisted as u64, "more flag")) " that "
                (cx.environment) " lacks. Search to find one."
            }
        }
        @if not_compared > 0 {
            p.muted {
                "Open a flag to see it in " (text::plural(not_compared as u64, "more environment")) "."
            }
        }
        (cx.pager(&found.next_page_token))
    };

    let actions = html! {
        @if cx.may_request(&cx.environment) {
            @for id in sources {
                (copy_link("", id, &cx.environment, &format!("Copy missing flags from {id}")))
            }
        }
        (create::button(cx))
    };
    Ok(Page::new("Environments", content)
        .summary(format!(
            "The flags of {}, side by side. Open one to copy it.",
            cx.environment
        ))
        .actions(actions)
        .live())
}

/// A flag's own lines. Those that one of the others lacks are marked.
fn own_lines(flag: &v1::Flag, others: &[&v1::Flag]) -> Html {
    let others: Vec<String> = others
        .iter()
        .map(|other| words::flag(&comparable(other)))
        .collect();
    let text = words::flag(&comparable(flag));
    let mut is_marked = vec![false; text.lines().count()];
    for other in &others {
        let diff = featureops_diff::lines(other, &text, None);
        let lines = diff.lines().filter(|line| !line.starts_with('-'));
        for (mark, line) in is_marked.iter_mut().zip(lines) {
            *mark |= line.starts_with('+');
        }
    }

    let shown = flags::definition::as_in_targeting(flag);
    let lines = shown.lines().zip(is_marked);
    let marked: String = lines
        .flat_map(|(line, is_marked)| [if is_marked { "+ " } else { "  " }, line, "\n"])
        .collect();
    ui::diff(&marked)
}

/// Another environment's flag, beside the current one's.
fn other_card(
    cx: &Context,
    id: &str,
    flag: Option<&v1::Flag>,
    there: Option<&v1::Flag>,
    segments: &DifferingSegments,
) -> Html {
    let key = cx.key();
    let here = cx.environment.as_str();
    let other_users = segments.of_flag(key);
    let is_equal = flag
        .zip(there)
        .is_some_and(|(one, other)| is_same(one, other));
    let may_copy = cx.may_request(here) && (!is_equal || other_users.is_some());
    let same = if other_users.is_some() {
        "The same rules"
    } else {
        "The same"
    };

    let content = html! {
        @match there {
            None => p.muted { "The flag is not there." },
            Some(_) if is_equal => p.muted { (same) " as in " (here) "." },
            Some(there) => (own_lines(there, flag.as_slice())),
        }
        @if let (Some(users), Some(_)) = (&other_users, there) {
            p { (ui::badge(Tone::Warning, "Differs")) " in " (users) ". Each environment has its own segments." }
        }
        div.actions {
            @if may_copy && flag.is_some() {
                (copy_link(key, here, id, &format!("Copy to {id}")))
            }
            @if there.is_some() {
                @if may_copy {
                    (copy_link(key, id, here, &format!("Copy from {id}")))
                }
                a.button.quiet href=(url_in(id, &format!("flags/{key}"), &[])) { "Open in " (id) }
            }
        }
    };
    card(id, content)
}

/// A flag in each environment. A column has only what its own environment has.
pub async fn of_flag(cx: &Context) -> Result<Html> {
    let flag = flag_in(cx, &cx.environment, cx.key()).await?;
    let mut elsewhere = Vec::new();
    for id in others(cx) {
        let there = flag_in(cx, id, cx.key()).await?;
        elsewhere.push((id, there, DifferingSegments::between(cx, id).await?));
    }

    let present: Vec<&v1::Flag> = elsewhere.iter().flat_map(|(_, there, _)| there).collect();
    let has_differences = flag
        .iter()
        .any(|flag| present.iter().any(|there| !is_same(flag, there)));
    let here = flag.as_ref().map_or_else(
        || html! { p.muted { "The flag is archived here." } },
        |flag| own_lines(flag, &present),
    );

    Ok(html! {
        @if has_differences {
            p.muted { "Each column shows what its environment has. Marked lines differ between them." }
        }
        div.columns {
            (card(&cx.environment, here))
            @for (id, there, segments) in &elsewhere {
                (other_card(cx, id, flag.as_ref(), there.as_ref(), segments))
            }
            @if elsewhere.is_empty() {
                (card("", ui::empty("There is no other environment", html! {
                    a href=(cx.url("environments")) { "Create one" }
                })))
            }
        }
    })
}

/// In place of a flag that only other environments have.
pub async fn missing_flag(cx: &Context, status: Status) -> Result<Page> {
    let mut links = Vec::new();
    for id in others(cx) {
        links.extend(
            flag_in(cx, id, cx.key())
                .await?
                .map(|_| copy_link(cx.key(), id, &cx.environment, &format!("Copy from {id}"))),
        );
    }
    if links.is_empty() {
        return Err(status);
    }
    let content = ui::empty(
        &format!("This flag is not in {}", cx.environment),
        html! {
            @for link in links {
                (link) " "
            }
        },
    );
    Ok(Page::new(cx.key(), card("", content)).tabs(flags::switch::environments(cx).await?))
}
