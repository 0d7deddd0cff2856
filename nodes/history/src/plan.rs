//! What a query asks: whom, over which time, and under which metrics.

use featureops_evaluation::events::EventReader;
use featureops_proto::log::GenerationRecord;
use featureops_proto::v1::metric::{Aggregation, Kind};
use featureops_proto::v1::{Condition, Metric};
use featureops_proto::{Collection, id_of};

use crate::audience::Audience;
use crate::{DAY_MS, Result};

/// CUPED uses each user's events from this long before their exposure.
pub const PRE_PERIOD_MS: i64 = 14 * DAY_MS;
/// Log time is up to one tick behind the clocks that stamp events.
pub(crate) const TICK_MS: i64 = 500;
/// How far an event may lie ahead of its arrival, in minutes.
pub(crate) const EARLY_MINUTES: i64 = 5;
pub(crate) const MAX_STRATA: usize = 64;
/// The window of a metric that counts until the end.
const NO_WINDOW_MINUTES: i64 = 1 << 21;

/// Rounds a value to a whole number at a decimal scale, as the ledger does. `None` if it is too large.
pub type Scaler = fn(f64, u32) -> Option<i64>;

/// Who is compared.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Subject {
    pub environment: String,
    /// The experiment, or all experiments that a holdout is compared over.
    pub experiments: Vec<String>,
    /// The experiment's number.
    pub number: u32,
    /// Empty for an experiment.
    pub holdout: String,
    /// The first is control.
    pub variants: Vec<String>,
    pub phase: u32,
    pub span: GenerationRecord,
    /// Users' earlier events may then depend on their variant.
    pub has_earlier_phase: bool,
    /// The weights follow the results.
    pub learns: bool,
    /// The allocation's last version in the phase, or an upper bound.
    pub allocation_versions: u32,
    pub unit_attribute: String,
    /// Users of one comparison at which intervals are tightest.
    pub planned_users: f64,
    pub now_ms: i64,
}

impl Subject {
    /// Up to when users were followed.
    #[must_use]
    pub fn end_ms(&self) -> i64 {
        if self.span.closed_ms == 0 { self.now_ms } else { self.span.closed_ms }
    }

    /// Users are compared with those who enrolled under about the same weights.
    pub(crate) fn versions_per_stratum(&self) -> i64 {
        i64::from(self.allocation_versions.max(1).div_ceil(MAX_STRATA as u32))
    }

    pub(crate) fn strata(&self) -> usize {
        (self.allocation_versions as usize).clamp(1, MAX_STRATA)
    }
}

/// A number that is read from one kind of event.
#[derive(Debug)]
#[non_exhaustive]
pub struct Measure {
    pub key: String,
    pub event: String,
    /// With the query's own conditions in its filter.
    pub(crate) metric: Metric,
    pub(crate) has_definition: bool,
    pub(crate) reader: EventReader,
    pub(crate) window_minutes: i64,
    pub(crate) start_minutes: i64,
    pub(crate) scale: u32,
    pub(crate) cap: Option<f64>,
}

impl Measure {
    /// # Errors
    /// The filter is invalid.
    pub fn new(metric: &Metric, event_filter: &[Condition]) -> Result<Self> {
        let window_minutes = match metric.attribution_window_seconds {
            _ if metric.whole_experiment_window => NO_WINDOW_MINUTES,
            0 => 7 * 24 * 60,
            seconds => seconds / 60,
        };
        Ok(Self {
            key: id_of(&metric.name, Collection::Metrics).to_owned(),
            event: metric.event_name().to_owned(),
            metric: Metric { filter: [&metric.filter, event_filter].concat(), ..metric.clone() },
            has_definition: metric.has_definition(),
            reader: EventReader::with_filter(metric, event_filter).map_err(|error| error.to_string())?,
            window_minutes,
            start_minutes: metric.window_start_seconds / 60,
            scale: if metric.kind() == Kind::Mean { metric.decimal_scale.unwrap_or(6) } else { 0 },
            cap: metric.cap,
        })
    }

    pub(crate) fn is_proportion(&self) -> bool {
        self.metric.kind() == Kind::Proportion
    }

