//! Implied exposures: an evaluation that shows an arm tells the log that the unit saw it, once.
//!
//! ```text
//!   Evaluate ── imply() ──> known? pending? ── no ──> queue (bounded) ──> batches, <= 512, 5-20 ms ─> log
//!                 │                            full: lost, counted                     │
//!                 '-- never waits                    known <── committed ──────────────┘
//! ```
//!
//! The cache is exact: an entry says (experiment, generation, arm, unit) was committed, so a repeat may be dropped
//! without an event ever being missed. It is entered only then; what merely waits stands in `pending`, so that a burst of
//! evaluations of one unit sends one event. A batch without an answer is sent again under the same sequence, which the log
//! answers once. Nothing here ever makes an evaluation wait: a full queue loses the exposure and says so, to the doctor and,
//! with the next batch, to the log, where the experiment's owner must know how much its denominators lack.

use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use featureops_actors::supervisor::idle;
use featureops_cluster::environment::BoxFuture;
use featureops_proto::internal::backoff::Backoff;
use featureops_proto::internal::units::WEEK_MINUTES;
use featureops_proto::log::{
    Batch, BatchReply, CovariateFact, ExposureFact, HeldOutFact, HoldoutSlotFact, LinkFact,
    LostExposures,
};
use featureops_proto::v1::{ContextExposure, Verdict};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::concurrent::RecentHashes;
use crate::limits::{EXPOSURE_BATCH_MAX, EXPOSURE_BATCHES_MAX};
use crate::observation::Observation;
use crate::refusal::Failure;

/// How long an exposure waits for others to share its batch, unless the node is busy.
pub const BATCH_WAIT: Duration = Duration::from_millis(5);
/// A batch with this many exposures shows that the node is busy.
/// It then waits longer for more, so that the log gets fewer entries.
const BUSY_BATCH: usize = 64;
const BUSY_BATCH_WAIT: Duration = Duration::from_millis(20);
const GATHER_INTERVAL: Duration = Duration::from_millis(1);
/// The waits before a batch is sent again.
const RETRY: Backoff = Backoff::from_millis(50, 2_000);
/// The cache of known exposures is split into this many parts, each with its own lock.
const SHARDS: usize = 16;
const REPEATS_PER_SHARD: usize = 2_048;

/// What makes an exposure distinct: a user, a variant and an experiment's generation. Each is recorded once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Exposed {
    /// The experiment's number in the cluster.
    pub experiment: u32,
    /// The experiment's current generation, from 1 to 32.
    pub generation: u32,
    /// The variant's position in the experiment.
    pub arm: u16,
    /// The keyed hash of the user's id.
    pub unit_hash: u64,
}

impl Exposed {
    fn packed(self) -> u128 {
        let head = u64::from(self.experiment) << 32
            | u64::from(self.generation & 0xffff) << 16
            | u64::from(self.arm);
        u128::from(head) << 64 | u128::from(self.unit_hash)
    }
}

/// A hasher that passes its input through.
/// User hashes are uniform already, so hashing them again would only cost time.
#[derive(Default)]
struct Uniform(u64);

impl Hasher for Uniform {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = xxh3_64(bytes);
    }

    fn write_u128(&mut self, packed: u128) {
        self.0 = fingerprint(packed);
    }
}

