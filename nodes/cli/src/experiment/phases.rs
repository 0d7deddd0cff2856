//! Phases: the results of earlier ones, and the notice that a new one begins.

use featureops_proto::v1;
use featureops_text::results::{NEW_PHASE, PHASES_OVERLAP, phase_end_text, primary_contrast, verdict_text};
use featureops_text::span::moment_text;
use featureops_text::window::WAITING_RULES;

use super::results::lift_cells;
use crate::page::{Cell, Page, Tone};
use crate::render::count_text;

/// Whether the experiment has phases, which came with verdicts that wait for the window.
pub fn has_phases(experiment: &v1::Experiment) -> bool {
    experiment.rules_version >= WAITING_RULES
}

/// Whether a change began a new phase.
pub fn has_begun(before: &v1::Experiment, after: &v1::Experiment) -> bool {
    let generation = |experiment: &v1::Experiment| Some(experiment.allocation.as_ref()?.generation);
    has_phases(after) && generation(before).zip(generation(after)).is_some_and(|(old, new)| new > old)
}

pub fn announce(page: &mut Page, key: &str, dry_run: bool) {
    let starts = if dry_run { "would start" } else { "starts" };
    page.line(Tone::Warn, format!("This {starts} a new phase of {key}. {NEW_PHASE}"));
}

/// One row for each phase and treatment, on the primary metric.
pub fn table(page: &mut Page, phases: &[v1::PhaseResult]) {
    if phases.is_empty() {
        return;
    }
    page.heading("Earlier phases (primary metric)");
    let mut rows = Vec::new();
    for phase in phases {
        let units =
            |variant: &str| phase.arms.iter().find(|arm| arm.variant == variant).map_or(0, |arm| arm.units);
        let mut facts = vec![
            Cell::number(phase.number.to_string()),
            Cell::new(moment_text(phase.end_time.as_ref())),
            Cell::new(phase_end_text(phase)),
            Cell::number(count_text(phase.arms.iter().map(|arm| arm.units).sum())),
        ];
        let mut treatments = phase.decisions.iter().filter(|arm| units(&arm.variant) > 0).peekable();
        if treatments.peek().is_none() {
            rows.push(facts);
            continue;
        }
        for arm in treatments {
            let mut row =
                std::mem::replace(&mut facts, vec![Cell::number(""), "".into(), "".into(), Cell::number("")]);
            row.push(Cell::new(&arm.variant));
            row.extend(
                primary_contrast(phase, &arm.variant)
                    .map_or_else(|| ["-", "-"].map(Cell::number), lift_cells),
            );
            row.push(Cell::new(verdict_text(&arm.verdict, arm.early)));
            rows.push(row);
        }
    }
    let headings = ["PHASE", "ENDED", "BY", "UNITS", "ARM", "LIFT", "CONFIDENCE INTERVAL", "VERDICT"];
    page.table(&headings, rows, "");
    page.line(Tone::Faint, PHASES_OVERLAP);
}
