//! What the whole repository says about names: constants, wrappers and getters.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use crate::aliases::Alias;
use crate::booleans::is_question;
use crate::constants::{Constants, Origin, best};
use crate::effects::{acts, prepares_evaluation};
use crate::evaluations::{Evaluation, SERVER_SDKS};
use crate::mentions::Search;
use crate::namesakes;
use crate::repository::{Note, Progress, Repository, Source, is_test};
use crate::sdk::{self, FLAG_WORDS, KEY_KEYWORDS, Method, Wrapper};
use crate::spelling::{is_distinctive, normalized};
use crate::syntax::{
    AWAITS, CLASSES, Call, FUNCTIONS, Language, Node, Tree, contains_any, listed, words,
};
use crate::wrappers::{
    Shape, Summary, function_name, indirect_function, outline, parameter_of, returns_boolean,
    summarize,
};

/// A getter may call a getter that calls a wrapper.
const ROUNDS: usize = 4;

/// Where a function gets the key that it evaluates.
#[derive(Debug, Clone, PartialEq)]
pub enum Key {
    /// A wrapper's parameter.
    Parameter(String),
    /// A getter's own.
    Fixed(String),
}

/// A function, property or module variable that evaluates a flag.
#[derive(Debug, Clone, PartialEq)]
pub struct Reader {
    pub key: Key,
    pub summary: Summary,
    /// It is read without a call.
    pub is_property: bool,
}

struct Function {
    origin: Origin,
    line: usize,
    acts: bool,
    /// A call without arguments cannot mean it.
    needs_arguments: bool,
    /// Its name asks a question, and it evidently answers with a Boolean.
    is_predicate: bool,
    /// Only for a name that suggests a flag function.
    outline: Option<Summary>,
    reader: Option<Reader>,
}

impl Function {
    fn new(origin: Origin, line: usize) -> Self {
        Self {
            origin,
            line,
            acts: false,
            needs_arguments: false,
            is_predicate: false,
            outline: None,
            reader: None,
        }
    }
}

fn may_read_flags(name: Node<'_>) -> bool {
    contains_any(
        name.text(),
        "flag feature toggle enabled disabled active bool gate experiment switch variation treatment",
    )
}

/// Only Java and C# choose among methods of one name by their parameters.
fn needs_arguments(function: Node<'_>) -> bool {
    let is_required = |parameter: Node<'_>| {
        parameter.is("formal_parameter parameter")
            && !contains_any(parameter.text(), "= params this")
    };
    function.language() == Language::Java
        && function
            .field("parameters")
            .is_some_and(|list| list.children().any(is_required))
}

fn is_default_export(function: Node<'_>) -> bool {
    function.parent().is_some_and(|holder| {
        holder.is("export_statement") && holder.token("default").is_some()
            || holder
                .field("left")
                .is_some_and(|target| target.text() == "module.exports")
    })
}

#[derive(Default)]
pub struct Index {
    pub constants: Constants,
    pub notes: Vec<Note>,
    pub uses_server_sdk: bool,
    pub configured: Vec<Wrapper>,
    /// Keys that are certain to be read from an SDK or a declared wrapper.
    pub confirmed: BTreeSet<String>,
    functions: BTreeMap<String, Vec<Function>>,
    /// Functions that their importers give a name.
    default_exports: Vec<(Origin, Summary)>,
    namesakes: BTreeSet<String>,
    reader_names: HashSet<String>,
    files_with_calls: BTreeSet<String>,
    unparsed: BTreeSet<String>,
    /// By normalized spelling; `None` where two keys share one.
    keys: BTreeMap<String, Option<String>>,
}

impl Index {
    /// Reports the first half of the progress.
    pub fn build(
        repository: &Repository,
        wrappers: &[Wrapper],
        keys: &[String],
        progress: Progress<'_>,
    ) -> Self {
        let mut index = Self {
            notes: repository.skipped.clone(),
            configured: wrappers.to_vec(),
            reader_names: wrappers
                .iter()
                .map(|wrapper| wrapper.name.clone())
                .collect(),
            ..Self::default()
        };

        for key in keys {
            let entry = index
                .keys
                .entry(normalized(key))
                .or_insert_with(|| Some(key.clone()));

            entry.take_if(|other| other != key);
        }

        for (done, source) in repository
            .sources
            .iter()
            .enumerate()
            .filter(|(_, source)| source.language().is_some())
        {
            progress(done, 2 * repository.sources.len());
            if source.is_generated()
                && !contains_any(&source.text, "openfeature launchdarkly unleash featureflag")
            {
                index.unparsed.insert(source.path.clone());
                continue;
            }

            match source.parse() {
                Ok(tree) => index.add(&tree),
                Err(message) => {
                    index.notes.push(Note::new(
                        &source.path,
                        0,
                        format!("searched as text only: {message}"),
                    ));

                    index.unparsed.insert(source.path.clone());
                }
            }
        }

        index.constants.resolve_flag_objects(&repository.sources);
        index.find_readers(repository);
        index
    }

