//! Finds the code that reads a flag which is archived or does not exist, and so gets its fallback value.

use std::collections::{BTreeMap, BTreeSet};

use crate::repository::{Progress, Repository, Source, extension};
use crate::scan::{Kind, Reference, Survey, survey};
use crate::sdk::{FLAG_WORDS, Wrapper};
use crate::syntax::{contains_any, listed};

const TEMPLATE_EXTENSIONS: &str =
    "vue html htm erb haml slim razor cshtml jinja j2 twig hbs ejs njk liquid jsp heex gohtml tmpl";
/// Parts of the names of SDKs' functions, in lower case.
const READER_WORDS: &str =
    "enabled variation booleanvalue boolean_value stringvalue string_value numbervalue objectvalue";

/// The keys that an environment has.
#[derive(Debug, Default)]
pub struct Keys {
    pub live: Vec<String>,
    pub archived: Vec<String>,
}

/// Without a parser, a key in quotes is the best sign of a call.
fn is_quoted(reference: &Reference) -> bool {
    let key = &reference.key;
    let is_comment = ["#", "//", "/*", "* ", "--", "<!--"]
        .iter()
        .any(|mark| reference.code.starts_with(mark));
    let has = |quote: &char| reference.code.contains(&format!("{quote}{key}{quote}"));
    !is_comment && ['"', '\''].iter().any(has)
}

/// Whether a mention reads its key, although the scan recognized no call around it.
fn is_likely_read(mention: &Reference, source: &Source, surveyed: &Survey) -> bool {
    if !is_quoted(mention) {
        return false;
    }

    let is_template = listed(TEMPLATE_EXTENSIONS, extension(&source.path));
    if source.is_code() && source.language().is_none() && !is_template {
        return true;
    }

    // Elsewhere the same word may be a style's class or an event's name.
    let around_key = mention.code.replace(&mention.key, "");
    let suggests_read =
        contains_any(&around_key, FLAG_WORDS) || contains_any(&around_key, READER_WORDS);
    let notes = surveyed.scan.dynamic.iter();
    let mut dynamic_calls = notes.filter(|note| !surveyed.to_review.contains(*note));
    let is_in_call =
        dynamic_calls.any(|call| call.path == mention.path && call.line == mention.line);
    is_in_call || suggests_read && (source.is_code() || is_template)
}

/// The reads outside tests. `of_live` is the survey for the live keys.
pub fn broken_reads(
    repository: &Repository,
    wrappers: &[Wrapper],
    keys: &Keys,
    of_live: &Survey,
    progress: Progress<'_>,
) -> Vec<Reference> {
    // Some reads, such as `flags.oldCart`, are recognized only for a known key.
    let of_all = (!keys.archived.is_empty()).then(|| {
        let all = [keys.live.as_slice(), keys.archived.as_slice()].concat();
        survey(repository, wrappers, &all, progress)
    });
    let surveyed = of_all.as_ref().unwrap_or(of_live);
    let Survey { scan, guessed, .. } = surveyed;

    let live: BTreeSet<&String> = keys.live.iter().collect();
    let sources: BTreeMap<&String, &Source> = repository
        .sources
        .iter()
        .map(|source| (&source.path, source))
        .collect();

    let is_read = |reference: &&Reference| match reference.kind {
        Kind::Call => !guessed.contains(*reference) || keys.archived.contains(&reference.key),
        Kind::Mention => sources
            .get(&reference.path)
            .is_some_and(|source| is_likely_read(reference, source, surveyed)),
    };

    scan.references
        .iter()
        .filter(|reference| !reference.test && !live.contains(&reference.key))
        .filter(is_read)
        .cloned()
        .collect()
}
