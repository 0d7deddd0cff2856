//! What one node takes on from its callers: connections, requests, streams, and what it keeps for them. [`Limits`] can be set; the rest is fixed.
//!
//! Rooms below cannot import this file, and bound their own: entries in flight in [`featureops_cluster::Options`], what is evaluated in
//! [`featureops_evaluation::limits`]. What the replicated state may hold is the fold's, since every node must refuse alike.

use std::time::Duration;

/// Bounds of what one node takes on. Each stands for a queue, a map or a buffer somewhere.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Connections served at once; further ones take the place of an idle one, or are served for a moment, or wait in the kernel's backlog.
    pub connections: usize,
    /// A connection without a request for so long may be closed when another wants its place. No setting.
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
    /// (experiment, generation, arm, unit) entries that are known to be committed.
    pub exposure_cache: usize,
    /// Implied exposures waiting for the log; beyond it they are lost, and counted as lost.
    pub exposure_queue: usize,
    /// Commands a second of one token.
    pub writes_per_second: u32,
    /// Requests with facts a second of one token.
    pub fact_requests_per_second: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 1_024,
            connection_idle: Duration::from_secs(10),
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

/// Places beyond [`Limits::connections`], for probes.
pub const SPARE_PLACES: usize = 16;
/// A peer that has not said by then which protocol it speaks is hung up on: it would hold a place for nothing.
pub const PROTOCOL_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for the headers of one HTTP/1.1 request.
pub const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes that a peer may send before they are read, on one stream and on one connection.
///
/// Both together decide who is cut off for small frames. h2 (0.4, `DataFrameBudget`) counts each unread DATA frame of
/// fewer than 256 bytes as 256 less its bytes, and closes the connection at half of its window. A stream of facts that waits for
/// the log is not read; one event a message is a frame of 21 bytes at the very least (a head of 5, and every name one
/// letter), and of 50 and more with names as people give them. So a whole stream window counts 32 KiB / 21 * 235 = 358 KiB, or
/// 132 KiB at 50 bytes: two streams or seven may stand still at once, and as many as there are if they are read.
pub const STREAM_WINDOW: u32 = 32 << 10;
/// See [`STREAM_WINDOW`].
pub const CONNECTION_WINDOW: u32 = 2 << 20;
/// TLS greetings of the peer port at once; who comes beyond them waits in the kernel's backlog.
pub const GREETINGS_MAX: usize = 64;
/// Greetings of one address at once; what it makes beyond them is hung up on, and a node connects again. So no address holds all
/// of [`GREETINGS_MAX`].
pub const GREETINGS_OF_ONE_MAX: usize = 8;

// Rates

/// Wrong tokens a second that one address may show.
pub const WRONG_TOKENS_A_SECOND: u32 = 5;
/// Addresses that are remembered for them.
pub const ADDRESSES_MAX: usize = 4_096;
/// Seconds' worth of a rate that may come at once.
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

// Facts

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
/// Such batches without an answer at once; far below a producer's window of 4,096.
pub const EXPOSURE_BATCHES_MAX: usize = 16;

// Answers and streams

/// Most entries of a page; a larger wish is cut to it.
pub const PAGE_SIZE_MAX: usize = 1_000;
/// Encoded bytes after which a page ends. An entry alone may be larger: then it is the page.
pub const PAGE_BYTES_MAX: usize = 1 << 20;
/// Bytes of the flags of one export.
pub const EXPORT_BYTES_MAX: usize = 128 << 20;
/// Frames of a backup that wait for whoever takes them.
pub const BACKUP_FRAMES_MAX: usize = 4;
/// Records of the audit that wait for a slow tail.
pub const TAIL_QUEUE_MAX: usize = 256;
/// Analyses that are watched on one node: beyond them a client hears that it may ask once.
pub const WATCHES_MAX: usize = 512;
/// Scopes of flagd's sync whose documents are kept.
pub const SYNC_SCOPES_MAX: usize = 64;
/// Changed keys of one event: clients take 4 MiB of it by default, and a key has 128 bytes at most.
pub const EVENT_KEYS_MAX: usize = 10_000;
