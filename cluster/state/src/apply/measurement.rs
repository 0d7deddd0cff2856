//! Counts a rollout's users for its metrics per user, such as revenue or conversion.
//!
//! A *measurement* is an experiment record that only counts: it has a ledger, but no name, no owner and no policy.
//! Each share of the rollout gets a new one, so that users who move from control to the variant do not dilute the harm.

use std::sync::Arc;

use featureops_proto::internal::words::ChangeKind;
use featureops_proto::log::{ExperimentRecord, FlagRecord, PairRecord, Refusal};
use featureops_proto::v1::experiment::{Policy, State as Phase};
use featureops_proto::v1::guard_rule::Source;
use featureops_proto::v1::metric::Kind;
use featureops_proto::v1::{
    Arm, DecisionInputs, Experiment, GuardRule, Guardrail, Role, Rollout, RolloutMeasurement,
};

use super::{Context, flag_changed};
use crate::State;
use crate::effect::Effect;
use crate::experiments::allocation::{BUCKETS, weights_of};
use crate::flags::Change;
use crate::guards::rollouts::{PER_USER_LEVEL, active};
use crate::state::Key;

/// The rollouts that count users at the same time. Further ones compare their metrics per event, and say so.
const MAX_MEASUREMENTS: usize = 256;
/// The metrics per user of one rollout. A ledger has 16 sums, and a ratio takes two.
const MAX_METRICS: usize = 8;
/// The sequential tests are most sensitive at this many users in both variants together.
const PLANNED_USERS: u64 = 10_000;

fn per_user_rules(rollout: &Rollout) -> impl Iterator<Item = &GuardRule> {
    rollout.guardrails.iter().filter(|rule| rule.per_user)
}

/// Whether the rollout serves both its variant and control.
fn is_splitting(record: &FlagRecord, rollout: &Rollout) -> bool {
    record.trip.is_none()
        && rollout.undone.is_none()
        && (1..BUCKETS).contains(&rollout.basis_points)
}

impl State {
    /// Whether an experiment would compare the guardrail's metric per user, and the guardrail has no option for single events.
    fn compares_users(&self, environment: &str, rule: &GuardRule) -> bool {
        let Some(metric) = self.metric(environment, &rule.metric) else {
            return false;
        };

        let as_in_experiment = Guardrail {
            metric: rule.metric.clone(),
            statistic: rule.statistic.clone(),
            ..Guardrail::default()
        };
        let is_about_events =
            !rule.per.is_empty() || !rule.filters.is_empty() || rule.bound.is_some();
        // The guardrail may say that lower is better where the metric does not.
        let is_like_latency = metric.kind() == Kind::Mean
            && rule.higher_is_better == Some(false)
            && metric.cap.is_none()
            && metric.cap_quantile == 0.0;

        rule.source() == Source::Outcomes
            && !is_about_events
            && !is_like_latency
            && !metric.needs_history()
            && !self.compares_events(environment, &as_in_experiment)
    }

    /// Sets `per_user` on each guardrail of a rollout that starts now.
    pub fn mark_per_user(&self, environment: &str, rules: &mut [GuardRule]) {
        let is_available =
            self.feature_level() >= PER_USER_LEVEL && self.measurements.len() < MAX_MEASUREMENTS;
        let mut marked_metrics = Vec::new();

        for rule in rules {
            rule.per_user = is_available
                && marked_metrics.len() < MAX_METRICS
                && !marked_metrics.contains(&rule.metric)
                && self.compares_users(environment, rule);

            if rule.per_user {
                marked_metrics.push(rule.metric.clone());
            }
        }
    }

