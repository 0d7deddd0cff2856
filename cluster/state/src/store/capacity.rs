//! How full the collections are that have a limit.

use crate::State;
use crate::store::WhenFull;
use crate::store::kinds::RECORDS;

impl State {
    /// The name, size and limit of each collection that refuses a new member at its limit.
    #[must_use]
    pub fn capacities(&self) -> Vec<(&'static str, u64, u64)> {
        let counts = [
            (
                "environments",
                self.set_environments(),
                crate::MAX_ENVIRONMENTS,
            ),
            (
                "tokens",
                self.tokens
                    .values()
                    .filter(|token| !self.has_lapsed(token, 0))
                    .count(),
                crate::MAX_TOKENS,
            ),
            ("flags", self.flags.len(), crate::state::MAX_FLAGS),
            ("metrics", self.metrics.len(), crate::state::MAX_METRICS),
            (
                "experiments",
                self.unarchived.len(),
                crate::state::MAX_EXPERIMENTS,
            ),
            (
                "segments",
                self.segments.len(),
                crate::flags::segments::MAX_SEGMENTS_OVER_ALL,
            ),
            (
                "layers",
                self.layers.len(),
                crate::experiments::layers::MAX_LAYERS,
            ),
            (
                "holdouts",
                self.holdouts.len(),
                crate::experiments::layers::MAX_ALL_HOLDOUTS,
            ),
            (
                "pending schedules",
                self.schedules.pending(),
                crate::flags::schedules::MAX_PENDING,
            ),
        ];

        // Old changes make room by themselves, and a collection of a few settings is meant to be full.
        let refusing = RECORDS.iter().filter(|kind| {
            kind.when_full == WhenFull::Reject
                && kind.max_records >= 64
                && !kind.collection.starts_with("change")
        });

        let records = refusing.map(|kind| {
            (
                kind.collection,
                self.store.count(kind.collection),
                kind.max_records,
            )
        });

        let all = counts
            .into_iter()
            .chain(records)
            .map(|(name, held, most)| (name, held as u64, most as u64));

        all.chain([(
            "users on segments' lists",
            self.listed_units,
            crate::flags::segments::MAX_UNITS_OVER_ALL,
        )])
        .collect()
    }
}
