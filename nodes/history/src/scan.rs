//! Joins events to units, under the ledger's rules of attribution.

use std::collections::BTreeMap;

use featureops_evaluation::events::Reading;
use featureops_proto::internal::units::{DAY_MS, MINUTE_MS};
use parking_lot::Mutex;
use prost_types::Value;
use prost_types::value::Kind;

use crate::entries::{FILE, TIMELESS};
use crate::format::{Columns, Key, Read, Row, Table};
use crate::measure::Meter;
use crate::plan::{
    EARLY_MINUTES, LATE_MS, Measure, MetricPlan, PRE_PERIOD_MS, Plan, Scaler, TICK_MS,
};
use crate::population::{Match, Population, Unit};
use crate::selection::LEFT_OUT;
use crate::source::Source;
use crate::{Result, json};

/// How long the ledger holds an event for its exposure or link.
const WAIT_MS: i64 = 60_000;
/// [`Hit::day`] of an event from before the exposure, and of one without a time.
pub const BEFORE: i32 = -1;
pub const NO_DAY: i32 = i32::MAX;
/// A time that lacks its zone is off by up to this long. Events of the exposure's own visit come within the first of these.
const ZONE_MS: std::ops::Range<i64> = 15 * MINUTE_MS..14 * 60 * MINUTE_MS;
/// Events pile up if there are this many, this many times as many as a day earlier, and one for this many after the exposure.
const PILE: (u64, u64, u64) = (20, 3, 4);
const CACHE_SLOTS: usize = 256;
/// The definitions of one event whose values are read once for all experiments.
const SHARED_READERS: usize = 32;
/// In [`Values::values`], what is no value.
const UNREAD: i64 = i64::MIN;
const FILTERED: i64 = i64::MIN + 1;
const MISSING: i64 = i64::MIN + 2;

/// An event that counts for a unit.
#[derive(Debug, Clone, Copy)]
pub struct Hit {
    /// At the measure's scale.
    pub value: i64,
    pub time_ms: i64,
    /// The unit, or in a query per user the link of a member.
    pub subject: u32,
    /// Whole days since the exposure.
    pub day: i32,
    /// Minutes since the exposure, as the ledger counts them.
    pub age: u32,
    /// Identifies the event among those that were read together.
    pub row: u16,
    pub group: u16,
    pub arm: u8,
    pub segment: u8,
}

/// What a reader should know about a measure's events.
#[derive(Debug, Clone, Default)]
pub struct Tally {
    pub events: u64,
    /// Those that belong to a unit, in its window.
    pub joined: u64,
    pub counted: u64,
    pub missing_values: u64,
    pub timeless: u64,
    /// Left out of a figure per user, because they name another account than their user's first.
    pub of_other_accounts: u64,
    /// Counted here, but not by the ledger.
    pub late: u64,
    pub waited_too_long: u64,
    pub other_receipts: u64,
    /// Loaded events around their user's first exposure: in the same hours of the day before, just before it, and just after.
    around_exposure: [u64; 3],
    /// By property: how often it was null, text, a number, a boolean, or something else.
    pub types: BTreeMap<String, [u64; 5]>,
}

impl Tally {
    /// The events just before their users' exposures, if they pile up there as when times lack their zone.
    pub fn piled(&self) -> Option<u64> {
        let [day_before, before, after] = self.around_exposure;
        (before >= PILE.0 + PILE.1 * day_before && PILE.2 * before > after).then_some(before)
    }

    fn note_distance(&mut self, after_ms: i64) {
        let [day_before, before, after] = &mut self.around_exposure;
        *day_before += u64::from(ZONE_MS.contains(&(-after_ms - DAY_MS)));
        *before += u64::from(ZONE_MS.contains(&-after_ms));
        *after += u64::from((0..ZONE_MS.end).contains(&after_ms));
    }

    pub fn add(&mut self, other: Self) {
        self.around_exposure
            .iter_mut()
            .zip(other.around_exposure)
            .for_each(|(sum, count)| *sum += count);

        self.events += other.events;
        self.joined += other.joined;
        self.counted += other.counted;
        self.missing_values += other.missing_values;
        self.timeless += other.timeless;
        self.of_other_accounts += other.of_other_accounts;
        self.late += other.late;
        self.waited_too_long += other.waited_too_long;
        self.other_receipts += other.other_receipts;
        for (name, counts) in other.types {
            self.types
                .entry(name)
                .or_default()
                .iter_mut()
                .zip(counts)
                .for_each(|(sum, count)| *sum += count);
        }
    }
}

/// The named properties of recent rows. Rows with equal JSON share their bytes, so the address identifies them.
struct Properties {
    names: Vec<String>,
    addresses: Vec<(usize, usize)>,
    values: Vec<Option<Value>>,
}

