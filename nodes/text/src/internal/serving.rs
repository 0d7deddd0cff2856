//! What a flag serves, in words.

use featureops_evaluation::lint::{Qualifier, Serving, Shares};
use featureops_proto::v1::{Condition, Flag, HeldVariant, Ramp, ValueType};

use crate::format::{plural, share_text, value_text};
use crate::words;

/// A line counts the audiences beyond these.
const MAX_AUDIENCES: usize = 20;

/// Shares by variant, with the values of a number flag.
#[must_use]
pub fn shares(flag: &Flag, shares: &Shares) -> String {
    let named = |(variant, share): (&String, &f64)| match flag.variants.get(variant) {
        Some(value) if flag.r#type() == ValueType::Number => {
            (format!("{variant} ({})", value_text(value)), *share)
        }
        _ => (variant.clone(), *share),
    };
    words::shares(&shares.iter().map(named).collect())
}

/// Who gets what at this time, and then what qualifies that. It has no final full stop.
#[must_use]
pub fn line(flag: &Flag, now_ms: i64) -> String {
    let serving = Serving::of(flag, now_ms);
    let mut audiences = serving.audiences();
    let (_, rest) = audiences.pop().unwrap_or_default();
    let part = |(conditions, served): &(&[Condition], Shares)| {
        format!(
            "{}: {}; ",
            words::conditions(conditions),
            shares(flag, served)
        )
    };

    let mut line = String::new();
    if flag.trip.is_some() {
        line += "killed, ";
    }
    line.extend(audiences.iter().take(MAX_AUDIENCES).map(part));
    let left_out = audiences.len().saturating_sub(MAX_AUDIENCES);
    if left_out > 0 {
        line += &format!("{} not shown; ", plural(left_out as u64, "audience"));
    }
    if !audiences.is_empty() {
        line += "everyone else: ";
    }
    line += &shares(flag, &rest);
    for qualifier in &serving.qualifiers {
        line += &format!(". {}", sentence(qualifier));
    }
    line.replace(char::is_control, " ")
}

/// As [`clause`], with a capital letter.
#[must_use]
pub fn sentence(qualifier: &Qualifier) -> String {
    let mut text = clause(qualifier);
    if let Some(first) = text.get_mut(..1) {
        first.make_ascii_uppercase();
    }
    text
}

/// What a qualifier means for the shares.
#[must_use]
pub fn clause(qualifier: &Qualifier) -> String {
    let end = |ramp: &Ramp| {
        let share = share_text(ramp.end_basis_points.unwrap_or(10_000));
        format!(
            "{} to {share} by {}",
            ramp.variant,
            words::time(ramp.end_time.as_ref())
        )
    };
    match qualifier {
        Qualifier::Ramp(ramp) => format!("a ramp raises {}", end(ramp)),
        Qualifier::PlannedRamp(ramp) => {
            format!("the new shares are those at the end of a ramp, which raises {}", end(ramp))
        }
        Qualifier::Layer { id, basis_points } => format!(
            "the experiment has {} of the users of layer {id}, and the others get the default",
            share_text(*basis_points)
        ),
        Qualifier::Holdout(holdout) => format!(
            "holdout {} ({} of users) stays out of the experiment",
            holdout.holdout,
            share_text(holdout.basis_points)
        ),
        Qualifier::Held(held) => held_clause(held),
        Qualifier::RemovedVariant(variant) => {
            format!("a guardrail has removed {variant} from the experiment, and its users get control")
        }
        Qualifier::UndoneRollout => "a guardrail has undone the rollout".to_owned(),
        Qualifier::ClosedEnrollment => {
            "enrollment is closed, so the shares leave out enrolled users, who keep their variant until the experiment ends".to_owned()
        }
        Qualifier::EarlierWeights => {
            "the shares are those of new users, because enrolled users may keep an earlier variant".to_owned()
        }
        Qualifier::Prerequisites => {
            "the shares leave out users who fail a prerequisite, who get the default".to_owned()
        }
        Qualifier::Overrides(users) => {
            format!("the shares leave out {} with an override", plural(*users as u64, "user"))
        }
        _ => "the shares may leave out some users".to_owned(),
    }
}

/// Which variant held-out users keep from before a ship.
#[must_use]
pub fn held_clause(held: &HeldVariant) -> String {
    format!(
        "holdout {} ({} of users) keeps {} from before experiment {} shipped, until it ends",
        held.holdout,
        share_text(held.basis_points),
        held.variant,
        held.experiment
    )
}
