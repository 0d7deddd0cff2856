//! An experiment that another system assigned has an empty ledger. Its view takes the users from the history's sums instead.

use featureops_decision::hygiene::Finding;
use featureops_decision::internal::as_ledger;
use featureops_state::{ExperimentView, State};
use featureops_text::format::count_text;

/// A larger share of users in two variants is reported.
const CROSSED_SHARE_MAX: f64 = 0.01;

/// An experiment's view, with its users wherever they are kept.
pub(super) fn view(state: &State, environment: &str, id: &str) -> Option<ExperimentView> {
    let mut view = state.experiment_view(environment, id)?;
    if view.experiment.external.is_some() {
        let inputs = as_ledger(&view.inputs, &view.experiment.primary_metric);
        view.arms = (0..inputs.arms.len()).map(|arm| super::phases::totals(&inputs, arm)).collect();
        view.rows = view.arms.iter().map(|arm| arm.units).sum();
        view.strata.clone_from(&inputs.strata);
        view.inputs = inputs;
        (view.inputs.exposed_units, view.inputs.sample_ratio) = (view.rows, None);
        view.verdicts.clear();
    }
    Some(view)
}

/// Replaces the findings that assume live traffic.
pub(super) fn adjust(view: &ExperimentView, findings: &mut Vec<Finding>) {
    if view.experiment.external.is_none() {
        return;
    }
    findings.retain(|own| !["no_traffic", "zombie"].contains(&own.id));
    let history = view.inputs.optimizer.iter().filter_map(|own| own.result.as_ref()?.history.as_ref());
    let crossed = history.flat_map(|own| &own.metrics).map(|own| own.crossed_users).max().unwrap_or(0);
    findings.extend((crossed as f64 > CROSSED_SHARE_MAX * view.rows as f64).then(|| Finding {
        id: "loaded_in_two_variants",
        text: format!(
            "{} of {} users have exposures to more than one variant. They count for their first, which understates the \
             effect; check that the table holds one experiment, under one kind of user id",
            count_text(crossed),
            count_text(view.rows)
        ),
        blocks: false,
        arm: None,
    }));
}
