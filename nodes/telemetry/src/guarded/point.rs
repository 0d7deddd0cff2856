//! The compact form of a point. It holds its own numbers, and refers to the flags, metrics, routes and segments that it
//! shares with other points.

use std::sync::Arc;

use featureops_state::guards::series::{self, OTHER, SPLIT};
use featureops_state::guards::settings::{REQUEST_DURATION, REQUEST_ERRORS};
use featureops_state::guards::watches::{Need, Watch};
use featureops_state::telemetry::ALL_TRAFFIC;

use crate::Value;
use crate::labels::{IdMap, Label, id, mix};
use crate::services::Failure;
use crate::session::failures;

/// A flag and the variant that it served.
#[derive(Debug, Clone)]
pub struct Served {
    pub flag: Label,
    pub variant: Label,
    /// Whether a percentage split chose the variant. Only then are the variants' users comparable, because they were
    /// assigned at random.
    pub is_split: bool,
    /// `is_split` as a label.
    pub class: Label,
    /// Whether the telemetry gave the evaluation's reason.
    pub has_reason: bool,
    /// If the flag splits by an attribute such as the account, instead of by user: the hash of that attribute's value.
    pub group: Option<u64>,
    /// Whether one of the flag's guardrails reads requests.
    pub is_guarded: bool,
}

/// A trace takes eight bytes for each flag that it has read.
pub type Tag = Arc<Served>;

impl Served {
    pub fn new(flag: &str, variant: &str, is_split: bool) -> Self {
        Self {
            flag: Label::new(flag),
            variant: Label::new(variant),
            is_split,
            class: Label::new(if is_split { SPLIT } else { OTHER }),
            has_reason: false,
            group: None,
            is_guarded: false,
        }
    }
}

pub struct Environment {
    pub name: Label,
    pub all_traffic: Served,
}

impl Environment {
    pub fn new(name: &str) -> Self {
        Self {
            name: Label::new(name),
            all_traffic: Served::new(ALL_TRAFFIC, ALL_TRAFFIC, false),
        }
    }
}

pub struct Route {
    pub service: Label,
    pub name: Label,
    pub id: u64,
}

impl Route {
    pub fn new(service: &str, name: &str) -> Self {
        Self {
            service: Label::new(service),
            name: Label::new(name),
            id: mix(id(service), id(name)),
        }
    }
}

/// What one flag needs, with the series of its tails.
pub struct Needed {
    pub need: Need,
    pub tails: Vec<Label>,
}

impl Needed {
    fn new(need: Need) -> Self {
        let tails = need.tails.iter().map(|tail| Label::new(&tail.series));
        Self {
            tails: tails.collect(),
            need,
        }
    }
}

/// The guardrails that read the same events of one metric, with the names of their series.
pub struct Watched {
    pub watch: Arc<Watch>,
    pub name: Label,
    pub sampled: Label,
    pub members: Label,
    /// A number that all metrics share whose events are chosen alike.
    pub selector: u64,
    /// Whether they read every value of the metric as it is, with no filter and no conversion.
    pub is_unfiltered: bool,
    pub of_all_traffic: Needed,
    pub by_flag: IdMap<Needed>,
}

impl Watched {
    fn new(metric: &str, watch: Arc<Watch>) -> Self {
        let rule = &watch.rule;
        let name = series::name(rule, metric);
        let needs = watch.flags.iter();
        Self {
            sampled: Label::new(&series::sampled(&name)),
            members: Label::new(&series::of_members(&name)),
            name: Label::new(&name),
            selector: id(series::selector(rule)),
            is_unfiltered: rule.filters.is_empty() && rule.error_statuses.is_empty(),
            of_all_traffic: Needed::new(watch.of_all_traffic()),
            by_flag: needs
                .map(|(flag, need)| (id(flag), Needed::new(need.clone())))
                .collect(),
            watch,
        }
    }
}

pub struct Metric {
    pub name: Label,
    /// Differs once the metric's guardrails have changed.
    pub serial: u64,
    /// Whether it is the duration or the failure of all requests.
    pub is_of_requests: bool,
    watches: Vec<Watched>,
}

impl Metric {
    pub fn new(name: &str, serial: u64, watches: Vec<Arc<Watch>>) -> Self {
        let watches = watches.into_iter().map(|watch| Watched::new(name, watch));
        Self {
            name: Label::new(name),
            serial,
            is_of_requests: [REQUEST_DURATION, REQUEST_ERRORS].contains(&name),
            watches: watches.collect(),
        }
    }

    pub fn has_watches(&self, watches: &[Arc<Watch>]) -> bool {
        let is_same = |(Watched { watch: old, .. }, new): (&Watched, &Arc<Watch>)| {
            Arc::ptr_eq(old, new)
                || (old.rule == new.rule
                    && old.flags == new.flags
                    && old.histogram == new.histogram
                    && old.unit_attributes == new.unit_attributes)
        };
        self.watches.len() == watches.len() && self.watches.iter().zip(watches).all(is_same)
    }

