//! Finds the expressions that evaluate a flag: SDK calls, wrappers and LaunchDarkly's `useFlags()`.

use std::collections::{BTreeMap, BTreeSet};

use crate::constants::{Constants, Origin, best, converted, original_name};
use crate::effects::is_pure;
use crate::names::{PARAMETERS, Role};
use crate::repository::{Note, Progress, Repository, Source, is_test};
use crate::sdk::{self, FLAG_WORDS, KEY_KEYWORDS, Method, Wrapper};
use crate::syntax::{AWAITS, Call, FUNCTIONS, Language, Node, Tree, contains_any, listed, words};

pub const SERVER_SDKS: &str = "server-sdk @openfeature/js-sdk nestjs-sdk";

pub struct Evaluation<'t> {
    pub node: Node<'t>,
    /// `None` if it is only known at run time.
    pub key: Option<String>,
    pub key_node: Node<'t>,
    pub method: Method,
    /// The name of a wrapper that does more than return the flag's value.
    pub opaque: Option<&'t str>,
}

/// How a function passes one of its parameters to an SDK as the key.
#[derive(Clone, PartialEq)]
struct Forwarding {
    parameter: String,
    method: Method,
    transparent: bool,
}

/// What the whole repository says about names.
#[derive(Default)]
pub struct Index {
    pub constants: Constants,
    pub notes: Vec<Note>,
    pub uses_server_sdk: bool,
    configured: Vec<Wrapper>,
    functions: BTreeMap<String, Vec<(Origin, Option<Forwarding>)>>,
    wrapper_names: BTreeSet<String>,
    files_with_calls: BTreeSet<String>,
    keys_by_camel_case: BTreeMap<String, String>,
}

fn function_name(function: Node<'_>) -> Option<Node<'_>> {
    function.field("name").or_else(|| {
        function
            .parent_in("variable_declarator pair public_field_definition field_definition")?
            .field("name key property")
    })
}

/// The named function that has this key expression as a parameter, with the parameter and its position.
fn parameter_of(key: Node<'_>) -> Option<(Node<'_>, Node<'_>, usize)> {
    let name = converted(key).unwrap_or(key).unwrapped().declaration().filter(|name| name.never_changes())?;
    let function =
        Some(name.scope()).filter(|scope| scope.is(FUNCTIONS) && function_name(*scope).is_some())?;
    let list = function.field("parameters parameter").filter(|list| list.contains(name))?;
    if !list.is(PARAMETERS) {
        return Some((function, name, 0));
    }
    if name.enclosing("object_pattern array_pattern").is_some() {
        return None;
    }
    let position = list
        .children()
        .filter(|node| !node.is("self_parameter") && !listed("self cls", node.text()))
        .flat_map(|node| {
            if node.is("parameter_declaration") {
                node.children().filter(|part| part.slot() == "name").collect()
            } else {
                vec![node]
            }
        })
        .position(|node| node.contains(name))?;
    Some((function, name, position))
}

/// The expression that takes the value out of a Rust `Result`.
pub fn unwrapping(node: Node<'_>) -> Option<Node<'_>> {
    node.parent_in("try_expression").or_else(|| {
        let (outer, call) = node.chained()?;
        let unwraps = listed("unwrap expect unwrap_or unwrap_or_default unwrap_or_else", call.name.text());
        (unwraps && call.arguments.into_iter().all(is_pure)).then_some(outer)
    })
}

/// Whether a function returns the value of a successful SDK call and does nothing else.
fn only_returns(function: Node<'_>, call: Node<'_>) -> Option<bool> {
    let parts = call.call()?;
    let value = call.or_parent(AWAITS);
    let value = unwrapping(value).filter(|outer| !outer.is("try_expression")).unwrap_or(value);
    let mut statements = function.field("body")?.statements();
    let last = statements.pop()?;
    let mut result = last;
    while result.is(
        "return_statement return_expression expression_statement expression_list parenthesized_expression",
    ) {
        result = result.only_child()?;
    }
    let holder = value.or_parent("expression_list").parent()?;
    let through_variable = result.declaration().is_some_and(|name| {
        name.declarator() == holder
            && name.previous().is_none()
            && name.never_changes()
            && name.parent_in("object_pattern array_pattern").is_none()
    });
    let harmless = |statement: Node<'_>| {
        if statement.contains(value) {
            return holder == statement || holder.parent() == Some(statement);
        }
        if statement.is("if_statement") {
            return statement.previous() == Some(holder)
                && statement.children().count() == 2
                && statement.first().is_some_and(|test| test.text() == "err != nil");
        }
        match statement.token("assignment") {
            Some(assignment) => {
                assignment.first().and_then(Node::initializer).is_some_and(is_pure)
                    && assignment.first().is_some_and(Node::is_name)
            }
            None => {
                (statement.kind().ends_with("declaration") || statement.is("expression_statement"))
                    && is_pure(statement)
            }
        }
    };
    let decorated = function.parent_in("decorated_definition").is_some_and(|outer| {
        outer.children().any(|node| node.is("decorator") && !node.text().ends_with("method"))
    });
    Some(
        (result == value || through_variable)
            && (!last.is("expression_statement") || last.token("return_expression").is_some())
            && !decorated
            && parts.arguments.into_iter().chain(parts.receiver).all(is_pure)
            && statements.into_iter().all(harmless),
    )
}

fn forwarding<'t>(node: Node<'t>, call: &Call<'t>, inner: Method) -> Option<(usize, Forwarding)> {
    let (function, parameter, position) =
        parameter_of(sdk::key_argument(call, inner.position, KEY_KEYWORDS)?)?;
    let result = function.field("result return_type").map_or("", Node::text);
    let method = Method {
        position,
        fallible: inner.fallible && contains_any(result, "error result"),
        asynchronous: inner.asynchronous || function.has_modifier("async") || result.contains("Promise"),
        ..inner
    };
    Some((
        function.id,
        Forwarding {
            parameter: parameter.text().to_owned(),
            method,
            transparent: only_returns(function, node) == Some(true),
        },
    ))
}

