//! Stops and starts the clocks of timed ramps, rollouts' stages and experiments' steps.
//!
//! One pass follows each entry. It asks the gate whether a mover is blocked now, and knows nothing of the reason. So
//! overlapping holds count once, and a clock starts when the last of them ends, however that happens.
//!
//! ```text
//!   share                ╭──── as planned    ╭──── delayed by the length of the hold
//!     │                ╱                   ╱
//!     │          ╱───────────────────────╯
//!     └────╯─────┴───────────────────────┴──────> time
//!              stop                    start
//! ```
//!
//! Evaluators compute a ramp from their own clocks, also while the cluster is down. So the start of the next freeze is
//! stored as a stop ahead of time. A start is never stored ahead, because any hold can come to last longer.
//!
//! A ramp that leaves the rules keeps its clock in the flag's record, where the pass goes on stopping and starting it. So it has
//! gained nothing from a hold when an end, a revert or a file brings it back.

use featureops_proto::internal::audit::AuditAction;
use featureops_proto::internal::flag::{keep_clocks, ramp_of};
use featureops_proto::log::entry::Command;
use featureops_proto::log::{ExperimentRecord, FlagRecord, ScheduleRecord, StageClock};
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Flag, Guard, Principal, Ramp, Rule, principal};
use featureops_proto::{timestamp, unix_ms};
use featureops_rules::ramp_exposure;

use super::{ActiveHold, Hold, Mover, blocks};
use crate::State;
use crate::apply::{Context, flag_changed, flag_name};
use crate::effect::Effect;
use crate::experiments::allocation::BUCKETS;
use crate::experiments::ramps::step_ms;
use crate::flags::Change;
use crate::flags::schedules::{self, flag_of};
use crate::flags::stages::{ON_TIME_MS, change_of, ends_a_change};
use crate::guards::{rollouts, shares};
use crate::state::{Key, key};
use crate::store::parse_record_name;

/// Up to this length, evaluators accept a ramp between any two shares. They accept a longer one if each basis point
/// takes a whole number of seconds, and at most this many.
const ANY_SHARES_SECONDS: i64 = i32::MAX as i64 / BUCKETS as i64;
/// The ramps outside its rules whose clocks a flag keeps.
const MAX_ABSENT_RAMPS: usize = 64;

/// The present stage of a flag's rollout, or step of its experiment.
#[derive(Clone, Copy)]
struct Stage {
    mover: Mover,
    start_ms: i64,
    length_ms: i64,
}

/// Whether a command can begin or end a hold. Most of the frequent ones cannot.
pub(crate) fn may_change_holds(command: &Command) -> bool {
    match command {
        Command::PutRecord(put) => parse_record_name::<Guard>(&put.name).is_ok(),
        Command::PutBlobChunk(_) | Command::AddAggregates(_) => false,
        _ => true,
    }
}

/// Whether the flag has a timed ramp that has not reached its final share by this time.
pub(crate) fn has_unfinished_ramp(record: &FlagRecord, time_ms: i64) -> bool {
    let mut rules = record.definition.iter().flat_map(|flag| &flag.rules);
    rules.any(|rule| shares::is_growing(rule, time_ms))
}

/// Whether the pass may have work on the flag at this time or later, unless the flag changes.
pub(crate) fn has_clock(record: &FlagRecord, time_ms: i64) -> bool {
    let has_ramp = has_unfinished_ramp(record, time_ms) || !record.absent_ramps.is_empty();
    record.experiment != 0
        || record.stage_clock.is_some()
        || rollouts::active(record).is_some()
        || (has_ramp && !is_shelved(record, time_ms))
}

/// Whether the flag's ramps stand under a hold that only a change of the flag ends. It may stay so for years.
fn is_shelved(record: &FlagRecord, time_ms: i64) -> bool {
    record.definition.as_ref().is_some_and(|flag| {
        let is_switched_off = record.archived || record.trip.is_some() || flag.disabled;
        let mut ramps = flag
            .rules
            .iter()
            .filter_map(ramp_of)
            .chain(&record.absent_ramps);
        is_switched_off && ramps.all(|ramp| ramp.is_over(time_ms) || ramp.is_stopped(time_ms))
    })
}

/// How long holds that have ended took from the flag's stage or step, which began at `start_ms`.
pub(crate) fn delay_ms(record: &FlagRecord, start_ms: i64) -> i64 {
    record
        .stage_clock
        .filter(|clock| clock.stage_ms == start_ms)
        .map_or(0, |clock| clock.delay_ms)
}