    pub(crate) fn one(&self) -> f64 {
        10_f64.powi(self.scale as i32)
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
pub enum Shape {
    /// Each user's total, or whether they converted.
    Total,
    EventMean,
    /// Of two measures.
    Ratio,
    Quantile(f64),
    /// Of its measures in order.
    Funnel,
}

#[derive(Debug)]
#[non_exhaustive]
pub struct MetricPlan {
    pub key: String,
    pub shape: Shape,
    pub measures: Vec<Measure>,
}

impl MetricPlan {
    /// `find` returns the environment's other metrics.
    ///
    /// # Errors
    /// A part is missing or of the wrong kind, or the cap does not apply.
    pub fn new(
        metric: &Metric,
        (event_filter, cap): (&[Condition], Option<f64>),
        find: &dyn Fn(&str) -> Option<Metric>,
    ) -> Result<Self> {
        let key = id_of(&metric.name, Collection::Metrics).to_owned();
        let is_simple =
            |part: &Metric| part.kind() != Kind::Ratio && part.aggregation() != Aggregation::Funnel;
        let part = |name: &String| {
            find(name)
                .filter(is_simple)
                .ok_or_else(|| format!("{key}: its part '{name}' is no longer a simple metric"))
        };
        let step = |name: &String| {
            let event = Metric { event: name.clone(), kind: Kind::Proportion.into(), ..Metric::default() };
            let own = find(name).filter(is_simple).unwrap_or(event);
            let window = (metric.attribution_window_seconds, metric.whole_experiment_window);
            let own = Metric {
                attribution_window_seconds: window.0,
                whole_experiment_window: window.1,
                window_start_seconds: 0,
                ..own
            };
            // Any matching event takes a step, whatever its amount.
            let own = if own.kind() == Kind::Proportion {
                own
            } else {
                Metric { kind: Kind::Count.into(), value_property: String::new(), ..own }
            };
            Ok(Measure { key: name.clone(), ..Measure::new(&own, event_filter)? })
        };
        let own = || Measure::new(metric, event_filter).map(|measure| vec![measure]);
        let (shape, mut measures) = match metric.aggregation() {
            _ if metric.kind() == Kind::Ratio => {
                let parts = [&metric.numerator, &metric.denominator]
                    .map(|name| Measure::new(&part(name)?, event_filter));
                (Shape::Ratio, parts.into_iter().collect::<Result<_>>()?)
            }
            Aggregation::Funnel => (Shape::Funnel, metric.steps.iter().map(step).collect::<Result<_>>()?),
            Aggregation::EventMean => (Shape::EventMean, own()?),
            Aggregation::Quantile => (Shape::Quantile(metric.quantile), own()?),
            Aggregation::Retention | Aggregation::Unspecified => (Shape::Total, own()?),
        };
        if cap.is_some() {
            let capped = measures.first_mut().filter(|own| shape == Shape::Total && !own.is_proportion());
            capped
                .ok_or_else(|| format!("a cap limits each user's total, and {key} is no mean or count"))?
                .cap = cap;
        }
        Ok(Self { key, shape, measures })
    }

    /// The longest of its measures' windows.
    pub(crate) fn window_minutes(&self) -> i64 {
        self.measures.iter().map(|own| own.window_minutes).max().unwrap_or(0)
    }

    /// Users who enrolled after this have not been followed for the whole window.
    pub(crate) fn complete_before_ms(&self, subject: &Subject) -> i64 {
        match self.window_minutes() {
            NO_WINDOW_MINUTES => i64::MAX,
            minutes => subject.end_ms() - minutes * crate::MINUTE_MS,
        }
    }
}

#[derive(Debug)]
#[non_exhaustive]
pub struct Plan {
    pub subject: Subject,
    pub metrics: Vec<MetricPlan>,
    pub audience: Audience,
    /// Empty: no breakdown.
    pub by: String,
    pub per_user: bool,
    pub complete_windows: bool,
    pub(crate) scaler: Scaler,
}

impl Plan {
    #[must_use]
    pub fn new(subject: Subject, metrics: Vec<MetricPlan>, scaler: Scaler) -> Self {
        Self {
            subject,
            metrics,
            audience: Audience::default(),
            by: String::new(),
            per_user: false,
            complete_windows: false,
            scaler,
        }
    }
}
