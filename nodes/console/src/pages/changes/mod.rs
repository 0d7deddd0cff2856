//! The list of change requests, and one with its review.

pub mod amend;
mod evidence;
pub mod review;
pub mod submit;
pub mod timeline;

use featureops_proto::internal::person;
use v1::change_request::State;

use crate::pages::prelude::*;

const HEADING_CHARACTERS_MAX: usize = 120;

pub async fn list(cx: &Context) -> Result<Page> {
    let state = cx.form.choice("filter");
    let page = cx
        .read(v1::ListChangesRequest {
            state,
            ..cx.current_page(PAGE_SIZE)
        })
        .await?;

    let rows = page.changes.iter().map(|change| {
        row![
            ui::titled(link(cx, change), &change.reason),
            badge(change),
            text::author(change.author.as_ref()),
            cx.time(change.create_time)
        ]
    });

    let empty = ui::empty(
        "No changes",
        "Edits of flags, segments and experiments appear here, with their reasons and approvals.",
    );

    let policy = if cx.requires_approval {
        "need a second person's approval"
    } else {
        "apply without approval"
    };

    let filters = [
        (State::Unspecified, "All"),
        (State::Pending, "Awaiting approval"),
        (State::Scheduled, "Scheduled"),
        (State::Applied, "Applied"),
    ];

    Ok(Page::new(
        "All changes",
        html! {
            (card("", table(&["Change", "Status", "By", "Submitted"], rows, empty)))
            @if let Some(note) = featureops_text::internal::pages::dropped_changes_note(&page) {
                p.muted { (note) }
            }
            (cx.pager(&page.next_page_token))
        },
    )
    .summary(
        html! { "Changes to " (cx.environment) " " a href=(cx.url("settings")) { (policy) } "." },
    )
    .tabs(cx.filters(&filters.map(|(state, label)| (state.into(), label))))
    .live())
}

pub fn summary(change: &v1::ChangeRequest) -> &str {
    change
        .review
        .as_ref()
        .map_or("", |review| review.summary.trim_end_matches('.'))
}

pub fn link(cx: &Context, change: &v1::ChangeRequest) -> Html {
    html! { a.key href=(cx.url_of("changes", &change.name)) { (summary(change)) } }
}

pub fn badge(change: &v1::ChangeRequest) -> Html {
    match change.state() {
        State::Pending => ui::badge(Tone::Warning, "Awaiting approval"),
        state => ui::state(state.as_str_name()),
    }
}

/// Of one flag, or of all if the key is empty.
pub async fn pending(cx: &Context, flag: &str) -> Result<Vec<v1::ChangeRequest>> {
    let request = v1::ListChangesRequest {
        flag: flag.to_owned(),
        state: State::Pending.into(),
        ..Default::default()
    };
    Ok(cx.read_all_or_empty(request).await?.changes)
}

/// The pending schedules of one flag, or of all if the key is empty. The earliest comes first.
pub async fn schedules(cx: &Context, flag: &str) -> Result<Vec<v1::Schedule>> {
    let request = v1::ListSchedulesRequest {
        flag: flag.to_owned(),
        ..Default::default()
    };
    let mut schedules = cx.read_all_or_empty(request).await?.schedules;
    schedules.sort_by_key(|schedule| schedule.time.map(|time| time.seconds));
    Ok(schedules)
}

pub async fn show(cx: &Context) -> Result<Page> {
    let change = cx
        .read(v1::GetChangeRequest {
            name: cx.resource(),
        })
        .await?;

    cx.read_flag_names(change.flags.iter().map(String::as_str).collect())
        .await?;
    let content = html! {
        (obstacles(cx, &change).await?)
        div.columns.with-aside {
            div.stack { (card("What changes", review::show(cx, &change))) (comments(cx, &change)) }
            (card("About", html! {
                dl.facts {
                    (fact("Reason", ui::linked(&change.reason)))
                    (fact("Requested by", html! {
                        (text::author(change.author.as_ref())) ", " (cx.time(change.create_time))
                    }))
                    (fact("Asked to review", &change.requested_reviewer))
                    (fact("Approvals", html! {
                        @for who in &change.approvals {
                            p { (text::author(Some(who))) }
                        }
                    }))
                    (fact("Waits for", featureops_text::internal::review::awaited_teams(&change)))
                    @if change.apply_time.is_some() {
                        (fact("Applies on", text::moment(change.apply_time)))
                    }
                    @if change.reviewer.is_some() {
                        @let verb = match change.state() { State::Rejected => "Rejected by", State::Cancelled => "Last reviewed by", _ => "Approved by" };
                        (fact(verb, html! {
                            (text::author(change.reviewer.as_ref())) ", " (cx.time(change.review_time))
                        }))
                        (fact("Comment", &change.comment))
                    }
                    (fact("Flags", ui::first(&change.flags, 20, |flag| html! {
                        p { (cx.link("flags", flag)) }
                    })))
                }
            }))
        }
    };

    // The summary of a rollout lists its stages and guardrails, which is too much for a heading.
    let is_long = summary(&change).chars().count() > HEADING_CHARACTERS_MAX;
    let title = match change.flags.as_slice() {
        _ if !is_long => summary(&change).to_owned(),
        [flag] => format!("A change of {}", cx.flag_name(flag)),
        _ => "A change of several things".to_owned(),
    };

    Ok(Page::new(&title, content)
        .summary(if is_long { summary(&change) } else { "" })
        .status(badge(&change))
        .actions(actions(cx, &change).await?)
        .live())
}

