//! One request: finds each point's environment, variants and segment, records it, and counts the results.
mod record;
use std::collections::BTreeMap;
use std::sync::Arc;

use featureops_state::guards::losses::{Affected, Loss};
use featureops_state::guards::rules;
use featureops_state::guards::settings::{REQUEST_DURATION, REQUEST_ERRORS};
use featureops_state::guards::watches::Watch;
use parking_lot::Mutex;

use crate::attributes::Attributes;
use crate::buffer::Buffer;
use crate::guarded::{Part, Point, Tag, is_unfiltered};
use crate::services::MAX_SERVICE_BYTES;
use crate::streams::{Reading, Streams};
use crate::traces::{Trace, Traced, Traces};
use crate::{Value, clip, hash, status};

const MAX_LATE_MS: i64 = 10 * 60_000;
const MAX_EARLY_MS: i64 = 60_000;
pub const MAX_FLAGS: usize = 128;
const MAX_EMPTY_ENVIRONMENTS: usize = 16;
const MAX_NAME_BYTES: usize = 160;

/// The flags and environments that the sender may report on.
pub trait Catalog {
    fn has_environment(&self, environment: &str) -> bool;
    /// `None` if there is no such flag.
    fn variants(&self, environment: &str, flag: &str) -> Option<Vec<String>>;

    /// What guardrails need of a metric.
    fn watches(&self, _environment: &str, _metric: &str) -> Vec<Arc<Watch>> {
        Vec::new()
    }

    /// Whether a split chose the variant for a request with these attributes. `None` if they do not tell.
    fn is_split(
        &self,
        _environment: &str,
        _served: (&str, &str),
        _attribute: &dyn Fn(&str) -> Option<String>,
    ) -> Option<bool> {
        None
    }

    /// How far senders' clocks are ahead of [`Scope::now_ms`], while a jump of the clock is unconfirmed.
    fn clock_lead_ms(&self) -> i64 {
        0
    }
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
    /// Another Prometheus replica reports the same target.
    Replica,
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
            Self::Replica => "replica",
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
    Counter {
        reading: Reading,
        cumulative: bool,
    },
    Histogram {
        reading: Reading,
        cumulative: bool,
        min: Option<f64>,
        max: Option<f64>,
    },
    Span {
        id: u64,
        trace: &'a [u8],
        is_request: bool,
        is_server: bool,
        is_root: bool,
        weight: f64,
        duration_ms: f64,
        failed: bool,
        events: &'a [Attributes<'a>],
        exception: Option<&'a Attributes<'a>>,
    },
    Log {
        id: u64,
        trace: &'a [u8],
        line: &'a str,
        failed: bool,
    },
    Unusable(Dropped),
}

/// A flag's key and variants.
type KnownFlag = Option<(String, Vec<String>)>;

pub struct Session<'a> {
    pub scope: &'a Scope<'a>,
    buffer: &'a Mutex<Buffer>,
    streams: &'a mut Streams,
    traces: &'a mut Traces,
    watches: BTreeMap<u64, Vec<Arc<Watch>>>,
    clock_lead_ms: i64,
    environments: BTreeMap<u64, bool>,
    flags: BTreeMap<u64, KnownFlag>,
    problems: BTreeMap<&'static str, u64>,
    rejected: u64,
}

/// `failed` of `n` observations as zeros and ones.
pub fn failures(n: f64, failed: bool) -> Value<'static> {
    let sum = if failed { n } else { 0.0 };
    Value::Sums {
        n,
        sum,
        sum_squares: sum,
    }
}

/// A server span's service and route. Some instrumentations name the span after its method alone.
fn route(name: &str, attributes: &Attributes<'_>) -> [String; 2] {
    let method = attributes.first(&["http.request.method", "http.method"]);
    let route = method.zip(attributes.get("http.route")).map_or_else(
        || name.to_owned(),
        |(method, path)| format!("{method} {path}"),
    );
    let service = attributes.get("service.name").unwrap_or_default();
    [
        clip(service, MAX_SERVICE_BYTES),
        clip(&route, MAX_NAME_BYTES),
    ]
    .map(str::to_owned)
}

