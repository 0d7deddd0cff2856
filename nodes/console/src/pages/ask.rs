//! Plain-language questions and changes. A change is shown as a plan before it is applied.

use v1::ask_response::Kind;

use crate::pages::prelude::*;

const EXAMPLES: [&str; 4] = [
    "Which flags are stale?",
    "What changed this week?",
    "Any incidents open?",
    "Enable new-checkout for 10% of users in Germany",
];
const REMEMBERED_TURNS: usize = 6;
/// Lets the result add the conversation so far to the form above it.
const FORM: &str = "ask";

/// Whether a plan only turns on kill switches, which a team's member may do.
fn is_kill_switch(plan: &v1::AskPlan) -> bool {
    let mut steps = plan.steps.iter();
    steps.all(|step| matches!(step.request, Some(Operation::TripFlag(_))))
}

pub fn show(cx: &Context) -> Page {
    let form = html! {
        form.stack id=(FORM) method="post" action=(cx.url("ask")) {
            (hidden("csrf", &cx.csrf))
            (cx.field("text", "Question or change").example("Ask, or describe a change").required())
            div.actions {
                (submit("ask", "Ask", "primary"))
                @for example in EXAMPLES {
                    a.tag href=(cx.url_with("ask", &[("text", example)])) { (example) }
                }
            }
        }
    };
    Page::new("Ask", card("", form))
        .summary("Nothing changes until you have seen the plan and applied it.")
        .result_last()
}

async fn apply(cx: &Context) -> Result<Outcome> {
    let plan: v1::AskPlan = cx.form.message("plan")?;
    let path = if plan.flag.is_empty() {
        "changes".to_owned()
    } else {
        format!("flags/{}", plan.flag)
    };

    let elsewhere = plan.environment.clone();
    match cx
        .write(v1::ApplyPlanRequest {
            parent: cx.parent(),
            plan: Some(plan),
            ..Default::default()
        })
        .await?
        .pending_change
        .as_str()
    {
        "" if !elsewhere.is_empty() => cx.done_at("ask", &format!("Plan applied in {elsewhere}")),
        _ if !elsewhere.is_empty() => {
            cx.done_at("ask", &format!("Approval requested in {elsewhere}"))
        }
        "" => cx.done_at(&path, "Plan applied"),
        change => cx.done_at(&format!("changes/{}", key_of(change)), "Approval requested"),
    }
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    if cx.action() == "apply" {
        return apply(cx).await;
    }

    // In a conversation, a key is the answer to a question.
    if cx.form.all("request").is_empty()
        && let Some(path) = super::jump::exact(cx, &cx.form.text("text")).await?
    {
        return cx.done_at(&path, "");
    }

    let turns = cx.form.all("request").iter().zip(cx.form.all("response"));
    let mut history: Vec<_> = turns
        .map(|(request, response)| v1::AskTurn {
            request: request.clone(),
            response: response.clone(),
        })
        .collect();

    let response = cx
        .read(v1::AskRequest {
            parent: cx.parent(),
            text: cx.form.text("text"),
            history: history.clone(),
            ..Default::default()
        })
        .await?;

    // A word that is no question was meant as a search.
    if history.is_empty()
        && response.kind() == Kind::Clarification
        && let Some(url) = super::jump::matching(cx, &cx.form.text("text")).await?
    {
        let notice = String::new();
        return Ok(Outcome::Done { url, notice });
    }

    history.push(v1::AskTurn {
        request: cx.form.text("text"),
        response: response.text.clone(),
    });

    // A runbook is a document to copy, with commands for whoever is on call.
    let intent: serde_json::Value = serde_json::from_str(&response.intent).unwrap_or_default();
    let is_runbook = response.kind() == Kind::Answer
        && intent
            .get("action")
            .is_some_and(|action| action == "runbook");

    let title = match response.kind() {
        Kind::Plan => "Plan",
        Kind::Clarification => "More detail is needed",
        _ => "Answer",
    };

    Ok(Outcome::Show(card(
        title,
        html! {
            @for turn in history.iter().skip(history.len().saturating_sub(REMEMBERED_TURNS)) {
                input type="hidden" form=(FORM) name="request" value=(turn.request);
                input type="hidden" form=(FORM) name="response" value=(turn.response);
            }
            @if is_runbook {
                (ui::command(&response.text))
            } @else {
                p.lines {
                    @for line in response.text.lines() {
                        (ui::prose(line)) "\n"
                    }
                }
            }
            @if !response.notes.is_empty() {
                div.banner.warning { (ui::bullets(&response.notes)) }
            }
            @if let Some(plan) = &response.plan {
                ol.bullets {
                    @for step in &plan.steps {
                        li { (step.description) }
                    }
                }
                @if !plan.audiences.is_empty() {
                    h3 { "Who gets what, before and after" }
                    (ui::bullets(&plan.audiences))
                }
                @if !plan.diff.is_empty() {
                    details { summary { "Definition" } (ui::diff(&plan.diff)) }
                }
                @if cx.may(Role::Edit) || cx.may(Role::Operate) || (cx.may(Role::Member) && is_kill_switch(plan)) {
                    (cx.post(html! {
                        (hidden("text", cx.form.raw("text")))
                        (ui::hidden_message("plan", plan))
                        div.actions {
                            (submit("apply", &format!("Apply to {}", if plan.environment.is_empty() { &cx.environment } else { &plan.environment }), "primary"))
                        }
                    }))
                }
                @if !plan.runbook.is_empty() {
                    details { summary { "Runbook" } (ui::command(&plan.runbook)) }
                }
            } @else {
                div.actions {
                    @for flag in &response.flags {
                        a.button href=(cx.url_of("flags", flag)) { (flag) }
                    }
                }
            }
            small {
                @if response.source == "model" {
                    "Interpreted by the language model."
                } @else {
                    "Interpreted by the built-in parser."
                }
            }
        },
    )))
}
