//! How timed ramps waited below feature level 11.
//!
//! A guardrail's pause or a proposed rollback turned a ramp into a split, and stored its rest. A freeze, an outage and
//! the resume of a guarded flag moved its dates.

use featureops_proto::internal::audit::AuditAction;
use featureops_proto::internal::flag::{off_variant, ramp_of};
use featureops_proto::log::FlagRecord;
use featureops_proto::v1::decision::{Action, Status};
use featureops_proto::v1::principal::Kind;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{
    Decision, Flag, GuardAction, GuardProgress, Principal, Ramp, Rule, Split,
};
use featureops_proto::{Collection, Name, timestamp};

use super::levels;
use crate::State;
use crate::apply::{Context, flag_changed, flag_name};
use crate::effect::Effect;
use crate::experiments::allocation::BUCKETS;
use crate::flags::{Change, above};
use crate::guards::{EVIDENCE_LEVEL, GuardPlan, shares};
use crate::state::{Key, key};

/// The system task in whose name a freeze moves ramps.
const AUTHOR: &str = "freeze";
/// Periods that an owner needs to notice missing data and hold a flag.
const NOTICE_PERIODS: i64 = 7;
/// A jump of log time counts as an outage from this many periods, and this many milliseconds, on.
const OUTAGE: (i64, i64) = (5, 10_000);

fn end(progress: &mut GuardProgress) {
    progress.action = 0;
    progress.hold_until_ms = 0;
    progress.held_ms = 0;
    progress.paused_ramps.clear();
    progress.ramps_await_answer = false;
}

/// Stores what is left of newly paused ramps, in place of what their rules had stored.
fn keep_paused(progress: &mut GuardProgress, paused: Vec<Rule>) {
    progress
        .paused_ramps
        .retain(|old| paused.iter().all(|new| new.id != old.id));
    progress.paused_ramps.extend(paused);
}

/// Whether a timed ramp of the flag is paused or has not reached its end.
fn has_unfinished_ramp(record: &FlagRecord, now_ms: i64) -> bool {
    let mut rules = record.definition.iter().flat_map(|flag| &flag.rules);
    let mut progress = record.guard.iter();

    rules.any(|rule| shares::is_growing(rule, now_ms))
        || progress.any(|progress| !progress.paused_ramps.is_empty())
}

/// Whether a timed ramp of the flag will move users anywhere but to control.
fn exposes_more(flag: &Flag, control: &str, now_ms: i64) -> bool {
    flag.rules.iter().any(|rule| {
        let [now, last] =
            [now_ms, i64::MAX].map(|time_ms| shares::weights(flag, rule, control, time_ms));
        now != last && shares::share(&last, control) <= shares::share(&now, control)
    })
}

fn seconds(time: Option<prost_types::Timestamp>) -> i64 {
    time.map_or(0, |time| time.seconds)
}

/// Turns each ramp that grows after `now_ms` into a split at its share then. Returns what is left of those ramps.
fn pause(flag: &mut Flag, control: &str, now_ms: i64) -> Vec<Rule> {
    let before = flag.clone();
    let mut paused = Vec::new();
    for rule in flag
        .rules
        .iter_mut()
        .filter(|rule| shares::is_growing(rule, now_ms))
    {
        let mut variants = shares::weights(&before, rule, control, now_ms);
        let Some(Serve::Ramp(ramp)) = &rule.serve else {
            continue;
        };
        let rest = Ramp {
            start_time: Some(timestamp(
                1_000 * seconds(ramp.start_time).max(now_ms / 1_000),
            )),
            start_basis_points: shares::share(&variants, &ramp.variant).min(BUCKETS),
            ..ramp.clone()
        };

        paused.push(Rule {
            id: rule.id.clone(),
            serve: Some(Serve::Ramp(rest)),
            ..Rule::default()
        });

        variants.retain(|entry| entry.weight_basis_points > 0);
        rule.serve = Some(Serve::Split(Split {
            variants,
            ..Split::default()
        }));
    }

    paused
}

