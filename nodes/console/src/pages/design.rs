//! Experiments proposed for a goal.

use featureops_text::internal::proposal;

use super::changes::submit::Change;
use crate::pages::prelude::*;

pub const TABS: [(&str, &str); 2] = [
    ("design", "From a goal"),
    ("design/variations", "Variations"),
];

pub fn show(cx: &Context) -> Page {
    let form = cx.post(html! {
        (cx.field("goal", "Goal").example("Improve checkout conversion").required())
        div.fields {
            (cx.field("metric", "Metric").example("Best match"))
            (cx.field("baseline", "Conversion rate today (%)").kind("number").example("From past experiments"))
            (cx.field("lift", "Smallest lift to detect (%)").kind("number").example("A typical past win"))
            (cx.field("daily_users", "New users per day").kind("number").example("From past experiments"))
        }
        div.actions { (submit("design", "Propose experiments", "primary")) }
    });
    Page::new("Find ideas", card("", form))
        .summary("Hypotheses from your segments, funnel and past results.")
        .tabs(cx.tabs(&TABS))
        .result_last()
}

/// Whether the proposal only sizes a test, and leaves the change to the person.
fn is_persons_own(idea: &v1::GoalHypothesis) -> bool {
    idea.source == "own"
}

fn days(duration: v1::DaysLeft) -> String {
    if duration.days.is_finite() {
        text::number(duration.days.ceil())
    } else {
        "The audience runs out first".to_owned()
    }
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    if cx.action() == "create" {
        return create(cx).await;
    }
    let request = v1::DesignExperimentRequest {
        parent: cx.parent(),
        goal: cx.form.text("goal"),
        metric: cx.form.text("metric"),
        baseline: cx.form.number("baseline")?.unwrap_or_default() / 100.0,
        minimum_effect: cx.form.number("lift")?.unwrap_or_default() / 100.0,
        daily_users: cx.form.number("daily_users")?.unwrap_or_default(),
        ..Default::default()
    };

    let design = cx.read(request).await?;
    Ok(Outcome::Show(html! {
        @if design.hypotheses.iter().all(is_persons_own) {
            (ui::banner(Tone::Neutral, "Your data suggests no change for this goal", "Ideas come from weak segments, your funnel and past results. You can still plan a test of your own idea below."))
        }
        @for idea in &design.hypotheses {
            (card(if is_persons_own(idea) { "A test of your own idea" } else { &idea.hypothesis }, html! {
                @if !is_persons_own(idea) {
                    p.muted { span.tag { (text::label(&idea.source)) } " " (idea.evidence) }
                }
                dl.facts {
                    (fact("Metric", cx.metric_name(idea.experiment.as_ref().map_or(&design.metric, |experiment| &experiment.primary_metric))))
                    (fact("Such ideas win clearly in", idea.probability_of_success.map(text::probability).unwrap_or_default()))
                    (fact("Smallest lift it can find", idea.minimum_effect.map(text::lift).unwrap_or_default()))
                    (fact("Users needed", idea.sample_size.map(text::number).unwrap_or_default()))
                    (fact("Days", idea.duration.map(days).unwrap_or_default()))
                }
                @if cx.may(Role::Edit) {
                    (cx.post(html! {
                        (hidden("goal", &design.goal))
                        (hidden("reason", &idea.hypothesis))
                        (ui::hidden_message("idea", idea))
                        @if let Some(metric) = &design.new_metric {
                            (ui::hidden_message("new_metric", metric))
                        }
                        div.actions { (submit("create", "Create flag and draft", "primary")) }
                    }))
                }
            }))
        }
        @if !design.notes.is_empty() {
            (card("", ui::method_notes("What these proposals rest on", &design.notes)))
        }
    }))
}

async fn create(cx: &Context) -> Result<Outcome> {
    let idea: v1::GoalHypothesis = cx.form.message("idea")?;
    let metric: v1::Metric = cx.form.message("new_metric")?;
    let existing = v1::GetMetricRequest {
        name: metric.name.clone(),
    };
    let is_new_metric = !metric.name.is_empty() && cx.optional(existing).await?.is_none();

    let key = idea
        .experiment
        .as_ref()
        .map_or("", |draft| key_of(&draft.name));
    let path = format!("experiments/{key}");
    let operations = proposal::operations(is_new_metric.then_some(metric), idea);

    Change::new(cx, operations.into_iter().map(|(_, operation)| operation))?
        .submit(cx, &path, "Draft created")
        .await
}
