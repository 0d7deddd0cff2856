//! A change as its reviewer reads it: what it does and to how many users, then what to check, then the details.

use super::evidence;
use crate::pages::prelude::*;

const AUDIENCES_MAX: usize = 200;
/// One new rule can change many overlapping audiences. Beyond this number, the rule itself is easier to read.
const OPEN_AUDIENCES_MAX: usize = 3;
const OPEN_LINES_MAX: usize = 12;
/// The fields of a flag whose changes the audiences show in full.
const TARGETING_FIELDS: [&str; 5] = [
    "rules",
    "default_variant",
    "disabled",
    "disabled_serves_safe",
    "disabled_serves_off",
];

/// For a page or card whose title does not say what the change does.
pub fn with_summary(cx: &Context, change: &v1::ChangeRequest) -> Html {
    let summary = change.review.as_ref().map_or("", |review| &review.summary);
    content(cx, change, summary)
}

pub fn show(cx: &Context, change: &v1::ChangeRequest) -> Html {
    content(cx, change, "")
}

/// Whether the audiences tell all that the step does. Another step may also change a variant's value, for example.
fn changes_only_audiences(step: &v1::AskStep) -> bool {
    match &step.request {
        Some(Operation::EditFlag(_) | Operation::StartRollout(_)) => true,
        Some(Operation::SetFlag(set)) => set.update_mask.as_ref().is_some_and(|mask| {
            mask.paths
                .iter()
                .all(|path| TARGETING_FIELDS.contains(&path.as_str()))
        }),
        _ => false,
    }
}

fn content(cx: &Context, change: &v1::ChangeRequest, summary: &str) -> Html {
    let review = change.review.clone().unwrap_or_default();
    let is_unchanged = |audience: &&v1::AudienceShare| {
        audience.before == audience.after && !audience.after.is_empty()
    };
    let (unchanged, changed): (Vec<_>, Vec<_>) = review.audiences.iter().partition(is_unchanged);
    let shows_audiences = (1..=OPEN_AUDIENCES_MAX).contains(&changed.len());

    let changed_lines: Vec<&str> = review
        .diff
        .lines()
        .filter(|line| line.starts_with(['+', '-']))
        .collect();
    // An applied change no longer lists its operations.
    let is_told = shows_audiences
        && !change.operations.is_empty()
        && change.operations.iter().all(changes_only_audiences);
    // The lines of several flags make no sense without the headings between them.
    let shows_lines =
        !is_told && change.flags.len() <= 1 && (1..=OPEN_LINES_MAX).contains(&changed_lines.len());

    html! {
        p.lead {
            @if !summary.is_empty() {
                strong { (summary) } " "
            }
            (evidence::affected_users(cx, &review))
        }
        @if !review.warnings.is_empty() {
            div.banner.warning { (ui::bullets(&review.warnings)) }
        }
        (evidence::advice(cx, &review))
        @if shows_audiences {
            (audiences(change, &changed))
        }
        @if shows_lines {
            (ui::diff(&changed_lines.join("\n")))
        }
        @if !review.timeline.is_empty() {
            h3 { "Timeline" }
            (super::timeline::show(&review.timeline, |_| html! {}))
        }
        (evidence::experiments(cx, &review))

        div.disclosures {
            @if !shows_audiences && !changed.is_empty() {
                (ui::folded(&format!("{} whose variant changes", text::plural(changed.len() as u64, "group")), audiences(change, &changed)))
            }
            @if !unchanged.is_empty() {
                (ui::folded("Who is not affected", audiences(change, &unchanged)))
            }
            @if !review.notes.is_empty() {
                (ui::folded("Notes on this review", ui::bullets(&review.notes)))
            }
            @if !review.diff.is_empty() {
                details open[!is_told && !shows_lines] {
                    summary { "All changed settings" }
                    (ui::diff(&review.diff))
                }
            }
            (evidence::estimates(cx, &review))
        }
    }
}

fn audiences(change: &v1::ChangeRequest, audiences: &[&v1::AudienceShare]) -> Html {
    let is_rollout = change
        .operations
        .iter()
        .any(|step| matches!(step.request, Some(Operation::StartRollout(_))));
    let rows = audiences.iter().take(AUDIENCES_MAX).map(|share| {
        let audience = html! {
            @if change.flags.len() > 1 {
                (ui::chip(&share.flag)) " "
            }
            (share.audience)
        };
        let after = html! {
            @if share.before == share.after && !share.after.is_empty() {
                span.muted { "No change" }
            } @else {
                strong { (words::shares(&share.after)) }
            }
        };
        row![audience, words::shares(&share.before), after]
    });

    html! {
        (table(&["Audience", "Before", if is_rollout { "At the last stage" } else { "After" }], rows, ""))
        @if audiences.len() > AUDIENCES_MAX {
            p.muted {
                (text::plural((audiences.len() - AUDIENCES_MAX) as u64, "more audience")) " are not shown."
            }
        }
    }
}
