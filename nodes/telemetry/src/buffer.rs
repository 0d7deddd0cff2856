//! Sums measurements per series and period, within cardinality limits.

pub mod room;

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use featureops_state::guards::losses::{Affected, Loss, Tally};
use featureops_state::guards::series::{BLOCKS, BY_USER, ROUTE_LOGS, ROUTES, SUMS};
use featureops_state::store::AggregateKind;
use featureops_state::telemetry::{
    BLOCK_BUCKETS, BUCKETS, HOURLY, Histogram, LOGS, RECEIVED, SEGMENTS, TOTALS,
};
use room::{Claim, Room};

use crate::guarded::point::{Environment, Served};
use crate::labels::{IdMap, Label, id, mix, mix_all};
use crate::large_users::LargeUsers;
use crate::session::Dropped;
use crate::{Bucket, IDLE_MS, Measurement, Value, clip, hash};

/// The aggregates that telemetry is written to.
pub const KINDS: [&AggregateKind; 6] = [&TOTALS, &SEGMENTS, &BUCKETS, &LOGS, &HOURLY, &RECEIVED];
/// Per environment.
const MAX_METRICS: usize = 1_000;
const MAX_TEMPLATES: usize = 500;
const MAX_ATTRIBUTE_VALUES: usize = 200;
const MAX_ATTRIBUTE_VALUE_BYTES: usize = 48;
/// Stands for values and templates beyond their limit.
pub const OTHER: &str = "(other)";
/// Larger sums could overflow when they are squared.
const MAX_MAGNITUDE: f64 = 1e100;

/// The sums of one series in one period.
#[derive(Debug, Clone, PartialEq)]
pub struct Pending {
    pub labels: Vec<String>,
    pub start_ms: i64,
    pub values: Vec<f64>,
}

/// The kinds that nearly every span adds to. They are found by number, and all their columns are sums.
#[derive(Clone, Copy)]
pub enum Table {
    Totals,
    Segments,
    Buckets,
    Hourly,
    Sums,
    ByUser,
    Blocks,
    Routes,
    RouteLogs,
}

/// In the order of [`Table`].
const TABLES: [&AggregateKind; 9] = [
    &TOTALS,
    &SEGMENTS,
    &BUCKETS,
    &HOURLY,
    &SUMS,
    &BY_USER,
    &BLOCKS,
    &ROUTES,
    &ROUTE_LOGS,
];

/// The pending points of one kind.
struct Rows {
    kind: AggregateKind,
    /// Where each point's values begin, by series and start of the period.
    offsets: IdMap<usize>,
    /// Each point's labels and start.
    heads: Vec<(Vec<String>, i64)>,
    values: Vec<f64>,
    by_environment: IdMap<usize>,
    /// The start and length of the period that was last written, which saves a division.
    period: (i64, i64),
}

impl Rows {
    fn new(kind: &AggregateKind) -> Self {
        Self {
            kind: AggregateKind { ..*kind },
            offsets: IdMap::default(),
            heads: Vec::new(),
            values: Vec::new(),
            by_environment: IdMap::default(),
            period: (0, 0),
        }
    }

    #[inline]
    fn start_of(&mut self, time_ms: i64, period_ms: i64) -> i64 {
        let length_ms = period_ms.max(self.kind.period_ms);
        let (start_ms, last_length_ms) = self.period;
        let is_within = (0..length_ms).contains(&time_ms.saturating_sub(start_ms));
        if !is_within || length_ms != last_length_ms {
            let start_ms = time_ms.saturating_sub(time_ms.rem_euclid(length_ms));
            self.period = (start_ms, length_ms);
        }
        self.period.0
    }

    fn take(&mut self) -> Vec<Pending> {
        let empty = Self::new(&self.kind);
        let Self { heads, values, .. } = std::mem::replace(self, empty);
        let rows = heads
            .into_iter()
            .zip(values.chunks(self.kind.columns.len()));
        rows.map(|((labels, start_ms), values)| Pending {
            labels,
            start_ms,
            values: values.to_vec(),
        })
        .collect()
    }
}

/// Those of [`TABLES`] come first.
struct Tables(Vec<Rows>);

impl Default for Tables {
    fn default() -> Self {
        Self(TABLES.map(Rows::new).into())
    }
}

