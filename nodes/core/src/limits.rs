//! A node's limits on connections, requests, streams and caches. [`Limits`] is configurable; the rest are
//! constants.
//!
//! Lower crates cannot import this file and define their own limits: entries in flight in
//! [`featureops_cluster::Options`], and evaluation in [`featureops_evaluation::limits`]. Limits on replicated
//! state belong to the state machine, because all nodes must reject the same commands.

use std::time::Duration;

/// A node's configurable limits. Each bounds a queue, a map or a buffer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Connections served at once. Further ones replace an idle one, are served briefly, or wait in the
    /// kernel's backlog.
    pub connections: usize,
    /// An HTTP/1.1 connection idle for this long is closed. When another needs its slot, any connection may be
    /// closed after this long or 10 s, whichever is less.
    pub connection_idle: Duration,
    /// Streams in flight on one HTTP/2 connection.
    pub streams_per_connection: u32,
    /// Bytes of one request's headers.
    pub header_bytes: u32,
    /// Bytes of one request message.
    pub request_bytes: usize,
    /// Bytes of all request messages in flight together; beyond it requests are refused.
    pub request_bytes_in_flight: usize,
    /// Longest time a unary request may take, whatever its own deadline says.
    pub request_timeout: Duration,
    /// Cached (experiment, generation, arm, unit) entries that are known to be committed.
    pub exposure_cache: usize,
    /// Implied exposures waiting for the log; beyond it they are lost, and counted as lost.
    pub exposure_queue: usize,
    /// Commands per second and token.
    pub writes_per_second: u32,
    /// Event requests per second and token.
    pub fact_requests_per_second: u32,
}

impl Limits {
    /// Bytes of a request that plans flags files. It has all definitions of an environment, so it gets one connection's whole share.
    #[must_use]
    pub const fn plan_bytes(&self) -> usize {
        self.request_bytes_in_flight / 2
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 1_024,
            connection_idle: Duration::from_secs(75),
            streams_per_connection: 256,
            header_bytes: 16 << 10,
            request_bytes: 4 << 20,
            request_bytes_in_flight: 256 << 20,
            request_timeout: Duration::from_secs(30),
            exposure_cache: 1 << 20,
            exposure_queue: 1 << 16,
            writes_per_second: 100,
            fact_requests_per_second: 10_000,
        }
    }
}

// Connections

/// Connection slots beyond [`Limits::connections`], for health probes.
pub const SPARE_PLACES: usize = 16;
/// A client that has not revealed its protocol by then is disconnected to free its slot.
pub const PROTOCOL_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for the headers of one HTTP/1.1 request.
pub const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The HTTP/2 flow-control windows of a stream and of a connection.
///
/// Together they determine when small frames get a client disconnected. h2 (0.4, `DataFrameBudget`) charges
/// each unread DATA frame under 256 bytes with 256 minus its size, and closes the connection at half of its
/// window. An event stream is not read while it waits for the log. With one event per message, a frame has at
/// least 21 bytes (a 5-byte header and one-letter names), and 50 or more with realistic names. A full stream
/// window is thus charged 32 KiB / 21 * 235 = 358 KiB, or 132 KiB at 50 bytes. So two or seven streams may
/// stall at once, and any number may be open while they are read.
pub const STREAM_WINDOW: u32 = 32 << 10;
/// See [`STREAM_WINDOW`].
pub const CONNECTION_WINDOW: u32 = 2 << 20;
/// Concurrent TLS handshakes on the peer port. Further ones wait in the kernel's backlog.
pub const GREETINGS_MAX: usize = 64;
/// Concurrent handshakes per address, so that no address takes all of [`GREETINGS_MAX`]. Further connections
/// are closed, and a node reconnects.
pub const GREETINGS_OF_ONE_MAX: usize = 8;

// Rates

/// Invalid tokens per second and address.
pub const WRONG_TOKENS_A_SECOND: u32 = 5;
/// Addresses tracked for that limit.
pub const ADDRESSES_MAX: usize = 4_096;
/// The burst size, in seconds' worth of a rate.
pub const BURST_SECONDS: u64 = 2;

// Requests

/// Bytes of one message about evaluation: a context and two names.
pub const EVALUATION_BYTES_MAX: usize = 256 << 10;
/// Bytes of one message about metrics, experiments, layers, schedules, decisions, ledgers and administration.
pub const SMALL_BYTES_MAX: usize = 1 << 20;
/// Bytes of one message that asks for a set of flags: a name and a selector.
pub const SYNC_BYTES_MAX: usize = 64 << 10;
/// Bytes of one request, as flagd bounds it.
pub const FLAGD_REQUEST_BYTES_MAX: usize = 1_000_000;
/// JSON objects in a request to OFREP, flagd evaluation or the JSON API.
pub const CONTEXT_OBJECTS_MAX: usize = 20_000;
/// JSON objects in an imported flag document.
pub const DOCUMENT_OBJECTS_MAX: usize = 200_000;
/// Bytes of an alarm's body.
pub const ALARM_BYTES_MAX: usize = 64 << 10;
/// Longest request id, in bytes.
pub const REQUEST_ID_BYTES_MAX: usize = 128;
/// Longest reason, note or source of a command, in bytes.
pub const TEXT_BYTES_MAX: usize = 2_048;
/// Longest selector, in bytes.
pub const SELECTOR_BYTES_MAX: usize = 1_024;

// Events

/// Events of one batch.
pub const EVENTS_MAX: usize = 4_096;
/// Bytes of a producer's name.
pub const PRODUCER_BYTES_MAX: usize = 128;
/// Attributes of one event.
pub const ATTRIBUTES_MAX: usize = 64;
/// Encoded bytes of one event's attributes.
pub const ATTRIBUTE_BYTES_MAX: usize = 8 << 10;
/// Batches of one stream that wait for the log at once.
pub const STREAM_IN_FLIGHT_MAX: usize = 64;
/// Implied exposures of one batch.
pub const EXPOSURE_BATCH_MAX: usize = 512;
/// Such batches in flight; far below a producer's window of 4,096.
pub const EXPOSURE_BATCHES_MAX: usize = 16;

// Responses and streams

/// Maximum page size. Larger requests are clamped.
pub const PAGE_SIZE_MAX: usize = 1_000;
/// Encoded bytes after which a page ends. A larger entry gets a page of its own.
pub const PAGE_BYTES_MAX: usize = 1 << 20;
/// Bytes of the flags of one export.
pub const EXPORT_BYTES_MAX: usize = 128 << 20;
/// Backup frames queued for the client.
pub const BACKUP_FRAMES_MAX: usize = 4;
/// Audit records queued for a slow tail.
pub const TAIL_QUEUE_MAX: usize = 256;
/// Watched analyses per node. Further clients are told to use a single request.
pub const WATCHES_MAX: usize = 512;
/// Scopes of flagd's sync whose documents are kept.
pub const SYNC_SCOPES_MAX: usize = 64;
/// Changed keys per event. Clients accept 4 MiB by default, and a key has at most 128 bytes.
pub const EVENT_KEYS_MAX: usize = 10_000;
