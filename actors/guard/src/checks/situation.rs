//! What a flag serves at a check, and which periods count.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};

use featureops_proto::v1::{GuardArm, RolloutCourse};

use crate::data::periods::{BLIP_PERIODS, GRACE_PERIODS, HORIZON};

/// What a flag serves, and which periods count.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Situation {
    /// Control first.
    pub arms: Vec<GuardArm>,
    /// The variants that some users get now.
    pub served: Vec<String>,
    /// Those of them that are assigned at random.
    pub randomized: Vec<String>,
    /// A variant that is served on purpose and is not judged.
    pub holdout: String,
    /// The first period of the window, and the last complete one.
    pub first: i64,
    pub last: i64,
    pub period_ms: i64,
    /// The period in which the flag last changed or was resumed.
    pub change: i64,
    /// The period from which data could be expected.
    pub expected_from: i64,
    /// The first period whose shares are known.
    pub steady_from: i64,
    /// The arms' shares by period, while they change.
    pub shares: BTreeMap<i64, Vec<u32>>,
    /// The share that a rollout's own rule gave its variant, by period. Unlike `shares`, it can be 100%.
    pub staged: BTreeMap<i64, u32>,
    /// All randomized users have the same shares, so events should too.
    pub checks_ratio: bool,
    /// Periods with harm that the guard has already acted on. They are no past to compare with.
    pub explained: Vec<RangeInclusive<i64>>,
    /// A guardrail lacked data at the last check.
    pub was_blind: bool,
    /// The period in which a ramp or a rollout last grew.
    pub grown: i64,
    /// The flag has a rollout. The users of its other rules are no control for that.
    pub is_rollout: bool,
    /// What the flag splits by, such as an account. Empty if it splits users.
    pub unit_attribute: String,
    /// For how many periods the sums by route are kept at their present size. `None` if the flag has none.
    pub route_periods: Option<usize>,
    /// The first period after a rollout's last breach.
    pub(crate) totals_from: i64,
    /// The periods of a rollout's last breach, until its retry.
    pub(crate) breached: Range<i64>,
}

impl Situation {
    /// Whether a rollout's share grew just before a period, so that slowness in it may be a cold start.
    pub(crate) fn may_be_cold(&self, period: i64) -> bool {
        let share = |period: i64| {
            self.staged
                .range(..=period)
                .next_back()
                .map(|(_, share)| *share)
        };
        share(period + 1) > share(period - BLIP_PERIODS as i64)
    }

    /// The first period after the flag last changed, or a variant's share last jumped. A slow ramp makes no jumps.
    pub(crate) fn steady_since(&self, variant: &str) -> i64 {
        let has_jumped = |period: &i64| {
            let before = self.share(variant, period - 1);
            let after = self.share(variant, *period);

            self.staged.get(&(period - 1)) != self.staged.get(period)
                || 4 * before.abs_diff(after) > before
        };

        let jump = (self.first + 1..=self.last).rev().find(has_jumped);
        jump.unwrap_or(i64::MIN).max(self.change) + 1
    }

    /// 1 unless a rollout's share has fallen since a period.
    pub(crate) fn part_of_share_kept_since(&self, period: i64) -> f64 {
        let shares = || self.staged.range(period..).map(|(_, share)| *share);
        match (shares().max(), shares().next_back()) {
            (Some(largest), Some(present)) if 0 < present && present < largest => {
                f64::from(present) / f64::from(largest)
            }
            _ => 1.0,
        }
    }

    /// Leaves out the periods that a rollout's course has ended. Call it once the window is set.
    pub fn follow(&mut self, course: &RolloutCourse) {
        let [totals, control] =
            [course.totals_ms, course.control_ms].map(|time_ms| time_ms / self.period_ms.max(1));
        self.totals_from = totals;
        if course.breach_ms > 0 {
            let end = if course.breach.is_some() {
                i64::MAX
            } else {
                totals
            };
            self.breached = course.breach_ms / self.period_ms.max(1) - HORIZON..end;
        }
        if course.control_ms > 0 {
            // An outage in the periods without a control would be blamed on the variant.
            self.first = self.first.max(control + 1);
            self.steady_from = self.steady_from.max(control + 1);
            self.expected_from = self.expected_from.max(control + 1);
        }
    }

    pub(crate) fn place(&self, variant: &str) -> usize {
        self.arms
            .iter()
            .position(|arm| arm.variant == variant)
            .unwrap_or(usize::MAX)
    }

    /// The shares of the arms in these places.
    pub(crate) fn shares_at<const N: usize>(&self, places: [usize; N], period: i64) -> [u32; N] {
        let known = self.shares.get(&period);
        places.map(|at| {
            known
                .and_then(|shares| shares.get(at))
                .or(self.arms.get(at).map(|arm| &arm.basis_points))
                .copied()
                .unwrap_or(0)
        })
    }

    pub(crate) fn share(&self, variant: &str, period: i64) -> u32 {
        let [share] = self.shares_at([self.place(variant)], period);
        share
    }

    /// The served variants that are compared with control.
    pub(crate) fn judged(&self) -> impl Iterator<Item = &str> {
        self.served
            .iter()
            .map(String::as_str)
            .filter(|name| *name != self.control() && *name != self.holdout)
    }

    /// Whether harm that is found now may have begun with the flag's change or growth.
    pub(crate) fn is_recent(&self) -> bool {
        self.last <= self.change.max(self.grown) + HORIZON + GRACE_PERIODS
    }

    /// Whether a rollout has reached all of its audience, which leaves only their past to compare with.
    pub(crate) fn is_watched(&self) -> bool {
        self.is_rollout && self.randomized.is_empty()
    }

    pub(crate) fn control(&self) -> &str {
        self.arms.first().map_or("", |arm| &arm.variant)
    }

    /// Control if it is among the variants, otherwise all but `variant`.
    pub(crate) fn peers<'a>(&self, among: &'a [String], variant: &str) -> Vec<&'a str> {
        let has_control = among.iter().any(|name| name == self.control());
        let is_peer = |name: &&str| {
            if has_control {
                *name == self.control()
            } else {
                *name != variant
            }
        };
        among.iter().map(String::as_str).filter(is_peer).collect()
    }
}
