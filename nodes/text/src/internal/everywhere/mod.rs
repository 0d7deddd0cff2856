//! Changes a flag in several environments, for the console and the command line.
//!
//! Each environment gets its own change request, so its rights, teams, freezes and approvals apply as to any other. [`plan`]
//! says what would happen in one, and [`apply`] what did. One environment's refusal never stops another.

mod copies;
mod edit;
mod start;

use std::collections::BTreeSet;

pub use copies::{
    differing_shared_rules, remove_audience_rule, uncopied_kill_switch, uncopied_prerequisite,
    uncopied_rollout, uncopied_shared_rule,
};
pub use edit::{Edit, Labels};
use featureops_proto::internal::{Rpc, WriteRpc, names};
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::change_request::State;
use featureops_proto::v1::consequence::Code;
use featureops_proto::v1::{self, ChangeRequest};
pub use start::{Started, not_copied_text, start};

use crate::format::key_of;

/// Follows every answer to a caller who may not see all environments.
pub const LIMITED_ACCESS: &str = "Environments outside your access were not checked or changed.";

/// The API as one caller.
pub trait Node: Sync {
    fn read<R: Rpc + Default>(
        &self,
        request: R,
    ) -> impl Future<Output = Result<R::Response, Problem>> + Send;

    fn preview(
        &self,
        request: v1::SubmitChangeRequest,
    ) -> impl Future<Output = Result<ChangeRequest, Problem>> + Send;

    /// Derives the request id from the request, so that a repeated command or form takes effect once.
    fn write<R: WriteRpc + Default>(
        &self,
        request: R,
    ) -> impl Future<Output = Result<R::Response, Problem>> + Send;
}

/// A failed call, with its reason in the caller's words.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Problem {
    NotFound(String),
    Refused(String),
    /// A write may have taken effect.
    Unanswered(String),
}

impl Problem {
    #[must_use]
    pub fn reason(self) -> String {
        match self {
            Self::NotFound(reason) | Self::Refused(reason) | Self::Unanswered(reason) => reason,
        }
    }
}

/// What became of one environment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    Done,
    Scheduled,
    /// With the id of the change request.
    Requested(String),
    Refused(String),
    Unknown(String),
    /// The person left this environment out.
    Skipped,
    /// It has none of the flags.
    Absent,
    /// Its flags are archived, and so keep their labels.
    Archived,
    /// Its flags are as wanted already.
    Unchanged,
}

impl Outcome {
    /// For scripts.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Scheduled => "scheduled",
            Self::Requested(_) => "requested",
            Self::Refused(_) => "refused",
            Self::Unknown(_) => "unknown",
            Self::Skipped => "skipped",
            Self::Absent => "absent",
            Self::Archived | Self::Unchanged => "unchanged",
        }
    }

    #[must_use]
    pub fn reason(&self, edit: &Edit) -> &str {
        match (self, edit) {
            (Self::Refused(reason) | Self::Unknown(reason), _) => reason,
            (Self::Done | Self::Scheduled, _) => "",
            (Self::Requested(_), _) => "Nothing changes until another person approves.",
            (Self::Skipped, _) => "Left as it is.",
            (Self::Absent, _) => "Not there.",
            (Self::Archived, _) => "Archived there, so its labels stay.",
            (Self::Unchanged, Edit::Archive) => "Archived already.",
            (Self::Unchanged, Edit::Restore) => "Not archived.",
            (Self::Unchanged, Edit::Labels(_)) => "Has these labels already.",
        }
    }
}

/// A change that its environment would accept.
#[derive(Debug, Clone, Default)]
pub struct Ready {
    operations: Vec<Operation>,
    /// The keys of the flags that it changes.
    pub flags: Vec<String>,
    pub needs_approval: bool,
    pub review: v1::ChangeReview,
    /// The keys of the flags to archive that were evaluated lately, or are being rolled out. The review warns of each.
    pub in_use: Vec<String>,
    /// Some clients read all flags at once, so `in_use` may miss them.
    pub has_uncounted_clients: bool,
}

impl Ready {
    /// Whether a person must choose this environment, because its flags are in use or the change destroys something.
    #[must_use]
    pub fn needs_consent(&self) -> bool {
        let mut findings = self
            .review
            .consequences
            .iter()
            .flat_map(|all| &all.findings);
        findings.any(|finding| finding.destructive)
    }
}

/// What would happen in one environment. The error is its outcome if there is nothing to apply.
pub type Plan = Result<Ready, Outcome>;

/// The current environment first, and then the others that the caller may see.
#[must_use]
pub fn environments(caller: &v1::Caller, current: &str) -> Vec<String> {
    let mut all = caller.environments.clone();
    all.sort_by_key(|id| id != current);
    all
}

fn refused(problem: Problem) -> Outcome {
    Outcome::Refused(problem.reason())
}

/// `change` has the id as its name.
fn request_of(
    environment: &str,
    operations: &[Operation],
    change: ChangeRequest,
) -> v1::SubmitChangeRequest {
    let step = |operation: &Operation| v1::AskStep {
        description: String::new(),
        request: Some(operation.clone()),
    };
    v1::SubmitChangeRequest {
        change: Some(ChangeRequest {
            name: names::resource(environment, "changes", &change.name),
            operations: operations.iter().map(step).collect(),
            ..change
        }),
        ..Default::default()
    }
}

