//! Items of a batch that the JSON API could not read. Each keeps its place, so that the response can name it.

use featureops_proto::v1::{EventVerdict, FactBatch, LocalEvaluation, Verdict};

/// The log holds verdicts without their text, and older nodes apply it, so this is one that they know.
const VERDICT: Verdict = Verdict::MissingValue;
/// A cause may quote the value that was sent.
const CAUSE_CHARACTERS_MAX: usize = 300;

/// The start of a cause.
#[must_use]
pub fn shortened(cause: &str) -> String {
    cause.chars().take(CAUSE_CHARACTERS_MAX).collect()
}

/// Rejects an item whose field `unreadable` has a cause.
pub(super) fn check(cause: &str) -> Result<(), Verdict> {
    if cause.is_empty() {
        Ok(())
    } else {
        Err(VERDICT)
    }
}

/// The verdict of the item at `index`, if its field `unreadable` has a cause.
pub(super) fn verdict(index: u32, cause: &str) -> Option<EventVerdict> {
    let rejection = check(cause).err()?;
    Some(EventVerdict {
        index,
        verdict: rejection.into(),
        detail: shortened(cause),
        stored: false,
    })
}

/// The verdicts of a batch's unreadable events, in order. Exposures are numbered before outcomes.
#[must_use]
pub fn verdicts(batch: &FactBatch) -> Vec<EventVerdict> {
    let exposures = batch.exposures.iter().map(|event| &event.unreadable);
    let outcomes = batch.outcomes.iter().map(|event| &event.unreadable);
    (0..)
        .zip(exposures.chain(outcomes))
        .filter_map(|(index, cause)| verdict(index, cause))
        .collect()
}

/// Gives the verdicts that the log returned their causes, which [`verdicts`] took from the request.
pub fn add_causes(answered: &mut [EventVerdict], unreadable: &[EventVerdict]) {
    for event in answered
        .iter_mut()
        .filter(|event| event.verdict() == VERDICT)
    {
        let found = unreadable.binary_search_by_key(&event.index, |item| item.index);
        if let Some(item) = found.ok().and_then(|at| unreadable.get(at)) {
            event.detail.clone_from(&item.detail);
        }
    }
}

/// Removes the unreadable evaluations, and returns their verdicts.
pub fn remove_evaluations(evaluations: &mut Vec<LocalEvaluation>) -> Vec<EventVerdict> {
    let removed = (0..)
        .zip(evaluations.iter())
        .filter_map(|(index, read)| verdict(index, &read.unreadable))
        .collect();
    evaluations.retain(|read| read.unreadable.is_empty());
    removed
}
