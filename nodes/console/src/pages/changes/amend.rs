//! Lets an author amend a request. It keeps its name and its comments, and loses any approval.

use featureops_proto::internal::flag::copy;
use featureops_text::rule::describe_clause;
use prost_types::Timestamp;
use v1::change_request::State;
use v1::edit_flag_request::{Edit, Share};

use super::submit::is_end_of_write;
use crate::pages::flags::release::audience;
use crate::pages::prelude::*;

/// The query parameter that opens an editor for a request, with the request's id.
pub const PARAMETER: &str = "amend";
/// The hidden field with the resource as the request would leave it.
const REQUESTED: &str = "requested";

/// Carries the request through its editor, so that the parts stay for which the editor has no field.
pub fn requested_field(cx: &Context, shown: &impl prost::Message) -> Html {
    match cx.form.get(REQUESTED) {
        Some(carried) if cx.is_editing() => hidden(REQUESTED, carried),
        _ if !cx.is_editing() && cx.form.get(PARAMETER).is_some() => {
            ui::hidden_message(REQUESTED, shown)
        }
        _ => html! {},
    }
}

/// The name of the hidden field with what an editor first showed.
pub fn opened_field(cx: &Context) -> &'static str {
    if cx.form.get(REQUESTED).is_some() {
        REQUESTED
    } else {
        "base"
    }
}

fn edits(change: &mut v1::ChangeRequest) -> impl Iterator<Item = &mut v1::EditFlagRequest> {
    change
        .operations
        .iter_mut()
        .filter_map(|step| match &mut step.request {
            Some(Operation::EditFlag(request)) => Some(request),
            _ => None,
        })
}

/// The end of each of a request's edits. The node leaves out an end that was cancelled.
fn ends(change: &v1::ChangeRequest) -> Vec<Option<Timestamp>> {
    let end = |step: &v1::AskStep| match &step.request {
        Some(Operation::EditFlag(edit)) => Some(edit.end_time),
        _ => None,
    };
    change.operations.iter().filter_map(end).collect()
}

/// Cancelling a request's end leaves its etag as it is.
fn version(change: &v1::ChangeRequest) -> String {
    format!("{} {}", change.etag, outdated::version(&ends(change)))
}

/// The share that a request consists of.
fn only_share(change: &mut v1::ChangeRequest) -> Option<&mut Share> {
    let is_alone = change.operations.len() == 1;
    match edits(change).next()?.edit.as_mut()? {
        Edit::TurnOn(share) if is_alone && share.split.is_empty() => Some(share),
        _ => None,
    }
}

/// The name of the segment that a step writes.
fn segment_of(step: &v1::AskStep) -> Option<&str> {
    match step.request.as_ref()? {
        Operation::SetSegment(set) => Some(&set.segment.as_ref()?.name),
        Operation::UpdateSegmentUnits(update) => Some(&update.name),
        _ => None,
    }
}

/// The page whose editor made a request.
fn editor_of(change: &v1::ChangeRequest) -> Option<String> {
    const ON_TARGETING_TAB: [&str; 5] = [
        "rules",
        "default_variant",
        "targeting",
        "forced",
        "prerequisites",
    ];

    let writes = change
        .operations
        .iter()
        .filter(|step| !is_end_of_write(step));
    let is_alone = writes.count() == 1;

    // Saving replaces the whole request, so the editor must be one for all of it.
    let mut segments = change.operations.iter().map(segment_of);
    if let Some(name) = segments.next()? {
        let is_only = segments.all(|other| other == Some(name));
        return is_only.then(|| format!("segments/{}", key_of(name)));
    }

    match change.operations.first()?.request.as_ref()? {
        Operation::SetFlag(set) if is_alone => {
            let is_targeting = set
                .update_mask
                .as_ref()?
                .paths
                .iter()
                .any(|path| ON_TARGETING_TAB.contains(&path.as_str()));

            Some(format!(
                "flags/{}{}",
                key_of(&set.flag.as_ref()?.name),
                if is_targeting { "" } else { "/settings" }
            ))
        }
        _ => None,
    }
}

fn field_text(time: Option<Timestamp>) -> String {
    time.map(|time| format!("{:.16}", time.to_string()))
        .unwrap_or_default()
}

/// A field shows whole minutes, so a time that was not edited keeps its seconds.
fn submitted_time(
    cx: &Context,
    name: &str,
    stored: Option<Timestamp>,
) -> Result<Option<Timestamp>> {
    if cx.form.raw(name) == field_text(stored) {
        return Ok(stored);
    }
    cx.form.time(name)
}

