//! Which users a result counts: those who have had time to convert.
//!
//! Counting everyone so far rewards a variant that only makes people convert sooner. So a user counts once their window is
//! complete. If nearly all conversions come sooner, younger users count too, and the intervals widen by a margin
//! for the rest. Before any of that, a reading is early.
//!
//! Secondary metrics use the same users as the primary one, and are early until these have completed a longer window. A
//! stopped phase that is undecided, with under half of its users complete, shows the half that was followed longest, as an
//! early reading.

use std::borrow::Cow;

use featureops_proto::v1::result_metric::Form;
use featureops_proto::v1::{self, MetricSums, ResultMetric, SumsGroup};

use super::margin::shorten;
use crate::assessment::USERS_MIN;
use crate::confidence::planned;
use crate::error::InputError;
use crate::estimator::interval::{Look, Test};
use crate::estimator::{self, estimate};
use crate::inputs::{age, follow_up, result_inputs};
use crate::moments::metric_of;
use crate::sums::{self, arms, followed, users, users_of};
use crate::timing::{self, Ages};

const DEFAULT_WINDOW_MINUTES: u32 = 7 * 24 * 60;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Basis {
    /// The experiment has no phases, or the question is exploratory.
    Everyone,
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
    /// The experiment had a duration, and all windows are complete.
    LastLook,
}

/// The users who were followed for at least `minutes`, and why they count.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Counted {
    pub basis: Basis,
    pub minutes: u32,
    /// In the metric's unit.
    pub margin: f64,
}

impl Counted {
    pub const EVERYONE: Self = Self::new(Basis::Everyone, 0);

    pub const fn new(basis: Basis, minutes: u32) -> Self {
        Self {
            basis,
            minutes,
            margin: 0.0,
        }
    }

    pub fn is_early(self) -> bool {
        matches!(self.basis, Basis::Early | Basis::CutShort)
    }

    pub fn test(self, test: Test) -> Test {
        Test {
            margin: self.margin,
            ..test
        }
    }
}

/// How long a phase follows its users.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FollowUp {
    /// Of the primary metric. 0: as long as the experiment.
    pub window: u32,
    /// An explicit minimum duration of under seven days.
    limit: Option<u32>,
    pub declared_end_ms: i64,
    pub has_ended: bool,
    pub look: Look,
    /// When enrollment closes by itself. `None` without a duration, or if a person closed it sooner.
    pub close_ms: Option<i64>,
    /// Up to when users have been followed.
    now_ms: i64,
}

/// Whether these users can speak for the variant: they are many, or at least half of a small audience.
pub(crate) fn represents(sums: &MetricSums, groups: &[&SumsGroup], arm: usize) -> bool {
    let arm_users = users_of(groups, arm);
    arm_users >= USERS_MIN
        || (arm_users >= estimator::USERS_MIN && 2 * arm_users >= users_of(&followed(sums, 0), arm))
}

/// Whether control and some treatment have enough users who were followed for so long.
pub(crate) fn is_enough(sums: &MetricSums, minutes: u32) -> bool {
    let groups = followed(sums, minutes);
    represents(sums, &groups, 0) && (1..arms(sums)).any(|arm| represents(sums, &groups, arm))
}

/// The longest follow-up, among those of the groups, that meets a condition.
fn longest(sums: &MetricSums, holds: impl Fn(u32) -> bool) -> Option<u32> {
    let mut times: Vec<u32> = sums
        .groups
        .iter()
        .map(|group| group.followed_minutes)
        .collect();
    times.sort_unstable();
    times.dedup();
    times.into_iter().rfind(|minutes| holds(*minutes))
}

/// The least follow-up of a metric that only counts a later period, as retention does.
pub(crate) fn least_minutes(sums: &MetricSums) -> u32 {
    match &sums.metric {
        Some(metric)
            if metric.start_minutes > 0
                && metric.window_minutes > 0
                && is_enough(sums, metric.window_minutes) =>
        {
            metric.window_minutes
        }
        metric => metric.as_ref().map_or(0, |metric| metric.start_minutes),
    }
}

