//! Time strata and their moments.
//!
//! Both the allocation and user behavior change over time, so moments pooled over time are confounded. A
//! unit's values belong to the stratum of its first exposure to the arm. Strata start as hours, and each
//! generation has its own.
//!
//! Beyond 64 strata, two adjacent ones of the same generation are merged: those whose arm shares differ
//! least, because that difference is what pooling confounds. With a daily swing of one half and 250,000 units
//! in two weeks, this gives an error rate of 3.0% across all looks, versus 6.8% for merging the shortest pair
//! (`FEATUREOPS_LONG=1 cargo test -p featureops-decision swing::many_units -- --nocapture`).

mod cohorts;

use featureops_proto::internal::units::HOUR_MINUTES;
use featureops_proto::v1;

/// Strata kept.
pub const MAX_STRATA: usize = 64;

/// Sums over the units of one arm in one stratum.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cell {
    /// Distinct exposed units.
    pub units: u64,
    /// Per metric slot: sum of values, sum of their squares.
    pub slots: Vec<(i128, i128)>,
    /// Per declared pair: sum of products.
    pub cross: Vec<i128>,
    /// Present after compaction. Squares and products are then of cluster sums, except for proportions, which
    /// stay exact per unit.
    pub compacted: Option<Box<Compacted>>,
    /// As in [`v1::ArmMoments`].
    pub primary_events: u64,
    pub primary_by_age: Vec<u64>,
    pub untrusted: Vec<(i128, i128)>,
}

/// The additional sums that cluster moments need.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Compacted {
    /// Clusters that have units.
    pub clusters: u64,
    /// Over clusters: units squared.
    pub units_squared: u64,
    /// Per metric slot, over clusters: sum times units.
    pub with_units: Vec<i128>,
}

/// A change to the list of strata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// A stratum was inserted at this index.
    Opened(usize),
    /// The next stratum was merged into this one.
    Merged(usize),
}

/// One stratum: its time span and one cell per arm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stratum {
    /// The generation it belongs to.
    pub generation: u8,
    /// First minute since the ledger's base.
    pub start: u32,
    /// Length in minutes.
    pub minutes: u32,
    /// Orders cohorts that start in the same minute, from 1; 0 for plain hourly strata.
    pub part: u8,
    /// Its users enrolled during the current confirmation phase.
    pub confirming: bool,
    /// In the order of the arms.
    pub cells: Vec<Cell>,
}

/// All strata of an experiment, by (generation, start).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Strata {
    all: Vec<Stratum>,
    arms: usize,
    slots: usize,
    pairs: usize,
}

impl Strata {
    /// Empty strata for a ledger with these numbers of arms, metric slots and pairs.
    pub fn new(arms: usize, slots: usize, pairs: usize) -> Self {
        Self {
            all: Vec::new(),
            arms,
            slots,
            pairs,
        }
    }

    /// Restores them from a snapshot.
    pub fn restore(all: Vec<Stratum>, arms: usize, slots: usize, pairs: usize) -> Self {
        Self {
            all,
            arms,
            slots,
            pairs,
        }
    }

    /// By (generation, start).
    pub fn all(&self) -> &[Stratum] {
        &self.all
    }

    /// Units of a generation by arm.
    pub fn units(&self, generation: u8, arms: usize) -> Vec<u64> {
        let mut units = vec![0_u64; arms];
        for stratum in self
            .all
            .iter()
            .filter(|stratum| stratum.generation == generation)
        {
            for (sum, cell) in units.iter_mut().zip(&stratum.cells) {
                *sum = sum.saturating_add(cell.units);
            }
        }
        units
    }

    /// For changes that neither add nor remove a stratum.
    pub fn all_mut(&mut self) -> &mut [Stratum] {
        &mut self.all
    }

    /// Opens the minute's hour if needed, and returns the resulting changes in order.
    pub fn open(&mut self, generation: u8, minute: u32) -> Vec<Change> {
        if self.find(generation, minute).is_some() {
            return Vec::new();
        }
        let start = minute - minute % HOUR_MINUTES;
        let at = self
            .all
            .partition_point(|stratum| (stratum.generation, stratum.start) < (generation, start));
        self.insert(at, self.empty(generation, start, HOUR_MINUTES))
    }

    /// A stratum without units, from `start` to the next multiple of `span`.
    fn empty(&self, generation: u8, start: u32, span: u32) -> Stratum {
        let cell = Cell {
            slots: vec![(0, 0); self.slots],
            cross: vec![0; self.pairs],
            ..Cell::default()
        };
        let minutes = span - start % span;
        Stratum {
            generation,
            start,
            minutes,
            part: 0,
            confirming: false,
            cells: vec![cell; self.arms],
        }
    }