fn change_unfinished_ramps(rules: &mut [Rule], time_ms: i64, change: impl Fn(&Ramp) -> Ramp) {
    for rule in rules {
        if let Some(Serve::Ramp(ramp)) = &mut rule.serve
            && !ramp.is_over(time_ms)
        {
            *ramp = change(ramp);
        }
    }
}

/// The flag as it would be if no hold kept its ramps from going on at this time.
pub(crate) fn with_started_ramps(mut flag: Flag, time_ms: i64) -> Flag {
    change_unfinished_ramps(&mut flag.rules, time_ms, |ramp| ramp.started(time_ms));
    flag
}

/// Stops the ramps in rules that are kept for an undo, so that they come back with the share that they have now.
pub(crate) fn stop_ramps(rules: &mut [Rule], now_ms: i64) {
    change_unfinished_ramps(rules, now_ms, |ramp| ramp.stopped(now_ms));
}

/// The ramp going on at its pace from another share, which it serves until `start_ms`.
pub(crate) fn continued_from(ramp: &Ramp, share: u32, start_ms: i64) -> Ramp {
    let last = ramp.end_basis_points.unwrap_or(BUCKETS);
    let [rise, whole_rise] =
        [share, ramp.start_basis_points].map(|first| i64::from(last.saturating_sub(first).max(1)));
    let [start, end] =
        [ramp.start_time, ramp.end_time].map(|time| time.map_or(0, |time| time.seconds));

    let mut seconds = (end.saturating_sub(start).saturating_mul(rise) / whole_rise).max(1);
    if seconds > ANY_SHARES_SECONDS {
        seconds = (seconds.saturating_add(rise / 2) / rise).min(ANY_SHARES_SECONDS) * rise;
    }

    let start_ms = start_ms / 1_000 * 1_000;
    Ramp {
        start_time: Some(timestamp(start_ms)),
        end_time: Some(timestamp(start_ms.saturating_add(seconds * 1_000))),
        start_basis_points: share,
        clock: None,
        ..ramp.clone()
    }
}

/// Turns the splits that a guardrail's reduction has made of unfinished ramps into ramps again, from their new shares.
pub(crate) fn keep_reduced_ramps(before: &Flag, reduced: &mut Flag, control: &str, now_ms: i64) {
    for (old, new) in before.rules.iter().zip(&mut reduced.rules) {
        let weights = shares::weights(before, old, control, now_ms);
        let (Some(ramp), Some(Serve::Split(split)), [growing, shrinking]) =
            (ramp_of(old), &new.serve, weights.as_slice())
        else {
            continue;
        };

        let share = shares::share(&split.variants, &growing.variant);
        let rest = shares::share(&split.variants, &shrinking.variant);
        let can_go_on = !ramp.is_over(now_ms)
            && share.saturating_add(rest) == BUCKETS
            && share < ramp.end_basis_points.unwrap_or(BUCKETS);
        if !can_go_on {
            continue;
        }

        let kept = if share == growing.weight_basis_points {
            ramp.clone()
        } else {
            continued_from(ramp, share, now_ms)
        };
        new.serve = Some(Serve::Ramp(kept));
    }
}

/// The ramp with the clock that it must have, if it may run until `stop_ms`.
fn timed(ramp: &Ramp, stop_ms: Option<i64>, now_ms: i64) -> Ramp {
    let going = ramp.started(now_ms);
    match stop_ms {
        Some(stop_ms) if stop_ms <= now_ms => ramp.stopped(stop_ms),
        Some(stop_ms) if !going.is_over(stop_ms) => going.stopped(stop_ms),
        _ => going,
    }
}

impl State {
    /// Stops each clock whose mover the gate blocks now, and starts the others.
    pub(crate) fn run_clocks(&mut self, effects: &mut Vec<Effect>) {
        let now_ms = self.log_time_ms();
        let mut flags = std::mem::take(&mut self.clocked);
        flags.retain(|flag| {
            self.run_clocks_of(flag, now_ms, effects);
            self.flags
                .get(flag)
                .is_some_and(|record| has_clock(record, now_ms))
        });
        self.clocked = flags;
    }

    /// The pass for one flag. If it is blocked, it has been since `since_ms`.
    pub(crate) fn run_clocks_of(&mut self, flag: &Key, since_ms: i64, effects: &mut Vec<Effect>) {
        if let Some(rules) = self.retimed_rules(flag, since_ms) {
            self.write_ramp_clocks(flag, rules, effects);
        }
        self.run_absent_clocks(flag, since_ms);
        self.run_stage_clock(flag, since_ms);
    }

