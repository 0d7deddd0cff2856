//! Removes one flag from a repository and reports what is left.
//!
//! The rules assume that the evaluation succeeds, and that reading a property, building an evaluation context and importing
//! another project's module have no side effect. A wrapper that does more than return the value stays until `--wrapper`
//! declares that its calls can be dropped. In Rust, calls inside macros other than the standard ones are only listed, and a
//! variable whose type was inferred from the removed code may need an annotation.

use std::collections::BTreeSet;

use crate::constants::original_name;
use crate::dynamic::{self, DynamicKey, DynamicKeys};
use crate::evaluations::{Evaluation, is_condition};
use crate::fragments;
use crate::index::Index;
use crate::mentions::{Mention, Search};
use crate::records::is_changelog;
use crate::repository::{Note, Progress, Repository, Source, is_document, is_test, is_typescript};
use crate::rewrite::{Rewriter, Rewritten, wrapper_advice};
use crate::scan::Reference;
use crate::sdk::{Wrapper, conventional, reads_flagsmith_value};
use crate::syntax::{AWAITS, FUNCTIONS, Node, contains_any, has_word};
use crate::wrappers::Shape;

const MAX_MENTIONS: usize = 1_000;
/// A name in more files than this is a common one.
const MAX_RECEIVERS: usize = 12;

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
    /// Evaluations with dynamic keys, which may still ask for the flag, and those whose key was assumed.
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
        format!(
            "{side}/{path}{}",
            if path.contains(' ') { "\t" } else { "" }
        )
    }
}

impl Removal {
    /// A unified diff. It has no `diff --git` lines, so `git apply` reads its paths relative to the current folder.
    pub fn diff(&self) -> String {
        let diff = |change: &Change| {
            let before = lines(&change.before);
            let after = lines(&change.after);
            featureops_diff::unified(
                &before,
                &after,
                &header("a", &change.path),
                &header("b", &change.path),
            )
        };
        self.changes.iter().map(diff).collect()
    }
}

/// Translates the lines of notes about `after` to lines of `before`.
fn relocate(mut notes: Vec<Note>, before: &str, after: &str) -> Vec<Note> {
    if !notes.is_empty() {
        let [before, after] =
            [before, after].map(|text| text.lines().map(str::trim).collect::<Vec<_>>());
        let ranges = featureops_diff::ranges(&before, &after);
        for note in &mut notes {
            if let Some((old, new)) = ranges.iter().find(|(_, new)| new.end >= note.line) {
                note.line = old.start + note.line - new.start;
            }
        }
    }
    notes
}

/// A copy of the sources that the steps of a removal edit.
#[derive(Clone)]
struct Draft<'a> {
    rewriter: &'a Rewriter<'a>,
    search: &'a Search<'a>,
    /// The positions of the files that mention or evaluate the flag.
    relevant: &'a [usize],
    sources: Vec<Source>,
    /// With the line numbers before the patch.
    notes: Vec<Note>,
    carriers: BTreeSet<String>,
}

