//! The standing of what gives users a variant under test: rollouts, experiments, ramps and campaigns.

use featureops_proto::internal::units::HOUR_MS;
use featureops_proto::log::{ExperimentRecord, FlagRecord};
use featureops_proto::v1::campaign::State as CampaignState;
use featureops_proto::v1::campaign_round::Outcome;
use featureops_proto::v1::decision::{Action, Status};
use featureops_proto::v1::experiment::{Policy, State as ExperimentState};
use featureops_proto::v1::rollout::State as RolloutState;
use featureops_proto::v1::{
    AutonomyLevel, Campaign, Decision, GuardAction, GuardHealth, Rollout, Rule,
};
use featureops_proto::{Collection, Name, unix_ms};

use super::{Reason, Standing, Subject, flag_name};
use crate::State;
use crate::access::oversight::ActionClass;
use crate::experiments::allocation::{BUCKETS, weights_of};
use crate::experiments::campaigns::{CHAMPION_BEHIND_PREREQUISITES, open_round};
use crate::experiments::{enrollment_close_ms, is_external};
use crate::guards::{rollouts, shares};
use crate::state::{Key, key};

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

        for rule in record.definition.iter().flat_map(|flag| &flag.rules) {
            all.extend(self.ramp_standing(record, rule, all.is_empty()));
        }
        if all.is_empty() {
            all.extend(self.reduction_standing(record));
        }
        all
    }

    fn rollout_standing(&self, record: &FlagRecord, rollout: &Rollout) -> Standing {
        let course = rollout.course.as_ref();
        let has_stepped_back = course.is_some_and(|course| course.breach.is_some());
        let is_suspect = has_stepped_back && course.is_some_and(|course| course.breaches >= 2);
        let mut reasons = Vec::new();

        if record.trip.is_some() || rollout.undone.is_some() {
            reasons.extend(record.trip.is_some().then_some(Reason::Tripped));
            reasons.extend(rollout.undone.is_some().then_some(Reason::Undone));
        } else {
            let mut rules = record.definition.iter().flat_map(|flag| &flag.rules);
            let rule = rules.find(|rule| rule.id == rollout.rule);
            reasons.extend(self.barrier(record, rule).map(Reason::NoUsers));
            reasons.extend(self.rollout_ending(record, rollout));
            reasons.extend((rollout.state() == RolloutState::Paused).then_some(Reason::Paused));
            reasons.extend(is_suspect.then_some(Reason::Suspect));
            reasons.extend(self.guard_reasons(record, false));

            let has_asked = course.is_some_and(|course| course.has_asked);
            reasons.extend(has_asked.then_some(Reason::Asks));
            if has_stepped_back && !is_suspect && !reasons.contains(&Reason::GuardrailPause) {
                reasons.push(Reason::GuardrailPause);
            }
            reasons.extend(self.frozen_now(&record.environment));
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
        let optimizer = record.optimizer.as_ref();
        let is_edited = optimizer.is_some_and(|optimizer| optimizer.arms_edited);
        let mut reasons = Vec::from_iter(is_edited.then_some(Reason::VariantsEdited));
        reasons.extend(self.retention_reason(record));

        if flag.trip.is_some() {
            reasons.push(Reason::Tripped);
        } else {
            reasons.extend(self.barrier(flag, None).map(Reason::NoUsers));
            reasons.extend(only_variant(record));
            reasons.extend(self.experiment_ending(flag, record));
            reasons.extend((record.state() == ExperimentState::Paused).then_some(Reason::Paused));

            let has_guardrails = definition.is_some_and(|design| !design.guardrails.is_empty());
            reasons.extend(self.guard_reasons(flag, has_guardrails));

            if definition.is_some_and(|design| design.policy() == Policy::Ramp) {
                reasons.extend(self.stopped_climb(flag, record));
            } else if definition.is_some_and(|design| design.policy() != Policy::Fixed) {
                reasons.extend(self.stopped_bandit(flag, record));
            }

            // A fixed split collects its result in a freeze too.
            if definition.is_some_and(|design| design.policy() == Policy::Fixed) {
                reasons.retain(|reason| *reason != Reason::GuardrailPause);
            } else {
                reasons.extend(self.frozen_now(&flag.environment));
            }
        }

        Standing::new(
            Subject::Experiment,
            experiment_name(record),
            &flag.flag,
            record.start_ms,
            reasons,
        )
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

    /// What the flag's guardrails wait for is said once, by the first of its standings.
    fn ramp_standing(&self, record: &FlagRecord, rule: &Rule, is_first: bool) -> Option<Standing> {
        let mut paused = record.guard.iter().flat_map(|guard| &guard.paused_ramps);
        let is_paused = paused.any(|ramp| ramp.id == rule.id);
        if !is_paused && !shares::is_growing(rule, self.log_time_ms()) {
            return None;
        }

        let mut reasons = Vec::new();
        if record.trip.is_some() {
            reasons.push(Reason::Tripped);
        } else {
            reasons.extend(self.barrier(record, Some(rule)).map(Reason::NoUsers));
            if is_first {
                // Only a proposed rollback pauses a ramp, and not one that moves users to control.
                let guarding = self.guard_reasons(record, false).into_iter();
                reasons.extend(
                    guarding
                        .filter(|reason| is_paused || !matches!(reason, Reason::Proposal { .. })),
                );
            } else if is_paused {
                reasons.push(Reason::GuardrailPause);
            }
            reasons.extend(self.frozen_now(&record.environment));
        }

        let name = format!("{}/rules/{}", flag_name(record), rule.id);
        Some(Standing::new(Subject::Ramp, name, &record.flag, 0, reasons))
    }

    fn reduction_standing(&self, record: &FlagRecord) -> Option<Standing> {
        let progress = record.guard.as_ref()?;
        let is_reduced = progress.action() > GuardAction::Hold
            && record.trip.is_none()
            && record.definition.iter().all(|flag| !flag.disabled)
            && self.guard_hold_ms(&key(&record.environment, &record.flag)) != 0;

        is_reduced.then(|| {
            Standing::new(
                Subject::Reduction,
                flag_name(record),
                &record.flag,
                progress.step_down_ms.values().copied().max().unwrap_or(0),
                vec![Reason::Reduced],
            )
        })
    }

    /// What the guardrails and the automatic decisions of a flag that is not tripped wait for.
    /// `has_other_guardrails` is set for an experiment that judges some guardrails itself.
    fn guard_reasons(&self, record: &FlagRecord, has_other_guardrails: bool) -> Vec<Reason> {
        let environment = record.environment.as_str();
        let Some(plan) = self.guard_plan(environment, &record.flag) else {
            return Vec::new();
        };

        let is_guarded = !plan.rules.is_empty();
        let is_held = is_guarded && plan.progress.hold_until_ms > self.log_time_ms();
        let is_reduced = is_held && plan.progress.action() > GuardAction::Hold;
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

        [
            is_reduced.then_some(Reason::Reduced),
            recorded_harm,
            is_blind.then_some(Reason::GuardrailsBlind),
            proposal,
            (is_held && !is_reduced).then_some(Reason::GuardrailPause),
            only_records.then_some(Reason::GuardrailsOnlyRecord),
        ]
        .into_iter()
        .flatten()
        .collect()
    }

    /// The experiment of a campaign's running round has a standing of its own.
    pub(super) fn campaign_reasons(&self, environment: &str, campaign: &Campaign) -> Vec<Reason> {
        let id = key(environment, &campaign.flag);
        let Some(record) = self.flags.get(&id) else {
            return vec![Reason::NoUsers(super::Barrier::Archived)];
        };
        let mut reasons = Vec::from_iter(self.barrier(record, None).map(Reason::NoUsers));

        if campaign.state() == CampaignState::Paused {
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
        reasons.extend(self.frozen_now(environment));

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
