//! Tells what `export --into` copied into the files from what a person edited there.
//!
//! Both differ from what was last applied. But a copy must never be written back: someone may have switched the flag off while
//! the copy waited for its review. So for the parts that it copied, an export takes the place of the last `apply`.

use featureops_core::merge::{LIST_PARTS, TARGETING, copy_part, digests};
use featureops_proto::unix_ms;
use featureops_proto::v1::applied_file::entry::Said;
use featureops_proto::v1::{self, AppliedFile, Flag};
use featureops_terminal::failure::Failure;
use featureops_terminal::session::Session;

use super::drift::{EXPORTED, SETTLED};
use super::file::Definitions;
use super::source::Source;
use crate::listing::read_pages;

/// As many as a flag's history keeps.
const MAX_VERSIONS: usize = 100;
const PAGE_SIZE: i32 = 100;

/// Counts the copied parts of flags as applied, wherever the environment has changed again since the export.
pub async fn count_as_applied(
    session: &Session,
    source: &Source,
    file: &Definitions,
    live: &Definitions,
    applied: &mut AppliedFile,
) -> Result<(), Failure> {
    for (key, said) in &file.flags {
        let (Some(export_ms), Some(entry), Some(present)) = (
            source.copy_time_ms(key, &session.settings.environment),
            applied.entries.get_mut(&format!("flags.{key}")),
            live.flags.get(key),
        ) else {
            continue;
        };

        let is_applied = entry
            .parts
            .get(EXPORTED)
            .is_some_and(|applied_ms| *applied_ms >= export_ms);
        let has_changed_since = present
            .update_time
            .is_some_and(|time| unix_ms(&time).unsigned_abs() > export_ms);
        if is_applied || !has_changed_since {
            continue;
        }

        let Some(exported) = definition_at(session, present, export_ms).await? else {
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
    Ok(())
}

async fn definition_at(
    session: &Session,
    flag: &Flag,
    time_ms: u64,
) -> Result<Option<Flag>, Failure> {
    let request = v1::ListFlagVersionsRequest {
        name: flag.name.clone(),
        ..Default::default()
    };

    let newest_first = read_pages(session, MAX_VERSIONS, PAGE_SIZE, request)
        .await?
        .versions;
    Ok(newest_first
        .into_iter()
        .filter(|version| {
            version
                .time
                .is_some_and(|time| unix_ms(&time).unsigned_abs() <= time_ms)
        })
        .find_map(|version| version.definition))
}
