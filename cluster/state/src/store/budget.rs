//! One memory budget for records, blobs, aggregates and decisions.
//!
//! When it is full, what is oldest and can be spared goes: periods of aggregates, and the inputs of decisions. Records are
//! never dropped. New ones are refused once records and blobs take half of the budget.

use featureops_proto::internal::audit::AuditAction;
use featureops_proto::log::Refusal;

use super::AggregateKind;
use super::kinds::AGGREGATES;
use crate::State;
use crate::apply::{Context, limit_reached};
use crate::effect::Effect;
use crate::replay::levels;

/// The feature level from which the budget holds, and the audit log says what a record's write changed.
pub(crate) const BUDGET_LEVEL: u32 = levels::STORE_BUDGET;
/// Bytes for a point's allocation and its index entry. Periods share their labels.
const POINT_OVERHEAD: usize = 72;
/// Telemetry periods that are never dropped, so that guardrails keep their window.
const KEPT_PERIODS: i64 = 65;

/// Estimated bytes in use.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoreUsage {
    /// Summaries, incidents, guardrails and other records, with their models.
    pub records: u64,
    /// Telemetry, guardrails' sums and usage counts.
    pub aggregates: u64,
    pub decisions: u64,
    pub budget: u64,
}

impl StoreUsage {
    #[must_use]
    pub const fn total(&self) -> u64 {
        self.records + self.aggregates + self.decisions
    }
}

fn bytes(kind: &AggregateKind, points: usize) -> u64 {
    (points * (8 * kind.columns.len() + POINT_OVERHEAD)) as u64
}

impl State {
    fn aggregate_bytes(&self, kind: &AggregateKind) -> u64 {
        let periods = self.store.aggregates.get(kind.name).into_iter().flatten();
        bytes(kind, periods.map(|(_, period)| period.series.len()).sum())
    }

    fn record_bytes(&self) -> u64 {
        self.store
            .tables
            .values()
            .map(|table| table.bytes)
            .chain(self.store.blobs.values().map(|blob| blob.size))
            .sum()
    }

    #[must_use]
    pub fn store_usage(&self) -> StoreUsage {
        StoreUsage {
            records: self.record_bytes(),
            aggregates: AGGREGATES
                .iter()
                .map(|kind| self.aggregate_bytes(kind))
                .sum(),
            decisions: self.decisions.bytes(),
            budget: self.budgets().store_bytes,
        }
    }

    pub(super) fn check_record_budget(&self, name: &str, bytes: usize) -> Result<(), Refusal> {
        let most = self.budgets().store_bytes / 2;
        if self.feature_level() < BUDGET_LEVEL || self.record_bytes() + bytes as u64 <= most {
            return Ok(());
        }
        let message = format!(
            "records take their {} MiB of the stores' budget; raise it with 'featureops budget set --stores'",
            most >> 20
        );
        limit_reached("name", name, message)
    }

    /// Brings stores that are over their budget down to nine tenths of it, as far as anything can be spared.
    pub(crate) fn trim_stores(&mut self, ctx: &Context, effects: &mut Vec<Effect>) {
        let usage = self.store_usage();
        if self.feature_level() < BUDGET_LEVEL || usage.total() <= usage.budget {
            return;
        }
        let mut excess = usage.total() - usage.budget / 10 * 9;
        let stripped = self
            .decisions
            .drop_inputs(usage.decisions.saturating_sub(excess).max(usage.budget / 8));
        excess = excess.saturating_sub(usage.decisions - self.decisions.bytes());
        let kept_ms = ctx.now_ms - KEPT_PERIODS * self.telemetry_period_ms();

        // Usage counts decide whether a flag may be removed, so they stay.
        let spare = AGGREGATES.iter().filter(|kind| kind.is_per_environment());
        let mut sizes: Vec<(u64, &AggregateKind)> = spare
            .map(|kind| (self.aggregate_bytes(kind), *kind))
            .collect();
        let mut dropped = 0;
        while excess > 0
            && let Some((size, kind)) = sizes
                .iter_mut()
                .filter(|(size, _)| *size > 0)
                .max_by_key(|(size, _)| *size)
        {
            let oldest = self
                .store
                .aggregates
                .get_mut(kind.name)
                .and_then(|periods| periods.first_entry());

            let Some(oldest) = oldest.filter(|oldest| oldest.key() + kind.period_ms <= kept_ms)
            else {
                *size = 0;
                continue;
            };

            let freed = bytes(kind, oldest.remove().series.len());
            *size -= freed;
            excess = excess.saturating_sub(freed);
            dropped += 1;
        }

        if dropped + stripped > 0 {
            let detail = format!(
                "the stores' budget is full: dropped {dropped} old periods and the inputs of {stripped} decisions"
            );
            self.record(
                ctx,
                AuditAction::StoresTrim,
                String::new(),
                detail,
                String::new(),
                effects,
            );
        }
    }
}
