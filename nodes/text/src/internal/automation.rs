//! What automation may not do: the variants that are excluded, and the limits that leave a winner to a person.

use featureops_proto::v1::exclusion::Cause;
use featureops_proto::v1::{AutonomyLevel, Exclusion, Oversight};

use crate::format::{key_of, share_text};

/// One sentence about a variant that is excluded from an experiment.
#[must_use]
pub fn exclusion(exclusion: &Exclusion) -> String {
    let cause = match (exclusion.cause(), key_of(&exclusion.decision)) {
        (Cause::Guardrail, "") => "it harmed a guardrail".to_owned(),
        (Cause::Guardrail, number) => format!("it harmed a guardrail (decision {number})"),
        (Cause::Person | Cause::Unspecified, _) => "a person gave it 0%".to_owned(),
    };
    let whom = if exclusion.new_users_only {
        " for new users"
    } else {
        ""
    };
    format!(
        "'{}' is excluded{whom}, because {cause}.",
        exclusion.variant
    )
}

/// What the autopilot does with a winner under an environment's limits. `wait` is the experiment's minimum duration.
#[must_use]
pub fn autopilot(oversight: &Oversight, wait: &str) -> String {
    let level_of = |action: &str| {
        let growth = oversight.limits.map(|limits| limits.growth);
        let limits = growth
            .into_iter()
            .chain(oversight.action_limits.get(action).copied());
        limits
            .filter_map(|level| AutonomyLevel::try_from(level).ok())
            .filter(|level| *level != AutonomyLevel::Unspecified)
            .fold(AutonomyLevel::A5Autopilot, Ord::min)
    };

    let traffic = match level_of("reallocate") {
        level if level >= AutonomyLevel::A4Bounded => {
            "Traffic moves to the leaders, and hopeless variants are dropped."
        }
        level if level >= AutonomyLevel::A2Recommend => {
            "The environment limits autonomy, so moving traffic to the leaders needs approval."
        }
        _ => "The environment limits autonomy, so traffic does not move.",
    };

    let budget = oversight
        .new_arm_budget_basis_points
        .filter(|budget| *budget < 10_000);
    let winner = match (level_of("promote"), budget) {
        (AutonomyLevel::A5Autopilot, None) => {
            format!("A winner ships by itself, after {wait} at the earliest; a mixed result never does.")
        }
        (AutonomyLevel::A5Autopilot, Some(budget)) => format!(
            "A winner needs approval, because the environment allows at most {} of traffic on new variants.",
            share_text(budget)
        ),
        (level, _) if level >= AutonomyLevel::A2Recommend => {
            "A winner needs approval, because of the environment's limit on autonomy.".to_owned()
        }
        _ => "No winner is proposed, because of the environment's limit on autonomy. You ship it yourself.".to_owned(),
    };
    format!("{traffic} {winner}")
}
