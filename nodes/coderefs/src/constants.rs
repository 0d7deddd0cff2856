//! Resolves a key expression to its string through constants, enums and imports.

use std::collections::{BTreeMap, BTreeSet};

use crate::aliases::{Alias, KEY_FIELDS};
use crate::effects::is_pure;
use crate::names::Role;
use crate::repository::{Source, is_test};
use crate::sdk;
use crate::spelling::{is_one_of, normalized, subwords};
use crate::syntax::{CLASSES, Language, Node, Tree, contains_any, has_word, listed, words};

const MAX_ALIASES: usize = 8;
/// Members and methods that turn an enum value or a string into its string.
const ACCESSORS: &str =
    "value key getKey getValue getName flagKey getFlagKey as_str as_ref to_string to_owned into";

/// Where a constant or function is defined.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin {
    pub path: String,
    pub language: Language,
    /// The class, enum or object that it is a member of.
    pub owner: Option<String>,
}

fn folder(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(folder, _)| folder)
}

fn without_extension(path: &str) -> &str {
    path.rsplit_once('.')
        .filter(|(_, end)| listed("js jsx mjs cjs ts tsx mts cts vue py go java cs rs", end))
        .map_or(path, |(stem, _)| stem)
}

/// How well a relative Python module, written in the file `from`, fits a file without its extension.
fn python_fit(file: &str, module: &str, from: &str) -> usize {
    let name = module.trim_start_matches('.');
    let mut target: Vec<_> = from.split('/').collect();
    let Some(depth) = target.len().checked_sub(module.len() - name.len()) else {
        return 0;
    };
    target.truncate(depth);
    target.extend(words(name));

    let parts: Vec<_> = file.split('/').collect();
    match parts.strip_prefix(target.as_slice()) {
        Some([] | ["__init__"]) => 2,
        Some(_) => 1,
        None => 0,
    }
}

impl Origin {
    pub fn of(name: Node<'_>) -> Self {
        let owner = if name.parent_in("pair").is_some() {
            let holder = name
                .ancestors()
                .skip(1)
                .find(|node| node.is("pair variable_declarator assignment"));

            holder.and_then(Node::first)
        } else if let Some((path, _)) = name
            .parent()
            .and_then(Node::member)
            .filter(|(path, _)| path.text() != "Self")
        {
            Some(path).filter(|path| !path.text().ends_with("exports"))
        } else if let Some(receiver) = name.parent().and_then(|method| method.field("receiver")) {
            receiver.descendants().last()
        } else {
            name.enclosing(CLASSES)
                .and_then(|class| class.field("name type"))
        };

        Self {
            path: name.tree.path.clone(),
            language: name.language(),
            owner: owner.map(|node| node.text().to_owned()),
        }
    }

    pub fn alias(&self, name: &str, key: &str, is_constant: bool) -> Alias {
        Alias {
            name: name.to_owned(),
            key: key.to_owned(),
            path: self.path.clone(),
            owner: self.owner.clone(),
            is_constant,
        }
    }

