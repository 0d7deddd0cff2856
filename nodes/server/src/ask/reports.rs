//! Answers questions about experiments, incidents, decisions, approvals, usage, segments, metrics and campaigns.

use std::sync::Arc;

use featureops_api::rpc::campaign_service_server::CampaignService as _;
use featureops_api::rpc::change_service_server::ChangeService as _;
use featureops_api::rpc::decision_service_server::DecisionService as _;
use featureops_api::rpc::incident_service_server::IncidentService as _;
use featureops_api::rpc::insights_server::Insights as _;
use featureops_language::request::{Step, Verb};
use featureops_proto::v1::{self, AskResponse};
use featureops_text::format::{count_text, key_of, plural, word_of};
use featureops_text::span::moment_text;
use featureops_text::{results, words};
use tokio_stream::StreamExt as _;
use tonic::Status;

use super::search::{in_period, period_text};
use super::{Caller, answer};
use crate::memory::embeddings;
use crate::services::campaign::Campaigns;
use crate::services::change::Changes;
use crate::services::decision::Decisions;
use crate::services::incident::Incidents;
use crate::services::insights::Analyses;

const MAX_ITEMS: usize = 20;
/// The newest records that are searched.
const PAGE_SIZE: i32 = 500;
const USAGE_DAYS: i64 = 30;

fn list(heading: String, items: Vec<String>) -> Vec<String> {
    let more = (items.len() > MAX_ITEMS).then(|| format!("and {} more", items.len() - MAX_ITEMS));
    [heading]
        .into_iter()
        .chain(
            items
                .into_iter()
                .take(MAX_ITEMS)
                .chain(more)
                .map(|item| format!("  {}", item.replace(char::is_control, " "))),
        )
        .collect()
}

fn counted(noun: &str, qualifier: &str, items: Vec<String>) -> Vec<String> {
    list(format!("{}{qualifier}", plural(items.len() as u64, noun)), items)
}

fn word(name: &str) -> String {
    word_of(name, "").replace(['_', '-'], " ")
}

fn sees(caller: &Caller, step: &Step, flag: &str) -> bool {
    (step.intent.flag.is_empty() || step.intent.flag == key_of(flag))
        && caller.grant().is_none_or(|grant| grant.covers_flag(flag))
}

fn scope(step: &Step) -> String {
    let flag = if step.intent.flag.is_empty() { String::new() } else { format!(" on {}", step.intent.flag) };
    flag + &period_text(&step.intent)
}

pub async fn give(caller: &Caller, step: &Step) -> Result<AskResponse, Status> {
    let (environment, replica) = (&caller.environment, &caller.host.replica);
    let lines = match step.verb {
        Verb::Results => results(caller, &step.key).await?,
        Verb::Incidents => incidents(caller, step).await?,
        Verb::Decisions => counted(
            "automatic decision",
            &scope(step),
            decisions(caller, step, v1::decision::Status::Unspecified).await?,
        ),
        Verb::Approvals => approvals(caller, step).await?,
        Verb::Usage => usage(caller, &step.intent.flag),
        Verb::Campaigns => {
            let all = campaigns(caller, step).await?;
            counted(
                "campaign",
                &scope(step),
                all.iter()
                    .map(|own| {
                        format!(
                            "{}: {} on {}; {}",
                            key_of(&own.name),
                            word(own.state().as_str_name()),
                            own.flag,
                            own.status
                        )
                    })
                    .collect(),
            )
        }
        Verb::Segments => {
            caller.may_call("SegmentService/ListSegments")?;
            let line = |own: &v1::Segment| {
                let clauses = own.clauses.iter().map(|clause| words::conditions(&clause.conditions));
                let parts: Vec<_> = clauses
                    .chain((own.unit_count > 0).then(|| plural(own.unit_count, "listed user")))
                    .collect();
                format!("{}: {}", key_of(&own.name), parts.join(", or "))
            };
            counted(
                "segment",
                "",
                replica.read(|state| state.segments(environment, "", usize::MAX)).iter().map(line).collect(),
            )
        }
        Verb::Metrics => {
            caller.may_call("MetricService/ListMetrics")?;
            let line = |own: &v1::Metric| {
                format!(
                    "{}: {}, {}",
                    key_of(&own.name),
                    word(own.kind().as_str_name()),
                    word(own.direction().as_str_name())
                )
            };
            counted(
                "metric",
                "",
                replica.read(|state| state.metrics(environment, "", usize::MAX)).iter().map(line).collect(),
            )
        }
        _ => {
            let mut all = replica.read(|state| state.experiments(environment, "", usize::MAX));
            all.retain(|own| {
                sees(caller, step, &own.flag)
                    && (step.value.is_empty() || own.state().as_str_name().eq_ignore_ascii_case(&step.value))
            });
            all.sort_by_key(|own| own.end_time.is_some());
            let line = |own: &v1::Experiment| {
                format!(
                    "{}: {} on {}, decided by {}",
                    key_of(&own.name),
                    word(own.state().as_str_name()),
                    own.flag,
                    own.primary_metric
                )
            };
            let flag =
                if step.intent.flag.is_empty() { String::new() } else { format!(" on {}", step.intent.flag) };
            counted(format!("{} experiment", step.value).trim_start(), &flag, all.iter().map(line).collect())
        }
    };
    Ok(answer(&lines))
}

