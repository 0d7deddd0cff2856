//! The standing of what gives users a variant under test: rollouts, experiments, ramps and campaigns.

use featureops_proto::internal::units::HOUR_MS;
use featureops_proto::log::{ExperimentRecord, FlagRecord};
use featureops_proto::v1::campaign::State as CampaignState;
use featureops_proto::v1::campaign_round::Outcome;
use featureops_proto::v1::decision::{Action, Status};
use featureops_proto::v1::experiment::{Policy, State as ExperimentState};
use featureops_proto::v1::rollout::State as RolloutState;
use featureops_proto::v1::{
    AutonomyLevel, Campaign, Decision, Experiment, GuardAction, GuardHealth, Rollout, Rule,
};
use featureops_proto::{Collection, Name, unix_ms};
use featureops_rules::ramp_exposure;

use super::holds::is_rollback;
use super::{Progress, Reason, Standing, Subject, flag_name};
use crate::State;
use crate::access::oversight::ActionClass;
use crate::experiments::allocation::{BUCKETS, weights_of};
use crate::experiments::campaigns::{CHAMPION_BEHIND_PREREQUISITES, open_round};
use crate::experiments::duration::planned_close_ms;
use crate::experiments::{enrollment_close_ms, is_external};
use crate::guards::{rollouts, shares};
use crate::state::{Key, key};
use crate::traffic::{Hold, Mover, mover_of_split};

/// A campaign starts no round with less traffic on new variants than this, in basis points.
const LEAST_CAMPAIGN_BUDGET: u32 = 100;
/// A campaign has a tenth of a round's minimum duration to propose the next one, and at most this long.
const PROPOSAL_MS_MAX: i64 = HOUR_MS / 6;

pub(super) fn experiment_name(record: &ExperimentRecord) -> String {
    Name::format(
        &record.environment,
        Collection::Experiments,
        &record.experiment,
    )
}

/// The variant that has all traffic, if the split never changes by itself or all other variants are excluded.
fn only_variant(record: &ExperimentRecord) -> Option<Reason> {
    let definition = record.definition.as_ref().filter(|definition| {
        let excluded = crate::experiments::exclusions::arms(record);
        definition.policy() == Policy::Fixed || excluded.len() + 1 == definition.arms.len()
    })?;
    let weights = weights_of(&record.runs, definition.arms.len());
    let position = weights.iter().position(|weight| *weight == BUCKETS)?;

    Some(Reason::OneVariant {
        variant: definition.arms.get(position)?.variant.clone(),
    })
}

fn time_of(decision: &Decision) -> i64 {
    decision.time.as_ref().map_or(0, unix_ms)
}

/// Whether a decision takes traffic from a variant because of harm.
fn protects(decision: &Decision) -> bool {
    let mut guard = decision.guard.iter();
    decision.action() == Action::Trip || guard.any(|guard| guard.action() > GuardAction::Hold)
}

const fn reaches_nobody(reason: &Reason) -> bool {
    matches!(reason, Reason::NoUsers(_))
}

/// Whether it is a hold under which a fixed split collects its result as planned, and which asks nothing of a person.
fn only_stops_increases(reason: &Reason) -> bool {
    reason
        .hold()
        .is_some_and(|hold| !matches!(hold, Hold::Reduction | Hold::Proposal))
}

impl State {
    /// The numbers of the flag's proposals to take traffic from a harmful variant.
    pub(crate) fn proposed_rollbacks(&self, flag: &Key) -> Vec<u64> {
        self.decisions
            .of_flag(flag)
            .filter(|(_, decision)| decision.status() == Status::Proposed && protects(decision))
            .map(|(number, _)| number)
            .collect()
    }

    /// A flag has at most one rollout or experiment, and any number of ramps.
    pub(crate) fn release_standings(&self, record: &FlagRecord) -> Vec<Standing> {
        let experiment = self.experiments.get(&record.experiment);
        let mut all = match (rollouts::active(record), experiment) {
            (Some(rollout), _) => vec![self.rollout_standing(record, rollout)],
            (None, Some(experiment)) => vec![self.experiment_standing(record, experiment)],
            (None, None) => Vec::new(),
        };
        if record.archived {
            return all;
        }

        // What the flag's guardrails ask of a person is said once, by the first thing that they watch.
        let mut is_told = !all.is_empty();
        for rule in record.definition.iter().flat_map(|flag| &flag.rules) {
            let reasons = if self.is_rising_ramp(record, rule) {
                let reasons = self.ramp_reasons(record, rule, is_told);
                is_told = true;
                reasons
            } else if shares::is_growing(rule, self.log_time_ms()) {
                // No hold stops a decrease.
                Vec::new()
            } else {
                continue;
            };

            let name = format!("{}/rules/{}", flag_name(record), rule.id);
            all.push(Standing::new(Subject::Ramp, name, &record.flag, 0, reasons));
        }
        if !is_told {
            all.extend(self.reduction_standing(record));
        }
        all
    }