    fn insert(&mut self, at: usize, stratum: Stratum) -> Vec<Change> {
        self.all.insert(at, stratum);
        let mut changes = vec![Change::Opened(at)];
        while self.all.len() > MAX_STRATA {
            let Some(at) = self.merge_most_alike() else {
                break;
            };
            changes.push(Change::Merged(at));
        }
        changes
    }

    /// The cell of an arm in a stratum.
    pub fn cell_at(&mut self, at: usize, arm: u8) -> Option<&mut Cell> {
        self.all.get_mut(at)?.cells.get_mut(usize::from(arm))
    }

    /// The stratum of a first exposure at that minute. With cohorts, a row's `generation` holds its part.
    pub fn find(&self, generation: u8, minute: u32) -> Option<usize> {
        if self.has_cohorts() {
            return self.find_cohort(generation, minute);
        }
        let after = self
            .all
            .partition_point(|stratum| (stratum.generation, stratum.start) <= (generation, minute));
        let at = after.checked_sub(1)?;
        let stratum = self.all.get(at)?;
        (stratum.generation == generation && minute < stratum.start + stratum.minutes).then_some(at)
    }

    /// Merges the adjacent pair whose arm shares differ least (the oldest on a tie), including any gap
    /// between them. The newest hour is still filling, so it is merged only if no other pair can be.
    fn merge_most_alike(&mut self) -> Option<usize> {
        let settled = self.all.len().saturating_sub(1);
        let total = self.all.iter().map(Stratum::units).sum();
        let pairs = |strata: &[Stratum]| {
            strata
                .windows(2)
                .enumerate()
                .filter_map(|(at, pair)| match pair {
                    [a, b] if (a.generation, a.confirming) == (b.generation, b.confirming) => {
                        Some((
                            a.apart(b)
                                .saturating_add(cohorts::size_penalty(a, b, total)),
                            at,
                        ))
                    }
                    _ => None,
                })
                .min()
        };

        let found = self
            .all
            .get(..settled)
            .and_then(pairs)
            .or_else(|| pairs(&self.all));

        let (_, at) = found?;
        let later = self.all.remove(at + 1);
        if let Some(earlier) = self.all.get_mut(at) {
            earlier.minutes = later.start + later.minutes - earlier.start;
            for (into, from) in earlier.cells.iter_mut().zip(later.cells) {
                into.absorb(&from);
            }
        }

        Some(at)
    }

    /// As the messages that decisions embed; `base` is the ledger's base in unix minutes.
    pub fn messages(&self, base: u32, generation: Option<u8>) -> Vec<v1::Stratum> {
        self.all
            .iter()
            .filter(|stratum| {
                generation.is_none_or(|wanted_generation| wanted_generation == stratum.generation)
            })
            .map(|stratum| v1::Stratum {
                generation: u32::from(stratum.generation),
                start_minute: base + stratum.start,
                minutes: stratum.minutes,
                part: u32::from(stratum.part),
                confirming: stratum.confirming,
                arms: stratum.cells.iter().map(Cell::message).collect(),
            })
            .collect()
    }

    /// Bytes held.
    pub fn bytes(&self) -> usize {
        self.all.len() * (24 + self.arms * (72 + self.slots * 32 + self.pairs * 16))
    }
}

impl Stratum {
    /// The confounding from pooling two strata: N M / (N + M) times the sum over arms of (n/N - m/M) squared,
    /// in units of 2^-20. Counts are at most 2^28, so nothing here exceeds 2^125.
    fn apart(&self, other: &Self) -> u128 {
        let total = |stratum: &Self| {
            stratum
                .cells
                .iter()
                .map(|cell| u128::from(cell.units))
                .sum::<u128>()
        };

        let left = total(self);
        let right = total(other);
        if left == 0 || right == 0 {
            return 0;
        }
        let squares: u128 = self
            .cells
            .iter()
            .zip(&other.cells)
            .map(|(a, b)| (u128::from(a.units) * right).abs_diff(u128::from(b.units) * left))
            .map(|difference| difference.saturating_mul(difference))
            .fold(0, u128::saturating_add);

        (squares / (left * right)).saturating_mul(1 << 20) / (left + right)
    }
}

impl Cell {
    /// Cluster-based moments are only placeholders here, and are recomputed from the merged clusters.
    fn absorb(&mut self, other: &Cell) {
        self.units += other.units;
        self.primary_events = self.primary_events.saturating_add(other.primary_events);
        self.primary_by_age
            .resize(self.primary_by_age.len().max(other.primary_by_age.len()), 0);
        for (into, from) in self.primary_by_age.iter_mut().zip(&other.primary_by_age) {
            *into = into.saturating_add(*from);
        }
        // Bounded: a sum stays below 2^57 a unit and there are at most 2^28 units (`budgets::MOST`); squares are checked when added.
        self.untrusted
            .resize(self.untrusted.len().max(other.untrusted.len()), (0, 0));
        let untrusted = self.untrusted.iter_mut().zip(&other.untrusted);
        for (into, from) in self.slots.iter_mut().zip(&other.slots).chain(untrusted) {
            into.0 = into.0.saturating_add(from.0);
            into.1 = into.1.saturating_add(from.1);
        }
        for (into, from) in self.cross.iter_mut().zip(&other.cross) {
            *into = into.saturating_add(*from);
        }
    }

