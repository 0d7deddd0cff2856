//! The experiment rules of feature levels 4 and 5: defaults, cohort boundaries and the conditions for an automatic promotion.
//!
//! An experiment counts its users as it did at its start, whatever the level becomes.

use featureops_proto::internal::rules_versions;
use featureops_proto::internal::units::{DAY_SECONDS, WEEK_SECONDS};
use featureops_proto::log::{ExperimentRecord, OptimizerRecord, Refusal};
use featureops_proto::v1::experiment::Policy;
use featureops_proto::v1::{
    AutonomyLevel, Confirmation, Experiment, FollowUpInputs, Guardrail, OptimizerInputs, Role,
};
use prost::Message as _;

use crate::State;
use crate::access::oversight::ActionClass;
use crate::apply::invalid;
use crate::experiments::allocation::BUCKETS;
use crate::experiments::duration::{is_closed_early, planned_close_ms};
use crate::replay::levels;
use crate::state::{Frozen, key};

/// The feature level that brings these rules.
pub(crate) const LEVEL: u32 = levels::OPTIMIZER;
/// The feature level that adds salts, phases and verdicts on complete windows.
pub(crate) const PHASES_LEVEL: u32 = levels::PHASES;
/// The feature level that adds the balanced allocation, durations, and one estimator for all decisions.
pub(crate) const AUTOPILOT_LEVEL: u32 = levels::AUTOPILOT;
pub(crate) const AUTOPILOT_RULES_VERSION: u32 = rules_versions::AUTOPILOT;
const DEFAULT_CONTROL_FLOOR: u32 = 500;
const MIN_CONFIRMATION_MS: i64 = 5_000;
/// How often an owner that waits only for time looks again.
const REVIEW_MS: i64 = 5_000;

/// Why an allocation changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause<'a> {
    /// A policy's decision.
    Policy,
    /// The start of a confirmation phase for this variant.
    Confirmation(&'a str),
    /// Weights set or reverted by a person.
    Person,
    /// A new generation.
    Generation,
}

/// Whether the experiment follows these rules.
pub fn applies(record: &ExperimentRecord) -> bool {
    record
        .definition
        .as_ref()
        .is_some_and(|definition| definition.rules_version >= rules_versions::OPTIMIZER)
}

/// Whether the experiment also follows the rules of [`PHASES_LEVEL`].
pub fn has_phases(record: &ExperimentRecord) -> bool {
    record
        .definition
        .as_ref()
        .is_some_and(|definition| definition.rules_version >= rules_versions::PHASES)
}

fn has_direct_ships(record: &ExperimentRecord) -> bool {
    record
        .definition
        .as_ref()
        .is_some_and(|definition| definition.rules_version >= rules_versions::DIRECT_SHIP)
}

/// Whether enrolled users keep their arm when the weights change.
pub fn is_sticky(record: &ExperimentRecord) -> bool {
    let bandit =
        |definition: &Experiment| definition.policy() == Policy::Thompson && !definition.no_sticky;
    record.definition.as_ref().is_some_and(bandit)
        || record
            .optimizer
            .as_ref()
            .is_some_and(|optimizer| optimizer.sticky)
}

/// When a stop, a promotion, a trip or a loss of enrolled users ended follow-up.
pub fn follow_up_end_ms(record: &ExperimentRecord) -> Option<i64> {
    let closed_ms = record.generations.last()?.closed_ms;
    (closed_ms != 0 && has_phases(record)).then_some(closed_ms)
}

pub fn follow_up_limit_seconds(record: &ExperimentRecord) -> Option<i64> {
    record
        .definition
        .as_ref()?
        .min_duration_seconds
        .filter(|seconds| *seconds < WEEK_SECONDS)
}

