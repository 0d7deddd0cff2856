//! Finds the revenue per user for an impact assessment.

use std::collections::BTreeMap;

use featureops_core::refusal::Hinted as _;
use featureops_core::usage::daily_users;
use featureops_core::{Core, refusal};
use featureops_learning::impact::{Knowledge, Metric};
use tonic::Status;

use super::{REVENUE, Replay};
use crate::history::History;
use crate::learning::revenue::Recorded;

/// Where the revenue per user can come from: recorded events, or else past experiments.
pub(super) struct RevenueSources<'a> {
    pub core: &'a Core,
    pub history: &'a History,
    pub environment: &'a str,
    pub baselines: &'a BTreeMap<String, (Metric, f64)>,
}

impl RevenueSources<'_> {
    /// Adds the revenue per user to the replay, and notes its source. `named` is the metric that the request names, if any.
    pub(super) fn estimate(
        &self,
        named: &str,
        replay: &mut Replay,
        known: &mut Knowledge,
        notes: &mut Vec<String>,
    ) -> Result<(), Status> {
        let Self {
            core,
            history,
            environment,
            baselines,
        } = *self;
        let state = core.replica.copy();
        let metric = if named.is_empty() { REVENUE } else { named };
        let recorded = Recorded::read(history, &state, environment, named);
        let failure = recorded
            .as_ref()
            .err()
            .map(|status| format!("The recorded revenue cannot be read: {}.", status.message()));

        notes.extend(failure.clone());
        if let Ok(Some(recorded)) = recorded {
            known.exposed_revenue = replay.exposed_revenue(&recorded);
            let users = daily_users(&state, environment).max(replay.inputs.sample.len() as f64);
            replay.inputs.revenue_per_user = (users >= 1.0).then(|| recorded.per_day / users);
            notes.push(recorded.note);
            if known.exposed_revenue.is_none() && !replay.inputs.sample.is_empty() {
                notes.push(
                    "Too few of those users are sampled, so affected users are taken to be average."
                        .to_owned(),
                );
            }
        } else if let Some(each) = baselines
            .get(metric)
            .map(|(metric, days)| metric.mean.max(0.0) / days)
        {
            replay.inputs.revenue_per_user = Some(each);
            notes.push(format!(
                "Revenue of {each:.2} per user and day is estimated from the metric `{metric}`."
            ));
        } else if named.is_empty() || failure.is_some() {
            notes.push(
                "The revenue at risk needs a revenue per user, so it is not estimated.".to_owned(),
            );
        } else {
            let message = "has no recorded values in the last 14 days";
            return Err(refusal::invalid("revenue_metric", named, message)
                .hint("see 'featureops event list'"));
        }

        Ok(())
    }
}