impl FollowUp {
    /// `None` for an experiment without phases. `read_ms` is the time of the sums.
    pub fn of(inputs: &v1::DecisionInputs, read_ms: i64) -> Option<Self> {
        let optimizer = inputs.optimizer.as_ref()?;
        let settings = follow_up(inputs)?;
        Some(Self {
            window: settings.window_minutes,
            limit: settings
                .limit_seconds
                .map(|seconds| u32::try_from(seconds / 60).unwrap_or(0)),
            declared_end_ms: optimizer.earliest_promotion_ms,
            has_ended: settings.end_ms != 0,
            look: match (optimizer.planned_close_ms, &optimizer.last_look) {
                (0, _) => Look::Any,
                (_, None) => Look::Interim,
                (_, Some(_)) => Look::Last,
            },
            close_ms: Some(optimizer.planned_close_ms)
                .filter(|ms| *ms != 0 && !optimizer.closed_early),
            now_ms: if settings.end_ms == 0 {
                read_ms
            } else {
                settings.end_ms.min(read_ms)
            },
        })
    }

    /// The window, or the explicit minimum duration if that is shorter. `None` for a window as long as the experiment.
    pub fn full(&self) -> Option<u32> {
        (self.window > 0).then(|| self.window.min(self.limit.unwrap_or(u32::MAX)))
    }

    /// The follow-up that a guardrail needs. A short minimum duration does not cut a window that was chosen to be longer.
    pub fn of_guardrail(&self, metric: &ResultMetric) -> u32 {
        let is_chosen =
            metric.window_minutes > self.window && metric.window_minutes != DEFAULT_WINDOW_MINUTES;
        if is_chosen {
            return metric.window_minutes;
        }
        metric.window_minutes.min(self.limit.unwrap_or(u32::MAX))
    }

    /// When enough users will have been followed for so long, if enough have enrolled.
    pub fn complete_ms(&self, sums: &MetricSums, minutes: u32) -> Option<i64> {
        let so_far = longest(sums, |followed_minutes| is_enough(sums, followed_minutes))?;
        Some((self.now_ms / 60_000 + i64::from(minutes) - i64::from(so_far)) * 60_000)
    }

    pub fn count(&self, primary: &MetricSums, test: Test) -> Counted {
        if self.look == Look::Last {
            return Counted::new(Basis::LastLook, 0);
        }
        let Some(full) = self.full() else {
            let known_ms = if primary.loaded_ms == 0 {
                self.now_ms
            } else {
                self.now_ms
                    .min(primary.loaded_ms - crate::loads::settling_ms(primary))
            };

            let basis = if known_ms >= self.declared_end_ms {
                Basis::DeclaredEnd
            } else {
                Basis::Early
            };

            return Counted::new(basis, 0);
        };

        let counted = complete(primary, full, test);
        let half = users(&followed(primary, 0)).div_ceil(2);
        let is_minority = users(&followed(primary, counted.minutes)) < half;
        if self.has_ended
            && (counted.is_early() || (is_minority && !is_decided(primary, counted, test)))
        {
            let minutes = longest(primary, |minutes| {
                users(&followed(primary, minutes)) >= half
            })
            .unwrap_or(0);

            return Counted::new(Basis::CutShort, minutes);
        }

        counted
    }

    /// The follow-up from which variants that convert at different speeds can be compared. `None` if their speeds agree.
    pub fn unbiased(&self, primary: &MetricSums) -> Option<u32> {
        let full = self.full().filter(|full| *full > 0)?;
        timing::differ(&ages(primary, full)).then(|| shorter(primary, full).unwrap_or(full))
    }
}

fn ages(primary: &MetricSums, full: u32) -> Vec<Ages> {
    let groups = followed(primary, full);
    let of = |arm: usize| {
        let cells = groups.iter().filter_map(move |group| group.cells.get(arm));
        Ages::new(
            cells
                .map(|cell| (cell.events, cell.by_age.clone()))
                .collect(),
        )
    };
    (0..arms(primary)).map(of).collect()
}

