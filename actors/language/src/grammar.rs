//! Loads the rules in `grammar/` and matches them against tokens.
//!
//! A rule is `name = pattern`, continued on indented lines. In a pattern, `a | b` and the tighter `a/b` are alternatives,
//! `[a]` is optional, `{a}` repeats zero or more times, `<name>` is another rule, `word*` is a prefix and `UPPERCASE` is a
//! token class. `_` is any token, `...` is any run of tokens, and `^` and `$` are anchors.
//!
//! Matching advances a bit set of positions, so it never backtracks.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::LazyLock;

use crate::token::Token;

/// Bounds the time of a parse. Every position must fit in a `u128`.
pub const MAX_TOKENS: usize = 64;
const SOURCES: [&str; 8] = [
    include_str!("../grammar/words.txt"),
    include_str!("../grammar/changes.txt"),
    include_str!("../grammar/reasons.txt"),
    include_str!("../grammar/questions.txt"),
    include_str!("../grammar/tasks.txt"),
    include_str!("../grammar/inquiries.txt"),
    include_str!("../grammar/lists.txt"),
    include_str!("../grammar/conditions.txt"),
];

enum Pattern {
    /// Any of these, in ascending order.
    Words(Vec<&'static str>),
    Prefix(&'static str),
    Class(&'static str),
    Rule(&'static str),
    Sequence(Vec<Pattern>),
    Either(Vec<Pattern>),
    Optional(Box<Pattern>),
    Repeat(Box<Pattern>),
    Start,
    End,
}

static RULES: LazyLock<BTreeMap<&str, Pattern>> = LazyLock::new(|| {
    let mut rules: Vec<(&str, Vec<&str>)> = Vec::new();
    for mut line in SOURCES
        .into_iter()
        .flat_map(str::lines)
        .filter(|line| !line.starts_with('#'))
    {
        if let Some((name, body)) = line.split_once(" = ").filter(|_| !line.starts_with(' ')) {
            rules.push((name, Vec::new()));
            line = body;
        }
        if let Some((_, body)) = rules.last_mut() {
            body.extend(symbols(line));
        }
    }
    rules
        .into_iter()
        .map(|(name, body)| (name, group(&mut body.into_iter(), None)))
        .collect()
});

pub static RESERVED: LazyLock<BTreeSet<&str>> =
    LazyLock::new(|| &words_of(["reserved"]) - &words_of(["unreserved"]));
pub static CLOSED: LazyLock<BTreeSet<&str>> = LazyLock::new(|| words_of(["closed"]));
pub static SPELLING: LazyLock<BTreeSet<&str>> = LazyLock::new(|| words_of(["spelling"]));
pub static ASKED_SPELLING: LazyLock<BTreeSet<&str>> = LazyLock::new(|| words_of(["ask_spelling"]));
/// The words of all rules but those for first names, tasks and inquiries.
pub static VOCABULARY: LazyLock<BTreeSet<&str>> = LazyLock::new(|| {
    let is_apart = |name: &&str| {
        ["first_name", "task_", "ask_", "answers_"]
            .iter()
            .any(|prefix| name.starts_with(prefix))
    };
    words_of(RULES.keys().copied().filter(|name| !is_apart(name)))
});

fn symbols(line: &'static str) -> impl Iterator<Item = &'static str> {
    let is_delimiter = |character: char| " ()[]{}|".contains(character);
    line.split_inclusive(is_delimiter)
        .flat_map(move |piece| {
            <[&str; 2]>::from(piece.split_at(piece.trim_end_matches(is_delimiter).len()))
        })
        .filter(|symbol| !symbol.trim().is_empty())
}

/// Consecutive patterns, separated by `;`, whose matches are reported one by one.
pub struct Captures(Vec<Pattern>);

impl Captures {
    pub fn new(text: &'static str) -> Self {
        Self(
            text.split(';')
                .map(|part| group(&mut symbols(part).collect::<Vec<_>>().into_iter(), None))
                .collect(),
        )
    }

    /// The leftmost match, in which earlier patterns take as much as they can.
    pub fn find(&self, tokens: &[Token]) -> Option<Vec<Range<usize>>> {
        let reach = |patterns: &[Pattern], starts| {
            patterns
                .iter()
                .fold(starts, |at, part| advance(part, tokens, at))
        };
        if tokens.len() > MAX_TOKENS || reach(&self.0, (1 << tokens.len()) - 1) == 0 {
            return None;
        }
        let mut at = (0..tokens.len()).find(|start| reach(&self.0, 1 << start) != 0)?;
        let capture = |(index, pattern)| {
            let ends = advance(pattern, tokens, 1 << at);
            let rest = self.0.get(index + 1..)?;
            let end = (at..=tokens.len())
                .rfind(|end| ends & (1 << end) != 0 && reach(rest, 1 << end) != 0)?;
            Some(std::mem::replace(&mut at, end)..end)
        };
        self.0.iter().enumerate().map(capture).collect()
    }
}

fn group(symbols: &mut std::vec::IntoIter<&'static str>, close: Option<&str>) -> Pattern {
    let mut alternatives = Vec::new();
    let mut sequence = Vec::new();
    loop {
        match symbols.next() {
            Some("(") => sequence.push(group(symbols, Some(")"))),
            Some("[") => sequence.push(Pattern::Optional(Box::new(group(symbols, Some("]"))))),
            Some("{") => sequence.push(Pattern::Repeat(Box::new(group(symbols, Some("}"))))),
            Some("|") => alternatives.push(in_sequence(std::mem::take(&mut sequence))),
            end @ (None | Some(")" | "]" | "}")) => {
                debug_assert_eq!(end, close, "unbalanced brackets in the grammar");
                alternatives.push(in_sequence(sequence));
                return either(alternatives);
            }
            Some(atoms) => sequence.push(either(atoms.split('/').map(atom).collect())),
        }
    }
}

fn in_sequence(parts: Vec<Pattern>) -> Pattern {
    <[Pattern; 1]>::try_from(parts).map_or_else(Pattern::Sequence, |[only]| only)
}

/// Collects the plain words into one list, so that a token is looked up once.
fn either(mut pending: Vec<Pattern>) -> Pattern {
    let mut words = Vec::new();
    let mut others = Vec::new();
    while let Some(pattern) = pending.pop() {
        match pattern {
            Pattern::Words(pattern_words) => words.extend(pattern_words),
            Pattern::Either(parts) => pending.extend(parts),
            other => others.push(other),
        }
    }
    words.sort_unstable();
    others.extend((!words.is_empty()).then_some(Pattern::Words(words)));
    <[Pattern; 1]>::try_from(others).map_or_else(Pattern::Either, |[only]| only)
}

fn atom(text: &'static str) -> Pattern {
    if let Some(name) = text
        .strip_prefix('<')
        .and_then(|rest| rest.strip_suffix('>'))
    {
        return Pattern::Rule(name);
    }
    match text {
        "^" => Pattern::Start,
        "$" => Pattern::End,
        "_" => Pattern::Prefix(""),
        "..." => Pattern::Repeat(Box::new(Pattern::Prefix(""))),
        _ if text.starts_with(char::is_uppercase) => Pattern::Class(text),
        _ => text
            .strip_suffix('*')
            .map_or_else(|| Pattern::Words(vec![text]), Pattern::Prefix),
    }
}

fn rule(name: &str) -> Option<&'static Pattern> {
    let rule = RULES.get(name);
    debug_assert!(rule.is_some(), "the grammar has no rule '{name}'");
    rule
}

fn words_of(names: impl IntoIterator<Item = &'static str>) -> BTreeSet<&'static str> {
    let mut pending: Vec<&Pattern> = names.into_iter().filter_map(rule).collect();
    let mut words = BTreeSet::new();
    let mut visited = BTreeSet::new();
    while let Some(pattern) = pending.pop() {
        match pattern {
            Pattern::Words(pattern_words) => words.extend(pattern_words),
            Pattern::Rule(name) if visited.insert(*name) => pending.extend(rule(name)),
            Pattern::Sequence(parts) | Pattern::Either(parts) => pending.extend(parts),
            Pattern::Optional(inner) | Pattern::Repeat(inner) => pending.push(inner),
            _ => {}
        }
    }
    words
}

fn step(tokens: &[Token], mut starts: u128, accepts: impl Fn(&Token) -> bool) -> u128 {
    let mut ends = 0;
    while starts != 0 {
        let at = starts.trailing_zeros() as usize;
        if tokens.get(at).is_some_and(&accepts) {
            ends |= 2 << at;
        }
        starts &= starts - 1;
    }
    ends
}

/// The positions at which a match that begins at one of `starts` can end.
fn advance(pattern: &Pattern, tokens: &[Token], starts: u128) -> u128 {
    if starts == 0 {
        return 0;
    }
    match pattern {
        Pattern::Words(words) => step(tokens, starts, |token| {
            words.binary_search(&token.word.as_str()).is_ok()
        }),
        Pattern::Prefix(prefix) => step(tokens, starts, |token| token.word.starts_with(prefix)),
        Pattern::Class(class) => step(tokens, starts, |token| token.is_in_class(class)),
        Pattern::Rule(name) => ends(name, tokens, starts),
        Pattern::Sequence(parts) => {
            let next = |at, part| Some(advance(part, tokens, at)).filter(|ends| *ends != 0);
            parts.iter().try_fold(starts, next).unwrap_or(0)
        }
        Pattern::Either(parts) => parts
            .iter()
            .fold(0, |all, part| all | advance(part, tokens, starts)),
        Pattern::Optional(inner) => starts | advance(inner, tokens, starts),
        Pattern::Repeat(inner) => {
            let mut reached = starts;
            let mut new = starts;
            while new != 0 {
                new = advance(inner, tokens, new) & !reached;
                reached |= new;
            }

            reached
        }
        Pattern::Start => starts & 1,
        Pattern::End => starts & (1 << tokens.len()),
    }
}

fn ends(name: &str, tokens: &[Token], starts: u128) -> u128 {
    rule(name)
        .filter(|_| tokens.len() <= MAX_TOKENS)
        .map_or(0, |pattern| advance(pattern, tokens, starts))
}

pub trait Match {
    /// The leftmost, longest, non-empty match that starts at or after `from`.
    fn locate(&self, rule: &str, from: usize) -> Option<Range<usize>>;
    /// Whether the rule matches all tokens.
    fn is(&self, rule: &str) -> bool;
    fn has(&self, rule: &str) -> bool {
        self.locate(rule, 0).is_some()
    }
    fn has_word(&self, word: &str) -> bool;
    fn numbers(&self) -> Vec<f64>;
    /// The tokens as the user wrote them.
    fn text(&self) -> String;
}

impl Match for [Token] {
    fn locate(&self, rule: &str, from: usize) -> Option<Range<usize>> {
        // One pass from all positions at once rules out most sentences.
        let last_end =
            ends(rule, self, (1 << self.len().min(MAX_TOKENS)) - 1).checked_ilog2()? as usize;
        (from..last_end).find_map(|start| {
            let end = ends(rule, self, 1 << start).checked_ilog2()? as usize;
            (end > start).then_some(start..end)
        })
    }

    fn is(&self, rule: &str) -> bool {
        ends(rule, self, 1).checked_ilog2() == Some(self.len() as u32)
    }

    fn has_word(&self, word: &str) -> bool {
        self.iter().any(|token| token.word == word)
    }

    fn numbers(&self) -> Vec<f64> {
        self.iter().filter_map(Token::number).collect()
    }

    fn text(&self) -> String {
        self.iter()
            .map(|token| token.raw.as_str())
            .collect::<Vec<_>>()
            .join(" ")
    }
}

/// Removes and returns the first match.
pub fn take(tokens: &mut Vec<Token>, rule: &str) -> Option<Vec<Token>> {
    tokens
        .locate(rule, 0)
        .map(|range| tokens.drain(range).collect())
}

/// Removes all matches, and returns whether there were any.
pub fn remove(tokens: &mut Vec<Token>, rule: &str) -> bool {
    std::iter::from_fn(|| take(tokens, rule)).count() > 0
}
