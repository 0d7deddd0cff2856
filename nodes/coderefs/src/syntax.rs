//! Syntax trees, parsed by ast-grep and flattened so that parents and descendants are cheap to visit.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::ops::Range;
use std::sync::OnceLock;

use ast_grep_core::AstGrep;
use ast_grep_language::{LanguageExt as _, SupportLang};

use crate::dialects;
use crate::names::Names;

/// Bounds every recursion over a tree.
const MAX_DEPTH: usize = 400;
const MAX_REPAIRS: usize = 8;

/// JavaScript, TypeScript and TSX import each other, so they count as one language. C# follows Java's rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Language {
    Script,
    Python,
    Go,
    Java,
    Rust,
}

pub struct Grammar {
    pub language: Language,
    parser: SupportLang,
    extensions: &'static str,
    /// Names of node kinds and fields, by id.
    names: OnceLock<(Vec<String>, Vec<String>)>,
}

static GRAMMARS: [Grammar; 8] = [
    Grammar::new(Language::Script, SupportLang::JavaScript, "js jsx mjs cjs"),
    Grammar::new(Language::Script, SupportLang::TypeScript, "ts mts cts vue"),
    Grammar::new(Language::Script, SupportLang::Tsx, "tsx"),
    Grammar::new(Language::Python, SupportLang::Python, "py"),
    Grammar::new(Language::Go, SupportLang::Go, "go"),
    Grammar::new(Language::Java, SupportLang::Java, "java"),
    Grammar::new(Language::Java, SupportLang::CSharp, "cs"),
    Grammar::new(Language::Rust, SupportLang::Rust, "rs"),
];

impl Grammar {
    const fn new(language: Language, parser: SupportLang, extensions: &'static str) -> Self {
        Self {
            language,
            parser,
            extensions,
            names: OnceLock::new(),
        }
    }

    pub fn of(path: &str) -> Option<&'static Self> {
        let (_, extension) = path.rsplit_once('.')?;
        GRAMMARS
            .iter()
            .find(|grammar| listed(grammar.extensions, extension))
    }

    fn names(&self) -> &(Vec<String>, Vec<String>) {
        self.names.get_or_init(|| {
            let grammar = self.parser.get_ts_language();
            let owned = |name: Option<&str>| name.unwrap_or_default().to_owned();
            (
                (0..grammar.node_kind_count() as u16)
                    .map(|id| owned(grammar.node_kind_for_id(id)))
                    .collect(),
                (0..=grammar.field_count() as u16)
                    .map(|id| owned(grammar.field_name_for_id(id)))
                    .collect(),
            )
        })
    }
}

/// Whether a space-separated list contains the word.
pub fn listed(list: &str, word: &str) -> bool {
    list.contains(word) && list.split_ascii_whitespace().any(|entry| entry == word)
}

/// Whether the text contains any entry of a space-separated, lower-case list, ignoring case.
pub fn contains_any(text: &str, list: &str) -> bool {
    let text = text.to_ascii_lowercase();
    list.split_ascii_whitespace()
        .any(|entry| text.contains(entry))
}

pub fn words(text: &str) -> impl DoubleEndedIterator<Item = &str> {
    text.split(|character: char| {
        !character.is_alphanumeric() && character != '_' && character != '$'
    })
    .filter(|word| !word.is_empty())
}

pub fn has_word(text: &str, word: &str) -> bool {
    text.contains(word) && words(text).any(|other| other == word)
}

struct Entry {
    kind: &'static str,
    field: &'static str,
    named: bool,
    range: Range<usize>,
    line: usize,
    parent: Option<usize>,
    /// Index of the first entry after this one's descendants.
    after: usize,
}

pub struct Tree {
    pub path: String,
    pub text: String,
    pub language: Language,
    pub error_line: Option<usize>,
    pub names: OnceCell<Names>,
    /// What the parser was not shown.
    hidden: String,
    entries: Vec<Entry>,
}

