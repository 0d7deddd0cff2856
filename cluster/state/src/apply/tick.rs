//! Applies the leader's clock tick, which moves log time forward.
//!
//! Outcomes that waited too long for their exposure expire, and idle producers are forgotten.
//! The sums of each changed experiment are frozen, so that a decision can name the exact data that it used.

use std::collections::VecDeque;
use std::sync::Arc;

use featureops_proto::internal::audit::AuditAction;
use featureops_proto::log::{ExperimentRecord, Tick};
use featureops_proto::v1::{Principal, Verdict, principal};

use super::Context;
use crate::State;
use crate::effect::Effect;
use crate::state::{Frozen, Key, key};

/// How many frozen copies of an experiment's sums are kept, because a decision in flight may rest on an earlier
/// one.
const FREEZES: usize = 4;
/// How long an experiment's actor waits after one decision before it considers the next.
const PACE_MS: i64 = 1_500;
/// An event waits for a while if its user is not enrolled yet. One clock tick discards at most this many of the events
/// that have waited too long.
const EXPIRED_A_TICK: usize = 65_536;

impl State {
    pub(super) fn tick(&mut self, tick: &Tick, effects: &mut Vec<Effect>) {
        let before = self.clock.now_ms();
        let moved = self.clock.advance(tick.now_ms);
        let now_ms = self.clock.now_ms();
        if moved {
            self.time_moved(tick, before, effects);
        }
        // Also when time stands, as it does after a start with a clock that is behind: a guardrail waits for no clock.
        self.tune_results();
        self.sweep_client_hashes();
        self.freeze(before, now_ms, effects);
    }

    fn time_moved(&mut self, tick: &Tick, before: i64, effects: &mut Vec<Effect>) {
        let now_ms = self.clock.now_ms();
        effects.push(Effect::Ticked {
            log_time_ms: now_ms,
        });
        let system = |id: &str| Context {
            position: self.position,
            now_ms,
            principal: Principal {
                kind: principal::Kind::System as i32,
                id: id.to_owned(),
                verified: true,
            },
            owner: None,
            is_scheduled: false,
        };

        let [ctx, guard, stores] = ["clock", "guard", "stores"].map(system);
        if tick.after_restart && before != 0 {
            let detail = format!("log time moved by {} ms across a restart", now_ms - before);
            self.record(
                &ctx,
                AuditAction::ClockRestart,
                String::new(),
                detail,
                String::new(),
                effects,
            );
        }

        self.seal(before);
        self.expire_waiting(now_ms);
        self.close_windows(now_ms);
        self.end_durations(&ctx, before, effects);
        self.producers.sweep(now_ms);
        self.expire_stored(before);
        if self.is_below_current_level() {
            self.postpone_after_outage(&guard, before, effects);
            self.hold_ramps_for_rollbacks(&guard, effects);
            self.freeze_ramps(&ctx, effects);
        } else {
            for flag in self.hold_after_outage(before) {
                self.run_clocks_of(&flag, before, effects);
            }
            self.run_clocks(effects);
        }
        if before / 60_000 != now_ms / 60_000 {
            self.trim_stores(&stores, effects);
        }
    }

    /// When a new minute begins, marks the earlier minutes of every experiment's charts as complete.
    fn seal(&mut self, before_ms: i64) {
        let minute = self.clock.minute();
        if before_ms / 60_000 == self.clock.now_ms() / 60_000 {
            return;
        }
        for number in self.unarchived.iter().chain(&self.measurements) {
            if let Some(ledger) = self.ledgers.get_mut(number) {
                ledger.series.seal(minute);
            }
        }
    }

    fn expire_waiting(&mut self, now_ms: i64) {
        for _ in 0..EXPIRED_A_TICK {
            let Some(held) = self.waiting.expire(now_ms) else {
                break;
            };
            self.note_dropped(&held);
            if !held.joined {
                self.count_unjoined(held.metric, Verdict::NoExposure);
            }
        }
    }

    /// Stops counting a metric of an ended experiment once no more of its events can count. That is when the last
    /// user's window has passed, and also the time allowed for events to arrive late.
    pub(crate) fn close_windows(&mut self, now_ms: i64) {
        while let Some(&(until_ms, metric, number)) = self.ended.first()
            && until_ms <= now_ms
        {
            self.ended.pop_first();
            self.close_route(metric, number);
        }
    }

    fn freeze(&mut self, before_ms: i64, now_ms: i64, effects: &mut Vec<Effect>) {
        let running: Vec<(u32, bool, bool)> = self
            .unarchived_experiments()
            .filter(|record| self.needs_owner(record))
            .map(|record| {
                let held = self.step_ends_within(record, before_ms, now_ms)
                    || self.review_is_due(record, before_ms);
                (record.number, self.looks_again(record, now_ms), held)
            })
            .collect();

        for (number, again, held) in running {
            let Some(ledger) = self.ledgers.get_mut(&number) else {
                continue;
            };
            ledger.dirty |= ledger.marks.settle(now_ms) | held;
            if !ledger.dirty {
                continue;
            }
            ledger.dirty = again;
            let record = self.experiments.get(&number);
            let sample_ratio =
                record.and_then(|record| crate::experiments::shares::sample_ratio(record));
            let delayed_outcomes = record.is_some_and(|record| {
                ledger.has_delayed_outcomes(&record.metrics, self.clock.minute())
            });
            let freezes: &mut VecDeque<Frozen> = self.frozen.entry(number).or_default();
            if freezes.len() >= FREEZES {
                freezes.pop_front();
            }
            freezes.push_back(Frozen {
                position: self.position,
                log_time_ms: now_ms,
                strata: Arc::clone(&ledger.strata),
                marked: ledger.marks.settled(),
                crossed: ledger.crossed + ledger.switched,
                recent_harm: ledger.monitor.counts(),
                delayed_outcomes,
                counts: ledger.counts.clone(),
                lost: ledger.lost,
                rows: ledger.rows,
                sample_ratio,
                kept: ledger.kept,
                thinned: ledger.thinned,
            });

            ledger.monitor.advance(self.clock.minute());
            effects.push(Effect::Frozen { number });
        }
    }

    /// Whether the experiment's actor must be woken even without new events, because it is waiting for a pause to end.
    fn looks_again(&self, record: &ExperimentRecord, now_ms: i64) -> bool {
        let paced = record.last_decision_ms.saturating_add(PACE_MS) > now_ms;
        let flag = record
            .definition
            .as_ref()
            .map(|definition| key(&record.environment, &definition.flag));
        let has_backlog = || {
            self.kafka_backlog_since_ms(&record.environment).is_some()
                || self.lacks_relayed_events(record)
        };
        // After any other hold, the command that ends it or the next event wakes the actor.
        let waits_for_time = |flag: Key| {
            self.frozen_until(&flag.0).is_some()
                || self.flags.get(&flag).is_some_and(|held| {
                    held.cool_down_until_ms.max(self.guard_hold_ms(&flag)) > now_ms
                })
        };
        paced || has_backlog() || flag.is_some_and(waits_for_time)
    }
}
