//! Lists the flag references of a repository.

use std::collections::BTreeSet;

use serde::Serialize;

use crate::evaluations::{DynamicKeys, Index};
use crate::repository::{Note, Progress, Repository, Source, is_test};
use crate::sdk::Wrapper;
use crate::syntax::Node;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// An SDK or a wrapper evaluates the flag.
    Call,
    /// A string equals a known key for which no call was found.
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
    /// Evaluations whose key is only known at run time.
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
        .filter(|c| !c.is_control())
        .take(120)
        .collect()
}

fn reference(node: Node<'_>, key: String, kind: Kind) -> Reference {
    let tree = node.tree;
    let mut attributes =
        node.ancestors().filter(|item| item.is("mod_item function_item")).filter_map(Node::previous);
    Reference {
        key,
        path: tree.path.clone(),
        line: node.line(),
        column: tree.slice(tree.line_start(node.start())..node.start()).chars().count() + 1,
        kind,
        test: is_test(&tree.path)
            || attributes.any(|attribute| matches!(attribute.text(), "#[cfg(test)]" | "#[test]")),
        code: excerpt(node.text()),
    }
}

/// Strings that equal one of the keys. Files that do not parse are searched as text.
pub(crate) fn mentions(source: &Source, keys: &BTreeSet<&str>) -> Vec<Reference> {
    let mut found = Vec::new();
    // A shell script's arguments need no quotes.
    let separators: &[char] = if source.path.ends_with(".sh") {
        &['"', '\'', '`', ' ', '/', '=', ')', ';']
    } else {
        &['"', '\'', '`']
    };
    for (number, line) in source.text.lines().enumerate() {
        let mut column = 0;
        for part in line.split(separators) {
            if column > 0 && keys.contains(part) {
                let (path, test) = (source.path.clone(), is_test(&source.path));
                found.push(Reference {
                    key: part.into(),
                    path,
                    line: number + 1,
                    column,
                    kind: Kind::Mention,
                    test,
                    code: excerpt(line),
                });
            }
            column += part.chars().count() + 1;
        }
    }
    if !found.is_empty()
        && let Ok(tree) = source.parse()
        && tree.error_line.is_none()
    {
        let mention =
            |node: Node<'_>| Some(reference(node, (*keys.get(node.string()?)?).to_owned(), Kind::Mention));
        return tree.nodes().filter_map(mention).collect();
    }
    found
}

/// Finds every evaluation. `known_keys` may be empty.
pub fn scan(
    repository: &Repository,
    wrappers: &[Wrapper],
    known_keys: &[String],
    progress: Progress<'_>,
) -> Scan {
    let index = Index::build(repository, wrappers, known_keys, progress);
    let mut scan = Scan { files: repository.sources.len(), ..Scan::default() };
    let mut dynamic = DynamicKeys::default();
    for (done, source) in repository.sources.iter().enumerate() {
        progress(scan.files + done, 2 * scan.files);
        scan.lines += source.text.lines().count();
        if index.may_evaluate(source)
            && let Ok(tree) = source.parse()
        {
            for evaluation in index.evaluations(&tree) {
                dynamic.add(&evaluation);
                scan.references.extend(evaluation.key.map(|key| reference(evaluation.node, key, Kind::Call)));
            }
        }
    }
    let known: BTreeSet<&str> = known_keys.iter().map(String::as_str).collect();
    if !known.is_empty() {
        let mut uncalled = known.clone();
        for reference in scan.references.iter().filter(|reference| !reference.test) {
            uncalled.remove(reference.key.as_str());
        }
        for source in &repository.sources {
            let keys = if source.language().is_some() { &uncalled } else { &known };
            scan.references.extend(mentions(source, keys).into_iter().filter(|mention| !mention.test));
        }
        let referenced: BTreeSet<&str> =
            scan.references.iter().map(|reference| reference.key.as_str()).collect();
        scan.unreferenced = known.difference(&referenced).map(|key| (*key).to_owned()).collect();
        scan.undefined = referenced.difference(&known).map(|key| (*key).to_owned()).collect();
    }
    scan.references.sort();
    Scan { dynamic: dynamic.into_notes(), skipped: index.notes, ..scan }
}
