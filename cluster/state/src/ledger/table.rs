//! The ledger: exposures, crossings between arms, outcomes, and the moments that they update.
//!
//! Ingestion calls it for each event. The moments are the sums that statistics need, such as a metric's total and its squares.
//! They are integers, so every node holds exactly the same values.

use std::collections::BTreeMap;
use std::sync::Arc;

use featureops_proto::internal::units::HOUR_MINUTES;
use featureops_proto::log::PhaseRecord;
use featureops_proto::v1::{EventCounts, Verdict};

use super::adding::timely;
use super::clusters::Clusters;
use super::counts::Counted;
use super::entries::Entries;
use super::identity::Identity;
use super::marks::Marks;
use super::monitor::Monitor;
use super::phases::PreviousArms;
use super::rows::{HASH_BITS, MAX_MINUTE, Row, Rows};
use super::sample::Sample;
use super::series::Series;
use super::shape::{Shape, SlotKind};
use super::strata::{Change, Strata};

/// The rows are split into this many shards by their hash's top byte, so that growing or copying touches only a
/// small part.
pub const SHARDS: usize = 256;

/// Which variant a user saw first, when, and which conversions they had in it. It is kept once the user has been seen
/// in a second variant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Side {
    /// The variant that the user saw first.
    pub arm: u8,
    /// The minute of the user's first exposure, counted from the ledger's `base_minute`.
    pub minute: u32,
    /// The experiment's generation at the user's first exposure.
    pub generation: u8,
    /// One bit for each conversion metric that the user completed in the first variant.
    pub seen: u16,
    /// Whether the user changed variants a second time. Their events then no longer count.
    pub twice: bool,
}

/// One part of the table of users. The hash of a user's id decides which part holds them.
#[derive(Debug, Clone, Default)]
pub struct Shard {
    /// One row for each user.
    pub rows: Rows,
    /// For each metric that sums values, a table of each user's sum.
    pub entries: Vec<Entries>,
    /// For each user who was seen in a second variant, what is kept about their first one.
    pub side: BTreeMap<u64, Side>,
}

/// What an exposure did to the ledger.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exposed {
    /// The user is new to the experiment.
    New,
    /// The user saw another variant before, and now counts for this one.
    Crossed(Crossing),
    /// The user was already recorded in this variant.
    Repeated,
    /// The user's variant was already known from the receipt on an event. Now their exposure has arrived too.
    Found,
    /// The user has changed variants more than once.
    CrossedTwice,
    /// The ledger is full and samples its users, and this user is outside the sample.
    Thinned,
}

/// The earlier variant of a user who has now been seen in another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Crossing {
    /// The variant that the user saw first.
    pub from: u8,
}

/// One experiment's table of users: each user's variant and metric values, and the totals per variant.
/// A clone shares the memory until one of them changes.
#[derive(Debug, Clone)]
pub struct Ledger {
    /// The unix minute from which the rows count their minutes.
    pub base_minute: u32,
    pub(crate) shape: Arc<Shape>,
    pub(crate) shards: Vec<Arc<Shard>>,
    pub(crate) strata: Arc<Strata>,
    pub(crate) clusters: Arc<Clusters>,
    /// Users and events over time, for the experiment's charts.
    pub series: Series,
    /// A bounded sample of users, with their values.
    pub sample: Sample,
    /// The links from visitors to users, and the latest enrollments.
    pub identity: Identity,
    /// The number of users recorded.
    pub rows: u64,
    /// How many per-user sums the ledger holds for metrics without a cap on their value.
    pub entries: u64,
    /// How many per-user sums the ledger holds for metrics with a cap on their value.
    /// These are never dropped to save memory.
    pub capped: u64,
    /// The most per-user sums that metrics with a cap may hold. Beyond it, an event that needs a new sum is refused
    /// with [`Verdict::NoRoom`].
    pub capped_most: u64,
    /// The limit on links from visitors to users. Beyond it, a new link is lost.
    pub links_most: u64,
    /// For each covariate, the number of users whose first exposure lacked it.
    pub missing: Vec<u64>,
    /// How many of the table's shards are in use. When the table is full, whole shards are dropped, so that the
    /// experiment continues with a random sample of its users.
    pub kept: usize,
    /// The number of users who were dropped from the table because it was full.
    pub thinned: u64,
    /// The number of users who were seen in two variants.
    pub crossed: u64,
    /// Whether a user who sees a second variant still counts for their first one. Such users are then counted in
    /// `switched`, and not in `crossed`.
    pub first_exposure: bool,
    /// The number of users who later saw another variant, but still count for their first one.
    pub switched: u64,
    /// The guardrail metrics' recent events, from which sudden harm is detected.
    pub monitor: Monitor,
    /// Counts of events for the data-quality warnings. Experiments that began under older rules have none.
    pub counts: Option<EventCounts>,
    /// Users who enroll at about the same time form a group, called a cohort. This is the length of a new cohort, in
    /// minutes.
    pub(super) cohort_minutes: u32,
    /// The experiment's earlier phases, oldest first. A new phase restarts the count of results.
    pub phases: Arc<Vec<PhaseRecord>>,
    /// Each user's variant in the previous phase.
    pub previous_arms: PreviousArms,
    /// The users whose exposure has not arrived, and whose variant is known only from the receipt on an event.
    pub marks: Marks,
    /// Exposures rejected because the ledger was full.
    pub lost: u64,
    /// For each fate of an event, such as counted or too late, how many events had it.
    pub verdicts: BTreeMap<i32, u64>,
    /// Whether anything has changed since the sums were last frozen for decisions.
    pub dirty: bool,
    /// Whether the per-user rows and sums have been freed. The totals and counters remain.
    pub released: bool,
}