    fn add(&mut self, tree: &Tree) {
        if let Some(line) = tree.error_line {
            let message = "syntax error or unsupported syntax; known keys are still found as text";
            self.notes.push(Note::new(&tree.path, line, message));
            self.unparsed.insert(tree.path.clone());
        }

        self.uses_server_sdk |=
            tree.language == Language::Script && contains_any(&tree.text, SERVER_SDKS);
        self.constants.add(tree);
        let may_evaluate = |node: Node<'_>| match (node.call(), node.member()) {
            (Some(call), _) => {
                sdk::method(&call)
                    .or_else(|| sdk::conventional_for(&call, &|| true))
                    .is_some()
                    || listed("Value ValueWithDetails", call.name.text())
                    || call.name.text().starts_with("use")
                        && contains_any(call.name.text(), FLAG_WORDS)
                    || call.receiver.is_some()
                        && crate::evaluations::asks_flag_object(&call).is_some()
            }
            (_, Some((_, name))) => self.key_spelled(name.text()).is_some(),
            _ => {
                node.slot() == "index"
                    && node
                        .string()
                        .is_some_and(|key| self.key_spelled(key).is_some())
            }
        };

        if tree.nodes().any(may_evaluate) {
            self.files_with_calls.insert(tree.path.clone());
        }
        let has_body =
            |node: &Node<'_>| matches!(node.slot(), "body" | "value" | "accessors" | "returns");
        for function in tree
            .nodes()
            .filter(has_body)
            .filter_map(|body| body.parent_in(FUNCTIONS))
        {
            if is_default_export(function) {
                let origin = Origin {
                    path: tree.path.clone(),
                    language: tree.language,
                    owner: None,
                };

                self.default_exports.push((origin, outline(function)));
            }

            let Some(name) = function_name(function) else {
                continue;
            };
            let as_call = Call {
                receiver: None,
                name,
                arguments: Vec::new(),
            };

            let entry = Function {
                origin: Origin::of(name),
                line: name.line(),
                acts: prepares_evaluation(&as_call) && acts(function),
                needs_arguments: needs_arguments(function),
                is_predicate: is_question(name.text()) && returns_boolean(function),
                outline: may_read_flags(name).then(|| outline(function)),
                reader: None,
            };

            self.functions
                .entry(name.text().to_owned())
                .or_default()
                .push(entry);
        }

