//! One flag: its heading, environments, tabs and kill switch.

pub mod archive;
pub mod bulk;
mod copy_and_rename;
pub mod create;
mod exceptions;
mod explain;
mod history;
pub mod list;
mod pending;
pub mod release;
mod review;
pub mod rollout;
pub mod rule_form;
mod sentences;
mod settings;
pub mod switch;
mod targeting;
mod usage;

use futures_util::future::BoxFuture;

use featureops_proto::internal::levels;

use super::changes::{amend, submit as change};
use super::{environments, guardrails};
use crate::consequences;
use crate::pages::prelude::*;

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

    let tabs = [
        ("", "Targeting"),
        ("/guardrails", "Guardrails"),
        ("/usage", "Usage"),
        ("/environments", "Compare"),
        ("/explain", "Test a user"),
        ("/history", "History"),
        ("/settings", "Settings"),
    ];

    let tabs = tabs.map(|(tab, label)| (format!("flags/{}{tab}", cx.key()), label));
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
            (status(cx, &flag))
            @if !flag.team.is_empty() {
                " " span.tag title="Team" { (flag.team) }
            }
        })
        .summary(html! {
            @if !flag.display_name.is_empty() {
                (ui::chip(cx.key())) " "
            }
            (flag.description)
        })
        .actions(actions(cx, &flag).await?)
        .tabs(html! { (environments::tabs(cx).await?) (cx.tabs(&tabs)) })
        .live();

    Ok(if cx.segment(2) == "explain" {
        page.result_last()
    } else {
        page
    })
}

/// Not `async`: an unoptimized poll keeps stack space for every future that it could await, and a save nests deeply.
pub fn act(cx: &Context) -> BoxFuture<'_, Result<Outcome>> {
    let name = cx.resource();
    let reason = cx.form.text("reason");
    let etag = cx.form.text("etag");
    match (cx.segment(2), cx.action()) {
        (_, "trip") => {
            let trip = v1::TripFlagRequest {
                name,
                reason,
                ..Default::default()
            };

            Box::pin(cx.save(trip, "The kill switch is on"))
        }
        (_, "resume") => {
            let resume = Operation::ResumeFlag(v1::ResumeFlagRequest {
                name,
                reason,
                ..Default::default()
            });

            Box::pin(change::one(cx, resume, "Flag resumed"))
        }
        (_, "archive") => {
            let archive = Operation::ArchiveFlag(v1::ArchiveFlagRequest {
                name,
                etag,
                ..Default::default()
            });

            Box::pin(change::one(cx, archive, "Flag archived"))
        }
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
        (_, "team") => Box::pin(async move {
            super::teams::assign(cx, vec![cx.key().to_owned()], String::new()).await?;
            cx.done("Team saved")
        }),
        (_, "duplicate") => Box::pin(copy_and_rename::duplicate(cx)),
        (_, "rename") => Box::pin(copy_and_rename::rename(cx)),
        (_, "labels") => Box::pin(settings::copy_labels(cx)),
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
        ("settings", _) => Box::pin(review::act(cx, settings::edit)),
        ("", _) => Box::pin(review::act(cx, targeting::edit)),
        _ => Box::pin(std::future::ready(unknown_action())),
    }
}

pub fn status(cx: &Context, flag: &v1::Flag) -> Markup {
    served_badge(
        &featureops_evaluation::lint::status(flag, cx.now_ms),
        featureops_text::title::served(flag, cx.now_ms)
            .map(|variant| names::of_variant(flag, &variant))
            .as_ref(),
    )
}

/// `served` is the variant that everyone gets, where the status would not tell it.
pub fn served_badge(status: &v1::FlagStatus, served: Option<&String>) -> Markup {
    served.map_or_else(
        || badge(status),
        |variant| ui::badge(Tone::Info, &format!("Serves {variant}")),
    )
}

pub fn badge(status: &v1::FlagStatus) -> Markup {
    use v1::flag_status::Kind;
    let tone = match status.kind() {
        Kind::Off | Kind::Archived | Kind::Unspecified => Tone::Neutral,
        Kind::On => Tone::Good,
        Kind::RolledBack => Tone::Bad,
        Kind::Share | Kind::Targeted | Kind::RollingOut | Kind::InExperiment => Tone::Info,
    };
    ui::badge(tone, &featureops_text::internal::review::status(status))
}

async fn actions(cx: &Context, flag: &v1::Flag) -> Result<Markup> {
    Ok(html! {
        @if flag.archived {
            (archive::restore_button(cx, flag).await?)
        } @else {
            a.button.quiet href=(cx.url_with("connect", &[("flag", cx.key())])) { "Code" }
            @if flag.trip.is_some() {
                (resume_dialog(cx, flag, "primary", resume_warnings(cx, flag).await))
            } @else {
                @if cx.may(Role::Operate) || cx.may(Role::Member) {
                    (kill_switch(cx, flag, has_campaign(cx).await?))
                }
                (switch::button(cx, flag))
                @if cx.may_request(&cx.environment) && flag.allocation.is_none() && flag.rollout_basis_points.is_none() {
                    (release::dialog(cx, flag).await?)
                }
            }
        }
    })
}