impl Draft<'_> {
    fn for_each(&mut self, mut step: impl FnMut(&mut Source, &Source) -> Vec<Note>) {
        for position in self.relevant {
            if let Some((source, before)) = self
                .sources
                .get_mut(*position)
                .zip(self.rewriter.repository.sources.get(*position))
            {
                let notes = step(source, before);
                self.notes
                    .extend(relocate(notes, &before.text, &source.text));
            }
        }
    }

    /// The first pass leaves getters, which may go as a whole, and tests. The last one reports what stays.
    fn fold(&mut self, is_last: bool) {
        let rewriter = self.rewriter;
        let is_getter = |found: &Evaluation<'_>| {
            found.node.enclosing(FUNCTIONS).is_some()
                && rewriter
                    .index
                    .reader_around(found)
                    .is_some_and(|(_, reader)| reader.summary.shape == Shape::Value)
        };

        let mut all_carriers = BTreeSet::new();
        self.for_each(|source, _| {
            let Some(tree) = source
                .parse()
                .ok()
                .filter(|_| is_last || !is_test(&source.path))
            else {
                return Vec::new();
            };

            let rewrite = || rewriter.file(&tree, &|found| is_last || !is_getter(found));
            match source
                .read_only
                .map_or_else(rewrite, |reason| Err(reason.to_owned()))
            {
                Ok(Rewritten {
                    text,
                    refused,
                    constants,
                    carriers,
                }) => {
                    all_carriers.extend(carriers);
                    source.text = text;
                    refused
                        .into_iter()
                        .filter(|_| is_last)
                        .chain(constants)
                        .collect()
                }
                Err(reason) => {
                    let evaluations = rewriter.evaluations(&tree).into_iter().filter(|_| is_last);
                    evaluations
                        .map(|found| Note::new(&source.path, found.node.line(), &reason))
                        .collect()
                }
            }
        });

        self.carriers.extend(all_carriers);
    }

    /// The first line in each file that reads a property to which the flag's value is passed.
    fn receivers(&self) -> Vec<Note> {
        let of_name = |name: &String| {
            let files = self
                .sources
                .iter()
                .filter(|source| !is_document(&source.path) && has_word(&source.text, name));

            let note = |source: &Source| {
                let line = source
                    .text
                    .lines()
                    .position(|line| has_word(line, name))
                    .unwrap_or(0)
                    + 1;

                Note::new(
                    &source.path,
                    line,
                    format!("`{name}` may now always have the flag's value"),
                )
            };

            Some(files.map(note).take(MAX_RECEIVERS + 1).collect::<Vec<_>>())
                .filter(|notes| notes.len() <= MAX_RECEIVERS)
        };

        self.carriers.iter().filter_map(of_name).flatten().collect()
    }

    /// Removes what only existed for the flag. Defaults and mocks only go with its last use.
    fn finish(&mut self, is_last_use: bool) {
        let rewriter = self.rewriter;
        if rewriter.repository.single_file {
            return self.fold(true);
        }
        if is_last_use {
            self.for_each(|source, before| {
                if is_test(&source.path) {
                    rewriter.delete_mocks(source);
                }
                rewriter.delete_entries(source, &before.text);
                Vec::new()
            });
        }

        // An import that a deleted mock referred to can go now.
        let current = self.sources.clone();
        self.for_each(|source, _| {
            Rewriter {
                sources: &current,
                ..*rewriter
            }
            .delete_unused_imports(source);

            Vec::new()
        });

        rewriter.delete_unused_getters(&mut self.sources);
        self.fold(true);
        rewriter.delete_unused_getters(&mut self.sources);
        rewriter.remove_definitions(&mut self.sources, is_last_use);
    }

    /// Whether no use of the flag would be left outside tests, comments and documents.
    fn removes_every_use(&self) -> bool {
        let mut trial = self.clone();
        trial
            .sources
            .iter_mut()
            .filter(|source| is_test(&source.path))
            .for_each(|source| source.text.clear());

        trial.finish(true);
        let is_definition = |Mention {
                                 reference, alias, ..
                             }: &Mention| {
            alias.is_some()
                && reference.code.contains(&reference.key)
                && !reference.code.contains('(')
        };

        let is_recorded = |mention: &Mention| {
            self.relevant()
                .any(|source| source.is_record && source.path == mention.reference.path)
        };

        trial
            .mentions()
            .iter()
            .all(|mention| mention.is_prose() || is_definition(mention) || is_recorded(mention))
    }

    /// Whether a test that stays would still name the flag after a TypeScript type has lost it.
    fn would_break_types(&self) -> bool {
        if !self
            .relevant()
            .any(|source| self.rewriter.has_type_entry(source))
        {
            return false;
        }
        let mut trial = self.clone();
        trial.finish(true);
        trial.mentions().iter().any(|mention| {
            let Reference {
                path, code, test, ..
            } = &mention.reference;
            let is_title = ["it(", "test(", "describe("]
                .iter()
                .any(|start| code.starts_with(start));
            *test && is_typescript(path) && !is_title && !mention.is_prose()
        })
    }

    fn relevant(&self) -> impl Iterator<Item = &Source> {
        self.relevant
            .iter()
            .filter_map(|position| self.sources.get(*position))
    }

    /// Includes the ambiguous mentions.
    fn all_mentions(&self) -> impl Iterator<Item = Mention> {
        self.relevant()
            .flat_map(|source| self.search.mentions(source))
            .filter(|mention| !mention.is_namesake)
    }

    fn mentions(&self) -> Vec<Mention> {
        self.all_mentions()
            .filter(|mention| !mention.ambiguous)
            .collect()
    }

    /// The calls that take the key and that `--wrapper` would make evaluations.
    fn possible_wrappers(&self) -> Vec<Note> {
        let Rewriter { index, key, .. } = *self.rewriter;
        let note = |node: Node<'_>| {
            let call = node.call().filter(|_| node.token("new").is_none())?;
            let is_named = conventional(&call).is_some()
                && node
                    .or_parent(AWAITS)
                    .parent_in("expression_statement decorator")
                    .is_none();

            let is_returned = node
                .or_parent(AWAITS)
                .parent_in("return_statement")
                .is_some();

            let arguments = call
                .arguments
                .iter()
                .filter(|_| is_returned || is_named || is_condition(node));

            let (position, argument) = arguments
                .enumerate()
                .find(|(_, argument)| index.resolve_key(**argument).as_deref() == Some(key))?;
            let receiver = call
                .receiver
                .map(|receiver| receiver.member().map_or(receiver, |(_, name)| name))
                .filter(|receiver| receiver.is_name());

            let name = receiver.map_or(String::new(), |receiver| format!("{}.", receiver.text()))
                + original_name(call.name);
            let message = if reads_flagsmith_value(&call) {
                format!(
                    "`{name}` reads the value that an import keeps in the flag {key}.value; replace the call with that value"
                )
            } else {
                let advice = wrapper_advice(&name, position);
                format!("the flag is still mentioned; if `{name}` only returns its value, {advice}")
            };

            Some(Note::new(&node.tree.path, argument.line(), message))
        };

        let trees = self
            .relevant()
            .filter(|source| !is_test(&source.path))
            .filter_map(Source::editable);

        trees
            .flat_map(|tree| {
                let known: Vec<_> = self
                    .rewriter
                    .evaluations(&tree)
                    .iter()
                    .map(|evaluation| evaluation.node.id)
                    .collect();

                tree.nodes()
                    .filter(|node| !known.contains(&node.id))
                    .filter_map(note)
                    .collect::<Vec<_>>()
            })
            .collect()
    }

    /// Adds notes that have the line numbers after the patch.
    fn add_notes(&mut self, notes: Vec<Note>) {
        for (before, after) in self.rewriter.repository.sources.iter().zip(&self.sources) {
            let source_notes = notes
                .iter()
                .filter(|note| note.path == after.path)
                .cloned()
                .collect();
            self.notes
                .extend(relocate(source_notes, &before.text, &after.text));
        }
    }
}

