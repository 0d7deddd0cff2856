//! The step between editing a flag and saving it: the review, the predicted impact and conflicts.

use featureops_proto::internal::flag::{FIELDS, copy, definition, differing, set_fields};

use super::archive;
use super::rule_form::RuleForm;
use crate::form::edited_meanwhile;
use crate::pages::changes::amend;
use crate::pages::changes::submit::{self as change, Change};
use crate::pages::prelude::*;

const DIFF_CONTEXT_LINES: usize = 2;

/// Applies an editor's fields to the flag that it was opened with.
pub type Edit = fn(&Context, v1::Flag) -> Result<v1::Flag>;

/// The write of what the user changed in the form, which the node merges with other people's edits. `None` if it changes nothing.
///
/// It has the present etag, which lets it replace a conflicting edit. So only submit it after a review that has seen every such edit.
fn operation(cx: &Context, current: &v1::Flag, edit: Edit) -> Result<Option<Operation>> {
    let carried = |field: &str| -> Result<v1::Flag> {
        let written: v1::Flag = cx.form.message(field)?;
        let mut flag = current.clone();
        for (path, _) in FIELDS {
            copy(&mut flag, &written, path);
        }
        Ok(flag)
    };
    let base = carried("base")?;
    let opened = carried(amend::opened_field(cx))?;

    // A rule's fields lack some of it, such as another product's hashing.
    let mut edited = edit(cx, opened.clone())?;
    for rule in &mut edited.rules {
        let stored = opened.rules.iter().find(|stored| stored.id == rule.id);
        if let Some(stored) = stored
            && let Ok(shown) = RuleForm::of(stored).parse(0)
        {
            if shown.conditions == rule.conditions {
                rule.conditions.clone_from(&stored.conditions);
            }
            if shown.serve == rule.serve {
                rule.serve.clone_from(&stored.serve);
            }
            if shown.name == rule.name {
                rule.name.clone_from(&stored.name);
            }
        }
    }

    // Only the edited fields are named, so that a scheduled change leaves the others as they are by then.
    let paths = differing(&base, &edited);
    let unsaved = differing(current, &edited);
    if !paths.iter().any(|path| unsaved.contains(path)) {
        return Ok(None);
    }

    Ok(Some(Operation::SetFlag(v1::SetFlagRequest {
        base: Some(definition(&base)),
        ..set_fields(definition(&edited), paths, current.etag.clone())
    })))
}

/// The write and, if the review was given an end, the operation that takes it back then.
fn with_end(cx: &Context, write: Operation) -> Result<Vec<Operation>> {
    let end = cx.form.time("end_time")?.map(|time| {
        Operation::EditFlag(v1::EditFlagRequest {
            name: cx.resource(),
            edit: None,
            end_time: Some(time),
        })
    });
    Ok([write].into_iter().chain(end).collect())
}

/// A form without changes, given a later time, takes back what pending schedules write: on on Friday, and off again on Monday.
async fn restoring(cx: &Context, current: &v1::Flag) -> Result<Option<Operation>> {
    let mut paths = std::collections::BTreeSet::new();
    for schedule in crate::pages::changes::schedules(cx, cx.key()).await? {
        if let Some(v1::schedule::Action::Change(change)) = schedule.action {
            paths.extend(
                change
                    .update_mask
                    .map_or_else(|| vec!["*".to_owned()], |mask| mask.paths),
            );
        }
    }

    let flag = v1::Flag {
        flag_version: 0,
        update_time: None,
        allocation: None,
        ..current.clone()
    };

    Ok((!paths.is_empty()).then(|| {
        Operation::SetFlag(set_fields(
            flag,
            Vec::from_iter(paths),
            current.etag.clone(),
        ))
    }))
}

/// The ends of the flag's timed changes that have begun. A form without changes can move one.
async fn movable_ends(cx: &Context) -> Result<Vec<v1::Schedule>> {
    let pending = crate::pages::changes::schedules(cx, cx.key()).await?;
    Ok(featureops_text::internal::timed::running_ends(pending))
}

