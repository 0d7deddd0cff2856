//! Answers what changed, when and by whom: for one flag, for the environment, and as a digest.

use std::sync::Arc;

use featureops_api::rpc::administration_service_server::AdministrationService as _;
use featureops_automation::insights::under_way;
use featureops_core::offload;
use featureops_evaluation::lint::Serving;
use featureops_language::request::Step;
use featureops_language::{FlagState, Intent};
use featureops_proto::internal::audit::AuditAction;
use featureops_proto::internal::cut::{Cut, more_text};
use featureops_proto::internal::words::ChangeKind;
use featureops_proto::v1::{self, AskResponse, AuditRecord, FlagVersionRecord};
use featureops_state::guards::past_rollouts::was_rolled_back;
use featureops_state::standing::{Progress, Subject};
use featureops_text::format::{key_of, plural};
use featureops_text::internal::review::{ROLLED_BACK, rollout_outcome, rollouts_cut_note};
use featureops_text::span::moment_text;
use featureops_text::words;
use prost_types::Timestamp;
use tonic::Status;

use super::describe::{self, Setup};
use super::kept::{self, Shortened};
use super::reports::{self, MAX_ITEMS, counted, list};
use super::search::{self, author, in_period, versions};
use super::{Caller, answer, causes, scope};
use crate::ask::outcomes;
use crate::services::administration::Administration;

const DIGEST_SECONDS: i64 = 7 * 86_400;
const DIGEST_CHANGES: usize = 10;
const PAGE_SIZE: i32 = 1_000;

/// The wanted audit records of a period that took effect and whose resource starts with this, newest first.
/// `None`: the caller may not read the log.
pub async fn audit(
    caller: &Caller,
    resource: &str,
    period: &Intent,
    is_wanted: impl Fn(&AuditRecord) -> bool,
) -> Result<Option<Vec<AuditRecord>>, Status> {
    if caller.grant().is_some_and(|grant| grant.is_scoped())
        || caller.may_call("AdministrationService/ListAudit").is_err()
    {
        return Ok(None);
    }

    let time = |seconds| Timestamp { seconds, nanos: 0 };
    let mut request = v1::ListAuditRequest {
        resource: resource.to_owned(),
        page_size: PAGE_SIZE,
        start_time: period.since.map(time),
        end_time: period.until.map(time),
        ..Default::default()
    };

    let mut found = Vec::new();
    loop {
        let page = Administration(Arc::clone(&caller.host))
            .list_audit(caller.request(request.clone()))
            .await?
            .into_inner();

        let applied = page
            .records
            .into_iter()
            .filter(|record| record.refused.is_empty() && record.resource.starts_with(resource));

        found.extend(applied.filter(&is_wanted));
        if page.next_page_token.is_empty() {
            return Ok(Some(found));
        }
        request.page_token = page.next_page_token;
    }
}

/// Records under a heading, or why they are left out.
pub fn section(heading: &str, records: Option<Vec<AuditRecord>>) -> Vec<String> {
    match records {
        None => vec![format!(
            "{heading} are left out, because you may not read the audit log."
        )],
        Some(records) if records.is_empty() => Vec::new(),
        Some(records) => list(
            format!("{heading}:"),
            records.iter().map(record_text).collect(),
        ),
    }
}

/// The audit records of one resource, for a caller who may read them.
pub async fn records(caller: &Caller, name: &str) -> Result<Vec<AuditRecord>, Status> {
    Ok(audit(caller, name, &Intent::default(), |record| {
        record.resource == name
    })
    .await?
    .unwrap_or_default())
}

/// The audit records of the change requests that name a flag, from its oldest kept version on.
async fn request_records(
    caller: &Caller,
    key: &str,
    versions: &[FlagVersionRecord],
) -> Result<Vec<AuditRecord>, Status> {
    let times = versions.iter().filter_map(|version| version.time);
    let period = Intent {
        since: times.map(|time| time.seconds).min(),
        ..Intent::default()
    };
    let requests = caller.name("changes", "");
    let names_flag = |record: &AuditRecord| record.flags.iter().any(|flag| flag == key);
    let found = audit(caller, &requests, &period, names_flag).await?;
    Ok(found.unwrap_or_default())
}

