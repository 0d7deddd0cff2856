//! All evidence of harm to guardrails: the ledger's, and what only the history shows.

use featureops_proto::v1::result_metric::Role;
use featureops_proto::v1::{self, MetricSums};

use super::table::Row;
use super::text::named_harm_text;
use super::users::{least_minutes, tuned_users};
use crate::error::InputError;
use crate::estimator::interval::Test;
use crate::harms::{ALPHA, Harm, among_everyone, in_ledger};
use crate::inputs::{holdout_arm, is_from_history, is_retired, result_inputs};

/// Everything that puts an arm under suspicion, closest to a trip first.
///
/// # Errors
/// When the inputs are inconsistent.
pub fn harms(inputs: &v1::DecisionInputs) -> Result<Vec<Harm>, InputError> {
    let mut found = in_ledger(inputs)?;
    let unseen = only_in_history(inputs, &found);
    found.splice(0..0, unseen);

    let mut live = among_everyone(inputs)?;
    live.retain(|harm| {
        let mut trips = found.iter().filter(|known| known.trips());
        trips.all(|known| (known.arm, &known.metric) != (harm.arm, &harm.metric))
    });
    found.splice(0..0, live);
    Ok(found)
}

/// Breaches of which the ledger shows no sign, because it drops events that come long before their exposure.
fn only_in_history(inputs: &v1::DecisionInputs, in_ledger: &[Harm]) -> Vec<Harm> {
    let mut found = breaches(inputs, ALPHA);
    found.retain(|harm| {
        in_ledger
            .iter()
            .all(|ledger_harm| (ledger_harm.arm, &ledger_harm.metric) != (harm.arm, &harm.metric))
            && !is_retired(inputs, harm.arm)
            && Some(harm.arm) != holdout_arm(inputs)
    });
    found
}

/// The guardrails that the history's sums show to be beyond their limit, at the error rate `alpha` over all of them.
fn breaches(inputs: &v1::DecisionInputs, alpha: f64) -> Vec<Harm> {
    let history = match result_inputs(inputs) {
        Some(result) if is_from_history(inputs) => result.history.as_ref(),
        _ => None,
    };
    let is_guardrail = |sums: &&MetricSums| {
        sums.metric
            .as_ref()
            .is_some_and(|metric| metric.role() == Role::Guardrail)
    };

    let guardrails: Vec<_> = history
        .iter()
        .flat_map(|history| &history.metrics)
        .filter(is_guardrail)
        .collect();

    let variants: Vec<String> = inputs.arms.iter().map(|arm| arm.variant.clone()).collect();
    let test = Test::new(tuned_users(inputs) as f64, variants.len());
    let ln_threshold =
        libm::log((guardrails.len() * variants.len().saturating_sub(1)).max(1) as f64 / alpha);
    let mut found = Vec::new();
    for sums in guardrails {
        let row = Row::new(&variants, sums, least_minutes(sums), test);
        found.extend((1..variants.len()).filter_map(|arm| {
            let cell = row.result.cells.get(arm)?;
            let limit = row.metric.limit;
            let least_harm = if row.metric.lower_is_better {
                cell.lift_lower?
            } else {
                -cell.lift_upper?
            };

            let ln_evidence = -row.of(arm)?.tested?.ln_p;
            (least_harm > limit && ln_evidence >= ln_threshold).then(|| Harm {
                arm,
                metric: row.metric.metric.clone(),
                harm: cell.lift().abs(),
                limit,
                ln_evidence,
                ln_threshold,
                text: named_harm_text(
                    &row.result,
                    crate::inputs::metric_name(inputs, &row.metric.metric),
                    arm,
                ),
            })
        }));
    }

    found
}
