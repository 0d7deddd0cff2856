//! The list of experiments, each with its result.

use featureops_text::internal::outcome::{deciding_result, listed_effect_text};
use featureops_text::results::fallback;
use v1::experiment::State;
use v1::experiment_result::Reading;

use super::{headline, query};
use crate::pages::create_button;
use crate::pages::prelude::*;

/// Each row costs a result.
const ROWS: i32 = 20;
const FILTERS: [(State, &str); 6] = [
    (State::Unspecified, "All"),
    (State::Running, "Running"),
    (State::Draft, "Drafts"),
    (State::Paused, "Paused"),
    (State::Tripped, ui::KILL_SWITCH_OR_ROLLBACK),
    (State::Stopped, "Ended"),
];

/// The result that stands for an experiment: the final one once it has ended, or else the current one.
pub async fn result(cx: &Context, experiment: &v1::Experiment) -> Result<v1::ExperimentResult> {
    let (last, outcome) = match super::final_analysis(cx, experiment).await? {
        Some(analysis) => {
            let last = fallback::of_analysis(&analysis).into_owned();
            (last, analysis.outcome)
        }
        None if experiment.state() == State::Draft => return Ok(v1::ExperimentResult::default()),
        None => {
            let name = experiment.name.clone();
            let status: v1::ExperimentStatus = cx
                .read_or_empty(v1::GetExperimentStatusRequest { name })
                .await?;
            let last = fallback::of_status(&status).into_owned();
            (last, status.outcome)
        }
    };

    Ok(deciding_result(outcome.as_ref(), &last).clone())
}

/// The query leaves out a campaign's holdout, and reads a variant that lost its traffic from an earlier phase.
fn as_queried(
    mut result: v1::ExperimentResult,
    outcome: &v1::ExperimentOutcome,
) -> v1::ExperimentResult {
    result.variants.retain_mut(|one| {
        let mut all = outcome.variants.iter();
        let Some(queried) = all.find(|queried| queried.variant == one.variant) else {
            return false;
        };
        if one.reading() == Reading::Early {
            one.reading = queried.reading;
        }
        true
    });
    result
}

/// The leading variant's result, and every other reading by which a filter can select the experiment.
fn readings(result: &v1::ExperimentResult) -> Html {
    let mut changes = headline::changes(result);
    if result.variants.len() > 1 && !changes.is_empty() {
        changes = format!("{}: {changes}", result.variant);
    }

    let others = [
        Reading::Better,
        Reading::Mixed,
        Reading::Worse,
        Reading::Blocked,
        Reading::Early,
    ];
    let with_names = |reading: Reading| {
        let variants = result.variants.iter();
        let names: Vec<&str> = variants
            .filter(|one| one.reading() == reading)
            .map(|one| one.variant.as_str())
            .collect();
        (reading != result.reading() && !names.is_empty()).then(|| (reading, names.join(", ")))
    };

    html! {
        (ui::titled(ui::reading(result.reading()), changes))
        @for (reading, variants) in others.into_iter().filter_map(with_names) {
            (ui::titled(ui::reading(reading), variants))
        }
    }
}

/// As in the filters, choosing control is no ship.
async fn status(cx: &Context, experiment: &v1::Experiment) -> Result<Html> {
    let shipped = cx.variant_name(&experiment.shipped_variant);
    Ok(match experiment.arms.first() {
        Some(control) if control.variant == experiment.shipped_variant => {
            ui::titled(ui::state("ended"), format!("Kept {shipped}"))
        }
        _ => ui::titled(super::exact_status(cx, experiment).await?, shipped),
    })
}

pub async fn show(cx: &Context) -> Result<Page> {
    let state = cx.form.choice("filter");
    let scope = v1::ExperimentFilter {
        states: Vec::from_iter((state != 0).then_some(state)),
        origin: v1::experiment_filter::Origin::RanHere.into(),
        ..Default::default()
    };
    let found = query::find(cx, scope, ROWS as u32).await?;

    let mut rows = Vec::new();
    let rounds = super::rounds(cx).await?;
    for outcome in &found.experiments {
        let Some(entry) = &outcome.entry else {
            continue;
        };
        let name = cx.name("experiments", &entry.id);
        let experiment = &cx.read(v1::GetExperimentRequest { name }).await?;
        cx.read_flag_names(vec![&experiment.flag]).await?;

        let measured = as_queried(result(cx, experiment).await?, outcome);
        let result = cx.names.in_result(&measured);
        let finding = match outcome.effect.as_ref().filter(|effect| effect.secondary) {
            Some(effect) => ui::titled(
                ui::reading(effect.reading()),
                listed_effect_text(outcome).unwrap_or_default(),
            ),
            None => readings(&result),
        };
        rows.push(row![
            ui::titled(
                cx.link("experiments", &experiment.name),
                html! {
                    (ui::chip(key_of(&experiment.name))) " " (super::hypothesis(cx, experiment, &rounds))
                }
            ),
            status(cx, experiment).await?,
            finding,
            html! {
                @if experiment.start_time.is_some() {
                    (text::count(result.enrolled_users))
                }
            },
            cx.time(experiment.start_time)
        ]);
    }

    let empty = ui::empty(
        "No experiments found",
        html! { "Create one on any flag, or " a href=(cx.url("design")) { "start from a goal" } "." },
    );

    let content = html! {
        (cx.search_with("Search by key, flag or hypothesis", query::controls(cx)))
        (card("", table(&["Experiment", "Status", "Result", "#Users", "#Started"], rows, empty)))
        (query::footer(cx, &found))
    };

    Ok(Page::new("Experiments", content)
        .summary("A/B tests and bandits, with results that are valid whenever you look.")
        .tabs(cx.filters(&FILTERS.map(|(state, label)| (state.into(), label))))
        .actions(create_button(cx, "experiments", "Create experiment"))
        .live())
}
