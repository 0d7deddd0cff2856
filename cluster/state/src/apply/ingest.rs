//! Applies the batches of exposures and outcomes in one log entry to the experiments' ledgers.
//!
//! Every node runs this for each committed entry, and reaches the same counts.
//! A verdict says whether an event counted, and if not, why. A batch that is sent again is not counted again.
//!
//! ```text
//!   exposures of all batches, then outcomes: what came in one entry is not held against its order
//!   outcome by receipt -> that experiment and arm          by unit -> every other running experiment that uses the metric
//! ```

use featureops_proto::ErrorCode;
use featureops_proto::log::{
    Batch, BatchReply, ExperimentRecord, ExposureFact, HistoryIdentity, Ingest, Ingested,
    OutcomeFact, Refusal,
};
use featureops_proto::v1::experiment::State as Phase;
use featureops_proto::v1::{MetricInput, Role, Verdict};

use super::linking::Units;
use super::replies::{Verdicts, completed, sent_events};
use crate::State;
use crate::events::metrics::{MAX_LATE_SECONDS, window_minutes};
use crate::events::producers::Admission;
use crate::experiments::is_external;
use crate::experiments::optimizer::{follow_up_end_ms, has_phases, phase_start_ms};
use crate::ledger::{Enrolled, Exposed, Held, Occurrence};
use crate::state::Route;

/// The most events in one batch.
pub const MAX_EVENTS: usize = 4_096;
/// How far ahead of log time an event may lie, in minutes.
const EARLY_MINUTES: u32 = 5;
/// How often the leader advances the cluster's clock, in milliseconds. An event that has just happened can therefore be
/// this much ahead of that clock.
const TICK_MS: i64 = 500;
/// How long an exposure may take to travel from an evaluation to the log. It normally takes far less.
const EXPOSURE_DELAY_MS: i64 = 2_000;

/// Whether an event happened after `end_ms`, when the experiment stopped counting.
/// An event without a time of its own counts as later.
pub(super) fn is_after(event: &OutcomeFact, end_ms: i64) -> bool {
    event.minute == 0
        || i64::from(event.minute) * 60_000 + i64::from(event.millisecond)
            > end_ms.saturating_add(TICK_MS)
}

impl Held {
    fn is_after(&self, end_ms: i64) -> bool {
        let own_ms =
            i64::from(self.minute) * 60_000 + i64::from(self.second.saturating_sub(1)) * 1_000;
        self.since_ms >= end_ms && (self.second == 0 || own_ms > end_ms.saturating_add(TICK_MS))
    }
}

/// The second within its minute at which an event happened, counted from 1.
pub(super) fn second_of(event: &OutcomeFact) -> u8 {
    if event.minute == 0 {
        0
    } else {
        (event.millisecond / 1_000).min(59) as u8 + 1
    }
}

/// Whether the batch's sender is trusted enough that its events may trigger the flag's kill switch.
pub(super) fn is_trusted(batch: &Batch, record: &ExperimentRecord) -> bool {
    !batch.from_browser
        && record
            .definition
            .as_ref()
            .is_some_and(|definition| definition.flag.starts_with(&batch.flag_prefix))
}

/// The experiment's guardrails that read its metric at position `slot`.
pub(super) fn guardrails_on(
    record: &ExperimentRecord,
    slot: usize,
) -> impl Iterator<Item = &MetricInput> {
    let metric_of = move |slot: usize| {
        record
            .slots
            .get(slot)
            .map(|slot_record| slot_record.metric & !crate::ledger::COUNTER_BIT)
    };

    let reads_slot = move |input: &&MetricInput| {
        let denominator = (input.kind() == featureops_proto::v1::metric::Kind::Ratio)
            .then_some(input.denominator_slot);
        denominator
            .into_iter()
            .chain([input.slot])
            .any(|input_slot| metric_of(input_slot as usize) == metric_of(slot))
    };

    record
        .metrics
        .iter()
        .filter(|input| input.role() == Role::Guardrail)
        .filter(reads_slot)
}

