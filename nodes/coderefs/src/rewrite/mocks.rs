//! Deletes the stubs that give the flag its value in tests, and the tests of behavior that no longer exists.

use super::Rewriter;
use super::edit::Edit;
use crate::repository::Source;
use crate::spelling::{is_one_of, subwords};
use crate::syntax::{BLOCKS, FUNCTIONS, Language, Node, STATEMENT_LISTS, Tree, contains_any, listed};

const STUBS: &str = "when given verify EXPECT Setup Verify doReturn Received DidNotReceive";
const RETURNS: &str = "thenReturn willReturn Returns ReturnsAsync Return mockReturnValue mockResolvedValue";

/// Whether an evaluation only names a call of a mock.
pub fn is_mock(node: Node<'_>) -> bool {
    let is_named = |other: Node<'_>, names| other.call().is_some_and(|call| listed(names, call.name.text()));
    let callers = node.ancestors().take(if node.parent_in("lambda_expression").is_some() { 3 } else { 2 });
    callers.chain(node.call().and_then(|call| call.receiver)).any(|other| is_named(other, STUBS))
        || node.chained().is_some_and(|(outer, _)| is_named(outer, RETURNS))
}

/// The test case that contains a node, and its name.
pub fn test_around(node: Node<'_>) -> Option<(Node<'_>, &str)> {
    node.ancestors().find_map(|outer| {
        if let Some(call) =
            outer.call().filter(|call| call.receiver.is_none() && listed("it test", call.name.text()))
        {
            return Some((outer.parent_in("expression_statement")?, call.arguments.first()?.text()));
        }
        let name = outer.field("name").filter(|_| outer.is(FUNCTIONS))?.text();
        let is_marked = outer
            .decorators()
            .any(|mark| mark.language() == Language::Java && contains_any(mark.text(), "test fact theory"));
        (is_marked || name.starts_with("test") && outer.language() == Language::Python)
            .then_some((outer, name))
    })
}

fn delete_test(test: Node<'_>) -> Option<Edit> {
    // An empty suite is an error in most test runners.
    let has_others = test
        .or_parent("decorated_definition")
        .parent()?
        .descendants()
        .any(|other| other.is_name() && test_around(other).is_some_and(|(own, _)| own != test));
    has_others.then(|| {
        if test.is("expression_statement") { Edit::delete(test, test) } else { Edit::delete_member(test) }
            .ok()
    })?
}

