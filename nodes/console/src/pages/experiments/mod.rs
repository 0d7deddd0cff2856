//! One experiment's heading, tabs and commands.

mod adjust;
mod advanced;
pub mod conclusion;
mod confirm;
pub mod create;
pub mod effects;
pub mod explore;
pub mod headline;
pub mod list;
pub mod over_time;
mod phases;
mod policy;
pub mod query;
mod read;
mod results;
mod segments;
mod setup;
pub mod shipping;
mod traffic;
mod uplift;

use featureops_proto::internal::words::ChecklistPoint;
use featureops_text::check::ship_point;
use featureops_text::results::fallback;
use v1::experiment::State;

use super::changes::submit as change;
use crate::pages::prelude::*;

pub async fn show(cx: &Context) -> Result<Page> {
    let mut current = cx
        .read(v1::GetExperimentStatusRequest {
            name: cx.resource(),
        })
        .await?;

    let experiment = current.experiment.take().unwrap_or_default();
    cx.read_flag_names(vec![&experiment.flag]).await?;
    let rounds = rounds(cx).await?;
    let has_started = experiment.start_time.is_some();
    let check = shipping::check(cx, cx.key()).await?;
    let is_breakdown = has_started && matches!(cx.segment(2), "explore" | "segments" | "uplift");

    // A breakdown reads the whole history, so it is refreshed only while a model is being trained.
    let mut is_live = !is_breakdown;
    let content = match if has_started { cx.segment(2) } else { "setup" } {
        "setup" => setup::show(cx, &experiment, &current, &check).await?,
        _ if is_breakdown => {
            let (analysis, model, breakdown) = futures_util::future::try_join3(
                analysis(cx, &experiment, true),
                uplift::read(cx),
                explore::show(cx, &experiment),
            )
            .await?;

            let result = fallback::of_analysis(&analysis);
            let outcome = model.report.as_ref().map(|report| report.outcome.as_str());
            let difference = effects::difference_format(&cx.names, &result, None);
            let outcome_difference = effects::difference_format(&cx.names, &result, outcome);
            is_live = uplift::is_training(&model);
            html! {
                (breakdown)
                (segments::show(cx, &experiment, &analysis, &difference))
                (uplift::show(cx, &experiment, &model, &outcome_difference))
            }
        }
        _ => {
            let analysis = analysis(cx, &experiment, false).await?;
            let limit = ship_point(&check, &experiment.shipped_variant);
            results::show(cx, &experiment, &current, &analysis, limit).await?
        }
    };

    // The tab has three addresses.
    let breakdown = if is_breakdown {
        format!("/{}", cx.segment(2))
    } else {
        "/explore".to_owned()
    };

    let tabs = [
        ("", "Result"),
        (&breakdown, "By segment"),
        ("/setup", "Setup"),
    ];

    let tabs = tabs.map(|(tab, label)| (format!("experiments/{}{tab}", cx.key()), label));
    let summary = html! {
        (ui::chip(cx.key())) " "
        @if !experiment.hypothesis.is_empty() {
            (hypothesis(cx, &experiment, &rounds)) " · "
        }
        @if experiment.external.is_some() {
            "Assigned by another system"
        } @else {
            "Flag " a href=(cx.url_of("flags", &experiment.flag)) { (cx.flag_name(&experiment.flag)) }
        }
        @if has_started {
            " · " (text::plural(counted_users(&experiment, &current), "user")) " · Started "
            (cx.time(experiment.start_time))
        }
    };

    let requests = match experiment.external {
        Some(_) => Default::default(),
        None => super::changes::pending(cx, &experiment.flag).await?,
    };

    let content = html! {
        @for change in &requests {
            p.banner.info { "Awaiting approval: " (super::changes::link(cx, change)) }
        }
        (content)
    };

    let may_act = cx.may(Role::Edit) && experiment.state() != State::Stopped;
    let metrics = if may_act {
        super::metrics::all(cx).await?
    } else {
        Vec::new()
    };

    let page = Page::new(&cx.title(cx.key()), content)
        .status(exact_status(cx, &experiment).await?)
        .summary(summary)
        .tabs(html! {
            @if has_started {
                (cx.tabs(&tabs))
            }
        })
        .actions(html! {
            @if may_act {
                (actions(cx, &experiment, &current, &check, &metrics))
            }
        });

    Ok(if is_live { page.live() } else { page })
}

