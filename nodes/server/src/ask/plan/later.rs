//! A plan's scheduled changes: what they write, and which of them a later plan overtakes.

use std::collections::BTreeSet;

use featureops_core::rebase::changed_fields;
use featureops_evaluation::lint;
use featureops_proto::v1::{Flag, Schedule, ScheduledChange, schedule};
use featureops_text::format::key_of;
use prost_types::FieldMask;

use super::Planner;
use crate::ask::precondition::{self, END, STAGE, edited_rules};
use crate::ask::targeting::Target;
use crate::services::flag::definition;
use crate::services::schedule::changed;

const SWITCH: [&str; 2] = ["disabled", "disabled_serves_safe"];
const MAX_LIMIT_HOURS: f64 = 366.0 * 24.0;

fn change_of(schedule: &Schedule) -> Option<&ScheduledChange> {
    match &schedule.action {
        Some(schedule::Action::Change(change)) => Some(change),
        _ => None,
    }
}

/// Whether a schedule can still do what it was made for after an edit for one audience.
pub(super) fn is_unrelated(schedule: &Schedule, target: &Target, before: &Flag, after: &Flag) -> bool {
    let is_narrow = [END, STAGE].iter().any(|suffix| key_of(&schedule.name).ends_with(suffix));
    let Some(change) =
        change_of(schedule).filter(|_| is_narrow && !target.is_for_all() && !target.is_exclusive)
    else {
        return false;
    };
    let (theirs, fields) = (edited_rules(change), changed_fields(before, after));
    let is_kept = |id: &String| {
        let [was, is] = [before, after].map(|flag| flag.rules.iter().find(|rule| rule.id == *id));
        was == is
    };
    theirs.iter().all(|rule| is_kept(&rule.id) && !target.owns(rule))
        && change
            .update_mask
            .iter()
            .flat_map(|mask| &mask.paths)
            .all(|path| path == "rules" || !fields.contains(path))
}

/// A schedule that reorders rules would fail after any other edit, so they keep their order where the audience allows.
pub(super) fn keep_order(target: &Target, before: &Flag, after: &mut Flag) {
    let place = |id: &str| before.rules.iter().position(|own| own.id == id);
    let mut known: Vec<_> = after.rules.iter().filter(|rule| place(&rule.id).is_some()).cloned().collect();
    known.sort_by_key(|rule| place(&rule.id));
    let mut ordered = after.clone();
    let slots = ordered.rules.iter_mut().filter(|rule| place(&rule.id).is_some());
    slots.zip(known).for_each(|(slot, rule)| *slot = rule);
    let is_same = |conditions: &Vec<_>| lint::shares(&ordered, conditions) == lint::shares(after, conditions);
    if after.rules.iter().map(|rule| &rule.conditions).chain(&target.audiences).all(is_same) {
        *after = ordered;
    }
}

impl Planner<'_> {
    /// Off without losing the rules, and schedules that write single rules, need feature level 5.
    pub(super) fn can_switch(&self) -> bool {
        self.caller.host.replica.read(|state| state.feature_level()) >= 5
    }

    /// Schedules the difference between two definitions.
    pub(super) fn schedule_edit(
        &mut self,
        at: i64,
        description: String,
        [before, after]: [&Flag; 2],
        is_end: bool,
    ) {
        let (before, after) = (definition(before.clone()), definition(after.clone()));
        let mut paths: BTreeSet<String> = changed_fields(&before, &after).into_iter().collect();
        // The flag may be switched until then.
        if self.can_switch() && (paths.is_empty() || (after.disabled && !before.disabled)) {
            paths.extend(SWITCH.map(str::to_owned));
        }
        if paths.is_empty() {
            paths.insert("default_variant".to_owned());
        }
        let suffix = match () {
            () if !self.can_switch() => {
                precondition::suffix(&before, &after, self.intent.action == super::Action::Disable)
            }
            () if is_end => END.to_owned(),
            () if self.intent.action == super::Action::Disable && after.disabled => String::new(),
            () => STAGE.to_owned(),
        };
        let has_base = self.can_switch() && paths.contains("rules");
        let Flag {
            rules,
            default_variant,
            safe_variant,
            targeting,
            disabled,
            disabled_serves_safe,
            forced,
            ..
        } = after;
        let forced = if paths.contains("forced") { forced } else { Default::default() };
        let change = ScheduledChange {
            flag: Some(Flag {
                rules,
                default_variant,
                safe_variant,
                targeting,
                disabled,
                disabled_serves_safe,
                forced,
                ..Flag::default()
            }),
            base: has_base.then(|| Flag { rules: before.rules, ..Flag::default() }),
            update_mask: Some(FieldMask { paths: paths.into_iter().collect() }),
        };
        self.schedule(at, &suffix, description, schedule::Action::Change(change));
    }

    /// Gives each new rule an id that no pending schedule uses for another one.
    pub(super) fn avoid_scheduled_ids(&self, before: &Flag, after: &mut Flag) {
        let scheduled = self.setup.schedules.iter().filter_map(change_of).flat_map(edited_rules);
        let mut taken: BTreeSet<String> = scheduled.map(|rule| rule.id.clone()).collect();
        let clashing = taken.clone();
        taken.extend(before.rules.iter().chain(&after.rules).map(|rule| rule.id.clone()));
        for rule in &mut after.rules {
            if clashing.contains(&rule.id) && before.rules.iter().all(|own| own.id != rule.id) {
                let mut ids = (1..=u32::MAX).map(|number| format!("rule-{number}"));
                rule.id = ids.find(|id| taken.insert(id.clone())).unwrap_or_default();
            }
        }
    }

    /// The flag as these schedules would have left it at the end of an earlier time limit.
    pub(super) fn after_ends(flag: &Flag, cancelled: &[Schedule]) -> Flag {
        let ends = cancelled.iter().filter(|own| key_of(&own.name).ends_with(END)).filter_map(change_of);
        ends.fold(flag.clone(), |flag, change| changed(flag.clone(), change).unwrap_or(flag))
    }

    /// Ends a change that has a time limit. Other edits that are made until then stay.
    pub(super) fn undo_later(&mut self, target: &Target, original: &Flag, start: i64) -> Result<(), String> {
        let Some(hours) = self.request.lasts_hours else { return Ok(()) };
        if hours > MAX_LIMIT_HOURS {
            return Err("A time limit can be at most a year.".to_owned());
        }
        let temporary = self.outcome.as_ref().map_or(original, |(flag, _)| flag).clone();
        let is_same = lint::audiences(original, &temporary).iter().all(|own| own.before == own.after);
        let (description, end) = match is_same && original.targeting == temporary.targeting {
            false => ("Restore the earlier targeting".to_owned(), original.clone()),
            // "Keep it on until Friday."
            true if !target.turns_off
                && self.intent.variant.is_none()
                && self.intent.percent.is_none()
                && self.request.value.is_empty() =>
            {
                let off = Target { turns_off: true, is_exclusive: false, ..target.clone() };
                ("Turn it off for these users".to_owned(), off.apply(&temporary, 0)?)
            }
            true => {
                return Err(format!(
                    "{} is already in that state. Say what should happen at that time instead.",
                    self.intent.flag
                ));
            }
        };
        self.schedule_edit(start + (hours * 3_600.0).round() as i64, description, [&temporary, &end], true);
        Ok(())
    }
}
