//! What a query asks: whom, over which time, and under which metrics.

use featureops_evaluation::events::EventReader;
use featureops_proto::internal::units::{DAY_MS, MINUTE_MS};
use featureops_proto::log::GenerationRecord;
use featureops_proto::v1::metric::{Aggregation, Direction, Kind};
use featureops_proto::v1::result_metric::Form;
use featureops_proto::v1::{Condition, LoadCoverage, LoadGap, Metric, ResultMetric, WeightRun};
use featureops_proto::{Collection, id_of};

use crate::Result;
use crate::audience::Audience;

/// CUPED uses each user's events from this long before their exposure.
pub const PRE_PERIOD_MS: i64 = 14 * DAY_MS;
/// Log time is up to one tick behind the clocks that stamp events.
pub(crate) const TICK_MS: i64 = 500;
/// How far an event may lie ahead of its arrival, in minutes.
pub(crate) const EARLY_MINUTES: i64 = 5;
/// Events and exposures may arrive this much later than they happened.
pub(crate) const LATE_MS: i64 = 3 * DAY_MS;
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
    /// For a holdout: the first ship. Only users who met a shipped flag count, from that meeting. 0: all do.
    pub shipped_ms: i64,
    /// For a holdout: when each of the experiments shipped.
    pub ships_ms: std::collections::BTreeMap<String, i64>,
    /// For a holdout: its experiments that are left out, because they randomize another kind of unit.
    pub other_experiments: Vec<String>,
    /// Earlier events do not count. 0: all do.
    pub since_ms: i64,
    /// Another system assigned the users.
    pub is_external: bool,
    /// When enrollment closed.
    pub last_enrollment_ms: Option<i64>,
    /// The loaded events whose rows may name both a user and a visitor, and so link them.
    pub linking_events: Vec<String>,
    /// The weights follow the results.
    pub learns: bool,
    /// The allocation's last version in the phase, or an upper bound.
    pub allocation_versions: u32,
    pub unit_attribute: String,
    /// Users of one comparison at which intervals are tightest.
    pub planned_users: f64,
    pub now_ms: i64,
    /// The phase's runs of equal weights, oldest first. If empty, the allocation's versions stand in for them.
    pub runs: Vec<WeightRun>,
    /// Attributes of the exposures that the experiment declares as covariates.
    pub covariates: Vec<String>,
    /// Users are followed beyond the end of the phase.
    pub after_stop: bool,
    /// Only one unit in 2 to this power is measured: those with the lowest hashes.
    pub halvings: u32,
    /// People who count from the start without an exposure: their hashes, and their attributes as JSON.
    pub(crate) listed: Vec<(u64, String)>,
}

impl Subject {
    /// People who are in no experiment. Their ids are linked by sign-ins, as in a holdout.
    #[must_use]
    pub fn of_people(
        environment: &str,
        listed: Vec<(u64, String)>,
        period: std::ops::Range<i64>,
    ) -> Self {
        Self {
            environment: environment.to_owned(),
            holdout: "(listed)".to_owned(),
            variants: vec!["listed".to_owned()],
            span: GenerationRecord {
                opened_ms: period.start,
                ..GenerationRecord::default()
            },
            // Nothing is compared, so earlier events are not needed as covariates.
            has_earlier_phase: true,
            now_ms: period.end,
            listed,
            ..Self::default()
        }
    }

    /// Whether its units are people, whom sign-ins tie together, and not those that an experiment randomizes.
    pub(crate) fn is_of_people(&self) -> bool {
        !self.holdout.is_empty() && self.unit_attribute.is_empty()
    }

    /// Whether a sign-in may tie an id to a unit without a link of the experiment to say so.
    pub(crate) fn has_indirect_links(&self) -> bool {
        !self.is_of_people() && (self.lacks_ledger() || !self.linking_events.is_empty())
    }

    /// Whether its units are only in the history, so that no ledger has applied sign-ins to them.
    #[must_use]
    pub fn lacks_ledger(&self) -> bool {
        self.is_external || !self.holdout.is_empty()
    }

