//! What a review shows beyond the definitions: the predicted impact, and experiments' plans and results.

use v1::impact_assessment::{Interval, Stage};

use crate::pages::experiments::effects;
use crate::pages::prelude::*;

const SEGMENTS_MAX: usize = 5;
/// A share among fewer sampled users is not worth stating.
const SAMPLED_USERS_MIN: u64 = 20;
/// The metric or event from which the API takes the revenue at risk.
const REVENUE: &str = "revenue";

fn estimate(interval: Option<Interval>) -> f64 {
    interval.map_or(f64::NAN, |interval| interval.estimate)
}

/// The stage at which the change is complete. `None` if too few sampled users could be replayed.
fn last_stage(assessment: &v1::ImpactAssessment) -> Option<Stage> {
    assessment.stages.last().copied().filter(|stage| {
        assessment.sampled_users >= SAMPLED_USERS_MIN && stage.affected_share.is_some()
    })
}

/// How many users get another variant, in a sentence for each flag.
pub fn affected_users(cx: &Context, review: &v1::ChangeReview) -> Html {
    html! {
        @for (flag, assessment) in &review.impacts {
            @if review.statuses.len() > 1 {
                (cx.flag_name(flag)) ": "
            }
            @if !assessment.named_users_note.is_empty() {
                (assessment.named_users_note) " "
            }
            (affected(assessment)) " "
            @if let Some(note) = featureops_text::internal::review::missing_traffic(&assessment.traffic_gaps) {
                (note) " "
            }
            @if let Some(note) = featureops_text::internal::review::assumed_users(assessment) {
                (note) " "
            }
        }
    }
}

fn affected(assessment: &v1::ImpactAssessment) -> String {
    let users = if assessment.named_users_note.is_empty() {
        "affected users"
    } else {
        "other affected users"
    };
    let unknown = assessment.unknown_attributes.join(" or ");
    let Some(stage) = last_stage(assessment) else {
        return match assessment.risk_level.as_str() {
            "none" if assessment.changes_nobody => "No user gets another variant.".to_owned(),
            "none" => format!(
                "None of the {} seen lately gets another variant. Other users may.",
                text::plural(assessment.sampled_users, "user")
            ),
            _ if !unknown.is_empty() => format!(
                "The number of {users} is unknown, because the sample of users does not keep {unknown}."
            ),
            _ => format!(
                "The number of {users} is unknown, because too few users have been sampled."
            ),
        };
    };

    let share = estimate(stage.affected_share);
    let daily_users = estimate(stage.affected_users).round();
    let percent = text::about(100.0 * share);
    let size = match share {
        0.0 => format!(
            "none of the {}",
            text::plural(assessment.sampled_users, "sampled user")
        ),
        _ if daily_users >= 2.0 => format!(
            "about {} users a day, or {percent}% of all",
            text::about(daily_users)
        ),
        _ => format!("about {percent}% of users"),
    };
    let counted = if assessment.assumes_all_users {
        format!(
            "None of the recently sampled users has asked for this flag. If all did, it would affect {size}."
        )
    } else {
        format!("It affects {size}.")
    };

    if unknown.is_empty() {
        counted
    } else {
        format!("{counted} That leaves out the users whom rules on {unknown} reach.")
    }
}

/// What the estimate suggests doing. Empty if it suggests nothing.
pub fn advice(cx: &Context, review: &v1::ChangeReview) -> Html {
    html! {
        @for assessment in review.impacts.values() {
            @if !assessment.unknown_attributes.is_empty() {
                // In a new tab, so that the edit under review is not lost.
                p {
                    a href=(cx.url_with("settings/history", &[("add", &assessment.unknown_attributes.join(","))])) target="_blank" {
                        "Add " (assessment.unknown_attributes.join(" and ")) " to the sample"
                    }
                    " to get an estimate."
                }
            }
            @let stages: Vec<String> = assessment.recommended_stages.iter().map(|stage| text::measured_share(stage.share)).collect();
            @if stages.len() > 1 && last_stage(assessment).is_some_and(|stage| estimate(stage.affected_share) > 0.0) {
                p.muted {
                    @if assessment.lowest_risk.is_none() {
                        "The risk of a rollback is " (assessment.risk_level) ". "
                    }
                    "Suggested rollout: " (stages.join(" → "))
                }
            }
        }
    }
}

