//! Answers questions about incidents, decisions, approvals, usage, owners, metrics and campaigns, and routes the others.

use std::sync::Arc;

use featureops_api::rpc::campaign_service_server::CampaignService as _;
use featureops_api::rpc::change_service_server::ChangeService as _;
use featureops_api::rpc::incident_service_server::IncidentService as _;
use featureops_api::rpc::overview_service_server::OverviewService as _;
use featureops_api::rpc::stale_flag_service_server::StaleFlagService as _;
use featureops_automation::memory::embeddings;
use featureops_core::usage::read;
use featureops_guard::suspects::likelihood;
use featureops_language::request::{Step, Verb};
use featureops_proto::internal::audit::AuditAction;
use featureops_proto::internal::cut::Cut;
use featureops_proto::timestamp;
use featureops_proto::v1::change_request::State;
use featureops_proto::v1::{self, AskResponse};
use featureops_text::format::{count_text, key_of, plural, word_of};
use featureops_text::internal::pages;
use featureops_text::span::moment_text;
use featureops_text::words;
use tonic::Status;

use super::catalog::Values;
use super::search::{in_period, period_text};
use super::{Caller, activity, advice, answer, audiences, causes, experiments, kept};
use crate::ask::outcomes;
use crate::services::campaign::Campaigns;
use crate::services::change::Changes;
use crate::services::incident::Incidents;
use crate::services::overview::Overviews;
use crate::services::stale::StaleFlags;

pub const MAX_ITEMS: usize = 20;
const MAX_SUSPECTS: usize = 3;
const MAX_SUMMARY_WORDS: usize = 100;
const USAGE_DAYS: i64 = 30;

pub fn list(heading: String, items: Vec<String>) -> Vec<String> {
    cut_list(heading, &Cut::new(items, MAX_ITEMS))
}

fn cut_list(heading: String, items: &Cut<String>) -> Vec<String> {
    let indented = |item: String| format!("  {}", item.replace(char::is_control, " "));
    [heading]
        .into_iter()
        .chain(items.lines().into_iter().map(indented))
        .collect()
}

pub fn counted(noun: &str, qualifier: &str, items: Vec<String>) -> Vec<String> {
    counted_cut(noun, qualifier, &Cut::new(items, MAX_ITEMS))
}

fn counted_cut(noun: &str, qualifier: &str, items: &Cut<String>) -> Vec<String> {
    let count = plural(items.total() as u64, noun);
    cut_list(format!("{count}{qualifier}"), items)
}

pub fn word(name: &str) -> String {
    word_of(name, "").replace(['_', '-'], " ")
}

pub fn sees(caller: &Caller, step: &Step, flag: &str) -> bool {
    (step.intent.flag.is_empty() || step.intent.flag == key_of(flag))
        && caller.grant().is_none_or(|grant| grant.covers_flag(flag))
        && super::scope::includes_key(caller, &step.intent, flag)
}

fn scope(step: &Step) -> String {
    let flag = if step.intent.flag.is_empty() {
        String::new()
    } else {
        format!(" on {}", step.intent.flag)
    };
    flag + &super::scope::labels_text(&step.intent) + &period_text(&step.intent)
}

