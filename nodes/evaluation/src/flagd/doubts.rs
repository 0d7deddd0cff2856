//! Rules with a condition that flagd's dialect cannot say, such as a segment's list or a regular expression.
//!
//! A client cannot tell whether such a rule matches, so it must not let in a user whom a node keeps out. Conditions are
//! therefore written for one of two readings, [`Doubt`], and a negation swaps them.
//!
//! | the rule | a user in doubt |
//! |---|---|
//! | only lets users in | goes on to the next rule |
//! | keeps users out of what follows it | gets the safe variant |
//! | serves another variant than what follows it | gets the safe variant, unless a client can make a part of the test |
//!
//! A user who may fail a prerequisite is in the same position: the flag's rules may keep them out of its default.

use featureops_proto::internal::flag::off_variant;
use featureops_proto::v1::{self, rule};
use serde_json::Value as Json;

use super::rules::matches;
use super::segments::Inlining;
use crate::split;

/// What a condition gives where a client cannot tell.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Doubt {
    Fails,
    Holds,
}

impl Doubt {
    /// The reading for what stands below a negation, if there is one.
    pub(super) const fn below(self, is_negated: bool) -> Self {
        match (self, is_negated) {
            (Self::Fails, false) | (Self::Holds, true) => Self::Fails,
            (Self::Holds, false) | (Self::Fails, true) => Self::Holds,
        }
    }
}

/// How many tests a client could not make so far.
#[derive(Clone, Copy)]
pub(super) struct Undecided {
    pub(super) all: usize,
    /// Those that pass for nobody in a client, such as a list. A test that ignores case still finds the exact spelling.
    pub(super) blind: usize,
}

/// A rule as pairs of an `if`, whose conditions may be booleans. `in_doubt` says what users get whom the rule may match,
/// unless they go on to the next rule. It is told whether the rule has a blind test. `None` when a condition is not well formed.
pub(super) fn pairs(
    rule: &v1::Rule,
    served: Json,
    segments: &Inlining<'_, '_>,
    in_doubt: impl FnOnce(bool) -> Option<Json>,
) -> Option<Vec<[Json; 2]>> {
    let before = segments.undecided_tests.get();
    let surely = matches(rule, segments, Doubt::Fails)?;
    let after = segments.undecided_tests.get();

    let has_doubt = after.all > before.all;
    let is_blind = after.blind > before.blind;
    let Some(otherwise) = has_doubt.then(|| in_doubt(is_blind)).flatten() else {
        return Some(vec![[surely, served]]);
    };

    let possibly = matches(rule, segments, Doubt::Holds)?;
    Some(if otherwise == served {
        vec![[possibly, served]]
    } else {
        vec![[surely, served], [possibly, otherwise]]
    })
}

/// The safe variant, if the rule at this position keeps users out of what follows it.
pub(super) fn refuge_of_rule(flag: &v1::Flag, position: usize, is_blind: bool) -> Option<&str> {
    let served = served_by(flag, flag.rules.get(position)?);
    refuge(flag, &served, &served_from(flag, position + 1), is_blind)
}

/// The safe variant, if users who meet the flag's prerequisites can be kept out of the default that the others get.
pub(super) fn refuge_of_prerequisites(flag: &v1::Flag) -> Option<&str> {
    let default = flag.default_variant.as_deref();
    refuge(flag, &served_from(flag, 0), &[default], true)
}

/// The safe variant, if a node may give a user one of `served`, and a client would let them into one of `instead`. The variant
/// that means off stands in for a missing safe variant, and the default for both.
///
/// A user whom a node may turn off gets the variant that means off, because a safe variant can mean on.
fn refuge<'f>(
    flag: &'f v1::Flag,
    served: &[Option<&str>],
    instead: &[Option<&str>],
    is_blind: bool,
) -> Option<&'f str> {
    let off = off_variant(flag).map(String::as_str);
    let safe = match off {
        Some(name) if served.contains(&off) => name,
        _ => {
            let named = flag.safe_variant.as_deref();
            named.or(off).or(flag.default_variant.as_deref())?
        }
    };

    let is_out =
        |variant: Option<&str>| variant == Some(safe) || variant.is_some() && variant == off;
    let keeps_out = served.iter().copied().any(is_out);
    let lets_in = |other: Option<&str>| {
        let is_another = other.is_some() && served.iter().any(|variant| *variant != other);
        !is_out(other) && (keeps_out || is_blind && is_another)
    };

    instead.iter().copied().any(lets_in).then_some(safe)
}

/// The variants that users can get whom no rule before this position matches. `None` is the caller's fallback value.
pub(super) fn served_from(flag: &v1::Flag, position: usize) -> Vec<Option<&str>> {
    let held = flag.held_variants.iter();
    let mut variants = Vec::from_iter(held.map(|held| Some(held.variant.as_str())));
    for rule in flag.rules.iter().skip(position) {
        variants.extend(served_by(flag, rule));
        if rule.conditions.is_empty() {
            return variants;
        }
    }

    if !flag.targeting.is_empty() {
        variants.extend(flag.variants.keys().map(|name| Some(name.as_str())));
    }
    let arms = flag.allocation.iter().flat_map(|given| &given.variants);
    variants.extend(arms.map(|arm| Some(arm.as_str())));
    variants.push(flag.default_variant.as_deref());
    variants
}

fn served_by<'f>(flag: &'f v1::Flag, rule: &'f v1::Rule) -> Vec<Option<&'f str>> {
    match &rule.serve {
        Some(rule::Serve::Variant(variant)) => vec![Some(variant.as_str())],
        Some(rule::Serve::Split(given)) => split::stretches(given)
            .filter(|(_, length)| *length > 0)
            .map(|(variant, _)| Some(variant))
            .collect(),
        Some(rule::Serve::Ramp(ramp)) if ramp.otherwise.is_empty() => {
            vec![Some(ramp.variant.as_str()), flag.default_variant.as_deref()]
        }
        Some(rule::Serve::Ramp(ramp)) => {
            vec![Some(ramp.variant.as_str()), Some(ramp.otherwise.as_str())]
        }
        None => Vec::new(),
    }
}
