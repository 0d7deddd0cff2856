//! Assembles the inputs of the policy from measured series.

use featureops_proto::v1::GuardInputs;
use featureops_proto::v1::guard_rule::Source;

/// The first period from which counts of occurrences are comparable, because the variants' shares are known.
///
/// `shares_unknown`: the shares grow by themselves, or differ between users.
#[must_use]
pub fn steady_from(
    source: Source,
    change_ms: i64,
    last_step_down_ms: i64,
    period_ms: i64,
    shares_unknown: bool,
) -> i64 {
    match source {
        Source::Outcomes => change_ms / period_ms + 1,
        _ if shares_unknown => i64::MAX,
        _ => change_ms.max(last_step_down_ms) / period_ms + 1,
    }
}

/// Sets each arm's recent users: those `seen` with its variant, or else its share of `all`.
pub fn count_users(inputs: &mut GuardInputs, all: f64, seen: impl Fn(&str) -> f64) {
    // Once the guard has moved users, those seen include some who are no longer served the variant.
    let has_moved = inputs
        .progress
        .as_ref()
        .is_some_and(|progress| !progress.step_down_ms.is_empty());
    for arm in &mut inputs.arms {
        let share = if inputs.targeted {
            0.0
        } else {
            f64::from(arm.basis_points) / 1e4
        };
        let seen = seen(&arm.variant).round();
        arm.users = if seen > 0.0 && !has_moved {
            seen
        } else {
            (all * share).round()
        } as u64;
    }
}
