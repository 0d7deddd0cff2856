//! What a person must know before shipping a variant: what speaks against it, and who would get it.

use featureops_proto::PERSONALIZED_ARM;
use featureops_proto::internal::words::VerdictWord;
use featureops_text::check::{is_ship_point, ship_point};
use featureops_text::internal::outcome::shipping_result;
use featureops_text::internal::result as format;
use featureops_text::results::fallback;
use v1::bandit_settings::Algorithm;
use v1::experiment_check::Point;

use crate::pages::prelude::*;

/// The checklist of an experiment, given by key or by full name.
pub async fn check(cx: &Context, experiment: &str) -> Result<v1::ExperimentCheck> {
    let name = cx.name("experiments", key_of(experiment));
    cx.read_or_empty(v1::CheckExperimentRequest {
        name,
        ..Default::default()
    })
    .await
}

/// Why not everyone gets the variant; `None` if everyone does.
pub async fn limit(cx: &Context, experiment: &str, variant: &str) -> Result<Option<Point>> {
    Ok(ship_point(&check(cx, experiment).await?, variant).cloned())
}

/// Why not everyone gets the variant of a promotion that is proposed or in force; `None` if everyone does.
pub async fn promotion_limit(cx: &Context, decision: &v1::Decision) -> Result<Option<Point>> {
    use v1::decision::{Action, Status};
    match (decision.action(), decision.status()) {
        (Action::Promote, Status::Proposed | Status::Applied) => {
            limit(cx, &decision.experiment, &decision.variant).await
        }
        _ => Ok(None),
    }
}

/// The current result of an experiment, given by key or by full name. Empty if it cannot be read.
pub async fn result(cx: &Context, experiment: &str) -> Result<v1::ExperimentResult> {
    let name = cx.name("experiments", key_of(experiment));
    let status = cx
        .read_or_empty(v1::GetExperimentStatusRequest { name })
        .await?;
    Ok(fallback::of_status(&status).into_owned())
}

/// The current result, for a promotion that waits for approval.
pub async fn proposed_result(
    cx: &Context,
    decision: &v1::Decision,
) -> Result<Option<v1::ExperimentResult>> {
    use v1::decision::{Action, Status};
    match (decision.action(), decision.status()) {
        (Action::Promote, Status::Proposed) => result(cx, &decision.experiment).await.map(Some),
        _ => Ok(None),
    }
}

/// The result by which a person's ship is judged.
pub fn judged_result(status: &v1::ExperimentStatus) -> v1::ExperimentResult {
    shipping_result(status.outcome.as_ref(), &fallback::of_status(status))
}

/// What speaks against shipping the variant. Empty if nothing does.
pub fn caution(cx: &Context, result: &v1::ExperimentResult, variant: &str) -> Html {
    let variant = &cx.variant_name(variant);
    html! {
        @if let Some(caution) = format::caution(&cx.names.in_result(result), variant) {
            section.banner.warning {
                h3 { (format::reading_title(caution.reading)) ": " (ui::chip(variant)) }
                @for line in &caution.lines {
                    p { (ui::prose(line)) }
                }
            }
        }
    }
}

/// The cautions for the variants that a pending change ships.
pub async fn cautions(cx: &Context, change: &v1::ChangeRequest) -> Result<Html> {
    let mut all = Vec::new();
    for step in change
        .operations
        .iter()
        .filter(|_| change.state() == v1::change_request::State::Pending)
    {
        if let Some(Operation::StopExperiment(v1::StopExperimentRequest {
            name,
            serve: Some(variant),
            ..
        })) = &step.request
        {
            let name = cx.name("experiments", key_of(name));
            let status = cx
                .read_or_empty(v1::GetExperimentStatusRequest { name })
                .await?;
            all.push(caution(cx, &judged_result(&status), variant));
        }
    }
    Ok(html! {
        @for one in all {
            (one)
        }
    })
}

pub fn notice(point: &Point) -> Html {
    let tone = if point.open {
        Tone::Warning
    } else {
        Tone::Neutral
    };
    html! { p.banner.(tone) { span { (sentence(point)) } } }
}

