//! Composes the details of audit records, for the state machine. Hashes cover them, so their wording never changes.

use crate::v1::change_request;

const COMPLETE: &str = "complete";
const VERSION: &str = "version ";

/// The detail of `rollout.advance`. `next_share` is a percentage, or `None` after the last stage.
#[must_use]
pub fn rollout_advance(next_share: Option<&str>, note: &str) -> String {
    format!("{}: {note}", next_share.unwrap_or(COMPLETE))
}

/// The detail of an action on a change request, with the state that the action led to.
#[must_use]
pub fn change_request(state: change_request::State, summary: &str, reason: &str) -> String {
    let state = state.as_str_name().to_lowercase();
    format!("{state}: {summary} {reason}").trim_end().to_owned()
}

/// The detail of `decision.submit`: the decision's name and its status.
#[must_use]
pub fn decision(name: &str, status: &str) -> String {
    format!("{name} {status}")
}

/// The detail of a flag's write for which nobody gave a reason.
#[must_use]
pub fn flag_version(version: u64) -> String {
    format!("{VERSION}{version}")
}

/// Whether the detail of a flag's write gives a reason, and not only the new version.
#[must_use]
pub fn gives_reason(detail: &str) -> bool {
    !detail.is_empty() && !detail.starts_with(VERSION)
}

/// A detail with the reason that was given, unless it has that already.
#[must_use]
pub fn with_reason(detail: &str, reason: &str) -> String {
    let reason_start = reason.trim_end_matches('…');
    if reason.is_empty() || (gives_reason(detail) && detail.contains(reason_start)) {
        detail.to_owned()
    } else if detail.is_empty() {
        format!("reason: {reason}")
    } else if gives_reason(detail) {
        format!("{detail}; reason: {reason}")
    } else {
        format!("reason: {reason}; {detail}")
    }
}

/// The detail of an `experiment.stop` that shipped a variant.
#[must_use]
pub fn with_shipped(detail: &str, variant: &str) -> String {
    match detail {
        "" => format!("shipped {variant}"),
        _ => format!("{detail}; shipped {variant}"),
    }
}

/// The detail of `experiment.set_allocation`.
#[must_use]
pub fn allocation(basis_points: &[u32], new_users_only: bool) -> String {
    let scope = if new_users_only { " for new users" } else { "" };
    format!("weights {basis_points:?}{scope}")
}

/// The detail of `holdout.set`.
#[must_use]
pub fn holdout(basis_points: u32, everywhere: bool) -> String {
    format!("{basis_points} basis points, everywhere {everywhere}")
}

/// The detail of `experiment.set_layer_share`. Both shares are in basis points.
#[must_use]
pub fn layer_share(before: u32, after: u32, layer: &str) -> String {
    format!("{before} -> {after} of layer {layer}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_alone_is_no_reason() {
        assert!(!gives_reason(&flag_version(3)));
        assert!(gives_reason("checkout fails"));
    }

    #[test]
    fn a_reason_is_added_once_and_leaves_the_detail_readable() {
        let written = with_reason(&flag_version(3), "legal signed off");
        assert_eq!(written, "reason: legal signed off; version 3");
        assert!(gives_reason(&written));
        assert_eq!(with_reason(&written, "legal signed off"), written);
        assert_eq!(with_reason("paused", ""), "paused");
        assert_eq!(
            with_reason(&rollout_advance(None, "by ana"), "done"),
            "complete: by ana; reason: done"
        );
    }
}
