//! What a client must know to evaluate a flag's exported rule exactly as a node would.

use std::collections::BTreeSet;

use crate::flag::{CompiledFlag, State};
use crate::logic::Generation;
use crate::{Snapshot, StickyArms};

/// The limits of one flag, its prerequisites included.
#[derive(Debug, Default, serde::Serialize)]
#[serde(rename_all = "camelCase")]
pub struct LocalLimits {
    /// The version of `fractional`.
    pub fractional: u8,
    /// It has rules, for which a variant that `fractional` chose has the reason SPLIT.
    pub native: bool,
    /// The answer depends on what nodes remember of a user, or add to a context.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_node: bool,
    /// It has an experiment, in which a receipt or an anonymous id can choose the arm.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub assigns: bool,
    /// Users of its experiment have signed in. Without their user sets, a client must ask a node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_links: bool,
    /// Its rollout counts users, so a client reports each read that a split decided.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub counts_users: bool,
}

/// `None` for a flag whose answer does not depend on the context.
#[must_use]
pub fn local_limits(
    snapshot: &Snapshot,
    flag: &CompiledFlag,
    known: &dyn StickyArms,
) -> Option<LocalLimits> {
    if flag.state != State::Serving || flag.is_static() {
        return None;
    }
    let fractional = if flag.generation == Generation::V3 {
        3
    } else {
        2
    };

    let mut limits = LocalLimits {
        fractional,
        native: flag.targeting.is_none(),
        counts_users: flag.rollout_measurement.is_some(),
        ..LocalLimits::default()
    };

    let mut waiting = vec![flag];
    let mut seen = BTreeSet::new();
    while let Some(flag) = waiting.pop() {
        let required = flag.prerequisites().filter(|key| seen.insert(*key));
        waiting.extend(
            required
                .filter_map(|key| snapshot.get(&flag.environment, key))
                .filter(|prerequisite| prerequisite.state == State::Serving),
        );

        limits.needs_node |= !flag.held_variants.is_empty();
        if let Some(allocation) = &flag.allocation {
            limits.assigns = true;
            limits.has_links |= known.has_links(allocation.experiment);
            limits.needs_node |= allocation.placement.is_some()
                || allocation.model.is_some()
                || allocation.is_closed
                || allocation.removed_arms != 0
                || known.covers(allocation.experiment);
        }
    }

    Some(limits)
}