/// Whether the experiment's metric at position `slot` is a guardrail that acts only on events from trusted senders.
pub(super) fn is_guarded(record: &ExperimentRecord, slot: usize) -> bool {
    guardrails_on(record, slot).any(|input| {
        let mut declared = record
            .definition
            .iter()
            .flat_map(|definition| &definition.guardrails);

        !declared.any(|guardrail| guardrail.metric == input.metric && guardrail.trust_browsers)
    })
}

impl State {
    pub(super) fn ingest(&mut self, ingest: &mut Ingest) -> Ingested {
        // Admission first, over all batches: one entry may hold the same batch twice.
        let mut replies: Vec<BatchReply> = Vec::with_capacity(ingest.batches.len());
        let mut verdicts: Vec<Option<Verdicts>> = Vec::with_capacity(ingest.batches.len());
        let mut repeats = Vec::new();
        for batch in &mut ingest.batches {
            let (reply, list) = match self.admission(batch) {
                Admission::New => {
                    for lost in &batch.lost {
                        if let Some(ledger) = self.ledgers.get_mut(&lost.experiment) {
                            ledger.lose(lost.count);
                        }
                    }

                    let list = self.exposures(batch);

                    // Marked as seen now, so that its repeat in this entry is one; the reply is completed below.
                    self.producers.remember(
                        &batch.producer,
                        batch.sequence,
                        batch.content_hash,
                        &BatchReply::default(),
                        self.clock.now_ms(),
                    );

                    (BatchReply::default(), Some(list))
                }
                Admission::Answered(reply) => {
                    repeats.push(replies.len());
                    (reply, None)
                }
                Admission::Refused(refusal) => (
                    BatchReply {
                        refusal: Some(refusal),
                        ..BatchReply::default()
                    },
                    None,
                ),
            };

            replies.push(reply);
            verdicts.push(list);
        }

        self.outcomes(&ingest.batches, &mut verdicts);
        for ((batch, reply), list) in ingest.batches.iter().zip(&mut replies).zip(verdicts) {
            let Some(list) = list else { continue };
            *reply = completed(self.position, batch, list);
            let parts = std::mem::take(&mut reply.parts);
            self.producers
                .complete(&batch.producer, batch.sequence, reply);
            reply.parts = parts;
        }

        // A repeat within this entry was looked up before its first was complete.
        for at in repeats {
            if let (Some(batch), Some(reply)) = (ingest.batches.get(at), replies.get_mut(at))
                && let Admission::Answered(complete) =
                    self.producers
                        .admit(&batch.producer, batch.sequence, batch.content_hash)
            {
                *reply = complete;
            }
        }

        Ingested { batches: replies }
    }

    /// Answers a batch without writing to the log, if every event in it is invalid and its sender has sent nothing
    /// before.
    /// `None` means that the batch must go through the log.
    #[must_use]
    pub fn unrecorded(&self, batch: &Batch) -> Option<BatchReply> {
        let is_kept = !(batch.links.is_empty() && batch.holdout_slots.is_empty())
            || batch
                .events
                .iter()
                .flat_map(|log| &log.users)
                .any(|user| *user != 0);

        let empty = batch.exposures.is_empty()
            && batch.outcomes.is_empty()
            && batch.lost.is_empty()
            && !is_kept;

        let begun = self.clock.now_ms() != 0 && self.initialized;
        if !empty || !begun || self.producers.knows(&batch.producer) {
            return None;
        }
        match self.admission(batch) {
            Admission::New => Some(completed(self.position, batch, Vec::new())),
            Admission::Refused(refusal) => Some(BatchReply {
                refusal: Some(refusal),
                ..BatchReply::default()
            }),
            Admission::Answered(_) => None,
        }
    }