/// The requests of this request's author for the same flags that apply later, the last one first.
async fn later_steps(cx: &Context, change: &v1::ChangeRequest) -> Result<Vec<v1::ChangeRequest>> {
    let Some(flag) = change.flags.first().filter(|_| change.apply_time.is_some()) else {
        return Ok(Vec::new());
    };
    let start = |request: &v1::ChangeRequest| request.apply_time.map(|time| time.seconds);
    let mut later = cx
        .read_all(v1::ListChangesRequest {
            flag: flag.clone(),
            ..Default::default()
        })
        .await?
        .changes;

    later.retain(|other| {
        matches!(other.state(), State::Pending | State::Scheduled)
            && other.author == change.author
            && other.flags == change.flags
            && start(other) > start(change)
    });

    later.sort_by_key(|other| std::cmp::Reverse(start(other)));
    Ok(later)
}

fn delayed(time: Option<Timestamp>, seconds: i64) -> Option<Timestamp> {
    time.map(|time| Timestamp {
        seconds: time.seconds + seconds,
        ..time
    })
}

/// For the request's author.
pub async fn dialog(cx: &Context, change: &v1::ChangeRequest) -> Result<Html> {
    let later = later_steps(cx, change).await?.len() as u64;
    let mut change = change.clone();
    let is_open = matches!(
        change.state(),
        State::Pending | State::Scheduled | State::Rejected
    ) && change.file.is_none();

    // Uploaded users and documents are not kept.
    let is_upload = |step: &v1::AskStep| {
        matches!(
            step.request,
            Some(Operation::UpdateSegmentUnits(_) | Operation::ImportFlags(_))
        )
    };

    let is_whole = !(change.operations.is_empty() || change.operations.iter().any(is_upload));
    let can_wait = change.operations.iter().all(|step| {
        matches!(
            step.request,
            Some(Operation::EditFlag(_) | Operation::SetFlag(_) | Operation::ArchiveFlag(_))
        )
    });

    let read = version(&change);
    let ends = ends(&change);
    let share = only_share(&mut change).cloned();
    Ok(html! {
        @if is_open {
            @if let Some(path) = editor_of(&change) {
                a.button href=(cx.url_with(&path, &[(PARAMETER, key_of(&change.name))])) { "Edit its content" }
            }
            @if is_whole {
                (cx.confirm("move", "Amend", "", html! {
                    (cx.read_field(&change.name, &read))
                    @if let Some(share) = share {
                        div.fields {
                            (cx.field("share", "Share of users (%)").kind("number").initial(text::percent_field(share.basis_points.unwrap_or(10_000))).required())
                            (cx.field("audience", "Only for").example(r#"Everyone. Or, as: country = "DE""#)
                                .initial(if share.conditions.is_empty() { String::new() } else { describe_clause(&share.conditions) }))
                        }
                    }
                    @if can_wait {
                        (cx.field("new_time", "Apply on").kind("datetime-local").initial(field_text(change.apply_time)).hint("Leave empty to apply it as soon as possible."))
                    }
                    @if let Some(end) = ends.first().filter(|first| ends.iter().all(|end| end == *first)) {
                        (cx.field("new_end", "Take it back on").kind("datetime-local").initial(field_text(*end)).hint("Leave empty to keep it."))
                    }
                    @if later > 0 {
                        (cx.checkbox("with_later", "on", &format!("Move my {} by as much as the start", text::plural(later, "later step")), false))
                    }
                    (cx.field("reason", "Reason").initial(&change.reason))
                    @if change.needs_approval {
                        p { "It does not apply until another person has approved it again." }
                    }
                }))
            }
        }
    })
}

/// Refuses a dialog that was opened for another version of the request.
fn check_read(cx: &Context, change: &v1::ChangeRequest) -> Result<()> {
    let read_etag = cx.form.raw(outdated::FIELD).split(' ').next();
    let news = if read_etag == Some(change.etag.as_str()) {
        "Someone has cancelled or moved the end of this request".to_owned()
    } else {
        super::news_of(change)
    };
    cx.check_read(&version(change), &news)
}

/// Whether amending can have left the request in its state.
fn is_as_submitted(change: &v1::ChangeRequest) -> bool {
    match change.state() {
        State::Pending | State::Scheduled => true,
        State::Applied => change.apply_time.is_none() && change.reviewer.is_none(),
        _ => false,
    }
}

/// Submits the request again with the dialog's fields, which replaces its schedules.
pub async fn save(cx: &Context) -> Result<Outcome> {
    let mut change = cx
        .read(v1::GetChangeRequest {
            name: cx.resource(),
        })
        .await?;

    let stored = Box::new(change.clone());
    let notice = "Request amended";

    let start = submitted_time(cx, "new_time", change.apply_time)?;
    let delay_seconds = start
        .zip(change.apply_time)
        .map_or(0, |(new, old)| new.seconds - old.seconds);
    let later = if cx.form.get("with_later").is_some() && delay_seconds != 0 {
        later_steps(cx, &change).await?
    } else {
        Vec::new()
    };

    change.apply_time = start;
    for edit in edits(&mut change) {
        edit.end_time = match cx.form.get("new_end") {
            Some(_) => submitted_time(cx, "new_end", edit.end_time)?,
            None => delayed(edit.end_time, delay_seconds),
        };

        if edit
            .end_time
            .zip(start)
            .is_some_and(|(end, start)| end.seconds <= start.seconds)
        {
            return Err(invalid("new_end", "must be after the start; move it too"));
        }
    }

    if edits(&mut change).all(|edit| edit.end_time.is_none()) {
        change.operations.retain(|step| !is_end_of_write(step));
    }

    if let Some((share, percent)) = only_share(&mut change).zip(cx.form.number("share")?) {
        if percent > 100.0 {
            return Err(invalid("share", "must be a percentage from 0 to 100"));
        }
        // Without a share, a launch is refused if only some users had the flag before it was turned off.
        if basis_points(percent) != share.basis_points.unwrap_or(10_000) {
            share.basis_points = Some(basis_points(percent));
        }
        share.conditions = audience(cx, "audience")?;
    }

    if cx.form.get("reason").is_some() {
        change.reason = cx.form.text("reason");
    }

    // A second click finds the request as the first one has left it.
    if !cx.has_read(&version(&stored)) && change == *stored && is_as_submitted(&stored) {
        return cx.done(notice);
    }
    check_read(cx, &stored)?;

    let request = v1::SubmitChangeRequest {
        change: Some(change),
        etag: stored.etag,
        ..Default::default()
    };

    let mut requests = vec![request];
    for step in later {
        let mut moved = cx.read(v1::GetChangeRequest { name: step.name }).await?;
        moved.apply_time = delayed(moved.apply_time, delay_seconds);
        edits(&mut moved).for_each(|edit| edit.end_time = delayed(edit.end_time, delay_seconds));
        requests.push(v1::SubmitChangeRequest {
            change: Some(moved),
            etag: step.etag,
            ..Default::default()
        });
    }

    // A step that cannot be moved must not be left ahead of the others.
    for request in &requests {
        cx.api
            .call_method("ChangeService/PreviewChange", request.clone())
            .await?;
    }

    for request in requests {
        cx.write(request).await?;
    }
    cx.done(notice)
}

/// The request that an editor was opened for.
pub async fn requested(cx: &Context) -> Result<Option<v1::ChangeRequest>> {
    match cx.form.raw(PARAMETER) {
        "" => Ok(None),
        id => cx
            .read(v1::GetChangeRequest {
                name: cx.name("changes", id),
            })
            .await
            .map(Some),
    }
}

/// The flag that an editor opens with: as the request that it amends would leave it.
pub async fn draft(cx: &Context, flag: &v1::Flag) -> Result<v1::Flag> {
    let mut draft = flag.clone();
    let Some(requested) = requested(cx).await? else {
        return Ok(draft);
    };
    if cx.is_editing() {
        return Ok(draft);
    }

    // A preview carries the request over to what others have edited since. If the two conflict, the request is shown as it is.
    let preview = v1::SubmitChangeRequest {
        change: Some(requested.clone()),
        ..Default::default()
    };
    let carried: Result<v1::ChangeRequest> = cx
        .api
        .call_method("ChangeService/PreviewChange", preview)
        .await;

    for step in carried.unwrap_or(requested).operations {
        let Some(Operation::SetFlag(v1::SetFlagRequest {
            flag: Some(written),
            update_mask: Some(mask),
            etag,
            ..
        })) = step.request
        else {
            continue;
        };

        for path in mask.paths.iter().filter(|_| written.name == flag.name) {
            copy(&mut draft, &written, path);
        }

        // The editor then warns if someone else has changed the flag since.
        draft.etag = etag;
    }

    Ok(draft)
}

/// What a segment's editor opens with.
pub struct SegmentDraft {
    /// As the request that it amends would leave it.
    pub segment: v1::Segment,
    /// What `segment` is an edit of. Saving keeps what others have changed since.
    pub base: v1::Segment,
    /// Whether the request changes the long list, whose keys it does not keep.
    pub had_users: bool,
}

pub async fn segment_draft(cx: &Context, stored: &v1::Segment) -> Result<SegmentDraft> {
    let mut draft = SegmentDraft {
        segment: stored.clone(),
        base: stored.clone(),
        had_users: false,
    };
    let steps = requested(cx).await?.unwrap_or_default().operations;

    for step in steps {
        match step.request {
            Some(Operation::UpdateSegmentUnits(_)) => draft.had_users = true,
            Some(Operation::SetSegment(v1::SetSegmentRequest {
                segment: Some(written),
                base,
                ..
            })) if written.name == stored.name && !cx.is_editing() => {
                draft.segment = written;
                if let Some(base) = base {
                    // The editor warns if the etag is not the present one.
                    draft.base = v1::Segment {
                        etag: draft.segment.etag.clone(),
                        ..base
                    };
                }
            }
            _ => {}
        }
    }
    Ok(draft)
}