/// The warnings in the review of a resume. `None` if the caller cannot have one, and then the node is asked when they press the button.
async fn resume_warnings(cx: &Context, flag: &v1::Flag) -> Option<Vec<String>> {
    let resume = Operation::ResumeFlag(v1::ResumeFlagRequest {
        name: flag.name.clone(),
        ..Default::default()
    });
    let preview = change::Change::new(cx, [resume]).ok()?.preview(cx).await;
    Some(preview.ok()?.review?.warnings)
}

/// For a list, which does not review a resume of each of its flags.
pub fn resume_button(cx: &Context, flag: &v1::Flag, style: &str) -> Markup {
    resume_dialog(cx, flag, style, None)
}

fn resume_dialog(
    cx: &Context,
    flag: &v1::Flag,
    style: &str,
    warnings: Option<Vec<String>>,
) -> Markup {
    let may_only_request = !cx.may(Role::Operate)
        && cx.may(Role::Member)
        && cx.may_request(&cx.environment)
        && cx.may_change(&flag.team)
        && cx.caller.feature_level >= levels::INTENT;
    let label = if may_only_request {
        "Request resume"
    } else {
        "Resume"
    };
    html! {
        @if cx.may(Role::Operate) || may_only_request {
            (cx.confirm("resume", label, style, html! {
                p { "The rules of " (ui::chip(cx.key())) " apply again." }
                @if let Some(warnings) = &warnings {
                    @if !warnings.is_empty() {
                        div.banner.warning { (ui::bullets(warnings)) }
                    }
                    (consequences::all_shown())
                } @else {
                    @for edit in &flag.waiting_edits {
                        p.banner.warning { (edit) }
                    }
                    @if flag.rollout_basis_points.is_some() {
                        p { "Its rollout starts from the first stage." }
                    }
                    (consequences::reversible_shown())
                }
                (cx.field("reason", "Reason").required().hint(if cx.requires_approval || may_only_request { "Nothing changes until another person approves." } else { "" }))
            }))
        }
    }
}

async fn has_campaign(cx: &Context) -> Result<bool> {
    let request = v1::ListCampaignsRequest::default();
    let campaigns = cx.read_all_or_empty(request).await?.campaigns;
    Ok(campaigns.iter().any(|campaign| {
        campaign.flag == cx.key() && campaign.state() == v1::campaign::State::Active
    }))
}

/// The dialog is part of every flag's page, so it does not rehearse the write.
fn kill_switch(cx: &Context, flag: &v1::Flag, has_campaign: bool) -> Markup {
    cx.confirm("trip", "Kill switch", "danger", html! {
        @if let Some(safe) = &flag.safe_variant {
            p {
                "Everyone in " strong { (cx.environment) } " gets " (ui::chip(safe))
                " at once, until a person resumes the flag. It needs no approval."
            }
        } @else if cx.requires_approval && cx.caller.feature_level >= levels::STRICT_APPROVAL {
            p {
                "This flag has no safe variant. Everyone gets the variant that is false or, without one, the fallback value in their code."
            }
        } @else {
            p {
                "This flag has no safe variant. "
                a href=(cx.url(&format!("flags/{}/settings", cx.key()))) { "Choose one in its settings" }
                " first."
            }
        }
        @if flag.rollout_basis_points.is_some() {
            p { "Its rollout waits until then, and starts again from the first stage." }
        }
        @if flag.allocation.is_some() {
            p { "Its experiment waits until then, and its result starts over." }
        }
        @if has_campaign {
            p { "Its campaign pauses, until a person resumes that too." }
        }
        (cx.field("reason", "Reason").required())
    })
}

/// Why a flag serves its safe variant, and who decided so.
pub async fn trip_reason(cx: &Context, trip: &v1::Trip) -> Result<Markup> {
    let decision = match trip.decision.as_str() {
        "" => None,
        name => {
            cx.optional(v1::GetDecisionRequest {
                name: cx.name("decisions", key_of(name)),
            })
            .await?
        }
    };
    Ok(html! {
        p { (decision.as_ref().map_or_else(|| trip.reason.clone(), super::decisions::reason)) }
        p {
            "Rolled back by " (text::author(trip.principal.as_ref())) " " (cx.time(trip.time)) ". "
            @if decision.is_some() {
                a href=(cx.url_of("decisions", &trip.decision)) { "See the evidence" }
            }
        }
    })
}

async fn trip_reach(cx: &Context, flag: &v1::Flag) -> Markup {
    use featureops_text::reach;
    match cx
        .read(v1::GetTripReachRequest {
            name: flag.name.clone(),
        })
        .await
    {
        Ok(found) => html! {
            p { (text::sentence(&reach::summary(&found))) "." }
            @for line in reach::unconfirmed(&found) {
                p { strong { (text::sentence(&line)) "." } }
            }
        },
        Err(_) => {
            html! {
                p {
                    "It is not known which nodes and relays have applied this. Reload the page to ask again."
                }
            }
        }
    }
}

async fn warnings(cx: &Context, flag: &v1::Flag) -> Result<Markup> {
    Ok(html! {
        @if let Some(trip) = &flag.trip {
            (ui::banner(Tone::Bad, &format!("This flag serves only its safe variant, {}", flag.safe_variant()), html! {
                (trip_reason(cx, trip).await?)
                (trip_reach(cx, flag).await)
            }))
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
