//! What a winner is worth: the lift to plan for, and that lift per month at the experiment's traffic.

use featureops_decision::analysis::winners_curse::planning_lift;
use featureops_proto::internal::units::{DAY_MINUTES, WEEK_MINUTES};
use featureops_proto::unix_ms;
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::result_metric::Form;
use featureops_proto::v1::{ExpectedGain, ExperimentResult, LoadedExperiment};
use featureops_state::{ExperimentView, State};

const MONTH_MINUTES: f64 = 30.0 * (DAY_MINUTES as f64);

/// What turns a difference per user into an amount per month.
pub(super) struct Scale {
    monthly_users: Option<f64>,
    unit: String,
}

fn minute(time_ms: i64) -> f64 {
    time_ms as f64 / 60_000.0
}

/// The new users in the last week of enrollment, and the minutes that this week covers.
fn last_week(view: &ExperimentView) -> Option<(f64, f64)> {
    let closed = view
        .experiment
        .enrollment_close_time
        .or(view.experiment.end_time);
    let end = minute(closed.as_ref().map_or(view.inputs.log_time_ms, unix_ms));
    let start = f64::from(view.strata.first()?.start_minute).max(end - (WEEK_MINUTES as f64));

    let mut users = 0.0;
    for cohort in &view.strata {
        let earlier_part =
            (start - f64::from(cohort.start_minute)) / f64::from(cohort.minutes.max(1));
        let size: u64 = cohort.arms.iter().map(|arm| arm.units).sum();
        users += size as f64 * (1.0 - earlier_part.clamp(0.0, 1.0));
    }

    let users = users * super::external::counted_share(view);
    Some((users / view.kept, end - start))
}

/// All users of a loaded experiment, and the minutes from the first to the last.
fn loaded(state: &State, environment: &str, view: &ExperimentView) -> Option<(f64, f64)> {
    let survey =
        state.stored::<LoadedExperiment>(environment, &view.experiment.number.to_string())?;
    let start_ms = unix_ms(view.experiment.start_time.as_ref()?);

    Some((
        view.rows as f64,
        minute(survey.value.last_enrollment_ms - start_ms),
    ))
}

impl Scale {
    pub fn of(state: &State, environment: &str, view: &ExperimentView) -> Self {
        let traffic = match view.experiment.external {
            Some(_) => loaded(state, environment, view),
            None => last_week(view),
        };
        let metric = state.metric(environment, &view.experiment.primary_metric);

        Self {
            // A few hours say too little about a month.
            monthly_users: traffic
                .filter(|(users, minutes)| *users >= 1.0 && *minutes >= (DAY_MINUTES as f64))
                .map(|(users, minutes)| users * MONTH_MINUTES / minutes),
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
