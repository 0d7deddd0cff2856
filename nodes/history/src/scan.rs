//! Joins events to units, under the ledger's rules of attribution.

use std::collections::BTreeMap;

use featureops_evaluation::events::Reading;
use featureops_proto::log::event_log::Source as Origin;
use featureops_proto::v1::metric::Kind as MetricKind;
use parking_lot::Mutex;
use prost_types::Value;
use prost_types::value::Kind;

use crate::entries::{FILE, TIMELESS, source_of};
use crate::format::{Columns, Key, Row, Table};
use crate::plan::{EARLY_MINUTES, Measure, PRE_PERIOD_MS, Plan, TICK_MS};
use crate::population::{LEFT_OUT, Population, Unit};
use crate::source::Source;
use crate::{DAY_MS, MINUTE_MS, Result, json};

/// How long the ledger holds an event for its exposure or link.
const WAIT_MS: i64 = 60_000;
const LATE_LIMIT_SECONDS: i64 = 72 * 3_600;
/// [`Hit::day`] of an event from before the exposure, and of one without a time.
pub const BEFORE: i32 = -1;
pub const NO_DAY: i32 = i32::MAX;
const CACHE_SLOTS: usize = 256;

/// An event that counts for a unit.
#[derive(Debug, Clone, Copy)]
pub struct Hit {
    /// A unit, or in a query per user a member.
    pub unit: u32,
    /// Whole days since the exposure.
    pub day: i32,
    /// At the measure's scale.
    pub value: f64,
    pub time_ms: i64,
}

/// What a reader should know about a measure's events.
#[derive(Debug, Clone, Default)]
pub struct Tally {
    pub events: u64,
    /// Those that belong to a unit, in its window.
    pub joined: u64,
    pub counted: u64,
    pub missing_values: u64,
    /// Without a value, and counted as 1.
    pub assumed_values: u64,
    pub timeless: u64,
    /// Counted here, but not by the ledger.
    pub late: u64,
    pub waited_too_long: u64,
    pub other_receipts: u64,
    /// By property: how often it was null, text, a number, a boolean, or something else.
    pub types: BTreeMap<String, [u64; 5]>,
}

impl Tally {
    fn add(&mut self, other: Self) {
        self.events += other.events;
        self.joined += other.joined;
        self.counted += other.counted;
        self.missing_values += other.missing_values;
        self.assumed_values += other.assumed_values;
        self.timeless += other.timeless;
        self.late += other.late;
        self.waited_too_long += other.waited_too_long;
        self.other_receipts += other.other_receipts;
        for (name, counts) in other.types {
            self.types.entry(name).or_default().iter_mut().zip(counts).for_each(|(sum, count)| *sum += count);
        }
    }
}

/// The named properties of recent rows. Rows with equal JSON share their bytes, so the address identifies them.
struct Properties<'n> {
    names: &'n [String],
    addresses: Vec<(usize, usize)>,
    values: Vec<Option<Value>>,
}

impl Properties<'_> {
    fn of(&mut self, json: &[u8]) -> &[Option<Value>] {
        let address = (json.as_ptr().addr(), json.len());
        let slot = (address.0 ^ address.0 >> 8) % CACHE_SLOTS;
        let values = self.values.chunks_mut(self.names.len().max(1)).nth(slot).unwrap_or_default();
        if self.addresses.get_mut(slot).is_some_and(|known| std::mem::replace(known, address) != address) {
            json::pick(json, self.names, values);
        }
        values
    }
}

/// An event's unit, and from when the ledger knew that.
#[derive(Clone, Copy)]
struct Match {
    unit: u32,
    member: Option<u32>,
    /// Of the link. 0 without one.
    position: i64,
    arrival_ms: i64,
}

pub struct Scan<'a> {
    pub source: &'a Source,
    pub plan: &'a Plan,
    pub population: &'a Population,
}

