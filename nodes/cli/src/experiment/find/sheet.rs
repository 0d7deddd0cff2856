//! A list of experiments as CSV.

use featureops_proto::v1::ExperimentOutcome;
use featureops_text::internal::outcome::result_text;
use featureops_text::internal::sheet::{number, text};
use prost_types::Timestamp;

/// One row for each experiment, with the result that a list shows for it.
pub fn of_experiments(experiments: &[ExperimentOutcome]) -> String {
    let header = [
        "experiment",
        "state",
        "import",
        "flag",
        "description",
        "author",
        "started",
        "ended",
        "users",
        "result",
        "variant",
        "metric",
        "lift",
        "lift_lower",
        "lift_upper",
        "shipped",
        "conclusion",
        "learned",
    ];
    let time = |moment: Option<Timestamp>| {
        let whole_second = moment.map(|moment| Timestamp { nanos: 0, ..moment });
        whole_second
            .map(|moment| moment.to_string())
            .unwrap_or_default()
    };

    let rows = experiments.iter().map(|outcome| {
        let entry = outcome.entry.clone().unwrap_or_default();
        let effect = outcome.effect.as_ref();
        let interval = effect.and_then(|effect| effect.measured);
        [
            text(&entry.id),
            text(&outcome.state().as_str_name().to_lowercase()),
            text(&entry.source),
            text(&entry.flag),
            text(&entry.description),
            text(&outcome.author),
            time(outcome.start_time),
            time(entry.end_time),
            number(entry.source.is_empty().then_some(outcome.users as f64)),
            text(&result_text(outcome)),
            text(effect.map_or("", |effect| &effect.variant)),
            text(effect.map_or("", |effect| &effect.metric)),
            number(effect.map(|effect| effect.lift)),
            number(interval.map(|interval| interval.lower)),
            number(interval.map(|interval| interval.upper)),
            text(&entry.shipped_variant),
            text(&entry.conclusion),
            text(&entry.learned),
        ]
    });

    let lines = std::iter::once(header.join(",")).chain(rows.map(|row| row.join(",")));
    lines.map(|line| line + "\n").collect()
}
