//! Outcomes by unit join every running experiment that uses their metric and holds the unit.
//!
//! ```text
//!   outcomes of an entry ── a receipt that tells its experiment something new counts there at once; all then form a run:
//!       run ──> for every experiment: all of the run's outcomes, in their order
//!           ──> what no experiment took waits, in its order
//! ```
//!
//! Experiments do not touch one another's ledgers, so a run may be worked off experiment by experiment. With 50 experiments a
//! metric that is three times as fast as outcome by outcome, because one ledger after the other fits the processor's caches,
//! and all of them together do not; in the order of the tables it is nearly twice as fast again, because then memory is
//! asked for many places at once (`ledger/run.rs`; `cargo bench -p simulation --bench product -- facts`).

use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::log::{Batch, OutcomeFact};
use featureops_proto::v1::Verdict;

use super::ingest::{guardrails_on, is_after, is_guarded, is_trusted, second_of};
use super::linking::{Units, groups_of};
use super::replies::Verdicts;
use crate::State;
use crate::events::metrics::{late_limit_ms, window_minutes};
use crate::experiments::optimizer::follow_up_end_ms;
use crate::ledger::{Accounts, Event, Held, Occurrence};

/// Experiments from which on it pays to take a run's outcomes in the order of the ledgers' tables.
const SORTED_FROM: usize = 4;

/// Outcomes from which on a ledger is asked whether it may take them together, which looks at all of its moments.
const TOGETHER_FROM: usize = 256;

/// Outcomes whose rows and sums are asked for at once: processors wait for several places of memory together.
const AHEAD: usize = 16;

/// An outcome on its way into the experiments that use its metric.
struct Joining<'a> {
    /// Which batch it came in.
    batch: usize,
    sent: &'a Batch,
    outcome: &'a OutcomeFact,
    minute: u32,
    window: u32,
    /// The experiment that has judged it by its receipt, and the verdict.
    judged: Option<(u32, Verdict)>,
}

impl Joining<'_> {
    fn is_limited(&self) -> bool {
        self.sent.from_browser || !self.sent.flag_prefix.is_empty()
    }
}

/// Where experiments that share a metric differ: that it counted in one of them, then what went wrong, the worst first, and last that
/// one counts a part of the units in which this one is not, as is meant.
const fn severity(verdict: Verdict) -> u8 {
    match verdict {
        Verdict::Counted => u8::MAX,
        Verdict::NoRoom => 6,
        Verdict::SumOverflow => 5,
        Verdict::CrossedTwice => 4,
        Verdict::OutsideWindow => 3,
        Verdict::BeforeExposure | Verdict::BeforeWindow => 2,
        Verdict::Thinned => 0,
        _ => 1,
    }
}

/// What an outcome came to so far: small, because those of a run are looked at in the order of the tables.
#[derive(Debug, Clone, Copy, Default)]
struct Found {
    /// The most severe.
    verdict: Option<Verdict>,
    /// Some experiment does not hold the unit, yet.
    absent: bool,
}

impl Found {
    /// `None`: the experiment does not hold the unit.
    fn add(&mut self, verdict: Option<Verdict>) {
        match verdict {
            None => self.absent = true,
            Some(verdict)
                if self
                    .verdict
                    .is_some_and(|held| severity(held) >= severity(verdict)) => {}
            Some(verdict) => self.verdict = Some(verdict),
        }
    }
}

/// What is to be done with an outcome.
enum Next<'a> {
    Decided(Verdict),
    /// Below feature level 10, it counts for no other experiment.
    HasReceipt {
        minute: u32,
        window: u32,
    },
    Joins(Joining<'a>),
}

/// A run as the ledgers take it.
struct Events {
    /// Magnitude of all values together.
    magnitude: u64,
    /// Some event has an anonymous id.
    has_anonymous: bool,
    /// Some sender may not trip every flag.
    has_untrusted: bool,
    /// The experiments that have judged some of them by a receipt.
    judges: BTreeSet<u32>,
    /// As the log has them.
    in_order: Vec<Event>,
    /// Where many experiments use them: by shard and hash, each unit's in their order.
    in_table_order: Option<Vec<Event>>,
    /// Where many experiments use them and one takes them one by one: by unit.
    by_unit: Option<Vec<Event>>,
}