impl Tree {
    pub fn parse(path: &str, text: &str) -> Result<Self, String> {
        let grammar = Grammar::of(path).ok_or("the language is not supported")?;
        if grammar.language == Language::Rust {
            // The grammar leaves macro arguments unparsed. Without the `!` these parse as calls, at the same offsets.
            let calls = "print println format write writeln assert assert_eq assert_ne panic"
                .split(' ')
                .fold(text.to_owned(), |text, name| {
                    text.replace(&format!("{name}!("), &format!("{name} ("))
                });

            let tree = Self::flatten(grammar, path, text, &calls)?;
            if tree.error_line.is_none() {
                return Ok(tree);
            }
        }

        let flatten = |input: &str| {
            let mut tree = Self::flatten(grammar, path, text, input)?;
            let is_hidden = |at: usize| input.as_bytes().get(at) != text.as_bytes().get(at);
            if input != text {
                tree.hidden = dialects::masked(text, |at| !is_hidden(at));
            }
            Ok::<_, String>(tree)
        };

        let input = if path.ends_with(".vue") {
            let scripts = dialects::script_ranges(text);
            Cow::Owned(dialects::masked(text, |at| {
                !scripts.iter().any(|script| script.contains(&at))
            }))
        } else if grammar.language == Language::Script && text.contains(">`") {
            let types = dialects::template_type_arguments(text);
            Cow::Owned(dialects::masked(text, |at| {
                types.iter().any(|range| range.contains(&at))
            }))
        } else {
            Cow::Borrowed(text)
        };

        let tree = flatten(&input)?;
        let mut input = input;
        let mut error_line = tree.error_line;
        for _ in 0..if grammar.language == Language::Script {
            MAX_REPAIRS
        } else {
            0
        } {
            let next = error_line.map(|line| dialects::without_ampersands(&input, line));
            let Some(next) = next.filter(|next| *next != input) else {
                break;
            };
            let repaired = flatten(&next)?;

            // A `+` that parses as an operator was not in text.
            let changes_code = repaired
                .entries
                .iter()
                .any(|entry| entry.kind == "+" && text.get(entry.range.clone()) == Some("&"));

            if repaired.error_line.is_none() && !changes_code {
                return Ok(repaired);
            }
            input = Cow::Owned(next);
            error_line = repaired.error_line;
        }

        Ok(tree)
    }

    /// Whether text that was not parsed, such as a Vue template, may use a name.
    pub fn template_uses(&self, name: &str) -> bool {
        !self.hidden.is_empty()
            && (has_word(&self.hidden, name)
                || !crate::spelling::Spellings::new([name])
                    .find(&self.hidden)
                    .is_empty())
    }

    fn flatten(
        grammar: &'static Grammar,
        path: &str,
        text: &str,
        input: &str,
    ) -> Result<Self, String> {
        let parsed = AstGrep::try_new(input, grammar.parser)?;
        let (kinds, fields) = grammar.names();
        let root = parsed.root().get_inner_node();
        let mut cursor = root.walk();
        let mut entries = Vec::<Entry>::new();
        let mut open = Vec::<Option<usize>>::new();
        let mut error_line = None;
        'nodes: loop {
            let node = cursor.node();
            let line = node.start_position().row + 1;
            if node.is_error() || node.is_missing() {
                error_line.get_or_insert(line);
            }
            let parent = open.iter().rev().find_map(|id| *id);
            let kind = kinds
                .get(usize::from(node.kind_id()))
                .map_or("ERROR", String::as_str);
            let field = cursor
                .field_id()
                .and_then(|id| fields.get(usize::from(id.get())))
                .map_or("", String::as_str);

            let shape = if grammar.parser == SupportLang::CSharp {
                let parent = parent
                    .and_then(|id| entries.get(id))
                    .map_or("", |entry| entry.kind);
                dialects::csharp(
                    kind,
                    field,
                    parent,
                    text.get(node.byte_range()).unwrap_or_default(),
                )
            } else {
                Some((kind, field))
            };

            let id = entries.len();
            let named = node.is_named() && !node.is_extra();
            entries.extend(shape.map(|(kind, field)| Entry {
                kind,
                field,
                named,
                range: node.byte_range(),
                line,
                parent,
                after: id + 1,
            }));

            if cursor.goto_first_child() {
                open.push(shape.map(|_| id));
                if open.len() > MAX_DEPTH {
                    return Err(format!(
                        "the code is nested more than {MAX_DEPTH} levels deep"
                    ));
                }

                continue;
            }

            while !cursor.goto_next_sibling() {
                let after = entries.len();
                let Some(id) = open.pop() else { break 'nodes };
                if let Some(parent) = id.and_then(|id| entries.get_mut(id)) {
                    parent.after = after;
                }
                cursor.goto_parent();
            }
        }

        Ok(Self {
            path: path.to_owned(),
            text: text.to_owned(),
            language: grammar.language,
            error_line: error_line.or(root.has_error().then_some(1)),
            names: OnceCell::new(),
            hidden: String::new(),
            entries,
        })
    }

