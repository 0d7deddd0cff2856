//! An experiment's optimizer: feeds events to the decision logic and proposes its decisions.
//!
//! Everything it must know is in the view, so it may crash at any line. A pending decision is then unknown, and the next
//! run learns from its first view whether it was applied.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use featureops_decision::chance::Chance;
use featureops_decision::owner::{Action, Event};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;

use crate::mind::Mind;
use crate::ports::{Answer, Ports, Proposal, Submission, chance_of};
use crate::supervisor::{Task, crash, idle};

/// How long the actor waits for the log to answer a decision. After that, it treats the decision's fate as unknown.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait before an unanswered decision is submitted again, so that the actor does not spin while the cluster
/// has no quorum.
const REPEAT_PAUSE: Duration = Duration::from_millis(250);
const STEP_DEADLINE: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(crate) struct Notices {
    pending: AtomicBool,
    wake: Notify,
}

impl Notices {
    /// Tells the experiment's actor that there are new data. Returns false if the actor had not yet picked up the
    /// previous notice.
    pub(crate) fn send(&self) -> bool {
        let is_first = !self.pending.swap(true, Ordering::AcqRel);
        if is_first {
            self.wake.notify_one();
        }
        is_first
    }
}

pub(crate) fn task(experiment: u32, epoch: u64, notices: &Arc<Notices>, ports: &Ports) -> Task {
    let shared = (Arc::clone(notices), ports.clone());
    Task::with("optimizer", &shared, move |(notices, ports)| {
        run(experiment, epoch, notices, ports)
    })
    .deadline(STEP_DEADLINE)
}

/// The actor's loop.
/// It waits for newly frozen data or for the log's answer, passes that to the decision logic, and submits the resulting
/// decision.
async fn run(experiment: u32, epoch: u64, notices: Arc<Notices>, ports: Ports) {
    let mut logic = ports.minds.mind(experiment);

    // From the last view. The next step's randomness is derived from them.
    let mut seed = 0;
    let mut last_sequence = 0_u64;
    let mut pending = JoinSet::new();
    notices.wake.notify_one();
    loop {
        let next = async {
            tokio::select! {
                biased;
                Some(Ok(answer)) = pending.join_next() => Some(answer),
                () = notices.wake.notified() => None,
            }
        };

        let event = match idle(next).await {
            Some(answer) => answer,
            None => {
                // Cleared before reading, so that a change during the read sends a new notice.
                notices.pending.store(false, Ordering::Release);

                // A view of another epoch belongs to another owner.
                let view = ports
                    .views
                    .owner_view(experiment)
                    .filter(|view| view.frozen.epoch == epoch);

                let Some(view) = view else { continue };
                seed = view.seed;
                last_sequence = view.frozen.last_sequence;
                Event::Frozen(Box::new(view.frozen))
            }
        };

        let actions;
        (logic, actions) = step(
            &ports,
            logic,
            event,
            chance_of(seed, epoch, last_sequence.saturating_add(1)),
        )
        .await;

        for action in actions {
            match action {
                Action::Submit { stamp, decision } => {
                    let submission = ports.proposer.submit(Proposal {
                        experiment,
                        stamp,
                        decision: *decision,
                    });

                    // The decision logic has given up any earlier proposal.
                    pending = JoinSet::new();
                    pending.spawn(answer(stamp.sequence, submission));
                }
                Action::Note(text) => tracing::info!(experiment, epoch, "{text}"),
            }
        }
    }
}

/// Runs one step of the decision logic on a compute thread. A panic in it crashes this task, which its supervisor restarts.
async fn step(
    ports: &Ports,
    mut logic: Box<dyn Mind>,
    event: Event,
    mut rng: Chance,
) -> (Box<dyn Mind>, Vec<Action>) {
    let now_ms = ports.clock.now_ms();
    let (sender, receiver) = oneshot::channel();
    let work = move || {
        let actions = catch_unwind(AssertUnwindSafe(|| logic.step(event, now_ms, &mut rng)));
        drop(sender.send(actions.map(|actions| (logic, actions))));
    };
    ports.compute.run(Box::new(work)).await;
    let Ok(result) = receiver.await else {
        crash("the step did not finish")
    };
    result.unwrap_or_else(|panic| resume_unwind(panic))
}

/// Waits for the log's answer to a proposal. Without one in time, the outcome counts as unknown.
async fn answer(sequence: u64, submission: Submission) -> Event {
    match tokio::time::timeout(ANSWER_TIMEOUT, submission)
        .await
        .unwrap_or(Answer::Unknown)
    {
        Answer::Accepted => Event::Replied {
            sequence,
            accepted: Ok(()),
        },
        Answer::Refused(code) => Event::Replied {
            sequence,
            accepted: Err(code),
        },
        Answer::Unknown => {
            tokio::time::sleep(REPEAT_PAUSE).await;
            Event::Unanswered { sequence }
        }
    }
}
