//! Checks a series, and then weighs what speaks against the rollout as the cause: its control, and the mix of routes or users.

use featureops_proto::v1::totals_check::Outcome;
use featureops_proto::v1::{GuardEvidence, GuardInputs, GuardRule, TotalsCheck};

use super::control::{Spared, Split};
use super::series::{Frame, Series};
use super::tally::Tally;
use super::{ALL_BASIS_POINTS, Comparison, HOUR, is_mean, mix};
use crate::data::measure::quantile_of;
use crate::data::periods::{GRACE_PERIODS, HORIZON};

/// Up to this share, only a rise in the first periods is put down to an increase.
const TINY_BASIS_POINTS: u32 = 500;

impl Comparison<'_> {
    /// The comparisons of the variant with control that bear on a series: over all routes, and on the series' own route.
    fn splits_of(&self, rule: &GuardRule) -> impl Iterator<Item = &Split> {
        self.splits
            .iter()
            .filter(move |Split { rule: compared, .. }| {
                compared.metric == rule.metric
                    && compared.per == rule.per
                    && compared.filters == rule.filters
                    && compared.error_statuses == rule.error_statuses
                    && (compared.route.is_empty()
                        || (compared.route == rule.route && compared.service == rule.service))
            })
    }

    fn spared(&self, series: &Series, raised: &TotalsCheck) -> Option<Spared> {
        let reading = raised
            .reading
            .as_ref()
            .filter(|reading| reading.onset_time.is_some())?;
        self.splits_of(&series.rule)
            .map(|split| split.spared(reading))
            .max()
    }

    /// Takes control's outage out of the sums that look for bursts. `until` is the last period that the stored sums had.
    pub(super) fn forget_bursts_of_control(&mut self, until: i64) {
        if self.course.has_outside_cause {
            self.record
                .series
                .values_mut()
                .for_each(|stored| stored.bursts = 0.0);
            self.has_news = true;
        }
        for series in self.series.iter().filter(|series| series.is_service_wide()) {
            let has_bursts = self
                .record
                .series
                .get(&series.key)
                .is_some_and(|stored| stored.bursts > 0.0);
            let check = has_bursts
                .then(|| self.check_against_past(series, &self.frame))
                .flatten();

            if check.and_then(|check| self.spared(series, &check)) > Some(Spared::Until(until))
                && let Some(stored) = self.record.series.get_mut(&series.key)
            {
                stored.bursts = 0.0;
            }
        }
    }

    /// Checks a series against its past. A rise that only control's users have is not held against the rollout.
    pub(super) fn check(&self, series: &Series) -> Option<TotalsCheck> {
        let frame = &self.frame_of(series);
        let mut check = self.check_against_past(series, frame)?;
        if !matches!(check.outcome(), Outcome::Doubtful | Outcome::Breached) {
            return Some(check);
        }

        if self.is_mix_of_routes(series, &check) {
            check.set_outcome(Outcome::Normal);
            check.reading.as_mut()?.onset_time = None;
            return Some(check);
        }

        let has_control = (1..ALL_BASIS_POINTS).contains(&self.basis_points);

        match self.spared(series, &check) {
            Some(Spared::Until(last_with_control)) => {
                // Only the periods after control's last one are left to check.
                let later = Frame {
                    first: frame.first.max(last_with_control + 1),
                    longest: frame.longest.min(HOUR - 1),
                    ..*frame
                };
                check = self.check_against_past(series, &later)?;
            }
            Some(Spared::Perhaps) if has_control => check.set_outcome(Outcome::Doubtful),
            _ => {}
        }

        // An outage that has ended stays in the window for a while, and must not cause a further step back.
        if check.outcome() == Outcome::Breached
            && self.course.breach.is_some()
            && (series.has_recovered(check.limit, frame.last)
                || !series.is_still_raised(&check, frame.last))
        {
            check.set_outcome(Outcome::Doubtful);
        }

        check.variant_is_worse = self
            .splits_of(&series.rule)
            .any(|split| split.is_variant_worse(frame.last));
        check.is_outage = check.outcome() == Outcome::Breached
            && has_control
            && !check.variant_is_worse
            && self.is_outage(series);
        Some(check)
    }

    /// Keeps a mean or a failure rate without user ids from reducing traffic while the variant's users explain its difference
    /// from control. The gate and the totals still judge it.
    pub(super) fn excuse_user_mix(&self, inputs: &mut GuardInputs) {
        let may_be_mix =
            |series: &&Series| series.of_audience && quantile_of(&series.rule).is_none();

        for audience in self.series.iter().filter(may_be_mix) {
            let rule = &audience.rule;
            let stored = self.record.series.get(&audience.key);
            let usual = Tally::load(stored.and_then(|stored| stored.usual.as_ref()));

            for series in inputs.series.iter_mut().filter(|series| {
                series.evidence() == GuardEvidence::Split && series.rule.as_ref() == Some(rule)
            }) {
                let is_mix = mix::explains(series, &usual, self.frame.stage);
                series.gross_only |= is_mix;

                // A failing bot looks like serious harm to the gate. Its check stays open, so a person is asked.
                for check in &mut inputs.gate {
                    let is_same = check.rule == series.rule && check.variant == series.variant;
                    check.harmful &= !(is_mix && is_same && !is_mean(rule));
                }
            }
        }
    }

    /// Whether control got as much worse as the variant did, and not soon after an increase.
    /// Only a rollout's first breach gets the benefit of that doubt.
    fn is_outage(&self, series: &Series) -> bool {
        let after_increase = if self.basis_points <= TINY_BASIS_POINTS {
            GRACE_PERIODS
        } else {
            HORIZON
        };
        let mut onsets = self
            .splits_of(&series.rule)
            .filter(|split| split.rule.route.is_empty())
            .filter_map(|split| split.onset_in_control(self.frame.last));

        self.course.breaches == 0
            && self.course.breach.is_none()
            && onsets.any(|onset| onset > self.frame.stage + after_increase)
    }
}
