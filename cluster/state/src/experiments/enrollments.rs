//! A read-only view of who is enrolled in which arm, for sticky assignment.
//!
//! The view shares pages with the ledger, which copies a page before it writes to it. It may lag: a user who enrolled
//! under the current allocation gets the same arm from their bucket. So it is refreshed with every allocation, often
//! while exposures from the previous one may be in flight, and rarely otherwise.

use std::collections::BTreeMap;
use std::sync::Arc;

use featureops_proto::log::ExperimentRecord;
use featureops_proto::v1::Run;

use crate::State;
use crate::ledger::{Rows, key_of, shard_of};

/// Exposures may arrive this long after the allocation that they were served under.
const SETTLING_MS: i64 = 10_000;
const REFRESH_MS: i64 = 30_000;

#[derive(Debug)]
struct Enrollment {
    shards: Vec<Rows>,
    override_runs: Vec<Run>,
    /// Since the ledger's base, as in rows.
    override_minute: u32,
    /// Generation, allocation version and erasures when the view was taken.
    version: (usize, u32, u64),
    users: u64,
    taken_ms: i64,
}

/// The enrolled users of all sticky experiments. Clones share everything.
#[derive(Debug, Clone, Default)]
pub struct Enrollments(Arc<BTreeMap<u32, Arc<Enrollment>>>);

impl Enrollments {
    /// Whether the experiment has users whose arm may differ from their bucket's.
    #[must_use]
    pub fn covers(&self, experiment: u32) -> bool {
        self.0.contains_key(&experiment)
    }

    /// The arm of an enrolled user: their first, unless a person has set the weights since.
    #[must_use]
    pub fn arm(&self, experiment: u32, unit_hash: u64, bucket: u16) -> Option<u16> {
        let enrollment = self.0.get(&experiment)?;
        let row = enrollment
            .shards
            .get(shard_of(unit_hash))?
            .get(key_of(unit_hash))?;
        if row.minute > enrollment.override_minute {
            return Some(u16::from(row.arm));
        }
        let mut end = 0;
        let run = enrollment.override_runs.iter().find(|run| {
            end += run.length;
            u32::from(bucket) < end
        });
        run.map(|run| run.arm as u16)
    }

    /// The arm whose variant a contextual bandit first served the user, unless a person has overridden it since.
    #[must_use]
    pub fn served(&self, experiment: u32, unit_hash: u64) -> Option<u16> {
        let enrollment = self.0.get(&experiment)?;
        let row = enrollment
            .shards
            .get(shard_of(unit_hash))?
            .get(key_of(unit_hash))?;
        if row.minute <= enrollment.override_minute {
            return None;
        }
        crate::experiments::policies::served_arm(row)
    }

    /// Brings the view up to date. Call it after reading the allocations that it is published with.
    pub fn refresh(&mut self, state: &State) {
        let live = state
            .experiments
            .values()
            .filter(|record| record.end_ms == 0);
        self.0 = Arc::new(
            live.filter_map(|record| Some((record.number, self.refreshed(state, record)?)))
                .collect(),
        );
    }

    fn refreshed(&self, state: &State, record: &ExperimentRecord) -> Option<Arc<Enrollment>> {
        let optimizer = record.optimizer.as_ref()?;
        if !crate::experiments::optimizer::is_sticky(record) || optimizer.last_reallocation_ms == 0
        {
            return None;
        }
        let ledger = state.ledgers.get(&record.number)?;
        let version = (
            record.generations.len(),
            record.allocation_version,
            state.erasures.count,
        );

        let now_ms = state.log_time_ms();
        if let Some(held) = self
            .0
            .get(&record.number)
            .filter(|held| held.version == version)
        {
            let due = held.taken_ms - optimizer.last_reallocation_ms < SETTLING_MS
                || now_ms - held.taken_ms >= REFRESH_MS;
            if !due || held.users == ledger.rows {
                return Some(Arc::clone(held));
            }
        }

        Some(Arc::new(Enrollment {
            shards: ledger
                .shards
                .iter()
                .map(|shard| shard.rows.clone())
                .collect(),
            override_runs: optimizer.override_runs.clone(),
            override_minute: optimizer.override_minute.saturating_sub(ledger.base_minute),
            version,
            users: ledger.rows,
            taken_ms: now_ms,
        }))
    }
}
