//! What a flag serves, in words.

use featureops_evaluation::lint::{Qualifier, Serving, Shares};
use featureops_proto::v1::{Condition, Flag, HeldVariant, Ramp, ValueType};

use crate::format::{capitalized, plural, share_text, value_text};
use crate::words;

/// A line counts the audiences beyond these.
const MAX_AUDIENCES: usize = 20;

/// Shares by variant, with the values of a number flag.
#[must_use]
pub fn shares(flag: &Flag, shares: &Shares) -> String {
    named_shares(flag, shares, &str::to_owned)
}

/// What a reader calls a variant, by its key.
pub type Name<'a> = &'a dyn Fn(&str) -> String;

/// As [`shares`], with the reader's names of variants.
#[must_use]
pub fn named_shares(flag: &Flag, shares: &Shares, name: Name<'_>) -> String {
    words::named_shares(shares, &|variant| match flag.variants.get(variant) {
        Some(value) if flag.r#type() == ValueType::Number => {
            format!("{} ({})", name(variant), value_text(value))
        }
        _ => name(variant),
    })
}

/// Who gets what at this time, and then what qualifies that. It has no final full stop.
#[must_use]
pub fn line(flag: &Flag, now_ms: i64) -> String {
    named_line(flag, now_ms, &str::to_owned)
}

/// As [`line()`], with the reader's names of variants.
#[must_use]
pub fn named_line(flag: &Flag, now_ms: i64, name: Name<'_>) -> String {
    let serving = Serving::of(flag, now_ms);
    let mut audiences = serving.audiences();
    let (_, rest) = audiences.pop().unwrap_or_default();
    let part = |(conditions, served): &(&[Condition], Shares)| {
        format!(
            "{}: {}; ",
            words::conditions(conditions),
            named_shares(flag, served, name)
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
    line += &named_shares(flag, &rest, name);
    for qualifier in &serving.qualifiers {
        line += &format!(". {}", capitalized(&named_clause(qualifier, name)));
    }
    line.replace(char::is_control, " ")
}

/// As [`clause`], with a capital letter.
#[must_use]
pub fn sentence(qualifier: &Qualifier) -> String {
    capitalized(&clause(qualifier))
}

/// What a qualifier means for the shares.
#[must_use]
pub fn clause(qualifier: &Qualifier) -> String {
    named_clause(qualifier, &str::to_owned)
}

fn named_clause(qualifier: &Qualifier, name: Name<'_>) -> String {
    let end = |ramp: &Ramp| {
        let share = share_text(ramp.end_basis_points.unwrap_or(10_000));
        format!(
            "{} to {share} by {}",
            name(&ramp.variant),
            words::time(ramp.delayed_end().as_ref())
        )
    };
    match qualifier {
        Qualifier::Ramp(ramp) if ramp.stop_second().is_some() => format!(
            "a ramp waits to raise {} to {}",
            name(&ramp.variant),
            share_text(ramp.end_basis_points.unwrap_or(10_000))
        ),
        Qualifier::Ramp(ramp) => format!("a ramp raises {}", end(ramp)),
        Qualifier::RampUntilFreeze(ramp) => format!(
            "a ramp raises {} to {}, but stands still during the freeze that begins on {}",
            name(&ramp.variant),
            share_text(ramp.end_basis_points.unwrap_or(10_000)),
            words::time(ramp.clock.and_then(|clock| clock.stop_time).as_ref())
        ),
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
        Qualifier::Held(held) => named_held_clause(held, name),
        Qualifier::RemovedVariant(variant) => {
            format!("a guardrail has removed {} from the experiment, and its users get control", name(variant))
        }
        Qualifier::Personalized => {
            "a model gives each personalized user one of the other variants, on top of its share".to_owned()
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
    named_held_clause(held, &str::to_owned)
}

fn named_held_clause(held: &HeldVariant, name: Name<'_>) -> String {
    format!(
        "holdout {} ({} of users) keeps {} from before experiment {} shipped, until it ends",
        held.holdout,
        share_text(held.basis_points),
        name(&held.variant),
        held.experiment
    )
}
