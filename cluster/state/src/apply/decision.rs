//! Applies an owner's decisions, with fencing and bounds.
//!
//! Every node runs this when a decision reaches it through the log. Fencing refuses a decision from an owner that was replaced,
//! or about a flag that has changed since. A slow or faulty owner therefore cannot overwrite a newer change.
//!
//! ```text
//!   submit ─ fence ─ same flag version ─ same frozen moments ─ autonomy ─┬─ APPLIED   within bounds, and past the gate
//!                                                                        ├─ PROPOSED  a person decides
//!                                                                        └─ SHADOW    recorded, never applied
//! ```

use featureops_proto::internal::audit::detail;
use featureops_proto::internal::decision::takes_from_new_variants;
use featureops_proto::internal::words::ChangeKind;
use featureops_proto::log::{Done, ExperimentRecord, OwnerRecord, Refusal, SubmitDecision, reply};
use featureops_proto::v1::Experiment;
use featureops_proto::v1::decision::{Action, Status};
use featureops_proto::v1::experiment::State as Phase;
use featureops_proto::v1::{AutonomyLevel, Decision, Inverse, Run};
use featureops_proto::{Collection, ErrorCode, Name, timestamp};

use super::{
    Context, Outcome, fenced, flag_changed, flag_name, invalid, not_found, not_permitted, refuse,
    tripped, wrong_state,
};
use crate::State;
use crate::access::oversight::ActionClass;
use crate::effect::Effect;
use crate::experiments::allocation::weights_of;
use crate::experiments::optimizer::{Cause, control_floor};
use crate::experiments::{exclusions, ramps};
use crate::flags::Change;
use crate::ledger::strata_digest;
use crate::replay::levels;
use crate::state::{Key, key};

/// Minimum log time between automatic decisions on one flag.
const DECISION_INTERVAL_MS: i64 = 1_000;

/// Maximum size of a decision record.
const MAX_DECISION_BYTES: usize = 1 << 20;

impl State {
    pub(super) fn submit_decision(
        &mut self,
        ctx: &Context,
        c: &SubmitDecision,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let Some(decision) = &c.decision else {
            return invalid("decision", "", "missing");
        };
        if self.feature_level() >= crate::guards::LEVEL
            && let Some(guard) = decision.guard.as_ref()
        {
            return self.submit_guard_decision(ctx, decision, guard, effects);
        }

        let number = self.named_experiment(&decision.experiment)?;
        let Some(record) = self.experiments.get(&number).cloned() else {
            return not_found(
                "decision.experiment",
                &decision.experiment,
                "no such experiment",
            );
        };

        let owner = record.owner.clone().unwrap_or_default();
        let Some(stamp) = ctx.owner else {
            return fenced("owner", "", "a decision needs its owner's stamp");
        };
        if stamp.epoch != owner.epoch || owner.epoch == 0 {
            return fenced(
                "owner.epoch",
                stamp.epoch,
                format!("the owner's epoch is {}", owner.epoch),
            );
        }

        if stamp.sequence == owner.last_sequence && stamp.sequence != 0 {
            return previous(&owner);
        }
        if stamp.sequence != owner.last_sequence + 1 {
            let message = format!("the last sequence is {}", owner.last_sequence);
            return fenced("owner.sequence", stamp.sequence, message);
        }

        let result = self.decide(ctx, &record, decision, stamp.expected_flag_version, effects);

        // Whatever the outcome, wake the owner again even without new events, so that a pending promotion
        // does not freeze the allocation.
        self.mark_dirty(number);

        // Remember the reply either way, so that a retry of this sequence gets the same one.
        let answer = match &result {
            Ok(outcome) => reply::Result::Done(outcome.done.clone()),
            Err(refusal) => reply::Result::Refusal(refusal.clone()),
        };

        if let Some(stored) = self.experiment_mut(number) {
            let stored = stored.owner.get_or_insert_default();
            stored.last_sequence = stamp.sequence;
            stored.last_reply = Some(featureops_proto::log::Reply {
                result: Some(answer),
            });
        }

        result
    }

