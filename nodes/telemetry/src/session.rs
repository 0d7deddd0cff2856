//! One request: finds each point's environment, variants and segment, records it, and counts the results.

mod flags;
mod record;
pub mod shapes;

use std::collections::BTreeMap;
use std::sync::Arc;

use featureops_state::guards::losses::{Affected, Loss};
use featureops_state::guards::watches::Watch;
pub use flags::has_room_for;
use parking_lot::Mutex;

use crate::attributes::Attributes;
use crate::buffer::Buffer;
use crate::guarded::point::Environment;
use crate::labels::{IdMap, id, mix, remember};
use crate::services::MAX_SERVICE_BYTES;
use crate::streams::{Reading, Streams};
use crate::traces::{Joining, Traces};
use crate::{Value, clip, hash, status};

const MAX_LATE_MS: i64 = 10 * 60_000;
const MAX_EARLY_MS: i64 = 60_000;
const MAX_EMPTY_ENVIRONMENTS: usize = 16;
pub const MAX_NAME_BYTES: usize = 160;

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
    /// The problems with their counts, and the first item that could not be read; empty without any.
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
    /// Its trace is not in the sample. Those that are stand for it.
    SampledOut,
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
            Self::SampledOut => "sampled_out",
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
        /// `None` if the span has nothing to do with the rest of its trace.
        joining: Option<Joining<'a>>,
        is_request: bool,
        is_server: bool,
        is_root: bool,
        weight: f64,
        duration_ms: f64,
        failed: bool,
        events: &'a [Attributes<'a>],
        /// The flags that were beyond the limits on events and attributes.
        omitted_flags: usize,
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

/// Which spans of a batch a session has.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Portion {
    /// All of them, or those that another node has sent to be joined here.
    Joined,
    /// Those that were not sent to the leader.
    Rest,
    /// Any of a batch that has been taken before.
    Repeated,
}

/// What a sender is told, as numbers.
#[derive(Default)]
pub struct Outcome {
    pub rejected: u64,
    pub problems: BTreeMap<String, u64>,
    first_unreadable: Option<String>,
}

impl Outcome {
    pub fn receipt(self) -> Receipt {
        let problems: Vec<String> = self
            .problems
            .iter()
            .map(|(problem, count)| format!("{problem}: {count}"))
            .collect();
        let counts = problems.join(", ");

        Receipt {
            rejected: self.rejected,
            warning: match self.first_unreadable {
                Some(first) => format!("{counts}; {first}"),
                None => counts,
            },
        }
    }
}

