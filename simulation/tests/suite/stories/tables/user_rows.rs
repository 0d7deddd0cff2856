//! Compares `experiment export` with the shop's table, user by user, and with the result.

use std::collections::BTreeMap;

use featureops_proto::v1::{self, ExperimentResult, MetricResult};

use super::shop::Metric;
use super::team::Team;

/// A user's cells, by column.
type Row = BTreeMap<String, String>;

impl Team<'_> {
    /// The exported rows, by the user's place among the exposures.
    fn exported_rows(&self) -> Result<BTreeMap<usize, Row>, String> {
        let path = self.story.file("users.csv", "");
        let warnings = self.warnings_of(&format!("experiment export test {path}"))?;
        if warnings.contains("in the rows") {
            return Err(format!("the export differs from the result: {warnings}"));
        }

        let exposures = self.shop.exposures.iter().enumerate();
        let (users, units): (Vec<usize>, Vec<String>) = exposures
            .filter_map(|(user, exposure)| Some((user, exposure.as_ref()?.unit.clone())))
            .unzip();
        let request = v1::HashUnitsRequest {
            units,
            ..Default::default()
        };
        let hashes = self.story.operator().call(request).unwrap().hashes;
        let mut by_hash = BTreeMap::from_iter(hashes.iter().map(i64::to_string).zip(users));

        let mut rows = BTreeMap::new();
        for row in csv::Reader::from_path(path).unwrap().deserialize::<Row>() {
            let row = row.unwrap();
            let Some(user) = by_hash.remove(&row["user_hash"]) else {
                return Err(format!("the export repeats or invents a user: {row:?}"));
            };
            if !self.shop.is_in_variant(user, row["variant"] == "on") {
                return Err(format!("user {user} got the other variant: {row:?}"));
            }
            rows.insert(user, row);
        }

        Ok(rows)
    }

    /// Each variant's oldest users have a value, as many as the result counts, and it is that of their orders.
    fn compare_column(
        &self,
        metric: Metric,
        result: &MetricResult,
        rows: &BTreeMap<usize, Row>,
    ) -> Result<(), String> {
        let latest_ms = self.loads.iter().map(|load| load.period.end).max().unwrap();
        let mut totals = vec![0.0; self.shop.exposures.len()];
        for (order, load) in self.deliveries() {
            totals[order.user] +=
                metric.value(order, load.map_or(latest_ms, |load| load.period.end));
        }

        let column = format!("metric_{}", metric.key());
        for cell in &result.cells {
            let of_variant = rows
                .iter()
                .filter(|(_, row)| row["variant"] == cell.variant);
            for (older, (user, row)) in (0..).zip(of_variant) {
                let expected = (older < cell.users).then_some(totals[*user]);
                let found = row.get(&column).map(|text| text.parse::<f64>().ok());
                if found != Some(expected) {
                    return Err(format!(
                        "{column} of user {user} is {found:?} in the export, and {expected:?} in the table"
                    ));
                }
            }
        }

        Ok(())
    }

    /// Call it with a result that equals the table.
    pub fn compare_export(&self, result: &ExperimentResult) -> Result<(), String> {
        let rows = self.exported_rows()?;
        if rows.len() as u64 != result.enrolled_users {
            return Err(format!(
                "the export has {} of {} users",
                rows.len(),
                result.enrolled_users
            ));
        }

        for metric in &self.metrics {
            let key = metric.key();
            let mut results = result.metrics.iter();
            let shown = results.find(|shown| shown.metric.as_ref().unwrap().metric == key);
            let shown = shown.unwrap();

            let has_column = |row: &Row| row.contains_key(&format!("metric_{key}"));
            if !shown.unavailable.is_empty() && rows.values().any(has_column) {
                return Err(format!(
                    "the export has {key}, although {}",
                    shown.unavailable
                ));
            }
            self.compare_column(*metric, shown, &rows)?;
        }

        Ok(())
    }
}