    fn decide(
        &mut self,
        ctx: &Context,
        record: &ExperimentRecord,
        decision: &Decision,
        expected_flag_version: u64,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        let definition = record.definition.clone().unwrap_or_default();
        let flag = key(&record.environment, &definition.flag);
        let flag_version = self
            .flags
            .get(&flag)
            .map_or(0, |flag_record| flag_record.flag_version);

        let class = match decision.action() {
            Action::Reallocate => ActionClass::Reallocate,
            Action::Trip => ActionClass::Trip,
            Action::Promote | Action::Stop => ActionClass::Promote,
            Action::Unspecified => {
                return invalid(
                    "decision.action",
                    decision.action,
                    "REALLOCATE, TRIP, PROMOTE or STOP",
                );
            }
        };

        // A paused experiment still serves its variants, so its owner may still roll it back.
        if !(class == ActionClass::Trip && self.needs_owner(record)) {
            check_is_running(record, decision)?;
        }
        check_is_current(record, decision, expected_flag_version, flag_version)?;
        check_size(decision)?;

        self.check_inputs(record, decision)?;
        crate::experiments::policies::check_decision(record, decision)?;
        if matches!(decision.action(), Action::Trip | Action::Promote)
            && !definition
                .arms
                .iter()
                .any(|arm| arm.variant == decision.variant)
        {
            return invalid(
                "decision.variant",
                &decision.variant,
                "not an arm of the experiment",
            );
        }

        if decision.action() == Action::Promote {
            exclusions::check_variant(record, &decision.variant)?;
        }
        let runs = match class {
            ActionClass::Reallocate => self.bounded_move(record, &decision.weights_after)?,
            ActionClass::Trip | ActionClass::Promote => record.runs.clone(),
        };

        check_reserved_shares(record, &definition, decision, class, &runs)?;

        let level = if self.is_below_current_level() {
            self.deciding_level(&flag, class)
        } else {
            self.effective_level(&flag, class)
        };
        let approval = self.check_ramp(record, decision)? || decision.needs_approval;
        let is_automatic = match decision.action() {
            Action::Promote => self.is_confirmed(record, &decision.variant),
            Action::Stop => {
                self.auto_promotes(record) && crate::experiments::duration::may_stop(record)
            }
            _ => false,
        };

        let status = if is_automatic {
            Some(Status::Applied)
        } else {
            // A new model may give any variant more traffic.
            let same_model = decision
                .policy_state
                .as_ref()
                .is_none_or(|state| state.model.is_none());

            disposition(
                class,
                level,
                same_model && reduces_exposure(&definition, &record.runs, &runs),
            )
        };

        let Some(status) = status.map(|status| ramps::at_most(status, approval)) else {
            return refuse(
                ErrorCode::AutonomyTooLow,
                "autonomy",
                level.as_str_name(),
                format!("{} is off for this flag", class.name()),
            );
        };

        if class != ActionClass::Trip && status != Status::Shadow {
            self.check_experiment_may_move(&flag, &definition, decision)?;
        }

        let protects = class == ActionClass::Trip && status == Status::Applied;
        if !protects && record.last_decision_ms.saturating_add(DECISION_INTERVAL_MS) > ctx.now_ms {
            let message = "at most one decision a second";
            return refuse(
                ErrorCode::TooFrequent,
                "decision",
                &decision.experiment,
                message,
            );
        }

        let weights_before = weights_of(&record.runs, definition.arms.len());
        let stored = Decision {
            status: status as i32,
            weights_before,
            weights_applied: Vec::new(),
            policy_state_before: self.policy_state(record.number).cloned(),
            bounds: bounds_held(class, &definition, self.new_arm_cap(record)),
            inverse: Some(self.inverse_of(class, record, &flag)),
            autonomy: level as i32,
            resolved_by: None,
            resolve_time: None,
            resolve_note: String::new(),
            ..decision.clone()
        };

        let number = self.file_decision(ctx, &flag, stored, effects);
        if let Some(record) = self.experiment_mut(record.number) {
            record.last_decision_ms = ctx.now_ms;
            record.last_decision = number;
        }

        if status == Status::Applied {
            self.carry_out(ctx, &flag, record.number, number, runs, effects);
        } else if status == Status::Proposed {
            // Only the newest proposal of each kind stays pending.
            self.supersede_older(ctx, &flag, number, decision.action(), effects);
        }

        Ok(self.decision_done(number, status == Status::Applied, vec![record.number]))
    }

