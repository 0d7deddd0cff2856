//! What the command line and the node must agree on about flags files.

use featureops_proto::v1::Flag;

/// Why a file may not change what a flag serves now.
#[must_use]
pub fn hold(flag: &Flag) -> Option<&'static str> {
    let holds = [
        (flag.trip.is_some(), "is tripped"),
        (
            flag.rollout_basis_points.is_some(),
            "has a rollout under way",
        ),
        (flag.allocation.is_some(), "is in an experiment"),
    ];
    holds
        .into_iter()
        .find_map(|(applies, reason)| applies.then_some(reason))
}
