//! Lists the flag references of a repository.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::dynamic::{self, DynamicKeys};
use crate::fragments;
use crate::index::Index;
use crate::mentions::Mention;
use crate::repository::{Note, Progress, Repository, is_test};
use crate::sdk::Wrapper;
use crate::syntax::Node;

/// Per key.
const MAX_MENTIONS: usize = 500;
const MAX_AMBIGUOUS_MENTIONS: usize = 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// An SDK or a wrapper evaluates the flag.
    Call,
    /// A known key, or a constant or getter of it, occurs outside a recognized call.
    Mention,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Reference {
    pub key: String,
    pub path: String,
    pub line: usize,
    /// In characters, from 1.
    pub column: usize,
    pub kind: Kind,
    pub test: bool,
    pub code: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Scan {
    pub files: usize,
    pub lines: usize,
    /// Sorted by key, path and line.
    pub references: Vec<Reference>,
    /// Evaluations whose key is only known at run time, and built strings that can be a key without references.
    pub dynamic: Vec<Note>,
    /// Known keys without a reference.
    pub unreferenced: Vec<String>,
    /// Referenced keys that are not among the known keys, if any were given.
    pub undefined: Vec<String>,
    /// Files that were not read or only partly understood.
    pub skipped: Vec<Note>,
}

/// Code shortened to one line of a report.
pub(crate) fn excerpt(code: &str) -> String {
    code.split_whitespace()
        .flat_map(|word| [" ", word])
        .skip(1)
        .flat_map(str::chars)
        .filter(|character| !character.is_control())
        .take(120)
        .collect()
}

fn reference(node: Node<'_>, key: String, kind: Kind) -> Reference {
    let tree = node.tree;
    let mut attributes = node
        .ancestors()
        .filter(|item| item.is("mod_item function_item"))
        .filter_map(Node::previous);

    Reference {
        key,
        path: tree.path.clone(),
        line: node.line(),
        column: tree
            .slice(tree.line_start(node.start())..node.start())
            .chars()
            .count()
            + 1,
        kind,
        test: is_test(&tree.path)
            || attributes.any(|attribute| matches!(attribute.text(), "#[cfg(test)]" | "#[test]")),
        code: excerpt(node.text()),
    }
}

/// A scan, with what limits the conclusion that a key is not in the code.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Survey {
    #[serde(flatten)]
    pub scan: Scan,
    /// Globs of the keys that are built at run time, such as `exp-*`.
    pub dynamic_patterns: Vec<String>,
    /// Paths that were not searched at all.
    pub unread: Vec<String>,
    /// Known keys without a reference that a dynamic key or an unread file may use.
    pub uncertain: Vec<String>,
    /// Mentions that are no references: in changelogs and flag exports, and as the names of ordinary functions and variables.
    pub uncounted: Vec<Reference>,
    /// The calls that only a function's name marks as reads of a flag, such as `plan.has_feature("sso")`.
    #[serde(skip)]
    pub(crate) guessed: BTreeSet<Reference>,
    /// The dynamic patterns that come from strings which no recognized call takes.
    #[serde(skip)]
    pub(crate) guessed_patterns: BTreeSet<String>,
    /// The notes of `scan.dynamic` that only ask for a look: those strings, and keys taken from a package's namesake.
    #[serde(skip)]
    pub(crate) to_review: BTreeSet<Note>,
}

/// Finds every evaluation, and every mention of the known keys. `known_keys` may be empty.
pub fn scan(
    repository: &Repository,
    wrappers: &[Wrapper],
    known_keys: &[String],
    progress: Progress<'_>,
) -> Scan {
    survey(repository, wrappers, known_keys, progress).scan
}

