//! A plan's scheduled changes: what they write, and which of them a later plan overtakes.
//!
//! A plan for another audience keeps them. An end or a scheduled switch-off also outlasts a kill and a switch-off. A stage
//! fails when it comes due if its rule was edited in another way, or an earlier stage did not run.

use std::collections::BTreeSet;

use featureops_automation::tasks::precondition::{END, STAGE, edited_rules};
use featureops_core::definition::flag as definition;
use featureops_core::plan::Current;
use featureops_core::targeting::intent;
use featureops_evaluation::lint;
use featureops_proto::internal::flag::differing;
use featureops_proto::v1::{Flag, Rule, Schedule, ScheduleIntent, ScheduledChange, schedule};
use featureops_text::format::key_of;
use prost_types::FieldMask;

use super::Planner;
use crate::ask::declined::Declined;
use crate::ask::targeting::Target;
use crate::changes::merges::after_schedule;

const SWITCH: [&str; 2] = ["disabled", "disabled_serves_safe"];
const MAX_LIMIT_HOURS: f64 = 366.0 * 24.0;

fn change_of(schedule: &Schedule) -> Option<&ScheduledChange> {
    match &schedule.action {
        Some(schedule::Action::Change(change)) => Some(change),
        _ => None,
    }
}

/// What a plan does to a flag, as far as pending schedules are concerned.
#[derive(Clone, Copy)]
pub(super) enum Overtaking<'a> {
    /// A kill, or a switch-off for everyone.
    Stop { is_kill: bool },
    /// "Turn it on", also where it is on, or any edit for everyone that has a time limit.
    Start,
    /// An edit of these rules and fields, and of its audience.
    Edit {
        before: &'a Flag,
        after: &'a Flag,
        target: Option<&'a Target>,
    },
}

pub(super) fn turns_on(schedule: &Schedule) -> bool {
    switches_to(schedule) == Some(true)
}

fn switches_to(schedule: &Schedule) -> Option<bool> {
    let change =
        change_of(schedule).filter(|change| paths_of(change).any(|path| path == "disabled"))?;
    Some(!change.flag.as_ref()?.disabled)
}

fn paths_of(change: &ScheduledChange) -> impl Iterator<Item = &String> {
    change.update_mask.iter().flat_map(|mask| &mask.paths)
}

/// What is left of a plan's schedule after a later plan: all of it, its part for other audiences, or nothing.
pub(super) fn remainder(schedule: &Schedule, by: Overtaking<'_>) -> Option<Schedule> {
    let change = change_of(schedule)?;
    let id = key_of(&schedule.name);
    let is_end = id.ends_with(END);
    let is_stage = id.ends_with(STAGE);
    let is_switch =
        paths_of(change).all(|path| SWITCH.contains(&path.as_str()) || path == "safe_variant");
    let is_shutdown = is_switch && !is_end && !turns_on(schedule);
    let (before, after, target) = match by {
        Overtaking::Stop { is_kill } => {
            return (is_shutdown || (is_end && (is_kill || !turns_on(schedule))))
                .then(|| schedule.clone());
        }
        Overtaking::Start => return is_shutdown.then(|| schedule.clone()),
        Overtaking::Edit { .. } if is_switch && !turns_on(schedule) => {
            return Some(schedule.clone());
        }
        Overtaking::Edit {
            before,
            after,
            target,
        } => (before, after, target),
    };

    let fields = differing(before, after);
    let is_whole = target.is_some_and(|target| {
        target.is_for_all() || target.is_exclusive || !target.exceptions.is_empty()
    });
    if !(is_end || is_stage)
        || (is_whole && is_stage)
        || paths_of(change).any(|path| path != "rules" && fields.contains(path))
    {
        return None;
    }

    let [before, after] = [before, after].map(|flag| definition(flag.clone()).rules);
    let is_overtaken = |rule: &&Rule| {
        let [was, is] = [&before, &after]
            .map(|rules| rules.iter().find(|listed_rule| listed_rule.id == rule.id));
        was != is || target.is_some_and(|target| target.owns(rule))
    };

    let overtaken: BTreeSet<&String> = edited_rules(change)
        .into_iter()
        .filter(is_overtaken)
        .map(|rule| &rule.id)
        .collect();

    let mut left = change.clone();
    for flag in left.base.iter_mut().chain(&mut left.flag) {
        flag.rules.retain(|rule| !overtaken.contains(&rule.id));
    }
    let has_effect = overtaken.is_empty()
        || !edited_rules(&left).is_empty()
        || paths_of(change).any(|path| path != "rules");
    has_effect.then(|| Schedule {
        action: Some(schedule::Action::Change(left)),
        ..schedule.clone()
    })
}