/// Reads the flags of one environment, and has it review the edit. Writes nothing.
pub async fn plan(node: &impl Node, environment: &str, keys: &[String], edit: &Edit) -> Plan {
    let mut flags = Vec::new();
    for key in keys {
        let name = names::resource(environment, "flags", key);
        match node.read(v1::GetFlagRequest { name }).await {
            Ok(flag) => flags.push(flag),
            Err(Problem::NotFound(_)) => {}
            Err(problem) => return Err(refused(problem)),
        }
    }

    let mut ready = Ready::default();
    for (flag, operation) in edit.operations(flags)? {
        if matches!(edit, Edit::Archive) && ready.flags.is_empty() {
            let request = v1::GetFlagUsageRequest {
                name: flag.name.clone(),
                days: 1,
            };
            let usage = node.read(request).await.map_err(refused)?;
            ready.has_uncounted_clients = usage.hidden_clients;
        }
        ready.flags.push(key_of(&flag.name).to_owned());
        ready.operations.push(operation);
    }

    let previewed = match preview(node, environment, &ready.operations).await {
        Ok(previewed) => previewed,
        Err(problem) => return Err(refusal(node, environment, &ready, problem).await),
    };
    ready.needs_approval = previewed.needs_approval;
    ready.review = previewed.review.unwrap_or_default();
    if matches!(edit, Edit::Archive) {
        ready.in_use = in_use(&ready.review);
    }
    Ok(ready)
}

fn in_use(review: &v1::ChangeReview) -> Vec<String> {
    let findings = review.consequences.iter().flat_map(|all| &all.findings);
    let flags: BTreeSet<String> = findings
        .filter(|finding| matches!(finding.code(), Code::FlagInUse | Code::RolloutEnded))
        .map(|finding| finding.flag.clone())
        .collect();
    flags.into_iter().collect()
}

async fn preview(
    node: &impl Node,
    environment: &str,
    operations: &[Operation],
) -> Result<ChangeRequest, Problem> {
    let change = ChangeRequest {
        name: "plan".to_owned(),
        ..Default::default()
    };
    node.preview(request_of(environment, operations, change))
        .await
}

/// A node's refusal may not say which flag it is about. The shortest start of the change that is refused ends with that flag.
async fn refusal(node: &impl Node, environment: &str, ready: &Ready, whole: Problem) -> Outcome {
    let mut problem = whole;
    let mut accepted = 0;
    let mut rejected = ready.operations.len();
    while rejected - accepted > 1 {
        let middle = accepted.midpoint(rejected);
        let (start, _) = ready.operations.split_at(middle);
        match preview(node, environment, start).await {
            Ok(_) => accepted = middle,
            Err(found) => {
                rejected = middle;
                problem = found;
            }
        }
    }

    match ready.flags.get(accepted) {
        Some(key) if ready.flags.len() > 1 => Outcome::Refused(format!(
            "No flag changes there, because of {key}. {}",
            problem.reason()
        )),
        _ => refused(problem),
    }
}

/// What the change requests of all environments share.
#[derive(Debug, Clone, Default)]
pub struct Submission {
    /// The id of each change request. A repeated command or form gives it again.
    pub id: String,
    pub reason: String,
    pub apply_time: Option<prost_types::Timestamp>,
    pub request_approval: bool,
}

/// Applies one environment's change, or asks for its approval.
pub async fn apply(
    node: &impl Node,
    environment: &str,
    ready: &Ready,
    edit: &Edit,
    submission: &Submission,
) -> Outcome {
    match submit(node, environment, ready, edit, submission).await {
        Ok(outcome) => outcome,
        Err(Problem::Unanswered(reason)) => Outcome::Unknown(reason),
        Err(problem) => refused(problem),
    }
}

async fn submit(
    node: &impl Node,
    environment: &str,
    ready: &Ready,
    edit: &Edit,
    submission: &Submission,
) -> Result<Outcome, Problem> {
    let mut change = ChangeRequest {
        name: submission.id.clone(),
        reason: submission.reason.clone(),
        apply_time: submission.apply_time,
        request_approval: submission.request_approval,
        ..Default::default()
    };

    // An approver needs a reason, and nobody should have to give one for an environment that they did not think of.
    let may_wait = ready.needs_approval || change.request_approval || change.apply_time.is_some();
    if may_wait && change.reason.is_empty() {
        change.reason = format!("{} across environments", edit.title());
    }

    let stored = node
        .write(request_of(environment, &ready.operations, change))
        .await?;
    Ok(match stored.state() {
        State::Applied => Outcome::Done,
        State::Scheduled => Outcome::Scheduled,
        State::Pending => Outcome::Requested(key_of(&stored.name).to_owned()),
        State::Rejected | State::Cancelled | State::Failed | State::Unspecified => {
            Outcome::Refused("The same request was made before, and was not applied.".to_owned())
        }
    })
}
