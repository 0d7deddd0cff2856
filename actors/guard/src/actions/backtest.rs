//! Runs the policy over a recorded rollout, as a flag that may roll back by itself and whose share is growing.
//!
//! The recording does not react: after a step-down, the arm's later periods still have their recorded size.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use featureops_proto::v1::guard_rule::OnMissing;
use featureops_proto::v1::{
    Decision, GuardAction, GuardArm, GuardInputs, GuardProgress, GuardReading, GuardRule,
};

use crate::actions::protect;
use crate::actions::protect::Assessment;
use crate::checks::harm::Verdict;
use crate::checks::situation::Situation;
use crate::checks::sources::assemble;
use crate::data::observed::Observed;
use crate::data::periods::PAST_PERIODS;
use crate::{ALL_TRAFFIC, Measured, Traffic};

const PERIOD_MS: i64 = 60_000;
/// A live guardrail checks several times per period, so it can step down and roll back on the same data.
const CHECKS_PER_PERIOD: i64 = 4;

/// One action of the policy.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Step {
    pub period: i64,
    pub variant: String,
    pub action: GuardAction,
    /// Strongest first. An onset time divided by a minute is a period.
    pub findings: Vec<GuardReading>,
    pub breach_probability: f64,
    pub catastrophic: bool,
    /// It is only proposed.
    pub needs_approval: bool,
}

/// The actions, and the highest probability of a breach in each period (NaN if nothing was compared).
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Backtest {
    pub steps: Vec<Step>,
    pub risks: Vec<f64>,
    /// How long growth was held.
    pub held_periods: u32,
}

/// The traffic of the periods that a check sees.
fn recent(all: &Traffic, periods: RangeInclusive<i64>) -> Traffic {
    fn cut<T: Clone>(
        all: &BTreeMap<String, BTreeMap<i64, T>>,
        periods: &RangeInclusive<i64>,
    ) -> BTreeMap<String, BTreeMap<i64, T>> {
        let cut_series = |series: &BTreeMap<i64, T>| {
            series
                .range(periods.clone())
                .map(|(period, value)| (*period, value.clone()))
                .collect()
        };
        all.iter()
            .map(|(variant, series)| (variant.clone(), cut_series(series)))
            .collect()
    }

    let measured = Measured {
        rule: all.measured.rule.clone(),
        values: cut(&all.measured.values, &periods),
        ..Measured::default()
    };

    Traffic {
        measured,
        bins: cut(&all.bins, &periods),
        tails: cut(&all.tails, &periods),
    }
}

/// `arms` starts with control. Periods are numbered from 0, and each check compares the last `window` of them.
#[must_use]
pub fn run(arms: Vec<GuardArm>, metrics: &[Measured], periods: i64, window: i64) -> Backtest {
    let observed = |measured: &Measured| {
        // A recording ends, and may have gaps.
        let rule = GuardRule {
            on_missing: OnMissing::Ignore.into(),
            ..measured.rule.clone()
        };

        Observed {
            split: Traffic {
                measured: measured.clone(),
                ..Traffic::default()
            },
            ..Observed::new(&rule)
        }
    };

    let served: Vec<String> = arms.iter().map(|arm| arm.variant.clone()).collect();
    let situation = Situation {
        arms,
        randomized: served.clone(),
        served,
        ..Situation::default()
    };

    play(
        situation,
        &metrics.iter().map(observed).collect::<Vec<_>>(),
        periods,
        window,
    )
}

/// Like [`run`], for any kind of release. The flag changed in period 0, and earlier periods are its past.
pub(crate) fn play(
    mut situation: Situation,
    metrics: &[Observed],
    periods: i64,
    window: i64,
) -> Backtest {
    let mut inputs = GuardInputs {
        period_ms: PERIOD_MS,
        arms: situation.arms.clone(),
        comparisons: metrics.len() as u32,
        progress: Some(GuardProgress::default()),
        grows: true,
        automatic: true,
        reach_basis_points: 10_000,
        ..GuardInputs::default()
    };

    let mut backtest = Backtest::default();
    for period in 0..periods {
        situation.first = (period - window + 1).max(0);
        situation.last = period;
        situation.period_ms = PERIOD_MS;
        inputs.series = Vec::new();
        inputs.totals = Vec::new();
        inputs.coverage = Vec::new();
        let judged_metrics = if situation.served.is_empty() {
            &[][..]
        } else {
            metrics
        };
        for all in judged_metrics {
            let [split, other] = [&all.split, &all.other]
                .map(|traffic| recent(traffic, situation.first - PAST_PERIODS..=period));
            let observed = Observed {
                split,
                other,
                ..Observed::new(&all.rule)
            };

            let evidence = assemble(&observed, &|| observed.merged(|_| ALL_TRAFFIC), &situation);
            inputs.series.extend(evidence.series);
            if situation.randomized.is_empty() {
                inputs.totals.extend(evidence.totals);
            }
            inputs.coverage.push(evidence.coverage);
        }

        let share = inputs
            .arms
            .iter()
            .skip(1)
            .map(|arm| arm.basis_points + 1)
            .max();

        crate::gate::apply(&mut inputs, share);
        inputs.log_time_ms = (period + 1) * PERIOD_MS;
        let mut assessment = protect::assess(&inputs);
        backtest
            .risks
            .push(assessment.breach_probability().unwrap_or(f64::NAN));
        for check in 0..CHECKS_PER_PERIOD {
            inputs.log_time_ms = (period + 1) * PERIOD_MS + check * PERIOD_MS / CHECKS_PER_PERIOD;
            while let Some(decision) = next(&inputs, &assessment) {
                backtest
                    .steps
                    .extend(steps(&inputs, &assessment, &decision, period));
                apply(&mut inputs, &mut situation, &decision);
                assessment = protect::assess(&inputs);
            }
        }

        backtest.held_periods += u32::from(
            inputs
                .progress
                .as_ref()
                .is_some_and(|progress| progress.held_ms != 0),
        );
    }

    backtest
        .steps
        .sort_by(|a, b| (a.period, &a.variant).cmp(&(b.period, &b.variant)));
    backtest
}

