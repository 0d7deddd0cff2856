//! The frozen results of an experiment's earlier phases.

use featureops_decision::finding::Finding;
use featureops_proto::internal::words::FindingId;
use featureops_proto::log::PhaseRecord;
use featureops_proto::timestamp_if_set;
use featureops_proto::v1::{DecisionInputs, Experiment, PhaseResult, experiment};
use featureops_state::{ArmTotals, ExperimentView, State};
use featureops_text::format::count_text;

use super::outcome::Outcome;
use super::status::arms;

/// Parts of the hash space.
const PARTS: f64 = 256.0;

/// An experiment's earlier phases, each with the sums that were last read for it.
pub fn of(state: &State, number: u32) -> Vec<PhaseRecord> {
    let mut phases = Vec::clone(&state.earlier_phases(number));
    for inputs in phases.iter_mut().filter_map(|phase| phase.inputs.as_mut()) {
        let generation = inputs.generation;
        inputs
            .optimizer
            .iter_mut()
            .for_each(|optimizer| optimizer.result = state.result_inputs(number, generation));
    }
    phases
}

/// Oldest first.
pub fn results(current: &ExperimentView, phases: &[PhaseRecord]) -> Vec<PhaseResult> {
    (1..)
        .zip(phases)
        .filter_map(|(number, phase)| result(current, number, phase))
        .collect()
}

fn result(current: &ExperimentView, number: u32, phase: &PhaseRecord) -> Option<PhaseResult> {
    let inputs = phase.inputs.as_ref()?;
    let mut view = ExperimentView {
        experiment: Experiment {
            state: experiment::State::Stopped.into(),
            ..current.experiment.clone()
        },
        arms: (0..inputs.arms.len())
            .map(|arm| totals(inputs, arm))
            .collect(),
        strata: inputs.strata.clone(),
        weights: inputs.weights.clone(),
        inputs: inputs.clone(),
        verdicts: Default::default(),
        ..current.clone()
    };

    super::external::leave_out_excluded(&mut view);
    let outcome = Outcome::of(&view, Vec::new(), Default::default()).ok()?;
    Some(PhaseResult {
        number,
        start_time: timestamp_if_set(phase.start_ms),
        end_time: timestamp_if_set(inputs.optimizer.as_ref()?.follow_up.as_ref()?.end_ms),
        ended_by: phase.ended_by.clone(),
        arms: arms(&view, Some(&outcome)),
        contrasts: outcome.contrasts(),
        decisions: outcome.verdicts(),
        follow_up: outcome.found.follow_up(),
        kept: if inputs.kept_parts == 0 {
            1.0
        } else {
            f64::from(inputs.kept_parts) / PARTS
        },
        result: Some(outcome.found.result),
    })
}

pub(super) fn totals(inputs: &DecisionInputs, arm: usize) -> ArmTotals {
    let mut totals = ArmTotals {
        units: 0,
        marked: 0,
        sums: Vec::new(),
    };
    for cell in inputs
        .strata
        .iter()
        .filter_map(|cohort| cohort.arms.get(arm))
    {
        totals.units += cell.units;
        totals.sums.resize(cell.slots.len(), 0);
        for (sum, slot) in totals.sums.iter_mut().zip(&cell.slots) {
            *sum = sum.saturating_add(slot.sum.map_or(0, |slot_sum| slot_sum.get()));
        }
    }
    totals
}

/// Users who came from another arm may still show its effect.
pub fn moved(view: &ExperimentView, users: u64) -> Option<Finding> {
    (users > 0).then(|| Finding {
        id: FindingId::Moved.as_str(),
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
