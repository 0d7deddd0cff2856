//! Text edits that keep a file's indentation, line endings and comments.

use std::ops::Range;

use crate::sdk::FLAG_WORDS;
use crate::spelling::{FLAG_AFFIXES, Spellings, is_distinctive, is_one_of, subwords};
use crate::syntax::{
    AWAITS, FUNCTIONS, Language, Node, STATEMENT_LISTS, STRINGS, Tree, contains_any,
};

#[derive(Default)]
pub struct Edit(Vec<(Range<usize>, String)>);

impl FromIterator<Edit> for Edit {
    fn from_iter<I: IntoIterator<Item = Edit>>(edits: I) -> Self {
        Self(edits.into_iter().flat_map(|edit| edit.0).collect())
    }
}

impl Edit {
    pub fn range(range: Range<usize>, text: impl Into<String>) -> Self {
        Self(vec![(range, text.into())])
    }

    pub fn replace(node: Node<'_>, text: impl Into<String>) -> Self {
        let text = text.into();
        // Keeps the words of `return(x)` apart when the parentheses go.
        let joins = node
            .tree
            .slice(0..node.start())
            .ends_with(char::is_alphanumeric)
            && node.text().starts_with(['(', '!']);
        Self::range(
            node.start()..node.end(),
            if joins { format!(" {text}") } else { text },
        )
    }