impl<'a> Session<'a> {
    pub fn new(
        scope: &'a Scope<'a>,
        buffer: &'a Mutex<Buffer>,
        streams: &'a mut Streams,
        traces: &'a mut Traces,
    ) -> Self {
        Self {
            scope,
            buffer,
            streams,
            traces,
            watches: BTreeMap::new(),
            clock_lead_ms: scope.catalog.clock_lead_ms(),
            environments: BTreeMap::new(),
            flags: BTreeMap::new(),
            problems: BTreeMap::new(),
            rejected: 0,
        }
    }

    pub fn finish(self) -> Receipt {
        let problems: Vec<String> = self
            .problems
            .iter()
            .map(|(problem, count)| format!("{problem}: {count}"))
            .collect();
        Receipt {
            rejected: self.rejected,
            warning: problems.join(", "),
        }
    }

    fn is_known(&mut self, environment: &str) -> bool {
        *self
            .environments
            .entry(hash(environment))
            .or_insert_with(|| self.scope.catalog.has_environment(environment))
    }

    fn environment<'v>(&self, attributes: &'v Attributes<'_>) -> &'v str
    where
        'a: 'v,
    {
        attributes
            .environment()
            .filter(|_| !self.scope.is_environment_fixed)
            .unwrap_or(self.scope.environment)
    }

    /// The present time on a sender's clock.
    pub fn sender_now_ns(&self) -> u64 {
        (self.scope.now_ms + self.clock_lead_ms)
            .unsigned_abs()
            .saturating_mul(1_000_000)
    }

    fn watches(&mut self, environment: &str, metric: &str) -> &[Arc<Watch>] {
        self.watches
            .entry(hash(&(environment, metric)))
            .or_insert_with(|| self.scope.catalog.watches(environment, metric))
    }

    /// Whether a guardrail reads a metric, or its error rate.
    pub fn is_guarded(&mut self, attributes: &Attributes<'_>, name: &str) -> bool {
        let environment = self.environment(attributes);
        ["", ".error"].iter().any(|suffix| {
            !self
                .watches(environment, &format!("{name}{suffix}"))
                .is_empty()
        })
    }

    fn note(&mut self, environment: &str, problem: &'static str, count: u64) {
        *self.problems.entry(problem).or_default() += count;
        self.buffer.lock().count(environment, problem, count);
    }

    /// Records a point. A time of 0 means now.
    pub fn point(&mut self, name: &str, attributes: &Attributes<'_>, time_ns: u64, data: Data<'_>) {
        let scope = self.scope;
        let named = self.environment(attributes);
        let is_span = matches!(data, Data::Span { .. });
        let (environment, result) = if self.is_known(named) {
            (
                named,
                self.record(named, clip(name, MAX_NAME_BYTES), attributes, time_ns, data),
            )
        } else {
            (scope.environment, Err(Dropped::UnknownEnvironment))
        };

        if let Err(reason) = result
            && !matches!(
                reason,
                Dropped::Baseline | Dropped::Duplicate | Dropped::Replica
            )
        {
            self.rejected += 1;
            *self.problems.entry(reason.as_str()).or_default() += 1;
        }

        if let Some(loss) = result.err().and_then(Dropped::loss) {
            self.report_loss(environment, name, attributes, loss, is_span);
        }

        // A sender that names an environment without flags should find its drops there.
        let is_named = |buffer: &Mutex<Buffer>| {
            scope.is_environment_fixed
                && buffer.lock().admit(
                    ["environments", "", ""],
                    hash(environment),
                    MAX_EMPTY_ENVIRONMENTS,
                )
        };

        if self.is_known(environment) || is_named(self.buffer) {
            self.buffer.lock().count(
                environment,
                result.map_or_else(Dropped::as_str, |()| "accepted"),
                1,
            );
        }
    }

