//! What the command line and the node must agree on about flags files.

use std::collections::BTreeSet;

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

/// The digest by which a file's record knows a segment's list. The order of the users and repetitions do not count.
#[must_use]
pub fn list_digest(users: &[String]) -> u64 {
    let sorted = Vec::from_iter(BTreeSet::from_iter(users.iter().map(String::as_str)));
    xxhash_rust::xxh3::xxh3_64(sorted.join("\n").as_bytes())
}
