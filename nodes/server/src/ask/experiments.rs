//! Answers questions about experiments: one in full, a breakdown, and sample sizes.

use std::sync::Arc;

use featureops_api::rpc::experiment_service_server::ExperimentService as _;
use featureops_api::rpc::history_service_server::HistoryService as _;
use featureops_api::rpc::insights_server::Insights as _;
use featureops_api::rpc::overview_service_server::OverviewService as _;
use featureops_language::request::Step;
use featureops_proto::internal::cut::Cut;
use featureops_proto::v1::{self, Experiment};
use featureops_text::format::{Decimals::UpTo, count_text, digits, percent};
use featureops_text::internal::hints::note as hinted_note;
use featureops_text::internal::outcome::deciding_text;
use featureops_text::internal::result;
use featureops_text::results::fallback;
use featureops_text::words;
use tokio_stream::StreamExt as _;
use tonic::{Code, Status};

use super::reports::{self, list, word};
use super::{Caller, activity, describe};
use crate::services::experiment::Experiments;
use crate::services::history::Histories;
use crate::services::insights::Analyses;
use crate::services::overview::Overviews;

const USUAL_BASELINES: [f64; 4] = [2.0, 5.0, 10.0, 30.0];
const USUAL_LIFTS: [f64; 3] = [2.0, 5.0, 10.0];
const MAX_EVENTS: usize = 5;

/// With its segments, which can turn a flat result into a mixed one.
pub async fn analysis(caller: &Caller, key: &str) -> Result<v1::ExperimentAnalysis, Status> {
    caller.may_call("Insights/AnalyzeExperiment")?;
    let request = v1::AnalyzeExperimentRequest {
        name: caller.name("experiments", key),
        segments: true,
        ..Default::default()
    };

    match Analyses::new(Arc::clone(&caller.host))
        .analyze_experiment(caller.request(request))
        .await
    {
        Ok(stream) => stream
            .into_inner()
            .next()
            .await
            .unwrap_or_else(|| Ok(v1::ExperimentAnalysis::default())),
        Err(status) if status.code() == Code::FailedPrecondition => {
            Ok(v1::ExperimentAnalysis::default())
        }
        Err(status) => Err(status),
    }
}

fn read(caller: &Caller, key: &str) -> Experiment {
    caller
        .host
        .replica
        .read(|state| state.experiment(&caller.environment, key))
        .unwrap_or_default()
}

/// What the team wrote that it learned from an experiment.
fn lesson(caller: &Caller, key: &str) -> Option<String> {
    let written = caller
        .host
        .replica
        .read(|state| state.conclusion(&caller.environment, key))?;
    Some(written.learned).filter(|learned| !learned.is_empty())
}

pub fn measures(experiment: &Experiment, metric: &String) -> bool {
    experiment.primary_metric == *metric
        || experiment.secondary_metrics.contains(metric)
        || experiment
            .guardrails
            .iter()
            .any(|guardrail| guardrail.metric == *metric)
}

fn or_none(items: &[String]) -> String {
    if items.iter().all(String::is_empty) {
        "none".to_owned()
    } else {
        items.join(", ")
    }
}

fn heading(experiment: &Experiment) -> String {
    let shipped = if experiment.shipped_variant.is_empty() {
        String::new()
    } else {
        format!("; it shipped {}", experiment.shipped_variant)
    };
    let flag = match experiment.flag.as_str() {
        "" => String::new(),
        flag => format!(" on {flag}"),
    };
    format!(
        "{}{flag}, decided by {}{shipped}",
        word(experiment.state().as_str_name()),
        experiment.primary_metric
    )
}

/// The commands that go with a result's lines. One of `findings` may continue a warning with its command.
fn result_hints(result: &v1::ExperimentResult, findings: &[v1::HygieneFinding]) -> Vec<String> {
    let mut hints = Vec::new();
    for note in result.warnings.iter().chain(&result.notes) {
        let hinted = featureops_text::internal::hints::warning(result, note);
        let same = findings.iter().filter(|finding| finding.id == note.id);
        let texts = same.map(|finding| &finding.text).chain([&hinted]);
        let rests = texts.filter_map(|text| text.strip_prefix(note.text.as_str()));
        hints.extend(rests.map(|rest| rest.trim_start_matches(['.', ' ']).to_owned()));
    }
    for segment in &result.segments {
        hints.extend(result::segment_lines(segment).skip(1));
    }
    hints
}

