//! The numbers of a result: one row for each metric, among the users who count.

use std::collections::BTreeMap;

use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::result_metric::{Form, Role};
use featureops_proto::v1::{MetricResult, MetricSums};

use super::table::{self, Row};
use super::users::{Counted, FollowUp, is_enough, least_minutes, represents};
use crate::estimator::interval::{ALPHA, Look, Test};
use crate::loads::settled_minutes;
use crate::sums::{followed, users, users_of};

/// Standard errors from which a metric that looks worse delays an automatic promotion.
const DOUBT_Z: f64 = 1.645;

/// A metric that looks worse under a variant.
pub(super) struct Doubt {
    pub metric: String,
    pub lift: Option<f64>,
    /// The harm is significant if users count who have not completed their window.
    pub is_significant_so_far: bool,
}

/// The numbers of a result, before any verdict.
#[derive(Debug, Clone)]
pub(super) struct Scorecard {
    pub variants: Vec<String>,
    /// What sentences call variants and metrics, by key. The others go by their keys.
    pub variant_names: BTreeMap<String, String>,
    pub metric_names: BTreeMap<String, String>,
    /// The primary metric's, from the source.
    pub primary: MetricSums,
    /// The primary metric first.
    pub rows: Vec<Row>,
    pub after_stop: Vec<Row>,
    pub follow_up: Option<FollowUp>,
    pub counted: Counted,
    pub verdict_ms: Option<i64>,
    /// Of the other metrics, and of the primary one without its margin.
    pub test: Test,
    pub primary_test: Test,
}

impl Scorecard {
    pub fn new(
        variants: Vec<String>,
        sums: &[MetricSums],
        follow_up: Option<FollowUp>,
        test: Test,
    ) -> Self {
        let primary_test = Test {
            look: follow_up.map_or(Look::Any, |follow_up| follow_up.look),
            ..test
        };

        let primary = sums.first().cloned().unwrap_or_default();

        // Another error rate changes the intervals, and not who counts.
        let counted = follow_up.map_or(Counted::EVERYONE, |follow_up| {
            follow_up.count(
                &primary,
                Test {
                    alpha: ALPHA,
                    ..primary_test
                },
            )
        });

        let window = primary
            .metric
            .as_ref()
            .map_or(0, |metric| metric.window_minutes);

        let row = |(at, metric_sums): (usize, &MetricSums)| {
            let metric = metric_sums.metric.clone().unwrap_or_default();

            // Guardrails never wait. A quantile's users were chosen when it was summed, and have one follow-up.
            let takes_all = metric.role() == Role::Guardrail
                || (metric.form() == Form::Quantile && counted.is_early());
            let minutes = if takes_all { 0 } else { counted.minutes };
            let minutes = minutes.max(least_minutes(metric_sums));
            let mut row = Row::new(
                &variants,
                metric_sums,
                minutes,
                if at == 0 {
                    counted.test(primary_test)
                } else {
                    test
                },
            );

            let is_young = users(&followed(metric_sums, metric.window_minutes))
                < users(&followed(metric_sums, minutes));
            row.result.early =
                counted.is_early() || (is_young && window > 0 && metric.window_minutes > window);
            row
        };

        let mut rows: Vec<Row> = sums.iter().enumerate().map(row).collect();
        table::correct_over(rows.get_mut(1..).unwrap_or_default(), variants.len());
        Self {
            variants,
            variant_names: BTreeMap::new(),
            metric_names: BTreeMap::new(),
            primary,
            rows,
            after_stop: Vec::new(),
            follow_up,
            counted,
            verdict_ms: None,
            test,
            primary_test,
        }
    }

    pub fn variant_name(&self, arm: usize) -> &str {
        let key = self.variants.get(arm).map_or("", String::as_str);
        self.variant_names.get(key).map_or(key, String::as_str)
    }

    pub fn metric_name<'a>(&'a self, key: &'a str) -> &'a str {
        self.metric_names.get(key).map_or(key, String::as_str)
    }

    /// The other metrics that look worse under a variant, among the users who count or among everyone.
    /// A bandit may have starved control of the users who would prove the harm, and young users may delay but not decide.
    pub fn doubtful(&self, sums: &[MetricSums], arm: usize) -> Vec<Doubt> {
        let looks_worse = |row: &&Row| {
            let estimate = row.of(arm).map(|compared| &compared.estimate);
            estimate.is_some_and(|found| {
                found.has_enough_users() && found.z() * row.direction() <= -DOUBT_Z
            }) && !row.is_within_limit(arm)
        };

        let doubt = |(counted, sums): (&Row, &MetricSums)| {
            let minutes = least_minutes(sums).max(settled_minutes(sums));
            let everyone = Row::new(&self.variants, sums, minutes, self.test);
            let found = &[counted, &everyone]
                .into_iter()
                .find(looks_worse)?
                .of(arm)?
                .estimate;

            let has_young_users = users(&followed(sums, minutes))
                > counted
                    .result
                    .cells
                    .iter()
                    .map(|cell| cell.users)
                    .fold(0, u64::saturating_add);
            Some(Doubt {
                metric: counted.metric.metric.clone(),
                lift: found.lift(&found.effect),
                is_significant_so_far: has_young_users && everyone.is_harmed(arm),
            })
        };

        self.rows
            .iter()
            .zip(sums)
            .skip(1)
            .filter_map(doubt)
            .collect()
    }

    /// The early reading of a secondary metric whose loads lag behind the verdict. It is shown, and decides nothing.
    pub fn reading_before_loads(
        &self,
        sums: &MetricSums,
        counted: &MetricResult,
    ) -> Option<MetricResult> {
        let is_secondary = sums
            .metric
            .as_ref()
            .is_some_and(|metric| metric.role() == Role::Secondary);

        let lags = sums.coverage.is_some()
            && !self.counted.is_early()
            && !is_enough(sums, self.counted.minutes);
        let says_nothing = counted
            .cells
            .iter()
            .skip(1)
            .all(|cell| cell.reading() == Reading::Inconclusive);

        (is_secondary && lags && says_nothing && sums.unavailable.is_empty()).then(|| {
            let mut result = Row::new(&self.variants, sums, least_minutes(sums), self.test).result;
            result.early = true;
            result
                .cells
                .iter_mut()
                .skip(1)
                .for_each(|cell| cell.set_reading(Reading::Early));

            result
        })
    }

    pub fn is_early_for(&self, arm: usize) -> bool {
        let groups = followed(&self.primary, self.counted.minutes);
        let is_partial = users_of(&groups, arm) < users_of(&followed(&self.primary, 0), arm);
        self.counted.is_early() || (is_partial && !represents(&self.primary, &groups, arm))
    }
}
