//! Confirms a segment of a result: ends the experiment, and repeats it for those users only.

use featureops_analysis::{confirm, run};
use v1::experiment::State;
use v1::result_metric::Form;

use super::{create, read};
use crate::pages::changes::submit::{self as change, Change};
use crate::pages::prelude::*;
use crate::pages::segments;

/// What a result found in a group of users, with the button that tests it again.
pub fn finding(
    cx: &Context,
    experiment: &v1::Experiment,
    result: &v1::ExperimentResult,
    segment: &v1::NotableSegment,
) -> Html {
    let primary = result.metrics.first();
    let metric = primary.and_then(|primary| primary.metric.as_ref());
    let form = metric.map(v1::ResultMetric::form);
    let control = primary.and_then(|primary| primary.cells.first());
    let search = v1::SegmentSearch {
        metric: experiment.primary_metric.clone(),
        is_rate: form == Some(Form::Proportion),
        control_mean: control
            .filter(|_| form == Some(Form::Mean))
            .and_then(|cell| cell.mean),
        ..Default::default()
    };

    let condition = |(attribute, value): (&String, &String)| v1::SegmentCondition {
        attribute: attribute.clone(),
        value: value.clone(),
    };
    let found = v1::SegmentFinding {
        variant: segment.variant.clone(),
        conditions: segment.attributes.iter().map(condition).collect(),
        share: segment.share,
        effect: segment.difference,
        others_effect: segment.others_difference,
        ..Default::default()
    };

    html! {
        div.stack {
            p { (cx.names.segment_text(&search, &found)) " Confirm this with an experiment of its own." }
            (button(cx, experiment, segment))
        }
    }
}

/// Empty if the segment cannot be tested, as when its variant did harm. The API then suggests no command.
fn button(cx: &Context, experiment: &v1::Experiment, segment: &v1::NotableSegment) -> Html {
    if segment.command.is_empty() || !cx.may(Role::Edit) {
        return html! {};
    }
    let users = words::conditions(&confirm::conditions_of(segment));
    let is_running = experiment.state() != State::Stopped;

    // The dialog's id follows from its content, so it holds nothing that changes with each new user.
    let chosen = v1::NotableSegment {
        variant: segment.variant.clone(),
        attributes: segment.attributes.clone(),
        ..Default::default()
    };
    let content = html! {
        (read::field(cx, "confirm", experiment))
        (ui::hidden_message("segment", &chosen))
        p {
            "A new A/B test compares " strong { (cx.variant_name(&segment.variant)) }
            " with control on the same metrics, only where " strong { (users) }
            ". All other users get the flag's default."
        }
        @if is_running {
            p { "This experiment ends for good, without shipping. Its result is kept." }
        }
        @if !experiment.audience.is_empty() {
            p {
                "This experiment took only users of the segment " (cx.link("segments", &experiment.audience))
                ". The new test does not have that limit."
            }
        }
        (change::reason(cx))
    };

    html! { div.actions { (cx.confirm("confirm", "Confirm with a new test", "", content)) } }
}

pub async fn start(cx: &Context) -> Result<Outcome> {
    let name = cx.resource();
    let earlier = cx.read(v1::GetExperimentRequest { name }).await?;
    let notice = "The experiment is running";

    // Only the first click knows the new experiment's key, and the flag's page links to it.
    let flag_page = format!("flags/{}", earlier.flag);
    if let Some(done) = change::after_first_click(cx, &flag_page, notice).await? {
        return Ok(done);
    }
    Box::pin(read::check(cx)).await?;

    let found: v1::NotableSegment = cx.form.message("segment")?;
    let name = cx.name("flags", &earlier.flag);
    let flag = cx.read(v1::GetFlagRequest { name }).await?;
    cx.remember_names(&flag);

    let conditions = confirm::conditions_of(&found);
    let users = words::conditions(&conditions);
    let (mut audience, is_new) = confirm::audience(conditions, &segments::all(cx).await?);
    audience.name = cx.name("segments", key_of(&audience.name));

    let key = create::free_key(cx, &flag).await?;
    let new = run::definition(cx.name("experiments", &key), &flag, false);
    let mut experiment = v1::Experiment {
        audience: key_of(&audience.name).to_owned(),
        // Repeating a test on a share must not reach more users unasked.
        layer: earlier.layer.clone(),
        layer_share_basis_points: earlier.layer_share_basis_points,
        hypothesis: format!(
            "{} changes {} where {users}",
            cx.variant_name(&found.variant),
            cx.metric_name(&earlier.primary_metric)
        ),
        ..confirm::repeated(&earlier, new)
    };

    // A ship may have replaced the earlier control, which the test still needs.
    let controls =
        [&experiment, &earlier].map(|test| test.arms.first().map(|arm| arm.variant.clone()));
    experiment.arms.retain(|arm| {
        arm.variant == found.variant
            || controls
                .iter()
                .flatten()
                .any(|control| *control == arm.variant)
    });

    let stop = (earlier.state() != State::Stopped).then(|| {
        Operation::StopExperiment(v1::StopExperimentRequest {
            name: earlier.name.clone(),
            ..Default::default()
        })
    });
    let segment = is_new.then(|| {
        Operation::SetSegment(v1::SetSegmentRequest {
            segment: Some(audience),
            ..Default::default()
        })
    });

    let start = create::starting(cx, &flag, None, &experiment, key_of(&earlier.name)).await?;
    Change::new(cx, stop.into_iter().chain(segment).chain(start))?
        .named_after_form(cx)
        .submit(cx, &format!("experiments/{key}"), notice)
        .await
}
