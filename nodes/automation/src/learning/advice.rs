//! Holds an uplift model's advice to the experiment's result. The model sees one metric, and cannot know what else a variant does.

use featureops_proto::internal::words::VerdictWord;
use featureops_proto::unix_ms;
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::training_run::State as RunState;
use featureops_proto::v1::uplift::Objection;
use featureops_proto::v1::{ExperimentResult, ExperimentSummary, Uplift, UpliftReport};
use featureops_state::State;
use featureops_text::internal::effects::difference_text;

const OUTDATED: &str = "This model learned from other users than the result counts now, because the excluded segments have \
                        changed. Train it again.";

/// Why the result disagrees with the model's advice, if it does, and what to say instead.
fn objection(
    report: &UpliftReport,
    result: &ExperimentResult,
    is_plain: bool,
) -> Option<(Objection, String)> {
    let treatment = result
        .variants
        .iter()
        .find(|variant| variant.variant == report.treatment)?;

    let name = &treatment.variant;
    let text = &treatment.text;
    let is_served = report.quintiles.iter().any(|group| group.targeted > 0.0);
    let is_primary_worse = result.metrics.first().is_some_and(|row| {
        row.cells
            .iter()
            .any(|cell| cell.variant == *name && cell.reading() == Reading::Worse)
    });

    // The model weighs a loss in the primary metric only if that is its outcome.
    let primary = result.metrics.first().and_then(|row| row.metric.as_ref());
    let sees_primary = primary.is_some_and(|metric| metric.metric == report.outcome);

    let does_harm = !treatment.harmed_metrics.is_empty()
        || (is_primary_worse && !sees_primary)
        || (treatment.reading() == Reading::Worse && !is_primary_worse);
    Some(match treatment.reading() {
        Reading::Blocked => (Objection::Blocked, format!("There is no advice. {text}")),
        _ if does_harm => (
            Objection::Harm,
            format!("The model does not weigh harm, so it cannot advise serving '{name}'. {text}"),
        ),
        Reading::Early if !report.rules.is_empty() => (
            Objection::Early,
            format!("These rules for '{name}' are tentative. {text}"),
        ),
        _ if !report.rules.is_empty() => return None,
        // Without rules, the advice is one variant for everyone.
        _ if (treatment.verdict == VerdictWord::Ship) == is_served || !(is_served || is_plain) => {
            return None;
        }
        _ => (
            Objection::OtherVerdict,
            format!("Decide by the experiment's result: {text}"),
        ),
    })
}

/// The experiment's result, also after it was archived.
pub(super) fn result_of(
    state: &State,
    environment: &str,
    experiment: &str,
) -> Option<ExperimentResult> {
    let archived = state
        .stored::<ExperimentSummary>(environment, experiment)
        .filter(|summary| summary.value.archived);

    match archived {
        Some(summary) => summary.value.analysis.and_then(|analysis| analysis.result),
        None => crate::insights::result(state, environment, experiment),
    }
}

/// Whether the experiment's exclusions, or an excluded segment, have changed since the last run began.
fn is_outdated(state: &State, environment: &str, experiment: &str, uplift: &Uplift) -> bool {
    let Some(start) = uplift.run.as_ref().and_then(|run| run.start_time) else {
        return false;
    };

    let definition = state
        .experiment(environment, experiment)
        .unwrap_or_default();
    let changes = definition
        .excluded_segment_changes
        .iter()
        .filter_map(|change| change.time.as_ref().map(unix_ms));
    let edits = definition
        .excluded_segments
        .first()
        .and_then(|_| result_of(state, environment, experiment))
        .into_iter()
        .flat_map(|result| result.excluded_segments)
        .map(|segment| segment.edit_ms);

    changes.chain(edits).any(|ms| ms > unix_ms(&start))
}

/// The stored report that stays until a new run succeeds. One about other users does not.
#[must_use]
pub fn kept_report(state: &State, environment: &str, experiment: &str) -> Option<UpliftReport> {
    let uplift = state.stored::<Uplift>(environment, experiment)?.value;
    if is_outdated(state, environment, experiment, &uplift) {
        return None;
    }
    uplift.report
}

/// The stored model, with advice that agrees with the current result.
#[must_use]
pub fn stored(state: &State, environment: &str, experiment: &str) -> Option<Uplift> {
    let mut uplift = state.stored::<Uplift>(environment, experiment)?.value;
    if is_outdated(state, environment, experiment, &uplift) {
        if let Some(report) = &mut uplift.report {
            OUTDATED.clone_into(&mut report.summary);
            report.rules.clear();
            uplift.objection = Objection::Outdated.into();
        }
        let runs = uplift.run.iter_mut();
        for run in runs.filter(|run| run.state() == RunState::Promoted) {
            OUTDATED.clone_into(&mut run.message);
        }
        return Some(uplift);
    }

    let result = result_of(state, environment, experiment);
    let is_plain = uplift
        .options
        .as_ref()
        .is_none_or(|options| options.cost == 0.0 && options.metric.is_empty());

    if let Some((report, result)) = uplift.report.as_mut().zip(result)
        && let Some((cause, advice)) = objection(report, &result, is_plain)
    {
        let finding = if report.heterogeneity {
            "The effect differs between users."
        } else {
            "No evidence shows that the effect differs between users."
        };
        let average = report.average_effect.map(|effect| {
            format!(
                "On average, '{}' changes {} by {}. ",
                report.treatment,
                report.outcome,
                difference_text(report.is_rate, effect.estimate)
            )
        });

        report.summary = format!("{}{finding} {advice}", average.unwrap_or_default());
        if cause != Objection::Early {
            report.rules.clear();
        }
        uplift.objection = cause.into();
        let finished = uplift
            .run
            .as_mut()
            .filter(|run| run.state() == RunState::Promoted);

        finished
            .into_iter()
            .for_each(|run| run.message.clone_from(&report.summary));
    }

    Some(uplift)
}