fn camel_case(key: &str) -> String {
    let mut parts = key.split(['-', '_', '.']);
    let mut name = parts.next().unwrap_or_default().to_owned();
    for mut letters in parts.map(str::chars) {
        name.extend(letters.next().map(|first| first.to_ascii_uppercase()));
        name.extend(letters);
    }
    name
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
            wrapper_names: wrappers.iter().map(|wrapper| wrapper.name.clone()).collect(),
            keys_by_camel_case: keys.iter().map(|key| (camel_case(key), key.clone())).collect(),
            ..Self::default()
        };
        for (done, source) in
            repository.sources.iter().enumerate().filter(|(_, source)| source.language().is_some())
        {
            progress(done, 2 * repository.sources.len());
            match source.parse() {
                Ok(tree) => index.add(&tree),
                Err(message) => index.notes.push(Note::new(&source.path, 0, format!("skipped: {message}"))),
            }
        }
        index
    }

    fn add(&mut self, tree: &Tree) {
        self.notes.extend(tree.error_line.map(|line| {
            Note::new(&tree.path, line, "syntax error or unsupported syntax; references may be missing")
        }));
        self.uses_server_sdk |= tree.language == Language::Script && contains_any(&tree.text, SERVER_SDKS);
        self.constants.add(tree);
        let mut forwardings = BTreeMap::new();
        for (node, call) in tree.nodes().filter_map(|node| Some((node, node.call()?))) {
            let method = sdk::method(&call);
            if method.is_some() || listed("useFlags Value ValueWithDetails", call.name.text()) {
                self.files_with_calls.insert(tree.path.clone());
            }
            forwardings.extend(method.and_then(|method| forwarding(node, &call, method)));
        }
        for function in
            tree.nodes().filter(|node| node.slot() == "body").filter_map(|body| body.parent_in(FUNCTIONS))
        {
            let Some(name) = function_name(function) else { continue };
            let forwarding = forwardings.remove(&function.id);
            if forwarding.is_some() {
                self.wrapper_names.insert(name.text().to_owned());
            }
            self.functions.entry(name.text().to_owned()).or_default().push((Origin::of(name), forwarding));
        }
    }

    /// A cheap test that saves parsing most files a second time.
    pub fn may_evaluate(&self, source: &Source) -> bool {
        self.files_with_calls.contains(&source.path)
            || self.wrapper_names.iter().any(|name| source.text.contains(name))
    }

    fn discovered(&self, call: &Call<'_>, name: &str) -> Option<Forwarding> {
        let functions = self.functions.get(name).filter(|_| self.wrapper_names.contains(name))?;
        let mut found = best(functions, |(origin, _)| origin.rank(call.receiver, call.name));
        if found.is_empty() {
            // A method of an object whose type is unknown.
            let receiver = call.receiver?;
            if sdk::method(call).is_some() && sdk::suggests(receiver, "client unleash") {
                return None;
            }
            found = best(functions, |(origin, _)| match &origin.owner {
                Some(owner) if origin.language == receiver.language() && !is_test(&origin.path) => {
                    2 * usize::from(sdk::suggests(receiver, &owner.to_ascii_lowercase()))
                        + usize::from(
                            contains_any(name, FLAG_WORDS)
                                || name != "get" && sdk::suggests(receiver, FLAG_WORDS),
                        )
                }
                _ => 0,
            });
        }
        let mut first = found.iter().find_map(|(_, forwarding)| forwarding.clone())?;
        first.transparent = found.iter().all(|(_, other)| {
            other.as_ref().is_some_and(|other| other.transparent && other.method == first.method)
        });
        Some(first)
    }

    fn evaluation<'t>(&self, node: Node<'t>, call: &Call<'t>) -> Option<Evaluation<'t>> {
        let name = original_name(call.name);
        if listed("Value ValueWithDetails", name)
            && let Some((key, method)) = call.receiver.and_then(|receiver| self.constants.accessor(receiver))
        {
            let method = Method { field: (name != "Value").then_some("value"), ..method };
            return Some(Evaluation { node, key: Some(key), key_node: call.name, method, opaque: None });
        }
        let receiver = call.receiver.and_then(|receiver| words(receiver.text()).next_back());
        let configured = self.configured.iter().find(|wrapper| {
            wrapper.name == name && (wrapper.receiver.is_none() || wrapper.receiver.as_deref() == receiver)
        });
        let discovered = self.discovered(call, name);
        let known = discovered.as_ref().map(|found| found.method).or_else(|| sdk::method(call));
        let method = match configured {
            Some(wrapper) => Method { position: wrapper.position, field: None, ..known.unwrap_or_default() },
            None => known?,
        };
        let key_node = sdk::key_argument(
            call,
            method.position,
            discovered.as_ref().map_or(KEY_KEYWORDS, |found| &found.parameter),
        )?;
        let opaque = discovered.filter(|found| !found.transparent && configured.is_none()).map(|_| name);
        Some(Evaluation { node, key: self.constants.resolve(key_node), key_node, method, opaque })
    }

    /// Reads of the object that `useFlags()` returns.
    fn properties<'t>(&self, object: Node<'t>, found: &mut Vec<Evaluation<'t>>) {
        let mut add = |node, key_node, key: Option<&str>| {
            let key = key.map(|key| self.keys_by_camel_case.get(key).map_or(key, String::as_str).to_owned());
            found.push(Evaluation { node, key, key_node, method: Method::default(), opaque: None });
        };
        let Some(parent) = object.parent() else { return };
        let target = parent.field("name").filter(|_| parent.is("variable_declarator"));
        if let Some((_, name)) = parent.member() {
            add(parent, name, Some(name.text()));
        } else if let Some(index) = parent.field("index") {
            add(parent, index, self.constants.resolve(index).as_deref());
        } else if let Some(pattern) = target.filter(|target| target.is("object_pattern")) {
            for entry in pattern.children() {
                let key = entry.field("key left").unwrap_or(entry);
                let name = entry.field("value left").unwrap_or(entry);
                add(name, key, key.string().or(key.is_name().then(|| key.text())));
            }
        } else if let Some(name) = target
            .filter(|name| !object.is_name() && name.role() == Role::Declaration && name.never_changes())
        {
            name.uses().for_each(|read| self.properties(read, found));
        } else {
            add(object, object, None);
        }
    }

    pub fn evaluations<'t>(&self, tree: &'t Tree) -> Vec<Evaluation<'t>> {
        let mut found = Vec::new();
        for (node, call) in tree.nodes().filter_map(|node| Some((node, node.call()?))) {
            if call.name.text() == "useFlags" && sdk::suggests(call.name, "launchdarkly") {
                self.properties(node, &mut found);
            } else {
                found.extend(self.evaluation(node, &call));
            }
        }
        found
    }
}

/// Collects dynamic keys. The call inside a wrapper only counts if no caller of the wrapper was found.
#[derive(Default)]
pub struct DynamicKeys {
    sites: Vec<(Option<String>, Note)>,
    called: BTreeSet<String>,
}

impl DynamicKeys {
    pub fn add(&mut self, evaluation: &Evaluation<'_>) {
        let Evaluation { node, key_node, .. } = *evaluation;
        let wrapper = parameter_of(key_node).and_then(|(function, ..)| function_name(function));
        if wrapper.is_none() {
            self.called.extend(node.call().map(|call| original_name(call.name).to_owned()));
        }
        if evaluation.key.is_none() {
            let message = format!("dynamic key `{}`", crate::scan::excerpt(key_node.text()));
            self.sites.push((
                wrapper.map(|name| name.text().to_owned()),
                Note::new(&node.tree.path, node.line(), message),
            ));
        }
    }

    pub fn into_notes(self) -> Vec<Note> {
        let unresolved =
            |wrapper: &Option<String>| wrapper.as_ref().is_none_or(|name| !self.called.contains(name));
        self.sites.into_iter().filter(|(wrapper, _)| unresolved(wrapper)).map(|(_, note)| note).collect()
    }
}