impl Events {
    fn of(run: &[Joining<'_>], metrics: &[u32], many: bool) -> Self {
        let event = |(place, joining): (u32, &Joining<'_>)| Event {
            unit: joining.outcome.unit_hash,
            value: joining.outcome.value,
            minute: joining.minute,
            second: second_of(joining.outcome),
            window: joining.window,
            metric: metrics
                .binary_search(&joining.outcome.metric)
                .map_or(u32::MAX, |at| at as u32),
            place,
        };

        let in_order: Vec<Event> = (0u32..).zip(run).map(event).collect();
        let magnitudes = in_order
            .iter()
            .map(|event| event.value.unsigned_abs().max(1));
        let in_table_order = (many && run.len() >= TOGETHER_FROM).then(|| {
            let mut events = in_order.clone();
            events.sort_unstable_by_key(Event::table_order);
            events
        });

        let mut judges = BTreeSet::new();
        let judged = run.iter().filter_map(|joining| joining.judged);
        judges.extend(judged.map(|(experiment, _)| experiment));

        let by_unit = many.then(Vec::new);
        Self {
            magnitude: magnitudes.fold(0, u64::saturating_add),
            has_anonymous: run
                .iter()
                .any(|joining| joining.outcome.anonymous_hash != 0),
            has_untrusted: run.iter().any(Joining::is_limited),
            judges,
            in_order,
            in_table_order,
            by_unit,
        }
    }

    /// For who takes them one by one.
    fn one_by_one(&mut self) -> &[Event] {
        let Some(by_unit) = &mut self.by_unit else {
            return &self.in_order;
        };
        if by_unit.is_empty() {
            by_unit.clone_from(&self.in_order);
            by_unit.sort_unstable_by_key(|event| (event.unit, event.place));
        }
        by_unit
    }
}

impl State {
    /// Outcomes of all batches that count, in their order.
    pub(super) fn outcomes(&mut self, batches: &[Batch], verdicts: &mut [Option<Verdicts>]) {
        let counts = |at: &usize| verdicts.get(*at).is_some_and(Option::is_some);
        let counting: Vec<usize> = (0..batches.len()).filter(counts).collect();
        let of = |at: &usize| batches.get(*at).map_or(&[][..], |batch| &batch.outcomes);
        let mut run = Vec::with_capacity(counting.iter().map(|at| of(at).len()).sum());
        for (batch, outcome) in counting
            .iter()
            .flat_map(|at| of(at).iter().map(move |outcome| (*at, outcome)))
        {
            let Some(sent) = batches.get(batch) else {
                continue;
            };
            let verdict = match self.outcome(batch, sent, outcome) {
                Next::Joins(joining) => {
                    run.push(joining);
                    continue;
                }
                Next::Decided(verdict) => verdict,
                Next::HasReceipt { minute, window } => {
                    // It may record an exposure, which what comes behind it sees and what comes before it does not.
                    self.join(&mut run, verdicts);
                    self.by_receipt(sent, outcome, minute, window)
                }
            };

            judge(verdicts, batch, outcome, verdict);
        }

        self.join(&mut run, verdicts);
    }

    fn outcome<'a>(&mut self, batch: usize, sent: &'a Batch, outcome: &'a OutcomeFact) -> Next<'a> {
        let Some(metric) = self
            .metric_by_number(outcome.metric)
            .and_then(|record| record.definition.as_ref())
        else {
            return Next::Decided(Verdict::UnknownMetric);
        };

        let late_ms = late_limit_ms(metric);
        let window = window_minutes(metric);
        let minute = match self.timed(outcome.minute, late_ms) {
            Ok(minute) => minute,
            Err(verdict) => {
                self.count_unjoined(outcome.metric, verdict);
                return Next::Decided(verdict);
            }
        };

        let mut judged = None;
        if let Some(receipt) = &outcome.receipt {
            let experiment = receipt.experiment;
            if !self.unifies_ids() {
                return Next::HasReceipt { minute, window };
            }

            if self.is_receipt_news(outcome) {
                let verdict = self.by_receipt(sent, outcome, minute, window);
                let mut routes = self.routes.get(&outcome.metric).into_iter().flatten();
                if routes.all(|route| route.experiment == experiment) {
                    return Next::Decided(verdict);
                }
                judged = (verdict != Verdict::Unused).then_some((experiment, verdict));
            }
        }

        if outcome.bad_receipt {
            self.count_unjoined(outcome.metric, Verdict::BadReceipt);
            self.count_unmatched(outcome);
        }

        Next::Joins(Joining {
            batch,
            sent,
            outcome,
            minute,
            window,
            judged,
        })
    }

