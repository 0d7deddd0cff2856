//! One request: finds each point's environment, variants and segment, records it, and counts the results.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::attributes::Attributes;
use crate::buffer::Buffer;
use crate::streams::{Reading, Streams};
use crate::{Measurement, Value, clip, hash};

const MAX_LATE_MS: i64 = 10 * 60_000;
const MAX_EARLY_MS: i64 = 60_000;
const MAX_FLAGS: usize = 32;
const MAX_NAME_BYTES: usize = 160;

/// The flags and environments that the sender may report on.
pub trait Catalog {
    fn has_environment(&self, environment: &str) -> bool;
    /// `None` if there is no such flag.
    fn variants(&self, environment: &str, flag: &str) -> Option<Vec<String>>;
}

/// What a request is received with.
pub struct Scope<'a> {
    pub now_ms: i64,
    /// For points that name none.
    pub environment: &'a str,
    /// The request names the environment, so attributes do not.
    pub is_environment_fixed: bool,
    pub segment_attributes: &'a [String],
    pub catalog: &'a dyn Catalog,
}

/// What the sender is told.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Receipt {
    pub rejected: u64,
    /// The problems with their counts; empty without any.
    pub warning: String,
}

/// Why a point added nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Dropped {
    /// The first reading of a cumulative stream, or the first after a gap.
    Baseline,
    Duplicate,
    Late,
    Early,
    Invalid,
    Unsupported,
    Incomplete,
    OverLimit,
    UnknownEnvironment,
}

impl Dropped {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Baseline => "baseline",
            Self::Duplicate => "duplicate",
            Self::Late => "late",
            Self::Early => "early",
            Self::Invalid => "invalid",
            Self::Unsupported => "unsupported",
            Self::Incomplete => "incomplete",
            Self::OverLimit => "over_limit",
            Self::UnknownEnvironment => "unknown_environment",
        }
    }
}

/// A decoded point of any protocol.
pub enum Data<'a> {
    Gauge(f64),
    Counter { reading: Reading, cumulative: bool },
    Histogram { reading: Reading, cumulative: bool, min: Option<f64>, max: Option<f64> },
    Span { id: u64, duration_ms: f64, failed: bool, events: &'a [Attributes<'a>] },
    Log { id: u64, line: &'a str, failed: bool },
    Unusable(Dropped),
}

/// A flag's key and variants.
type KnownFlag = Option<(String, Vec<String>)>;

pub struct Session<'a> {
    pub scope: &'a Scope<'a>,
    buffer: &'a Mutex<Buffer>,
    streams: &'a mut Streams,
    environments: BTreeMap<u64, bool>,
    flags: BTreeMap<u64, KnownFlag>,
    problems: BTreeMap<&'static str, u64>,
    rejected: u64,
}

/// `failed` of `n` observations as zeros and ones.
fn failures(n: f64, failed: bool) -> Value<'static> {
    let sum = if failed { n } else { 0.0 };
    Value::Sums { n, sum, sum_squares: sum }
}

impl<'a> Session<'a> {
    pub fn new(scope: &'a Scope<'a>, buffer: &'a Mutex<Buffer>, streams: &'a mut Streams) -> Self {
        Self {
            scope,
            buffer,
            streams,
            environments: BTreeMap::new(),
            flags: BTreeMap::new(),
            problems: BTreeMap::new(),
            rejected: 0,
        }
    }

    pub fn finish(self) -> Receipt {
        let problems: Vec<String> =
            self.problems.iter().map(|(problem, count)| format!("{problem}: {count}")).collect();
        Receipt { rejected: self.rejected, warning: problems.join(", ") }
    }

    fn is_known(&mut self, environment: &str) -> bool {
        *self
            .environments
            .entry(hash(environment))
            .or_insert_with(|| self.scope.catalog.has_environment(environment))
    }

    /// Records a point. A time of 0 means now.
    pub fn point(&mut self, name: &str, attributes: &Attributes<'_>, time_ns: u64, data: Data<'_>) {
        let scope = self.scope;
        let named =
            attributes.environment().filter(|_| !scope.is_environment_fixed).unwrap_or(scope.environment);
        let (environment, result) = if self.is_known(named) {
            (named, self.record(named, clip(name, MAX_NAME_BYTES), attributes, time_ns, data))
        } else {
            (scope.environment, Err(Dropped::UnknownEnvironment))
        };
        if let Err(reason) = result
            && !matches!(reason, Dropped::Baseline | Dropped::Duplicate)
        {
            self.rejected += 1;
            *self.problems.entry(reason.as_str()).or_default() += 1;
        }
        if self.is_known(environment) {
            self.buffer.lock().count(environment, result.map_or_else(Dropped::as_str, |()| "accepted"), 1);
        }
    }

