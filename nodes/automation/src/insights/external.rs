//! An experiment that another system assigned has an empty ledger. Its view takes the users from the history's sums instead.

use featureops_decision::finding::Finding;
use featureops_decision::loads::{as_ledger, without_excluded};
use featureops_proto::internal::words::FindingId;
use featureops_proto::v1::WeightRun;
use featureops_proto::{timestamp, unix_ms};
use featureops_state::{ExperimentView, State};
use featureops_text::format::count_text;

/// A larger share of users in two variants is reported.
const CROSSED_SHARE_MAX: f64 = 0.01;
/// The time of a change is an estimate, and the end of a ramp may be given as a date.
const RAMP_SLACK_MS: i64 = 36 * 3_600_000;

/// An experiment's view, with its users wherever they are kept.
pub(super) fn view(state: &State, environment: &str, id: &str) -> Option<ExperimentView> {
    state.experiment_view(environment, id).map(with_users)
}

pub(super) fn with_users(mut view: ExperimentView) -> ExperimentView {
    if view.experiment.external.is_some() {
        let inputs = as_ledger(&view.inputs, &view.experiment.primary_metric);
        view.arms = (0..inputs.arms.len())
            .map(|arm| super::phases::totals(&inputs, arm))
            .collect();
        view.rows = view.arms.iter().map(|arm| arm.units).sum();
        view.strata.clone_from(&inputs.strata);
        view.inputs = inputs;
        view.inputs.exposed_units = view.rows;
        view.inputs.sample_ratio = None;
        view.verdicts.clear();
        // Shares that were read from the rows cannot be checked against them.
        view.inputs.allocation_version =
            view.inputs.allocation_version.max(runs(&view).len() as u32);
    }
    leave_out_excluded(&mut view);
    view
}

/// Makes each variant's totals those of the result's users. The checks of exposures still read the whole ledger.
pub(super) fn leave_out_excluded(view: &mut ExperimentView) {
    let Some(inputs) = without_excluded(&view.inputs, &view.experiment.primary_metric) else {
        return;
    };
    for (arm, totals) in view.arms.iter_mut().enumerate() {
        let counted = super::phases::totals(&inputs, arm);
        totals.units = counted.units;
        totals.sums = counted.sums;
    }
}

/// The share of the ledger's users that the result does not exclude.
pub(super) fn counted_share(view: &ExperimentView) -> f64 {
    // A thinned ledger and the history count different samples.
    if view.experiment.excluded_segments.is_empty() || view.kept < 1.0 {
        return 1.0;
    }
    let counted: u64 = view.arms.iter().map(|arm| arm.units).sum();
    (counted as f64 / view.rows.max(1) as f64).min(1.0)
}

fn runs(view: &ExperimentView) -> &[WeightRun] {
    view.inputs
        .optimizer
        .as_ref()
        .and_then(|optimizer| optimizer.result.as_ref())
        .map_or(&[], |result| &result.runs)
}

/// A split that changed blocks the result until someone says that it was meant to.
fn changed_split(view: &ExperimentView) -> Option<Finding> {
    let [_, .., last] = runs(view) else {
        return None;
    };
    let describe = |run: &WeightRun| {
        let control = f64::from(run.weights_basis_points.first().copied().unwrap_or(0)) / 100.0;
        format!(
            "{control:.0}% from {}",
            timestamp(run.start_ms / 60_000 * 60_000)
        )
    };

    let shares = Vec::from_iter(runs(view).iter().map(describe)).join(", ");
    let ramp_end = view.experiment.external.as_ref()?.ramp_end_time;
    if ramp_end.is_some_and(|time| last.start_ms <= unix_ms(&time) + RAMP_SLACK_MS) {
        let text = format!(
            "control's share of new users was {shares}. These shares come from the rows, so lost exposures would go unnoticed"
        );
        return Some(Finding {
            id: FindingId::LoadedRamp.as_str(),
            text,
            blocks: false,
            arm: None,
        });
    }

    let text = format!(
        "the split changed: control's share of new users was {shares}. If that was a ramp, load the exposures again, as ramped \
         until {}; otherwise exposures of one variant are missing",
        timestamp(last.start_ms)
    );

    Some(Finding {
        id: FindingId::ChangedSplit.as_str(),
        text,
        blocks: true,
        arm: None,
    })
}

/// Replaces the findings that assume live traffic.
pub(super) fn adjust(view: &ExperimentView, findings: &mut Vec<Finding>) {
    if view.experiment.external.is_none() {
        return;
    }
    findings.retain(|finding| {
        ![FindingId::NoTraffic.as_str(), FindingId::Zombie.as_str()].contains(&finding.id)
    });
    findings.extend(changed_split(view));
    let history = view
        .inputs
        .optimizer
        .iter()
        .filter_map(|optimizer| optimizer.result.as_ref()?.history.as_ref());

    let crossed = history
        .flat_map(|history| &history.metrics)
        .map(|metric| metric.crossed_users)
        .max()
        .unwrap_or(0);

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