fn principal(record: &AuditRecord) -> &str {
    record
        .principal
        .as_ref()
        .map_or("", |principal| &principal.id)
}

/// A change request writes "change ID: " before its operation's detail, which may be empty.
fn detail_text(detail: &str) -> String {
    detail.trim_end_matches([':', ' ']).replace(": ; ", "; ")
}

/// Whether an audit record is that of the write which made this version. Several writes can have the same time.
fn is_record_of(
    record: &AuditRecord,
    version: &FlagVersionRecord,
    all: &[FlagVersionRecord],
) -> bool {
    if version.position != 0 {
        return record.position == version.position;
    }

    // A stored version may have no position.
    let is_alone = all
        .iter()
        .filter(|other| other.time == version.time)
        .count()
        == 1;
    record.time == version.time && is_alone
}

/// The reason that a write gave. In a record without facts, a kill's or a resume's whole detail is that reason.
fn given_reason(record: &AuditRecord) -> Option<String> {
    let reason = match (record.facts.as_deref(), AuditAction::of(record)) {
        (Some(facts), _) => facts.reason.clone(),
        (None, Some(AuditAction::FlagTrip | AuditAction::FlagResume)) => {
            detail_text(&record.detail)
        }
        (None, _) => return None,
    };
    (!reason.is_empty()).then_some(reason)
}

pub fn record_text(record: &AuditRecord) -> String {
    let (kind, verb) = record.action.split_once('.').unwrap_or_default();
    let detail = if record.detail.is_empty() {
        String::new()
    } else {
        format!(" ({})", detail_text(&record.detail))
    };
    let time = moment_text(record.time.as_ref());
    let key = key_of(&record.resource);
    format!(
        "{time}: {kind} {key}: {} by {}{detail}",
        verb.replace('_', " "),
        principal(record)
    )
}

/// What each version did, with the lines of the definition that it changed.
fn edits(
    versions: &[FlagVersionRecord],
) -> impl Iterator<Item = (&FlagVersionRecord, impl Fn() -> (String, Vec<String>))> {
    versions.iter().enumerate().map(move |(at, version)| {
        let describe = move || {
            let lines = |flag: &v1::Flag| {
                Setup {
                    flag: flag.clone(),
                    ..Setup::default()
                }
                .lines()
            };

            let before = versions
                .iter()
                .skip(at + 1)
                .find_map(|version| version.definition.as_ref());

            let diff = before
                .zip(version.definition.as_ref())
                .map(|(old, new)| describe::diff(&lines(old), &lines(new)));
            let what = match (ChangeKind::of(&version.change), &version.definition) {
                (_, Some(flag)) if version.flag_version == 1 => {
                    format!(
                        "created ({})",
                        describe::serving(flag, version.time.unwrap_or_default().seconds)
                    )
                }
                (Some(ChangeKind::Set), _) => "edited".to_owned(),
                (Some(ChangeKind::Trip), _) => "killed".to_owned(),
                (Some(ChangeKind::Resume), _) => "resumed".to_owned(),
                _ => version.change.clone(),
            };

            let changed = diff
                .iter()
                .flat_map(|diff| diff.lines())
                .filter(|line| !line.starts_with(' '));

            (
                format!("{what} by {}", author(version)),
                changed.map(str::to_owned).collect(),
            )
        };

        (version, describe)
    })
}

/// A change whose version is gone, as the audit log has it.
fn older_edit_text(record: &AuditRecord) -> String {
    let what = match AuditAction::of(record) {
        Some(AuditAction::FlagTrip) => "killed",
        Some(AuditAction::FlagResume) => "resumed",
        Some(AuditAction::FlagArchive) => "archived",
        _ => "edited",
    };
    format!(
        "{what} by {}{}",
        principal(record),
        reason_text(&detail_text(&record.detail))
    )
}

fn reason_text(reason: &str) -> String {
    match reason {
        "" => String::new(),
        reason => format!(" ({})", reason.replace(char::is_control, " ")),
    }
}

