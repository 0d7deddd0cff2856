//! What usage tracking and the learners store. The limits are part of the state machine.

use featureops_proto::internal::units::{DAY_MS, HOUR_MS};
use featureops_proto::v1;

use crate::MAX_ENVIRONMENTS;
use crate::replay::levels;
use crate::store::{AggregateKind, Merge, Resource, WhenFull};

/// Evaluations and the time of the last one, by environment, flag and variant.
pub const USAGE: AggregateKind = AggregateKind {
    name: "usage",
    level: levels::STORE,
    columns: &[Merge::Sum, Merge::Max],
    period_ms: DAY_MS,
    periods: 400,
    max_series: 50_000,
    max_points: 1_000_000,
};

/// Evaluations of unknown keys, by environment and key. Clients choose these keys, so they have their own limit.
pub const UNKNOWN_KEYS: AggregateKind = AggregateKind {
    name: "unknown-keys",
    periods: 30,
    max_series: 1_000,
    max_points: 30_000,
    ..USAGE
};

/// Replaces [`UNKNOWN_KEYS`]. Each environment keeps its most requested keys of a day. The third column is the most
/// requests that a key may have had before it was kept.
pub const FREQUENT_KEYS: AggregateKind = AggregateKind {
    name: "frequent-keys",
    level: levels::FREQUENT_KEYS,
    columns: &[Merge::Sum, Merge::Max, Merge::Max],
    max_points: 120_000,
    ..UNKNOWN_KEYS
};

/// The feature level from which an import can say where a flag came from.
pub(crate) const ORIGIN_LEVEL: u32 = levels::FLAG_ORIGINS;

/// Evaluations that had no key to split by, by environment and flag.
pub const KEYLESS: AggregateKind = AggregateKind {
    name: "keyless",
    level: levels::FREQUENT_KEYS,
    periods: 2,
    max_series: 10_000,
    max_points: 20_000,
    ..USAGE
};

/// Evaluations per hour, by environment and kind of client.
pub const TRAFFIC: AggregateKind = AggregateKind {
    name: "traffic",
    period_ms: HOUR_MS,
    periods: 30 * 24,
    ..USAGE
};

/// HyperLogLog registers for the day's distinct users, by environment and block of 64 registers.
pub const USERS: AggregateKind = AggregateKind {
    name: "users",
    columns: &[Merge::Max; 64],
    periods: 2,
    max_series: 4_096,
    ..USAGE
};

impl Resource for v1::Model {
    const COLLECTION: &'static str = "models";
    const LEVEL: u32 = levels::STORE;
    const MAX_RECORDS: usize = 64;
    const MAX_BYTES: usize = 16 << 10;

    fn blobs(&self) -> Vec<String> {
        self.versions
            .iter()
            .map(|version| version.digest.clone())
            .collect()
    }
}

impl Resource for v1::SearchModel {
    const COLLECTION: &'static str = "search-models";
    const LEVEL: u32 = levels::SEARCH_MODELS;
    const MAX_RECORDS: usize = 1;
    const MAX_BYTES: usize = 2 << 10;
    const AUDIT_NAME: &'static str = "search-by-meaning";

    fn audited(&self) -> Vec<String> {
        let switch = if self.enabled { "on" } else { "off" };
        vec![switch.to_owned(), format!("hub {}", self.hub)]
    }
}

impl Resource for v1::CleanupDecision {
    const COLLECTION: &'static str = "cleanups";
    const LEVEL: u32 = levels::STORE;
    const MAX_RECORDS: usize = 20_000;
    const MAX_BYTES: usize = 2 << 10;
    const WHEN_FULL: WhenFull = WhenFull::DropOldest;
}

impl Resource for v1::FinishedRollout {
    const COLLECTION: &'static str = "rollouts";
    const LEVEL: u32 = levels::STORE;
    const MAX_RECORDS: usize = 10_000;
    const MAX_BYTES: usize = 2 << 10;
    const WHEN_FULL: WhenFull = WhenFull::DropOldest;
}

/// Scans never expire: a flag would seem to have left the code.
impl Resource for v1::CodeScan {
    const COLLECTION: &'static str = "scans";
    const LEVEL: u32 = levels::STORE;
    const MAX_RECORDS: usize = 256;
    const MAX_BYTES: usize = 1 << 20;
}

impl Resource for v1::StaleReport {
    const COLLECTION: &'static str = "stale-reports";
    const LEVEL: u32 = levels::STORE;
    const MAX_RECORDS: usize = MAX_ENVIRONMENTS;
    const MAX_BYTES: usize = 128 << 10;
}

impl Resource for v1::ContextSample {
    const COLLECTION: &'static str = "samples";
    const LEVEL: u32 = levels::STORE;
    const MAX_RECORDS: usize = MAX_ENVIRONMENTS;
    const MAX_BYTES: usize = 4 << 10;
    const AUDIT_NAME: &'static str = "impact.sample";

    fn audited(&self) -> Vec<String> {
        let mut settings = vec![
            format!("attributes [{}]", self.attributes.join(",")),
            if self.disabled { "off" } else { "on" }.to_owned(),
        ];
        if !self.excluded_attributes.is_empty() {
            settings.push(format!("excluded [{}]", self.excluded_attributes.join(",")));
        }
        settings
    }
}
