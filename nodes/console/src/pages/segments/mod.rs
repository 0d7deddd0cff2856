//! Segments: the list, and the editor for one segment's conditions and listed users.

mod named;
mod upload;

use super::changes::amend;
use super::changes::submit::{self as change, Change};
use super::conditions::{self, ConditionForm, Known};
use super::create_button;
use super::flags::rule_form::prefix;
use crate::form::edited_meanwhile;
use crate::pages::prelude::*;

/// As many as one `UpdateSegmentUnits` takes.
const CHUNK: usize = 10_000;

/// For pickers.
pub async fn all(cx: &Context) -> Result<Vec<v1::Segment>> {
    let request = v1::ListSegmentsRequest::default();
    Ok(cx.read_all_or_empty(request).await?.segments)
}

pub async fn list(cx: &Context) -> Result<Page> {
    let page = cx
        .read(cx.current_page::<v1::ListSegmentsRequest>(PAGE_SIZE))
        .await?;
    let rows = page.segments.iter().map(|segment| {
        let groups = ui::first(&segment.clauses, 3, |clause| html! {
            p.clipped { (words::conditions(&clause.conditions).chars().take(160).collect::<String>()) }
        });
        row![ui::titled(cx.link("segments", &segment.name), &segment.description), groups, named::count(segment), used_by(cx, segment, 3), cx.time(segment.update_time)]
    });
    let empty = ui::empty(
        "No segments yet",
        "A segment is a group of users that many flags can target, such as staff or beta testers.",
    );
    let content = html! {
        (card("", table(&["Segment", "Conditions", "#Listed users", "Used by", "Updated"], rows, empty)))
        (cx.pager(&page.next_page_token))
    };
    Ok(Page::new("Segments", content)
        .summary("Groups of users, by their attributes or from a list.")
        .actions(create_button(cx, "segments", "Create segment"))
        .live())
}

fn used_by(cx: &Context, segment: &v1::Segment, most: usize) -> Html {
    let flags = segment
        .used_by_flags
        .iter()
        .map(|key| cx.link("flags", key));
    let links: Vec<_> = flags
        .chain(
            segment
                .used_by_segments
                .iter()
                .map(|key| cx.link("segments", key)),
        )
        .collect();
    ui::first(links, most, |link| html! { p { (link) } })
}

/// A segment without a name is a new one.
async fn stored(cx: &Context) -> Result<v1::Segment> {
    if cx.segment(0) == "new" {
        Ok(v1::Segment::default())
    } else {
        cx.read(v1::GetSegmentRequest {
            name: cx.resource(),
        })
        .await
    }
}

fn submitted_groups(cx: &Context) -> Vec<Vec<ConditionForm>> {
    let count = cx.form.all("group").len().min(conditions::ITEMS_MAX);
    (0..count)
        .map(|index| conditions::read(&cx.form, &prefix(index)))
        .collect()
}

pub async fn show(cx: &Context) -> Result<Page> {
    let segment = stored(cx).await?;
    let review = match cx.action() {
        "review" | "save" => review(cx, &segment)
            .await
            .unwrap_or_else(|error| cx.reject(&error)),
        _ => html! {},
    };

    let mut known = Known::of_users(cx).await?;
    let others = known.segments.get_or_insert_default();
    others.retain(|other| other.name != segment.name);
    let offers = conditions::offers::of_segment(&segment, others);

    let shown = amend::segment_draft(cx, &segment).await?;
    let editor = editor(cx, &shown, &known, review);
    if segment.name.is_empty() {
        return Ok(
            Page::new("Create segment", html! { div.narrow { (editor) } }).summary(
                "A user is in it if they meet one group of conditions, or are on its list.",
            ),
        );
    }

    let about = card(
        "About",
        html! {
            dl.facts {
                (fact("Listed users", named::count(&segment)))
                (fact("Used by", used_by(cx, &segment, 20)))
                (fact("Updated", cx.time(segment.update_time)))
            }
        },
    );

    let actions = html! {
        (cx.confirm("test", "Test a user", "", html! {
            (cx.field("user", "User key"))
            (cx.field("attributes", "Attributes").example("country = DE").hint("One on each line, or a JSON object.").area())
            (offers)
        }))
        @if cx.may(Role::Edit) {
            (cx.confirm("delete", "Delete", "danger", html! {
                (hidden("etag", &segment.etag))
                p { "The segment and its list are deleted for good. That works only while no flag uses it." }
                (change::reason(cx))
            }))
        }
    };

    Ok(Page::new(
        cx.key(),
        html! { div.columns.with-aside { (editor) (about) } },
    )
    .summary(&segment.description)
    .actions(actions))
}