    fn admission(&self, batch: &Batch) -> Admission {
        let refuse = |code, field: &str, value: String, message: &str| {
            Admission::Refused(Refusal::new(code, field, value, message))
        };
        if self.clock.now_ms() == 0 || !self.initialized {
            return refuse(
                ErrorCode::NotInitialized,
                "cluster",
                String::new(),
                "no log time yet; try again",
            );
        }

        if batch.unit_key_id != self.unit_key_id {
            let message = "the node hashes units with another key; restore its unit key";
            return refuse(
                ErrorCode::WrongUnitKey,
                "unit_key_id",
                format!("{:016x}", batch.unit_key_id),
                message,
            );
        }

        if let Some(events) = self.too_many_events(batch) {
            return refuse(
                ErrorCode::InvalidArgument,
                "events",
                events.to_string(),
                "at most 4,096 a batch",
            );
        }

        if self.resumes_after_restore(batch) {
            return Admission::New;
        }
        self.producers
            .admit(&batch.producer, batch.sequence, batch.content_hash)
    }

    pub(super) fn too_many_events(&self, batch: &Batch) -> Option<usize> {
        let events = if self.feature_level() >= crate::events::history::LEVEL {
            sent_events(batch) as usize
        } else {
            batch.exposures.len() + batch.outcomes.len() + batch.door.len()
        };
        (events > MAX_EVENTS).then_some(events)
    }

    /// Applies the first part of a batch: its exposures and sign-in links. Its metric events are applied afterwards,
    /// because they count only for users who are already exposed.
    pub(super) fn exposures(&mut self, batch: &mut Batch) -> Verdicts {
        self.drop_erased_rows(batch);
        self.drop_repeated_messages(batch);
        let mut list = Vec::with_capacity(batch.exposures.len() + batch.outcomes.len());
        self.remember_holdout_slots(batch);
        // A link may spare an exposure its enrollment. One that comes too early is applied when the device enrolls.
        self.apply_links(batch);
        self.note_loaded_devices(batch);
        list.extend(
            batch
                .exposures
                .iter()
                .map(|event| (event.index, self.exposure(batch, event))),
        );
        list
    }

    /// Checks that an event's time, in unix minutes, is neither too early nor too late. A time of 0 means now.
    pub(super) fn timed(&self, minute: u32, late_ms: i64) -> Result<u32, Verdict> {
        let now = self.clock.minute();
        if minute == 0 {
            return Ok(now);
        }
        if minute > now.saturating_add(EARLY_MINUTES) {
            return Err(Verdict::Early);
        }
        let oldest = (self.clock.now_ms() - late_ms).max(0) / 60_000;
        if i64::from(minute) < oldest {
            Err(Verdict::Late)
        } else {
            Ok(minute)
        }
    }

    fn exposure(&mut self, batch: &Batch, event: &ExposureFact) -> Verdict {
        let verdict = self.try_exposure(batch, event);
        if let Some(ledger) = self.ledgers.get_mut(&event.experiment) {
            ledger.count(verdict);
        }
        verdict
    }

