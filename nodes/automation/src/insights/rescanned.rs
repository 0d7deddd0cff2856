//! An experiment's result on sums that were just read, instead of the stored ones.

use featureops_proto::Name;
use featureops_proto::v1::{ExperimentResult, HistorySums, MetricSums};
use featureops_state::State;
use tonic::Status;

use super::Material;
use crate::history::unavailable;

/// The result if `scanned` replaced `sums` now, and the sums that it then rests on. Final sums are never replaced.
pub(crate) fn result_of_scan(
    state: &State,
    name: Name<'_>,
    mut sums: HistorySums,
    scanned: &[MetricSums],
) -> Result<(ExperimentResult, Vec<MetricSums>), Status> {
    if !sums.is_final {
        sums.metrics = scanned.to_vec();
        sums.time_ms = state.log_time_ms();
        sums.unreadable.clear();
    }

    let material = Material::with_sums(state, name.environment, name.id, &sums)
        .ok_or_else(|| unavailable("the experiment has no result"))?;
    Ok((material.outcome()?.found.result, sums.metrics))
}
