//! Change requests in an environment that requires approval.
//!
//! Each change writes its own id into one to three of a few flags, so the flags' versions show what applied and when.
//! Changes overlap in their flags, and two reviews of one change race on different nodes.

use featureops_api::rpc::change_service_client::ChangeServiceClient;
use featureops_api::rpc::flag_service_client::FlagServiceClient;
use featureops_api::rpc::team_service_client::TeamServiceClient;
use featureops_proto::internal::names;
use featureops_proto::v1::change_request::State;
use featureops_proto::{timestamp, unix_ms, v1};

use super::client::{CONTROL, Client, rpc};
use super::{RunContext, Stage, text};
use crate::workload::caller::Answer;
use crate::workload::features::{Recorder, counter};

/// How far ahead a timed change can be.
pub(crate) const MAX_DELAY_MS: u64 = 4_000;
const ENVIRONMENT: &str = "approvals";
const FLAGS: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];
/// Fewer than the versions that a flag keeps.
const CHANGES_MAX: usize = 90;
const AUTHOR: &str = "human:author";
const AGENT: &str = "agent:assistant";
const REVIEWERS: [&str; 2] = ["human:reviewer-1", "human:reviewer-2"];
/// Their team lets only the first reviewer approve.
const TEAM_FLAGS: [&str; 3] = ["a", "d", "g"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Approve,
    Reject,
    Cancel,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Acknowledged,
    Rejected,
    Unknown,
}

#[derive(Debug, Clone)]
pub struct Review {
    pub verdict: Verdict,
    pub principal: &'static str,
    pub outcome: Outcome,
}

impl Review {
    /// Only another person may approve or reject, and only a team's reviewer may approve a change to its flags.
    pub fn is_allowed(&self, change: &Change) -> bool {
        let is_reserved = self.verdict == Verdict::Approve && change.has_team();
        REVIEWERS
            .iter()
            .take(if is_reserved { 1 } else { 2 })
            .any(|reviewer| *reviewer == self.principal)
            || (self.principal, self.verdict) == (AUTHOR, Verdict::Cancel)
    }
}

/// A version of a flag that a change wrote.
#[derive(Debug, Clone)]
pub struct Write {
    pub flag: &'static str,
    /// In log time.
    pub time_ms: i64,
}

#[derive(Debug, Clone, Default)]
pub struct Change {
    pub id: String,
    pub flags: Vec<&'static str>,
    /// The log time of a timed change.
    pub due_ms: Option<i64>,
    /// Present if its submission was acknowledged.
    pub etag: Option<String>,
    pub reviews: Vec<Review>,
    /// At the end. `None` if the cluster does not have it.
    pub state: Option<State>,
    /// Read after `state`.
    pub writes: Vec<Write>,
}

impl Change {
    fn has_team(&self) -> bool {
        self.flags.iter().any(|flag| TEAM_FLAGS.contains(flag))
    }

    pub fn is_acknowledged(&self, verdict: Verdict) -> bool {
        self.reviews
            .iter()
            .any(|review| review.verdict == verdict && review.outcome == Outcome::Acknowledged)
    }
}

#[derive(Debug, Default)]
pub struct Approvals {
    pub changes: Vec<Change>,
    /// For each attempt to write a flag without a change request: whether it was accepted.
    pub direct_writes: Vec<bool>,
    /// Flag versions that no change accounts for.
    pub stray_writes: Vec<String>,
    /// The log time before the final states were read.
    pub end_ms: i64,
}

struct Workload {
    /// The author, who also makes the first of two racing calls under any principal.
    first: Client,
    second: Client,
    seen: Approvals,
}

/// Submits and reviews changes until the run closes, then reads what became of them.
pub async fn run(simulation: RunContext, recorder: Recorder) -> turmoil::Result {
    let [first, second] =
        ["author", "reviewer"].map(|name| Client::new(&simulation, &recorder, ENVIRONMENT, name));
    let mut workload = Workload {
        first,
        second,
        seen: Approvals::default(),
    };
    if workload.run().await.is_some() {
        recorder.with(|observed| observed.approvals = workload.seen);
    }
    Ok(())
}

fn marked_write(client: &Client, flag: &str, mark: &str) -> v1::SetFlagRequest {
    let flag = v1::Flag {
        variants: [(CONTROL.to_owned(), text(mark))].into(),
        ..client.flag(flag, &[])
    };
    v1::SetFlagRequest {
        flag: Some(flag),
        ..Default::default()
    }
}

async fn submit(
    client: &mut Client,
    request: &v1::SubmitChangeRequest,
) -> Option<v1::ChangeRequest> {
    AUTHOR.clone_into(&mut client.caller.principal);
    client.roam(50);
    client
        .send(rpc!(ChangeServiceClient, submit_change), request)
        .await
        .0
        .ok()
}