impl Ledger {
    /// An empty ledger. Minutes are held since `base_minute` (unix minutes), which lies before every exposure.
    pub fn new(base_minute: u32, shape: Shape) -> Self {
        let strata = Strata::new(shape.arms, shape.slots.len(), shape.pairs.len());
        let shard = Arc::new(Shard {
            entries: vec![Entries::default(); shape.tables()],
            ..Shard::default()
        });

        Self {
            base_minute,
            shards: vec![shard; SHARDS],
            strata: Arc::new(strata),
            clusters: Arc::new(Clusters::new(&shape)),
            series: Series::default(),
            sample: Sample::default(),
            identity: Identity::default(),
            rows: 0,
            entries: 0,
            capped: 0,
            capped_most: u64::MAX,
            links_most: crate::ledger::budgets::STARTING.experiment_links,
            missing: vec![0; shape.covariates],
            kept: SHARDS,
            thinned: 0,
            crossed: 0,
            first_exposure: false,
            switched: 0,
            monitor: Monitor::default(),
            counts: None,
            cohort_minutes: HOUR_MINUTES,
            phases: Arc::default(),
            previous_arms: PreviousArms::default(),
            marks: Marks::new(shape.arms),
            lost: 0,
            verdicts: BTreeMap::new(),
            dirty: true,
            released: false,
            shape: Arc::new(shape),
        }
    }

    /// Frees the per-user data of an ended experiment, and keeps its totals.
    pub fn release(&mut self) {
        if self.released {
            return;
        }
        self.released = true;
        self.shards = vec![self.empty_shard(); SHARDS];
        self.entries = 0;
        self.capped = 0;
        let strata = self.strata.all().len();
        let compacted = self.clusters.compacted();
        self.clusters = Arc::new(Clusters::of_strata(&self.shape, strata, compacted));
        self.marks = Marks::restore(self.marks.all().to_vec(), []);
        self.series = Series::default();
        self.monitor = Monitor::default();
        self.sample = Sample::default();
        self.identity = Identity::default();
        self.previous_arms.release();
    }

    pub(super) fn empty_shard(&self) -> Arc<Shard> {
        Arc::new(Shard {
            entries: vec![Entries::default(); self.shape.tables()],
            ..Shard::default()
        })
    }

    /// Whether the user belongs to the sample that the experiment counts. That is everyone until the table is full.
    pub fn keeps(&self, unit: u64) -> bool {
        shard_of(unit) < self.kept
    }

    /// How much the table would grow if this exposure were recorded: the number of new users, and the number of new
    /// records of a change of variant.
    pub fn takes(&self, unit: u64, arm: u8) -> (u64, u64) {
        match self.row(unit) {
            None => (1, 0),
            Some(row) if row.arm != arm && !self.first_exposure && self.side(unit).is_none() => {
                (0, 1)
            }
            Some(_) => (0, 0),
        }
    }

