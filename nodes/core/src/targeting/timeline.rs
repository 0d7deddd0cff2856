//! Runs a flag's pending schedules. The leader runs the one that is due, and reviews and pages run them all on a copy.

mod catch_up;

use std::collections::{BTreeMap, BTreeSet};

use featureops_evaluation::lint;
use featureops_proto::internal::flag::{differing, off_variant};
use featureops_proto::internal::targeting::{
    edits, highest_rule_number, is_active, note_absorbed_rules,
};
use featureops_proto::log::Draws;
use featureops_proto::unix_ms;
use featureops_proto::v1::edit_flag_request::Edit;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::schedule::Action;
use featureops_proto::v1::{
    Condition, Environment, Flag, Ramp, Rule, Schedule, ScheduleIntent, ScheduledChange,
};
use featureops_rules::ramp_exposure;
use featureops_state::{State, draws};
use featureops_text::conflict::{Conflict, Item, Sides, refusal};
use featureops_text::format::key_of;
use featureops_text::words;
use tonic::Status;

use super::end::{audience, basis_points, by_rules, is_switch, without_dormant_rules};
use super::exclusion::excludes;
use super::share::{ALL, parts, same_conditions};
use super::{edit, intent, partial_end};
use crate::definition;
use crate::plan::{self, Base, Current, Planned, Source, Wanted, merge};

/// Why a launch fails on a flag that is off. `made` is "scheduled" or "requested".
fn turned_off(made: &str) -> String {
    format!(
        "the flag has been turned off since this was {made}, so nobody would have got it; turn the flag on, and make the change again"
    )
}

/// Why a pending schedule will fail.
pub const LACKS_RIGHTS: &str = "its author's token was revoked, has expired or may no longer edit this flag; cancel it, and schedule the change again";

/// What an audience has, from the least to the most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Standing {
    Excluded,
    Off,
    /// The basis points that get any variant but the one that means off.
    Share(u32),
}

impl Standing {
    #[must_use]
    pub fn of(flag: &Flag, audience: &[Condition]) -> Self {
        match flag
            .rules
            .iter()
            .find(|rule| lint::covers(&rule.conditions, audience))
        {
            Some(rule) if excludes(flag, rule) => Self::Excluded,
            _ if flag.disabled => Self::Off,
            _ => {
                let shares = lint::shares(&by_rules(flag), audience);
                let off = off_variant(flag).map_or(0, |off| basis_points(&shares, off));
                Self::Share(ALL.saturating_sub(off + basis_points(&shares, "")))
            }
        }
    }

    /// Whether more of an audience have a variant `after` than `before`.
    #[must_use]
    pub fn rises(before: &Flag, after: &Flag, audience: &[Condition]) -> bool {
        Self::of(after, audience) > Self::of(before, audience).max(Self::Share(0))
    }
}

/// Whether a rule gives some variant to fewer users than `other` does, and none to more. The variant that means off does not count.
fn serves_less(flag: &Flag, rule: &Rule, other: &Rule) -> bool {
    let shares_of = |only: &Rule| {
        let alone = Flag {
            rules: vec![only.clone()],
            ..by_rules(flag)
        };
        let mut shares = lint::shares(&alone, &only.conditions);
        shares.retain(|variant, _| Some(variant) != off_variant(flag));
        shares
    };

    let less = shares_of(rule);
    let more = shares_of(other);
    let compared =
        |variant: &String| basis_points(&less, variant).cmp(&basis_points(&more, variant));
    less.keys().all(|variant| compared(variant).is_le())
        && more.keys().any(|variant| compared(variant).is_lt())
}

/// Keeps an end from raising a share that has been lowered since its edit wrote the rules `written`. Returns those rules.
fn keep_lowered_shares(ended: &mut Flag, written: &[Rule], current: &Flag) -> Vec<Item> {
    let mut lowered = Vec::new();
    let variants = &ended.variants;
    let can_stay = |rule: &Rule| match &rule.serve {
        Some(Serve::Split(split)) => split
            .variants
            .iter()
            .all(|part| variants.contains_key(&part.variant)),
        _ => true,
    };

    for restored in &mut ended.rules {
        let is_alike = |rule: &&Rule| same_conditions(&rule.conditions, &restored.conditions);
        let now = current
            .rules
            .iter()
            .filter(is_alike)
            .find(|rule| rule.id == restored.id);
        let edited = written.iter().find(is_alike);

        if let Some((now, edited)) = now.zip(edited)
            && can_stay(now)
            && serves_less(current, now, edited)
            && serves_less(current, now, restored)
        {
            restored.serve.clone_from(&now.serve);
            lowered.push(merge::kept::item_of(now));
        }
    }
    lowered
}

