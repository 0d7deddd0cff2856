//! Finds requests that never report themselves, because they hang or crash before their span ends.
//!
//! A cache also makes fewer requests, so these findings never reduce traffic. They hold growth and ask a person.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use featureops_proto::v1::RolloutBaseline;

use super::{ALL_BASIS_POINTS, SMALL_BASIS_POINTS};
use crate::checks::exact::excess_of_share;
use crate::checks::situation::Situation;
use crate::data::periods::{BLIP_PERIODS, GRACE_PERIODS, PAST_PERIODS};

const WINDOW_PERIODS: [i64; 3] = [10, 30, 90];
/// The share of the expected requests that must be missing, and by how many standard errors.
const MIN_MISSING_SHARE: f64 = 0.1;
const MISSING_Z: f64 = 4.0;
/// A loss that has been found once needs less evidence to be found again, so that it does not end between two bursts.
const STILL_MISSING_Z: f64 = 1.5;
/// Where nearly every evaluation has one span, an hour shows as small a loss. Losses in bursts are that small.
const MIN_EXACT_MISSING_SHARE: f64 = 0.03;
/// A reference of so many evaluations is kept, unless the requests per evaluation change by more than a loss would explain.
const ENOUGH_EVALUATIONS: f64 = 3_000.0;
const MAX_REFERENCE_CHANGE: f64 = 0.15;
/// With fewer evaluations than this for each request, they are not counted where the requests are served.
const MIN_EVALUATIONS_PER_REQUEST: f64 = 0.2;
/// A variant whose own code reads the flag once more has at most this share of control's requests per evaluation.
const EXTRA_READ_FACTOR: f64 = 0.7;
/// Other readers explain a shortfall if at most this part of it is left over, and at most these standard errors.
const MAX_UNEXPLAINED_PART: f64 = 0.75;
const MAX_UNEXPLAINED_Z: f64 = 3.5;
/// Requests have collapsed below this share of those in the periods before.
const COLLAPSE_FACTOR: f64 = 0.4;
const PERIODS_BEFORE_COLLAPSE: i64 = 10;
const MIN_REQUESTS_PER_PERIOD: f64 = 20.0;

/// The variant's share of unfinished traces must exceed control's by this much.
const MIN_UNFINISHED_SHARE: f64 = 0.05;

pub type Counts = BTreeMap<i64, f64>;

/// The variant or control.
#[derive(Default)]
pub struct Arm {
    pub requests: Counts,
    /// Those whose variant the rollout's split chose.
    pub split_requests: Counts,
    pub evaluations: Counts,
    /// Traces in which an inner span read the flag, and whose server span has not arrived.
    pub unfinished: Counts,
}

/// An arm's sums over some periods.
#[derive(Clone, Copy)]
struct Reported {
    requests: f64,
    evaluations: f64,
}

impl Reported {
    fn ratio(self) -> f64 {
        self.requests / self.evaluations
    }

    fn is_exact(self) -> bool {
        (1.0 - self.ratio()).abs() < MIN_MISSING_SHARE
    }

    fn is_counted(self) -> bool {
        self.requests > 0.0 && self.evaluations >= MIN_EVALUATIONS_PER_REQUEST * self.requests
    }
}

fn count(counts: &Counts, period: i64) -> f64 {
    counts.get(&period).copied().unwrap_or(0.0)
}

impl Arm {
    /// The number of traces, and the share of them that is unfinished.
    fn unfinished_share(&self, periods: &[i64]) -> (f64, f64) {
        let unfinished: f64 = periods
            .iter()
            .map(|period| count(&self.unfinished, *period))
            .sum();
        let traces = unfinished + self.reported(periods).requests;

        (traces, unfinished / traces.max(1.0))
    }

    fn reported(&self, periods: &[i64]) -> Reported {
        let sum = |counts: &Counts| periods.iter().map(|period| count(counts, *period)).sum();
        Reported {
            requests: sum(&self.requests),
            evaluations: sum(&self.evaluations),
        }
    }
}

pub struct Volumes<'a> {
    pub situation: &'a Situation,
    pub name: &'a str,
    pub variant: Arm,
    pub control: Arm,
    pub basis_points: u32,
    /// A person has accepted what happened before this period, or no node was there to see it.
    pub first: i64,
    /// The period in which a person last let the rollout go on.
    pub overruled: i64,
}

