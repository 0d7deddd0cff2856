//! Rewrites one file: replaces an evaluation with a placeholder, then applies rules until none matches.
//!
//! Rules only start from placeholders and from code that the rewrite made dead, so unrelated code stays as it is.
//! The file is parsed again after every edit. If a rule is unsure, all edits for that evaluation are discarded.

mod branches;
mod calls;
mod configuration;
mod definitions;
mod edit;
mod entries;
mod expressions;
mod flow;
mod functions;
mod mocks;
mod switches;
mod tables;
mod unused;
mod value;

pub use calls::{is_only_tested, then_parameter, variable_of, wrapper_advice};
use edit::Edit;
use value::{PLACEHOLDER, Value};

use crate::evaluations::Evaluation;
use crate::index::Index;
use crate::repository::{Note, Repository, Source, is_test};
use crate::sdk::Type;
use crate::spelling::{is_distinctive, is_one_of};
use crate::syntax::{Node, Tree};

/// Bounds the work per file: the bytes parsed over all edits.
const MAX_PARSED_BYTES: usize = 256 << 20;
const MAX_EDITS_PER_EVALUATION: usize = 1000;

/// `None`: the rule does not match. `Some(Err(reason))`: it matches, but the edit would not be safe.
type Rule = Option<Result<Edit, String>>;

fn unsure(reason: impl Into<String>) -> Rule {
    Some(Err(reason.into()))
}

#[derive(Clone, Copy)]
pub struct Rewriter<'a> {
    pub repository: &'a Repository,
    /// The files in which other users of a name are looked for.
    pub sources: &'a [Source],
    pub index: &'a Index,
    pub key: &'a str,
    pub value: &'a str,
}

/// The name of the property or field that a value is given to.
fn carrier(value: Node<'_>) -> Option<&str> {
    let holder = value
        .or_parent("jsx_expression")
        .or_parent("expression_list")
        .parent()?;
    let target = holder
        .field("left key name")
        .or(holder.first().filter(|_| holder.is("jsx_attribute")))?;
    let name = target.member().map_or(target, |(_, name)| name);
    Some(name.string().unwrap_or(name.text()))
        .filter(|name| is_distinctive(name) && !holder.is("binary_expression"))
}

/// A rewritten file. Notes have its line numbers.
#[derive(Default)]
pub struct Rewritten {
    pub text: String,
    /// Evaluations that stay, with the reason.
    pub refused: Vec<Note>,
    /// Places where the value is now a constant that other code still acts on.
    pub constants: Vec<Note>,
    /// The properties and fields in which those constants are passed on.
    pub carriers: Vec<String>,
}

