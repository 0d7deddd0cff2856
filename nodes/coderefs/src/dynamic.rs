//! Keys that are built at run time, and the patterns of keys that they can produce.

use std::collections::{BTreeMap, BTreeSet};

use crate::constants::{Constants, original_name};
use crate::evaluations::Evaluation;
use crate::mentions::is_comment;
use crate::repository::{Note, Source, extension, is_test};
use crate::scan::excerpt;
use crate::sdk::FLAG_WORDS;
use crate::spelling::{is_one_of, normalized, subwords};
use crate::syntax::{Grammar, Node, STRINGS, contains_any, listed, words};
use crate::wrappers::{function_name, parameter_of};

const MAX_LINE_BYTES: usize = 500;
/// A string with fewer fixed letters and digits, such as `{count}s`, fits keys by chance.
const MIN_FIXED_CHARS: usize = 3;
/// Per pattern.
const MAX_FITTING_LINES: usize = 5;
const QUOTES: [char; 3] = ['"', '\'', '`'];
const JOINERS: [char; 4] = ['.', ':', '-', '_'];
/// Templates, and scripts with components.
const MARKUP_EXTENSIONS: &str = "js jsx tsx vue html htm erb haml slim heex twig j2 jinja jinja2 hbs liquid ejs cshtml razor jsp";
/// Parts of the names of the SDKs' methods, without underscores.
const READS: &str = "enabled variation checkgate gettreatment booleanvalue stringvalue numbervalue integervalue \
    floatvalue doublevalue objectvalue booleandetails stringdetails";
/// Functions that call their first argument with each element of a list.
const MAPPERS: &str = "map flatMap filter find some every forEach anyMatch allMatch noneMatch any all Select Where Any All";
/// Functions and objects that take a message, a path, a metric's name or a cache's key.
const OTHER_CALLEES: &str = "print println printf puts console log logger logging error exception valueerror keyerror \
    runtimeerror open path filepath cache redis statsd metrics getelementbyid queryselector classlist t i18n";
/// Attributes that name or style an element, up to the quote of their value.
const OTHER_ATTRIBUTES: &str =
    r#"key={ id={ className={ class={ htmlFor={ data-testid={ :key=" :id=" :class=" class="#;

/// A string with `*` in place of its substitutions: `${a}`, `#{a}`, `{a}`, `$a` and `%s`.
pub fn glob(template: &str) -> String {
    let mut pattern = String::new();
    let mut rest = template;
    while let Some(at) = rest.find(['{', '$', '#', '%']) {
        let (literal, marked) = rest.split_at(at);
        pattern.extend([literal, "*"]);
        let body = marked.trim_start_matches(['$', '#', '%']);
        rest = match body.strip_prefix('{') {
            Some(inner) => inner
                .split_once('}')
                .map_or("", |(_, after)| after.trim_start_matches('}')),
            None if marked.starts_with('%') => body
                .trim_start_matches(char::is_numeric)
                .get(1..)
                .unwrap_or(""),
            None => body.trim_start_matches(|character: char| {
                character.is_alphanumeric() || character == '_'
            }),
        };
    }

    pattern + rest
}

/// The keys that an expression can produce, as a glob.
pub fn pattern(constants: &Constants, key: Node<'_>) -> String {
    fn parts(constants: &Constants, node: Node<'_>, depth: usize) -> String {
        let node = node.unwrapped();
        let inner = |node| {
            if depth < 8 {
                parts(constants, node, depth + 1)
            } else {
                "*".to_owned()
            }
        };

        if node.is(STRINGS) || node.is("interpolated_string_expression") {
            let text = node.text().trim_start_matches(['f', 'F', '$']);
            return glob(text.trim_matches(['"', '\'', '`']));
        }

        match (node.binary(), node.call()) {
            (Some((left, "+", right)), _) => inner(left) + &inner(right),
            (Some((left, "%", _)), _) => inner(left),
            (_, Some(call)) if listed("Sprintf format Format formatted", call.name.text()) => {
                let template = call.receiver.filter(|receiver| receiver.is(STRINGS));
                template
                    .or(call.arguments.first().copied())
                    .map_or_else(|| "*".to_owned(), inner)
            }
            _ if node.is("reference_expression") => {
                node.field("value").map_or_else(|| "*".to_owned(), inner)
            }
            _ => constants.resolve(node).unwrap_or_else(|| {
                let variable = node.declaration().filter(|name| name.never_changes());
                variable
                    .and_then(Node::initializer)
                    .map_or_else(|| "*".to_owned(), inner)
            }),
        }
    }

    let mut pattern = parts(constants, key, 0);
    while pattern.contains("**") {
        pattern = pattern.replace("**", "*");
    }
    if pattern.contains(char::is_alphanumeric) {
        pattern
    } else {
        "*".to_owned()
    }
}

