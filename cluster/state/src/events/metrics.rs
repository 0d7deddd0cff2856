//! Metric definitions: their defaults and API view.

use featureops_proto::log::MetricRecord;
use featureops_proto::v1::Metric;
use featureops_proto::{Collection, Name};

use crate::State;
use crate::flags::above;
use crate::replay::levels;
use crate::state::key;

/// Attribution window when none is stated.
pub const DEFAULT_WINDOW_SECONDS: i64 = 7 * 86_400;
/// Decimal places when none are stated.
pub const DEFAULT_SCALE: u32 = 6;
/// 2^53, beyond which doubles cannot represent every integer.
const MAX_CAP: f64 = 9_007_199_254_740_992.0;
/// The default and maximum late limit.
pub const MAX_LATE_SECONDS: i64 = 72 * 3_600;

impl State {
    /// A metric with its output fields.
    #[must_use]
    pub fn metric(&self, environment: &str, metric: &str) -> Option<Metric> {
        self.metrics
            .get(&key(environment, metric))
            .map(|record| message(record))
    }

    /// What sentences call a metric: its display name, or else its key.
    #[must_use]
    pub fn metric_name(&self, environment: &str, key: &str) -> String {
        let name = self
            .metric(environment, key)
            .map(|metric| metric.display_name);
        name.filter(|name| !name.is_empty())
            .unwrap_or_else(|| key.to_owned())
    }

    /// Metrics of an environment whose id is above `after`, by id.
    #[must_use]
    pub fn metrics(&self, environment: &str, after: &str, limit: usize) -> Vec<Metric> {
        above(&self.metrics, environment, after)
            .take(limit)
            .map(|record| message(record))
            .collect()
    }

    /// A metric by its number, or by that of its counter.
    pub(crate) fn metric_by_number(&self, number: u32) -> Option<&MetricRecord> {
        self.metrics
            .get(
                self.metric_keys
                    .get(&(number & !crate::ledger::COUNTER_BIT))?,
            )
            .map(AsRef::as_ref)
    }
}

fn message(record: &MetricRecord) -> Metric {
    let mut metric = record.definition.clone().unwrap_or_default();
    metric.name = Name::format(&record.environment, Collection::Metrics, &record.metric);
    metric.number = record.number;
    metric.etag = format!("m{}", record.version);
    metric
}

/// The feature level from which a window may last over 30 days.
pub(crate) const LONG_WINDOW_LEVEL: u32 = levels::LONG_WINDOWS;

#[must_use]
pub fn has_long_window(metric: &Metric) -> bool {
    metric.attribution_window_seconds > 30 * 86_400
}

/// In whole minutes.
pub fn window_minutes(metric: &Metric) -> u32 {
    if metric.whole_experiment_window {
        return crate::ledger::MAX_MINUTE;
    }
    let seconds = if metric.attribution_window_seconds == 0 {
        DEFAULT_WINDOW_SECONDS
    } else {
        metric.attribution_window_seconds
    };
    u32::try_from(seconds / 60).unwrap_or(u32::MAX)
}

/// In milliseconds.
pub fn late_limit_ms(metric: &Metric) -> i64 {
    let seconds = if metric.late_limit_seconds == 0 {
        MAX_LATE_SECONDS
    } else {
        metric.late_limit_seconds
    };
    seconds.saturating_mul(1_000)
}

/// The cap on a unit's value at the metric's scale; `None` if there is none or it is not representable.
/// Floating point is deterministic here: powers of ten below 2^53, one product and one rounding are exact or
/// correctly rounded under IEEE 754.
pub fn cap(metric: &Metric) -> Option<i64> {
    let places = (0..scale(metric)).fold(1.0, |one, _| one * 10.0);
    let scaled = (metric.cap? * places).round_ties_even();
    (1.0..=MAX_CAP).contains(&scaled).then_some(scaled as i64)
}

/// Decimal places of its values; counts and proportions have none.
pub fn scale(metric: &Metric) -> u32 {
    use featureops_proto::v1::metric::Kind;
    match metric.kind() {
        Kind::Proportion | Kind::Count => 0,
        Kind::Mean | Kind::Ratio | Kind::Unspecified => {
            metric.decimal_scale.unwrap_or(DEFAULT_SCALE)
        }
    }
}
