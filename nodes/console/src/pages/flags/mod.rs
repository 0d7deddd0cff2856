//! One flag: its heading, its tabs, and where its forms go.

pub mod archive;
pub mod bulk;
mod copy_and_rename;
pub mod create;
pub mod definition;
mod everywhere;
mod exceptions;
mod explain;
mod history;
pub mod kill_switch;
pub mod list;
mod pending;
mod reasons;
pub mod release;
mod review;
pub mod rollout;
pub mod rule_form;
mod sentences;
mod settings;
pub mod switch;
mod targeting;
mod usage;
mod variant_rows;

use futures_util::future::BoxFuture;

use super::changes::{amend, submit as change};
use super::{environments, guardrails};
use crate::pages::prelude::*;

/// The end of each tab's path, and its label.
const TABS: [(&str, &str); 5] = [
    ("", "Targeting"),
    ("explain", "Test a user"),
    ("usage", "Monitoring"),
    ("history", "History"),
    ("settings", "Settings"),
];
const MONITORING: [(&str, &str); 2] = [("usage", "Usage"), ("guardrails", "Guardrails")];

pub async fn show(cx: &Context) -> Result<Page> {
    let flag = match cx
        .read(v1::GetFlagRequest {
            name: cx.resource(),
        })
        .await
    {
        Err(status) if status.code() == tonic::Code::NotFound => {
            return environments::missing_flag(cx, status).await;
        }
        flag => flag?,
    };

    cx.remember_names(&flag);
    let is_foreign = !cx.may_change(&flag.team) && cx.is_foreign.set(()).is_ok();
    let content = match cx.segment(2) {
        "settings" => settings::show(cx, &amend::draft(cx, &flag).await?).await?,
        "environments" => environments::of_flag(cx).await?,
        "usage" => usage::show(cx).await?,
        "explain" => explain::show(cx),
        "history" => history::show(cx, &flag).await?,
        "guardrails" => guardrails::of_flag(cx).await?,
        _ => targeting::show(cx, &amend::draft(cx, &flag).await?).await?,
    };

    let content = html! {
        @if is_foreign {
            p.muted {
                "You can read this flag. It belongs to "
                @if flag.team.is_empty() {
                    "no team"
                } @else {
                    "the team " (flag.team)
                }
                ", so you cannot change it."
            }
        }
        (warnings(cx, &flag).await?)
        @if cx.segment(2).is_empty() {
            (rollout::show(cx, &flag).await?)
            (pending::show(cx).await?)
        }
        (content)
    };

    let page = Page::new(names::of_flag(&flag), content)
        .status(html! {
            @if !flag.team.is_empty() {
                span.tag title="Team" { (flag.team) }
            }
        })
        .summary(html! {
            @if !flag.display_name.is_empty() {
                (ui::chip(cx.key())) " "
            }
            (flag.description)
        })
        .actions(actions(cx, &flag).await?)
        .tabs(html! { (switch::environments(cx).await?) (tabs(cx)) })
        .live();

    Ok(if cx.segment(2) == "explain" {
        page.result_last()
    } else {
        page
    })
}

fn tabs(cx: &Context) -> Html {
    let view = cx.segment(2);
    let is_monitoring = MONITORING.iter().any(|(path, _)| *path == view);
    let tab = if is_monitoring { "usage" } else { view };
    let links = |links: &[(&str, &str)], current: &str| {
        html! {
            @for (path, label) in links {
                @let url = cx.url(format!("flags/{}/{path}", cx.key()).trim_end_matches('/'));
                a href=(url) aria-current=[(*path == current).then_some("page")] { (label) }
            }
        }
    };

    html! {
        nav.tabs aria-label="Sections" { (links(&TABS, tab)) }
        @if is_monitoring {
            nav.tabs aria-label="Views" { (links(&MONITORING, view)) }
        }
    }
}

