//! What a guarded flag's owner needs to know about its flag, and which arm an experiment serves a user.

use std::collections::{BTreeMap, BTreeSet};

use featureops_proto::log::ExperimentRecord;
use featureops_proto::unix_ms;
use featureops_proto::v1::experiment::Policy;
use featureops_proto::v1::guard_rule::Source;
use featureops_proto::v1::metric::{Direction, Kind};
use featureops_proto::v1::rule::Serve;
use featureops_proto::v1::{
    AutonomyLevel, Flag, Guard, GuardArm, GuardProgress, GuardRule, Guardrail, MetricInput, Role,
    Rollout,
};

use super::{LEVEL, PER_USER, logic, shares};
use crate::State;
use crate::access::oversight::ActionClass;
use crate::experiments::allocation::{BUCKETS, weights_of};
use crate::experiments::optimizer::AUTOPILOT_RULES_VERSION;
use crate::flags::above;
use crate::guards::rollouts::active;
use crate::replay::levels;
use crate::state::key;
use crate::store::Resource as _;

const DEFAULT_WINDOW: u32 = 60;
const MAX_ARMS: usize = 32;

/// A flag as its guardrails see it.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct GuardPlan {
    pub environment: String,
    pub flag: String,
    pub flag_version: u64,
    /// With defaults filled in. Empty for a flag that is not guarded.
    pub rules: Vec<GuardRule>,
    /// Those of `rules` that come from the experiment.
    pub experiment_rules: Vec<GuardRule>,
    /// Control first.
    pub arms: Vec<GuardArm>,
    /// A campaign's holdout arm, which serves an old variant on purpose and is not judged.
    pub holdout: String,
    /// Number of the experiment that holds the flag, or 0.
    pub experiment: u32,
    pub window_periods: u32,
    /// Evidence up to this time does not count.
    pub reset_ms: i64,
    pub progress: GuardProgress,
    pub autonomy: AutonomyLevel,
    pub tripped: bool,
    /// It may serve something other than control.
    pub active: bool,
    /// Its share can grow without a person.
    pub grows: bool,
    /// Not all users get a variant with the same probability.
    pub targeted: bool,
    /// It splits users in JsonLogic, with weights that are not known here.
    pub fractional: bool,
}

impl GuardPlan {
    #[must_use]
    pub fn control(&self) -> &str {
        self.arms.first().map_or("", |arm| &arm.variant)
    }

    /// Whether users are assigned at random to control or another variant.
    #[must_use]
    pub fn has_control(&self) -> bool {
        let mut served = self.arms.iter().map(|arm| arm.basis_points > 0);
        self.fractional || (served.next() == Some(true) && served.any(|served| served))
    }
}

/// Whether two definitions differ in nothing but metadata.
#[must_use]
pub fn serves_alike(a: &Flag, b: &Flag) -> bool {
    let [a, b] = [a, b].map(featureops_proto::internal::flag::serving);
    (
        a.rules,
        a.targeting,
        a.default_variant,
        a.variants,
        a.prerequisites,
        a.disabled,
    ) == (
        b.rules,
        b.targeting,
        b.default_variant,
        b.variants,
        b.prerequisites,
        b.disabled,
    )
}

impl State {
    fn logic_uses(&self, environment: &str, flag: &Flag, operator: &str) -> bool {
        if self.feature_level() < levels::PARSED_LOGIC {
            return flag.targeting.contains(&format!("\"{operator}\""));
        }
        let definition = self
            .environments
            .get(environment)
            .and_then(|record| record.definition.as_ref());
        logic::uses(
            &flag.targeting,
            definition.map_or(&BTreeMap::new(), |found| &found.evaluators),
            operator,
        )
    }

    /// Whether a new experiment's guardrail compares events. A user's total latency grows with their number of requests.
    pub(crate) fn compares_events(&self, environment: &str, guardrail: &Guardrail) -> bool {
        self.feature_level() >= LEVEL
            && match guardrail.statistic.as_str() {
                PER_USER => false,
                "" => self
                    .metric(environment, &guardrail.metric)
                    .is_some_and(|metric| {
                        (metric.kind(), metric.direction())
                            == (Kind::Mean, Direction::LowerIsBetter)
                            && metric.cap.is_none()
                            && metric.cap_quantile == 0.0
                    }),
                _ => true,
            }
    }

