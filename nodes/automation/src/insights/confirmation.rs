//! The command that starts a confirming test for a segment that stands out.

use featureops_analysis::confirm::conditions_of;
use featureops_proto::internal::PRODUCTION;
use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::{Experiment, ExperimentResult};
use featureops_proto::{Collection, Name};
use featureops_text::rule::describe_clause;

/// One word for a POSIX shell, whatever the text.
fn quoted(text: &str) -> String {
    let is_plain = !text.is_empty()
        && text
            .chars()
            .all(|character| character.is_ascii_alphanumeric() || "-_.".contains(character));
    if is_plain {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

/// What a suggested command must end with to reach the experiment's environment.
fn environment_option(experiment: &Experiment) -> String {
    match Name::parse(&experiment.name, Collection::Experiments) {
        Ok(name) if name.environment != PRODUCTION => {
            format!(" --environment {}", name.environment)
        }
        _ => String::new(),
    }
}

/// Gives each segment its command. Data that cannot be trusted has no segments, and a variant that does harm gets no new test.
pub(super) fn advise(result: &mut ExperimentResult, experiment: &Experiment) {
    if result.reading() == Reading::Blocked {
        result.segments.clear();
    }
    let Ok(name) = Name::parse(&experiment.name, Collection::Experiments) else {
        return;
    };
    let environment = environment_option(experiment);

    let is_testable = |variant: &String| {
        experiment.external.is_none()
            && experiment
                .bandit
                .as_ref()
                .is_none_or(|bandit| !bandit.is_contextual())
            && experiment.state() != featureops_proto::v1::experiment::State::Tripped
            && result.variants.iter().any(|variant_result| {
                variant_result.variant == *variant && variant_result.harmed_metrics.is_empty()
            })
    };

    for segment in result
        .segments
        .iter_mut()
        .filter(|segment| is_testable(&segment.variant))
    {
        let conditions = conditions_of(segment);
        segment.command = format!(
            "featureops experiment run {} --confirm {} --variant={} --for={}{environment}",
            quoted(&experiment.flag),
            name.id,
            quoted(&segment.variant),
            quoted(&describe_clause(&conditions))
        );
    }
}
