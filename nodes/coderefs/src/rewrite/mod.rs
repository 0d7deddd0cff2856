//! Rewrites one file: replaces an evaluation with a placeholder, then applies rules until none matches.
//!
//! Rules only start from placeholders and from code that the rewrite made dead, so unrelated code stays as it is.
//! The file is parsed again after every edit. If a rule is unsure, all edits for that evaluation are discarded.

mod branches;
mod calls;
mod definitions;
mod edit;
mod expressions;
mod flow;
mod switches;
mod unused;
mod value;

pub use definitions::remove_definitions;

use crate::evaluations::{Evaluation, Index};
use crate::repository::{Note, Repository};
use crate::syntax::Tree;
use edit::Edit;
use value::{PLACEHOLDER, Value};

/// Bounds the work per file: the bytes parsed over all edits.
const MAX_PARSED_BYTES: usize = 256 << 20;
const MAX_EDITS_PER_EVALUATION: usize = 1000;

/// `None`: the rule does not match. `Some(Err(reason))`: it matches, but the edit would not be safe.
type Rule = Option<Result<Edit, String>>;

fn unsure(reason: impl Into<String>) -> Rule {
    Some(Err(reason.into()))
}

pub struct Rewriter<'a> {
    pub repository: &'a Repository,
    pub index: &'a Index,
    pub key: &'a str,
    pub value: &'a str,
}

impl Rewriter<'_> {
    /// The new text, and notes with its line numbers.
    pub fn file(&self, original: &Tree) -> Result<(String, Vec<Note>), String> {
        if let Some(line) = original.error_line {
            return Err(format!("the file has a syntax error or unsupported syntax on line {line}"));
        }
        if original.text.contains(PLACEHOLDER) {
            return Err(format!("the file uses the reserved name {PLACEHOLDER}"));
        }
        let mut rewritten = None;
        let mut budget = MAX_PARSED_BYTES;
        'evaluations: loop {
            let tree = rewritten.as_ref().unwrap_or(original);
            let mut notes = Vec::new();
            for evaluation in
                self.index.evaluations(tree).iter().filter(|found| found.key.as_deref() == Some(self.key))
            {
                match self.evaluation(evaluation, &mut budget) {
                    Ok(next) => {
                        rewritten = Some(next);
                        continue 'evaluations;
                    }
                    Err(reason) => notes.push(Note::new(&tree.path, evaluation.key_node.line(), reason)),
                }
            }
            for (node, _) in value::placeholders(tree) {
                if node.is_tested()
                    || matches!(node.parent().and_then(|parent| parent.binary()), Some((_, "&&" | "||", _)))
                {
                    notes.push(Note::new(&tree.path, node.line(), "a constant stays in this condition because dropping it could change a result or a side effect"));
                }
            }
            return Ok((value::write_literals(tree)?.apply(tree)?.text, notes));
        }
    }

    fn evaluation(&self, evaluation: &Evaluation<'_>, budget: &mut usize) -> Result<Tree, String> {
        let before = evaluation.node.tree;
        let mut apply = |edit: Edit, tree: &Tree| {
            *budget = budget
                .checked_sub(tree.text.len())
                .ok_or("the file needs too many edits; apply this patch and run again")?;
            edit.apply(tree)
        };
        let mut tree = apply(calls::replace(self, evaluation)?, before)?;
        let baseline = unused::Baseline::of(before);
        for _ in 0..MAX_EDITS_PER_EVALUATION {
            let Some(edit) = self.next_edit(&tree, &baseline) else {
                value::write_literals(&tree)?;
                unused::check_go_imports(before, &tree)?;
                return Ok(tree);
            };
            tree = apply(edit?, &tree)?;
        }
        Err("the flag's value is used in too many places".into())
    }

    /// The first safe edit. An unsafe one may become safe after another, so it only counts when nothing else is left.
    fn next_edit(&self, tree: &Tree, baseline: &unused::Baseline) -> Rule {
        let folds = value::placeholders(tree).filter_map(|(node, value): (_, Value)| {
            branches::fold(node, &value)
                .or_else(|| switches::fold(node, &value))
                .or_else(|| expressions::fold(node, &value))
                .or_else(|| expressions::propagate(self, node, &value))
        });
        let mut failure = None;
        for edit in folds.chain(unused::edits(self, tree, baseline)) {
            if edit.is_ok() {
                return Some(edit);
            }
            failure.get_or_insert(edit);
        }
        failure
    }
}
