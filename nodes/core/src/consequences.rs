//! Carries what a request's writes disturbed to its response, past handlers that return only a resource.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use featureops_proto::log::entry::Command;
use featureops_proto::unix_ms;
use featureops_state::State;
use featureops_state::consequences::{Finding, Findings, Kind};
use featureops_text::internal::consequences::{
    CONFIRM, CONFIRM_ANY, CONFIRM_DESTRUCTIVE, UNCONFIRMED,
};
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use crate::access::grant::Grant;
use crate::refusal;
use crate::targeting::timeline::{Step, Timeline};

tokio::task_local! {
    static FOUND: RefCell<Findings>;
}

/// Runs a request's handler, and returns the findings of its writes and dry runs too.
pub async fn collect<T>(handler: impl Future<Output = T>) -> (T, Findings) {
    let run = async { (handler.await, FOUND.with(RefCell::take)) };
    FOUND.scope(RefCell::default(), run).await
}

/// Adds findings to the response of the request in hand, if there is one.
pub fn report(findings: Findings, grant: Option<&Arc<Grant>>) {
    if findings.is_empty() {
        return;
    }

    let findings = visible(findings, grant);
    let _ = FOUND.try_with(|found| add(&mut found.borrow_mut(), findings));
}

/// Adds the findings of a further write, each of them once.
pub fn add(all: &mut Findings, more: Findings) {
    all.left_out += more.left_out;
    all.is_unknown |= more.is_unknown;
    for finding in more.items {
        if !all.items.contains(&finding) {
            all.items.push(finding);
        }
    }
}

/// Findings outside the caller's scope are only counted.
#[must_use]
pub fn visible(mut findings: Findings, grant: Option<&Arc<Grant>>) -> Findings {
    let Some(grant) = grant else {
        return findings;
    };

    let count = findings.items.len();
    findings
        .items
        .retain(|finding| grant.covers(finding.environment()) && grant.covers_flag(&finding.flag));
    findings.left_out += count - findings.items.len();
    findings
}

/// The pending schedules within a write's reach that their flag's timeline can still apply.
///
/// The state machine cannot run a timeline, so the node that takes a request compares them before and after.
pub struct ViableSchedules {
    flags: Vec<(String, String)>,
    names: BTreeSet<String>,
}

impl ViableSchedules {
    /// A kill switch waits for no timeline.
    #[must_use]
    pub fn of(state: &State, commands: &[Command]) -> Self {
        let flags = match commands {
            [Command::TripFlag(_)] => Vec::new(),
            _ => state.scheduled_flags_within_reach(commands),
        };
        let names = steps(state, &flags)
            .filter(|step| step.failure.is_none())
            .map(|step| step.schedule.name)
            .collect();
        Self { flags, names }
    }

    /// Adds those that fail in the state after the write, unless a finding says so already.
    pub fn add_failures(&self, after: &State, findings: &mut Findings) {
        let is_doomed = |name: &String| {
            let mut known = findings.items.iter();
            known.any(|finding| finding.subject == *name && finding.kind.is_destructive())
        };
        let failures: Vec<Finding> = steps(after, &self.flags)
            .filter(|step| {
                self.names.contains(&step.schedule.name) && !is_doomed(&step.schedule.name)
            })
            .filter_map(|step| {
                let kind = Kind::ScheduleFails {
                    time_ms: step.schedule.time.as_ref().map_or(0, unix_ms),
                    why: step.failure?,
                };
                Some(Finding {
                    subject: step.schedule.name,
                    flag: step.schedule.flag,
                    kind,
                })
            })
            .collect();

        findings.items.extend(failures);
        findings
            .items
            .sort_by_key(|finding| !finding.kind.is_destructive());
    }
}

fn steps(state: &State, flags: &[(String, String)]) -> impl Iterator<Item = Step> {
    flags
        .iter()
        .filter_map(|(environment, flag)| timeline(state, environment, flag))
        .flatten()
}

/// A campaign starts its rounds by itself, so its flag counts as in an experiment before and between them too.
fn timeline(state: &State, environment: &str, flag: &str) -> Option<Timeline> {
    use featureops_state::standing::{Reason, Standing, Subject};
    let is_active_campaign = |standing: &Standing| {
        let is_stopped =
            |reason: &Reason| matches!(reason, Reason::Paused | Reason::Interrupted { .. });
        standing.subject == Subject::Campaign && !standing.reasons.iter().any(is_stopped)
    };

    let mut timeline = Timeline::of(state, environment, flag)?;
    if state
        .flag_standings(environment, flag)
        .iter()
        .any(is_active_campaign)
    {
        timeline.flag.allocation.get_or_insert_default();
    }
    Some(timeline)
}

/// The findings about which a caller wants to ask a person before the write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Confirmation {
    Destructive,
    Any,
}

impl Confirmation {
    /// A kill switch and the revocation of a token never wait for an answer.
    pub fn of(metadata: &MetadataMap, command: &Command) -> Result<Option<Self>, Status> {
        let Some(value) = metadata.get(CONFIRM) else {
            return Ok(None);
        };
        if matches!(
            command,
            Command::TripFlag(_) | Command::RevokeToken(_) | Command::RevokeLastToken(_)
        ) {
            return Ok(None);
        }

        match value.to_str().unwrap_or_default() {
            CONFIRM_DESTRUCTIVE => Ok(Some(Self::Destructive)),
            CONFIRM_ANY => Ok(Some(Self::Any)),
            other => {
                let hint = format!("must be {CONFIRM_DESTRUCTIVE} or {CONFIRM_ANY}");
                Err(refusal::invalid(CONFIRM, other, hint))
            }
        }
    }

    pub fn is_needed(self, findings: &Findings) -> bool {
        let asks = |finding: &Finding| self == Self::Any || finding.kind.is_destructive();
        findings.items.iter().any(asks)
    }
}

/// The refusal of a write that a person has yet to confirm.
pub(crate) fn unconfirmed() -> Status {
    Status::with_error_details(
        Code::FailedPrecondition,
        format!(
            "this write has consequences, and nothing was written; to go ahead, send it without {CONFIRM}"
        ),
        ErrorDetails::with_error_info(UNCONFIRMED, refusal::DOMAIN, []),
    )
}