pub async fn give(caller: &Caller, step: &Step, values: &Values) -> Result<AskResponse, Status> {
    let environment = &caller.environment;
    let replica = &caller.host.replica;
    let lines = match step.verb {
        Verb::Forecast => return Box::pin(advice::forecast(caller, &step.intent)).await,
        Verb::WinRate => Box::pin(super::outcomes::win_rate(caller)).await?,
        Verb::Dependencies => super::search::dependencies::give(caller, &step.intent.flag),
        Verb::Freezes => freezes(caller, step)?,
        Verb::Results | Verb::Breakdown => return Box::pin(experiment_report(caller, step)).await,
        Verb::SampleSize => experiments::sample_size(caller, step).await?,
        Verb::Incidents => return Box::pin(incident_report(caller, step)).await,
        Verb::Decisions => Box::pin(all_decisions(caller, step)).await?,
        Verb::Digest => return Box::pin(digest(caller, step)).await,
        Verb::Segment => Box::pin(audiences::segment(caller, step, values)).await?,
        Verb::Audience => {
            let owned = caller.clone();
            let intent = step.intent.clone();
            let values = values.clone();
            featureops_core::offload(&caller.host, move |_| {
                Ok(audiences::of_all_flags(&owned, &intent, &values))
            })
            .await?
        }
        Verb::Owners => owners(caller),
        Verb::Policy => vec![policy(caller)],
        Verb::Removal => removal(caller, &step.intent.flag).await?,
        Verb::Approvals if step.value == "inbox" => Box::pin(inbox(caller)).await?,
        Verb::Approvals => approvals(caller, step).await?,
        Verb::Usage => usage(caller, &step.intent.flag),
        Verb::Unused => {
            let owned = caller.clone();
            let since = step.intent.since.unwrap_or_default();
            return featureops_core::offload(&caller.host, move |_| {
                Ok(super::search::unused(&owned, since))
            })
            .await;
        }
        Verb::Campaigns => {
            let all = campaigns(caller, step).await?;
            counted(
                "campaign",
                &scope(step),
                all.iter()
                    .map(|campaign| {
                        format!(
                            "{}: {} on {}; {}",
                            key_of(&campaign.name),
                            word(campaign.state().as_str_name()),
                            campaign.flag,
                            campaign.status
                        )
                    })
                    .collect(),
            )
        }
        Verb::Segments => {
            caller.may_call("SegmentService/ListSegments")?;
            let line = |segment: &v1::Segment| {
                let clauses = segment
                    .clauses
                    .iter()
                    .map(|clause| words::conditions(&clause.conditions));

                let parts: Vec<_> = clauses
                    .chain(
                        (segment.unit_count > 0).then(|| plural(segment.unit_count, "listed user")),
                    )
                    .collect();

                format!("{}: {}", key_of(&segment.name), parts.join(", or "))
            };

            let all = replica.read(|state| state.segments(environment, "", usize::MAX));
            let keys: Vec<&str> = all.iter().map(|segment| key_of(&segment.name)).collect();
            match Box::pin(audiences::memberships(caller, &keys, &step.intent, values)).await? {
                lines if lines.is_empty() => {
                    counted_cut("segment", "", &Cut::new(&all, MAX_ITEMS).map(line))
                }
                lines => lines,
            }
        }
        Verb::Metrics => {
            caller.may_call("MetricService/ListMetrics")?;
            let mut tests = replica.read(|state| state.experiments(environment, "", usize::MAX));
            tests.retain(|experiment| {
                experiment.end_time.is_none() && sees(caller, step, &experiment.flag)
            });
            let line = |metric: &v1::Metric| {
                let key = key_of(&metric.name).to_owned();
                let kind = if metric.aggregation == 0 {
                    metric.kind().as_str_name()
                } else {
                    metric.aggregation().as_str_name()
                };

                let mut parts = vec![word(kind), word(metric.direction().as_str_name())];
                parts.extend(
                    (!metric.event.is_empty()).then(|| format!("from the event {}", metric.event)),
                );
                parts.extend((!metric.description.is_empty()).then(|| metric.description.clone()));
                let users = tests
                    .iter()
                    .filter(|test| experiments::measures(test, &key))
                    .map(|test| format!("used by {}", key_of(&test.name)));

                parts.extend(Cut::new(users, MAX_ITEMS).lines());
                format!("{key}: {}", parts.join(", "))
            };

            let mut all = replica.read(|state| state.metrics(environment, "", usize::MAX));
            all.retain(|metric| {
                step.metrics.is_empty()
                    || step.metrics.iter().any(|key| key == key_of(&metric.name))
            });

            counted("metric definition", "", all.iter().map(line).collect())
        }
        _ => Box::pin(outcomes::listing(caller, step)).await?,
    };

    Ok(answer(&lines))
}