/// A rule's paused ramp, unless the rule's shares have changed since.
fn paused_ramp<'a>(
    flag: &Flag,
    rule: &Rule,
    control: &str,
    paused: &'a [Rule],
) -> Option<&'a Ramp> {
    let paused_rule = paused
        .iter()
        .find(|paused_rule| paused_rule.id == rule.id)?;
    let (Some(Serve::Split(split)), Some(Serve::Ramp(ramp))) = (&rule.serve, &paused_rule.serve)
    else {
        return None;
    };
    let expected = shares::weights(flag, paused_rule, control, 0);
    let is_unchanged = expected.iter().all(|entry| {
        flag.variants.contains_key(&entry.variant)
            && shares::share(&split.variants, &entry.variant) == entry.weight_basis_points
    });
    is_unchanged.then_some(ramp)
}

/// Those of `paused` that can still go on.
pub(crate) fn resumable(flag: &Flag, control: &str, paused: &[Rule]) -> Vec<Rule> {
    let can_resume = |paused_rule: &&Rule| {
        flag.rules.iter().any(|rule| {
            rule.id == paused_rule.id && paused_ramp(flag, rule, control, paused).is_some()
        })
    };
    paused.iter().filter(can_resume).cloned().collect()
}

/// The flag with its paused ramps going on from `start_ms`, at their old pace.
pub(crate) fn resumed(flag: &Flag, control: &str, paused: &[Rule], start_ms: i64) -> Flag {
    let mut after = flag.clone();
    for rule in &mut after.rules {
        let Some(ramp) = paused_ramp(flag, rule, control, paused) else {
            continue;
        };
        let delay = (start_ms / 1_000 - seconds(ramp.start_time)).max(0);
        let [start_time, end_time] = [ramp.start_time, ramp.end_time].map(|time| {
            Some(timestamp(
                seconds(time).saturating_add(delay).saturating_mul(1_000),
            ))
        });
        rule.serve = Some(Serve::Ramp(Ramp {
            start_time,
            end_time,
            ..ramp.clone()
        }));
    }
    after
}

fn safe_variant(flag: &Flag) -> Option<&String> {
    flag.safe_variant.as_ref().or_else(|| off_variant(flag))
}

fn protects(decision: &Decision) -> bool {
    let mut guard = decision.guard.iter();
    decision.action() == Action::Trip || guard.any(|guard| guard.action() > GuardAction::Hold)
}

/// The definition after a guardrail's pause begins or ends. `None` if it stays as it is.
pub(crate) fn after_decision(
    current: &Flag,
    plan: &GuardPlan,
    action: GuardAction,
    now_ms: i64,
) -> Option<Flag> {
    let mut changed = current.clone();
    if action == GuardAction::Hold {
        pause(&mut changed, plan.control(), now_ms);
    } else {
        changed = resumed(current, plan.control(), &plan.progress.paused_ramps, now_ms);
    }
    (changed != *current).then_some(changed)
}

/// A ramp that goes on at `start` from this share, and then takes `duration` seconds.
fn moved(ramp: &Ramp, start_basis_points: u32, start: i64, duration: i64) -> Ramp {
    let [start_time, end_time] = [start, start.saturating_add(duration)]
        .map(|second| Some(timestamp(second.saturating_mul(1_000))));

    Ramp {
        start_time,
        end_time,
        start_basis_points,
        ..ramp.clone()
    }
}

/// A rule's ramp after the freeze, if it would raise exposure before `until`. Both times are in seconds.
fn postponed(flag: &Flag, rule: &Rule, now: i64, until: i64) -> Option<Ramp> {
    let ramp = ramp_of(rule).filter(|ramp| seconds(ramp.start_time) < until)?;
    let duration = seconds(ramp.end_time) - seconds(ramp.start_time).max(now);
    if duration <= 0 {
        return None;
    }

    let safe = safe_variant(flag).map_or("", String::as_str);
    let weights = shares::weights(flag, rule, safe, now.saturating_mul(1_000));
    let [ramped, otherwise] = weights.as_slice() else {
        return None;
    };

    let share = ramped.weight_basis_points;
    let gaining = match ramp.end_basis_points.unwrap_or(BUCKETS).cmp(&share) {
        std::cmp::Ordering::Greater => ramped,
        std::cmp::Ordering::Less => otherwise,
        std::cmp::Ordering::Equal => return None,
    };

    (gaining.variant != safe).then(|| moved(ramp, share, until, duration))
}

