//! Hints: how to follow one of the API's sentences on the command line.
//!
//! The console shows the same sentences, so none of them names a command or an option. A message has its hints in a
//! field of their own. A note on a result has an id instead, and its hint is listed here.

use featureops_proto::internal::PRODUCTION;
use featureops_proto::v1::{ChangeReview, ExperimentResult, HygieneFinding, ResultNote};

const LOAD_AGAIN: &str = "Use 'featureops event load --replace', or 'featureops exposure load --replace' for exposures. \
                          --from sets the start of the period.";
const STATE_SETTLING: &str = "A load's --settles states when rows are final.";

/// By the id of a note or a finding.
const OF_NOTES: [(&str, &str); 28] = [
    (
        "changed_split",
        "Load them with --replace and --ramped-until TIME.",
    ),
    ("coverage", STATE_SETTLING),
    (
        "dominated",
        "'featureops unit erase' removes a user, and 'featureops metric set --cap' caps a metric.",
    ),
    ("engine", "Add --local."),
    (
        "events_before_exposure",
        "Load them with --replace and --time-zone.",
    ),
    (
        super::result::NEEDS_DIRECTION,
        "Run 'featureops metric set METRIC --direction lower', or the same with --direction higher.",
    ),
    (
        "early",
        "--complete-windows counts only the users whose window has ended.",
    ),
    (
        "missing_values",
        "A metric's --value names the property that holds its value.",
    ),
    ("no_events", "See 'featureops event list'."),
    ("unknown_property", "See 'featureops event list'."),
    ("history_gap", "See 'featureops history status'."),
    (
        "lost_links",
        "Raise it with 'featureops budget set --experiment-links'.",
    ),
    ("missing_column", LOAD_AGAIN),
    ("no_values", "Such a metric has --kind count."),
    (
        "other_units",
        "To measure those after a ship, name one with --since.",
    ),
    (
        "outside_window",
        "Give the metric a longer --window, or --window experiment.",
    ),
    ("peeking", "Use --method sequential."),
    ("period", "--last 14d shows whether a gain lasts."),
    ("sampled", "See 'featureops budget get'."),
    ("short_load_period", STATE_SETTLING),
    (
        "since_ship",
        "--phase 1 also counts the time of the experiments.",
    ),
    ("skipped_load", LOAD_AGAIN),
    (
        "stale",
        "Run 'featureops experiment analyze', and see 'featureops doctor'.",
    ),
    (
        "stale_load",
        "Run 'featureops event load' again, with --backfill if they now arrive live.",
    ),
    (
        "sum_per_user",
        "The options of 'featureops metric set' for these are --kind event-mean and --cap.",
    ),
    ("uncapped", "A fixed cap is set with --cap."),
    ("unrecorded", "See 'featureops doctor'."),
    ("unsettled_rows", LOAD_AGAIN),
];

/// Sentences and their hint as one text. Either may be empty.
#[must_use]
pub fn join(text: &str, hint: &str) -> String {
    match (text.chars().last(), hint) {
        (None, _) => hint.to_owned(),
        (_, "") => text.to_owned(),
        (Some('.' | '?'), _) => format!("{text} {hint}"),
        _ => format!("{text}. {hint}"),
    }
}

/// The text of a note or a finding with this id, and its hint.
#[must_use]
pub fn note(id: &str, text: &str) -> String {
    let found = OF_NOTES.iter().find(|(known, _)| *known == id);
    join(text, found.map_or("", |(_, hint)| hint))
}

/// As [`note`], for one of this result's warnings. If only one guardrail lacks its direction, the command names it.
#[must_use]
pub fn warning(result: &ExperimentResult, warning: &ResultNote) -> String {
    let metrics = result.metrics.iter().flat_map(|row| &row.metric);
    let unstated = metrics.filter(|metric| metric.direction_assumed);

    match Vec::from_iter(unstated).as_slice() {
        [only] if warning.id == super::result::NEEDS_DIRECTION => {
            let environment = match result.name.split('/').nth(1) {
                None | Some(PRODUCTION) => String::new(),
                Some(other) => format!(" --environment {other}"),
            };
            let hint = format!(
                "If lower is better, run 'featureops metric set {} --direction lower{environment}', and otherwise the same with --direction higher.",
                only.metric
            );
            join(&warning.text, &hint)
        }
        _ => note(&warning.id, &warning.text),
    }
}

/// Gives the warnings about an experiment's history their commands, which its findings have.
pub fn add_history_steps(result: &mut ExperimentResult, findings: &[HygieneFinding]) {
    let ids = ["history_expires", "history_full", "outlasts_history"];
    for finding in findings
        .iter()
        .filter(|finding| ids.contains(&finding.id.as_str()))
    {
        for warning in result
            .warnings
            .iter_mut()
            .filter(|warning| warning.id == finding.id)
        {
            warning.text.clone_from(&finding.text);
        }
    }
}

/// A review's warnings, each consequence with its hint, and then the review's own hints.
#[must_use]
pub fn review_warnings(review: &ChangeReview) -> Vec<String> {
    let with_hint = |warning: &String| {
        let mut findings = review.consequences.iter().flat_map(|all| &all.findings);
        let finding = findings.find(|finding| finding.text == *warning);
        join(warning, finding.map_or("", |finding| &finding.hint))
    };
    let warnings = review.warnings.iter().map(with_hint);
    warnings.chain(review.hints.iter().cloned()).collect()
}

#[cfg(test)]
mod tests {
    use featureops_proto::v1::{Consequence, Consequences};

    use super::*;

    #[test]
    fn a_hint_follows_its_text_as_a_sentence() {
        assert_eq!(
            note("unrecorded", "some are lost"),
            "some are lost. See 'featureops doctor'."
        );
        assert_eq!(
            note("unrecorded", "Some are lost."),
            "Some are lost. See 'featureops doctor'."
        );
        assert_eq!(
            note("from_a_newer_release", "Some are lost"),
            "Some are lost"
        );
    }

    #[test]
    fn a_review_has_the_hints_of_its_consequences_and_its_own() {
        let finding = Consequence {
            text: "It ends.".to_owned(),
            hint: "Run this.".to_owned(),
            ..Consequence::default()
        };
        let review = ChangeReview {
            warnings: vec!["It ends.".to_owned(), "It is off.".to_owned()],
            hints: vec!["Run that.".to_owned()],
            consequences: Some(Consequences {
                findings: vec![finding],
                ..Consequences::default()
            }),
            ..ChangeReview::default()
        };

        assert_eq!(
            review_warnings(&review),
            ["It ends. Run this.", "It is off.", "Run that."]
        );
    }
}