pub async fn incidents(
    caller: &Caller,
    step: &Step,
    hints: &mut Vec<String>,
) -> Result<Vec<String>, Status> {
    caller.may_call("IncidentService/ListIncidents")?;
    let request = v1::ListIncidentsRequest {
        parent: caller.parent(),
        flag: step.intent.flag.clone(),
        ..Default::default()
    };

    let service = &Incidents(Arc::clone(&caller.host));
    let read = |page| async move {
        let reply = service.list_incidents(caller.request(page)).await;
        reply.map(tonic::Response::into_inner)
    };
    let mut all = pages::all(request, read).await?.incidents;

    let is_open = step.value == "open";
    all.retain(|incident| {
        sees(caller, step, &incident.flag)
            && in_period(&step.intent, incident.create_time)
            && (!is_open || incident.state() == v1::incident::State::Open)
    });

    let mut qualifier = scope(step);
    if !step.intent.query.is_empty() && !all.is_empty() {
        let texts = all
            .iter()
            .map(|incident| format!("{} {}", incident.summary, incident.resolution))
            .collect();

        let closest = Box::pin(embeddings::closest(
            &caller.host,
            &step.intent.query,
            texts,
            0.25,
        ))
        .await;

        if closest.is_empty() {
            qualifier += &format!(", not filtered by \"{}\"", step.intent.query);
        } else {
            qualifier += &format!(" closest to \"{}\"", step.intent.query);
            all = closest
                .into_iter()
                .filter_map(|at| all.get(at).cloned())
                .collect();
        }
    }

    let line = |incident: &v1::Incident| {
        format!(
            "{} ({}, {}): {} {}",
            key_of(&incident.name),
            word(incident.state().as_str_name()),
            moment_text(incident.create_time.as_ref()),
            incident.summary,
            incident.resolution
        )
    };

    let mut lines = counted(
        if is_open { "open incident" } else { "incident" },
        &qualifier,
        all.iter().map(line).collect(),
    );

    lines.extend(kept::incidents_note(caller).filter(|_| !is_open));

    if let Some(first) = all.first() {
        let suspects = Cut::new(&first.suspects, MAX_SUSPECTS).map(|suspect| {
            format!(
                "Suspect: {} = {}, {}",
                suspect.flag,
                suspect.variant,
                likelihood(first, suspect)
            )
        });

        let next = first
            .next_actions
            .iter()
            .filter(|_| first.state() == v1::incident::State::Open)
            .map(|action| format!("Next: {action}"));
        hints.extend(next);

        lines.extend(list(
            format!("About incident {}:", key_of(&first.name)),
            suspects.lines(),
        ));
    }

    // A person's kill switch opens no incident.
    let killed = killed_flags(caller, step);
    if !killed.is_empty() {
        let at = if all.is_empty() && !step.intent.flag.is_empty() {
            0
        } else {
            lines.len()
        };

        lines.splice(at..at, counted("flag", " killed now", killed));
    }

    if !is_open && step.intent.flag.is_empty() {
        lines.extend(kills(caller, step).await?);
    }

    // A flag without guardrails opens no incident either.
    if !is_open && in_period(&step.intent, Some(timestamp(caller.host.log_time_ms()))) {
        let mut recent = causes::find(caller, step).await?;
        if recent.findings.is_empty() && all.is_empty() {
            lines.push(causes::coverage(&recent));
        }

        let has_open_incident = |flag: &str| {
            all.iter().any(|incident| {
                incident.flag == flag && incident.state() == v1::incident::State::Open
            })
        };
        recent.findings.retain(|(flag, _)| !has_open_incident(flag));
        lines.splice(..0, causes::findings(&recent));
        hints.splice(..0, causes::hints(&recent, &caller.environment));
    }

    Ok(lines)
}

async fn kills(caller: &Caller, step: &Step) -> Result<Vec<String>, Status> {
    let is_kill = |record: &v1::AuditRecord| {
        (AuditAction::FlagTrip.is_in(record) || AuditAction::FlagResume.is_in(record))
            && sees(caller, step, &record.resource)
    };
    let kills = activity::audit(caller, &caller.name("flags", ""), &step.intent, is_kill).await?;
    let mut lines = activity::section(&format!("Kills and resumes{}", scope(step)), kills);
    lines.extend(kept::audit_note(caller, &step.intent));
    Ok(lines)
}