impl Scan<'_> {
    /// Calls `take` with batches of a measure's events, from several threads.
    pub fn run(&self, measure: &Measure, with_before: bool, take: &(dyn Fn(&[Hit]) + Sync)) -> Result<Tally> {
        let subject = &self.plan.subject;
        let mut names: Vec<String> = measure.reader.names().map(str::to_owned).collect();
        names.sort();
        names.dedup();
        let read = names.len();
        names.extend((!subject.unit_attribute.is_empty()).then(|| format!("#{}", subject.unit_attribute)));
        let total = Mutex::new(Tally::default());
        let wanted = |key: &Key| key.environment == subject.environment && key.name == measure.event;
        self.source.each(Table::Events, (&wanted, !names.is_empty()), &|key, columns| {
            let (hits, tally) = self.group(measure, (&names, read), with_before, (key, columns));
            take(&hits);
            total.lock().add(tally);
        })?;
        Ok(total.into_inner())
    }

    #[inline]
    fn find(&self, row: &Row, own: Option<u32>, account: Option<i64>) -> Option<Match> {
        let population = self.population;
        let direct = |unit| Match { unit, member: None, position: 0, arrival_ms: 0 };
        let (enrolled, own) = (|id| population.enrolled.get(&id).copied().map(direct), own.map(direct));
        let linked = || {
            let link = population.link_at(row.user, row.position)?;
            Some(Match {
                unit: link.unit,
                member: link.member,
                position: link.position,
                arrival_ms: link.arrival_ms,
            })
        };
        match account {
            Some(account) if self.plan.per_user => {
                linked().filter(|own| enrolled(account).is_some_and(|named| named.unit == own.unit))
            }
            Some(account) => enrolled(account),
            None if row.other != 0 => enrolled(row.other).or_else(linked).or(own),
            None if population.links.is_empty() => own,
            None => linked().or(own),
        }
    }

    /// The day on which the event counts for the unit.
    #[inline]
    fn day(
        &self,
        measure: &Measure,
        row: &Row,
        (unit, found): (&Unit, Match),
        with_before: bool,
    ) -> Option<i32> {
        if row.kind == TIMELESS {
            return Some(NO_DAY);
        }
        let (minute, span, has_time) =
            (row.event_time.div_euclid(MINUTE_MS), &self.plan.subject.span, row.kind == 1);
        let age = minute - unit.time_ms.div_euclid(MINUTE_MS);
        if age < 0 {
            // A link that came after the exposure may depend on the variant.
            let is_usable = with_before
                && found.position <= unit.position
                && row.event_time >= unit.time_ms - PRE_PERIOD_MS;
            return is_usable.then_some(BEFORE);
        }
        let is_after_start = if has_time {
            row.event_time / 1_000 >= unit.time_ms / 1_000
        } else {
            row.position >= span.opened_position as i64
        };
        let is_before_end = span.closed_ms == 0
            || row.position < span.closed_position as i64
            || has_time && row.event_time <= span.closed_ms + TICK_MS;
        let counts = is_after_start
            && is_before_end
            && (measure.start_minutes..=measure.window_minutes).contains(&age)
            && minute <= row.time / MINUTE_MS + EARLY_MINUTES;
        counts.then(|| ((row.event_time - unit.time_ms).max(0) / DAY_MS) as i32)
    }

    #[inline]
    fn scaled(&self, measure: &Measure, one: f64, value: f64) -> Option<f64> {
        let (exact, rounded) = (value * one, (value * one + 0.5_f64.copysign(value)) as i64 as f64);
        if (exact - rounded).abs() < 0.4 && rounded.abs() < 1e14 {
            return Some(rounded);
        }
        (self.plan.scaler)(value, measure.scale).map(|scaled| scaled as f64)
    }

    fn group(
        &self,
        measure: &Measure,
        (names, read): (&[String], usize),
        with_before: bool,
        (key, columns): (&Key, &Columns),
    ) -> (Vec<Hit>, Tally) {
        let mut properties = Properties {
            names,
            addresses: vec![(0, 0); CACHE_SLOTS],
            values: vec![None; CACHE_SLOTS * names.len()],
        };
        // Lookups and units are fetched in loops of their own, so that the processor waits for many at once.
        let own: Vec<_> =
            columns.rows().map(|row| self.population.enrolled.get(&row.user).copied()).collect();
        let mut matches = Vec::with_capacity(own.len());
        for (at, (row, own)) in columns.rows().zip(own).enumerate() {
            let account = (read < names.len())
                .then(|| properties.of(columns.json_at(at)).last()?.as_ref().and_then(json::hash));
            matches.push(self.find(&row, own, account.flatten()));
        }
        let units: Vec<Option<Unit>> =
            matches.iter().map(|found| self.population.units.get((*found)?.unit as usize).copied()).collect();

        // A file's cell that is empty is no 1.
        let origin = if key.tag == FILE { Origin::Kafka } else { source_of(&key.tag) };
        let assumes =
            measure.reader.is_plain() && origin == Origin::Api && measure.metric.kind() == MetricKind::Mean;
        let late_ms = 1_000
            * Some(measure.metric.late_limit_seconds).filter(|own| *own > 0).unwrap_or(LATE_LIMIT_SECONDS);
        let (mut hits, mut types, one) = (Vec::with_capacity(units.len()), vec![[0; 5]; read], measure.one());
        let mut tally = Tally { events: units.len() as u64, ..Tally::default() };
        for (at, ((row, own), joined)) in
            columns.rows().zip(&columns.values).zip(units.iter().zip(matches)).enumerate()
        {
            let (Some(unit), Some(found)) = joined else { continue };
            let Some(day) =
                self.day(measure, &row, (unit, found), with_before).filter(|_| unit.segment != LEFT_OUT)
            else {
                continue;
            };
            let values = if read == 0 { &[] } else { properties.of(columns.json_at(at)) };
            let lookup = |name: &str| values.get(names.iter().position(|own| own == name)?)?.as_ref();
            let reading = measure.reader.read(origin, Some(*own).filter(|own| !own.is_nan()), &lookup);
            let value = match reading {
                Reading::Value(value) => self.scaled(measure, one, value),
                _ => None,
            };
            let subject = if self.plan.per_user { found.member } else { Some(found.unit) };
            hits.extend(subject.zip(value).map(|(unit, value)| Hit {
                unit,
                day,
                value,
                time_ms: row.event_time,
            }));
            if day == BEFORE {
                continue;
            }
            tally.joined += 1;
            for (counts, value) in types.iter_mut().zip(values) {
                let kind = value.as_ref().map(|value| match value.kind {
                    None | Some(Kind::NullValue(_)) => 0,
                    Some(Kind::StringValue(_)) => 1,
                    Some(Kind::NumberValue(_)) => 2,
                    Some(Kind::BoolValue(_)) => 3,
                    Some(_) => 4,
                });
                kind.and_then(|kind| counts.get_mut(kind)).into_iter().for_each(|count| *count += 1);
            }
            if value.is_none() {
                tally.missing_values += u64::from(reading != Reading::Filtered);
                continue;
            }
            tally.counted += 1;
            tally.assumed_values += u64::from(assumes && own.is_nan());
            tally.timeless += u64::from(day == NO_DAY);
            tally.late += u64::from(row.event_time / MINUTE_MS < (row.time - late_ms) / MINUTE_MS);
            tally.waited_too_long += u64::from(
                row.time + WAIT_MS <= unit.arrival_ms.max(found.arrival_ms)
                    || row.position < self.plan.subject.span.opened_position as i64,
            );
            tally.other_receipts +=
                u64::from(row.detail != 0 && row.detail != i64::from(self.plan.subject.number));
        }
        tally.types = names.iter().cloned().zip(types).collect();
        (hits, tally)
    }
}
