//! One experiment's decision logic as a step function: events in, actions out. It has no clock and never waits.
//!
//! ```text
//!             Frozen(view) --+                     +--> Submit{stamp, decision}  (at most one in flight)
//!    Replied{sequence, ..} --+--> Owner::step -----+
//!     Unanswered{sequence} --+                     +--> Note(text)
//! ```
//!
//! The rules, in the order in which they apply:
//! 1. One change in flight. An unanswered one is unknown: it is repeated under its own sequence, never made anew.
//! 2. After an accepted change nothing is decided before a view shows it; after a refusal, before a newer view.
//! 3. Harm first: a trip ignores a pause, cool-down, holds, blocks and the pace.
//! 4. Growth needs a running experiment, no cool-down, no block, and one second of log time since the last decision.
//!    During a hold, only a split that lowers exposure is submitted.
//! 5. The level says what becomes of it: A1 recorded as shadow, A2 proposed, A3 proposed unless it only takes traffic from new
//!    arms, A4 and A5 applied; a promotion is applied only at A5 after its confirmation; otherwise it is proposed, as is
//!    a ramp's step that takes an approval.
//!    What waits for a person is not proposed again unless 500 basis points differ or 60 seconds have passed.
//! 6. An experiment without phases only proposes growth, at any level, and new shares at most once a day.
//!
//! The replicated state enforces all of this again. Everything the owner must know is in the view: a new owner that has
//! seen one view decides as the old one would. What it holds beyond that (the change in flight, a
//! refusal's pause, the last note) may be lost without harm.

use std::sync::Arc;

use featureops_proto::internal::decision::{only_lowers, takes_from_new_variants};
use featureops_proto::internal::units::DAY_MS;
use featureops_proto::v1::decision::{Action as Kind, Status};
use featureops_proto::v1::{self, AutonomyLevel};
use featureops_proto::{ErrorCode, log, timestamp};

use crate::blocks::blocks;
use crate::chance::Chance;
use crate::inputs::{
    auto_promotes, configuration, has_phases, is_balanced, is_excluded, is_fresh, variant,
};
use crate::policies::evidence::{Evidence, Trainer};
use crate::policies::{balanced, bandit, ending, promotion, ramp, removal, search, trip};
use crate::records::growth;
use crate::result::breaches::harms;
use crate::result::findings::missed_events;
use crate::result::{Judgement, assess, judge};
use crate::weights::moved;

/// How often an experiment's owner, the actor that decides about it, may act.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The least log time between two decisions that increase traffic.
    pub pace_ms: i64,
    /// How long the actor waits before it repeats a decision that was not applied, such as a proposal that nobody has
    /// answered.
    pub repropose_after_ms: i64,
    /// A new proposal replaces the one that waits for a person ahead of time only if their shares differ by at least
    /// this much, in hundredths of a percent.
    pub material_basis_points: u32,
    /// How long the actor makes no traffic increases after the log has refused one for a lasting reason.
    pub refusal_pause_ms: i64,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            pace_ms: 1_000,
            repropose_after_ms: 60_000,
            material_basis_points: 500,
            refusal_pause_ms: 10_000,
        }
    }
}

