//! What the counts of harmed users lead to. The node that receives the spans makes the same test, to know when to store them.

use featureops_detection::harmed::{self, Tally, Tolerance};
use featureops_proto::timestamp;
use featureops_proto::v1::harmed_users::Side;
use featureops_proto::v1::{GuardAction, GuardEvidence, GuardReading, HarmedUsers};

use crate::checks::harm::Harm;
use crate::data::measure::limit;

const fn tally(
    Side {
        requests,
        bad_requests,
        harmed_users,
        sum,
    }: Side,
) -> Tally {
    Tally {
        requests,
        bad_requests,
        harmed_users,
        sum,
    }
}

/// The guardrail's reading in the counted window. `None` if the counts show no harm.
pub fn reading(counts: &HarmedUsers) -> Option<GuardReading> {
    let rule = counts.rule.as_ref()?;
    let control = tally(counts.control?);
    let variant = tally(counts.treated?);
    let tolerance = Tolerance {
        relative: limit(rule),
        absolute: rule.minimum_change,
    };
    // Counts are stored only after they have passed one of the two tests, so the lower threshold is enough here.
    Some(GuardReading {
        log_evidence: harmed::evidence_of_failures(&control, &variant, counts.share, tolerance)?,
        rule: Some(rule.clone()),
        variant: counts.variant.clone(),
        value: variant.mean(),
        expected: control.mean(),
        events: variant.requests as f64,
        onset_time: Some(timestamp(counts.from_ms)),
        evidence: GuardEvidence::Split.into(),
        ..GuardReading::default()
    })
}

/// The harm to all requests, and to the route that has most of it.
pub fn harms(counts: &HarmedUsers) -> Vec<Harm> {
    let Some(whole) = reading(counts) else {
        return Vec::new();
    };
    let action = if counts.may_be_cold {
        GuardAction::Hold
    } else {
        GuardAction::Rollback
    };
    let harm = |reading| Harm {
        action,
        ..Harm::rollback(reading, "", false)
    };
    [whole]
        .into_iter()
        .chain(counts.route.clone())
        .map(harm)
        .collect()
}
