//! The users that the first engine's verdicts counted.
//!
//! Cohorts count as a whole and are ordered by time, so every choice of users is a prefix of them.

use std::borrow::Cow;

use featureops_proto::internal::units::MINUTE_MS;
use featureops_proto::{timestamp, v1};

use super::comparisons::comparisons;
use crate::assessment::USERS_MIN;
use crate::confidence::{one_sided_evidence, planned_for_pair, ratio};
use crate::error::InputError;
use crate::inputs::{age, follow_up as settings, now_ms};
use crate::moments::metric_of;
use crate::timing::{self, followed_for, full_minutes, span, unbiased_cohorts, with_cohorts};

/// Why these users are in the reading.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Basis {
    /// Their window, or the explicit minimum duration, is complete.
    Complete,
    /// They were followed for long enough to see nearly all conversions.
    Shortened,
    /// The window is as long as the experiment, whose declared end has come.
    DeclaredEnd,
    /// Everyone so far.
    Early,
    /// Follow-up ended too soon; this is the half that was followed longest.
    CutShort,
}

/// The users that results are computed from.
#[derive(Debug, Clone)]
pub struct Reading<'a> {
    all: &'a v1::DecisionInputs,
    inputs: Cow<'a, v1::DecisionInputs>,
    basis: Basis,
    /// Every user in it was followed for at least this long.
    minutes: i64,
    evidence: Vec<Evidence>,
}

/// Logarithms of the e-values against "no better than control" and "no worse".
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Evidence {
    pub better: f64,
    pub worse: f64,
}

fn users_of(cohorts: &[v1::Stratum], arm: usize) -> u64 {
    cohorts
        .iter()
        .filter_map(|cohort| cohort.arms.get(arm))
        .fold(0, |sum, cell| sum.saturating_add(cell.units))
}

fn users(cohorts: &[v1::Stratum]) -> u64 {
    cohorts
        .iter()
        .flat_map(|cohort| &cohort.arms)
        .fold(0, |sum, cell| sum.saturating_add(cell.units))
}

/// The users that results are computed from; `None` for experiments started below feature level 5, which count everyone.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn reading(inputs: &v1::DecisionInputs) -> Result<Option<Reading<'_>>, InputError> {
    let Some(settings) = settings(inputs) else {
        return Ok(None);
    };
    let Some(full) = full_minutes(inputs) else {
        let basis = if now_ms(inputs) >= declared_end_ms(inputs) {
            Basis::DeclaredEnd
        } else {
            Basis::Early
        };

        return Reading::of(inputs, basis, 0).map(Some);
    };

    let mut reading = complete_reading(inputs, full)?;
    let is_minority =
        |reading: &Reading<'_>| users(&reading.inputs.strata) < users(&inputs.strata).div_ceil(2);
    if settings.end_ms != 0 && (reading.is_early() || (is_minority(&reading) && !reading.decides()))
    {
        let half = users(&inputs.strata).div_ceil(2);
        let mut sum = 0_u64;
        let median = inputs.strata.iter().find(|cohort| {
            sum = sum.saturating_add(users(std::slice::from_ref(cohort)));
            sum >= half
        });

        reading = Reading::of(
            inputs,
            Basis::CutShort,
            median.map_or(0, |cohort| age(inputs, cohort)),
        )?;
    }

    Ok(Some(reading))
}

fn declared_end_ms(inputs: &v1::DecisionInputs) -> i64 {
    inputs
        .optimizer
        .as_ref()
        .map_or(0, |optimizer| optimizer.earliest_promotion_ms)
}

fn complete_reading(inputs: &v1::DecisionInputs, full: i64) -> Result<Reading<'_>, InputError> {
    let complete = followed_for(inputs, full);
    let is_enough = |arm: usize| users_of(complete, arm) >= USERS_MIN;
    let is_everyone =
        full == 0 || (users(complete) > 0 && users(complete) == users(&inputs.strata));
    if !(is_everyone || (is_enough(0) && (1..inputs.arms.len()).any(is_enough))) {
        return Reading::of(inputs, Basis::Early, 0);
    }
    let Some(shorter) = timing::shorter_follow_up(inputs, complete, full).filter(|_| !is_everyone)
    else {
        return Reading::of(inputs, Basis::Complete, full);
    };

    let shortened = Reading::of(inputs, Basis::Shortened, shorter)?;
    if shortened.decides() {
        return Ok(shortened);
    }

    // An effect below the margin shows only among complete users. Both are looks at one confidence sequence.
    let complete = Reading::of(inputs, Basis::Complete, full)?;
    Ok(if complete.decides() {
        complete
    } else {
        shortened
    })
}

