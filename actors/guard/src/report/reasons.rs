//! Reasons and problems, rendered from numbers.

use featureops_proto::v1::guard_coverage::Problem;
use featureops_proto::v1::{GuardAction, GuardCoverage, GuardEvidence, GuardReading, GuardRule};

use crate::report::names::{digits, rule};

#[must_use]
pub const fn evidence(evidence: GuardEvidence) -> &'static str {
    match evidence {
        GuardEvidence::Unspecified => "none",
        GuardEvidence::Split => "randomized split",
        GuardEvidence::Tagged => "tagged variants",
        GuardEvidence::Totals => "before and after",
        GuardEvidence::Limit => "absolute limit",
    }
}

/// Why a guardrail cannot judge, as in `mean latency cannot be judged: variant 'on' has no events`.
#[must_use]
pub fn problem(coverage: &GuardCoverage) -> String {
    let named =
        |name: fn(&GuardRule) -> String| coverage.rule.as_ref().map(name).unwrap_or_default();
    let user = if coverage.user.is_empty() {
        String::new()
    } else {
        format!(" (the user is '{}')", coverage.user)
    };

    match coverage.problem() {
        Problem::Unproven if coverage.rule.iter().any(|rule| rule.per_user) => {
            coverage.detail.clone()
        }
        Problem::Unproven | Problem::Undecided => {
            format!(
                "serious harm to the {} is not ruled out: {}",
                named(crate::report::plain_readings::name),
                coverage.detail
            )
        }
        Problem::Vanished | Problem::RouteMix => coverage.detail.clone(),
        Problem::ProbableHarm => {
            format!(
                "probable harm to the {}: {}",
                named(crate::report::plain_readings::name),
                coverage.detail
            )
        }
        _ => format!(
            "{} cannot be judged: {}{user}",
            named(rule),
            coverage.detail
        ),
    }
}

/// The relative difference, as in `+136%`. Empty if nothing was expected.
#[must_use]
pub fn change(reading: &GuardReading) -> String {
    let percent = 100.0 * (reading.value - reading.expected) / reading.expected.abs();
    if percent.is_finite() {
        format!("{percent:+.0}%")
    } else {
        String::new()
    }
}

#[must_use]
pub fn finding(reading: &GuardReading) -> String {
    let name = reading.rule.as_ref().map(rule).unwrap_or_default();
    let value = digits(reading.value, 3);
    let expected = digits(reading.expected, 3);
    let change = Some(change(reading))
        .filter(|text| !text.is_empty())
        .map(|text| format!(" ({text})"))
        .unwrap_or_default();

    match reading.variant.as_str() {
        "" if reading.evidence() == GuardEvidence::Limit => {
            format!("{name} is {value} over all traffic, with a limit of {expected}")
        }
        variant if reading.evidence() == GuardEvidence::Limit => {
            format!("{name} is {value} for variant '{variant}', with a limit of {expected}")
        }
        "" if !reading.reference.is_empty() => {
            format!(
                "{name} is {value}, against {expected} for {}{change}",
                reading.reference
            )
        }
        variant if !reading.reference.is_empty() => {
            format!(
                "{name} is {value} for variant '{variant}' and {expected} for {}{change}",
                reading.reference
            )
        }
        "" => {
            format!("{name} is {value} over all traffic against a baseline of {expected}{change}")
        }
        variant => {
            format!("{name} is {value} for variant '{variant}' and {expected} for control{change}")
        }
    }
}

#[must_use]
pub const fn action(action: GuardAction) -> &'static str {
    match action {
        GuardAction::Unspecified | GuardAction::Hold => "hold",
        GuardAction::StepDown => "step down",
        GuardAction::RemoveArm => "remove",
        GuardAction::Rollback => "roll back",
    }
}

pub(crate) fn step(action: GuardAction, variant: &str, (before, after): (u32, u32)) -> String {
    let percent = |basis_points: u32| f64::from(basis_points) / 100.0;
    match action {
        GuardAction::Unspecified | GuardAction::Hold => "Hold the rollout".to_owned(),
        GuardAction::StepDown => {
            format!("Step down from {}% to {}%", percent(before), percent(after))
        }
        GuardAction::RemoveArm => format!("Remove variant '{variant}'"),
        GuardAction::Rollback => "Roll back".to_owned(),
    }
}
