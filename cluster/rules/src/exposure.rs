//! Whether a change can give anybody a variant or a value that they did not get before, other than the safe one.

use featureops_proto::internal::flag::{off_variant, ramp_of};
use featureops_proto::v1::{Flag, Rule};

use crate::comparison::{Comparison, Role};
use crate::draws;
use crate::formulas::{Budget, Undecided};
use crate::sides::{Both, Move, Side};

/// The answer of [`exposure`]. The larger of two answers is the answer for both questions together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Exposure {
    /// Nobody can gain a variant. This answer is a proof.
    NoRise,
    /// The definitions do not rule it out. It depends on JsonLogic, for example, or on who a named user is.
    InDoubt,
    /// The definitions show an audience, or a share of one, that gains a variant.
    Rises,
}

impl Exposure {
    /// The answer as yes or no. Doubt counts as yes.
    #[must_use]
    pub const fn may_rise(self) -> bool {
        !matches!(self, Self::NoRise)
    }
}

/// The variant that a rollback gives to everyone.
#[must_use]
pub fn safe_variant(flag: &Flag) -> Option<&String> {
    flag.safe_variant.as_ref().or_else(|| off_variant(flag))
}

/// Whether any user, at `now_ms` or later, gets a variant or a value `after` that they would not get `before` at that time.
///
/// The safe variant does not count, and neither does the fallback value in the caller's code. If the flag has no safe or off
/// variant, every change of a user's result counts, except turning the flag off or archiving it.
///
/// Both sides must have the same flag key, and the same shared JsonLogic and hashing of their environment.
#[must_use]
pub fn exposure(before: Side<'_>, after: Side<'_>, now_ms: i64) -> Exposure {
    let flags = Both::new(before.flag, after.flag);
    let mut answer = compare(before, after, now_ms);

    // A kill switch would serve something else.
    if safe_value(flags.before) != safe_value(flags.after) {
        answer = answer.max(Exposure::InDoubt);
    }
    if answer != Exposure::Rises && reaches_more_callers(flags) {
        let unseen = Flag {
            archived: true,
            ..flags.after.clone()
        };
        let before = Side {
            flag: &unseen,
            ..before
        };
        answer = answer.max(compare(before, after, now_ms));
    }
    answer
}

/// Whether a rule's timed ramp raises exposure if its clock runs from `now_ms` on. A rule without a ramp does not.
///
/// It disregards what keeps users from the rule today, such as the kill switch or a prerequisite, because that can end.
#[must_use]
pub fn ramp_exposure(flag: &Flag, rule: &Rule, now_ms: i64) -> Exposure {
    let Some(ramp) = ramp_of(rule) else {
        return Exposure::NoRise;
    };
    let running = ramp.started(now_ms);
    let moves = draws::moves_ahead(&running, draws::default_of(flag), now_ms);

    let flags = Both::new(flag, flag);
    if moves.into_iter().any(|moved| is_gain(flags, moved)) {
        Exposure::Rises
    } else {
        Exposure::NoRise
    }
}

fn compare(before: Side<'_>, after: Side<'_>, now_ms: i64) -> Exposure {
    let budget = Budget::new();
    let flags = Both::new(before.flag, after.flag);
    let surroundings = Both::new(before.surroundings, after.surroundings);

    let mut comparison = Comparison::new(surroundings, now_ms, &budget);
    match comparison.moves(flags, Role::Subject, &|moved| is_gain(flags, moved)) {
        Ok(gains) => gains.into_values().max().unwrap_or(Exposure::NoRise),
        Err(Undecided) => Exposure::InDoubt,
    }
}

fn is_gain(flags: Both<&Flag>, moved: Move<'_>) -> bool {
    let safe = safe_variant(flags.before).map(String::as_str);
    let Some(variant) = moved.after else {
        let is_off = flags.after.disabled || flags.after.archived;
        return safe.is_none() && moved.before.is_some() && !is_off;
    };

    let has_new_value = flags.before.variants.get(variant) != flags.after.variants.get(variant);
    moved.after != safe && (moved.before != moved.after || has_new_value)
}

fn safe_value(flag: &Flag) -> Option<(&String, &prost_types::Value)> {
    flag.variants.get_key_value(safe_variant(flag)?)
}

/// Whether callers get the flag's rules who did not before: browsers and apps, or evaluators whose rules are old.
fn reaches_more_callers(flags: Both<&Flag>) -> bool {
    let stale_limit = |flag: &Flag| match flag.stale_after_seconds {
        0 => i64::MAX,
        seconds => seconds,
    };

    (flags.after.for_clients && !flags.before.for_clients)
        || stale_limit(flags.after) > stale_limit(flags.before)
}