/// Why a schedule fails, given the refusal of its write.
fn reason(status: &Status) -> String {
    status.message().to_owned()
}

/// Plans a definition that was worked out from the present flag.
fn plan_whole(flag: &Flag, source: Source<'_>, current: &Current) -> Result<Planned, String> {
    let wanted = Wanted {
        flag,
        paths: None,
        source,
    };
    plan::plan(Base::Current, wanted, current).map_err(|status| reason(&status))
}

#[derive(Clone)]
struct Version {
    flag: Flag,
    is_scheduled: bool,
    time_ms: i64,
}

/// What a schedule writes.
#[non_exhaustive]
pub struct Outcome {
    /// The definition for the log entry, and whether the flag is then archived.
    pub flag: Flag,
    /// What the state machine makes of that definition.
    stored: Flag,
    /// The flag's other ends, by name.
    pub revised: BTreeMap<String, ScheduleIntent>,
    /// Names the items of an ended edit that others had changed. Empty if there are none.
    pub remark: String,
}

#[non_exhaustive]
pub struct Step {
    pub schedule: Schedule,
    pub before: Flag,
    pub after: Flag,
    pub failure: Option<String>,
    /// As in [`Outcome`].
    pub remark: String,
}

/// A flag with its past and its pending schedules. Iterating runs them in order.
#[derive(Clone)]
pub struct Timeline {
    pub flag: Flag,
    pub pending: Vec<Schedule>,
    /// Oldest first.
    past: Vec<Version>,
    /// The schedules that have finished, oldest first. Empty unless one has passed a pending one.
    finished: Vec<Schedule>,
    /// The names of the schedules that fail while the flag is off.
    launches: BTreeSet<String>,
    /// The names of the schedules whose author has lost the right to make them.
    without_rights: BTreeSet<String>,
    highest_rule_number: u32,
    draws: Draws,
    environment: Environment,
    /// The log's time, or that of the last schedule that has run, if that is later.
    now_ms: i64,
}

impl Timeline {
    #[must_use]
    pub fn of(state: &State, environment: &str, key: &str) -> Option<Self> {
        Self::read(state, environment, key, false)
    }

    /// Checks edits that were requested on the flag `reviewed`, as a schedule with those edits is checked at its time.
    ///
    /// # Errors
    /// Names the audience whose later exclusion or decrease the edits would undo.
    pub fn check_requested(
        state: &State,
        environment: &str,
        reviewed: &Flag,
        requested: &[Edit],
    ) -> Result<(), String> {
        let of_audiences = requested.iter().filter(|edit| intent::is_of_audience(edit));
        let start = intent::start("", reviewed, of_audiences.cloned().collect());
        let timeline = Self::read(state, environment, key_of(&reviewed.name), true);
        let (Some(start), Some(timeline)) = (start, timeline) else {
            return Ok(());
        };

        // An edit that cannot be made is refused when the request is prepared.
        timeline.edited(requested.iter()).map_or(Ok(()), |after| {
            timeline.check_start(&start, &after, "requested")
        })
    }

    /// Reads the flag's past only if it has a pending schedule, or the caller `needs_past`.
    fn read(state: &State, environment: &str, key: &str, needs_past: bool) -> Option<Self> {
        let current = Current::of(state, environment, key);
        let pending = state.pending_schedules(environment, key);
        let history = state
            .flag_history(environment, key)
            .filter(|_| needs_past || !pending.is_empty());
        let versions = history
            .iter()
            .flat_map(|history| history.newest_first())
            .filter_map(|version| {
                let flag = Flag {
                    flag_version: version.flag_version,
                    ..version.definition?
                };

                Some(Version {
                    flag,
                    is_scheduled: !version.schedule.is_empty(),
                    time_ms: version.time.as_ref().map_or(0, unix_ms),
                })
            });

        let mut past: Vec<Version> = versions.collect();
        past.reverse();
        Some(Self {
            flag: current.flag?,
            launches: pending
                .iter()
                .map(|schedule| schedule.name.clone())
                .filter(|name| state.is_launch(name))
                .collect(),
            without_rights: pending
                .iter()
                .map(|schedule| schedule.name.clone())
                .filter(|name| state.schedule_lacks_rights(name))
                .collect(),
            highest_rule_number: state.highest_rule_number(environment, key),
            draws: current.draws,
            environment: current.environment,
            now_ms: current.now_ms,
            finished: state.schedules_out_of_order(environment, key),
            pending,
            past,
        })
    }

