//! Environments side by side, and copying a flag from one to another.

use featureops_proto::internal::names as resource_names;

use super::changes::submit::{self as change, Change};
use super::flags;
use crate::pages::prelude::*;

/// Besides the current one.
const OTHERS_MAX: usize = 3;
/// The switcher at the top leads to further ones.
const TABS_MAX: usize = 6;
const FLAGS_PER_PAGE: i32 = 25;

fn copy_link(key: &str, from: &str, to: &str, label: &str) -> Markup {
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

/// A flag's environments, each with the flag's status there.
pub async fn tabs(cx: &Context) -> Result<Markup> {
    let shown = shown(cx, TABS_MAX);
    Ok(html! {
        nav.environments aria-label="Environments" {
            @for id in &shown {
                a href=(url_in(id, &cx.path, &[])) aria-current=[(*id == cx.environment).then_some("page")] {
                    (ui::environment(id))
                    @match cx.optional(v1::GetFlagRequest { name: resource_names::resource(id, "flags", cx.key()) }).await? {
                        Some(flag) => (flags::status(cx, &flag)),
                        None => span.muted { "Not there" }
                    }
                }
            }
        }
    })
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

/// What a copy takes along, in words.
fn definition(flag: &v1::Flag) -> String {
    words::flag(&v1::Flag {
        forced: std::collections::BTreeMap::new(),
        ..flag.clone()
    })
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
    let mut rows = Vec::new();
    for flag in &found.flags {
        let key = key_of(&flag.name);
        let mut cells = row![
            html! { a.key href=(cx.url(&format!("flags/{key}/environments"))) { (names::of_flag(flag)) } },
            flags::list::serving(cx, flag)
        ];

        for id in &compared {
            cells.push(match flag_in(cx, id, key).await? {
                Some(other) if definition(&other) == definition(flag) && other.forced == flag.forced => {
                    flags::list::serving(cx, &other)
                }
                Some(other) => {
                    html! { (flags::list::serving(cx, &other)) p { (ui::badge(Tone::Warning, "Differs")) } }
                }
                None => html! { span.muted { "Not there" } },
            });
        }

        rows.push(cells);
    }

    let mut unlisted = 0;
    if cx.page_token().is_empty() {
        let all = cx
            .read_all(v1::ListFlagStatusesRequest::default())
            .await?
            .flags;
        let is_elsewhere = |status_row: &&v1::list_flag_statuses_response::Row| {
            !status_row.statuses.contains_key(&cx.environment)
                && status_row.flag.contains(&cx.form.text("q"))
        };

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

    let create = html! {
        @if cx.may(Role::Edit) {
            (cx.confirm("create", "Create environment", "primary", html! {
                (cx.field("key", "Key").example("staging").hint("It starts empty, with its own flags, segments and metrics.").required())
            }))
        }
    };
    Ok(Page::new("Environments", content)
        .summary(format!(
            "The flags of {}, side by side. Open one to copy it.",
            cx.environment
        ))
        .actions(create)
        .live())
}

pub async fn create(cx: &Context) -> Result<Outcome> {
    let key = cx.form.key("key")?;
    if cx.caller.environments.contains(&key) {
        return Err(invalid(
            "key",
            format!("The environment {key} already exists."),
        ));
    }

    let environment = Some(v1::Environment {
        name: resource_names::environment(&key),
        ..Default::default()
    });

    cx.save(
        v1::SetEnvironmentRequest {
            environment,
            ..Default::default()
        },
        "Environment created",
    )
    .await
}

/// The tab of a flag.
pub async fn of_flag(cx: &Context) -> Result<Markup> {
    let key = cx.key();
    let here = cx.environment.as_str();
    let flag = flag_in(cx, here, key).await?;
    let local_definition = flag.as_ref().map(definition);
    let mut conditions = flag
        .iter()
        .flat_map(|flag| &flag.rules)
        .flat_map(|rule| &rule.conditions);

    let has_segments = conditions.any(|condition| {
        featureops_evaluation::flagd::asked(condition)
            .next()
            .is_some()
    });

    let mut cards = vec![card(
        here,
        ui::diff(
            &local_definition
                .iter()
                .flat_map(|text| text.lines())
                .flat_map(|line| ["  ", line, "\n"])
                .collect::<String>(),
        ),
    )];

    for id in others(cx) {
        let there = flag_in(cx, id, key).await?;
        let has_other_overrides = flag
            .as_ref()
            .zip(there.as_ref())
            .is_some_and(|(a, b)| a.forced != b.forced);

        let other = there.as_ref().map(definition);
        cards.push(card(id, html! {
            @match (&local_definition, &other) {
                (_, None) => p.muted { "The flag is not there." },
                _ if local_definition == other => p.muted {
                    "The same "
                    @if has_segments || has_other_overrides {
                        "rules "
                    }
                    "as in " (here) "."
                },
                (_, Some(other)) => (ui::diff(&featureops_diff::lines(local_definition.as_deref().unwrap_or_default(), other, None))),
            }
            @if has_other_overrides {
                p { "Its overrides differ." }
            }
            @if has_segments && other.is_some() {
                p.muted { "Each environment has its own segments, which may hold other users." }
            }
            div.actions {
                @if cx.may_request(here) && (local_definition != other || has_segments) {
                    @if local_definition.is_some() {
                        (copy_link(key, here, id, &format!("Copy to {id}")))
                    }
                    @if other.is_some() {
                        (copy_link(key, id, here, &format!("Copy from {id}")))
                    }
                }
                @if other.is_some() {
                    a.button.quiet href=(url_in(id, &format!("flags/{key}"), &[])) { "Open in " (id) }
                }
            }
        }));
    }

    if cards.len() == 1 {
        cards.push(card(
            "",
            ui::empty(
                "There is no other environment",
                html! { a href=(cx.url("environments")) { "Create one" } },
            ),
        ));
    }

    Ok(html! {
        div.columns {
            @for card in cards {
                (card)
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
    Ok(Page::new(cx.key(), card("", content)).tabs(tabs(cx).await?))
}

fn copying(cx: &Context) -> Result<Change> {
    let replace_segments = cx.form.get("replace_segments").is_some();
    promotion(
        cx,
        &cx.form.key("from")?,
        cx.form.key("flag")?,
        replace_segments,
    )
}

fn promotion(cx: &Context, from: &str, flag: String, replace_segments: bool) -> Result<Change> {
    let request = v1::PromoteFlagsRequest {
        from: resource_names::environment(from),
        to: cx.parent(),
        flags: vec![flag],
        replace_segments,
        keep_labels: true,
        ..Default::default()
    };
    Change::new(cx, [Operation::PromoteFlags(request)])
}

/// Whether a segment that the copied flag needs has other users here.
async fn has_other_users(cx: &Context) -> bool {
    let previews = [
        promotion(cx, cx.form.raw("from"), cx.form.text("flag"), true),
        copying(cx),
    ];
    let [Ok(replacing), Ok(plain)] = previews else {
        return false;
    };
    let (Ok(replacing), Ok(plain)) = (replacing.preview(cx).await, plain.preview(cx).await) else {
        return false;
    };
    replacing.review.map(|review| review.summary) != plain.review.map(|review| review.summary)
}

pub async fn show_copy(cx: &Context) -> Result<Page> {
    let from = cx.form.raw("from");
    let key = cx.form.raw("flag");
    let can_replace = has_other_users(cx).await;
    let content = match copying(cx)?.preview(cx).await {
        Ok(preview) => cx.post(html! {
            (hidden("from", from))
            (hidden("flag", key))
            @if cx.form.get("replace_segments").is_some() {
                (hidden("replace_segments", "on"))
            } @else if can_replace {
                p {
                    a.button href=(cx.url_with("environments/copy", &[("from", from), ("flag", key), ("replace_segments", "on")])) { "Copy its segments too" }
                }
            }
            (change::panel(cx, &preview, false, html! {
                p.muted { "Overrides, experiments, guardrails and the kill switch are not copied." }
            }))
        }),
        Err(error) => ui::error(&error),
    };
    Ok(
        Page::new(&format!("Copy {key}"), html! { div.narrow { (content) } })
            .summary(format!("From {from} to {}.", cx.environment)),
    )
}

pub async fn copy(cx: &Context) -> Result<Outcome> {
    let done = copying(cx)?
        .confirmed(cx, &format!("flags/{}", cx.form.raw("flag")), "Flag copied")
        .await?;
    Ok(done.unwrap_or_else(|_| change::outdated()))
}
