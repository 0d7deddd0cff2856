//! Reads stored outcomes and telemetry by variant, for incidents and baselines. The state is locked for one metric at a time.

use std::collections::{BTreeMap, BTreeSet};

use featureops_core::Core;
use featureops_guard::suggest::has_direction;
use featureops_guard::{ALL_TRAFFIC, Bucket, Cell, Measured, Series, evidence, quantile_of};
use featureops_proto::v1::GuardRule;
use featureops_proto::v1::guard_rule::Source;
use featureops_state::State;
use featureops_state::guards::{GuardPlan, OTHER_FLAGS};
use featureops_state::telemetry::{BUCKETS, Histogram, TOTALS};

use super::reserved::Senders;

/// The periods of one environment from `first` on.
#[derive(Clone, Copy)]
pub struct Window<'a> {
    pub core: &'a Core,
    pub environment: &'a str,
    pub now_ms: i64,
    pub period_ms: i64,
    pub first: i64,
}

impl<'a> Window<'a> {
    pub fn last(core: &'a Core, environment: &'a str, periods: i64) -> Self {
        let (now_ms, period_ms) = core
            .replica
            .read(|state| (state.log_time_ms(), state.telemetry_period_ms()));
        Self {
            core,
            environment,
            now_ms,
            period_ms,
            first: now_ms / period_ms - periods,
        }
    }

    pub const fn since_ms(&self) -> i64 {
        self.first * self.period_ms
    }

    /// The last period whose points have had time to reach the log.
    pub const fn complete(&self) -> i64 {
        (self.now_ms - self.period_ms / 10 - 1_500) / self.period_ms - 1
    }

    /// A plan's guardrails, with each `*` replaced by the metrics that were received.
    pub fn rules(&self, plan: &GuardPlan) -> Vec<GuardRule> {
        self.core
            .replica
            .read(|state| state.guard_rules(plan, has_direction))
    }

    /// The outcomes by the variants of a flag that does not guard the metric. They have no histograms.
    fn outcomes(&self, state: &State, prefix: [&str; 3], add: &mut dyn FnMut(&str, i64, Cell)) {
        for point in state.aggregates(&OTHER_FLAGS, &prefix, self.since_ms()) {
            let [_, _, _, variant] = point.labels else {
                continue;
            };
            let [events, sums @ ..] = point.values else {
                continue;
            };
            let cell = Cell {
                events: *events,
                clusters: sums.as_chunks::<2>().0.to_vec(),
                ..Cell::default()
            };
            add(variant, point.start_ms, cell);
        }
    }

    fn telemetry(
        &self,
        state: &State,
        prefix: [&str; 3],
        quantiles: bool,
        add: &mut dyn FnMut(&str, i64, Cell),
    ) {
        let [environment, flag, metric] = prefix;
        let mut variants = BTreeSet::new();
        for point in state.metric_points(&TOTALS, &prefix, self.since_ms()) {
            let events = if point.n > 0.0 { point.n } else { point.sum };
            let cell = Cell {
                events,
                clusters: vec![[point.n, point.sum]],
                squares: point.sum_squares,
                ..Cell::default()
            };

            add(point.variant, point.start_ms, cell);
            variants.extend(quantiles.then_some(point.variant));
        }

        for variant in variants {
            for (start_ms, histogram) in
                state.metric_histograms([environment, flag, metric, variant], self.since_ms())
            {
                let buckets = histogram.0.into_iter().map(|(index, count)| {
                    let bounds = Histogram::bounds(index);
                    (
                        index,
                        Bucket {
                            bounds,
                            clusters: vec![[count, count * (bounds.0 + bounds.1) / 2.0]],
                        },
                    )
                });

                add(
                    variant,
                    start_ms,
                    Cell {
                        buckets: buckets.collect(),
                        ..Cell::default()
                    },
                );
            }
        }
    }

    fn by_variant(&self, flag: &str, rule: &GuardRule, metric: &str) -> BTreeMap<String, Series> {
        let is_outcome = rule.source() == Source::Outcomes;

        // Outcomes of all variants arrive together, so their current period can already be compared.
        let last = if is_outcome && flag != ALL_TRAFFIC {
            i64::MAX
        } else {
            self.complete()
        };

        let mut all = BTreeMap::<String, Series>::new();
        let mut add = |variant: &str, start_ms: i64, cell: Cell| {
            if start_ms / self.period_ms <= last {
                all.entry(variant.to_owned())
                    .or_default()
                    .entry(start_ms / self.period_ms)
                    .or_default()
                    .add(&cell);
            }
        };

        let prefix = [self.environment, flag, metric];
        self.core.replica.read(|state| {
            if is_outcome {
                self.outcomes(state, prefix, &mut add);
            } else {
                self.telemetry(state, prefix, quantile_of(rule).is_some(), &mut add);
            }
        });

        all
    }

    /// A guardrail's events by the variants of a flag, or over all traffic.
    pub fn measure(&self, flag: &str, rule: &GuardRule) -> Measured {
        let (observed, is_current) = self.observe(flag, rule, false, Senders::All);
        let traffic = if observed.split.has_events(i64::MIN) {
            observed.split
        } else {
            observed.other
        };

        if is_current && traffic.has_events(i64::MIN) || !rule.filters.is_empty() {
            return traffic.into_measured(rule);
        }

        let mut measured = Measured {
            rule: rule.clone(),
            values: self.by_variant(flag, rule, &rule.metric),
            ..Measured::default()
        };

        if !rule.per.is_empty() {
            measured.attempts = self.by_variant(flag, rule, &rule.per);
        }

        // These read an absent series as zero, which is wrong for a period that hit its series limit.
        let kind = match quantile_of(rule) {
            _ if rule.source() == Source::Outcomes => return measured,
            Some(_) => &BUCKETS,
            None if rule.per.is_empty() && !measured.is_count() => return measured,
            None => &TOTALS,
        };

        let periods = self
            .core
            .replica
            .read(|state| state.full_periods(kind, self.environment, self.since_ms()));

        for (start_ms, _) in periods {
            for series in measured
                .values
                .values_mut()
                .chain(measured.attempts.values_mut())
            {
                series.remove(&(start_ms / self.period_ms));
            }
        }

        measured
    }

    /// A guardrail's events, for comparing variants. Counts of occurrences are only comparable while the shares are known.
    pub fn measure_variants(&self, plan: &GuardPlan, change_ms: i64, rule: &GuardRule) -> Measured {
        let stepped_ms = plan
            .progress
            .step_down_ms
            .values()
            .copied()
            .max()
            .unwrap_or(0);
        let steady_from = evidence::steady_from(
            rule.source(),
            change_ms,
            stepped_ms,
            self.period_ms,
            plan.grows || plan.targeted,
        );
        Measured {
            steady_from,
            ..self.measure(&plan.flag, rule)
        }
    }
}
