//! An experiment's results: the result message, then the lift over time, segments, and a bandit's traffic.

use featureops_text::internal::automation;
use featureops_text::internal::outcome::deciding_text;
use featureops_text::internal::result::says;
use featureops_text::results::fallback;
use v1::experiment::State;
use v1::experiment_check::Point;
use v1::experiment_result::Reading;

use super::{confirm, effects, over_time, phases, policy, shipping};
use crate::pages::prelude::*;

pub async fn show(
    cx: &Context,
    experiment: &v1::Experiment,
    current: &v1::ExperimentStatus,
    analysis: &v1::ExperimentAnalysis,
    ship_limit: Option<&Point>,
) -> Result<Html> {
    let is_bandit = experiment.policy() == v1::experiment::Policy::Thompson;
    let is_partly_shipped = ship_limit.is_some_and(|point| point.open);
    let arms = current.arms.iter().enumerate().map(|(index, arm)| {
        let traffic = weight(experiment, arm, is_partly_shipped)
            .map_or_else(|| "Set by the flag".to_owned(), text::share);
        let best = html! {
            @if let Some(best) = arm.probability_best {
                (chart::meter(best, &text::probability(best)))
            }
        };
        row![
            chart::swatch(index, &cx.variant_name(&arm.variant)),
            text::count(arm.units),
            traffic,
            best
        ]
    });

    let result = fallback::of_analysis(analysis);
    let is_early = result.reading() == Reading::Early;
    let waiting = current
        .blocked
        .iter()
        .chain(current.ramp.iter().flat_map(|ramp| &ramp.waits_for))
        .chain([&current.promotion]);

    let breakdown = cx.url(&format!("experiments/{}/explore", cx.key()));
    Ok(html! {
        @if let Some(earlier) = deciding_text(analysis.outcome.as_ref()) {
            p.banner.info { (earlier) }
        }
        (effects::summary(&cx.names, &result, outcome(cx, experiment, &result, ship_limit)))
        @if analysis.stale {
            p.banner.warning { "This node cannot reach the leader, so these results may be out of date." }
        }
        (effects::details(cx, &result))
        @if result.enrolled_users > 0 && result.reading() != Reading::Blocked {
            (cx.deferred(&format!("lift/{}", cx.key()), html! {
                a href=(breakdown) { "See the lift over time" }
            }))
            (card("Segments", html! {
                @if result.segments.is_empty() {
                    p.muted { (why_no_segments(&result)) }
                } @else {
                    @for segment in &result.segments {
                        (confirm::finding(cx, experiment, &result, segment))
                    }
                }
                p { a href=(breakdown) { "Break the result down by country, platform or another attribute" } }
            }))
        }
        @if is_bandit {
            (over_time::traffic(cx, experiment, current, is_partly_shipped).await?)
        }
        @if let Some(status) = &current.bandit {
            (policy::show(cx, experiment, status, is_early))
        }
        (super::conclusion::show(cx, current.conclusion.as_ref()))
        (phases::show(cx, &analysis.earlier_phases))
        (card("Variants", html! {
            @let best = if is_early { "Chance of being best, early result" } else { "Chance of being best" };
            (table(["Variant", "#Users", "#Assigned share", best].get(..3 + usize::from(is_bandit)).unwrap_or_default(), arms, ""))
            @for exclusion in &experiment.exclusions {
                p { (ui::prose(&automation::exclusion(exclusion))) }
            }
            @if experiment.state() == State::Running && experiment.policy() != v1::experiment::Policy::Fixed {
                div.muted {
                    (ui::bullets(waiting.filter(|reason| !reason.is_empty() && !says(&result, reason))))
                }
            }
            @if !current.last_decision.is_empty() {
                p {
                    a href=(cx.url_with("decisions", &[("q", &experiment.flag)])) { "See all decisions on this flag" }
                }
            }
        }))
    })
}

/// A result without segments may not have been searched, so it does not show that all groups respond alike.
fn why_no_segments(result: &v1::ExperimentResult) -> &'static str {
    if result.metrics.first().is_some_and(|primary| primary.early) {
        "An early result does not say whether groups of users respond differently."
    } else {
        "This result names no group of users that responds differently."
    }
}

/// In basis points. A shipped variant gets all traffic, whatever the last allocation was, unless the flag serves others.
pub fn weight(
    experiment: &v1::Experiment,
    arm: &v1::ArmStatus,
    is_partly_shipped: bool,
) -> Option<u32> {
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
) -> Html {
    let flag = |label| html! { a href=(cx.url_of("flags", &experiment.flag)) { (label) } };
    let is_warned = |id: &str| result.warnings.iter().any(|note| note.id == id);
    html! {
        @match (experiment.state(), experiment.shipped_variant.as_str()) {
            (State::Stopped, "") if experiment.external.is_some() => p {
                strong { "Ended." } " The system that assigned the users decides what ships."
            },
            (State::Stopped, "") => p { strong { "Ended without shipping." } },
            (State::Stopped, shipped) => p {
                strong { "Shipped " (cx.variant_name(shipped)) "." } " " (flag("See the flag"))
            },
            (State::Tripped, _) => p {
                strong { "Everyone gets the safe variant." } " " (flag("See why, and resume the flag"))
            },
            _ if is_warned("flag_obstacle") => p { (flag("Edit the flag")) },
            _ => {},
        }
        @if shipping::is_model_shipped(experiment) {
            (shipping::model_note(experiment))
        }
        @if let Some(point) = ship_limit.filter(|_| !is_warned("partly_shipped")) {
            p { (shipping::sentence(point)) }
        }
    }
}
