//! What a record says about covariates under the inverse-variance estimator.

use featureops_proto::v1;

use super::inverse_variance::adjust;
use crate::moments::{Both, Scope, both, metric_of};
use crate::number::number;

/// The numbers for a decision record: each theta, and the adjustment's effect on each contrast. Empty without
/// covariates.
pub(crate) fn numbers(inputs: &v1::DecisionInputs, metric: &v1::MetricInput) -> Vec<v1::Number> {
    let mut numbers = Vec::new();
    if inputs.covariates.is_empty() {
        return numbers;
    }
    let Ok(Both {
        plain,
        adjusted: Some((table, theta)),
    }) = both(inputs, metric, Scope::Generation)
    else {
        return numbers;
    };

    for (covariate, theta) in inputs.covariates.iter().zip(theta) {
        numbers.push(number(format!("theta.{}", covariate.attribute), theta));
    }
    let (Ok(Some(plain)), Ok(Some(adjusted))) = (adjust(&plain), adjust(&table)) else {
        return numbers;
    };
    for (arm, input) in inputs.arms.iter().enumerate().skip(1) {
        if let (Some(plain), Some(adjusted)) = (plain.contrast(arm), adjusted.contrast(arm)) {
            let variant = &input.variant;
            numbers.push(number(
                format!("unadjusted_difference.{variant}"),
                plain.difference,
            ));

            numbers.push(number(
                format!("unadjusted_standard_error.{variant}"),
                plain.standard_error(),
            ));

            if plain.variance > 0.0 {
                let reduction = 1.0 - adjusted.variance / plain.variance;
                numbers.push(number(format!("variance_reduction.{variant}"), reduction));
            }
        }
    }

    numbers
}

/// The decision record's sentence about the primary metric's covariates.
pub(crate) fn story(inputs: &v1::DecisionInputs) -> Option<v1::Sentence> {
    let metric = metric_of(inputs, v1::Role::Primary).ok()?;
    sentence(inputs, metric)
}

/// The decision record's sentence about one metric's covariates.
pub(crate) fn sentence(
    inputs: &v1::DecisionInputs,
    metric: &v1::MetricInput,
) -> Option<v1::Sentence> {
    let numbers: Vec<v1::Number> = numbers(inputs, metric)
        .into_iter()
        .filter(|number| number.name.starts_with("theta."))
        .collect();

    let taken = inputs.covariates.iter().zip(&numbers);
    let text: Vec<String> = taken
        .map(|(covariate, theta)| format!("{} times {}", theta.value, covariate.attribute))
        .collect();
    (!numbers.is_empty()).then(|| v1::Sentence {
        text: format!(
            "From each unit's {} were taken {}, known before its exposure.",
            metric.metric,
            text.join(" and ")
        ),
        numbers: numbers.into_iter().map(|number| number.name).collect(),
    })
}
