//! Summaries as they stand now, and what memory needs from an experiment before its flag changes and its sample is dropped.

use featureops_core::replication::replica::Replica;
use featureops_memory::{opportunities, outcome};
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::metric::Kind;
use featureops_proto::v1::{
    AnalyzeExperimentRequest, Experiment, ExperimentOutcome, ExperimentSummary, SegmentBaseline,
};
use featureops_state::{DueSummary, State};
use featureops_text::format::key_of;
use featureops_text::results::fallback;
use prost::Message as _;

use crate::insights::result_users::ResultUsers;
use crate::insights::{Material, overall, question};

const MAX_VALUE_BYTES: usize = 2 << 10;

/// A metric by segment, among the sampled control users whom the result counts. Empty for a ratio.
pub(super) fn segment_baselines(
    state: &State,
    environment: &str,
    id: &str,
    metric: &str,
) -> Vec<SegmentBaseline> {
    let Some(view) = state.experiment_view(environment, id) else {
        return Vec::new();
    };
    let Some(input) = view
        .metrics
        .iter()
        .find(|input| input.metric == metric && input.kind() != Kind::Ratio)
    else {
        return Vec::new();
    };

    let counted = crate::insights::result(state, environment, id)
        .and_then(|result| ResultUsers::in_ledger(state, &view, &result, input).ok());
    let Some(counted) = counted.filter(|counted| !counted.is_ratio) else {
        return Vec::new();
    };

    let control = counted.users.iter().filter(|user| user.arm == 0);
    let users: Vec<_> = control
        .map(|user| (user.values.as_slice(), user.outcome))
        .collect();
    opportunities::segment_baselines(&counted.dimensions, &users)
}

/// A summary whose flag fields and segment baselines are filled in. The flag's are kept from a provisional summary.
pub(crate) fn context(
    replica: &Replica,
    due: &DueSummary,
    experiment: &Experiment,
) -> ExperimentSummary {
    let provisional =
        replica.read(|state| state.stored::<ExperimentSummary>(&due.environment, &due.experiment));
    let mut summary = provisional.map_or_else(
        || replica.read(|state| of_flag(state, &due.environment, experiment)),
        |stored| stored.value,
    );

    if !experiment.dimensions.is_empty() {
        summary.segment_baselines = segment_baselines(
            &replica.copy(),
            &due.environment,
            &due.experiment,
            &experiment.primary_metric,
        );
    }

    summary
}

/// A summary with only the fields that come from the flag.
fn of_flag(state: &State, environment: &str, experiment: &Experiment) -> ExperimentSummary {
    let mut flag = state
        .flag(environment, &experiment.flag)
        .unwrap_or_default();
    flag.variants.retain(|variant, value| {
        value.encoded_len() <= MAX_VALUE_BYTES
            && experiment.arms.iter().any(|arm| arm.variant == *variant)
    });

    ExperimentSummary {
        flag_description: flag.description,
        flag_tags: flag.tags,
        variant_values: flag.variants,
        ..ExperimentSummary::default()
    }
}

/// What the summary of an experiment that has none would say now.
pub(super) fn of_now(
    state: &State,
    environment: &str,
    experiment: Experiment,
    with_result: bool,
) -> ExperimentSummary {
    let id = key_of(&experiment.name);
    let analyze = || {
        let question = question(&AnalyzeExperimentRequest::default()).ok()?;
        Material::of(state, environment, id)?
            .analysis(&question, None)
            .ok()
    };

    let mut summary = of_flag(state, environment, &experiment);
    summary.conclusion = state.conclusion(environment, id);
    if with_result && experiment.start_time.is_some() {
        summary.analysis = analyze();
    }

    summary.experiment = Some(experiment);
    summary
}

/// A stored summary with what can change after it is final: the conclusion, and a revert of the ship.
pub fn up_to_date(
    state: &State,
    environment: &str,
    mut summary: ExperimentSummary,
) -> ExperimentSummary {
    let id = key_of(&summary.name);
    summary.conclusion = state.conclusion(environment, id);

    let now = state.experiment(environment, id);
    if let Some((then, now)) = summary.experiment.as_mut().zip(now)
        && then.shipped_variant != now.shipped_variant
    {
        summary.served_variant.clone_from(&now.shipped_variant);
        then.shipped_variant = now.shipped_variant;
    }

    summary
}

/// A campaign's holdout is meant to be worse than the champion, so it counts as a variant only if it wins or ships.
fn leave_out_holdout(state: &State, environment: &str, summary: &mut ExperimentSummary) {
    let (Some(experiment), Some(analysis)) = (&summary.experiment, &mut summary.analysis) else {
        return;
    };
    let Some(holdout) = experiment.arms.last().map(|arm| &arm.variant) else {
        return;
    };
    if *holdout == experiment.shipped_variant
        || !state.has_holdout_arm(environment, key_of(&experiment.name))
    {
        return;
    }

    let phases = analysis.earlier_phases.iter_mut();
    let earlier = phases.filter_map(|phase| phase.result.as_mut());
    for result in analysis.result.iter_mut().chain(earlier) {
        result
            .variants
            .retain(|one| one.variant != *holdout || one.reading() == Reading::Better);
    }
}

pub(super) fn describe(
    state: &State,
    environment: &str,
    mut summary: ExperimentSummary,
) -> ExperimentOutcome {
    leave_out_holdout(state, environment, &mut summary);
    let result = summary.analysis.as_ref().map(fallback::of_analysis);
    let result = result.unwrap_or_default();
    let mut described = outcome::of_summary(&summary, &result);

    if let (Some(experiment), Some(analysis)) = (&summary.experiment, &summary.analysis) {
        let earlier = &analysis.earlier_phases;
        described.users = overall::of(experiment, &result, earlier, described.users).users;
    }
    described
}
