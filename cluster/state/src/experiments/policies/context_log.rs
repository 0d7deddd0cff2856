//! What a contextual bandit keeps of its users: for all the variant served, and for a sample the training data.

use std::sync::Arc;

use featureops_proto::log::ExposureFact;
use featureops_proto::v1::{ContextExposure, Role};
use prost::Message as _;
use prost_types::Value;

use crate::State;
use crate::experiments::allocation::BUCKETS;
use crate::ledger::{Ledger, Row, shard_of};

/// A row has 16 bits for proportions. Here the upper five hold the served variant's arm plus one.
pub(super) const MAX_PROPORTIONS: usize = 11;
const MAX_CONTEXT_BYTES: usize = 1_024;

/// The arm whose variant a contextual bandit's user was first served.
pub fn served_arm(row: Row) -> Option<u16> {
    (row.seen >> MAX_PROPORTIONS).checked_sub(1)
}

impl Ledger {
    /// Keeps the context of a user's first exposure that has one.
    pub(crate) fn log_context(&mut self, event: &ExposureFact) {
        if !self.sample.keeps_contexts() {
            return;
        }
        let Some(context) = event.context.as_ref() else {
            return;
        };

        let Some(row) = self
            .row(event.unit_hash)
            .filter(|row| served_arm(*row).is_none())
        else {
            return;
        };

        let Some(shard) = self.shards.get_mut(shard_of(event.unit_hash)) else {
            return;
        };
        if context.served as usize >= self.shape.arms.saturating_sub(1) {
            return;
        }
        let seen = row.seen | ((context.served as u16 + 1) << MAX_PROPORTIONS);
        Arc::make_mut(shard).rows.put(Row { seen, ..row });
        if context.encoded_len() <= MAX_CONTEXT_BYTES {
            let propensity = event.propensity_basis_points.min(BUCKETS) as u16;
            self.sample
                .set_context(event.unit_hash, propensity, context.encode_to_vec().into());
        }
    }
}

/// One sampled user of a contextual bandit.
#[derive(Debug, Clone, PartialEq)]
pub struct LoggedUser {
    /// In the order of the declared attributes.
    pub values: Vec<Value>,
    /// The arm whose variant the user got.
    pub served: usize,
    /// The probability of that variant; 0 if unknown.
    pub propensity: f64,
    /// The user's primary metric so far.
    pub reward: f64,
    /// Equal for users who enrolled at about the same time.
    pub cohort: usize,
}

/// A copy-on-write snapshot of the training data, to be read outside the state's lock.
#[derive(Debug, Clone)]
pub struct ContextLog {
    ledger: Ledger,
    slot: usize,
    cap: i64,
    scale: f64,
}

impl ContextLog {
    /// The users, in an order that depends only on their hashes.
    pub fn users(&self) -> impl Iterator<Item = LoggedUser> {
        self.ledger
            .sample
            .contexts()
            .filter_map(|(unit, propensity, context, stay)| {
                let row = self.ledger.row(unit)?;
                let context = ContextExposure::decode(context).ok()?;
                Some(LoggedUser {
                    values: context.values,
                    served: context.served as usize,
                    propensity: f64::from(propensity) / f64::from(BUCKETS),
                    reward: self.cap.min(*stay.sums.get(self.slot)?) as f64 / self.scale,
                    cohort: self.ledger.strata.find(row.generation, row.minute)?,
                })
            })
    }
}

impl State {
    /// `None` unless the experiment is a contextual bandit that has started.
    #[must_use]
    pub fn context_log(&self, number: u32) -> Option<ContextLog> {
        let record = self.experiments.get(&number)?;
        let ledger = self
            .ledgers
            .get(&number)
            .filter(|ledger| ledger.sample.keeps_contexts())?
            .clone();

        let primary = record
            .metrics
            .iter()
            .find(|metric| metric.role() == Role::Primary)?;

        let slot = primary.slot as usize;
        let cap = Some(record.slots.get(slot)?.cap)
            .filter(|cap| *cap != 0)
            .unwrap_or(i64::MAX);
        Some(ContextLog {
            ledger,
            slot,
            cap,
            scale: 10_u64.checked_pow(primary.decimal_scale)? as f64,
        })
    }
}
