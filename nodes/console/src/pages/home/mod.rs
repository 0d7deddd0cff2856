//! The home page: what needs a person, what is under way, what has happened, and what can go. A card without items is left out.

mod clean_up;
mod first_day;
mod outcomes;
mod partly_released;
mod recent;
mod running;

use std::collections::BTreeSet;

use v1::inbox::Item;
use v1::inbox::item::Kind;

use super::experiments::{headline, shipping};
use super::{create_button, inbox};
use crate::pages::prelude::*;

/// Of each kind.
const ITEMS_MAX: usize = 6;

/// The paths of the pages that an earlier card links to, so that each item appears once.
type Shown = BTreeSet<String>;

pub async fn show(cx: &Context) -> Result<Page> {
    let overview = cx
        .read(v1::GetOverviewRequest {
            parent: cx.parent(),
        })
        .await?;
    let experiments = cx
        .read_all(v1::ListExperimentsRequest::default())
        .await?
        .experiments;
    let inbox = cx.read(v1::GetInboxRequest {}).await?;
    let mut shown = Shown::new();

    let needs_you = waiting(cx, &inbox, &mut shown).await?;
    let is_all_clear = needs_you.is_none();
    let cards = [
        ("Get started", first_day::show(cx, &overview).await?),
        ("Needs you", needs_you),
        (
            "Running",
            running::show(cx, &inbox, &experiments, &shown).await?,
        ),
        ("Partly released", partly_released::show(cx).await?),
        (
            "Gained and prevented",
            outcomes::show(cx, &experiments, &shown).await?,
        ),
        ("Recent changes", recent::show(cx).await?),
        (
            "Flags to clean up",
            clean_up::show(cx, overview.flags).await?,
        ),
    ];
    let mut cards: Vec<Html> = cards
        .into_iter()
        .filter_map(|(title, content)| Some(card(title, content?)))
        .collect();
    if cards.is_empty() {
        let next_step = html! { a href=(cx.url("flags")) { "See the flags" } };
        cards.push(card("", ui::empty("All clear", next_step)));
    }

    let content = html! {
        @for card in &cards {
            (card)
        }
    };
    Ok(Page::new("Home", content)
        .summary(summary(cx, &overview, is_all_clear))
        .actions(create_button(cx, "flags", "Create flag"))
        .live())
}

fn summary(cx: &Context, overview: &v1::Overview, is_all_clear: bool) -> String {
    if overview.flags == 0 && overview.active_experiments == 0 {
        return format!("There are no flags in {} yet.", cx.environment);
    }

    let mut counts = text::plural(overview.flags, "flag");
    if overview.active_experiments > 0 {
        counts += " and ";
        counts += &text::plural(overview.active_experiments, "active experiment");
    }
    let all_clear = if is_all_clear {
        " Nothing needs you."
    } else {
        ""
    };
    format!("{counts} in {}.{all_clear}", cx.environment)
}

/// An item of the inbox. An experiment shows the figures on which a person must decide.
async fn waiting_item(cx: &Context, waiting: &Item, shown: &mut Shown) -> Result<Html> {
    let Some((_, path)) =
        inbox::place(waiting).filter(|(environment, _)| *environment == cx.environment)
    else {
        return inbox::entry(cx, waiting).await;
    };

    // A schedule links to its flag, which may also have a rollout to show.
    shown.insert(match waiting.kind() {
        Kind::Schedule => format!("schedules/{}", key_of(&waiting.name)),
        _ => path.clone(),
    });

    match waiting.kind() {
        Kind::Incident => {
            let incident = cx
                .read_or_empty(v1::GetIncidentRequest {
                    name: waiting.name.clone(),
                })
                .await?;
            shown.insert(format!("flags/{}", incident.flag));
        }
        Kind::Rollout => {
            let flag = key_of(&waiting.name);
            let rollout = cx
                .read_or_empty(v1::GetRolloutRequest {
                    name: cx.name("rollouts", flag),
                    ..Default::default()
                })
                .await?;
            if rollout.state() == v1::rollout::State::RolledBack {
                cx.read_flag_names(vec![flag]).await?;
                let title = format!("The rollout of {} was undone", cx.flag_name(flag));
                let badge = super::flags::rollout::state_badge(&rollout);
                let status = ui::titled(badge, cx.time(waiting.time));
                return Ok(item(
                    &cx.url(&path),
                    &title,
                    ui::prose(&waiting.detail),
                    status,
                ));
            }
        }
        Kind::Experiment if inbox::is_about_result(waiting) => {
            let changes = headline::changes(
                &cx.names
                    .in_result(&shipping::result(cx, &waiting.name).await?),
            );
            if !changes.is_empty() {
                return Ok(item(
                    &cx.url(&path),
                    &waiting.summary,
                    format!("{changes}."),
                    inbox::status(cx, waiting),
                ));
            }
        }
        _ => {}
    }
    inbox::entry(cx, waiting).await
}

async fn waiting(cx: &Context, inbox: &v1::Inbox, shown: &mut Shown) -> Result<Option<Html>> {
    let mut items = Vec::new();
    for waiting in inbox.items.iter().take(ITEMS_MAX) {
        items.push(waiting_item(cx, waiting, shown).await?);
    }

    for check in cx
        .read(v1::GetNodeHealthRequest::default())
        .await?
        .checks
        .iter()
        .filter(|check| !check.ok)
    {
        items.push(item(
            &cx.url("cluster"),
            &text::label(&check.name),
            "This check of the cluster fails. Tell whoever operates featureops.",
            ui::badge(Tone::Warning, "Cluster"),
        ));
    }

    let more = html! {
        @if inbox.total > 0 {
            div.actions {
                a.button href=(cx.url("inbox")) {
                    "Open the inbox"
                    @if inbox.total > ITEMS_MAX as u64 {
                        " with all " (text::count(inbox.total))
                    }
                }
            }
        }
    };
    Ok(feed(&items, more))
}

fn item(url: &str, title: &str, detail: impl maud::ToHtml, status: Html) -> Html {
    html! { li { div { a.key href=(url) { (title) } small { (detail) } } div { (status) } } }
}

/// A card's items, and below them what it leaves out. `None` without items.
fn feed(items: &[Html], more: Html) -> Option<Html> {
    let content = html! {
        ul.feed {
            @for item in items {
                (item)
            }
        }
        (more)
    };
    (!items.is_empty()).then_some(content)
}
