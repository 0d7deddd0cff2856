//! A variant's lift, with the estimate and interval that its experiment's result shows.

use featureops_proto::v1::CampaignLift;

use crate::assessment::USERS_MIN;
use crate::estimator::Estimate;
use crate::result::table::Row;

/// The estimate in standard errors.
pub(super) fn lead(lift: &CampaignLift) -> f64 {
    lift.estimate / lift.standard_error
}

/// Signed so that more is better. `None` with too few users.
pub(super) fn of(row: &Row, found: &Estimate, (lower, upper): (f64, f64)) -> Option<CampaignLift> {
    let estimate = found.lift(&found.effect)?;
    let has_enough_users = found.users.iter().all(|users| *users >= USERS_MIN as f64);
    if !has_enough_users {
        return None;
    }

    let standard_error = libm::sqrt(found.lift_variance(&found.effect)?);
    let (estimate, lower, upper) = if row.metric.lower_is_better {
        (-estimate, -upper, -lower)
    } else {
        (estimate, lower, upper)
    };
    Some(CampaignLift {
        estimate,
        standard_error,
        lower,
        upper,
    })
}

/// The lift of each arm, by index. Control has none, nor has an arm with too few users. An interval may be unbounded.
pub(super) fn of_arms(row: &Row) -> Vec<Option<CampaignLift>> {
    let lift = |arm: usize| {
        row.of(arm)
            .and_then(|compared| of(row, &compared.estimate, compared.tested?.lift?))
    };
    (0..row.compared.len()).map(lift).collect()
}