        for name in tree.nodes().filter(|node| node.is_name()) {
            if self.key_spelled(name.text()).is_some()
                && !name.is_inner()
                && !is_test(&tree.path)
                && namesakes::defines(name)
            {
                self.namesakes.insert(name.text().to_owned());
            }

            if let Some(outline) = may_read_flags(name)
                .then(|| indirect_function(name))
                .flatten()
            {
                let function = Function {
                    outline: Some(outline),
                    ..Function::new(Origin::of(name), name.line())
                };

                self.functions
                    .entry(name.text().to_owned())
                    .or_default()
                    .push(function);
            }
        }
    }

    /// Finds wrappers and getters, and in later rounds those that call them.
    fn find_readers(&mut self, repository: &Repository) {
        let mut new_names = None::<HashSet<String>>;
        for _ in 0..ROUNDS {
            let is_due = |source: &&Source| match &new_names {
                None => self.may_evaluate(source),
                Some(names) => {
                    self.is_parsed(source) && words(&source.text).any(|word| names.contains(word))
                }
            };

            let mut found = Vec::new();
            let mut confirmed = Vec::new();
            for tree in repository
                .sources
                .iter()
                .filter(is_due)
                .filter_map(|source| source.parse().ok())
            {
                let evaluations = self.evaluations(&tree);
                let certain = evaluations
                    .iter()
                    .filter(|evaluation| !evaluation.method.guessed && !is_test(&tree.path));
                confirmed.extend(certain.filter_map(|evaluation| evaluation.key.clone()));
                let readers = evaluations
                    .iter()
                    .filter_map(|evaluation| self.reader_around(evaluation));
                found.extend(readers.map(|(name, reader)| {
                    (
                        name.text().to_owned(),
                        Origin::of(name),
                        name.line(),
                        reader,
                    )
                }));
            }

            self.confirmed.extend(confirmed);
            let mut names = HashSet::new();
            for (name, origin, line, reader) in found {
                let all = self.functions.entry(name.clone()).or_default();
                match all
                    .iter_mut()
                    .find(|function| function.origin == origin && function.line == line)
                {
                    Some(function)
                        if function.reader.as_ref().is_some_and(|known_reader| {
                            known_reader.summary.shape <= reader.summary.shape
                        }) =>
                    {
                        continue;
                    }
                    Some(function) => function.reader = Some(reader),
                    None => all.push(Function {
                        reader: Some(reader),
                        ..Function::new(origin, line)
                    }),
                }

                names.insert(name);
            }

            if names.is_empty() {
                break;
            }
            self.reader_names.extend(names.iter().cloned());
            new_names = Some(names);
        }
    }

    /// The wrapper or getter that an evaluation is the heart of, with its name.
    pub fn reader_around<'t>(&self, evaluation: &Evaluation<'t>) -> Option<(Node<'t>, Reader)> {
        let Evaluation {
            node,
            key_node,
            method,
            ..
        } = *evaluation;

        let (function, key, mut summary) = match (&evaluation.key, parameter_of(key_node)) {
            (None, Some((function, name, position))) => {
                let summary = summarize(
                    function,
                    node,
                    Method { position, ..method },
                    Some(name.text()),
                );

                (function, Key::Parameter(name.text().to_owned()), summary)
            }
            (Some(key), _) if !is_test(&node.tree.path) => {
                let Some(function) = node.enclosing(FUNCTIONS) else {
                    return exported_variable(evaluation);
                };

                // A member that is assigned a function may be assigned another one.
                let target = function_name(function)?
                    .parent()
                    .filter(|parent| parent.member().is_some());
                if target.is_some_and(|member| !member.text().contains("exports.")) {
                    return None;
                }
                (
                    function,
                    Key::Fixed(key.clone()),
                    summarize(function, node, method, None),
                )
            }
            _ => return None,
        };

        let name = function_name(function)?;

        // An inner wrapper may return more, such as the value with its source, of which this one takes the value.
        let inner = match evaluation.obstacle {
            Some((_, Shape::Other))
                if (summary.is_conventional
                    || function
                        .field("result return_type type")
                        .is_some_and(|return_type| contains_any(return_type.text(), "bool")))
                    && evaluation.node.call().is_some() =>
            {
                Shape::Unsure
            }
            other => other.map_or(Shape::Value, |(_, shape)| shape),
        };

        let helper_acts = summary.helpers.iter().any(|helper| self.acts(helper));

        // Any function may use a flag. Only one that does nothing else stands for it.
        let is_reader = matches!(key, Key::Parameter(_)) || summary.shape == Shape::Value;
        summary.shape = summary.shape.max(inner).max(if helper_acts {
            Shape::Unsure
        } else {
            Shape::Value
        });

        let is_property = function.is("property_declaration")
            || function.token("get").is_some()
            || function
                .decorators()
                .any(|decorator| decorator.text().ends_with("property"));

        is_reader.then_some((
            name,
            Reader {
                key,
                summary,
                is_property,
            },
        ))
    }

    /// Whether a function of this name evidently has an effect.
    pub fn acts(&self, name: &str) -> bool {
        self.functions
            .get(name)
            .is_some_and(|all| all.iter().any(|function| function.acts))
    }

    /// Whether a function that this call may mean evidently has an effect.
    pub fn call_acts(&self, call: &Call<'_>) -> bool {
        let mut all = self.functions.get(call.name.text()).into_iter().flatten();
        all.any(|function| {
            function.acts && !(function.needs_arguments && call.arguments.is_empty())
        })
    }

    /// Whether a name asks a question, and no function of that name may answer with something other than a Boolean.
    pub fn is_predicate(&self, name: &str) -> bool {
        let mut all = self.functions.get(name).into_iter().flatten();
        is_question(name)
            && all.all(|function| function.is_predicate || is_test(&function.origin.path))
    }

    pub fn defines_function(&self, name: &str) -> bool {
        self.functions.contains_key(name)
    }

    pub fn is_reader_name(&self, name: &str) -> bool {
        self.reader_names.contains(name)
    }

    /// The known key that a name spells.
    pub fn key_spelled(&self, name: &str) -> Option<&str> {
        (!self.keys.is_empty()).then(|| self.keys.get(&normalized(name))?.as_deref())?
    }

    pub fn is_parsed(&self, source: &Source) -> bool {
        source.language().is_some() && !self.unparsed.contains(&source.path)
    }

    /// A cheap test that saves parsing most files a second time.
    pub fn may_evaluate(&self, source: &Source) -> bool {
        self.files_with_calls.contains(&source.path)
            || self.is_parsed(source) && words(&source.text).any(|word| self.is_reader_name(word))
    }

    pub fn getters(&self) -> impl Iterator<Item = Alias> {
        let all = self
            .functions
            .iter()
            .flat_map(|(name, all)| all.iter().map(move |function| (name, function)));
        all.filter_map(
            |(name, Function { origin, reader, .. })| match &reader.as_ref()?.key {
                Key::Fixed(key) => Some(origin.alias(name, key, false)),
                Key::Parameter(_) => None,
            },
        )
    }

    /// A search for the keys and all of their aliases.
    pub fn search<'k>(&self, repository: &Repository, keys: &BTreeSet<&'k str>) -> Search<'k> {
        let aliases = self
            .constants
            .aliases()
            .chain(self.getters())
            .chain(repository.aliases.iter().cloned());
        Search::new(
            keys,
            aliases,
            self.namesakes.clone(),
            repository
                .sources
                .iter()
                .filter(|source| !self.is_parsed(source)),
        )
    }

    /// The definitions that a call or a read can reach.
    fn reachable(&self, call: &Call<'_>, name: &str) -> Vec<&Function> {
        let Some(functions) = self.functions.get(name) else {
            return Vec::new();
        };
        let mut found = best(functions, |function| {
            function.origin.rank(call.receiver, call.name)
        });
        let is_candidate =
            |origin: &Origin| origin.language == call.name.language() && !is_test(&origin.path);
        if let Some(receiver) = call.receiver.filter(|_| found.is_empty()) {
            // A method of an object whose type is unknown.
            if sdk::method(call).is_some() && sdk::suggests(receiver, "client unleash") {
                return Vec::new();
            }
            found = best(functions, |Function { origin, .. }| match &origin.owner {
                Some(owner) if is_candidate(origin) => {
                    4 * usize::from(sdk::suggests(receiver, &owner.to_ascii_lowercase()))
                        + 2 * usize::from(
                            contains_any(owner, FLAG_WORDS) && sdk::suggests(receiver, FLAG_WORDS),
                        )
                        + usize::from(
                            contains_any(name, FLAG_WORDS)
                                || name != "get" && sdk::suggests(receiver, FLAG_WORDS),
                        )
                }
                _ => 0,
            });
        }

        // An import through an alias or an index file, or an injected object.
        let is_foreign = call.receiver.is_some()
            || call
                .name
                .declaration()
                .is_some_and(|name| name.import().is_some());

        if found.is_empty()
            && is_foreign
            && is_distinctive(name)
            && contains_any(name, "flag feature toggle enabled disabled")
        {
            found = functions
                .iter()
                .filter(|function| is_candidate(&function.origin))
                .collect();
        }

        found
    }

    /// The wrapper or getter that is called. It is only as good as the worst definition that the call can reach.
    pub fn reader(&self, call: &Call<'_>, name: &str) -> Option<Reader> {
        let mut found = self
            .is_reader_name(name)
            .then(|| self.reachable(call, name))?;
        let mut first = found.iter().find_map(|function| function.reader.clone())?;
        if matches!(first.key, Key::Fixed(_))
            && call.receiver.is_some_and(|receiver| {
                receiver
                    .declaration()
                    .is_none_or(|name| name.import().is_none())
            })
        {
            if !is_distinctive(name)
                && !found
                    .iter()
                    .all(|function| is_owner(call, &function.origin))
            {
                return None;
            }

            // The object may be of a subclass.
            let methods = self
                .functions
                .get(name)?
                .iter()
                .filter(|Function { origin, .. }| {
                    origin.owner.is_some()
                        && origin.language == call.name.language()
                        && !is_test(&origin.path)
                });

            found.extend(methods);
        }

        for function in found {
            let agrees = |other: &&Reader| {
                (other.summary.method, other.is_property)
                    == (first.summary.method, first.is_property)
                    && (matches!(other.key, Key::Parameter(_)) || other.key == first.key)
            };

            let shape = function
                .reader
                .as_ref()
                .filter(agrees)
                .map_or(Shape::Unsure, |other| other.summary.shape);

            first.summary.shape = first.summary.shape.max(shape);
        }

        Some(first)
    }

    pub fn is_own_function(&self, call: &Call<'_>, name: &str) -> bool {
        let is_package = || {
            let module = call
                .name
                .declaration()
                .and_then(Node::import)
                .map(|(module, _)| module);
            module.is_some_and(|module| {
                contains_any(
                    module,
                    "unleash/ launchdarkly- @openfeature @growthbook statsig- posthog-",
                ) && !module.starts_with('.')
            })
        };
        call.receiver.is_none() && !is_package() && !self.reachable(call, name).is_empty()
    }

    /// What the definitions of a conventionally named function say about it.
    pub fn outline(&self, call: &Call<'_>, name: &str) -> Option<&Summary> {
        let mut found = self.reachable(call, name);
        if found.is_empty() {
            let all = self.functions.get(name).into_iter().flatten();
            found.extend(all.filter(|function| {
                function.origin.language == call.name.language() && !is_test(&function.origin.path)
            }));
        }

        let is_mock = |function: &&Function| contains_any(&function.origin.path, "mock fake");
        if !found.iter().all(is_mock) {
            found.retain(|function| !is_mock(function));
        }
        let imported = call.name.declaration().filter(|declaration| {
            declaration
                .parent_in("import_clause variable_declarator")
                .is_some()
        });

        let module = imported.and_then(Node::import).map(|(module, _)| module);
        let defaults = best(&self.default_exports, |(origin, _)| {
            module.map_or(0, |module| origin.fit(module, call.name.tree))
        });
        found
            .into_iter()
            .filter_map(|function| function.outline.as_ref())
            .chain(defaults.into_iter().map(|(_, outline)| outline))
            .max_by_key(|outline| (outline.shape, outline.method.asynchronous))
    }

    pub fn keywords(reader: Option<&Reader>) -> &str {
        match reader.map(|reader| &reader.key) {
            Some(Key::Parameter(name)) => name,
            _ => KEY_KEYWORDS,
        }
    }
}

