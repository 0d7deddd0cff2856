//! The step between editing a flag and saving it: the diff, the predicted impact and conflicts.

use featureops_text::rule::describe_rule;
use prost::Message as _;
use v1::rule::Serve;

use crate::form::Form;
use crate::pages::prelude::*;
use crate::session::fingerprint;

const DIFF_CONTEXT_LINES: usize = 2;

/// Applies an editor's fields to the current flag.
pub type Edit = fn(&Form, v1::Flag) -> Result<v1::Flag>;

/// Saves only what was reviewed: if the input or the stored flag has changed since, the review is shown again.
pub async fn act(cx: &Context, edit: Edit) -> Result<Outcome> {
    if cx.action() == "save" {
        let current = cx.read(v1::GetFlagRequest { name: cx.resource() }).await?;
        if let Ok(draft) = edit(&cx.form, current)
            && cx.form.raw("reviewed") == reviewed(&draft)
        {
            cx.write(v1::SetFlagRequest {
                etag: draft.etag.clone(),
                flag: Some(draft),
                ..Default::default()
            })
            .await?;
            return cx.done("Changes saved");
        }
    }
    Ok(Outcome::Show(html! {}))
}

/// Covers the definition and its etag, but not what a running experiment changes.
fn reviewed(draft: &v1::Flag) -> String {
    fingerprint(
        &v1::Flag { flag_version: 0, update_time: None, allocation: None, ..draft.clone() }.encode_to_vec(),
    )
}

/// Whether the request carries an editor's fields.
pub fn is_editing(cx: &Context) -> bool {
    cx.posted && cx.form.get("base").is_some()
}

/// The form around an editor's fields.
pub async fn editor(cx: &Context, current: &v1::Flag, edit: Edit, fields: Markup) -> Markup {
    let review = match cx.action() {
        "review" | "save" => panel(cx, current, edit).await.unwrap_or_else(|error| ui::error(&error)),
        _ => html! {},
    };
    let is_editable = cx.may(Role::Edit) && !current.archived;
    html! { div.editor { (cx.post(html! {
        (hidden("base", if is_editing(cx) { cx.form.raw("base") } else { &current.etag }))
        // Enter presses a form's first button.
        button hidden name="action" value="review" {}
        fieldset.stack disabled[!is_editable] { (fields) }
        @if is_editable { div.actions {
            (submit("review", "Review changes", if review.0.is_empty() { "primary" } else { "" }))
            a.button.quiet data-discard href=(cx.url(&cx.path)) { "Discard" }
        } }
        (review)
    })) } }
}