    /// Why a mover does not go on: its holds, and what else keeps users from the rule `target`.
    /// After a rollback, that is the only reason.
    fn mover_reasons(
        &self,
        record: &FlagRecord,
        mover: Mover,
        target: Option<&Rule>,
    ) -> Vec<Reason> {
        let mut reasons = self.held_reasons(record, mover);
        if reasons.iter().any(is_rollback) {
            reasons.retain(is_rollback);
        } else if !reasons.iter().any(reaches_nobody) {
            reasons.extend(self.barrier(record, target).map(Reason::NoUsers));
        }
        reasons
    }

    fn rollout_standing(&self, record: &FlagRecord, rollout: &Rollout) -> Standing {
        let mut rules = record.definition.iter().flat_map(|flag| &flag.rules);
        let rule = rules.find(|rule| rule.id == rollout.rule);
        let mut reasons = self.mover_reasons(record, Mover::Stage, rule);

        if !reasons.iter().any(is_rollback) {
            if rollout.state() == RolloutState::Paused {
                reasons.insert(0, Reason::Paused);
            }
            reasons.extend(self.rollout_ending(record, rollout));
            self.add_guard_reasons(record, false, &mut reasons);

            let has_asked = rollout.course.iter().any(|course| course.has_asked);
            reasons.extend(has_asked.then_some(Reason::Asks));
        }

        Standing::new(
            Subject::Rollout,
            rollouts::name(&record.environment, &record.flag),
            &record.flag,
            rollout.start_time.as_ref().map_or(0, unix_ms),
            reasons,
        )
    }

    fn experiment_standing(&self, flag: &FlagRecord, record: &ExperimentRecord) -> Standing {
        let definition = record.definition.as_ref();
        let policy = definition.map_or(Policy::Fixed, Experiment::policy);
        let mover = definition.map_or(Mover::Allocation, mover_of_split);
        let mut of_flag = self.mover_reasons(flag, mover, None);

        if !of_flag.iter().any(is_rollback) {
            if policy == Policy::Fixed && !self.is_close_overdue(record) {
                of_flag.retain(|reason| !only_stops_increases(reason));
            }
            if record.state() == ExperimentState::Paused {
                of_flag.insert(0, Reason::Paused);
            }
            of_flag.extend(only_variant(record));
            of_flag.extend(self.experiment_ending(flag, record));

            let has_guardrails = definition.is_some_and(|design| !design.guardrails.is_empty());
            self.add_guard_reasons(flag, has_guardrails, &mut of_flag);

            if policy == Policy::Ramp {
                of_flag.extend(self.stopped_climb(flag, record));
            } else if policy != Policy::Fixed {
                of_flag.extend(self.stopped_bandit(flag, record));
            }
        }

        let optimizer = record.optimizer.as_ref();
        let is_edited = optimizer.is_some_and(|optimizer| optimizer.arms_edited);
        let mut reasons = Vec::from_iter(is_edited.then_some(Reason::VariantsEdited));
        reasons.extend(self.retention_reason(record));
        reasons.append(&mut of_flag);

        Standing::new(
            Subject::Experiment,
            experiment_name(record),
            &flag.flag,
            record.start_ms,
            reasons,
        )
    }

    /// Whether the planned end of an experiment's enrollment has passed, and users still enter.
    fn is_close_overdue(&self, record: &ExperimentRecord) -> bool {
        enrollment_close_ms(record).is_none()
            && planned_close_ms(record).is_some_and(|close_ms| close_ms < self.log_time_ms())
    }