/// A cohort counts for a verdict only as a whole, so it must be short compared with the follow-up. The result divides an hour.
pub fn cohort_minutes(record: &ExperimentRecord) -> u32 {
    let window = record
        .optimizer
        .as_ref()
        .map(|optimizer| i64::from(optimizer.window_minutes))
        .filter(|minutes| *minutes > 0);
    let limit = follow_up_limit_seconds(record).map_or(i64::MAX, |seconds| seconds / 60);
    match window.map(|window| window.min(limit)) {
        None | Some(0) => 60,
        Some(follow_up) => [60, 20, 5]
            .into_iter()
            .find(|minutes| i64::from(*minutes) * 8 <= follow_up)
            .unwrap_or(1),
    }
}

/// What the experiment's buckets are hashed with. It differs by experiment and by generation.
pub fn new_salt(record: &ExperimentRecord) -> String {
    let source = format!(
        "{}/{}/{}",
        record.environment, record.experiment, record.number
    );
    let hash =
        xxhash_rust::xxh3::xxh3_64_with_seed(source.as_bytes(), record.generations.len() as u64);
    format!("experiment:{hash:016x}:")
}

/// When the current phase began. Without phases, when the experiment did.
pub fn phase_start_ms(record: &ExperimentRecord) -> i64 {
    if !has_phases(record) {
        return record.start_ms;
    }
    record
        .generations
        .last()
        .map_or(record.start_ms, |last| last.opened_ms)
}

/// The least traffic that a policy leaves on control, in basis points. The default does not bind people.
#[must_use]
pub fn control_floor(definition: &Experiment) -> u32 {
    let bandit = definition.rules_version >= rules_versions::OPTIMIZER
        && definition.policy() == Policy::Thompson;
    match definition.control_floor_basis_points {
        0 if bandit && !definition.no_control_floor => DEFAULT_CONTROL_FLOOR,
        stated => stated,
    }
}

/// Time from the start to the earliest automatic promotion.
#[must_use]
pub fn min_duration_seconds(definition: &Experiment) -> i64 {
    definition.min_duration_seconds.unwrap_or(WEEK_SECONDS)
}

/// The earliest promotion, and the length of a confirmation phase.
pub fn schedule(record: &ExperimentRecord) -> (i64, i64) {
    let duration_ms = record
        .definition
        .as_ref()
        .map_or(0, min_duration_seconds)
        .saturating_mul(1_000);
    (
        phase_start_ms(record).saturating_add(duration_ms),
        (duration_ms / 7).max(MIN_CONFIRMATION_MS),
    )
}

/// The treatments without a weight, which the balanced allocation leaves out of a new phase. With none left, all get a new chance.
fn left_out_arms(record: &ExperimentRecord) -> Vec<u32> {
    let Some(definition) = record
        .definition
        .as_ref()
        .filter(|definition| crate::experiments::policies::is_balanced(definition))
    else {
        return Vec::new();
    };

    let has_holdout = record
        .optimizer
        .as_ref()
        .is_some_and(|optimizer| optimizer.holdout);

    let treatments = definition
        .arms
        .len()
        .saturating_sub(1 + usize::from(has_holdout));

    let weights = crate::experiments::allocation::weights_of(&record.runs, definition.arms.len());
    let arms: Vec<u32> = (0..)
        .zip(weights)
        .skip(1)
        .take(treatments)
        .filter(|(_, weight)| *weight == 0)
        .map(|(arm, _)| arm)
        .collect();

    if arms.len() < treatments {
        arms
    } else {
        Vec::new()
    }
}

impl State {
    /// A new definition as the cluster's level stores it. Older builds drop the new fields, so below the level this one does too.
    pub(crate) fn definition_at_level(&self, given: &Experiment) -> Result<Experiment, Refusal> {
        let given = Experiment {
            rules_version: 0,
            shipped_variant: String::new(),
            exclusions: Vec::new(),
            ..given.clone()
        };

        if self.feature_level() < LEVEL {
            return Ok(Experiment {
                guardrails: given
                    .guardrails
                    .iter()
                    .map(|guardrail| Guardrail {
                        statistic: String::new(),
                        ..guardrail.clone()
                    })
                    .collect(),
                min_duration_seconds: None,
                no_sticky: false,
                no_control_floor: false,
                ..given
            });
        }

        let seconds = min_duration_seconds(&given);
        if !(0..=366 * DAY_SECONDS).contains(&seconds) {
            return invalid(
                "experiment.min_duration_seconds",
                seconds,
                "0 to 31622400 (366 days)",
            );
        }

        Ok(Experiment {
            rules_version: self.rules_version(),
            ..given
        })
    }

