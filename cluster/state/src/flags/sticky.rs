//! Sticky splits, which keep their bucket map when their rule is rewritten.
//!
//! A plain split has no map, so the planner makes it sticky where it needs one. When its first variant grows, all later boundaries move, and
//! units switch between variants whose weights did not change. A sticky split moves only the last buckets of
//! shrinking variants to growing ones. The map is stored in the definition, so history and reverts include
//! it. `draws` then replaces that map wherever the audience's draw has one for the new weights.

use featureops_proto::internal::flag::{clear_clocks, keep_clocks};
use featureops_proto::log::Refusal;
use featureops_proto::v1::{Flag, Rule, Run, Split, rule};

use crate::apply::invalid;
use crate::experiments::allocation::{BUCKETS, MAX_RUNS, move_exactly, runs_of, weights_of};

/// Computes the map of every sticky split from its rule's current map, if any. A map supplied with the
/// definition, as from another environment, is used only if there is none yet and it matches the weights.
///
/// Each timed ramp likewise gets its current clock. A clock supplied with the definition is never used.
pub fn settle(definition: &mut Flag, present: Option<&Flag>) -> Result<(), Refusal> {
    clear_clocks(&mut definition.rules);
    if let Some(present) = present {
        keep_clocks(definition, present);
    }

    for (at, rule) in definition.rules.iter_mut().enumerate() {
        let held = present.and_then(|flag| flag.rules.iter().find(|held| held.id == rule.id));
        let Some(rule::Serve::Split(split)) = &mut rule.serve else {
            continue;
        };
        let brought = std::mem::take(&mut split.runs);
        keep_hashing(split, held.and_then(split_of));
        if split.sticky {
            check(split, at)?;
            split.runs = match held.and_then(split_of) {
                None if is_map(split, &brought) => brought,
                held => map(split, held),
            };
        }
    }
    Ok(())
}

/// A split that says nothing about hashing keeps another product's buckets, and as many users in them as it can.
fn keep_hashing(split: &mut Split, held: Option<&Split>) {
    match (&split.hashing, held) {
        (Some(hashing), _) if hashing.function == 0 => split.hashing = None,
        (None, Some(held)) if split.attribute.is_empty() && held.hashing.is_some() => {
            split.hashing.clone_from(&held.hashing);
            split.sticky |= split.variants != held.variants && check(split, 0).is_ok();
        }
        _ => {}
    }

    // Between two variants, the boundary moves as it does in that product. That moves the fewest users too.
    let Some(held) =
        held.filter(|held| split.sticky && split.hashing.is_some() && held.runs.is_empty())
    else {
        return;
    };

    let place = |variant: &str| {
        held.variants
            .iter()
            .position(|held_variant| held_variant.variant == variant)
    };

    if held.variants.len() == 2
        && split
            .variants
            .iter()
            .all(|weighted_variant| place(&weighted_variant.variant).is_some())
    {
        split
            .variants
            .sort_by_key(|weighted_variant| place(&weighted_variant.variant));
        split.sticky = false;
    }
}

pub(crate) fn split_of(rule: &Rule) -> Option<&Split> {
    match &rule.serve {
        Some(rule::Serve::Split(split)) => Some(split),
        _ => None,
    }
}

fn check(split: &Split, rule: usize) -> Result<(), Refusal> {
    let field = format!("flag.rules[{rule}].split.variants");
    let count = split.variants.len();
    if count > MAX_RUNS {
        let message = format!("at most {MAX_RUNS} variants");
        return invalid(&field, count, message);
    }

    let sum: u64 = split
        .variants
        .iter()
        .map(|entry| u64::from(entry.weight_basis_points))
        .sum();

    if sum != u64::from(BUCKETS) {
        let message = "weights are basis points and must sum to 10000";
        return invalid(&field, sum, message);
    }

    for (nth, entry) in split.variants.iter().enumerate() {
        if split
            .variants
            .iter()
            .take(nth)
            .any(|earlier| earlier.variant == entry.variant)
        {
            let message = "a sticky split names each variant once: add the weights up";
            let field = format!("{field}[{nth}].variant");
            return invalid(&field, &entry.variant, message);
        }
    }

    Ok(())
}

/// Whether the runs give each variant exactly its weight.
fn is_map(split: &Split, runs: &[Run]) -> bool {
    let weights: Vec<u32> = split
        .variants
        .iter()
        .map(|entry| entry.weight_basis_points)
        .collect();
    let known = |run: &Run| run.length > 0 && (run.arm as usize) < weights.len();
    (1..=MAX_RUNS).contains(&runs.len())
        && runs.iter().all(known)
        && weights_of(runs, weights.len()) == weights
}

fn map(split: &Split, held: Option<&Split>) -> Vec<Run> {
    let weights: Vec<u32> = split
        .variants
        .iter()
        .map(|entry| entry.weight_basis_points)
        .collect();
    held.and_then(|held| moved(split, held, weights.clone()))
        .unwrap_or_else(|| runs_of(&weights))
}

/// The current map with the fewest buckets moved to reach the new weights. A removed variant gives up all its
/// buckets.
fn moved(split: &Split, held: &Split, mut targets: Vec<u32>) -> Option<Vec<Run>> {
    let mut names: Vec<&str> = split
        .variants
        .iter()
        .map(|entry| entry.variant.as_str())
        .collect();

    let stretches: Vec<(u32, u32)> = if held.runs.is_empty() {
        let entries = held.variants.iter().enumerate();
        entries
            .map(|(at, entry)| (at as u32, entry.weight_basis_points))
            .collect()
    } else {
        held.runs.iter().map(|run| (run.arm, run.length)).collect()
    };

    let mut runs = Vec::with_capacity(stretches.len());
    for (at, length) in stretches.into_iter().filter(|(_, length)| *length > 0) {
        let name = held.variants.get(at as usize)?.variant.as_str();
        let arm = match names.iter().position(|known| *known == name) {
            Some(arm) => arm,
            None => {
                names.push(name);
                targets.push(0);
                names.len() - 1
            }
        };

        runs.push(Run {
            arm: arm as u32,
            length,
        });
    }

    let sum: u64 = runs.iter().map(|run| u64::from(run.length)).sum();
    (sum == u64::from(BUCKETS)).then(|| move_exactly(&runs, &targets))
}