fn mention_note(mention: &Mention, source: Option<&Source>) -> Note {
    let Reference {
        path, line, test, ..
    } = &mention.reference;
    let subject = mention
        .alias
        .as_ref()
        .map_or("the flag".to_owned(), |name| {
            format!("`{name}`, which stands for the flag,")
        });

    let message = match source {
        Some(Source {
            read_only: Some(reason),
            ..
        }) => (*reason).to_owned(),
        _ if mention.ambiguous => {
            "this may be the flag, or something else with its name".to_owned()
        }
        _ if mention.is_prose() => format!("{subject} is still mentioned in a comment or document"),
        _ if *test => format!("{subject} is still mentioned in a test; update or delete it"),
        Some(source) if source.language().is_some() => format!("{subject} is still mentioned"),
        _ => format!("{subject} is mentioned in a file that is not patched"),
    };

    Note::new(path, *line, message)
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
    let rewriter = Rewriter {
        repository,
        sources: &repository.sources,
        index: &index,
        key,
        value,
    };

    let search = index.search(repository, &BTreeSet::from([key]));
    let mut dynamic = DynamicKeys::default();
    let mut relevant = Vec::new();
    let mut assumed = Vec::new();
    let mut is_read = false;
    let mut is_used_whole = BTreeSet::new();
    for (position, source) in repository.sources.iter().enumerate() {
        progress(
            repository.sources.len() + position,
            2 * repository.sources.len(),
        );

        let tree = index
            .may_evaluate(source)
            .then(|| source.parse().ok())
            .flatten();

        let evaluations = tree
            .as_ref()
            .map(|tree| index.evaluations(tree))
            .unwrap_or_default();

        evaluations
            .iter()
            .for_each(|evaluation| dynamic.add(&index.constants, evaluation));
        dynamic.add_unrecognized(source, &evaluations);
        if evaluations.iter().any(|evaluation| {
            evaluation.key.is_none()
                && evaluation.node == evaluation.key_node
                && rewriter.is_used_whole(evaluation.node)
        }) {
            is_used_whole.insert(&source.path);
        }

        dynamic.add_text(source, index.is_parsed(source), &evaluations);
        let evaluates = evaluations
            .iter()
            .any(|found| found.key.as_deref() == Some(key));
        assumed.extend(assumed_reads(&index, &evaluations, key));
        is_read |= evaluates && !is_test(&source.path);
        if evaluates || !is_changelog(&source.path) && !search.mentions(source).is_empty() {
            relevant.push(position);
        }
    }

    let (mut dynamic, unknown) = dynamic.into_sites();
    let mut fragments = fragments::find(
        &repository.sources,
        [key].into_iter(),
        &BTreeSet::new(),
        &unknown,
    );

    fragments
        .retain(|fragment| !is_read || fragment.is_ending && unknown.contains(&fragment.note.path));
    dynamic.retain(|site| dynamic::matches(&site.pattern, key));

    // A loop that evaluates each key of a table serves this flag too, if its file has the flag or imports one that does.
    let is_near = |site: &DynamicKey| is_near_flag(repository, &relevant, site);

    let may_be_built = !fragments.is_empty()
        || dynamic.iter().any(|site| {
            let asks = !site.is_in_wrapper()
                && (!site.is_object || is_used_whole.contains(&site.note.path));
            site.pattern != "*" || asks && !is_test(&site.note.path) && is_near(site)
        });

    let sources = repository.sources.clone();
    let mut draft = Draft {
        rewriter: &rewriter,
        search: &search,
        relevant: &relevant,
        sources,
        notes: Vec::new(),
        carriers: BTreeSet::new(),
    };

    draft.fold(false);
    let needed = rewriter.needed_entries(
        relevant
            .iter()
            .filter_map(|position| repository.sources.get(*position)),
    );

    // A flag that is only defined here is read by another project.
    draft.finish(
        is_read
            && !may_be_built
            && needed.is_empty()
            && draft.removes_every_use()
            && !draft.would_break_types(),
    );

    draft.notes.extend(
        needed
            .into_iter()
            .chain(fragments.into_iter().map(|fragment| fragment.note)),
    );

    let mention_count = draft.note_leftovers(repository);
    let remaining = remaining_notes(draft.notes, mention_count);

    let changes = changed_files(&repository.sources, draft.sources);
    assumed.extend(dynamic.into_iter().map(|site| site.note));

    Removal {
        changes,
        remaining,
        dynamic: assumed,
        skipped: index.notes.clone(),
    }
}

