//! Predicts from a slope that a variant will cross its limit.
//!
//! Slow users in the variant shift its difference from control, but they do not tilt it. So a slope needs no evidence from
//! many users, and acts sooner than a test of the difference itself.
//!
//! All values here are in units of the limit: 0 is control's value, and 1 is where harm begins.

use featureops_detection::slope::{Line, Point};
use featureops_proto::timestamp;
use featureops_proto::v1::{
    GuardAction, GuardEvidence, GuardInputs, GuardPeriod, GuardReading, GuardSeries,
};

use crate::checks::harm::{Harm, Verdict};
use crate::data::compare::{sign, tolerance};
use crate::data::periods::HORIZON;
use crate::data::readings::{moments, reading};
use crate::quantile_of;

/// Lines are fitted through this many last periods.
const WINDOWS: [usize; 7] = [MIN_PERIODS, 10, 15, 20, 30, 45, 60];
const MIN_PERIODS: usize = 6;
/// A line matters if it passes the limit within this many periods.
const AHEAD_PERIODS: f64 = 10.0;
/// The standard errors from which a slope reduces traffic.
const ACTION_Z: f64 = 4.5;
/// The standard errors from which a slope of latency within routes reduces traffic, once the line has risen by the whole limit and is beyond it.
const CROSSED_ACTION_Z: f64 = 3.5;
const MIN_REQUESTS_FOR_CROSSED: f64 = 500.0;
/// The standard errors from which a slope pauses increases. An increase would restart the windows.
const PAUSE_Z: f64 = 3.0;
/// What a window needs for its slope to be near enough to normal: events, and among them failures or events beyond a quantile.
const MIN_EVENTS: f64 = 100.0;
const MIN_RARE_EVENTS: f64 = 20.0;
/// The standard deviation per period that no amount of traffic removes.
const MIN_DEVIATION: f64 = 0.03;
/// Without a trend, thin data are pulled towards control's value by a prior with this standard deviation.
const PRIOR_DEVIATION: f64 = 0.5;

/// Where a series stands in its last period, and where it is heading.
#[derive(Debug, Clone, Copy)]
pub struct Outlook {
    pub level: f64,
    /// Per period. 0 without a clear rise.
    pub slope: f64,
    /// The probability that it is beyond its limit in 15 periods.
    pub breach_probability: f64,
}

/// A line that rises clearly. Its times count from the series' last period.
#[derive(Clone, Copy)]
struct Rise {
    line: Line,
    periods: usize,
    /// The evidence is strong enough to reduce traffic.
    is_sure: bool,
}

impl Rise {
    fn will_cross(&self) -> bool {
        self.line.value_at(AHEAD_PERIODS) > 1.0
    }
}

fn point(time: i64, value: f64, usual_variance: f64, variance: f64) -> Point {
    Point {
        time: time as f64,
        value,
        weight: 1.0 / (usual_variance + MIN_DEVIATION * MIN_DEVIATION),
        variance,
    }
}

/// The periods since the share last jumped: within routes where those are known, and otherwise over all events.
fn points(series: &GuardSeries) -> Option<Vec<Point>> {
    let last = series.periods.last()?.period;

    if !series.within_routes.is_empty() {
        let expected = series.periods.first()?.control_since;
        let log_limit =
            libm::log1p(tolerance(series.rule.as_ref()?, series.margin, expected) / expected);
        let points = series.within_routes.iter().map(|row| {
            let variance = row.variance / (log_limit * log_limit);
            point(
                row.period - last,
                row.log_ratio / log_limit,
                variance,
                variance,
            )
        });
        return Some(points.collect());
    }

    let rows: Vec<&GuardPeriod> = series
        .periods
        .iter()
        .filter(|row| row.period >= series.steady_from)
        .collect();
    let inverse_events = |row: &GuardPeriod| {
        1.0 / moments(&row.control).n.max(1.0) + 1.0 / moments(&row.treated).n.max(1.0)
    };
    let event_variances = rows
        .iter()
        .map(|row| row.harm_variance / inverse_events(row));
    let event_variance =
        series.dispersion.max(1.0) * event_variances.sum::<f64>() / rows.len() as f64;

    let points = rows.iter().map(|row| {
        point(
            row.period - last,
            row.harm,
            event_variance * inverse_events(row),
            row.harm_variance,
        )
    });
    Some(points.collect())
}

/// The variant's events from a period on, if they are enough for a slope.
fn enough_events(series: &GuardSeries, from: i64) -> Option<f64> {
    let rule = series.rule.as_ref()?;
    let events = reading(series, from)?.events;
    let rows = series.periods.iter().filter(|row| row.period >= from);
    let failures: Option<f64> = rows.map(|row| row.counts.last()).sum();

    let rare_events = match quantile_of(rule) {
        Some(quantile) => events * quantile.min(1.0 - quantile),
        None => failures.unwrap_or(events),
    };

    (events >= MIN_EVENTS.max(rule.minimum_events as f64) && rare_events >= MIN_RARE_EVENTS)
        .then_some(events)
}

/// The rise that calls for the most, among all windows.
fn clearest_rise(series: &GuardSeries, points: &[Point]) -> Option<Rise> {
    let last = series.periods.last()?.period;

    let rise_in = |periods: usize| {
        let window = points.get(points.len().saturating_sub(periods)..)?;
        let line = Line::fit(window)
            .filter(|line| window.len() >= MIN_PERIODS && line.z() >= PAUSE_Z && !line.is_jump)?;
        let start = window.first()?.time;
        let events = enough_events(series, last + start as i64)?;

        let has_crossed = !series.within_routes.is_empty()
            && events >= MIN_REQUESTS_FOR_CROSSED
            && line.value_at(0.0) > 1.0 + line.value_at(start).max(0.0);
        let needed_z = if has_crossed {
            CROSSED_ACTION_Z
        } else {
            ACTION_Z
        };

        Some(Rise {
            line,
            periods: window.len(),
            is_sure: line.z() >= needed_z,
        })
    };

    let urgency = |rise: &Rise| (rise.will_cross(), rise.is_sure);
    WINDOWS.into_iter().filter_map(rise_in).max_by(|a, b| {
        urgency(a)
            .cmp(&urgency(b))
            .then(a.line.z().total_cmp(&b.line.z()))
    })
}

