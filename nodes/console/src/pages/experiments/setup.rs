//! An experiment's design, with a checklist before it starts.

use featureops_text::internal::result::planned_users;
use featureops_text::span::span_text;

use crate::pages::metrics;
use crate::pages::prelude::*;

pub async fn show(
    cx: &Context,
    experiment: &v1::Experiment,
    current: &v1::ExperimentStatus,
    check: &v1::ExperimentCheck,
) -> Result<Html> {
    let mut checklist = html! {};
    if experiment.start_time.is_none() {
        let rows = super::shipping::start_points(check).map(|point| {
            row![
                text::label(&point.id),
                if point.open {
                    ui::state("review")
                } else {
                    ui::badge(Tone::Good, "Ready")
                },
                ui::prose(&text::capitalized(&point.text))
            ]
        });

        checklist = card(
            "Before you start",
            table(&["Check", "Status", "Details"], rows, ""),
        );
    }

    let primary = cx
        .optional(v1::GetMetricRequest {
            name: cx.name("metrics", &experiment.primary_metric),
        })
        .await?;

    let tuned_users = current
        .result
        .as_ref()
        .filter(|_| experiment.start_time.is_some())
        .map_or(0, |result| result.tuned_users);

    let events = current
        .verdicts
        .iter()
        .map(|(verdict, count)| row![text::label(verdict), text::count(*count)]);

    Ok(html! {
        (card("Design", html! {
            dl.facts {
                (fact("Variants, control first", html! {
                    @for (index, arm) in experiment.arms.iter().enumerate() {
                        p { (chart::swatch(index, &cx.variant_name(&arm.variant))) }
                    }
                }))
                @if experiment.start_time.is_none() {
                    (fact("Starting split", super::advanced::starting_split(cx, experiment)))
                }
                (fact("Audience", cx.link("segments", &experiment.audience)))
                (fact("Randomized by", &experiment.unit_attribute))
                (fact("Holdouts", experiment.holdouts.join(", ")))
                (fact("Left out of the result", experiment.excluded_segments.join(", ")))
                (fact("Primary metric", primary.as_ref().map_or_else(|| experiment.primary_metric.clone(), |metric| metrics::with_direction(cx, metric))))
                @if experiment.duration_seconds > 0 {
                    (fact("Enrolls for", span_text(experiment.duration_seconds)))
                }
                (fact("Enrollment closed", cx.time(experiment.enrollment_close_time)))
                (fact("Guardrails", html! {
                    @for guardrail in &experiment.guardrails {
                        p { (cx.metric_name(&guardrail.metric)) }
                    }
                }))
                (fact("Secondary metrics", html! {
                    @for metric in &experiment.secondary_metrics {
                        p { (cx.metric_name(metric)) }
                    }
                }))
                (fact("Method", super::advanced::policy_label(experiment)))
                (fact("Autonomy", text::autonomy(current.autonomy.unwrap_or_default().growth)))
                (fact("Cap on new variants", experiment.new_arm_cap_basis_points.filter(|cap| *cap < 10_000).map(text::share).unwrap_or_default()))
                @if let Some(users) = planned_users(experiment) {
                    (fact("Planned users", text::count(users)))
                } @else if tuned_users > 0 {
                    (fact("Intervals tuned for", text::plural(tuned_users, "user")))
                }
                (fact("Segment attributes", experiment.dimensions.join(", ")))
                @if !experiment.layer.is_empty() {
                    (fact("Layer", format!("{} of {}", text::share(experiment.layer_share_basis_points), experiment.layer)))
                }
                (fact("Created", cx.time(experiment.create_time)))
                (fact("Ended", cx.time(experiment.end_time)))
            }
        }))
        (checklist)
        @if experiment.start_time.is_some() {
            (super::over_time::enrollment(cx, experiment).await?)
        }
        @if !current.verdicts.is_empty() {
            (card("Events received", table(&["What became of them", "#Events"], events, "")))
        }
    })
}
