//! The step between editing a flag and saving it: the review, the predicted impact and conflicts.

use featureops_proto::internal::flag::set_fields;

use crate::pages::changes::submit::{self as change, Change};
use crate::pages::prelude::*;

const DIFF_CONTEXT_LINES: usize = 2;

/// Applies an editor's fields to the current flag.
pub type Edit = fn(&Context, v1::Flag) -> Result<v1::Flag>;

/// Writes only the fields that differ, so that a scheduled change leaves the others as they are by then.
fn operation(current: &v1::Flag, draft: v1::Flag) -> Option<Operation> {
    // The form has no field for another product's hashing, which a split keeps by itself.
    let mut shown = current.clone();
    for rule in &mut shown.rules {
        if let Some(v1::rule::Serve::Split(split)) = &mut rule.serve {
            split.hashing = None;
        }
    }

    let mut paths = featureops_proto::internal::flag::differing(current, &draft);
    let edited = featureops_proto::internal::flag::differing(&shown, &draft);
    paths.retain(|path| edited.contains(path));
    if paths.is_empty() {
        return None;
    }
    let flag = v1::Flag {
        flag_version: 0,
        update_time: None,
        allocation: None,
        ..draft
    };

    Some(Operation::SetFlag(set_fields(
        flag,
        paths,
        current.etag.clone(),
    )))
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

    let restores = !paths.is_empty() && cx.has_changes();
    Ok(restores.then(|| {
        Operation::SetFlag(set_fields(
            flag,
            Vec::from_iter(paths),
            current.etag.clone(),
        ))
    }))
}

/// Saves only what was reviewed: if the input or the stored flag has changed since, the review is shown again.
pub async fn act(cx: &Context, edit: Edit) -> Result<Outcome> {
    if cx.action() != "save" {
        return Ok(Outcome::Show(html! {}));
    }
    let current = cx
        .read(v1::GetFlagRequest {
            name: cx.resource(),
        })
        .await?;

    let operation = match edit(cx, current.clone()).map(|draft| operation(&current, draft)) {
        Ok(None) if !cx.form.raw("apply_time").is_empty() => restoring(cx, &current).await?,
        operation => operation.ok().flatten(),
    };

    if operation.is_some()
        && cx.form.raw("reviewed_etag") == current.etag
        && let Ok(done) = Change::new(cx, operation)?
            .confirmed(cx, &cx.path, "Changes saved")
            .await?
    {
        return Ok(done);
    }

    Ok(Outcome::Show(html! {}))
}

/// The form around an editor's fields. Its [`panel`] stays in view beside them, in place of `aside`.
pub fn editor(
    cx: &Context,
    current: &v1::Flag,
    fields: Markup,
    review: Markup,
    aside: Markup,
) -> Markup {
    let is_editable = cx.may_request(&cx.environment) && !current.archived;
    cx.editor(
        "review",
        html! {
            (hidden("base", if cx.is_editing() { cx.form.raw("base") } else { &current.etag }))
            div.columns.with-aside {
                fieldset.stack disabled[!is_editable] { (fields) }
                div.stack.beside {
                    @if is_editable { div.actions.pending {
                        (submit("review", "Review changes", ""))
                        a.button.quiet data-discard href=(cx.url(&cx.path)) { "Discard" }
                    } }
                    @if review.0.is_empty() { (aside) } @else { (review) }
                }
            }
        },
    )
}

/// The review, if one was asked for. Call it before rendering the fields, which show its errors.
pub async fn panel(cx: &Context, current: &v1::Flag, edit: Edit) -> Markup {
    match cx.action() {
        "review" | "save" if cx.is_editing() => try_panel(cx, current, edit)
            .await
            .unwrap_or_else(|error| cx.reject(&error)),
        _ => html! {},
    }
}

async fn try_panel(cx: &Context, current: &v1::Flag, edit: Edit) -> Result<Markup> {
    let draft = edit(cx, current.clone())?;
    let Some(operation) = operation(current, draft) else {
        if let Some(operation) = restoring(cx, current).await? {
            let more = html! {
                (hidden("reviewed_etag", &current.etag))
                p.banner.info { "The form shows the flag as it is today. Enter a time to return to this state after its scheduled changes." }
            };

            return Ok(change::panel(
                cx,
                &Change::new(cx, [operation])?.preview(cx).await?,
                true,
                more,
            ));
        }

        return Ok(
            html! { p #review .banner.neutral tabindex="-1" { "There are no changes to save." } },
        );
    };

    let preview = Change::new(cx, [operation])?.preview(cx).await?;
    let more = html! {
        (hidden("reviewed_etag", &current.etag))
        @if cx.form.raw("base") != current.etag {
            (ui::banner(Tone::Warning, "Someone else changed this flag while you were editing", "Your input is kept above and has not been saved. The lines marked - are in their version: add the ones you want to keep and review again, or save to overwrite them. Their version stays in the history."))
            @if let Some(review) = &preview.review { (ui::diff(&review.diff)) }
        }
    };

    Ok(change::panel(cx, &preview, true, more))
}

/// The changed lines with some context; empty if the definitions are equal.
pub fn diff(before: Option<&v1::Flag>, after: &v1::Flag) -> String {
    featureops_diff::lines(
        &before.map(words::flag).unwrap_or_default(),
        &words::flag(after),
        Some(DIFF_CONTEXT_LINES),
    )
}