/// The newest changes of a flag in the period, with what each did to its definition.
fn timeline(
    caller: &Caller,
    step: &Step,
    versions: &[FlagVersionRecord],
    records: &[AuditRecord],
    requests: &[AuditRecord],
    older: &kept::Older,
) -> Vec<String> {
    let most = step.intent.count.unwrap_or(MAX_ITEMS).min(MAX_ITEMS);
    let in_time = edits(versions).filter(|(version, _)| {
        in_period(&step.intent, version.time)
            && scope::is_by(caller, step, version.principal.as_ref())
    });
    let recent = Cut::new(in_time, most).map(|(version, describe)| {
        let (what, changed) = describe();
        let is_its_record = |record: &&AuditRecord| {
            is_record_of(record, version, versions) && record.action.ends_with(&version.change)
        };

        let its_request = requests
            .iter()
            .find(|request| is_record_of(request, version, versions));

        let reason = Some(&version.description)
            .filter(|description| !description.is_empty())
            .cloned()
            .or_else(|| records.iter().filter(is_its_record).find_map(given_reason))
            .or_else(|| Some(format!("change {}", key_of(&its_request?.resource))))
            .map(|reason| format!(": {}", reason.replace(char::is_control, " ")));

        let time = moment_text(version.time.as_ref());
        let mut lines = vec![format!("  {time}: {what}{}", reason.unwrap_or_default())];
        lines.extend(changed.iter().map(|line| format!("    {line}")));
        lines
    });

    let from_audit = Cut::new(&older.edits, MAX_ITEMS).map(|(_, record)| {
        let time = moment_text(record.time.as_ref());
        vec![format!("  {time}: {}", older_edit_text(record))]
    });

    let (changes, left_out) = recent.followed_by(from_audit, most).into_parts();
    let mut lines = changes.concat();
    lines.extend(more_text(left_out).map(|more| format!("  {more}")));
    if lines.is_empty() {
        lines.push("  none".to_owned());
    }
    lines
}

pub async fn history(caller: &Caller, intent: &Intent) -> Result<Vec<String>, Status> {
    let mut step = Step::default();
    step.intent.clone_from(intent);
    Box::pin(history_for(caller, &step)).await
}

/// A flag's history, narrowed to the question's period, author and count.
pub async fn history_for(caller: &Caller, step: &Step) -> Result<Vec<String>, Status> {
    let intent = &step.intent;
    let key = &intent.flag;
    let versions = versions(caller, &intent.flag);
    let records = records(caller, &caller.name("flags", key)).await?;
    let requests = request_records(caller, key, &versions).await?;
    let mut shortened = Shortened::default();
    shortened.add(key, &versions, intent);
    let is_wanted = |record: &AuditRecord| scope::is_by(caller, step, record.principal.as_ref());
    let older = shortened.read_older(caller, intent, is_wanted).await?;

    let mut lines = vec![format!(
        "Changes to {key}{}, newest first:",
        scope::text(step)
    )];
    lines.extend(timeline(
        caller, step, &versions, &records, &requests, &older,
    ));
    lines.extend(older.note.clone());
    if !shortened.is_empty() {
        lines.extend(kept::audit_note(caller, intent));
    }

    if let Some(since) = intent.since {
        let earlier = versions
            .iter()
            .filter(|version| version.time.unwrap_or_default().seconds < since);
        let was_killed = earlier
            .clone()
            .find(|version| {
                matches!(
                    ChangeKind::of(&version.change),
                    Some(ChangeKind::Trip | ChangeKind::Resume)
                )
            })
            .is_some_and(|version| version.change == ChangeKind::Trip);

        let state = match earlier
            .clone()
            .find_map(|version| version.definition.as_ref())
        {
            _ if was_killed => "killed".to_owned(),
            Some(flag) => describe::serving(flag, since),
            None if versions.last().is_some_and(|first| first.flag_version == 1) => {
                "it did not exist yet".to_owned()
            }
            None => "unknown, because older versions are not kept".to_owned(),
        };

        lines.push(format!("Before {}: {state}", describe::time_text(since)));
    }

    lines.extend(
        caller
            .flag(key)
            .map(|flag| format!("Now: {}", describe::serving(&flag, caller.now()))),
    );

    let recent_kills = versions
        .iter()
        .filter(|version| version.change == ChangeKind::Trip && in_period(intent, version.time))
        .map(|version| version.time);
    let older_kills = older
        .edits
        .iter()
        .filter(|(_, record)| AuditAction::FlagTrip.is_in(record))
        .map(|(_, record)| record.time);
    let kills: Vec<_> = recent_kills.chain(older_kills).collect();
    lines.extend(kills.first().map(|last| {
        format!(
            "It was killed {}. The last kill was at {}.",
            plural(kills.len() as u64, "time"),
            moment_text(last.as_ref())
        )
    }));

    let reasons = reports::change_requests(caller, key, v1::change_request::State::Applied).await?;
    let reasons: Vec<_> = reasons
        .iter()
        .filter(|change_request| in_period(intent, change_request.create_time))
        .filter(|change_request| scope::is_by(caller, step, change_request.author.as_ref()))
        .map(reports::change_text)
        .collect();

    lines.extend(match reasons.is_empty() {
        true => vec![
            "Only kills, resumes and change requests record a reason. There was no change request."
                .to_owned(),
        ],
        false => counted("applied change request", "", reasons),
    });
    lines.extend(kept::requests_note(caller));

    Ok(lines)
}