/// A module's variable that holds the flag's value, which other files may import.
fn exported_variable<'t>(evaluation: &Evaluation<'t>) -> Option<(Node<'t>, Reader)> {
    let Evaluation { node, method, .. } = *evaluation;
    let value = node.or_parent(AWAITS);
    let name = crate::rewrite::variable_of(value).filter(|name| name.scope().id == 0)?;
    let is_exported =
        node.language() != Language::Script || node.enclosing("export_statement").is_some();
    let is_plain = evaluation.obstacle.is_none()
        && method.field.is_none()
        && (value != node || !method.asynchronous);
    let method = Method {
        value: method.value,
        negated: method.negated,
        guessed: method.guessed,
        ..Method::default()
    };

    let summary = Summary {
        shape: Shape::Value,
        method,
        helpers: Vec::new(),
        is_conventional: false,
        compares: false,
    };

    (is_exported && is_plain).then_some((
        name,
        Reader {
            key: Key::Fixed(evaluation.key.clone()?),
            summary,
            is_property: true,
        },
    ))
}

/// Whether the receiver is evidently of the class that has this definition.
fn is_owner(call: &Call<'_>, origin: &Origin) -> bool {
    let receiver = call
        .receiver
        .and_then(|receiver| words(receiver.text()).next_back())
        .unwrap_or_default();
    let class = call
        .name
        .enclosing(CLASSES)
        .and_then(|class| class.field("name type"))
        .filter(|_| listed("this self", receiver));
    origin
        .owner
        .as_ref()
        .is_some_and(|owner| normalized(owner) == normalized(class.map_or(receiver, Node::text)))
}
