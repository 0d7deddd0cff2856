//! The stamp that `export` leaves in a file, and what it tells the node about each entry.
//!
//! The node reads from a flag's history what was exported. The other sections have none, so the stamp has a digest of each.

use std::collections::BTreeMap;

use featureops_proto::v1::plan_file_request::Export;
use featureops_proto::v1::plan_file_request::export::Side;
use featureops_terminal::failure::Failure;
use prost_types::Timestamp;

use super::file::Definitions;
use super::source::Source;

/// The sections that a stamp has a digest of, in its order.
const DIGESTED: [&str; 4] = ["environment", "segments", "metrics", "guardrails"];
const DIGEST_SEPARATOR: &str = "-";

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

/// The keys of a section of the files, each with the etag of its live resource. The etag is empty if there is none.
fn with_etags<'d, T>(
    file: &'d BTreeMap<String, T>,
    live: &'d BTreeMap<String, T>,
    etag: impl Fn(&T) -> &str,
) -> Vec<(&'d str, &'d str)> {
    file.keys()
        .map(|key| (key.as_str(), live.get(key).map_or("", &etag)))
        .collect()
}

/// By path, what the files' stamps tell about their entries: when they were exported, and which side has changed them since.
pub fn exports(
    source: &Source,
    environment: &str,
    file: &Definitions,
    live: &Definitions,
) -> Result<BTreeMap<String, Export>, Failure> {
    let mut all = BTreeMap::new();
    for key in file.flags.keys() {
        let export = Export {
            time: source.export_time("flags", key, environment),
            ..Export::default()
        };
        all.insert(format!("flags.{key}"), export);
    }

    let settings = live.environment.as_ref();
    let entries: [Vec<(&str, &str)>; 4] = [
        vec![("settings", settings.map_or("", |live| live.etag.as_str()))],
        with_etags(&file.segments, &live.segments, |segment| &segment.etag),
        with_etags(&file.metrics, &live.metrics, |metric| &metric.etag),
        with_etags(&file.guardrails, &live.guardrails, |guard| &guard.etag),
    ];
    let of_file = section_digests(file)?;
    let of_live = section_digests(live)?;

    for (position, (section, entries)) in DIGESTED.into_iter().zip(entries).enumerate() {
        for (key, etag) in entries {
            let noted = source.export_digests(section, key, environment);
            let exported = noted.and_then(|all| all.split(DIGEST_SEPARATOR).nth(position));
            let is_as_exported = |all: &[String]| all.get(position).map(String::as_str) == exported;
            let side = if is_as_exported(&of_live) {
                Side::File
            } else if is_as_exported(&of_file) {
                Side::Environment
            } else {
                Side::Unspecified
            };

            let export = Export {
                time: source.export_time(section, key, environment),
                changed_side: side.into(),
                etag: etag.to_owned(),
            };
            all.insert(format!("{section}.{key}"), export);
        }
    }

    all.retain(|_, export| export.time.is_some() || export.changed_side() != Side::Unspecified);
    Ok(all)
}
