//! Carries what a request's writes disturbed to its response, past handlers that return only a resource.
//!
//! It also reads whether a request confirms its consequences. [`Purposes`] says which of them need that.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use featureops_proto::log::entry::Command;
use featureops_proto::unix_ms;
use featureops_state::State;
use featureops_state::consequences::{Finding, Findings, Kind, Purposes};
use featureops_text::internal::consequences::{
    CONFIRM, CONFIRM_ANY, CONFIRM_DESTRUCTIVE, CONFIRM_YES, UNCONFIRMED,
};
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt as _};

use crate::access::grant::Grant;
use crate::refusal;
use crate::targeting::timeline::{Step, Timeline};

tokio::task_local! {
    static FOUND: RefCell<Findings>;
    static FORESEEN: RefCell<Findings>;
}

/// Runs a request's handler, and returns the findings of its writes and dry runs too.
pub async fn collect<T>(handler: impl Future<Output = T>) -> (T, Findings) {
    let run = async { (handler.await, FOUND.with(RefCell::take)) };
    let run = FORESEEN.scope(RefCell::default(), run);
    FOUND.scope(RefCell::default(), run).await
}

/// Adds findings that only a handler can work out to those of its next write.
pub fn foresee(findings: impl IntoIterator<Item = Finding>) {
    let more = Findings {
        items: findings.into_iter().collect(),
        ..Findings::default()
    };
    let _ = FORESEEN.try_with(|foreseen| add(&mut foreseen.borrow_mut(), more));
}

pub(crate) fn take_foreseen() -> Findings {
    FORESEEN.try_with(RefCell::take).unwrap_or_default()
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

    // An answer has no room for all of them.
    all.items
        .sort_by_key(|finding| !finding.kind.is_destructive());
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
    /// The log position at which they were read.
    position: u64,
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
        Self {
            flags,
            names,
            position: state.position(),
        }
    }

    /// Leaves out the flags that only other writes than the one at `position` have changed meanwhile. Those writes report
    /// the schedules that they make fail.
    pub(crate) fn without_others_flags(&self, after: &State, position: u64) -> Self {
        let mut flags = self.flags.clone();
        flags.retain(|(environment, flag)| {
            let history = after.flag_history(environment, flag);
            let versions = history.iter().flat_map(|kept| kept.newest_first());
            let positions = versions.map(|version| version.position);
            let since = Vec::from_iter(positions.take_while(|at| *at > self.position));
            since.is_empty() || since.contains(&position)
        });
        Self {
            flags,
            names: self.names.clone(),
            position: self.position,
        }
    }

    /// Adds those that fail in the state after the write, unless a finding says so already. None that fails is said to run.
    pub fn add_failures(&self, after: &State, findings: &mut Findings) {
        let failing: Vec<Step> = steps(after, &self.flags)
            .filter(|step| step.failure.is_some())
            .collect();
        findings.items.retain(|finding| {
            !matches!(finding.kind, Kind::ScheduleReleased { .. })
                || failing
                    .iter()
                    .all(|step| step.schedule.name != finding.subject)
        });

        let is_doomed = |name: &String| {
            let mut known = findings.items.iter();
            known.any(|finding| finding.subject == *name && finding.kind.is_destructive())
        };
        let failures: Vec<Finding> = failing
            .into_iter()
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

/// The findings for which a request wants its write refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Confirmation {
    /// None, because it has confirmed them.
    Given,
    /// Those that need confirmation. This is the default.
    Required,
    /// Also the destructive ones that the write is for, so that the caller can ask a person.
    Destructive,
    Any,
}

impl Confirmation {
    /// Reads a request's header.
    ///
    /// # Errors
    /// Its value is not known.
    pub fn of(metadata: &MetadataMap) -> Result<Self, Status> {
        let Some(value) = metadata.get(CONFIRM) else {
            return Ok(Self::Required);
        };
        match value.to_str().unwrap_or_default() {
            CONFIRM_YES => Ok(Self::Given),
            CONFIRM_DESTRUCTIVE => Ok(Self::Destructive),
            CONFIRM_ANY => Ok(Self::Any),
            other => {
                let hint = format!("must be {CONFIRM_YES}, {CONFIRM_DESTRUCTIVE} or {CONFIRM_ANY}");
                Err(refusal::invalid(CONFIRM, other, hint))
            }
        }
    }

    /// A kill switch and the revocation of a token never wait for an answer, whatever the header says.
    pub(crate) fn for_command(metadata: &MetadataMap, command: &Command) -> Result<Self, Status> {
        match command {
            Command::TripFlag(_) | Command::RevokeToken(_) | Command::RevokeLastToken(_) => {
                Ok(Self::Given)
            }
            _ => Self::of(metadata),
        }
    }

    pub(crate) fn refuses(self, purposes: &Purposes, findings: &Findings) -> bool {
        findings.items.iter().any(|finding| match self {
            Self::Given => false,
            Self::Required => purposes.need_confirmation(finding),
            Self::Destructive => finding.kind.is_destructive(),
            Self::Any => true,
        })
    }

    /// No purpose excuses what a handler has foreseen, except that a copy which only lowers exposure needs no limit.
    pub(crate) fn refuses_foreseen(self, purposes: &Purposes, foreseen: &Findings) -> bool {
        foreseen.items.iter().any(|finding| match finding.kind {
            Kind::LeftBehind { .. } if self == Self::Required => {
                purposes.need_confirmation(finding)
            }
            _ => finding.kind.is_destructive(),
        })
    }
}

/// The refusal of a write that has yet to be confirmed. Report its findings first.
#[must_use]
pub fn unconfirmed() -> Status {
    Status::with_error_details(
        Code::FailedPrecondition,
        format!(
            "this write has consequences, and nothing was written; to go ahead, send it with the header {CONFIRM}: {CONFIRM_YES}"
        ),
        ErrorDetails::with_error_info(UNCONFIRMED, refusal::DOMAIN, []),
    )
}
