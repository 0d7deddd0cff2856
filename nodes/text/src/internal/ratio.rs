//! What a ratio is made of. It has no window: its numerator and its denominator each count events within their own.

use featureops_proto::v1::{Metric, MetricCell};

use crate::format::{key_of, plural};
use crate::window;

/// The numerator and the denominator, if the metric has them and both are among `all`.
fn parts<'a>(metric: &Metric, all: &'a [Metric]) -> Option<[&'a Metric; 2]> {
    let find = |key: &str| all.iter().find(|other| key_of(&other.name) == key);
    Some([find(&metric.numerator)?, find(&metric.denominator)?])
}

/// The metric whose window a result waits for: this one, or a ratio's part with the longer window.
#[must_use]
pub fn window_owner<'a>(metric: &'a Metric, all: &'a [Metric]) -> &'a Metric {
    let length = |part: &&Metric| window::window_seconds(part).unwrap_or(i64::MAX);
    let parts = parts(metric, all).into_iter().flatten();
    parts.max_by_key(length).unwrap_or(metric)
}

/// The window within which events count, such as `7d`. For a ratio whose parts differ, it is `1d / 7d`.
#[must_use]
pub fn window_text(metric: &Metric, all: &[Metric]) -> String {
    match parts(metric, all).map(|parts| parts.map(window::window_text)) {
        None => window::window_text(metric),
        Some([numerator, denominator]) if numerator == denominator => numerator,
        Some([numerator, denominator]) => format!("{numerator} / {denominator}"),
    }
}

/// Such as `revenue 1d, orders 7d`. `None` unless the metric is a ratio.
#[must_use]
pub fn windows_of_parts(metric: &Metric, all: &[Metric]) -> Option<String> {
    let named = |part: &Metric| format!("{} {}", key_of(&part.name), window::window_text(part));
    Some(parts(metric, all)?.map(named).join(", "))
}

/// Such as `5,940 / 198 from 99 users`. A ratio's value is not adjusted, so it gives the denominator unless it is 0.
pub(super) fn counts_text(cell: &MetricCell, amount: fn(f64) -> String) -> String {
    let users = plural(cell.users, "user");
    let denominator = cell.mean.map(|ratio| cell.total / ratio);
    match denominator.filter(|denominator| denominator.is_finite()) {
        Some(denominator) => format!(
            "{} / {} from {users}",
            amount(cell.total),
            amount(denominator)
        ),
        None => users,
    }
}