    pub fn is_watched_for(&self, flag: &Label) -> bool {
        let mut watches = self.watches.iter();
        watches.any(|watched| watched.by_flag.contains_key(&flag.id))
    }
}

/// One metric that a point counts in. A span, for example, gives a duration and a failure.
#[derive(Clone)]
pub struct Part {
    pub metric: Arc<Metric>,
    /// Whether the metric takes the point's failure, and not its value.
    pub is_failure: bool,
    /// False for a job in the metrics of requests, and if there is no room for another metric name.
    pub has_totals: bool,
    /// Whether the span counts for its route and segment here. Its whole trace counts once in the metric's totals.
    pub is_by_route: bool,
    pub takes_filters: bool,
}

impl Part {
    pub fn watches(&self) -> impl Iterator<Item = &Watched> {
        let watches = self.metric.watches.iter();
        watches.filter(|watched| watched.is_unfiltered || self.takes_filters)
    }
}

/// What all points of one name, kind and route have in common.
pub struct Shape {
    pub environment: Arc<Environment>,
    pub is_span: bool,
    pub route: Option<Route>,
    /// Whether a guardrail filters the points, or groups them by an attribute.
    pub reads_attributes: bool,
    pub parts: Vec<Part>,
    /// The parts of a server span that stands for its whole trace.
    pub request_parts: Vec<Part>,
}

/// Says that guardrails with a filter or with their own error statuses take a point.
#[derive(Clone, Copy)]
pub struct Verdict {
    pub selector: u64,
    /// Whether the point has one of their error statuses, if they have any.
    pub failed: Option<bool>,
}

/// What only some points have.
#[derive(Clone, Default)]
pub struct Details {
    pub verdicts: Vec<Verdict>,
    /// The attributes by which guardrails group events, such as an account id, each with the hash of this point's value.
    pub units: Vec<(Arc<str>, u64)>,
    /// For a log line: its text without the variable parts, such as numbers and ids.
    pub template: Option<String>,
    pub failure: Option<Failure>,
}

/// One span, log line or metric reading, without the flags that it was served under.
#[derive(Clone)]
pub struct Point {
    pub shape: Arc<Shape>,
    pub segment: Arc<[Label]>,
    pub details: Option<Box<Details>>,
    pub time_ms: i64,
    /// How many points this one stands for. It is above 1 for a sampled trace.
    pub weight: f64,
    pub duration_ms: f64,
    pub failed: bool,
    /// Whether the point stands for its trace as one request.
    pub is_whole_request: bool,
}

/// A point's value, and its failure.
pub type Values<'a> = [Value<'a>; 2];

impl Point {
    /// The values of a span or a log line.
    pub fn values(&self) -> Values<'static> {
        [Value::One(self.duration_ms), failures(1.0, self.failed)]
    }

    pub fn parts(&self) -> &[Part] {
        if self.is_whole_request {
            &self.shape.request_parts
        } else {
            &self.shape.parts
        }
    }

    /// A server span as the request of its whole trace.
    pub fn as_request(&self) -> Self {
        let with_units = self.details.iter().find(|all| !all.units.is_empty());
        let details = with_units.map(|all| Details {
            units: all.units.clone(),
            ..Details::default()
        });
        Self {
            shape: Arc::clone(&self.shape),
            segment: Arc::default(),
            details: details.map(Box::new),
            is_whole_request: true,
            ..*self
        }
    }

    /// The value that guardrails read. `None` if their filters do not take the point.
    pub fn read<'a>(&self, watched: &Watched, value: Value<'a>) -> Option<Value<'a>> {
        if watched.is_unfiltered {
            return Some(value);
        }
        let mut verdicts = self.details.as_ref()?.verdicts.iter();
        let verdict = verdicts.find(|verdict| verdict.selector == watched.selector)?;
        let [n, ..] = value.sums();
        Some(verdict.failed.map_or(value, |failed| failures(n, failed)))
    }

    /// For a flag that splits by an attribute such as the account: the hash of this request's account. It is taken from
    /// the span that evaluated the flag, or else from this span or log line.
    pub fn unit(&self, need: &Need, of_evaluation: Option<u64>) -> Option<u64> {
        let attribute = need.unit_attribute.as_ref()?;
        of_evaluation.or_else(|| {
            let mut units = self.details.as_ref()?.units.iter();
            units.find_map(|(name, unit)| (name == attribute).then_some(*unit))
        })
    }

    /// The memory that only this point refers to.
    pub fn heap_bytes(&self) -> usize {
        /// A trace's id, and an exception's type and template.
        const FAILURE_BYTES: usize = 384;
        self.details.as_ref().map_or(0, |details| {
            size_of::<Details>()
                + details.verdicts.capacity() * size_of::<Verdict>()
                + details.units.capacity() * size_of::<(Arc<str>, u64)>()
                + details.template.as_ref().map_or(0, String::capacity)
                + details.failure.as_ref().map_or(0, |_| FAILURE_BYTES)
        })
    }
}