    /// Gives the ramps of a flag's next definition the clocks that they have, and keeps those of the ramps that it drops.
    pub(crate) fn carry_clocks(&mut self, flag: &Key, new: &mut Flag) {
        let Some(record) = self.flags.get(flag) else {
            return;
        };
        let Some(present) = &record.definition else {
            return;
        };

        // An undo brings a clock of its own, which may be further behind.
        let now_ms = self.log_time_ms();
        for rule in &mut new.rules {
            if let Some(Serve::Ramp(ramp)) = &mut rule.serve
                && let Some(absent) = record.absent_ramps.iter().find(|old| old.starts_like(ramp))
                && absent.clock_second(now_ms) < ramp.clock_second(now_ms)
            {
                ramp.clock = absent.clock;
            }
        }
        keep_clocks(new, present);
        if self.is_below_current_level() {
            return;
        }

        let is_absent = |ramp: &&Ramp| {
            let mut kept = new.rules.iter().filter_map(ramp_of);
            !ramp.is_over(now_ms) && kept.all(|other| !other.starts_like(ramp))
        };
        let absent = present
            .rules
            .iter()
            .filter_map(ramp_of)
            .chain(&record.absent_ramps)
            .filter(is_absent)
            .cloned()
            .collect();
        self.store_absent_ramps(flag, absent);
    }

    /// Gives the new rising ramps of a late schedule the clocks of ramps that have stood still since its time.
    /// The write that follows takes them over, as it does for a ramp that comes back.
    pub(crate) fn delay_scheduled_ramps(&mut self, schedule: &ScheduleRecord, written: &Flag) {
        let due_ms = schedules::time_ms(schedule);
        let now_ms = self.log_time_ms();
        if self.is_below_current_level() || ends_a_change(schedule) || now_ms - due_ms <= ON_TIME_MS
        {
            return;
        }
        let flag = flag_of(schedule);
        let Some(record) = self.flags.get(&flag) else {
            return;
        };
        let planned = change_of(schedule).and_then(|change| change.flag.as_ref());
        let Some((present, planned)) = record.definition.as_ref().zip(planned) else {
            return;
        };

        let is_new = |ramp: &&Ramp| {
            let in_rules = present.rules.iter().filter_map(ramp_of);
            let mut known = in_rules.chain(&record.absent_ramps);
            !ramp.is_over(due_ms) && known.all(|other| !other.starts_like(ramp))
        };
        let absent = planned
            .rules
            .iter()
            .filter(|rule| ramp_exposure(written, rule, due_ms).may_rise())
            .filter_map(ramp_of)
            .filter(is_new)
            .map(|ramp| ramp.stopped(due_ms).started(now_ms))
            .chain(record.absent_ramps.iter().cloned())
            .collect();
        self.store_absent_ramps(&flag, absent);
    }

    /// The pass for the ramps that have left a flag's rules. One that is over could gain nothing any more, and is forgotten.
    fn run_absent_clocks(&mut self, flag: &Key, since_ms: i64) {
        let stored = self.flags.get(flag);
        let Some(record) = stored.filter(|record| !record.absent_ramps.is_empty()) else {
            return;
        };
        let Some(definition) = &record.definition else {
            return;
        };

        let stop_ms = self.stop_ms(flag, Mover::Ramp, since_ms);
        let retimed = |ramp: &Ramp| {
            let rule = Rule {
                serve: Some(Serve::Ramp(ramp.clone())),
                ..Rule::default()
            };
            let is_increase = |_: &i64| ramp_exposure(definition, &rule, since_ms).may_rise();
            timed(ramp, stop_ms.filter(is_increase), self.log_time_ms())
        };
        let unfinished = record
            .absent_ramps
            .iter()
            .filter(|ramp| !ramp.is_over(since_ms));
        let absent = unfinished.map(retimed).collect();
        self.store_absent_ramps(flag, absent);
    }

    /// Keeps the first of `absent`, and counts those that do not fit.
    fn store_absent_ramps(&mut self, flag: &Key, mut absent: Vec<Ramp>) {
        if absent.len() > MAX_ABSENT_RAMPS
            && let Some(record) = self.flag_mut(flag)
        {
            let total = record.forgotten.get_or_insert_default();
            total.ramp_clocks += (absent.len() - MAX_ABSENT_RAMPS) as u64;
            absent.truncate(MAX_ABSENT_RAMPS);
        }

        let stored = self.flags.get(flag);
        if stored.is_some_and(|record| record.absent_ramps != absent)
            && let Some(record) = self.flag_mut(flag)
        {
            record.absent_ramps = absent;
        }
    }

