//! How a guarded flag is released: which variants it serves, to whom at random, and since when.

use std::collections::BTreeSet;

use featureops_proto::unix_ms;
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{Flag, Guard, GuardOwner, Rule};

use super::{GuardPlan, shares};
use crate::State;
use crate::experiments::allocation::BUCKETS;

/// What decides the evidence that a flag's guardrails can have.
#[derive(Debug, Clone, Default, PartialEq)]
#[non_exhaustive]
pub struct GuardShape {
    /// The variants that some users get now.
    pub served: Vec<String>,
    /// Those of them that are assigned at random.
    pub randomized: Vec<String>,
    /// Every user is in one and the same split.
    pub all_split: bool,
    /// All of its splits have the same shares, so their events can be pooled.
    pub one_split: bool,
    /// The largest share of traffic that may get something other than control.
    pub reach_basis_points: u32,
    /// When a timed ramp last grew, or 0.
    pub grown_ms: i64,
    /// From when data can be expected: since these variants, guardrails and owner have been in place.
    pub expected_ms: i64,
    /// From when the gate sums: since these variants have been served, a person last took over, or a service
    /// had a new version.
    pub since_ms: i64,
}

/// The rules that can match: those up to the first without conditions.
fn reachable(flag: &Flag) -> &[Rule] {
    let last = flag
        .rules
        .iter()
        .position(|rule| rule.conditions.is_empty());
    last.and_then(|last| flag.rules.get(..=last))
        .unwrap_or(&flag.rules)
}

impl GuardShape {
    fn add_rules(&mut self, flag: &Flag, plan: &GuardPlan, now_ms: i64) {
        let mut served = BTreeSet::new();
        let mut randomized = BTreeSet::new();
        let mut splits = Vec::new();
        let rules = reachable(flag);
        for rule in rules {
            let mut weights = shares::weights(flag, rule, plan.control(), now_ms);
            weights.retain(|entry| entry.weight_basis_points > 0);
            let control = match &rule.serve {
                Some(Serve::Variant(variant)) => {
                    served.insert(variant.clone());
                    BUCKETS * u32::from(variant == plan.control())
                }
                _ => shares::share(&weights, plan.control()),
            };

            self.reach_basis_points = self.reach_basis_points.max(BUCKETS.saturating_sub(control));
            let names: BTreeSet<String> =
                weights.iter().map(|entry| entry.variant.clone()).collect();
            if names.len() > 1 {
                splits.push(weights);
                randomized.extend(names.clone());
            }

            served.extend(names);
        }

        for rule in rules {
            let Some(Serve::Ramp(ramp)) = &rule.serve else {
                continue;
            };
            let [start_ms, end_ms] = [ramp.delayed_start(), ramp.delayed_end()]
                .map(|time| time.map_or(0, |time| time.seconds.saturating_mul(1_000)));
            let stop_ms = ramp
                .stop_second()
                .map_or(now_ms, |stop| stop.saturating_mul(1_000).min(now_ms));
            if start_ms <= stop_ms {
                self.grown_ms = self.grown_ms.max(end_ms.min(stop_ms));

                self.expected_ms = self.expected_ms.max(if ramp.start_basis_points == 0 {
                    start_ms
                } else {
                    0
                });
            }
        }

        if !flag.prerequisites.is_empty()
            || rules.last().is_none_or(|rule| !rule.conditions.is_empty())
        {
            let default = flag.default_variant.as_deref().unwrap_or(plan.control());
            served.insert(default.to_owned());
            self.reach_basis_points = self
                .reach_basis_points
                .max(BUCKETS * u32::from(default != plan.control()));
        }

        splits.dedup();
        self.one_split = splits.len() == 1;
        self.all_split = self.one_split && !plan.targeted && rules.len() == 1;
        self.served = Vec::from_iter(served);
        self.randomized = Vec::from_iter(randomized);
    }
}