impl Rewriter<'_> {
    /// Folds the evaluations that `wanted` accepts.
    pub fn file(
        &self,
        original: &Tree,
        wanted: &dyn Fn(&Evaluation<'_>) -> bool,
    ) -> Result<Rewritten, String> {
        if let Some(line) = original.error_line {
            return Err(format!(
                "the file has a syntax error or unsupported syntax on line {line}"
            ));
        }

        if original.text.contains(PLACEHOLDER) {
            return Err(format!("the file uses the reserved name {PLACEHOLDER}"));
        }
        let mut rewritten = None;
        let mut budget = MAX_PARSED_BYTES;
        'evaluations: loop {
            let tree = rewritten.as_ref().unwrap_or(original);
            let mut refused = Vec::new();
            for evaluation in self.evaluations(tree).iter().filter(|found| wanted(found)) {
                let edit = calls::replace(self, evaluation);
                match edit.and_then(|edit| {
                    self.settle(edit, tree, self.is_untyped_word(evaluation), &mut budget)
                }) {
                    Ok(next) => {
                        rewritten = Some(next);
                        continue 'evaluations;
                    }
                    Err(reason) => {
                        refused.push(Note::new(&tree.path, evaluation.key_node.line(), reason))
                    }
                }
            }

            let unused = unused::left_unused(original, tree).into_iter().map(|name| {
                Note::new(
                    &tree.path,
                    name.line(),
                    format!(
                        "`{}` is no longer used, which the compiler may reject",
                        name.text()
                    ),
                )
            });

            let constants = value::placeholders(tree)
                .filter_map(|(node, value)| {
                    Some(Note::new(
                        &tree.path,
                        node.line(),
                        self.leftover(node, &value)?,
                    ))
                })
                .chain(unused)
                .collect();

            let passed_on = value::placeholders(tree)
                .filter(|(node, value)| self.leftover(*node, value).is_some());
            let carriers = passed_on
                .filter_map(|(node, _)| carrier(node))
                .map(str::to_owned)
                .collect();

            return Ok(Rewritten {
                text: value::write_literals(tree)?.apply(tree)?.text,
                refused,
                constants,
                carriers,
            });
        }
    }

    pub fn evaluations<'t>(&self, tree: &'t Tree) -> Vec<Evaluation<'t>> {
        let mut all = self.index.evaluations(tree);
        all.retain(|found| found.key.as_deref() == Some(self.key));
        all
    }

    /// Whether `--value` is a word such as `off` that the call may return as a string or as a Boolean.
    fn is_untyped_word(&self, evaluation: &Evaluation<'_>) -> bool {
        calls::result_type(evaluation) == Type::Any && is_one_of(value::BOOLEAN_WORDS, self.value)
    }

    /// Why a person should look at a constant that stays.
    fn leftover(&self, node: Node<'_>, value: &Value) -> Option<&'static str> {
        let parent = node.parent()?;
        if node.is_tested() || matches!(parent.binary(), Some((_, "&&" | "||", _))) {
            return Some(
                "a constant stays in this condition because dropping it could change a result or a side effect",
            );
        }

        let callee = parent
            .or_parent("argument_list")
            .parent()
            .and_then(Node::call);

        let element = parent
            .parent_in("jsx_attribute")
            .and_then(Node::parent)
            .and_then(Node::first);

        let is_passed_on = parent.is("pair field_initializer")
            && parent
                .first()
                .is_some_and(|name| is_distinctive(name.text()))
            || element.is_some_and(|name| name.text().starts_with(char::is_uppercase))
            || callee.is_some_and(|call| {
                (call.arguments.len() > 1 || call.receiver.is_some())
                    && self.index.defines_function(call.name.text())
            })
            || parent
                .or_parent("expression_list")
                .field("left")
                .is_some_and(|target| target.member().is_some())
            || variable_of(node).is_some_and(|name| node.tree.template_uses(name.text()));

        (is_passed_on && matches!(value, Value::Boolean(_)) && !is_test(&node.tree.path)).then_some(
            "the flag's value is now a constant here; the code that receives it may be simplified",
        )
    }

    /// Applies the edits that `next` proposes for a file until none is left. One that cannot be applied is passed over.
    fn edit_repeatedly(&self, source: &mut Source, next: impl Fn(&Tree) -> Vec<Edit>) {
        let Some(mut tree) = source.editable() else {
            return;
        };
        for _ in 0..MAX_EDITS_PER_EVALUATION {
            let Some(edited) = next(&tree)
                .into_iter()
                .find_map(|edit| self.delete(edit, &tree))
            else {
                break;
            };
            tree = edited;
        }
        source.text = tree.text;
    }

    /// Applies an edit, and removes what it leaves unused.
    fn delete(&self, edit: Edit, tree: &Tree) -> Option<Tree> {
        let tree = self
            .settle(edit, tree, false, &mut { MAX_PARSED_BYTES })
            .ok()?;
        let literals = value::write_literals(&tree).ok()?;
        if literals.is_empty() {
            Some(tree)
        } else {
            literals.apply(&tree).ok()
        }
    }

    /// Applies an edit and all of its consequences.
    fn settle(
        &self,
        edit: Edit,
        before: &Tree,
        is_untyped_word: bool,
        budget: &mut usize,
    ) -> Result<Tree, String> {
        let mut apply = |edit: Edit, tree: &Tree| {
            *budget = budget
                .checked_sub(tree.text.len())
                .ok_or("the file needs too many edits; apply this patch and run again")?;
            edit.apply(tree)
        };

        let mut tree = apply(edit, before)?;
        let baseline = unused::Baseline::of(before);
        for _ in 0..MAX_EDITS_PER_EVALUATION {
            let next = self.next_edit(&tree, &baseline);
            let is_misread = |(node, value): (Node<'_>, Value)| {
                let is_operand = matches!(
                    node.parent().and_then(Node::binary),
                    Some((_, "&&" | "||", _))
                );

                matches!(value, Value::String(word) if is_one_of(value::BOOLEAN_WORDS, &word))
                    && (node.is_tested() || is_operand || is_untyped_word && next.is_none())
            };

            if value::placeholders(&tree).any(is_misread) {
                return Err(format!(
                    "the code uses the value as a Boolean, or its type is unknown, but --value is '{}'; pass true or false",
                    self.value
                ));
            }

            let Some(edit) = next else {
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
                .or_else(|| expressions::fold(self, node, &value))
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
