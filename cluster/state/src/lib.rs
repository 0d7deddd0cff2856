//! The replicated state machine: what the log means.
//!
//! Every node applies the same entries in the same order and holds the same [`State`]. `apply` is a function of the
//! state and the entry alone: it reads no clock and no RNG, iterates no hash map, uses checked integers, and calls no
//! transcendental. What it refuses it refuses as data ([`Reply`]), on every replica alike. What must never happen is a
//! [`Violation`]: it stops the state machine, and the process goes on serving what was good.
//!
//! ```text
//!   entry bytes ── Command::decode ──> apply/<family>.rs ──> Reply   to whoever proposed it
//!                                           │
//!                                           ├──> Effect  to this node's publisher and owners
//!                                           └──> audit   hash-linked, gap-free
//! ```

#![forbid(unsafe_code)]

mod access;
pub mod apply;
mod clock;
mod command;
pub mod consequences;
mod effect;
mod events;
mod experiments;
mod feature_levels;
mod flags;
pub mod guards;
mod hash_table;
mod invariant;
pub mod learning;
mod ledger;
mod members;
mod nesting;
pub mod replay;
mod requests;
mod snapshot;
pub mod standing;
mod state;
pub mod store;
pub mod traffic;

pub use access::accounts;
pub use access::audit::hash_of as audit_hash;
pub use access::changes;
pub use access::teams;
pub use access::tokens::{
    JoinRefused, KEY_ID_DIGITS, MAX_TOKENS, SECRET_HASH_BYTES, expire_ms as token_expire_ms,
};
pub use access::uses;
pub use command::{Command, DecodeError, MAX_ENTRY_BYTES};
pub use effect::Effect;
pub use events::batch_ids::BATCH_ID_BIT;
pub use events::client_hashes;
pub use events::identities::Identities;
pub use events::identities::LinksVersion;
pub use events::loads;
pub use events::metrics::has_long_window;
pub use events::producers::{is_node_producer, node_producer};
pub use events::{connectors, history, telemetry};
pub use experiments::allocation::{BUCKETS, MAX_RUNS, move_buckets, runs_of, weights_of};
pub use experiments::campaigns;
pub use experiments::decisions::MAX_PER_FLAG as MAX_DECISIONS_PER_FLAG;
pub use experiments::enrollments::Enrollments;
pub use experiments::optimizer::{control_floor, min_duration_seconds};
pub use experiments::policies::{ContextLog, LoggedUser};
pub use experiments::results;
pub use experiments::summaries::DueSummary;
pub use experiments::summaries::ExperimentPeople;
pub use experiments::view::{ArmTotals, ExperimentView, OwnerView};
pub use feature_levels::{FEATURE_LEVEL, ROLLING_LEVEL, check_known as check_feature_level};
pub use featureops_proto::initial_weights;
pub use featureops_proto::log::Reply;
pub use flags::draws;
pub use flags::environments::{MAX_ENVIRONMENTS, MAX_IMPORT_BYTES};
pub use flags::named_users::NamedUsers;
pub use flags::relays;
pub use flags::segments::{MAX_CHANGED as MAX_SEGMENT_UNITS_CHANGED, MAX_SEGMENTS, Shards};
pub use flags::sticky::settle as settle_sticky_splits;
pub use flags::{History, LEAST_HISTORY, MAX_HISTORY, MAX_HISTORY_BYTES};
pub use guards::rollouts;
pub use guards::services;
pub use invariant::{Invariant, Violation};
pub use ledger::view::{LedgerUsage, PeriodView, SampleView, SeriesView};
pub use ledger::{
    Group, MAX_DIMENSION_BYTES, MAX_DIMENSIONS, SERIES_HOURS, SeriesCell, Stay, strata_digest,
};
pub use members::{MAX_ADDRESS_BYTES, MAX_MEMBERS, liveness, placement};
pub use nesting::SKIPPED_ENTRY_FIELD;
pub use snapshot::restored::Restoration;
pub use snapshot::{Section, SectionDigest, SectionStream, SnapshotError};
pub use state::State;
