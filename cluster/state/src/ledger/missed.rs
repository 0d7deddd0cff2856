//! Counts the events that a ledger missed because their user's exposure arrived too late.
//!
//! An event waits a minute for its exposure. The latest events that then had to leave are remembered by user and metric, and
//! are counted when that user enrolls with an earlier time. The ledger's sums still lack them.

use crate::State;
use crate::events::metrics::window_minutes;
use crate::hash_table::{Packed, Recent};
use crate::ledger::Held;

/// The slot of the primary metric, or of its numerator.
const PRIMARY_SLOT: usize = 0;

/// One user's dropped events of one metric. Times are in Unix seconds.
#[derive(Debug, Clone, Copy)]
pub struct Dropped {
    first: u32,
    last: u32,
    events: u32,
    metric: u32,
}

impl Dropped {
    /// Only the first and last times are known, so this is a lower bound if the span cuts between them.
    fn within(self, from: u32, until: u32) -> u64 {
        match [self.first, self.last].map(|time| (from..=until).contains(&time)) {
            [true, true] => self.events.into(),
            [false, false] => 0,
            _ => 1,
        }
    }
}

impl Packed for Dropped {
    const BYTES: usize = 16;

    fn write(self, out: &mut Vec<u8>) {
        out.extend(
            [self.first, self.last, self.events, self.metric]
                .into_iter()
                .flat_map(u32::to_le_bytes),
        );
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        let field = |at: usize| {
            bytes
                .get(4 * at..)?
                .first_chunk()
                .copied()
                .map(u32::from_le_bytes)
        };
        Some(Self {
            first: field(0)?,
            last: field(1)?,
            events: field(2)?,
            metric: field(3)?,
        })
    }
}

/// At most 12 MiB.
pub type DroppedEvents = Recent<Dropped, { 1 << 18 }>;

/// The table's key for a user, and the user for a key.
fn mixed(hash: u64, metric: u32) -> u64 {
    hash ^ u64::from(metric).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

impl State {
    /// Notes an event that leaves the waiting queue.
    pub(crate) fn note_dropped(&mut self, held: &Held) {
        let routes = self
            .routes
            .get(&held.metric)
            .map(Vec::as_slice)
            .unwrap_or_default();

        let is_settled = held.joined && routes.len() == 1;
        if self.feature_level() < crate::experiments::results::LEVEL
            || held.value == 0
            || is_settled
            || routes.iter().all(|route| route.slot != PRIMARY_SLOT)
        {
            return;
        }

        let time = match held.second {
            0 => u32::try_from(held.since_ms / 1_000).unwrap_or(u32::MAX),
            second => held
                .minute
                .saturating_mul(60)
                .saturating_add(u32::from(second) - 1),
        };

        let key = mixed(held.unit, held.metric);
        let none = Dropped {
            first: time,
            last: time,
            events: 0,
            metric: held.metric,
        };

        let Dropped {
            first,
            last,
            events,
            metric,
        } = self.dropped.get(key).unwrap_or(none);

        let events = events.saturating_add(1);
        self.dropped.insert(
            key,
            Dropped {
                first: first.min(time),
                last: last.max(time),
                events,
                metric,
            },
        );
    }

    /// Counts the dropped events of a user who has just enrolled, at `exposed` in Unix seconds.
    pub(crate) fn count_missed(&mut self, number: u32, user: u64, arm: u8, exposed: u32) {
        let slot = self
            .experiments
            .get(&number)
            .and_then(|record| record.slots.get(PRIMARY_SLOT));

        let Some((slot, dropped)) =
            slot.and_then(|slot| Some((slot, self.dropped.get(mixed(user, slot.metric))?)))
        else {
            return;
        };

        let definition = self
            .metric_by_number(slot.metric)
            .and_then(|metric| metric.definition.as_ref());
        let after = |minutes: u32| exposed.saturating_add(minutes.saturating_mul(60));
        let missed = dropped.within(
            after(slot.start_minutes),
            after(definition.map_or(0, window_minutes)),
        );

        if missed > 0
            && let Some(ledger) = self.ledgers.get_mut(&number)
            && let Some(counts) = &mut ledger.counts
        {
            counts.missed.resize(ledger.shape.arms, 0);
            counts
                .missed
                .get_mut(usize::from(arm))
                .into_iter()
                .for_each(|count| *count += missed);
        }
    }

    pub(crate) fn erase_dropped(
        &mut self,
        covers: impl Fn(&str) -> bool,
        is_gone: impl Fn(u64) -> bool,
    ) {
        let is_covered = |metric| {
            self.metric_keys
                .get(&metric)
                .is_none_or(|(environment, _)| covers(environment))
        };
        self.dropped.retain(|key, dropped| {
            !(is_gone(mixed(key, dropped.metric)) && is_covered(dropped.metric))
        });
    }
}