    pub fn and(self, other: Self) -> Self {
        [self, other].into_iter().collect()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn apply(mut self, tree: &Tree) -> Result<Tree, String> {
        self.0.sort_by_key(|(range, _)| (range.start, range.end));
        let mut text = String::new();
        let mut done = 0;
        for (range, replacement) in &self.0 {
            text += tree
                .text
                .get(done..range.start)
                .ok_or("two edits overlap")?;

            text += replacement;
            done = range.end;
        }

        text += tree.slice(done..tree.text.len());
        let edited = Tree::parse(&tree.path, &text)?;

        // The Python grammar accepts an empty block, but Python does not.
        let empty_block = tree.language == Language::Python
            && edited
                .nodes()
                .any(|node| node.is("block") && node.first().is_none());

        if edited.error_line.is_some() || empty_block {
            return Err("the rewritten code would not parse".into());
        }
        if tree.language == Language::Script && continued_lines(&edited) > continued_lines(tree) {
            return Err("two statements without a semicolon would become one".into());
        }
        Ok(edited)
    }

    /// Deletes a range, with its lines and trailing comment if nothing else is on them.
    pub fn erase(tree: &Tree, range: Range<usize>) -> Self {
        let mut start = tree.line_start(range.start);
        let rest = tree.rest_of_line(range.end);
        if !tree.slice(start..range.start).trim().is_empty() || !ends_line(tree, range.end) {
            return Self::range(
                range.start..range.end + rest.len() - rest.trim_start_matches(' ').len(),
                "",
            );
        }

        let mut end = range.end + rest.len();
        let above = |offset: usize| tree.slice(tree.line_start(offset.saturating_sub(1))..offset);
        let blank = |line: &str| !line.is_empty() && line.trim().is_empty();
        let opens = start == 0 || above(start).trim_end().ends_with(['{', ':', '(']);
        while opens && blank(tree.rest_of_line(end)) {
            end += tree.rest_of_line(end).len();
        }

        // Of the gaps above and below, the larger one stays.
        let mut below = end;
        while blank(above(start))
            && tree
                .rest_of_line(below)
                .trim_start()
                .chars()
                .next()
                .is_none_or(|character| character == '}' || character == ')')
        {
            start -= above(start).len();
            below += tree.rest_of_line(below).len();
        }

        Self::range(start..end, "")
    }

    /// Deletes the statements from `first` to `last`.
    pub fn delete(first: Node<'_>, last: Node<'_>) -> Result<Self, String> {
        check_attributes(first)?;
        let python = first.language() == Language::Python;
        let alone = first.previous().is_none() && last.following().next().is_none();
        if python
            && (alone && first.parent_in("block").is_some()
                || first.tree.rest_of_line(last.end()).starts_with(';'))
        {
            return Ok(Self::range(first.start()..last.end(), "pass"));
        }

        if !python
            && first.parent().is_some_and(|parent| {
                parent.kind().ends_with("_statement")
                    || parent.is("else_clause match_arm switch_rule")
            })
        {
            return Ok(Self::replace(
                first,
                if first.slot() == "initializer" || first.slot() == "init" {
                    ";"
                } else {
                    "{}"
                },
            ));
        }

        Ok(Self::erase(
            first.tree,
            start_with_comments(first, last.end())..last.end(),
        ))
    }

    /// Deletes a function, field or member with its decorators and separator.
    pub fn delete_member(member: Node<'_>) -> Result<Self, String> {
        let member = member
            .or_parent("decorated_definition")
            .or_parent("export_statement");
        if member.language() == Language::Python {
            return Self::delete(member, member);
        }
        let first = member
            .decorators()
            .filter(|decorator| !member.contains(*decorator))
            .last()
            .unwrap_or(member);

        let end = member.end()
            + usize::from(
                member
                    .tree
                    .rest_of_line(member.end())
                    .starts_with([';', ',']),
            );

        Ok(Self::erase(
            member.tree,
            start_with_comments(first, end)..end,
        ))
    }

    /// Deletes an element of a comma-separated list.
    pub fn delete_element(node: Node<'_>) -> Self {
        let next = node
            .parent()
            .and_then(|list| list.tokens().find(|token| token.id > node.id));
        match (next.filter(|token| token.is(",")), node.previous()) {
            (Some(comma), _) => Self::erase(
                node.tree,
                start_with_comments(node, comma.end())..comma.end(),
            ),
            (None, Some(previous))
                if node.tree.slice(previous.end()..node.start()).trim() == "," =>
            {
                let comment = if starts_line(node) && ends_line(node.tree, node.end()) {
                    node.tree.rest_of_line(node.end()).trim_end()
                } else {
                    ""
                };

                Self::range(previous.end()..node.end() + comment.len(), "")
            }
            (None, Some(_))
                if starts_line(node) && node.parent_in("import_from_statement").is_none() =>
            {
                Self::erase(node.tree, start_with_comments(node, node.end())..node.end())
            }
            (None, Some(previous)) => Self::range(previous.end()..node.end(), ""),
            (None, None)
                if node
                    .parent_in("object")
                    .is_some_and(|list| list.tokens().count() == 3) =>
            {
                Self::replace(node.or_parent("object"), "{}")
            }
            (None, None) => Self::erase(node.tree, node.start()..node.end()),
        }
    }

    /// Moves calls out of `node` into statements of their own, if `node` is the first thing its statement evaluates.
    pub fn hoist(node: Node<'_>, effects: &[Node<'_>]) -> Option<Self> {
        if effects.is_empty() {
            return Some(Self::default());
        }
        let mut statement = node;
        while statement.parent_in(STATEMENT_LISTS).is_none() {
            let parent = statement.parent()?;
            let first = match parent.kind() {
                "variable_declarator" | "let_declaration" | "short_var_declaration" | "assignment" => true,
                "local_variable_declaration" => parent.field("declarator") == Some(statement),
                _ if parent.ternary().is_some() => statement.is_tested(),
                _ => parent.first() == Some(statement) && (parent.is_negation() || parent.binary().is_some()
                    || parent.is("if_statement if_expression parenthesized_expression expression_statement return_statement lexical_declaration expression_list")),
            };

            statement = first.then_some(parent)?;
        }

        check_attributes(statement)
            .ok()
            .filter(|()| starts_line(statement))?;
        let mut text = String::new();
        for effect in effects {
            effect
                .first()
                .filter(|_| effect.is(AWAITS))
                .unwrap_or(*effect)
                .call()?;

            text += &match node.language() {
                Language::Python => effect.text().to_owned(),
                Language::Go => format!("_ = {}", effect.text()),
                _ => format!("{};", effect.text()),
            };

            text += &new_line(statement);
        }

        Some(Self::range(statement.start()..statement.start(), text))
    }
}

/// Counts JavaScript lines that look like a new statement but continue the line above.
fn continued_lines(tree: &Tree) -> usize {
    let continuations = tree
        .nodes()
        .filter(|node| node.is("call_expression subscript_expression binary_expression"));
    continuations
        .filter_map(|node| node.tokens().nth(1))
        .filter(|token| token.is("arguments template_string [ + - /") && starts_line(*token))
        .count()
}

pub fn check_attributes(statement: Node<'_>) -> Result<(), String> {
    match statement
        .previous()
        .filter(|previous| previous.is("attribute_item"))
    {
        Some(attribute) => Err(format!(
            "the statement has the attribute {}",
            attribute.text()
        )),
        None => Ok(()),
    }
}

/// Where the comments directly above a node start.
pub fn comments_start(node: Node<'_>) -> usize {
    let tree = node.tree;
    let mut start = node.start();
    let mut earlier = (0..node.id)
        .rev()
        .filter_map(|id| tree.node(id))
        .filter(|other| !other.contains(node));

    while let Some(last) = earlier.find(|other| other.end() <= start)
        && let comment = last.or_parent("line_comment block_comment")
        && comment.kind().ends_with("comment")
        && starts_line(comment)
        && tree
            .slice(comment.start() + comment.text().trim_end().len()..start)
            .matches('\n')
            .count()
            <= 1
    {
        start = comment.start();
    }

    let is_first = tree.slice(0..start).trim().is_empty() && node.language() != Language::Rust;
    if is_first && !describes(tree.slice(start..node.start()), node) {
        node.start()
    } else {
        start
    }
}