    /// The record that would count the rollout's users. `None` if the rollout has no metric per user.
    pub(super) fn draft_measurement(
        &self,
        flag: &Key,
        rollout: &Rollout,
    ) -> Result<Option<ExperimentRecord>, Refusal> {
        let mut metrics = per_user_rules(rollout).map(|rule| rule.metric.clone());
        let Some(primary_metric) = metrics.next() else {
            return Ok(None);
        };

        let arm = |variant: &String| Arm {
            variant: variant.clone(),
            established: true,
        };
        let mut definition = Experiment {
            flag: flag.1.clone(),
            arms: vec![arm(&rollout.control), arm(&rollout.variant)],
            primary_metric,
            secondary_metrics: metrics.collect(),
            policy: Policy::Fixed.into(),
            planned_units: PLANNED_USERS,
            unit_attribute: rollout.attribute.clone(),
            ..Experiment::default()
        };

        // Nothing is optimized, so every metric becomes a guardrail once it has its place in the ledger.
        let (shape, mut inputs) = self.shape(flag, &definition)?;
        for (input, rule) in inputs.iter_mut().zip(per_user_rules(rollout)) {
            input.set_role(Role::Guardrail);
            input.limit_basis_points = rule.limit_basis_points;
            input.lower_is_better = rule
                .higher_is_better
                .map_or(input.lower_is_better, |is_higher| !is_higher);

            definition.guardrails.push(Guardrail {
                metric: rule.metric.clone(),
                limit_basis_points: rule.limit_basis_points,
                minimum_units: rule.minimum_events,
                trust_browsers: rule.trust_browsers,
                ..Guardrail::default()
            });
        }

        let pairs = shape
            .pairs
            .iter()
            .map(|(numerator, denominator)| PairRecord {
                numerator: *numerator as u32,
                denominator: *denominator as u32,
            });

        Ok(Some(ExperimentRecord {
            environment: flag.0.clone(),
            // Only messages about the ledgers' budgets show this.
            experiment: format!("rollout-of-{}", flag.1),
            number: self.experiments.len() as u32 + 1,
            definition: Some(definition),
            slots: self.slot_records(&shape),
            pairs: pairs.collect(),
            metrics: inputs,
            measures_rollout: true,
            ..ExperimentRecord::default()
        }))
    }

    /// Opens, freezes or drops the measurement, so that it fits the flag's rollout as that is now.
    pub(crate) fn update_measurement(&mut self, ctx: &Context, flag: &Key) {
        let Some(record) = self.flags.get(flag).cloned() else {
            return;
        };
        let Some(rollout) = &record.rollout else {
            return;
        };

        let weights = [
            BUCKETS.saturating_sub(rollout.basis_points),
            rollout.basis_points,
        ];
        let is_current = self
            .open_measurement_of(rollout)
            .is_some_and(|measurement| weights_of(&measurement.runs, 2) == weights);

        let number = if rollout.end_time.is_some() {
            self.drop_measurement(rollout.measurement);
            0
        } else if !is_splitting(&record, rollout) {
            self.freeze_measurement(ctx, rollout.measurement);
            return;
        } else if is_current {
            return;
        } else {
            self.drop_measurement(rollout.measurement);
            self.begin_measurement(ctx, flag, rollout, &weights)
        };

        if number != rollout.measurement
            && let Some(stored) = self
                .flag_mut(flag)
                .and_then(|record| record.rollout.as_mut())
        {
            stored.measurement = number;
        }
    }

    /// Discards the users that the flag's rollout is counting, and counts anew at the same share.
    pub(super) fn recount_users(&mut self, ctx: &Context, flag: &Key) {
        let open = self
            .active_rollout(flag)
            .and_then(|(rollout, _)| self.open_measurement_of(rollout));
        if let Some(number) = open.map(|measurement| measurement.number) {
            self.drop_measurement(number);
            self.update_measurement(ctx, flag);
        }
    }

    /// Discards what rollouts have counted under a metric's earlier definition. They count their users anew.
    pub(super) fn restart_measurements_of(
        &mut self,
        ctx: &Context,
        (environment, metric): &Key,
        metric_number: u32,
        effects: &mut Vec<Effect>,
    ) {
        let reads_metric = |record: &&ExperimentRecord| {
            record.slots.iter().any(|slot| slot.metric == metric_number)
                || record.metrics.iter().any(|input| input.metric == *metric)
        };
        let flags: Vec<Key> = self
            .measurement_records()
            .filter(|record| record.environment == *environment)
            .filter(reads_metric)
            .filter_map(|record| {
                Some((
                    environment.clone(),
                    record.definition.as_ref()?.flag.clone(),
                ))
            })
            .collect();

        for flag in flags {
            let Some(mut rollout) = self
                .flags
                .get(&flag)
                .and_then(|record| record.rollout.clone())
            else {
                continue;
            };

            self.drop_measurement(std::mem::take(&mut rollout.measurement));
            self.mark_per_user(environment, &mut rollout.guardrails);
            if let Some(record) = self.flag_mut(&flag) {
                record.rollout = Some(rollout);
            }

            // This opens the next measurement, and tells the flag's readers its number.
            self.change_flag(
                ctx,
                &flag,
                Change::Other(ChangeKind::RecountUsers.as_str()),
                "",
            );
            effects.push(flag_changed(&flag));
        }
    }

    /// Returns the new measurement's number, or 0 if there is none.
    fn begin_measurement(
        &mut self,
        ctx: &Context,
        flag: &Key,
        rollout: &Rollout,
        weights: &[u32],
    ) -> u32 {
        // The rollout's start has checked the draft. Without a measurement, the rollout would wait and say so.
        let Ok(Some(draft)) = self.draft_measurement(flag, rollout) else {
            return 0;
        };

        let number = draft.number;
        let started = self.under_current_rules(&draft);
        self.experiments.insert(number, Arc::new(draft));
        self.measurements.insert(number);
        self.begin_running(ctx, started, weights);

        if let Some(optimizer) = self.optimizer_mut(number) {
            optimizer.from_history = false;
        }

        number
    }

