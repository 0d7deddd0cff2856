//! Applies a run of outcomes in table order, with prefetching.
//!
//! ```text
//!   events sorted by (shard, hash) ──> parts of at most 32 events from one shard:
//!       prefetch the next part's rows and sums ──> validate and add this part's events
//! ```
//!
//! With 50 experiments on a metric, their ledgers far exceed the CPU caches, and an outcome would stall on
//! two cache misses in each of the 50. So the shard and its page table are looked up once per part. The
//! part's slots are then independent of each other, and their misses overlap.
//!
//! Sums, counters and seen bits commute, so the result equals that of the original order as long as no sum is
//! near its limit. [`Ledger::commutes`] checks that; otherwise events are applied one by one.

use std::hint::black_box;
use std::sync::Arc;

use featureops_proto::v1::Verdict;

use super::adding::timely;
use super::counts::Counted;
use super::entries::Entries;
use super::shape::SlotKind;
use super::strata::Cell;
use super::table::{Ledger, key_of, shard_of};

/// Events of one shard that are processed together, few enough for their data to fit the L1 cache.
const PART: usize = 32;
/// Up to this magnitude of a run's total and of a cluster's sum, no order of events overflows.
const CALM_SUM: u64 = 1 << 61;
/// Up to this magnitude, no order of events overflows a moment or a product: a run adds at most 2^62 * 2 * 2^61 + 2^122 to one.
const CALM_MOMENT: u128 = 1 << 125;

/// An outcome of a run.
#[derive(Debug, Clone, Copy)]
pub struct Event {
    /// The unit's keyed hash.
    pub unit: u64,
    /// At the metric's scale.
    pub value: i64,
    /// Its time, in unix minutes.
    pub minute: u32,
    /// Within the minute, from 1. 0: unknown.
    pub second: u8,
    /// The metric's window, in minutes.
    pub window: u32,
    /// Index into the run's metrics.
    pub metric: u32,
    /// Its index in the run.
    pub place: u32,
}

impl Event {
    /// The sort key for [`Ledger::outcomes`].
    pub fn table_order(&self) -> (u64, u32) {
        (
            ((shard_of(self.unit) as u64) << 56) | key_of(self.unit),
            self.place,
        )
    }
}

impl Ledger {
    /// Whether values of this total magnitude give the same ledger in any order: no metric is capped, since
    /// its table may fill up, and no sum can reach its limit.
    pub fn commutes(&self, slots: &[Option<usize>], magnitude: u64) -> bool {
        let kinds = slots
            .iter()
            .flatten()
            .map(|slot| self.shape.slots.get(*slot));

        let capped = |kind: Option<&(u32, SlotKind)>| kind.is_none_or(|(_, kind)| kind.is_capped());
        magnitude < CALM_SUM
            && !slots
                .iter()
                .flatten()
                .any(|slot| self.monitor.watches(*slot))
            && slots.iter().flatten().all(|slot| {
                self.shape.counter_of(*slot).is_none() && self.shape.start_minutes(*slot) == 0
            })
            && !kinds.into_iter().any(capped)
            && self.clusters.are_below(CALM_SUM)
            && self
                .strata
                .all()
                .iter()
                .flat_map(|stratum| &stratum.cells)
                .all(is_calm)
    }

    /// Adds events that passed [`Self::commutes`] and are sorted by [`Event::table_order`]. `slots` maps the
    /// run's metrics to slots, with `None` for metrics not counted here. `judge` gets each event's verdict,
    /// or `None` for a unit without a row.
    pub fn outcomes(
        &mut self,
        events: &[Event],
        slots: &[Option<usize>],
        mut judge: impl FnMut(u32, Option<Verdict>),
    ) {
        let may_count = |event: &&Event| {
            let is_absent = self.keeps(event.unit) && !self.may_have(event.unit);
            if is_absent && slot_of(slots, event).is_some() {
                judge(event.place, None);
            }
            !is_absent
        };

        let events: &[Event] = &Vec::from_iter(events.iter().filter(may_count).copied());
        let parts = || {
            events
                .chunk_by(|a, b| shard_of(a.unit) == shard_of(b.unit))
                .flat_map(|shard_events| shard_events.chunks(PART))
        };

        let tables = self.tables_of(slots);
        self.reach(events, &tables);
        let mut ahead = parts();
        self.touch_all(ahead.next().unwrap_or_default(), &tables);
        for part in parts() {
            self.touch_all(ahead.next().unwrap_or_default(), &tables);
            self.part(part, slots, &mut judge);
        }
    }

    /// The per-unit sum tables of these slots.
    fn tables_of(&self, slots: &[Option<usize>]) -> Vec<usize> {
        let kinds = slots
            .iter()
            .flatten()
            .filter_map(|slot| self.shape.slots.get(*slot));
        let table = |kind: &(u32, SlotKind)| match kind.1 {
            SlotKind::Sum { table, .. } if !self.clusters.compacted() => Some(usize::from(table)),
            _ => None,
        };
        kinds.filter_map(table).collect()
    }

    /// Prefetches the pointers to the events' slots, one level at a time for all events, because each level
    /// depends on the previous one.
    fn reach(&self, events: &[Event], tables: &[usize]) {
        let runs = || events.chunk_by(|a, b| shard_of(a.unit) == shard_of(b.unit));
        let shards = || runs().filter_map(|run| self.shards.get(shard_of(run.first()?.unit)));
        for shard in shards() {
            black_box(shard.rows.len());
        }
        for shard in shards() {
            shard.rows.reach();
            black_box(
                tables
                    .first()
                    .and_then(|table| shard.entries.get(*table))
                    .map(Entries::len),
            );
        }

        for shard in shards() {
            tables
                .iter()
                .filter_map(|table| shard.entries.get(*table))
                .for_each(Entries::reach);
        }
    }

