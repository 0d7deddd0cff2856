//! Everything that waits for a person, in all environments, with the evidence beside its buttons.

use v1::inbox::Item;
use v1::inbox::item::Kind;
use v1::under_way::Progress;

use super::experiments::{effects, shipping};
use super::flags::kill_switch;
use super::{changes, decisions, flags, guardrails, incidents};
use crate::pages::prelude::*;

/// Further items are listed without their evidence, to keep the page small.
const DETAILED_MAX: usize = 12;
const ALL_TEAMS: i32 = 1;

/// An item's environment, and the path of its page.
pub fn place(item: &Item) -> Option<(&str, String)> {
    if item.kind() == Kind::Freeze {
        return Some((item.name.split('/').nth(1)?, "settings".to_owned()));
    }
    let [_, environment, collection, id] = Vec::from_iter(item.name.split('/'))[..] else {
        return None;
    };
    let path = match item.kind() {
        Kind::Rollout | Kind::Schedule => format!("flags/{}", item.flags.first()?),
        _ => format!("{collection}/{id}"),
    };
    Some((environment, path))
}

fn awaits_review(item: &Item) -> bool {
    item.reason == "needs_approval"
}

/// Whether the item asks for a decision on an experiment's figures.
pub fn is_about_result(item: &Item) -> bool {
    item.reason.starts_with("result_")
}

fn is_restore_hold(item: &Item) -> bool {
    item.reason == "restored"
}

fn title(item: &Item) -> &str {
    if is_restore_hold(item) {
        "Automation is on hold after a restore"
    } else {
        &item.summary
    }
}

fn badge(item: &Item) -> Html {
    let (tone, label) = match item.kind() {
        _ if item.progress() == Progress::CannotFinish => (Tone::Bad, "Cannot finish"),
        _ if item.reason == "paused" && item.kind() != Kind::Rollout => (Tone::Warning, "Paused"),
        Kind::Campaign if !awaits_review(item) => (Tone::Warning, "Waits"),
        Kind::Schedule | Kind::Release | Kind::Freeze => (Tone::Warning, "Waits"),
        Kind::Incident | Kind::Unspecified => (Tone::Bad, "Incident"),
        Kind::RolledBack => (Tone::Bad, ui::KILL_SWITCH_OR_ROLLBACK),
        Kind::Rollout => (Tone::Warning, "Rollout waits"),
        Kind::Experiment => (Tone::Warning, "Needs a decision"),
        Kind::Change => (Tone::Warning, "Awaiting approval"),
        Kind::Proposal | Kind::Campaign => (Tone::Info, "Proposed"),
        Kind::RejectedChange => (Tone::Neutral, "Rejected"),
        Kind::WaitingEdit => (Tone::Warning, "Not applied"),
        Kind::LostGuardrails => (Tone::Warning, "Unguarded"),
        Kind::History => (Tone::Warning, "Not stored"),
        Kind::FailedChange => (Tone::Bad, "Failed"),
        Kind::Removal => (Tone::Good, "Finished"),
    };
    ui::badge(tone, label)
}

/// Only the flag says whether the kill switch or a rollback has stopped it.
async fn exact_badge(cx: &Context, item: &Item, environment: &str) -> Result<Html> {
    if item.kind() == Kind::RolledBack {
        kill_switch::badge_of(cx, environment, key_of(&item.name)).await
    } else {
        Ok(badge(item))
    }
}

pub fn status(cx: &Context, item: &Item) -> Html {
    ui::titled(badge(item), cx.time(item.time))
}

/// An item as an entry of a feed.
pub async fn entry(cx: &Context, item: &Item) -> Result<Html> {
    Ok(html! {
        @if let Some((environment, path)) = place(item) {
            li {
                div {
                    a.key href=(url_in(environment, &path, &[])) { (title(item)) }
                    @if environment != cx.environment {
                        " " (ui::environment(environment))
                    }
                    small { (ui::prose(&item.detail)) }
                }
                div { (ui::titled(exact_badge(cx, item, environment).await?, cx.time(item.time))) }
            }
        }
    })
}

