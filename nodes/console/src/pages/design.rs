//! Experiments proposed for a goal.

use featureops_text::internal::proposal;

use super::changes::submit::Change;
use crate::pages::prelude::*;

pub const TABS: [(&str, &str); 2] = [
    ("design", "From a goal"),
    ("design/variations", "Variations"),
];

pub async fn show(cx: &Context) -> Result<Page> {
    let metrics = super::metrics::all(cx).await?;
    let keys = metrics.iter().map(|metric| key_of(&metric.name));
    let choices = keys.map(|key| (key, cx.metric_name(key)));
    let choices = [("", "Best match".to_owned())].into_iter().chain(choices);

    let form = cx.post(html! {
        (cx.field("goal", "Goal or idea").example("Improve checkout conversion").required())
        div.fields {
            (cx.field("metric", "Metric").select(choices))
            (cx.field("baseline", "Conversion rate today (%)").kind("number").example("From past experiments"))
            (cx.field("lift", "Smallest lift to detect (%)").kind("number").example("A typical past win"))
            (cx.field("daily_users", "New users per day").kind("number").example("From past experiments"))
        }
        div.actions { (submit("design", "Propose experiments", "primary")) }
    });
    Ok(Page::new("Find ideas", card("", form))
        .summary("Hypotheses from your segments, funnel and past results.")
        .tabs(cx.tabs(&TABS))
        .result_last())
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
    let metrics = super::metrics::all(cx).await?;
    let has_no_idea = design.hypotheses.iter().all(is_persons_own);
    let typed = [
        ("hypothesis", design.goal.as_str()),
        ("metric", design.metric.as_str()),
    ];
    let offers_own = !has_no_idea && cx.may(Role::Edit);

    Ok(Outcome::Show(html! {
        @if has_no_idea {
            (ui::banner(Tone::Neutral, "Your data suggests no change for this goal", "Ideas come from weak segments, your funnel and past results. You can still plan a test of your own idea below."))
        }
        @for idea in &design.hypotheses {
            (proposed(cx, &design, idea, &metrics))
        }
        @if offers_own {
            p { a href=(cx.url_with("new/experiments", &typed)) { "Test your own idea instead" } }
        }
        @if !design.notes.is_empty() {
            (card("", ui::method_notes("What these proposals rest on", &design.notes)))
        }
    }))
}

fn proposed(
    cx: &Context,
    design: &v1::GoalDesign,
    idea: &v1::GoalHypothesis,
    metrics: &[v1::Metric],
) -> Html {
    let is_own = is_persons_own(idea);
    let title = if is_own {
        "A test of your own idea"
    } else {
        &idea.hypothesis
    };
    let draft = idea.experiment.clone().unwrap_or_default();

    // An idea such as "Show the delivery date" names no metric, and should not become one unasked.
    let asks_metric = is_own && design.new_metric.is_some() && !metrics.is_empty();
    let metric = match &design.new_metric {
        _ if asks_metric => String::new(),
        Some(_) => format!("{} (new)", draft.primary_metric),
        None => cx.metric_name(&draft.primary_metric),
    };
    let known = metrics.iter().map(|metric| {
        (
            key_of(&metric.name),
            super::metrics::with_direction(cx, metric),
        )
    });
    let new = (
        draft.primary_metric.as_str(),
        format!("A new metric, {}", draft.primary_metric),
    );
    let choices = [("", "Choose…".to_owned())]
        .into_iter()
        .chain(known)
        .chain([new]);

    let form = cx.post(html! {
        (hidden("goal", &design.goal))
        (hidden("reason", &draft.hypothesis))
        (ui::hidden_message("idea", idea))
        @if let Some(metric) = &design.new_metric {
            (ui::hidden_message("new_metric", metric))
        }
        @if is_own {
            (cx.field("own_words", "Your idea").initial(&draft.hypothesis).hint("The draft keeps this as its hypothesis.").required())
        }
        @if asks_metric {
            (cx.field("own_metric", "Metric to improve").required().select(choices))
        }
        div.actions { (submit("create", "Create flag and draft", "primary")) }
    });

    card(
        title,
        html! {
            @if !is_own {
                p.muted { span.tag { (text::label(&idea.source)) } " " (idea.evidence) }
            }
            dl.facts {
                (fact("Metric", metric))
                (fact("Such ideas win clearly in", idea.probability_of_success.map(text::probability).unwrap_or_default()))
                (fact("Smallest lift it can find", idea.minimum_effect.map(text::lift).unwrap_or_default()))
                (fact("Users needed", idea.sample_size.map(text::number).unwrap_or_default()))
                (fact("Days", idea.duration.map(days).unwrap_or_default()))
            }
            @if cx.may(Role::Edit) {
                (form)
            }
        },
    )
}

async fn create(cx: &Context) -> Result<Outcome> {
    let mut idea: v1::GoalHypothesis = cx.form.message("idea")?;
    let own_words = cx.form.text("own_words");
    if !own_words.is_empty() {
        idea.flag
            .get_or_insert_default()
            .description
            .clone_from(&own_words);
        idea.experiment.get_or_insert_default().hypothesis = own_words;
    }

    let mut metric: v1::Metric = cx.form.message("new_metric")?;
    let chosen = cx.form.text("own_metric");
    if !chosen.is_empty() && chosen != key_of(&metric.name) {
        let draft = idea.experiment.get_or_insert_default();
        draft
            .guardrails
            .retain(|guardrail| guardrail.metric != chosen);
        draft
            .secondary_metrics
            .retain(|secondary| *secondary != chosen);
        draft.primary_metric = chosen;
        metric = v1::Metric::default();
    }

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
