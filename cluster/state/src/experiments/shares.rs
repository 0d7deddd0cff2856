//! Counts units against the weights they enrolled under, for the sample ratio test after weights have
//! changed.
//!
//! A unit is counted at its first exposure, under the weights at that time. With constant weights the strata
//! suffice. After a change they do not: an hour can have many weights, and a unit whose bucket moved appears
//! again in the arm that grew. So from the first change on, each allocation is its own stratum here: N units,
//! with expectation N w and covariance N (diag(w) - w w') under weights w. Closed allocations are kept as
//! integer sums of units, N w and N w w'.
//!
//! ```text
//!   reallocated        + 60 s at least            next reallocation
//!        |--- settling ----|------- counted -----------|--- settling ...
//! ```
//!
//! Only units certainly assigned under those weights count. That excludes evaluations up to two minutes after
//! a change (a locally evaluating client may not have it yet), units in their second arm, and units known
//! only from a receipt. If an experiment is reallocated at least every two minutes, its test does not
//! advance.

use featureops_proto::internal::units::MINUTE_MS;
use featureops_proto::log::ExperimentRecord;
use featureops_proto::v1::SampleRatio;

use crate::State;
use crate::experiments::allocation::weights_of;
use crate::experiments::optimizer::has_phases;

/// Whole minutes after a change's own minute in which clients may still use the old weights.
const SETTLING_MINUTES: u32 = 1;

/// Adds `units` that enrolled under `weights` (basis points) to the sums.
fn close(into: &mut SampleRatio, units: &[u64], weights: &[u32]) {
    let arms = weights.len();
    into.units.resize(arms, 0);
    into.expected.resize(arms, 0);
    into.spread.resize(arms.saturating_mul(arms), 0);

    // At most 2^28 units (`budgets::MOST`) and 10^4 basis points twice: below 2^55.
    let total: u64 = units
        .iter()
        .fold(0, |sum, units| sum.saturating_add(*units));
    for (sum, units) in into.units.iter_mut().zip(units) {
        *sum = sum.saturating_add(*units);
    }
    for (sum, weight) in into.expected.iter_mut().zip(weights) {
        *sum = sum.saturating_add(total.saturating_mul(u64::from(*weight)));
    }
    for (row, left) in into.spread.chunks_mut(arms.max(1)).zip(weights) {
        for (sum, right) in row.iter_mut().zip(weights) {
            let product = u64::from(*left).saturating_mul(u64::from(*right));
            *sum = sum.saturating_add(total.saturating_mul(product));
        }
    }
}

fn weights(record: &ExperimentRecord) -> Vec<u32> {
    weights_of(
        &record.runs,
        record
            .definition
            .as_ref()
            .map_or(0, |definition| definition.arms.len()),
    )
}

/// The sums so far, including the current allocation; `None` while the strata suffice.
pub fn sample_ratio(record: &ExperimentRecord) -> Option<SampleRatio> {
    let mut sums = record.sample_ratio.clone()?;
    close(&mut sums, &record.units_since_allocation, &weights(record));
    Some(sums)
}

impl State {
    /// Closes the current allocation before the weights change within a generation.
    pub(crate) fn close_shares(&mut self, number: u32) {
        let Some(record) = self.experiments.get(&number) else {
            return;
        };
        let weights = weights(record);
        let first = record.sample_ratio.is_none();

        // Until the first change, all units of the first generation enrolled under the same weights, and none
        // in a second arm. If weights changed before these sums existed, counting starts now.
        let generation = record.generations.len() as u8;
        let units =
            if first && record.allocation_version <= 1 && (generation <= 1 || has_phases(record)) {
                let ledger = self.ledgers.get(&number);
                ledger
                    .map(|ledger| ledger.strata.units(generation, weights.len()))
                    .unwrap_or_default()
            } else {
                record.units_since_allocation.clone()
            };

        let now_ms = self.clock.now_ms();
        let Some(record) = self.experiment_mut(number) else {
            return;
        };
        close(
            record.sample_ratio.get_or_insert_default(),
            &units,
            &weights,
        );

        record.units_since_allocation.clear();
        record.shares_since_ms = now_ms;
    }

    /// Starts the sums for a later generation. Earlier units enroll again, so the strata do not suffice even
    /// at its start.
    pub(crate) fn open_shares(&mut self, number: u32) {
        let now_ms = self.clock.now_ms();
        let Some(record) = self.experiment_mut(number) else {
            return;
        };
        if record.generations.len() > 1 {
            // A phase starts with an empty ledger, like the first generation.
            record.sample_ratio = (!has_phases(record)).then(SampleRatio::default);
            record.units_since_allocation.clear();
            record.shares_since_ms = now_ms;
        }
    }

    /// Counts a unit's first exposure in that minute.
    pub(crate) fn count_share(&mut self, number: u32, arm: u8, unix_minute: u32) {
        let Some(record) = self.experiments.get_mut(&number) else {
            return;
        };
        if record.sample_ratio.is_none() {
            return;
        }
        let changed =
            u32::try_from(record.shares_since_ms.div_euclid(MINUTE_MS)).unwrap_or(u32::MAX);
        if unix_minute <= changed.saturating_add(SETTLING_MINUTES) {
            return;
        }
        let arms = record
            .definition
            .as_ref()
            .map_or(0, |definition| definition.arms.len());

        let record = std::sync::Arc::make_mut(record);
        record.units_since_allocation.resize(arms, 0);
        if let Some(units) = record.units_since_allocation.get_mut(usize::from(arm)) {
            *units = units.saturating_add(1);
        }
    }
}