    /// Reports a dropped point, if a guardrail may have needed it.
    fn report_loss(
        &mut self,
        environment: &str,
        name: &str,
        attributes: &Attributes<'_>,
        loss: Loss,
        is_span: bool,
    ) {
        let service = attributes.get("service.name").unwrap_or_default();
        let affected = match (is_span, loss) {
            // Guarded series have their own room, and report for themselves when it is full.
            (true, Loss::Series) => return,
            (true, _) => Affected::SPANS.of_service(clip(service, MAX_SERVICE_BYTES)),
            (false, _) if self.is_guarded(attributes, name) => Affected::TELEMETRY.of_metric(name),
            (false, _) => return,
        };
        self.buffer.lock().lose(environment, loss, affected, 1);
    }

    /// The attribute that a flag splits by, which is empty for the targeting key. `None` if no guardrail reads its requests.
    fn split_attribute(&mut self, environment: &str, flag: &str) -> Option<String> {
        [REQUEST_ERRORS, REQUEST_DURATION]
            .into_iter()
            .filter_map(|metric| {
                let needs = self
                    .watches(environment, metric)
                    .iter()
                    .filter_map(|watch| watch.flags.get(flag));
                let attributes = needs.map(|need| {
                    let of_test = need
                        .harmed_users
                        .as_ref()
                        .map(|test| test.attribute.as_str());
                    need.unit_attribute
                        .as_deref()
                        .or(of_test)
                        .unwrap_or_default()
                });

                attributes.max().map(str::to_owned)
            })
            .max()
    }

    /// Adds the flags that `source` names, if they and their variants exist. The first mention of a flag wins.
    fn resolve(
        &mut self,
        environment: &str,
        source: &Attributes<'_>,
        request: &Attributes<'_>,
        tags: &mut Vec<Tag>,
    ) {
        let catalog = self.scope.catalog;
        for (flag, variant) in source.variants() {
            let known = self
                .flags
                .entry(hash(&(environment, flag)))
                .or_insert_with(|| {
                    let spellings = [
                        flag.to_owned(),
                        flag.replace('_', "-"),
                        flag.replace('_', "."),
                    ];

                    spellings.into_iter().find_map(|key| {
                        catalog
                            .variants(environment, &key)
                            .map(|variants| (key, variants))
                    })
                });

            match known.as_ref().filter(|(_, variants)| {
                variants
                    .iter()
                    .any(|known_variant| known_variant == variant)
            }) {
                Some((key, _)) if tags.iter().any(|tag| tag.flag == *key) => {}
                Some((key, _)) if tags.len() >= MAX_FLAGS => {
                    let affected = Affected::TELEMETRY.of_flag(key);
                    self.buffer
                        .lock()
                        .lose(environment, Loss::FlagsPerRequest, affected, 1);
                    self.note(environment, "flags_over_limit", 1);
                }
                Some((key, _)) => {
                    let attribute = |name: &str| {
                        if name == "targetingKey" {
                            source.user()
                        } else {
                            request.get(name)
                        }
                        .map(str::to_owned)
                    };

                    let reason = || {
                        source.first(&[
                            "feature_flag.result.reason",
                            "feature_flag.evaluation.reason",
                        ])
                    };

                    let is_split = catalog.is_split(environment, (key, variant), &attribute);
                    let is_split = is_split.unwrap_or_else(|| {
                        reason().is_some_and(|reason| reason.eq_ignore_ascii_case("split"))
                    });
                    let flag = key.clone();
                    let split_by = self.split_attribute(environment, &flag);
                    let group = split_by
                        .as_deref()
                        .filter(|name| !name.is_empty())
                        .and_then(|name| source.get(name).or_else(|| request.get(name)))
                        .map(hash);
                    tags.push(Tag {
                        flag,
                        variant: variant.to_owned(),
                        is_split,
                        has_reason: reason().is_some(),
                        is_guarded: split_by.is_some(),
                        group,
                    });
                }
                None => self.note(environment, "unknown_variant", 1),
            }
        }
    }

