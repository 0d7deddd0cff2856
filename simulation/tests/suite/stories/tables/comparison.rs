//! Compares an experiment's result with the shop's table.

use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::{self, ExperimentResult, MetricCell};

use super::DAY_MS;
use super::shop::{Metric, Order};
use super::steps::Direction;
use super::team::{Load, Team};

/// A settling time is estimated from a few dozen changes, so it can miss this many rows.
const UNSETTLED_ROWS_MAX: usize = 5;

impl Team<'_> {
    fn loaded_until_ms(&self) -> i64 {
        self.loads.iter().map(|load| load.period.end).max().unwrap()
    }

    fn last_load_of(&self, time_ms: i64) -> Option<&Load> {
        self.loads
            .iter()
            .rfind(|load| load.period.contains(&time_ms))
    }

    /// The load that last brought each order of the experiment's time, if one did.
    pub fn deliveries(&self) -> impl Iterator<Item = (&Order, Option<&Load>)> {
        let period = self.start_ms..self.loaded_until_ms();
        let orders = self
            .shop
            .orders
            .iter()
            .filter(move |order| period.contains(&order.time_ms));
        orders.map(|order| (order, self.last_load_of(order.time_ms)))
    }

    /// Whether the node has reason to doubt a metric: it lacks rows or columns, or rows left the export sooner than usual.
    fn may_doubt(&self, metric: Metric) -> bool {
        let latest_ms = self.loaded_until_ms();
        self.deliveries().any(|(order, load)| {
            load.is_none_or(|load| {
                let left_early = load.period.end < latest_ms
                    && load.period.end - order.time_ms < 2 * DAY_MS - 600_000;
                (self.shop.setting.replaces && left_early)
                    || metric
                        .columns()
                        .iter()
                        .any(|column| !load.columns.contains(column))
            })
        })
    }

    /// A result counts a variant's oldest users.
    fn compare_cell(
        &self,
        metric: Metric,
        cell: &MetricCell,
        is_verdict: bool,
        may_be_stale: bool,
    ) -> Result<(), String> {
        let users = (0..self.shop.exposures.len())
            .filter(|user| self.shop.is_in_variant(*user, cell.variant == "on"));
        let counted: Vec<usize> = users.take(cell.users as usize).collect();
        let latest_ms = self.loaded_until_ms();
        let truth_ms = if is_verdict { i64::MAX } else { latest_ms };
        let mut total = 0.0;
        let mut unsettled = 0;
        for (order, load) in self
            .deliveries()
            .filter(|(order, _)| counted.binary_search(&order.user).is_ok())
        {
            let value = metric.value(order, load.map_or(latest_ms, |load| load.period.end));
            total += value;
            unsettled += usize::from(value != metric.value(order, truth_ms));
        }

        if counted.len() as u64 != cell.users || (cell.total - total).abs() > 1e-6 {
            let MetricCell {
                variant,
                users,
                total: shown,
                ..
            } = cell;

            return Err(format!(
                "{metric:?} of {users} users on '{variant}' is {shown}, and {total} in the table"
            ));
        }

        if unsettled > UNSETTLED_ROWS_MAX && (is_verdict || !may_be_stale) {
            return Err(format!(
                "{metric:?} rests on {unsettled} rows that had not settled; a verdict: {is_verdict}"
            ));
        }

        Ok(())
    }

    /// More orders are harm if the team has said so. Neither a guardrail nor a secondary metric asks for a direction.
    fn check_guardrail(
        &self,
        result: &ExperimentResult,
        row: &v1::MetricResult,
    ) -> Result<(), String> {
        let direction = self.shop.setting.guardrail;
        let has_moved = row
            .cells
            .get(1)
            .and_then(|cell| cell.p_value)
            .is_some_and(|p_value| p_value < 0.05);
        let asks = result
            .warnings
            .iter()
            .any(|warning| warning.id == "guardrail_direction");

        if has_moved && direction == Some(Direction::Lower) && result.variants[0].verdict == "ship"
        {
            return Err(format!(
                "it advises shipping, although orders moved with the direction {direction:?}"
            ));
        }
        if asks {
            return Err(format!(
                "it asks for a direction, although the team said {direction:?}"
            ));
        }

        Ok(())
    }

    /// Returns whether the result names something that a metric is missing.
    fn compare_result(&self, result: &ExperimentResult) -> Result<bool, String> {
        let is_verdict = matches!(
            result.reading(),
            Reading::Better | Reading::Worse | Reading::Mixed
        );

        // Two loads that only adjoin look like a job that never loads a row again. The result says that it waits for a third.
        let mut notes = result.notes.iter();
        let may_be_stale = self.loads.len() == 2
            && notes.any(|note| note.text.contains("until two regular loads have shown"));

        let mut names_something = false;
        let mut rows = result.metrics.clone();
        if self.shop.setting.guardrail.is_some() {
            self.check_guardrail(result, &rows.remove(1))?;
        }

        assert_eq!(rows.len(), self.metrics.len());

        // A harmed guardrail does not wait. The other metrics may then still be early, if they say so.
        let is_guardrail_harmed = result.reading() == Reading::Worse
            && !result.variants[0].harmed_metrics.is_empty()
            && self.shop.setting.guardrail == Some(Direction::Lower);

        for (metric, row) in self.metrics.iter().zip(&rows) {
            let is_verdict = is_verdict && !(is_guardrail_harmed && row.early);
            if row.unavailable.is_empty() {
                assert_eq!(row.cells.len(), 2);
                row.cells.iter().try_for_each(|cell| {
                    self.compare_cell(*metric, cell, is_verdict, may_be_stale)
                })?;
            } else if self.may_doubt(*metric) {
                names_something = true;
            } else {
                return Err(format!(
                    "{metric:?} is missing nothing, but {}",
                    row.unavailable
                ));
            }
        }

        // One fair split in a thousand looks broken at each look.
        let block = result
            .warnings
            .iter()
            .find(|warning| warning.blocks && warning.id != "sample_ratio");

        match block {
            Some(block) if !names_something => {
                Err(format!("nothing is missing, but {}", block.text))
            }
            _ => Ok(names_something),
        }
    }

    pub fn compare(&mut self) -> Result<(), String> {
        self.check_retention()?;
        if self.has_ended {
            return Ok(());
        }

        let status = super::status(self.story);
        let experiment = status.experiment.unwrap();
        self.has_ended = experiment.state() != v1::experiment::State::Running;
        if !self.has_ended {
            let result = status.result.unwrap();
            self.is_missing_something = self.compare_result(&result)?;
            self.compare_export(&result)?;
        } else if experiment.shipped_variant != "on"
            && self.shop.setting.guardrail != Some(Direction::Lower)
        {
            return Err("the experiment ended without shipping its winner".to_owned());
        } else if self.is_missing_something
            && experiment.shipped_variant == "on"
            && status
                .result
                .unwrap()
                .metrics
                .iter()
                .any(|row| !row.unavailable.is_empty())
        {
            return Err("the autopilot shipped while a metric was missing something".to_owned());
        }
        Ok(())
    }
}