    fn try_exposure(&mut self, batch: &Batch, event: &ExposureFact) -> Verdict {
        let Some(record) = self.experiments.get(&event.experiment) else {
            return Verdict::UnknownExperiment;
        };
        // The rollout has left the stage that served this user.
        if record.measures_rollout && record.state() != Phase::Running {
            return Verdict::NotRunning;
        }
        if record.environment != batch.environment {
            return Verdict::UnknownExperiment;
        }
        let has_ended = matches!(record.state(), Phase::Stopped | Phase::Tripped)
            || follow_up_end_ms(record).is_some();
        if has_ended && !is_external(record) {
            return self.exposure_after_stop(&std::sync::Arc::clone(record), event);
        }
        if is_external(record) {
            return self.external_exposure(batch, event);
        }
        if !matches!(record.state(), Phase::Running | Phase::Paused) {
            return Verdict::NotRunning;
        }
        let current = record.generations.len() as u32;
        if event.generation != 0 && event.generation != current {
            // A receipt of another generation says nothing about what this one serves.
            return Verdict::ExpiredReceipt;
        }

        let arms = record
            .definition
            .as_ref()
            .map_or(0, |definition| definition.arms.len());

        if event.arm as usize >= arms {
            return Verdict::UnknownVariant;
        }
        let units = Units::of(record);
        let is_closed = super::enrollment::is_after_close(record, event);
        let is_later_phase = self
            .ledgers
            .get(&event.experiment)
            .is_some_and(|ledger| !ledger.phases.is_empty());

        let phase_minute = (phase_start_ms(record) / 60_000) as u32;
        let is_before_phase = self.is_before_phase(record, event);
        match self.timed(event.minute, MAX_LATE_SECONDS * 1_000) {
            // It was served under the previous phase's weights, and that phase is frozen.
            Ok(minute) if is_later_phase && minute < phase_minute && event.generation == 0 => {
                Verdict::Late
            }
            Ok(_) if is_before_phase => Verdict::Late,
            Ok(minute) => {
                let unit = self.unit_of_exposure(units, event);
                if is_closed
                    && self
                        .ledgers
                        .get(&event.experiment)
                        .is_some_and(|ledger| ledger.row(unit).is_none())
                {
                    return Verdict::EnrollmentClosed;
                }

                let verdict = self.expose(
                    event.experiment,
                    event.arm as u8,
                    current as u8,
                    unit,
                    minute,
                    Some(event),
                );

                if unit == event.unit_hash
                    && let Some(ledger) = self.ledgers.get_mut(&event.experiment)
                {
                    ledger.sample.describe(unit, &event.dimensions);
                    ledger.log_context(event);
                }

                self.link_exposure(&batch.environment, units, event, verdict);
                verdict
            }
            Err(verdict) => verdict,
        }
    }

    pub(super) fn unit_of_exposure(&self, units: Units, event: &ExposureFact) -> u64 {
        let user = event.unit_hash;
        let anonymous = event.anonymous_hash;
        let Some(ledger) = self.ledgers.get(&event.experiment) else {
            return user;
        };
        if units != Units::Links || units.are_plain(ledger, anonymous != 0) {
            return user;
        }
        // A device that was thinned out may have chosen the variant, so its user must not enroll in its place.
        let is_thinned = anonymous != 0 && !ledger.keeps(anonymous);
        ledger
            .enrolled_unit(units.ids(user, anonymous, |_| None))
            .unwrap_or(if is_thinned { anonymous } else { user })
    }

    pub(super) fn link_exposure(
        &mut self,
        environment: &str,
        units: Units,
        event: &ExposureFact,
        verdict: Verdict,
    ) {
        let number = event.experiment;
        let unit = event.unit_hash;
        let is_member = matches!(units, Units::Attribute(_));
        let user = if is_member { event.user_hash } else { unit };
        if units == Units::Key || user == 0 {
            return;
        }
        let keeps = self.keeps(units);
        if is_member {
            self.link_in(number, |ledger| {
                ledger
                    .row(unit)
                    .and_then(|_| ledger.link_user(user, unit, keeps))
            });
        }

        if !self.unifies_ids() && (verdict == Verdict::Counted || is_member) {
            self.link_earlier_user(environment, number, user);
        }
        if event.anonymous_hash != 0 {
            self.link_in(number, |ledger| {
                ledger.link(event.anonymous_hash, user, keeps)
            });
        }
    }