/// One line of a list of changes.
struct Changed {
    time: Option<Timestamp>,
    text: String,
    /// Empty if it is about something else.
    flag: String,
}

/// The newest of the kept versions that a question asks for, and the flags that have lost older ones.
fn flag_changes(caller: &Caller, step: &Step) -> (Cut<Changed>, Shortened) {
    let intent = &step.intent;
    let since = intent.since.unwrap_or(i64::MIN);
    let flags = caller
        .flags(true)
        .into_iter()
        .filter(|flag| flag.update_time.unwrap_or_default().seconds >= since)
        .filter(|flag| scope::includes(caller, intent, flag));

    let mut shortened = Shortened::default();
    let mut found: Vec<(Option<Timestamp>, String, u64)> = Vec::new();
    for flag in flags {
        let key = key_of(&flag.name);
        let all = versions(caller, key);
        shortened.add(key, &all, intent);
        let is_wanted = |(at, version): &(usize, &FlagVersionRecord)| {
            let from_here = all.get(*at..).unwrap_or_default();
            in_period(intent, version.time)
                && scope::is_by(caller, step, version.principal.as_ref())
                && step
                    .event
                    .is_none_or(|event| scope::is_event(event, from_here))
        };
        let flag_versions = all
            .iter()
            .enumerate()
            .filter(is_wanted)
            .map(|(_, version)| version);
        found.extend(
            flag_versions.map(|version| (version.time, key.to_owned(), version.flag_version)),
        );
    }

    found.sort_by_key(|(time, _, version)| {
        std::cmp::Reverse((time.as_ref().map(featureops_proto::unix_ms), *version))
    });
    let line = |(time, key, number): (Option<Timestamp>, String, u64)| {
        let versions = versions(caller, &key);
        let edit = edits(&versions).find(|(version, _)| version.flag_version == number);
        let what = edit.map(|(version, describe)| {
            let (what, changed) = describe();
            let reason = reason_text(&version.description);
            match changed.is_empty() {
                true => format!("{what}{reason}"),
                false => format!("{what}{reason}: {}", changed.join("; ")),
            }
        });

        // A write may have dropped the version since it was found.
        let what = what.unwrap_or_else(|| format!("version {number}"));
        Changed {
            time,
            text: format!("{}: flag {key}: {what}", moment_text(time.as_ref())),
            flag: key,
        }
    };

    (Cut::new(found, MAX_ITEMS).map(line), shortened)
}