    /// Why a bandit will neither move traffic nor propose to. A campaign says that of its round itself.
    fn stopped_bandit(&self, flag: &FlagRecord, record: &ExperimentRecord) -> Option<Reason> {
        let id = key(&flag.environment, &flag.flag);
        let is_stopped = self.effective_level(&id, ActionClass::Reallocate)
            < AutonomyLevel::A2Recommend
            && enrollment_close_ms(record).is_none()
            && self.campaign_standings(&id.0, Some(&id.1)).is_empty();
        is_stopped.then_some(Reason::GrowthOff)
    }

    /// Why an experiment that climbs in steps will not reach its next one.
    fn stopped_climb(&self, flag: &FlagRecord, record: &ExperimentRecord) -> Option<Reason> {
        let id = key(&flag.environment, &flag.flag);
        if self.effective_level(&id, ActionClass::Reallocate) < AutonomyLevel::A2Recommend {
            return Some(Reason::GrowthOff);
        }

        self.flag_decisions(&flag.environment, &flag.flag)
            .take_while(|decision| time_of(decision) >= record.allocated_ms)
            .any(|decision| decision.status() == Status::Rejected && !protects(decision))
            .then_some(Reason::StepRejected)
    }

    /// The experiments that another system assigned. Nothing in a flag can stop them.
    pub(crate) fn loaded_experiment_standings(&self, environment: &str) -> Vec<Standing> {
        self.unarchived_experiments()
            .filter(|record| record.environment == environment)
            .filter(|record| is_external(record) && record.end_ms == 0)
            .map(|record| {
                let name = experiment_name(record);
                let reasons = Vec::from_iter(self.retention_reason(record));
                Standing::new(Subject::Experiment, name, "", record.start_ms, reasons)
            })
            .collect()
    }

    /// Whether a rule has a timed ramp that has yet to raise exposure.
    pub(crate) fn is_rising_ramp(&self, record: &FlagRecord, rule: &Rule) -> bool {
        let now_ms = self.log_time_ms();
        let mut definition = record.definition.iter();
        // Until the raise to feature level 11, a paused ramp is stored as a split.
        let mut paused = record.guard.iter().flat_map(|guard| &guard.paused_ramps);

        paused.any(|ramp| ramp.id == rule.id)
            || (shares::is_growing(rule, now_ms)
                && definition.any(|flag| ramp_exposure(flag, rule, now_ms).may_rise()))
    }

    /// `is_told`: an earlier standing of the flag says what its guardrails ask of a person.
    fn ramp_reasons(&self, record: &FlagRecord, rule: &Rule, is_told: bool) -> Vec<Reason> {
        let mut reasons = self.mover_reasons(record, Mover::Ramp, Some(rule));
        self.await_restore(record, &mut reasons);
        if is_told || reasons.iter().any(is_rollback) {
            return reasons;
        }

        // Only a hold stops a ramp.
        let is_held = reasons.iter().any(|reason| reason.hold().is_some());
        self.add_guard_reasons(record, false, &mut reasons);
        reasons.retain(|reason| match reason {
            Reason::Proposal { .. } => false,
            Reason::GuardrailsBlind => is_held,
            _ => true,
        });
        reasons
    }

    fn reduction_standing(&self, record: &FlagRecord) -> Option<Standing> {
        let progress = record.guard.as_ref()?;
        if record.trip.is_some() || record.definition.iter().any(|flag| flag.disabled) {
            return None;
        }

        let reasons = self.reasons_of_kind(record, Hold::Reduction);
        (!reasons.is_empty()).then(|| {
            Standing::new(
                Subject::Reduction,
                flag_name(record),
                &record.flag,
                progress.step_down_ms.values().copied().max().unwrap_or(0),
                reasons,
            )
        })
    }