/// A line for each flag whose kill switch is on, with who used it and why.
fn killed_flags(caller: &Caller, step: &Step) -> Vec<String> {
    let killed = caller
        .flags(false)
        .into_iter()
        .filter(|flag| sees(caller, step, &flag.name))
        .filter_map(|flag| {
            let trip = flag.trip?;
            Some(format!(
                "{}: since {}, by {}: {}",
                key_of(&flag.name),
                super::describe::ago(trip.time.unwrap_or_default(), caller.now()),
                trip.principal.unwrap_or_default().id,
                trip.reason
            ))
        });

    killed.collect()
}

/// The automatic decisions that a question asks for.
pub struct Decided {
    /// Newest first.
    pub lines: Cut<String>,
    /// Says that older ones are no longer kept.
    pub note: Option<String>,
}

impl Decided {
    fn counted(self, noun: &str, step: &Step) -> Vec<String> {
        let mut lines = counted_cut(noun, &scope(step), &self.lines);
        lines.extend(self.note);
        lines
    }
}

fn decision_text(decision: &v1::Decision) -> String {
    let action = word(decision.action().as_str_name());
    let status = word(decision.status().as_str_name());
    format!(
        "decision {} ({status}, {}): {action} {}: {}",
        key_of(&decision.name),
        moment_text(decision.time.as_ref()),
        key_of(&decision.flag),
        decision.reason
    )
}

/// Reads the state, because the API's pages would copy the inputs of every decision that is only counted.
pub async fn decisions(
    caller: &Caller,
    step: &Step,
    status: v1::decision::Status,
) -> Result<Decided, Status> {
    caller.may_call("DecisionService/ListDecisions")?;
    let owned = caller.clone();
    let step = step.clone();
    featureops_core::offload(&caller.host, move |host| {
        let state = host.replica.copy();
        let environment = &owned.environment;
        let flags: Vec<&str> = state
            .environment_flags(environment)
            .map(|record| record.flag.as_str())
            .filter(|key| sees(&owned, &step, key))
            .collect();

        let mut found: Vec<&v1::Decision> = flags
            .iter()
            .flat_map(|key| state.flag_decisions(environment, key))
            .filter(|decision| {
                (status == v1::decision::Status::Unspecified || decision.status() == status)
                    && in_period(&step.intent, decision.time)
                    && (step.verb != Verb::Results
                        || ["", step.key.as_str()].contains(&key_of(&decision.experiment)))
            })
            .collect();
        found.sort_by_cached_key(|decision| {
            std::cmp::Reverse(key_of(&decision.name).parse::<u64>().ok())
        });

        Ok(Decided {
            lines: Cut::new(found, MAX_ITEMS).map(decision_text),
            note: kept::decisions_note(&state, environment, flags.into_iter(), &step.intent),
        })
    })
    .await
}

async fn campaigns(caller: &Caller, step: &Step) -> Result<Vec<v1::Campaign>, Status> {
    caller.may_call("CampaignService/ListCampaigns")?;
    let request = v1::ListCampaignsRequest {
        parent: caller.parent(),
        ..Default::default()
    };
    let service = &Campaigns(Arc::clone(&caller.host));
    let read = |page| async move {
        let reply = service.list_campaigns(caller.request(page)).await;
        reply.map(tonic::Response::into_inner)
    };
    let all = pages::all(request, read).await?.campaigns;
    Ok(all
        .into_iter()
        .filter(|campaign| sees(caller, step, &campaign.flag))
        .collect())
}

