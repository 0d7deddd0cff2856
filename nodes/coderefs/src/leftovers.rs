//! Checks whether a flag is gone from a repository, and finds the tests of a branch that a removal drops.

use std::collections::BTreeSet;

use serde::Serialize;

use crate::dynamic;
use crate::index::Index;
use crate::namesakes::speaks_of_flags;
use crate::remove::Removal;
use crate::repository::{Note, Progress, Repository, Source, is_document, is_test};
use crate::scan::{Kind, Reference, split_second_flag, survey};
use crate::sdk::Wrapper;
use crate::spelling::is_distinctive;
use crate::syntax::{contains_any, has_word, words};

const MAX_LISTED: usize = 500;
/// A name in more files than this does not belong to one branch.
const MAX_DEFINING_FILES: usize = 1;

#[derive(Debug, Clone, Default, Serialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Leftovers {
    /// Code, tests and configuration that still use the flag.
    pub uses: Vec<Reference>,
    /// Comments, documents, changelogs and files of flag definitions that name it. They are no use of the flag.
    pub in_prose: Vec<Reference>,
    /// Names that resemble the key, with no sign that they mean the flag.
    pub lookalikes: Vec<Reference>,
    /// Why a use may have been missed.
    pub doubts: Vec<Note>,
    /// Places that may read the flag, with too little sign of it to be doubts.
    pub to_review: Vec<Note>,
}

/// The strings of a file that can be the key, and its keys from packages that were not scanned.
fn places_to_review(index: &Index, source: &Source, key: &str) -> Vec<Note> {
    if !source.is_code() || is_test(&source.path) {
        return Vec::new();
    }

    let mut notes = dynamic::fitting_strings(source, key);
    if index.may_evaluate(source)
        && let Ok(tree) = source.parse()
    {
        for evaluation in index.evaluations(&tree) {
            notes.extend(dynamic::outside_key(&index.constants, &evaluation));
        }
    }
    notes
}

pub fn leftovers(
    repository: &Repository,
    wrappers: &[Wrapper],
    key: &str,
    progress: Progress<'_>,
) -> Leftovers {
    let keys = [key.to_owned()];
    let surveyed = survey(repository, wrappers, &keys, progress);
    let mut found = Leftovers::default();
    found.uses.extend(
        surveyed
            .scan
            .references
            .into_iter()
            .filter(|reference| reference.key == key && reference.kind == Kind::Call),
    );

    let index = Index::build(repository, wrappers, &keys, &|_, _| {});
    let search = index.search(repository, &BTreeSet::from([key]));
    let calls: BTreeSet<_> = found
        .uses
        .iter()
        .map(|reference| (reference.path.clone(), reference.line))
        .collect();

    for source in &repository.sources {
        found
            .to_review
            .extend(places_to_review(&index, source, key));
        for mention in search.mentions(source) {
            let list = match &mention.reference {
                reference if calls.contains(&(reference.path.clone(), reference.line)) => continue,
                reference
                    if mention.is_namesake
                        || mention.ambiguous && !speaks_of_flags(&reference.code) =>
                {
                    &mut found.lookalikes
                }
                _ if mention.is_prose() || source.is_record => &mut found.in_prose,
                _ => &mut found.uses,
            };

            list.extend((list.len() < MAX_LISTED).then_some(mention.reference));
        }
    }

    // The strings behind the guessed patterns are among the places to review.
    let patterns = surveyed
        .dynamic_patterns
        .iter()
        .filter(|pattern| !surveyed.guessed_patterns.contains(*pattern))
        .filter(|pattern| *pattern != "*" && dynamic::matches(pattern, key));

    found.doubts.extend(patterns.map(|pattern| {
        Note::new(
            ".",
            0,
            format!("keys such as {pattern} are built at run time"),
        )
    }));

    found.doubts.extend(
        surveyed
            .unread
            .iter()
            .map(|path| Note::new(path, 0, "was not searched")),
    );

    found.doubts.extend(
        repository
            .sources
            .is_empty()
            .then(|| Note::new(".", 0, "has no text file")),
    );

    if let Some((original, part)) = split_second_flag(key) {
        let uses = leftovers(repository, wrappers, original, &|_, _| {}).uses;
        found.uses.extend(
            uses.into_iter()
                .filter(|reference| contains_any(&reference.code, part)),
        );
    }

    found.uses.sort();
    found
}

/// Tests and snapshots that name something which only the deleted lines used.
pub fn affected_tests(repository: &Repository, removal: &Removal) -> Vec<Note> {
    let (tests, code): (Vec<_>, Vec<_>) = repository
        .sources
        .iter()
        .partition(|source| is_test(&source.path));

    let is_patched = |path: &str| removal.changes.iter().any(|change| change.path == path);
    let mut dropped = BTreeSet::new();
    for change in removal
        .changes
        .iter()
        .filter(|change| !is_test(&change.path))
    {
        let count = |text: &str, name: &str| words(text).filter(|word| *word == name).count();
        let names: BTreeSet<&str> = words(&change.before)
            .filter(|name| is_distinctive(name))
            .collect();

        // A definition or an import may remain.
        dropped.extend(
            names
                .into_iter()
                .filter(|name| count(&change.after, name) < count(&change.before, name).min(2)),
        );
    }

    dropped.retain(|name| {
        let others = code
            .iter()
            .filter(|source| !is_patched(&source.path) && !is_document(&source.path));
        others.filter(|source| has_word(&source.text, name)).count() <= MAX_DEFINING_FILES
    });

    let note = |source: &&crate::repository::Source| {
        let mut lines = source.text.lines().enumerate();
        lines.find_map(|(at, line)| {
            let name = words(line).find(|word| dropped.contains(word))?;
            Some(Note::new(
                &source.path,
                at + 1,
                format!("names `{name}`, which the deleted code used"),
            ))
        })
    };

    tests.iter().filter_map(note).take(MAX_LISTED).collect()
}