async fn panel(cx: &Context, current: &v1::Flag, edit: Edit) -> Result<Markup> {
    let draft = edit(&cx.form, current.clone())?;
    let changes = diff(Some(current), &draft);
    if changes.is_empty() {
        return Ok(html! { p #review .banner.neutral tabindex="-1" { "There are no changes to save." } });
    }
    cx.read(v1::SetFlagRequest { flag: Some(draft.clone()), validate_only: true, ..Default::default() })
        .await?;
    let assessed = v1::FlagDraft { flag: Some(draft.clone()), update_mask: None };
    let assessment = cx
        .read(v1::AssessImpactRequest { name: cx.resource(), draft: Some(assessed), ..Default::default() })
        .await;
    let conflict = cx.form.raw("base") != current.etag;
    Ok(html! { section #review .card tabindex="-1" {
        h2 { "Review changes to " (cx.environment) }
        @if conflict {
            (ui::banner(Tone::Warning, "Someone else changed this flag while you were editing", "Your input is kept above and has not been saved. The lines marked - are in their version: add the ones you want to keep and review again, or overwrite them. Their version stays in the history."))
        }
        (ui::diff(&changes))
        h3 { "Predicted impact" }
        @match &assessment {
            Ok(assessment) => (impact(assessment)),
            Err(error) => p.muted { "No prediction: " (error.message()) },
        }
        (hidden("reviewed", &reviewed(&draft)))
        div.actions {
            @if conflict { (submit("save", "Overwrite their changes", "danger")) } @else { (submit("save", "Save changes", "primary")) }
        }
    } })
}

fn impact(assessment: &v1::ImpactAssessment) -> Markup {
    if assessment.stages.is_empty() {
        return html! { div.muted { (ui::bullets(&assessment.notes)) } };
    }
    let stage =
        assessment.stages.last().copied().filter(|_| assessment.sampled_users > 0).unwrap_or_default();
    let estimate = |interval: Option<v1::impact_assessment::Interval>| {
        interval.map_or(f64::NAN, |interval| interval.estimate)
    };
    let affected = stage.affected_share.map_or_else(
        || "Too little data".to_owned(),
        |share| {
            format!(
                "{} ({} to {})",
                text::percent(share.estimate),
                text::percent(share.low),
                text::percent(share.high)
            )
        },
    );
    let plan: Vec<String> =
        assessment.recommended_stages.iter().map(|stage| text::percent(stage.share)).collect();
    let segments = assessment.segments.iter().take(5).map(|segment| {
        let share = estimate(segment.affected_share);
        row![format!("{} = {}", segment.attribute, segment.value), chart::meter(share, &text::percent(share))]
    });
    html! {
        (ui::stats(&[
            ("Users affected", affected),
            ("Per day", text::number(estimate(stage.affected_users).round())),
            ("Daily revenue at risk", text::number(estimate(stage.revenue_at_risk))),
            ("Rollback risk", format!("{}, {}", text::probability(assessment.risk), assessment.risk_level)),
        ]))
        @if stage.affected_share.is_some() {
            p.muted { "From " (text::plural(assessment.sampled_users, "sampled user")) ", with a 90% interval." }
        }
        (table(&["Segment", "Affected"], segments, ""))
        @if plan.len() > 1 { p { "Suggested rollout: " (plan.join(" → ")) } }
        div.muted { (ui::bullets(&assessment.notes)) }
    }
}

/// The changed lines with some context; empty if the definitions are equal.
pub fn diff(before: Option<&v1::Flag>, after: &v1::Flag) -> String {
    let (before, after) = (before.map(describe).unwrap_or_default(), describe(after));
    featureops_diff::lines(&before, &after, Some(DIFF_CONTEXT_LINES))
}

fn describe(flag: &v1::Flag) -> String {
    let mut lines = String::new();
    let mut line = |label: &str, value: &str| {
        if !value.is_empty() {
            lines.extend([label, ": ", value, "\n"]);
        }
    };
    line("description", &flag.description);
    line("owner", &flag.owner);
    line("tags", &flag.tags.join(", "));
    line("purpose", &text::label(flag.purpose().as_str_name()));
    for (name, value) in flag.metadata.iter().flat_map(|metadata| &metadata.fields) {
        line(&format!("metadata {name}"), &text::value_text(value));
    }
    if flag.stale_after_seconds > 0 {
        line("stale after", &featureops_text::span::span_text(flag.stale_after_seconds));
    }
    for (name, value) in &flag.variants {
        line(&format!("variant {name}"), &text::value_text(value));
    }
    line("safe variant", flag.safe_variant());
    line("state", if flag.disabled { "disabled" } else { "enabled" });
    for (user, variant) in &flag.forced {
        line(&format!("override {user}"), variant);
    }
    for prerequisite in &flag.prerequisites {
        line(&format!("requires {}", prerequisite.flag), &prerequisite.variants.join(" or "));
    }
    for rule in &flag.rules {
        line(&rule.id, &describe_in_percent(rule));
    }
    line("targeting", &flag.targeting);
    line("default", flag.default_variant());
    lines
}

fn describe_in_percent(rule: &v1::Rule) -> String {
    let Some(Serve::Split(split)) = &rule.serve else { return describe_rule(rule) };
    let unweighted = Some(Serve::Split(v1::Split { sticky: split.sticky, ..Default::default() }));
    let shares: Vec<String> = split
        .variants
        .iter()
        .map(|part| format!("{}={}", part.variant, text::share(part.weight_basis_points)))
        .collect();
    describe_rule(&v1::Rule { serve: unweighted, ..rule.clone() }) + shares.join(", ").as_str()
}