/// The variants that a definition may serve.
pub(crate) fn named(flag: &Flag) -> BTreeSet<String> {
    let served_variants = |rule: &Rule| match &rule.serve {
        Some(Serve::Variant(variant)) => vec![variant.clone()],
        Some(Serve::Ramp(ramp)) => vec![ramp.variant.clone(), ramp.otherwise.clone()],
        _ => shares::weights(flag, rule, "", 0)
            .into_iter()
            .filter(|weighted_variant| weighted_variant.weight_basis_points > 0)
            .map(|weighted_variant| weighted_variant.variant)
            .collect(),
    };
    let mut all: Vec<String> = flag.rules.iter().flat_map(served_variants).collect();
    all.extend(flag.default_variant.clone());
    if !flag.targeting.is_empty() {
        all.extend(flag.variants.keys().cloned());
    }
    all.into_iter()
        .filter(|variant| !flag.disabled && !variant.is_empty())
        .collect()
}

impl State {
    /// Since when a flag has served all of its present variants. A stage that only widens a rollout does not restart the wait for data.
    fn served_since_ms(&self, plan: &GuardPlan) -> i64 {
        if let Some(experiment) = self.experiments.get(&plan.experiment) {
            return experiment.start_ms;
        }
        let history = self.history(&crate::state::key(&plan.environment, &plan.flag));
        let mut versions = history
            .newest_first()
            .filter_map(|version| Some((named(&version.definition?), version.time?)));
        let Some((present, time)) = versions.next() else {
            return 0;
        };
        let oldest = versions
            .take_while(|(older, _)| older.is_superset(&present))
            .last();
        unix_ms(&oldest.map_or(time, |(_, time)| time))
    }

    /// How the plan's flag is released now.
    #[must_use]
    pub fn guard_shape(&self, plan: &GuardPlan) -> GuardShape {
        let environment = plan.environment.as_str();
        let key = plan.flag.as_str();
        let mut shape = GuardShape::default();
        let Some(flag) = self
            .flag_record(environment, key)
            .and_then(|record| record.definition.as_ref())
        else {
            return shape;
        };

        if plan.experiment == 0 && flag.targeting.is_empty() {
            shape.add_rules(flag, plan, self.log_time_ms());
            shape
                .served
                .retain(|variant| plan.arms.iter().any(|arm| arm.variant == *variant));
        } else {
            let served = plan
                .arms
                .iter()
                .filter(|arm| plan.experiment == 0 || arm.basis_points > 0);

            shape.served = served.map(|arm| arm.variant.clone()).collect();
            if (plan.experiment != 0 || plan.fractional) && shape.served.len() > 1 {
                shape.randomized.clone_from(&shape.served);
            }
            shape.all_split = !shape.randomized.is_empty() && !plan.targeted;
            shape.reach_basis_points = BUCKETS;
        }

        let created_ms = self
            .stored::<Guard>(environment, key)
            .map_or(0, |guard| guard.update_ms);
        let claimed_ms = self
            .stored::<GuardOwner>(environment, key)
            .map_or(0, |owner| owner.update_ms);
        shape.since_ms = self.served_since_ms(plan).max(plan.reset_ms);
        shape.expected_ms = [shape.since_ms, created_ms, claimed_ms]
            .into_iter()
            .fold(shape.expected_ms, i64::max);
        let rollout = self
            .flag_record(environment, key)
            .and_then(|record| record.rollout.as_ref());
        let course = rollout
            .filter(|rollout| rollout.end_time.is_none())
            .and_then(|rollout| rollout.course.as_ref());
        shape.since_ms = shape
            .since_ms
            .max(course.map_or(0, |course| course.evidence_ms));
        shape.grown_ms = shape.grown_ms.max(
            rollout
                .and_then(|rollout| rollout.stage_time.as_ref())
                .map_or(0, unix_ms),
        );

        shape
    }

    /// The shares that the flag's present rules gave the plan's arms at a time.
    #[must_use]
    pub fn guard_shares(&self, plan: &GuardPlan, time_ms: i64) -> Vec<u32> {
        let flag = self
            .flag_record(&plan.environment, &plan.flag)
            .and_then(|record| record.definition.as_ref());
        flag.map_or_else(
            || vec![0; plan.arms.len()],
            |flag| super::growth::arm_shares(flag, plan, time_ms),
        )
    }
}
