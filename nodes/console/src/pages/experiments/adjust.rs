//! Closes a started experiment's enrollment, adds a metric to its result, or leaves segments out of it.

use crate::pages::changes::submit as change;
use crate::pages::metrics;
use crate::pages::prelude::*;

/// The choice of the segments that a result leaves out.
pub fn excluded_segments(
    cx: &Context,
    experiment: &v1::Experiment,
    segments: &[v1::Segment],
) -> Html {
    let is_excluded = |key: &str| {
        experiment
            .excluded_segments
            .iter()
            .any(|excluded| excluded == key)
    };
    html! {
        fieldset.choices {
            legend { "Leave out of the result" }
            @for key in segments.iter().map(|segment| key_of(&segment.name)) {
                (cx.checkbox("excluded", key, key, is_excluded(key)))
            }
        }
    }
}

pub fn exclusion_dialog(
    cx: &Context,
    experiment: &v1::Experiment,
    segments: &[v1::Segment],
) -> Html {
    let is_open = matches!(
        experiment.state(),
        v1::experiment::State::Running | v1::experiment::State::Paused
    );
    html! {
        @if is_open && !segments.is_empty() {
            div.actions {
                (cx.confirm("exclude", "Exclude segments", "", html! {
                    (hidden("flag", &experiment.flag))
                    (cx.read_field("exclude", &outdated::version(&experiment.excluded_segments)))
                    (excluded_segments(cx, experiment, segments))
                    p {
                        "These users keep their variants, but do not count in the result. Harm to them still sets off a guardrail. The result will say that this was chosen after the start."
                    }
                }))
            }
        }
    }
}

pub fn dialogs(
    cx: &Context,
    experiment: &v1::Experiment,
    result: &v1::ExperimentResult,
    all: &[v1::Metric],
) -> Html {
    let is_used = |key: &str| {
        result
            .metrics
            .iter()
            .flat_map(|row| &row.metric)
            .any(|result_metric| result_metric.metric == key)
    };

    let unused: Vec<_> = all
        .iter()
        .filter(|metric| !is_used(key_of(&metric.name)))
        .collect();

    html! {
        // Only the history can compute a metric from the start.
        @if result.source() == v1::experiment_result::Source::History && !unused.is_empty() {
            (cx.confirm("add-metric", "Add metric", "", html! {
                (cx.field("metric", "Metric").select(unused.iter().map(|metric| (key_of(&metric.name), metrics::with_direction(cx, metric)))))
                p {
                    "Its events count from the start of the experiment. If it is worse under a winner, the result is mixed."
                }
            }))
        }
        @if experiment.enrollment_close_time.is_none() {
            (cx.confirm("close", "Close enrollment", "", html! {
                p {
                    "No more users join, and this cannot be undone. Enrolled users keep their variant while their windows finish. Everyone else gets the flag's default."
                }
                @if experiment.duration_seconds > 0 {
                    p.banner.warning {
                        "Closing before the planned end gives up the last look, so small effects stay undecided."
                    }
                }
            }))
        }
    }
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    let name = cx.resource();
    if cx.action() == "close" {
        return cx
            .save(
                v1::CloseEnrollmentRequest {
                    name,
                    ..Default::default()
                },
                "Enrollment closed",
            )
            .await;
    }

    if cx.action() == "exclude" {
        let request = v1::GetExperimentRequest { name: name.clone() };
        let stored = cx.read(request).await?;
        if stored.excluded_segments != cx.form.all("excluded") {
            let present = outdated::version(&stored.excluded_segments);
            cx.check_read(&present, "The excluded segments have changed")?;
        }

        let request = v1::UpdateExperimentRequest {
            experiment: Some(v1::Experiment {
                name,
                flag: cx.form.text("flag"),
                excluded_segments: cx.form.all("excluded").to_vec(),
                ..Default::default()
            }),
            only_excluded_segments: true,
            etag: stored.etag,
            ..Default::default()
        };
        let operation = Operation::UpdateExperiment(request);
        let reason = "Change the users whom the result counts";
        return change::direct_or_request(cx, operation, reason, "Excluded segments changed").await;
    }

    let add = vec![cx.form.key("metric")?];
    cx.save(
        v1::ChangeAddedMetricsRequest {
            name,
            add,
            ..Default::default()
        },
        "Metric added",
    )
    .await
}
