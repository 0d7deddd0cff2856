//! Aggregates: numbers merged per series and period, with bounded cardinality and retention.
//!
//! Storage is by period, so a write after a snapshot copies only the current period and expiry drops whole periods.
//! Values are finite doubles added in log order, which gives the same bits on every replica. Counts are exact up to 2^53.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use featureops_proto::ErrorCode;
use featureops_proto::log::{AddAggregates, AggregatePoint, BatchReply, Done, Refusal};
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

use super::Store;
use super::kinds::AGGREGATES;
use crate::State;
use crate::apply::{Context, Outcome, done, invalid, refuse};
use crate::events::producers::Admission;
use crate::learning::FREQUENT_KEYS;
use crate::replay::levels;

/// Maximum number of points in one command.
pub const MAX_BATCH_POINTS: usize = 2_048;
/// Maximum size of all labels of one series.
pub const MAX_LABEL_BYTES: usize = 1_024;
const MAX_LABELS: usize = 32;
/// How far ahead of log time a point may be.
const MAX_EARLY_MS: i64 = 300_000;

/// How two values of a column are combined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Merge {
    Sum,
    Min,
    Max,
}

/// A family of series. Register it in `store/kinds.rs`.
#[derive(Debug)]
pub struct AggregateKind {
    pub name: &'static str,
    /// The feature level from which it can be written.
    pub level: u32,
    pub columns: &'static [Merge],
    /// Length of a period. Periods are aligned to the Unix epoch.
    pub period_ms: i64,
    /// Number of periods kept, including the current one.
    pub periods: i64,
    /// Maximum series in one period; for telemetry and guardrails, per environment. Points of further series are dropped and counted.
    pub max_series: usize,
    /// Maximum points over all periods. Beyond it the oldest period is dropped early.
    pub max_points: usize,
}

impl AggregateKind {
    /// The start of the period that contains a time.
    #[must_use]
    pub const fn period_of(&self, time_ms: i64) -> i64 {
        time_ms.saturating_sub(time_ms.rem_euclid(self.period_ms))
    }

    /// The `max_series` that holds at a feature level.
    #[inline]
    #[must_use]
    pub fn max_series_at(&self, level: u32) -> usize {
        use crate::guards::series::{EARLIER_ROUTE_SERIES, ROUTE_LOGS, ROUTES};
        if level < levels::TELEMETRY_AT_SCALE && [ROUTES.name, ROUTE_LOGS.name].contains(&self.name)
        {
            EARLIER_ROUTE_SERIES
        } else {
            self.max_series
        }
    }

    /// Whether the labels are within their limits and there is one finite value per column.
    #[must_use]
    pub fn accepts(&self, labels: &[String], values: &[f64]) -> bool {
        labels.len() <= MAX_LABELS
            && labels.iter().map(String::len).sum::<usize>() <= MAX_LABEL_BYTES
            && values.len() == self.columns.len()
            && values.iter().all(|value| value.is_finite())
    }

    /// Merges `values` into `totals`. Sums saturate.
    pub fn merge(&self, totals: &mut [f64], values: &[f64]) {
        for ((total, &value), column) in totals.iter_mut().zip(values).zip(self.columns) {
            // `f64::min` and `f64::max` may return either of 0.0 and -0.0, depending on the platform.
            *total = match column {
                Merge::Sum => (*total + value).clamp(f64::MIN, f64::MAX),
                Merge::Min if value < *total => value,
                Merge::Max if value > *total => value,
                Merge::Min | Merge::Max => *total,
            };
        }
    }

    /// Whether its limits hold for each environment, which is the first label.
    pub(super) fn is_per_environment(&self) -> bool {
        self.name.starts_with("telemetry") || self.name.starts_with("guard-")
    }

    const fn oldest_period(&self, now_ms: i64) -> i64 {
        self.period_of(now_ms)
            .saturating_sub((self.periods - 1) * self.period_ms)
    }
}

/// The values of one series in one period.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Point<'a> {
    pub labels: &'a [String],
    /// Start of the period.
    pub start_ms: i64,
    pub values: &'a [f64],
}

#[derive(Debug, Clone, Default)]
pub struct Period {
    pub series: BTreeMap<Arc<[String]>, Box<[f64]>>,
    pub dropped: u64,
    /// The number of series by first label.
    by_environment: BTreeMap<String, usize>,
}

