//! Adds up the evidence, over a whole rollout, that gross harm comes and goes.
//!
//! An hour of thin traffic often hides such harm, and a watch ends in the first hour that does. So each block of periods adds
//! a log likelihood ratio to a sum that never falls below zero: gross harm in a quarter of the blocks, against none.

use std::ops::RangeInclusive;

use featureops_proto::v1::GuardRule;

use super::reference::{Allowance, Reference};
use super::tally::{Periods, Tally};
use crate::data::compare::{failure_rate, sign};
use crate::data::measure::quantile_of;
use crate::data::traffic::share_beyond;

/// The periods of a block.
pub const BLOCK: i64 = 5;
/// The sum from which a watch does not end, and the same for one of many routes. No single block reaches it.
pub const DOUBT_LOG_EVIDENCE: f64 = 3.5;
pub const ROUTE_DOUBT_LOG_EVIDENCE: f64 = 5.0;
/// These two bound the delay that an unrelated outage causes.
const MAX_LOG_EVIDENCE_PER_BLOCK: f64 = 3.0;
const MAX_LOG_EVIDENCE: f64 = 12.0;
/// The share of blocks with harm.
const HARMED: f64 = 0.25;
/// The harm that is sought in a rate, and in a mean. A burst may fill only part of a block.
const BURST_RATE_INCREASE: f64 = 0.08;
const BURST_FACTOR: f64 = 2.5;
const GROWN_TAIL: Allowance = Allowance {
    excluded_factor: 1.0,
    exceeded_factor: 2.0,
};
/// A mean is compared with the fifth best of twelve blocks, which follows a daily peak.
const LEVEL_BLOCKS: i64 = 12;
/// The share by which that level wanders.
const LEVEL_DEVIATION: f64 = 0.15;
/// The standard errors that are added to a baseline's failures.
const BASELINE_Z: f64 = 0.8;
/// What a mean's level adds to the variance of a block.
const LEVEL_VARIANCE_SHARE: f64 = 0.3;
/// The events that a block needs for its mean.
const MIN_EVENTS: f64 = 3.0;

/// One series, with its baseline.
pub struct Bursts<'a> {
    pub rule: &'a GuardRule,
    pub periods: &'a Periods,
    pub usual: &'a Tally,
    pub is_rate: bool,
    pub failures_together: f64,
}

impl Bursts<'_> {
    fn block(&self, end: i64) -> Tally {
        let mut block = Tally::default();
        self.periods
            .range(end - BLOCK + 1..=end)
            .for_each(|(_, tally)| block.add(tally));
        block
    }

    /// For the share of bad events in a block and in the baseline.
    fn of_share(&self, block: &Tally, share: f64, usual_share: f64, increase: f64) -> f64 {
        // A thin baseline may be low by chance, or have no bad event at all.
        let bad = self.usual.events * usual_share + self.failures_together;
        let usual = ((bad + BASELINE_Z * (bad * self.failures_together).sqrt())
            / self.usual.events)
            .min(0.5);
        let harmed = usual + increase;
        block.events / self.failures_together
            * (share * libm::log(harmed / usual)
                + (1.0 - share) * libm::log((1.0 - harmed) / (1.0 - usual)))
    }

    fn of_rate(&self, block: &Tally) -> f64 {
        let rate = |tally: &Tally| failure_rate(self.rule, tally.mean()).clamp(0.0, 1.0);
        self.of_share(block, rate(block), rate(self.usual), BURST_RATE_INCREASE)
    }

    /// Counts the events beyond twice the usual quantile. That bound follows the median, which a daily peak moves as much.
    fn of_tail(&self, block: &Tally, quantile: f64) -> Option<f64> {
        let far = Reference::new(self.rule, self.usual.clone(), GROWN_TAIL)?.limit;
        let scale = (block.histogram.quantile(0.5) / self.usual.histogram.quantile(0.5)).max(1.0);
        let share = share_beyond(block.histogram.bins(), far * scale, false);
        let usual_share = share_beyond(self.usual.histogram.bins(), far, false);
        let increase = (GROWN_TAIL.exceeded_factor * (1.0 - quantile)).min(BURST_RATE_INCREASE);
        Some(self.of_share(block, share, usual_share, increase)).filter(|ratio| ratio.is_finite())
    }

    fn of_mean(&self, block: &Tally, end: i64) -> Option<f64> {
        let log = |tally: &Tally| {
            (tally.events >= MIN_EVENTS && tally.mean() > 0.0)
                .then(|| sign(self.rule) * libm::log(tally.mean()))
        };
        let now = log(block)?;
        let mut past: Vec<f64> = (1..=LEVEL_BLOCKS)
            .filter_map(|back| log(&self.block(end - back * BLOCK)))
            .collect();
        past.sort_by(f64::total_cmp);
        if past.len() < 3 {
            return None;
        }

        let level = *past.get(2 * past.len() / 5)?;
        let spread = |tally: &Tally| tally.variance() / tally.mean().powi(2);
        let variance = (1.0 + LEVEL_VARIANCE_SHARE) * spread(block).max(spread(self.usual))
            / block.events
            + LEVEL_DEVIATION * LEVEL_DEVIATION;
        let harm = libm::log(BURST_FACTOR);
        Some(harm * (now - level - harm / 2.0) / variance).filter(|ratio| ratio.is_finite())
    }

    /// The sum after the blocks that end in these periods.
    pub fn add(&self, sum: f64, periods: RangeInclusive<i64>) -> f64 {
        let Some((&first, _)) = self.periods.first_key_value() else {
            return sum;
        };
        let ends = (first.max(*periods.start())..=*periods.end()).filter(|end| end % BLOCK == 0);
        let ratios = ends.filter_map(|end| match quantile_of(self.rule) {
            Some(quantile) if super::is_tail(self.rule) => self.of_tail(&self.block(end), quantile),
            Some(_) => None,
            None if self.is_rate => Some(self.of_rate(&self.block(end))),
            None => self.of_mean(&self.block(end), end),
        });
        ratios.fold(sum, |sum, ratio| {
            let evidence = libm::log(1.0 - HARMED + HARMED * libm::exp(ratio));
            (sum + evidence.min(MAX_LOG_EVIDENCE_PER_BLOCK)).clamp(0.0, MAX_LOG_EVIDENCE)
        })
    }
}