/// A copy with names in place of its metrics' keys.
fn with_metric_names(cx: &Context, reviewed: &v1::ExperimentReview) -> v1::ExperimentReview {
    let mut named = reviewed.clone();
    if let Some(experiment) = &mut named.experiment {
        let guardrails = experiment
            .guardrails
            .iter_mut()
            .map(|guardrail| &mut guardrail.metric);
        let others = guardrails.chain(&mut experiment.secondary_metrics);
        for key in others.chain([&mut experiment.primary_metric]) {
            *key = cx.metric_name(key);
        }
    }
    named
}

pub fn experiments(cx: &Context, review: &v1::ChangeReview) -> Html {
    html! {
        @for reviewed in &review.experiments {
            @let name = reviewed.experiment.as_ref().map_or("", |experiment| &experiment.name);
            h3 { "Experiment " (cx.link("experiments", name)) }
            dl.facts {
                @for (label, value) in featureops_text::internal::review::plan(&with_metric_names(cx, reviewed)).into_iter().skip(1) {
                    (fact(label, value))
                }
            }
            @if let Some(result) = &reviewed.result {
                (effects::summary(&cx.names, result, html! {
                    p.muted { "The result when the change was requested." }
                }))
            }
        }
    }
}

/// The details of each estimate, folded away.
pub fn estimates(cx: &Context, review: &v1::ChangeReview) -> Html {
    html! {
        @for (flag, assessment) in &review.impacts {
            @let subject = if review.statuses.len() > 1 { format!(" for {}", cx.flag_name(flag)) } else { String::new() };
            (ui::method(&format!("Details of the estimate{subject}"), html! {
                @if let Some(stage) = last_stage(assessment) {
                    (figures(cx, assessment, &stage))
                }
                @if !assessment.notes.is_empty() {
                    div.muted { (ui::bullets(&assessment.notes)) }
                }
            }))
        }
    }
}

fn figures(cx: &Context, assessment: &v1::ImpactAssessment, stage: &Stage) -> Html {
    let share = stage.affected_share.unwrap_or_default();
    let segments = assessment
        .segments
        .iter()
        .take(SEGMENTS_MAX)
        .map(|segment| {
            let share = estimate(segment.affected_share);
            row![
                format!("{} = {}", segment.attribute, segment.value),
                chart::meter(share, &text::measured_share(share))
            ]
        });

    // A withdrawal is no rollout that could fail.
    let can_fail = !assessment.recommended_stages.is_empty();
    let has_learned_risk = can_fail && !assessment.from_prior && assessment.lowest_risk.is_none();
    let has_revenue = can_fail && estimate(stage.exposed_revenue) > 0.0;
    let revenue = |value: f64| {
        if value.is_finite() {
            cx.amount(REVENUE, value)
        } else {
            String::new()
        }
    };

    html! {
        dl.facts {
            (fact("Users affected", text::estimate([share.low, share.estimate, share.high], text::measured_share)))
            @if has_learned_risk {
                (fact("Chance of a rollback", text::probability(assessment.risk)))
            }
            @if has_revenue {
                (fact("Their revenue per day", revenue(estimate(stage.exposed_revenue))))
                (fact("Lost per day if it fails", revenue(estimate(stage.revenue_at_risk))))
            }
        }
        p.muted { "From " (text::plural(assessment.sampled_users, "sampled user")) ", with a 90% interval." }
        (table(&["Segment", "Affected"], segments, ""))
    }
}
