//! What the team decided about an experiment, and what it learned.

use crate::form;
use crate::pages::prelude::*;

pub fn show(cx: &Context, written: Option<&v1::ExperimentConclusion>) -> Html {
    let written = written.cloned().unwrap_or_default();
    let is_empty = written == v1::ExperimentConclusion::default();
    let button = if is_empty {
        "Write a conclusion"
    } else {
        "Edit the conclusion"
    };

    html! {
        @if !is_empty || cx.may(Role::Edit) {
            (card("Conclusion", html! {
                @if is_empty {
                    p.muted { "Record what you decided and learned. The search of past results finds it." }
                }
                @if !written.conclusion.is_empty() {
                    p { (written.conclusion) }
                }
                @if !written.learned.is_empty() {
                    p { strong { "What we learned: " } (written.learned) }
                }
                @if cx.may(Role::Edit) {
                    div.actions {
                        (cx.confirm("conclude", button, "", html! {
                            (form::opened(cx, "conclusion", &written.conclusion))
                            (form::opened(cx, "learned", &written.learned))
                            (cx.field("conclusion", "What we decided, and why").initial(&written.conclusion).area())
                            (cx.field("learned", "What we learned").initial(&written.learned).area())
                        }))
                    }
                }
            }))
        }
    }
}

pub async fn save(cx: &Context) -> Result<Outcome> {
    let name = cx.resource();
    let status = cx.read(v1::GetExperimentStatusRequest { name }).await?;
    let written = status.conclusion.unwrap_or_default();
    let request = v1::ConcludeExperimentRequest {
        name: cx.resource(),
        conclusion: Some(cx.form.merged_text("conclusion", &written.conclusion)?),
        learned: Some(cx.form.merged_text("learned", &written.learned)?),
        ..Default::default()
    };

    cx.save(request, "Conclusion saved").await
}

/// Makes the reason of a change that has just ended an experiment its conclusion, unless it has one.
/// `steps` are the change's operations, which the API no longer lists once it is applied.
///
/// The change itself has succeeded and keeps its reason, so a failure here, such as an approver who may not edit, is no error.
pub async fn keep_reason(cx: &Context, change: &v1::ChangeRequest, steps: &[v1::AskStep]) {
    if change.state() != v1::change_request::State::Applied || change.reason.is_empty() {
        return;
    }

    for step in steps {
        let Some(Operation::StopExperiment(stop)) = &step.request else {
            continue;
        };
        let status = cx
            .read(v1::GetExperimentStatusRequest {
                name: stop.name.clone(),
            })
            .await;

        if status.is_ok_and(|status| status.conclusion.unwrap_or_default().conclusion.is_empty()) {
            let request = v1::ConcludeExperimentRequest {
                name: stop.name.clone(),
                conclusion: Some(change.reason.clone()),
                ..Default::default()
            };
            let _ = cx.write(request).await;
        }
    }
}