    /// The highest hash of a unit that is measured.
    pub(crate) fn last_hash(&self) -> u64 {
        u64::MAX >> self.halvings.min(63)
    }

    /// Up to when users were followed.
    #[must_use]
    pub fn end_ms(&self) -> i64 {
        if self.has_end() {
            self.span.closed_ms
        } else {
            self.now_ms
        }
    }

    /// Exposures after this time do not count. Only a loaded experiment's end can be set after they were stored.
    pub(crate) fn last_exposure_ms(&self) -> Option<i64> {
        (self.is_external && self.span.closed_ms != 0).then_some(self.span.closed_ms)
    }

    pub(crate) fn has_end(&self) -> bool {
        self.span.closed_ms != 0 && !self.after_stop
    }

    /// The times of the events that may count.
    #[must_use]
    pub fn period(&self) -> (i64, i64) {
        (
            self.span.opened_ms - LATE_MS - PRE_PERIOD_MS,
            self.end_ms() + (EARLY_MINUTES + 1) * MINUTE_MS,
        )
    }

    /// Users of all variants at which intervals are tightest.
    #[must_use]
    pub fn tuned_users(&self) -> f64 {
        self.planned_users * self.variants.len().max(2) as f64 / 2.0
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
    /// Later events do not count, because they have not settled, or the other part of its ratio is not known beyond this time.
    pub(crate) until_ms: Option<i64>,
    pub(crate) scale: u32,
    pub(crate) cap: Option<f64>,
    /// The quantile of users' totals that takes the place of `cap`.
    pub(crate) cap_quantile: Option<f64>,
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
            metric: Metric {
                filter: [&metric.filter, event_filter].concat(),
                ..metric.clone()
            },
            has_definition: metric.has_definition(),
            reader: EventReader::with_filter(metric, event_filter)
                .map_err(|error| error.to_string())?,
            window_minutes,
            start_minutes: metric.window_start_seconds / 60,
            until_ms: None,
            scale: if metric.kind() == Kind::Mean {
                metric.decimal_scale.unwrap_or(6)
            } else {
                0
            },
            cap: metric.cap,
            cap_quantile: Some(metric.cap_quantile).filter(|level| *level > 0.0),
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
    lower_is_better: bool,
    /// Up to when its events are known, if some of them arrive by loads.
    pub loaded_ms: Option<i64>,
    pub coverage: Option<LoadCoverage>,
    /// Of the other tables that link ids.
    pub link_gaps: Vec<LoadGap>,
    /// Users count as followed for so much less, because their latest rows may still change.
    settling_ms: i64,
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
            let event = Metric {
                event: name.clone(),
                kind: Kind::Proportion.into(),
                ..Metric::default()
            };

            let step_metric = find(name).filter(is_simple).unwrap_or(event);
            let window = (
                metric.attribution_window_seconds,
                metric.whole_experiment_window,
            );

            let windowed_metric = Metric {
                attribution_window_seconds: window.0,
                whole_experiment_window: window.1,
                window_start_seconds: 0,
                ..step_metric
            };

            // Any matching event takes a step, whatever its amount.
            let counting_metric = if windowed_metric.kind() == Kind::Proportion {
                windowed_metric
            } else {
                Metric {
                    kind: Kind::Count.into(),
                    value_property: String::new(),
                    ..windowed_metric
                }
            };

            Ok(Measure {
                key: name.clone(),
                ..Measure::new(&counting_metric, event_filter)?
            })
        };

        let single_measure = || Measure::new(metric, event_filter).map(|measure| vec![measure]);
        let (shape, mut measures) = match metric.aggregation() {
            _ if metric.kind() == Kind::Ratio => {
                let parts = [&metric.numerator, &metric.denominator]
                    .map(|name| Measure::new(&part(name)?, event_filter));
                (Shape::Ratio, parts.into_iter().collect::<Result<_>>()?)
            }
            Aggregation::Funnel => (
                Shape::Funnel,
                metric.steps.iter().map(step).collect::<Result<_>>()?,
            ),
            Aggregation::EventMean => (Shape::EventMean, single_measure()?),
            Aggregation::Quantile => (Shape::Quantile(metric.quantile), single_measure()?),
            Aggregation::Retention | Aggregation::Unspecified => (Shape::Total, single_measure()?),
        };

