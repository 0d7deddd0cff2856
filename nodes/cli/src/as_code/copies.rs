//! Tells what `export` copied into the files from what a person edited there.
//!
//! Both differ from what was last applied. But a copy must never be written back: someone may have switched the flag off while
//! the copy waited for its review. So for the parts that it copied, an export takes the place of the last `apply`.
//!
//! A flag's history tells what was exported. The other sections have none, so the export notes a digest of each in the file.

use std::collections::BTreeMap;

use featureops_core::merge::{Changed, LIST_PARTS, TARGETING, copy_part, digests};
use featureops_proto::unix_ms;
use featureops_proto::v1::applied_file::entry::Said;
use featureops_proto::v1::{self, AppliedFile, Flag};
use featureops_terminal::failure::Failure;
use featureops_terminal::session::Session;
use prost_types::Timestamp;

use super::drift::{EXPORTED, SETTLED};
use super::file::Definitions;
use super::source::Source;
use crate::listing::read_pages;

/// As many as a flag's history keeps.
const MAX_VERSIONS: usize = 100;
const PAGE_SIZE: i32 = 100;
/// The sections that a stamp has a digest of, in its order.
const DIGESTED: [&str; 4] = ["environment", "segments", "metrics", "guardrails"];
const DIGEST_SEPARATOR: &str = "-";

/// What an export tells about the entries that have never been applied.
pub struct Exported {
    /// By key, the flags that have changed in the environment since, as they were exported.
    pub flags: BTreeMap<String, Flag>,
    /// By path, the other entries of the sections that only one side has changed since, and that side.
    pub changed: BTreeMap<String, Changed>,
}

/// The value of `exported` for definitions that include every change up to this time.
pub fn stamp(environment: &str, time: Timestamp, live: &Definitions) -> Result<String, Failure> {
    let noted = section_digests(live)?.join(DIGEST_SEPARATOR);
    Ok(format!("{environment} at {time} {noted}"))
}

fn section_digests(definitions: &Definitions) -> Result<[String; 4], Failure> {
    let written = BTreeMap::from_iter(definitions.write()?);
    Ok(DIGESTED.map(|section| {
        let text = written.get(section).map(ToString::to_string);
        let digest = xxhash_rust::xxh3::xxh3_64(text.unwrap_or_default().as_bytes());
        format!("{:08x}", digest >> 32)
    }))
}

/// See [`Exported::changed`].
fn changed_sides(
    source: &Source,
    environment: &str,
    file: &Definitions,
    live: &Definitions,
    applied: &AppliedFile,
) -> Result<BTreeMap<String, Changed>, Failure> {
    let mut changed = BTreeMap::new();
    if source.first_export_time(environment).is_none() {
        return Ok(changed);
    }

    let keys: [Vec<&str>; 4] = [
        vec!["settings"],
        file.segments.keys().map(String::as_str).collect(),
        file.metrics.keys().map(String::as_str).collect(),
        file.guardrails.keys().map(String::as_str).collect(),
    ];
    let of_file = section_digests(file)?;
    let of_live = section_digests(live)?;

    for (position, (section, keys)) in DIGESTED.into_iter().zip(keys).enumerate() {
        for key in keys {
            let path = format!("{section}.{key}");
            let noted = source.export_digests(section, key, environment);
            let exported = noted.and_then(|all| all.split(DIGEST_SEPARATOR).nth(position));
            let is_as_exported = |all: &[String]| all.get(position).map(String::as_str) == exported;
            if applied.entries.contains_key(&path) {
                continue;
            }

            if is_as_exported(&of_live) {
                changed.insert(path, Changed::File);
            } else if is_as_exported(&of_file) {
                changed.insert(path, Changed::Here);
            }
        }
    }
    Ok(changed)
}

/// Counts the copied parts of flags as applied, wherever the environment has changed again since the export.
/// Returns what stands in for the record of the entries that have none.
pub async fn count_as_applied(
    session: &Session,
    source: &Source,
    file: &Definitions,
    live: &Definitions,
    applied: &mut AppliedFile,
) -> Result<Exported, Failure> {
    let environment = &session.settings.environment;
    let mut flags = BTreeMap::new();
    for (key, said) in &file.flags {
        let (Some(export_ms), Some(present)) =
            (source.copy_time_ms(key, environment), live.flags.get(key))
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
            let exported = definition_at(session, present, export_ms).await?;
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

    let changed = changed_sides(source, environment, file, live, applied)?;
    Ok(Exported { flags, changed })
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
