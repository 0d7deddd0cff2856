//! What an experiment shows over all its phases. It is computed for each answer, and never stored.

use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::{
    Experiment, ExperimentAnalysis, ExperimentResult, ExperimentStatus, MetricResult,
    OverallOutcome, PhaseResult,
};
use featureops_state::State;
use featureops_text::format::plural;
use featureops_text::internal::outcome::deciding_result;
use featureops_text::internal::result::reading_text;
use featureops_text::results::fallback;

use super::{Material, phases};

/// Sets a status' outcome. Call it last, because a finding can still change the result.
pub fn add_to_status(status: &mut ExperimentStatus) {
    let last = fallback::of_status(status);
    let earlier = &status.earlier_phases;
    let experiment = status.experiment.as_ref();
    let outcome = experiment.map(|experiment| of(experiment, &last, earlier, status.exposed_units));
    status.outcome = outcome;
}

/// Sets the outcome of an experiment's analysis. Call it last, because a finding can still change the result.
pub fn add_to_analysis(experiment: &Experiment, analysis: &mut ExperimentAnalysis) {
    let last = fallback::of_analysis(analysis);
    let in_ledger = analysis.arms.iter().map(|arm| arm.units).sum();
    let outcome = of(experiment, &last, &analysis.earlier_phases, in_ledger);
    analysis.outcome = Some(outcome);
}

/// The result of the phase that decides an experiment. `None` if there is no such experiment, or it has no result.
#[must_use]
pub fn result(state: &State, environment: &str, id: &str) -> Option<ExperimentResult> {
    let material = Material::of(state, environment, id)?;
    let view = &material.view;
    let last = material.outcome().ok()?.found.result;
    let earlier = phases::results(view, &material.phases);
    let outcome = of(&view.experiment, &last, &earlier, view.rows);
    Some(deciding_result(Some(&outcome), &last).clone())
}

/// The outcome of an experiment whose ledger has `in_ledger` users in the `last` phase.
#[must_use]
pub fn of(
    experiment: &Experiment,
    last: &ExperimentResult,
    earlier: &[PhaseResult],
    in_ledger: u64,
) -> OverallOutcome {
    // A ledger that was thinned holds fewer users than a result from the event history counts.
    let last_phase_users = in_ledger.max(last.enrolled_users);
    let mut outcome = OverallOutcome {
        users: last_phase_users,
        reading: last.reading,
        action: last.action.clone(),
        shipped_variant: experiment.shipped_variant.clone(),
        last_phase_users,
        ..OverallOutcome::default()
    };
    let Some(phase) = deciding_phase(last, earlier) else {
        return outcome;
    };

    let result = fallback::of_phase(phase).into_owned();
    let users: u64 = phase.arms.iter().map(|arm| arm.units).sum();
    outcome.earlier_phase = phase.number;
    outcome.earlier_text = format!(
        "The last phase has no comparison, so the experiment's result is that of phase {}, with {}: {}.",
        phase.number,
        plural(users, "user"),
        reading_text(result.reading())
    );

    // A ship ends the experiment. But a last phase that is blocked speaks against a ship.
    let mut variants = last.variants.iter();
    outcome.earlier_decides_ship = variants.all(|variant| variant.reading() != Reading::Blocked);

    if experiment.end_time.is_some() {
        outcome.earlier_decides = true;
        outcome.users = users;
        outcome.reading = result.reading;
        outcome.action.clone_from(&result.action);
    }
    outcome.earlier_result = Some(Box::new(result));
    outcome
}

/// The latest of the `earlier` phases that compared its variants, if the `last` one did not.
/// The memory takes its effects from the same phase.
fn deciding_phase<'p>(
    last: &ExperimentResult,
    earlier: &'p [PhaseResult],
) -> Option<&'p PhaseResult> {
    if compares(last, &last.metrics) {
        return None;
    }
    earlier.iter().rev().find(|phase| {
        let result = fallback::of_phase(phase);
        compares(&result, result.metrics.get(..1).unwrap_or_default())
    })
}

