//! An experiment's results: the result message, then its traffic over time.

use featureops_text::internal::fallback;
use featureops_text::internal::result::says;
use v1::experiment::State;
use v1::experiment_check::Point;
use v1::experiment_result::Reading;
use v1::get_experiment_series_request::Resolution;

use super::{effects, phases, policy, shipping};
use crate::pages::prelude::*;

pub async fn show(
    cx: &Context,
    experiment: &v1::Experiment,
    current: &v1::ExperimentStatus,
    analysis: &v1::ExperimentAnalysis,
    ship_limit: Option<&Point>,
) -> Result<Markup> {
    let history = cx.read(v1::GetAllocationHistoryRequest { name: cx.resource() }).await?;
    let enrollment = enrollment(cx, experiment).await?;
    let is_partly_shipped = ship_limit.is_some_and(|point| point.open);
    let arms = current.arms.iter().enumerate().map(|(index, arm)| {
        let traffic = weight(experiment, arm, is_partly_shipped).map_or_else(|| "Set by the flag".to_owned(), text::share);
        let best = html! { @if let Some(best) = arm.probability_best { (chart::meter(best, &text::probability(best))) } };
        row![chart::swatch(index, &arm.variant), text::count(arm.units), traffic, best]
    });
    let result = fallback::of_analysis(analysis);
    let is_early = result.reading() == Reading::Early;
    let waiting = current
        .blocked
        .iter()
        .chain(current.ramp.iter().flat_map(|ramp| &ramp.waits_for))
        .chain([&current.promotion]);
    Ok(html! {
        (effects::summary(&result, outcome(cx, experiment, &result, ship_limit)))
        @if analysis.stale { p.banner.warning { "This node cannot reach the leader, so these results may be out of date." } }
        (effects::details(cx, &result))
        p { a href=(cx.url(&format!("experiments/{}/explore", cx.key()))) { "See the change over time, by country or another attribute, or for another metric" } }
        (over_time(experiment, current, &history, is_partly_shipped))
        @if let Some(status) = &current.bandit { (policy::show(experiment, status, is_early)) }
        (phases::show(cx, &analysis.earlier_phases))
        div.columns {
            (card("Variants", html! {
                (table(&["Variant", "#Users", "#Traffic", if is_early { "Chance of being best, early reading" } else { "Chance of being best" }], arms, ""))
                @if experiment.state() == State::Running { div.muted { (ui::bullets(waiting.filter(|reason| !reason.is_empty() && !says(&result, reason)))) } }
                p { a href=(cx.url_with("decisions", &[("q", &experiment.flag)])) { "See all decisions on this flag" } }
            }))
            (enrollment)
        }
    })
}

/// In basis points. A shipped variant gets all traffic, whatever the last allocation was, unless the flag serves others.
fn weight(experiment: &v1::Experiment, arm: &v1::ArmStatus, is_partly_shipped: bool) -> Option<u32> {
    match experiment.shipped_variant.as_str() {
        "" => Some(arm.weight_basis_points),
        _ if is_partly_shipped => None,
        shipped if shipped == arm.variant => Some(10_000),
        _ => Some(0),
    }
}

/// What has become of the experiment, if it no longer runs.
fn outcome(
    cx: &Context,
    experiment: &v1::Experiment,
    result: &v1::ExperimentResult,
    ship_limit: Option<&Point>,
) -> Markup {
    let flag = |label| html! { a href=(cx.url_of("flags", &experiment.flag)) { (label) } };
    let is_warned = |id: &str| result.warnings.iter().any(|note| note.id == id);
    html! {
        @match (experiment.state(), experiment.shipped_variant.as_str()) {
            (State::Stopped, "") => p { strong { "Ended without shipping." } },
            (State::Stopped, shipped) => p { strong { "Shipped " (ui::chip(shipped)) "." } " " (flag("See the flag")) },
            (State::Tripped, _) => p { strong { "Rolled back to the safe variant." } " " (flag("See why, and resume the flag")) },
            _ if is_warned("flag_obstacle") => p { (flag("Edit the flag")) },
            _ => {},
        }
        @if shipping::is_model_shipped(experiment) { (shipping::model_note(experiment)) }
        @if let Some(point) = ship_limit.filter(|_| !is_warned("partly_shipped")) { p { (shipping::sentence(point)) } }
    }
}

fn over_time(
    experiment: &v1::Experiment,
    current: &v1::ExperimentStatus,
    history: &v1::AllocationHistory,
    is_partly_shipped: bool,
) -> Markup {
    let (mut traffic, mut best) = (chart::Chart::shares(), chart::Chart::shares());
    let last = experiment.end_time.or(current.log_time).unwrap_or_default().seconds;
    let share = |basis_points: u32| f64::from(basis_points) / 10_000.0;
    let is_unchanged =
        experiment.allocation.as_ref().is_some_and(|now| (now.generation, now.allocation_version) == (1, 1));
    let start = experiment.start_time.filter(|_| is_unchanged).map(|time| time.seconds);
    for (index, arm) in current.arms.iter().enumerate() {
        let weights = history
            .points
            .iter()
            .filter_map(|point| Some((point.time?.seconds, share(*point.weights_basis_points.get(index)?))));
        let first = start.map(|time| (time, share(arm.weight_basis_points)));
        let latest =
            (last, share(weight(experiment, arm, is_partly_shipped).unwrap_or(arm.weight_basis_points)));
        traffic.line(&arm.variant, weights.chain(first).chain([latest]));
        let chances = history
            .points
            .iter()
            .filter_map(|point| Some((point.time?.seconds, *point.probability_best.get(&arm.variant)?)));
        best.line(&arm.variant, chances.chain(arm.probability_best.map(|chance| (last, chance))));
    }
    html! { div.columns {
        (traffic.card("Share of traffic", ""))
        (best.card("Chance of being best", "It is recorded with each decision of a bandit."))
    } }
}

async fn enrollment(cx: &Context, experiment: &v1::Experiment) -> Result<Markup> {
    let age = cx.now_ms / 1_000 - experiment.start_time.unwrap_or_default().seconds;
    let (resolution, title) = if age < 7_200 {
        (Resolution::Minutes, "New users per minute")
    } else {
        (Resolution::Hours, "New users per hour")
    };
    let request = v1::GetExperimentSeriesRequest {
        name: cx.resource(),
        resolution: resolution.into(),
        ..Default::default()
    };
    let series = cx.optional(request).await?.unwrap_or_default();
    let mut users = chart::Chart::default();
    for (index, variant) in series.variants.iter().enumerate() {
        users.line(
            variant,
            series
                .periods
                .iter()
                .filter_map(|period| Some((period.start?.seconds, period.arms.get(index)?.new_units as f64))),
        );
    }
    Ok(users.card(title, "Completed periods of the last 7 days appear here."))
}