const fn fingerprint(packed: u128) -> u64 {
    (packed as u64) ^ ((packed >> 64) as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

type Set = HashSet<u128, BuildHasherDefault<Uniform>>;

/// The exposures that this node need not send again: those that the log has recorded, and those on their way. The
/// recorded ones are kept in a newer and an older set. The older set is dropped when the newer one is full, which
/// bounds the memory.
#[derive(Default)]
struct Sets {
    young: Set,
    old: Set,
    pending: Set,
}

struct Shard {
    /// The exposures that were repeated recently. This set needs no lock, so a user's further evaluations can check it
    /// quickly.
    repeated: RecentHashes,
    sets: Mutex<Sets>,
}

impl Shard {
    fn new() -> Self {
        Self {
            repeated: RecentHashes::new(REPEATS_PER_SHARD),
            sets: Mutex::default(),
        }
    }

    /// Notes that the exposure is on its way to the log, unless it is on its way or recorded already. Returns whether
    /// the caller must send it.
    fn claim(&self, exposed: u128, half: usize) -> bool {
        if self.repeated.contains(fingerprint(exposed)) {
            return false;
        }
        let mut sets = self.sets.lock();
        if sets.young.contains(&exposed) {
            self.repeated.insert(fingerprint(exposed));
            return false;
        }
        if sets.old.contains(&exposed) {
            self.enter(&mut sets, exposed, half);
            return false;
        }
        sets.pending.insert(exposed)
    }

    fn enter(&self, sets: &mut Sets, exposed: u128, half: usize) {
        if sets.young.len() >= half {
            self.age(sets);
        }
        sets.young.insert(exposed);
    }

    fn age(&self, sets: &mut Sets) {
        sets.old = std::mem::take(&mut sets.young);
        self.repeated.clear();
    }
}

struct Waiting {
    environment: Arc<str>,
    exposed: Exposed,
    /// The key under which the cache holds this exposure.
    key: u128,
    implied: Implied,
}

/// A record that an evaluation adds to the Raft log.
pub(crate) enum Implied {
    /// An exposure, with the link from the user's anonymous id if the context has one.
    Exposure(ExposureFact, Option<LinkFact>),
    Link(LinkFact),
    HeldOut(HeldOutFact),
    HoldoutSlot(HoldoutSlotFact),
}

/// What an exposure says about its user, besides the variant that they saw.
#[derive(Debug, Clone, Default)]
pub struct Told {
    /// The user's values for the attributes by which the result is broken down, such as the country.
    pub dimensions: Vec<String>,
    /// Values of the experiment's covariates.
    pub covariates: Vec<CovariateFact>,
    /// The probability that the user would get this variant, in hundredths of a percent.
    pub propensity_basis_points: u32,
    /// The attributes that a contextual bandit learns from.
    pub context: Option<ContextExposure>,
}

impl Told {
    pub(crate) fn record(self, exposed: Exposed, minute: u32) -> ExposureFact {
        ExposureFact {
            experiment: exposed.experiment,
            arm: u32::from(exposed.arm),
            unit_hash: exposed.unit_hash,
            minute,
            generation: exposed.generation,
            dimensions: self.dimensions,
            covariates: self.covariates,
            propensity_basis_points: self.propensity_basis_points,
            context: self.context,
            ..ExposureFact::default()
        }
    }
}

/// Writes batches of exposures to the Raft log.
pub trait FactLog: Send + Sync + 'static {
    /// Proposes the batch, and waits until the state machine has applied it.
    fn record(&self, batch: Batch) -> BoxFuture<'static, Result<BatchReply, Failure>>;
}

/// The queue that evaluations put their exposures in.
pub struct Exposures {
    shards: Vec<Shard>,
    half: usize,
    /// The number of the week in which the newest exposure was queued.
    week: AtomicU32,
    queue: mpsc::Sender<Waiting>,
    waiting: AtomicUsize,
    idle: watch::Sender<bool>,
    /// For each experiment, the number of dropped exposures that the log has not been told about yet. The next batch
    /// reports them, so that the result can warn of the loss.
    untold: Mutex<BTreeMap<u32, u64>>,
    /// The error code with which the log refused the newest batch. It is empty if the batch was accepted.
    refused: Mutex<String>,
    /// How many users have been erased. If this rises while a batch is on its way, the batch's users are not cached as
    /// recorded, because one of them may have been erased.
    forgotten: AtomicU64,
    /// The id of the key with which the user ids were hashed.
    unit_key_id: AtomicU64,
    observation: Arc<Observation>,
}

/// What became of a queued exposure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    /// The log has recorded the user in this variant.
    Held,
    /// The log did not count the exposure, and has recorded why.
    Judged,
    /// The exposure came too late to count: the experiment was stopped, killed or resumed in the meantime.
    Closed,
    /// It never reached the log.
    Dropped,
}