fn next(inputs: &GuardInputs, assessment: &Assessment) -> Option<Decision> {
    let is_new = |decision: &Decision| {
        !(inputs.proposal_pending
            && decision
                .guard
                .as_ref()
                .is_some_and(|guard| guard.needs_approval))
    };
    protect::decide(inputs, assessment).into_iter().find(is_new)
}

/// One step for each arm that a decision affects. A rollback names one arm, but ends all that are served.
fn steps(
    inputs: &GuardInputs,
    assessment: &Assessment,
    decision: &Decision,
    period: i64,
) -> Vec<Step> {
    let Some(guard) = decision.guard.as_ref().filter(|guard| !guard.release) else {
        return Vec::new();
    };
    let is_ended = |variant: &str| {
        guard.action() == GuardAction::Rollback
            && inputs
                .arms
                .iter()
                .any(|arm| arm.variant == variant && arm.basis_points > 0)
    };

    let relevant_verdicts = assessment
        .verdicts
        .iter()
        .filter(|(variant, _)| *variant == decision.variant || is_ended(variant));

    let step = |(variant, verdict): &(String, Verdict)| Step {
        period,
        variant: variant.clone(),
        action: guard.action(),
        findings: if *variant == decision.variant {
            guard.findings.clone()
        } else {
            verdict
                .harms
                .iter()
                .filter(|harm| !harm.is_forecast)
                .map(|harm| harm.reading.clone())
                .collect()
        },
        breach_probability: verdict.breach_probability.unwrap_or(f64::NAN),
        catastrophic: verdict.harms.iter().any(|harm| harm.gross),
        needs_approval: guard.needs_approval,
    };

    relevant_verdicts.map(step).collect()
}

/// Changes the inputs as the state machine would change the flag.
fn apply(inputs: &mut GuardInputs, situation: &mut Situation, decision: &Decision) {
    let Some(guard) = &decision.guard else { return };
    if guard.needs_approval {
        inputs.proposal_pending = true;
        return;
    }

    let progress = inputs.progress.get_or_insert_default();
    progress.action = if guard.release {
        0
    } else {
        progress.action.max(guard.action)
    };

    progress.held_ms = if guard.action() == GuardAction::Hold {
        inputs.log_time_ms
    } else {
        0
    };

    if guard.action() == GuardAction::StepDown {
        progress
            .step_down_ms
            .insert(decision.variant.clone(), inputs.log_time_ms);
    }

    for (arm, share) in inputs.arms.iter_mut().zip(&decision.weights_after) {
        arm.basis_points = *share;
    }
    let has_ended = |variant: &String| match guard.action() {
        GuardAction::Rollback => true,
        action => action == GuardAction::RemoveArm && *variant == decision.variant,
    };

    situation.served.retain(|variant| !has_ended(variant));
    inputs.series.retain(|series| !has_ended(&series.variant));
    if situation.served.is_empty() {
        inputs.totals = Vec::new();
        inputs.coverage = Vec::new();
    }
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::guard_rule::Source;

    use super::*;
    use crate::Cell;

    /// The rollbacks among arms with these means, which have `n` observations a minute.
    fn rollbacks(means: &[(&str, f64)], n: f64, window: i64) -> Vec<String> {
        let series = |mean: f64| {
            let cell = |period: i64| {
                let sum = n * mean * (1.0 + (period % 7) as f64 / 100.0);
                (
                    period,
                    Cell {
                        events: n,
                        clusters: vec![[n, sum]],
                        squares: 1.01 * sum * sum / n,
                        ..Cell::default()
                    },
                )
            };

            (0..200).map(cell).collect()
        };

        let rule = GuardRule {
            source: Source::Telemetry.into(),
            limit_basis_points: 500,
            ..GuardRule::default()
        };

        let values = means
            .iter()
            .map(|(variant, mean)| ((*variant).to_owned(), series(*mean)))
            .collect();

        let arm = |(variant, _): &(&str, f64)| GuardArm {
            variant: (*variant).to_owned(),
            basis_points: 3_000,
            users: 0,
            adjustable: true,
        };

        let steps = run(
            means.iter().map(arm).collect(),
            &[Measured {
                rule,
                values,
                ..Measured::default()
            }],
            200,
            window,
        )
        .steps;

        steps
            .into_iter()
            .filter(|step| step.action >= GuardAction::RemoveArm)
            .map(|step| step.variant)
            .collect()
    }

    #[test]
    fn every_harmful_arm_is_listed_once() {
        assert_eq!(
            rollbacks(&[("off", 100.0), ("a", 900.0), ("b", 900.0)], 500.0, 60),
            ["a", "b"]
        );
        assert_eq!(
            rollbacks(&[("off", 100.0), ("a", 100.0), ("b", 900.0)], 500.0, 60),
            ["b"]
        );
    }

    #[test]
    fn sparse_data_is_judged_in_a_longer_window() {
        assert_eq!(
            rollbacks(&[("off", 100.0), ("on", 900.0)], 1.0, 180),
            ["on"]
        );
    }
}
