//! A metric's attribution window as people read it, and the wait that it adds to an experiment.

use featureops_proto::internal::units::{DAY_SECONDS, WEEK_SECONDS};
use featureops_proto::internal::words::ChecklistPoint;
use featureops_proto::v1::experiment_check::Point;
use featureops_proto::v1::{DaysLeft, Experiment, ExperimentCheck, Metric};

use crate::format::digits;
use crate::span::span_text;

/// A checklist warns of a longer experiment.
const DAYS_MAX: f64 = 56.0;

/// `None` for a window as long as the experiment.
#[must_use]
pub fn window_seconds(metric: &Metric) -> Option<i64> {
    match metric.attribution_window_seconds {
        _ if metric.whole_experiment_window => None,
        0 => Some(WEEK_SECONDS),
        seconds => Some(seconds),
    }
}

/// As `--window` takes it: `7d` or `experiment`.
#[must_use]
pub fn window_text(metric: &Metric) -> String {
    window_seconds(metric).map_or_else(|| "experiment".to_owned(), span_text)
}

/// How long a user is followed before they count. Only an explicit minimum duration under a week shortens it.
fn follow_up_seconds(metric: &Metric, min_duration_seconds: Option<i64>) -> Option<i64> {
    let limit = min_duration_seconds
        .filter(|seconds| *seconds < WEEK_SECONDS)
        .unwrap_or(i64::MAX);
    window_seconds(metric).map(|window| window.min(limit))
}

/// Days until a verdict can rest on all users who enroll in `enrollment_days`.
#[must_use]
pub fn days_to_verdict(
    enrollment_days: f64,
    metric: &Metric,
    min_duration_seconds: Option<i64>,
) -> f64 {
    match follow_up_seconds(metric, min_duration_seconds) {
        Some(seconds) => enrollment_days + seconds as f64 / (DAY_SECONDS as f64),
        None => enrollment_days
            .max(min_duration_seconds.unwrap_or(WEEK_SECONDS) as f64 / (DAY_SECONDS as f64)),
    }
}

/// Like [`days_to_verdict`], for an estimate with its interval.
#[must_use]
pub fn with_wait(
    enrollment: DaysLeft,
    metric: &Metric,
    min_duration_seconds: Option<i64>,
) -> DaysLeft {
    let [days, lower, upper] = [enrollment.days, enrollment.lower, enrollment.upper]
        .map(|days| days_to_verdict(days, metric, min_duration_seconds));
    DaysLeft { days, lower, upper }
}

/// Adds the wait for the primary metric's window to a checklist and its duration, unless the checklist already has it.
pub fn add_wait(check: &mut ExperimentCheck, experiment: &Experiment, metric: &Metric) {
    if check
        .points
        .iter()
        .any(|point| point.id == ChecklistPoint::Window)
    {
        return;
    }

    let key = &experiment.primary_metric;
    let min_duration = experiment.min_duration_seconds;
    let (open, text) = match (
        follow_up_seconds(metric, min_duration),
        window_seconds(metric),
    ) {
        (Some(follow_up), Some(window)) if follow_up < window => (
            true,
            format!(
                "users count after the minimum duration of {}, but {key} has a window of {}, so a variant that only \
                 converts sooner may look better",
                span_text(follow_up),
                span_text(window)
            ),
        ),
        (Some(window), _) => (
            false,
            format!(
                "a recommendation waits until users have had {} to convert on {key}",
                span_text(window)
            ),
        ),
        (None, _) => (
            false,
            format!(
                "{key} counts until the end, so a recommendation waits for the minimum duration of {}",
                span_text(min_duration.unwrap_or(WEEK_SECONDS))
            ),
        ),
    };

    if let Some(enrollment) = check.duration {
        let total = with_wait(enrollment, metric, min_duration);
        check.duration = Some(total);
        for point in check
            .points
            .iter_mut()
            .filter(|point| point.id == ChecklistPoint::Duration)
        {
            let [all, enrolling] =
                [total.days, enrollment.days].map(|days| digits((days * 10.0).round() / 10.0, 6));
            point.open = total.days > DAYS_MAX;
            point.text = format!(
                "at current traffic this takes {all} days{}: {enrolling} to enroll users, then the wait for a recommendation",
                if point.open {
                    ", more than eight weeks"
                } else {
                    ""
                }
            );
        }
    }

    check.points.push(Point {
        id: ChecklistPoint::Window.as_str().to_owned(),
        open,
        text,
        hint: String::new(),
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_wait_follows_the_window_and_a_short_minimum_duration() {
        let month = Metric {
            attribution_window_seconds: 30 * 86_400,
            ..Metric::default()
        };
        let whole = Metric {
            whole_experiment_window: true,
            ..Metric::default()
        };
        assert_eq!(days_to_verdict(3.0, &Metric::default(), None), 10.0);
        assert_eq!(days_to_verdict(3.0, &month, Some(WEEK_SECONDS)), 33.0);
        assert_eq!(days_to_verdict(3.0, &month, Some(86_400)), 4.0);
        assert_eq!(
            [3.0, 9.0].map(|days| days_to_verdict(days, &whole, None)),
            [7.0, 9.0]
        );
    }

    #[test]
    fn a_checklist_gets_the_wait_once() {
        let mut check = ExperimentCheck {
            points: vec![Point {
                id: "duration".into(),
                ..Point::default()
            }],
            duration: Some(DaysLeft {
                days: 52.0,
                lower: 50.0,
                upper: f64::INFINITY,
            }),
            ..ExperimentCheck::default()
        };

        for _ in 0..2 {
            add_wait(&mut check, &Experiment::default(), &Metric::default());
        }
        assert_eq!(
            check.duration,
            Some(DaysLeft {
                days: 59.0,
                lower: 57.0,
                upper: f64::INFINITY
            })
        );

        let [duration, _] = check.points.as_slice() else {
            panic!("{check:?}")
        };
        assert!(
            duration.open
                && duration
                    .text
                    .contains("59 days, more than eight weeks: 52 to enroll")
        );
    }
}