    /// Works a run off and leaves it empty.
    fn join(&mut self, run: &mut Vec<Joining<'_>>, verdicts: &mut [Option<Verdicts>]) {
        let mut metrics: Vec<u32> = run.iter().map(|joining| joining.outcome.metric).collect();
        metrics.sort_unstable();
        metrics.dedup();

        // By experiment: the slots of the run's metrics.
        let mut plan: BTreeMap<u32, Vec<Option<usize>>> = BTreeMap::new();
        for (at, metric) in metrics.iter().enumerate() {
            for route in self.routes.get(metric).into_iter().flatten() {
                let slots = plan
                    .entry(route.experiment)
                    .or_insert_with(|| vec![None; metrics.len()]);
                if let Some(slot) = slots.get_mut(at) {
                    *slot = Some(route.slot);
                }
            }
        }

        let mut events = Events::of(run, &metrics, plan.len() >= SORTED_FROM);
        let found_by_receipt = |joining: &Joining<'_>| Found {
            verdict: joining.judged.map(|(_, verdict)| verdict),
            absent: false,
        };
        let mut found: Vec<Found> = run.iter().map(found_by_receipt).collect();
        for (experiment, slots) in &plan {
            self.join_one(*experiment, slots, run, &mut events, &mut found);
        }
        let mut evicted = Vec::new();
        for (joining, found) in run.drain(..).zip(found) {
            let outcome = joining.outcome;
            let verdict = if self.routes.contains_key(&outcome.metric) {
                // While it waits it may still count, whatever other experiments said.
                match (self.wait(&joining, found, &mut evicted), found.verdict) {
                    (_, Some(Verdict::Counted)) => Verdict::Counted,
                    (true, _) | (false, None) => Verdict::Waiting,
                    (false, Some(verdict)) => verdict,
                }
            } else {
                Verdict::Unused
            };

            judge(verdicts, joining.batch, outcome, verdict);
        }

        self.count_evicted(evicted);
    }