pub fn matches(pattern: &str, key: &str) -> bool {
    let Some((prefix, others)) = pattern.split_once('*') else {
        return pattern == key;
    };
    let (middle, suffix) = others.rsplit_once('*').unwrap_or(("", others));
    let rest = key
        .strip_prefix(prefix)
        .and_then(|rest| rest.strip_suffix(suffix));
    rest.and_then(|rest| {
        middle
            .split('*')
            .try_fold(rest, |rest, part| Some(rest.split_once(part)?.1))
    })
    .is_some()
}

/// Whether a string after this text goes to a call, a label or a component that is about flags.
fn takes_key(head: &str) -> bool {
    fn last_name(text: &str) -> &str {
        text.rsplit([' ', '(']).next().unwrap_or_default()
    }

    let label = last_name(head.trim_end_matches(['(', ':', ' ', '{', '"']));
    let callee = head
        .rsplit_once('(')
        .filter(|(_, arguments)| !arguments.contains(')'))
        .map(|(before, _)| last_name(before));

    let component = head
        .rsplit_once('<')
        .and_then(|(_, tag)| tag.split(' ').next());

    let holder = if listed("name= :name=", label) {
        component.or(callee)
    } else {
        callee
    };
    let mut names = [Some(label), holder].into_iter().flatten();
    names.any(|name| contains_any(name, FLAG_WORDS) || contains_any(&name.replace('_', ""), READS))
}

/// The string that opens at an offset of a line and its glob, if it is a key with substitutions or a part of one.
fn built_string<'l>(line: &'l str, at: usize, quote: &str) -> Option<(&'l str, String)> {
    let before = line.get(..at)?.trim();
    let (key, after) = line.get(at + quote.len()..)?.split_once(quote)?;

    // Swift writes a substitution as `\(name)`.
    let mut pattern = glob(&key.replace("\\(", "{").replace(')', "}"));

    // Languages join strings with `+`, `.`, `..`, `~` or `<>`.
    if key.starts_with(JOINERS) && before.ends_with(['+', '.', '~', '>']) {
        pattern.insert(0, '*');
    }
    if key.ends_with(JOINERS) && after.trim_start().starts_with(['+', '.', '~', '<']) {
        pattern.push('*');
    }

    let is_key = pattern.contains('*')
        && pattern.contains(char::is_alphanumeric)
        && pattern.chars().all(|character| {
            character.is_alphanumeric() || character == '*' || JOINERS.contains(&character)
        });

    is_key.then_some((key, pattern))
}

/// As [`built_string`], if the string goes to something that is about flags.
fn built_key<'l>(above: &str, line: &'l str, at: usize, quote: &str) -> Option<(&'l str, String)> {
    let built = built_string(line, at, quote)?;
    let before = line.get(..at)?.trim();
    takes_key(&format!("{} {before}", above.trim())).then_some(built)
}

/// A string with substitutions that has the form of a key.
struct BuiltString<'s> {
    line: usize,
    /// The line up to the opening quote.
    head: &'s str,
    text: &'s str,
    pattern: String,
}

impl BuiltString<'_> {
    fn note(&self, source: &Source, subject: &str) -> Note {
        let message = format!(
            "`{}` can be {subject}; if it goes to a function that reads flags, name that with --wrapper",
            excerpt(self.text)
        );
        Note::new(&source.path, self.line, message)
    }

    /// Whether it is plainly something else than a flag's key, such as a glob, a message or an element's id.
    fn has_other_use(&self) -> bool {
        if self.text.contains('*') {
            return true;
        }
        if takes_key(self.head) {
            return false;
        }

        let attribute = self.head.rsplit([' ', '\t']).next().unwrap_or_default();
        if listed(OTHER_ATTRIBUTES, attribute) {
            return true;
        }

        // A string can have a prefix, as in `f"…"`.
        let Some(call) = self.head.trim_end_matches(['f', '$']).strip_suffix('(') else {
            return false;
        };
        let callee = call.rsplit([' ', '(', '=']).next().unwrap_or_default();
        words(callee).any(|name| is_one_of(OTHER_CALLEES, name))
    }
}