/// Where a point belongs.
#[derive(Clone, Copy)]
struct Address {
    table: usize,
    environment: u64,
    series: u64,
    time_ms: i64,
    /// Set for a series that only gets its owner's fair share of the room.
    claim: Option<Claim>,
}

#[inline]
fn series_id(labels: impl Iterator<Item = u64>) -> u64 {
    labels.fold(0, |series, label| series.rotate_left(9).wrapping_add(label))
}

#[inline]
pub fn add_to(row: &mut [f64], values: &[f64]) {
    for (total, value) in row.iter_mut().zip(values) {
        *total += value;
    }
}

/// A value's counts in the blocks of a stored histogram.
pub enum Blocks {
    /// A block, and the one bucket of it.
    One(usize, usize),
    Many(BTreeMap<usize, [f64; BLOCK_BUCKETS]>),
}

impl Blocks {
    pub fn of(value: Value<'_>) -> Self {
        match value {
            Value::One(value) => {
                let bucket = Histogram::bucket_of(value);
                Self::One(bucket / BLOCK_BUCKETS, bucket % BLOCK_BUCKETS)
            }
            _ => Self::Many(value.blocks()),
        }
    }
}

fn block_label(block: usize) -> &'static [Label] {
    static LABELS: LazyLock<Vec<Label>> = LazyLock::new(|| {
        let blocks = 0..=Histogram::bucket_of(f64::MAX) / BLOCK_BUCKETS;
        blocks.map(|block| Label::new(&block.to_string())).collect()
    });
    LABELS.get(block..=block).unwrap_or_default()
}

/// One value of a metric, ready to be added for any flag.
pub struct Total<'a> {
    pub environment: &'a Label,
    pub metric: &'a Label,
    pub segment: &'a [Label],
    pub time_ms: i64,
    pub weight: f64,
    pub sums: [f64; 3],
    /// `None` if only its segment counts.
    pub blocks: Option<Blocks>,
}

/// Which of a value's series had room.
pub struct Kept {
    pub totals: bool,
    pub details: bool,
}

/// A flag's losses of one kind that are not in the tally yet.
struct FlagLoss {
    environment: Arc<Environment>,
    flag: Label,
    loss: Loss,
    count: u64,
}

#[derive(Default)]
pub struct Buffer {
    pub now_ms: i64,
    pub period_ms: i64,
    /// When each member of a limited group was last seen.
    slots: IdMap<IdMap<i64>>,
    /// The slots that flags share, by what they are for.
    pub rooms: IdMap<Room>,
    tables: Tables,
    flag_losses: IdMap<FlagLoss>,
    pub large_users: LargeUsers,
    pub losses: Tally,
    pub harmed_users: crate::harmed_users::Counters,
}

impl Value<'_> {
    pub(crate) fn is_valid(self) -> bool {
        self.sums().iter().all(|sum| sum.abs() <= MAX_MAGNITUDE)
    }

    pub(crate) fn sums(self) -> [f64; 3] {
        match self {
            Self::One(value) => [1.0, value, value * value],
            Self::Sums {
                n,
                sum,
                sum_squares,
            } => [n, sum, sum_squares],
            // Without buckets, the standard deviation is taken to equal the mean.
            Self::Histogram {
                n,
                sum,
                buckets: [],
            } => [n, sum, 2.0 * sum * sum / n],
            Self::Histogram { n, sum, buckets } => {
                let spread = |&Bucket {
                                  lower,
                                  upper,
                                  count,
                              }: &Bucket| {
                    count
                        * ((lower.midpoint(upper) - sum / n).powi(2)
                            + (upper - lower).powi(2) / 12.0)
                };

                [
                    n,
                    sum,
                    sum * sum / n + buckets.iter().map(spread).sum::<f64>(),
                ]
            }
        }
    }

    /// Counts by block of stored buckets. A sender's bucket is spread evenly over those that it overlaps.
    pub(crate) fn blocks(self) -> BTreeMap<usize, [f64; BLOCK_BUCKETS]> {
        let mut blocks = BTreeMap::<usize, [f64; BLOCK_BUCKETS]>::new();
        let mut add = |bucket: usize, count: f64| {
            if let Some(total) = blocks
                .entry(bucket / BLOCK_BUCKETS)
                .or_default()
                .get_mut(bucket % BLOCK_BUCKETS)
            {
                *total += count;
            }
        };

        match self {
            Self::One(value) => add(Histogram::bucket_of(value), 1.0),
            Self::Sums { .. } => {}
            Self::Histogram { buckets, .. } => {
                for &Bucket {
                    lower,
                    upper,
                    count,
                } in buckets
                {
                    let lower = lower.max(upper / 16.0).max(1e-9);
                    let last = Histogram::bucket_of(upper.next_down());
                    let mut rest = count;
                    for bucket in Histogram::bucket_of(lower)..last {
                        let (from, to) = Histogram::bounds(bucket);
                        let part = count * (to - from.max(lower)) / (upper - lower);
                        add(bucket, part);
                        rest -= part;
                    }

                    add(last, rest.max(0.0));
                }
            }
        }

        blocks
    }
}