    /// Converts a unix minute to minutes since the ledger's base. The result is at least 1.
    pub fn minute(&self, unix_minute: u32) -> u32 {
        unix_minute
            .saturating_sub(self.base_minute)
            .clamp(1, MAX_MINUTE)
    }

    /// Adds one event to the count for its fate, such as counted or too late.
    pub fn count(&mut self, verdict: Verdict) {
        self.count_all(verdict, 1);
    }

    /// Adds several events to the count for their fate, such as counted or too late.
    pub fn count_all(&mut self, verdict: Verdict, events: u64) {
        *self.verdicts.entry(verdict as i32).or_default() += events;
        self.dirty = true;
    }

    /// The user's row, if they are enrolled.
    pub fn row(&self, unit: u64) -> Option<Row> {
        self.shards.get(shard_of(unit))?.rows.get(key_of(unit))
    }

    /// A fast check that may say yes wrongly, but says no only if the user has no row. [`Self::row`] is exact.
    pub fn may_have(&self, unit: u64) -> bool {
        self.shards
            .get(shard_of(unit))
            .is_some_and(|shard| shard.rows.may_have(key_of(unit)))
    }

    /// What is kept about the user's first variant. `None` unless they have been seen in a second one.
    pub fn side(&self, unit: u64) -> Option<Side> {
        self.shards
            .get(shard_of(unit))?
            .side
            .get(&key_of(unit))
            .copied()
    }

    /// Records that the user saw the variant. `minute` is the exposure's time, in minutes since the ledger began.
    /// `marked` is given if the exposure is only inferred from a receipt, and is the time at which that receipt
    /// arrived.
    pub fn expose(
        &mut self,
        unit: u64,
        arm: u8,
        generation: u8,
        minute: u32,
        marked: Option<i64>,
    ) -> Exposed {
        let enrolls = self.first_exposure && self.keeps(unit) && self.row(unit).is_none();
        let generation = if enrolls {
            self.cohort_part(minute)
        } else {
            generation
        };

        let mut outcome = if self.keeps(unit) {
            self.record(unit, arm, generation, minute)
        } else {
            Exposed::Thinned
        };

        match outcome {
            Exposed::New | Exposed::Crossed(_) => {
                self.open(generation, minute);
                let shape = Arc::clone(&self.shape);
                let strata = Arc::make_mut(&mut self.strata);
                if let Some(at) = strata.find(generation, minute)
                    && let Some(cell) = strata.cell_at(at, arm)
                {
                    cell.units += 1;
                    Arc::make_mut(&mut self.clusters).unit(at, arm, unit, &shape, cell);
                }

                if let Some(now_ms) = marked {
                    self.marks.mark(unit, arm, now_ms);
                }
                self.series
                    .unit(arm, self.base_minute.saturating_add(minute));
                self.sample.expose(unit, arm);
                self.previous_arms.enroll(unit, arm);
                self.dirty = true;
            }
            // A mark can be cleared even if its unit has since been thinned out.
            Exposed::Repeated | Exposed::Thinned => {
                if marked.is_none() && self.marks.lift(unit, arm) {
                    self.dirty = true;
                    outcome = if outcome == Exposed::Repeated {
                        Exposed::Found
                    } else {
                        outcome
                    };
                }
            }
            Exposed::CrossedTwice | Exposed::Found => {}
        }

        outcome
    }

    /// Makes sure that there is a group for the users who enroll in this minute.
    /// Results compare variants within such groups.
    fn open(&mut self, generation: u8, minute: u32) {
        if self.strata.find(generation, minute).is_some() {
            return;
        }
        self.change_strata(|strata| strata.open(generation, minute));
    }

    /// Chooses the cohort of a user who enrolls in this minute, and opens one if there is none. A cohort is a group of
    /// users who enrolled at about the same time.
    fn cohort_part(&mut self, minute: u32) -> u8 {
        self.strata.part_at(minute).unwrap_or_else(|| {
            // A phase's ledger holds one generation only.
            let is_of_phase = self.counts.is_some();
            let first_generation = match self.strata.all().first() {
                Some(stratum) if is_of_phase => stratum.generation,
                _ => 1,
            };
            let span = self.cohort_minutes;
            self.change_strata(|strata| strata.open_cohort(minute, span, first_generation));
            1
        })
    }

