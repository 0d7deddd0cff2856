//! What is known of one metric after the parts that were read so far.

use featureops_decision::analysis::sketch::{Ranked, Sketch};
use featureops_proto::AGE_BIN_MINUTES;
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::v1::{MetricSums, SumsCell};

use crate::grouping::Group;
use crate::job::{Job, Purpose};
use crate::plan::{LATE_MS, MetricPlan, Plan, Shape};
use crate::sample::Sampler;
use crate::scan::Tally;
use crate::table::{Table, quantile_sums};

/// Bounds the table of days since exposure.
const MAX_DAYS: usize = 35;
const MAX_DAY_CELLS: usize = 1 << 24;

/// The events of one group and variant.
#[derive(Debug, Clone, Default)]
pub struct Events {
    pub count: u64,
    /// Of the primary metric: the size of their values, at its scale, in the bins of [`AGE_BIN_MINUTES`].
    by_age: Vec<u128>,
}

impl Events {
    pub fn add_aged(&mut self, minutes: u32, size: u64) {
        let bin = AGE_BIN_MINUTES.partition_point(|end| *end < minutes);
        self.count += 1;
        self.by_age.resize(self.by_age.len().max(bin + 1), 0);
        self.by_age
            .get_mut(bin)
            .into_iter()
            .for_each(|sum| *sum += u128::from(size));
    }
}

pub struct Figures {
    /// Users who enrolled later are left out.
    pub last_ms: i64,
    pub left_out: u64,
    /// Users who count although their window has not ended.
    pub young: u64,
    /// The limit on each user's value and denominator, in both directions.
    pub caps: [Option<f64>; 2],
    /// For a quantile, its events by segment and variant. For a cap at one, users' values and denominators.
    pub sketches: Vec<Sketch>,
    quantiles: Vec<Ranked>,
    /// The quantiles at the metric's level.
    pub cuts: Vec<f64>,
    /// By segment, once the quantiles are final.
    quantile_sums: Vec<MetricSums>,
    pub is_primary: bool,
    pub has_details: bool,
    /// By segment.
    pub total: Table,
    pub steps: Vec<Table>,
    pub by_day: Table,
    pub by_days_since: Table,
    pub days: usize,
    /// By group and variant.
    pub events: Vec<Events>,
    /// In a query per user, by segment and variant.
    pub members: Vec<u32>,
    pub tallies: Vec<Tally>,
    pub sampler: Option<Sampler>,
}

impl Figures {
    pub fn new(plan: &Plan, metric: &MetricPlan, purpose: Purpose, is_first: bool) -> Self {
        let arms = plan.subject.variants.len();
        let outcomes = if plan.per_user { 2 } else { metric.outcomes() };
        let pasts = if plan.uses_past(metric) { outcomes } else { 0 };
        let total = Table::new(arms, outcomes..outcomes + pasts);
        let plain = Table::new(arms, outcomes..outcomes);
        let is_query = purpose == Purpose::Query;
        let has_details = is_query && !plan.per_user && !matches!(metric.shape, Shape::Quantile(_));
        let steps = if has_details && metric.shape == Shape::Funnel {
            metric.measures.len()
        } else {
            0
        };

        let cap = |at: usize| match metric.shape {
            Shape::Quantile(_) | Shape::Funnel => None,
            _ => metric.measures.get(at).and_then(|measure| {
                if measure.is_proportion() {
                    Some(1.0)
                } else {
                    measure.cap
                }
            }),
        };

        Self {
            last_ms: if is_query {
                plan.last_enrollment_ms(metric)
            } else {
                i64::MAX
            },
            left_out: 0,
            young: 0,
            caps: [cap(0), cap(1)],
            sketches: Vec::new(),
            quantiles: Vec::new(),
            cuts: Vec::new(),
            quantile_sums: Vec::new(),
            is_primary: is_first
                && matches!(
                    purpose,
                    Purpose::Result {
                        has_primary: true,
                        ..
                    }
                ),
            has_details,
            steps: vec![plain.clone(); steps],
            by_day: total.clone(),
            by_days_since: plain,
            total,
            days: 0,
            events: Vec::new(),
            members: Vec::new(),
            tallies: vec![Tally::default(); metric.measures.len()],
            sampler: (is_first && purpose == Purpose::Sample).then(Sampler::default),
        }
    }

