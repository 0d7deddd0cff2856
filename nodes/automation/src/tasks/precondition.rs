//! Keeps a plan's scheduled changes from overwriting later edits.
//!
//! The end of a schedule's id says what it needs. A stage fails if a rule that it writes was edited. A schedule from an older
//! release holds all rules, and fails unless the flag matches the fingerprint in its id.

use featureops_core::definition::clear_maps;
use featureops_proto::v1::{Flag, Rule, Schedule, ScheduledChange, schedule};
use featureops_text::format::key_of;
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

/// Marks the schedules that a plan made.
pub const SCHEDULE_PREFIX: &str = "ask-";
/// Marks a later start or stage.
pub const STAGE: &str = "-stage";
/// Marks the end of a time limit.
pub const END: &str = "-end";
const ENABLES: &str = "-enable:";
const DISABLES: &str = "-disable:";
const EDITED: &str =
    "the flag's targeting was edited or an earlier stage did not run; ask for a new plan";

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

/// The rules that a change adds, alters or removes, as they are before and after it.
#[must_use]
pub fn edited_rules(change: &ScheduledChange) -> Vec<&Rule> {
    let Some((base, flag)) = change.base.as_ref().zip(change.flag.as_ref()) else {
        return Vec::new();
    };
    let all = base.rules.iter().chain(&flag.rules);
    all.filter(|rule| !(base.rules.contains(rule) && flag.rules.contains(rule)))
        .collect()
}

fn stage_violation(change: &ScheduledChange, flag: &Flag) -> Option<&'static str> {
    let mut present = flag.rules.clone();
    clear_maps(&mut present);
    let before = change.base.iter().flat_map(|base| &base.rules);
    let is_edited = |rule: &Rule| {
        !present.iter().any(|present_rule| {
            (
                &present_rule.id,
                &present_rule.conditions,
                &present_rule.serve,
            ) == (&rule.id, &rule.conditions, &rule.serve)
        })
    };

    before
        .filter(|rule| edited_rules(change).contains(rule))
        .any(is_edited)
        .then_some(EDITED)
}

/// Why a schedule must not be applied to this flag.
pub fn violation(schedule: &Schedule, flag: &Flag) -> Option<&'static str> {
    let id = key_of(&schedule.name).strip_prefix(SCHEDULE_PREFIX)?;
    if let Some(schedule::Action::Change(change)) =
        schedule.action.as_ref().filter(|_| id.ends_with(STAGE))
    {
        return stage_violation(change, flag);
    }
    let (_, expected) = id.split_once(ENABLES).or_else(|| id.split_once(DISABLES))?;
    (expected != fingerprint(flag)).then_some(EDITED)
}