impl Properties {
    fn new(names: Vec<String>) -> Self {
        Self {
            addresses: vec![(0, 0); CACHE_SLOTS],
            values: vec![None; CACHE_SLOTS * names.len()],
            names,
        }
    }

    /// The names, and their values.
    fn of(&mut self, json: &[u8]) -> (&[String], &[Option<Value>]) {
        let address = (json.as_ptr().addr(), json.len());
        let slot = (address.0 ^ address.0 >> 8) % CACHE_SLOTS;
        let values = self
            .values
            .chunks_mut(self.names.len().max(1))
            .nth(slot)
            .unwrap_or_default();
        if self
            .addresses
            .get_mut(slot)
            .is_some_and(|known| std::mem::replace(known, address) != address)
        {
            json::pick(json, &self.names, values);
        }
        (&self.names, values)
    }
}

/// Events of one name that were decoded together.
struct Chunk<'a> {
    is_loaded: bool,
    columns: &'a Columns,
    rows: Vec<Row>,
}

/// What a definition reads from a chunk's events, each when it is first needed.
struct Values<'a> {
    measure: &'a Measure,
    one: f64,
    properties: Properties,
    values: Vec<i64>,
    /// By row and property: an index into [`Tally::types`], or none.
    types: Vec<u8>,
}

impl<'a> Values<'a> {
    fn new(measure: &'a Measure, rows: usize) -> Self {
        let mut names: Vec<String> = measure.reader.names().map(str::to_owned).collect();
        names.sort();
        names.dedup();
        let values = vec![UNREAD; rows];
        let types = vec![u8::MAX; rows * names.len()];
        Self {
            measure,
            one: measure.one(),
            properties: Properties::new(names),
            values,
            types,
        }
    }

    #[inline]
    fn at(&mut self, chunk: &Chunk<'_>, row: usize, scaler: Scaler) -> i64 {
        match self.values.get(row) {
            Some(&value) if value != UNREAD => value,
            _ => self.read(chunk, row, scaler),
        }
    }

    fn read(&mut self, chunk: &Chunk<'_>, row: usize, scaler: Scaler) -> i64 {
        let (names, values) = self.properties.of(chunk.columns.json_at(row));
        for (slot, value) in self.types.iter_mut().skip(row * names.len()).zip(values) {
            *slot = value.as_ref().map_or(u8::MAX, |value| match value.kind {
                None | Some(Kind::NullValue(_)) => 0,
                Some(Kind::StringValue(_)) => 1,
                Some(Kind::NumberValue(_)) => 2,
                Some(Kind::BoolValue(_)) => 3,
                Some(_) => 4,
            });
        }

        let lookup = |name: &str| {
            values
                .get(
                    names
                        .iter()
                        .position(|property_name| property_name == name)?,
                )?
                .as_ref()
        };

        let event_value = chunk
            .columns
            .values
            .get(row)
            .copied()
            .filter(|event_value| !event_value.is_nan());

        let value = match self.measure.reader.read(event_value, &lookup) {
            Reading::Value(value) => {
                let exact = value * self.one;
                let rounded = (value * self.one + 0.5_f64.copysign(value)) as i64;
                let is_plain = (exact - rounded as f64).abs() < 0.4 && exact.abs() < 1e14;
                if is_plain {
                    rounded
                } else {
                    scaler(value, self.measure.scale).unwrap_or(MISSING)
                }
            }
            Reading::Filtered => FILTERED,
            _ => MISSING,
        };

        self.values
            .get_mut(row)
            .into_iter()
            .for_each(|slot| *slot = value);

        value
    }
}

/// An event with its unit.
struct Joined {
    row: usize,
    found: Match,
    unit: Unit,
}

/// A metric that takes events.
pub struct Listener<'a> {
    pub metric: &'a MetricPlan,
    /// Users who enrolled later are left out.
    pub last_ms: i64,
    pub meter: Mutex<Meter<'a>>,
}

/// One experiment's part in a scan.
pub struct Scan<'a> {
    pub plan: &'a Plan,
    pub population: &'a Population,
    pub listeners: Vec<Listener<'a>>,
}

/// A measure that reads an event: indexes of its scan, its listener, itself within the metric, and its reader.
#[derive(Clone, Copy)]
struct Use {
    scan: usize,
    listener: usize,
    measure: usize,
    reader: usize,
}

/// Who reads one event.
#[derive(Default)]
struct Route<'a> {
    /// The distinct definitions.
    readers: Vec<&'a Measure>,
    uses: Vec<Use>,
    needs_json: bool,
}