fn editor(cx: &Context, shown: &amend::SegmentDraft, known: &Known, review: Html) -> Html {
    let segment = &shown.segment;
    let is_new = cx.segment(0) == "new";
    let mut groups = if cx.is_editing() {
        submitted_groups(cx)
    } else {
        let named = named::find(segment).map(|(at, _)| at);
        let others = segment
            .clauses
            .iter()
            .enumerate()
            .filter(|(at, _)| Some(*at) != named);

        others
            .map(|(_, clause)| clause.conditions.iter().map(ConditionForm::of).collect())
            .collect()
    };

    for (index, group) in groups.iter_mut().enumerate() {
        conditions::rearrange(group, &prefix(index), cx.action());
    }
    groups.retain(|group| !group.is_empty());
    groups.extend((cx.action() == "add-group").then(|| vec![ConditionForm::default()]));

    // The editor of a request opens with that request's edits.
    let is_unedited = !is_new && !cx.is_editing() && cx.form.get(amend::PARAMETER).is_none();
    cx.editor("review", html! {
        @if cx.is_editing() {
            (hidden("base", cx.form.raw("base")))
        } @else {
            (ui::hidden_message("base", &shown.base))
        }
        (amend::requested_field(cx, segment))
        @if shown.had_users {
            p.banner.warning {
                "Your request also changes the long list, whose keys cannot be shown. Enter them again, or saving leaves them out."
            }
        }
        fieldset.stack disabled[!cx.may(Role::Edit)] {
            (card("", html! {
                @if is_new {
                    (cx.field("key", "Key").example("beta-testers").required())
                }
                (cx.field("description", "Description").initial(&segment.description))
            }))
            (named::fields(cx, segment))
            (known.suggestions())
            @for (index, group) in groups.iter().enumerate() {
                fieldset.card.rule aria-label={ "Group " (index + 1) } {
                    (hidden("group", ""))
                    h2 {
                        @if index == 0 {
                            "Users who match"
                        } @else {
                            "Or who match"
                        }
                    }
                    (conditions::fields(cx, known, &prefix(index), group, ""))
                }
            }
            (submit("add-group", "+ Add a group of conditions", "add"))
            (card("Long list", html! {
                p.muted {
                    "For more users, or keys that must stay private. This list is stored as hashes, so it cannot be shown, and providers must ask a node about it."
                }
                (ui::file_picker("Upload a CSV or text file", "add"))
                (cx.field("add", "Users to add").example("One key per line").area())
                (cx.field("column", "Column with the keys").example("Automatic").hint("For a table: the column's heading or number."))
                @if !is_new {
                    (cx.field("remove", "Users to remove").example("One key per line").area())
                }
            }))
        }
        @if cx.may(Role::Edit) {
            div.actions.pending data-until-edited[is_unedited] {
                (submit("review", "Review changes", if ui::is_blank(&review) { "primary" } else { "" }))
                a.button.quiet data-discard href=(cx.url(if is_new { "segments" } else { &cx.path })) { "Discard" }
            }
        }
        (review)
    })
}

struct Edit {
    key: String,
    operations: Vec<Operation>,
    /// How the lists were read.
    notes: Vec<String>,
}

/// Whether two segments have the same definition.
fn is_same(one: &v1::Segment, other: &v1::Segment) -> bool {
    one.clauses == other.clauses
        && one.description == other.description
        && one.owner == other.owner
        && one.tags == other.tags
}