    /// Checks that a decision used the right inputs: the experiment's sums as they were at the log position that the
    /// decision names, and the experiment's current limits.
    fn check_inputs(&self, record: &ExperimentRecord, decision: &Decision) -> Result<(), Refusal> {
        let Some(given) = &decision.inputs else {
            return invalid("decision.inputs", "", "missing");
        };
        let position = given.frozen_position;
        let frozen = self
            .frozen
            .get(&record.number)
            .into_iter()
            .flatten()
            .find(|frozen| frozen.position == position);

        let Some(frozen) = frozen else {
            let message = "no moments are kept of that position; look again";
            return refuse(
                ErrorCode::StaleDecision,
                "decision.inputs.frozen_position",
                position,
                message,
            );
        };

        let kept = self.inputs(record, frozen);
        let digest = strata_digest(&given.strata);
        if digest != kept.digest || given.digest != kept.digest {
            let message = format!(
                "the moments frozen at {position} have digest {:016x}",
                kept.digest
            );

            return refuse(
                ErrorCode::DigestMismatch,
                "decision.inputs.digest",
                format!("{digest:016x}"),
                message,
            );
        }

        if *given != kept {
            let message = "weights, bounds or counts are not those in force; look again";
            return refuse(
                ErrorCode::StaleDecision,
                "decision.inputs",
                position,
                message,
            );
        }

        Ok(())
    }

    fn inverse_of(&self, class: ActionClass, record: &ExperimentRecord, flag: &Key) -> Inverse {
        let default_variant = self
            .flags
            .get(flag)
            .and_then(|flag_record| flag_record.definition.as_ref()?.default_variant.clone());
        Inverse {
            runs: record.runs.clone(),
            learner: record.learner,
            resume: class == ActionClass::Trip,
            default_variant: if class == ActionClass::Promote {
                default_variant
            } else {
                None
            },
        }
    }

    /// Gives a decision its number and time, and stores it.
    pub(super) fn file_decision(
        &mut self,
        ctx: &Context,
        flag: &Key,
        mut decision: Decision,
        effects: &mut Vec<Effect>,
    ) -> u64 {
        let number = self.decisions.next();
        let version = self
            .flags
            .get(flag)
            .map_or(0, |flag_record| flag_record.flag_version);

        decision.name = Name::format(&flag.0, Collection::Decisions, number);
        decision.flag = flag_name(flag);
        decision.principal = Some(ctx.principal.clone());
        decision.time = Some(timestamp(ctx.now_ms));
        decision.flag_version_before = version;
        decision.flag_version_after = version;
        self.decisions.add(flag, decision);
        effects.push(Effect::DecisionChanged { number });
        number
    }

    /// Whether the kill switch would give an experiment's harmful variant to users who did not have it before the experiment.
    fn trip_would_spread(&self, flag: &Key, experiment: u32, harmful: &str) -> bool {
        let definition = self
            .flags
            .get(flag)
            .filter(|record| experiment != 0 && record.experiment == experiment)
            .and_then(|record| record.definition.as_ref());

        self.feature_level() >= levels::LASTING_GUARDS
            && definition.is_some_and(|definition| {
                definition.safe_variant.as_deref() == Some(harmful)
                    && definition.default_variant() != harmful
            })
    }

    /// Executes a stored decision.
    pub(super) fn carry_out(
        &mut self,
        ctx: &Context,
        flag: &Key,
        experiment: u32,
        number: u64,
        runs: Vec<Run>,
        effects: &mut Vec<Effect>,
    ) {
        let Some((_, decision)) = self.decisions.get(number) else {
            return;
        };
        let name = decision.name.clone();
        let action = decision.action();
        let variant = decision.variant.clone();
        let reason = decision.reason.clone();
        let arms = self
            .experiments
            .get(&experiment)
            .and_then(|record| record.definition.as_ref())
            .map_or(0, |definition| definition.arms.len());

        let mut applied = Vec::new();
        match action {
            Action::Reallocate => {
                self.exclude_removed(experiment, number);
                let runs = match self.experiments.get(&experiment) {
                    Some(record) => exclusions::runs_without_excluded(record, runs),
                    None => runs,
                };
                applied = weights_of(&runs, arms);
                let cause = if variant.is_empty() {
                    Cause::Policy
                } else {
                    Cause::Confirmation(&variant)
                };

                self.reallocate(experiment, runs, cause);
                self.commit_policy_state(experiment, number);
                self.change_flag(
                    ctx,
                    flag,
                    Change::Other(ChangeKind::Reallocate.as_str()),
                    &name,
                );
                effects.push(Effect::ExperimentChanged { number: experiment });
                effects.push(flag_changed(flag));
            }
            Action::Trip => {
                if self.trip_would_spread(flag, experiment, &variant) {
                    self.end_experiment(ctx, experiment, flag, None, effects);
                    effects.push(Effect::ExperimentChanged { number: experiment });
                } else if !self.undo_for_alarm(ctx, flag, number, effects) {
                    self.trip(ctx, flag, &reason, &name, effects);
                }
                if let Some(optimizer) = self.optimizer_mut(experiment) {
                    optimizer.tripped_variant = variant;
                }
            }
            Action::Promote | Action::Stop => {
                let serve = (action == Action::Promote).then_some(variant.as_str());
                self.end_experiment(ctx, experiment, flag, serve, effects);
                effects.push(Effect::ExperimentChanged { number: experiment });
            }
            Action::Unspecified => {}
        }

        let version = self
            .flags
            .get(flag)
            .map_or(0, |flag_record| flag_record.flag_version);

        if let Some(decision) = self.decisions.get_mut(number) {
            decision.status = Status::Applied as i32;
            decision.weights_applied = applied;
            decision.flag_version_after = version;
        }

        match action {
            // A reallocation does not supersede a pending promotion or alarm.
            Action::Reallocate => {
                self.supersede_older(ctx, flag, number, action, effects);
                self.supersede_older(ctx, flag, number, Action::Stop, effects);
            }
            Action::Trip | Action::Promote | Action::Stop | Action::Unspecified => {
                self.supersede_except(ctx, flag, number, effects);
            }
        }
    }