fn routes<'a>(scans: &[Scan<'a>]) -> BTreeMap<(&'a str, &'a str), Route<'a>> {
    let mut routes = BTreeMap::<_, Route<'a>>::new();
    for (
        scan,
        &Scan {
            plan,
            ref listeners,
            ..
        },
    ) in scans.iter().enumerate()
    {
        for (
            listener,
            &Listener {
                metric, ref meter, ..
            },
        ) in listeners.iter().enumerate()
        {
            let meter = meter.lock();
            for (measure, definition) in metric
                .measures
                .iter()
                .enumerate()
                .filter(|(at, _)| meter.reads(*at))
            {
                let route = routes
                    .entry((plan.subject.environment.as_str(), definition.event.as_str()))
                    .or_default();
                let is_same = |other: &&Measure| {
                    other.metric == definition.metric
                        && other.has_definition == definition.has_definition
                };

                let reader = route
                    .readers
                    .iter()
                    .position(is_same)
                    .unwrap_or(route.readers.len());

                route
                    .readers
                    .extend((reader == route.readers.len()).then_some(definition));
                route.uses.push(Use {
                    scan,
                    listener,
                    measure,
                    reader,
                });

                route.needs_json |= definition.reader.names().next().is_some()
                    || !plan.subject.unit_attribute.is_empty();
            }
        }
    }

    routes
}

