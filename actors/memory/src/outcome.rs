//! The one description of how an experiment stands or ended. Lists, filters and answers select by its fields.

use featureops_proto::internal::words::VerdictWord;
use featureops_proto::v1::experiment::State;
use featureops_proto::v1::experiment_outcome::Variant;
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::{
    ExperimentOutcome, ExperimentResult, ExperimentSummary, MemoryEffect, MemoryEntry,
    VariantResult,
};

use crate::entry;
use crate::prior::{is_loss, is_win};

/// What the effect's own metric shows. An import is judged by a fixed-horizon test.
pub fn reading(effect: &MemoryEffect) -> Reading {
    match effect.reading() {
        Reading::Unspecified if effect.early => Reading::Early,
        Reading::Unspecified if is_win(effect) => Reading::Better,
        Reading::Unspecified if is_loss(effect) => Reading::Worse,
        Reading::Unspecified => Reading::Inconclusive,
        reading => reading,
    }
}

/// As [`reading`], but on the primary metric it is the variant's reading, which also weighs the other metrics.
pub fn judgement(effect: &MemoryEffect) -> Reading {
    match effect.variant_reading() {
        Reading::Unspecified => reading(effect),
        _ if effect.secondary => reading(effect),
        of_variant => of_variant,
    }
}

fn is_decided(variant: &VariantResult) -> bool {
    variant.reading() == Reading::Mixed
        || matches!(
            VerdictWord::of(&variant.verdict),
            Some(VerdictWord::Ship | VerdictWord::Kill | VerdictWord::Iterate)
        )
}

/// Describes an experiment of this cluster, in any state. `result` is that of the summary's analysis.
pub fn of_summary(summary: &ExperimentSummary, result: &ExperimentResult) -> ExperimentOutcome {
    let experiment = summary.experiment.clone().unwrap_or_default();
    let entry = entry::of_experiment(summary, &experiment);

    // The effects come from an earlier phase if the last one compared nothing.
    let variant = |of_result: &VariantResult| {
        let mut primary = entry.effects.iter().filter(|effect| !effect.secondary);
        let reading = primary
            .find(|effect| effect.variant == of_result.variant)
            .map(MemoryEffect::variant_reading)
            .filter(|reading| *reading != Reading::Unspecified);

        Variant {
            variant: of_result.variant.clone(),
            reading: reading.unwrap_or(of_result.reading()).into(),
        }
    };

    let mut metrics = vec![experiment.primary_metric.clone()];
    metrics.extend_from_slice(&experiment.secondary_metrics);
    metrics.extend_from_slice(&entry.guardrails);
    metrics.extend_from_slice(&experiment.added_metrics);

    let analysis = summary.analysis.as_ref();
    let arms = analysis.iter().flat_map(|analysis| &analysis.arms);
    let users = arms.map(|arm| arm.units).sum();
    let is_mismatched = analysis.is_some_and(|analysis| {
        analysis
            .sample_ratio_p
            .is_some_and(|p_value| p_value < analysis.sample_ratio_threshold)
    });

    ExperimentOutcome {
        state: experiment.state,
        variants: result.variants.iter().map(variant).collect(),
        metrics,
        create_time: experiment.create_time,
        start_time: experiment.start_time,
        users,
        ready_for_decision: experiment.state() != State::Stopped
            && result.variants.iter().any(is_decided),
        sample_ratio_mismatch: users > 0 && is_mismatched,
        entry: Some(entry),
        ..ExperimentOutcome::default()
    }
}

/// Describes an imported experiment, without a copy of its entry.
pub fn of_import(entry: &MemoryEntry) -> ExperimentOutcome {
    let (primary, secondary): (Vec<&MemoryEffect>, Vec<&MemoryEffect>) =
        entry.effects.iter().partition(|effect| !effect.secondary);

    let variant = |effect: &&MemoryEffect| Variant {
        variant: effect.variant.clone(),
        reading: judgement(effect).into(),
    };

    let mut metrics: Vec<String> = primary
        .iter()
        .chain(&secondary)
        .map(|effect| effect.metric.clone())
        .collect();
    metrics.dedup();

    ExperimentOutcome {
        state: State::Stopped.into(),
        variants: primary.iter().map(variant).collect(),
        metrics,
        ..ExperimentOutcome::default()
    }
}