pub fn sentence(point: &Point) -> Html {
    html! { (ui::prose(&text::capitalized(&point.text))) "." }
}

/// The checklist's points about starting.
pub fn start_points(check: &v1::ExperimentCheck) -> impl Iterator<Item = &Point> {
    check.points.iter().filter(|point| !is_ship_point(point))
}

/// The Ship button. Its dialog starts without a choice, and describes the variant that is chosen.
pub fn dialog(
    cx: &Context,
    experiment: &v1::Experiment,
    result: &v1::ExperimentResult,
    check: &v1::ExperimentCheck,
) -> Html {
    let winner = result
        .variants
        .iter()
        .find(|variant_result| variant_result.verdict == VerdictWord::Ship)
        .map(|winner| &winner.variant);
    let choices = experiment.arms.iter().enumerate().map(|(index, arm)| {
        let role = match index {
            0 => " (control)",
            _ if Some(&arm.variant) == winner => " (the winner)",
            _ => "",
        };
        (
            arm.variant.as_str(),
            format!("{}{role}", cx.variant_name(&arm.variant)),
        )
    });

    cx.confirm("ship", "Ship a variant", if winner.is_some() { "primary" } else { "" }, html! {
        (super::read::field(cx, "ship", experiment))
        p {
            @if winner.is_none() {
                "No variant has won yet. "
            }
            "Shipping ends the experiment for good."
        }
        (cx.field("winner", "Variant").required().select([("", "Choose…".to_owned())].into_iter().chain(choices)))
        // Without the script, all descriptions show. Each names its variant.
        @for arm in &experiment.arms {
            div.stack data-when="winner" data-equals=(arm.variant) {
                (description(cx, experiment, result, check, &arm.variant))
            }
        }
        (super::change::reason(cx))
    })
}

/// Who gets the variant once it is shipped, and what the experiment found about it.
fn description(
    cx: &Context,
    experiment: &v1::Experiment,
    result: &v1::ExperimentResult,
    check: &v1::ExperimentCheck,
    variant: &str,
) -> Html {
    let is_control = experiment
        .arms
        .first()
        .is_some_and(|control| control.variant == variant);
    let measured = result
        .metrics
        .first()
        .filter(|_| !is_control)
        .and_then(|primary| format::row_of(primary, variant));
    let caution = caution(cx, result, variant);

    html! {
        @if variant == PERSONALIZED_ARM && experiment.bandit.iter().any(v1::BanditSettings::is_contextual) {
            (model_note(experiment))
        } @else {
            p {
                strong { (cx.variant_name(variant)) }
                " becomes the flag's default. The flag's rules and overrides stay."
            }
        }
        @if is_control {
            p { "This is the control, so the variants under test reach nobody any more." }
        }
        @if let Some(row) = measured.filter(|_| ui::is_blank(&caution)) {
            p {
                (ui::reading(row.reading)) " " (cx.metric_name(&experiment.primary_metric)) " changed by "
                (row.lift) " (" (row.interval) ")."
            }
        }
        (caution)
        @if let Some(point) = ship_point(check, variant) {
            (notice(point))
        }
    }
}

pub fn is_model_shipped(experiment: &v1::Experiment) -> bool {
    experiment.shipped_variant == PERSONALIZED_ARM
        && experiment
            .bandit
            .as_ref()
            .is_some_and(v1::BanditSettings::is_contextual)
}

/// What shipping a contextual bandit's model means. Empty for other experiments.
pub fn model_note(experiment: &v1::Experiment) -> Html {
    html! {
        @if let Some(bandit) = experiment.bandit.as_ref().filter(|bandit| bandit.is_contextual()) {
            p {
                "Shipping " (ui::chip(PERSONALIZED_ARM))
                " adds the learned rules after the flag's own, and leaves its default as it is. The flag's history can revert that."
                @if bandit.algorithm() == Algorithm::Linucb {
                    " The rules only approximate the model, so their lift can differ from the measured one."
                }
            }
        }
    }
}