/// Like [`scan`], and says what the scan cannot rule out.
pub fn survey(
    repository: &Repository,
    wrappers: &[Wrapper],
    known_keys: &[String],
    progress: Progress<'_>,
) -> Survey {
    let index = Index::build(repository, wrappers, known_keys, progress);
    let known: BTreeSet<&str> = known_keys.iter().map(String::as_str).collect();
    let search = index.search(repository, &known);
    let mut scan = Scan {
        files: repository.sources.len(),
        skipped: index.notes.clone(),
        ..Scan::default()
    };

    let mut dynamic = DynamicKeys::default();
    let mut mentions = BTreeMap::<String, Mentions>::new();
    let mut guessed = BTreeSet::new();
    let mut to_review = BTreeSet::new();
    let mut uncounted = BTreeMap::<String, Vec<Reference>>::new();
    for (done, source) in repository.sources.iter().enumerate() {
        progress(scan.files + done, 2 * scan.files);
        scan.lines += source.text.lines().count();
        let mut calls = BTreeSet::new();
        let tree = index
            .may_evaluate(source)
            .then(|| source.parse().ok())
            .flatten();

        let evaluations = tree
            .as_ref()
            .map(|tree| index.evaluations(tree))
            .unwrap_or_default();

        dynamic.add_text(source, index.is_parsed(source), &evaluations);
        dynamic.add_unrecognized(source, &evaluations);
        for evaluation in evaluations {
            dynamic.add(&index.constants, &evaluation);
            if evaluation.key.is_some() && !is_test(&source.path) {
                to_review.extend(dynamic::outside_key(&index.constants, &evaluation));
            }
            let Some(key) = evaluation.key else { continue };
            calls.extend(
                [evaluation.node, evaluation.key_node].map(|node| (key.clone(), node.line())),
            );
            let call = reference(evaluation.node, key, Kind::Call);
            guessed.extend(evaluation.method.guessed.then(|| call.clone()));
            scan.references.push(call);
        }

        for Mention {
            reference,
            ambiguous,
            is_namesake,
            ..
        } in search.mentions(source)
        {
            if source.is_record || is_namesake {
                let list = uncounted.entry(reference.key.clone()).or_default();
                list.extend((list.len() < MAX_AMBIGUOUS_MENTIONS).then_some(reference));
            } else if !calls.contains(&(reference.key.clone(), reference.line)) {
                mentions
                    .entry(reference.key.clone())
                    .or_default()
                    .add(reference, ambiguous);
            }
        }
    }

    add_mentions(&mut scan, mentions);
    add_second_flags(&mut scan, &known);

    scan.references.sort();
    let mut patterns = add_dynamic_keys(&mut scan, dynamic, repository, &known);

    let absent = absent_keys(&scan, &known, &patterns);
    let fitting = dynamic::fitting_patterns(&repository.sources, &absent);
    let guessed_patterns = fitting.keys().cloned().collect();
    patterns.extend(fitting.keys().cloned());
    to_review.extend(fitting.into_values().flatten());
    scan.dynamic.extend(to_review.iter().cloned());

    let referenced: BTreeSet<&str> = scan
        .references
        .iter()
        .map(|found| found.key.as_str())
        .collect();

    let mut unread = repository.unread.clone();
    unread.extend((!search.is_usable()).then(|| ".".to_owned()));
    let may_be_used = |key: &String| !unread.is_empty() || is_built(&patterns, key);

    let (uncertain, unreferenced) = known
        .difference(&referenced)
        .map(|key| (*key).to_owned())
        .partition(may_be_used);

    let undefined = referenced
        .difference(&known)
        .filter(|_| !known.is_empty())
        .map(|key| (*key).to_owned())
        .collect();

    let scan = Scan {
        unreferenced,
        undefined,
        ..scan
    };

    let uncounted = uncounted.into_values().flatten().collect();
    Survey {
        scan,
        dynamic_patterns: patterns.into_iter().collect(),
        unread,
        uncertain,
        uncounted,
        guessed,
        guessed_patterns,
        to_review,
    }
}