/// The background task that moves queued exposures into the log. Someone must run it until it ends.
pub struct Sender {
    exposures: Arc<Exposures>,
    queue: mpsc::Receiver<Waiting>,
    log: Arc<dyn FactLog>,
    producer: String,
    // These outlive a run, so that a restart loses no exposure and repeats no sequence.
    sequence: u64,
    gathered: Vec<Waiting>,
    in_flight: JoinSet<()>,
}

impl Exposures {
    /// Creates the queue. It holds up to `queue_max` exposures that wait for the log, and remembers up to `cache_max`
    /// that are already recorded.
    #[must_use]
    pub fn new(
        cache_max: usize,
        queue_max: usize,
        producer: String,
        unit_key_id: u64,
        log: Arc<dyn FactLog>,
        observation: Arc<Observation>,
    ) -> (Arc<Self>, Sender) {
        let (sender, receiver) = mpsc::channel(queue_max.max(1));
        let exposures = Arc::new(Self {
            shards: (0..SHARDS).map(|_| Shard::new()).collect(),
            half: (cache_max / SHARDS / 2).max(1),
            week: AtomicU32::new(0),
            queue: sender,
            waiting: AtomicUsize::new(0),
            idle: watch::Sender::new(true),
            untold: Mutex::default(),
            refused: Mutex::default(),
            forgotten: AtomicU64::new(0),
            unit_key_id: AtomicU64::new(unit_key_id),
            observation,
        });

        let gathered = Vec::new();
        let in_flight = JoinSet::new();
        let sender = Sender {
            exposures: Arc::clone(&exposures),
            queue: receiver,
            log,
            producer,
            sequence: 0,
            gathered,
            in_flight,
        };

        (exposures, sender)
    }

    /// Sets the id of the hashing key, for a node that received the key after it started.
    /// It must precede the first exposure.
    pub fn keyed(&self, unit_key_id: u64) {
        self.unit_key_id.store(unit_key_id, Ordering::Relaxed);
    }

    /// Queues an exposure unless it is already known. `told` supplies the user's dimensions and covariates.
    /// It never waits.
    pub fn imply(
        &self,
        environment: &str,
        exposed: Exposed,
        minute: u32,
        told: impl FnOnce() -> Told,
    ) {
        self.imply_with(environment, exposed, 0, || {
            Implied::Exposure(told().record(exposed, minute), None)
        });
    }

    /// Queues an exposure or a sign-in link for the log, unless it was already recorded. `other` is a hash of any
    /// further ids in the record, so that a second link of the same user is not taken for a repeat.
    pub(crate) fn imply_with(
        &self,
        environment: &str,
        exposed: Exposed,
        other: u64,
        implied: impl FnOnce() -> Implied,
    ) {
        let key = exposed.packed() ^ u128::from(other) << 64;
        if !self
            .shard(exposed.unit_hash)
            .is_some_and(|shard| shard.claim(key, self.half))
        {
            return;
        }

        self.observation
            .exposures_implied
            .fetch_add(u64::from(exposed.generation != 0), Ordering::Relaxed);
        self.waiting.fetch_add(1, Ordering::AcqRel);
        let waiting = Waiting {
            environment: environment.into(),
            exposed,
            key,
            implied: implied(),
        };

        if let Implied::Exposure(fact, _) = &waiting.implied {
            self.age_to(fact.minute / WEEK_MINUTES);
        }
        if self.queue.try_send(waiting).is_err() {
            self.settle((exposed, key), End::Dropped);
        }
    }

    fn age_to(&self, week: u32) {
        if week > self.week.load(Ordering::Relaxed)
            && week > self.week.fetch_max(week, Ordering::Relaxed)
        {
            self.shards
                .iter()
                .for_each(|shard| shard.age(&mut shard.sets.lock()));
        }
    }

    /// Forgets an erased user, so that their next exposure is recorded again.
    pub fn forget(&self, unit_hash: u64) {
        self.forgotten.fetch_add(1, Ordering::AcqRel);
        if let Some(shard) = self.shard(unit_hash) {
            let mut sets = shard.sets.lock();
            sets.young.retain(|packed| *packed as u64 != unit_hash);
            sets.old.retain(|packed| *packed as u64 != unit_hash);
            shard.repeated.clear();
        }
    }

