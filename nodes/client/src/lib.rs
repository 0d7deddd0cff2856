//! Sends exposures and outcomes to a node in batches. Each event counts at most once, and its result is
//! reported.
//!
//! ```text
//!   Facts::send ── never waits ──> [bounded queue] ──> gather: by size, by time ──> batch n ──> node
//!        │ full: the event is returned                      unanswered: the same n again, later ──┘
//!        v                                                  answered: each event's result, to the callback
//! ```
//!
//! A batch is identified by its producer and a consecutive sequence number. An unanswered batch may or may
//! not have counted, and resending it with the same id counts it once. Each [`Facts`] is its own producer,
//! with a random suffix in its name, so nothing needs to persist across restarts. Events that are unanswered
//! when the process ends are lost or counted, but never counted twice.
//!
//! # Compatibility
//!
//! The types in [`v1`] are generated from the API's `.proto` files. A compatible release may add fields to a
//! message, and variants to an enum or a `oneof`. To keep compiling, build messages with
//! `..Default::default()`, destructure them with `..`, and give every `match` on an enum a wildcard arm:
//!
//! ```
//! use featureops_client::v1::{Outcome, Verdict};
//!
//! let purchase = Outcome { metric: "purchase".into(), unit: "user-1".into(), ..Default::default() };
//!
//! fn label(verdict: Verdict) -> &'static str {
//!     match verdict {
//!         Verdict::Counted => "counted",
//!         Verdict::Waiting => "waiting for its exposure",
//!         _ => "not counted",
//!     }
//! }
//! ```

#![forbid(unsafe_code)]

mod connection;
mod flags;
mod sender;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The messages of the API.
pub use featureops_proto::v1;
use featureops_proto::v1::{Exposure, Outcome, Verdict};
pub use flags::{Context, Flags};
use sender::{Item, Sender};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Uri;

mod rpc {
    #![allow(clippy::all, clippy::pedantic, missing_docs)]
    tonic::include_proto!("featureops.v1");
}

/// The most events that a node accepts in one batch.
pub const BATCH_EVENTS_MAX: usize = 4_096;

/// How events are sent. The defaults suit a service.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The node, as `http://127.0.0.1:7400`.
    pub url: String,
    /// The environment's id, as `production`.
    pub environment: String,
    /// The producer's name. A random suffix is added.
    pub producer: String,
    /// Events of a batch, 1 to 4,096.
    pub batch_events: usize,
    /// Encoded bytes of a batch, at most; a single longer event is a batch of its own.
    pub batch_bytes: usize,
    /// The longest that an event waits for a batch to fill.
    pub linger: Duration,
    /// Events that wait, beyond those in flight.
    pub queue_events: usize,
    /// Batches in flight.
    pub batches_in_flight: usize,
    /// Time for one attempt.
    pub timeout: Duration,
    /// First and longest pause before an unanswered batch is sent again.
    pub backoff: (Duration, Duration),
    /// The access token, if the node requires one. It needs the role `track`.
    pub token: Option<Token>,
    /// Sends the token even over plain `http` to another machine, where it can be intercepted.
    pub insecure_token: bool,
    /// The PEM certificate of the authority that signed an `https` node's certificate.
    pub ca_certificate: Option<String>,
}

/// An access token. `Debug` does not print it.
#[derive(Clone, PartialEq, Eq)]
pub struct Token(String);

impl From<&str> for Token {
    fn from(text: &str) -> Self {
        Self(text.trim().to_owned())
    }
}

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Token(..)")
    }
}

impl Token {
    /// The authorization header's value; `None` if the token is not a valid header.
    fn bearer(&self) -> Option<MetadataValue<Ascii>> {
        let mut value: MetadataValue<Ascii> = format!("Bearer {}", self.0).parse().ok()?;
        value.set_sensitive(true);
        Some(value)
    }
}

impl Settings {
    /// The defaults, for a node, an environment and a producer.
    #[must_use]
    pub fn new(
        url: impl Into<String>,
        environment: impl Into<String>,
        producer: impl Into<String>,
    ) -> Self {
        Self {
            url: url.into(),
            environment: environment.into(),
            producer: producer.into(),
            batch_events: 256,
            batch_bytes: 1 << 20,
            linger: Duration::from_millis(50),
            queue_events: 8_192,
            batches_in_flight: 4,
            timeout: Duration::from_secs(10),
            backoff: (Duration::from_millis(50), Duration::from_secs(5)),
            token: None,
            insecure_token: false,
            ca_certificate: None,
        }
    }
}