/// A copy of everything that a decision about one experiment needs, taken at one position of the log.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct FrozenView {
    /// The flag, as the decision's record names it.
    pub flag: String,
    /// Resource name of the experiment.
    pub experiment: String,
    /// The experiment's state. A paused experiment gets only rollbacks, and one that is not under way gets no decisions.
    pub state: v1::experiment::State,
    /// The experiment's counts and sums at the frozen position, with the log time and the flag's version.
    pub inputs: v1::DecisionInputs,
    /// The current traffic split, which a decision records so that it can be reverted.
    pub runs: Vec<v1::Run>,
    /// The flag's default variant, which is recorded so that shipping a winner can be reverted.
    pub default_variant: String,
    /// The autonomy level for increasing traffic: whether the system may do so by itself, or must ask. It is the
    /// strictest of the settings for the environment, the flag and the action.
    pub growth: AutonomyLevel,
    /// The autonomy level for reducing traffic and rolling back.
    pub protection: AutonomyLevel,
    /// Until when, in log time, a person's recent command pauses traffic increases. It is 0 if none does.
    pub cool_down_until_ms: i64,
    /// Whether a hold, such as a freeze, lets the owner only lower exposure.
    pub is_held: bool,
    /// The flag's safe variant, which alone may gain traffic during a hold.
    pub safe_variant: String,
    /// Log time of the flag's last autonomous decision; 0 for none.
    pub last_decision_ms: i64,
    /// The experiment's latest decisions, in any order. They include the last decision of each kind.
    pub recent: Vec<Recent>,
    /// The epoch of this owner's assignment. The log refuses decisions from an earlier epoch.
    pub epoch: u64,
    /// The owner numbers its decisions. This is the highest number that the log has received from the current owner, or
    /// 0.
    pub last_sequence: u64,
}

/// What the owner needs to know of an earlier decision.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Recent {
    /// What the decision did, such as moving traffic or shipping a variant.
    pub action: Kind,
    /// Whether the decision was applied, waits, or was rejected.
    pub status: Status,
    /// The experiment's generation when the decision was made.
    pub generation: u32,
    /// The variant that the decision rolled back or shipped.
    pub variant: String,
    /// The shares that a reallocation set.
    pub weights_after: Vec<u32>,
    /// When the decision was made, in log time.
    pub time_ms: i64,
}

/// An input to the owner's decision logic.
#[derive(Debug, Clone, PartialEq)]
pub enum Event {
    /// The experiment's data were frozen at a newer log position.
    Frozen(Box<FrozenView>),
    /// The log has answered a submitted decision.
    Replied {
        /// The sequence number that the decision was submitted with.
        sequence: u64,
        /// Whether the log accepted the decision, or else its error code.
        accepted: Result<(), ErrorCode>,
    },
    /// No answer came: the change may or may not be in the log.
    Unanswered {
        /// The sequence number that the decision was submitted with.
        sequence: u64,
    },
}

/// What the decision logic asks its actor to do.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Propose this decision.
    Submit {
        /// The owner's epoch and sequence number, by which the log refuses a decision from a replaced owner.
        stamp: log::OwnerStamp,
        /// The decision.
        /// The flag's autonomy level determines whether it is applied, proposed to a person, or only recorded.
        decision: Box<v1::Decision>,
    },
    /// Write this text to the node's log output.
    Note(String),
}

#[derive(Debug, Clone)]
struct InFlight {
    stamp: log::OwnerStamp,
    decision: Box<v1::Decision>,
}

/// The decision logic of one experiment's owner.
#[derive(Debug, Clone)]
pub struct Owner {
    config: Config,
    in_flight: Option<InFlight>,
    /// The log position at which the last decision was answered. Data that were copied at or before that position do
    /// not show the decision's effect, so the owner ignores them.
    settled_position: u64,
    /// The epoch and sequence number of the last accepted decision.
    /// The owner waits until its data include that decision.
    settled_sequence: Option<(u64, u64)>,
    /// No traffic increases before this log time.
    pause_until_ms: i64,
    last_note: String,
    trainer: Option<Arc<dyn Trainer>>,
}