    /// Records an exposure, and counts the user's events that arrived before it. `event` is `None` if no exposure was
    /// sent, and the user's variant is known from the receipt on one of their events.
    pub(super) fn expose(
        &mut self,
        number: u32,
        arm: u8,
        generation: u8,
        unit: u64,
        own_minute: u32,
        event: Option<&ExposureFact>,
    ) -> Verdict {
        if !self.make_room(number, unit, arm) {
            return match self.ledgers.get_mut(&number) {
                Some(ledger) => {
                    ledger.lose(1);
                    Verdict::NoRoom
                }
                None => Verdict::NotRunning,
            };
        }

        let now_ms = self.clock.now_ms();
        let is_judged = self.feature_level() >= crate::experiments::results::LEVEL;
        let Some(ledger) = self.ledgers.get_mut(&number) else {
            return Verdict::NotRunning;
        };

        // A row ahead of log time would fall into a cohort that has not started yet.
        let unix_minute = if ledger.first_exposure {
            own_minute.min(self.clock.minute())
        } else {
            own_minute
        };

        let exposed = ledger.expose(
            unit,
            arm,
            generation,
            ledger.minute(unix_minute),
            event.is_none().then_some(now_ms),
        );

        // Experiments that were started below feature level 5 keep order to the minute.
        let second = event
            .filter(|event| event.second != 0 && ledger.counts.is_some())
            .map(|event| {
                if event.minute == unix_minute {
                    (event.second - 1).min(59) as u8
                } else {
                    ((now_ms % 60_000 - EXPOSURE_DELAY_MS).max(0) / 1_000) as u8
                }
            });

        if let (Exposed::New, Some(second)) = (exposed, second) {
            ledger
                .identity
                .recent
                .insert(unit, Enrolled { second, arm });
        }

        // Exposures can arrive out of order. The history starts a user's window at the earliest.
        let is_earlier = exposed == Exposed::Repeated
            && is_judged
            && event.is_some()
            && ledger.row(unit).is_some_and(|row| {
                let minute = ledger.minute(unix_minute);
                let known = ledger.identity.recent.get(unit);
                let is_earlier_second = || {
                    second.is_some_and(|exposure_second| {
                        known.is_none_or(|known| exposure_second < known.second)
                    })
                };

                row.arm == arm
                    && (minute < row.minute || (minute == row.minute && is_earlier_second()))
            });

        let sums = ledger.entries;
        let told: Vec<Option<i64>> = event
            .iter()
            .flat_map(|event| &event.covariates)
            .map(|told| told.value)
            .collect();

        ledger.tell(unit, exposed, &told);
        let held = ledger.entries;
        self.sums_changed(number, sums, held);
        if (is_earlier || matches!(exposed, Exposed::New | Exposed::Found | Exposed::Thinned))
            && self.records_history()
        {
            let identity = HistoryIdentity {
                experiment: number,
                phase: self.history_phase(number),
                arm: arm.into(),
                allocation_version: self
                    .experiments
                    .get(&number)
                    .map_or(0, |record| record.allocation_version),
                user_hash: event.map_or(unit, |event| {
                    if event.user_hash == 0 {
                        event.unit_hash
                    } else {
                        event.user_hash
                    }
                }),
                unit_hash: unit,
                time_ms: i64::from(unix_minute) * 60_000 + i64::from(second.unwrap_or(0)) * 1_000,
                attributes: event
                    .map(|event| event.attributes.clone())
                    .unwrap_or_default(),
                ..HistoryIdentity::default()
            };

            self.journal.push(identity);
        }

        match exposed {
            Exposed::New => {
                self.rows += 1;
                if event.is_some() {
                    self.count_share(number, arm, unix_minute);
                }
                let member = event.map(|event| event.user_hash).filter(|user| *user != 0);
                for id in [unit].into_iter().chain(member) {
                    self.join_waiting(number, id, unit, true);
                }
                self.follow_sign_ins(number, unit);
                let time = unix_minute
                    .saturating_mul(60)
                    .saturating_add(second.unwrap_or(0).into());
                self.count_missed(number, member.unwrap_or(unit), arm, time);
                Verdict::Counted
            }
            Exposed::Crossed(_) => Verdict::Counted,
            Exposed::Repeated | Exposed::Found => Verdict::Repeated,
            Exposed::CrossedTwice => Verdict::CrossedTwice,
            Exposed::Thinned => Verdict::Thinned,
        }
    }