    /// The `rules_version` of an experiment that starts now.
    fn rules_version(&self) -> u32 {
        match self.feature_level() {
            levels::YOUNG_USERS.. => rules_versions::CURRENT,
            crate::events::loads::TABLES_LEVEL.. => rules_versions::DIRECT_SHIP,
            AUTOPILOT_LEVEL.. => AUTOPILOT_RULES_VERSION,
            PHASES_LEVEL.. => rules_versions::PHASES,
            LEVEL.. => rules_versions::OPTIMIZER,
            _ => rules_versions::FIRST,
        }
    }

    /// The longest window among the primary metric's parts, in minutes; 0 if one is as long as the experiment.
    fn primary_window(&self, number: u32) -> Option<u32> {
        let record = self.experiments.get(&number)?;
        let primary = record.metrics.first()?;
        let slots =
            [primary.slot, primary.denominator_slot].map(|slot| record.slots.get(slot as usize));
        let parts = slots
            .into_iter()
            .filter_map(|slot| self.metric_by_number(slot?.metric)?.definition.as_ref());
        let longest = parts.map(crate::events::metrics::window_minutes).max()?;
        Some(if longest == crate::ledger::MAX_MINUTE {
            0
        } else {
            longest
        })
    }

    /// Puts an experiment that has just started under these rules, if the level allows.
    pub(crate) fn start_optimizer(&mut self, number: u32) {
        if self.feature_level() < LEVEL {
            return;
        }
        let arms_digest = self.arms_digest(number).unwrap_or(0);
        let rules_version = self.rules_version();
        let window_minutes = self.primary_window(number).unwrap_or(0);
        let Some(record) = self.experiment_mut(number) else {
            return;
        };
        let Some(definition) = &mut record.definition else {
            return;
        };
        definition.rules_version = rules_version;

        // Only a minimum that was asked for delays a trip on gross harm.
        let guardrails = record
            .metrics
            .iter_mut()
            .filter(|metric| metric.role() == Role::Guardrail);

        for metric in guardrails {
            let guardrail = definition
                .guardrails
                .iter()
                .find(|guardrail| guardrail.metric == metric.metric);

            metric.minimum_units = guardrail.map_or(0, |guardrail| guardrail.minimum_units);
        }

        let (salt, window_minutes) = if has_phases(record) {
            (new_salt(record), window_minutes)
        } else {
            (String::new(), 0)
        };

        record.optimizer = Some(OptimizerRecord {
            arms_digest,
            salt,
            window_minutes,
            ..OptimizerRecord::default()
        });

        if let Some(record) = self.experiments.get(&number)
            && let Some(mut ledger) = self.ledgers.remove(&number)
        {
            self.begin_parts(record, &mut ledger);
            ledger.monitor.allocated(&record.runs);
            ledger.monitor.reset(self.clock.minute());
            self.ledgers.insert(number, ledger);
        }

        self.begin_result(number);
    }

    pub(crate) fn arms_digest(&self, number: u32) -> Option<u64> {
        let record = self.experiments.get(&number)?;
        let definition = record.definition.as_ref()?;
        let flag = self
            .flag_record(&record.environment, &definition.flag)?
            .definition
            .as_ref()?;
        let values = definition
            .arms
            .iter()
            .filter_map(|arm| flag.variants.get(&arm.variant));
        let bytes: Vec<u8> = values
            .flat_map(|value| value.encode_length_delimited_to_vec())
            .collect();
        Some(xxhash_rust::xxh3::xxh3_64(&bytes))
    }

