//! An experiment's results: the verdict, data quality, effects and traffic.

use featureops_text::results::narrative;
use v1::arm_decision::Verdict;
use v1::experiment::State;
use v1::experiment_check::Point;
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
    let follow_up = analysis.follow_up.as_ref();
    let is_early = follow_up.is_some_and(|own| own.early);
    let waiting = current
        .blocked
        .iter()
        .chain(current.ramp.iter().flat_map(|ramp| &ramp.waits_for))
        .chain([&current.promotion]);
    // The verdict says who gets a shipped variant, and obstacles in the flag have a banner of their own.
    let findings = || analysis.hygiene.iter().filter(|finding| finding.id != "partly_shipped");
    let (obstacles, quality): (Vec<_>, Vec<_>) =
        findings().partition(|finding| finding.id == "flag_obstacle");
    Ok(html! {
        @if !obstacles.is_empty() {
            (ui::banner(Tone::Warning, "The flag keeps users from this experiment", html! {
                (ui::bullets(obstacles.iter().map(|finding| &finding.text)))
                a href=(cx.url_of("flags", &experiment.flag)) { "Edit the flag" }
            }))
        }
        (verdict(cx, experiment, analysis, ship_limit))
        @if !quality.is_empty() {
            @let tone = if quality.iter().any(|finding| finding.blocks) { Tone::Bad } else { Tone::Warning };
            (ui::banner(tone, "Data quality", ui::bullets(quality.iter().map(|finding| &finding.text))))
        }
        @if analysis.stale { p.banner.warning { "This node cannot reach the leader, so these results may be out of date." } }
        (effects::show(experiment, &current.arms, analysis, true))
        p { a href=(cx.url(&format!("experiments/{}/explore", cx.key()))) { "See the change over time, by country or another attribute, or for another metric" } }
        (over_time(experiment, current, &history, is_partly_shipped))
        @if analysis.results.iter().any(|result| result.metric != experiment.primary_metric) { (effects::show(experiment, &current.arms, analysis, false)) }
        @if let Some(status) = &current.bandit { (policy::show(experiment, status, is_early)) }
        (phases::show(cx, &analysis.earlier_phases))
        div.columns {
            (card("Variants", html! {
                (table(&["Variant", "#Users", "#Traffic", if is_early { "Chance of being best, early reading" } else { "Chance of being best" }], arms, ""))
                @if experiment.state() == State::Running { div.muted { (ui::bullets(waiting.filter(|reason| !reason.is_empty() && follow_up.is_none_or(|own| own.text != **reason)))) } }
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

fn verdict(
    cx: &Context,
    experiment: &v1::Experiment,
    analysis: &v1::ExperimentAnalysis,
    ship_limit: Option<&Point>,
) -> Markup {
    let order = [Verdict::Blocked, Verdict::Ship, Verdict::KeepRunning, Verdict::Kill, Verdict::Iterate];
    let leading =
        order.iter().find_map(|verdict| analysis.decisions.iter().find(|arm| arm.verdict() == *verdict));
    let (tone, title) = match (experiment.state(), leading) {
        (State::Stopped, _) if experiment.shipped_variant.is_empty() => {
            (Tone::Neutral, "Ended without shipping".to_owned())
        }
        (State::Stopped, _) if ship_limit.is_some_and(|point| point.open) => {
            (Tone::Warning, format!("Shipped `{}`, but not to everyone", experiment.shipped_variant))
        }
        (State::Stopped, _)
            if analysis
                .decisions
                .iter()
                .any(|arm| arm.early && arm.variant == experiment.shipped_variant) =>
        {
            (Tone::Warning, format!("Shipped `{}` on an early reading", experiment.shipped_variant))
        }
        (State::Stopped, _) => (Tone::Good, format!("Shipped `{}`", experiment.shipped_variant)),
        (State::Tripped, _) => (Tone::Bad, "Rolled back to the safe variant".to_owned()),
        (_, Some(arm)) if arm.early && arm.verdict() == Verdict::KeepRunning => {
            (Tone::Info, "Early reading: no verdict yet".to_owned())
        }
        (_, Some(arm)) => advice(arm),
        (_, None) => (Tone::Info, "Waiting for data".to_owned()),
    };
    let follow_up = analysis.follow_up.as_ref();
    let reasons = |arm: &v1::ArmDecision| -> Vec<String> {
        narrative(arm, follow_up).into_iter().map(|sentence| sentence.text).collect()
    };
    let is_early = follow_up.is_some_and(|own| own.early);
    // On an early reading, the follow-up text is the reason unless a guardrail or the data say more.
    let explained =
        leading.filter(|arm| !is_early || matches!(arm.verdict(), Verdict::Kill | Verdict::Blocked));
    html! { section.banner.verdict.(tone) {
        h2 { (ui::prose(&title)) }
        @if shipping::is_model_shipped(experiment) { (shipping::model_note(experiment)) }
        @if let Some(point) = ship_limit { p { (shipping::sentence(point)) " " a href=(cx.url_of("flags", &experiment.flag)) { "See the flag" } } }
        @for sentence in explained.map(reasons).iter().flatten().take(2) { p { (ui::prose(sentence.trim_start_matches("Ship: "))) } }
        @if let Some(follow_up) = follow_up { p { (ui::prose(&follow_up.text)) } }
        @if experiment.state() == State::Tripped { p { a href=(cx.url_of("flags", &experiment.flag)) { "See why, and resume the flag" } } }
        @if leading.is_some() { details {
            summary { "Reasoning for each variant" }
            @for arm in &analysis.decisions { h3 { (ui::prose(&advice(arm).1)) } (ui::bullets(&reasons(arm))) }
        } }
    } }
}

fn advice(arm: &v1::ArmDecision) -> (Tone, String) {
    let variant = format!("`{}`", arm.variant);
    match arm.verdict() {
        Verdict::Ship => (Tone::Good, format!("Ship {variant}")),
        Verdict::Kill => (Tone::Bad, format!("Do not ship {variant}")),
        Verdict::Iterate | Verdict::KeepRunning if arm.early => {
            (Tone::Info, format!("No verdict on {variant}"))
        }
        Verdict::Iterate => (Tone::Neutral, format!("No clear effect of {variant}")),
        Verdict::Blocked => (Tone::Warning, format!("Fix the data before deciding on {variant}")),
        _ => (Tone::Info, format!("Keep testing {variant}")),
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