/// Which series count towards a kind's `max_series`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Limit {
    Shared,
    PerEnvironment,
    /// For a snapshot, whose points were accepted before.
    None,
}

impl Period {
    fn is_full(&self, kind: &AggregateKind, environment: &str, limit: Limit) -> bool {
        match limit {
            Limit::Shared => self.series.len() >= kind.max_series,
            Limit::PerEnvironment => self
                .by_environment
                .get(environment)
                .is_some_and(|count| *count >= kind.max_series),
            Limit::None => false,
        }
    }
}

/// The rank of a frequent key: its requests, and those that it may have had before it was kept.
fn rank(values: &[f64]) -> f64 {
    values.first().into_iter().chain(values.get(2)).sum()
}

/// Series with their ranks, by environment.
type Pools = BTreeMap<Option<usize>, Vec<(f64, Arc<[String]>)>>;

/// Clients choose the names, so all environments that do not exist share one pool. `environments` is sorted.
fn pool_of(labels: &[String], environments: &[String]) -> Option<usize> {
    environments.binary_search(labels.first()?).ok()
}

impl Period {
    /// The highest ranks first.
    fn pools(&self, environments: &[String]) -> Pools {
        let mut pools = Pools::new();
        for (labels, values) in &self.series {
            pools
                .entry(pool_of(labels, environments))
                .or_default()
                .push((rank(values), Arc::clone(labels)));
        }
        pools
            .values_mut()
            .for_each(|pool| pool.sort_by(|a, b| b.0.total_cmp(&a.0)));
        pools
    }

    fn remove(&mut self, labels: &[String]) {
        self.series.remove(labels);
        self.dropped = self.dropped.saturating_add(1);
        let environment = labels.first().map_or("", String::as_str);
        match self.by_environment.get_mut(environment) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(self.by_environment.remove(environment)),
        }
    }
}

impl Store {
    /// Space-Saving (Metwally, Agrawal and El Abbadi 2005), a batch at a time: a new series starts from the lowest rank
    /// of a full pool. So a key with more than one in `max_series` of a pool's requests is kept, however slowly they come.
    fn add_frequent<'p>(
        &mut self,
        kind: &AggregateKind,
        points: impl Iterator<Item = &'p AggregatePoint> + Clone,
        environments: &[String],
    ) {
        for start_ms in points
            .clone()
            .map(|point| kind.period_of(point.time_ms))
            .collect::<BTreeSet<_>>()
        {
            let before = self.period_mut(kind, start_ms).pools(environments);
            for point in points
                .clone()
                .filter(|point| kind.period_of(point.time_ms) == start_ms)
            {
                let is_new = !self
                    .period_mut(kind, start_ms)
                    .series
                    .contains_key(point.labels.as_slice());

                let pool = if is_new {
                    before.get(&pool_of(&point.labels, environments))
                } else {
                    None
                };
                let lowest = pool
                    .and_then(|pool| pool.get(kind.max_series - 1))
                    .map_or(0.0, |last| last.0);
                let values = point
                    .values
                    .iter()
                    .copied()
                    .take(2)
                    .chain([lowest.min(f64::MAX)])
                    .collect();

                self.add_point(
                    kind,
                    start_ms,
                    &AggregatePoint {
                        values,
                        ..point.clone()
                    },
                    Limit::None,
                );
            }

            let period = self.period_mut(kind, start_ms);
            for pool in period.pools(environments).values() {
                pool.iter()
                    .skip(kind.max_series)
                    .for_each(|(_, labels)| period.remove(labels));
            }
        }
    }

    pub fn period_mut(&mut self, kind: &AggregateKind, start_ms: i64) -> &mut Period {
        Arc::make_mut(
            self.aggregates
                .entry(kind.name)
                .or_default()
                .entry(start_ms)
                .or_default(),
        )
    }

    pub fn add_point(
        &mut self,
        kind: &AggregateKind,
        start_ms: i64,
        point: &AggregatePoint,
        limit: Limit,
    ) {
        let labels = point.labels.as_slice();
        let environment = point.labels.first().map_or("", String::as_str);
        let period = self.period_mut(kind, start_ms);
        if let Some(totals) = period.series.get_mut(labels) {
            kind.merge(totals, &point.values);
        } else if period.is_full(kind, environment, limit) {
            period.dropped = period.dropped.saturating_add(1);
        } else {
            *period
                .by_environment
                .entry(environment.to_owned())
                .or_default() += 1;

            let labels = self
                .previous_labels(kind, start_ms, labels)
                .unwrap_or_else(|| labels.into());
            self.period_mut(kind, start_ms)
                .series
                .insert(labels, point.values.as_slice().into());
        }
    }

    /// Consecutive periods of a series share one copy of its labels.
    fn previous_labels(
        &self,
        kind: &AggregateKind,
        start_ms: i64,
        labels: &[String],
    ) -> Option<Arc<[String]>> {
        let (_, previous) = self
            .aggregates
            .get(kind.name)?
            .range(..start_ms)
            .next_back()?;
        previous
            .series
            .get_key_value(labels)
            .map(|(labels, _)| Arc::clone(labels))
    }

    fn limit_points(&mut self, kind: &AggregateKind, limit: Limit) {
        let Some(periods) = self.aggregates.get_mut(kind.name) else {
            return;
        };
        let mut points: usize = periods.values().map(|period| period.series.len()).sum();

        // The environment with the most points loses its oldest.
        while points > kind.max_points && limit == Limit::PerEnvironment {
            let mut counts = BTreeMap::<&str, (usize, i64)>::new();
            for (start_ms, period) in periods.iter() {
                for (environment, count) in &period.by_environment {
                    counts.entry(environment).or_insert((0, *start_ms)).0 += count;
                }
            }

            let Some((environment, (_, start_ms))) =
                counts.into_iter().max_by_key(|(_, (count, _))| *count)
            else {
                break;
            };

            let environment = environment.to_owned();
            let Some(period) = periods.get_mut(&start_ms) else {
                break;
            };
            if period.by_environment.len() == 1 {
                points -= period.series.len();
                periods.remove(&start_ms);
            } else {
                let period = Arc::make_mut(period);
                points -= period.by_environment.remove(&environment).unwrap_or(0);
                period
                    .series
                    .retain(|labels, _| labels.first().map_or("", String::as_str) != environment);
            }
        }

        while points > kind.max_points
            && let Some((_, oldest)) = periods.pop_first()
        {
            points -= oldest.series.len();
        }
    }

    pub(super) fn expire_aggregates(&mut self, now_ms: i64) {
        for kind in AGGREGATES {
            if let Some(periods) = self.aggregates.get_mut(kind.name) {
                while periods
                    .first_key_value()
                    .is_some_and(|(start_ms, _)| *start_ms < kind.oldest_period(now_ms))
                {
                    periods.pop_first();
                }
            }
        }
    }
}