    /// What a write is planned against, after the schedules that have run so far.
    #[must_use]
    pub fn current(&self) -> Current {
        Current {
            flag: Some(self.flag.clone()),
            draws: self.draws.clone(),
            environment: self.environment.clone(),
            now_ms: self.now_ms,
        }
    }

    pub fn add(&mut self, schedule: Schedule) {
        self.pending.push(schedule);
        self.pending
            .sort_by_key(|schedule| schedule.time.as_ref().map(unix_ms));
    }

    /// Whether anything but a schedule has lowered an audience's share since a version, and it has not recovered.
    fn is_lowered(&self, reviewed: &Flag, version: u64, audience: &[Condition]) -> bool {
        let mut standing = Standing::of(reviewed, audience);
        let mut lowered_from = None;
        for later in self
            .past
            .iter()
            .filter(|later| later.flag.flag_version > version)
        {
            let earlier = std::mem::replace(&mut standing, Standing::of(&later.flag, audience));
            if standing < earlier && !later.is_scheduled {
                lowered_from.get_or_insert(earlier);
            }
            lowered_from.take_if(|from| standing >= *from);
        }
        lowered_from.is_some()
    }

    /// Refuses a start that would undo what others have done since it was `made`: "scheduled" or "requested".
    fn check_start(&self, start: &ScheduleIntent, after: &Flag, made: &str) -> Result<(), String> {
        let reviewed = intent::before(start, &self.flag)?;
        let named = edits(start).flat_map(|edit| parts(&self.flag.rules, audience(edit)));

        for users in named.chain(self.flag.rules.iter().map(|rule| rule.conditions.clone())) {
            let who = || match users.as_slice() {
                [] => "everyone".to_owned(),
                conditions => format!("users where {:.200}", words::conditions(conditions)),
            };

            if Standing::rises(&self.flag, after, &users)
                && self.is_lowered(&reviewed, start.flag_version, &users)
            {
                return Err(match Standing::of(&self.flag, &users) {
                    Standing::Off => turned_off(made),
                    _ => format!(
                        "the share of {} was lowered after this was {made}; if it should still rise, make the change again",
                        who()
                    ),
                });
            }

            let reaches_others = |edit: &Edit| match edit {
                Edit::TurnOn(share) => share.only && !lint::covers(&share.conditions, &users),
                Edit::Restore(_) => true,
                _ => false,
            };

            let is_unreviewed =
                Standing::rises(&by_rules(&reviewed), &by_rules(&self.flag), &users);
            if is_unreviewed
                && edits(start).any(reaches_others)
                && Standing::of(&self.flag, &users) != Standing::of(after, &users)
            {
                return Err(format!(
                    "it would also change the flag for {}, which its review did not show; make the change again",
                    who()
                ));
            }
        }

        Ok(())
    }