impl Owner {
    /// An owner that has not seen any data yet.
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self {
            config,
            in_flight: None,
            settled_position: 0,
            settled_sequence: None,
            pause_until_ms: i64::MIN,
            last_note: String::new(),
            trainer: None,
        }
    }

    /// Gives the owner a trainer, which contextual bandits and parameter searches need.
    #[must_use]
    pub fn with_trainer(self, trainer: Arc<dyn Trainer>) -> Self {
        Self {
            trainer: Some(trainer),
            ..self
        }
    }

    /// Reacts to one event, such as new data, and returns what the actor must do. That includes at most one decision.
    /// `now_ms` is used only to date notes: decisions use the cluster's clock.
    pub fn step(&mut self, event: Event, now_ms: i64, rng: &mut Chance) -> Vec<Action> {
        match event {
            Event::Frozen(view) => self.look(&view, now_ms, rng),
            Event::Replied { sequence, accepted } => self.settle(sequence, accepted),
            Event::Unanswered { sequence } => match &self.in_flight {
                Some(waiting) if waiting.stamp.sequence == sequence => {
                    vec![Action::Submit {
                        stamp: waiting.stamp,
                        decision: waiting.decision.clone(),
                    }]
                }
                _ => Vec::new(),
            },
        }
    }

    fn settle(&mut self, sequence: u64, accepted: Result<(), ErrorCode>) -> Vec<Action> {
        let Some(waiting) = self
            .in_flight
            .take_if(|waiting| waiting.stamp.sequence == sequence)
        else {
            return Vec::new();
        };

        let inputs = waiting.decision.inputs.as_ref();
        self.settled_position = inputs.map_or(0, |inputs| inputs.frozen_position);
        match accepted {
            Ok(()) => {
                self.settled_sequence = Some((waiting.stamp.epoch, sequence));
                Vec::new()
            }
            Err(code) => {
                // A newer view cures these; the others would only be refused again twice a second.
                let cured_by_view = matches!(
                    code,
                    ErrorCode::StaleDecision
                        | ErrorCode::Fenced
                        | ErrorCode::DigestMismatch
                        | ErrorCode::TooFrequent
                );

                if !cured_by_view {
                    let log_time_ms = inputs.map_or(0, |inputs| inputs.log_time_ms);
                    self.pause_until_ms = log_time_ms.saturating_add(self.config.refusal_pause_ms);
                }

                vec![Action::Note(format!(
                    "decision {sequence} refused: {}",
                    code.as_str()
                ))]
            }
        }
    }

    fn look(&mut self, view: &FrozenView, now_ms: i64, rng: &mut Chance) -> Vec<Action> {
        if let Some(waiting) = &self.in_flight {
            let overtaken =
                view.epoch != waiting.stamp.epoch || view.last_sequence >= waiting.stamp.sequence;
            if !overtaken {
                return Vec::new();
            }

            // The answer got lost, or another epoch began: the view says what is true.
            self.in_flight = None;
        }

        let fresh =
            view.inputs.frozen_position > self.settled_position || self.settled_position == 0;
        let shown = self
            .settled_sequence
            .is_none_or(|(epoch, sequence)| view.epoch != epoch || view.last_sequence >= sequence);
        if !fresh || !shown {
            return Vec::new();
        }
        match self.decide(view) {
            Ok(decision) => {
                self.last_note.clear();
                self.submit(view, decision, rng)
            }
            Err(Wait::Quiet) => Vec::new(),
            Err(Wait::Because(text)) => self.note(text, now_ms),
        }
    }

    /// Returns a note for the node's log output, unless it repeats the previous one.
    fn note(&mut self, text: String, now_ms: i64) -> Vec<Action> {
        if text == self.last_note {
            return Vec::new();
        }
        self.last_note.clone_from(&text);
        vec![Action::Note(format!("at {now_ms}: {text}"))]
    }

    fn submit(
        &mut self,
        view: &FrozenView,
        decision: v1::Decision,
        rng: &mut Chance,
    ) -> Vec<Action> {
        let stamp = log::OwnerStamp {
            epoch: view.epoch,
            sequence: view.last_sequence.saturating_add(1),
            expected_flag_version: view.inputs.flag_version,
        };
        let decision = Box::new(complete(view, decision, rng.bits()));
        self.in_flight = Some(InFlight {
            stamp,
            decision: decision.clone(),
        });
        vec![Action::Submit { stamp, decision }]
    }

    fn decide(&self, view: &FrozenView) -> Result<v1::Decision, Wait> {
        let is_paused = view.state == v1::experiment::State::Paused;
        if view.state != v1::experiment::State::Running && !is_paused {
            return Err(Wait::Quiet);
        }
        let inputs = &view.inputs;
        if let Some(trip) = trip::decide(inputs, &harms(inputs)?) {
            if !is_paused && let Some(retirement) = self.retire(view)? {
                return Ok(retirement);
            }
            let note = format!(
                "{} breaches guardrail {}; level {} requires human approval to roll back",
                trip.variant,
                trip.reason,
                view.protection.as_str_name()
            );

            return self.protect(view, trip).ok_or(Wait::Because(note));
        }

        if is_paused {
            return Err(Wait::Quiet);
        }

        let decision = self.grow(view)?;
        if !passes_holds(view, &decision) {
            return Err(Wait::Because("a hold stops traffic increases".to_owned()));
        }
        Ok(decision)
    }

    /// The decision to withdraw only the harmful variant of an experiment with several, instead of rolling back the
    /// whole flag.
    /// It is made only if it needs no approval.
    fn retire(&self, view: &FrozenView) -> Result<Option<v1::Decision>, Wait> {
        let now = view.inputs.log_time_ms;
        let searches =
            configuration(&view.inputs).is_some_and(|(settings, _)| settings.is_search());
        let rests = view.cool_down_until_ms.max(self.pause_until_ms) > now;

        let may_remove = view.protection >= AutonomyLevel::A3Guarded;
        let removal = match removal::decide(&view.inputs) {
            Ok(removal) if may_remove => removal,
            _ => None,
        };

        if !(searches || removal.is_some())
            || rests
            || is_closed(view)
            || view.growth < AutonomyLevel::A4Bounded
        {
            return Ok(None);
        }

        if now.saturating_sub(view.last_decision_ms) < self.config.pace_ms {
            return Err(Wait::Quiet);
        }
        let decision = removal.or_else(|| {
            let found = assess(&view.inputs).ok()?;
            search::retirement(&Evidence::of(&view.inputs, &found)?).ok()?
        });

        let status = Status::Applied as i32;
        let autonomy = view.growth as i32;
        let decision = decision.filter(|decision| passes_holds(view, decision));
        Ok(decision.map(|decision| v1::Decision {
            status,
            autonomy,
            ..decision
        }))
    }

    /// The decision to change the variants' shares of traffic, if the experiment's bandit calls for one.
    fn reallocate(&self, view: &FrozenView, judged: &Judgement) -> Result<v1::Decision, Wait> {
        // A bandit reads the ledger, which must not lack more events of one variant than of another.
        if missed_events(&view.inputs).is_some_and(|note| note.blocks) {
            return Err(Wait::Because(
                "a data-quality check fails: late_exposures".to_owned(),
            ));
        }

        if Self::has_asked_today(view) {
            return Err(Wait::Quiet);
        }
        if is_balanced(&view.inputs) {
            return balanced::decide(&view.inputs, judged)?.ok_or(Wait::Quiet);
        }
        let assessment = &judged.assessment;
        let Some(evidence) = Evidence::of(&view.inputs, assessment) else {
            return bandit::decide(&view.inputs, assessment)?.ok_or(Wait::Quiet);
        };

        // A model that was only proposed, or is held, leaves the state as it was, and would be fitted again at every tick.
        let just_proposed = view.growth < AutonomyLevel::A4Bounded
            && view
                .inputs
                .log_time_ms
                .saturating_sub(view.last_decision_ms)
                < self.config.repropose_after_ms;

        if (just_proposed || view.is_held) && evidence.policy().needs_fit(&evidence) {
            return Err(Wait::Quiet);
        }
        let fitted = match self.trainer.as_ref() {
            Some(trainer) if evidence.fits_now() => {
                Some(trainer.poll(&view.inputs).ok_or(Wait::Quiet)?)
            }
            _ => None,
        };

        // The status gives the reason for a hold.
        evidence
            .decide(|| fitted.unwrap_or_else(|| evidence.fit(None)))
            .ok()
            .flatten()
            .ok_or(Wait::Quiet)
    }

    /// Marks a rollback as applied, proposed or only recorded, as the flag's autonomy level requires.
    /// `None` means that there is nothing to submit.
    fn protect(&self, view: &FrozenView, decision: v1::Decision) -> Option<v1::Decision> {
        let status = status_of(view.protection, AutonomyLevel::A3Guarded)?;
        let status = status_with_approval(status, decision.needs_approval);
        if status != Status::Applied
            && self.is_repeated(
                view,
                &decision,
                &[Status::Proposed, Status::Shadow, Status::Rejected],
            )
        {
            return None;
        }

        Some(v1::Decision {
            status: status as i32,
            autonomy: view.protection as i32,
            ..decision
        })
    }

    fn grow(&self, view: &FrozenView) -> Result<v1::Decision, Wait> {
        let now = view.inputs.log_time_ms;
        let status = status_of(view.growth, AutonomyLevel::A4Bounded).ok_or(Wait::Quiet)?;
        if view.cool_down_until_ms > now {
            return Err(Wait::Because("cool-down after a manual change".to_owned()));
        }
        let too_soon = view.last_decision_ms > 0
            && now.saturating_sub(view.last_decision_ms) < self.config.pace_ms;
        if too_soon || self.pause_until_ms > now {
            return Err(Wait::Quiet);
        }
        let blocks = blocks(&view.inputs);
        if let Some(block) = blocks.iter().find(|block| block.stops_learning()) {
            return Err(Wait::Because(block.text()));
        }
        if let Some(finding) = crate::quality::block(&view.inputs) {
            return Err(Wait::Because(format!(
                "a data-quality check fails: {}",
                finding.id
            )));
        }

        if let Some(text) = crate::result::excluded::block(&view.inputs) {
            return Err(Wait::Because(text));
        }

        let finish = |decision: v1::Decision, status: Status| {
            let decision = growth(&view.inputs, decision);
            v1::Decision {
                status: status_with_approval(status, decision.needs_approval) as i32,
                autonomy: view.growth as i32,
                ..decision
            }
        };

        let judged = judge(&view.inputs)?;
        let decides =
            |metric: &&v1::ResultMetric| metric.role() != v1::result_metric::Role::Secondary;
        if let Some(metric) = judged.incomplete_metrics().find(decides) {
            return Err(Wait::Because(format!(
                "the loads of {} are incomplete",
                metric.metric
            )));
        }

        if view.inputs.policy() == v1::experiment::Policy::Ramp {
            if is_excluded(&view.inputs, 1) {
                return Err(Wait::Quiet);
            }
            if judged.holds_ramp() {
                return Err(Wait::Because(format!(
                    "the ramp is held: {} looks worse than control",
                    variant(&view.inputs, 1)
                )));
            }

            let climb = match ramp::decide(&view.inputs)? {
                ramp::Verdict::Go(climb) => climb,
                ramp::Verdict::Wait(waits) => return Err(Wait::ramp(&waits)),
            };

            let decision = ramp::record(&view.inputs, &climb)?;
            if Self::is_step_known(view, &decision)
                || is_closed(view) && decision.action() == Kind::Reallocate
            {
                return Err(Wait::Quiet);
            }

            let status = status_with_approval(status, climb.standing.approval);
            return Ok(finish(decision, status));
        }

        self.optimize(view, &judged, status)
            .map(|(decision, status)| finish(decision, status))
    }

    /// Chooses the next decision for a healthy experiment: a step towards shipping the winner, or else new shares,
    /// or else its end.
    fn optimize(
        &self,
        view: &FrozenView,
        judged: &Judgement,
        status: Status,
    ) -> Result<(v1::Decision, Status), Wait> {
        let mut reallocation = None;
        if let promotion::Step::Decide(decision) = promotion::next_for(&view.inputs, judged)?
            && !Self::was_rejected(view, &decision)
        {
            let confirmed =
                promotion::is_last_step(&view.inputs) || promotion::may_ship_directly(&view.inputs);

            if decision.action() == Kind::Reallocate {
                reallocation = Some(*decision);
            } else if confirmed {
                return Ok((*decision, status));
            } else if !self.is_promotion_known(view, &decision) {
                return Ok((*decision, status_with_approval(status, true)));
            }
        }

        let reallocation = match reallocation {
            Some(decision) => Ok(decision),
            None if is_closed(view) => Err(Wait::Quiet),
            None => self.reallocate(view, judged),
        };

        match reallocation {
            Ok(decision) => self
                .reallocation_status(view, &decision, status)
                .map(|status| (decision, status)),
            Err(Wait::Quiet) => self.end(view, judged, status).ok_or(Wait::Quiet),
            Err(wait) => Err(wait),
        }
    }

    /// The decision to end an experiment without a winner.
    /// Like shipping one, it needs approval unless the experiment is on autopilot.
    fn end(
        &self,
        view: &FrozenView,
        judged: &Judgement,
        status: Status,
    ) -> Option<(v1::Decision, Status)> {
        let decision = ending::decide(&view.inputs, judged)?;
        if !is_fresh(&view.inputs) {
            return None;
        }

        let status = status_with_approval(status, !auto_promotes(&view.inputs));
        (!self.is_promotion_known(view, &decision)).then_some((decision, status))
    }

    /// Whether a person has already rejected shipping this variant, since the experiment started or last resumed after
    /// a kill switch.
    fn was_rejected(view: &FrozenView, decision: &v1::Decision) -> bool {
        view.recent.iter().any(|recent| {
            (recent.action, recent.status) == (Kind::Promote, Status::Rejected)
                && recent.generation == decision.generation
                && recent.variant == decision.variant
        })
    }

    fn reallocation_status(
        &self,
        view: &FrozenView,
        decision: &v1::Decision,
        status: Status,
    ) -> Result<Status, Wait> {
        let status = if view.growth == AutonomyLevel::A3Guarded && reduces_exposure(decision) {
            Status::Applied
        } else {
            status
        };
        if status != Status::Applied
            && self.is_repeated(view, decision, &[Status::Proposed, Status::Shadow])
        {
            return Err(Wait::Quiet);
        }
        Ok(status)
    }

    /// Whether this decision would repeat a nearly equal one that still waits for a person, or that was recorded a
    /// moment ago.
    fn is_repeated(&self, view: &FrozenView, decision: &v1::Decision, statuses: &[Status]) -> bool {
        view.recent.iter().any(|recent| {
            recent.action == decision.action()
                && statuses.contains(&recent.status)
                && recent.generation == decision.generation
                && recent.variant == decision.variant
                && view.inputs.log_time_ms.saturating_sub(recent.time_ms)
                    < self.config.repropose_after_ms
                && moved(&recent.weights_after, &decision.weights_after)
                    < self.config.material_basis_points
        })
    }

    /// Whether an experiment without phases has asked for new shares within a day, and nobody has approved them.
    /// Its flag's autonomy may be high because nobody wants to be asked, and a bandit's wishes change every minute.
    fn has_asked_today(view: &FrozenView) -> bool {
        !has_phases(&view.inputs)
            && view.recent.iter().any(|recent| {
                recent.action == Kind::Reallocate
                    && matches!(recent.status, Status::Proposed | Status::Rejected)
                    && recent.generation == view.inputs.generation
                    && view.inputs.log_time_ms.saturating_sub(recent.time_ms) < DAY_MS
            })
    }

    /// Whether this traffic increase was already proposed, refused or recorded since the shares last changed.
    fn is_step_known(view: &FrozenView, decision: &v1::Decision) -> bool {
        view.recent.iter().any(|recent| {
            recent.action == decision.action()
                && matches!(
                    recent.status,
                    Status::Proposed | Status::Rejected | Status::Shadow
                )
                && recent.generation == decision.generation
                && recent.variant == decision.variant
                && recent.weights_after == decision.weights_after
                && recent.time_ms >= view.inputs.allocated_ms
        })
    }

    /// Whether this decision to ship or stop already waits for a person, or was refused by one in this generation.
    fn is_promotion_known(&self, view: &FrozenView, decision: &v1::Decision) -> bool {
        let refused = view.recent.iter().any(|recent| {
            recent.action == decision.action()
                && matches!(recent.status, Status::Rejected | Status::Proposed)
                && recent.generation == decision.generation
                && recent.variant == decision.variant
        });
        refused || self.is_repeated(view, decision, &[Status::Shadow])
    }
}

