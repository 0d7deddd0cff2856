//! A person approves, rejects or reverts a decision.

use featureops_proto::internal::audit::AuditAction;
use featureops_proto::log::{Refusal, ResolveDecision, resolve_decision};
use featureops_proto::v1::decision::{Action, Status};
use featureops_proto::v1::experiment::State as Phase;
use featureops_proto::v1::{AutonomyLevel, Decision, Principal, principal};
use featureops_proto::{Collection, ErrorCode};

use super::audited::{About, Act};
use super::{
    Context, Outcome, flag_name, invalid, not_found, not_permitted, refuse, tripped, wrong_state,
};
use crate::State;
use crate::access::oversight::default_levels;
use crate::effect::Effect;
use crate::experiments::exclusions;
use crate::flags::parse;
use crate::replay::levels;
use crate::state::Key;

const MAX_NOTE_BYTES: usize = 4_096;

impl State {
    pub(super) fn resolve_decision(
        &mut self,
        ctx: &Context,
        c: &ResolveDecision,
        effects: &mut Vec<Effect>,
    ) -> Result<Outcome, Refusal> {
        use resolve_decision::Resolution;
        let (environment, id) = parse(&c.name, Collection::Decisions)?;
        let found = id
            .parse::<u64>()
            .ok()
            .and_then(|number| Some((number, self.decisions.get(number)?)));

        let Some((number, (flag, decision))) = found.filter(|(_, (flag, _))| flag.0 == environment)
        else {
            return not_found("name", &c.name, "no such decision, or no longer kept");
        };

        if c.note.len() > MAX_NOTE_BYTES {
            return invalid(
                "note",
                c.note.len(),
                format!("at most {MAX_NOTE_BYTES} bytes"),
            );
        }

        let flag = flag.clone();
        let decision = decision.clone();
        let experiment = self.named_experiment(&decision.experiment).unwrap_or(0);
        ctx.require_human("resolving a decision")?;
        match c.resolution() {
            Resolution::Approve => {
                self.require_status(&c.name, &decision, Status::Proposed)?;
                if decision
                    .principal
                    .as_ref()
                    .is_some_and(|author| self.is_same_person(author, &ctx.principal))
                {
                    return not_permitted(
                        "principal",
                        ctx.caller(),
                        "its author cannot approve it",
                    );
                }

                self.check_team_reviewer(&ctx.principal, &flag.1)?;
                self.approve(ctx, &flag, experiment, number, &decision, effects)?;
                self.resolve(ctx, number, Status::Applied, &c.note, effects);
                self.cool_down(ctx, &flag);
            }
            Resolution::Reject => {
                self.require_status(&c.name, &decision, Status::Proposed)?;

                // Turning down a protection approves the traffic that it would have taken away.
                if protects(&decision) && self.feature_level() >= levels::APPROVAL_BY_EFFECT {
                    self.check_team_reviewer(&ctx.principal, &flag.1)?;
                }
                self.resolve(ctx, number, Status::Rejected, &c.note, effects);
                self.cool_down(ctx, &flag);
            }
            Resolution::Revert => {
                self.require_status(&c.name, &decision, Status::Applied)?;
                self.revert(ctx, &flag, experiment, &decision, effects)?;
                self.demote(ctx, &flag, &decision, effects);
                self.resolve(ctx, number, Status::Reverted, &c.note, effects);
                self.overrule(ctx, &flag, effects);
            }
            Resolution::Unspecified => {
                return invalid("resolution", c.resolution, "APPROVE, REJECT or REVERT");
            }
        }

        let mut outcome = self.decision_done(number, true, vec![experiment]);
        if !c.note.is_empty() && self.feature_level() >= levels::CHANGES_TOLD {
            outcome.detail = format!("{}: {}", outcome.detail, c.note);
        }
        Ok(outcome)
    }

    fn require_status(
        &self,
        name: &str,
        decision: &Decision,
        wanted: Status,
    ) -> Result<(), Refusal> {
        if decision.status() == wanted {
            return Ok(());
        }
        let message = format!("{name} must be {}", wanted.as_str_name());
        wrong_state("status", decision.status().as_str_name(), message)
    }