/// Deploys, and changes to flags, experiments, segments and metrics, newest first.
pub async fn changes(caller: &Caller, step: &Step) -> Result<AskResponse, Status> {
    let intent = &step.intent;
    let only = match step.value.as_str() {
        "" if step.event.is_some() || scope::has_labels(intent) => "flags",
        named => named,
    };
    let is_asked = |collection: &&str| only.is_empty() || only == *collection;

    let owned = caller.clone();
    let filter = step.clone();
    let (newest, shortened) = match is_asked(&"flags") {
        true => offload(&caller.host, move |_| Ok(flag_changes(&owned, &filter))).await?,
        false => (
            Cut::new(std::iter::empty(), MAX_ITEMS),
            Shortened::default(),
        ),
    };

    let is_wanted = |record: &AuditRecord| scope::is_by(caller, step, record.principal.as_ref());
    let mut older = shortened.read_older(caller, intent, is_wanted).await?;
    let mut notes = Vec::from_iter(older.note);
    if step.event.is_some() && !older.edits.is_empty() {
        let count = plural(
            std::mem::take(&mut older.edits).len() as u64,
            "older change",
        );
        notes.push(format!(
            "{count} could not be checked, because their versions are no longer kept."
        ));
    }
    let (mut all, unseen_versions) = newest.into_parts();
    all.extend(older.edits.into_iter().map(|(flag, record)| Changed {
        time: record.time,
        text: format!(
            "{}: flag {flag}: {}",
            moment_text(record.time.as_ref()),
            older_edit_text(&record)
        ),
        flag,
    }));

    for collection in ["experiments", "segments", "metrics"]
        .into_iter()
        .filter(is_asked)
    {
        let resource = caller.name(collection, "");
        let Some(records) = audit(caller, &resource, intent, is_wanted).await? else {
            notes
                .push("Only flags are covered, because you may not read the audit log.".to_owned());
            break;
        };

        all.extend(records.iter().map(|record| Changed {
            time: record.time,
            text: record_text(record),
            flag: String::new(),
        }));
    }
    notes.extend(kept::audit_note(caller, intent));

    // A deploy has no author here.
    if only.is_empty() && intent.author.is_none() {
        let deploys = causes::deploys(caller, step, 0).await?;
        notes.extend(causes::deploys_note(caller, step).filter(|_| !deploys.is_empty()));
        all.extend(deploys.iter().map(|deploy| {
            let time = featureops_proto::timestamp(deploy.time_ms);
            Changed {
                text: format!(
                    "{}: deploy: {}",
                    moment_text(Some(&time)),
                    causes::deploy_text(deploy)
                ),
                time: Some(time),
                flag: String::new(),
            }
        }));
    }

    all.sort_by_key(|changed| {
        std::cmp::Reverse(changed.time.as_ref().map(featureops_proto::unix_ms))
    });
    let total = all.len() + unseen_versions;
    all.truncate(intent.count.unwrap_or(MAX_ITEMS).min(MAX_ITEMS));
    let subject = match step.value.as_str() {
        "" | "flags" if step.event.is_some() || step.value.is_empty() => String::new(),
        collection => format!(" to {collection}"),
    };

    let shown = if all.len() < total {
        format!("The newest {} of ", all.len())
    } else {
        String::new()
    };

    let heading = format!(
        "{shown}{}{subject}{}",
        plural(total as u64, "change"),
        scope::text(step)
    );

    let mut seen = std::collections::BTreeSet::new();
    let flags = all
        .iter()
        .map(|changed| changed.flag.clone())
        .filter(|key| !key.is_empty() && seen.insert(key.clone()))
        .collect();

    Ok(AskResponse {
        flags,
        notes,
        ..answer(&list(
            heading,
            all.into_iter().map(|changed| changed.text).collect(),
        ))
    })
}

/// What people decided about experiments and kills, as opposed to what the system did.
pub async fn decided_by_people(caller: &Caller, intent: &Intent) -> Result<Vec<String>, Status> {
    let is_decision = |record: &AuditRecord| {
        record
            .principal
            .as_ref()
            .is_some_and(|by| by.kind() != v1::principal::Kind::System)
            && [
                AuditAction::ExperimentStop,
                AuditAction::FlagTrip,
                AuditAction::FlagResume,
                AuditAction::ChangeApprove,
                AuditAction::ChangeReject,
                AuditAction::DecisionResolve,
            ]
            .iter()
            .any(|action| action.is_in(record))
            && scope::includes_key(caller, intent, &record.resource)
    };

    let records = audit(
        caller,
        &format!("{}/", caller.parent()),
        intent,
        is_decision,
    )
    .await?;

    let mut lines = section("Kills, reviews and ends of experiments by people", records);
    lines.extend(kept::audit_note(caller, intent));
    Ok(lines)
}

