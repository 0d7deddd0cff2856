//! Reads the sums that a statement returns.

use std::collections::BTreeMap;

use featureops_decision::estimator::Accumulator;
use featureops_proto::v1::{QueryRow, SumsCell};
use serde::Deserialize;

use crate::Result;
use crate::grouping::{Cohorts, Group};
use crate::plan::{MetricPlan, Plan, Shape};
use crate::table::{Comparing, Table, quantile_sums};

/// Rising levels around a quantile's own, dense near it. The ends of its interval are interpolated between them.
pub fn ladder(level: f64) -> Vec<f64> {
    let offsets = (0..16).map(|step| 0.99 * level.min(1.0 - level) / 1.5_f64.powi(step));
    let below = offsets.clone().map(|offset| level - offset);
    let above = offsets.rev().map(|offset| level + offset);
    below.chain([level]).chain(above).collect()
}

fn interpolate(levels: &[f64], values: &[f64], wanted: f64) -> Option<f64> {
    let at = levels
        .partition_point(|level| *level < wanted)
        .clamp(1, levels.len() - 1);
    let from = levels.get(at - 1)?;
    let to = levels.get(at)?;
    let low = values.get(at - 1)?;
    let high = values.get(at)?;
    Some(low + (high - low) * (wanted - from) / (to - from))
}

/// A row of a statement's result.
#[derive(Deserialize)]
struct Returned {
    segment: String,
    variant: String,
    stratum: u32,
    users: u64,
    mean: Option<f64>,
    sum_y: f64,
    sum_yy: f64,
    sum_x: f64,
    sum_xx: f64,
    sum_xy: f64,
    /// For each further column: its sum, and its sums of products with the columns up to itself.
    #[serde(default)]
    more_sums: Vec<f64>,
    #[serde(default)]
    min_y: f64,
    ladder: Option<Vec<f64>>,
}

impl Returned {
    fn cell(&self) -> Accumulator {
        let first = [
            self.sum_y,
            self.sum_yy,
            self.sum_x,
            self.sum_xy,
            self.sum_xx,
        ];

        let mut numbers = first.into_iter().chain(self.more_sums.iter().copied());
        let mut cell = SumsCell {
            users: self.users,
            ..SumsCell::default()
        };

        while let Some(sum) = numbers.next() {
            cell.sums.push(sum);
            for (other, products) in cell.sums.iter().zip(&mut numbers) {
                // What is left of equal values is rounding error.
                let centered = products - sum * other / self.users.max(1) as f64;
                cell.products
                    .push(if centered.abs() > 1e-12 * products.abs() {
                        centered
                    } else {
                        0.0
                    });
            }
        }

        Accumulator::from(&cell)
    }
}

/// Analyzes a statement's result, given as one JSON object for each line.
///
/// # Errors
/// The text is no such result.
pub fn analyze(plan: &Plan, metric: &MetricPlan, lines: &str) -> Result<Vec<QueryRow>> {
    let parse = |line| {
        serde_json::from_str::<Returned>(line)
            .map_err(|_| format!("unexpected answer: {line:.300}"))
    };

    let returned = lines.lines().map(parse).collect::<Result<Vec<_>>>()?;
    let variants = &plan.subject.variants;
    let cohorts = Cohorts::of_query(plan);
    let strata: BTreeMap<u32, Group> = returned
        .iter()
        .map(|row| (row.stratum, cohorts.group(row.stratum)))
        .collect();

    let groups: Vec<Group> = strata.into_values().collect();
    let comparing = Comparing {
        subject: &plan.subject,
        users: returned.iter().map(|row| row.users).sum(),
    };

    let arm_of = |row: &Returned| variants.iter().position(|variant| *variant == row.variant);
    let mut rows = Vec::new();
    for segment in returned.chunk_by(|a, b| a.segment == b.segment) {
        let outcomes = metric.outcomes();
        let mut table = Table::new(variants.len(), outcomes..2 * outcomes);
        table.has_negative = returned.iter().any(|row| row.min_y < 0.0);
        for row in segment {
            let group = groups.partition_point(|group| group.cohort < row.stratum);
            arm_of(row)
                .and_then(|arm| table.at(0, group, arm))
                .into_iter()
                .for_each(|cell| cell.merge(&row.cell()));
        }

        let mut sums = table.sums(0, &groups, metric.describe(false));
        if let Shape::Quantile(level) = metric.shape {
            let at = |arm: usize, wanted: f64| {
                let row = segment.iter().find(|row| arm_of(row) == Some(arm))?;
                if wanted == level {
                    row.mean
                } else {
                    interpolate(&ladder(level), row.ladder.as_ref()?, wanted)
                }
            };

            sums = quantile_sums(sums, level, &|arm, wanted| at(arm, wanted).unwrap_or(0.0));
        }

        let label = segment
            .first()
            .map(|row| row.segment.clone())
            .unwrap_or_default();

        let template = QueryRow {
            metric: metric.key.clone(),
            segment: label,
            ..QueryRow::default()
        };

        rows.extend(comparing.rows(&sums, &template));
    }

    Ok(rows)
}
