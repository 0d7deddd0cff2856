//! What a paused experiment still does.

use featureops_proto::internal::cut::Cut;
use featureops_proto::v1::Experiment;

use crate::format::share_text;

/// Of an experiment with more new variants, the rest are counted.
const MAX_NAMED: usize = 5;

/// Who gets the new variants of an experiment while it is paused, and that its guardrails still act.
/// `name_of` gives the words for a variant.
#[must_use]
pub fn who_is_served(experiment: &Experiment, name_of: impl Fn(&str) -> String) -> String {
    let served = experiment.allocation.iter().flat_map(|allocation| {
        let shares = allocation.weights_basis_points.iter();
        allocation.variants.iter().zip(shares).skip(1)
    });
    let shares = served
        .filter(|(_, share)| **share > 0)
        .map(|(variant, share)| format!("{} get '{}'", share_text(*share), name_of(variant)));
    let (mut shares, others) = Cut::new(shares, MAX_NAMED).into_parts();
    if others > 0 {
        shares.push(format!("some get one of {others} more"));
    }

    let users = if shares.is_empty() || experiment.enrollment_close_time.is_some() {
        "Enrolled users keep their variants, and no new user gets a new variant.".to_owned()
    } else {
        format!(
            "Enrolled users keep their variants, and new users still enter: {}.",
            shares.join(", ")
        )
    };

    format!("{users} Guardrails keep acting, as far as the flag's protection level allows.")
}