    /// How well a module path written in `from` fits this file; 0 is not at all.
    pub fn fit(&self, module: &str, from: &Tree) -> usize {
        let file = without_extension(&self.path);
        if from.language == Language::Script && module.starts_with('.') {
            let mut parts = Vec::new();
            for part in folder(&from.path)
                .split('/')
                .chain(without_extension(module).split('/'))
            {
                match part {
                    "" | "." => {}
                    ".." if parts.last().is_some_and(|last| *last != "..") => drop(parts.pop()),
                    part => parts.push(part),
                }
            }

            let target = parts.join("/");
            return 2 * usize::from(file == target)
                + usize::from(
                    file.starts_with(&format!("{}/", target.trim_end_matches("/index"))),
                );
        }

        if from.language == Language::Python && module.starts_with('.') {
            return python_fit(file, module, &from.path);
        }

        let module = without_extension(module);
        let Some(last) = words(module)
            .next_back()
            .filter(|last| !listed("crate super self", last))
        else {
            return 1;
        };

        let shared = |path| {
            words(path)
                .rev()
                .zip(words(module).rev())
                .take_while(|(a, b)| a == b)
                .count()
        };

        // An absolute module starts in one of the importer's folders. Only the build knows in which, so they rank the same.
        let is_near = |count: usize| {
            if !matches!(from.language, Language::Script | Language::Python) {
                return folder(file) == folder(&from.path);
            }
            let path = if shared(file) == count {
                file
            } else {
                folder(file)
            };
            let root = words(path).count() - count;
            (from.language == Language::Python || count == words(module).count())
                && words(path)
                    .take(root)
                    .eq(words(folder(&from.path)).take(root))
        };

        match shared(file).max(shared(folder(file))) {
            0 => usize::from(
                words(file).any(|part| part == last) || self.owner.as_deref() == Some(last),
            ),
            count => 2 * count + usize::from(is_near(count)),
        }
    }

    /// How well `qualifier.name` fits this definition; 0 is not at all.
    pub fn rank(&self, qualifier: Option<Node<'_>>, name: Node<'_>) -> usize {
        let tree = name.tree;
        if self.language != tree.language {
            return 0;
        }
        let same_file = usize::from(self.path == tree.path);
        let same_folder = usize::from(folder(&self.path) == folder(&tree.path));
        let visible = |name: Node<'_>| match name.declaration() {
            Some(declaration) => match declaration.import() {
                Some((module, _)) => self.fit(module, tree),
                None => {
                    same_file * usize::from(declaration.scope().id == 0 || !declaration.is_local())
                }
            },
            None if tree.language == Language::Go => same_folder,
            // A name that is inherited, or imported with `*`, is no likelier to come from a neighbor.
            None if qualifier.is_none()
                && matches!(tree.language, Language::Java | Language::Python) =>
            {
                1 + same_file
            }
            None => 1 + same_folder + same_file,
        };

        let Some(qualifier) = qualifier else {
            let reachable =
                self.owner.is_none() || matches!(tree.language, Language::Java | Language::Rust);
            return usize::from(reachable) * visible(name);
        };

        if listed("this self cls Self", qualifier.text()) {
            // A subclass may override the member, so all definitions rank the same and must agree.
            return usize::from(self.owner.is_some());
        }

        let last = qualifier.member().map_or(qualifier, |(_, name)| name);
        match (&self.owner, last.declaration().map(Node::import)) {
            (Some(owner), _) => usize::from(owner == original_name(last)) * visible(last),
            (None, Some(Some((module, _))))
                if matches!(tree.language, Language::Script | Language::Go) =>
            {
                self.fit(module, tree)
            }
            (None, Some(Some((module, original)))) => {
                self.fit(&format!("{module}/{original}"), tree)
            }
            (None, None)
                if qualifier.descendants().all(|part| {
                    part.declaration()
                        .is_none_or(|found| found.import().is_some())
                }) =>
            {
                self.fit(qualifier.text(), tree)
            }
            (None, _) => 0,
        }
    }
}

/// The name before an import renamed it.
pub fn original_name(name: Node<'_>) -> &str {
    name.declaration()
        .and_then(Node::import)
        .map_or(name.text(), |(_, original)| original)
}

/// The candidates that share the highest rank above 0.
pub fn best<T>(candidates: &[T], rank: impl Fn(&T) -> usize) -> Vec<&T> {
    let highest = candidates.iter().map(&rank).max().unwrap_or(0).max(1);
    candidates
        .iter()
        .filter(|candidate| rank(candidate) == highest)
        .collect()
}