/// The number beside the menu's entry.
pub async fn count(cx: &Context) -> Result<Html> {
    let inbox = cx.read(v1::GetInboxRequest {}).await?;
    let total = inbox.total.saturating_sub(inbox.of_others);
    Ok(html! {
        @if total > 0 {
            (text::count(total))
        }
    })
}

pub async fn show(cx: &Context) -> Result<Page> {
    let mut inbox = cx.read(v1::GetInboxRequest {}).await?;
    let shows_all = cx.form.choice("filter") == ALL_TEAMS;
    let everyones = format!("All teams ({})", text::count(inbox.total));
    let tabs = html! {
        @if !cx.caller.teams.is_empty() {
            (cx.filters(&[(0, "My teams"), (ALL_TEAMS, &everyones)]))
        }
    };
    if !shows_all {
        inbox.items.retain(|item| !item.of_others);
        inbox.total = inbox.total.saturating_sub(inbox.of_others);
    }

    let (detailed, brief) = inbox.items.split_at(inbox.items.len().min(DETAILED_MAX));
    let unlisted = inbox.total.saturating_sub(inbox.items.len() as u64);
    let content = html! {
        @if inbox.items.is_empty() {
            (card("", ui::empty("Nothing waits for you", "Approvals, incidents, rollbacks, and stalled rollouts, experiments and schedules of all environments appear here.")))
        }
        @for item in detailed {
            (detail(cx, item).await?)
        }
        @if !brief.is_empty() {
            (card("Also waiting", html! {
                ul.feed {
                    @for item in brief {
                        (entry(cx, item).await?)
                    }
                }
            }))
        }
        @if unlisted > 0 {
            p.muted { (text::plural(unlisted, "more item")) " will appear as you work through these." }
        }
    };

    Ok(Page::new("Inbox", content)
        .summary("What waits for a person, in all environments.")
        .tabs(tabs)
        .live())
}

async fn detail(cx: &Context, item: &Item) -> Result<Html> {
    let Some((environment, path)) = place(item) else {
        return Ok(html! {});
    };
    let item_context = cx.embed(environment, &path).await?;
    let open = |label: &str| html! { a.button.primary href=(item_context.url(&path)) { (label) } };

    // An item that was settled or cannot be read meanwhile still links to its page.
    let (evidence, buttons) = Box::pin(evidence(&item_context, item))
        .await
        .ok()
        .flatten()
        .unwrap_or_else(|| {
            (
                html! { p { (ui::prose(&item.detail)) } },
                open(if item.kind() == Kind::Campaign && awaits_review(item) {
                    "Review variants"
                } else {
                    "Open"
                }),
            )
        });

    Ok(html! {
        article.card.item {
            div.heading {
                div.title {
                    h2 { a.key href=(item_context.url(&path)) { (title(item)) } }
                    (exact_badge(cx, item, environment).await?)
                    (ui::environment(environment))
                    small { (cx.time(item.time)) }
                }
                div.actions { (buttons) }
            }
            (evidence)
        }
    })
}

/// A rollback has no item of its own while its incident is open.
async fn resume_if_rolled_back(cx: &Context, key: &str) -> Result<Html> {
    let flag = cx
        .optional(v1::GetFlagRequest {
            name: cx.name("flags", key),
        })
        .await?;
    let Some(flag) = flag.filter(|flag| flag.trip.is_some() || flag.rollout_undone) else {
        return Ok(html! {});
    };
    let of_flag = cx.embed(&cx.environment, &format!("flags/{key}")).await?;
    Ok(kill_switch::undo_button(&of_flag, &flag, ""))
}

fn restore_hold(cx: &Context, item: &Item) -> (Html, Html) {
    let steps = html! {
        p { (ui::prose(&item.detail)) }
        p {
            "Repeat the kill switches and cancellations that were made since the backup. Then remove the freeze, which lets overdue schedules run."
        }
    };
    let url = format!("{}#freezes", cx.url(&cx.path));
    (
        steps,
        html! { a.button.primary href=(url) { "Open the freeze" } },
    )
}

