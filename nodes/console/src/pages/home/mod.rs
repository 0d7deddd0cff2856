//! The home page answers three questions: what needs a person, what is running, and what was gained or prevented.

mod outcomes;
mod running;

use std::collections::BTreeSet;

use v1::inbox::Item;
use v1::inbox::item::Kind;

use super::experiments::{headline, shipping};
use super::{connect, create_button, inbox};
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
    let is_connected = connect::is_connected(&connect::usage(cx).await?);
    let experiments = cx
        .read_all(v1::ListExperimentsRequest::default())
        .await?
        .experiments;
    let inbox = cx.read(v1::GetInboxRequest {}).await?;
    let mut shown = Shown::new();

    let content = html! {
        @if overview.flags == 0 || (!is_connected && overview.active_experiments == 0) {
            (first_steps(cx, overview.flags > 0))
        }
        (card("Needs you", waiting(cx, &inbox, &mut shown).await?))
        (card("Running", running::show(cx, &inbox, &experiments, &shown).await?))
        (card("Gained and prevented", outcomes::show(cx, &experiments, &shown).await?))
    };

    let counts = format!(
        "{} and {}",
        text::plural(overview.flags, "flag"),
        text::plural(overview.active_experiments, "active experiment")
    );

    Ok(Page::new("Home", content)
        .summary(format!("{counts} in {}.", cx.environment))
        .actions(create_button(cx, "flags", "Create flag"))
        .live())
}

/// An item of the inbox. An experiment shows the figures on which a person must decide.
async fn waiting_item(cx: &Context, waiting: &Item, shown: &mut Shown) -> Result<Markup> {
    let Some((_, path)) =
        inbox::place(waiting).filter(|(environment, _)| *environment == cx.environment)
    else {
        return Ok(inbox::entry(cx, waiting));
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
                let status = ui::titled(ui::state("rolled back"), cx.time(waiting.time));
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
    Ok(inbox::entry(cx, waiting))
}

async fn waiting(cx: &Context, inbox: &v1::Inbox, shown: &mut Shown) -> Result<Markup> {
    let mut items = Vec::new();
    for waiting in inbox.items.iter().take(ITEMS_MAX) {
        items.push(waiting_item(cx, waiting, shown).await?);
    }

    let stale = cx
        .read_or_empty(v1::GetWeeklyStaleReportRequest {
            parent: cx.parent(),
        })
        .await?;

    // The saved report's count may be days old, so only the page of stale flags gives one.
    if stale
        .totals
        .get("SAFE_TO_REMOVE")
        .is_some_and(|count| *count > 0)
    {
        items.push(item(
            &cx.url("stale"),
            "Flags can be removed",
            "This week's report found flags that have done their job.",
            ui::badge(Tone::Info, "Cleanup"),
        ));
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

    Ok(html! {
        @if items.is_empty() {
            (ui::empty("All clear", "Approvals, incidents and rollbacks appear here."))
        }
        ul.feed {
            @for item in &items {
                (item)
            }
        }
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
    })
}

fn item(url: &str, title: &str, detail: impl maud::Render, status: Markup) -> Markup {
    html! { li { div { a.key href=(url) { (title) } small { (detail) } } div { (status) } } }
}

fn first_steps(cx: &Context, has_flags: bool) -> Markup {
    card(
        "Get started",
        html! {
            ol.steps {
                li {
                    a.key href=(cx.url("new/flags")) { "Create a flag" }
                    @if has_flags {
                        " " (ui::badge(Tone::Good, "Done"))
                    }
                    small { "Change it here without a deploy." }
                }
                li {
                    a.key href=(cx.url("connect")) { "Connect your application" }
                    small { "Copy a token and a few lines of code for any OpenFeature SDK." }
                }
                li {
                    a.key href=(cx.url("metrics")) { "Define a metric" }
                    small { "Send events such as purchases and errors." }
                }
                li {
                    a.key href=(cx.url("new/experiments")) { "Run an experiment" }
                    small { "Find out which variant is better, and ship it." }
                }
            }
        },
    )
}