    /// Drops duplicates and turns cumulative readings into increases.
    fn deduplicate(
        &mut self,
        environment: &str,
        name: &str,
        attributes: &Attributes<'_>,
        time_ns: u64,
        data: &mut Data<'_>,
    ) -> Result<(), Dropped> {
        let stream = hash(&(environment, name, attributes.id));
        let owned_since_ns = self.streams.owned_since_ns;
        let id = match data {
            Data::Unusable(reason) => return Err(*reason),
            Data::Gauge(value) => {
                self.streams.targets.was_scraped(
                    environment,
                    name,
                    attributes,
                    time_ns,
                    owned_since_ns,
                );

                self.streams
                    .targets
                    .elect(environment, name, attributes, time_ns)?;
                value.to_bits()
            }
            Data::Span { id, .. } | Data::Log { id, .. } => *id,
            Data::Counter {
                reading,
                cumulative,
            }
            | Data::Histogram {
                reading,
                cumulative,
                ..
            } => {
                if !reading.is_valid() || (*cumulative && time_ns == 0) {
                    return Err(Dropped::Invalid);
                }
                if *cumulative {
                    let is_guarded = self.is_guarded(attributes, name);
                    let streams = &mut *self.streams;
                    let is_scraped = reading.start_ns == 0;
                    let was_scraped = is_scraped
                        && streams.targets.was_scraped(
                            environment,
                            name,
                            attributes,
                            time_ns,
                            owned_since_ns,
                        );

                    // Each replica's series is followed, so that another can take over without a gap in its values.
                    let increase = streams.increase(
                        stream,
                        Reading {
                            time_ns,
                            ..std::mem::take(reading)
                        },
                        was_scraped,
                        is_guarded,
                    );

                    if is_scraped {
                        streams
                            .targets
                            .elect(environment, name, attributes, time_ns)?;
                    }

                    *reading = increase?;
                    return Ok(());
                }

                hash(&(
                    reading.start_ns,
                    reading.count.to_bits(),
                    reading.sum.to_bits(),
                ))
            }
        };

        if time_ns == 0 {
            Ok(())
        } else {
            self.streams.check_new(hash(&(stream, time_ns, id)))
        }
    }

    /// The cluster time of a point.
    fn time_ms(&self, time_ns: u64) -> Result<i64, Dropped> {
        let now_ms = self.scope.now_ms;
        let time_ms = if time_ns == 0 {
            now_ms
        } else {
            (time_ns / 1_000_000) as i64
        };
        match time_ms
            - if time_ms > now_ms + MAX_EARLY_MS {
                self.clock_lead_ms
            } else {
                0
            } {
            time_ms if time_ms < now_ms - MAX_LATE_MS => Err(Dropped::Late),
            time_ms if time_ms > now_ms + MAX_EARLY_MS => Err(Dropped::Early),
            time_ms => Ok(time_ms),
        }
    }