    pub(crate) fn optimizer_mut(&mut self, number: u32) -> Option<&mut OptimizerRecord> {
        self.experiment_mut(number)?.optimizer.as_mut()
    }

    /// Remembers if a flag change gave an arm another value: its results then mix two treatments.
    pub(crate) fn note_edited_arms(&mut self, number: u32) {
        if let Some(digest) = self.arms_digest(number)
            && let Some(optimizer) = self.optimizer_mut(number)
        {
            optimizer.arms_edited |= digest != optimizer.arms_digest;
        }
    }

    /// Starts a cohort under the new allocation. Any confirmation phase in progress ends.
    pub(crate) fn allocation_changed(&mut self, number: u32, cause: Cause<'_>) {
        if cause == Cause::Generation {
            self.begin_result(number);
        } else {
            self.note_weights(number);
        }

        let now_ms = self.clock.now_ms();
        let minute = self.clock.minute();
        let Some(record) = self.experiment_mut(number) else {
            return;
        };
        let without_users = left_out_arms(record);
        let counts_confirmations = has_direct_ships(record);
        let Some(optimizer) = &mut record.optimizer else {
            return;
        };
        optimizer.last_reallocation_ms = now_ms;
        optimizer.confirmation = None;
        if matches!(cause, Cause::Person | Cause::Generation) {
            if let Some(state) = &mut optimizer.policy_state {
                state.removed_arms.retain(|arm| without_users.contains(arm));
                state.dropped_arms = without_users;
            }

            optimizer.had_confirmation &= cause != Cause::Generation;
        }

        match cause {
            Cause::Policy => {}
            Cause::Confirmation(variant) => {
                optimizer.had_confirmation = counts_confirmations;
                optimizer.confirmation = Some(Confirmation {
                    variant: variant.to_owned(),
                    start_ms: now_ms,
                })
            }
            Cause::Person => {
                optimizer.override_runs = record.runs.clone();
                optimizer.override_minute = minute;
            }
            Cause::Generation => {
                optimizer.tripped_variant = String::new();
                optimizer.last_look = None;
            }
        }
        if matches!(cause, Cause::Person | Cause::Generation) {
            self.align_policy_state(number);
        }

        let (Some(record), Some(ledger)) =
            (self.experiments.get(&number), self.ledgers.get_mut(&number))
        else {
            return;
        };

        ledger.start_cohort(
            record.generations.len() as u8,
            minute,
            matches!(cause, Cause::Confirmation(_)),
        );

        ledger.monitor.allocated(&record.runs);
        let ramp = record
            .definition
            .as_ref()
            .is_some_and(|definition| definition.policy() == Policy::Ramp);

        if cause == Cause::Generation {
            ledger.monitor.reset(minute);
        } else if ramp || cause == Cause::Person {
            ledger.monitor.next_period(minute);
        }
    }

    /// A promotion gives a variant all traffic, so an environment's budget for new variants leaves it to a person.
    /// A hold does not: the promotion waits for its end.
    pub(crate) fn auto_promotes(&self, record: &ExperimentRecord) -> bool {
        let Some(definition) = &record.definition else {
            return false;
        };
        let flag = key(&record.environment, &definition.flag);
        let budget = self
            .oversight
            .get(&flag.0)
            .and_then(|oversight| oversight.definition.as_ref()?.new_arm_budget_basis_points);
        let established = definition.arms.iter().skip(1).all(|arm| arm.established);

        definition.policy() != Policy::Ramp
            && self.effective_level(&flag, ActionClass::Promote) == AutonomyLevel::A5Autopilot
            && (established || budget.is_none_or(|budget| budget >= BUCKETS))
            && !(self.is_below_current_level() && self.has_sign_of_harm(&flag))
    }