/// The changes that are still to come, earliest first.
pub fn schedules(caller: &Caller, step: &Step) -> Vec<String> {
    let intent = &step.intent;
    let mut all = caller.schedules(&intent.flag);
    all.retain(|schedule| {
        reports::sees(caller, step, &schedule.flag)
            && in_period(intent, schedule.time)
            && scope::is_by(caller, step, schedule.author.as_ref())
    });

    let flag = Some(&intent.flag).filter(|key| !key.is_empty());
    let flag = flag.map(|key| format!(" to {key}")).unwrap_or_default();
    let conditions = match flag + &scope::text(step) {
        text if text.is_empty() => " in all".to_owned(),
        text => text,
    };

    let total = plural(all.len() as u64, "scheduled change");
    let heading = match intent.count.filter(|count| *count < all.len()) {
        Some(count) => format!("The next {count} of {total}{conditions}"),
        None => format!("{total}{conditions}"),
    };
    let line = |schedule: &v1::Schedule| {
        let author = schedule.author.as_ref();
        let by = author
            .map(|author| format!(", by {}", author.id))
            .unwrap_or_default();
        format!(
            "{}: {}{by}",
            schedule.flag,
            describe::schedule_text(schedule)
        )
    };
    let shown = all.iter().take(intent.count.unwrap_or(usize::MAX));
    list(heading, shown.map(line).collect())
}

async fn all_under_way(caller: &Caller) -> Result<Vec<under_way::Entry>, Status> {
    caller.may_call("OverviewService/GetInbox")?;
    let environment = caller.environment.clone();
    let prefix = caller.grant().map_or("", |grant| grant.flag_prefix());
    let prefix = prefix.to_owned();
    offload(&caller.host, move |host| {
        Ok(under_way::entries(
            &host.replica.copy(),
            &environment,
            &prefix,
        ))
    })
    .await
}

/// The rollouts that started in the question's period, or that had the outcome that it asks for then.
fn past_rollouts(caller: &Caller, step: &Step) -> Result<Vec<String>, Status> {
    caller.may_call("RolloutService/ListRollouts")?;
    let replica = &caller.host.replica;
    let history = replica.read(|state| state.rollout_history(&caller.environment, &|_| true));
    let time_of = |rollout: &v1::Rollout| match (step.value.as_str(), rollout.state()) {
        ("rolled back", _) => rollout.last_rollback.as_ref()?.time,
        ("completed", v1::rollout::State::Completed) => rollout.end_time,
        ("cancelled", v1::rollout::State::Cancelled) if !was_rolled_back(rollout) => {
            rollout.end_time
        }
        ("started", _) => rollout.start_time,
        _ => None,
    };

    let line = |(_, rollout): &(String, v1::Rollout)| {
        let flag = key_of(&rollout.name);
        let time = time_of(rollout).filter(|time| in_period(&step.intent, Some(*time)))?;
        let release = reason_text(&rollout.release);
        let state = reports::word(rollout.state().as_str_name());
        let outcome = rollout_outcome(rollout, ROLLED_BACK).unwrap_or(state);
        let rollback = rollout.last_rollback.as_ref();
        let reason = rollback.map(|rollback| format!(": {}", rollback.reason));
        reports::sees(caller, step, flag).then(|| {
            let time = moment_text(Some(&time));
            format!(
                "{time}: {flag}{release}: {outcome}{}",
                reason.unwrap_or_default()
            )
        })
    };

    let qualifier = format!(" {}{}", step.value, scope::text(step));
    let found = history.rollouts.iter().filter_map(line).collect();
    let mut lines = counted("rollout", &qualifier, found);
    let complete_from = history.complete_from_ms.map(featureops_proto::timestamp);
    let is_reached = |time: &Timestamp| step.intent.since < Some(time.seconds);
    lines.extend(rollouts_cut_note(complete_from.filter(is_reached).as_ref()));
    Ok(lines)
}