pub struct Session<'a> {
    pub scope: &'a Scope<'a>,
    pub portion: Portion,
    /// The place and the flaw of the first item that the decoder left out.
    pub first_unreadable: Option<String>,
    buffer: &'a Mutex<Buffer>,
    streams: &'a mut Streams,
    traces: &'a mut Traces,
    watches: BTreeMap<u64, Vec<Arc<Watch>>>,
    clock_lead_ms: i64,
    /// `None` for one that the sender may not report on.
    environments: IdMap<Option<Arc<Environment>>>,
    flags: flags::Known,
    found: shapes::Found,
    /// The latest points that all had the same environment and result, and their number.
    run: Option<(Arc<Environment>, &'static str, u64)>,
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

/// Whether a span is a request, or may tell the flags of one.
pub fn bears_on_requests(
    is_request: bool,
    flag_events: &[Attributes<'_>],
    attributes: &Attributes<'_>,
) -> bool {
    is_request || !flag_events.is_empty() || attributes.names_flags()
}

impl<'a> Session<'a> {
    pub fn new(
        scope: &'a Scope<'a>,
        buffer: &'a Mutex<Buffer>,
        streams: &'a mut Streams,
        traces: &'a mut Traces,
    ) -> Self {
        traces.advance(scope.now_ms);
        Self {
            scope,
            portion: Portion::Joined,
            first_unreadable: None,
            buffer,
            streams,
            traces,
            watches: BTreeMap::new(),
            clock_lead_ms: scope.catalog.clock_lead_ms(),
            environments: IdMap::default(),
            flags: flags::Known::default(),
            found: shapes::Found::default(),
            run: None,
            problems: BTreeMap::new(),
            rejected: 0,
        }
    }

    pub fn finish(mut self) -> Outcome {
        self.end_run();
        self.buffer.lock().settle_losses();
        let problems = self.problems.into_iter();
        Outcome {
            rejected: self.rejected,
            problems: problems
                .map(|(problem, count)| (problem.to_owned(), count))
                .collect(),
            first_unreadable: self.first_unreadable,
        }
    }

    fn known(&mut self, environment: &str) -> Option<Arc<Environment>> {
        let key = id(environment);
        let found = self.environments.get(&key).cloned();
        found.unwrap_or_else(|| {
            let is_known = self.scope.catalog.has_environment(environment);
            let known = is_known.then(|| self.traces.shared.environment(environment));
            remember(&mut self.environments, key, known)
        })
    }

    fn end_run(&mut self) {
        if let Some((environment, result, points)) = self.run.take() {
            self.buffer.lock().count(&environment.name, result, points);
        }
    }

    fn count_result(&mut self, environment: Arc<Environment>, result: &'static str) {
        match &mut self.run {
            Some((last, last_result, points))
                if last.name.id == environment.name.id && *last_result == result =>
            {
                *points += 1;
            }
            _ => {
                self.end_run();
                self.run = Some((environment, result, 1));
            }
        }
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

    /// Whether a guardrail reads the spans of this name.
    fn is_span_guarded(&mut self, environment: &str, name: &str) -> bool {
        [".duration", ".error"].iter().any(|suffix| {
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
        let named = self.environment(attributes);
        let Some(environment) = self.known(named) else {
            return self.reject_environment();
        };
        let is_span = matches!(data, Data::Span { .. });
        let is_relevant = matches!(
            data,
            Data::Span { is_request, events, .. } if bears_on_requests(is_request, events, attributes)
        );
        let clipped = clip(name, MAX_NAME_BYTES);
        let result = self.record(&environment, clipped, attributes, time_ns, data);

        if let Err(reason) = result
            && let Some(loss) = reason.loss()
        {
            self.reject(reason);
            if !is_span || is_relevant || self.is_span_guarded(named, clipped) {
                self.report_loss(named, name, attributes, loss, is_span);
            }
        }
        self.count_result(
            environment,
            result.map_or_else(Dropped::as_str, |()| "accepted"),
        );
    }

    /// Counts a span as invalid. It is a loss if it may bear on requests, or if a guardrail reads spans of its name.
    pub fn reject_span(&mut self, name: &str, attributes: &Attributes<'_>, is_relevant: bool) {
        let named = self.environment(attributes);
        let Some(environment) = self.known(named) else {
            return self.reject_environment();
        };

        self.reject(Dropped::Invalid);
        if is_relevant || self.is_span_guarded(named, clip(name, MAX_NAME_BYTES)) {
            self.report_loss(named, name, attributes, Loss::Unusable, true);
        }
        self.count_result(environment, Dropped::Invalid.as_str());
    }

    fn reject(&mut self, reason: Dropped) {
        self.rejected += 1;
        *self.problems.entry(reason.as_str()).or_default() += 1;
    }

    fn reject_environment(&mut self) {
        let environment = self.scope.environment;
        self.reject(Dropped::UnknownEnvironment);

        // A sender that names an environment without flags should find its drops there.
        let is_counted = self.known(environment).is_some()
            || (self.scope.is_environment_fixed
                && self.buffer.lock().admit(
                    ["environments", "", ""],
                    hash(environment),
                    MAX_EMPTY_ENVIRONMENTS,
                ));
        if is_counted {
            let environment = self.traces.shared.environment(environment);
            self.count_result(environment, Dropped::UnknownEnvironment.as_str());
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

    /// Drops duplicates and turns cumulative readings into increases.
    fn deduplicate(
        &mut self,
        environment: &str,
        name: &str,
        attributes: &Attributes<'_>,
        time_ns: u64,
        data: &mut Data<'_>,
    ) -> Result<(), Dropped> {
        if let Data::Span { id: span, .. } = data {
            let is_new = self.traces.spans.insert(mix(id(environment), *span));
            return is_new.then_some(()).ok_or(Dropped::Duplicate);
        }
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
}