impl Buffer {
    pub fn advance(&mut self, now_ms: i64, period_ms: i64) {
        if now_ms / 60_000 != self.now_ms / 60_000 {
            self.slots.retain(|_, members| {
                members.retain(|_, seen_ms| now_ms - *seen_ms < IDLE_MS);
                !members.is_empty()
            });
            self.rooms.retain(|_, room| {
                room.expire(now_ms);
                room.taken() > 0
            });
        }
        self.now_ms = now_ms;
        self.period_ms = period_ms;
    }

    pub fn period_of(&self, time_ms: i64) -> i64 {
        time_ms / self.period_ms.max(1)
    }

    /// Whether the member has or gets one of its group's slots.
    pub fn admit(&mut self, group: [&str; 3], member: u64, limit: usize) -> bool {
        self.admit_to(mix_all(group.map(id)), member, limit)
    }

    fn admit_to(&mut self, group: u64, member: u64, limit: usize) -> bool {
        let members = self.slots.entry(group).or_default();
        if let Some(seen_ms) = members.get_mut(&member) {
            *seen_ms = self.now_ms;
            return true;
        }
        let has_room = members.len() < limit;
        if has_room {
            members.insert(member, self.now_ms);
        }
        has_room
    }

    /// Whether a series has or gets room. Those with a claim share from a tenth to seven tenths of it.
    fn admit_series(&mut self, address: Address, max_series: usize) -> bool {
        let group = mix(address.environment, address.table as u64);
        let Some(claim) = address.claim else {
            let shared = self.rooms.get(&group).map_or(0, Room::taken);
            return self.admit_to(group, address.series, max_series.saturating_sub(shared));
        };

        let others = self.slots.get(&group).map_or(0, IdMap::len);
        let tenth = max_series / 10;
        let limit = (9 * tenth).saturating_sub(others).clamp(tenth, 7 * tenth);
        let room = self.rooms.entry(group).or_default();
        room.admit(claim, address.series, limit, usize::MAX, self.now_ms)
    }

    /// Makes a point of zeros, if there is room, and returns its offset.
    fn new_row(
        &mut self,
        address: Address,
        start_ms: i64,
        labels: &dyn Fn() -> Vec<String>,
    ) -> Option<usize> {
        let rows = self.tables.0.get(address.table)?;
        let max_series = rows.kind.max_series;
        let is_full = rows.by_environment.get(&address.environment) >= Some(&(2 * max_series));
        if is_full || !self.admit_series(address, max_series) {
            return None;
        }

        let rows = self.tables.0.get_mut(address.table)?;
        let offset = rows.values.len();
        *rows.by_environment.entry(address.environment).or_default() += 1;
        rows.offsets
            .insert(mix(address.series, start_ms as u64), offset);
        rows.heads.push((labels(), start_ms));
        rows.values.resize(offset + rows.kind.columns.len(), 0.0);
        Some(offset)
    }

    /// A point's values, and whether it is new.
    #[inline]
    fn find_row(
        &mut self,
        address: Address,
        labels: &dyn Fn() -> Vec<String>,
    ) -> Option<(&mut [f64], bool)> {
        let rows = self.tables.0.get_mut(address.table)?;
        let start_ms = rows.start_of(address.time_ms, self.period_ms);
        let known = rows.offsets.get(&mix(address.series, start_ms as u64));
        let (offset, is_new) = match known {
            Some(offset) => (*offset, false),
            None => (self.new_row(address, start_ms, labels)?, true),
        };

        let rows = self.tables.0.get_mut(address.table)?;
        let row = rows
            .values
            .get_mut(offset..offset + rows.kind.columns.len());
        Some((row?, is_new))
    }