    pub fn node(&self, id: usize) -> Option<Node<'_>> {
        self.entries.get(id).map(|entry| Node {
            tree: self,
            id,
            entry,
        })
    }

    /// Named nodes in source order, without comments.
    pub fn nodes(&self) -> impl Iterator<Item = Node<'_>> {
        self.node(0).into_iter().flat_map(Node::descendants)
    }

    pub fn slice(&self, range: Range<usize>) -> &str {
        self.text.get(range).unwrap_or_default()
    }

    pub fn line_start(&self, offset: usize) -> usize {
        self.slice(0..offset).rfind('\n').map_or(0, |at| at + 1)
    }

    /// The text from the offset to the end of its line, including the line break.
    pub fn rest_of_line(&self, offset: usize) -> &str {
        self.slice(offset..self.text.len())
            .split_inclusive('\n')
            .next()
            .unwrap_or_default()
    }
}

#[derive(Clone, Copy)]
pub struct Node<'t> {
    pub tree: &'t Tree,
    pub id: usize,
    entry: &'t Entry,
}

impl PartialEq for Node<'_> {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self.entry, other.entry)
    }
}

pub struct Call<'t> {
    pub receiver: Option<Node<'t>>,
    pub name: Node<'t>,
    pub arguments: Vec<Node<'t>>,
}

pub const FUNCTIONS: &str = "function_declaration function_expression arrow_function method_definition \
    generator_function generator_function_declaration function_definition lambda method_declaration func_literal \
    constructor_declaration lambda_expression function_item closure_expression property_declaration";
pub const CLASSES: &str = "class_declaration abstract_class_declaration class_definition enum_declaration \
    interface_declaration record_declaration impl_item trait_item mod_item internal_module";
pub const STRINGS: &str =
    "string template_string string_literal interpreted_string_literal raw_string_literal";
pub const NUMBERS: &str = "number integer float int_literal float_literal integer_literal decimal_integer_literal \
    decimal_floating_point_literal";
pub const BLOCKS: &str = "block statement_block";
pub const STATEMENT_LISTS: &str = "program module source_file block statement_block statement_list constructor_body \
    switch_case switch_default switch_block_statement_group";
pub const AWAITS: &str = "await await_expression";