    /// Forgets which exposures are recorded, so that each active user's exposure is sent once more. It is called after
    /// a snapshot was installed, because users may have been erased in that snapshot.
    pub fn forget_all(&self) {
        self.forgotten.fetch_add(1, Ordering::AcqRel);
        for shard in &self.shards {
            let mut sets = shard.sets.lock();
            sets.young = Set::default();
            sets.old = Set::default();
            shard.repeated.clear();
        }
    }

    /// The number of exposures that wait to be written to the log.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.waiting.load(Ordering::Acquire)
    }

    /// The error code with which the log refused the newest batch. It is empty if the batch was accepted.
    #[must_use]
    pub fn refused(&self) -> String {
        self.refused.lock().clone()
    }

    /// Waits until the queue is empty or the timeout passes. Returns whether the queue is empty.
    pub async fn flush(&self, timeout: Duration) -> bool {
        let mut idle = self.idle.subscribe();
        let drained = async { while self.waiting() > 0 && idle.changed().await.is_ok() {} };
        tokio::time::timeout(timeout, drained).await.is_ok()
    }

    fn owe(&self, experiment: u32, count: u64) {
        let mut untold = self.untold.lock();
        let owed = untold.entry(experiment).or_default();
        *owed = owed.saturating_add(count);
    }

    fn shard(&self, unit_hash: u64) -> Option<&Shard> {
        // High bits: the sets use the low ones.
        self.shards.get((unit_hash >> 60) as usize % SHARDS)
    }

    fn settle(&self, (exposed, key): (Exposed, u128), end: End) {
        if let Some(shard) = self.shard(exposed.unit_hash) {
            let mut sets = shard.sets.lock();
            sets.pending.remove(&key);
            if end == End::Held {
                shard.enter(&mut sets, key, self.half);
            }
        }
        if end == End::Dropped && exposed.generation != 0 {
            self.owe(exposed.experiment, 1);
        }
        if matches!(end, End::Judged | End::Dropped) {
            self.observation
                .exposures_lost
                .fetch_add(1, Ordering::Relaxed);
        }
        if self.waiting.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.idle.send_replace(true);
        }
    }
}

impl Sender {
    /// Sends queued exposures to the log, until the queue has been dropped.
    pub async fn run(mut self) {
        self.resume().await;
    }

    /// Sends queued exposures to the log. If an earlier call was interrupted, this one first finishes that call's
    /// batch.
    pub(crate) async fn resume(&mut self) {
        while !self.gathered.is_empty() || self.gather().await {
            // One environment a batch; the rest of the round follows with the next sequence.
            self.gathered
                .sort_by(|one, two| one.environment.cmp(&two.environment));
            while let Some(environment) = self
                .gathered
                .first()
                .map(|first| Arc::clone(&first.environment))
            {
                while self.in_flight.len() >= EXPOSURE_BATCHES_MAX {
                    idle(self.in_flight.join_next()).await;
                }
                let count = self
                    .gathered
                    .partition_point(|waiting| waiting.environment == environment);
                self.sequence = self.sequence.saturating_add(1);
                let batch =
                    self.batch(&environment, self.sequence, self.gathered.split_at(count).0);
                let exposed = self
                    .gathered
                    .drain(..count)
                    .map(|waiting| (waiting.exposed, waiting.key))
                    .collect();

                self.in_flight.spawn(send(
                    Arc::clone(&self.exposures),
                    Arc::clone(&self.log),
                    batch,
                    exposed,
                ));
            }

            while self.in_flight.try_join_next().is_some() {}
        }
    }

    async fn gather(&mut self) -> bool {
        let gathered = &mut self.gathered;
        if idle(self.queue.recv_many(gathered, EXPOSURE_BATCH_MAX)).await == 0 {
            return false;
        }
        let began = Instant::now();
        let wait = |gathered: usize| {
            if gathered < BUSY_BATCH {
                BATCH_WAIT
            } else {
                BUSY_BATCH_WAIT
            }
        };

        while gathered.len() < EXPOSURE_BATCH_MAX && began.elapsed() < wait(gathered.len()) {
            // Waiting on the queue instead would wake this task for every exposure.
            tokio::time::sleep(GATHER_INTERVAL).await;
            let room = EXPOSURE_BATCH_MAX - gathered.len();
            gathered.extend(std::iter::from_fn(|| self.queue.try_recv().ok()).take(room));
        }

        true
    }