/// The write of a form without changes and, if the review was given an end, the operations that move the chosen end there.
fn with_moved_end(cx: &Context, write: Operation) -> Result<Vec<Operation>> {
    let mut operations = with_end(cx, write)?;
    let chosen = cx.form.raw("moved_end");
    if !chosen.is_empty() && !cx.form.raw("end_time").is_empty() {
        operations.push(Operation::CancelSchedule(v1::CancelScheduleRequest {
            name: cx.name("schedules", chosen),
            ..Default::default()
        }));
    }
    Ok(operations)
}

fn end_choice(end: &v1::Schedule) -> (String, String) {
    let time = words::time(end.time.as_ref());
    let author = end.author.as_ref().map_or("", |author| author.id.as_str());
    (key_of(&end.name).to_owned(), format!("{time}, by {author}"))
}

/// What the review of a form without changes offers.
fn unchanged_fields(cx: &Context, ends: &[v1::Schedule]) -> Html {
    html! {
        @if ends.is_empty() {
            p.banner.info {
                "The form shows the flag as it is today. Enter a time to return to this state after its scheduled changes."
            }
        } @else {
            p.banner.info {
                "A timed change is running. Enter a new end for it, or schedule a return to today's state."
            }
            (cx.field("moved_end", "Present end").select(ends.iter().map(end_choice)))
            (cx.field("end_time", "Take it back on").kind("datetime-local").hint("It still returns to the values from before the change."))
        }
    }
}

/// Saves only what was reviewed: if the input has changed since, or someone has edited the flag, the review is shown again.
pub async fn act(cx: &Context, edit: Edit) -> Result<Outcome> {
    if cx.action() != "save" {
        return Ok(Outcome::Show(html! {}));
    }
    let current = cx
        .read(v1::GetFlagRequest {
            name: cx.resource(),
        })
        .await?;
    if current.archived {
        return Ok(Outcome::Show(html! {}));
    }

    let has_end = !cx.form.raw("end_time").is_empty();
    let mut notice = "Changes saved";
    let operations = match operation(cx, &current, edit) {
        Ok(Some(write)) => with_end(cx, write)?,
        Ok(None) if has_end || !cx.form.raw("apply_time").is_empty() => {
            if has_end {
                notice = "End moved";
            }
            match restoring(cx, &current).await? {
                Some(write) => with_moved_end(cx, write)?,
                None => Vec::new(),
            }
        }
        Ok(None) | Err(_) => Vec::new(),
    };

    let has_seen_edits = cx.form.raw("reviewed_etag") == current.etag
        || Box::pin(cx.has_only_automation_acted()).await?;
    if !operations.is_empty()
        && has_seen_edits
        && let Ok(done) = Change::new(cx, operations)?
            .confirmed(cx, &cx.path, notice)
            .await?
    {
        return Ok(done);
    }

    Ok(Outcome::Show(html! {}))
}

/// The hidden field with the definition that an editor was opened with.
async fn base_field(cx: &Context, shown: &v1::Flag) -> Result<Html> {
    if cx.is_editing() {
        return Ok(hidden("base", cx.form.raw("base")));
    }

    // The editor of a request shows the flag as that request would leave it.
    let mut base = definition(shown);
    base.etag.clone_from(&shown.etag);
    if cx.form.get(amend::PARAMETER).is_some() {
        let name = shown.name.clone();
        let current = cx.read(v1::GetFlagRequest { name }).await?;
        base = definition(&current);

        // Without an etag, the review warns that the request could not be carried over to this version.
        if shown.etag == current.etag {
            base.etag = current.etag;
        }
    }
    Ok(ui::hidden_message("base", &base))
}