    /// The sums of the series that has `labels` and then `more`. `None` if it has no room.
    #[inline]
    pub fn row(
        &mut self,
        table: Table,
        labels: &[&Label],
        more: &[Label],
        time_ms: i64,
        claim: Option<Claim>,
    ) -> Option<&mut [f64]> {
        let all = || labels.iter().copied().chain(more);
        let address = Address {
            table: table as usize,
            environment: labels.first()?.id,
            series: series_id(all().map(|label| label.id)),
            time_ms,
            claim,
        };
        let texts = || {
            all()
                .map(|label| String::from(&**label))
                .collect::<Vec<_>>()
        };
        self.find_row(address, &texts).map(|(row, _)| row)
    }

    /// Merges a point of any kind. Returns false if it has no room.
    pub fn add(
        &mut self,
        kind: &AggregateKind,
        labels: &[&str],
        time_ms: i64,
        values: &[f64],
    ) -> bool {
        let tables = &mut self.tables.0;
        let known = tables.iter().position(|rows| rows.kind.name == kind.name);
        let table = known.unwrap_or_else(|| {
            tables.push(Rows::new(kind));
            tables.len() - 1
        });
        let address = Address {
            table,
            environment: id(labels.first().copied().unwrap_or_default()),
            series: series_id(labels.iter().map(id)),
            time_ms,
            claim: None,
        };

        let texts = || {
            labels
                .iter()
                .map(|&label| label.to_owned())
                .collect::<Vec<_>>()
        };
        match self.find_row(address, &texts) {
            Some((row, true)) => add_to(row, values),
            Some((row, false)) => kind.merge(row, values),
            None => return false,
        }
        true
    }

    /// Adds to a histogram. Returns false if some of it has no room.
    pub fn add_blocks(
        &mut self,
        table: Table,
        labels: &[&Label],
        blocks: &Blocks,
        (time_ms, weight): (i64, f64),
        claim: Option<Claim>,
    ) -> bool {
        match blocks {
            &Blocks::One(block, bucket) => {
                let row = self.row(table, labels, block_label(block), time_ms, claim);
                let count = row.and_then(|row| row.get_mut(bucket));
                count.map(|count| *count += weight).is_some()
            }
            Blocks::Many(blocks) => {
                let mut has_room = true;
                for (block, counts) in blocks {
                    match self.row(table, labels, block_label(*block), time_ms, claim) {
                        Some(row) => add_to(row, &counts.map(|count| weight * count)),
                        None => has_room = false,
                    }
                }
                has_room
            }
        }
    }

    /// Counts a loss of one flag's spans, cheaply enough to be called for each of them.
    pub fn lose_for(&mut self, environment: &Arc<Environment>, served: &Served, loss: Loss) {
        let key = mix_all([environment.name.id, served.flag.id, loss as u64]);
        let counted = self.flag_losses.entry(key).or_insert_with(|| FlagLoss {
            environment: Arc::clone(environment),
            flag: served.flag.clone(),
            loss,
            count: 0,
        });
        counted.count += 1;
    }

    /// Moves what [`Self::lose_for`] has counted to the tally.
    pub fn settle_losses(&mut self) {
        for (_, lost) in std::mem::take(&mut self.flag_losses) {
            let affected = match lost.loss {
                Loss::Routes => Affected::ROUTES,
                Loss::FlagsPerRequest => Affected::TELEMETRY,
                _ => Affected::SPANS,
            };
            let affected = affected.of_flag(&lost.flag);
            self.lose(&lost.environment.name, lost.loss, affected, lost.count);
        }
    }

    /// Limits the names that senders choose. Names that carry a flag have their own room.
    pub fn admit_metric(&mut self, environment: &str, metric: &str, is_flagged: bool) -> bool {
        let mut admit = |group: &str, limit: usize| {
            self.admit(["metrics", environment, group], hash(metric), limit)
        };
        if is_flagged {
            admit("flagged", MAX_METRICS) || admit("", 0)
        } else {
            admit("flagged", 0) || admit("", MAX_METRICS)
        }
    }

