//! The check of the cluster's feature level: what blocks the raise, and what an upgrade leaves for a person.

use featureops_cluster::Surveyed;
use featureops_state::{FEATURE_LEVEL, ROLLING_LEVEL, State};

use super::{Finding, some_of};
use crate::upgrade::{effects, plan};

const NAME: &str = "feature level";
const HINT: &str = "featureops upgrade plan";

/// `members` is empty if the peers were not queried.
pub(super) fn finding(state: &State, members: &[Surveyed]) -> Finding {
    let level = state.feature_level();
    let affected = some_of(effects::of(state).into_iter().map(|effect| effect.name));
    let affected = affected.map(|names| format!("; the upgrade affects {names}"));
    let is_notable = level < FEATURE_LEVEL || affected.is_some();
    let affected = affected.unwrap_or_default();
    if level == FEATURE_LEVEL {
        return Finding::note(NAME, format!("{level}{affected}"))
            .notable(is_notable)
            .hint_if(is_notable, HINT);
    }

    let cause = some_of(plan::blockers(members)).map(|blockers| format!(": {blockers}"));
    let detail = format!(
        "{level}, and the raise to {FEATURE_LEVEL} waits{}{affected}",
        cause.unwrap_or_default()
    );

    // A member on the previous release is a normal step of an upgrade, and one that is held back is a choice.
    let has_lost_member = members.iter().any(|member| member.fault.is_some());
    let is_held_back = state.feature_level_max() < FEATURE_LEVEL;
    let refuses_writes = level < ROLLING_LEVEL && state.is_initialized();
    let is_fault = refuses_writes || (has_lost_member && !is_held_back);
    Finding::advice(
        NAME,
        is_fault.then(|| detail.clone()),
        detail,
        "start the new version on every member, or remove a member that is gone; featureops upgrade plan lists the steps",
    )
    .notable(is_notable)
    .hint_if(is_notable, HINT)
}