/// Whether requests to this URI cross a network unencrypted.
fn is_open_way(uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default();
    let host = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'))
        .unwrap_or(host);
    let is_near = host == "localhost"
        || host
            .parse::<std::net::IpAddr>()
            .is_ok_and(|ip| ip.is_loopback());
    uri.scheme_str() != Some("https") && !is_near
}

/// One event.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// A user was shown an arm. A single evaluation implies its own exposure; only bulk evaluations need one.
    Exposure(Exposure),
    /// A metric event.
    Outcome(Outcome),
}

impl Event {
    /// An outcome of the evaluation that gave `receipt`: it joins that experiment and arm.
    #[must_use]
    pub fn outcome_of(metric: &str, unit: &str, receipt: &str, value: f64) -> Self {
        Self::Outcome(Outcome {
            metric: metric.to_owned(),
            unit: unit.to_owned(),
            receipt: receipt.to_owned(),
            id: String::new(),
            value: Some(value),
            ..Outcome::default()
        })
    }
}

/// The result of an accepted event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fate {
    /// The node answered.
    Told {
        /// `COUNTED`, or why not.
        verdict: Verdict,
        /// Details about the verdict.
        detail: String,
    },
    /// The node rejected the batch permanently, and none of it counted.
    Refused(String),
    /// The client closed before the batch was answered, so it may or may not have counted.
    Unanswered,
}

/// A callback with each accepted event's result. It runs on the sending task, so keep it short. A panic is
/// counted in [`Counts::unheard`] and does not affect later events.
pub type Hear = Box<dyn Fn(&Event, &Fate) + Send + Sync>;

/// Why an event was not accepted. The event is returned.
#[derive(Debug, Clone, PartialEq)]
pub enum NotTaken {
    /// The queue is full, because the node is slow or unreachable.
    Full(Box<Event>),
    /// The client was closed.
    Closed(Box<Event>),
}

/// Why a client could not be created.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadSettings(String);

#[derive(Default)]
struct Counters {
    taken: AtomicU64,
    dropped: AtomicU64,
    counted: AtomicU64,
    not_counted: AtomicU64,
    refused: AtomicU64,
    unanswered: AtomicU64,
    repeats: AtomicU64,
    unheard: AtomicU64,
}

/// A client's counters. `taken` is the sum of the four results and the events still pending.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Events that were accepted.
    pub taken: u64,
    /// Events that were handed back because the queue was full.
    pub dropped: u64,
    /// Events with the verdict `COUNTED`, or `WAITING`: held for their exposure.
    pub counted: u64,
    /// Events with any other verdict.
    pub not_counted: u64,
    /// Events of batches that were refused for good.
    pub refused: u64,
    /// Events without an answer when the client ended.
    pub unanswered: u64,
    /// Retries.
    pub repeats: u64,
    /// Events for which the [`Hear`] callback panicked.
    pub unheard: u64,
}

impl Counters {
    fn add(counter: &AtomicU64, count: usize) {
        counter.fetch_add(count as u64, Ordering::Relaxed);
    }

    fn read(&self) -> Counts {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Counts {
            taken: read(&self.taken),
            dropped: read(&self.dropped),
            counted: read(&self.counted),
            not_counted: read(&self.not_counted),
            refused: read(&self.refused),
            unanswered: read(&self.unanswered),
            repeats: read(&self.repeats),
            unheard: read(&self.unheard),
        }
    }
}

/// Sends events from a background task. If it is dropped without [`Facts::close`], accepted events are still
/// sent while the runtime runs.
pub struct Facts {
    queue: mpsc::Sender<Item>,
    counters: Arc<Counters>,
    ending: Arc<watch::Sender<bool>>,
    sending: JoinHandle<()>,
}