impl State {
    /// The numbers of the flag's proposals to take traffic from a harmful variant.
    fn waiting_rollbacks(&self, flag: &Key) -> Vec<u64> {
        self.decisions
            .of_flag(flag)
            .filter(|(_, decision)| decision.status() == Status::Proposed && protects(decision))
            .map(|(number, _)| number)
            .collect()
    }

    /// Stores what is left of the ramps that a guardrail's pause is about to turn into splits.
    pub(crate) fn store_paused_ramps(&mut self, flag: &Key, control: &str, now_ms: i64) {
        if let Some(record) = self.flag_mut(flag)
            && let Some(mut stopped) = record.definition.clone()
        {
            let paused = pause(&mut stopped, control, now_ms);
            keep_paused(record.guard.get_or_insert_default(), paused);
        }
    }

    /// Ends a hold and lets its paused ramps go on.
    pub(crate) fn end_hold_with_ramps(
        &mut self,
        ctx: &Context,
        flag: &Key,
        decision: &str,
        effects: &mut Vec<Effect>,
    ) {
        let plan = self
            .guard_plan(&flag.0, &flag.1)
            .filter(|plan| plan.progress.action() <= GuardAction::Hold);
        let (Some(plan), Some(record)) = (plan, self.flag_mut(flag)) else {
            return;
        };
        record.guard.iter_mut().for_each(end);
        let resumed = record
            .definition
            .as_ref()
            .map(|old| resumed(old, plan.control(), &plan.progress.paused_ramps, ctx.now_ms));
        if resumed != record.definition {
            self.define(flag, resumed);
            self.change_flag(ctx, flag, Change::Set, decision);
        }

        effects.push(flag_changed(flag));
    }

    /// Pauses the timed ramps of every flag whose proposed rollback waits for a person, and lets them go on afterwards.
    pub(crate) fn hold_ramps_for_rollbacks(&mut self, ctx: &Context, effects: &mut Vec<Effect>) {
        if self.feature_level() < levels::LASTING_GUARDS {
            return;
        }
        let ramping: Vec<Key> = self
            .flags
            .iter()
            .filter(|(_, record)| !record.archived && record.trip.is_none())
            .filter(|(_, record)| has_unfinished_ramp(record, ctx.now_ms))
            .map(|(flag, _)| flag.clone())
            .collect();

        for flag in ramping {
            let detail = match self.waiting_rollbacks(&flag).first() {
                Some(number) => self
                    .pause_ramps_for(ctx, &flag, *number, effects)
                    .then(|| format!("its ramp waits for the answer to decision {number}")),
                None => self
                    .resume_answered_ramps(ctx, &flag, effects)
                    .then(|| "its ramp goes on, because no rollback waits".to_owned()),
            };
            if let Some(detail) = detail {
                let name = flag_name(&flag);
                self.record(
                    ctx,
                    AuditAction::FlagSet,
                    name,
                    detail,
                    String::new(),
                    effects,
                );
            }
        }
    }

    /// Pauses a flag's ramps as a guardrail's hold does, because of a proposal. Returns whether it paused any.
    fn pause_ramps_for(
        &mut self,
        ctx: &Context,
        flag: &Key,
        proposal: u64,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let definition = self
            .flags
            .get(flag)
            .and_then(|record| record.definition.clone());
        let (Some(plan), Some(mut stopped)) = (self.guard_plan(&flag.0, &flag.1), definition)
        else {
            return false;
        };
        if !exposes_more(&stopped, plan.control(), ctx.now_ms) {
            return false;
        }

        let paused = pause(&mut stopped, plan.control(), ctx.now_ms);
        if paused.is_empty() {
            return false;
        }
        if let Some(record) = self.flag_mut(flag) {
            let progress = record.guard.get_or_insert_default();
            progress.ramps_await_answer = true;
            keep_paused(progress, paused);
        }

        let decision = Name::format(&flag.0, Collection::Decisions, proposal);
        self.define(flag, Some(stopped));
        self.change_flag(ctx, flag, Change::Set, &decision);
        effects.push(flag_changed(flag));
        true
    }

