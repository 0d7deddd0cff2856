//! What an import of past results does to the memory. Each sentence is true both before and after the import.

use featureops_proto::internal::cut::more_text;
use featureops_proto::v1::MemoryOverlap;
use featureops_proto::v1::memory_overlap::Experiments;

use crate::format::plural;

const MAX_NAMED: usize = 5;

/// Such as `7 experiments (a, b, c, d, e, and 2 more)`.
fn listed(experiments: &Experiments) -> String {
    let mut named: Vec<String> = experiments
        .ids
        .iter()
        .take(MAX_NAMED)
        .map(|id| id.replace(char::is_control, " "))
        .collect();
    let left_out = (experiments.count as usize).saturating_sub(named.len());
    named.extend(more_text(left_out));
    let total = plural(experiments.count.into(), "experiment");
    format!("{total} ({})", named.join(", "))
}

/// What the memory loses, if anything.
#[must_use]
pub fn loss(overlap: &MemoryOverlap) -> Option<String> {
    Some(format!(
        "This removes {} from the memory, because it replaces the earlier import of the same name.",
        listed(overlap.removed.as_ref()?)
    ))
}

/// Everything but the loss.
#[must_use]
pub fn notes(overlap: &MemoryOverlap) -> Vec<String> {
    let mut notes = Vec::new();
    if overlap.replaced > 0 && overlap.removed.is_none() {
        notes.push(format!(
            "This replaces the earlier import of the same name, which had {}.",
            plural(overlap.replaced.into(), "experiment")
        ));
    }

    let sources = overlap.known_sources.join(", ");
    let mut note = |experiments: Option<&Experiments>, start: &str, end: &str| {
        notes.extend(experiments.map(|found| format!("{start} {}{end}", listed(found))));
    };
    note(overlap.changed.as_ref(), "It changes the results of", ".");
    note(
        overlap.known.as_ref(),
        "The memory already has",
        &format!(" from {sources}, and counts each once."),
    );
    note(
        overlap.corrected.as_ref(),
        "This import's results replace the known ones for",
        ".",
    );
    note(
        overlap.ran_here.as_ref(),
        "The memory keeps the results that were measured here for",
        ".",
    );
    note(
        overlap.namesakes.as_ref(),
        "The memory already has the same name with other results for",
        ", and counts both.",
    );
    notes
}