    /// Adds what the guardrails and the automatic decisions of a flag ask of a person, beyond the holds among `reasons`.
    /// `has_other_guardrails` is set for an experiment that judges some guardrails itself.
    fn add_guard_reasons(
        &self,
        record: &FlagRecord,
        has_other_guardrails: bool,
        reasons: &mut Vec<Reason>,
    ) {
        let environment = record.environment.as_str();
        let Some(plan) = self.guard_plan(environment, &record.flag) else {
            return;
        };

        let is_guarded = !plan.rules.is_empty();
        let is_blind = is_guarded
            && plan.active
            && self
                .stored::<GuardHealth>(environment, &record.flag)
                .is_some_and(|health| !health.value.problems.is_empty());
        let only_records =
            (is_guarded || has_other_guardrails) && plan.autonomy < AutonomyLevel::A2Recommend;
        let proposal = self
            .flag_decisions(environment, &record.flag)
            .find(|decision| decision.status() == Status::Proposed)
            .map(|decision| Reason::Proposal {
                decision: decision.name.clone(),
            });

        let since_ms = plan.reset_ms.max(self.log_time_ms() - HOUR_MS);
        let recorded_harm = self
            .flag_decisions(environment, &record.flag)
            .take_while(|decision| only_records && time_of(decision) >= since_ms)
            .find(|decision| decision.status() == Status::Shadow && protects(decision))
            .map(|decision| Reason::HarmRecorded {
                decision: decision.name.clone(),
            });

        reasons.extend(recorded_harm);
        reasons.extend(is_blind.then_some(Reason::GuardrailsBlind));
        if reasons
            .iter()
            .all(|reason| reason.hold() != Some(Hold::Proposal))
        {
            reasons.extend(proposal);
        }
        reasons.extend(only_records.then_some(Reason::GuardrailsOnlyRecord));
    }

    /// The experiment of a campaign's running round has a standing of its own.
    pub(super) fn campaign_reasons(&self, environment: &str, campaign: &Campaign) -> Vec<Reason> {
        let id = key(environment, &campaign.flag);
        let Some(record) = self.flags.get(&id) else {
            return vec![Reason::NoUsers(super::Barrier::Archived)];
        };
        let mut reasons = self.held_reasons(record, Mover::Round);
        if !reasons.iter().any(reaches_nobody) {
            reasons.extend(self.barrier(record, None).map(Reason::NoUsers));
        }

        if campaign.state() == CampaignState::Paused {
            reasons.retain(reaches_nobody);
            reasons.push(if campaign.paused_itself {
                Reason::Interrupted {
                    cause: campaign.status.clone(),
                }
            } else {
                Reason::Paused
            });
            return reasons;
        }

        let outcome = self.campaign_round_outcome(environment, campaign);
        let is_ending_round = outcome.is_some();
        let has_prerequisites = record
            .definition
            .iter()
            .any(|flag| !flag.prerequisites.is_empty());
        let interruption = match outcome {
            Some(Outcome::Shipped) if has_prerequisites => {
                Some(CHAMPION_BEHIND_PREREQUISITES.to_owned())
            }
            // While a round ships, the flag and the campaign disagree about the champion for a moment.
            Some(Outcome::Shipped | Outcome::NoWinner) if record.trip.is_none() => None,
            Some(outcome) => Some(self.cause_of_pause(environment, campaign, outcome)),
            None => self.campaign_interruption(environment, campaign),
        };
        if let Some(cause) = interruption {
            // The campaign pauses for what the guardrail or the kill switch has done, and outlasts that hold.
            reasons.retain(|reason| reason.progress() != Progress::Waits);
            reasons.push(Reason::Interrupted { cause });
        } else if self.effective_level(&id, ActionClass::Reallocate) < AutonomyLevel::A4Bounded
            && !is_ending_round
            && !self.is_lent(record, campaign)
        {
            reasons.push(Reason::AutonomyLimited);
        }
        if self.campaign_needs_approval(environment, campaign) {
            reasons.push(Reason::NeedsApproval);
        }

        let budget = self.oversight(environment).new_arm_budget_basis_points;
        if budget.is_some_and(|budget| budget < LEAST_CAMPAIGN_BUDGET) {
            reasons.push(Reason::NoBudget);
        }

        if open_round(campaign).is_none()
            && let Some(other) = self.experiments.get(&record.experiment)
        {
            reasons.push(Reason::FlagInUse {
                experiment: other.experiment.clone(),
            });
        }
        reasons
    }

    /// Whether nothing holds a campaign between rounds, and yet it has proposed none since its last change.
    pub(super) fn is_idle(&self, environment: &str, campaign: &Campaign, update_ms: i64) -> bool {
        let duration_ms = campaign.min_duration_seconds.saturating_mul(1_000);
        let proposal_ms = (duration_ms / 10).min(PROPOSAL_MS_MAX);

        !campaign.rounds.is_empty()
            && open_round(campaign).is_none()
            && campaign.proposal.is_none()
            && self.campaign_hold(environment, campaign).is_none()
            && self.log_time_ms() - update_ms >= proposal_ms
    }
}