    /// Lets paused ramps go on, unless the flag's guardrails hold them too. Returns whether any went on.
    fn resume_answered_ramps(
        &mut self,
        ctx: &Context,
        flag: &Key,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let version = |state: &Self| state.flags.get(flag).map(|record| record.flag_version);
        let before = version(self);
        let progress = self
            .flags
            .get(flag)
            .and_then(|record| record.guard.as_ref());
        let Some(progress) = progress.filter(|progress| !progress.paused_ramps.is_empty()) else {
            return false;
        };

        // The resume of a kill switch leaves paused ramps to the flag's owner, which a flag without guardrails lacks.
        let is_released = progress.ramps_await_answer
            || self
                .guard_plan(&flag.0, &flag.1)
                .is_some_and(|plan| plan.rules.is_empty());
        if is_released && self.guard_hold_ms(flag) == 0 {
            self.end_hold_with_ramps(ctx, flag, "", effects);
        }
        version(self) != before
    }

    /// No guardrail watched while the cluster was down, so guarded rollouts go on from where they were, once data can be back.
    pub(crate) fn postpone_after_outage(
        &mut self,
        ctx: &Context,
        before_ms: i64,
        effects: &mut Vec<Effect>,
    ) {
        let gap_ms = ctx.now_ms - before_ms;
        if self.feature_level() < EVIDENCE_LEVEL || before_ms == 0 || gap_ms < OUTAGE.1 {
            return;
        }
        let period_ms = self.telemetry_period_ms();
        let start_ms = ctx.now_ms.saturating_add(NOTICE_PERIODS * period_ms);
        if gap_ms < OUTAGE.0 * period_ms {
            return;
        }

        for flag in self.guarded_flags() {
            let has_rollout = self
                .flags
                .get(&flag)
                .is_some_and(|record| crate::guards::rollouts::active(record).is_some());

            if (has_rollout || self.schedules.pending_of(&flag) > 0)
                && let Some(record) = self.flag_mut(&flag)
            {
                let progress = record.guard.get_or_insert_default();
                progress.hold_until_ms = progress.hold_until_ms.max(start_ms);
            }

            // A tripped flag's ramps are postponed when it is resumed.
            let is_tripped = self
                .flags
                .get(&flag)
                .is_some_and(|record| record.trip.is_some());

            if !is_tripped && self.postpone_ramps(ctx, &flag, before_ms, start_ms, "", effects) {
                let detail = format!(
                    "its ramp is postponed, because no guardrail watched it for {} s",
                    gap_ms / 1_000
                );

                self.record(
                    ctx,
                    AuditAction::FlagSet,
                    flag_name(&flag),
                    detail,
                    String::new(),
                    effects,
                );
            }
        }
    }

    /// Makes a guarded flag's timed ramps stand still between two times. Returns whether that changed any.
    pub(crate) fn postpone_ramps(
        &mut self,
        ctx: &Context,
        flag: &Key,
        from_ms: i64,
        until_ms: i64,
        decision: &str,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let plan = self
            .guard_plan(&flag.0, &flag.1)
            .filter(|plan| !plan.rules.is_empty() && self.feature_level() >= EVIDENCE_LEVEL);
        let (Some(plan), Some(before)) = (
            plan,
            self.flags
                .get(flag)
                .and_then(|record| record.definition.as_ref()),
        ) else {
            return false;
        };

        let mut stopped = before.clone();
        let paused = pause(&mut stopped, plan.control(), from_ms);
        let after = resumed(&stopped, plan.control(), &paused, until_ms);
        if after == *before {
            return false;
        }
        self.define(flag, Some(after));
        self.change_flag(ctx, flag, Change::Set, decision);
        effects.push(flag_changed(flag));
        true
    }

    /// Makes the timed ramps of every frozen environment stand still until its freeze ends.
    pub(crate) fn freeze_ramps(&mut self, ctx: &Context, effects: &mut Vec<Effect>) {
        if self.feature_level() < levels::APPROVAL_BY_EFFECT {
            return;
        }
        let frozen: Vec<(String, i64)> = self
            .oversight
            .keys()
            .filter_map(|environment| Some((environment.clone(), self.frozen_until(environment)?)))
            .collect();

        for (environment, until_ms) in frozen {
            let until = until_ms.saturating_add(999) / 1_000;
            let ramps = self.moved_ramps(&environment, |_, flag, rule| {
                postponed(flag, rule, ctx.now_ms / 1_000, until)
            });
            self.write_ramps(ctx, ramps, "its ramp waits for the freeze to end", effects);
        }
    }

