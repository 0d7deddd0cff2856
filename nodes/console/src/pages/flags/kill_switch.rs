//! The kill switch, and a guardrail's rollback, which stops a flag in the same way.
//!
//! The API calls both a trip. The console tells them apart, and never uses that word.

use featureops_proto::internal::names as resource_names;

use crate::consequences;
use crate::pages::changes::submit as change;
use crate::pages::decisions;
use crate::pages::prelude::*;

/// The label of the reason, without which the kill switch is neither used nor undone.
const REASON: &str = "Reason (required)";

/// A rollback comes from a decision, and the kill switch does not.
pub const fn is_used(trip: &v1::Trip) -> bool {
    trip.decision.is_empty()
}

fn is_on(flag: &v1::Flag) -> bool {
    flag.trip.as_ref().is_some_and(is_used)
}

/// For a stopped flag, and for what waits with it. Without the trip, the badge names both causes.
pub fn badge(trip: Option<&v1::Trip>) -> Html {
    let label = match trip {
        Some(trip) if is_used(trip) => "Kill switch on",
        Some(_) => "Rolled back",
        None => ui::KILL_SWITCH_OR_ROLLBACK,
    };
    ui::badge(Tone::Bad, label)
}

/// As [`badge`], for a page that has not read the flag.
pub async fn badge_of(cx: &Context, environment: &str, key: &str) -> Result<Html> {
    let name = resource_names::resource(environment, "flags", key);
    let flag = cx.optional(v1::GetFlagRequest { name }).await?;
    Ok(badge(flag.and_then(|flag| flag.trip).as_ref()))
}

pub async fn turn_on(cx: &Context) -> Result<Outcome> {
    let trip = v1::TripFlagRequest {
        name: cx.resource(),
        reason: cx.form.required_reason()?,
        ..Default::default()
    };
    cx.save(trip, "The kill switch is on").await
}

/// A flag's etag covers its rules, but not what stops them.
fn version(flag: &v1::Flag) -> String {
    outdated::version(&(&flag.etag, &flag.trip))
}

/// For a dialog that submits to [`undo`].
pub fn read_field(cx: &Context, flag: &v1::Flag) -> Html {
    cx.read_field("resume", &version(flag))
}

pub async fn undo(cx: &Context) -> Result<Outcome> {
    let name = cx.resource();
    let flag = cx.read(v1::GetFlagRequest { name }).await?;
    let read = cx.check_read(
        &version(&flag),
        "This flag has been edited, resumed or stopped again",
    );

    let resume = Operation::ResumeFlag(v1::ResumeFlagRequest {
        name: cx.resource(),
        reason: cx.form.required_reason()?,
        ..Default::default()
    });

    // The form says what its button was called, so that a second click gets the same notice.
    let notice = if cx.form.raw("stop") == "kill-switch" {
        "The kill switch is off"
    } else {
        "Flag resumed"
    };
    Box::pin(change::one_if_current(cx, read, resume, notice)).await
}

/// With the warnings of its review. If the caller cannot have one, the node is asked when they press the button.
pub async fn reviewed_undo_button(cx: &Context, flag: &v1::Flag) -> Html {
    undo_dialog(cx, flag, "primary", undo_warnings(cx, flag).await)
}

async fn undo_warnings(cx: &Context, flag: &v1::Flag) -> Option<Vec<String>> {
    let resume = Operation::ResumeFlag(v1::ResumeFlagRequest {
        name: flag.name.clone(),
        ..Default::default()
    });
    let preview = change::Change::new(cx, [resume]).ok()?.preview(cx).await;
    Some(preview.ok()?.review?.warnings)
}

/// For a list, which does not review the undo of each of its flags.
pub fn undo_button(cx: &Context, flag: &v1::Flag, style: &str) -> Html {
    undo_dialog(cx, flag, style, None)
}

fn undo_dialog(cx: &Context, flag: &v1::Flag, style: &str, warnings: Option<Vec<String>>) -> Html {
    let may_only_request = !cx.may(Role::Operate)
        && cx.may_request(&cx.environment)
        && cx.caller.teams.contains(&flag.team);
    let label = match (is_on(flag), may_only_request) {
        (true, false) => "Undo kill switch",
        (true, true) => "Request to undo kill switch",
        (false, false) => "Resume",
        (false, true) => "Request resume",
    };
    let hint = if cx.requires_approval || may_only_request {
        "Nothing changes until another person approves."
    } else {
        ""
    };

    html! {
        @if cx.may(Role::Operate) || may_only_request {
            (cx.confirm("resume", label, style, html! {
                (read_field(cx, flag))
                @if is_on(flag) {
                    (hidden("stop", "kill-switch"))
                }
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
                (cx.field("reason", REASON).required().hint(hint))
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
pub async fn button(cx: &Context, flag: &v1::Flag) -> Result<Html> {
    if !cx.may(Role::Operate) && !cx.may(Role::Member) {
        return Ok(html! {});
    }

    let has_campaign = has_campaign(cx).await?;
    Ok(cx.confirm("trip", "Kill switch", "quiet danger", html! {
        @if let Some(safe) = &flag.safe_variant {
            p {
                "Everyone in " strong { (cx.environment) } " gets " (ui::chip(safe))
                " at once, until a person undoes the kill switch. It needs no approval."
            }
        } @else if cx.requires_approval {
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
        @if flag.rules.iter().any(|rule| matches!(rule.serve, Some(v1::rule::Serve::Ramp(_)))) {
            p { "A timed ramp that gives a variant to more users waits until then." }
        }
        @if flag.rollout_basis_points.is_some() {
            p { "Its rollout waits until then, and starts again from the first stage." }
        }
        @if flag.allocation.is_some() {
            p { "Its experiment waits until then, and its result starts over." }
        }
        @if has_campaign {
            p { "Its campaign pauses, until a person resumes it." }
        }
        (cx.field("reason", REASON).required())
    }))
}

/// Why a flag serves its safe variant, and who decided so.
pub async fn reason(cx: &Context, trip: &v1::Trip) -> Result<Html> {
    let decision = match trip.decision.as_str() {
        "" => None,
        name => {
            cx.optional(v1::GetDecisionRequest {
                name: cx.name("decisions", key_of(name)),
            })
            .await?
        }
    };
    let event = if is_used(trip) {
        "Kill switch used"
    } else {
        "Rolled back"
    };

    Ok(html! {
        p {
            (decision.as_ref().map_or_else(|| trip.reason.clone(), |decision| decisions::reason(cx, decision)))
        }
        p {
            (event) " by " (text::author(trip.principal.as_ref())) " " (cx.time(trip.time)) ". "
            @if decision.is_some() {
                a href=(cx.url_of("decisions", &trip.decision)) { "See the evidence" }
            }
        }
    })
}

pub async fn banner(cx: &Context, flag: &v1::Flag, trip: &v1::Trip) -> Result<Html> {
    let title = format!(
        "This flag serves only its safe variant, {}",
        flag.safe_variant()
    );
    let content = html! {
        (reason(cx, trip).await?)
        (reach(cx, flag).await)
    };
    Ok(ui::banner(Tone::Bad, &title, content))
}

async fn reach(cx: &Context, flag: &v1::Flag) -> Html {
    use featureops_text::reach;
    match cx
        .read(v1::GetTripReachRequest {
            name: flag.name.clone(),
        })
        .await
    {
        Ok(found) => html! {
            p { (text::capitalized(&reach::summary(&found))) "." }
            @for line in reach::unconfirmed(&found) {
                p { strong { (text::capitalized(&line)) "." } }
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
