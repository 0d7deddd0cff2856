//! A list of experiments as CSV.

use featureops_proto::v1::ExperimentOutcome;
use featureops_text::internal::outcome::result_text;
use featureops_text::internal::sheet::{Cell, Sheet};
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
        whole_second.map_or(Cell::Empty, |moment| Cell::id(moment.to_string()))
    };

    let mut sheet = Sheet::new(header);
    for outcome in experiments {
        let entry = outcome.entry.clone().unwrap_or_default();
        let effect = outcome.effect.as_ref();
        let interval = effect.and_then(|effect| effect.measured);
        sheet.push([
            Cell::text(&entry.id),
            Cell::text(outcome.state().as_str_name().to_lowercase()),
            Cell::text(&entry.source),
            Cell::text(&entry.flag),
            Cell::text(&entry.description),
            Cell::text(&outcome.author),
            time(outcome.start_time),
            time(entry.end_time),
            Cell::number(entry.source.is_empty().then_some(outcome.users as f64)),
            Cell::text(result_text(outcome)),
            Cell::text(effect.map_or("", |effect| &effect.variant)),
            Cell::text(effect.map_or("", |effect| &effect.metric)),
            Cell::number(effect.map(|effect| effect.lift)),
            Cell::number(interval.map(|interval| interval.lower)),
            Cell::number(interval.map(|interval| interval.upper)),
            Cell::text(&entry.shipped_variant),
            Cell::text(&entry.conclusion),
            Cell::text(&entry.learned),
        ]);
    }

    sheet.into_text()
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::MemoryEntry;

    use super::*;

    #[test]
    fn a_description_does_not_become_a_formula() {
        let outcome = ExperimentOutcome {
            entry: Some(MemoryEntry {
                description: "+10% off".into(),
                ..MemoryEntry::default()
            }),
            ..ExperimentOutcome::default()
        };

        let sheet = of_experiments(&[outcome]);
        assert!(sheet.contains(",\"'+10% off\","), "{sheet}");
    }
}
