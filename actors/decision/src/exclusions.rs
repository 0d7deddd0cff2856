//! Which segments an experiment wants to leave out, and which the history's sums do leave out.

use featureops_proto::v1::{self, ExcludedSegment, MetricSums};

use crate::inputs::{is_from_history, result_inputs};

pub(crate) fn wanted(inputs: &v1::DecisionInputs) -> &[String] {
    result_inputs(inputs).map_or(&[], |result| &result.excluded_segments)
}

/// The history's sums of the primary metric. All metrics of a scan leave out the same users.
pub(crate) fn scanned(inputs: &v1::DecisionInputs) -> Option<&MetricSums> {
    let history = result_inputs(inputs)?.history.as_ref()?;
    if !is_from_history(inputs) {
        return None;
    }
    history.metrics.first()
}

/// The segments whose users the result's sums lack. It is empty unless that is true of all that the experiment excludes.
pub(crate) fn applied(inputs: &v1::DecisionInputs) -> &[ExcludedSegment] {
    let sums = scanned(inputs).filter(|sums| {
        let mut segments = sums.excluded_segments.iter();
        sums.follows_exclusions(wanted(inputs))
            && segments.all(|segment| segment.unavailable.is_empty())
    });
    sums.map_or(&[], |sums| &sums.excluded_segments)
}
