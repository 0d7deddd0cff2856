//! Phases: the results of earlier ones, and whether a new one has begun.

use featureops_proto::internal::rules_versions;
use featureops_proto::v1;
use featureops_terminal::page::{Cell, Page, Tone};
use featureops_text::format::count_text;
use featureops_text::internal::result::row_of;
use featureops_text::results::{PHASES_OVERLAP, fallback, phase_end_text};
use featureops_text::span::moment_text;
use featureops_tools::analyze::result_table::reading_cell;

/// Whether the experiment has phases, which came with verdicts that wait for the window.
pub fn has_phases(experiment: &v1::Experiment) -> bool {
    experiment.rules_version >= rules_versions::PHASES
}

/// Whether a change began a new phase.
pub fn has_begun(before: &v1::Experiment, after: &v1::Experiment) -> bool {
    let generation = |experiment: &v1::Experiment| Some(experiment.allocation.as_ref()?.generation);
    has_phases(after)
        && generation(before)
            .zip(generation(after))
            .is_some_and(|(old, new)| new > old)
}

/// One row for each phase and treatment, on the primary metric.
pub fn table(page: &mut Page, phases: &[v1::PhaseResult]) {
    if phases.is_empty() {
        return;
    }
    page.heading("Earlier phases (primary metric)");
    let mut rows = Vec::new();
    for phase in phases {
        let units = |variant: &str| {
            phase
                .arms
                .iter()
                .find(|arm| arm.variant == variant)
                .map_or(0, |arm| arm.units)
        };

        let mut facts = vec![
            Cell::number(phase.number.to_string()),
            Cell::new(moment_text(phase.end_time.as_ref())),
            Cell::new(phase_end_text(phase)),
            Cell::number(count_text(phase.arms.iter().map(|arm| arm.units).sum())),
        ];

        let result = fallback::of_phase(phase);
        let mut treatments = result
            .variants
            .iter()
            .filter(|arm| units(&arm.variant) > 0)
            .peekable();

        if treatments.peek().is_none() {
            rows.push(facts);
            continue;
        }

        for arm in treatments {
            let mut row = std::mem::replace(
                &mut facts,
                vec![Cell::number(""), "".into(), "".into(), Cell::number("")],
            );

            let primary = result
                .metrics
                .first()
                .and_then(|metric| row_of(metric, &arm.variant))
                .unwrap_or_default();

            row.extend([
                Cell::new(&arm.variant),
                Cell::number(primary.lift),
                Cell::number(primary.interval),
                reading_cell(arm.reading()),
            ]);

            rows.push(row);
        }
    }

    let headings = [
        "PHASE",
        "ENDED",
        "BY",
        "USERS",
        "VARIANT",
        "LIFT",
        "95% INTERVAL",
        "RESULT",
    ];

    page.table(&headings, rows, "");
    page.line(Tone::Faint, PHASES_OVERLAP);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_phase_of_an_older_release_has_a_row_per_treatment() {
        let arm = |variant: &str| v1::ArmStatus {
            variant: variant.into(),
            units: 500,
            ..Default::default()
        };

        let contrast = |variant: &str| v1::ContrastStatus {
            variant: variant.into(),
            role: "primary".into(),
            relative: Some(0.3),
            relative_lower: Some(0.1),
            relative_upper: Some(f64::INFINITY),
            ..Default::default()
        };

        let decision = |variant: &str| v1::ArmVerdict {
            variant: variant.into(),
            early: true,
            ..Default::default()
        };

        let phase = v1::PhaseResult {
            ended_by: "weights".into(),
            arms: ["a", "b", "c"].map(arm).into(),
            contrasts: ["b", "c"].map(contrast).into(),
            decisions: ["b", "c"].map(decision).into(),
            ..Default::default()
        };

        let mut page = Page::new(false);
        table(&mut page, &[phase]);
        let text = page.into_text();
        assert_eq!(
            text.matches("above +10.0%  early result").count(),
            2,
            "{text}"
        );

        assert_eq!(text.matches("new weights  1,500").count(), 1, "{text}");
    }
}