/// The built strings of a file, whatever it passes them to.
fn built_strings(source: &Source) -> Vec<BuiltString<'_>> {
    let mut found = Vec::new();
    for (line, number) in source.text.lines().zip(1..) {
        if line.len() >= MAX_LINE_BYTES || is_comment(line) {
            continue;
        }
        for (at, quote) in line.match_indices(QUOTES) {
            let Some((text, pattern)) = built_string(line, at, quote) else {
                continue;
            };
            if pattern.matches(char::is_alphanumeric).count() >= MIN_FIXED_CHARS {
                found.push(BuiltString {
                    line: number,
                    head: line.get(..at).unwrap_or_default(),
                    text,
                    pattern,
                });
            }
        }
    }
    found
}

/// The lines of a file that build a string which can be the key, whatever they pass it to.
pub fn fitting_strings(source: &Source, key: &str) -> Vec<Note> {
    let mut strings = built_strings(source);
    strings.retain(|built| matches(&built.pattern, key));
    strings.dedup_by_key(|built| built.line);
    strings
        .iter()
        .map(|built| built.note(source, "this key"))
        .collect()
}

/// Whether a pattern matches a key without cutting a word, as `*ing` cuts `pricing`. A number may follow a word.
fn matches_whole_words(pattern: &str, key: &str) -> bool {
    let is_in_key = |fixed: &str| {
        subwords(key).any(|word| word == fixed || word.trim_end_matches(char::is_numeric) == fixed)
    };
    matches(pattern, key) && subwords(pattern).all(is_in_key)
}

/// The patterns of the built strings outside tests that can be one of the keys, each with its first lines.
pub fn fitting_patterns(sources: &[Source], keys: &[&str]) -> BTreeMap<String, Vec<Note>> {
    let mut found = BTreeMap::<String, Vec<Note>>::new();
    if keys.is_empty() {
        return found;
    }

    let code = sources
        .iter()
        .filter(|source| source.is_code() && !is_test(&source.path));

    for source in code {
        for built in built_strings(source) {
            if built.has_other_use() {
                continue;
            }
            let fitting = keys
                .iter()
                .find(|key| matches_whole_words(&built.pattern, key));
            let Some(key) = fitting else { continue };

            let notes = found.entry(built.pattern.clone()).or_default();
            if notes.len() < MAX_FITTING_LINES {
                notes.push(built.note(source, &format!("a key such as '{key}'")));
            }
        }
    }
    found
}

/// A note if an evaluation's key is imported from a package that was not found, unless its name spells the key.
pub fn outside_key(constants: &Constants, evaluation: &Evaluation<'_>) -> Option<Note> {
    let package = constants.unscanned_package(evaluation.key_node)?;
    let name = excerpt(evaluation.key_node.text());
    let message = match &evaluation.key {
        Some(key) if normalized(&name).contains(&normalized(key)) => return None,
        Some(key) => format!(
            "`{name}` comes from {package}, and was taken for a scanned constant of that name, which is '{key}'; check that they are the same"
        ),
        None => format!("the key `{name}` comes from {package}, which was not scanned"),
    };
    let node = evaluation.node;
    Some(Note::new(&node.tree.path, node.line(), message))
}

/// The text before and after each opening parenthesis of a line.
fn openings(line: &str) -> impl Iterator<Item = (&str, &str)> {
    line.split('(').zip(line.split('(').skip(1))
}

/// The name of the function that a call such as `keys.filter(isOn)` applies to a list.
fn mapped_function<'l>(head: &str, rest: &'l str) -> Option<&'l str> {
    let (argument, _) = rest.split_once([',', ')'])?;
    if argument.contains(' ') || !listed(MAPPERS, words(head).next_back()?) {
        return None;
    }
    words(argument).next_back()
}

/// Whether an SDK's method gets a variable and a fallback, as in `getBooleanValue(key, false)`.
fn reads_variable(head: &str, rest: &str) -> bool {
    let callee = words(head).next_back().unwrap_or_default().replace('_', "");
    let Some((argument, _)) = rest.split_once(',') else {
        return false;
    };
    let value = argument.rsplit(": ").next().unwrap_or_default();

    contains_any(&callee, READS)
        && !contains_any(&callee, "enabled")
        && value
            .trim_start_matches(['$', '@'])
            .starts_with(char::is_lowercase)
        && !value.contains([' ', ')', '"', '\''])
        && !words(head).any(|word| listed("def fun func function fn", word))
}

pub struct DynamicKey {
    pub note: Note,
    pub pattern: String,
    /// The function whose parameter is the key.
    wrapper: Option<String>,
    /// An object of all values is passed on, and no key is asked for.
    pub is_object: bool,
}

impl DynamicKey {
    pub fn is_in_wrapper(&self) -> bool {
        self.wrapper.is_some()
    }
}