    /// All of the run that concerns one experiment.
    fn join_one(
        &mut self,
        experiment: u32,
        slots: &[Option<usize>],
        run: &[Joining<'_>],
        events: &mut Events,
        found: &mut [Found],
    ) {
        let has_judged = events.judges.contains(&experiment);
        let slot_of = |event: &Event| {
            let judged = || run.get(event.place as usize)?.judged;
            let is_done = has_judged && judged().is_some_and(|(judge, _)| judge == experiment);
            if is_done {
                return None;
            }
            slots.get(event.metric as usize).copied().flatten()
        };
        let mut judge = |place: u32, verdict: Option<Verdict>| {
            if let Some(found) = found.get_mut(place as usize) {
                found.add(verdict);
            }
        };

        let capped_most = self.budgets().experiment_capped;
        let mut left = Vec::new();
        let record = self.experiments.get(&experiment).map(AsRef::as_ref);
        let end_ms = record.and_then(follow_up_end_ms);
        let units = record.map_or(Units::Key, Units::of);
        let has_untrusted = events.has_untrusted
            && record
                .is_some_and(|record| slots.iter().flatten().any(|slot| is_guarded(record, *slot)));
        let outlasting = record.filter(|record| self.outlasts_phase(record));
        let is_past_end = |event: &Event, slot: usize| {
            end_ms.is_some_and(|end_ms| is_cut_off(run, event, end_ms))
                && outlasting.is_none_or(|record| guardrails_on(record, slot).next().is_none())
        };

        let Some(ledger) = self.ledgers.get_mut(&experiment) else {
            for event in events
                .in_order
                .iter()
                .filter(|event| slot_of(event).is_some())
            {
                judge(event.place, None);
            }

            return;
        };

        ledger.capped_most = capped_most;
        let sums = ledger.entries;
        let is_plain = units.are_plain(ledger, events.has_anonymous);
        if let Some(in_table_order) = &events.in_table_order
            && is_plain
            && !has_judged
            && !has_untrusted
            && end_ms.is_none()
            && ledger.commutes(slots, events.magnitude)
        {
            ledger.outcomes(in_table_order, slots, judge);
        } else {
            let mut counted = 0;
            let in_order = events.one_by_one();
            for (at, event) in in_order.iter().enumerate() {
                if at % AHEAD == 0 {
                    for event in in_order.iter().skip(at).take(AHEAD) {
                        if let Some(slot) = slot_of(event) {
                            ledger.touch(event.unit, slot);
                        }
                    }
                }

                let Some(slot) = slot_of(event) else { continue };
                let joining = if !is_plain || has_untrusted {
                    run.get(event.place as usize)
                } else {
                    None
                };
                let mut unit = event.unit;
                if !is_plain && let Some(joining) = joining {
                    let owner = ledger.unit_of(units.ids_of(joining.outcome, &joining.sent.groups));
                    unit = owner.hash;
                    if slot == 0 && !is_past_end(event, slot) && !owner.is_named() {
                        ledger.count_conflict(event.unit);
                    }
                }

                let untrusted = has_untrusted
                    && joining.zip(record).is_some_and(|(joining, record)| {
                        !is_trusted(joining.sent, record) && is_guarded(record, slot)
                    });

                let at = Occurrence {
                    minute: event.minute,
                    second: event.second,
                    window: event.window,
                    untrusted,
                };

                let verdict = if is_past_end(event, slot) {
                    Verdict::NotRunning
                } else if !ledger.keeps(unit) {
                    Verdict::Thinned
                } else if let Some(row) = ledger.row(unit) {
                    ledger.measure(row, unit, slot, event.value, at, &mut left)
                } else {
                    judge(event.place, None);
                    continue;
                };

                if verdict == Verdict::Counted {
                    counted += 1;
                } else {
                    ledger.count(verdict);
                }

                judge(event.place, Some(verdict));
            }

            if counted > 0 {
                ledger.count_all(Verdict::Counted, counted);
            }
        }

        let held = ledger.entries;
        self.sums_changed(experiment, sums, held);
        self.left(experiment, &left);
    }

    /// Reports each evicted outcome in every experiment that might still have counted it. Like a run, they are taken
    /// experiment by experiment.
    fn count_evicted(&mut self, mut evicted: Vec<Held>) {
        evicted.iter().for_each(|gone| self.note_dropped(gone));
        evicted.sort_unstable_by_key(|gone| (gone.metric, gone.unit));
        for of_metric in evicted.chunk_by(|a, b| a.metric == b.metric) {
            for route in of_metric
                .first()
                .and_then(|gone| self.routes.get(&gone.metric))
                .into_iter()
                .flatten()
            {
                let Some(ledger) = self.ledgers.get_mut(&route.experiment) else {
                    continue;
                };
                let was_counted = |gone: &Held| {
                    gone.joined && ledger.may_have(gone.unit) && ledger.row(gone.unit).is_some()
                };
                let missed = of_metric.iter().filter(|gone| !was_counted(gone)).count() as u64;
                if missed > 0 {
                    *ledger
                        .verdicts
                        .entry(Verdict::WaitingFull as i32)
                        .or_default() += missed;
                }
            }
        }
    }

    /// Where one experiment took it, another's exposure may still be on its way: it waits for that one too (below feature
    /// level 4, only while there is room to spare). Returns whether it waits.
    fn wait(&mut self, joining: &Joining<'_>, found: Found, evicted: &mut Vec<Held>) -> bool {
        let joined = found.verdict.is_some();
        let always = self.feature_level() >= crate::experiments::optimizer::LEVEL;
        if joined && !(found.absent && (always || self.waiting.has_room_to_spare())) {
            return false;
        }
        if always {
            evicted.extend(self.waiting.make_room(self.clock.now_ms()));
        }
        let held = Held {
            unit: joining.outcome.unit_hash,
            metric: joining.outcome.metric,
            value: joining.outcome.value,
            minute: joining.minute,
            since_ms: self.clock.now_ms(),
            position: self.position,
            joined,
            // Below feature level 5, snapshots do not hold it.
            second: if joining.sent.events.is_some() {
                second_of(joining.outcome)
            } else {
                0
            },
            anonymous: joining.outcome.anonymous_hash,
            group: groups_of(joining.outcome, &joining.sent.groups)
                .next()
                .map_or(0, |group| group.hash),
            untrusted: joining.is_limited(),
            accounts: if self.unifies_ids() {
                Accounts::of(groups_of(joining.outcome, &joining.sent.groups))
            } else {
                Accounts::default()
            },
        };

        if let Some(gone) = self.waiting.hold(held)
            && !gone.joined
        {
            self.count_unjoined(gone.metric, Verdict::WaitingFull);
        }

        true
    }
}

/// Whether an event of the run happened after its experiment's phase ended.
fn is_cut_off(run: &[Joining<'_>], event: &Event, end_ms: i64) -> bool {
    run.get(event.place as usize)
        .is_some_and(|joining| is_after(joining.outcome, end_ms))
}

fn judge(verdicts: &mut [Option<Verdicts>], batch: usize, outcome: &OutcomeFact, verdict: Verdict) {
    if let Some(Some(verdicts)) = verdicts.get_mut(batch) {
        verdicts.push((outcome.index, verdict));
    }
}