    /// One metric of a point, with the watches that take it. `has_room`: its name has room in the totals.
    fn part<'v>(
        &mut self,
        environment: &str,
        metric: String,
        value: Value<'v>,
        has_room: bool,
        attributes: &Attributes<'_>,
    ) -> Part<'v> {
        let buffer = self.buffer;
        let matches = |name: &str, pattern: &str| {
            attributes
                .get(name)
                .is_some_and(|attribute_value| rules::matches(pattern, attribute_value))
        };

        let watched = self
            .watches(environment, &metric)
            .iter()
            .filter(|watch| rules::passes(&watch.rule.filters, matches));

        let watched = watched
            .filter(|watch| watch.is_named || buffer.lock().admit_match(environment, &metric))
            .filter_map(|watch| {
                let statuses = &watch.rule.error_statuses;
                let [n, ..] = value.sums();
                let counted = || {
                    status::http(attributes).map(|http_status| {
                        failures(
                            n,
                            statuses
                                .iter()
                                .any(|status| rules::matches(status, &http_status)),
                        )
                    })
                };

                Some((
                    Arc::clone(watch),
                    if statuses.is_empty() {
                        value
                    } else {
                        counted()?
                    },
                ))
            });

        let watched: Vec<_> = watched.collect();
        let units = watched
            .iter()
            .flat_map(|(watch, _)| &watch.unit_attributes)
            .filter_map(|name| Some((Arc::clone(name), hash(attributes.get(name)?))));

        Part {
            units: units.collect(),
            watched,
            value: has_room.then_some(value),
            metric,
            route: None,
        }
    }

    /// Whether a metric's observations failed. `None` if its attributes do not tell, because a rate of 0 would hide failures.
    fn has_failed(
        &mut self,
        environment: &str,
        name: &str,
        attributes: &Attributes<'_>,
        time_ns: u64,
    ) -> Option<bool> {
        let failure = status::failure(attributes);
        let is_error = attributes.get("error.type").is_some();
        // Only failed operations have `error.type`, so it gives a rate only for durations, which also count the others.
        if !name.contains("duration") {
            return failure;
        }
        let is_known = self
            .streams
            .has_error_types(environment, name, time_ns, is_error);
        (failure.is_some() || is_known || status::reports_error_type(name))
            .then_some(failure == Some(true) || is_error)
    }

    fn write_traced(
        &mut self,
        environment: &str,
        id: &[u8],
        traced: Traced,
    ) -> Result<(), Dropped> {
        let mut buffer = self.buffer.lock();
        if id.iter().all(|byte| *byte == 0) || (traced.tags.is_empty() && !traced.inherits) {
            return Trace::finished().add(&mut buffer, environment, traced);
        }
        let forgotten = self.traces.rotate(self.scope.now_ms);
        if forgotten > 0 {
            buffer.count(environment, "traces_over_limit", forgotten);
            buffer.lose(
                environment,
                Loss::TracesForgotten,
                Affected::SPANS,
                forgotten,
            );
        }
        self.traces
            .get(hash(&(environment, id)), 1 + traced.tags.len())
            .add(&mut buffer, environment, traced)
    }

    /// Adds a server span's parts in `server_spans` to its point, and returns those of its request.
    fn request(
        &mut self,
        environment: &str,
        name: &str,
        attributes: &Attributes<'_>,
        values: [Value<'static>; 2],
        point: &mut Point<'static>,
    ) -> Point<'static> {
        let mut request = Point {
            time_ms: point.time_ms,
            weight: point.weight,
            ..Point::default()
        };

        for (metric, value) in [REQUEST_DURATION, REQUEST_ERRORS].into_iter().zip(values) {
            let mut part = self.part(environment, metric.to_owned(), value, true, attributes);
            point.parts.push(Part {
                route: Some(route(name, attributes)),
                ..part.clone()
            });

            part.watched.retain(|(watch, _)| is_unfiltered(watch));
            request.parts.push(part);
        }

        request
    }

    /// A root span that is no request counts like a route. It stays out of the requests' totals, which a long job would dominate.
    fn add_job(
        &mut self,
        environment: &str,
        name: &str,
        attributes: &Attributes<'_>,
        values: [Value<'static>; 2],
        point: &mut Point<'static>,
    ) {
        for (metric, value) in [REQUEST_DURATION, REQUEST_ERRORS].into_iter().zip(values) {
            let mut part = self.part(environment, metric.to_owned(), value, false, attributes);
            part.watched.retain(|(watch, _)| is_unfiltered(watch));
            point.parts.extend((!part.watched.is_empty()).then(|| Part {
                route: Some(route(name, attributes)),
                ..part
            }));
        }
    }

    fn note_user(&mut self, environment: &str, tags: &[Tag], user: &str, time_ms: i64) {
        for tag in tags.iter().filter(|tag| tag.is_guarded) {
            self.buffer
                .lock()
                .note_user(environment, tag, user, time_ms);
        }
    }
}
