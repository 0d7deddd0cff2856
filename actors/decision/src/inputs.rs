//! What a decision's inputs say about the experiment, before any statistics.

use featureops_proto::v1;
use featureops_proto::v1::metric::Kind;

use crate::moments::metric_of;

/// A guardrail's default limit of relative harm.
pub(crate) const LIMIT_BASIS_POINTS: u32 = 500;

pub(crate) fn variant(inputs: &v1::DecisionInputs, arm: usize) -> &str {
    inputs.arms.get(arm).map_or("", |arm| &arm.variant)
}

/// What a sentence calls a variant. The inputs of a recorded decision have no names, so its sentences have keys.
pub(crate) fn variant_name(inputs: &v1::DecisionInputs, arm: usize) -> &str {
    let key = variant(inputs, arm);
    inputs.variant_names.get(key).map_or(key, String::as_str)
}

/// As [`variant_name`], for a metric.
pub(crate) fn metric_name<'a>(inputs: &'a v1::DecisionInputs, key: &'a str) -> &'a str {
    inputs.metric_names.get(key).map_or(key, String::as_str)
}

/// Users of the smaller of control and this arm.
pub(crate) fn fewest_users(inputs: &v1::DecisionInputs, arm: usize) -> u64 {
    let users = |arm: usize| {
        inputs
            .strata
            .iter()
            .filter_map(|stratum| stratum.arms.get(arm))
            .fold(0_u64, |sum, cell| sum.saturating_add(cell.units))
    };
    users(0).min(users(arm))
}

/// The settings and committed state of an experiment that uses a [`Policy`].
#[must_use]
pub fn configuration(
    inputs: &v1::DecisionInputs,
) -> Option<(&v1::BanditSettings, &v1::PolicyState)> {
    let optimizer = inputs.optimizer.as_ref()?;
    optimizer
        .bandit
        .as_ref()
        .zip(optimizer.policy_state.as_ref())
}

/// Users of an arm since the last start or resume.
#[must_use]
pub fn users(inputs: &v1::DecisionInputs, arm: usize) -> u64 {
    let cells = inputs
        .strata
        .iter()
        .filter_map(|cohort| cohort.arms.get(arm));
    cells.fold(0, |sum, cell| sum.saturating_add(cell.units))
}

/// 1 if more of the primary metric is better, otherwise -1.
#[must_use]
pub fn direction(inputs: &v1::DecisionInputs) -> f64 {
    if metric_of(inputs, v1::Role::Primary).is_ok_and(|metric| metric.lower_is_better) {
        -1.0
    } else {
        1.0
    }
}

/// `None` for an experiment without phases.
pub(crate) fn follow_up(inputs: &v1::DecisionInputs) -> Option<&v1::FollowUpInputs> {
    inputs.optimizer.as_ref()?.follow_up.as_ref()
}

/// Whether the experiment has phases, and counts conversions by attribution window.
///
/// Without them its result counts users whose window is open, which favors a variant that only converts sooner. So such an
/// experiment only proposes growth.
#[must_use]
pub fn has_phases(inputs: &v1::DecisionInputs) -> bool {
    follow_up(inputs).is_some()
}

/// Whether a winner may ship without a person's approval.
#[must_use]
pub fn auto_promotes(inputs: &v1::DecisionInputs) -> bool {
    let optimizer = inputs.optimizer.as_ref();
    has_phases(inputs) && optimizer.is_some_and(|optimizer| optimizer.auto_promote)
}

/// The confirmation phase under way. An experiment without phases ignores a stored one, because a person ships its winner.
pub(crate) fn confirmation(inputs: &v1::DecisionInputs) -> Option<&v1::Confirmation> {
    follow_up(inputs)?;
    inputs.optimizer.as_ref()?.confirmation.as_ref()
}

/// The time up to which users have been followed.
pub(crate) fn now_ms(inputs: &v1::DecisionInputs) -> i64 {
    follow_up(inputs)
        .map(|settings| settings.end_ms)
        .filter(|end_ms| *end_ms != 0)
        .unwrap_or(inputs.log_time_ms)
}

/// Minutes for which the cohort's last user has been followed.
pub(crate) fn age(inputs: &v1::DecisionInputs, cohort: &v1::Stratum) -> i64 {
    (now_ms(inputs) / 60_000 - i64::from(cohort.start_minute) - i64::from(cohort.minutes)).max(0)
}

/// An automatic ship or kill needs sums that were stored at most this long ago.
pub(crate) const FRESH_MS: i64 = 15_000;

pub(crate) fn result_inputs(inputs: &v1::DecisionInputs) -> Option<&v1::ResultInputs> {
    inputs.optimizer.as_ref()?.result.as_ref()
}

/// Whether the history judges the phase.
#[must_use]
pub fn is_from_history(inputs: &v1::DecisionInputs) -> bool {
    result_inputs(inputs).is_some_and(|result| {
        result.from_history && result.history.iter().all(|sums| sums.gap.is_empty())
    })
}

/// Whether the sums are recent enough for an automatic ship or kill. The ledger's always are.
#[must_use]
pub fn is_fresh(inputs: &v1::DecisionInputs) -> bool {
    let stored_ms = result_inputs(inputs).map_or(0, |result| result.stored_ms);
    !is_from_history(inputs) || inputs.log_time_ms.saturating_sub(stored_ms) <= FRESH_MS
}