/// The rollouts under way, or only those that stand still, each with its standing.
pub async fn rollouts(caller: &Caller, step: &Step) -> Result<Vec<String>, Status> {
    if step.asks_for_past_rollouts() {
        return past_rollouts(caller, step);
    }
    let is_halted = step.value == "halted";
    let mut entries = all_under_way(caller).await?;
    entries.retain(|entry| {
        matches!(entry.standing.subject, Subject::Rollout | Subject::Ramp)
            && !(is_halted && entry.progress() == Progress::Progresses)
            && entry
                .standing
                .flags
                .iter()
                .any(|flag| reports::sees(caller, step, flag))
    });

    let state = if is_halted {
        "standing still"
    } else {
        "under way"
    };
    let qualifier = format!(" {state}{}", scope::labels_text(&step.intent));
    let lines = entries.iter().map(under_way::Entry::sentence).collect();
    let mut lines = counted("rollout", &qualifier, lines);

    // People also raise a share by hand or by schedules.
    if !is_halted {
        let is_left_out = |flag: &&v1::Flag| {
            let key = key_of(&flag.name);
            let mut listed = entries.iter().flat_map(|entry| &entry.standing.flags);
            search::state(&Serving::of(flag, caller.now() * 1_000)) == FlagState::Partial
                && reports::sees(caller, step, key)
                && !listed.any(|listed| key_of(listed) == key)
        };
        let count = caller.flags(false).iter().filter(is_left_out).count();
        lines.extend((count > 0).then(|| {
            format!(
                "Not counted: {} on for some users without a rollout. Ask \"which flags are partly on?\"",
                plural(count as u64, "flag")
            )
        }));
    }
    Ok(lines)
}

/// The standing of everything under way, except what progresses and has another section in the digest.
async fn standings(caller: &Caller) -> Result<Vec<String>, Status> {
    let mut entries = all_under_way(caller).await?;
    entries.retain(|entry| match entry.standing.subject {
        Subject::Experiment | Subject::Schedule => entry.concern.is_some(),
        Subject::Request => entry.progress() == Progress::CannotFinish,
        _ => true,
    });
    entries.sort_by_key(|entry| std::cmp::Reverse(entry.progress()));

    if entries.is_empty() {
        return Ok(Vec::new());
    }
    let lines = entries.iter().map(under_way::Entry::sentence).collect();
    Ok(list("Under way:".to_owned(), lines))
}

/// What needs attention, then what changed. Without a period, the last seven days.
pub async fn digest(
    caller: &Caller,
    step: &Step,
    hints: &mut Vec<String>,
) -> Result<Vec<String>, Status> {
    let mut recent = Step::default();
    let end = step.intent.until.unwrap_or_else(|| caller.now());
    recent.intent.since = step.intent.since.or(Some(end - DIGEST_SECONDS));
    recent.intent.until = step.intent.until;
    let with_value = |value: &str| {
        let mut new_step = Step::default();
        value.clone_into(&mut new_step.value);
        new_step
    };

    let mut lines = vec![format!(
        "{} at {}:",
        caller.environment,
        words::time(Some(&Timestamp {
            seconds: caller.now(),
            nanos: 0
        }))
    )];

    let sections = [
        Box::pin(reports::incidents(caller, &with_value("open"), hints)).await,
        Box::pin(reports::approvals(caller, &with_value(""))).await,
        Box::pin(standings(caller)).await,
        Box::pin(outcomes::listing(caller, &with_value("running"))).await,
        Ok(schedules(caller, &Step::default())),
        Box::pin(reports::automatic_decisions(caller, &recent)).await,
    ];

    for section in sections {
        match section {
            Err(status) if status.code() == tonic::Code::PermissionDenied => {
                lines.push(format!("Left out: {}", status.message()))
            }
            section => lines.extend(section?),
        }
    }

    recent.intent.count = Some(DIGEST_CHANGES);
    let changed = Box::pin(changes(caller, &recent)).await?;
    Ok(lines
        .into_iter()
        .chain([changed.text])
        .chain(changed.notes)
        .collect())
}