/// Not `async`: an unoptimized poll keeps stack space for every future that it could await, and a save nests deeply.
pub fn act(cx: &Context) -> BoxFuture<'_, Result<Outcome>> {
    let name = cx.resource();
    let etag = cx.form.text("etag");
    match (cx.segment(2), cx.action()) {
        (_, "trip") => Box::pin(kill_switch::turn_on(cx)),
        (_, "resume") => Box::pin(kill_switch::undo(cx)),
        (_, "revert") => {
            let to_version = cx.form.raw("version").parse().unwrap_or_default();
            let revert = Operation::RevertFlag(v1::RevertFlagRequest {
                name,
                etag,
                to_version,
                ..Default::default()
            });

            let notice = format!("Restored version {to_version}");
            Box::pin(async move { change::one(cx, revert, &notice).await })
        }
        (_, "unschedule") => {
            let name = cx.name("schedules", &cx.form.text("schedule"));
            let cancel = Operation::CancelSchedule(v1::CancelScheduleRequest {
                name,
                ..Default::default()
            });

            Box::pin(change::direct_or_request(
                cx,
                cancel,
                "Keep a change beyond its end",
                "Scheduled change cancelled",
            ))
        }
        (_, "team") => Box::pin(super::teams::save_of_flag(cx)),
        (_, "duplicate") => Box::pin(copy_and_rename::duplicate(cx)),
        (_, "rename") => Box::pin(copy_and_rename::rename(cx)),
        (_, "autonomy") => Box::pin(async move {
            let autonomy = Some(settings::edited_autonomy(cx).await?);
            let set = Operation::SetFlagAutonomy(v1::SetFlagAutonomyRequest {
                name,
                autonomy,
                ..Default::default()
            });

            change::direct_or_request(cx, set, "Raise a flag's autonomy", "Autonomy saved").await
        }),
        (_, action) if action.starts_with("rollout-") || rollout::is_confirmed(cx) => {
            Box::pin(rollout::act(cx))
        }
        ("explain", _) => Box::pin(explain::act(cx)),
        ("guardrails", _) => Box::pin(guardrails::act(cx)),
        ("settings", _) => Box::pin(settings::act(cx)),
        ("", _) => Box::pin(review::act(cx, targeting::edit)),
        _ => Box::pin(std::future::ready(unknown_action())),
    }
}

pub fn status(cx: &Context, flag: &v1::Flag) -> Html {
    if flag.trip.is_some() && !flag.archived {
        return kill_switch::badge(flag.trip.as_ref());
    }
    let status = featureops_evaluation::lint::status(flag, cx.now_ms);
    if is_unclear_share(flag, &status) {
        let share = featureops_text::internal::review::status(&status);
        let label = featureops_proto::internal::flag::off_variant(flag).map_or_else(
            || format!("{share} get a variant"),
            |off| format!("{share} other than {}", names::of_variant(flag, off)),
        );
        return ui::badge(Tone::Info, &label);
    }
    served_badge(
        &status,
        featureops_text::title::served(flag, cx.now_ms)
            .map(|variant| names::of_variant(flag, &variant))
            .as_ref(),
    )
}

/// Only of a boolean flag is it plain what a share of users gets.
fn is_unclear_share(flag: &v1::Flag, status: &v1::FlagStatus) -> bool {
    status.kind() == v1::flag_status::Kind::Share && flag.r#type() != v1::ValueType::Boolean
}

/// `served` is the variant that everyone gets, where the status would not tell it.
pub fn served_badge(status: &v1::FlagStatus, served: Option<&String>) -> Html {
    served.map_or_else(
        || badge(status),
        |variant| ui::badge(Tone::Info, &format!("Serves {variant}")),
    )
}

pub fn badge(status: &v1::FlagStatus) -> Html {
    use v1::flag_status::Kind;
    let tone = match status.kind() {
        Kind::Off | Kind::Archived | Kind::Unspecified => Tone::Neutral,
        Kind::On => Tone::Good,
        Kind::RolledBack => Tone::Bad,
        Kind::Share | Kind::Targeted | Kind::RollingOut | Kind::InExperiment => Tone::Info,
    };
    ui::badge(tone, &featureops_text::internal::review::status(status))
}

/// At most one of them is primary.
async fn actions(cx: &Context, flag: &v1::Flag) -> Result<Html> {
    if flag.archived {
        return Ok(archive::restore_button(cx, flag));
    }

    let is_under_way = flag.allocation.is_some() || flag.rollout_basis_points.is_some();
    let may_release = cx.may_request(&cx.environment) && !is_under_way;
    Ok(html! {
        a.button.quiet href=(cx.url_with("connect", &[("flag", cx.key())])) { "Code" }
        @if flag.trip.is_some() {
            (kill_switch::reviewed_undo_button(cx, flag).await)
        } @else {
            (kill_switch::button(cx, flag).await?)
            @if may_release {
                (release::dialog(cx, flag).await?)
            }
        }
    })
}

async fn warnings(cx: &Context, flag: &v1::Flag) -> Result<Html> {
    Ok(html! {
        @if let Some(trip) = &flag.trip {
            (kill_switch::banner(cx, flag, trip).await?)
        }
        @for edit in &flag.waiting_edits {
            p.banner.warning { (edit) }
        }
        @if flag.archived {
            (ui::banner(Tone::Neutral, "This flag is archived", "Clients use the fallback value in their code."))
        }
        @if !flag.warnings.is_empty() {
            (ui::banner(Tone::Warning, "Part of this imported flag does not work", ui::bullets(&flag.warnings)))
        }
    })
}

/// The flag's variants as choices, after one for none.
fn variant_choices<'a>(flag: &'a v1::Flag, none: &str) -> Vec<(&'a str, String)> {
    let variants = flag
        .variants
        .keys()
        .map(|name| (name.as_str(), names::of_variant(flag, name)));
    [("", none.to_owned())]
        .into_iter()
        .chain(variants)
        .collect()
}