/// The evaluations that read the flag only if a package's constant equals its scanned namesake.
fn assumed_reads(index: &Index, evaluations: &[Evaluation<'_>], key: &str) -> Vec<Note> {
    evaluations
        .iter()
        .filter(|found| found.key.as_deref() == Some(key))
        .filter_map(|found| dynamic::outside_key(&index.constants, found))
        .collect()
}

/// Whether the file of a computed key has the flag, or imports a file that has it. `relevant` lists those files.
fn is_near_flag(repository: &Repository, relevant: &[usize], site: &DynamicKey) -> bool {
    let text = repository
        .sources
        .iter()
        .find(|source| source.path == site.note.path)
        .map_or("", |source| &source.text);

    relevant
        .iter()
        .filter_map(|position| repository.sources.get(*position))
        .any(|source| {
            let stem = source
                .path
                .rsplit('/')
                .next()
                .and_then(|file| file.split('.').next())
                .unwrap_or_default();

            let is_imported = text
                .lines()
                .any(|line| contains_any(line, "import require") && has_word(line, stem));
            !is_test(&source.path) && (source.path == site.note.path || is_imported)
        })
}

impl Draft<'_> {
    /// Deletes functions that have lost their callers, and notes what a person must still look at.
    /// Returns the number of mentions of the flag that remain.
    fn note_leftovers(&mut self, repository: &Repository) -> usize {
        let mut notes = if repository.single_file {
            Vec::new()
        } else {
            self.rewriter.delete_unused_functions(&mut self.sources)
        };

        notes.extend(self.possible_wrappers());
        let mut mentions = self.mentions();
        let is_unchanged = || {
            repository
                .sources
                .iter()
                .zip(&self.sources)
                .all(|(before, after)| before.text == after.text)
        };

        if mentions.is_empty() && self.notes.is_empty() && is_unchanged() {
            mentions.extend(self.all_mentions());
        }
        let source = |path: &str| self.sources.iter().find(|source| source.path == path);
        notes.extend(
            mentions
                .iter()
                .take(MAX_MENTIONS)
                .map(|mention| mention_note(mention, source(&mention.reference.path))),
        );

        notes.extend(self.receivers());
        self.add_notes(notes);
        mentions.len()
    }
}

/// The notes in the order of their files and lines, with at most one for each line.
fn remaining_notes(mut remaining: Vec<Note>, mention_count: usize) -> Vec<Note> {
    remaining.sort_by(|a, b| (&a.path, a.line).cmp(&(&b.path, b.line)));
    remaining.dedup_by(|a, b| a.path == b.path && a.line == b.line);
    if mention_count > MAX_MENTIONS {
        remaining.push(Note::new(
            ".",
            0,
            format!(
                "{} more mentions are not listed",
                mention_count - MAX_MENTIONS
            ),
        ));
    }

    remaining
}

fn changed_files(before: &[Source], after: Vec<Source>) -> Vec<Change> {
    let changed = before
        .iter()
        .zip(after)
        .filter(|(before, after)| before.text != after.text);

    changed
        .map(|(before, after)| Change {
            path: after.path,
            before: before.text.clone(),
            after: after.text,
        })
        .collect()
}