    /// Counts the events of the user `id` that arrived before the user was enrolled, and have waited since. Each counts
    /// only for the experiments that were running when it arrived.
    pub(super) fn join_waiting(&mut self, number: u32, id: u64, unit: u64, has_enrolled: bool) {
        if !self.waiting.has(id) {
            return;
        }
        let Some(record) = self.experiments.get(&number).cloned() else {
            return;
        };
        let units = Units::of(&record);
        let record = record.as_ref();
        let started = if has_phases(record) {
            record.generations.last()
        } else {
            record.generations.first()
        };

        let Some(started) = started.map(|generation| generation.opened_position) else {
            return;
        };
        let mut ahead = 0;
        let mut waiting = std::mem::take(&mut self.waiting);
        waiting.meet(id, |held| {
            let is_enrolled = |hash| {
                self.ledgers
                    .get(&number)
                    .is_some_and(|ledger| ledger.row(hash).is_some())
            };

            // What an event names itself decides before any link, and was tried when it arrived.
            let is_due = match units {
                Units::Attribute(attribute) => match held.account(attribute) {
                    Some(account) => has_enrolled && account == unit,
                    None => !has_enrolled,
                },
                Units::Links if held.anonymous != 0 && is_enrolled(held.anonymous) => {
                    held.anonymous == unit
                }
                Units::Links | Units::Key => true,
            };

            if held.position < started
                || !is_due
                || follow_up_end_ms(record).is_some_and(|end_ms| held.is_after(end_ms))
            {
                return false;
            }

            let routes = self
                .routes
                .get(&held.metric)
                .map(Vec::as_slice)
                .unwrap_or_default();

            let Some(route) = routes
                .iter()
                .find(|route| route.experiment == number)
                .copied()
            else {
                return false;
            };

            let window = self
                .metric_by_number(held.metric)
                .and_then(|metric_record| metric_record.definition.as_ref())
                .map_or(0, window_minutes);

            let untrusted = held.untrusted && is_guarded(record, route.slot);
            let at = Occurrence {
                minute: held.minute,
                second: held.second,
                window,
                untrusted,
            };

            let counted = self.attribute(route, unit, held.value, at) == Verdict::Counted;
            ahead += u64::from(counted && self.clock.now_ms() - held.since_ms >= EXPOSURE_DELAY_MS);
            counted
        });

        self.waiting = waiting;
        if ahead > 0
            && let Some(counts) = self
                .ledgers
                .get_mut(&number)
                .and_then(|ledger| ledger.counts.as_mut())
        {
            counts.ahead_of_exposure += ahead;
        }
    }

    pub(super) fn attribute(
        &mut self,
        route: Route,
        unit: u64,
        value: i64,
        at: Occurrence,
    ) -> Verdict {
        let capped_most = self.budgets().experiment_capped;
        let Some(ledger) = self.ledgers.get_mut(&route.experiment) else {
            return Verdict::NotRunning;
        };
        let sums = ledger.entries;
        ledger.capped_most = capped_most;
        let mut left = Vec::new();
        let verdict = match ledger.row(unit) {
            _ if !ledger.keeps(unit) => Verdict::Thinned,
            Some(row) => ledger.measure(row, unit, route.slot, value, at, &mut left),
            None => Verdict::NoExposure,
        };
        ledger.count(verdict);
        let held = ledger.entries;
        self.sums_changed(route.experiment, sums, held);
        self.left(route.experiment, &left);
        verdict
    }

    /// Keeps the cluster's count of stored per-user sums up to date, which limits their memory. One experiment's number
    /// of sums has changed from `before` to `now`.
    pub(super) fn sums_changed(&mut self, experiment: u32, before: u64, now: u64) {
        self.entries = self.entries - before + now;
        if now > before && now > self.budgets().experiment_sums {
            self.heavy.insert(experiment);
        }
    }

    pub(super) fn counted(&mut self, number: u32, verdict: Verdict) -> Verdict {
        if let Some(ledger) = self.ledgers.get_mut(&number) {
            ledger.count(verdict);
        }
        verdict
    }

    /// Notes an event whose user is in no experiment. Every experiment that uses the event's metric adds it to its
    /// count of unmatched events.
    pub(super) fn count_unjoined(&mut self, metric: u32, verdict: Verdict) {
        for route in self.routes.get(&metric).into_iter().flatten() {
            if let Some(ledger) = self.ledgers.get_mut(&route.experiment) {
                *ledger.verdicts.entry(verdict as i32).or_default() += 1;
            }
        }
    }
}
