//! Evidence against a variant, and when it is large or lasting enough to act on.

use featureops_proto::v1::{GuardAction, GuardReading, GuardRule};

use crate::data::compare::{excess, failure_rate};
use crate::data::periods::BLIP_PERIODS;

/// A mean this much worse than expected is gross harm.
pub(crate) const GROSS_MARGIN: f64 = 0.5;

/// One guardrail's evidence against a variant.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Harm {
    pub reading: GuardReading,
    /// The strongest action that the evidence supports.
    pub action: GuardAction,
    /// Why a person must approve it. Empty if nobody must.
    pub caveat: String,
    /// It is so large that smaller steps are pointless.
    pub gross: bool,
    /// The limit is not crossed yet.
    pub is_forecast: bool,
    pub untrusted: bool,
}

impl Harm {
    pub(crate) fn rollback(reading: GuardReading, caveat: &str, untrusted: bool) -> Self {
        let is_hold = reading.rule.as_ref().is_some_and(|rule| rule.hold_only);
        let action = if is_hold {
            GuardAction::Hold
        } else {
            GuardAction::Rollback
        };
        Self {
            reading,
            action,
            caveat: caveat.to_owned(),
            gross: true,
            is_forecast: false,
            untrusted,
        }
    }
}

/// What is known against one variant.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Verdict {
    /// Strongest first.
    pub harms: Vec<Harm>,
    /// Absolute limits that control is beyond as well.
    pub shared: Vec<GuardReading>,
    /// The highest probability that a metric is beyond its limit within 15 periods.
    pub breach_probability: Option<f64>,
    /// A trend is too weak for a new hold, but strong enough to keep one.
    pub is_rising: bool,
}

/// A failure rate 25 points and five times worse than expected, or another metric at least 50% worse.
pub(crate) fn is_gross(
    rule: &GuardRule,
    is_rate: bool,
    margin: f64,
    value: f64,
    expected: f64,
) -> bool {
    if !is_rate {
        return excess(rule, GROSS_MARGIN.max(2.0 * margin), value, expected) > 0.0;
    }
    let [failed, usual] = [value, expected].map(|rate| failure_rate(rule, rate));
    failed - usual >= 0.25 && (failed >= 5.0 * usual || 1.0 - usual >= 5.0 * (1.0 - failed))
}

/// Whether harm, given per period in units of the limit, is more than a blip or a fading cold start.
///
/// `failed` is the failure rate of a rate. `is_prompt` shortens the wait for a mean by one period.
pub(crate) fn has_lasted(harm: &[f64], failed: Option<f64>, gross: bool, is_prompt: bool) -> bool {
    let typical = harm.iter().sum::<f64>() / harm.len() as f64;
    let is_bad = |period_harm: &&f64| **period_harm > (typical / 3.0).max(1.0);
    let bad = harm.iter().filter(is_bad).count();
    let latest = harm.last().copied().unwrap_or(0.0);

    // Evidence from a blip stays in the window long after it.
    let rest = harm
        .get(BLIP_PERIODS..)
        .filter(|rest| rest.len() > BLIP_PERIODS);
    if rest.is_some_and(|rest| {
        rest.iter().sum::<f64>() / (rest.len() as f64) < (typical / 2.0).max(1.0)
    }) {
        return false;
    }

    match failed {
        Some(failed) => {
            let needed = if gross {
                1 + usize::from(failed < 0.8)
            } else {
                3
            };

            bad >= needed
                && harm
                    .iter()
                    .rev()
                    .take(2)
                    .any(|period_harm| is_bad(&period_harm))
        }
        None => {
            let is_fading =
                rest.is_none() && harm.iter().any(|period_harm| *period_harm > 2.0 * latest);
            bad > BLIP_PERIODS - usize::from(is_prompt) && is_bad(&&latest) && !is_fading
        }
    }
}

/// Whether the latest harm began with the traffic increase in the period `grown`, and has not outlasted a cold start.
///
/// `harm` has a value for each of `periods`, in units of the limit. It may include the cold starts of earlier stages, so
/// only the periods since the increase can show that it lasts. `is_prompt` is as in [`has_lasted`].
pub(crate) fn may_be_cold_start(
    periods: &[i64],
    harm: &[f64],
    grown: i64,
    is_prompt: bool,
) -> bool {
    let increase = periods.partition_point(|period| *period < grown);
    let Some((before, since)) = harm.split_at_checked(increase) else {
        return false;
    };
    if since.is_empty() || continues_earlier_harm(before, since) {
        return false;
    }

    let is_young = periods
        .last()
        .is_some_and(|last| *last < grown + BLIP_PERIODS as i64);
    is_young || !has_lasted(since, None, false, is_prompt)
}

/// Whether the two periods before a traffic increase were beyond the limit, and had a third of the harm that followed it.
///
/// The limit alone would not do, because a small share's few requests often pass it by chance.
fn continues_earlier_harm(before: &[f64], since: &[f64]) -> bool {
    let first_periods = since.get(..BLIP_PERIODS).unwrap_or(since);
    let first_harm = first_periods.iter().sum::<f64>() / first_periods.len() as f64;
    let threshold = (first_harm / 3.0).max(1.0);

    let mut last_before = before.iter().rev().take(2);
    !before.is_empty() && last_before.all(|period_harm| *period_harm > threshold)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether harm lasts, and may be a cold start, after an increase in period 7.
    fn judged(harm: &[f64]) -> [bool; 2] {
        let periods: Vec<i64> = (0..).take(harm.len()).collect();
        [
            has_lasted(harm, None, true, false),
            may_be_cold_start(&periods, harm, 7, false),
        ]
    }

    #[test]
    fn two_cold_starts_add_up_but_the_second_is_recognized() {
        let two_blips = [9.0, 9.0, 9.0, 0.0, 0.0, 0.0, 0.0, 9.0, 9.0, 9.0];
        assert_eq!(judged(&two_blips), [true, true]);
    }

    #[test]
    fn a_noisy_period_beside_the_second_cold_start_does_not_make_it_last() {
        let noise_before = [9.0, 9.0, 9.0, 0.0, 0.0, 0.0, 1.5, 9.0, 9.0];
        assert_eq!(judged(&noise_before), [true, true]);

        let noise_after = [9.0, 9.0, 9.0, 0.0, 0.0, 0.0, 0.0, 9.0, 9.0, 9.0, 0.0, 2.0];
        assert_eq!(judged(&noise_after), [true, true]);
    }

    #[test]
    fn harm_that_precedes_the_increase_or_outlasts_three_periods_is_no_cold_start() {
        let earlier = [0.0, 0.0, 0.0, 0.0, 0.0, 9.0, 9.0, 9.0, 9.0];
        assert_eq!(judged(&earlier), [true, false]);

        let longer = [0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 9.0, 9.0, 9.0, 9.0];
        assert_eq!(judged(&longer), [true, false]);
    }
}
