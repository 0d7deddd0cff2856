//! The values of a series from some period on.

use featureops_detection::Moments;
use featureops_proto::v1::{GuardReading, GuardSeries};

pub(crate) fn moments(numbers: &[f64]) -> Moments {
    match *numbers {
        [n, sum, sum_squares] => Moments {
            n,
            sum,
            sum_squares,
        },
        _ => Moments::default(),
    }
}

/// A series' values from a period on.
#[must_use]
pub fn reading(series: &GuardSeries, from: i64) -> Option<GuardReading> {
    let first = series.periods.iter().find(|period| period.period >= from)?;
    Some(GuardReading {
        rule: series.rule.clone(),
        variant: series.variant.clone(),
        value: first.treated_since,
        expected: first.control_since,
        events: first.events_since,
        evidence: series.evidence,
        reference: series.reference.clone(),
        is_count: series.is_count,
        ..GuardReading::default()
    })
}

/// A reading from a period on, with the values of all traffic in place of those that were tested.
pub(crate) fn with_all_traffic(
    series: &GuardSeries,
    reading: GuardReading,
    from: Option<i64>,
) -> GuardReading {
    let row = from.and_then(|from| series.periods.iter().find(|row| row.period >= from));
    let &[expected, value, events] = row.map_or(&series.whole, |row| &row.whole).as_slice() else {
        return reading;
    };
    let (tested_value, tested_expected) = if series.left_out_users > 0 {
        (reading.value, reading.expected)
    } else {
        (0.0, 0.0)
    };

    GuardReading {
        value,
        expected,
        events,
        left_out_users: series.left_out_users,
        tested_value,
        tested_expected,
        ..reading
    }
}

/// Control's value since an onset, with each period weighted as it is in the variant.
///
/// Plain sums mislead when the share changes during an outage: the side that was larger in the bad periods looks worse.
pub(crate) fn expected_by_period(series: &GuardSeries, onset: i64, pooled: f64) -> f64 {
    let since = series
        .periods
        .iter()
        .filter(|period| period.period >= onset);
    let [events, sum] = since.fold([0.0; 2], |[events, sum], period| {
        let control = moments(&period.control);
        let treated_events = moments(&period.treated).n;
        [
            events + treated_events,
            sum + treated_events
                * if control.n > 0.0 {
                    control.mean()
                } else {
                    pooled
                },
        ]
    });
    if events > 0.0 { sum / events } else { pooled }
}