    fn message(&self) -> v1::ArmMoments {
        let compacted = self.compacted.as_deref();
        let with_units = |slot: usize| {
            compacted?
                .with_units
                .get(slot)
                .copied()
                .filter(|sum| *sum != 0)
        };

        v1::ArmMoments {
            units: self.units,
            primary_events: self.primary_events,
            primary_by_age: self.primary_by_age.clone(),
            untrusted: self
                .untrusted
                .iter()
                .map(|(sum, squares)| v1::SlotMoments {
                    sum: Some(v1::Int128::new(*sum)),
                    squares: Some(v1::Int128::new(*squares)),
                    with_units: None,
                })
                .collect(),
            slots: self
                .slots
                .iter()
                .enumerate()
                .map(|(slot, (sum, squares))| v1::SlotMoments {
                    sum: Some(v1::Int128::new(*sum)),
                    squares: Some(v1::Int128::new(*squares)),
                    with_units: with_units(slot).map(v1::Int128::new),
                })
                .collect(),
            cross: self
                .cross
                .iter()
                .map(|cross_sum| v1::Int128::new(*cross_sum))
                .collect(),
            clusters: compacted.map_or(0, |compacted| compacted.clusters),
            units_squared: compacted.map_or(0, |compacted| compacted.units_squared),
        }
    }

    /// Restores a cell from its message. `compacted` says whether the experiment's sums are compacted.
    pub fn restore(message: &v1::ArmMoments, compacted: bool) -> Self {
        let value = |number: &Option<v1::Int128>| number.as_ref().map_or(0, v1::Int128::get);
        Self {
            units: message.units,
            primary_events: message.primary_events,
            primary_by_age: message.primary_by_age.clone(),
            untrusted: message
                .untrusted
                .iter()
                .map(|slot| (value(&slot.sum), value(&slot.squares)))
                .collect(),
            slots: message
                .slots
                .iter()
                .map(|slot| (value(&slot.sum), value(&slot.squares)))
                .collect(),
            cross: message.cross.iter().map(v1::Int128::get).collect(),
            compacted: compacted.then(|| {
                Box::new(Compacted {
                    clusters: message.clusters,
                    units_squared: message.units_squared,
                    with_units: message
                        .slots
                        .iter()
                        .map(|slot| value(&slot.with_units))
                        .collect(),
                })
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(strata: &mut Strata, generation: u8, minute: u32, arm: u8) -> &mut Cell {
        strata.open(generation, minute);
        let at = strata.find(generation, minute).unwrap();
        strata.cell_at(at, arm).unwrap()
    }

    #[test]
    fn merging_loses_nothing_and_every_minute_finds_its_stratum() {
        let mut strata = Strata::new(2, 1, 0);
        let hours = 300u32;
        for hour in 0..hours {
            let cell = open(&mut strata, 1, 1 + hour * 60, (hour % 2) as u8);
            cell.units += 1;
            cell.slots[0].0 += 1;
        }

        assert_eq!(strata.all().len(), MAX_STRATA);
        let units: u64 = strata
            .all()
            .iter()
            .flat_map(|stratum| &stratum.cells)
            .map(|cell| cell.units)
            .sum();

        assert_eq!(units, u64::from(hours));
        for hour in 0..hours {
            assert!(strata.find(1, 1 + hour * 60).is_some());
        }
        for pair in strata.all().windows(2) {
            assert!(pair[0].start + pair[0].minutes <= pair[1].start);
        }
    }

    #[test]
    fn hours_of_equal_shares_merge_before_hours_of_different_ones() {
        let mut strata = Strata::new(2, 0, 0);
        // Shares change once, after 40 hours; every hour has 100 units.
        for hour in 0..100u32 {
            let first = if hour < 40 { 50 } else { 90 };
            open(&mut strata, 1, 1 + hour * 60, 0).units += first;
            open(&mut strata, 1, 1 + hour * 60, 1).units += 100 - first;
        }
        assert_eq!(strata.all().len(), MAX_STRATA);
        let change = 40 * 60;
        assert!(
            strata.all().iter().any(|stratum| stratum.start == change),
            "no stratum spans the change of shares"
        );
        assert_eq!(
            strata.all().last().unwrap().minutes,
            HOUR_MINUTES,
            "the open hour is left alone"
        );
    }

    #[test]
    fn a_generation_has_strata_of_its_own() {
        let mut strata = Strata::new(2, 0, 0);
        open(&mut strata, 1, 30, 0).units += 1;
        open(&mut strata, 2, 30, 0).units += 1;
        assert_eq!(strata.all().len(), 2);
    }
}