    /// Users who enroll from now on form a new cohort.
    pub fn start_cohort(&mut self, generation: u8, unix_minute: u32, confirming: bool) {
        let minute = self.minute(unix_minute);
        let span = self.cohort_minutes;
        self.change_strata(|strata| strata.start_cohort(generation, minute, span, confirming));
    }

    fn change_strata(&mut self, change: impl FnOnce(&mut Strata) -> Vec<Change>) {
        let strata = Arc::make_mut(&mut self.strata);
        let clusters = Arc::make_mut(&mut self.clusters);
        clusters.follow(&change(strata));
        if clusters.compacted() {
            clusters.write(&self.shape, strata);
        }
    }

    fn record(&mut self, unit: u64, arm: u8, generation: u8, minute: u32) -> Exposed {
        let hash = key_of(unit);
        let Some(shared) = self.shards.get_mut(shard_of(unit)) else {
            return Exposed::Thinned;
        };
        let fresh = Row {
            hash,
            seen: 0,
            minute,
            arm,
            generation,
            crossed: false,
        };

        let Some(row) = shared.rows.get(hash) else {
            Arc::make_mut(shared).rows.put(fresh);
            self.rows += 1;
            return Exposed::New;
        };

        if row.arm == arm {
            return Exposed::Repeated;
        }
        if self.first_exposure {
            if !row.crossed {
                Arc::make_mut(shared).rows.put(Row {
                    crossed: true,
                    ..row
                });

                self.switched += 1;
            }

            return Exposed::Repeated;
        }

        if let Some(side) = shared.side.get(&hash).copied() {
            // A late duplicate of the first arm's exposure is not a second crossing.
            if side.arm == arm && minute <= row.minute {
                return Exposed::Repeated;
            }
            if !side.twice {
                Arc::make_mut(shared).side.insert(
                    hash,
                    Side {
                        twice: true,
                        ..side
                    },
                );
            }

            return Exposed::CrossedTwice;
        }

        let shard = Arc::make_mut(shared);
        let side = Side {
            arm: row.arm,
            minute: row.minute,
            generation: row.generation,
            seen: row.seen,
            twice: false,
        };

        shard.side.insert(hash, side);
        shard.rows.put(Row {
            crossed: true,
            ..fresh
        });

        self.crossed += 1;
        Exposed::Crossed(Crossing { from: row.arm })
    }

    /// Prefetches the memory that a user's event will need, so that the cache misses of several events overlap.
    pub fn touch(&self, unit: u64, slot: usize) {
        let Some(shard) = self.shards.get(shard_of(unit)) else {
            return;
        };
        let hash = key_of(unit);
        shard.rows.touch(hash);
        if let Some((_, SlotKind::Sum { table, .. })) = self.shape.slots.get(slot)
            && let Some(entries) = shard.entries.get(usize::from(*table))
        {
            entries.touch(hash);
        }
    }

    /// Counts a user's event for the experiment's metric at position `slot`.
    /// It counts only within `window` minutes of the user's exposure.
    pub fn outcome(
        &mut self,
        unit: u64,
        slot: usize,
        value: i64,
        unix_minute: u32,
        window: u32,
    ) -> Verdict {
        if !self.keeps(unit) {
            return Verdict::Thinned;
        }
        let Some(row) = self.row(unit) else {
            return Verdict::NoExposure;
        };
        self.monitor_event(row, unit, slot, value, unix_minute);
        self.add_outcome(row, unit, slot, value, unix_minute, window)
    }