/// The form around an editor's fields. Its [`panel`] stays in view beside them, in place of `aside`.
pub async fn editor(
    cx: &Context,
    current: &v1::Flag,
    fields: Html,
    review: Html,
    aside: Html,
) -> Result<Html> {
    let base = base_field(cx, current).await?;

    // A browser does not send disabled fields, so a form stays enabled if its flag is archived while it is open.
    let is_editable = cx.may_request(&cx.environment) && (!current.archived || cx.is_editing());

    // The editor of a request opens with that request's edits.
    let is_unedited = !cx.is_editing() && cx.form.get(amend::PARAMETER).is_none();
    let can_restore = is_editable && is_unedited && restoring(cx, current).await?.is_some();
    let can_move_end = can_restore && !movable_ends(cx).await?.is_empty();

    Ok(cx.editor(
        "review",
        html! {
            (base)
            (amend::requested_field(cx, &definition(current)))
            div.columns.with-aside {
                fieldset.stack disabled[!is_editable] { (fields) }
                div.stack.beside {
                    @if is_editable {
                        div.actions.pending data-until-edited[is_unedited] {
                            (submit("review", "Review changes", ""))
                            a.button.quiet data-discard href=(cx.url(&cx.path)) { "Discard" }
                        }
                    }
                    @if can_restore {
                        div.actions data-while-unedited hidden {
                            @if can_move_end {
                                (submit("review", "Move the end", ""))
                            }
                            (submit("review", "Schedule a return to this state", ""))
                        }
                    }
                    @if ui::is_blank(&review) {
                        (aside)
                    } @else {
                        (review)
                    }
                }
            }
        },
    ))
}

/// The review, if one was asked for. Call it before rendering the fields, which show its errors.
pub async fn panel(cx: &Context, current: &v1::Flag, edit: Edit) -> Html {
    match cx.action() {
        _ if cx.is_editing() && current.archived => archived_meanwhile(cx),
        "review" | "save" if cx.is_editing() => try_panel(cx, current, edit)
            .await
            .unwrap_or_else(|error| cx.reject(&error)),
        _ => html! {},
    }
}

/// Stands in place of the review. Restoring has a review of its own, so it opens beside the editor.
fn archived_meanwhile(cx: &Context) -> Html {
    html! {
        section #review .banner.warning role="alert" tabindex="-1" {
            h2 { "Someone has archived this flag since you opened the page" }
            div.stack {
                p { "Nothing was saved, and your input is kept. To save it, restore the flag first." }
                div.actions {
                    (archive::restore_in_new_tab(cx))
                    button name="action" value="review" data-on-return { "Review again" }
                }
            }
        }
    }
}

async fn try_panel(cx: &Context, current: &v1::Flag, edit: Edit) -> Result<Html> {
    let Some(operation) = operation(cx, current, edit)? else {
        if let Some(operation) = restoring(cx, current).await? {
            let ends = movable_ends(cx).await?;
            let more = html! {
                (hidden("reviewed_etag", &current.etag))
                (unchanged_fields(cx, &ends))
            };

            return Ok(change::panel(
                cx,
                &Change::new(cx, with_moved_end(cx, operation)?)?
                    .preview(cx)
                    .await?,
                true,
                more,
            ));
        }

        return Ok(
            html! { p #review .banner.neutral tabindex="-1" { "There are no changes to save." } },
        );
    };

    let change = Change::new(cx, with_end(cx, operation)?)?;
    let preview = change.preview(cx).await?;
    let opened_etag = cx.form.message::<v1::Flag>("base")?.etag;
    let more = html! {
        (hidden("reviewed_etag", &current.etag))
        (outdated::reviewed_version_field(current))
        (Box::pin(super::settings::other_environments(cx)).await)
        @if opened_etag != current.etag {
            @if opened_etag.is_empty() {
                (ui::banner(Tone::Warning, "This flag may have changed since your request", "The form shows your request as you made it. Saving replaces the lines marked -, so add the ones that you want to keep and review again."))
            } @else {
                (edited_meanwhile("flag", &preview))
            }
            @if let Some(review) = &preview.review {
                (ui::diff(&review.diff))
            }
        }
    };

    Ok(change::panel(cx, &preview, true, more))
}

/// The changed lines with some context; empty if the definitions are equal.
pub fn diff(before: Option<&v1::Flag>, after: &v1::Flag) -> String {
    let [[old, new], [shown_old, shown_new]] = [words::flag, super::definition::as_in_targeting]
        .map(|text| [before.map(text).unwrap_or_default(), text(after)]);
    featureops_diff::lines_shown_as(
        [&old, &new],
        [&shown_old, &shown_new],
        Some(DIFF_CONTEXT_LINES),
    )
}
