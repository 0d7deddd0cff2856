//! Imports flags from a flagd file or another tool's export.

use featureops_flagfile::{StoredSegments, Target, prepare};

use super::changes::submit::{self as change, Change};
use crate::pages::prelude::*;

const NOTES_MAX: usize = 100;

struct Import {
    request: v1::ImportFlagsRequest,
    notes: Vec<String>,
}

async fn read(cx: &Context) -> Result<Import> {
    let select = Some(cx.form.text("source")).filter(|source| !source.is_empty());
    let problem = |error: String| {
        invalid(
            "document",
            format!("The file {}.", error.trim_end_matches('.')),
        )
    };

    let mut live = Vec::new();
    let mut page_token = String::new();
    loop {
        let page = cx
            .read(cx.page_at::<v1::ListFlagsRequest>(1_000, page_token))
            .await?;
        live.extend(page.flags);
        page_token = page.next_page_token;
        if page_token.is_empty() {
            break;
        }
    }

    let target = Target {
        environment: &cx.environment,
        live: &live,
        convert: false,
        project: None,
        segments: StoredSegments::used_by(&live, ""),
        safe: &cx.form.list("safe"),
    };

    let file = prepare(cx.form.raw("document"), select.as_deref(), &target).map_err(problem)?;
    if let Some(exported) = &file.other_environment {
        let message = format!(
            "The file is from `{exported}`, but would go into {}. To confirm that, enter `{exported}` here.",
            cx.environment
        );
        return Err(invalid("source", message));
    }

    let without_safe = file.without_safe;
    let mut notes: Vec<_> = file
        .skipped
        .iter()
        .map(|note| format!("Left out: `{}`: {}", note.path, note.message))
        .collect();

    notes.extend(
        file.notes
            .iter()
            .map(|note| format!("`{}`: {}", note.path, note.message)),
    );

    if let Some(first) = without_safe.first() {
        let flags = text::plural(without_safe.len() as u64, "flag");
        notes.push(format!(
            "The kill switch will not work on {flags} without a safe variant, such as `{first}`."
        ));
    }

    Ok(Import {
        request: v1::ImportFlagsRequest {
            conflicts: cx.form.choice("conflicts"),
            ..file.request
        },
        notes,
    })
}

async fn review(cx: &Context) -> Result<Html> {
    let Import { request, notes } = read(cx).await?;
    let preview = Change::new(cx, [Operation::ImportFlags(request)])?
        .preview(cx)
        .await?;
    let total = notes.len();
    let notes = Cut::new(notes, NOTES_MAX).lines();
    let more = html! {
        @if total > 0 {
            (ui::banner(Tone::Warning, &format!("{} on the file", text::plural(total as u64, "note")), ui::bullets(&notes)))
        }
    };
    Ok(change::panel(cx, &preview, false, more))
}

pub async fn show(cx: &Context) -> Result<Page> {
    let review = if cx.is_editing() {
        review(cx).await.unwrap_or_else(|error| cx.reject(&error))
    } else {
        html! {}
    };

    let form = cx.editor("review", html! {
        (card("", html! {
            (ui::file_picker("Upload a file", "document"))
            (cx.field("document", "Flags").example("JSON or YAML").required().area())
            div.fields {
                (cx.field("source", "Environment in the file").hint("For an export that holds several, or is from another environment."))
                (cx.field("safe", "Safe variants").initial("off, default").hint("For the kill switch, if the file names none. A flag gets the first of these that it has."))
            }
            (cx.field("conflicts", "If the file conflicts with a flag here").select([(0, "Stop, and name it"), (1, "Keep it as it is here"), (2, "Take the file's, for all flags")]))
        }))
        div.actions { (submit("review", "Review import", if ui::is_blank(&review) { "primary" } else { "" })) }
        (review)
    });

    Ok(Page::new("Import flags", html! { div.narrow { (form) } })
        .summary("From flagd, LaunchDarkly, Unleash, GrowthBook, Flipt or Flagsmith. A repeated import keeps what was changed here."))
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    if cx.action() == "save"
        && let Ok(import) = read(cx).await
        && let Ok(done) = Change::new(cx, [Operation::ImportFlags(import.request)])?
            .with_warnings(import.notes)
            .confirmed(cx, "flags", "Flags imported")
            .await?
    {
        return Ok(done);
    }
    Ok(Outcome::Show(html! {}))
}