fn edit(cx: &Context, stored: &v1::Segment) -> Result<Edit> {
    let key = if stored.name.is_empty() {
        cx.form.key("key")?
    } else {
        cx.key().to_owned()
    };

    let name = cx.name("segments", &key);
    let clause = |(index, group): (usize, &Vec<ConditionForm>)| {
        Ok(v1::SegmentClause {
            conditions: conditions::parse(group, &prefix(index))?,
        })
    };

    let mut clauses = submitted_groups(cx)
        .iter()
        .enumerate()
        .map(clause)
        .collect::<Result<_>>()?;

    let lists = [
        ("add", upload::read(cx, "add")?),
        ("remove", upload::read(cx, "remove")?),
    ];
    let [_, (_, removed)] = &lists;
    let base: v1::Segment = cx.form.message("base")?;
    let opened: v1::Segment = cx.form.message(amend::opened_field(cx))?;
    let named_users = named::read(cx)?;
    let mut notes = Vec::from_iter(conditions::values::left_out(&named_users));
    named::insert(&named_users.ids, &opened, &mut clauses, &removed.ids)?;
    let edited = v1::Segment {
        name: name.clone(),
        clauses,
        description: cx.form.text_or_kept("description", &opened.description),
        ..opened
    };

    let mut operations = Vec::new();
    let is_new = stored.name.is_empty();
    if is_new || !is_same(&edited, &base) && !is_same(&edited, stored) {
        // The node merges it with other people's edits. With the present etag, it replaces those that conflict with it.
        operations.push(Operation::SetSegment(v1::SetSegmentRequest {
            segment: Some(edited),
            base: (!is_new).then_some(base),
            etag: if cx.action() == "save" {
                cx.form.text("reviewed_etag")
            } else {
                stored.etag.clone()
            },
            ..Default::default()
        }));
    }

    for (field, list) in lists {
        notes.extend(upload::describe(&list, field));
        operations.extend(list.ids.chunks(CHUNK).map(|keys| {
            let (add, remove) = if field == "add" {
                (keys.to_vec(), Vec::new())
            } else {
                (Vec::new(), keys.to_vec())
            };

            Operation::UpdateSegmentUnits(v1::UpdateSegmentUnitsRequest {
                name: name.clone(),
                add,
                remove,
                ..Default::default()
            })
        }));
    }

    Ok(Edit {
        key,
        operations,
        notes,
    })
}

/// `SetSegment` alone would replace a segment with the same key.
async fn check_free(cx: &Context, stored: &v1::Segment, key: &str) -> Result<()> {
    if stored.name.is_empty()
        && cx
            .optional(v1::GetSegmentRequest {
                name: cx.name("segments", key),
            })
            .await?
            .is_some()
    {
        return Err(invalid(
            "key",
            format!("The segment {key} already exists. Choose another key."),
        ));
    }
    Ok(())
}

async fn review(cx: &Context, stored: &v1::Segment) -> Result<Html> {
    let Edit {
        key,
        operations,
        notes,
    } = edit(cx, stored)?;

    if operations.is_empty() {
        return Ok(
            html! { p #review .banner.neutral tabindex="-1" { "There are no changes to save." } },
        );
    }

    check_free(cx, stored, &key).await?;
    let preview = Change::new(cx, operations)?.preview(cx).await?;
    let more = html! {
        (hidden("reviewed_etag", &stored.etag))
        @if cx.form.message::<v1::Segment>("base")?.etag != stored.etag {
            (edited_meanwhile("segment", &preview))
        }
        (ui::bullets(&notes))
    };

    Ok(change::panel(cx, &preview, false, more))
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    match cx.action() {
        "test" => {
            let tested = cx
                .read(v1::TestSegmentRequest {
                    name: cx.resource(),
                    context: Some(cx.form.user_context()?),
                })
                .await?;

            let (tone, title) = if tested.contained {
                (Tone::Good, "This user is in the segment")
            } else {
                (Tone::Neutral, "This user is not in the segment")
            };

            let steps: Vec<_> = tested
                .steps
                .iter()
                .map(|step| format!("{}: {}", text::capitalized(&step.subject), step.finding))
                .collect();

            return Ok(Outcome::Show(ui::banner(tone, title, ui::bullets(&steps))));
        }
        "delete" => {
            let delete = v1::DeleteSegmentRequest {
                name: cx.resource(),
                etag: cx.form.text("etag"),
                ..Default::default()
            };

            return Change::new(cx, [Operation::DeleteSegment(delete)])?
                .submit(cx, "segments", "Segment deleted")
                .await;
        }
        "save" => {
            let stored = stored(cx).await?;
            if let Ok(Edit {
                key, operations, ..
            }) = edit(cx, &stored)
            {
                let change = Change::new(cx, operations)?;
                if (check_free(cx, &stored, &key).await.is_ok() || change.was_submitted(cx).await?)
                    && let Ok(done) = change
                        .confirmed(cx, &format!("segments/{key}"), "Segment saved")
                        .await?
                {
                    return Ok(done);
                }
            }
        }
        _ => {}
    }

    Ok(Outcome::Show(html! {}))
}