    /// Lets the ramps that a freeze has postponed go on earlier, after that freeze was shortened or removed.
    pub(crate) fn thaw_ramps(
        &mut self,
        ctx: &Context,
        environment: &str,
        effects: &mut Vec<Effect>,
    ) {
        if self.feature_level() < levels::APPROVAL_BY_EFFECT {
            return;
        }
        let free_ms = self.frozen_until(environment).unwrap_or(ctx.now_ms);
        let free = free_ms.saturating_add(999) / 1_000;

        let ramps = self.moved_ramps(environment, |id, _, rule| {
            let ramp = ramp_of(rule).filter(|ramp| seconds(ramp.start_time) > free)?;
            let start = self.start_before_freezes(id, rule)?.max(free);
            let duration = seconds(ramp.end_time) - seconds(ramp.start_time);
            Some(moved(ramp, ramp.start_basis_points, start, duration))
        });
        self.write_ramps(
            ctx,
            ramps,
            "its ramp goes on earlier, because the freeze does not last as planned",
            effects,
        );
    }

    /// When a rule's ramp was to start, in seconds. `None` unless a freeze was the last to move it.
    pub(crate) fn start_before_freezes(&self, flag: &Key, rule: &Rule) -> Option<i64> {
        let history = self.history(flag);
        let mut later = ramp_of(rule)?.clone();
        let mut is_later_by_freeze = false;
        let mut start = None;

        for version in history.newest_first() {
            let Some(definition) = &version.definition else {
                continue;
            };
            let earlier = definition.rules.iter().find(|old| old.id == rule.id);
            let Some(earlier) = earlier.and_then(ramp_of) else {
                break;
            };
            if *earlier != later {
                if !is_later_by_freeze {
                    break;
                }
                start = Some(seconds(earlier.start_time));
                later.clone_from(earlier);
            }

            is_later_by_freeze = version
                .principal
                .as_ref()
                .is_some_and(|author| author.kind() == Kind::System && author.id == AUTHOR);
        }

        start
    }

    /// The new definitions of the flags that have a rule for which `move_ramp` returns another ramp.
    fn moved_ramps(
        &self,
        environment: &str,
        move_ramp: impl Fn(&Key, &Flag, &Rule) -> Option<Ramp>,
    ) -> Vec<(Key, Flag)> {
        let mut changed = Vec::new();
        for record in above(&self.flags, environment, "").filter(|record| !record.archived) {
            let has_ramp = |flag: &&Flag| flag.rules.iter().any(|rule| ramp_of(rule).is_some());
            let Some(before) = record.definition.as_ref().filter(has_ramp) else {
                continue;
            };

            let id = key(environment, &record.flag);
            let mut after = None;
            for (at, rule) in before.rules.iter().enumerate() {
                let ramp = move_ramp(&id, before, rule).filter(|ramp| Some(ramp) != ramp_of(rule));
                if let Some(ramp) = ramp
                    && let Some(written) = after
                        .get_or_insert_with(|| before.clone())
                        .rules
                        .get_mut(at)
                {
                    written.serve = Some(Serve::Ramp(ramp));
                }
            }

            changed.extend(after.map(|definition| (id, definition)));
        }

        changed
    }

    fn write_ramps(
        &mut self,
        ctx: &Context,
        definitions: Vec<(Key, Flag)>,
        detail: &str,
        effects: &mut Vec<Effect>,
    ) {
        let principal = Principal {
            kind: Kind::System.into(),
            id: AUTHOR.to_owned(),
            verified: true,
        };
        let ctx = Context {
            principal,
            ..ctx.clone()
        };

        for (flag, definition) in definitions {
            self.define(&flag, Some(definition));
            self.change_flag(&ctx, &flag, Change::Set, "");
            effects.push(flag_changed(&flag));
            self.record(
                &ctx,
                AuditAction::FlagSet,
                flag_name(&flag),
                detail.to_owned(),
                String::new(),
                effects,
            );
        }
    }
}