pub async fn analysis(caller: &Caller, key: &str) -> Result<v1::ExperimentAnalysis, Status> {
    caller.may_call("Insights/AnalyzeExperiment")?;
    let request =
        v1::AnalyzeExperimentRequest { name: caller.name("experiments", key), ..Default::default() };
    match Analyses::new(Arc::clone(&caller.host)).analyze_experiment(caller.request(request)).await {
        Ok(stream) => {
            stream.into_inner().next().await.unwrap_or_else(|| Ok(v1::ExperimentAnalysis::default()))
        }
        Err(status) if status.code() == tonic::Code::FailedPrecondition => {
            Ok(v1::ExperimentAnalysis::default())
        }
        Err(status) => Err(status),
    }
}

async fn results(caller: &Caller, key: &str) -> Result<Vec<String>, Status> {
    let experiment =
        caller.host.replica.read(|state| state.experiment(&caller.environment, key)).unwrap_or_default();
    let mut heading = format!(
        "{key} is {} on {}, decided by {}",
        word(experiment.state().as_str_name()),
        experiment.flag,
        experiment.primary_metric
    );
    if experiment.start_time.is_none() {
        return Ok(vec![heading + ". It has not started, so it has no results."]);
    }
    heading += &if experiment.shipped_variant.is_empty() {
        ".".to_owned()
    } else {
        format!(". It shipped {}.", experiment.shipped_variant)
    };
    let (analysis, mut lines) = (analysis(caller, key).await?, Vec::new());
    let users = analysis.arms.iter().map(|arm| format!("{} {}", arm.variant, count_text(arm.units)));
    lines.extend(
        (!analysis.arms.is_empty()).then(|| format!("Users: {}", users.collect::<Vec<_>>().join(", "))),
    );
    for decision in &analysis.decisions {
        lines.push(format!(
            "Verdict on {}: {}",
            decision.variant,
            results::verdict_text(&decision.verdict().as_str_name().to_lowercase(), decision.early)
        ));
        lines.extend(
            results::narrative(decision, analysis.follow_up.as_ref())
                .into_iter()
                .map(|sentence| format!("  {}", sentence.text)),
        );
    }
    lines.extend(
        analysis.decisions.is_empty().then(|| "There is no verdict: it has too little data.".to_owned()),
    );
    lines.extend(
        analysis
            .follow_up
            .iter()
            .map(|own| own.text.clone())
            .chain(analysis.hygiene.iter().map(|own| format!("Data quality: {}", own.text))),
    );
    Ok(list(heading, lines))
}

async fn incidents(caller: &Caller, step: &Step) -> Result<Vec<String>, Status> {
    caller.may_call("IncidentService/ListIncidents")?;
    let request =
        v1::ListIncidentsRequest { parent: caller.parent(), page_size: PAGE_SIZE, ..Default::default() };
    let mut all = Incidents(Arc::clone(&caller.host))
        .list_incidents(caller.request(request))
        .await?
        .into_inner()
        .incidents;
    let is_open = step.value == "open";
    all.retain(|own| {
        sees(caller, step, &own.flag)
            && in_period(&step.intent, own.create_time)
            && (!is_open || own.state() == v1::incident::State::Open)
    });
    let mut qualifier = scope(step);
    if !step.intent.query.is_empty() {
        let texts = all.iter().map(|own| format!("{} {}", own.summary, own.resolution)).collect();
        let closest = Box::pin(embeddings::closest(&caller.host, &step.intent.query, texts, 0.25)).await;
        if closest.is_empty() {
            qualifier += &format!(", not filtered by \"{}\"", step.intent.query);
        } else {
            qualifier += &format!(" closest to \"{}\"", step.intent.query);
            all = closest.into_iter().filter_map(|at| all.get(at).cloned()).collect();
        }
    }
    let line = |own: &v1::Incident| {
        format!(
            "{} ({}, {}): {} {}",
            key_of(&own.name),
            word(own.state().as_str_name()),
            moment_text(own.create_time.as_ref()),
            own.summary,
            own.resolution
        )
    };
    let mut lines = counted(
        if is_open { "open incident" } else { "incident" },
        &qualifier,
        all.iter().map(line).collect(),
    );
    if let Some(first) = all.first() {
        let suspects = first.suspects.iter().take(3).map(|own| {
            format!("Suspect: {} = {}, {} likely", own.flag, own.variant, words::percent(own.probability))
        });
        let next = first
            .next_actions
            .iter()
            .filter(|_| first.state() == v1::incident::State::Open)
            .map(|action| format!("Next: {action}"));
        lines
            .extend(list(format!("About incident {}:", key_of(&first.name)), suspects.chain(next).collect()));
    }
    // A person's kill opens no incident.
    let killed =
        caller.flags(false).into_iter().filter(|flag| sees(caller, step, &flag.name)).filter_map(|flag| {
            let trip = flag.trip.filter(|trip| in_period(&step.intent, trip.time))?;
            Some(format!(
                "{}: since {}, by {}: {}",
                key_of(&flag.name),
                moment_text(trip.time.as_ref()),
                trip.principal.unwrap_or_default().id,
                trip.reason
            ))
        });
    lines.extend(
        Some(killed.collect::<Vec<_>>())
            .filter(|killed| !killed.is_empty())
            .into_iter()
            .flat_map(|killed| counted("killed flag", "", killed)),
    );
    Ok(lines)
}