    /// From when the gate blocks a mover: `since_ms` if it does now, or else the start of the next freeze.
    fn stop_ms(&self, flag: &Key, mover: Mover, since_ms: i64) -> Option<i64> {
        if self.is_blocked(flag, mover) {
            return Some(since_ms);
        }
        if !blocks(Hold::Freeze, mover) {
            return None;
        }

        let oversight = self.oversight.get(&flag.0)?.definition.as_ref()?;
        oversight
            .freezes
            .iter()
            .filter_map(|window| window.start.as_ref().map(unix_ms))
            .filter(|start_ms| *start_ms > self.log_time_ms())
            .min()
    }

    /// The flag's rules with the clocks that their ramps must have. `None` if they have them.
    fn retimed_rules(&self, flag: &Key, since_ms: i64) -> Option<Vec<Rule>> {
        let record = self.flags.get(flag)?;
        if !has_unfinished_ramp(record, since_ms) {
            return None;
        }
        let definition = record.definition.as_ref()?;
        let stop_ms = self.stop_ms(flag, Mover::Ramp, since_ms);
        let mut ramps = definition.rules.iter().filter_map(ramp_of);
        if stop_ms.is_none() && ramps.all(|ramp| ramp.stop_second().is_none()) {
            return None;
        }

        let mut rules = definition.rules.clone();
        for (rule, present) in rules.iter_mut().zip(&definition.rules) {
            if let Some(Serve::Ramp(ramp)) = &mut rule.serve
                && !ramp.is_over(since_ms)
            {
                // No hold stops a decrease.
                let is_increase = ramp_exposure(definition, present, since_ms).may_rise();
                let ramp_stop_ms = if is_increase { stop_ms } else { None };
                *ramp = timed(ramp, ramp_stop_ms, self.log_time_ms());
            }
        }

        (rules != definition.rules).then_some(rules)
    }

    /// Stores new clocks. That is no edit, so the flag's etag stays, and with it every pending request and schedule.
    fn write_ramp_clocks(&mut self, flag: &Key, rules: Vec<Rule>, effects: &mut Vec<Effect>) {
        let detail = self.what_ramps_do(flag, &rules);
        let Some(record) = self.flag_mut(flag) else {
            return;
        };
        record.definition.get_or_insert_default().rules = rules;
        let definition_version = record.definition_version;
        effects.push(flag_changed(flag));
        if self.amend_newest_version(flag) {
            return;
        }

        let ctx = Context {
            position: self.position,
            now_ms: self.log_time_ms(),
            principal: Principal {
                kind: principal::Kind::System.into(),
                id: "clock".to_owned(),
                verified: true,
            },
            owner: None,
            is_scheduled: false,
        };
        self.change_flag(&ctx, flag, Change::Set, "");
        if let Some(record) = self.flag_mut(flag) {
            record.definition_version = definition_version;
        }

        self.record(
            &ctx,
            AuditAction::FlagSet,
            flag_name(flag),
            detail.to_owned(),
            String::new(),
            effects,
        );
    }

    /// What the audit record says of a flag's new clocks.
    fn what_ramps_do(&self, flag: &Key, rules: &[Rule]) -> &'static str {
        let mut ramps = rules.iter().filter_map(ramp_of);
        if ramps.all(|ramp| ramp.stop_second().is_none()) {
            return "its ramp goes on, because nothing holds it";
        }