async fn review(
    client: &mut Client,
    change: &Change,
    (verdict, principal): (Verdict, &'static str),
) -> Review {
    principal.clone_into(&mut client.caller.principal);
    client.roam(50);
    client.sleep_between(0, 20).await;
    let request = v1::ReviewChangeRequest {
        name: client.name("changes", &change.id),
        // A cancellation needs none, and then also withdraws a change that was approved and waits for its time.
        etag: change
            .etag
            .clone()
            .filter(|_| verdict != Verdict::Cancel)
            .unwrap_or_default(),
        request_id: client.request_id(),
        ..Default::default()
    };

    let (answer, sends) = match verdict {
        Verdict::Approve => {
            client
                .send(rpc!(ChangeServiceClient, approve_change), &request)
                .await
        }
        Verdict::Reject => {
            client
                .send(rpc!(ChangeServiceClient, reject_change), &request)
                .await
        }
        Verdict::Cancel => {
            client
                .send(rpc!(ChangeServiceClient, cancel_change), &request)
                .await
        }
    };

    if sends > 1 {
        client.recorder.count(counter::CHANGE_RETRIED);
    }
    let outcome = match answer {
        Answer::Ok(_) => Outcome::Acknowledged,
        // A node that lags says this without asking the leader, so another attempt may have succeeded.
        Answer::Refused(code) if code == "NOT_FOUND" => Outcome::Unknown,
        Answer::Refused(_) => Outcome::Rejected,
        Answer::Unknown(_) => Outcome::Unknown,
    };

    Review {
        verdict,
        principal,
        outcome,
    }
}

impl Workload {
    async fn run(&mut self) -> Option<()> {
        for flag in FLAGS {
            self.first.create_flag(flag, &[]).await?;
        }
        self.create_team().await?;
        let request = v1::SetChangePolicyRequest {
            parent: names::environment(ENVIRONMENT),
            policy: Some(v1::ChangePolicy {
                require_approval: true,
            }),
            request_id: self.first.request_id(),
            ..Default::default()
        };

        self.first
            .require(rpc!(ChangeServiceClient, set_change_policy), &request)
            .await?;
        while !self.first.reached(Stage::Closing) && self.seen.changes.len() < CHANGES_MAX {
            self.first.sleep_between(100, 900).await;
            let mut change = self.submit().await;

            // The others stay pending to the end.
            if change.etag.is_some() && self.first.rng.percent(90) {
                self.review(&mut change).await;
            }
            self.seen.changes.push(change);
            if self.first.rng.percent(10) {
                self.write_directly().await;
            }
        }

        while !self.first.reached(Stage::Closing) {
            self.first.sleep_between(500, 500).await;
        }
        self.read_final_state().await
    }

    async fn create_team(&mut self) -> Option<()> {
        let client = &mut self.first;
        let reviewers = vec!["reviewer-1".to_owned()];
        let team = v1::Team {
            name: "teams/payments".to_owned(),
            reviewers,
            require_reviewer: true,
            ..Default::default()
        };

        let request = v1::SetTeamRequest {
            team: Some(team),
            request_id: client.request_id(),
            ..Default::default()
        };

        client
            .require(rpc!(TeamServiceClient, set_team), &request)
            .await?;
        let request = v1::AssignTeamRequest {
            team: "payments".to_owned(),
            flags: TEAM_FLAGS.map(str::to_owned).into(),
            request_id: client.request_id(),
            ..Default::default()
        };

        client
            .require(rpc!(TeamServiceClient, assign_team), &request)
            .await
            .map(drop)
    }

    async fn submit(&mut self) -> Change {
        let client = &mut self.first;
        let id = format!("change-{}", self.seen.changes.len());
        let start = client.rng.between(0, 7) as usize;
        let count = client.rng.between(1, 3) as usize;
        let flags: Vec<_> = FLAGS.into_iter().cycle().skip(start).take(count).collect();
        let mut due_ms = None;
        if client.rng.percent(40) && !client.reached(Stage::Healed) {
            let delay_ms = client.rng.between(800, MAX_DELAY_MS) as i64;
            due_ms = client.log_time_ms().await.map(|now_ms| now_ms + delay_ms);
        }

        let operations = flags.iter().map(|flag| v1::AskStep {
            request: Some(v1::ask_step::Request::SetFlag(marked_write(
                client, flag, &id,
            ))),
            ..Default::default()
        });

        let change = v1::ChangeRequest {
            name: client.name("changes", &id),
            reason: "simulated".to_owned(),
            operations: operations.collect(),
            apply_time: due_ms.map(timestamp),
            ..Default::default()
        };

        let request = v1::SubmitChangeRequest {
            change: Some(change),
            request_id: client.request_id(),
            ..Default::default()
        };

        let stored = if client.rng.percent(25) {
            let (one, other) =
                tokio::join!(submit(client, &request), submit(&mut self.second, &request));
            one.or(other)
        } else {
            submit(client, &request).await
        };

        Change {
            id,
            flags,
            due_ms,
            etag: stored.map(|stored| stored.etag),
            ..Change::default()
        }
    }

    async fn review(&mut self, change: &mut Change) {
        let [one, other] = REVIEWERS;
        let approve = (Verdict::Approve, one);
        let reject = (Verdict::Reject, other);
        let cancel = (Verdict::Cancel, AUTHOR);
        if self.first.rng.percent(30) {
            let principal = if self.first.rng.percent(70) {
                AUTHOR
            } else {
                AGENT
            };

            let review = review(&mut self.first, change, (Verdict::Approve, principal)).await;
            change.reviews.push(review);
        }

        if change.has_team() && self.first.rng.percent(40) {
            let review = review(&mut self.first, change, (Verdict::Approve, other)).await;
            if review.outcome == Outcome::Rejected {
                self.first.recorder.count(counter::TEAM_REFUSED);
            }
            change.reviews.push(review);
        }

        let (first, second, is_race) = match self.first.rng.between(0, 9) {
            0..=3 => (approve, None, false),
            4 => (reject, Some(approve), false),
            5 => (cancel, Some(approve), false),
            6 => (approve, Some(cancel), false),
            7 => (approve, Some((Verdict::Approve, other)), true),
            8 => (approve, Some(reject), true),
            _ => (approve, Some(cancel), true),
        };

        let reviews = match second {
            None => vec![review(&mut self.first, change, first).await],
            Some(second) if is_race => {
                self.first.recorder.count(counter::CHANGE_RACED);
                let (first, second) = tokio::join!(
                    review(&mut self.first, change, first),
                    review(&mut self.second, change, second)
                );

                vec![first, second]
            }
            Some(second) => {
                let first = review(&mut self.first, change, first).await;

                // A cancellation then also comes close to a timed change's time.
                self.second
                    .sleep_between(0, if change.due_ms.is_some() { 2_500 } else { 0 })
                    .await;
                vec![first, review(&mut self.second, change, second).await]
            }
        };

        change.reviews.extend(reviews);
    }

    async fn write_directly(&mut self) {
        let client = &mut self.first;
        AUTHOR.clone_into(&mut client.caller.principal);
        let flag = client.rng.pick(&FLAGS).copied().unwrap_or_default();
        let request = v1::SetFlagRequest {
            request_id: client.request_id(),
            ..marked_write(client, flag, "direct")
        };
        let (answer, _) = client
            .send(rpc!(FlagServiceClient, set_flag), &request)
            .await;
        self.seen.direct_writes.push(answer.ok().is_some());
    }

    async fn read_final_state(&mut self) -> Option<()> {
        let client = &mut self.first;
        self.seen.end_ms = client.log_time_ms().await.unwrap_or(0);
        let parent = names::environment(ENVIRONMENT);
        let request = v1::ListChangesRequest {
            parent,
            page_size: 100,
            ..Default::default()
        };

        let stored = client
            .require(rpc!(ChangeServiceClient, list_changes), &request)
            .await?
            .changes;

        for change in &mut self.seen.changes {
            let name = client.name("changes", &change.id);
            change.state = stored
                .iter()
                .find(|stored| stored.name == name)
                .map(v1::ChangeRequest::state);

            match change.state {
                Some(State::Applied) if change.due_ms.is_some() => {
                    client.recorder.count(counter::CHANGE_TIMED)
                }
                Some(State::Applied) if change.flags.len() > 1 => {
                    client.recorder.count(counter::CHANGE_APPLIED)
                }
                Some(State::Rejected | State::Cancelled) => {
                    client.recorder.count(counter::CHANGE_WITHDRAWN)
                }
                _ => {}
            }
        }

        for flag in FLAGS {
            for version in client.versions(flag).await? {
                let mark = version
                    .definition
                    .as_ref()
                    .and_then(|flag| flag.variants.get(CONTROL));

                match self
                    .seen
                    .changes
                    .iter_mut()
                    .find(|change| mark == Some(&text(&change.id)))
                {
                    Some(change) => change.writes.push(Write {
                        flag,
                        time_ms: version.time.as_ref().map_or(0, unix_ms),
                    }),
                    None => self.seen.stray_writes.push(format!("{flag}: {version:?}")),
                }
            }
        }

        Some(())
    }
}
