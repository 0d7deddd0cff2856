//! The guardrail policy: from evidence of harm to a rollback, which needs approval unless trusted events show the harm.

use featureops_proto::v1;

use crate::harms::{ALPHA, Harm, POLICY, among_everyone, in_ledger};
use crate::inputs::{is_from_history, variant};
use crate::loads::reads_history;
use crate::number::{number, ten_digits};
use crate::records::{common, sentence};
use crate::weights::WHOLE;

/// The inputs without what untrusted senders added to guardrails. `None` if they added nothing.
fn trusted(inputs: &v1::DecisionInputs) -> Option<v1::DecisionInputs> {
    inputs
        .strata
        .iter()
        .flat_map(|cohort| &cohort.arms)
        .find(|cell| !cell.untrusted.is_empty())?;

    // Products with covariates cannot be taken apart by sender.
    let mut trusted_inputs = v1::DecisionInputs {
        covariates: Vec::new(),
        ..inputs.clone()
    };

    let read = |value: Option<v1::Int128>| value.map_or(0, |value| value.get());
    for cell in trusted_inputs
        .strata
        .iter_mut()
        .flat_map(|cohort| &mut cohort.arms)
    {
        let units = i128::from(cell.units).max(1);
        for (slot, added) in cell.slots.iter_mut().zip(&cell.untrusted) {
            // Erasure and thinning take users out of the moments, but not out of `untrusted`.
            let least = read(slot.sum).min(0);
            let sum = read(slot.sum).saturating_sub(read(added.sum)).max(least);
            let squares = read(slot.squares).saturating_sub(read(added.squares));
            let fewest_squares = sum.saturating_mul(sum).saturating_add(units - 1) / units;
            slot.sum = Some(v1::Int128::new(sum));
            slot.squares = Some(v1::Int128::new(squares.max(fewest_squares)));
        }
    }

    Some(trusted_inputs)
}

fn has_untrusted_events(inputs: &v1::DecisionInputs, metric: &str) -> bool {
    let slots = inputs
        .metrics
        .iter()
        .filter(|input| input.metric == metric)
        .map(|input| input.slot as usize);
    let cells = || inputs.strata.iter().flat_map(|cohort| &cohort.arms);
    slots
        .flat_map(|slot| cells().filter_map(move |cell| cell.untrusted.get(slot)?.squares))
        .any(|squares| squares.get() != 0)
}

/// The record of a trip, if the findings call for one. It needs approval unless trusted events alone show the harm.
#[must_use]
pub fn decide(inputs: &v1::DecisionInputs, findings: &[Harm]) -> Option<v1::Decision> {
    let mut proposal = record(inputs, findings)?;
    let trusted = trusted(inputs);
    if trusted.is_none() && !is_from_history(inputs) {
        return Some(proposal);
    }
    let trusted = trusted.as_ref().unwrap_or(inputs);
    let mut trusted_harms = in_ledger(trusted).unwrap_or_default();

    // The history's sums cannot be taken apart by sender.
    trusted_harms.retain(|harm| {
        !(reads_history(inputs, &harm.metric) && has_untrusted_events(inputs, &harm.metric))
    });
    trusted_harms.extend(among_everyone(trusted).unwrap_or_default());

    record(inputs, &trusted_harms).or_else(|| {
        let found = [in_ledger(inputs), among_everyone(inputs)];
        let text = if found.iter().flatten().flatten().any(Harm::trips) {
            "It shows only with events from a browser's token, or from one that is limited to other flags, so a \
             person must approve the rollback. The guardrail option trust-browsers makes it automatic."
        } else {
            "Only the event history shows it, so a person must approve the rollback. Guardrails act alone when \
             exposures arrive within a minute of their events."
        };

        proposal.narrative.push(sentence(text.to_owned(), &["limit"]));
        Some(v1::Decision { needs_approval: true, ..proposal })
    })
}

fn record(inputs: &v1::DecisionInputs, findings: &[Harm]) -> Option<v1::Decision> {
    let found = findings.iter().find(|found| found.trips())?;
    let variant = variant(inputs, found.arm);
    let harm = format!("harm.{variant}");
    let evidence = format!("ln_evidence.{variant}");
    let conclusion = format!(
        "The harm exceeds the limit of {}% (sequential p < {ALPHA}).",
        ten_digits(found.limit * 100.0)
    );

    Some(v1::Decision {
        action: v1::decision::Action::Trip as i32,
        policy: POLICY.to_owned(),
        narrative: vec![
            sentence(found.text.clone(), &[&harm]),
            sentence(conclusion, &["limit", &evidence, "ln_evidence_min"]),
        ],
        statistics: vec![
            number(harm, found.harm),
            number(evidence, found.ln_evidence),
        ],
        thresholds: vec![
            number("limit", found.limit),
            number("alpha", libm::exp(-found.ln_threshold)),
            number("ln_evidence_min", found.ln_threshold),
        ],
        alternatives: vec![v1::Alternative {
            weights: inputs.weights.clone(),
            reason: "keep serving: the harm would continue".to_owned(),
        }],
        traffic_moved_basis_points: WHOLE
            .saturating_sub(inputs.weights.first().copied().unwrap_or(0)),
        variant: variant.to_owned(),
        reason: format!("guardrail {}", found.metric),
        ..common(inputs)
    })
}
