//! Archiving or tagging the flags that were selected in the list, as one change.

use featureops_proto::internal::flag::set_fields;

use crate::pages::changes::submit::{self as change, Change};
use crate::pages::prelude::*;

/// The field of the list's checkboxes.
pub const SELECTED: &str = "flag";
const USAGE_DAYS: u32 = 7;

fn is_archiving(cx: &Context) -> bool {
    cx.form.raw("do") == "archive"
}

fn selected(cx: &Context) -> Result<std::collections::BTreeSet<&String>> {
    match cx.form.all(SELECTED) {
        [] => Err(Status::invalid_argument("Select flags in the list first.")),
        keys if keys.len() > PAGE_SIZE as usize => Err(Status::invalid_argument(format!(
            "Select at most {PAGE_SIZE} flags."
        ))),
        keys => Ok(keys.iter().collect()),
    }
}

/// `None` if the flag has all the tags, or none of those to remove.
fn tagging(cx: &Context, flag: v1::Flag) -> Option<Operation> {
    let mut tags = flag.tags.clone();
    for tag in cx.form.list("tags") {
        if cx.form.raw("do") == "untag" {
            tags.retain(|existing_tag| *existing_tag != tag);
        } else if !tags.contains(&tag) {
            tags.push(tag);
        }
    }
    (tags != flag.tags).then(|| {
        let tagged = v1::Flag {
            name: flag.name,
            tags,
            ..Default::default()
        };
        Operation::SetFlag(set_fields(tagged, vec!["tags".to_owned()], flag.etag))
    })
}

async fn change(cx: &Context) -> Result<Change> {
    if !is_archiving(cx) && cx.form.list("tags").is_empty() {
        return Err(Status::invalid_argument("Enter a tag."));
    }
    let mut operations = Vec::new();
    for key in selected(cx)? {
        let flag = cx
            .read(v1::GetFlagRequest {
                name: cx.name("flags", key),
            })
            .await?;

        operations.extend(if is_archiving(cx) {
            let request = v1::ArchiveFlagRequest {
                name: flag.name,
                etag: flag.etag,
                ..Default::default()
            };

            (!flag.archived).then_some(Operation::ArchiveFlag(request))
        } else {
            tagging(cx, flag)
        });
    }

    if operations.is_empty() {
        return Err(Status::failed_precondition(
            "This would change none of the selected flags.",
        ));
    }

    Change::new(cx, operations)
}

/// A warning about the selected flags that clients still evaluate.
async fn still_used(cx: &Context) -> Result<Markup> {
    let mut used = Vec::new();
    let mut is_partial = false;
    for key in selected(cx)? {
        let usage = cx
            .optional(v1::GetFlagUsageRequest {
                name: cx.name("flags", key),
                days: USAGE_DAYS,
            })
            .await?;
        is_partial |= usage.as_ref().is_none_or(|usage| usage.hidden_clients);
        used.extend(usage.filter(|usage| usage.evaluations > 0));
    }
    Ok(html! {
        @if !used.is_empty() {
            (ui::banner(Tone::Warning, "Remove these from your code first", html! {
                ul.bullets {
                    @for usage in &used {
                        li {
                            (ui::chip(key_of(&usage.flag))) " had "
                            (text::plural(usage.evaluations, "evaluation")) " in the last " (USAGE_DAYS)
                            " days."
                        }
                    }
                }
            }))
        }
        @if is_partial {
            p.muted { "Some clients read all flags at once, so they may use these without being counted." }
        }
    })
}

async fn review(cx: &Context) -> Result<Markup> {
    let preview = change(cx).await?.preview(cx).await?;
    let (label, more) = match cx.form.raw("do") {
        "archive" => ("Archive", still_used(cx).await?),
        "untag" => ("Untag", html! {}),
        _ => ("Tag", html! {}),
    };
    let title = html! {
        (label) " " (text::plural(preview.operations.len() as u64, "flag")) " in "
        (ui::environment(&cx.environment))
    };
    Ok(cx.post(html! {
        @for key in selected(cx)? {
            (hidden(SELECTED, key))
        }
        @for name in ["do", "tags"] {
            (hidden(name, cx.form.raw(name)))
        }
        (change::confirmation(cx, &preview, title, &format!("{label} flags"), false, more))
    }))
}

pub async fn show(cx: &Context) -> Result<Page> {
    let content = review(cx).await.unwrap_or_else(|error| ui::error(&error));
    Ok(Page::new(
        "Change several flags",
        html! { div #sheet .narrow { (content) } },
    )
    .actions(html! { a.button href=(cx.url("flags")) { "Back to the list" } }))
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    let notice = if is_archiving(cx) {
        "Flags archived"
    } else {
        "Tags saved"
    };
    Ok(change(cx)
        .await?
        .confirmed(cx, "flags", notice)
        .await?
        .unwrap_or_else(|_| change::outdated()))
}