impl Volumes<'_> {
    fn requests(&self, period: i64) -> f64 {
        count(&self.variant.requests, period) + count(&self.control.requests, period)
    }

    fn share(&self, period: i64) -> u32 {
        self.situation.staged.get(&period).copied().unwrap_or(0)
    }

    /// The last periods that have any telemetry. The newest is left out, because its two counts may not both have arrived.
    fn last_periods(&self, periods: i64) -> Vec<i64> {
        let last = self.situation.last;
        (self.first.max(last - periods)..last)
            .filter(|period| self.requests(*period) > 0.0)
            .collect()
    }

    /// The variant's users for each of control's.
    fn odds(&self, period: i64) -> f64 {
        f64::from(self.share(period)) / f64::from((ALL_BASIS_POINTS - self.share(period)).max(1))
    }

    /// Whether the evaluations without a span are divided as the users are.
    ///
    /// They then come from readers that send no spans, such as browsers. The variant has fewer spans per evaluation only
    /// because its backend users are less busy than control's.
    fn has_other_readers(&self, periods: &[i64]) -> bool {
        let variant = self.variant.reported(periods);
        let control = self.control.reported(periods);
        if control.ratio() > 1.0 - MIN_MISSING_SHARE {
            return false;
        }

        let without_span = |period: i64| {
            count(&self.control.evaluations, period) - count(&self.control.requests, period)
        };
        let expected: f64 = periods
            .iter()
            .map(|&period| self.odds(period) * without_span(period))
            .sum();
        let error = (expected * (1.0 + expected / (control.evaluations - control.requests))).sqrt();

        let shortfall = control.ratio() * variant.evaluations - variant.requests;
        let unexplained = (variant.evaluations - variant.requests - expected).abs();
        unexplained < MAX_UNEXPLAINED_PART * shortfall && unexplained < MAX_UNEXPLAINED_Z * error
    }

    /// Whether the variant has about its share of the requests, and only makes more evaluations.
    fn reads_more_often(&self, periods: &[i64]) -> bool {
        let expected: f64 = periods
            .iter()
            .map(|period| self.odds(*period) * count(&self.control.split_requests, *period))
            .sum();
        let requests: f64 = periods
            .iter()
            .map(|period| count(&self.variant.split_requests, *period))
            .sum();
        let factor =
            self.variant.reported(periods).ratio() / self.control.reported(periods).ratio();
        factor < EXTRA_READ_FACTOR && requests / expected > factor.sqrt()
    }

    /// The variant's sums before a person advanced the rollout, if requests were missing from them. They are then usual.
    fn accepted(&self, record: &RolloutBaseline) -> Option<Reported> {
        let z = if record.loss_period > 0 {
            STILL_MISSING_Z
        } else {
            MISSING_Z
        };
        let is_earlier_stage = |period: &i64| (1..self.basis_points).contains(&self.share(*period));
        let periods: Vec<i64> = (self.overruled - PAST_PERIODS..self.overruled)
            .rev()
            .take_while(is_earlier_stage)
            .collect();
        self.missing_share(&periods, self.control.reported(&periods), z)
            .map(|_| self.variant.reported(&periods))
    }

    /// Keeps the requests per evaluation that the last stage, which has no control, is compared with.
    pub fn note_reference(&self, record: &mut RolloutBaseline) {
        let mut periods = self.last_periods(super::HOUR + PAST_PERIODS);
        periods.retain(|period| (1..ALL_BASIS_POINTS).contains(&self.share(*period)));
        let is_small = |period: &i64| self.share(*period) <= SMALL_BASIS_POINTS;
        let reads_more_often = self.reads_more_often(&periods);

        // At larger shares, a variant that overloads something may lose control's requests too.
        if !reads_more_often && periods.iter().any(is_small) {
            periods.retain(is_small);
        }
        let reference = if reads_more_often {
            &self.variant
        } else {
            &self.control
        }
        .reported(&periods);

        let earlier = Reported {
            requests: record.reported_requests,
            evaluations: record.evaluations,
        };

        let is_earlier_better = earlier.evaluations
            >= reference.evaluations.min(ENOUGH_EVALUATIONS)
            || (!periods.iter().any(is_small)
                && 2.0 * earlier.evaluations >= reference.evaluations);

        let keeps_earlier = is_earlier_better
            && (reference.ratio() / earlier.ratio() - 1.0).abs() < MAX_REFERENCE_CHANGE;
        let is_known = self.basis_points < ALL_BASIS_POINTS
            && !keeps_earlier
            && reference.is_counted()
            && periods.len() >= GRACE_PERIODS as usize;

        if let Some(reference) = self.accepted(record).or(is_known.then_some(reference)) {
            record.reported_requests = reference.requests;
            record.evaluations = reference.evaluations;
        }
    }

    /// The share of the variant's requests that is missing in some periods, if that is beyond doubt.
    fn missing_share(&self, periods: &[i64], reference: Reported, z: f64) -> Option<f64> {
        let ratio = reference.is_counted().then(|| reference.ratio())?;
        let variant = self.variant.reported(periods);
        let expected = ratio * variant.evaluations;

        // The two counts are sent at different moments, so a period's worth of either may lie outside the window.
        let shortfall = |period: &i64| {
            ratio * count(&self.variant.evaluations, *period)
                - count(&self.variant.requests, *period)
        };

        let missing =
            expected - variant.requests - periods.iter().map(shortfall).fold(0.0, f64::max);

        // Where each evaluation has one span, only the window's ends add noise. Sampling adds binomial noise.
        let variance = expected
            * ((1.0 - ratio).abs() + 2.0 / periods.len() as f64)
            * (1.0 + expected / reference.requests);
        let min_share = match reference.is_exact() {
            true if periods.len() >= super::HOUR as usize => MIN_EXACT_MISSING_SHARE,
            true => MIN_MISSING_SHARE / 2.0,
            false => MIN_MISSING_SHARE,
        };

        let is_clear = missing > (min_share * expected).max(z * (1.0 + variance).sqrt());
        is_clear.then(|| 1.0 - variant.requests / expected)
    }

    /// Says so if evaluations of the variant are followed by clearly fewer requests than those of control.
    pub fn lost_requests(&self, record: &mut RolloutBaseline) -> Option<String> {
        let is_known = record.loss_period > self.overruled;
        let z = if is_known { STILL_MISSING_Z } else { MISSING_Z };
        let share = WINDOW_PERIODS.into_iter().find_map(|window| {
            let periods = Some(self.last_periods(window))
                .filter(|periods| periods.len() >= GRACE_PERIODS as usize)?;
            let reference = match self.basis_points {
                ALL_BASIS_POINTS => Reported {
                    requests: record.reported_requests,
                    evaluations: record.evaluations,
                },
                _ if self.reads_more_often(&periods) || self.has_other_readers(&periods) => {
                    return None;
                }
                _ => self
                    .accepted(record)
                    .unwrap_or_else(|| self.control.reported(&periods)),
            };

            self.missing_share(&periods, reference, z)
        })?;

        if !is_known {
            record.loss_period = self.situation.last;
        }
        Some(format!(
            "{:.0}% of the requests that read variant '{}' report nothing afterwards; look for requests that hang or crash",
            100.0 * share,
            self.name
        ))
    }

    /// Says so if clearly more of the variant's traces lack their server span than of control's. This needs no evaluation counts.
    pub fn unfinished_requests(&self, record: &mut RolloutBaseline) -> Option<String> {
        let has_control = self.basis_points < ALL_BASIS_POINTS;
        if has_control {
            let (traces, share) = self
                .control
                .unfinished_share(&self.last_periods(super::HOUR));
            record.control_traces = traces;
            record.control_unfinished_traces = traces * share;
        }

        WINDOW_PERIODS.into_iter().find_map(|window| {
        let periods = self.last_periods(window);
        let (traces, share) = self.variant.unfinished_share(&periods);
        let (control_traces, usual) = if has_control {
            self.control.unfinished_share(&periods)
        } else {
            (record.control_traces, record.control_unfinished_traces / record.control_traces)
        };

        let is_clear = periods.len() >= GRACE_PERIODS as usize
            && share - usual >= MIN_UNFINISHED_SHARE
            && excess_of_share((traces, share), (control_traces, usual)) > MISSING_Z;

        is_clear.then(|| {
            format!(
                "{:.0}% of the requests that read variant '{}' never ended, against {:.0}% for control; look for requests that hang or crash",
                100.0 * share,
                self.name,
                100.0 * usual
            )
        })
    })
    }

    fn mean_requests(&self, periods: RangeInclusive<i64>) -> f64 {
        periods
            .clone()
            .map(|period| self.requests(period))
            .sum::<f64>()
            / periods.count() as f64
    }

    /// The requests per period before this one, if most of them stopped in it. That counts if it came with the last growth,
    /// or is far deeper than any drop of the earlier days.
    fn requests_before_drop(&self, period: i64, usual_drop: Option<f64>) -> Option<f64> {
        let before =
            self.mean_requests((period - PERIODS_BEFORE_COLLAPSE).max(self.first)..=period - 1);
        let busiest = (period + 1..=period + GRACE_PERIODS)
            .map(|later| self.requests(later))
            .fold(0.0, f64::max);
        let follows_growth = self.share(period - BLIP_PERIODS as i64) < ALL_BASIS_POINTS;
        let factor = COLLAPSE_FACTOR
            * if follows_growth {
                1.0
            } else {
                usual_drop?.min(1.0)
            };
        let is_abrupt = self.requests(period - 1) >= 2.0 * COLLAPSE_FACTOR * before;
        (before >= MIN_REQUESTS_PER_PERIOD && is_abrupt && busiest < factor * before)
            .then_some(before)
    }

    /// Says so while most of the audience's requests have stopped in the last stage.
    pub fn collapse(&self, record: &mut RolloutBaseline) -> Option<String> {
        let last = self.situation.last;
        let now = self.mean_requests(last - GRACE_PERIODS + 1..=last);
        if record.collapse_period < self.first {
            let mut periods = (self.situation.first..=last - GRACE_PERIODS)
                .filter(|period| self.share(period + 1) == ALL_BASIS_POINTS);
            let found = periods.find_map(|period| {
                Some((
                    period,
                    self.requests_before_drop(period, record.usual_drop)?,
                ))
            });

            (record.collapse_period, record.requests_before_collapse) = found.unwrap_or_default();
        }

        let before = record.requests_before_collapse;
        if self.basis_points < ALL_BASIS_POINTS || now >= COLLAPSE_FACTOR * before {
            record.collapse_period = 0;
            return None;
        }

        Some(format!(
            "the requests that read the flag fell abruptly from {before:.0} to {now:.0} a period; look for requests that hang or crash"
        ))
    }
}