/// Whether the last trial has started.
#[must_use]
pub fn is_finished(settings: &v1::BanditSettings, state: &v1::PolicyState) -> bool {
    state.trials.len() >= settings.trials as usize
}

pub(crate) fn trial(state: &v1::PolicyState, arm: usize) -> Option<&v1::PolicyTrial> {
    state.trials.get(arm.checked_sub(1)?)
}

/// Whether the arm is a trial or a treatment that was withdrawn for harming a guardrail.
#[must_use]
pub fn is_retired(inputs: &v1::DecisionInputs, arm: usize) -> bool {
    configuration(inputs).is_some_and(|(_, state)| {
        state.removed_arms.contains(&(arm as u32))
            || trial(state, arm).is_some_and(|trial| trial.retired)
    })
}

/// Whether a person or a guardrail has excluded the arm, so that it may neither get traffic nor ship.
pub(crate) fn is_excluded(inputs: &v1::DecisionInputs, arm: usize) -> bool {
    let optimizer = inputs.optimizer.as_ref();
    optimizer.is_some_and(|optimizer| optimizer.excluded_arms.contains(&(arm as u32)))
}

pub(crate) fn competes(settings: &v1::BanditSettings, state: &v1::PolicyState, arm: usize) -> bool {
    let remains = !is_finished(settings, state) || state.finalists.contains(&(arm as u32));
    arm == 0 || (remains && trial(state, arm).is_some_and(|trial| !trial.retired))
}

/// The arms that can still be best, in a search or beside an excluded arm. `None` if all can.
///
/// An arm that the autopilot has removed stays among them: it has data, and its verdict already keeps it from winning.
pub(crate) fn contenders(inputs: &v1::DecisionInputs) -> Option<Vec<usize>> {
    let search = configuration(inputs).filter(|(settings, _)| settings.is_search());
    let is_out = |arm: usize| is_excluded(inputs, arm) && !is_retired(inputs, arm);
    let arms = 0..inputs.arms.len();
    if search.is_none() && !arms.clone().any(is_out) {
        return None;
    }

    let remains = |arm: &usize| {
        !is_out(*arm) && search.is_none_or(|(settings, state)| competes(settings, state, *arm))
    };
    Some(arms.filter(remains).collect())
}

/// The index of a campaign's holdout arm, if there is one.
#[must_use]
pub fn holdout_arm(inputs: &v1::DecisionInputs) -> Option<usize> {
    inputs
        .optimizer
        .as_ref()
        .filter(|optimizer| optimizer.holdout)?;
    inputs.arms.len().checked_sub(1)
}

pub(crate) fn counts(inputs: &v1::DecisionInputs) -> Option<&v1::EventCounts> {
    follow_up(inputs)?.counts.as_ref()
}

/// The metric's values have never been negative, so no lift can be below -100%.
#[must_use]
pub fn is_non_negative(inputs: &v1::DecisionInputs, metric: &v1::MetricInput) -> bool {
    let is_clear = |slot: u32| {
        counts(inputs).is_some_and(|event_counts| {
            event_counts.negative_slots.checked_shr(slot).unwrap_or(0) & 1 == 0
        })
    };
    match metric.kind() {
        Kind::Proportion | Kind::Count => true,
        Kind::Ratio => is_clear(metric.slot) && is_clear(metric.denominator_slot),
        Kind::Mean | Kind::Unspecified => is_clear(metric.slot),
    }
}

/// Whether the experiment has the allocation that decides soonest, as under `--autopilot` and in campaigns.
#[must_use]
pub fn is_balanced(inputs: &v1::DecisionInputs) -> bool {
    configuration(inputs).is_some_and(|(settings, _)| {
        settings.algorithm() == v1::bandit_settings::Algorithm::Balanced
    })
}

/// Whether the autopilot may ship at its verdict, and remove a harmful variant alone. A campaign's rounds may not.
pub(crate) fn is_direct_autopilot(inputs: &v1::DecisionInputs) -> bool {
    let optimizer = inputs.optimizer.as_ref();
    is_balanced(inputs) && optimizer.is_some_and(|optimizer| !optimizer.in_campaign)
}

/// Whether the arm gets no new users, because it is unlikely to be best.
pub(crate) fn is_dropped(inputs: &v1::DecisionInputs, arm: usize) -> bool {
    configuration(inputs).is_some_and(|(_, state)| state.dropped_arms.contains(&(arm as u32)))
}

/// Whether the arm gets no new users, because it is dropped or excluded.
pub(crate) fn is_left_out(inputs: &v1::DecisionInputs, arm: usize) -> bool {
    is_dropped(inputs, arm) || is_excluded(inputs, arm)
}

/// The arms other than control and a campaign's holdout.
pub(crate) fn treatments(inputs: &v1::DecisionInputs) -> std::ops::Range<usize> {
    1..holdout_arm(inputs).unwrap_or(inputs.arms.len())
}

pub(crate) fn last_look(inputs: &v1::DecisionInputs) -> Option<&v1::LastLook> {
    inputs.optimizer.as_ref()?.last_look.as_ref()
}