pub async fn change_requests(
    caller: &Caller,
    flag: &str,
    state: State,
) -> Result<Vec<v1::ChangeRequest>, Status> {
    let request = v1::ListChangesRequest {
        parent: caller.parent(),
        flag: flag.to_owned(),
        state: state.into(),
        ..Default::default()
    };
    let service = &Changes(Arc::clone(&caller.host));
    let read = |page| async move {
        let reply = service.list_changes(caller.request(page)).await;
        reply.map(tonic::Response::into_inner)
    };
    Ok(pages::all(request, read).await?.changes)
}

pub fn change_text(change: &v1::ChangeRequest) -> String {
    let id = |principal: &v1::Principal| principal.id.clone();
    let review = change
        .reviewer
        .as_ref()
        .map(|by| format!(", reviewed by {}", id(by)))
        .unwrap_or_default();

    // The summary of a large change names each of its operations.
    let summary = change.review.as_ref().map_or("", |review| &review.summary);
    let summary = match Cut::new(summary.split(' '), MAX_SUMMARY_WORDS).into_parts() {
        (_, 0) => summary.to_owned(),
        (words, left_out) => format!(
            "{}… ({})",
            words.join(" "),
            plural(left_out as u64, "more word")
        ),
    };
    let texts = [summary.as_str(), &change.reason, &change.comment];

    format!(
        "change {} by {} ({}, {}{review}): {}",
        key_of(&change.name),
        change.author.as_ref().map(id).unwrap_or_default(),
        word(change.state().as_str_name()),
        moment_text(change.create_time.as_ref()),
        texts.join(" ").trim_end()
    )
}

/// Whether a freeze is in effect, and the windows that are not over or that touch the question's period.
fn freezes(caller: &Caller, step: &Step) -> Result<Vec<String>, Status> {
    caller.may_call("AdministrationService/GetOversight")?;
    let now = caller.now();
    let replica = &caller.host.replica;
    let mut windows = replica
        .read(|state| state.oversight(&caller.environment))
        .freezes;
    let start = |window: &v1::FreezeWindow| window.start.unwrap_or_default().seconds;
    let end = |window: &v1::FreezeWindow| window.end.unwrap_or_default().seconds;

    let is_frozen = replica.read(|state| !state.environment_holds(&caller.environment).is_empty());
    let state = if is_frozen {
        "A freeze is in effect now, so automatic traffic increases wait. Decreases go on."
    } else {
        "No freeze is in effect now."
    };

    let since = step.intent.since.unwrap_or(now);
    let until = step.intent.until.unwrap_or(i64::MAX);
    windows.retain(|window| end(window) > since && start(window) < until);
    windows.sort_by_key(start);

    let line = |window: &v1::FreezeWindow| {
        let from = moment_text(window.start.as_ref());
        let to = moment_text(window.end.as_ref());
        match window.reason.as_str() {
            "" => format!("from {from} until {to}"),
            reason => format!("from {from} until {to}: {reason}"),
        }
    };
    let qualifier = match period_text(&step.intent) {
        text if text.is_empty() => " now or later".to_owned(),
        text => text,
    };
    let mut lines = vec![state.to_owned()];
    lines.extend(counted(
        "freeze window",
        &qualifier,
        windows.iter().map(line).collect(),
    ));
    Ok(lines)
}

fn policy(caller: &Caller) -> String {
    let environment = &caller.environment;
    match caller
        .host
        .replica
        .read(|state| state.requires_approval(environment))
    {
        true => format!(
            "In {environment}, a change needs the approval of another person with the role approve. A kill never waits."
        ),
        false => format!(
            "In {environment}, changes need no approval. One that asks for it can be approved by another person with the role approve."
        ),
    }
}