/// Why the owner made no decision this time.
enum Wait {
    Quiet,
    Because(String),
}

impl Wait {
    /// Converts the reasons why a gradual traffic increase is waiting into a note for the node's log output. Waiting
    /// for time or for more users is normal, and gets no note.
    fn ramp(waits: &[ramp::Wait]) -> Self {
        match waits.iter().find(|wait| wait.stands_in_the_way()) {
            Some(wait) => Self::Because(wait.text()),
            None => Self::Quiet,
        }
    }
}

impl From<crate::error::InputError> for Wait {
    fn from(error: crate::error::InputError) -> Self {
        Self::Because(format!("inputs refused: {error}"))
    }
}

/// Whether enrollment is closed, so that the weights cannot change.
fn is_closed(view: &FrozenView) -> bool {
    view.inputs
        .optimizer
        .as_ref()
        .is_some_and(|optimizer| optimizer.enrollment_closed)
}

/// Whether a decision is applied, proposed or only recorded, given the flag's autonomy level. `applies` is the lowest
/// level at which it needs no approval. `None` means that it is not even recorded.
fn status_of(level: AutonomyLevel, applies: AutonomyLevel) -> Option<Status> {
    match level {
        AutonomyLevel::Unspecified | AutonomyLevel::A0Off => None,
        AutonomyLevel::A1Observe => Some(Status::Shadow),
        level if level as i32 >= applies as i32 => Some(Status::Applied),
        _ => Some(Status::Proposed),
    }
}

