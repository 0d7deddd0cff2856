//! Replication for one node: the Raft log, its storage and the state machine that it drives.
//!
//! ```text
//!   propose(entry), ingest(batch)          read, frozen, applied, linearizable, health
//!        |                                       ^
//!   proposer, events, ticker                     |
//!        |                                       |
//!      openraft ---- raft/machine ---- Fold (cluster/state) ---- EffectSink        peer: the other nodes
//!        |                 |
//!   raft/log_store     raft/snapshots
//!        |                 |
//!     LogLane          ValueLane            group commit: one sync for all waiting writes
//!        |                 |
//!   log + marks          values             storage/: the traits and their implementations
//! ```
//!
//! All external dependencies (clock, randomness, disk, network, threads) come from
//! [`environment::Environment`].

#![forbid(unsafe_code)]

pub mod cluster;
pub mod environment;
pub mod facts;
pub mod fold;
mod forward;
pub mod member;
mod membership;
pub mod options;
pub mod peer;
pub mod proposer;
pub mod raft;
pub mod restore;
mod state;
pub mod storage;
mod ticker;
mod trim;

pub use cluster::{Cluster, Health, StartError, Waits};
pub use crc32fast::hash as crc32;
pub use environment::Environment;
pub use fold::{EffectSink, Fold, Halted, NoSink, Violation};
pub use member::Member;
pub use membership::members::{self, Change, ChangeError, MemberHealth, Newcomer};
pub use membership::survey::Surveyed;
pub use options::{Options, Pace};
pub use peer::proof::{PEER_KEY_BYTES, PeerKey, PeerKeyStore, PeerKeys};
pub use peer::{JoinToken, PeerListener};
pub use proposer::ProposeError;
pub use state::LAYOUT;
pub use ticker::is_clock_jump;