/// Whether everyone so far shows the arm to be worse. That is no verdict, but it is a reason not to expose more users.
#[must_use]
pub fn looks_worse(inputs: &v1::DecisionInputs, arm: usize) -> bool {
    settings(inputs).is_some()
        && Reading::of(inputs, Basis::Early, 0)
            .is_ok_and(|early| early.evidence(arm).worse >= threshold(inputs))
}

/// The evidence for an arm among the users that a bandit may look at. It is 0 while a verdict is more than `within_ms` away.
pub(crate) fn early_evidence(
    inputs: &v1::DecisionInputs,
    arm: usize,
    within_ms: i64,
) -> Result<f64, InputError> {
    let Some(reading) = reading(inputs)? else {
        return Ok(0.0);
    };
    if reading.is_early()
        && reading
            .verdict_ms()
            .is_none_or(|ms| ms.saturating_sub(inputs.log_time_ms) > within_ms)
    {
        return Ok(0.0);
    }

    let unbiased = unbiased_cohorts(inputs);
    Ok(
        Reading::of(unbiased.as_deref().unwrap_or(inputs), Basis::Early, 0)?
            .evidence(arm)
            .better,
    )
}

fn threshold(inputs: &v1::DecisionInputs) -> f64 {
    -libm::log(alpha(inputs))
}

impl<'a> Reading<'a> {
    /// The evidence comes from the same effect as the interval that people see.
    fn of(all: &'a v1::DecisionInputs, basis: Basis, minutes: i64) -> Result<Self, InputError> {
        let inputs = with_cohorts(all, followed_for(all, minutes));
        let primary = metric_of(all, v1::Role::Primary)?;
        let sign = if primary.lower_is_better { -1.0 } else { 1.0 };
        let planned = planned_for_pair(all.planned_units, all.arms.len());
        let evidence = comparisons(&inputs, primary)?.into_iter().map(|found| {
            let is_enough = found.units.0.min(found.units.1) >= USERS_MIN as f64;
            let Some(effect) = found.absolute.ok().filter(|_| is_enough) else {
                return Evidence::default();
            };
            let unseen = if basis == Basis::Shortened {
                timing::UNSEEN_SHARE
            } else {
                0.0
            };

            let margin = unseen * found.means.0.abs().max(found.means.1.abs());
            let [better, worse] = [sign, -sign].map(|side| {
                let z = (side * effect.estimate - margin) / effect.standard_error();
                one_sided_evidence(ratio(effect.units, planned, 2.0 * alpha(all)), z)
            });

            Evidence { better, worse }
        });

        Ok(Self {
            all,
            evidence: evidence.collect(),
            inputs,
            basis,
            minutes,
        })
    }

    fn decides(&self) -> bool {
        self.evidence
            .iter()
            .any(|evidence| evidence.better.max(evidence.worse) >= threshold(self.all))
    }

    pub(crate) fn evidence(&self, arm: usize) -> Evidence {
        arm.checked_sub(1)
            .and_then(|at| self.evidence.get(at))
            .copied()
            .unwrap_or_default()
    }

    /// The inputs, with only the reading's cohorts.
    #[must_use]
    pub fn inputs(&self) -> &v1::DecisionInputs {
        &self.inputs
    }

    /// Whether too few users have had time to convert.
    #[must_use]
    pub fn is_early(&self) -> bool {
        matches!(self.basis, Basis::Early | Basis::CutShort)
    }

    /// Whether too few users of one arm have had time to convert. A bandit may have given that arm few of the first users.
    #[must_use]
    pub fn is_early_for(&self, arm: usize) -> bool {
        let arm_users = users_of(&self.inputs.strata, arm);
        self.is_early() || (arm_users < USERS_MIN && arm_users < users_of(&self.all.strata, arm))
    }

