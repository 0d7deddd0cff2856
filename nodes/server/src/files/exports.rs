//! Tells what `export` copied into the files from what a person edited there.
//!
//! Both differ from what was last applied. But a copy must never be written back: someone may have switched the flag off while
//! the copy waited for its review. So for the parts that it copied, an export takes the place of the last `apply`.
//!
//! A flag's history tells what was exported. The other sections have none, so the request says which side has changed them.

use std::collections::BTreeMap;

use featureops_core::plan::parts::{Changed, LIST_PARTS, TARGETING, copy_part, digests};
use featureops_proto::unix_ms;
use featureops_proto::v1::applied_file::entry::Said;
use featureops_proto::v1::plan_file_request::export::Side;
use featureops_proto::v1::{AppliedFile, Flag, PlanFileRequest};
use featureops_state::State;
use prost_types::Timestamp;

use super::definitions::{Definitions, path_of};
use super::drift::{EXPORTED, SETTLED};

/// What an export tells about the entries that have never been applied.
pub struct Exported {
    /// By key, the flags that have changed in the environment since, as they were exported.
    pub flags: BTreeMap<String, Flag>,
    /// By path, the other entries of the sections that only one side has changed since, and that side.
    pub changed: BTreeMap<String, Changed>,
}

/// Whether there is a time, and it is not after the export.
pub fn is_by(time: Option<Timestamp>, export: Timestamp) -> bool {
    time.is_some_and(|time| (time.seconds, time.nanos) <= (export.seconds, export.nanos))
}

/// When `export` last copied the environment into an entry's file.
fn export_time(request: &PlanFileRequest, section: &str, key: &str) -> Option<Timestamp> {
    request.exports.get(&path_of(section, key))?.time
}

/// Whether an entry's file was exported when the resource had its present definition, which it got at the time `updated`.
pub fn has_seen(
    request: &PlanFileRequest,
    section: &str,
    key: &str,
    updated: Option<Timestamp>,
) -> bool {
    export_time(request, section, key).is_some_and(|export| is_by(updated, export))
}

/// When `export` last copied the environment into a flag's file, in Unix milliseconds.
pub fn copy_time_ms(request: &PlanFileRequest, key: &str) -> Option<u64> {
    export_time(request, "flags", key).map(|time| unix_ms(&time).unsigned_abs())
}

/// See [`Exported::changed`]. A side that was found before the entry's latest write is left out, or the file could undo that write.
fn changed_sides(
    request: &PlanFileRequest,
    live: &Definitions,
    applied: &AppliedFile,
) -> BTreeMap<String, Changed> {
    let mut changed = BTreeMap::new();
    for (path, export) in &request.exports {
        let side = match export.changed_side() {
            Side::Unspecified => continue,
            Side::File => Changed::File,
            Side::Environment => Changed::Here,
        };
        if !applied.entries.contains_key(path) && export.etag == live.etag(path) {
            changed.insert(path.clone(), side);
        }
    }
    changed
}

/// Counts the copied parts of flags as applied, wherever the environment has changed again since the export.
/// Returns what stands in for the record of the entries that have none.
pub fn count_as_applied(
    state: &State,
    environment: &str,
    request: &PlanFileRequest,
    file: &Definitions,
    live: &Definitions,
    applied: &mut AppliedFile,
) -> Exported {
    let mut flags = BTreeMap::new();
    for (key, said) in &file.flags {
        let (Some(export_ms), Some(present)) = (copy_time_ms(request, key), live.flags.get(key))
        else {
            continue;
        };
        let has_changed_since = present
            .update_time
            .is_some_and(|time| unix_ms(&time).unsigned_abs() > export_ms);
        if !has_changed_since {
            continue;
        }

        let Some(entry) = applied.entries.get_mut(&format!("flags.{key}")) else {
            let exported = definition_at(state, environment, key, export_ms);
            flags.extend(exported.map(|flag| (key.clone(), flag)));
            continue;
        };
        let is_applied = entry
            .parts
            .get(EXPORTED)
            .is_some_and(|applied_ms| *applied_ms >= export_ms);
        if is_applied {
            continue;
        }

        let Some(exported) = definition_at(state, environment, key, export_ms) else {
            // Without the exported version, a merge could take a copy for an edit.
            entry.said = None;
            continue;
        };

        let in_file = digests(said);
        let empty = digests(&Flag::default());
        for (part, digest) in digests(&exported) {
            let settled = match part.as_str() {
                TARGETING => entry.parts.get(SETTLED),
                _ => None,
            };
            let last_applied = settled.or(entry.parts.get(&part)).or(empty.get(&part));

            // A list that had drifted was copied item by item, also if the file has edits of its own.
            let has_copied_items =
                LIST_PARTS.contains(&part.as_str()) && last_applied != Some(&digest);
            if !has_copied_items && in_file.get(&part) != Some(&digest) {
                continue;
            }
            if part == TARGETING {
                entry.parts.remove(SETTLED);
            }
            if let Some(Said::Flag(base)) = &mut entry.said {
                copy_part(base, &exported, &part);
            }
            entry.parts.insert(part, digest);
        }
    }

    let changed = changed_sides(request, live, applied);
    Exported { flags, changed }
}

/// `None` if the flag's history no longer reaches back to that time.
fn definition_at(state: &State, environment: &str, key: &str, time_ms: u64) -> Option<Flag> {
    let history = state.flag_history(environment, key)?;
    history
        .newest_first()
        .filter(|version| {
            version
                .time
                .is_some_and(|time| unix_ms(&time).unsigned_abs() <= time_ms)
        })
        .find_map(|version| version.definition)
}