/// Notes the dynamic keys, and the quoted parts of absent keys. Returns their patterns outside tests.
fn add_dynamic_keys(
    scan: &mut Scan,
    dynamic: DynamicKeys,
    repository: &Repository,
    known: &BTreeSet<&str>,
) -> BTreeSet<String> {
    let (sites, unknown) = dynamic.into_sites();
    let mut patterns: BTreeSet<_> = sites
        .iter()
        .filter(|site| !is_test(&site.note.path))
        .map(|site| site.pattern.clone())
        .collect();

    scan.dynamic = sites.into_iter().map(|site| site.note).collect();

    let absent = absent_keys(scan, known, &patterns);
    for fragment in fragments::find(&repository.sources, absent.into_iter(), known, &unknown) {
        patterns.insert(fragment.pattern);
        scan.dynamic.push(fragment.note);
    }
    patterns
}

/// The known keys that have no reference outside tests, and fit none of the patterns.
fn absent_keys<'k>(
    scan: &Scan,
    known: &BTreeSet<&'k str>,
    patterns: &BTreeSet<String>,
) -> Vec<&'k str> {
    let used: BTreeSet<&str> = scan
        .references
        .iter()
        .filter(|found| !found.test)
        .map(|found| found.key.as_str())
        .collect();

    known
        .iter()
        .copied()
        .filter(|key| !used.contains(*key) && !is_built(patterns, key))
        .collect()
}

/// Whether code builds keys like this one at run time.
fn is_built(patterns: &BTreeSet<String>, key: &str) -> bool {
    patterns
        .iter()
        .any(|pattern| pattern != "*" && dynamic::matches(pattern, key))
}

/// Adds the mentions of each key. Ambiguous ones count only for a key that nothing else uses.
fn add_mentions(scan: &mut Scan, mentions: BTreeMap<String, Mentions>) {
    let called: BTreeSet<_> = scan
        .references
        .iter()
        .filter(|found| !found.test)
        .map(|found| found.key.clone())
        .collect();

    for (
        key,
        Mentions {
            clear,
            ambiguous,
            dropped,
        },
    ) in mentions
    {
        let is_known_use = called.contains(&key) || clear.iter().any(|found| !found.test);
        scan.references.extend(
            clear
                .into_iter()
                .chain(ambiguous.into_iter().filter(|_| !is_known_use)),
        );

        if dropped > 0 {
            scan.skipped.push(Note::new(
                ".",
                0,
                format!("{dropped} more mentions of '{key}' are not listed"),
            ));
        }
    }
}

/// An import can turn one vendor flag into two. Old code reads the second under the first one's key, so both share its uses.
fn add_second_flags(scan: &mut Scan, known: &BTreeSet<&str>) {
    for (key, original) in known
        .iter()
        .filter_map(|key| Some((*key, split_second_flag(key)?.0)))
    {
        let uses = scan.references.iter().filter(|found| found.key == original);
        let copies: Vec<_> = uses
            .map(|found| Reference {
                key: key.to_owned(),
                kind: Kind::Mention,
                ..found.clone()
            })
            .collect();

        scan.references.extend(copies);
    }
}

/// The mentions of one key.
#[derive(Default)]
struct Mentions {
    clear: Vec<Reference>,
    ambiguous: Vec<Reference>,
    dropped: usize,
}

impl Mentions {
    fn add(&mut self, reference: Reference, ambiguous: bool) {
        let (list, limit) = if ambiguous {
            (&mut self.ambiguous, MAX_AMBIGUOUS_MENTIONS)
        } else {
            (&mut self.clear, MAX_MENTIONS)
        };
        // Mentions in tests must not crowd out the first one in other code.
        if list.len() < limit || !reference.test && list.iter().all(|found| found.test) {
            list.push(reference);
        } else {
            self.dropped += usize::from(!ambiguous);
        }
    }
}

/// An import keeps a flag's variants, values or attachments in a second flag. For `hero.variant`, this gives `hero` and `variant`.
pub(crate) fn split_second_flag(key: &str) -> Option<(&str, &str)> {
    key.rsplit_once('.')
        .filter(|(_, part)| matches!(*part, "variant" | "value" | "attachment"))
}