    /// Counts an event for a user whose row the caller has already found.
    pub(super) fn add_outcome(
        &mut self,
        row: Row,
        unit: u64,
        slot: usize,
        value: i64,
        unix_minute: u32,
        window: u32,
    ) -> Verdict {
        let twice = || self.side(unit).is_some_and(|side| side.twice);
        let minute = match timely(self.base_minute, row, twice, unix_minute, window) {
            Ok(minute) => minute,
            Err(verdict) => return verdict,
        };

        let Some((_, kind)) = self.shape.slots.get(slot).copied() else {
            return Verdict::UnknownMetric;
        };
        let (verdict, value, converted) = match kind {
            SlotKind::Seen { bit } => {
                let converts = value != 0 && row.seen & (1 << bit) == 0;
                if converts {
                    self.see(row, unit, slot, bit);
                }
                (Verdict::Counted, i64::from(value != 0), converts)
            }
            SlotKind::Sum { table, counts, .. } => {
                let value = if counts { 1 } else { value };
                let verdict = if kind.is_capped() {
                    self.add_capped(row, unit, slot, value)
                } else if self.clusters.compacted() {
                    self.add_to_cluster(row, unit, slot, value)
                } else {
                    self.add(row, unit, slot, table, value)
                };

                (verdict, value, false)
            }
        };

        if verdict == Verdict::Counted {
            let proportion = matches!(kind, SlotKind::Seen { .. });
            self.series.event(
                row.arm,
                slot,
                value,
                converted,
                self.base_minute.saturating_add(minute),
            );

            let added = if proportion {
                i64::from(converted)
            } else {
                value
            };

            self.sample.outcome(unit, slot, added);
            if let Some(counts) = &mut self.counts {
                let strata = Arc::make_mut(&mut self.strata);
                Counted {
                    row,
                    slot,
                    added,
                    minute,
                }
                .note(counts, self.shape.slots.len(), strata);
            }
        }

        verdict
    }

    fn see(&mut self, row: Row, unit: u64, slot: usize, bit: u8) {
        if let Some(shard) = self.shards.get_mut(shard_of(unit)) {
            let strata = Arc::make_mut(&mut self.strata);
            Arc::make_mut(shard).see(
                &self.shape,
                row,
                unit,
                (slot, bit),
                strata,
                &mut self.clusters,
            );
            self.dirty = true;
        }
    }

    pub(super) fn add(
        &mut self,
        row: Row,
        unit: u64,
        slot: usize,
        table: u8,
        value: i64,
    ) -> Verdict {
        if value == 0 {
            return Verdict::Counted;
        }
        let Some(shard) = self.shards.get_mut(shard_of(unit)) else {
            return Verdict::NoRoom;
        };
        let strata = Arc::make_mut(&mut self.strata);
        let at = strata.find(row.generation, row.minute);
        let Some(cell) = at.and_then(|at| strata.cell_at(at, row.arm)) else {
            return Verdict::NoRoom;
        };
        match Arc::make_mut(shard).add(&self.shape, row, slot, table, value, cell) {
            Ok(more) => {
                self.entries = self.entries.saturating_add_signed(more);
                self.dirty = true;
                Verdict::Counted
            }
            Err(verdict) => verdict,
        }
    }

    pub(super) fn add_to_cluster(
        &mut self,
        row: Row,
        unit: u64,
        slot: usize,
        value: i64,
    ) -> Verdict {
        if value == 0 {
            return Verdict::Counted;
        }
        let shape = Arc::clone(&self.shape);
        let strata = Arc::make_mut(&mut self.strata);
        let at = strata.find(row.generation, row.minute);
        let Some((at, cell)) = at.and_then(|at| Some((at, strata.cell_at(at, row.arm)?))) else {
            return Verdict::NoRoom;
        };
        let clusters = Arc::make_mut(&mut self.clusters);
        if clusters
            .add(at, row.arm, unit, (slot, value), &shape, cell)
            .is_none()
        {
            return Verdict::SumOverflow;
        }

        self.dirty = true;
        Verdict::Counted
    }

    /// The bytes of memory that the ledger's tables and sums hold.
    pub fn bytes(&self) -> u64 {
        let shards: usize = self
            .shards
            .iter()
            .map(|shard| {
                shard.rows.bytes()
                    + shard.entries.iter().map(Entries::bytes).sum::<usize>()
                    + shard.side.len() * 40
            })
            .sum();
        (shards
            + self.strata.bytes()
            + self.clusters.bytes()
            + self.series.bytes()
            + self.sample.bytes()
            + self.identity.bytes()) as u64
    }
}

pub fn shard_of(unit: u64) -> usize {
    (unit >> 56) as usize
}

pub fn key_of(unit: u64) -> u64 {
    unit & ((1 << HASH_BITS) - 1)
}