/// Who asks for a change, why, and for when.
fn request_note(cx: &Context, change: &v1::ChangeRequest) -> Html {
    html! {
        p {
            strong { (text::author(change.author.as_ref())) }
            @if !change.reason.is_empty() {
                ": " (change.reason)
            }
            @if !change.requested_reviewer.is_empty() {
                small { "Asks " (change.requested_reviewer) " to review it." }
            }
            @if !change.comments.is_empty() {
                small {
                    a href=(cx.url(&cx.path)) {
                        (text::plural(change.comments.len() as u64, "comment"))
                    }
                }
            }
            @if change.apply_time.is_some() {
                small { "It applies on " (text::moment(change.apply_time)) "." }
            }
        }
    }
}

/// What to decide on, and the buttons that do so. `cx` is that of the item's page.
async fn evidence(cx: &Context, item: &Item) -> Result<Option<(Html, Html)>> {
    let name = item.name.clone();
    Ok(Some(match item.kind() {
        Kind::Change => {
            let change = cx.read(v1::GetChangeRequest { name }).await?;
            let evidence = html! {
                (request_note(cx, &change))
                (changes::obstacles(cx, &change).await?)
                (changes::review::show(cx, &change))
            };

            (evidence, changes::actions(cx, &change).await?)
        }
        Kind::Proposal => {
            let decision = cx.read(v1::GetDecisionRequest { name }).await?;
            cx.read_flag_names(vec![&decision.flag]).await?;
            let evidence = html! {
                p { strong { (decisions::headline(cx, &decision)) ". " } (decisions::reason(cx, &decision)) }
                @if let Some(point) = &shipping::promotion_limit(cx, &decision).await? {
                    (shipping::notice(point))
                }
                @if let Some(result) = &shipping::proposed_result(cx, &decision).await? {
                    (shipping::caution(cx, result, &decision.variant))
                    (effects::metrics(&cx.names, &result.metrics))
                } @else {
                    (decisions::traffic(cx, &decision))
                }
                @if let Some(guard) = &decision.guard {
                    (guardrails::readings(cx, &guard.findings))
                }
            };

            (evidence, decisions::actions(cx, &decision))
        }
        Kind::Incident => {
            let incident = cx.read(v1::GetIncidentRequest { name }).await?;
            let buttons = html! {
                a.button.primary href=(cx.url(&cx.path)) { "Investigate" }
                @if !incident.flag.is_empty() {
                    (resume_if_rolled_back(cx, &incident.flag).await?)
                }
                (incidents::resolve_button(cx, &incident, ""))
            };

            (incidents::summary(cx, &incident), buttons)
        }
        Kind::RolledBack => {
            let flag = cx.read(v1::GetFlagRequest { name }).await?;
            let Some(trip) = &flag.trip else {
                return Ok(None);
            };
            (
                kill_switch::reason(cx, trip).await?,
                kill_switch::undo_button(cx, &flag, "primary"),
            )
        }
        Kind::Rollout => {
            let name = cx.name("flags", cx.key());
            let flag = cx.read(v1::GetFlagRequest { name }).await?;
            let rollout = flags::rollout::of_flag(cx, cx.key()).await?;
            (
                html! {
                    @if item.progress() == Progress::CannotFinish {
                        p { (ui::prose(&item.detail)) }
                    }
                    (flags::rollout::progress(cx, &rollout))
                },
                flags::rollout::buttons(cx, &flag, &rollout),
            )
        }
        Kind::Experiment if is_about_result(item) => {
            let result = shipping::result(cx, &name).await?;
            let evidence = html! {
                @if result.reading() == v1::experiment_result::Reading::Mixed {
                    p { "Decide whether the gain is worth the harm." }
                    (effects::metrics(&cx.names, &result.metrics))
                } @else {
                    p { (ui::prose(&item.detail)) }
                }
            };
            (
                evidence,
                html! { a.button.primary href=(cx.url(&cx.path)) { "Open" } },
            )
        }
        Kind::Freeze if is_restore_hold(item) => restore_hold(cx, item),
        Kind::Campaign
        | Kind::Experiment
        | Kind::Schedule
        | Kind::Release
        | Kind::Freeze
        | Kind::RejectedChange
        | Kind::FailedChange
        | Kind::WaitingEdit
        | Kind::LostGuardrails
        | Kind::History
        | Kind::Removal
        | Kind::Unspecified => {
            return Ok(None);
        }
    }))
}
