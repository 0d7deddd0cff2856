//! Finds the rules that replace a split and place its users anew, so that the same share means other users.
//!
//! A ramp has no attribute and no hashing of its own. An older relay would ignore such a field, and serve other users.

use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Flag, Hashing, Ramp, Rule, Split};

use super::Kind;
use crate::flags::audiences::{covers, same_audience};

/// Empty for the targeting key.
fn attribute(split: &Split) -> &str {
    match split.attribute.as_str() {
        "targetingKey" => "",
        other => other,
    }
}

/// Another product's hash, without the boundaries, which belong to the share.
fn hash(split: &Split) -> Option<Hashing> {
    split.hashing.as_deref().map(|hashing| Hashing {
        exact_ends: Vec::new(),
        ..hashing.clone()
    })
}

fn served(split: &Split) -> impl Iterator<Item = &String> {
    let entries = split.variants.iter();
    entries
        .filter(|entry| entry.weight_basis_points > 0)
        .map(|entry| &entry.variant)
}

/// A ramp hashes the targeting key, and gives its variant the first buckets.
fn ramp_redraws(old: &Split, ramp: &Ramp) -> bool {
    let first = match old.runs.first() {
        Some(run) => old.variants.get(run.arm as usize).map(|arm| &arm.variant),
        None => served(old).next(),
    };
    let has_other_order = first != Some(&ramp.variant);

    served(old).any(|variant| *variant == ramp.variant)
        && (!attribute(old).is_empty() || old.hashing.is_some() || has_other_order)
}

fn redraws(old: &Split, rule: &Rule) -> bool {
    match &rule.serve {
        Some(Serve::Split(split)) => attribute(old) != attribute(split) || hash(old) != hash(split),
        Some(Serve::Ramp(ramp)) => ramp_redraws(old, ramp),
        _ => false,
    }
}

/// The split that has divided a rule's users so far: the first for all of them, or else the one whose place it takes.
fn predecessor<'a>(old: &'a Flag, new: &Flag, rule: &Rule) -> Option<&'a Split> {
    let is_gone = |known: &Rule| {
        let mut rules = new.rules.iter();
        !rules.any(|kept| same_audience(&kept.conditions, &known.conditions))
    };
    let mut rules = old.rules.iter();
    let before = rules
        .clone()
        .find(|known| covers(&known.conditions, &rule.conditions))
        .or_else(|| rules.find(|known| known.id == rule.id && is_gone(known)))?;

    match &before.serve {
        Some(Serve::Split(split)) if served(split).count() > 1 => Some(split),
        _ => None,
    }
}

/// Both definitions are stored ones, so each split has the attribute and the hash that it has inherited.
pub(super) fn compare(old: &Flag, new: &Flag) -> Vec<Kind> {
    let is_kept = |rule: &Rule| {
        let is_same = |known: &Rule| {
            known.conditions == rule.conditions
                && match &known.serve {
                    Some(Serve::Split(split)) => !redraws(split, rule),
                    other => *other == rule.serve,
                }
        };
        old.rules.iter().any(is_same)
    };
    let is_redrawn = |rule: &&Rule| {
        !matches!(rule.serve, Some(Serve::Variant(_)))
            && !is_kept(rule)
            && predecessor(old, new, rule).is_some_and(|split| redraws(split, rule))
    };

    let redrawn = new.rules.iter().filter(is_redrawn);
    redrawn
        .map(|rule| Kind::SplitRedrawn {
            rule: rule.id.clone(),
        })
        .collect()
}
