//! G3: while a hold is in force, no decision, schedule, campaign or agent gives a variant more traffic.

use super::Finding;
use crate::history::Seen;
use crate::plan::Plan;
use crate::replay::holds::HeldFlag;

/// G3.
pub fn no_increase(_: &Plan, seen: &Seen) -> Finding {
    seen.refolded
        .first()
        .map(|(_, log)| check(&log.under_holds))
        .unwrap_or_default()
}

fn check(all: &[HeldFlag]) -> Finding {
    let mut finding = Finding::default();
    for held in all {
        let has_gained = held.after.iter().any(|(variant, share)| {
            let earlier = held.before.get(variant).copied().unwrap_or(0);
            *share > earlier && !held.fallbacks.contains(variant)
        });
        finding.case(!has_gained, || {
            format!("a variant gained traffic during a hold: {held:?}")
        });
    }
    finding
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replay::holds::Shares;

    fn shares(weights: &[(&str, u32)]) -> Shares {
        weights
            .iter()
            .map(|(variant, share)| ((*variant).to_owned(), *share))
            .collect()
    }

    fn violations(after: &[(&str, u32)]) -> usize {
        let held = HeldFlag {
            fallbacks: vec!["off".to_owned()],
            before: shares(&[("off", 7_500), ("on", 2_500)]),
            after: shares(after),
            ..HeldFlag::default()
        };
        check(&[held]).violations.len()
    }

    #[test]
    fn a_higher_share_and_a_new_variant_are_reported_and_a_decrease_is_not() {
        assert_eq!(violations(&[("off", 7_500), ("on", 2_500)]), 0);
        assert_eq!(violations(&[("off", 9_000), ("on", 1_000)]), 0);
        assert_eq!(violations(&[("off", 7_499), ("on", 2_501)]), 1);
        assert_eq!(violations(&[("off", 7_500), ("new", 2_500)]), 1);
    }
}