/// Reads the events for all listeners at once: one time, or once for each step of the longest funnel.
pub fn run(source: &Source, scans: &[Scan<'_>]) -> Result<()> {
    loop {
        let routes = routes(scans);
        if routes.is_empty() {
            return Ok(());
        }
        let wanted = |key: &Key| {
            let route = routes.get(&(key.environment.as_str(), key.name.as_str()))?;
            Some(if route.needs_json {
                Read::WithJson
            } else {
                Read::Numbers
            })
        };

        source.each(Table::Events, &wanted, &|key, columns| {
            if let Some(route) = routes.get(&(key.environment.as_str(), key.name.as_str())) {
                let is_loaded = key.tag == FILE || crate::replaced::load_of_tag(&key.tag).is_some();
                deliver(
                    scans,
                    route,
                    &Chunk {
                        is_loaded,
                        columns,
                        rows: columns.rows().collect(),
                    },
                );
            }
        })?;

        scans
            .iter()
            .flat_map(|scan| &scan.listeners)
            .for_each(|listener| listener.meter.lock().end_round());
    }
}

fn deliver(scans: &[Scan<'_>], route: &Route<'_>, chunk: &Chunk<'_>) {
    let new = |measure| Values::new(measure, chunk.rows.len());
    let mut shared: Vec<Values<'_>> = route
        .readers
        .iter()
        .copied()
        .take(SHARED_READERS)
        .map(new)
        .collect();

    for uses in route.uses.chunk_by(|a, b| a.scan == b.scan) {
        let Some(scan) = uses.first().and_then(|first_use| scans.get(first_use.scan)) else {
            continue;
        };
        let joined = scan.join(chunk);
        for uses in uses.chunk_by(|a, b| a.listener == b.listener) {
            let Some(listener) = uses
                .first()
                .and_then(|first_use| scan.listeners.get(first_use.listener))
            else {
                continue;
            };

            let read = |reader_use: &Use| {
                let (hits, tally) = match shared.get_mut(reader_use.reader) {
                    Some(values) => scan.hits(listener, values, chunk, &joined),
                    None => scan.hits(
                        listener,
                        &mut new(*route.readers.get(reader_use.reader)?),
                        chunk,
                        &joined,
                    ),
                };

                Some((reader_use.measure, hits, tally))
            };

            let found = uses.iter().filter_map(read).collect();
            listener.meter.lock().take(found);
        }
    }
}

impl Scan<'_> {
    fn join(&self, chunk: &Chunk<'_>) -> Vec<Joined> {
        let attribute = &self.plan.subject.unit_attribute;
        let population = self.population;
        let mut accounts =
            (!attribute.is_empty()).then(|| Properties::new(vec![format!("#{attribute}")]));
        let users = || chunk.rows.iter().map(|row| row.user);
        let units = population.units.find_all(users());
        let links = population.links.find_all(users());
        let mut joined = Vec::with_capacity(chunk.rows.len());
        for (at, (row, ids)) in chunk
            .rows
            .iter()
            .zip(units.into_iter().zip(links))
            .enumerate()
        {
            let account = accounts.as_mut().and_then(|properties| {
                properties
                    .of(chunk.columns.json_at(at))
                    .1
                    .first()?
                    .as_ref()
                    .and_then(json::hash)
            });

            let Some(found) = population.find(row, ids, account, self.plan.per_user) else {
                continue;
            };
            let unit = population
                .units
                .get(found.unit as usize)
                .filter(|unit| unit.segment != LEFT_OUT);

            joined.extend(unit.map(|unit| Joined {
                row: at,
                found,
                unit: *unit,
            }));
        }

        joined
    }

    /// The day and the minute since the exposure at which the event counts.
    #[inline]
    fn age(
        &self,
        measure: &Measure,
        row: &Row,
        joined: &Joined,
        with_past: bool,
    ) -> Option<(i32, u32)> {
        if row.kind == TIMELESS {
            return Some((NO_DAY, 0));
        }
        let subject = &self.plan.subject;
        let unit = &joined.unit;
        let minute = row.event_time.div_euclid(MINUTE_MS);
        let span = &subject.span;
        let has_time = row.kind == 1;
        let age = minute - unit.time_ms.div_euclid(MINUTE_MS);
        if age < 0 {
            // Whether a user signs in may depend on the variant, so their past is not read through a link.
            let is_own = joined.found.is_named || unit.id == row.user || unit.id == row.anonymous();
            return (with_past && is_own && row.event_time >= unit.time_ms - PRE_PERIOD_MS)
                .then_some((BEFORE, 0));
        }

        let is_after_start = if has_time {
            row.event_time / 1_000 >= unit.time_ms / 1_000
        } else {
            row.position >= span.opened_position as i64
        };

        let is_before_end = !subject.has_end()
            || row.position < span.closed_position as i64
            || has_time && row.event_time <= span.closed_ms + TICK_MS;
        let counts = is_after_start
            && row.event_time >= subject.since_ms
            && !self.plan.audience.dates.skips(row.event_time)
            && is_before_end
            && measure.until_ms.is_none_or(|ms| row.event_time <= ms)
            && (measure.start_minutes..=measure.window_minutes).contains(&age)
            && minute <= row.time / MINUTE_MS + EARLY_MINUTES;

        counts.then(|| {
            (
                ((row.event_time - unit.time_ms).max(0) / DAY_MS) as i32,
                age as u32,
            )
        })
    }

    fn hits(
        &self,
        listener: &Listener<'_>,
        values: &mut Values<'_>,
        chunk: &Chunk<'_>,
        all: &[Joined],
    ) -> (Vec<Hit>, Tally) {
        let plan = self.plan;
        let measure = values.measure;
        let with_past = self.plan.uses_past(listener.metric);
        let late_ms = Some(1_000 * measure.metric.late_limit_seconds)
            .filter(|limit_ms| *limit_ms > 0)
            .unwrap_or(LATE_MS);
        let mut hits = Vec::with_capacity(all.len());
        let mut types = vec![[0; 5]; values.properties.names.len()];
        let mut tally = Tally {
            events: chunk.rows.len() as u64,
            ..Tally::default()
        };

        for joined in all
            .iter()
            .filter(|joined| joined.unit.time_ms <= listener.last_ms)
        {
            let (
                &Joined {
                    row: at,
                    found,
                    ref unit,
                },
                Some(row),
            ) = (joined, chunk.rows.get(joined.row))
            else {
                continue;
            };

            if (chunk.is_loaded && plan.subject.holdout.is_empty()) || plan.subject.is_external {
                tally.note_distance(row.event_time - unit.time_ms);
            }
            let Some((day, age)) = self.age(measure, row, joined, with_past) else {
                continue;
            };
            if found.is_for_other_account {
                tally.of_other_accounts += u64::from(day != BEFORE);
                continue;
            }

            let value = values.at(chunk, at, plan.scaler);
            let subject = if plan.per_user {
                found.member
            } else {
                Some(found.unit)
            };

            if let Some(subject) = subject.filter(|_| value > MISSING) {
                let &Unit {
                    group,
                    arm,
                    segment,
                    ..
                } = unit;

                let time_ms = row.event_time;
                let row = at as u16;
                hits.push(Hit {
                    value,
                    time_ms,
                    subject,
                    day,
                    age,
                    row,
                    group,
                    arm,
                    segment,
                });
            }

            if day == BEFORE {
                continue;
            }
            tally.joined += 1;
            let kinds = values.types.iter().skip(at * types.len());
            for (counts, kind) in types.iter_mut().zip(kinds) {
                counts
                    .get_mut(usize::from(*kind))
                    .into_iter()
                    .for_each(|count| *count += 1);
            }

            if value <= MISSING {
                tally.missing_values += u64::from(value == MISSING);
                continue;
            }

            tally.counted += 1;
            tally.timeless += u64::from(day == NO_DAY);
            tally.late += u64::from(row.event_time / MINUTE_MS < (row.time - late_ms) / MINUTE_MS);
            tally.waited_too_long += u64::from(
                row.time + WAIT_MS <= unit.arrival_ms.max(found.arrival_ms)
                    || row.position < plan.subject.span.opened_position as i64,
            );

            tally.other_receipts += u64::from(
                row.receipt_experiment()
                    .is_some_and(|number| number != i64::from(plan.subject.number)),
            );
        }

        tally.types = values.properties.names.iter().cloned().zip(types).collect();
        (hits, tally)
    }
}
