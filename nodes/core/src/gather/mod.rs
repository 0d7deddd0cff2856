//! Gathers what each node keeps in memory about its own traffic, so that any node gives the same answer.
//!
//! ```text
//!   Question ──> every member, at once ──> Part, or a Gap ──> Gathered: one sample, and whose traffic it lacks
//! ```
//!
//! Nothing is kept between two questions, so an erased user is in no copy.

pub(crate) mod messages;
mod users;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use featureops_actors::supervisor::idle;
use featureops_cluster::environment::BoxFuture;
use featureops_cluster::peer::relay::RelayReply;
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::timestamp;
use featureops_proto::v1::traffic_gap::Cause;
use featureops_proto::v1::{ContextSample, TrafficGap};
use featureops_state::consequences::{Finding, Gap, GapCause, Kind};
use featureops_text::internal::review::missing_traffic;
use futures_util::future::join_all;
use parking_lot::Mutex;
use prost::Message as _;
use prost::bytes::Bytes;
use tokio::sync::{Semaphore, oneshot};
use tonic::{Code, Status};

use self::messages::Part;
pub use self::messages::{FlagClients, Question, ReportedVariants};
pub use self::users::Evaluated;
pub(crate) use self::users::SentAttributes;
use crate::Core;
use crate::usage::day_of;
use crate::usage::sample::Samples;

const TOPIC: &str = "Traffic";
/// What a question takes on a new connection.
const ROUND_TRIPS: u32 = 3;
/// By this time after a restart, a node has seen its clients' attributes again, and its counts of reports are whole.
const RECENT_MS: i64 = 20 * 60_000;
/// After a node has let a question time out, brief ones leave it out for this long.
const SILENT_MS: u64 = 5_000;
/// The answers that a node prepares at once. Each can take 12 MiB.
const MAX_ANSWERS: usize = 4;

/// How long a question waits for a node, besides the round trips.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Wait {
    /// For a write and its review, or a warning beside another answer.
    Brief,
    /// For an answer that consists of the sample.
    Long,
}

impl Wait {
    const fn timeout(self) -> Duration {
        match self {
            Self::Brief => Duration::from_millis(350),
            Self::Long => Duration::from_secs(3),
        }
    }
}

/// Takes an environment and a flag's key.
type ClientSource = Box<dyn Fn(&str, &str) -> FlagClients + Send + Sync>;

/// What a node needs to ask and to answer.
pub(crate) struct Gatherer {
    /// When this node last lost its memory, in Unix milliseconds. 0 if it never has.
    pub since_ms: AtomicI64,
    clients: OnceLock<ClientSource>,
    /// By node: when it last let a question time out, in monotonic milliseconds.
    silent: Mutex<BTreeMap<u64, u64>>,
    answers: Semaphore,
}

impl Default for Gatherer {
    fn default() -> Self {
        Self {
            since_ms: AtomicI64::new(0),
            clients: OnceLock::new(),
            silent: Mutex::default(),
            answers: Semaphore::new(MAX_ANSWERS),
        }
    }
}

/// Sets what tells of this node's in-process clients.
pub fn set_client_source(core: &Core, source: ClientSource) {
    let _ = core.usage.gatherer.clients.set(source);
}

/// The answers to one question.
#[derive(Clone, Default)]
pub struct Gathered {
    environment: String,
    settings: ContextSample,
    /// By node, so that every node reads them in the same order.
    parts: BTreeMap<u64, Part>,
    unanswered: Vec<Gap>,
    now_ms: i64,
}

impl Gathered {
    /// This node's answer alone.
    #[must_use]
    pub fn local(core: &Core, question: &Question) -> Self {
        Self {
            environment: question.environment.clone(),
            settings: core.usage.samples.settings(&question.environment),
            parts: BTreeMap::from([(core.replica.health().node, own_part(core, question))]),
            unanswered: Vec::new(),
            now_ms: core.clock.unix_ms(),
        }
    }

    pub(crate) fn of_samples(samples: &Samples, question: &Question) -> Self {
        let part = Part {
            days: samples.days(question),
            ..Part::default()
        };
        Self {
            environment: question.environment.clone(),
            settings: samples.settings(&question.environment),
            parts: BTreeMap::from([(0, part)]),
            ..Self::default()
        }
    }

    fn add(&mut self, node: u64, answer: Result<Part, GapCause>) {
        match answer {
            Ok(mut part) => {
                // A node takes up to a second to discard its sample after the settings change.
                let settings = &self.settings;
                part.days
                    .retain(|day| !settings.disabled && day.attributes == settings.attributes);
                self.parts.insert(node, part);
            }
            Err(cause) => self.unanswered.push(Gap { node, cause }),
        }
    }

    /// The environment's settings for its sample.
    #[must_use]
    pub const fn settings(&self) -> &ContextSample {
        &self.settings
    }

    /// What each node knows of the flag's in-process clients.
    pub fn clients(&self) -> impl Iterator<Item = &FlagClients> {
        self.parts.values().filter_map(|part| part.clients.as_ref())
    }

    /// The nodes whose present traffic is missing, so that a warning may be wrong or absent.
    #[must_use]
    pub fn recent_gaps(&self) -> Vec<Gap> {
        self.gaps_since(self.now_ms - RECENT_MS)
    }

    /// The nodes that lack any part of the sampled day, so that their users weigh too little in an estimate.
    #[must_use]
    pub fn gaps(&self) -> Vec<Gap> {
        let day = self.busier_day().unwrap_or(day_of(self.now_ms));
        self.gaps_since((day * DAY_MS).min(self.now_ms - RECENT_MS))
    }