impl<'t> Node<'t> {
    pub fn kind(self) -> &'static str {
        self.entry.kind
    }

    /// Whether the kind is in a space-separated list.
    pub fn is(self, kinds: &str) -> bool {
        listed(kinds, self.kind())
    }

    /// The field of the parent that holds this node, or "".
    pub fn slot(self) -> &'static str {
        self.entry.field
    }

    pub fn language(self) -> Language {
        self.tree.language
    }

    pub fn start(self) -> usize {
        self.entry.range.start
    }

    pub fn end(self) -> usize {
        self.entry.range.end
    }

    pub fn line(self) -> usize {
        self.entry.line
    }

    pub fn text(self) -> &'t str {
        self.tree.slice(self.start()..self.end())
    }

    pub fn parent(self) -> Option<Self> {
        self.tree.node(self.entry.parent?)
    }

    pub fn parent_in(self, kinds: &str) -> Option<Self> {
        self.parent().filter(|parent| parent.is(kinds))
    }

    /// The parent if it has one of these kinds, otherwise this node.
    pub fn or_parent(self, kinds: &str) -> Self {
        self.parent_in(kinds).unwrap_or(self)
    }

    pub fn ancestors(self) -> impl Iterator<Item = Self> {
        std::iter::successors(self.parent(), |node| node.parent())
    }

    pub fn enclosing(self, kinds: &str) -> Option<Self> {
        self.ancestors().find(|node| node.is(kinds))
    }

    pub fn contains(self, other: Self) -> bool {
        (self.id..self.entry.after).contains(&other.id)
    }

    /// This node and the named nodes below it.
    pub fn descendants(self) -> impl Iterator<Item = Self> {
        (self.id..self.entry.after)
            .filter_map(|id| self.tree.node(id))
            .filter(|node| node.entry.named)
    }

    /// All children, including punctuation and comments.
    pub fn tokens(self) -> impl Iterator<Item = Self> {
        std::iter::successors(self.tree.node(self.id + 1), |node| {
            node.tree.node(node.entry.after)
        })
        .take_while(move |node| self.contains(*node))
    }

    pub fn token(self, kinds: &str) -> Option<Self> {
        self.tokens().find(|node| node.is(kinds))
    }

    pub fn children(self) -> impl Iterator<Item = Self> {
        self.tokens().filter(|node| node.entry.named)
    }

    pub fn first(self) -> Option<Self> {
        self.children().next()
    }

    pub fn only_child(self) -> Option<Self> {
        self.first().filter(|_| self.children().nth(1).is_none())
    }

    /// The first child in one of these fields.
    pub fn field(self, fields: &str) -> Option<Self> {
        self.tokens().find(|node| listed(fields, node.slot()))
    }

    pub fn following(self) -> impl Iterator<Item = Self> {
        self.parent()
            .into_iter()
            .flat_map(Self::children)
            .filter(move |node| node.id > self.id)
    }

    pub fn previous(self) -> Option<Self> {
        self.parent()?
            .children()
            .take_while(|node| *node != self)
            .last()
    }

    pub fn has_modifier(self, modifier: &str) -> bool {
        self.token("modifiers function_modifiers")
            .unwrap_or(self)
            .token(modifier)
            .is_some()
    }

    /// The decorators or annotations of a declaration.
    pub fn decorators(self) -> impl Iterator<Item = Self> {
        let holder = self
            .token("modifiers")
            .unwrap_or(self.or_parent("decorated_definition"));
        let above = std::iter::successors(self.previous(), |node| node.previous());
        let above =
            above.take_while(move |node| holder == self && node.is("decorator attribute_item"));
        holder
            .children()
            .filter(|node| node.is("decorator annotation marker_annotation"))
            .chain(above)
    }

    /// The statements of a block; any other statement stands for itself.
    pub fn statements(self) -> Vec<Self> {
        if self.is(BLOCKS) {
            self.token("statement_list")
                .unwrap_or(self)
                .children()
                .collect()
        } else {
            vec![self]
        }
    }

    /// The expression inside parentheses and TypeScript's type assertions.
    pub fn unwrapped(self) -> Self {
        let wraps = self
            .is("parenthesized_expression as_expression satisfies_expression non_null_expression");
        self.first().filter(|_| wraps).map_or(self, Self::unwrapped)
    }

    /// The value of a string literal without escapes or interpolation.
    pub fn string(self) -> Option<&'t str> {
        if !self.is(STRINGS) || self.token("interpolation template_substitution").is_some() {
            return None;
        }
        let quote = self
            .text()
            .chars()
            .next()
            .filter(|character| "\"'`".contains(*character))?;
        self.text()
            .strip_prefix(quote)?
            .strip_suffix(quote)
            .filter(|text| !text.contains(['\\', quote]))
    }

    /// The two sides of `object.name` or `path::name`.
    pub fn member(self) -> Option<(Self, Self)> {
        self.is(
            "member_expression attribute selector_expression field_access field_expression scoped_identifier",
        )
        .then(|| self.field("object operand value path").zip(self.field("property attribute field name")))?
    }

    pub fn call(self) -> Option<Call<'t>> {
        let (receiver, name) = match self.kind() {
            "method_invocation" => (self.field("object"), self.field("name")?),
            "call" | "call_expression" | "new_expression" | "object_creation_expression" => {
                let mut callee = self.field("function constructor type")?;
                if callee.is("generic_function generic_type await_expression") {
                    callee = callee.first()?;
                }
                callee
                    .member()
                    .map_or((None, callee), |(receiver, name)| (Some(receiver), name))
            }
            _ => return None,
        };
        Some(Call {
            receiver,
            name,
            arguments: self.field("arguments")?.children().collect(),
        })
    }

    /// The call that has this node as its receiver.
    pub fn chained(self) -> Option<(Self, Call<'t>)> {
        self.ancestors().take(2).find_map(|node| {
            Some((
                node,
                node.call().filter(|call| call.receiver == Some(self))?,
            ))
        })
    }

    /// Operands and operator, with Python's `and` and `or` spelled `&&` and `||`.
    pub fn binary(self) -> Option<(Self, &'t str, Self)> {
        if !self.is("binary_expression binary_operator boolean_operator comparison_operator")
            || self.children().count() != 2
        {
            return None;
        }
        let operator = match self.field("operator operators")?.kind() {
            "and" => "&&",
            "or" => "||",
            other => other,
        };
        Some((self.first()?, operator, self.children().last()?))
    }

    pub fn is_negation(self) -> bool {
        self.is("not_operator") || self.is("unary_expression") && self.token("!").is_some()
    }

    /// Condition and results of a conditional expression.
    pub fn ternary(self) -> Option<(Self, Self, Self)> {
        let mut parts = self.children();
        let first = parts.next()?;
        let second = parts.next()?;
        let third = parts.next()?;
        match self.kind() {
            "ternary_expression" => Some((first, second, third)),
            "conditional_expression" => Some((second, first, third)),
            _ => None,
        }
    }

    /// Whether only the truth of this expression matters.
    pub fn is_tested(self) -> bool {
        let Some(parent) = self.parent() else {
            return false;
        };
        if parent.is("parenthesized_expression")
            || matches!(parent.binary(), Some((_, "&&" | "||", _)))
        {
            return parent.is_tested();
        }
        self.slot() == "condition" && !parent.is("switch_expression")
            || parent.is_negation()
            || parent.is("if_clause")
            || parent
                .ternary()
                .is_some_and(|(condition, ..)| condition == self)
    }
}