    /// Whether the variant may be promoted now without approval.
    pub(crate) fn is_confirmed(&self, record: &ExperimentRecord, variant: &str) -> bool {
        let (earliest_ms, phase_ms) = schedule(record);
        let optimizer = record
            .optimizer
            .as_ref()
            .filter(|optimizer| !optimizer.arms_edited);

        let is_closed =
            optimizer.is_some() && crate::experiments::enrollment_close_ms(record).is_some();
        let may_skip_confirmation = has_direct_ships(record)
            && record
                .definition
                .as_ref()
                .is_some_and(crate::experiments::policies::is_balanced)
            && optimizer.is_some_and(|optimizer| !optimizer.had_confirmation);

        if is_closed || may_skip_confirmation {
            return self.clock.now_ms() >= earliest_ms && self.auto_promotes(record);
        }
        optimizer
            .and_then(|optimizer| optimizer.confirmation.as_ref())
            .is_some_and(|phase| {
                phase.variant == variant
                    && self.clock.now_ms()
                        >= earliest_ms.max(phase.start_ms.saturating_add(phase_ms))
                    && self.auto_promotes(record)
            })
    }

    /// Whether the owner should look although no event arrived: a paced reallocation or a promotion may have come due,
    /// or more users may have completed their window.
    pub(crate) fn review_is_due(&self, record: &ExperimentRecord, before_ms: i64) -> bool {
        let Some(optimizer) = &record.optimizer else {
            return false;
        };
        before_ms / REVIEW_MS != self.clock.now_ms() / REVIEW_MS
            && (before_ms < optimizer.last_reallocation_ms.saturating_add(2 * REVIEW_MS)
                || record
                    .definition
                    .as_ref()
                    .is_some_and(crate::experiments::policies::is_contextual)
                || (has_phases(record) && before_ms / 60_000 != self.clock.now_ms() / 60_000)
                || self.auto_promotes(record))
    }

    pub(crate) fn optimizer_inputs(
        &self,
        record: &ExperimentRecord,
        frozen: &Frozen,
    ) -> Option<OptimizerInputs> {
        let optimizer = record.optimizer.as_ref()?;
        let (earliest_promotion_ms, confirmation_ms) = schedule(record);
        let rules_version = record.definition.as_ref()?.rules_version;
        Some(OptimizerInputs {
            rules_version: if rules_version >= AUTOPILOT_RULES_VERSION {
                rules_version
            } else {
                0
            },
            in_campaign: optimizer.in_campaign,
            planned_close_ms: planned_close_ms(record).unwrap_or(0),
            closed_early: is_closed_early(record),
            last_look: optimizer.last_look.clone(),
            had_confirmation: optimizer.had_confirmation,
            excluded_arms: crate::experiments::exclusions::arms(record),
            bandit: record.definition.as_ref()?.bandit.clone(),
            policy_state: optimizer
                .policy_state
                .as_ref()
                .map(crate::experiments::policies::without_model),
            auto_promote: self.auto_promotes(record),
            earliest_promotion_ms,
            confirmation_ms,
            confirmation: optimizer.confirmation.clone(),
            recent_harm: frozen.recent_harm.clone(),
            delayed_outcomes: frozen.delayed_outcomes,
            arms_edited: optimizer.arms_edited,
            holdout: optimizer.holdout,
            enrollment_closed: crate::experiments::enrollment_close_ms(record).is_some(),
            tripped_variant: optimizer.tripped_variant.clone(),
            last_reallocation_ms: optimizer.last_reallocation_ms,
            result: self.result_inputs(record.number, record.generations.len() as u32),
            follow_up: has_phases(record).then(|| FollowUpInputs {
                window_minutes: optimizer.window_minutes,
                limit_seconds: follow_up_limit_seconds(record),
                end_ms: crate::experiments::external_end_ms(record)
                    .or(follow_up_end_ms(record))
                    .unwrap_or(0),
                counts: frozen.counts.clone(),
            }),
        })
    }
}