/// Whether the result has a lift that can be trusted in one of these metrics.
fn compares(result: &ExperimentResult, metrics: &[MetricResult]) -> bool {
    let is_trusted = |variant: &str| {
        let mut all = result.variants.iter();
        all.any(|one| one.variant == variant && one.reading() != Reading::Blocked)
    };
    let mut cells = metrics.iter().flat_map(|metric| &metric.cells);
    cells.any(|cell| cell.lift.is_some() && is_trusted(&cell.variant))
}

#[cfg(test)]
mod tests {
    use featureops_proto::timestamp;
    use featureops_proto::v1::{ArmStatus, MetricCell, VariantResult};
    use featureops_text::internal::outcome::{deciding_text, shipping_result};

    use super::*;

    fn result_with(reading: Reading, lift: Option<f64>) -> ExperimentResult {
        let variant = VariantResult {
            variant: "bold".to_owned(),
            reading: reading.into(),
            ..Default::default()
        };
        let cell = MetricCell {
            variant: "bold".to_owned(),
            lift,
            ..Default::default()
        };
        let metric = MetricResult {
            cells: vec![cell],
            ..Default::default()
        };
        ExperimentResult {
            reading: reading.into(),
            action: format!("Act on {reading:?}."),
            variants: vec![variant],
            metrics: vec![metric],
            enrolled_users: 70,
            ..Default::default()
        }
    }

    /// The first phase has found a winner among 600 users, and the second one has compared nothing.
    fn earlier() -> [PhaseResult; 2] {
        let arm = ArmStatus {
            units: 300,
            ..Default::default()
        };
        let phase = |number, result| PhaseResult {
            number,
            arms: vec![arm.clone(); 2],
            result: Some(result),
            ..Default::default()
        };
        [
            phase(1, result_with(Reading::Better, Some(0.1))),
            phase(2, result_with(Reading::Early, None)),
        ]
    }

    fn ended() -> Experiment {
        Experiment {
            end_time: Some(timestamp(1_000)),
            shipped_variant: "bold".to_owned(),
            ..Default::default()
        }
    }

    #[test]
    fn an_earlier_phase_decides_an_ended_experiment_whose_last_one_compared_nothing() {
        let last = result_with(Reading::Early, None);
        let outcome = of(&ended(), &last, &earlier(), 50);

        assert_eq!([outcome.users, outcome.last_phase_users], [600, 70]);
        assert_eq!(outcome.reading(), Reading::Better);
        assert_eq!(outcome.action, "Act on Better.");
        assert_eq!(outcome.shipped_variant, "bold");
        let deciding = deciding_result(Some(&outcome), &last);
        assert_eq!(deciding.reading(), Reading::Better);
        let text = deciding_text(Some(&outcome)).unwrap();
        assert!(text.contains("phase 1, with 600 users"), "{text}");
    }

    #[test]
    fn a_last_phase_that_compares_decides() {
        let last = result_with(Reading::Worse, Some(-0.1));
        let outcome = of(&ended(), &last, &earlier(), 90);

        assert_eq!(outcome.users, 90);
        assert_eq!(outcome.earlier_phase, 0);
        assert_eq!(deciding_result(Some(&outcome), &last), &last);
        assert_eq!(shipping_result(Some(&outcome), &last), last);
    }

    #[test]
    fn a_running_experiment_ships_by_an_earlier_phase_unless_the_last_is_blocked() {
        let running = Experiment::default();
        let last = result_with(Reading::Early, None);
        let outcome = of(&running, &last, &earlier(), 50);
        assert_eq!(outcome.reading(), Reading::Early);
        assert_eq!(deciding_text(Some(&outcome)), None);

        let shipping = shipping_result(Some(&outcome), &last);
        assert_eq!(shipping.reading(), Reading::Better);
        assert_eq!(shipping.variants[0].text, outcome.earlier_text);

        let blocked = result_with(Reading::Blocked, Some(0.1));
        let outcome = of(&running, &blocked, &earlier(), 50);
        assert_eq!(shipping_result(Some(&outcome), &blocked), blocked);
    }
}
