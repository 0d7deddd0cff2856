//! What a winner is worth: the lift to plan for, and that lift per month at the experiment's traffic.

use featureops_decision::analysis::arrivals::users_within;
use featureops_decision::analysis::winners_curse::planning_lift;
use featureops_proto::internal::units::{DAY_MINUTES, WEEK_MINUTES};
use featureops_proto::unix_ms;
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::result_metric::Form;
use featureops_proto::v1::{ExpectedGain, ExperimentResult, LoadedExperiment, Stratum};
use featureops_state::{ExperimentView, State};

const MONTH_DAYS: usize = 30;

/// What turns a difference per user into an amount per month.
pub(super) struct Scale {
    monthly_users: Option<f64>,
    unit: String,
}

fn minute(time_ms: i64) -> f64 {
    time_ms as f64 / 60_000.0
}

/// The users who enrolled between two minutes. Those of a cohort are spread evenly over it.
fn users_between(cohorts: &[Stratum], start: f64, end: f64) -> f64 {
    let users = |cohort: &Stratum| {
        let part_before = |minute: f64| {
            let elapsed = minute - f64::from(cohort.start_minute);
            (elapsed / f64::from(cohort.minutes.max(1))).clamp(0.0, 1.0)
        };
        let size: u64 = cohort.arms.iter().map(|arm| arm.units).sum();
        size as f64 * (part_before(end) - part_before(start))
    };

    cohorts.iter().map(users).sum()
}

/// The new users in a month at the pace of the last week of enrollment.
fn monthly_enrollment(cohorts: &[Stratum], end: f64) -> Option<f64> {
    let first = f64::from(cohorts.first()?.start_minute);
    let start = first.max(end - (WEEK_MINUTES as f64));
    let at_recent_pace = monthly(users_between(cohorts, start, f64::INFINITY), end - start)?;

    let day = f64::from(DAY_MINUTES);
    let daily: Vec<f64> = (0..((end - first) / day) as usize)
        .map(|days| first + days as f64 * day)
        .map(|start| users_between(cohorts, start, start + day))
        .collect();

    Some(within_audience(at_recent_pace, &daily))
}

/// Regular users all enroll in the first days. So if arrivals fall, a month has at most what a test of a month would enroll.
fn within_audience(monthly_users: f64, daily: &[f64]) -> f64 {
    users_within(MONTH_DAYS, daily).map_or(monthly_users, |users| users.min(monthly_users))
}

/// `None` for less than a day, because a few hours say too little about a month.
fn monthly(users: f64, minutes: f64) -> Option<f64> {
    let day = f64::from(DAY_MINUTES);
    (users >= 1.0 && minutes >= day).then(|| users * (MONTH_DAYS as f64 * day) / minutes)
}

fn enrolled(view: &ExperimentView) -> Option<f64> {
    let closed = view
        .experiment
        .enrollment_close_time
        .or(view.experiment.end_time);
    let end = minute(closed.as_ref().map_or(view.inputs.log_time_ms, unix_ms));

    Some(monthly_enrollment(&view.strata, end)? * super::external::counted_share(view) / view.kept)
}

/// The new users in a month at the pace of a loaded experiment's whole period.
fn loaded(state: &State, environment: &str, view: &ExperimentView) -> Option<f64> {
    let survey = state
        .stored::<LoadedExperiment>(environment, &view.experiment.number.to_string())?
        .value;
    let start_ms = unix_ms(view.experiment.start_time.as_ref()?);
    let minutes = minute(survey.last_enrollment_ms - start_ms);
    let daily = Vec::from_iter(survey.daily_users.iter().map(|users| *users as f64));

    Some(within_audience(monthly(view.rows as f64, minutes)?, &daily))
}

impl Scale {
    pub fn of(state: &State, environment: &str, view: &ExperimentView) -> Self {
        let monthly_users = match view.experiment.external {
            Some(_) => loaded(state, environment, view),
            None => enrolled(view),
        };
        let metric = state.metric(environment, &view.experiment.primary_metric);

        Self {
            monthly_users,
            unit: metric.map(|metric| metric.unit).unwrap_or_default(),
        }
    }

    /// `None` unless the leading variant is better.
    pub fn expected_gain(&self, result: &ExperimentResult) -> Option<ExpectedGain> {
        let primary = result
            .metrics
            .first()
            .filter(|_| result.reading() == Reading::Better)?;
        let cell = primary
            .cells
            .iter()
            .find(|cell| cell.variant == result.variant)?;
        let lift = planning_lift(cell)?;

        let is_per_user = matches!(
            primary.metric.as_ref()?.form(),
            Form::Proportion | Form::Mean
        );
        let per_month =
            |per_user: Option<f64>| Some(per_user? * self.monthly_users.filter(|_| is_per_user)?);

        Some(ExpectedGain {
            lift,
            monthly_users: self.monthly_users,
            monthly_change: per_month(Some(cell.difference? * lift / cell.lift?)),
            monthly_lower: per_month(cell.difference_lower),
            monthly_upper: per_month(cell.difference_upper),
            unit: self.unit.clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::ArmMoments;

    use super::*;

    fn month_after(daily: &[u64]) -> f64 {
        let cohort = |(day, units): (u32, &u64)| Stratum {
            start_minute: day * DAY_MINUTES,
            minutes: DAY_MINUTES,
            arms: vec![ArmMoments {
                units: *units,
                ..ArmMoments::default()
            }],
            ..Stratum::default()
        };
        let cohorts: Vec<Stratum> = (0..).zip(daily).map(cohort).collect();

        monthly_enrollment(&cohorts, daily.len() as f64 * f64::from(DAY_MINUTES)).unwrap()
    }

    #[test]
    fn an_audience_that_runs_out_is_counted_once() {
        assert_eq!(month_after(&[200; 10]), 6_000.0);

        let users = month_after(&[2_048, 1_024, 512, 256, 128, 64, 32, 16]);
        assert!((users - 4_096.0).abs() < 0.01, "{users}");
    }
}