    /// The present flag with these edits.
    fn edited<'a>(&self, mut wanted: impl Iterator<Item = &'a Edit>) -> Result<Flag, Status> {
        let past = || self.past.iter().rev().map(|version| version.flag.clone());
        // One edit may return to a split that an earlier edit of the same start has replaced.
        let known = draws::with_present(&self.draws, &self.flag, self.now_ms);
        wanted.try_fold(self.flag.clone(), |flag, edit| {
            edit::apply_drawn(&flag, edit, &known, past())
        })
    }

    fn start(
        &self,
        start: &ScheduleIntent,
        ends: &mut BTreeMap<String, ScheduleIntent>,
    ) -> Result<Flag, String> {
        let mut flag = self
            .edited(edits(start))
            .map_err(|status| reason(&status))?;
        self.check_start(start, &flag, "scheduled")?;
        edit::number_new_rules(&self.flag, &mut flag, self.highest_rule_number);
        for end in ends
            .values_mut()
            .filter(|end| end.change == start.change && !is_active(end))
        {
            *end = intent::end(end, &self.flag);
        }
        Ok(flag)
    }

    /// The changes that began later must not return to what this one gave, so it also ends in what they have stored.
    fn end(
        &self,
        ended: &ScheduleIntent,
        others: &mut BTreeMap<String, ScheduleIntent>,
    ) -> Result<Flag, String> {
        if !is_active(ended) {
            return Ok(self.flag.clone());
        }
        let later: Vec<ScheduleIntent> = others
            .values()
            .filter(|other| other.flag_version > ended.flag_version)
            .cloned()
            .collect();

        let begun_before = |version: u64| {
            Vec::from_iter(
                later
                    .iter()
                    .filter(|other| other.flag_version < version)
                    .flat_map(edits),
            )
        };

        for other in others.values_mut() {
            if other.flag_version > ended.flag_version
                && let Ok(before) = intent::before(other, &self.flag)
            {
                let mut left =
                    intent::take_back(ended, &before, &begun_before(other.flag_version))?;

                // The flag stays on until a later exclusion ends, so that end must not wake the rules of the flag that was off.
                let is_release = edits(ended).any(|edit| matches!(edit, Edit::TurnOn(_)));
                let is_exclusion =
                    edits(other).all(|edit| matches!(edit, Edit::TurnOff(_)) && !is_switch(edit));
                if is_release && is_exclusion && left.disabled && !before.disabled {
                    left = without_dormant_rules(&left);
                }
                intent::return_to(other, &left);
            }

            if !other.absorbed_rules.is_empty()
                && edits(ended).any(|edit| !audience(edit).is_empty())
            {
                let rules = std::mem::take(&mut other.absorbed_rules);
                let absorbed = Flag {
                    rules,
                    default_variant: off_variant(&self.flag).cloned(),
                    ..by_rules(&self.flag)
                };

                let left = intent::take_back(ended, &absorbed, &begun_before(u64::MAX))?;
                other.absorbed_rules = left
                    .rules
                    .iter()
                    .filter(|rule| !(left.disabled || excludes(&left, rule)))
                    .cloned()
                    .collect();
            }
        }

        intent::take_back(ended, &self.flag, &begun_before(u64::MAX))
    }

    /// Whether a change is meant to replace the value that it conflicts with: its author saw that value, or another schedule
    /// wrote it, which the timeline shows as an earlier step.
    fn is_meant_to_replace(&self, change: &ScheduledChange, conflict: &Conflict) -> bool {
        let has_conflict = |version: &&Version| {
            merge::scheduled::merged(&version.flag, change)
                .is_ok_and(|merged| merged.conflicts.contains(conflict))
        };
        let seen_version = change.base.as_ref().map_or(0, |base| base.flag_version);
        let origin = self.past.iter().rev().take_while(has_conflict).last();
        conflict.is_about_one_item()
            && origin.is_some_and(|origin| {
                origin.is_scheduled || origin.flag.flag_version <= seen_version
            })
    }

    /// The flag with a change of its fields, before it is planned. An end also takes back a rule whose share someone has
    /// changed since, but never raises a share that they lowered.
    ///
    /// # Errors
    /// Names the conflicts with other people's edits.
    pub fn merged(&self, change: &ScheduledChange, is_end: bool) -> Result<Flag, String> {
        let mut merged =
            merge::scheduled::merged(&self.flag, change).map_err(|status| reason(&status))?;
        let is_rule = |conflict: &Conflict| {
            matches!(
                conflict,
                Conflict::Changed {
                    item: Item::Rule(_),
                    ..
                }
            )
        };
        if is_end {
            // The rule that it brings back is older than the decrease.
            let overtakes = |conflict: &Conflict| matches!(conflict, Conflict::RuleOvertakes(_));
            merged.conflicts.retain(|conflict| !overtakes(conflict));
        }
        if is_end && merged.conflicts.iter().any(is_rule) {
            merged.conflicts.retain(|conflict| !is_rule(conflict));
            if let Some(written) = &change.base {
                keep_lowered_shares(&mut merged.value, &written.rules, &self.flag);
            }
        }

        // Each check reads the flag's history, and one conflict is enough to fail.
        let is_expected = |conflict: &&Conflict| self.is_meant_to_replace(change, conflict);
        let unexpected = merged.conflicts.iter().skip_while(is_expected).take(1);
        refusal(&Vec::from_iter(unexpected.cloned()))?;
        Ok(merged.value)
    }

    /// The flag after the end of an edit, and a remark on the items that others have changed since. `None` if leaving those
    /// out gives an invalid flag or raises exposure.
    fn end_by_items(
        &self,
        change: &ScheduledChange,
        current: &Current,
    ) -> Option<(Planned, String)> {
        let sides = Sides {
            base: change.base.as_ref().filter(|base| !base.name.is_empty())?,
            edited: change.flag.as_ref()?,
            current: &self.flag,
        };
        let paths = plan::named_paths(change.update_mask.as_ref())?;
        let is_expected = |conflict: &Conflict| self.is_meant_to_replace(change, conflict);
        let mut ended = partial_end::take_back(sides, paths, is_expected)?;
        let lowered = keep_lowered_shares(&mut ended.flag, &sides.base.rules, &self.flag);
        let mut planned = plan::complete_scheduled(ended.flag, change, current).ok()?;

        if !ended.kept.is_empty() {
            planned.check_splits().ok()?;
            planned = planned.checked(current).ok()?;
            let mut after = current.clone();
            after.advance(&planned.stored);
            if partial_end::reaches_more_users(&self.flag, &after.flag?) {
                return None;
            }
        }

        ended.reshared.retain(|rule| !lowered.contains(rule));
        ended.kept.extend(lowered);
        let remark = partial_end::remark(&ended.kept, &ended.reshared);
        Some((planned, remark))
    }

    /// For a schedule that stores fields: a raw edit, or any schedule without an intent. Also returns its remark.
    fn write_fields(
        &self,
        name: &str,
        change: &ScheduledChange,
        current: &Current,
    ) -> Result<(Planned, String), String> {
        let was_reviewed = ["change-", "ask-"]
            .iter()
            .any(|prefix| key_of(name).starts_with(prefix));
        let is_end = was_reviewed && name.ends_with("-end");
        let ends_by_items = featureops_state::changes::is_end(name);
        let by_items = ends_by_items.then(|| self.end_by_items(change, current));
        let (planned, remark) = match by_items.flatten() {
            Some(ended) => ended,
            None => {
                let planned =
                    plan::complete_scheduled(self.merged(change, is_end)?, change, current);
                (planned.map_err(|status| reason(&status))?, String::new())
            }
        };

        let flag = &planned.stored;
        let reviewed = change.flag.clone().unwrap_or_default();
        let serves_by_default = flag.default_variant != self.flag.default_variant
            && flag
                .default_variant
                .as_ref()
                .is_some_and(|default| Some(default) != off_variant(flag));

        if was_reviewed
            && serves_by_default
            && reviewed.prerequisites.is_empty()
            && !flag.prerequisites.is_empty()
        {
            return Err("the flag has gained a prerequisite, and users who fail it would get the new default; make the change again".to_owned());
        }

        let mut ended = change
            .base
            .iter()
            .flat_map(|base| &base.rules)
            .filter(|rule| !reviewed.rules.contains(rule));

        if featureops_state::changes::is_end(name)
            && !flag.disabled
            && differing(flag, &self.flag).is_empty()
            && ended.any(|rule| Standing::rises(&reviewed, flag, &rule.conditions))
        {
            return Err("its rule has been replaced, so its users still have the flag".to_owned());
        }

        Ok((planned, remark))
    }

    /// What a schedule makes of the flag. One that later schedules have passed takes effect as if it had run before them.
    ///
    /// # Errors
    /// Says why the schedule must fail.
    pub fn outcome(&self, schedule: &Schedule) -> Result<Outcome, String> {
        self.caught_up(schedule)
            .unwrap_or_else(|| self.outcome_in_order(schedule))
    }

    /// What a schedule makes of the flag as it is now.
    fn outcome_in_order(&self, schedule: &Schedule) -> Result<Outcome, String> {
        let others = self
            .pending
            .iter()
            .filter(|other| other.name != schedule.name);

        let intents = others.filter_map(|other| Some((other.name.clone(), *other.intent.clone()?)));
        let ends: BTreeMap<_, _> = intents.filter(|(_, intent)| intent.is_end).collect();
        let mut revised = ends.clone();
        let mut remark = String::new();
        let current = self.current();
        let planned = match (&schedule.intent, &schedule.action) {
            _ if self.flag.archived => return Err("the flag is archived".to_owned()),
            (Some(end), Some(Action::Change(_))) if end.is_end => {
                // The rules that return have the buckets that they had.
                plan_whole(&self.end(end, &mut revised)?, Source::Exact, &current)?
            }
            (Some(start), Some(Action::Change(_))) => {
                plan_whole(&self.start(start, &mut revised)?, Source::Written, &current)?
            }
            (None, Some(Action::Change(change))) => {
                let planned;
                (planned, remark) = self.write_fields(&schedule.name, change, &current)?;
                planned
            }
            _ => Planned {
                write: definition::without_log(self.flag.clone()),
                stored: definition::without_log(self.flag.clone()),
                conflicts: Vec::new(),
            },
        };

        if planned.stored.disabled && self.launches.contains(&schedule.name) {
            return Err(turned_off("scheduled"));
        }
        planned
            .check_splits()
            .map_err(|refused| featureops_text::stored::display(&refused.message))?;
        revised
            .values_mut()
            .for_each(|end| note_absorbed_rules(end, &self.flag, &planned.stored));
        revised.retain(|name, end| ends.get(name) != Some(end));
        Ok(Outcome {
            flag: Flag {
                archived: !matches!(schedule.action, Some(Action::Change(_))),
                imported: false,
                ..planned.write
            },
            stored: planned.stored,
            revised,
            remark,
        })
    }

    /// Stops or starts the clocks of the flag's rising ramps now, as the state machine does when the flag is turned off or on.
    fn retime_ramps(&mut self, retimed: fn(&Ramp, i64) -> Ramp) {
        let present = self.flag.clone();
        for (rule, known) in self.flag.rules.iter_mut().zip(&present.rules) {
            if let Some(Serve::Ramp(ramp)) = &mut rule.serve
                && ramp_exposure(&present, known, self.now_ms).may_rise()
            {
                *ramp = retimed(ramp, self.now_ms);
            }
        }
    }

    fn apply(&mut self, mut outcome: Outcome) {
        let mut current = self.current();
        current.advance(&outcome.stored);
        self.draws = current.draws;
        self.flag = Flag {
            archived: outcome.flag.archived,
            imported: self.flag.imported,
            ..current.flag.unwrap_or_default()
        };

        self.flag.flag_version += 1;
        self.highest_rule_number = self
            .highest_rule_number
            .max(highest_rule_number(&self.flag.rules));
        self.past.push(Version {
            flag: self.flag.clone(),
            is_scheduled: true,
            time_ms: self.now_ms,
        });

        for schedule in &mut self.pending {
            schedule.intent = outcome
                .revised
                .remove(&schedule.name)
                .map(Box::new)
                .or(schedule.intent.take());
        }
    }
}

impl Iterator for Timeline {
    type Item = Step;

    fn next(&mut self) -> Option<Step> {
        let schedule = (!self.pending.is_empty()).then(|| self.pending.remove(0))?;
        if self.flag.disabled {
            self.retime_ramps(Ramp::stopped);
        }
        self.now_ms = self.now_ms.max(schedule.time.as_ref().map_or(0, unix_ms));
        let before = self.flag.clone();
        let outcome = if self.without_rights.contains(&schedule.name) {
            Err(LACKS_RIGHTS.to_owned())
        } else {
            self.outcome(&schedule)
        };

        let remark = outcome.iter().map(|done| done.remark.as_str()).collect();
        let failure = outcome.map(|outcome| self.apply(outcome)).err();
        self.note_finished(&schedule, failure.is_none());
        if before.disabled && !self.flag.disabled && self.flag.trip.is_none() {
            self.retime_ramps(Ramp::started);
        }

        Some(Step {
            schedule,
            before,
            after: self.flag.clone(),
            failure,
            remark,
        })
    }
}