/// Collects dynamic keys. The call inside a wrapper only counts if no caller of the wrapper was found.
#[derive(Default)]
pub struct DynamicKeys {
    sites: Vec<DynamicKey>,
    called: BTreeSet<String>,
    /// Functions that are applied to a list, and so get keys that no call shows.
    mapped: BTreeSet<String>,
    /// Files in which a call that is not recognized may take a variable as its key.
    suspects: BTreeSet<String>,
}

impl DynamicKeys {
    pub fn add(&mut self, constants: &Constants, evaluation: &Evaluation<'_>) {
        let Evaluation { node, key_node, .. } = *evaluation;
        let wrapper = parameter_of(key_node).and_then(|(function, ..)| function_name(function));
        if wrapper.is_none() {
            self.called
                .extend(node.call().map(|call| original_name(call.name).to_owned()));
        }
        if evaluation.key.is_none() {
            let message = format!("dynamic key `{}`", excerpt(key_node.text()));
            let note = outside_key(constants, evaluation)
                .unwrap_or_else(|| Note::new(&node.tree.path, node.line(), message));
            self.sites.push(DynamicKey {
                note,
                pattern: pattern(constants, key_node),
                wrapper: wrapper.map(|name| name.text().to_owned()),
                is_object: node == key_node,
            });
        }
    }

    /// Finds built keys where no call is recognized: in a file without a syntax tree, a template or a component's property.
    pub fn add_text(&mut self, source: &Source, is_parsed: bool, evaluations: &[Evaluation<'_>]) {
        let is_searched =
            !is_parsed && source.is_code() || listed(MARKUP_EXTENSIONS, extension(&source.path));
        if !is_searched || is_test(&source.path) {
            return;
        }

        let lines = source
            .text
            .lines()
            .zip(1..)
            .filter(|(line, _)| line.len() < MAX_LINE_BYTES);

        let mut previous = "";
        for (line, number) in lines {
            let above = std::mem::replace(&mut previous, line);
            let is_here = |evaluation: &Evaluation<'_>| evaluation.key_node.line() == number;
            if evaluations.iter().any(is_here) {
                continue;
            }

            for (at, quote) in line.match_indices(QUOTES) {
                let Some((key, pattern)) = built_key(above, line, at, quote) else {
                    continue;
                };
                let message = format!("dynamic key `{}`", excerpt(key));
                self.sites.push(DynamicKey {
                    note: Note::new(&source.path, number, message),
                    pattern,
                    wrapper: None,
                    is_object: false,
                });
            }
        }
    }

    /// Looks for a call such as `flags.isEnabled(name)` outside the lines of a file's evaluations.
    pub fn add_unrecognized(&mut self, source: &Source, evaluations: &[Evaluation<'_>]) {
        let asks = |line: &str| {
            openings(line).any(|(head, rest)| {
                let callee = head.rsplit([' ', '!']).next().unwrap_or_default();
                let argument = rest.split([',', ')']).next().unwrap_or_default();
                argument.starts_with(char::is_lowercase)
                    && argument
                        .chars()
                        .all(|character| character.is_alphanumeric() || "_.".contains(character))
                    && !listed("true false", argument)
                    && contains_any(callee, "enabled variation")
                    && contains_any(callee, FLAG_WORDS)
                    && !words(head).any(|word| listed("def fun func function fn", word))
            })
        };

        if !source.is_code() || is_test(&source.path) {
            return;
        }

        let has_grammar = Grammar::of(&source.path).is_some();
        let lines = source
            .text
            .lines()
            .zip(1..)
            .filter(|(line, _)| line.len() < MAX_LINE_BYTES);

        for (line, number) in lines {
            let mapped = openings(line).filter_map(|(head, rest)| mapped_function(head, rest));
            self.mapped.extend(mapped.map(str::to_owned));

            let is_here = |evaluation: &Evaluation<'_>| evaluation.key_node.line() == number;
            let reads =
                !has_grammar && openings(line).any(|(head, rest)| reads_variable(head, rest));
            if reads || asks(line) && !evaluations.iter().any(is_here) {
                self.suspects.insert(source.path.clone());
            }
        }
    }

    /// The sites, and the files outside tests in which nothing is known of some key.
    pub fn into_sites(self) -> (Vec<DynamicKey>, BTreeSet<String>) {
        let unresolved = |site: &DynamicKey| {
            site.wrapper
                .as_ref()
                .is_none_or(|name| !self.called.contains(name) || self.mapped.contains(name))
        };
        let sites: Vec<_> = self.sites.into_iter().filter(unresolved).collect();
        let unknown = sites
            .iter()
            .filter(|site| site.pattern == "*" && !site.is_object && !is_test(&site.note.path));
        let files = unknown
            .map(|site| site.note.path.clone())
            .chain(self.suspects)
            .collect();
        (sites, files)
    }
}
