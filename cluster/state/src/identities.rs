//! A read-only view of enrollments and links, so that a visitor who signs in keeps their variant.
//!
//! It shares its tables with the ledger. The small ones are taken with every publication. The rows are taken rarely, because the
//! ledger must then copy each page that it writes; the latest enrollments cover the time in between.

use std::collections::BTreeMap;
use std::sync::Arc;

use featureops_proto::log::ExperimentRecord;

use crate::State;
use crate::apply::linking::Units;
use crate::ledger::{Identity, Link, RECENT_ENROLLMENTS, Rows, key_of, shard_of};

const ROWS_REFRESH_MS: i64 = 30_000;
/// Beyond this many links, a copied shard is large, so they are taken only when log time moves.
const FEW_LINKS: usize = 1 << 16;

#[derive(Debug)]
struct EnrolledRows {
    shards: Vec<Rows>,
    /// Generation and erasures.
    version: (usize, u64),
    users: u64,
    taken_ms: i64,
}

#[derive(Debug)]
struct View {
    rows: Arc<EnrolledRows>,
    identity: Identity,
    /// Rows up to this minute were moved by a person or a step-down.
    override_minute: u32,
    taken_ms: i64,
}

impl View {
    /// `Some(None)`: the unit is enrolled, but its first arm no longer holds.
    fn enrolled(&self, unit: u64) -> Option<Option<u16>> {
        match self.rows.shards.get(shard_of(unit)).and_then(|rows| rows.get(key_of(unit))) {
            Some(row) => Some((row.minute > self.override_minute).then_some(row.arm.into())),
            None => self.identity.recent.get(unit).map(|own| Some(own.arm.into())),
        }
    }
}

/// The running experiments that follow links. Clones share everything.
#[derive(Debug, Clone, Default)]
pub struct Identities(Arc<BTreeMap<u32, Arc<View>>>);

impl Identities {
    #[must_use]
    pub fn covers(&self, experiment: u32) -> bool {
        self.0.contains_key(&experiment)
    }

    #[must_use]
    pub fn has_links(&self, experiment: u32) -> bool {
        self.0.get(&experiment).is_some_and(|view| !view.identity.links.is_empty())
    }

    #[must_use]
    pub fn is_enrolled(&self, experiment: u32, unit_hash: u64) -> bool {
        self.0.get(&experiment).is_some_and(|view| view.enrolled(unit_hash).is_some())
    }

    /// Whether the id counts for another unit than itself.
    #[must_use]
    pub fn is_linked(&self, experiment: u32, hash: u64) -> bool {
        self.linked(experiment, hash).is_some()
    }

    /// The arm of the other unit that an id counts for.
    #[must_use]
    pub fn linked_arm(&self, experiment: u32, hash: u64) -> Option<u16> {
        self.0.get(&experiment)?.enrolled(self.linked(experiment, hash)?)?
    }

    fn linked(&self, experiment: u32, hash: u64) -> Option<u64> {
        self.0.get(&experiment)?.identity.links.get(hash).and_then(Link::unit).filter(|unit| *unit != hash)
    }

    pub fn refresh(&mut self, state: &State) {
        let follows = |record: &&ExperimentRecord| record.end_ms == 0 && Units::of(record) == Units::Links;
        let live = state.unarchived_experiments().filter(follows);
        self.0 = Arc::new(
            live.filter_map(|record| Some((record.number, self.refreshed(state, record)?))).collect(),
        );
    }

    fn refreshed(&self, state: &State, record: &ExperimentRecord) -> Option<Arc<View>> {
        let (ledger, now_ms) = (state.ledgers.get(&record.number)?, state.log_time_ms());
        let version = (record.generations.len(), state.erasures.count);
        let override_minute = record.optimizer.as_ref()?.override_minute.saturating_sub(ledger.base_minute);
        let held = self.0.get(&record.number).filter(|held| {
            let behind = ledger.rows.abs_diff(held.rows.users);
            held.rows.version == version
                && held.override_minute == override_minute
                && behind < RECENT_ENROLLMENTS as u64 / 2
                && (behind == 0 || now_ms - held.rows.taken_ms < ROWS_REFRESH_MS)
        });
        let (own, links) = (&ledger.identity, &ledger.identity.links);
        if let Some(held) = held.filter(|held| {
            held.identity.links.is_same(links) && held.identity.recent.young.is_same(&own.recent.young)
                || links.len() > FEW_LINKS && held.taken_ms == now_ms
        }) {
            return Some(Arc::clone(held));
        }
        let take_rows = || {
            let shards = ledger.shards.iter().map(|shard| shard.rows.clone()).collect();
            Arc::new(EnrolledRows { shards, version, users: ledger.rows, taken_ms: now_ms })
        };
        let rows = held.map_or_else(take_rows, |held| Arc::clone(&held.rows));
        Some(Arc::new(View { rows, identity: own.clone(), override_minute, taken_ms: now_ms }))
    }
}

impl State {
    /// A bucket that stands in for that of a unit whose key is not at hand: one that serves the arm it enrolled in.
    #[must_use]
    pub fn bucket_in_first_arm(&self, experiment: u32, unit: u64) -> Option<u16> {
        let (runs, row) =
            (&self.experiments.get(&experiment)?.runs, self.ledgers.get(&experiment)?.row(unit)?);
        let before = runs.iter().take_while(|run| run.arm != u32::from(row.arm));
        Some(before.map(|run| run.length).sum::<u32>().min(crate::BUCKETS - 1) as u16)
    }

    /// The unit that an event of this user counts for. `group` is the hash of the experiment's attribute, if the event has it.
    #[must_use]
    pub fn unit_in(&self, experiment: u32, user: u64, anonymous: u64, group: Option<u64>) -> u64 {
        let found = || match Units::of(self.experiments.get(&experiment)?) {
            Units::Key => None,
            Units::Links => self.ledgers.get(&experiment)?.unit_of(user, anonymous),
            Units::Attribute(_) => group.or_else(|| self.ledgers.get(&experiment)?.resolve(user)),
        };
        found().unwrap_or(user)
    }
}
