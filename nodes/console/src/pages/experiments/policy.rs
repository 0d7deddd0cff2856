//! What a bandit policy has learned: personalization rules, their lift, and trials of continuous parameters.

use featureops_text::internal::effects::personalization_texts;

use crate::pages::prelude::*;

pub fn show(
    cx: &Context,
    experiment: &v1::Experiment,
    status: &v1::PolicyStatus,
    is_early: bool,
) -> Html {
    if status.notes.is_empty()
        && status.rules.is_empty()
        && status.lifts.is_empty()
        && status.estimates.is_empty()
        && status.trials.is_empty()
    {
        return html! {};
    }

    let differences = status.lifts.iter().flat_map(|lift| bounds(lift.difference));
    let axis = chart::Axis::of_differences(differences, |end| text::amount(end, ""));
    let lifts = status.lifts.iter().map(|lift| {
        let (tone, reading) = match lift.proven {
            _ if is_early => (Tone::Neutral, "Early result"),
            true => (Tone::Good, "Better"),
            false => (Tone::Neutral, "Not proven"),
        };

        row![
            lift.baseline,
            text::number(lift.baseline_mean),
            estimate(lift.difference),
            axis.bar(bounds(lift.difference), tone),
            ui::badge(tone, reading)
        ]
    });

    let estimates = status.estimates.iter().map(|other| {
        row![
            ui::titled(&other.target, &other.warning),
            estimate(other.doubly_robust),
            estimate(other.snips),
            text::number(other.effective_sample_size.round())
        ]
    });

    let parameters = experiment
        .bandit
        .iter()
        .flat_map(|settings| &settings.parameters);

    let largest = chart::scale(status.trials.iter().map(|trial| trial.mean));
    let trials = status.trials.iter().map(|trial| {
        let values = html! {
            @for (parameter, value) in parameters.clone().zip(&trial.values) {
                (ui::chip(&format!("{} = {}", parameter.name, text::number(*value)))) " "
            }
        };
        row![
            trial.variant,
            values,
            text::count(trial.users),
            chart::meter(trial.mean / largest, &text::number(trial.mean)),
            ui::state(&trial.state)
        ]
    });

    card(
        "What it has learned",
        html! {
            @for sentence in personalization_texts(status, &cx.metric_name(&experiment.primary_metric)) {
                p { (sentence) }
            }
            @if !status.rules.is_empty() {
                h3 { "Who gets what" }
                (ui::command(&status.rules.join("\n")))
            }
            (axis.table(&["Personalization against", "#Its mean", "#Difference", "95% interval", "Result"], "95% interval", lifts, ""))
            (table(&["Trial", "Parameters", "#Users", &cx.metric_name(&experiment.primary_metric), "Status"], trials, ""))
            (ui::method("How this was estimated", html! {
                p { "The policy is " (status.policy) "." }
                (ui::bullets(&status.notes))
                (table(&["Off-policy estimate for", "#Doubly robust", "#SNIPS", "#Effective users"], estimates, ""))
            }))
        },
    )
}

fn bounds(interval: Option<v1::PolicyInterval>) -> [f64; 3] {
    interval.map_or([f64::NAN; 3], |interval| {
        [interval.lower, interval.value, interval.upper]
    })
}

fn estimate(interval: Option<v1::PolicyInterval>) -> Html {
    text::estimate(bounds(interval), text::number)
}