/// A decision that needs approval is at most proposed.
fn status_with_approval(status: Status, needs_approval: bool) -> Status {
    if needs_approval && status == Status::Applied {
        Status::Proposed
    } else {
        status
    }
}

/// Whether no hold stops the decision.
fn passes_holds(view: &FrozenView, decision: &v1::Decision) -> bool {
    !view.is_held || only_lowers(&view.inputs, decision, &view.safe_variant)
}

/// Whether a decision only takes traffic from new variants.
/// The level "protect" applies such a decision without a person.
fn reduces_exposure(decision: &v1::Decision) -> bool {
    let arms = decision.inputs.iter().flat_map(|inputs| &inputs.arms);
    let established: Vec<bool> = arms.map(|arm| arm.established).collect();

    takes_from_new_variants(
        &established,
        &decision.weights_before,
        &decision.weights_after,
    ) && decision
        .policy_state
        .as_ref()
        .is_none_or(|state| state.model.is_none())
}

/// Fills in the rest of a decision's record: the flag and experiment, the random seed, the time, the author, and what
/// is needed to revert it.
fn complete(view: &FrozenView, decision: v1::Decision, seed: u64) -> v1::Decision {
    let inverse = v1::Inverse {
        runs: view.runs.clone(),
        learner: view.inputs.learner,
        resume: decision.action() == Kind::Trip,
        default_variant: (decision.action() == Kind::Promote).then(|| view.default_variant.clone()),
    };

    v1::Decision {
        flag: view.flag.clone(),
        experiment: view.experiment.clone(),
        seed,
        inverse: Some(inverse),
        principal: Some(v1::Principal {
            kind: v1::principal::Kind::System as i32,
            id: "owner".to_owned(),
            verified: true,
        }),
        time: Some(timestamp(view.inputs.log_time_ms)),
        flag_version_before: view.inputs.flag_version,
        ..decision
    }
}