    /// Limits the names that match a guardrail's `*`.
    pub fn admit_match(&mut self, environment: &str, metric: &str) -> bool {
        self.admit(["matches", environment, ""], hash(metric), MAX_METRICS)
    }

    pub fn segment_labels<'a>(
        &mut self,
        environment: &str,
        segment: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Vec<Label> {
        let label = |(name, value): (&str, &str)| {
            let value = clip(value, MAX_ATTRIBUTE_VALUE_BYTES);
            let is_known = self.admit(
                ["values", environment, name],
                hash(value),
                MAX_ATTRIBUTE_VALUES,
            );
            format!("{name}={}", if is_known { value } else { OTHER })
        };
        let mut labels: Vec<String> = segment.map(label).collect();
        labels.sort();
        labels.iter().map(|label| Label::new(label)).collect()
    }

    /// Adds a measurement to the total over all traffic and to each of its variants.
    pub fn record(
        &mut self,
        environment: &str,
        measurement: &Measurement<'_>,
    ) -> Result<(), Dropped> {
        let value = measurement.value;
        if !value.is_valid() {
            return Err(Dropped::Invalid);
        }
        let Environment { name, all_traffic } = Environment::new(environment);
        let total = Total {
            environment: &name,
            metric: &Label::new(measurement.metric),
            segment: &self.segment_labels(environment, measurement.segment.iter().copied()),
            time_ms: measurement.time_ms,
            weight: 1.0,
            sums: value.sums(),
            blocks: Some(Blocks::of(value)),
        };

        let mut has_totals = true;
        let mut has_details = true;
        let variants = measurement.variants.iter();
        let flags = variants.map(|(flag, variant)| Served::new(flag, variant, false));
        for served in flags.chain([all_traffic]) {
            let kept = self.add_total(&total, &served, None);
            has_totals &= kept.totals;
            has_details &= kept.details;
        }

        if !has_details {
            self.count(environment, "details_over_limit", 1);
        }
        if has_totals {
            Ok(())
        } else {
            Err(Dropped::OverLimit)
        }
    }

    /// Adds a value to the totals, segments and histogram of one variant, or of all traffic.
    #[inline]
    pub fn add_total(&mut self, total: &Total<'_>, served: &Served, claim: Option<Claim>) -> Kept {
        let time_ms = total.time_ms;
        let labels = [
            total.environment,
            &served.flag,
            total.metric,
            &served.variant,
        ];
        let mut add = |table, more: &[Label]| {
            let row = self.row(table, &labels, more, time_ms, claim);
            row.map(|row| add_to(row, &total.sums)).is_some()
        };

        let mut kept = Kept {
            totals: true,
            details: total.segment.is_empty() || add(Table::Segments, total.segment),
        };
        if let Some(blocks) = &total.blocks {
            if served.flag.is_empty() {
                add(Table::Hourly, &[]);
            }
            kept.totals = add(Table::Totals, &[]);
            let when = (time_ms, total.weight);
            kept.details &= self.add_blocks(Table::Buckets, &labels, blocks, when, claim);
        }
        kept
    }

    pub fn record_log(
        &mut self,
        environment: &str,
        variants: &[(&str, &str)],
        time_ms: i64,
        template: &str,
        is_error: bool,
    ) {
        // Errors have their own slots, so that routine lines cannot crowd them out.
        let group = [
            "templates",
            environment,
            if is_error { "error" } else { "" },
        ];

        let template = if self.admit(group, hash(template), MAX_TEMPLATES / 2) {
            template
        } else {
            OTHER
        };

        for &(flag, variant) in variants {
            if !self.add(
                &LOGS,
                &[environment, flag, variant, template],
                time_ms,
                &[1.0],
            ) {
                self.count(environment, "details_over_limit", 1);
            }
        }
    }

    pub fn count(&mut self, environment: &str, result: &str, points: u64) {
        self.add(
            &RECEIVED,
            &[environment, result],
            self.now_ms,
            &[points as f64],
        );
    }

    pub fn drain<const N: usize>(&mut self, kinds: [&AggregateKind; N]) -> [Vec<Pending>; N] {
        kinds.map(|kind| {
            let mut tables = self.tables.0.iter_mut();
            let rows = tables.find(|rows| rows.kind.name == kind.name);
            rows.map(Rows::take).unwrap_or_default()
        })
    }
}