async fn decisions(
    caller: &Caller,
    step: &Step,
    status: v1::decision::Status,
) -> Result<Vec<String>, Status> {
    caller.may_call("DecisionService/ListDecisions")?;
    let request = v1::ListDecisionsRequest {
        parent: caller.parent(),
        page_size: PAGE_SIZE,
        status: status.into(),
        ..Default::default()
    };
    let all = Decisions(Arc::clone(&caller.host))
        .list_decisions(caller.request(request))
        .await?
        .into_inner()
        .decisions;
    let line = |own: &v1::Decision| {
        let (action, status) = (word(own.action().as_str_name()), word(own.status().as_str_name()));
        format!(
            "decision {} ({status}, {}): {action} {}: {}",
            key_of(&own.name),
            moment_text(own.time.as_ref()),
            key_of(&own.flag),
            own.reason
        )
    };
    Ok(all
        .iter()
        .filter(|own| sees(caller, step, &own.flag) && in_period(&step.intent, own.time))
        .map(line)
        .collect())
}

async fn campaigns(caller: &Caller, step: &Step) -> Result<Vec<v1::Campaign>, Status> {
    caller.may_call("CampaignService/ListCampaigns")?;
    let request = v1::ListCampaignsRequest { parent: caller.parent(), ..Default::default() };
    let all = Campaigns(Arc::clone(&caller.host))
        .list_campaigns(caller.request(request))
        .await?
        .into_inner()
        .campaigns;
    Ok(all.into_iter().filter(|own| sees(caller, step, &own.flag)).collect())
}

async fn approvals(caller: &Caller, step: &Step) -> Result<Vec<String>, Status> {
    let state = v1::change_request::State::Pending.into();
    let request = v1::ListChangesRequest {
        parent: caller.parent(),
        flag: step.intent.flag.clone(),
        state,
        page_size: PAGE_SIZE,
        ..Default::default()
    };
    let changes =
        Changes(Arc::clone(&caller.host)).list_changes(caller.request(request)).await?.into_inner().changes;
    let line = |own: v1::ChangeRequest| {
        format!(
            "change {} by {}: {} {}",
            key_of(&own.name),
            own.author.unwrap_or_default().id,
            own.review.unwrap_or_default().summary,
            own.reason
        )
    };
    let mut items: Vec<String> = changes.into_iter().map(line).collect();
    items.extend(decisions(caller, step, v1::decision::Status::Proposed).await?);
    items.extend(
        campaigns(caller, step)
            .await?
            .iter()
            .filter(|own| own.needs_approval)
            .map(|own| format!("campaign {}: new variants for {}", key_of(&own.name), own.flag)),
    );
    Ok(counted("item", &format!(" waiting for approval{}", scope(step)), items))
}

fn usage(caller: &Caller, key: &str) -> Vec<String> {
    let usage = caller
        .host
        .replica
        .read(|state| crate::usage::read::flag_usage(state, &caller.environment, key, USAGE_DAYS));
    let variants = usage.variants.iter().map(|(variant, count)| {
        format!("{}: {}", if variant.is_empty() { words::CODE_DEFAULT } else { variant }, count_text(*count))
    });
    let last = usage.last_use_time.map(|time| format!("last evaluated {}", moment_text(Some(&time))));
    let hidden = usage
        .hidden_clients
        .then(|| "some clients evaluate in bulk or in process, so this is a lower bound".to_owned());
    list(
        format!("{key} had {} in the last {USAGE_DAYS} days", plural(usage.evaluations, "evaluation")),
        variants.chain(last).chain(hidden).collect(),
    )
}