fn findings(analysis: &v1::ExperimentAnalysis, hints: &mut Vec<String>) -> Vec<String> {
    let found = fallback::of_analysis(analysis);
    hints.extend(result_hints(&found, &analysis.hygiene));

    let in_ledger: u64 = analysis.arms.iter().map(|arm| arm.units).sum();
    let outcome = analysis.outcome.as_ref();
    let users: Vec<String> = match outcome.map(|outcome| outcome.last_phase_users) {
        Some(all) if all > in_ledger => vec![count_text(all)],
        _ => analysis
            .arms
            .iter()
            .map(|arm| format!("{} {}", arm.variant, count_text(arm.units)))
            .collect(),
    };

    let mut lines = Vec::from_iter(deciding_text(outcome).map(str::to_owned));
    lines.extend((!users.is_empty()).then(|| format!("Users: {}", users.join(", "))));
    lines.extend(result::lines(&found, analysis.log_time));

    lines.extend(
        analysis
            .arms
            .is_empty()
            .then(|| "There is no result: it has too little data.".to_owned()),
    );

    lines.push(
        match analysis
            .sample_ratio_p
            .filter(|_| analysis.arms.iter().any(|arm| arm.units > 0))
        {
            Some(p) if p < analysis.sample_ratio_threshold => {
                format!("Sample ratio: mismatch (p = {})", digits(p, 2))
            }
            Some(p) => format!("Sample ratio: no mismatch found (p = {})", digits(p, 2)),
            None => "Sample ratio: too few users to test for a mismatch".to_owned(),
        },
    );

    lines
}

fn setup(caller: &Caller, experiment: &Experiment) -> Vec<String> {
    let limit = |points| {
        words::basis_points(if points == 0 {
            describe::DEFAULT_LIMIT_BASIS_POINTS
        } else {
            points
        })
    };

    let guardrails: Vec<_> = experiment
        .guardrails
        .iter()
        .map(|guardrail| {
            format!(
                "{} (at most {} worse)",
                guardrail.metric,
                limit(guardrail.limit_basis_points)
            )
        })
        .collect();

    let share = |variant: &String| {
        let split = experiment.allocation.as_ref()?;
        let weight = split
            .variants
            .iter()
            .zip(&split.weights_basis_points)
            .find(|(split_variant, _)| *split_variant == variant)?
            .1;

        Some(format!("{variant} at {}", words::basis_points(*weight)))
    };

    let arms: Vec<_> = experiment
        .arms
        .iter()
        .map(|arm| share(&arm.variant).unwrap_or_else(|| arm.variant.clone()))
        .collect();

    let times = [
        ("Created", experiment.create_time),
        ("Started", experiment.start_time),
        ("Ended", experiment.end_time),
    ];

    let mut lines = vec![
        format!(
            "Hypothesis: {}",
            or_none(std::slice::from_ref(&experiment.hypothesis))
        ),
        format!(
            "Metrics: primary {}; secondary {}; guardrails {}",
            experiment.primary_metric,
            or_none(&experiment.secondary_metrics),
            or_none(&guardrails)
        ),
        format!("Variants, control first: {}", arms.join(", ")),
        format!(
            "Owner of its flag: {}",
            or_none(&Vec::from_iter(
                caller
                    .flag(&experiment.flag)
                    .map(|flag| super::search::owners(&flag).join(", "))
            ))
        ),
    ];

    lines.extend(times.into_iter().filter_map(|(label, time)| {
        Some(format!("{label}: {}", describe::ago(time?, caller.now())))
    }));
    lines.extend(
        result::planned_users(experiment)
            .map(|users| format!("Planned users: {}", count_text(users))),
    );

    lines.extend(
        (!experiment.audience.is_empty()).then(|| format!("Audience: {}", experiment.audience)),
    );
    lines.push(match experiment.layer.as_str() {
        "" => "Layer: none, so its users may be in other experiments too, assigned independently"
            .to_owned(),
        layer => format!(
            "Layer: {layer}, so its users are in no other experiment of that layer. It enrolls {} of its audience",
            featureops_text::format::share_text(experiment.layer_share_basis_points)
        ),
    });

    lines
}

