//! The frozen results of an experiment's earlier phases.

use featureops_decision::hygiene::Finding;
use featureops_proto::log::PhaseRecord;
use featureops_proto::timestamp_if_set;
use featureops_proto::v1::{DecisionInputs, Experiment, PhaseResult, experiment};
use featureops_state::{ArmTotals, ExperimentView};
use featureops_text::format::count_text;

use super::status::Results;
use super::traffic::Traffic;

/// Parts of the hash space.
const PARTS: f64 = 256.0;

/// Oldest first.
pub fn results(current: &ExperimentView, phases: &[PhaseRecord]) -> Vec<PhaseResult> {
    (1..).zip(phases).filter_map(|(number, phase)| result(current, number, phase)).collect()
}

fn result(current: &ExperimentView, number: u32, phase: &PhaseRecord) -> Option<PhaseResult> {
    let inputs = phase.inputs.as_ref()?;
    let view = ExperimentView {
        experiment: Experiment { state: experiment::State::Stopped.into(), ..current.experiment.clone() },
        arms: (0..inputs.arms.len()).map(|arm| totals(inputs, arm)).collect(),
        strata: inputs.strata.clone(),
        weights: inputs.weights.clone(),
        inputs: inputs.clone(),
        ..current.clone()
    };
    let question = super::question(&Default::default()).ok()?;
    let analysis = super::analyze(&view, Vec::new(), &Traffic::default(), &question).ok();
    let results = Results::of(&view, analysis.as_ref(), super::verdicts::assess(inputs).as_ref());
    Some(PhaseResult {
        number,
        start_time: timestamp_if_set(phase.start_ms),
        end_time: timestamp_if_set(inputs.optimizer.as_ref()?.follow_up.as_ref()?.end_ms),
        ended_by: phase.ended_by.clone(),
        arms: results.arms,
        result: None,
        contrasts: results.contrasts,
        decisions: results.decisions,
        follow_up: analysis.and_then(|analysis| analysis.follow_up),
        kept: if inputs.kept_parts == 0 { 1.0 } else { f64::from(inputs.kept_parts) / PARTS },
    })
}

fn totals(inputs: &DecisionInputs, arm: usize) -> ArmTotals {
    let mut totals = ArmTotals { units: 0, marked: 0, sums: Vec::new() };
    for cell in inputs.strata.iter().filter_map(|cohort| cohort.arms.get(arm)) {
        totals.units += cell.units;
        totals.sums.resize(cell.slots.len(), 0);
        for (sum, slot) in totals.sums.iter_mut().zip(&cell.slots) {
            *sum = sum.saturating_add(slot.sum.map_or(0, |own| own.get()));
        }
    }
    totals
}

/// Users who came from another arm may still show its effect.
pub fn moved(view: &ExperimentView, users: u64) -> Option<Finding> {
    (users > 0).then(|| Finding {
        id: "moved",
        text: format!(
            "{} of this phase's {} users had another variant in the previous phase. They count for their new one, so a \
             lasting effect of the old one can blur the result",
            count_text(users.min(view.rows)),
            count_text(view.rows)
        ),
        blocks: false,
        arm: None,
    })
}