        if let Some(cap) = cap {
            let capped = measures
                .first_mut()
                .filter(|measure| shape == Shape::Total && !measure.is_proportion());
            let capped = capped.ok_or_else(|| {
                format!("a cap limits each user's total, and {key} is no mean or count")
            })?;
            capped.cap = Some(cap);
            capped.cap_quantile = None;
        }

        let lower_is_better = metric.direction() == Direction::LowerIsBetter;
        let mut plan = Self {
            key,
            shape,
            measures,
            lower_is_better,
            loaded_ms: None,
            coverage: None,
            link_gaps: Vec::new(),
            settling_ms: 0,
        };

        if shape == Shape::Ratio && metric.cap_quantile > 0.0 {
            plan.measures
                .iter_mut()
                .for_each(|part| part.cap_quantile = Some(metric.cap_quantile));
        }

        Ok(plan)
    }

    /// Caps each user's total, or each part of a ratio, at a quantile of the totals that are not zero.
    ///
    /// # Errors
    /// The metric has no totals.
    pub fn cap_at_quantile(&mut self, level: f64) -> Result<()> {
        self.measures.iter_mut().for_each(|measure| {
            measure.cap = None;
            measure.cap_quantile = Some(level);
        });
        if self.cap_quantiles() == [None; 2] {
            return Err(format!(
                "a cap limits each user's total, and {} is no mean, count or ratio",
                self.key
            ));
        }
        Ok(())
    }

    /// Counts events until the end, unless the metric is about a later period, as retention is.
    pub fn follow_to_the_end(&mut self) {
        if self.start_minutes() == 0 {
            self.measures
                .iter_mut()
                .for_each(|measure| measure.window_minutes = NO_WINDOW_MINUTES);
        }
    }

    /// Follows users only as far as rows have settled. Where all users count at once, later rows are left out too: in a window
    /// that lasts until the end, and in a guardrail that a pending row could trip.
    pub fn wait_for_settled_rows(&mut self, is_guardrail: bool) {
        self.settling_ms = self
            .coverage
            .as_ref()
            .map_or(0, |coverage| coverage.settling_ms);
        let counts_everyone = if is_guardrail {
            !self.lower_is_better
        } else {
            self.window_minutes() == NO_WINDOW_MINUTES
        };
        if counts_everyone && self.settling_ms > 0 {
            let settled_ms = self.loaded_ms.map(|ms| ms - self.settling_ms);
            self.measures
                .iter_mut()
                .for_each(|measure| measure.until_ms = settled_ms);
        }
    }

    /// Whether a query adds up all users' totals as the ledger does.
    #[must_use]
    pub fn has_plain_totals(&self) -> bool {
        self.start_minutes() == 0
            && self.cap_quantiles() == [None; 2]
            && self
                .measures
                .iter()
                .all(|measure| measure.until_ms.is_none())
    }

    /// For each user's value and denominator, the quantile that caps it.
    pub(crate) fn cap_quantiles(&self) -> [Option<f64>; 2] {
        let of = |at: usize| {
            self.measures
                .get(at)
                .filter(|measure| !measure.is_proportion())?
                .cap_quantile
        };
        match self.shape {
            Shape::Total | Shape::Ratio => [of(0), of(1)],
            Shape::EventMean => [of(0); 2],
            Shape::Quantile(_) | Shape::Funnel => [None; 2],
        }
    }

    /// How many numbers each user has: a value, or also a denominator.
    pub(crate) fn outcomes(&self) -> usize {
        if matches!(self.shape, Shape::Total | Shape::Funnel) {
            1
        } else {
            2
        }
    }

    /// The time after the exposure from which events count.
    pub(crate) fn start_minutes(&self) -> i64 {
        self.measures
            .iter()
            .map(|measure| measure.start_minutes)
            .max()
            .unwrap_or(0)
    }

    pub(crate) fn describe(&self, per_user: bool) -> ResultMetric {
        let form = match self.shape {
            Shape::Quantile(_) => Form::Quantile,
            _ if per_user => Form::Ratio,
            Shape::Ratio | Shape::EventMean => Form::Ratio,
            Shape::Total if !self.measures.iter().all(Measure::is_proportion) => Form::Mean,
            Shape::Total | Shape::Funnel => Form::Proportion,
        };
        ResultMetric {
            metric: self.key.clone(),
            form: form.into(),
            lower_is_better: self.lower_is_better,
            start_minutes: self.start_minutes() as u32,
            window_minutes: (self.window_minutes() % NO_WINDOW_MINUTES) as u32,
            ..ResultMetric::default()
        }
    }

    /// Whether its value is a share of users.
    #[must_use]
    pub fn is_rate(&self) -> bool {
        self.describe(false).form() == Form::Proportion
    }

    /// The longest of its measures' windows.
    pub(crate) fn window_minutes(&self) -> i64 {
        self.measures
            .iter()
            .map(|measure| measure.window_minutes)
            .max()
            .unwrap_or(0)
    }

    /// Up to when users were followed for this metric.
    pub(crate) fn end_ms(&self, subject: &Subject) -> i64 {
        subject.end_ms() - i64::from(self.lag_minutes(subject)) * MINUTE_MS
    }

    /// How far its last load is behind the subject's end, rounded up.
    pub(crate) fn lag_minutes(&self, subject: &Subject) -> u32 {
        let lag_ms = self
            .loaded_ms
            .map_or(0, |ms| subject.end_ms() - ms + self.settling_ms)
            .max(0);
        ((lag_ms + MINUTE_MS - 1) / MINUTE_MS).min(NO_WINDOW_MINUTES) as u32
    }

    /// Users who enrolled after this have not been followed for the whole window.
    pub(crate) fn complete_before_ms(&self, subject: &Subject) -> i64 {
        match self.window_minutes() {
            NO_WINDOW_MINUTES => i64::MAX,
            minutes => self.end_ms(subject) - minutes * MINUTE_MS,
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
    pub fn new(subject: Subject, mut metrics: Vec<MetricPlan>, scaler: Scaler) -> Self {
        for metric in metrics
            .iter_mut()
            .filter(|metric| metric.shape == Shape::Ratio)
        {
            if let [numerator, denominator] = metric.measures.as_mut_slice()
                && numerator.event != denominator.event
            {
                numerator.until_ms = metric.loaded_ms;
                denominator.until_ms = metric.loaded_ms;
            }
        }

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

    /// A query leaves out users who enrolled after this, because the metric's period has not begun or ended for them.
    pub(crate) fn last_enrollment_ms(&self, metric: &MetricPlan) -> i64 {
        let begun_ms = match metric.start_minutes() {
            // A holdout follows users until now, and those who came after the last load would all count as zero.
            0 if self.subject.holdout.is_empty() || metric.loaded_ms.is_none() => i64::MAX,
            minutes => metric.end_ms(&self.subject) - minutes * MINUTE_MS,
        };
        if self.complete_windows {
            begun_ms.min(metric.complete_before_ms(&self.subject))
        } else {
            begun_ms
        }
    }

    /// Whether users' earlier values are covariates. After an earlier phase, they may depend on the variant.
    pub(crate) fn uses_past(&self, metric: &MetricPlan) -> bool {
        let has_totals = matches!(metric.shape, Shape::Total | Shape::Ratio | Shape::EventMean);
        has_totals && !self.per_user && !self.subject.has_earlier_phase
    }

    /// The declared covariates that apply to a metric.
    pub(crate) fn covariates(&self, metric: &MetricPlan) -> &[String] {
        if self.per_user || matches!(metric.shape, Shape::Quantile(_)) {
            &[]
        } else {
            &self.subject.covariates
        }
    }
}
