//! The numbers of a result: one row for each metric, among the users who count.

use featureops_proto::v1::MetricSums;
use featureops_proto::v1::result_metric::{Form, Role};

use super::table::{self, Row};
use super::users::{Counted, FollowUp, Shortening, least_minutes, represents};
use crate::estimator::interval::{ALPHA, Look, Test};
use crate::loads::settled_minutes;
use crate::sums::{followed, users, users_of};

/// Standard errors from which a metric that looks worse delays an automatic promotion.
const DOUBT_Z: f64 = 1.645;

/// The numbers of a result, before any verdict.
#[derive(Debug, Clone)]
pub(super) struct Scorecard {
    pub variants: Vec<String>,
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
        follow_up: Option<(FollowUp, Shortening)>,
        test: Test,
    ) -> Self {
        let primary_test = Test { look: follow_up.map_or(Look::Any, |(own, _)| own.look), ..test };
        let primary = sums.first().cloned().unwrap_or_default();
        // Another error rate changes the intervals, and not who counts.
        let counted = follow_up.map_or(Counted::EVERYONE, |(own, shortening)| {
            own.count(&primary, Test { alpha: ALPHA, ..primary_test }, shortening)
        });
        let follow_up = follow_up.map(|(own, _)| own);
        let window = primary.metric.as_ref().map_or(0, |own| own.window_minutes);
        let row = |(at, own): (usize, &MetricSums)| {
            let metric = own.metric.clone().unwrap_or_default();
            // Guardrails never wait. A quantile's users were chosen when it was summed, and have one follow-up.
            let takes_all =
                metric.role() == Role::Guardrail || (metric.form() == Form::Quantile && counted.is_early());
            let minutes = if takes_all { 0 } else { counted.minutes };
            let minutes = minutes.max(least_minutes(own));
            let mut row =
                Row::new(&variants, own, minutes, if at == 0 { counted.test(primary_test) } else { test });
            let is_young = users(&followed(own, metric.window_minutes)) < users(&followed(own, minutes));
            row.result.early =
                counted.is_early() || (is_young && window > 0 && metric.window_minutes > window);
            row
        };
        let mut rows: Vec<Row> = sums.iter().enumerate().map(row).collect();
        table::correct_over(rows.get_mut(1..).unwrap_or_default(), variants.len());
        Self {
            variants,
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

    /// The other metrics that look worse under a variant, among the users who count or among everyone, with their lifts.
    /// A bandit may have starved control of the users who would prove the harm, and young users may delay but not decide.
    pub fn doubtful(&self, sums: &[MetricSums], arm: usize) -> Vec<(String, Option<f64>)> {
        let doubt = |row: &Row| {
            let found = &row.of(arm)?.estimate;
            let is_doubtful = found.has_enough_users() && found.z() * row.direction() <= -DOUBT_Z;
            (is_doubtful && !row.is_within_limit(arm))
                .then(|| (row.metric.metric.clone(), found.lift(&found.effect)))
        };
        let everyone = |own: &MetricSums| {
            Row::new(&self.variants, own, least_minutes(own).max(settled_minutes(own)), self.test)
        };
        self.rows
            .iter()
            .zip(sums)
            .skip(1)
            .filter_map(|(row, own)| doubt(row).or_else(|| doubt(&everyone(own))))
            .collect()
    }

    pub fn is_early_for(&self, arm: usize) -> bool {
        let groups = followed(&self.primary, self.counted.minutes);
        let is_partial = users_of(&groups, arm) < users_of(&followed(&self.primary, 0), arm);
        self.counted.is_early() || (is_partial && !represents(&self.primary, &groups, arm))
    }
}