    pub(super) fn decision_done(
        &self,
        number: u64,
        took_effect: bool,
        touched: Vec<u32>,
    ) -> Outcome {
        let name = self
            .decisions
            .get(number)
            .map(|(_, decision)| decision.name.clone())
            .unwrap_or_default();

        let status = self
            .decisions
            .get(number)
            .map_or("", |(_, decision)| decision.status().as_str_name());

        let detail = detail::decision(&name, status);
        let done = Done {
            name: name.clone(),
            decision: name,
            took_effect,
            version: number,
            ..Done::default()
        };

        Outcome {
            done,
            detail,
            touched,
        }
    }

    /// Marks this flag's waiting proposals as outdated, so that nobody can approve them.
    pub(crate) fn supersede(&mut self, ctx: &Context, flag: &Key, effects: &mut Vec<Effect>) {
        self.supersede_except(ctx, flag, 0, effects);
    }

    /// Marks this flag's waiting proposals as outdated, except those that would protect its users.
    pub(crate) fn supersede_growth(
        &mut self,
        ctx: &Context,
        flag: &Key,
        effects: &mut Vec<Effect>,
    ) {
        for number in self.decisions.proposed(flag) {
            let protects = self.feature_level() >= levels::LASTING_GUARDS
                && self.decisions.get(number).is_some_and(|(_, proposal)| {
                    proposal.guard.is_some() || proposal.action() == Action::Trip
                });
            if !protects {
                self.resolve(ctx, number, Status::Superseded, "", effects);
            }
        }
    }

    pub(super) fn supersede_except(
        &mut self,
        ctx: &Context,
        flag: &Key,
        except: u64,
        effects: &mut Vec<Effect>,
    ) {
        for number in self.decisions.proposed(flag) {
            if number != except {
                self.resolve(ctx, number, Status::Superseded, "", effects);
            }
        }
    }

    fn supersede_older(
        &mut self,
        ctx: &Context,
        flag: &Key,
        newest: u64,
        action: Action,
        effects: &mut Vec<Effect>,
    ) {
        for number in self.decisions.proposed(flag) {
            let same = self
                .decisions
                .get(number)
                .is_some_and(|(_, older_decision)| {
                    older_decision.action() == action && older_decision.guard.is_none()
                });
            if number != newest && same {
                self.resolve(ctx, number, Status::Superseded, "", effects);
            }
        }
    }

    pub(crate) fn resolve(
        &mut self,
        ctx: &Context,
        number: u64,
        status: Status,
        note: &str,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(decision) = self.decisions.get_mut(number) {
            decision.status = status as i32;
            decision.resolved_by = Some(ctx.principal.clone());
            decision.resolve_time = Some(timestamp(ctx.now_ms));
            decision.resolve_note = note.to_owned();
            effects.push(Effect::DecisionChanged { number });
        }
    }
}

fn check_is_running(record: &ExperimentRecord, decision: &Decision) -> Result<(), Refusal> {
    match record.state() {
        Phase::Running => Ok(()),
        Phase::Tripped => tripped(
            "decision.experiment",
            &decision.experiment,
            "the flag is tripped",
        ),
        other => wrong_state(
            "decision.experiment",
            other.as_str_name(),
            "the experiment does not run",
        ),
    }
}