    /// Stops counting. The figures stay, so that the rollout's status can show them.
    fn freeze_measurement(&mut self, ctx: &Context, number: u32) {
        let open = self
            .experiment_mut(number)
            .filter(|record| record.state() == Phase::Running);
        let Some(record) = open else {
            return;
        };

        record.set_state(Phase::Paused);
        for generation in &mut record.generations {
            generation.closed_ms = ctx.now_ms;
            generation.closed_position = ctx.position;
        }
    }

    /// Late exposures still name the measurement's number, so the number is never used again.
    fn drop_measurement(&mut self, number: u32) {
        if !self.measurements.remove(&number) {
            return;
        }

        self.release_ledger(number);
        self.ledgers.remove(&number);
        self.routes.retain(|_, routes| {
            routes.retain(|route| route.experiment != number);
            !routes.is_empty()
        });

        let rest = ExperimentRecord {
            number,
            state: Phase::Stopped.into(),
            discarded: true,
            measures_rollout: true,
            ..ExperimentRecord::default()
        };
        self.experiments.insert(number, Arc::new(rest));
    }

    fn open_measurement_of(&self, rollout: &Rollout) -> Option<&ExperimentRecord> {
        let record = self.experiments.get(&rollout.measurement)?;
        (record.state() == Phase::Running).then_some(record)
    }

    /// What evaluations of the flag must know to report their users.
    pub(crate) fn rollout_measurement(&self, record: &FlagRecord) -> Option<RolloutMeasurement> {
        let rollout = active(record)?;
        let measurement = self.open_measurement_of(rollout)?;

        Some(RolloutMeasurement {
            number: measurement.number,
            rule: rollout.rule.clone(),
            variant: rollout.variant.clone(),
            attribute: rollout.attribute.clone(),
            since_ms: measurement.start_ms,
        })
    }

    pub(crate) fn measurement_records(&self) -> impl Iterator<Item = &ExperimentRecord> {
        self.measurements
            .iter()
            .filter_map(|number| self.experiments.get(number))
            .map(AsRef::as_ref)
    }

    /// The environment and the attribute of each measurement that counts accounts instead of users.
    pub fn measured_attributes(&self) -> impl Iterator<Item = (&str, &str)> {
        self.measurement_records().filter_map(|record| {
            let attribute = record.definition.as_ref()?.unit_attribute.as_str();
            (!attribute.is_empty()).then_some((record.environment.as_str(), attribute))
        })
    }

    /// The metrics per user of the flag's rollout, with their sums. `None` if it has none.
    #[must_use]
    pub fn measured_users(&self, environment: &str, flag: &str) -> Option<MeasuredUsers> {
        let flag_record = self.flag_record(environment, flag)?;
        let rollout = active(flag_record)?;
        per_user_rules(rollout).next()?;

        // A metric was redefined after the last stage with a control, so nothing is left to compare.
        let has_split_before = rollout.stages.len() > 1;
        if rollout.measurement == 0 && has_split_before && !is_splitting(flag_record, rollout) {
            return None;
        }

        let record = self.experiments.get(&rollout.measurement);
        let ledger = self.ledgers.get(&rollout.measurement);
        let guardrails = per_user_rules(rollout).map(|rule| MeasuredGuardrail {
            metric: rule.metric.clone(),
            kind: self
                .metric(environment, &rule.metric)
                .unwrap_or_default()
                .kind(),
            on_events: self.resolve_rule(environment, rule),
        });

        Some(MeasuredUsers {
            variant: rollout.variant.clone(),
            guardrails: guardrails.collect(),
            sums: record
                .zip(ledger)
                .map(|(record, ledger)| self.inputs(record, &self.moments_now(record, ledger))),
            since_ms: record.map_or(0, |record| record.start_ms),
            is_final: record.is_some_and(|record| record.state() != Phase::Running),
        })
    }
}

/// A guardrail that is compared per user.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct MeasuredGuardrail {
    pub metric: String,
    pub kind: Kind,
    /// This guardrail as the flag's plan has it, for comparing events.
    pub on_events: GuardRule,
}

/// The users of a rollout's present stage, or of the last stage that had a control.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct MeasuredUsers {
    pub variant: String,
    pub guardrails: Vec<MeasuredGuardrail>,
    /// In the form that the experiments' tests read. Control is the first arm.
    pub sums: Option<DecisionInputs>,
    pub since_ms: i64,
    /// The rollout no longer splits its users.
    pub is_final: bool,
}