/// Whether some treatment's interval excludes 0.
fn is_decided(primary: &MetricSums, counted: Counted, test: Test) -> bool {
    let groups = followed(primary, counted.minutes);
    let side = |arm: usize| {
        let found = estimate(primary, &groups, [0, arm])?;
        Some(counted.test(test).of(&found, &found.effect)?.side())
    };
    (1..arms(primary)).filter_map(side).any(|side| side != 0.0)
}

fn complete(primary: &MetricSums, full: u32, test: Test) -> Counted {
    let done = users(&followed(primary, full));
    let is_everyone = full == 0 || (done > 0 && done == users(&followed(primary, 0)));
    if !(is_everyone || is_enough(primary, full)) {
        return Counted::new(Basis::Early, 0);
    }
    let complete = Counted::new(Basis::Complete, full);
    if is_everyone {
        complete
    } else {
        shorten(primary, complete, test)
    }
}

/// The ledger's cohorts whose users count.
#[derive(Debug, Clone)]
pub struct CountedCohorts<'a> {
    /// Without the other cohorts.
    pub inputs: Cow<'a, v1::DecisionInputs>,
    /// Too few users have had time to convert.
    pub is_early: bool,
}

/// The users who would count if the ledger were the result's source.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn counted_in_ledger(inputs: &v1::DecisionInputs) -> Result<CountedCohorts<'_>, InputError> {
    let Some(follow_up) = FollowUp::of(inputs, inputs.log_time_ms) else {
        return Ok(CountedCohorts {
            inputs: Cow::Borrowed(inputs),
            is_early: false,
        });
    };

    let metric = metric_of(inputs, v1::Role::Primary)?;
    let primary = sums::of_ledger(inputs, metric, sums::metric(metric))?;
    let test = Test {
        look: follow_up.look,
        ..Test::new(tuned_users(inputs) as f64, inputs.arms.len())
    };

    let counted = follow_up.count(&primary, test);
    let cohorts = timing::followed_for(inputs, counted.minutes.into());
    Ok(CountedCohorts {
        inputs: timing::with_cohorts(inputs, cohorts),
        is_early: counted.is_early(),
    })
}

/// The least tuning. It must match the state machine's.
pub(crate) const TUNED_USERS_MIN: u64 = 200;

/// Whether a person chose the planned size. A stored definition has the default in it otherwise.
#[must_use]
pub fn has_planned_size(inputs: &v1::DecisionInputs) -> bool {
    planned(inputs.planned_units) != planned(0)
}

/// The number of users, over all variants, at which the intervals are tightest.
#[must_use]
pub fn tuned_users(inputs: &v1::DecisionInputs) -> u64 {
    let settings = match result_inputs(inputs) {
        Some(settings) if !has_planned_size(inputs) => settings,
        _ => return planned(inputs.planned_units),
    };
    if settings.tuned_users > 0 {
        return settings.tuned_users;
    }

    // The next tick stores the same value.
    let complete = FollowUp::of(inputs, inputs.log_time_ms)
        .and_then(|follow_up| follow_up.full())
        .map(|full| {
            let cohorts = inputs
                .strata
                .iter()
                .filter(|cohort| age(inputs, cohort) >= i64::from(full));

            cohorts
                .flat_map(|cohort| &cohort.arms)
                .fold(0_u64, |sum, cell| sum.saturating_add(cell.units))
        });

    match complete {
        Some(users) if users >= 2 * estimator::USERS_MIN => inputs
            .exposed_units
            .saturating_add(inputs.thinned_units)
            .saturating_mul(2)
            .max(TUNED_USERS_MIN),
        _ => planned(0),
    }
}

/// The time within which nearly all conversions of every variant come, if that is less than `full` minutes.
fn shorter(primary: &MetricSums, full: u32) -> Option<u32> {
    // Only the ages of a ratio's numerator are known.
    primary
        .metric
        .as_ref()
        .filter(|metric| metric.form() != Form::Ratio)?;
    timing::nearly_all_within(&ages(primary, full)).filter(|minutes| *minutes < full)
}

/// Whether at least half of the enrolled users were followed for so long.
pub(crate) fn is_half(sums: &MetricSums, minutes: u32) -> bool {
    users(&followed(sums, minutes)) >= users(&followed(sums, 0)).div_ceil(2)
}