    fn touch_all(&self, part: &[Event], tables: &[usize]) {
        let Some(shard) = part
            .first()
            .and_then(|event| self.shards.get(shard_of(event.unit)))
        else {
            return;
        };
        let hashes = part.iter().map(|event| key_of(event.unit));
        shard.rows.touch_all(hashes.clone());
        for entries in tables.iter().filter_map(|table| shard.entries.get(*table)) {
            entries.touch_all(hashes.clone());
        }
    }

    /// Applies the events of one shard.
    fn part(
        &mut self,
        part: &[Event],
        slots: &[Option<usize>],
        judge: &mut impl FnMut(u32, Option<Verdict>),
    ) {
        let Some(number) = part.first().map(|event| shard_of(event.unit)) else {
            return;
        };
        let counts = |event: &&Event| slot_of(slots, event).is_some();
        if number >= self.kept {
            self.reject_thinned(part.iter().filter(counts), judge);

            return;
        }

        let compacted = self.clusters.compacted();
        let Self {
            base_minute,
            shape,
            shards,
            strata,
            clusters,
            series,
            sample,
            entries,
            identity,
            counts: counters,
            ..
        } = self;

        let Some(shared) = shards.get_mut(number) else {
            return;
        };
        if part
            .iter()
            .filter(counts)
            .all(|event| shared.rows.get(key_of(event.unit)).is_none())
        {
            part.iter()
                .filter(counts)
                .for_each(|event| judge(event.place, None));
            return;
        }

        let shard = Arc::make_mut(shared);
        let strata = Arc::make_mut(strata);
        let mut counted = 0;
        let mut refused = Vec::new();
        for event in part {
            let Some(slot) = slot_of(slots, event) else {
                continue;
            };
            let hash = key_of(event.unit);
            let Some(row) = shard.rows.get(hash) else {
                judge(event.place, None);
                continue;
            };

            let twice = || shard.side.get(&hash).is_some_and(|side| side.twice);
            let minute = timely(*base_minute, row, twice, event.minute, event.window);
            let verdict = minute.and_then(|minute| {
                if identity.precedes(row, event.unit, minute, event.second) {
                    return Err(Verdict::BeforeExposure);
                }
                let (_, kind) = shape.slots.get(slot).ok_or(Verdict::UnknownMetric)?;
                let (value, converts) = match *kind {
                    SlotKind::Seen { bit } => {
                        let converts = event.value != 0 && row.seen & (1 << bit) == 0;
                        if converts {
                            shard.see(shape, row, event.unit, (slot, bit), strata, clusters);
                        }
                        sample.outcome(event.unit, slot, i64::from(converts));
                        (i64::from(event.value != 0), converts)
                    }
                    SlotKind::Sum { table, counts, .. } => {
                        let value = if counts { 1 } else { event.value };
                        if value != 0 {
                            let at = strata.find(row.generation, row.minute);
                            let cell = at.and_then(|at| Some((at, strata.cell_at(at, row.arm)?)));
                            let (at, cell) = cell.ok_or(Verdict::NoRoom)?;
                            if compacted {
                                Arc::make_mut(clusters)
                                    .add(at, row.arm, event.unit, (slot, value), shape, cell)
                                    .ok_or(Verdict::SumOverflow)?;
                            } else {
                                let more = shard.add(shape, row, slot, table, value, cell)?;
                                *entries = entries.saturating_add_signed(more);
                            }

                            sample.outcome(event.unit, slot, value);
                        }

                        (value, false)
                    }
                };

                series.event(
                    row.arm,
                    slot,
                    value,
                    converts,
                    base_minute.saturating_add(minute),
                );

                if let Some(counters) = counters {
                    let added = if matches!(kind, SlotKind::Seen { .. }) {
                        i64::from(converts)
                    } else {
                        value
                    };

                    Counted {
                        row,
                        slot,
                        added,
                        minute,
                    }
                    .note(counters, shape.slots.len(), strata);
                }

                Ok(())
            });

            match verdict {
                Ok(()) => counted += 1,
                Err(verdict) => refused.push(verdict),
            }

            judge(event.place, Some(verdict.err().unwrap_or(Verdict::Counted)));
        }

        for verdict in refused {
            self.count(verdict);
        }
        if counted > 0 {
            self.count_all(Verdict::Counted, counted);
        }
    }

    /// Rejects the events of a shard that thinning has dropped.
    fn reject_thinned<'a>(
        &mut self,
        events: impl Iterator<Item = &'a Event>,
        judge: &mut impl FnMut(u32, Option<Verdict>),
    ) {
        for event in events {
            self.count(Verdict::Thinned);
            judge(event.place, Some(Verdict::Thinned));
        }
    }
}

fn slot_of(slots: &[Option<usize>], event: &Event) -> Option<usize> {
    slots.get(event.metric as usize).copied().flatten()
}

fn is_calm(cell: &Cell) -> bool {
    let calm = |moment: &i128| moment.unsigned_abs() < CALM_MOMENT;
    let compacted = cell.compacted.as_deref();
    cell.slots
        .iter()
        .all(|(sum, squares)| calm(sum) && calm(squares))
        && cell.cross.iter().all(calm)
        && compacted.is_none_or(|compacted| compacted.with_units.iter().all(calm))
}