/// An archived experiment's results are in its summary.
async fn analysis(
    cx: &Context,
    experiment: &v1::Experiment,
    segments: bool,
) -> Result<v1::ExperimentAnalysis> {
    if let Some(analysis) = final_analysis(cx, experiment).await? {
        return Ok(analysis);
    }
    cx.read_or_empty(v1::AnalyzeExperimentRequest {
        name: experiment.name.clone(),
        segments,
        ..Default::default()
    })
    .await
}

pub async fn act(cx: &Context) -> Result<Outcome> {
    let name = cx.resource();
    match cx.action() {
        "start" => {
            let autonomy = cx.form.choice("autonomy");
            change::one_if_current(
                cx,
                Box::pin(read::check(cx)).await,
                Operation::StartExperiment(v1::StartExperimentRequest {
                    name,
                    autonomy,
                    ..Default::default()
                }),
                "The experiment is running",
            )
            .await
        }
        "pause" => {
            cx.save(
                v1::PauseExperimentRequest {
                    name,
                    ..Default::default()
                },
                "Experiment paused",
            )
            .await
        }
        "stop" => {
            cx.save(
                v1::StopExperimentRequest {
                    name,
                    ..Default::default()
                },
                "Experiment stopped",
            )
            .await
        }
        "ship" => {
            if cx.form.raw("winner").is_empty() {
                return Err(invalid("winner", "Choose the variant to ship."));
            }

            let shipped = v1::Experiment {
                shipped_variant: cx.form.raw("winner").to_owned(),
                ..cx.read(v1::GetExperimentRequest { name: name.clone() })
                    .await?
            };

            let notice = if shipping::is_model_shipped(&shipped) {
                "Rules added to the flag"
            } else {
                "Variant shipped"
            };

            let serve = Some(shipped.shipped_variant);
            change::one_if_current(
                cx,
                Box::pin(read::check(cx)).await,
                Operation::StopExperiment(v1::StopExperimentRequest {
                    name,
                    serve,
                    ..Default::default()
                }),
                notice,
            )
            .await
        }
        "discard" => {
            cx.write(v1::DiscardExperimentRequest {
                name,
                etag: cx.form.text("etag"),
                ..Default::default()
            })
            .await?;

            cx.done_at("experiments", "Draft discarded")
        }
        read::SPLIT | "layer" => traffic::act(cx).await,
        "close" | "add-metric" | "exclude" => adjust::act(cx).await,
        "confirm" => confirm::start(cx).await,
        "conclude" => conclusion::save(cx).await,
        "train" => uplift::train(cx).await,
        "target" => uplift::target(cx).await,
        _ => unknown_action(),
    }
}

/// The users of the result, which leaves out those of excluded segments.
fn counted_users(experiment: &v1::Experiment, current: &v1::ExperimentStatus) -> u64 {
    match (&current.result, &current.outcome) {
        (Some(result), _) if !experiment.excluded_segments.is_empty() => result.enrolled_users,
        (_, Some(outcome)) => outcome.last_phase_users,
        (_, None) => current.exposed_units,
    }
}

/// Only the flag says whether the kill switch or a rollback has stopped its experiment.
async fn exact_status(cx: &Context, experiment: &v1::Experiment) -> Result<Html> {
    if experiment.state() == State::Tripped {
        super::flags::kill_switch::badge_of(cx, &cx.environment, key_of(&experiment.flag)).await
    } else {
        Ok(status(experiment))
    }
}

pub fn status(experiment: &v1::Experiment) -> Html {
    ui::state(match experiment.state() {
        _ if !experiment.shipped_variant.is_empty() => "shipped",
        State::Stopped => "ended",
        state => state.as_str_name(),
    })
}