    fn approve(
        &mut self,
        ctx: &Context,
        flag: &Key,
        experiment: u32,
        number: u64,
        decision: &Decision,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Refusal> {
        if self.needs_kill_switch(flag, experiment, decision) {
            self.can_trip(flag, &decision.flag)?;
            self.carry_out(ctx, flag, 0, number, Vec::new(), effects);
            return Ok(());
        }
        if decision.guard.is_some() {
            return self.approve_guard_decision(ctx, flag, number, decision, effects);
        }
        if decision.action() == Action::Trip && experiment == 0 {
            // An alarm on a flag without an experiment.
            self.can_trip(flag, &decision.flag)?;
            self.carry_out(ctx, flag, experiment, number, Vec::new(), effects);
            return Ok(());
        }

        let Some(record) = self.experiments.get(&experiment).cloned() else {
            let message = "no such experiment";
            return not_found("decision.experiment", &decision.experiment, message);
        };

        let allocation_version = decision
            .inputs
            .as_ref()
            .map_or(0, |inputs| inputs.allocation_version);

        let moved = decision.action() == Action::Reallocate
            && allocation_version != record.allocation_version;

        // A smaller share of a layer begins a phase in which the harmful variant is still served.
        let outlasts_phase =
            decision.action() == Action::Trip && self.feature_level() >= levels::LASTING_GUARDS;
        let is_of_phase = decision.generation as usize == record.generations.len();
        if !(is_of_phase || outlasts_phase) || moved || record.end_ms != 0 {
            let message =
                "the experiment moved on since it was proposed; wait for the next proposal";
            return refuse(
                ErrorCode::StaleDecision,
                "decision",
                &decision.name,
                message,
            );
        }

        if record.state() == Phase::Tripped {
            return tripped(
                "decision",
                &decision.name,
                "the flag is tripped; resume it first",
            );
        }

        if decision.action() == Action::Promote {
            exclusions::check_variant(&record, &decision.variant)?;
        }
        let runs = match decision.action() {
            Action::Reallocate => self.bounded_move(&record, &decision.weights_after)?,
            _ => record.runs.clone(),
        };

        self.carry_out(ctx, flag, experiment, number, runs, effects);
        Ok(())
    }

    /// Lowers the flag's autonomy level after a person reverted an automatic decision.
    fn demote(
        &mut self,
        ctx: &Context,
        flag: &Key,
        decision: &Decision,
        effects: &mut Vec<Effect>,
    ) {
        let autonomous = decision.resolved_by.is_none();
        if !autonomous || decision.action() == Action::Trip || decision.guard.is_some() {
            return;
        }
        let Some(record) = self.flag_mut(flag) else {
            return;
        };
        let mut levels = record.autonomy.unwrap_or_else(default_levels);
        if levels.growth() <= AutonomyLevel::A2Recommend {
            return;
        }
        let from = levels.growth().as_str_name();
        levels.growth = AutonomyLevel::A2Recommend as i32;
        record.autonomy = Some(levels);

        // The experiment's end must not restore a higher level than this.
        let number = record.experiment;
        if let Some(experiment) = self.experiment_mut(number) {
            experiment.growth_before = experiment
                .growth_before
                .min(AutonomyLevel::A2Recommend as i32);
        }

        let principal = Principal {
            kind: principal::Kind::System as i32,
            id: "oversight".to_owned(),
            verified: true,
        };

        let ctx = Context {
            principal,
            ..ctx.clone()
        };

        let detail = format!(
            "growth autonomy {from} -> A2_RECOMMEND: {} was reverted",
            decision.name
        );

        self.record_about(
            &ctx,
            Act::new(AuditAction::FlagDemote, flag_name(flag)),
            About::caused_by(&decision.name),
            detail,
            String::new(),
            effects,
        );
    }
}

/// Whether a decision rolls back, is a guardrail's step, or takes a variant out of an experiment.
fn protects(decision: &Decision) -> bool {
    let mut shares = decision.weights_before.iter().zip(&decision.weights_after);
    decision.action() == Action::Trip
        || decision.guard.as_ref().is_some_and(|guard| !guard.advance)
        || (decision.action() == Action::Reallocate
            && shares.any(|(before, after)| *before > 0 && *after == 0))
}