fn comments(cx: &Context, change: &v1::ChangeRequest) -> Html {
    let may_comment = [Role::Approve, Role::Operate, Role::Member]
        .into_iter()
        .any(|role| cx.may(role))
        || cx.may_request(&cx.environment);
    html! {
        @if may_comment || !change.comments.is_empty() {
            (card("Comments", html! {
                @if !change.comments.is_empty() {
                    ul.feed {
                        @for comment in &change.comments {
                            li {
                                div {
                                    strong { (text::author(comment.author.as_ref())) }
                                    p.written { (ui::linked(&comment.text)) }
                                }
                                div { (cx.time(comment.time)) }
                            }
                        }
                    }
                }
                @if may_comment {
                    (cx.post(html! {
                        (cx.field("text", "Your comment").required().area())
                        div.actions { (submit("comment", "Add comment", "")) }
                    }))
                }
            }))
        }
    }
}

/// What an approver must know before reading the review.
pub async fn obstacles(cx: &Context, change: &v1::ChangeRequest) -> Result<Html> {
    let is_overdue = change.state() == State::Pending
        && change
            .apply_time
            .is_some_and(|time| time.seconds * 1_000 <= cx.now_ms);
    Ok(html! {
        (super::experiments::shipping::cautions(cx, change).await?)
        @if !change.conflict.is_empty() {
            (ui::banner(Tone::Warning, "This change cannot be approved as it is", ui::prose(&change.conflict)))
        }
        @if is_overdue {
            p.banner.warning { "Its time has passed, so approving it applies it at once." }
        }
        @if change.state() == State::Failed {
            (ui::banner(Tone::Bad, "It was not applied", ui::prose(&change.comment)))
        }
    })
}

/// Whether the caller's teams keep them from acting on a change, as far as its first flag tells.
async fn is_of_others(cx: &Context, change: &v1::ChangeRequest) -> Result<bool> {
    let Some(key) = change.flags.first().filter(|_| {
        cx.caller.limited_to_teams && !change.awaited_teams.iter().any(|team| cx.may_change(team))
    }) else {
        return Ok(false);
    };
    let flag = cx
        .optional(v1::GetFlagRequest {
            name: cx.name("flags", key),
        })
        .await?;
    Ok(flag.is_some_and(|flag| !cx.may_change(&flag.team)))
}

pub async fn actions(cx: &Context, change: &v1::ChangeRequest) -> Result<Html> {
    // Without authentication everybody in the console is the same person.
    let me = if cx.caller.id.is_empty() {
        "local"
    } else {
        &cx.caller.id
    };

    let is_own = change.author.as_ref().is_some_and(|author| author.id == me);
    let is_one_person = |author: &v1::Principal| {
        author.kind() == v1::principal::Kind::Human && person::is_same(&author.id, me)
    };
    let is_author = is_own || change.author.as_ref().is_some_and(is_one_person);
    let is_pending = change.state() == State::Pending;
    if !is_own && is_of_others(cx, change).await? {
        return Ok(html! {});
    }
    let dialog = |action, label, style, explanation: &str| {
        cx.confirm(
            action,
            label,
            style,
            html! {
                (hidden("etag", &change.etag))
                p { strong { (summary(change)) } }
                p { (explanation) }
                (cx.field("comment", "Comment"))
            },
        )
    };

    Ok(html! {
        @if is_pending && is_author {
            span.muted { "Another person must approve it." }
            @if is_own && !change.conflict.is_empty() {
                (cx.post(html! { (hidden("etag", &change.etag)) (submit("refresh", "Refresh", "primary")) }))
            }
        }
        @if (is_pending || change.state() == State::Scheduled) && (is_own || cx.may(Role::Edit) || cx.may(Role::Operate)) {
            (dialog("cancel", "Withdraw", "", "Nothing of it will be applied."))
        }
        @if is_own {
            (amend::dialog(cx, change).await?)
        }
        @if is_pending && !is_author && cx.may(Role::Approve) {
            (dialog("reject", "Reject", "danger", "Its author can amend it."))
            @if change.conflict.is_empty() {
                (dialog("approve", "Approve", "primary", if change.awaited_teams.len() > 1 { "It is applied once each team has approved it." } else if change.apply_time.is_some() { "It is applied at its time." } else { "It is applied at once." }))
            }
        }
    })
}

/// What has happened to a request whose etag has changed. Amending it voids its approvals.
fn news_of(change: &v1::ChangeRequest) -> String {
    let author = text::author(change.author.as_ref());
    let verb = match change.state() {
        State::Pending if change.approvals.is_empty() => {
            return format!("The author, {author}, has changed this request");
        }
        State::Rejected => "rejected",
        State::Cancelled => "withdrawn",
        _ => "approved or changed",
    };
    format!("Someone has {verb} this request")
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    let (method, notice) = match cx.action() {
        "move" => return amend::save(cx).await,
        "approve" => ("ChangeService/ApproveChange", "Change approved"),
        "reject" => ("ChangeService/RejectChange", "Change rejected"),
        "cancel" => ("ChangeService/CancelChange", "Change withdrawn"),
        "refresh" => ("ChangeService/RefreshChange", "Review refreshed"),
        "comment" => ("ChangeService/CommentOnChange", "Comment added"),
        _ => return unknown_action(),
    };

    let request = v1::ReviewChangeRequest {
        name: cx.resource(),
        etag: cx.form.text("etag"),
        comment: cx.form.text(if cx.action() == "comment" {
            "text"
        } else {
            "comment"
        }),
        ..Default::default()
    };

    let before = cx
        .read_or_empty(v1::GetChangeRequest {
            name: cx.resource(),
        })
        .await?;
    let change = cx.write_method(method, request).await.map_err(|status| {
        if outdated::is_etag_mismatch(&status) {
            outdated::refusal(&news_of(&before))
        } else {
            status
        }
    })?;
    if cx.action() == "approve" {
        super::experiments::conclusion::keep_reason(cx, &change, &before.operations).await;
    }
    cx.done(notice)
}