/// The items of the inbox that belong to the caller's environment.
async fn inbox(caller: &Caller) -> Result<Vec<String>, Status> {
    caller.may_call("OverviewService/GetInbox")?;
    let service = Overviews(Arc::clone(&caller.host));
    let reply = service.get_inbox(caller.request(v1::GetInboxRequest {}));
    let inbox = reply.await?.into_inner();

    let here: Vec<String> = inbox
        .items
        .iter()
        .filter(|item| {
            item.kind() == v1::inbox::item::Kind::History
                || item.name.split('/').nth(1) == Some(caller.environment.as_str())
        })
        .map(|item| match item.detail.as_str() {
            "" => item.summary.clone(),
            detail => format!("{}: {detail}", item.summary),
        })
        .collect();
    let whole = (inbox.total > here.len() as u64).then(|| {
        let total = plural(inbox.total, "item");
        format!("The whole inbox, with all environments, has {total}.")
    });

    let qualifier = format!(" in the inbox of {}", caller.environment);
    let mut lines = counted("item", &qualifier, here);
    lines.extend(whole);
    Ok(lines)
}

pub async fn approvals(caller: &Caller, step: &Step) -> Result<Vec<String>, Status> {
    if !step.value.is_empty() {
        let (state, noun) = match step.value.as_str() {
            "rejected" => (State::Rejected, "rejected change request"),
            "approved" => (State::Unspecified, "approved change request"),
            _ => (State::Unspecified, "change request"),
        };

        let mut all = change_requests(caller, &step.intent.flag, state).await?;
        all.retain(|change| in_period(&step.intent, change.review_time.or(change.create_time)));
        if step.value == "approved" {
            all.retain(|change| change.reviewer.is_some() && change.state() != State::Rejected);
        }
        let mut lines = counted(noun, &scope(step), all.iter().map(change_text).collect());
        lines.extend(kept::requests_note(caller));
        if state == State::Rejected {
            let rejected = decisions(caller, step, v1::decision::Status::Rejected).await?;
            lines.extend(rejected.counted("rejected automatic decision", step));
        }

        return Ok(lines.into_iter().chain([policy(caller)]).collect());
    }

    // What waits is listed however long it has waited.
    let mut step = step.clone();
    step.intent.since = None;
    step.intent.until = None;
    let requests = change_requests(caller, &step.intent.flag, State::Pending).await?;
    let proposed = decisions(caller, &step, v1::decision::Status::Proposed).await?;
    let campaigns = campaigns(caller, &step).await?;
    let waiting = campaigns.iter().filter(|campaign| campaign.needs_approval);
    let waiting = Cut::new(waiting, MAX_ITEMS).map(|campaign| {
        format!(
            "campaign {}: new variants for {}",
            key_of(&campaign.name),
            campaign.flag
        )
    });

    let items = Cut::new(&requests, MAX_ITEMS)
        .map(change_text)
        .followed_by(proposed.lines, MAX_ITEMS)
        .followed_by(waiting, MAX_ITEMS);
    let qualifier = format!(" waiting for approval{}", scope(&step));
    Ok(counted_cut("item", &qualifier, &items))
}

pub async fn automatic_decisions(caller: &Caller, step: &Step) -> Result<Vec<String>, Status> {
    let decided = decisions(caller, step, v1::decision::Status::Unspecified).await?;
    Ok(decided.counted("automatic decision", step))
}

async fn all_decisions(caller: &Caller, step: &Step) -> Result<Vec<String>, Status> {
    let mut lines = automatic_decisions(caller, step).await?;
    if step.intent.flag.is_empty() {
        lines.extend(activity::decided_by_people(caller, &step.intent).await?);
    } else {
        let mut on_flag = step.clone();
        on_flag.intent.since = None;
        on_flag.intent.until = None;
        lines.extend(Box::pin(outcomes::listing(caller, &on_flag)).await?);
        lines.extend(Box::pin(activity::history(caller, &step.intent)).await?);
    }
    Ok(lines)
}

async fn digest(caller: &Caller, step: &Step) -> Result<AskResponse, Status> {
    let mut hints = Vec::new();
    let lines = Box::pin(activity::digest(caller, step, &mut hints)).await?;
    Ok(AskResponse {
        hints,
        ..answer(&lines)
    })
}