    fn gaps_since(&self, start_ms: i64) -> Vec<Gap> {
        // The only node has a smaller sample after a restart, but no user weighs too little in it.
        if self.parts.len() + self.unanswered.len() < 2 {
            return Vec::new();
        }

        let restarted = self.parts.iter().filter_map(|(node, part)| {
            let since_ms = part.since_ms;
            (since_ms > start_ms.max(0)).then_some(Gap {
                node: *node,
                cause: GapCause::Restarted { since_ms },
            })
        });
        let mut gaps: Vec<Gap> = restarted.chain(self.unanswered.iter().copied()).collect();
        gaps.sort_by_key(|gap| gap.node);
        gaps
    }

    /// The finding that names the recent gaps, if there are any.
    #[must_use]
    pub fn finding(&self) -> Option<Finding> {
        let gaps = self.recent_gaps();
        (!gaps.is_empty()).then(|| Finding {
            subject: featureops_proto::internal::names::environment(&self.environment),
            flag: String::new(),
            kind: Kind::TrafficMissing { gaps },
        })
    }
}

/// Says whose traffic is missing. `None` if nobody's is.
#[must_use]
pub fn gaps_text(gaps: &[Gap]) -> Option<String> {
    missing_traffic(&gap_messages(gaps))
}

/// The gaps as the API has them.
#[must_use]
pub fn gap_messages(gaps: &[Gap]) -> Vec<TrafficGap> {
    let message = |gap: &Gap| {
        let (cause, since_ms) = match gap.cause {
            GapCause::NoAnswer => (Cause::NoAnswer, None),
            GapCause::Restarted { since_ms } => (Cause::Restarted, Some(since_ms)),
        };
        TrafficGap {
            node: gap.node,
            cause: cause.into(),
            sample_start_time: since_ms.map(timestamp),
        }
    };
    gaps.iter().map(message).collect()
}

fn peers(core: &Core) -> Vec<u64> {
    let health = core.replica.health();
    let nodes = health.members.iter().map(|member| member.node);
    nodes.filter(|node| *node != health.node).collect()
}

/// Whether there is another node to ask.
#[must_use]
pub fn has_peers(core: &Core) -> bool {
    !peers(core).is_empty()
}

/// Asks every member. It cannot fail: a node without an answer becomes a gap.
#[inline(never)]
pub fn gather(core: &Core, question: Question, wait: Wait) -> BoxFuture<'_, Gathered> {
    Box::pin(async move {
        let mut gathered = Gathered::local(core, &question);
        let peers = peers(core);
        if peers.is_empty() {
            return gathered;
        }

        let member = core.replica.member();
        let within = wait.timeout() + member.round_trip() * ROUND_TRIPS;
        let mut calls =
            BTreeMap::from_iter(member.ask_others(TOPIC, &question.encode_to_vec(), within));
        let mut parts = Vec::new();
        for node in &peers {
            parts.push(part_of(core, *node, calls.remove(node), wait));
        }

        let answers = idle(join_all(parts)).await;
        for (node, answer) in peers.into_iter().zip(answers) {
            gathered.add(node, answer);
        }
        gathered
    })
}

/// Makes the call, which is `None` while this node's data folder is closed.
async fn part_of(
    core: &Core,
    node: u64,
    call: Option<RelayReply>,
    wait: Wait,
) -> Result<Part, GapCause> {
    let silent = &core.usage.gatherer.silent;
    let is_silent = {
        let now_ms = core.clock.monotonic_ms();
        let mut silent = silent.lock();
        silent.retain(|_, timeout_ms| now_ms < *timeout_ms + SILENT_MS);
        silent.contains_key(&node)
    };
    if is_silent && wait == Wait::Brief {
        return Err(GapCause::NoAnswer);
    }

    match call.ok_or(GapCause::NoAnswer)?.await {
        Ok(bytes) => {
            silent.lock().remove(&node);
            Part::decode(Bytes::from(bytes)).map_err(|_| GapCause::NoAnswer)
        }
        Err(status) => {
            tracing::debug!(
                node,
                error = status.message(),
                "a node did not tell of its traffic"
            );
            if status.code() == Code::DeadlineExceeded {
                silent.lock().insert(node, core.clock.monotonic_ms());
            }
            Err(GapCause::NoAnswer)
        }
    }
}

fn own_part(core: &Core, question: &Question) -> Part {
    let gatherer = &core.usage.gatherer;
    let source = gatherer.clients.get().zip(question.flag.as_ref());
    Part {
        since_ms: gatherer.since_ms.load(Relaxed),
        days: core.usage.samples.days(question),
        clients: source.map(|(source, flag)| source(&question.environment, flag)),
    }
}

async fn answer(core: Weak<Core>, message: Vec<u8>) -> Result<Vec<u8>, Status> {
    let core = core
        .upgrade()
        .ok_or_else(|| Status::unavailable("the node is stopping"))?;
    let question = Question::decode(message.as_slice())
        .map_err(|error| Status::invalid_argument(error.to_string()))?;

    let _permit = core.usage.gatherer.answers.acquire().await;
    let (sender, receiver) = oneshot::channel();
    let shared = Arc::clone(&core);
    let work = move || drop(sender.send(own_part(&shared, &question).encode_to_vec()));
    core.compute.run(Box::new(work)).await;
    receiver
        .await
        .map_err(|_| Status::internal("the answer crashed; see the node's log"))
}

/// Lets this node answer the others, until its data folder is reopened.
pub(crate) fn answer_peers(core: &Arc<Core>) {
    let weak = Arc::downgrade(core);
    let handler = move |message: Vec<u8>| -> RelayReply { Box::pin(answer(weak.clone(), message)) };
    core.replica
        .member()
        .set_question_handler(TOPIC, Arc::new(handler));
}
