//! Keeps a plan's scheduled changes from overwriting later edits.
//!
//! A scheduled change holds a copy of the flag's rules. Its id ends in a fingerprint of the targeting that the copy was
//! made from, and the scheduler fails it if the flag no longer matches.

use featureops_core::definition::clear_maps;
use featureops_proto::v1::{Flag, Schedule};
use featureops_text::format::key_of;
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

/// Marks the schedules that a plan made.
pub const SCHEDULE_PREFIX: &str = "ask-";
const ENABLES: &str = "-enable:";
const DISABLES: &str = "-disable:";

fn fingerprint(flag: &Flag) -> String {
    let mut targeting = Flag {
        rules: flag.rules.clone(),
        targeting: flag.targeting.clone(),
        default_variant: flag.default_variant.clone(),
        disabled: flag.disabled,
        ..Flag::default()
    };
    clear_maps(&mut targeting.rules);
    format!("{:08x}", xxh3_64(&targeting.encode_to_vec()) as u32)
}

/// The id suffix of a change from `before` to `after`. Turning a flag off for everyone is unconditional.
pub fn suffix(before: &Flag, after: &Flag, turns_off: bool) -> String {
    if turns_off && after.rules.is_empty() {
        return String::new();
    }
    format!("{}{}", if turns_off { DISABLES } else { ENABLES }, fingerprint(before))
}

/// Why a schedule must not be applied to this flag.
pub fn violation(schedule: &Schedule, flag: &Flag) -> Option<&'static str> {
    let id = key_of(&schedule.name).strip_prefix(SCHEDULE_PREFIX)?;
    let (_, expected) = id.split_once(ENABLES).or_else(|| id.split_once(DISABLES))?;
    if flag.trip.is_some() && id.contains(ENABLES) {
        return Some("the flag is killed; resume it, then ask for a new plan");
    }
    (expected != fingerprint(flag))
        .then_some("the flag's targeting was edited or an earlier stage did not run; ask for a new plan")
}