/// Refuses a decision that was made for an earlier state of the experiment or its flag.
///
/// This is the fence: an actor that decided on old data cannot overwrite what happened since.
fn check_is_current(
    record: &ExperimentRecord,
    decision: &Decision,
    expected_flag_version: u64,
    flag_version: u64,
) -> Result<(), Refusal> {
    if expected_flag_version != flag_version {
        let message = format!("the flag is at version {flag_version} now");
        return refuse(
            ErrorCode::StaleDecision,
            "owner.expected_flag_version",
            expected_flag_version,
            message,
        );
    }

    if decision.generation as usize != record.generations.len() {
        let message = format!("generation {} lives now", record.generations.len());
        return refuse(
            ErrorCode::StaleDecision,
            "decision.generation",
            decision.generation,
            message,
        );
    }

    Ok(())
}

fn check_size(decision: &Decision) -> Result<(), Refusal> {
    let bytes = prost::Message::encoded_len(decision);
    if bytes > MAX_DECISION_BYTES {
        return invalid(
            "decision",
            bytes,
            format!("at most {MAX_DECISION_BYTES} bytes"),
        );
    }

    Ok(())
}

/// Refuses a traffic split that gives control less than its guaranteed minimum, or that changes the holdout's share.
fn check_reserved_shares(
    record: &ExperimentRecord,
    definition: &Experiment,
    decision: &Decision,
    class: ActionClass,
    runs: &[Run],
) -> Result<(), Refusal> {
    let floor = control_floor(definition);
    if class == ActionClass::Reallocate
        && record.optimizer.is_some()
        && decision
            .weights_after
            .first()
            .is_some_and(|control| *control < floor)
    {
        let message = format!("a policy must leave control at least {floor} basis points");
        return refuse(
            ErrorCode::BelowFloor,
            "decision.weights_after",
            format!("{:?}", decision.weights_after),
            message,
        );
    }

    let holdout_weight = |runs: &[Run]| weights_of(runs, definition.arms.len()).pop();
    if record
        .optimizer
        .as_ref()
        .is_some_and(|optimizer| optimizer.holdout)
        && holdout_weight(runs) != holdout_weight(&record.runs)
    {
        let weights = format!("{:?}", decision.weights_after);
        return not_permitted(
            "decision.weights_after",
            weights,
            "a policy must not move the holdout",
        );
    }

    Ok(())
}

fn previous(owner: &OwnerRecord) -> Result<Outcome, Refusal> {
    match owner
        .last_reply
        .as_ref()
        .and_then(|reply| reply.result.clone())
    {
        Some(reply::Result::Done(done)) => Ok(Outcome {
            done,
            detail: "repeated".to_owned(),
            ..Outcome::default()
        }),
        Some(reply::Result::Refusal(refusal)) => Err(refusal),
        _ => fenced(
            "owner.sequence",
            owner.last_sequence,
            "its reply is not kept",
        ),
    }
}

/// Whether a decision is applied, proposed or only recorded at an autonomy level.
/// `None` if it is not even recorded.
fn disposition(class: ActionClass, level: AutonomyLevel, reduces: bool) -> Option<Status> {
    use AutonomyLevel as L;
    match (level, class) {
        (L::Unspecified | L::A0Off, _) => None,
        (L::A1Observe, _) => Some(Status::Shadow),
        (L::A2Recommend, _) => Some(Status::Proposed),
        // A winner is only proposed, because automatic promotion needs a confirmatory phase.
        (_, ActionClass::Promote) => Some(Status::Proposed),
        (L::A3Guarded | L::A4Bounded | L::A5Autopilot, ActionClass::Trip) => Some(Status::Applied),
        (L::A3Guarded, ActionClass::Reallocate) => Some(if reduces {
            Status::Applied
        } else {
            Status::Proposed
        }),
        (L::A4Bounded | L::A5Autopilot, ActionClass::Reallocate) => Some(Status::Applied),
    }
}

fn reduces_exposure(definition: &Experiment, before: &[Run], after: &[Run]) -> bool {
    let established: Vec<bool> = definition.arms.iter().map(|arm| arm.established).collect();
    let [before, after] = [before, after].map(|runs| weights_of(runs, established.len()));
    takes_from_new_variants(&established, &before, &after)
}

fn bounds_held(
    class: ActionClass,
    definition: &featureops_proto::v1::Experiment,
    cap: u32,
) -> Vec<String> {
    match class {
        ActionClass::Reallocate => vec![
            "weights sum to 10000".to_owned(),
            format!("control at or above {} bp", control_floor(definition)),
            format!("arms that are not established at or below {cap} bp"),
            "at most one decision a second".to_owned(),
            "made on the flag version and moments in force".to_owned(),
        ],
        ActionClass::Trip | ActionClass::Promote => {
            vec!["made on the flag version and moments in force".to_owned()]
        }
    }
}