    /// An experiment's metrics. A guardrail whose events arrive by loads has no recent ones to compare, so users' totals judge it.
    pub(crate) fn judged_metrics(&self, record: &ExperimentRecord) -> Vec<MetricInput> {
        let mut all = record.metrics.clone();
        let current = record
            .definition
            .iter()
            .filter(|definition| definition.rules_version >= AUTOPILOT_RULES_VERSION);

        for guardrail in current.flat_map(|definition| &definition.guardrails) {
            let input = all
                .iter_mut()
                .find(|input| input.metric == guardrail.metric && input.role() == Role::Secondary);
            let Some(input) = input else { continue };
            let metric = self.metric(&record.environment, &input.metric);
            let since_ms = metric
                .and_then(|metric| self.loaded_since_ms(&record.environment, metric.event_name()));
            if since_ms.is_some_and(|ms| record.end_ms == 0 || ms <= record.end_ms) {
                input.set_role(Role::Guardrail);
                input.limit_basis_points = guardrail.limit_basis_points;
                input.minimum_units = guardrail.minimum_units;
            }
        }

        all
    }

    /// The guardrails that the experiment leaves to the flag's guard.
    fn per_event<'r>(&self, record: &'r ExperimentRecord) -> Vec<&'r Guardrail> {
        let metrics = self.judged_metrics(record);
        let is_left = |guardrail: &&Guardrail| {
            metrics
                .iter()
                .any(|input| input.metric == guardrail.metric && input.role() == Role::Secondary)
        };
        record
            .definition
            .iter()
            .flat_map(|definition| &definition.guardrails)
            .filter(is_left)
            .collect()
    }

    pub(crate) fn resolve_rule(&self, environment: &str, rule: &GuardRule) -> GuardRule {
        let mut rule = rule.clone();
        // A plan's rules compare events. A rollout's measurement compares users.
        rule.per_user = false;
        if rule.limit_basis_points == 0 && rule.bound.is_none() {
            rule.limit_basis_points = 500;
        }
        if !rule.query.is_empty() && self.feature_level() >= crate::guards::rollouts::LEVEL {
            rule.set_source(Source::Telemetry);
        }
        let metric = if rule.source() == Source::Telemetry {
            None
        } else {
            self.metric(environment, &rule.metric)
        };
        if rule.source() == Source::Unspecified {
            rule.set_source(if metric.is_some() {
                Source::Outcomes
            } else {
                Source::Telemetry
            });
        }

        if rule.statistic.is_empty() {
            let is_rate = !rule.per.is_empty()
                || metric
                    .as_ref()
                    .is_some_and(|metric| metric.kind() != Kind::Mean);

            rule.statistic = if is_rate { "rate" } else { "mean" }.to_owned();
        }

        if let Some(metric) = metric {
            rule.higher_is_better
                .get_or_insert(metric.direction() != Direction::LowerIsBetter);
            if metric.kind() == Kind::Ratio {
                rule.metric = metric.numerator;
                rule.per = metric.denominator;
            }
        }

        rule
    }

    /// Environment and key of every flag that has a rollout, or guardrails on recent events: its own or its experiment's.
    #[must_use]
    pub fn guarded_flags(&self) -> BTreeSet<(String, String)> {
        let records = self
            .store
            .tables
            .get(Guard::COLLECTION)
            .into_iter()
            .flat_map(|table| table.oldest_first());

        let live = self
            .unarchived_experiments()
            .filter(|record| record.end_ms == 0 && !record.generations.is_empty());
        let experiments = live
            .filter(|record| {
                !self.per_event(record).is_empty() || !self.experiment_guard(record).is_empty()
            })
            .filter_map(|record| Some(key(&record.environment, &record.definition.as_ref()?.flag)));

        let rollouts = self
            .flags
            .iter()
            .filter(|(_, record)| active(record).is_some())
            .map(|(key, _)| key.clone());

        let all = records
            .map(|record| key(&record.environment, &record.id))
            .chain(experiments)
            .chain(rollouts);

        all.filter(|key| self.flags.get(key).is_some_and(|record| !record.archived))
            .collect()
    }

    /// The flags that split users at random, most recently changed first.
    #[must_use]
    pub fn split_flags(&self, environment: &str, limit: usize) -> Vec<String> {
        let splits = |flag: &Flag| {
            self.logic_uses(environment, flag, "fractional")
                || flag
                    .rules
                    .iter()
                    .any(|rule| matches!(rule.serve, Some(Serve::Split(_) | Serve::Ramp(_))))
        };

        let mut found: Vec<_> = above(&self.flags, environment, "")
            .filter(|record| {
                !record.archived
                    && (record.experiment != 0 || record.definition.as_ref().is_some_and(splits))
            })
            .collect();

        found.sort_by_key(|record| std::cmp::Reverse(record.update_ms));
        found
            .iter()
            .take(limit)
            .map(|record| record.flag.clone())
            .collect()
    }

    /// When something other than a decision last changed what a flag serves: an edit of the flag, of its segments or of its
    /// prerequisites. A new description does not count.
    #[must_use]
    pub fn flag_change_ms(&self, environment: &str, flag: &str) -> i64 {
        let mut flags = vec![flag];
        let mut seen = BTreeSet::new();
        let mut change_ms = 0;
        while let Some(flag) = flags.pop() {
            if !seen.insert(flag) {
                continue;
            }
            let record = self.flag_record(environment, flag);
            let Some(definition) = record.and_then(|record| record.definition.as_ref()) else {
                continue;
            };
            change_ms = change_ms
                .max(self.edit_ms(environment, flag))
                .max(self.segments_update_ms(environment, definition));
            flags.extend(
                definition
                    .prerequisites
                    .iter()
                    .map(|prerequisite| prerequisite.flag.as_str()),
            );
        }

        change_ms
    }

    fn edit_ms(&self, environment: &str, flag: &str) -> i64 {
        let history = self.history(&key(environment, flag));
        let mut versions = history
            .newest_first()
            .filter(|version| version.definition.is_some())
            .peekable();

        let mut change_ms = 0;
        while let Some(version) = versions.next() {
            let older = versions.peek().and_then(|older| older.definition.as_ref());
            if version.decision.is_empty()
                && !version
                    .definition
                    .as_ref()
                    .zip(older)
                    .is_some_and(|(a, b)| serves_alike(a, b))
            {
                change_ms = version.time.as_ref().map_or(0, unix_ms);
                break;
            }
        }

        let experiment = self
            .flag_record(environment, flag)
            .and_then(|record| self.experiments.get(&record.experiment));
        change_ms.max(experiment.map_or(0, |record| record.start_ms.max(record.allocated_ms)))
    }

    /// Whether a flag's last change can have altered anybody's value. Creating one without rules cannot.
    fn changed_values(&self, environment: &str, flag: &str) -> bool {
        let history = self.history(&key(environment, flag));
        let is_plain = |flag: &Flag| {
            flag.disabled
                || (flag.rules.is_empty()
                    && flag.targeting.is_empty()
                    && flag.prerequisites.is_empty())
        };

        let value = |flag: &Flag| {
            if flag.disabled {
                return None;
            }
            flag.default_variant
                .as_ref()
                .and_then(|name| flag.variants.get(name))
                .cloned()
        };

        let mut definitions = history
            .newest_first()
            .filter_map(|version| version.definition);
        let Some(newest) = definitions.next() else {
            return true;
        };
        let older = definitions.find(|older| !serves_alike(&newest, older));
        self.flag_record(environment, flag)
            .is_some_and(|record| record.experiment != 0)
            || !is_plain(&newest)
            || older.is_some_and(|older| !is_plain(&older) || value(&older) != value(&newest))
    }

    /// The flags whose last such change lies between two times and can have altered a value, with its time.
    #[must_use]
    pub fn flag_changes(&self, environment: &str, from_ms: i64, to_ms: i64) -> Vec<(String, i64)> {
        above(&self.flags, environment, "")
            .filter(|record| record.update_ms >= from_ms)
            .map(|record| {
                (
                    record.flag.clone(),
                    self.flag_change_ms(environment, &record.flag),
                )
            })
            .filter(|(flag, change_ms)| {
                (from_ms..=to_ms).contains(change_ms) && self.changed_values(environment, flag)
            })
            .collect()
    }

    /// Describes any flag that is not archived, guarded or not.
    #[must_use]
    pub fn guard_plan(&self, environment: &str, flag: &str) -> Option<GuardPlan> {
        let record = self
            .flag_record(environment, flag)
            .filter(|record| !record.archived)?;
        let definition = record.definition.as_ref()?;
        let guard = self
            .stored::<Guard>(environment, flag)
            .map(|stored| stored.value)
            .unwrap_or_default();

        let progress = record.guard.clone().unwrap_or_default();

        // After an undo, the flag's own guardrails go on. Without any, the rollout's stay only to measure the recovery.
        let is_undone = crate::guards::rollouts::is_undone(record);
        let ignores_rollout = is_undone && !guard.rules.is_empty();
        let rollout = if ignores_rollout {
            None
        } else {
            active(record)
        };
        let tripped = record.trip.is_some() || (is_undone && rollout.is_some());
        let mut plan = GuardPlan {
            environment: environment.to_owned(),
            flag: flag.to_owned(),
            flag_version: record.flag_version,
            experiment: record.experiment,
            window_periods: if guard.window_periods == 0 {
                DEFAULT_WINDOW
            } else {
                guard.window_periods
            },
            reset_ms: progress.reset_ms,
            progress,
            autonomy: self.effective_level(&key(environment, flag), ActionClass::Trip),
            tripped,
            active: !tripped && !definition.disabled,
            grows: rollout.is_some() || self.schedules.pending_of(&key(environment, flag)) > 0,
            targeted: !definition.prerequisites.is_empty(),
            ..GuardPlan::default()
        };

        match self.experiments.get(&record.experiment) {
            Some(experiment) => self.plan_experiment(&mut plan, experiment)?,
            None => self.plan_rules(&mut plan, definition, &guard, rollout)?,
        }

        let guardrails = guard
            .rules
            .iter()
            .chain(rollout.iter().flat_map(|rollout| &rollout.guardrails));

        self.add_rules(environment, guardrails, &mut plan.rules);
        Some(plan)
    }

    /// A relative and an absolute limit are tested apart.
    pub(crate) fn add_rules<'a>(
        &self,
        environment: &str,
        given: impl Iterator<Item = &'a GuardRule>,
        rules: &mut Vec<GuardRule>,
    ) {
        for rule in given.map(|rule| self.resolve_rule(environment, rule)) {
            let absolute = rule.bound.map(|_| GuardRule {
                limit_basis_points: 0,
                minimum_change: 0.0,
                ..rule.clone()
            });

            let relative = (rule.limit_basis_points != 0).then_some(GuardRule {
                bound: None,
                ..rule
            });

            for rule in relative.into_iter().chain(absolute) {
                if !rules.contains(&rule) {
                    rules.push(rule);
                }
            }
        }
    }

    fn plan_experiment(&self, plan: &mut GuardPlan, record: &ExperimentRecord) -> Option<()> {
        let definition = record.definition.as_ref()?;
        let arms = definition
            .arms
            .iter()
            .zip(weights_of(&record.runs, definition.arms.len()));

        // A personalized arm could go on serving a variant whose own arm was removed.
        let adjustable = definition
            .arms
            .iter()
            .all(|arm| arm.variant != featureops_proto::PERSONALIZED_ARM);

        plan.arms = arms
            .map(|(arm, basis_points)| GuardArm {
                variant: arm.variant.clone(),
                basis_points,
                users: 0,
                adjustable,
            })
            .collect();

        if record
            .optimizer
            .as_ref()
            .is_some_and(|optimizer| optimizer.holdout)
        {
            plan.holdout.clone_from(&definition.arms.last()?.variant);
        }

        plan.grows |= definition.policy() != Policy::Fixed;
        plan.targeted |= !definition.layer.is_empty()
            || !matches!(definition.policy(), Policy::Fixed | Policy::Ramp);
        let rules = self
            .per_event(record)
            .into_iter()
            .map(|guardrail| GuardRule {
                metric: guardrail.metric.clone(),
                statistic: guardrail.statistic.clone(),
                limit_basis_points: guardrail.limit_basis_points,
                minimum_events: guardrail.minimum_units,
                trust_browsers: guardrail.trust_browsers,
                ..GuardRule::default()
            });

        plan.experiment_rules = rules
            .map(|rule| self.resolve_rule(&record.environment, &rule))
            .collect();
        self.add_rules(
            &record.environment,
            self.experiment_guard(record).iter(),
            &mut plan.experiment_rules,
        );

        plan.rules.clone_from(&plan.experiment_rules);
        Some(())
    }

    fn plan_rules(
        &self,
        plan: &mut GuardPlan,
        flag: &Flag,
        guard: &Guard,
        rollout: Option<&Rollout>,
    ) -> Option<()> {
        let now_ms = self.log_time_ms();
        let replaced = rollout.map(|rollout| &rollout.control);
        let candidates = replaced
            .into_iter()
            .chain(&flag.safe_variant)
            .chain([&guard.control])
            .chain(&flag.default_variant);

        let control = candidates
            .chain(flag.variants.keys())
            .find(|variant| flag.variants.contains_key(*variant))?;
        let splits: Vec<_> = flag
            .rules
            .iter()
            .map(|rule| shares::weights(flag, rule, control, now_ms))
            .collect();

        let has_catch_all = flag.rules.iter().any(|rule| rule.conditions.is_empty());
        let default = if has_catch_all {
            None
        } else {
            flag.default_variant.as_ref()
        };

        let is_served = |variant: &&String| {
            let names =
                |serve: &Serve| matches!(serve, Serve::Variant(served) if served == *variant);

            // A rollout that has stepped back to 0% is still judged.
            rollout.is_some_and(|rollout| rollout.course.is_some() && rollout.variant == **variant)
                || !flag.targeting.is_empty()
                || default == Some(*variant)
                || flag
                    .rules
                    .iter()
                    .filter_map(|rule| rule.serve.as_ref())
                    .any(names)
                || splits
                    .iter()
                    .any(|weights| shares::share(weights, variant) > 0)
        };

        let others = flag
            .variants
            .keys()
            .filter(|variant| *variant != control)
            .filter(is_served);

        for variant in std::iter::once(control).chain(others).take(MAX_ARMS) {
            let basis_points = splits
                .iter()
                .map(|weights| shares::share(weights, variant))
                .max()
                .unwrap_or(0);

            let adjustable = basis_points > 0 && default != Some(variant);
            plan.arms.push(GuardArm {
                variant: variant.clone(),
                basis_points,
                users: 0,
                adjustable,
            });
        }

        plan.active &= plan.arms.len() > 1;
        plan.grows |= flag
            .rules
            .iter()
            .any(|rule| shares::is_growing(rule, now_ms));

        plan.fractional = self.logic_uses(&plan.environment, flag, "fractional");
        plan.targeted |= self.logic_uses(&plan.environment, flag, "if")
            || flag
                .rules
                .iter()
                .zip(&splits)
                .any(|(rule, weights)| !weights.is_empty() && !rule.conditions.is_empty());

        Some(())
    }

    /// The arm that an enrolled user is served now, however long ago they enrolled, and the probability of that.
    #[must_use]
    pub fn served_arm(&self, experiment: u32, unit_hash: u64, bucket: u16) -> Option<(usize, f64)> {
        let record = self.experiments.get(&experiment)?;
        let ledger = self.ledgers.get(&experiment)?;
        let row = ledger.row(unit_hash)?;
        let is_sticky = crate::experiments::optimizer::is_sticky(record);
        if crate::experiments::exclusions::removed_arms(record).contains(&row.arm.into()) {
            return None;
        }
        let mut runs = &record.runs;
        if let Some(optimizer) = &record.optimizer {
            let is_moved =
                row.minute <= optimizer.override_minute.saturating_sub(ledger.base_minute);
            if !is_moved && (is_sticky || optimizer.last_reallocation_ms == 0) {
                let cells = &ledger
                    .strata
                    .all()
                    .get(ledger.strata.find(row.generation, row.minute)?)?
                    .cells;

                let arm_units = cells.get(usize::from(row.arm))?.units;
                let all = cells.iter().map(|cell| cell.units).sum::<u64>();

                // A small cohort says little about the probability, so the current weight stands in.
                let weight = *weights_of(runs, cells.len()).get(usize::from(row.arm))?;
                let share = if all < 100 && weight > 0 {
                    f64::from(weight) / f64::from(BUCKETS)
                } else {
                    arm_units as f64 / all as f64
                };

                return (share > 0.0).then_some((row.arm.into(), share));
            }

            if is_sticky {
                runs = &optimizer.override_runs;
            }
        }

        let mut end = 0;
        let run = runs.iter().find(|run| {
            end += run.length;
            u32::from(bucket) < end
        })?;

        let weight: u32 = runs
            .iter()
            .filter(|other| other.arm == run.arm)
            .map(|other| other.length)
            .sum();

        Some((run.arm as usize, f64::from(weight) / f64::from(BUCKETS)))
    }
}