impl State {
    /// The points whose labels start with `prefix`, from the period containing `since_ms` on, by period and then labels.
    #[must_use]
    pub fn aggregates(
        &self,
        kind: &AggregateKind,
        prefix: &[&str],
        since_ms: i64,
    ) -> Vec<Point<'_>> {
        let Some(periods) = self.store.aggregates.get(kind.name) else {
            return Vec::new();
        };
        let prefix: Vec<String> = prefix.iter().map(|&label| label.to_owned()).collect();
        let mut points = Vec::new();
        for (&start_ms, period) in periods.range(kind.period_of(since_ms)..) {
            let series = period
                .series
                .range::<[String], _>((Included(prefix.as_slice()), Unbounded));
            let matching = series.take_while(|(labels, _)| labels.starts_with(&prefix));
            points.extend(matching.map(|(labels, values)| Point {
                labels,
                start_ms,
                values,
            }));
        }

        points
    }

    /// The start of every stored period, oldest first, with the number of points it dropped at `max_series`.
    /// Before the first period, and in one that dropped points, a missing series does not mean zero.
    #[must_use]
    pub fn aggregate_periods(&self, kind: &AggregateKind) -> Vec<(i64, u64)> {
        let periods = self.store.aggregates.get(kind.name).into_iter().flatten();
        periods
            .map(|(start_ms, period)| (*start_ms, period.dropped))
            .collect()
    }

    /// How many periods as large as the recent ones fit into a kind's `max_points`. `None` without any.
    #[must_use]
    pub fn periods_with_room(&self, kind: &AggregateKind) -> Option<usize> {
        let recent = self.store.aggregates.get(kind.name)?.values().rev().take(5);
        let largest = recent.map(|period| period.series.len()).max()?;
        kind.max_points.checked_div(largest)
    }

    fn limit_of(&self, kind: &AggregateKind) -> Limit {
        if kind.is_per_environment() && self.feature_level() >= levels::LIMITS_PER_ENVIRONMENT {
            Limit::PerEnvironment
        } else {
            Limit::Shared
        }
    }

    /// The periods since a time in which an environment lost points at `max_series`, with the points that all lost.
    #[must_use]
    pub fn full_periods(
        &self,
        kind: &AggregateKind,
        environment: &str,
        since_ms: i64,
    ) -> Vec<(i64, u64)> {
        let periods = self
            .store
            .aggregates
            .get(kind.name)
            .into_iter()
            .flat_map(|periods| periods.range(kind.period_of(since_ms)..));
        let limit = self.limit_of(kind);
        let full = periods
            .filter(|(_, period)| period.dropped > 0 && period.is_full(kind, environment, limit));
        full.map(|(start_ms, period)| (*start_ms, period.dropped))
            .collect()
    }

    pub(crate) fn add_aggregates(
        &mut self,
        ctx: &Context,
        batch: &AddAggregates,
    ) -> Result<Outcome, Refusal> {
        let level = self.feature_level();
        let Some(kind) = AGGREGATES
            .iter()
            .find(|kind| kind.name == batch.kind && kind.level <= level)
        else {
            let message = format!(
                "feature level {level} has no such aggregate; see 'featureops upgrade plan'"
            );
            return refuse(ErrorCode::FeatureLevelTooLow, "kind", &batch.kind, message);
        };

        if batch.points.len() > MAX_BATCH_POINTS
            || !batch
                .points
                .iter()
                .all(|point| kind.accepts(&point.labels, &point.values))
        {
            let message = format!(
                "send at most {MAX_BATCH_POINTS} points, each with {} finite values and at most {MAX_LABELS} labels of \
                 {MAX_LABEL_BYTES} bytes in total",
                kind.columns.len()
            );

            return invalid("points", batch.points.len(), message);
        }

        let hash = xxh3_64(&batch.encode_to_vec());
        match self.producers.admit(&batch.producer, batch.sequence, hash) {
            Admission::New => {}
            Admission::Answered(_) => return Ok(Done::default().into()),
            Admission::Refused(refusal) => return Err(refusal),
        }

        self.producers.remember(
            &batch.producer,
            batch.sequence,
            hash,
            &BatchReply::default(),
            ctx.now_ms,
        );

        let retained = kind.oldest_period(ctx.now_ms)..=ctx.now_ms.saturating_add(MAX_EARLY_MS);
        let points = batch
            .points
            .iter()
            .filter(|point| retained.contains(&point.time_ms));

        if kind.name == FREQUENT_KEYS.name {
            let environments = self.environments();
            self.store.add_frequent(kind, points, &environments);
            self.store.limit_points(kind, Limit::PerEnvironment);
            return Ok(done(kind.name, 0, String::new()).into());
        }

        let limit = self.limit_of(kind);
        let kind = &AggregateKind {
            max_series: kind.max_series_at(self.feature_level()),
            ..**kind
        };
        for point in points {
            self.store
                .add_point(kind, kind.period_of(point.time_ms), point, limit);
        }

        self.store.limit_points(kind, limit);
        Ok(done(kind.name, 0, String::new()).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_frequent_key_displaces_rare_ones_in_its_own_environment_only() {
        let kind = AggregateKind {
            max_series: 20,
            ..FREQUENT_KEYS
        };

        let mut store = Store::default();
        let point = |environment: &str, key: &str, requests: f64| AggregatePoint {
            labels: vec![environment.to_owned(), key.to_owned()],
            time_ms: 0,
            values: vec![requests, 0.0, 0.0],
        };

        let environments = ["production".to_owned(), "staging".to_owned()];
        for batch in 0..60 {
            let mut points: Vec<_> = (0..4)
                .map(|key| point("production", &format!("{batch}-{key}"), 2.0))
                .collect();
            points.push(point(&format!("no-such-{batch}"), "key", 9.0));
            points.extend((batch == 0).then(|| point("staging", "rare", 1.0)));
            points.extend((batch >= 10).then(|| point("production", "chekout", 1.0)));
            store.add_frequent(&kind, points.iter(), &environments);
        }

        let period = store.period_mut(&kind, 0);
        let requests = |labels: [&str; 2]| period.series[labels.map(String::from).as_slice()][0];
        assert!(
            requests(["production", "chekout"]) >= 45.0 && requests(["staging", "rare"]) == 1.0
        );
        assert_eq!(
            (period.series.len(), period.by_environment.values().sum()),
            (41, 41)
        );
    }
}
