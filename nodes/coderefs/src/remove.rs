//! Removes one flag from a repository and reports what is left.

use std::collections::BTreeSet;

use crate::evaluations::{DynamicKeys, Index};
use crate::repository::{Note, Progress, Repository};
use crate::rewrite::{Rewriter, remove_definitions};
use crate::scan::mentions;
use crate::sdk::Wrapper;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub path: String,
    pub before: String,
    pub after: String,
}

/// Line numbers refer to the files before the patch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Removal {
    pub changes: Vec<Change>,
    /// Uses of the flag that the patch leaves, each with the reason.
    pub remaining: Vec<Note>,
    /// Evaluations with dynamic keys, which may still ask for the flag.
    pub dynamic: Vec<Note>,
    pub skipped: Vec<Note>,
}

/// Git ends lines at line feeds only.
fn lines(text: &str) -> Vec<&str> {
    text.split_inclusive('\n').collect()
}

fn header(side: &str, path: &str) -> String {
    if path.contains(['"', '\\', '\t', '\n']) {
        format!("{:?}", format!("{side}/{path}"))
    } else {
        format!("{side}/{path}{}", if path.contains(' ') { "\t" } else { "" })
    }
}

impl Removal {
    /// A unified diff. It has no `diff --git` lines, so `git apply` reads its paths relative to the current folder.
    pub fn diff(&self) -> String {
        let diff = |change: &Change| {
            let (before, after) = (lines(&change.before), lines(&change.after));
            featureops_diff::unified(&before, &after, &header("a", &change.path), &header("b", &change.path))
        };
        self.changes.iter().map(diff).collect()
    }
}

/// Translates the lines of notes about `after` to lines of `before`.
fn relocate(mut notes: Vec<Note>, before: &str, after: &str) -> Vec<Note> {
    if !notes.is_empty() {
        let [before, after] = [before, after].map(|text| text.lines().map(str::trim).collect::<Vec<_>>());
        let ranges = featureops_diff::ranges(&before, &after);
        for note in &mut notes {
            if let Some((old, new)) = ranges.iter().find(|(_, new)| new.end >= note.line) {
                note.line = old.start + note.line - new.start;
            }
        }
    }
    notes
}

/// Rewrites the code as if the flag always had this value. No file is written.
pub fn remove(
    repository: &Repository,
    wrappers: &[Wrapper],
    key: &str,
    value: &str,
    progress: Progress<'_>,
) -> Removal {
    let index = Index::build(repository, wrappers, &[key.to_owned()], progress);
    let rewriter = Rewriter { repository, index: &index, key, value };
    let mut removal = Removal::default();
    let mut dynamic = DynamicKeys::default();
    let mut sources = repository.sources.clone();
    for (done, source) in sources.iter_mut().enumerate() {
        progress(repository.sources.len() + done, 2 * repository.sources.len());
        let Some(Ok(tree)) = index.may_evaluate(source).then(|| source.parse()) else { continue };
        let mut evaluations = index.evaluations(&tree);
        evaluations.iter().for_each(|evaluation| dynamic.add(evaluation));
        evaluations.retain(|evaluation| evaluation.key.as_deref() == Some(key));
        if evaluations.is_empty() {
            continue;
        }
        match source.read_only.map_or_else(|| rewriter.file(&tree), |reason| Err(reason.to_owned())) {
            Ok((text, notes)) => {
                removal.remaining.extend(relocate(notes, &source.text, &text));
                source.text = text;
            }
            Err(reason) => removal
                .remaining
                .extend(evaluations.iter().map(|found| Note::new(&source.path, found.node.line(), &reason))),
        }
    }
    remove_definitions(repository, &mut sources, key);
    for (before, after) in repository.sources.iter().zip(sources) {
        if after.text.contains(key) {
            let reason = after.read_only.unwrap_or(match after.language() {
                Some(_) => {
                    "the key is still mentioned; if a function evaluates it here, name it with --wrapper"
                }
                None => "the key is mentioned in a language that is not supported",
            });
            let notes = mentions(&after, &BTreeSet::from([key]))
                .iter()
                .map(|found| Note::new(&found.path, found.line, reason))
                .collect();
            removal.remaining.extend(relocate(notes, &before.text, &after.text));
        }
        if before.text != after.text {
            removal.changes.push(Change { path: after.path, before: before.text.clone(), after: after.text });
        }
    }
    removal.remaining.sort_by(|a, b| (&a.path, a.line).cmp(&(&b.path, b.line)));
    removal.remaining.dedup_by(|a, b| a.path == b.path && a.line == b.line);
    Removal { dynamic: dynamic.into_notes(), skipped: index.notes, ..removal }
}
