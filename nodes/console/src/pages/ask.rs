//! Plain-language questions and changes. A change is shown as a plan before it is applied.

use v1::ask_response::Kind;

use super::changes::submit::{self as change, Change};
use crate::pages::prelude::*;

const EXAMPLES: [&str; 3] =
    ["Which flags are stale?", "What changed this week?", "Enable new-checkout for 10% of users in Germany"];

pub fn show(cx: &Context) -> Page {
    let form = cx.post(html! {
        (cx.field("text", "Question or change").example("Ask, or describe a change").required())
        div.actions {
            (submit("ask", "Ask", "primary"))
            @for example in EXAMPLES { a.tag href=(cx.url_with("ask", &[("text", example)])) { (example) } }
        }
    });
    Page::new("Ask", card("", form))
        .summary("Nothing changes until you have seen the plan and applied it.")
        .result_last()
}

/// The first write holds the plan to the flag as it was when it was made.
fn change_of(cx: &Context, plan: v1::AskPlan) -> Result<Change> {
    let mut operations: Vec<_> = plan.steps.into_iter().filter_map(|step| step.request).collect();
    if let Some(Operation::SetFlag(set)) =
        operations.iter_mut().find(|operation| matches!(operation, Operation::SetFlag(_)))
    {
        set.etag = plan.etag;
    }
    Change::new(cx, operations)
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    if cx.action() == "apply" {
        let plan: v1::AskPlan = cx.form.message("plan")?;
        let path = format!("flags/{}", plan.flag);
        if cx.requires_approval {
            return change_of(cx, plan)?.submit(cx, &path, "Plan applied").await;
        }
        return cx
            .write(v1::ApplyPlanRequest { parent: cx.parent(), plan: Some(plan), ..Default::default() })
            .await
            .and(cx.done_at(&path, "Plan applied"));
    }
    let response = cx
        .read(v1::AskRequest { parent: cx.parent(), text: cx.form.text("text"), ..Default::default() })
        .await?;
    let preview = match &response.plan {
        Some(plan) => change_of(cx, plan.clone())?.preview(cx).await.ok(),
        None => None,
    };
    let needs_approval = preview.as_ref().is_some_and(|preview| preview.needs_approval);
    let title = match response.kind() {
        Kind::Plan => "Plan",
        Kind::Clarification => "More detail is needed",
        _ => "Answer",
    };
    Ok(Outcome::Show(card(
        title,
        html! {
            p.lines { (ui::prose(&response.text)) }
            @if !response.notes.is_empty() { div.banner.warning { (ui::bullets(&response.notes)) } }
            @if let Some(plan) = &response.plan {
                ol.bullets { @for step in &plan.steps { li { (ui::prose(&step.description)) } } }
                @match &preview { Some(preview) => (change::review(preview)), None => (ui::diff(&plan.diff)) }
                @if !plan.runbook.is_empty() { details { summary { "Runbook" } (ui::command(&plan.runbook)) } }
                @if cx.may(Role::Edit) || cx.may(Role::Operate) { (cx.post(html! {
                    (hidden("text", cx.form.raw("text")))
                    (ui::hidden_message("plan", plan))
                    @if needs_approval { (change::reason(cx)) }
                    div.actions { (submit("apply", &if needs_approval { "Request approval".to_owned() } else { format!("Apply to {}", cx.environment) }, "primary")) }
                })) }
            } @else {
                div.actions { @for flag in &response.flags { a.button href=(cx.url_of("flags", flag)) { (flag) } } }
            }
            small { @if response.source == "model" { "Interpreted by the language model." } @else { "Interpreted by the built-in parser." } }
        },
    )))
}
