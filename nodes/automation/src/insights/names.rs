//! Adds what a result's sentences call its metrics and its generated variants.

use featureops_state::{ExperimentView, State};
use featureops_text::format::value_text;
use featureops_text::internal::variant::is_generated;
use prost_types::value::Kind;

/// A variant with a longer text keeps its key.
const VARIANT_CHARACTERS_MAX: usize = 120;

fn variant_name(value: &prost_types::Value) -> Option<String> {
    match value.kind.as_ref()? {
        Kind::StringValue(text) => {
            let fits = (1..=VARIANT_CHARACTERS_MAX).contains(&text.chars().count());
            (fits && !text.starts_with("data:")).then(|| text.clone())
        }
        Kind::NumberValue(_) => Some(value_text(value)),
        _ => None,
    }
}

pub(super) fn add(state: &State, environment: &str, view: &mut ExperimentView) {
    let inputs = &mut view.inputs;
    let result = inputs
        .optimizer
        .iter()
        .flat_map(|optimizer| &optimizer.result);
    let of_history = result
        .flat_map(|result| &result.history)
        .flat_map(|history| &history.metrics)
        .filter_map(|sums| Some(&sums.metric.as_ref()?.metric));

    for key in inputs
        .metrics
        .iter()
        .map(|metric| &metric.metric)
        .chain(of_history)
    {
        let unit = state.metric(environment, key).unwrap_or_default().unit;
        inputs
            .metric_names
            .insert(key.clone(), state.metric_name(environment, key));
        inputs.metric_units.insert(key.clone(), unit);
    }

    if inputs.arms.iter().any(|arm| is_generated(&arm.variant))
        && let Some(flag) = state.flag(environment, &view.experiment.flag)
    {
        let generated = flag.variants.iter().filter(|(key, _)| is_generated(key));
        let named = generated.filter_map(|(key, value)| Some((key.clone(), variant_name(value)?)));
        inputs.variant_names = named.collect();
    }
}

/// The names of these metrics, with `separator` between them.
pub(super) fn metrics(
    view: &ExperimentView,
    keys: impl IntoIterator<Item: AsRef<str>>,
    separator: &str,
) -> String {
    let names = keys
        .into_iter()
        .map(|key| metric(view, key.as_ref()).to_owned());
    Vec::from_iter(names).join(separator)
}

pub(super) fn metric<'a>(view: &'a ExperimentView, key: &'a str) -> &'a str {
    view.inputs
        .metric_names
        .get(key)
        .map_or(key, String::as_str)
}

pub(super) fn variant<'a>(view: &'a ExperimentView, key: &'a str) -> &'a str {
    view.inputs
        .variant_names
        .get(key)
        .map_or(key, String::as_str)
}