    /// Chooses how many days since the exposure are shown.
    pub fn expect_users(&mut self, plan: &Plan, metric: &MetricPlan, users: usize) {
        let elapsed =
            (plan.subject.end_ms() - plan.subject.span.opened_ms + LATE_MS).max(0) / DAY_MS + 1;
        let days = elapsed.min((metric.window_minutes() + 1_439) / 1_440) as usize;
        self.days = if self.has_details {
            days.min(MAX_DAYS).min(MAX_DAY_CELLS / users.max(1))
        } else {
            0
        };
    }

    #[inline]
    pub fn events_at(&mut self, arms: usize, group: u16, arm: u8) -> Option<&mut Events> {
        let at = usize::from(group) * arms + usize::from(arm);
        if self.events.len() <= at {
            self.events.resize(at + 1, Events::default());
        }
        self.events.get_mut(at)
    }

    /// Turns the sketches into quantiles or caps.
    pub fn settle_sketches(&mut self, metric: &MetricPlan) {
        let ranked = std::mem::take(&mut self.sketches)
            .into_iter()
            .map(|sketch| sketch.ranked());
        if let Shape::Quantile(level) = metric.shape {
            self.quantiles = ranked.collect();
            self.cuts = self
                .quantiles
                .iter()
                .map(|ranked_values| ranked_values.at_level(level))
                .collect();
            return;
        }
        for ((cap, level), ranked) in self.caps.iter_mut().zip(metric.cap_quantiles()).zip(ranked) {
            if let Some(level) = level {
                *cap = (ranked.count() > 0).then(|| ranked.at_level(level));
            }
        }
    }

    /// Frees the quantiles' values, once the last part is in.
    pub fn settle_quantiles(&mut self, plan: &Plan, metric: &MetricPlan, groups: &[Group]) {
        let Shape::Quantile(level) = metric.shape else {
            return;
        };
        let quantiles = std::mem::take(&mut self.quantiles);
        for (segment, ranked) in (0..).zip(quantiles.chunks(plan.subject.variants.len().max(1))) {
            let counts = self
                .total
                .sums(segment, groups, metric.describe(plan.per_user));
            let at = |arm: usize, level| {
                ranked
                    .get(arm)
                    .map_or(0.0, |ranked_values| ranked_values.at_level(level))
            };
            self.quantile_sums.push(quantile_sums(counts, level, &at));
        }
    }

    /// A segment's sums.
    pub fn sums(&self, job: &Job<'_>, metric: &MetricPlan, segment: i64) -> MetricSums {
        if let Some(sums) = self.quantile_sums.get(segment as usize) {
            return sums.clone();
        }
        let first = metric
            .measures
            .first()
            .filter(|measure| metric.shape != Shape::Funnel && !measure.is_proportion());

        let one = first.map_or(1.0, |measure| measure.one());
        let complete = |at: usize, cell: &mut SumsCell| {
            if let Some(events) = self.events.get(at).filter(|_| job.plan.by.is_empty()) {
                cell.events = events.count;
                cell.by_age = events
                    .by_age
                    .iter()
                    .map(|size| *size as f64 / one)
                    .collect();
            }
        };

        let sums = self.total.sums_with(
            segment,
            job.grouping.groups(),
            metric.describe(job.plan.per_user),
            &complete,
        );

        let [cap, _] = self.caps;
        MetricSums {
            cap: cap.filter(|_| first.is_some()),
            ..sums
        }
    }
}