    /// Whether a difference must exceed a margin.
    pub(crate) fn has_margin(&self) -> bool {
        self.basis == Basis::Shortened
    }

    fn has_ended(&self) -> bool {
        settings(self.all).is_some_and(|follow_up| follow_up.end_ms != 0)
    }

    /// When control and a treatment will have enough complete users, if enough have enrolled.
    fn verdict_ms(&self) -> Option<i64> {
        if self.basis != Basis::Early || self.has_ended() {
            return None;
        }
        let Some(full) = full_minutes(self.all) else {
            return Some(declared_end_ms(self.all));
        };
        let last = (1..=self.all.strata.len())
            .filter_map(|count| self.all.strata.get(..count))
            .find(|cohorts| {
                let is_enough = |arm: usize| users_of(cohorts, arm) >= USERS_MIN;
                is_enough(0) && (1..self.all.arms.len()).any(is_enough)
            });
        let last = last?.last()?;
        Some((i64::from(last.start_minute) + i64::from(last.minutes) + full) * MINUTE_MS)
    }

    /// Which users count and why, in full sentences.
    #[must_use]
    pub fn text(&self) -> String {
        let counted = users(&self.inputs.strata);
        let enrolled = users(&self.all.strata);
        let who = if counted == enrolled {
            format!("all {counted} users")
        } else {
            format!("the {counted} of {enrolled} users")
        };

        let window = settings(self.all).map_or(0, |follow_up| i64::from(follow_up.window_minutes));
        let full = full_minutes(self.all);
        let followed = span(self.minutes);
        let needed = match full {
            Some(full) if full < window => format!("the minimum duration of {}", span(full)),
            _ => format!("the metric's window of {}", span(window)),
        };

        match (self.basis, full) {
            (Basis::Complete, Some(0)) => format!(
                "Every user counts at once, because the minimum duration is under a minute. Conversions can take up to \
                 {}, so a variant that only converts sooner may look better.",
                span(window)
            ),
            (Basis::Complete, Some(full)) if full < window => format!(
                "Based on {who} followed for {needed}. That is less than the metric's window of {}, so a variant that \
                 only converts sooner may look better.",
                span(window)
            ),
            (Basis::Complete, _) => format!("Based on {who} followed for {needed}."),
            (Basis::Shortened, _) => format!(
                "Based on {who} followed for {followed}: among users who completed {needed}, 98% of conversions came \
                 within that time."
            ),
            (Basis::DeclaredEnd, _) => {
                format!("Based on {who}, each followed since their first exposure.")
            }
            (Basis::CutShort, _) if self.minutes == 0 => {
                format!("Early reading: follow-up ended before users had completed {needed}.")
            }
            (Basis::CutShort, _) => format!(
                "Early reading: follow-up ended before enough users had completed {needed}. It shows {who} followed \
                 for at least {followed}."
            ),
            (Basis::Early, None) if self.has_ended() => {
                "Early reading: follow-up ended before the experiment's minimum duration."
                    .to_owned()
            }
            (Basis::Early, None) => format!(
                "Early reading: the metric's window is as long as the experiment, whose minimum duration ends at {}.",
                timestamp(declared_end_ms(self.all) / 1_000 * 1_000)
            ),
            (Basis::Early, Some(_)) => {
                let when = self
                    .verdict_ms()
                    .map(|ms| format!(" The first is possible at {}.", timestamp(ms)));
                format!(
                    "Early reading: a variant that only converts sooner looks better at first, so a verdict needs \
                     {USERS_MIN} users per variant who have completed {needed}.{}",
                    when.unwrap_or_default()
                )
            }
        }
    }

    /// As the API shows it.
    #[must_use]
    pub fn status(&self) -> v1::FollowUpStatus {
        v1::FollowUpStatus {
            early: self.is_early(),
            text: self.text(),
            users: users(&self.inputs.strata),
            enrolled_users: users(&self.all.strata),
            seconds: self.minutes * 60,
            verdict_time: self.verdict_ms().map(timestamp),
        }
    }
}

/// The error in each direction, over all looks and arms.
const ALPHA: f64 = 0.025;

/// The error of one direction of one arm.
pub(super) fn alpha(inputs: &v1::DecisionInputs) -> f64 {
    ALPHA / inputs.arms.len().saturating_sub(1).max(1) as f64
}