fn probability_beyond_limit(value: f64, error: f64) -> f64 {
    libm::erfc((1.0 - value) / (error * std::f64::consts::SQRT_2)) / 2.0
}

fn outlook_of(points: &[Point], rise: Option<Rise>) -> Option<Outlook> {
    if let Some(Rise { line, .. }) = rise {
        let horizon = HORIZON as f64;
        return Some(Outlook {
            level: line.value_at(0.0),
            slope: line.slope,
            breach_probability: probability_beyond_limit(
                line.value_at(horizon),
                line.error_at(horizon),
            ),
        });
    }

    let recent = Line::fit(points.get(points.len().saturating_sub(HORIZON as usize)..)?)?;
    let trust = 1.0 / (1.0 + (recent.mean_error / PRIOR_DEVIATION).powi(2));

    Some(Outlook {
        level: recent.mean,
        slope: 0.0,
        breach_probability: probability_beyond_limit(
            trust * recent.mean,
            trust.sqrt() * recent.mean_error,
        ),
    })
}

/// `None` with fewer than three periods at the present share.
pub fn outlook(series: &GuardSeries) -> Option<Outlook> {
    let points = points(series)?;
    outlook_of(&points, clearest_rise(series, &points))
}

/// The harm that a sure rise predicts. Only a randomized comparison reduces traffic; any other pauses increases.
fn predicted(inputs: &GuardInputs, series: &GuardSeries, rise: Rise) -> Option<Harm> {
    let rule = series.rule.as_ref()?;
    let from = series.periods.last()?.period - rise.periods as i64 / 3;

    // These values leave out very large users, so one of them cannot make the whole trend.
    let recent = reading(series, from)?;
    if rule.bound.is_none() && sign(rule) * (recent.value - recent.expected) <= 0.0 {
        return None;
    }

    // A line that is already beyond the limit has no time left.
    let periods_left = ((1.0 - rise.line.value_at(0.0)) / rise.line.slope).max(0.0);
    let may_reduce =
        series.evidence() == GuardEvidence::Split && !rule.hold_only && series.caveat.is_empty();

    Some(Harm {
        reading: GuardReading {
            onset_time: Some(timestamp(from.saturating_mul(inputs.period_ms))),
            crossing_seconds: Some((periods_left * inputs.period_ms as f64 / 1e3).round()),
            log_evidence: rise.line.z().powi(2) / 2.0 - libm::log(WINDOWS.len() as f64),
            ..recent
        },
        action: if may_reduce {
            GuardAction::StepDown
        } else {
            GuardAction::Hold
        },
        is_forecast: true,
        ..Harm::default()
    })
}

/// Adds what a series' slope predicts to its variant's verdict.
pub fn add_to(verdict: &mut Verdict, inputs: &GuardInputs, series: &GuardSeries) {
    let Some(points) = points(series) else {
        return;
    };
    if !series.unusable.is_empty() {
        return;
    }

    let rise = clearest_rise(series, &points);
    if let Some(outlook) = outlook_of(&points, rise) {
        let highest = verdict.breach_probability.unwrap_or(0.0);
        verdict.breach_probability = Some(highest.max(outlook.breach_probability));
    }

    let Some(rise) =
        rise.filter(|rise| rise.will_cross() && !series.untrusted && !series.shared_breach)
    else {
        return;
    };

    verdict.is_rising = true;
    if rise.is_sure {
        verdict.harms.extend(predicted(inputs, series, rise));
    }
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::{GuardRule, RoutePeriod};

    use super::*;
    use crate::report::plain_readings::finding;

    /// The reason that the guard gives after ten minutes of a slowdown within routes. The limit is 20%.
    fn reason_for(slowdown_per_minute: f64) -> String {
        let series = GuardSeries {
            rule: Some(GuardRule {
                metric: "latency".to_owned(),
                ..GuardRule::default()
            }),
            variant: "on".to_owned(),
            margin: 0.2,
            // Rare slow routes hide most of the slowdown in the plain means.
            periods: Vec::from_iter((0..10).map(|period| GuardPeriod {
                period,
                control_since: 131.0,
                treated_since: 136.0,
                events_since: 1_000.0,
                ..GuardPeriod::default()
            })),
            within_routes: Vec::from_iter((0..10).map(|period| RoutePeriod {
                period,
                log_ratio: slowdown_per_minute * period as f64,
                variance: 1e-5,
            })),
            ..GuardSeries::default()
        };
        let inputs = GuardInputs {
            period_ms: 60_000,
            ..GuardInputs::default()
        };

        let mut verdict = Verdict::default();
        add_to(&mut verdict, &inputs, &series);
        finding(&verdict.harms[0].reading)
    }

    #[test]
    fn the_reason_names_the_trend_before_and_after_it_crosses_the_limit() {
        let before = reason_for(0.015);
        assert!(
            before.ends_with("at this trend it will cross its limit in about 3 minutes"),
            "{before}"
        );

        let after = reason_for(0.03);
        assert!(
            after.ends_with("its rising trend has already reached its limit"),
            "{after}"
        );
    }
}