/// The literal that a statement makes a mock return.
fn stubbed_value(statement: Node<'_>) -> Option<Node<'_>> {
    let mut calls = statement.descendants().filter_map(Node::call);
    let call = calls.find(|call| listed(RETURNS, call.name.text()) || call.name.text() == "doReturn")?;
    call.arguments.first().copied().filter(|_| call.arguments.len() == 1)
}

impl Rewriter<'_> {
    /// Deletes the test that gives the flag the value that is dropped, if its name says that it is about the flag's state.
    pub(super) fn delete_obsolete_test(&self, setting: Node<'_>) -> Option<Edit> {
        let (test, name) = test_around(setting)?;
        let has = |list| subwords(name).any(|word| is_one_of(list, word));
        let others = self.index.evaluations(test.tree);
        let patches = test
            .decorators()
            .filter(|own| own.text().contains("patch") && contains_any(own.text(), "enabled flag feature"));
        let sets_other =
            others.iter().any(|other| test.contains(other.node) && other.key.as_deref() != Some(self.key))
                || patches.count() > 1;
        // A test that sets the flag twice covers both states.
        let head = setting.text().split(['(', ':', '=']).next().unwrap_or_default();
        let sets_both = contains_any(test.text(), "true")
            && contains_any(test.text(), "false")
            && test.text().matches(head).count() > 1;
        (has("flag feature toggle toggled ff")
            && has("off on disabled enabled not without")
            && !sets_both
            && !sets_other)
            .then(|| delete_test(test))?
    }

    /// `when(flags.isOn(KEY)).thenReturn(true)` and its relatives.
    fn stub(&self, read: Node<'_>, negated: bool) -> Option<Edit> {
        let statement = read.ancestors().find(|outer| outer.parent_in(STATEMENT_LISTS).is_some())?;
        if !statement.is("expression_statement") || !is_mock(read) {
            return None;
        }
        match stubbed_value(statement) {
            Some(value) if self.is_kept(value)? == negated => self.delete_obsolete_test(statement),
            None if statement.descendants().any(|name| name.is_name() && listed(RETURNS, name.text())) => {
                None
            }
            _ => Edit::delete(statement, statement).ok(),
        }
    }

    /// Python's `@patch("module.getter")`, with the parameter that it fills.
    fn patch_decorator(&self, decorator: Node<'_>, getters: &[String]) -> Option<Edit> {
        let is_patch = |own: &Node<'_>| {
            own.text()
                .split('(')
                .next()
                .is_some_and(|name| name.ends_with("patch") || name.ends_with("patch.object"))
        };
        let call = decorator.first().filter(|_| is_patch(&decorator))?.call()?;
        let target = call.arguments.first()?.string()?.rsplit('.').next()?;
        let function = decorator
            .parent()?
            .field("definition")
            .filter(|own| own.is(FUNCTIONS) && getters.iter().any(|name| name == target))?;
        // A patch with a replacement of its own fills no parameter.
        let fills = |own: Node<'_>| {
            let call = own.first()?.call()?;
            let positional =
                call.arguments.iter().filter(|argument| !argument.is("keyword_argument")).count();
            let is_replaced = positional > 1 + usize::from(call.name.text() == "object")
                || call.arguments.iter().any(|argument| argument.text().starts_with("new="));
            Some(!is_replaced)
        };
        let below = decorator.following().filter(|own| own.is("decorator")).filter(is_patch);
        let position =
            below.map(fills).collect::<Option<Vec<_>>>()?.into_iter().filter(|fills| *fills).count();
        let mut parameters =
            function.field("parameters")?.children().filter(|name| !listed("self cls", name.text()));
        let parameter =
            parameters.nth(position).filter(|name| name.is_name() && fills(decorator) == Some(true))?;
        let keyword = call.arguments.iter().find(|argument| argument.text().starts_with("return_value"));
        let mut values: Vec<_> = keyword.and_then(|argument| argument.field("value")).into_iter().collect();
        let mut edit = Edit::erase(decorator.tree, decorator.start()..decorator.first()?.end())
            .and(Edit::delete_element(parameter));
        for read in parameter.uses() {
            let assignment = read
                .parent()
                .filter(|target| target.text().ends_with(".return_value"))?
                .parent_in("assignment")?;
            let statement = assignment.or_parent("expression_statement");
            values.push(
                assignment
                    .field("right")
                    .filter(|_| statement.parent_in(BLOCKS) == function.field("body"))?,
            );
            edit = edit.and(Edit::delete(statement, statement).ok()?);
        }
        match values.iter().map(|value| self.is_kept(*value)).collect::<Option<Vec<_>>>()?.as_slice() {
            [true] | [true, true] => Some(edit),
            [false] => self.delete_obsolete_test(parameter),
            _ => None,
        }
    }

    /// A test in the getter's own test class that only exercises the getter.
    fn getter_test(&self, read: Node<'_>, owners: &[String]) -> Option<Edit> {
        let (test, _) = test_around(read)?;
        let file = read.tree.path.rsplit('/').next()?;
        let is_own_class = owners.iter().any(|owner| file.starts_with(owner.as_str()));
        let others = self.index.evaluations(read.tree);
        let is_alone = others.iter().all(|other| {
            !test.contains(other.node) || other.key.as_deref().is_none_or(|key| key == self.key)
        });
        let is_getter = read
            .call()
            .is_some_and(|call| self.index.getters().any(|getter| getter.name == call.name.text()));
        (is_getter && is_own_class && is_alone && !is_mock(read)).then(|| delete_test(test))?
    }

    /// Only safe once the code under test no longer reads the flag.
    pub fn delete_mocks(&self, source: &mut Source) {
        let own: Vec<_> = self.index.getters().filter(|getter| getter.key == self.key).collect();
        let getters: Vec<_> = own.iter().map(|getter| getter.name.clone()).collect();
        let owners: Vec<_> = own.into_iter().filter_map(|getter| getter.owner).collect();
        self.edit_repeatedly(source, |tree: &Tree| {
            let reads = self.evaluations(tree).into_iter();
            let stubs = reads.filter_map(|read| {
                self.stub(read.node, read.method.negated).or_else(|| self.getter_test(read.node, &owners))
            });
            let decorators = tree.nodes().filter(|node| node.is("decorator"));
            stubs
                .chain(decorators.filter_map(|decorator| self.patch_decorator(decorator, &getters)))
                .collect()
        });
    }
}
