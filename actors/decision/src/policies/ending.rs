//! `ending/1`: ends an experiment that can have no winner any more, so that the flag serves its default again.

use featureops_proto::v1;
use featureops_proto::v1::experiment_result::Reading;

use crate::inputs::{is_excluded, is_left_out, last_look, treatments, variant};
use crate::number::number;
use crate::records::{common, sentence};
use crate::result::Judgement;
use crate::weights::WHOLE;

/// Name and version in the records.
pub(crate) const POLICY: &str = "ending/1";

/// The decision to stop, if every treatment was dropped or the last look found none to be better. A mixed result waits for a
/// person, and a campaign ends its own rounds.
pub(crate) fn decide(inputs: &v1::DecisionInputs, found: &Judgement) -> Option<v1::Decision> {
    inputs
        .optimizer
        .as_ref()
        .filter(|optimizer| !optimizer.in_campaign)?;

    let has_lost = |arm: usize| {
        matches!(
            found.reading_of(arm),
            Reading::Worse | Reading::Inconclusive
        )
    };

    // An experiment whose treatments are all excluded waits for the person who may bring one back.
    let has_dropped_the_rest = treatments(inputs).all(|arm| is_left_out(inputs, arm))
        && !treatments(inputs).all(|arm| is_excluded(inputs, arm));

    let reason = if !treatments(inputs).all(|arm| has_lost(arm) || is_excluded(inputs, arm)) {
        return None;
    } else if last_look(inputs).is_some() {
        "the last look found no winner"
    } else if has_dropped_the_rest {
        "every treatment was dropped"
    } else {
        return None;
    };

    let row = found.primary()?;
    let mut statistics = vec![number("units", found.result.users as f64)];
    let mut narrative = Vec::new();
    for (arm, cell) in row.result.cells.iter().enumerate().skip(1) {
        let name = variant(inputs, arm);
        let metric = &row.metric.metric;
        let Some(((lift, lower), upper)) = cell.lift.zip(cell.lift_lower).zip(cell.lift_upper)
        else {
            continue;
        };

        let text = format!(
            "Under '{name}', {metric} changes by {:+.1}% (95% interval {:+.1}% to {:+.1}%).",
            100.0 * lift,
            100.0 * lower,
            100.0 * upper
        );

        let names = ["lift", "lift_lower", "lift_upper"].map(|prefix| format!("{prefix}.{name}"));
        narrative.push(sentence(text, &names.each_ref().map(String::as_str)));
        statistics.extend(
            names
                .into_iter()
                .zip([lift, lower, upper])
                .map(|(name, value)| number(name, value)),
        );
    }

    narrative.push(sentence(
        "The experiment ends, and its users get the flag's default again.".to_owned(),
        &[],
    ));

    Some(v1::Decision {
        action: v1::decision::Action::Stop as i32,
        policy: POLICY.to_owned(),
        weights_before: inputs.weights.clone(),
        statistics,
        alternatives: vec![v1::Alternative {
            weights: inputs.weights.clone(),
            reason: "keep running: enrolled users would keep their variant".to_owned(),
        }],
        traffic_moved_basis_points: WHOLE
            .saturating_sub(inputs.weights.first().copied().unwrap_or(0)),
        narrative,
        reason: reason.to_owned(),
        ..common(inputs)
    })
}
