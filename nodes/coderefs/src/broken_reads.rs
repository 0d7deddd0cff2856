//! Finds the code that reads a flag which is archived or does not exist, and so gets its fallback value.

use std::collections::BTreeSet;

use crate::repository::{Progress, Repository};
use crate::scan::{Kind, Reference, Scan, scan};
use crate::sdk::Wrapper;

/// The keys that an environment has.
#[derive(Debug, Default)]
pub struct Keys {
    pub live: Vec<String>,
    pub archived: Vec<String>,
}

/// Without a parser, a key in quotes is the best sign of a call.
fn is_quoted(reference: &Reference) -> bool {
    let key = &reference.key;
    let is_comment = ["#", "//", "/*", "*", "--"]
        .iter()
        .any(|mark| reference.code.starts_with(mark));
    let has = |quote: &char| reference.code.contains(&format!("{quote}{key}{quote}"));
    !is_comment && ['"', '\''].iter().any(has)
}

/// The reads outside tests. `of_live` is the scan for the live keys.
pub fn broken_reads(
    repository: &Repository,
    wrappers: &[Wrapper],
    keys: &Keys,
    of_live: &Scan,
    progress: Progress<'_>,
) -> Vec<Reference> {
    // Some reads, such as `flags.oldCart`, are recognized only for a known key.
    let of_all = (!keys.archived.is_empty()).then(|| {
        let all = [keys.live.as_slice(), keys.archived.as_slice()].concat();
        scan(repository, wrappers, &all, progress)
    });

    let live: BTreeSet<&String> = keys.live.iter().collect();
    let unparsed_code: BTreeSet<&String> = repository
        .sources
        .iter()
        .filter(|source| source.is_code() && source.language().is_none())
        .map(|source| &source.path)
        .collect();

    let is_read = |reference: &&Reference| match reference.kind {
        Kind::Call => true,
        Kind::Mention => unparsed_code.contains(&reference.path) && is_quoted(reference),
    };

    let references = of_all.as_ref().unwrap_or(of_live).references.iter();
    references
        .filter(|reference| !reference.test && !live.contains(&reference.key))
        .filter(is_read)
        .cloned()
        .collect()
}
