//! Ends an edit although someone has changed one of its items: their value stays, and the other items are taken back.

use featureops_proto::internal::flag::off_variant;
use featureops_proto::v1::Flag;
use featureops_rules::{Side, exposure};
use featureops_text::conflict::{Conflict, Item, Sides, listed};

use crate::plan::merge::{self, kept};

/// Bounds the work, because each conflict is looked up in the flag's history. An end with more fails.
const MAX_CONFLICTS: usize = 50;

/// A flag after an end, and the items that others had changed.
pub struct Ended {
    pub flag: Flag,
    /// The items that keep another person's value, and would otherwise fail the end.
    pub kept: Vec<Item>,
    /// The rules whose share someone has changed. The flag has the end's share for them.
    pub reshared: Vec<Item>,
}

/// `sides` has the end as its edit. `is_expected` accepts the conflicts that the end is meant to win.
/// `None` if the items cannot be separated.
pub fn take_back(
    sides: Sides<&Flag>,
    paths: &[String],
    is_expected: impl Fn(&Conflict) -> bool,
) -> Option<Ended> {
    let (rules, others): (Vec<String>, Vec<String>) =
        paths.iter().cloned().partition(|path| path == "rules");
    let mut merged = merge::flag(sides, &others);
    let mut kept = Vec::new();
    if !rules.is_empty() {
        let (rules, rewritten) = kept::keep_rewritten_rules(sides);
        merged.value.rules = rules.value;
        merged.conflicts.extend(rules.conflicts);
        kept = rewritten;
    }
    if merged.conflicts.len() > MAX_CONFLICTS {
        return None;
    }

    let mut reshared = Vec::new();
    merged.conflicts.retain(|conflict| !is_expected(conflict));
    for conflict in merged.conflicts {
        let Conflict::Changed { item, .. } = conflict else {
            return None;
        };
        if matches!(item, Item::Rule(_)) {
            reshared.push(item);
        } else if kept::keep_item(&mut merged.value, sides.current, &item) {
            kept.push(item);
        } else {
            return None;
        }
    }

    Some(Ended {
        flag: merged.value,
        kept,
        reshared,
    })
}

/// Whether someone may get a variant `after` that they do not get `before`, other than the one that means off.
/// The end is meant to bring back values and the safe variant, so those do not count.
pub fn reaches_more_users(before: &Flag, after: &Flag) -> bool {
    let mut variants = after.variants.clone();
    variants.extend(before.variants.clone());
    let [before, after] = [before, after].map(|flag| Flag {
        trip: None,
        safe_variant: off_variant(flag).cloned(),
        variants: variants.clone(),
        ..flag.clone()
    });

    // A timeline has no clock, so ramps are compared over their whole length.
    exposure(Side::alone(&before), Side::alone(&after), 0).may_rise()
}

/// What an end has to tell about other people's changes. Empty if it met none.
pub fn remark(kept: &[Item], replaced: &[Item]) -> String {
    let parts = [("kept", kept), ("replaced", replaced)].into_iter();
    let told = parts
        .filter(|(_, items)| !items.is_empty())
        .map(|(verb, items)| {
            let items = listed(items, ", ");
            format!("the end {verb} a later change of {items}")
        });
    Vec::from_iter(told).join("; ")
}
