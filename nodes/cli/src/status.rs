//! `status`: what runs, and what waits for a person.

use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::internal::cut::more_text;
use featureops_proto::v1::flag_status::Kind;
use featureops_proto::v1::inbox::{Item, item};
use featureops_proto::v1::under_way::Progress;
use featureops_proto::v1::{self, FlagStatus, UnderWay, under_way};
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::render;
use featureops_terminal::session::Session;
use featureops_text::format::{key_of, plural};
use featureops_text::internal::review;
use featureops_text::span::moment_text;

const MAX_DETAIL: usize = 60;

/// By flag and environment.
pub type Statuses = BTreeMap<String, BTreeMap<String, FlagStatus>>;

pub async fn statuses(session: &Session) -> Result<Statuses, Failure> {
    Ok(rows(session)
        .await?
        .into_iter()
        .map(|(flag, row)| (flag, row.statuses))
        .collect())
}

/// By flag.
pub async fn rows(
    session: &Session,
) -> Result<BTreeMap<String, v1::list_flag_statuses_response::Row>, Failure> {
    let mut all = BTreeMap::new();
    let mut page_token = String::new();
    loop {
        let page = session
            .read(v1::ListFlagStatusesRequest {
                page_size: 1_000,
                page_token,
            })
            .await?;
        all.extend(page.flags.into_iter().map(|row| (row.flag.clone(), row)));
        page_token = page.next_page_token;
        if page_token.is_empty() {
            return Ok(all);
        }
    }
}

pub fn cell(status: &FlagStatus) -> Cell {
    let tone = match status.kind() {
        Kind::Off | Kind::Archived | Kind::Unspecified => Tone::Faint,
        Kind::RolledBack => Tone::Bad,
        _ => Tone::Good,
    };
    Cell::new(review::status(status)).tone(tone)
}

fn environment_of(name: &str) -> &str {
    name.split('/').nth(1).unwrap_or_default()
}

fn waiting(item: &Item) -> Vec<Cell> {
    let (what, command) = match item.kind() {
        item::Kind::Incident => ("open", "incident show"),
        item::Kind::RolledBack | item::Kind::Unspecified => ("rolled back", "flag get"),
        item::Kind::Rollout => ("waits", "rollout status"),
        item::Kind::Experiment => ("waits", "experiment status"),
        item::Kind::WaitingEdit => ("waits", "flag get"),
        item::Kind::LostGuardrails => ("unguarded", "flag get"),
        item::Kind::History => ("waits", "history status"),
        item::Kind::Removal => ("finished", "stale explain"),
        item::Kind::Change => ("needs approval", "change show"),
        item::Kind::Proposal => ("needs approval", "decision show"),
        item::Kind::Campaign if item.reason == "needs_approval" => {
            ("needs approval", "campaign status")
        }
        item::Kind::Campaign => ("waits", "campaign status"),
        item::Kind::Schedule => ("waits", "schedule get"),
        item::Kind::Release => ("waits", "flag get"),
        item::Kind::Freeze => ("waits", "freeze list"),
        item::Kind::RejectedChange => ("rejected", "change show"),
        item::Kind::FailedChange if item.name.contains("/flags/") => ("failed", "flag get"),
        item::Kind::FailedChange => ("failed", "change show"),
    };

    let what = match item.progress() {
        Progress::CannotFinish => "cannot finish",
        _ => what,
    };

    // An experiment's summary says what is wrong, and its detail is too long for a table.
    let detail = match item
        .detail
        .char_indices()
        .nth(MAX_DETAIL)
        .and_then(|(at, _)| item.detail.get(..at))
    {
        _ if item.kind() == item::Kind::Experiment => String::new(),
        Some(start) => format!(
            "{} …",
            start.rsplit_once(' ').map_or(start, |(words, _)| words)
        ),
        None => item.detail.clone(),
    };

    let environment = environment_of(&item.name);
    let (scope, arguments) = match item.kind() {
        item::Kind::History => ("all", String::new()),
        item::Kind::Freeze => (environment, format!(" --environment {environment}")),
        _ => (
            environment,
            format!(" {} --environment {environment}", key_of(&item.name)),
        ),
    };
    [
        scope,
        what,
        &if detail.is_empty() {
            item.summary.clone()
        } else {
            format!("{} ({detail})", item.summary)
        },
        &format!("featureops {command}{arguments}"),
    ]
    .map(Cell::new)
    .into()
}

/// A line of the table of what runs.
struct Running<'a> {
    environment: &'a str,
    flag: &'a str,
    status: Cell,
}