        let holds = self.holds_against(&flag.0, &flag.1, Mover::Ramp);
        let is_timed = holds
            .first()
            .is_some_and(|active| active.until_ms().is_some());
        match holds.first().map(|active| active.hold) {
            None => "its ramp goes on until the next freeze",
            Some(Hold::Archived | Hold::Off) => "its ramp waits for the flag to be turned on",
            Some(Hold::KillSwitch | Hold::Rollback) => "its ramp waits for the flag to be resumed",
            Some(Hold::Reduction | Hold::StepBack | Hold::Pause | Hold::LeftPause) => {
                "its ramp waits, because a guardrail has paused increases"
            }
            Some(Hold::Blindness) if is_timed => "its ramp waits, because no guardrail watched it",
            Some(Hold::Blindness) => "its ramp waits, because a guardrail lacks data",
            Some(Hold::Proposal) => "its ramp waits for the answer to a proposal",
            Some(Hold::Restore | Hold::Freeze) => "its ramp waits for the freeze to end",
            Some(Hold::Prerequisite) => "its ramp waits for a prerequisite",
            Some(Hold::Dependent) => "its ramp waits, because a flag that depends on it is held",
        }
    }

    /// A flag has at most one rollout or experiment.
    fn stage_of(&self, record: &FlagRecord) -> Option<Stage> {
        if let Some(rollout) = rollouts::active(record) {
            return Some(Stage {
                mover: Mover::Stage,
                start_ms: rollout.stage_time.as_ref().map_or(0, unix_ms),
                length_ms: i64::from(rollouts::stage_seconds(rollout)) * 1_000,
            });
        }

        let experiment = self.experiments.get(&record.experiment)?;
        Some(Stage {
            mover: Mover::Step,
            start_ms: experiment.allocated_ms,
            length_ms: step_ms(experiment)?,
        })
    }

    /// The clock that a stage must have. A hold that begins after the stage has had its time does not lengthen it.
    fn retimed_stage(&self, flag: &Key, record: &FlagRecord, since_ms: i64) -> Option<StageClock> {
        let now_ms = self.log_time_ms();
        let stage = self.stage_of(record)?;
        let stood_since_ms = record
            .stage_clock
            .filter(|clock| clock.stage_ms == stage.start_ms)
            .map(|clock| clock.stop_ms)
            .filter(|stop_ms| (1..=now_ms).contains(stop_ms));

        let mut clock = StageClock {
            stage_ms: stage.start_ms,
            stop_ms: 0,
            delay_ms: delay_ms(record, stage.start_ms),
        };
        let planned_end_ms = stage.start_ms.saturating_add(stage.length_ms);
        let has_time_left = stood_since_ms.is_some() || since_ms - clock.delay_ms < planned_end_ms;
        let stop_ms = if has_time_left {
            self.stop_ms(flag, stage.mover, since_ms)
        } else {
            None
        };

        if stop_ms.is_some_and(|stop_ms| stop_ms <= now_ms) {
            let first_ms = stood_since_ms.map_or(since_ms, |stood_ms| stood_ms.min(since_ms));
            // A stop in the past takes back no more time than the stage has had.
            clock.stop_ms = first_ms.max(stage.start_ms + clock.delay_ms);
        } else {
            clock.delay_ms += stood_since_ms.map_or(0, |stood_ms| now_ms - stood_ms);
            clock.stop_ms = stop_ms
                .filter(|stop_ms| stop_ms - clock.delay_ms < planned_end_ms)
                .unwrap_or(0);
        }

        (clock.stop_ms != 0 || clock.delay_ms != 0).then_some(clock)
    }

    /// The pass for a flag's stage or step alone.
    pub(crate) fn run_stage_clock(&mut self, flag: &Key, since_ms: i64) {
        let Some(record) = self.flags.get(flag) else {
            return;
        };
        let clock = self.retimed_stage(flag, record, since_ms);
        if clock == record.stage_clock {
            return;
        }

        let experiment = record.experiment;
        if let Some(record) = self.flag_mut(flag) {
            record.stage_clock = clock;
        }
        self.mark_dirty(experiment);
    }

    /// How much the holds in force, or else the next freeze, will add to the time of a rollout's stage.
    /// A hold without a known end counts until now.
    #[must_use]
    pub fn coming_stage_delay_ms(&self, environment: &str, flag: &str) -> i64 {
        let stop_ms = self
            .flag_record(environment, flag)
            .and_then(|record| record.stage_clock)
            .map_or(0, |clock| clock.stop_ms);
        if stop_ms == 0 {
            return 0;
        }

        let from_ms = stop_ms.max(self.log_time_ms());
        let mut holds = self.holds_against(environment, flag, Mover::Stage);
        holds.extend(self.freeze_at(environment, from_ms));
        let ends_ms = holds.iter().filter_map(ActiveHold::until_ms);
        ends_ms.fold(from_ms, i64::max) - stop_ms
    }

    /// From when the present step of an experiment counts its time: its start, moved by the holds that have ended.
    pub(crate) fn step_start_ms(&self, experiment: &ExperimentRecord) -> i64 {
        let held_ms = experiment
            .definition
            .as_ref()
            .and_then(|definition| {
                self.flags
                    .get(&key(&experiment.environment, &definition.flag))
            })
            .filter(|record| record.experiment == experiment.number)
            .map_or(0, |record| delay_ms(record, experiment.allocated_ms));
        experiment.allocated_ms.saturating_add(held_ms)
    }
}
