//! Segments and uplift at the end of a team's story.

use featureops_proto::v1::experiment_result::{Reading, Source};

use super::super::shop::Metric;
use super::super::status;
use super::super::steps::Experiment;
use super::super::team::Team;
use super::{User, compare};

/// The plan of a user or a visitor. It does not affect what they buy.
pub fn plan_of(unit: &str) -> &'static str {
    if unit.ends_with(['0', '1', '4', '5', '8']) {
        "monthly"
    } else {
        "annual"
    }
}

impl Team<'_> {
    /// The enrolled users, oldest first, with their revenue as it was last loaded.
    fn users_with_revenue(&self) -> Vec<User> {
        let mut revenues = vec![0.0; self.shop.exposures.len()];
        for (order, load) in self.deliveries() {
            let loaded = load.map(|load| Metric::Revenue.value(order, load.period.end));
            revenues[order.user] += loaded.unwrap_or(0.0);
        }

        let people = self.shop.exposures.iter().zip(revenues);
        people
            .filter_map(|(exposure, value)| {
                let exposure = exposure.as_ref()?;
                Some(User {
                    is_treated: exposure.is_treated,
                    plan: plan_of(&exposure.unit),
                    value,
                })
            })
            .collect()
    }

    pub fn compare_segments_and_uplift(&self) -> Result<(), String> {
        let exists = self
            .story
            .operator()
            .attempt("experiment get test")
            .exit_code
            == 0;
        if !exists || self.has_ended {
            return Ok(());
        }

        let result = status(self.story).result.unwrap();
        let has_revenue = result.metrics[0].cells.iter().any(|cell| cell.total > 0.0);
        if !has_revenue
            || result.reading() == Reading::Blocked
            || result.source() != Source::History
        {
            return Ok(());
        }

        let is_split_steady = !matches!(
            self.shop.setting.experiment,
            Experiment::Autopilot | Experiment::LoadedWithRamp
        );
        compare(self.story, &self.users_with_revenue(), is_split_steady).map(drop)
    }
}