async fn chances_of_being_best(caller: &Caller, experiment: &Experiment) -> Result<String, Status> {
    caller.may_call("ExperimentService/GetExperimentStatus")?;
    let request = caller.request(v1::GetExperimentStatusRequest {
        name: experiment.name.clone(),
    });
    let status = Experiments(Arc::clone(&caller.host))
        .get_experiment_status(request)
        .await?
        .into_inner();

    let chance = |arm: &v1::ArmStatus| {
        Some(format!(
            "{} {:.1}%",
            arm.variant,
            arm.probability_best? * 100.0
        ))
    };

    Ok(format!(
        "Probability of being best: {}",
        or_none(&Vec::from_iter(status.arms.iter().filter_map(chance)))
    ))
}

/// What `experiment check` says about a draft.
async fn readiness(
    caller: &Caller,
    experiment: &Experiment,
    hints: &mut Vec<String>,
) -> Result<Vec<String>, Status> {
    caller.may_call("Insights/CheckExperiment")?;
    let request = caller.request(v1::CheckExperimentRequest {
        name: experiment.name.clone(),
        minimum_effect: 0.0,
    });

    let check = Analyses::new(Arc::clone(&caller.host))
        .check_experiment(request)
        .await?
        .into_inner();

    let open = check.points.iter().filter(|point| point.open).count();
    let open_points = check.points.iter().filter(|point| point.open);
    hints.extend(open_points.map(|point| point.hint.clone()));
    let mut lines = vec![match open {
        0 => "Ready to start: no check needs attention".to_owned(),
        open => format!("Not ready to start; checks that need attention: {open}"),
    }];

    lines.extend(
        check
            .points
            .iter()
            .filter(|point| point.open)
            .map(|point| format!("  {}", point.text)),
    );

    Ok(lines)
}

/// Everything about one experiment, so that any question about it is answered.
pub async fn report(
    caller: &Caller,
    step: &Step,
    hints: &mut Vec<String>,
) -> Result<Vec<String>, Status> {
    let key = &step.key;
    let experiment = read(caller, &step.key);
    let mut lines = vec![format!("{key} is {}.", heading(&experiment))];
    let mut items = match experiment.start_time {
        None => vec!["It has not started, so it has no results.".to_owned()],
        Some(_) => findings(&analysis(caller, key).await?, hints),
    };

    match experiment.start_time {
        None => items.extend(Box::pin(readiness(caller, &experiment, hints)).await?),
        Some(_) => items.extend(
            Box::pin(chances_of_being_best(caller, &experiment))
                .await
                .ok(),
        ),
    }

    items.extend(lesson(caller, key).map(|learned| format!("Learned: {learned}")));

    let at = if step.value == "setup" {
        0
    } else {
        items.len()
    };

    items.splice(at..at, setup(caller, &experiment));
    let records = activity::records(caller, &experiment.name).await?;
    let events = Cut::new(&records, MAX_EVENTS).map(activity::record_text);
    items.extend(events.lines());

    if !experiment.flag.is_empty() && caller.may_call("DecisionService/ListDecisions").is_ok() {
        let mut on_flag = step.clone();
        on_flag.intent.flag.clone_from(&experiment.flag);
        let decided =
            reports::decisions(caller, &on_flag, v1::decision::Status::Unspecified).await?;
        items.extend(decided.lines.shortened(MAX_EVENTS).lines());
    }

    lines.extend(
        items
            .iter()
            .map(|item| format!("  {}", item.replace(char::is_control, " "))),
    );

    let mut others = step.clone();
    others.value.clear();
    others
        .metrics
        .retain(|metric| !measures(&experiment, metric));
    if !others.metrics.is_empty() {
        lines.insert(
            1,
            format!(
                "  It was not set up to measure {}.",
                others.metrics.join(" or ")
            ),
        );

        if experiment.start_time.is_some() {
            lines.extend(Box::pin(breakdown(caller, &others, hints)).await?);
        }
    }

    Ok(lines)
}