    /// The flags and variants that exist. The first mention of a flag wins.
    fn resolve<'v>(&mut self, environment: &str, named: &[(&str, &'v str)]) -> BTreeMap<String, &'v str> {
        let (mut found, catalog) = (BTreeMap::new(), self.scope.catalog);
        for &(flag, variant) in named {
            let known = self.flags.entry(hash(&(environment, flag))).or_insert_with(|| {
                let spellings = [flag.to_owned(), flag.replace('_', "-"), flag.replace('_', ".")];
                spellings
                    .into_iter()
                    .find_map(|key| catalog.variants(environment, &key).map(|variants| (key, variants)))
            });
            match known.as_ref().filter(|(_, variants)| variants.iter().any(|own| own == variant)) {
                Some(_) if found.len() >= MAX_FLAGS => break,
                Some((key, _)) => {
                    found.entry(key.clone()).or_insert(variant);
                }
                None => {
                    *self.problems.entry("unknown_variant").or_default() += 1;
                    self.buffer.lock().count(environment, "unknown_variant", 1);
                }
            }
        }
        found
    }

    /// Drops duplicates and turns cumulative readings into increases.
    fn deduplicate(&mut self, stream: u64, time_ns: u64, data: &mut Data<'_>) -> Result<(), Dropped> {
        let id = match data {
            Data::Unusable(reason) => return Err(*reason),
            Data::Gauge(value) => value.to_bits(),
            Data::Span { id, .. } | Data::Log { id, .. } => *id,
            Data::Counter { reading, cumulative } | Data::Histogram { reading, cumulative, .. } => {
                if !reading.is_valid() || (*cumulative && time_ns == 0) {
                    return Err(Dropped::Invalid);
                }
                if *cumulative {
                    *reading =
                        self.streams.increase(stream, Reading { time_ns, ..std::mem::take(reading) })?;
                    return Ok(());
                }
                hash(&(reading.start_ns, reading.count.to_bits(), reading.sum.to_bits()))
            }
        };
        if time_ns == 0 { Ok(()) } else { self.streams.check_new(hash(&(stream, time_ns, id))) }
    }

    fn record(
        &mut self,
        environment: &str,
        name: &str,
        attributes: &Attributes<'_>,
        time_ns: u64,
        mut data: Data<'_>,
    ) -> Result<(), Dropped> {
        let now_ms = self.scope.now_ms;
        let time_ms = if time_ns == 0 { now_ms } else { (time_ns / 1_000_000) as i64 };
        if time_ms < now_ms - MAX_LATE_MS {
            return Err(Dropped::Late);
        } else if time_ms > now_ms + MAX_EARLY_MS {
            return Err(Dropped::Early);
        } else if name.is_empty() {
            return Err(Dropped::Invalid);
        } else if !matches!(data, Data::Log { .. } | Data::Unusable(_))
            && !self.buffer.lock().admit_metric(environment, name)
        {
            return Err(Dropped::OverLimit);
        }
        self.deduplicate(hash(&(environment, name, attributes.id)), time_ns, &mut data)?;

        let events = if let Data::Span { events, .. } = data { events } else { &[] };
        let named: Vec<_> =
            events.iter().flat_map(Attributes::variants).chain(attributes.variants()).collect();
        let resolved = self.resolve(environment, &named);
        let variants: Vec<(&str, &str)> =
            resolved.iter().map(|(flag, variant)| (flag.as_str(), *variant)).collect();
        let names = self.scope.segment_attributes.iter();
        let segment: Vec<(&str, &str)> =
            names.filter_map(|name| Some((name.as_str(), attributes.get(name)?))).collect();
        let write = |suffix: &str, value: Value<'_>| {
            let metric = format!("{name}{suffix}");
            self.buffer.lock().record(
                environment,
                &Measurement { metric: &metric, time_ms, variants: &variants, segment: &segment, value },
            )
        };
        // Only failed operations have `error.type`, so it gives a rate only for durations, which also count the others.
        let failed = match attributes.http_failure() {
            status if name.contains("duration") => {
                Some(status == Some(true) || attributes.get("error.type").is_some())
            }
            status => status,
        };
        let write_failures =
            |n: f64| failed.filter(|_| n > 0.0).map_or(Ok(()), |failed| write(".error", failures(n, failed)));
        match data {
            Data::Gauge(value) => write("", Value::One(value)),
            Data::Counter { reading, .. } => {
                write("", Value::Sums { n: 0.0, sum: reading.count, sum_squares: 0.0 })?;
                write_failures(if name.contains("request") { reading.count } else { 0.0 })
            }
            Data::Histogram { reading, .. } if reading.count == 0.0 => Ok(()),
            Data::Histogram { reading: Reading { count: n, sum, mut buckets, .. }, min, max, .. } => {
                for bucket in &mut buckets {
                    let open_end = max.unwrap_or(2.0 * bucket.lower.max(sum / n));
                    let upper = if bucket.upper.is_finite() { bucket.upper } else { open_end };
                    bucket.upper = max.map_or(upper, |max| upper.min(max));
                    bucket.lower = min.map_or(bucket.lower, |min| bucket.lower.max(min)).min(bucket.upper);
                }
                write("", Value::Histogram { n, sum, buckets: &buckets })?;
                write_failures(n)
            }
            Data::Span { duration_ms, failed, .. } => {
                write(".duration", Value::One(duration_ms))?;
                write(".error", failures(1.0, failed))
            }
            Data::Log { line, failed, .. } => {
                let template = featureops_detection::logs::template(line);
                self.buffer.lock().record_log(environment, &variants, time_ms, &template, failed);
                write(".error", failures(1.0, failed))
            }
            Data::Unusable(reason) => Err(reason),
        }
    }
}