/// A schedule that reorders rules would fail after any other edit, so they keep their order where the audience allows.
pub(super) fn keep_order(target: &Target, before: &Flag, after: &mut Flag) {
    let place = |id: &str| before.rules.iter().position(|rule| rule.id == id);
    let mut known: Vec<_> = after
        .rules
        .iter()
        .filter(|rule| place(&rule.id).is_some())
        .cloned()
        .collect();

    known.sort_by_key(|rule| place(&rule.id));
    let mut ordered = after.clone();
    let slots = ordered
        .rules
        .iter_mut()
        .filter(|rule| place(&rule.id).is_some());

    slots.zip(known).for_each(|(slot, rule)| *slot = rule);
    let is_same =
        |conditions: &Vec<_>| lint::shares(&ordered, conditions) == lint::shares(after, conditions);
    let moves_nobody = lint::partition(&ordered, after)
        .iter()
        .all(|part| part.before == part.after);
    if moves_nobody
        && after
            .rules
            .iter()
            .map(|rule| &rule.conditions)
            .chain(&target.audiences)
            .all(is_same)
    {
        *after = ordered;
    }
}

impl Planner<'_> {
    /// What the next step is planned against. `flag` is the flag as the steps so far leave it.
    pub(super) fn current(&self, flag: &Flag) -> Current {
        let replica = &self.caller.host.replica;
        let mut current =
            replica.read(|state| Current::of(state, &self.caller.environment, &self.intent.flag));
        current.advance(flag);
        current
    }

    /// What a stage is meant to achieve, if the target is one audience.
    pub(super) fn intent_of(&self, target: &Target, basis_points: u32) -> Option<ScheduleIntent> {
        let is_plain = target.audiences.len() == 1
            && !target.is_exclusive
            && target.exceptions.is_empty()
            && !self.request.restores;
        let flag = self.caller.flag(&self.intent.flag).filter(|_| is_plain)?;
        let change = format!(
            "plan-{}-{:?}-{:x}",
            flag.flag_version,
            self.intent.start,
            xxhash_rust::xxh3::xxh3_64(target.identity().as_bytes())
        );
        intent::start(&change, &flag, target.edits(&flag, basis_points))
    }

    /// Schedules the difference between two definitions.
    pub(super) fn schedule_edit(
        &mut self,
        at: i64,
        description: String,
        before: &Flag,
        after: &Flag,
        is_end: bool,
        intent: Option<ScheduleIntent>,
    ) {
        let before = definition(before.clone());
        let after = definition(after.clone());
        let mut paths: BTreeSet<String> = differing(&before, &after).into_iter().collect();

        // The flag may be switched until then.
        if paths.is_empty() || (after.disabled && !before.disabled) {
            paths.extend(SWITCH.map(str::to_owned));
        }
        let suffix = if is_end {
            END
        } else if self.intent.action == featureops_language::Action::Disable && after.disabled {
            ""
        } else {
            STAGE
        };

        let forced = if paths.contains("forced") {
            after.forced
        } else {
            Default::default()
        };

        // With its name, a base is merged in all its fields, so that other people's overrides stay.
        let base = if paths.contains("forced") {
            Some(before)
        } else {
            paths.contains("rules").then(|| Flag {
                rules: before.rules,
                ..Flag::default()
            })
        };

        let change = ScheduledChange {
            flag: Some(Flag {
                rules: after.rules,
                default_variant: after.default_variant,
                safe_variant: after.safe_variant,
                off_variant: after.off_variant,
                targeting: after.targeting,
                disabled: after.disabled,
                disabled_serves_safe: after.disabled_serves_safe,
                disabled_serves_off: after.disabled_serves_off,
                forced,
                ..Flag::default()
            }),
            base,
            update_mask: Some(FieldMask {
                paths: paths.into_iter().collect(),
            }),
        };

        self.schedule_with(
            at,
            suffix,
            description,
            schedule::Action::Change(change),
            intent,
        );
    }

    /// Cancels and returns the schedules that this plan overtakes. One that is also for other audiences is made again for them.
    pub(super) fn overtake(&mut self, by: Overtaking<'_>) -> Vec<Schedule> {
        let cancelled = self.cancel_schedules_unless(false, |schedule| {
            remainder(schedule, by).as_ref() == Some(schedule)
        });
        for left in cancelled
            .iter()
            .filter_map(|schedule| remainder(schedule, by))
        {
            let suffix = if key_of(&left.name).ends_with(END) {
                END
            } else {
                STAGE
            };

            let description = format!("{:.500}, apart from this audience", left.description);
            left.action.iter().for_each(|action| {
                self.schedule(
                    super::seconds(&left),
                    suffix,
                    description.clone(),
                    action.clone(),
                )
            });
        }

        cancelled
    }

    /// Gives each new rule an id that no pending schedule uses for another one.
    pub(super) fn avoid_scheduled_ids(&self, before: &Flag, after: &mut Flag) {
        let highest =
            self.caller.host.replica.read(|state| {
                state.highest_rule_number(&self.caller.environment, &self.intent.flag)
            });
        let scheduled = self
            .setup
            .schedules
            .iter()
            .filter_map(change_of)
            .flat_map(edited_rules);
        let scheduled = featureops_proto::internal::targeting::highest_rule_number(
            &Vec::from_iter(scheduled.cloned()),
        );
        featureops_core::targeting::edit::number_new_rules(before, after, highest.max(scheduled));
    }

    /// The flag as these schedules would have left it at the end of an earlier time limit.
    pub(super) fn after_ends(&self, flag: &Flag, cancelled: &[Schedule]) -> Flag {
        let current = self.current(flag);
        let ends = cancelled
            .iter()
            .filter(|schedule| key_of(&schedule.name).ends_with(END))
            .filter_map(change_of);
        ends.fold(flag.clone(), |flag, change| {
            after_schedule(&flag, change, &current).unwrap_or(flag)
        })
    }

    /// Ends a change that has a time limit. Other edits that are made until then stay.
    pub(super) fn undo_later(
        &mut self,
        target: &Target,
        original: &Flag,
        start: i64,
        last_stage: Option<ScheduleIntent>,
    ) -> Result<(), Declined> {
        let Some(hours) = self.request.lasts_hours else {
            return Ok(());
        };
        if hours > MAX_LIMIT_HOURS {
            return Err("A time limit can be at most a year.".to_owned().into());
        }
        let temporary = self
            .outcome
            .as_ref()
            .map_or(original, |(flag, _)| flag)
            .clone();

        let is_same = lint::audiences(original, &temporary)
            .iter()
            .all(|audience| audience.before == audience.after);
        let (description, end) = match is_same && original.targeting == temporary.targeting {
            false => ("Restore the earlier targeting".to_owned(), original.clone()),
            // "Keep it on until Friday."
            true if !target.turns_off
                && self.intent.variant.is_none()
                && self.intent.percent.is_none()
                && self.request.value.is_empty() =>
            {
                let off = Target {
                    turns_off: true,
                    is_exclusive: false,
                    exceptions: Vec::new(),
                    ..target.clone()
                };

                (
                    "Turn it off for these users".to_owned(),
                    off.apply(&temporary, 0)?,
                )
            }
            true => {
                return Err(format!(
                    "{} is already in that state. Say what should happen at that time instead.",
                    self.intent.flag
                )
                .into());
            }
        };

        let ending = last_stage.filter(|_| !is_same).map(|stage| ScheduleIntent {
            flag_version: if self.intent.start.is_some() {
                0
            } else {
                stage.flag_version + 1
            },
            ..intent::end(&stage, original)
        });

        self.schedule_edit(
            start + (hours * 3_600.0).round() as i64,
            description,
            &temporary,
            &end,
            true,
            ending,
        );

        Ok(())
    }
}
