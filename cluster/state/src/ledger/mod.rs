//! An experiment's unit ledger: an exact record of each unit's exposure and outcomes.
//!
//! ```text
//!   exposure ──> row (12 B) ──> units of (stratum, arm)
//!   outcome  ──> the unit's sum or seen bit ──> moments of (stratum, arm), in O(1)
//!
//!   too many sums ──> compaction: sums merge into hash clusters, and moments are per cluster from then on
//!   too many rows ──> thinning: the upper half of the hash space is dropped with all its data
//! ```
//!
//! Owners read only the moments. Analysis is per unit, so repeated events never inflate n. Every dropped
//! event is counted under a verdict.

mod adding;
pub(crate) mod budgets;
mod clusters;
mod compaction;
mod counts;
mod covariates;
mod delay;
mod entries;
mod erase;
mod identity;
mod marks;
mod measure;
pub(crate) mod missed;
mod monitor;
mod ordered;
mod packing;
mod pages;
mod phases;
mod presence;
mod rows;
mod run;
mod sample;
mod series;
mod shape;
mod strata;
mod table;
pub(crate) mod view;
mod waiting;

pub use clusters::Clusters;
pub use compaction::LEAST_KEPT;
pub use erase::Erased;
use featureops_proto::v1;
pub use identity::{Enrolled, Identity, Keeps, Link, Linked, RECENT_ENROLLMENTS};
pub use marks::Marks;
pub use measure::Occurrence;
pub use monitor::Monitor;
pub use packing::{PACKED_FROM, pack, unpack};
use prost::Message as _;
pub use rows::{MAX_MINUTE, Row, Rows};
pub use run::Event;
pub use sample::{Group, MAX_DIMENSION_BYTES, MAX_DIMENSIONS, MAX_SAMPLED, Sample, Stay};
pub use series::{HOURS as SERIES_HOURS, Series, SeriesCell};
pub use shape::{COUNTER_BIT, MAX_COVARIATES, MAX_PRODUCTS, NO_CAP, Shape};
pub use strata::{Cell, Strata, Stratum};
pub use table::{Exposed, Ledger, SHARDS, Shard, Side, key_of, shard_of};
pub use waiting::{Accounts, Held, Waiting};

/// XXH3-64 of the strata's canonical encoding, used to compare a decision's inputs.
#[must_use]
pub fn strata_digest(strata: &[v1::Stratum]) -> u64 {
    let mut bytes = Vec::new();
    for stratum in strata {
        // Writing to a Vec has no other failure than running out of memory.
        let _ = stratum.encode_length_delimited(&mut bytes);
    }
    xxhash_rust::xxh3::xxh3_64(&bytes)
}