/// Whether the first comment of a file is evidently about the declaration below it, and not about the file.
fn describes(comment: &str, node: Node<'_>) -> bool {
    const OF_FILE: &str = "copyright license licence spdx author file module package eslint ts- @flow jsx environment #! coding noqa generated";
    let head = node.text().lines().next().unwrap_or_default();
    let is_own_word = |word: &str| {
        word.len() > 2
            && !is_one_of(FLAG_AFFIXES, word)
            && !is_one_of("export const key keys default function", word)
            && subwords(comment).any(|other| {
                let singular = other.strip_suffix('s').unwrap_or(other);
                other.eq_ignore_ascii_case(word) || singular.eq_ignore_ascii_case(word)
            })
    };
    let mark = comment.get(..3).unwrap_or(comment);
    let next_has_own = node.following().next().is_some_and(|next| {
        node.tree
            .slice(node.end()..next.start())
            .trim_start()
            .starts_with(mark)
    });
    !contains_any(comment, OF_FILE)
        && (subwords(head).any(is_own_word) || mark == "/**" && next_has_own)
}

/// Includes the comments directly above if they are about this node alone.
fn start_with_comments(node: Node<'_>, end: usize) -> usize {
    let tree = node.tree;
    let start = comments_start(node);
    let comments = tree.slice(start..node.start());
    let orphaned = matches!(
        tree.rest_of_line(end + tree.rest_of_line(end).len()).trim(),
        "" | "}" | ")" | "};"
    );

    let first_line = node.text().lines().next().unwrap_or_default();
    let names_it = || {
        let names = crate::syntax::words(first_line).filter(|name| is_distinctive(name));
        !Spellings::new(names).find(comments).is_empty()
    };

    // Otherwise they may be the heading of a group.
    let next_is_commented = || {
        tree.rest_of_line(end + tree.rest_of_line(end).len())
            .trim_start()
            .starts_with(['/', '#'])
    };

    let attached = comments.starts_with("///")
        || comments.starts_with("/**")
        || comments.contains("next-line")
        || node.is("if_statement")
        || node.or_parent("decorated_definition").is(FUNCTIONS)
        || node.is("decorated_definition")
        || orphaned
            && (contains_any(comments, FLAG_WORDS)
                || node.parent_in(STATEMENT_LISTS).is_none()
                || node.is_local())
        || next_is_commented()
        || names_it();

    if attached && !node.kind().contains("import") {
        start
    } else {
        node.start()
    }
}

pub fn indentation(node: Node<'_>) -> &str {
    let line = node
        .tree
        .slice(node.tree.line_start(node.start())..node.start());
    line.strip_suffix(line.trim_start()).unwrap_or_default()
}

pub fn starts_line(node: Node<'_>) -> bool {
    node.tree.line_start(node.start()) + indentation(node).len() == node.start()
}

/// Whether at most a comment follows on the line.
pub fn ends_line(tree: &Tree, offset: usize) -> bool {
    let rest = tree.rest_of_line(offset).trim();
    rest.is_empty()
        || rest.starts_with(if tree.language == Language::Python {
            "#"
        } else {
            "//"
        })
}

/// A line break followed by the node's indentation.
pub fn new_line(node: Node<'_>) -> String {
    format!(
        "{}{}",
        if node.tree.text.contains("\r\n") {
            "\r\n"
        } else {
            "\n"
        },
        indentation(node)
    )
}

/// The text of a range inside `to`, moved from the indentation of `from` to that of `to`. Strings are not touched.
pub fn reindented(range: Range<usize>, from: Node<'_>, to: Node<'_>) -> String {
    let strings: Vec<_> = to
        .descendants()
        .filter(|node| node.is(STRINGS) && node.text().contains('\n'))
        .collect();

    let mut text = String::new();
    let mut offset = range.start;
    for line in to.tree.slice(range).split_inclusive('\n') {
        let in_string = strings
            .iter()
            .any(|string| string.start() < offset && offset < string.end());
        match line
            .strip_prefix(indentation(from))
            .filter(|_| !in_string && !text.is_empty())
        {
            Some(rest) => text.extend([indentation(to), rest]),
            None => text += line,
        }

        offset += line.len();
    }

    text.trim().to_owned()
}
