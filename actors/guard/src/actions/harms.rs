//! The sources of harm besides a variant's comparison with control, one function each.
//!
//! [`crate::actions::protect::assess`] calls them all, and adds what they find to the verdicts.

use featureops_proto::v1::totals_check::Outcome;
use featureops_proto::v1::{
    GateCheck, GuardAction, GuardBaseline, GuardEvidence, GuardInputs, GuardReading,
};
use featureops_proto::{timestamp, unix_ms};

use crate::actions::course;
use crate::checks::harm::Harm;
use crate::checks::{seasonal, shift};
use crate::data::periods::{GRACE_PERIODS, HORIZON};

/// Harm that shows in the number of a variant's users who were harmed, and not in the number of its requests.
pub(super) fn of_harmed_users(inputs: &GuardInputs, variant: &str) -> Vec<Harm> {
    inputs
        .harmed_users
        .iter()
        .filter(|counts| counts.variant == variant)
        .flat_map(crate::checks::harmed_users::harms)
        .collect()
}

/// Harm to a variant's business metrics, which are compared per user.
pub(super) fn of_per_user_metrics(inputs: &GuardInputs, variant: &str) -> Vec<Harm> {
    inputs
        .user_checks
        .iter()
        .filter(|check| check.variant == variant)
        .filter_map(crate::gate::users::harm)
        .collect()
}

/// Harm that the gate found while it checked whether a variant may get more traffic.
pub(super) fn of_gate_checks(inputs: &GuardInputs, variant: &str) -> Vec<Harm> {
    inputs
        .gate
        .iter()
        .filter(|check| check.harmful && check.variant == variant)
        .map(|check| of_gate(inputs, check))
        .collect()
}

/// Totals that shifted when the flag changed or got more traffic.
pub(super) fn of_shifted_totals(inputs: &GuardInputs) -> Vec<Harm> {
    // A rollout's second comparison covers all totals but counts, which have a caveat.
    inputs
        .totals
        .iter()
        .filter(|totals| course::of(inputs).is_none() || !totals.caveat.is_empty())
        .filter_map(|totals| shift::find(inputs, totals))
        .collect()
}

/// Totals that breach a guardrail which may only pause a rollout.
pub(super) fn of_hold_only_guardrails(inputs: &GuardInputs) -> Vec<Harm> {
    inputs
        .totals_checks
        .iter()
        .filter(|check| check.outcome() == Outcome::Breached && course::only_holds(check))
        .filter_map(|check| Some(Harm::rollback(check.reading.clone()?, "", false)))
        .collect()
}

/// Routes and jobs that nearly always fail since the variant has all traffic.
pub(super) fn of_broken_routes(inputs: &GuardInputs) -> Vec<Harm> {
    let caveat = "no control ran it at the same time";
    course::broken_routes(inputs)
        .map(|reading| Harm::rollback(reading.clone(), caveat, false))
        .collect()
}

/// Totals that got worse after a rollout completed. Each becomes a proposal to roll back.
pub(super) fn after_completion(inputs: &GuardInputs) -> Vec<Harm> {
    if !inputs.is_completed {
        return Vec::new();
    }

    // Nothing is left to hold, so a guardrail that only holds makes a proposal too.
    let caveat = "the rollout has completed, so no control shows that the flag is the cause";
    let proposal = |reading: &GuardReading| Harm {
        action: GuardAction::Rollback,
        ..Harm::rollback(reading.clone(), caveat, false)
    };
    inputs
        .totals_checks
        .iter()
        .flat_map(|check| &check.reading)
        .map(proposal)
        .collect()
}

/// Metrics that left their seasonal baselines after the flag changed.
pub(super) fn of_seasonal_baselines(inputs: &GuardInputs) -> Vec<Harm> {
    inputs
        .baselines
        .iter()
        .filter_map(|baseline| against_baseline(inputs, baseline))
        .collect()
}

/// Reports harm for a metric that left its normal level soon after the flag changed, and has not returned to it.
fn against_baseline(inputs: &GuardInputs, baseline: &GuardBaseline) -> Option<Harm> {
    let reading = seasonal::against_baseline(baseline, inputs.period_ms)?;
    let onset_ms = unix_ms(reading.onset_time.as_ref()?);
    let change_ms = inputs.change_ms.max(
        inputs
            .progress
            .as_ref()
            .map_or(0, |progress| progress.reset_ms),
    );
    let blamed = change_ms + 1 - inputs.period_ms
        ..=change_ms.max(inputs.grown_ms) + HORIZON * inputs.period_ms;
    // The totals catch abrupt and gross shifts. A seasonal baseline adds subtle ones, which a person must confirm.
    let has_lasted = inputs.log_time_ms - onset_ms >= (GRACE_PERIODS + 1) * inputs.period_ms;
    let reading = GuardReading {
        evidence: GuardEvidence::Totals.into(),
        ..reading
    };
    (blamed.contains(&onset_ms) && has_lasted && !baseline.ambiguous)
        .then(|| Harm::rollback(reading, "only timing links the shift to the flag", false))
}

/// Reports the harm that the gate found while it checked for a traffic increase. This can reduce the variant's share,
/// but rolls it back only from the smallest share, because the gate has more false alarms than the other tests.
pub(super) fn of_gate(inputs: &GuardInputs, check: &GateCheck) -> Harm {
    let onset_ms = inputs
        .change_ms
        .max(inputs.log_time_ms - 4 * HORIZON * inputs.period_ms);
    let GateCheck {
        rule,
        variant,
        value,
        expected,
        events,
        ..
    } = check.clone();

    let evidence = GuardEvidence::Split.into();
    let onset_time = Some(timestamp(onset_ms));
    let reading = GuardReading {
        rule,
        variant,
        value,
        expected,
        events,
        evidence,
        onset_time,
        ..GuardReading::default()
    };

    let harm = Harm::rollback(reading, "", false);
    Harm {
        action: harm.action.min(GuardAction::StepDown),
        ..harm
    }
}