async fn experiment_report(caller: &Caller, step: &Step) -> Result<AskResponse, Status> {
    let mut hints = Vec::new();
    let lines = match step.verb {
        Verb::Breakdown => Box::pin(experiments::breakdown(caller, step, &mut hints)).await?,
        _ => Box::pin(experiments::report(caller, step, &mut hints)).await?,
    };

    let mut seen = std::collections::BTreeSet::new();
    hints.retain(|hint| !hint.is_empty() && seen.insert(hint.clone()));
    Ok(AskResponse {
        hints,
        ..answer(&lines)
    })
}

/// A flag's incidents and kill, with its history as the timeline.
async fn incident_report(caller: &Caller, step: &Step) -> Result<AskResponse, Status> {
    let mut hints = Vec::new();
    let mut lines = incidents(caller, step, &mut hints).await?;
    let key = &step.intent.flag;
    if !key.is_empty() {
        lines.extend(Box::pin(activity::history(caller, &step.intent)).await?);
        lines.push("Affected users are not counted; usage gives an idea.".to_owned());
        lines.extend(usage(caller, key));
    }
    Ok(AskResponse {
        hints,
        ..answer(&lines)
    })
}

fn owners(caller: &Caller) -> Vec<String> {
    let mut owned = std::collections::BTreeMap::<String, Vec<String>>::new();
    for flag in caller.flags(false) {
        let owner = super::search::owners(&flag)
            .into_iter()
            .next()
            .unwrap_or_default();

        owned
            .entry(owner)
            .or_default()
            .push(key_of(&flag.name).to_owned());
    }

    let unowned = counted(
        "flag",
        " without an owner",
        owned.remove("").unwrap_or_default(),
    );

    let mut owned = Vec::from_iter(owned);
    owned.sort_by_key(|(_, keys)| std::cmp::Reverse(keys.len()));
    let line = |(owner, keys): &(String, Vec<String>)| {
        format!(
            "{owner} ({}): {}",
            keys.len(),
            Cut::new(keys, MAX_ITEMS).joined(", ")
        )
    };

    [
        unowned,
        counted("owner", "", owned.iter().map(line).collect()),
    ]
    .concat()
}

async fn removal(caller: &Caller, key: &str) -> Result<Vec<String>, Status> {
    caller.may_call("StaleFlagService/ExplainStaleFlag")?;
    let request = v1::ExplainStaleFlagRequest {
        name: caller.name("flags", key),
    };
    let found = StaleFlags(Arc::clone(&caller.host))
        .explain_stale_flag(caller.request(request))
        .await?
        .into_inner();

    let verdict = match found.category() {
        v1::stale_assessment::Category::SafeToRemove => "looks safe to remove",
        v1::stale_assessment::Category::Review => {
            "may be stale, but needs a review before it is removed"
        }
        _ => "is not stale, so it is not known to be safe to remove",
    };

    let mut items = Vec::from_iter(caller.flag(key).map(|flag| {
        format!(
            "Users get: {}",
            super::describe::serving(&flag, caller.now())
        )
    }));

    items.extend(found.stale_time.map(|time| {
        format!(
            "Flags do not expire; this one is expected to be stale by {}",
            moment_text(Some(&time))
        )
    }));

    items.extend(found.reasons.into_iter().chain(found.notes));
    Ok([list(format!("{key} {verdict}."), items), usage(caller, key)].concat())
}

fn usage(caller: &Caller, key: &str) -> Vec<String> {
    let usage = caller
        .host
        .replica
        .read(|state| read::flag_usage(state, &caller.environment, key, USAGE_DAYS));

    let variants = usage.variants.iter().map(|(variant, count)| {
        format!(
            "{}: {}",
            if variant.is_empty() {
                words::CODE_DEFAULT
            } else {
                variant
            },
            count_text(*count)
        )
    });

    let last = usage
        .last_use_time
        .map(|time| format!("last evaluated {}", moment_text(Some(&time))));
    let hidden = usage.hidden_clients.then(|| {
        "some clients evaluate in bulk or in process, so this is a lower bound".to_owned()
    });
    list(
        format!(
            "{key} had {} in the last {USAGE_DAYS} days",
            plural(usage.evaluations, "evaluation")
        ),
        variants.chain(last).chain(hidden).collect(),
    )
}
