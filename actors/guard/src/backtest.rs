//! Runs the live policy over a recorded rollout, as a flag that may roll back by itself and whose share is growing.
//!
//! The recording does not react: after a step-down, the arm's later periods still have their recorded size.

use featureops_detection::canary::next_stage;
use featureops_proto::v1::{GuardAction, GuardArm, GuardInputs, GuardProgress, GuardReading};

use crate::policy::{self, HORIZON};
use crate::{Measured, evidence};

const PERIOD_MS: i64 = 60_000;
/// Periods that a guardrail compares by default.
const WINDOW: i64 = 60;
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

fn window(all: &Measured, last: i64) -> Measured {
    let recent = |(variant, series): (&String, &crate::Series)| {
        (
            variant.clone(),
            series.range(last - WINDOW + 1..=last).map(|(period, cell)| (*period, cell.clone())).collect(),
        )
    };
    Measured {
        rule: all.rule.clone(),
        values: all.values.iter().map(recent).collect(),
        ..Measured::default()
    }
}

/// `arms` starts with control. Periods are numbered from 0.
#[must_use]
pub fn run(arms: Vec<GuardArm>, metrics: &[Measured], periods: i64) -> Backtest {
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
            .flat_map(|all| evidence::comparisons(&inputs.arms, &window(all, period), served))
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
                apply(&mut inputs, &step);
                backtest.steps.push(step);
            }
        }
    }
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