fn actions(
    cx: &Context,
    experiment: &v1::Experiment,
    current: &v1::ExperimentStatus,
    check: &v1::ExperimentCheck,
    metrics: &[v1::Metric],
) -> Html {
    let result = fallback::of_status(current);
    let kept = format!(
        "Keep the flag's level, {}",
        text::autonomy(current.autonomy.unwrap_or_default().growth)
    );

    let levels = [(0, kept.as_str())].into_iter().chain(text::AUTONOMY);

    // A bandit without a cap is what "Optimize" drafts.
    let optimizes = experiment.policy() == v1::experiment::Policy::Thompson
        && experiment.new_arm_cap_basis_points == Some(10_000);
    let level = if optimizes {
        v1::AutonomyLevel::A5Autopilot
    } else {
        v1::AutonomyLevel::Unspecified
    };

    if experiment.external.is_some() {
        let text = "The result stops changing once late loads are in, and is kept for later designs. No traffic changes.";
        return cx.confirm("stop", "Stop", "danger", html! { p { (text) } });
    }

    html! {
        @if experiment.state() == State::Draft {
            a.button href=(cx.url(&format!("experiments/{}/edit", cx.key()))) { "Edit" }
            (cx.confirm("discard", "Discard", "danger", html! {
                (hidden("etag", &experiment.etag))
                p { "The draft is deleted, and its key can be used again. The flag does not change." }
            }))
        }
        @match experiment.state() {
            State::Draft => (cx.confirm("start", "Start experiment", "primary", html! {
                (read::field(cx, "start", experiment))
                p { "Users in " strong { (cx.environment) } " are assigned from now on." }
                @for metric in metrics.iter().filter(|metric| key_of(&metric.name) == experiment.primary_metric) {
                    p { "The goal is " (super::metrics::with_direction(cx, metric)) "." }
                }
                @for point in check.points.iter().filter(|point| point.id == ChecklistPoint::Flag && point.open) {
                    (shipping::notice(point))
                }
                (cx.field("autonomy", "Autonomy").initial(level as i32).hint(text::AUTONOMY_HINT).select(levels))
                (change::reason(cx))
            })),
            State::Running => {
                @if experiment.enrollment_close_time.is_none() {
                    (traffic::dialogs(cx, experiment))
                }
                (cx.confirm("pause", "Pause", "", html! {
                    p { "The split no longer changes by itself, and nothing is shipped." }
                    p { (who_is_served(cx, experiment)) }
                    p { "To take the variants away, use the flag's kill switch, or stop the experiment." }
                }))
            }
            State::Paused if cx.requires_approval => (cx.confirm("start", "Resume", "", html! {
                (read::field(cx, "start", experiment))
                (change::reason(cx))
            })),
            State::Paused => (cx.post(html! {
                (read::field(cx, "start", experiment))
                (submit("start", "Resume", ""))
            })),
            _ => {},
        }
        @if matches!(experiment.state(), State::Running | State::Paused) {
            (adjust::dialogs(cx, experiment, &result, metrics))
        }
        @if experiment.state() != State::Draft {
            (cx.confirm("stop", "Stop", "danger", html! {
                p { "The experiment ends for good, without changing the flag's default variant." }
            }))
            (shipping::dialog(cx, experiment, &shipping::judged_result(current), check))
        }
    }
}

/// Who gets the experiment's variants while it is paused, and whether it is guarded then.
fn who_is_served(cx: &Context, experiment: &v1::Experiment) -> String {
    let name_of = |variant: &str| cx.variant_name(variant);
    featureops_text::internal::pause::who_is_served(experiment, name_of)
}

/// The analysis in the summary of an ended experiment, once that is final.
async fn final_analysis(
    cx: &Context,
    experiment: &v1::Experiment,
) -> Result<Option<v1::ExperimentAnalysis>> {
    if experiment.state() != State::Stopped {
        return Ok(None);
    }
    let name = cx.name("summaries", key_of(&experiment.name));
    let summary = cx
        .read_or_empty(v1::GetExperimentSummaryRequest { name })
        .await?;
    Ok(summary.analysis.filter(|_| summary.archived))
}

/// The keys of the experiments that are rounds of campaigns.
async fn rounds(cx: &Context) -> Result<Vec<String>> {
    let listed = cx
        .read_all_or_empty(v1::ListCampaignsRequest::default())
        .await?;
    let rounds = listed
        .campaigns
        .into_iter()
        .flat_map(|campaign| campaign.rounds);
    Ok(rounds.map(|round| round.experiment).collect())
}

/// A round's stored hypothesis has the key of its metric, so the page writes its own.
fn hypothesis(cx: &Context, experiment: &v1::Experiment, rounds: &[String]) -> String {
    if rounds.iter().any(|round| round == key_of(&experiment.name)) {
        format!(
            "A new variant improves {}.",
            cx.metric_name(&experiment.primary_metric)
        )
    } else {
        experiment.hypothesis.clone()
    }
}
