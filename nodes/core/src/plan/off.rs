//! Keeps what "off" means through an edit that does not name it.
//!
//! A flag stores its off variant only where that differs from the one that its names and its safe variant suggest. So an edit
//! of those must store the off variant if users depend on it.

use featureops_proto::internal::flag::{is_audience_rule, off_variant};
use featureops_proto::v1::{Flag, Rule, ValueType};
use featureops_text::conflict::is_same_audience;

use crate::targeting::exclusion::excludes;

const fn is_off(flag: &Flag) -> bool {
    flag.disabled && flag.disabled_serves_safe && flag.safe_variant.is_some()
}

/// What a flag serves because it is off. `None` if it is on, or serves the fallback value.
fn served_while_off(flag: &Flag) -> Option<&String> {
    if !is_off(flag) {
        return None;
    }
    if flag.disabled_serves_off {
        return off_variant(flag);
    }
    flag.safe_variant.as_ref()
}

/// Whether `flag` still gives the off variant of `held` to an audience that `held` excludes.
fn keeps_exclusion(flag: &Flag, held: &Flag) -> bool {
    let is_exclusion = |rule: &&Rule| excludes(held, rule) && !is_audience_rule(held, &rule.id);
    let exclusions = Vec::from_iter(held.rules.iter().filter(is_exclusion));
    let mut kept = flag.rules.iter().filter(is_exclusion);
    kept.any(|rule| exclusions.iter().any(|known| is_same_audience(known, rule)))
}

/// Stores the off variant of `held` in `flag`, if users get it and `flag` would suggest another one.
/// `says_what_is_served`: the edit itself chooses what the flag serves while it is off.
fn pin(flag: &mut Flag, held: &Flag, says_what_is_served: bool) {
    let Some(off) = off_variant(held) else {
        return;
    };
    // A boolean flag is off where it is false, whatever its variants are called.
    let shifts = flag.r#type() != ValueType::Boolean
        && flag.off_variant.is_none()
        && flag.variants.contains_key(off)
        && off_variant(flag) != Some(off);
    if !shifts {
        return;
    }

    let stays_served = served_while_off(held) == Some(off)
        && is_off(flag)
        && (flag.disabled_serves_off || !says_what_is_served);
    if stays_served || keeps_exclusion(flag, held) {
        flag.off_variant = Some(off.clone());
    }
}

/// Whether both definitions are off, and `flag` must serve its off variant: `held` serves that variant, or the one that it replaces.
fn stays_off(flag: &Flag, held: &Flag) -> bool {
    let Some(served) = served_while_off(held) else {
        return false;
    };
    let is_replaced = flag.off_variant != held.off_variant && off_variant(held) == Some(served);
    is_off(flag) && (is_replaced || off_variant(flag) == Some(served))
}

/// Completes an edit of `held`, so that the same variant means off, and a flag that stays off goes on serving it.
/// `paths` are the fields that the edit names. `None` stands for a whole definition.
pub(super) fn keep(flag: &mut Flag, held: &Flag, paths: Option<&[String]>) {
    let names = |field: &str| paths.is_some_and(|paths| paths.iter().any(|path| path == field));
    let says_what_is_served = names("disabled_serves_safe");

    if paths.is_none() && flag.off_variant.is_none() {
        flag.off_variant.clone_from(&held.off_variant);
    }
    if flag.off_variant == held.off_variant {
        let becomes_boolean = flag.r#type() == ValueType::Boolean && flag.r#type != held.r#type;
        flag.off_variant
            .take_if(|off| becomes_boolean || !flag.variants.contains_key(off));
    }
    let clears = names("off_variant") && held.off_variant.is_some();
    if !clears {
        pin(flag, held, says_what_is_served);
    }

    if says_what_is_served || !stays_off(flag, held) {
        return;
    }
    let has_other_safe = flag.safe_variant.as_ref() != off_variant(flag);
    if paths.is_none() {
        // A file may lack the field, and writing the same definition again must change nothing.
        flag.disabled_serves_off |= has_other_safe;
    } else if flag.disabled_serves_off == held.disabled_serves_off
        && (flag.safe_variant != held.safe_variant || flag.off_variant != held.off_variant)
    {
        flag.disabled_serves_off = has_other_safe;
    }
}