/// The value that a name outside functions is defined with, or that a Rust `match` maps a variant to.
pub fn defined_value(name: Node<'_>) -> Option<Node<'_>> {
    let is_key = |node: &Node<'_>| node.string().is_some_and(|text| !text.contains(' '));
    let parent = name.parent()?;
    match (parent.kind(), name.slot()) {
        ("scoped_identifier", "name") => parent
            .parent_in("match_pattern")?
            .parent()?
            .field("value")
            .filter(is_key),
        ("enum_constant", "name") => {
            let mut keys = parent.field("arguments")?.children().filter(is_key);
            keys.next().filter(|_| keys.next().is_none())
        }
        ("member_expression", "property")
            if parent.slot() == "left" && parent.first()?.text().ends_with("exports") =>
        {
            parent.parent()?.field("right")
        }
        // A key in a Python dictionary is a use of the name.
        ("pair", _) if name.language() == Language::Python && name.is_name() => None,
        (_, "name" | "left" | "key") | ("field_definition", _) => {
            let value = name.initializer().filter(|_| !name.is_local())?.unwrapped();
            Some(flag_object_key(value).unwrap_or(value))
        }
        _ => None,
    }
}

/// The key in the definition of a flag object, such as `&Flag{Name: "key"}` or `new Feature("key", false)`.
fn flag_object_key(value: Node<'_>) -> Option<Node<'_>> {
    let value = if value.is("unary_expression") {
        value.first()?
    } else {
        value
    };

    let (kind, parts) = match value.call() {
        Some(call)
            if sdk::method(&call)
                .or_else(|| sdk::conventional(&call))
                .is_none_or(|_| {
                    value.token("new").is_some()
                        || call.name.text().starts_with(char::is_uppercase)
                            && (call.name.text().ends_with("Flag")
                                || value.language() == Language::Python)
                }) =>
        {
            (call.name, call.arguments)
        }
        None if value.is("composite_literal") => {
            (value.first()?, value.field("body")?.children().collect())
        }
        _ => return None,
    };

    let is_constructed =
        value.token("new").is_some() || kind.text().starts_with(char::is_uppercase);
    let mut strings = parts.into_iter().enumerate().filter_map(|(at, part)| {
        let is_named = part.is("keyed_element keyword_argument");
        let held = if is_named { part.field("value")? } else { part };
        let held = held
            .first()
            .filter(|_| held.is("literal_element"))
            .unwrap_or(held);

        let names_key = !is_named || listed("key Key name Name id ID", part.first()?.text());
        let is_constant = is_constructed
            && at == 0
            && (held.is("identifier") || held.member().is_some())
            && words(held.text())
                .next_back()
                .is_some_and(|name| name.starts_with(char::is_uppercase));

        (names_key && held.string().map_or(is_constant, |key| !key.contains(' '))).then_some(held)
    });

    (contains_any(kind.text(), "flag feature toggle") && !kind.text().contains('['))
        .then(|| strings.next())?
}

/// Whether a name is defined as a flag object, and `value` is the key inside it.
pub fn is_object_key(name: Node<'_>, value: Node<'_>) -> bool {
    name.initializer()
        .and_then(|object| flag_object_key(object.unwrapped()))
        == Some(value)
}

/// The key in `new Feature(KEY)` or `Feature(KEY)`, if building the object has no effect.
fn constructed_key(node: Node<'_>) -> Option<Node<'_>> {
    let call = node.call()?;
    let is_class = subwords(call.name.text().split('<').next()?)
        .last()
        .is_some_and(|word| is_one_of("flag feature toggle", word))
        && call.name.text().starts_with(char::is_uppercase)
        && (node.token("new").is_some() || node.language() == Language::Python);
    (is_class && node.token("class_body").is_none() && call.arguments.into_iter().all(is_pure))
        .then(|| flag_object_key(node))?
}

/// The SDK call in an accessor that the OpenFeature CLI generates for Go.
fn accessor(value: Node<'_>) -> Option<(String, sdk::Method)> {
    let field = value
        .token("literal_value")?
        .children()
        .find(|field| field.text().starts_with("Value:"))?;
    let body = field.field("value")?.first()?.field("body")?.statements();
    let call = body
        .first()
        .filter(|first| first.is("return_statement"))?
        .first()?
        .only_child()?
        .call()?;
    let method = sdk::method(&call)?;
    Some((
        call.arguments.get(method.position)?.string()?.to_owned(),
        method,
    ))
}

/// Whether a framework may replace a field's initial value, as with Angular's `@Input` or Spring's `@Value`.
fn is_injected(name: Node<'_>) -> bool {
    let field = name.declarator().or_parent("field_declaration");
    let has_setters = |class: Node<'_>| {
        class.decorators().any(|mark| {
            words(mark.text()).any(|word| listed("Setter Data ConfigurationProperties", word))
        })
    };

    let copies_options = |class: Node<'_>| class.text().contains("Object.assign(this");

    field.is("field_declaration field_definition public_field_definition")
        && !field.has_modifier("final const")
        && (field.decorators().next().is_some()
            || !field.has_modifier("static")
                && field
                    .enclosing(CLASSES)
                    .is_some_and(|class| has_setters(class) || copies_options(class)))
}

/// Whether a name declares a member without a fixed value: a getter, or a constructor's parameter that is a field too.
fn is_computed_member(name: Node<'_>) -> bool {
    name.parent()
        .is_some_and(|holder| match (holder.kind(), name.slot()) {
            ("method_definition", "name") => {
                holder.token("get").is_some() && holder.parent_in("class_body").is_some()
            }
            ("function_definition", "name") => holder
                .decorators()
                .any(|mark| mark.text().ends_with("property")),
            ("required_parameter" | "optional_parameter", "pattern") => {
                holder.token("accessibility_modifier readonly").is_some()
            }
            _ => false,
        })
}

struct Constant {
    origin: Origin,
    /// `None` unless it is a fixed string.
    value: Option<String>,
    /// The language does not prevent an assignment from another file.
    assignable: bool,
    accessor: Option<(String, sdk::Method)>,
}

/// Whether a script's import names a package, and no path.
fn is_package(module: &str) -> bool {
    module
        .trim_start_matches('@')
        .starts_with(char::is_alphanumeric)
}

impl Constant {
    /// Whether a script's import may mean this constant. A package outside the scan can use its name for another key.
    fn may_come_from(&self, module: &str, name: &str) -> bool {
        let spells = |key: &String| normalized(name).contains(&normalized(key));

        !is_package(module)
            || words(module).any(|word| has_word(&self.origin.path, word))
            || self.value.as_ref().is_some_and(spells)
    }
}

#[derive(Default)]
pub struct Constants {
    by_name: BTreeMap<String, Vec<Constant>>,
    /// Members, inherited fields and Go package variables that are assigned somewhere.
    assigned: BTreeSet<(Language, String)>,
    /// Files with a flag object whose key is a constant of another file.
    unresolved: BTreeSet<String>,
}

impl Constants {
    pub fn add(&mut self, tree: &Tree) {
        for node in tree
            .nodes()
            .filter(|node| node.is_name() || node.slot() == "key")
        {
            let name = node.string().unwrap_or(node.text());
            if let Some(value) = defined_value(node) {
                let holder = node.declarator().or_parent("field_declaration");
                let fixed = || {
                    (node.role() != Role::Declaration || node.never_changes()) && !is_injected(node)
                };
                let constant = Constant {
                    origin: Origin::of(node),
                    value: Self::default().resolve(value).filter(|_| fixed()),
                    assignable: holder.is(
                        "assignment var_spec pair field_declaration field_definition public_field_definition",
                    ) && !holder.has_modifier("final const readonly"),
                    accessor: accessor(value),
                };

                if constant.value.is_none() && is_object_key(node, value) {
                    self.unresolved.insert(tree.path.clone());
                }
                self.by_name
                    .entry(name.to_owned())
                    .or_default()
                    .push(constant);
            } else if is_computed_member(node) {
                // It may override a constant of a base class.
                let member = Constant {
                    origin: Origin::of(node),
                    value: None,
                    assignable: false,
                    accessor: None,
                };

                self.by_name
                    .entry(name.to_owned())
                    .or_default()
                    .push(member);
            }
        }

        for assignment in tree
            .nodes()
            .filter(|node| node.kind().contains("assignment"))
        {
            let Some(left) = assignment.field("left") else {
                continue;
            };

            // A bare name may be a variable of the Go package, an inherited field, or a field in C#'s `new Gate { Key = key }`.
            let reaches_other_files = tree.language == Language::Go
                || tree.language == Language::Java
                    && assignment
                        .parent_in("expression_statement initializer_expression")
                        .is_some();

            for target in left.descendants().filter(|node| {
                *node == left || node.parent_in("expression_list pattern_list").is_some()
            }) {
                let name = match (target.member(), target.field("index subscript")) {
                    (Some((_, name)), _) => Some(name.text()),
                    (_, Some(index)) => index.string(),
                    _ => (reaches_other_files && target.declaration().is_none())
                        .then(|| target.text()),
                };

                self.assigned
                    .extend(name.map(|name| (tree.language, name.to_owned())));
            }
        }
    }

    /// Resolves the flag objects that needed the constants of all files.
    pub fn resolve_flag_objects(&mut self, sources: &[Source]) {
        let paths = std::mem::take(&mut self.unresolved);
        for tree in sources
            .iter()
            .filter(|source| paths.contains(&source.path))
            .filter_map(|source| source.parse().ok())
        {
            for name in tree
                .nodes()
                .filter(|name| name.role() != Role::Declaration || name.never_changes())
            {
                let value = defined_value(name).filter(|value| is_object_key(name, *value));
                let Some(key) = value.and_then(|value| self.resolve(value)) else {
                    continue;
                };
                let all = self.by_name.get_mut(name.text()).into_iter().flatten();
                if let [only] = all
                    .filter(|constant| constant.origin == Origin::of(name))
                    .collect::<Vec<_>>()
                    .as_mut_slice()
                {
                    only.value = Some(key);
                }
            }
        }
    }

    /// Every constant with a fixed string, as an alias of that string.
    pub fn aliases(&self) -> impl Iterator<Item = Alias> {
        let all = self
            .by_name
            .iter()
            .flat_map(|(name, all)| all.iter().map(move |constant| (name, constant)));
        all.filter_map(|(name, constant)| {
            let key = constant
                .value
                .as_ref()
                .or(constant.accessor.as_ref().map(|(key, _)| key))?;
            // In `{ name: "key" }` the field is no name of the flag.
            let is_field = listed(KEY_FIELDS, name) || name == "type";
            (!is_field && !is_test(&constant.origin.path))
                .then(|| constant.origin.alias(name, key, true))
        })
    }

    pub fn holds_other_string(&self, name: &str, key: &str) -> bool {
        let mut all = self.by_name.get(name).into_iter().flatten();
        all.any(|constant| constant.value.as_ref().is_some_and(|value| value != key))
    }

    pub fn is_assigned(&self, name: Node<'_>) -> bool {
        self.assigned.contains(&(
            name.language(),
            name.string().unwrap_or(name.text()).to_owned(),
        ))
    }

    fn candidates(&self, qualifier: Option<Node<'_>>, name: Node<'_>) -> Vec<&Constant> {
        let all = self
            .by_name
            .get(name.string().unwrap_or_else(|| original_name(name)));
        let all = all.map_or(&[][..], Vec::as_slice);
        let found = best(all, |constant| constant.origin.rank(qualifier, name));

        // The import goes through a path alias or an index file.
        let root = qualifier.map_or(name, |qualifier| {
            qualifier
                .descendants()
                .find(|part| part.is_name())
                .unwrap_or(qualifier)
        });

        if found.is_empty()
            && name.language() == Language::Script
            && let Some((module, _)) = root.declaration().and_then(Node::import)
        {
            let owner = qualifier.map(original_name);
            let namesakes = best(all, |Constant { origin, .. }| {
                usize::from(origin.language == Language::Script && origin.owner.as_deref() == owner)
            });

            let written = name.string().unwrap_or_else(|| original_name(name));
            if namesakes
                .iter()
                .any(|constant| constant.may_come_from(module, written))
            {
                return namesakes;
            }
        }

        found
    }

    /// The package from which a script imports a key's constant, if the import leads to no scanned file.
    pub fn unscanned_package<'t>(&self, key: Node<'t>) -> Option<&'t str> {
        let key = key.unwrapped();
        let (qualifier, name) = match key.member() {
            Some((qualifier, name)) => (Some(qualifier), name),
            None => (None, key),
        };
        if key.language() != Language::Script || !name.is_name() {
            return None;
        }

        let root = key.descendants().find(|part| part.is_name())?;
        let (module, _) = root.declaration()?.import()?;
        let mut all = self.by_name.get(original_name(name)).into_iter().flatten();
        let is_scanned = all.any(|constant| constant.origin.rank(qualifier, name) > 0);
        (is_package(module) && !is_scanned).then_some(module)
    }

    fn lookup(&self, qualifier: Option<Node<'_>>, name: Node<'_>) -> Option<String> {
        let found = self.candidates(qualifier, name);
        let value = &found.first()?.value;
        value.clone().filter(|_| {
            found
                .iter()
                .all(|other| other.value == *value && !(other.assignable && self.is_assigned(name)))
        })
    }

    pub fn accessor(&self, receiver: Node<'_>) -> Option<(String, sdk::Method)> {
        let (package, name) = receiver.member()?;
        let found = self.candidates(Some(package), name);
        let accessor = &found.first()?.accessor;
        accessor
            .clone()
            .filter(|_| found.iter().all(|other| other.accessor == *accessor))
    }

    /// The string that the expression always has.
    pub fn resolve(&self, mut node: Node<'_>) -> Option<String> {
        for _ in 0..MAX_ALIASES {
            node = node.unwrapped();
            if let Some(text) = node.string() {
                return Some(text.to_owned());
            }
            if let Some((qualifier, name)) = node.member() {
                // Fields of data classes have defaults that each instance can replace.
                let instance_field =
                    qualifier.text() == "self" && name.text().contains(char::is_lowercase);
                if let Some(value) = self
                    .lookup(Some(qualifier), name)
                    .filter(|_| !instance_field)
                {
                    return Some(value);
                }
            }

            node = if node.is("subscript subscript_expression") {
                return self.lookup(
                    node.first(),
                    node.field("index subscript")
                        .filter(|index| index.string().is_some())?,
                );
            } else if node.is("identifier") {
                let Some(name) = node.declaration().filter(|name| name.import().is_none()) else {
                    return self
                        .lookup(None, node)
                        .filter(|_| node.declaration().is_none_or(Node::never_changes));
                };

                let field = name.declarator().or_parent("field_declaration");
                let changes = !name.never_changes()
                    || is_injected(name)
                    || !name.is_local()
                        && name.language() != Language::Script
                        && !field.has_modifier("final const")
                        && self.is_assigned(name);

                name.initializer().filter(|_| !changes)?
            } else {
                converted(node).or_else(|| constructed_key(node))?
            };
        }

        None
    }
}

/// The operand of a conversion to a string, as in `Flag.A.value`, `string(key)` or `&key`.
pub fn converted(node: Node<'_>) -> Option<Node<'_>> {
    if let Some(call) = node.call() {
        return match (call.receiver, call.arguments.as_slice()) {
            (Some(receiver), []) if listed(ACCESSORS, call.name.text()) => Some(receiver),
            (None, [argument]) if call.name.text() == "string" => Some(*argument),
            _ => None,
        };
    }
    match node.member() {
        Some((object, name)) => listed(ACCESSORS, name.text()).then_some(object),
        None => node
            .field("value")
            .filter(|_| node.is("reference_expression")),
    }
}
