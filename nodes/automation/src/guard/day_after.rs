//! Watches a completed rollout's rare routes for a day, and proposes a rollback if they show harm.

use featureops_core::Core;
use featureops_guard::protect;
use featureops_guard::totals::day_after::{self, WINDOW_PERIODS};
use featureops_proto::v1::{Decision, GuardInputs, GuardStage, OnHarm, RolloutBaseline};
use featureops_state::guards::GuardPlan;

use super::inputs::rejected_since;
use super::read::Window;
use crate::learning::millis;

/// Rare routes bring little news, so they are judged once in this many periods.
pub const PAUSE_PERIODS: i64 = 10;

/// `to_store` receives the rollout's record when the day's sums are due to be stored.
pub fn proposal(
    core: &Core,
    plan: &GuardPlan,
    to_store: &mut Option<RolloutBaseline>,
) -> Option<Decision> {
    let (rollout, rules, baseline) = core.replica.read(|state| {
        let (rollout, rules) = state.day_after_rollout(&plan.environment, &plan.flag)?;
        Some((
            rollout.clone(),
            rules,
            state
                .stored::<RolloutBaseline>(&plan.environment, &plan.flag)?
                .value,
        ))
    })?;

    let [.., longest] = WINDOW_PERIODS;
    let mut window = Window::last(core, &plan.environment, longest);
    window.first = window
        .first
        .max(millis(rollout.stage_time) / window.period_ms + 1);
    let guardrails = rules
        .iter()
        .map(|rule| window.observe_route_totals(&plan.flag, rule));
    let (totals_checks, record) = day_after::check(
        &rollout,
        baseline,
        guardrails,
        window.complete(),
        window.period_ms,
    );

    *to_store = record;
    let stage = GuardStage {
        variant: rollout.variant.clone(),
        basis_points: rollout.basis_points,
        undo_basis_points: (rollout.on_harm() == OnHarm::Undo)
            .then_some(rollout.start_basis_points),
        waits: true,
        ..GuardStage::default()
    };

    let inputs = GuardInputs {
        log_time_ms: window.now_ms,
        period_ms: window.period_ms,
        arms: plan.arms.clone(),
        stage: Some(stage),
        is_completed: true,
        totals_checks,
        rejected: core
            .replica
            .read(|state| rejected_since(state, plan, millis(rollout.end_time))),
        ..GuardInputs::default()
    };

    protect::decide(&inputs, &protect::assess(&inputs))
        .into_iter()
        .next()
}