impl Facts {
    /// Starts sending on the current runtime. The node need not be running yet. `hear` gets each event's
    /// result.
    ///
    /// # Errors
    /// A setting is out of range, or the operating system provides no randomness for the producer's name.
    pub fn start(settings: Settings, hear: Hear) -> Result<Self, BadSettings> {
        let bad = |what: &str, value: String, hint: &str| {
            Err(BadSettings(format!("{what}: '{value}' {hint}")))
        };
        if !(1..=BATCH_EVENTS_MAX).contains(&settings.batch_events) {
            return bad(
                "batch_events",
                settings.batch_events.to_string(),
                "must be 1 to 4,096",
            );
        }

        if settings.queue_events == 0
            || settings.batches_in_flight == 0
            || settings.batches_in_flight > 64
        {
            let value = format!("{}, {}", settings.queue_events, settings.batches_in_flight);
            return bad(
                "queue_events, batches_in_flight",
                value,
                "must be 1 or more, and 1 to 64",
            );
        }

        if settings.producer.is_empty() || settings.producer.len() > 100 {
            return bad(
                "producer",
                settings.producer.clone(),
                "must have 1 to 100 bytes",
            );
        }

        let (channel, bearer) = connection::connect(&settings)?;
        let random = random().map_err(BadSettings)?;
        let (queue, items) = mpsc::channel(settings.queue_events);
        let counters = Arc::new(Counters::default());
        let ending = Arc::new(watch::Sender::new(false));
        let sender = Sender::new(
            settings,
            channel,
            bearer,
            random,
            hear,
            Arc::clone(&counters),
            Arc::clone(&ending),
        );

        let sending = tokio::spawn(sender.run(items));
        Ok(Self {
            queue,
            counters,
            ending,
            sending,
        })
    }

    /// Queues an event without waiting.
    ///
    /// # Errors
    /// It was not accepted, and is returned.
    pub fn send(&self, event: Event) -> Result<(), NotTaken> {
        match self.queue.try_send(Item::Event(event)) {
            Ok(()) => {
                Counters::add(&self.counters.taken, 1);
                Ok(())
            }
            Err(mpsc::error::TrySendError::Full(Item::Event(event))) => {
                Counters::add(&self.counters.dropped, 1);
                Err(NotTaken::Full(Box::new(event)))
            }
            Err(mpsc::error::TrySendError::Closed(Item::Event(event))) => {
                Err(NotTaken::Closed(Box::new(event)))
            }
            // Only events are sent here.
            Err(_) => Ok(()),
        }
    }

    /// Queues an event, waiting for space instead of dropping it.
    ///
    /// # Errors
    /// The client was closed; the event is returned.
    pub async fn send_when_room(&self, event: Event) -> Result<(), NotTaken> {
        match self.queue.reserve().await {
            Ok(place) => {
                place.send(Item::Event(event));
                Counters::add(&self.counters.taken, 1);
                Ok(())
            }
            Err(_) => Err(NotTaken::Closed(Box::new(event))),
        }
    }

    /// Waits until every event accepted so far has a result. Returns false on timeout.
    pub async fn flush(&self, timeout: Duration) -> bool {
        let flushed = async {
            let (done, answer) = oneshot::channel();
            self.queue.send(Item::Flush(done)).await.is_ok() && answer.await.is_ok()
        };
        tokio::time::timeout(timeout, flushed)
            .await
            .unwrap_or(false)
    }

    /// What was counted so far.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.counters.read()
    }

    /// Stops accepting events and waits for the pending results. Events without one at the timeout are
    /// [`Fate::Unanswered`].
    pub async fn close(self, timeout: Duration) -> Counts {
        let Self {
            queue,
            counters,
            ending,
            sending,
        } = self;

        let (done, answer) = oneshot::channel();
        let closing = tokio::time::timeout(timeout, async {
            // Queued behind all accepted events.
            if queue.send(Item::Flush(done)).await.is_ok() {
                let _ = answer.await;
            }
        });

        let _ = closing.await;

        // Pending events get their result, and the task ends once it has no senders.
        ending.send_replace(true);
        drop(queue);
        let _ = sending.await;
        counters.read()
    }
}

/// A random number from the operating system.
fn random() -> Result<u64, String> {
    let mut bytes = [0; 8];
    getrandom::fill(&mut bytes)
        .map_err(|error| format!("no entropy to generate the producer's name: {error}"))?;
    Ok(u64::from_le_bytes(bytes))
}
