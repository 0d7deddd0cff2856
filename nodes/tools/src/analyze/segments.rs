//! The page of a search for segments, for files and for running experiments.

use featureops_analysis::words::p_text;
use featureops_automation::insights::message::days_text;
use featureops_proto::v1;
use featureops_terminal::failure::Failure;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_terminal::session::print;
use featureops_text::format::{count_text, key_of, part_text, shell_word};
use featureops_text::internal::effects::{conditions_text, difference_text, segment_text};
use featureops_text::internal::sheet;

/// Fails if nothing could be searched, because an empty sheet would say that no segment stands out.
pub fn print_csv(search: &v1::SegmentSearch) -> Result<(), Failure> {
    if !search.unavailable.is_empty() {
        return Err(Failure::refused(&search.unavailable));
    }

    print(&sheet::of_segments(search))
}

/// The page of a search for segments; with what would confirm each, where that is known.
pub fn segments(page: &mut Page, search: &v1::SegmentSearch) {
    page.heading("Segments that stand out (exploratory: confirm in a new experiment)");
    if let Some(first) = search.findings.first() {
        page.line(
            Tone::Strong,
            segment_text(search, first, &conditions_text(first)),
        );
    }

    if !search.unavailable.is_empty() {
        page.line(Tone::Warn, &search.unavailable);
        return;
    }

    let none = format!(
        "none among {} segments ({} sampled users)",
        count_text(search.candidates),
        count_text(search.units)
    );

    page.list(&search.findings, &none, |finding| {
        let difference = format!(
            "{} ± {}",
            difference_text(search.is_rate, finding.effect),
            difference_text(search.is_rate, finding.standard_error).trim_start_matches('+')
        );

        [
            ("SEGMENT", Cell::new(conditions_text(finding))),
            ("VARIANT", Cell::new(&finding.variant)),
            ("SHARE", Cell::number(part_text(finding.share))),
            ("DIFFERENCE ± SE", Cell::number(difference)),
            (
                "ELSEWHERE",
                Cell::number(difference_text(search.is_rate, finding.others_effect)),
            ),
            ("P (ALL)", Cell::number(p_text(finding.adjusted_p_value))),
        ]
    });

    for finding in &search.findings {
        let Some(confirmation) = &finding.confirmation else {
            continue;
        };
        let takes = confirmation
            .duration
            .as_ref()
            .map(|left| format!(", {}", days_text(left)));

        page.heading(&format!(
            "To confirm {}, a new experiment needs {} users{}",
            conditions_text(finding),
            count_text(confirmation.units),
            takes.unwrap_or_default()
        ));

        let Some(experiment) = confirmation
            .experiment
            .as_ref()
            .filter(|experiment| !experiment.flag.is_empty())
        else {
            continue;
        };

        // To be pasted into a shell, and made of what services sent.
        let rules: Vec<String> = confirmation
            .rules
            .iter()
            .map(|rule| format!("--rule {}", shell_word(rule)))
            .collect();

        let flag = shell_word(&experiment.flag);
        page.line(
            Tone::Plain,
            format!(
                "featureops flag set {flag} --update {}   # before the flag's other rules",
                rules.join(" ")
            ),
        );

        let arms: Vec<String> = experiment
            .arms
            .iter()
            .map(|arm| format!("--arm {0} --established {0}", shell_word(&arm.variant)))
            .collect();

        let exclusions: Vec<String> = experiment
            .excluded_segments
            .iter()
            .map(|segment| format!(" --exclude-segment {}", shell_word(segment)))
            .collect();

        page.line(
            Tone::Plain,
            format!(
                "featureops experiment create {} --flag {flag} {} --primary-metric {} --policy fixed --planned-units {}{}",
                shell_word(key_of(&experiment.name)),
                arms.join(" "),
                shell_word(&experiment.primary_metric),
                experiment.planned_units,
                exclusions.concat()
            ),
        );

        // Its size is that of one look.
        let key = shell_word(key_of(&experiment.name));
        let text = format!(
            "featureops experiment analyze {key} --method fixed   # once, at the planned sample size"
        );
        page.line(Tone::Plain, text);
    }
}
