//! The record of a flags file, with digests of the resources whose defaults the node fills in, or whose users it hides.

use std::collections::{BTreeMap, BTreeSet};

use featureops_core::plan::parts::MAX_SAID_BYTES;
use featureops_core::{definition, refusal};
use featureops_proto::log::entry::Command;
use featureops_proto::log::{Entry, UpdateSegmentUnits, WaitingEdits};
use featureops_proto::v1::applied_file::entry::Said;
use featureops_proto::v1::applied_file::{self, Users};
use featureops_proto::v1::ask_step::Request as Operation;
use featureops_proto::v1::{AppliedFile, AskStep, ChangeRequest, Guard};
use featureops_state::{MAX_SEGMENT_UNITS_CHANGED, State};
use featureops_text::format::key_of;
use featureops_values::UnitId;
use prost::Message as _;
use tonic::Status;
use xxhash_rust::xxh3::xxh3_64;

use crate::caller::Caller;
use crate::services::sight::Sight;

/// What a file said is recorded only while the file's record and its change stay this far below their limits of 3 MiB.
const ROOMY_BYTES: usize = 2 << 20;

/// `None` for a flag, whose parts the file's plan compares.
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
/// It leaves out the flags that the caller may not see.
pub fn recorded(state: &State, environment: &str, id: &str, sight: Sight<'_>) -> AppliedFile {
    let mut entries = state
        .stored::<AppliedFile>(environment, id)
        .map(|stored_file| stored_file.value.entries)
        .unwrap_or_default();

    for (path, entry) in &mut entries {
        entry.differs |= digest(state, environment, path)
            .is_some_and(|current_digest| current_digest != entry.stored);
    }

    let mut other_flags = Vec::new();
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
            if entries.is_empty() {
                other_flags.extend(path.strip_prefix("flags.").map(str::to_owned));
            }
        }
    }

    other_flags.retain(|flag| sight.sees(flag));
    entries.retain(|path, _| {
        let flag = path
            .strip_prefix("flags.")
            .or(path.strip_prefix("guardrails."));
        flag.is_none_or(|flag| sight.sees(flag))
    });

    let mut file = AppliedFile {
        id: id.to_owned(),
        entries,
        other_flags,
    };
    hide_users(&mut file);
    file
}

/// No response has the hashes of a segment's users.
pub fn hide_users(file: &mut AppliedFile) {
    for entry in file.entries.values_mut() {
        if let Some(Said::Users(users)) = &mut entry.said {
            users.hashes = Vec::new();
        }
    }
}

/// Where both the file and a person have edited a list, turns its replacement into the file's additions and removals.
pub fn merge_list(
    state: &State,
    environment: &str,
    file: Option<&AppliedFile>,
    entry: &mut Entry,
) -> Result<(), Status> {
    let (Some(file), Some(Command::ImportFlags(import))) = (file, &entry.command) else {
        return Ok(());
    };
    let [list] = import.imported_segments.as_slice() else {
        return Ok(());
    };
    let Some(segment) = list.set.as_ref().and_then(|set| set.segment.as_ref()) else {
        return Ok(());
    };
    let key = key_of(&segment.name);
    let path = format!("lists.{key}");
    if !file.entries.get(&path).is_some_and(|said| said.differs) {
        return Ok(());
    }

    let unmergeable = |cause: &str| {
        let fix = format!("{cause}; replace it with --overwrite={key}");
        refusal::invalid("change.file", &path, fix)
    };
    let applied = state
        .stored::<AppliedFile>(environment, &file.id)
        .and_then(|mut stored| stored.value.entries.remove(&path)?.said);
    let Some(Said::Users(applied)) = applied else {
        return Err(unmergeable("has no record of its earlier users"));
    };

    let before = BTreeSet::from_iter(applied.hashes);
    let after = BTreeSet::from_iter(list.units.iter().copied());
    let mut update = UpdateSegmentUnits {
        name: segment.name.clone(),
        unit_key_id: list.unit_key_id,
        remove: before.difference(&after).copied().collect(),
        ..UpdateSegmentUnits::default()
    };
    for (at, user) in list.units.iter().enumerate() {
        if !before.contains(user) {
            update.add.push(*user);
            update.client_hashes.extend(list.client_hashes.get(at));
        }
    }
    if update.add.len() + update.remove.len() > MAX_SEGMENT_UNITS_CHANGED {
        return Err(unmergeable(&format!(
            "was also edited by hand, and a merge adds or removes at most {MAX_SEGMENT_UNITS_CHANGED} users"
        )));
    }

    entry.compiled_against = None;
    entry.command = Some(Command::UpdateSegmentUnits(update));
    Ok(())
}

/// The hashes of the users that the file lists for a segment. `None` if the change does not show them.
fn listed_users(
    caller: &Caller,
    operations: &[AskStep],
    after: &State,
    key: &str,
    entry: &applied_file::Entry,
) -> Result<Option<Vec<u64>>, Status> {
    let imports = operations.iter().filter_map(|step| match &step.request {
        Some(Operation::ImportFlags(import)) => Some(import),
        _ => None,
    });
    let written = imports.flat_map(|import| &import.segments).find(|list| {
        let mut segments = list.segment.iter();
        segments.any(|segment| key_of(&segment.name) == key)
    });

    Ok(match written {
        Some(list) => {
            let unit_key = caller.host.unit_key()?;
            let ids = list.units.iter().flat_map(|user| UnitId::of_text(user));
            Some(ids.map(|id| unit_key.hash(id)).collect())
        }
        None if entry.differs => None,
        None => {
            let live = after.segment_units(&caller.environment, key);
            Some(live.map(|(shards, _)| shards.concat()).unwrap_or_default())
        }
    })
}

/// Adds the digests of the resources as the change leaves them, and keeps as much of what the file said as there is room for.
/// `steps_bytes` is the size of the change's compiled steps.
pub fn complete(
    caller: &Caller,
    change: &mut ChangeRequest,
    after: &State,
    steps_bytes: usize,
) -> Result<(), Status> {
    let change_bytes = change.encoded_len() + steps_bytes;
    let Some(file) = &mut change.file else {
        return Ok(());
    };
    let recorded = after
        .stored::<AppliedFile>(&caller.environment, &file.id)
        .map(|stored| stored.value)
        .unwrap_or_default();
    let used_bytes = change_bytes.max(recorded.encoded_len() + file.encoded_len());
    let mut room = ROOMY_BYTES.saturating_sub(used_bytes).min(MAX_SAID_BYTES);

    file.other_flags.clear();
    for (path, entry) in &mut file.entries {
        entry.stored = digest(after, &caller.environment, path).unwrap_or_default();
        if let Some(key) = path.strip_prefix("lists.") {
            let unchanged = recorded
                .entries
                .get(path)
                .filter(|known| known.parts == entry.parts);
            entry.said = listed_users(caller, &change.operations, after, key, entry)?
                .map(|hashes| Said::Users(Users { hashes }))
                .or_else(|| unchanged?.said.clone());
        }

        let said_bytes = entry.said.as_ref().map_or(0, Said::encoded_len);
        match room.checked_sub(said_bytes) {
            Some(left) => room = left,
            None => entry.said = None,
        }
    }
    Ok(())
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
