//! Runs the live policy over a recorded rollout, as a flag that may roll back by itself and whose share is growing.
//!
//! The recording does not react: after a step-down, the arm's later periods still have their recorded size.

use featureops_detection::canary::next_stage;
use featureops_proto::v1::{GuardAction, GuardArm, GuardInputs, GuardProgress, GuardReading};

use crate::policy::{self, HORIZON};
use crate::{Measured, evidence};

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
}

/// The actions, and the highest probability of a breach in each period (NaN if nothing was compared).
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Backtest {
    pub steps: Vec<Step>,
    pub risks: Vec<f64>,
}

fn recent(all: &Measured, last: i64, window: i64) -> Measured {
    let cut = |(variant, series): (&String, &crate::Series)| {
        (
            variant.clone(),
            series.range(last - window + 1..=last).map(|(period, cell)| (*period, cell.clone())).collect(),
        )
    };
    Measured { rule: all.rule.clone(), values: all.values.iter().map(cut).collect(), ..Measured::default() }
}

/// `arms` starts with control. Periods are numbered from 0, and each check compares the last `window` of them.
#[must_use]
pub fn run(arms: Vec<GuardArm>, metrics: &[Measured], periods: i64, window: i64) -> Backtest {
    let mut inputs = GuardInputs {
        period_ms: PERIOD_MS,
        arms,
        comparisons: metrics.len() as u32,
        progress: Some(GuardProgress::default()),
        grows: true,
        automatic: true,
        ..GuardInputs::default()
    };
    let mut backtest = Backtest::default();
    for period in 0..periods {
        let served = |arm: &GuardArm| arm.basis_points > 0;
        inputs.series = metrics
            .iter()
            .flat_map(|all| evidence::comparisons(&inputs.arms, &recent(all, period, window), served))
            .collect();
        let verdicts: Vec<_> =
            inputs.arms.iter().skip(1).map(|arm| policy::judge(&inputs, &arm.variant)).collect();
        backtest
            .risks
            .push(verdicts.iter().filter_map(|verdict| verdict.breach_probability).fold(f64::NAN, f64::max));
        if verdicts.iter().all(|verdict| verdict.findings.is_empty()) {
            continue;
        }
        for check in 0..CHECKS_PER_PERIOD {
            inputs.log_time_ms = (period + 1) * PERIOD_MS + check * PERIOD_MS / CHECKS_PER_PERIOD;
            while let Some(step) = decide(&inputs, period) {
                backtest.steps.extend(other_arms(&inputs, &step));
                apply(&mut inputs, &step);
                backtest.steps.push(step);
            }
        }
    }
    backtest.steps.sort_by(|a, b| (a.period, &a.variant).cmp(&(b.period, &b.variant)));
    backtest
}

fn decide(inputs: &GuardInputs, period: i64) -> Option<Step> {
    let decision = policy::decide(inputs.clone())?;
    let guard = decision.guard?;
    Some(Step {
        period,
        catastrophic: policy::judge(inputs, &decision.variant).catastrophic,
        variant: decision.variant,
        action: guard.action(),
        breach_probability: guard.breach_probability.unwrap_or(f64::NAN),
        findings: guard.findings,
    })
}

/// A rollback names one arm, but ends all that are served.
fn other_arms(inputs: &GuardInputs, step: &Step) -> Vec<Step> {
    let is_ended = |arm: &&GuardArm| {
        step.action == GuardAction::Rollback && arm.basis_points > 0 && arm.variant != step.variant
    };
    let own = |arm: &GuardArm| {
        let verdict = policy::judge(inputs, &arm.variant);
        Step {
            variant: arm.variant.clone(),
            catastrophic: verdict.catastrophic,
            breach_probability: verdict.breach_probability.unwrap_or(f64::NAN),
            findings: verdict.findings,
            ..*step
        }
    };
    inputs.arms.iter().skip(1).filter(is_ended).map(own).collect()
}

/// Changes the inputs as the state machine would change the flag.
fn apply(inputs: &mut GuardInputs, step: &Step) {
    let progress = inputs.progress.get_or_insert_default();
    progress.hold_until_ms = inputs.log_time_ms + HORIZON * PERIOD_MS;
    for arm in inputs.arms.iter_mut().skip(1) {
        match step.action {
            GuardAction::StepDown if arm.variant == step.variant => {
                arm.basis_points = next_stage(arm.basis_points);
                progress.step_down_ms.insert(arm.variant.clone(), inputs.log_time_ms);
            }
            GuardAction::RemoveArm if arm.variant == step.variant => arm.basis_points = 0,
            GuardAction::Rollback => arm.basis_points = 0,
            _ => {}
        }
    }
    let is_served =
        |variant: &str| inputs.arms.iter().any(|arm| arm.variant == variant && arm.basis_points > 0);
    inputs.series.retain(|series| is_served(&series.variant));
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::GuardRule;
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
        let rule =
            GuardRule { source: Source::Telemetry.into(), limit_basis_points: 500, ..GuardRule::default() };
        let values = means.iter().map(|(variant, mean)| ((*variant).to_owned(), series(*mean))).collect();
        let arm = |(variant, _): &(&str, f64)| GuardArm {
            variant: (*variant).to_owned(),
            basis_points: 3_000,
            users: 0,
            adjustable: true,
        };
        let steps = run(
            means.iter().map(arm).collect(),
            &[Measured { rule, values, ..Measured::default() }],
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
        assert_eq!(rollbacks(&[("off", 100.0), ("a", 900.0), ("b", 900.0)], 500.0, 60), ["a", "b"]);
        assert_eq!(rollbacks(&[("off", 100.0), ("a", 100.0), ("b", 900.0)], 500.0, 60), ["b"]);
    }

    #[test]
    fn sparse_data_is_judged_in_a_longer_window() {
        assert_eq!(rollbacks(&[("off", 100.0), ("on", 900.0)], 1.0, 180), ["on"]);
    }
}
