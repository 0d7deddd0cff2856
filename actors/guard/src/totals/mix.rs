//! Tells a slower variant from one that was given slower users, where the events name no users.
//!
//! A slower variant raises the total and leaves control as it was. Slow users who move into the variant leave the total as it
//! was, and control becomes faster by as much as the variant's events are slower. The same holds for a bot whose requests fail.

use featureops_detection::Moments;
use featureops_proto::v1::{GuardPeriod, GuardSeries};

use super::tally::Tally;
use crate::checks::harm::is_gross;
use crate::data::compare::sign;
use crate::data::readings::moments;

/// The standard errors by which the total must fall short of what a slower variant would make it.
const Z: f64 = 3.0;
/// The last periods that are also checked by themselves, so that harm which begins later is not excused.
const RECENT_PERIODS: usize = 5;

fn sums(rows: &[GuardPeriod]) -> [[f64; 2]; 2] {
    let add = |[count, sum]: [f64; 2], period_moments: Moments| {
        [count + period_moments.n, sum + period_moments.sum]
    };
    rows.iter().fold([[0.0; 2]; 2], |[control, treated], row| {
        [
            add(control, moments(&row.control)),
            add(treated, moments(&row.treated)),
        ]
    })
}

/// Whether the variant's mean differs from control's, in the periods after `stage`, only by the users that it was given.
///
/// `usual` is the baseline of the whole audience. A gross difference is never excused.
pub fn explains(series: &GuardSeries, usual: &Tally, stage: i64) -> bool {
    let is_comparable = series.user_z.is_none() && usual.events > 0.0;
    if !is_comparable {
        return false;
    }
    let Some(rule) = series.rule.as_ref() else {
        return false;
    };

    let rows = series
        .periods
        .get(series.periods.partition_point(|row| row.period <= stage)..)
        .unwrap_or(&[]);

    let recent = rows
        .get(rows.len().saturating_sub(RECENT_PERIODS)..)
        .unwrap_or(&[]);
    // A bot explains so much of a failure rate that half of the rise could hide serious harm.
    let part = if super::is_mean(rule) { 0.5 } else { 1.0 / 3.0 };
    [(rows, Z), (recent, 0.0)].into_iter().all(|(rows, z)| {
        let [[compared, of_control], [events, of_variant]] = sums(rows);
        let control = of_control / compared;
        let variant = of_variant / events;
        let all = compared + events;
        let total = (of_control + of_variant) / all;
        let rise = sign(rule) * (total - usual.mean());
        let rise_if_slower = sign(rule) * (total - control);
        let error = (usual.variance() / all + usual.variance() / usual.events).sqrt();
        !is_gross(rule, !super::is_mean(rule), series.margin, variant, control)
            && rise.abs() < part * rise_if_slower
            && rise_if_slower - rise > z * error
    })
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::GuardRule;

    use super::*;

    /// Ten periods of 2,000 events, of which the variant has a quarter. The baseline is 100.
    fn is_excused(means: impl Fn(i64) -> [f64; 2]) -> bool {
        let row = |period| {
            let [control, treated] = means(period);
            let control = vec![1_500.0, 1_500.0 * control, 0.0];
            let treated = vec![500.0, 500.0 * treated, 0.0];
            GuardPeriod {
                period,
                control,
                treated,
                ..GuardPeriod::default()
            }
        };

        let rule = Some(GuardRule::default());
        let periods = (1..=10).map(row).collect();
        explains(
            &GuardSeries {
                rule,
                periods,
                margin: 0.2,
                ..GuardSeries::default()
            },
            &Tally::exactly(100.0),
            0,
        )
    }

    /// A bot has always caused 2.5 of the 3.5 points of failures.
    #[test]
    fn failures_that_moved_into_the_variant_are_excused_and_new_ones_are_not() {
        let is_excused = |control: f64, treated: f64| {
            let sums = |events: f64, rate: f64| vec![events, events * rate, events * rate];
            let row = |period| GuardPeriod {
                period,
                control: sums(1_500.0, control),
                treated: sums(500.0, treated),
                ..GuardPeriod::default()
            };
            let series = GuardSeries {
                rule: Some(GuardRule {
                    statistic: "rate".to_owned(),
                    ..GuardRule::default()
                }),
                periods: (1..=3).map(row).collect(),
                margin: 0.2,
                ..GuardSeries::default()
            };
            explains(&series, &Tally::of_failures(20_000.0, 700.0), 0)
        };

        assert!(is_excused(0.01, 0.11));
        assert!(!is_excused(0.035, 0.135), "new failures");
        assert!(!is_excused(0.01, 0.2), "the bot and new failures");
    }

    #[test]
    fn only_a_difference_that_leaves_the_total_unchanged_is_excused() {
        assert!(is_excused(|_| [93.0, 121.0]));
        assert!(!is_excused(|_| [100.0, 130.0]), "a slower variant");
        assert!(
            !is_excused(|_| [80.0, 104.0]),
            "a slower variant at a quiet hour"
        );
        assert!(!is_excused(|_| [85.0, 145.0]), "a gross difference");
        assert!(
            !is_excused(|period| [96.0, if period > 6 { 140.0 } else { 112.0 }]),
            "harm that begins later"
        );
    }
}
