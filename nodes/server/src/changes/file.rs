//! The node's part in merging a flags file: digests of the resources whose defaults it fills in, or whose users it hides.

use std::collections::BTreeMap;

use featureops_core::definition;
use featureops_proto::log::WaitingEdits;
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::{AppliedFile, AskStep, Guard};
use featureops_state::State;
use featureops_text::format::key_of;
use prost::Message as _;
use xxhash_rust::xxh3::xxh3_64;

/// `None` for a flag, whose parts the file's reader compares.
fn digest(state: &State, environment: &str, path: &str) -> Option<u64> {
    let bytes = match path.split_once('.').unwrap_or((path, "")) {
        ("flags", _) => return None,
        ("metrics", key) => state
            .metric(environment, key)
            .map(|metric| definition::metric(metric).encode_to_vec()),
        ("guardrails", key) => state
            .stored::<Guard>(environment, key)
            .map(|stored_guard| definition::guard(stored_guard.value).encode_to_vec()),
        ("segments", key) => state
            .segment(environment, key)
            .map(|segment| definition::segment(segment).encode_to_vec()),
        ("lists", key) => state.segment_units(environment, key).map(|(shards, _)| {
            shards
                .concat()
                .iter()
                .flat_map(|unit| unit.to_le_bytes())
                .collect()
        }),
        _ => Some(definition::environment(state.environment(environment)).encode_to_vec()),
    };

    Some(xxh3_64(&bytes.unwrap_or_default()))
}

/// What was recorded of a file, with the resources that have changed since and the flags that other files have too.
pub fn recorded(state: &State, environment: &str, id: &str) -> AppliedFile {
    let mut entries = state
        .stored::<AppliedFile>(environment, id)
        .map(|stored_file| stored_file.value.entries)
        .unwrap_or_default();

    for (path, entry) in &mut entries {
        entry.differs |= digest(state, environment, path)
            .is_some_and(|current_digest| current_digest != entry.stored);
    }

    for other in state
        .stored_in::<AppliedFile>(environment, "")
        .filter(|stored_file| stored_file.id != id)
    {
        for path in other
            .value
            .entries
            .keys()
            .filter(|path| path.starts_with("flags."))
        {
            entries
                .get_mut(path)
                .into_iter()
                .for_each(|entry| entry.differs = true);
        }
    }

    AppliedFile {
        id: id.to_owned(),
        entries,
    }
}

/// Adds the digests of the resources as the change leaves them.
pub fn complete(file: &mut AppliedFile, after: &State, environment: &str) {
    for (path, entry) in &mut file.entries {
        entry.stored = digest(after, environment, path).unwrap_or_default();
    }
}

/// Whether the operations write only segments, metrics and guardrails, and leave them as they are.
pub fn has_no_effect(
    operations: &[AskStep],
    before: &State,
    after: &State,
    environment: &str,
) -> bool {
    let is_same = |section: &str, name: &str| {
        let path = format!("{section}.{}", key_of(name));
        digest(before, environment, &path) == digest(after, environment, &path)
    };

    operations.iter().all(|step| match &step.request {
        Some(Operation::SetMetric(set)) => set
            .metric
            .iter()
            .all(|metric| is_same("metrics", &metric.name)),
        Some(Operation::SetGuard(set)) => set
            .guard
            .iter()
            .all(|guard| is_same("guardrails", &guard.name)),
        Some(Operation::SetSegment(set)) => set
            .segment
            .iter()
            .all(|segment| is_same("segments", &segment.name)),
        Some(Operation::ImportFlags(import))
            if import.document.is_empty() && import.flags.is_empty() =>
        {
            let mut segments = import
                .segments
                .iter()
                .flat_map(|imported_segment| &imported_segment.segment);

            segments.all(|segment| {
                is_same("segments", &segment.name) && is_same("lists", &segment.name)
            })
        }
        _ => false,
    })
}

/// The operations that `plan` sends, which someone who may only view can have reviewed.
pub const fn is_definition(operation: &Operation) -> bool {
    matches!(
        operation,
        Operation::SetFlag(_)
            | Operation::EditFlag(_)
            | Operation::ImportFlags(_)
            | Operation::ArchiveFlag(_)
            | Operation::SetSegment(_)
            | Operation::DeleteSegment(_)
            | Operation::SetMetric(_)
            | Operation::SetGuard(_)
            | Operation::SetEnvironment(_)
    )
}

/// By flag, a sentence for each edit of a flags file that has not been applied to it.
pub fn waiting_edits(state: &State, environment: &str) -> BTreeMap<String, Vec<String>> {
    let mut all = BTreeMap::<String, Vec<String>>::new();
    for waiting in state.stored_in::<WaitingEdits>(environment, "") {
        for (flag, edit) in waiting.value.by_flag {
            let sentence = format!(
                "The flags file has an edit of {flag} that waits: {edit}. Apply the file again to make it."
            );
            all.entry(flag).or_default().push(sentence);
        }
    }
    all
}