/// The line of something under way. A kill switch and a request have none, because they are always in the inbox.
fn running<'a>(thing: &'a UnderWay, flags: &Statuses) -> Option<Running<'a>> {
    let environment = environment_of(&thing.name);
    let flag = thing.flags.first().map_or("", String::as_str);
    let id = key_of(&thing.name);
    let status = flags.get(flag).and_then(|all| all.get(environment));

    let what = match thing.kind() {
        under_way::Kind::KillSwitch | under_way::Kind::Request | under_way::Kind::Unspecified => {
            return None;
        }
        under_way::Kind::Experiment if flag.is_empty() => format!("{id} runs in another system"),
        under_way::Kind::Experiment if thing.reason.is_empty() => "In an experiment".to_owned(),
        under_way::Kind::Experiment => format!("In experiment {id}"),
        under_way::Kind::Ramp => format!("Rolling out by the ramp of rule {id}"),
        under_way::Kind::Rollout => status
            .filter(|status| status.kind() == Kind::RollingOut)
            .map_or_else(|| "In a rollout".to_owned(), review::status),
        under_way::Kind::Reduction => status.map(review::status).unwrap_or_default(),
        under_way::Kind::Campaign => format!("In campaign {id}"),
        under_way::Kind::Schedule => {
            format!("Change scheduled for {}", moment_text(thing.time.as_ref()))
        }
        under_way::Kind::Freeze => "Automatic increases wait".to_owned(),
    };

    let cause = &thing.cause;
    let (text, tone) = match thing.progress() {
        _ if cause.is_empty() => (what, Tone::Good),
        Progress::CannotFinish => (format!("{what}; cannot finish: {cause}"), Tone::Bad),
        Progress::Waits => (format!("{what}; waits: {cause}"), Tone::Warn),
        _ => (format!("{what}; {cause}"), Tone::Plain),
    };
    Some(Running {
        environment,
        flag,
        status: Cell::new(text).tone(tone),
    })
}

fn show_inbox(page: &mut Page, inbox: &v1::Inbox) {
    let mine = || inbox.items.iter().filter(|item| !item.of_others);
    page.heading("Inbox");
    page.table(
        &["ENVIRONMENT", "STATE", "WHAT", "SEE"],
        mine().map(waiting).collect(),
        "nothing waits for you",
    );

    let left_out = ((inbox.total - inbox.of_others) as usize).saturating_sub(inbox.items.len());
    if let Some(more) = more_text(left_out) {
        page.line(Tone::Plain, more);
    }
    if inbox.of_others > 0 {
        page.line(
            Tone::Plain,
            format!(
                "other teams have {}; -o json lists them",
                plural(inbox.of_others, "item")
            ),
        );
    }

    let steps = mine()
        .filter(|item| !item.next_step.is_empty())
        .map(|item| {
            let detail = item.detail.trim_end_matches('.');
            format!("{}: {detail}. {}", item.summary, item.next_step)
        });
    page.section("Next steps", Tone::Plain, steps);
}

pub async fn run(session: &Session) -> Result<(), Failure> {
    let flags = statuses(session).await?;
    let inbox = session.read(v1::GetInboxRequest {}).await?;
    crate::clock::warn_if_behind(session).await?;
    let with_release: BTreeSet<(&str, &str)> = inbox
        .under_way
        .iter()
        .filter(|thing| {
            use under_way::Kind::{Experiment, Ramp, Reduction, Rollout};
            matches!(thing.kind(), Experiment | Ramp | Reduction | Rollout)
        })
        .filter_map(|thing| Some((thing.flags.first()?.as_str(), environment_of(&thing.name))))
        .collect();

    // A flag that serves a fixed share has nothing under way, but is partly released.
    let mut partly_released = Vec::new();
    let mut described = Vec::new();
    for (flag, by_environment) in &flags {
        for (environment, status) in by_environment {
            let has_release = with_release.contains(&(flag.as_str(), environment.as_str()));
            let is_partial = matches!(
                status.kind(),
                Kind::Share | Kind::RollingOut | Kind::InExperiment
            );
            if has_release || is_partial {
                described.push(serde_json::json!({ "flag": flag, "environment": environment, "kind": status.kind().as_str_name(), "basisPoints": status.basis_points }));
            }
            if is_partial && !has_release {
                partly_released.push((environment, flag, status));
            }
        }
    }

    let loaded: Vec<&str> = inbox
        .under_way
        .iter()
        .filter(|thing| thing.kind() == under_way::Kind::Experiment && thing.flags.is_empty())
        .filter(|thing| environment_of(&thing.name) == session.settings.environment)
        .map(|thing| key_of(&thing.name))
        .collect();

    let mut waits: serde_json::Map<String, serde_json::Value> =
        serde_json::from_str(&render::json(&inbox)?)
            .map_err(|error| Failure::internal(error.to_string()))?;
    let things = waits
        .remove("underWay")
        .unwrap_or_else(|| serde_json::json!([]));
    waits.remove("underWayLeftOut");
    let left_out: u64 = inbox.under_way_left_out.values().sum();
    let json = serde_json::json!({ "flags": flags.len(), "running": described, "underWay": things, "underWayLeftOut": left_out, "inbox": waits, "loadedExperiments": loaded });

    session.show_value(&json, |page| {
        if flags.is_empty() && inbox.under_way.is_empty() && inbox.items.is_empty() {
            return page.line(
                Tone::Plain,
                "no flags yet; create one with: featureops flag create KEY",
            );
        }

        let shares = partly_released
            .iter()
            .map(|(environment, flag, status)| Running {
                environment,
                flag,
                status: cell(status),
            });
        let things = inbox.under_way.iter();
        let mut lines: Vec<Running<'_>> = things
            .filter_map(|thing| running(thing, &flags))
            .chain(shares)
            .collect();
        lines.sort_by_key(|line| (line.flag, line.environment));

        page.line(Tone::Plain, plural(flags.len() as u64, "flag"));
        page.heading("Running");
        page.list(lines, "no rollout and no experiment", |line| {
            [
                ("ENVIRONMENT", Cell::new(line.environment)),
                ("FLAG", Cell::new(line.flag)),
                ("STATUS", line.status),
            ]
        });
        if let Some(more) = more_text(left_out as usize) {
            page.line(Tone::Plain, more);
        }

        show_inbox(page, &inbox);
    })
}