    fn batch(&self, environment: &str, sequence: u64, chunk: &[Waiting]) -> Batch {
        let mut batch = Batch {
            environment: environment.to_owned(),
            producer: self.producer.clone(),
            sequence,
            unit_key_id: self.exposures.unit_key_id.load(Ordering::Relaxed),
            lost: std::mem::take(&mut *self.exposures.untold.lock())
                .into_iter()
                .map(|(experiment, count)| LostExposures { experiment, count })
                .collect(),
            ..Batch::default()
        };

        for (index, waiting) in (0u32..).zip(chunk) {
            match &waiting.implied {
                Implied::Exposure(record, link) => {
                    batch.links.extend(*link);
                    batch.exposures.push(ExposureFact {
                        index,
                        ..record.clone()
                    });
                }
                Implied::Link(link) => batch.links.push(*link),
                Implied::HeldOut(held) => batch.held_out.push(held.clone()),
                Implied::HoldoutSlot(slot) => batch.holdout_slots.push(slot.clone()),
            }
        }

        batch.content_hash = xxh3_64(&batch.encode_to_vec());
        batch
    }
}

/// Turns the log's answer about an exposure into what the cache must do. Unless the log has recorded the user in this
/// variant, the user's next evaluation may queue the exposure again.
fn end_of(verdict: Verdict) -> End {
    match verdict {
        Verdict::Counted | Verdict::Repeated | Verdict::CrossedTwice | Verdict::Thinned => {
            End::Held
        }
        Verdict::NotRunning
        | Verdict::ExpiredReceipt
        | Verdict::EnrollmentClosed
        | Verdict::Stored
        | Verdict::AfterStop => End::Closed,
        _ => End::Judged,
    }
}

/// Sends one batch until the log answers. Every attempt has the same sequence number, so the batch counts once.
async fn send(
    exposures: Arc<Exposures>,
    log: Arc<dyn FactLog>,
    batch: Batch,
    exposed: Vec<(Exposed, u128)>,
) {
    let mut backoff = RETRY;
    loop {
        let forgotten = exposures.forgotten.load(Ordering::Acquire);
        match log.record(batch.clone()).await {
            Ok(reply) => {
                // A unit that was erased while the answer was on its way must not come in as known.
                let known = exposures.forgotten.load(Ordering::Acquire) == forgotten;
                *exposures.refused.lock() = reply
                    .refusal
                    .as_ref()
                    .map_or_else(String::new, |refusal| refusal.code.clone());

                if let Some(refusal) = &reply.refusal {
                    tracing::warn!(
                        code = refusal.code,
                        message = refusal.message,
                        "automatic exposures were rejected"
                    );

                    // The log took nothing of the batch, so what it would have told is owed again.
                    batch
                        .lost
                        .iter()
                        .for_each(|lost| exposures.owe(lost.experiment, lost.count));
                }

                for (index, exposed) in (0u32..).zip(exposed) {
                    let verdict = reply.verdicts.iter().find(|verdict| verdict.index == index);
                    let verdict = verdict.map_or(Verdict::Counted, |verdict| verdict.verdict());
                    exposures
                        .observation
                        .judged(verdict.into(), u64::from(exposed.0.generation != 0));
                    let end = match end_of(verdict) {
                        _ if reply.refusal.is_some() => End::Dropped,
                        End::Held if !known => End::Closed,
                        end => end,
                    };

                    exposures.settle(exposed, end);
                }

                return;
            }
            Err(failure) => {
                tracing::debug!(
                    ?failure,
                    sequence = batch.sequence,
                    "retrying automatic exposures"
                );

                tokio::time::sleep(backoff.next_wait()).await;
            }
        }
    }
}

#[cfg(test)]
mod tests;