/// Results from the event history: by an attribute, or for a metric that was not declared.
pub async fn breakdown(
    caller: &Caller,
    step: &Step,
    hints: &mut Vec<String>,
) -> Result<Vec<String>, Status> {
    caller.may_call("HistoryService/QueryExperiment")?;
    let key = &step.key;
    let by = &step.value;
    let name = caller.name("experiments", key);
    let request = v1::QueryExperimentRequest {
        name,
        metrics: step.metrics.clone(),
        by: by.clone(),
        ..Default::default()
    };

    let subject = if by.is_empty() {
        format!("{key} from the event history")
    } else {
        format!("{key} by {by}")
    };

    let found = match Histories(Arc::clone(&caller.host))
        .query_experiment(caller.request(request))
        .await
    {
        Ok(found) => found.into_inner(),
        Err(status)
            if matches!(
                status.code(),
                Code::FailedPrecondition | Code::InvalidArgument
            ) =>
        {
            hints.extend(super::proposal::hint_of(&status));
            return Ok(vec![format!("Cannot show {subject}: {}", status.message())]);
        }
        Err(status) => return Err(status),
    };

    if let Some(whole) = &found.result {
        hints.extend(result_hints(whole, &[]));
        let lines = result::lines(whole, None)
            .into_iter()
            .map(|line| format!("  {}", line.replace(char::is_control, " ")));
        return Ok(std::iter::once(format!("{subject}:"))
            .chain(lines)
            .collect());
    }

    let wanted: Vec<&String> = step
        .intent
        .audience
        .iter()
        .flat_map(|condition| &condition.values)
        .collect();

    let mut rows = found.rows;
    rows.sort_by_key(|row| !wanted.contains(&&row.segment));
    let line = |row: &v1::QueryRow| {
        let mean = row
            .mean
            .map(|mean| format!(", {} {}", row.metric, digits(mean, 3)));
        let interval = result::interval_text(row.lift_lower, row.lift_upper);
        let lift = row
            .lift
            .map(|lift| format!(", {} ({interval})", result::lift_text(lift)));
        let users = count_text(row.users.into());
        format!(
            "{}, \"{}\": {users} users{}{}",
            row.segment,
            row.variant,
            mean.unwrap_or_default(),
            lift.unwrap_or_default()
        )
    };

    let mut lines = list(
        format!("{subject} (exploratory: chosen after the start)"),
        rows.iter().map(line).collect(),
    );

    lines.extend(found.notes.iter().map(|note| format!("  {}", note.text)));
    hints.extend(found.notes.iter().map(|note| hinted_note(&note.id, "")));
    lines.extend(
        (!found.complete)
            .then(|| "  The event history has gaps, so these numbers are incomplete.".to_owned()),
    );

    Ok(lines)
}

/// Where the question gives no baseline or no lift, a few usual ones.
pub async fn sample_size(caller: &Caller, step: &Step) -> Result<Vec<String>, Status> {
    let baselines = step
        .intent
        .percent
        .map_or_else(|| USUAL_BASELINES.to_vec(), |baseline| vec![baseline]);

    let lifts = if step.amount > 0.0 {
        vec![step.amount]
    } else {
        USUAL_LIFTS.to_vec()
    };

    let mut items = Vec::new();
    let pairs: Vec<_> = baselines
        .iter()
        .flat_map(|baseline| {
            lifts
                .iter()
                .map(move |lift| (baseline / 100.0, lift / 100.0))
        })
        .collect();

    for (baseline, lift) in pairs {
        let request = v1::GetSampleSizeRequest {
            parent: caller.parent(),
            baseline,
            standard_deviation: None,
            minimum_effect: lift,
            arms: 2,
            new_arm_cap: 0.5,
        };

        let users = match Overviews(Arc::clone(&caller.host))
            .get_sample_size(caller.request(request))
            .await
        {
            Ok(estimate) => format!("{} users", count_text(estimate.into_inner().users)),
            Err(status) => status.message().to_owned(),
        };

        items.push(format!(
            "baseline {}, relative lift {}: {users}",
            percent(baseline, UpTo(2)),
            percent(lift, UpTo(2))
        ));
    }

    Ok(list(
        "Users needed in all for a conversion rate, with two equal variants, the sequential test that results use, 5% significance and 80% power:"
            .to_owned(),
        items,
    ))
}
