//! Removes the statements, variables and imports that the rewrite left unreachable or unused.

use std::collections::BTreeSet;

use super::branches::delete_unreachable;
use super::calls::{go_targets, operand_effects};
use super::edit::{Edit, new_line};
use super::flow::{terminates, unreachable_after};
use super::value::Value;
use super::{Rewriter, Rule, unsure};
use crate::constants::original_name;
use crate::effects::is_pure;
use crate::names::Role;
use crate::repository::{Source, is_test, is_typescript};
use crate::sdk::FLAG_WORDS;
use crate::spelling::normalized;
use crate::syntax::{
    AWAITS, FUNCTIONS, Language, Node, STATEMENT_LISTS, STRINGS, Tree, contains_any, has_word,
    listed,
};
use crate::wrappers::is_harmless_decorator;

/// What was dead before the rewrite, and therefore stays.
pub struct Baseline(BTreeSet<String>);

impl Baseline {
    pub fn of(tree: &Tree) -> Self {
        Self(dead_code(tree).map(identity).collect())
    }
}

/// Identifies a node across edits by its text and the functions around it.
fn identity(node: Node<'_>) -> String {
    let functions = node
        .ancestors()
        .filter(|outer| outer.is(FUNCTIONS))
        .filter_map(|function| function.field("name"));
    functions
        .chain([node])
        .map(Node::text)
        .collect::<Vec<_>>()
        .join(" ")
}

/// Statements followed by unreachable code, unused declarations and unused Go imports.
fn dead_code(tree: &Tree) -> impl Iterator<Item = Node<'_>> {
    let exits = tree.nodes().filter(|node| {
        terminates(*node)
            && node.parent_in(STATEMENT_LISTS).is_some()
            && unreachable_after(*node).next().is_some()
    });
    let names = tree
        .declarations()
        .filter(|name| !name.is("package_identifier") && is_unused(*name));
    exits.chain(names).chain(unused_go_imports(tree))
}

pub fn edits<'a>(
    rewriter: &'a Rewriter<'_>,
    tree: &'a Tree,
    baseline: &'a Baseline,
) -> impl Iterator<Item = Result<Edit, String>> {
    std::iter::once(tree)
        .flat_map(dead_code)
        .filter(|node| !baseline.0.contains(&identity(*node)))
        .filter_map(|node| {
            if node.is("import_spec")
                && let Some(path) = node.field("path")
                && go_package_registers(rewriter, path)
            {
                Some(Ok(Edit::replace(node, format!("_ {}", path.text()))))
            } else if node.is("import_spec") {
                Some(delete_declarator(node))
            } else if !node.is_name() {
                delete_unreachable(node)
            } else if node.import().is_some() {
                import(rewriter, node)
            } else {
                variable(rewriter, node)
            }
        })
}

fn is_unused(name: Node<'_>) -> bool {
    if name.text() == "_" || name.declaration() != Some(name) {
        return false;
    }
    if !name.is_local() && name.tree.template_uses(name.text()) {
        return false;
    }
    let scope = name.scope();
    if name.language() == Language::Go && name.is_local() {
        return !name.uses().any(|other| {
            other.role() == Role::Read || other.parent_in("unary_expression").is_some()
        });
    }

    let is_member = !name.is_local() && name.language() != Language::Script;
    let may_refer = |other: Node<'_>| {
        other != name
            && scope.contains(other)
            && if other.role() == Role::Other {
                is_member
                    && (other.enclosing_import().is_none() || name.language() == Language::Rust)
            } else {
                !name.is_local() || other.declaration() == Some(name)
            }
    };

    // Format strings, `__all__`, quoted annotations and reflection use a name without an identifier.
    let in_string = |node: Node<'_>| {
        node.is(STRINGS)
            && match name.language() {
                Language::Rust => node.text().contains('{') && has_word(node.text(), name.text()),
                Language::Python => {
                    !name.is_local()
                        && (node.string() == Some(name.text())
                            || node.enclosing("type").is_some()
                                && has_word(node.text(), name.text()))
                }
                _ => false,
            }
    };

    !name.tree.named(name.text()).any(may_refer)
        && !scope.descendants().any(in_string)
        && !["locals", "eval"]
            .iter()
            .flat_map(|function| name.tree.named(function))
            .any(|call| call.slot() == "function" && scope.contains(call))
}

impl Rewriter<'_> {
    pub(super) fn is_named_after_flag(&self, name: &str) -> bool {
        contains_any(name, FLAG_WORDS) || normalized(name).contains(&normalized(self.key))
    }

    /// Whether an imported name is a getter or constant of the flag.
    fn stands_for_flag(&self, name: Node<'_>) -> bool {
        self.index
            .getters()
            .any(|getter| getter.key == self.key && getter.name == original_name(name))
            || self.index.constants.resolve(name).as_deref() == Some(self.key)
    }

    pub fn delete_unused_imports(&self, source: &mut Source) {
        self.edit_repeatedly(source, |tree| {
            let imported = tree
                .declarations()
                .filter(|name| name.import().is_some() && self.stands_for_flag(*name));
            imported
                .filter(|name| is_unused(*name))
                .filter_map(|name| import(self, name)?.ok())
                .collect()
        });
    }

    /// The other files in the same language.
    pub(super) fn others(&self, tree: &Tree) -> impl Iterator<Item = &Source> {
        self.sources
            .iter()
            .filter(|source| source.path != tree.path && source.language() == Some(tree.language))
    }
}

/// Deletes one declarator, with its statement if it is the only one.
pub fn delete_declarator(declarator: Node<'_>) -> Result<Edit, String> {
    let mut statement = declarator;
    while let Some(parent) = statement.parent_in("lexical_declaration variable_declaration local_variable_declaration \
        field_declaration constant_declaration expression_statement export_statement var_declaration var_spec_list \
        const_declaration import_spec_list import_declaration")
    {
        if parent.children().any(|other| other != statement && other.kind() == statement.kind()) {
            if parent.token(",").is_some() {
                return Ok(Edit::delete_element(statement));
            }
            break;
        }
        statement = parent;
    }
    Edit::delete(statement, statement)
}

/// Deleting a Go constant changes the following ones if they count with `iota` or repeat its value.
pub fn shifts_constants(declarator: Node<'_>) -> bool {
    declarator.is("const_spec")
        && declarator
            .following()
            .any(|next| next.field("value").is_none() || has_word(next.text(), "iota"))
}

fn variable(rewriter: &Rewriter<'_>, name: Node<'_>) -> Rule {
    let declarator = name.declarator();
    let value = name.initializer();
    if !name.is_local() {
        let statement = declarator.parent()?;
        let private = statement.has_modifier("private")
            || name.language() == Language::Script
                && name
                    .scope()
                    .token("import_statement export_statement")
                    .is_some();

        let shared = || {
            rewriter.repository.single_file
                || rewriter
                    .others(name.tree)
                    .any(|source| has_word(&source.text, name.text()))
        };

        let exported =
            statement.parent_in("export_statement").is_some() || statement.has_modifier("public");
        let of_flag = Value::of_placeholder(value?).is_some()
            || rewriter.index.constants.resolve(value?).as_deref() == Some(rewriter.key);

        // A framework reads a settings module by name.
        let is_setting = contains_any(&name.tree.path, "setting conf")
            && name.language() == Language::Python
            && !rewriter.is_named_after_flag(name.text());
        if exported
            || is_setting
            || !(private && name.language() == Language::Script
                || of_flag && (private || name.scope().id == 0 && !shared()))
        {
            return None;
        }
    }

    let prepares = |value: Node<'_>| {
        let is_about_flags =
            contains_any(name.text(), FLAG_WORDS) || contains_any(value.text(), "context ldclient");
        is_about_flags && operand_effects(rewriter, value).is_empty()
    };

    // A Rust variable may own a guard that was moved into it, and Python code relies on `KeyError`.
    let droppable = |value: Node<'_>| {
        (is_pure(value)
            || prepares(value)
            || rewriter.index.constants.resolve(value).as_deref() == Some(rewriter.key))
            && !value.is("subscript")
            && !(name.language() == Language::Rust && value.declaration().is_some())
    };

    let entry = name.or_parent("pair_pattern");
    if let Some(pattern) = entry.parent_in("object_pattern").filter(|object_pattern| {
        object_pattern.slot() == "name" && object_pattern.token("rest_pattern").is_none()
    }) {
        return match pattern.only_child() {
            None => Some(Ok(Edit::delete_element(entry))),
            Some(_) if droppable(declarator.field("value")?) => Some(delete_declarator(declarator)),
            Some(_) => only_initializer(declarator),
        };
    }

    let removable = value.map_or(
        declarator.is("var_spec")
            && declarator.children().count() == 2
            && declarator.field("value").is_none(),
        droppable,
    );

    if removable
        && name.uses().next().is_none()
        && !shifts_constants(declarator)
        && declarator.parent_in("assignment for_clause").is_none()
    {
        if declarator.slot() == "initializer" {
            return Some(Ok(Edit::range(
                declarator.start()..declarator.following().next()?.start(),
                "",
            )));
        }

        return Some(delete_declarator(declarator));
    }

    match name.language() {
        _ if !name.is_local() => None,
        Language::Go => go_variable(name),
        _ => value.and_then(|_| only_initializer(declarator)),
    }
}

/// TypeScript may be set to reject an unused variable, so only the call that initializes it stays.
fn only_initializer(declarator: Node<'_>) -> Rule {
    let statement = declarator
        .parent_in("lexical_declaration")
        .filter(|declaration| declaration.only_child().is_some())?;
    let value = declarator
        .field("value")
        .filter(|_| is_typescript(&declarator.tree.path))?;
    let call = value
        .first()
        .filter(|_| value.is(AWAITS))
        .unwrap_or(value)
        .call();
    (call.is_some()
        && statement.parent_in(STATEMENT_LISTS).is_some()
        && !value.text().starts_with(['{', '(']))
    .then(|| Ok(Edit::range(statement.start()..value.start(), "")))
}

/// The TypeScript names that lost their last use and could not be deleted, such as parameters.
pub fn left_unused<'t>(before: &Tree, after: &'t Tree) -> Vec<Node<'t>> {
    if !is_typescript(&after.path) || before.text == after.text {
        return Vec::new();
    }
    let baseline = Baseline::of(before);
    let names = after
        .declarations()
        .filter(|name| name.is_inner() && !name.text().starts_with('_') && is_unused(*name));
    names
        .filter(|name| !baseline.0.contains(&identity(*name)))
        .collect()
}

/// Go rejects an unused variable, so one whose initializer must still run is discarded explicitly.
fn go_variable(name: Node<'_>) -> Rule {
    let declarator = name.declarator();
    if !declarator
        .is("short_var_declaration var_spec range_clause receive_statement type_switch_statement")
    {
        return None;
    }

    if name.uses().next().is_none() && !declarator.is("type_switch_statement") {
        let declares_more = go_targets(declarator).into_iter().any(|other| {
            other != name && other.text() != "_" && other.declaration() == Some(other)
        });
        let operator = declarator
            .token(":=")
            .filter(|_| !declares_more)
            .map(|token| Edit::replace(token, "="));

        return Some(Ok(
            Edit::replace(name, "_").and(operator.unwrap_or_default())
        ));
    }

    let statement = declarator
        .or_parent("var_spec_list")
        .or_parent("var_declaration");
    if statement.parent_in("statement_list").is_none() || statement.is("type_switch_statement") {
        return unsure(format!(
            "`{}` would be unused, which Go rejects",
            name.text()
        ));
    }

    Some(Ok(Edit::range(
        statement.end()..statement.end(),
        format!("{}_ = {}", new_line(statement), name.text()),
    )))
}

/// Whether an import can matter although the file does not name it.
fn is_used_implicitly(rewriter: &Rewriter<'_>, name: Node<'_>) -> bool {
    let tree = name.tree;
    let text = name.text();
    let mut others = rewriter
        .others(tree)
        .filter(|source| has_word(&source.text, text));
    match tree.language {
        Language::Script => listed("React h jsx", text),
        Language::Python => {
            let module = tree
                .path
                .trim_end_matches(".py")
                .rsplit('/')
                .next()
                .unwrap_or_default();

            let imports_it = |source: &Source| {
                source.parse().is_ok_and(|other| {
                    other
                        .named(text)
                        .filter_map(Node::import)
                        .any(|(from, _)| from.ends_with(module))
                })
            };

            module == "__init__"
                || name.enclosing("try_statement").is_some()
                || others
                    .filter(|source| source.text.contains(module))
                    .any(|source| {
                        source.text.contains(&format!("{module}.{text}"))
                            || source.text.contains(&format!("{module} import *"))
                            || ['"', '\''].iter().any(|quote| {
                                source
                                    .text
                                    .contains(&format!("{module}, {quote}{text}{quote}"))
                            })
                            || source.text.contains("patch.object")
                                && source.text.contains(&format!("{text}\""))
                            || imports_it(source)
                    })
        }
        Language::Rust => {
            let is_type = || {
                listed(
                    "EvaluationContext Duration Instant HashMap HashSet BTreeMap Arc",
                    text,
                ) || rewriter.repository.sources.iter().any(|source| {
                    ["struct", "enum"]
                        .iter()
                        .any(|kind| source.text.contains(&format!("{kind} {text} ")))
                })
            };

            let may_be_trait = text.starts_with(char::is_uppercase)
                && text.contains(char::is_lowercase)
                && !is_type();
            may_be_trait
                || others.any(|source| {
                    source.text.contains("\nuse super::") || source.text.starts_with("use super::")
                })
        }
        Language::Java | Language::Go => false,
    }
}

/// Whether importing a module of this repository runs statements other than declarations.
fn runs_on_import(rewriter: &Rewriter<'_>, name: Node<'_>) -> bool {
    let Some((module, original)) = name.import() else {
        return false;
    };
    let is_module = |source: &&Source| {
        let origin = crate::constants::Origin {
            path: source.path.clone(),
            language: name.language(),
            owner: None,
        };

        let stem = source
            .path
            .trim_end_matches(".py")
            .trim_end_matches("/__init__")
            .rsplit('/')
            .next();

        let is_python = name.language() == Language::Python;
        origin.fit(module, name.tree) > 1 && (!is_python || stem == module.rsplit('.').next())
            || is_python && stem == Some(original)
    };

    rewriter
        .others(name.tree)
        .filter(|source| !is_test(&source.path))
        .filter(is_module)
        .filter_map(|source| source.parse().ok())
        .any(|tree| {
            let mut statements = tree
                .node(0)
                .into_iter()
                .flat_map(Node::children)
                .filter(|node| node.is("expression_statement"))
                .filter_map(Node::first);

            // A decorator may register what it decorates, as a route or a signal handler.
            let registers = |node: Node<'_>| {
                node.is("decorator")
                    && node
                        .enclosing("function_definition statement_block")
                        .is_none()
                    && !is_harmless_decorator(node)
            };

            // A module of flags runs statements to set up its own client.
            !rewriter.stands_for_flag(name)
                && !contains_any(module, "flag toggle")
                && statements.any(|node| node.call().is_some() || node.is("await_expression"))
                || tree.nodes().any(registers)
        })
}

fn import(rewriter: &Rewriter<'_>, name: Node<'_>) -> Rule {
    let statement = name.enclosing_import().unwrap_or(name.declarator());
    if is_used_implicitly(rewriter, name)
        || statement.token("visibility_modifier").is_some()
        || statement.enclosing("export_statement").is_some()
    {
        return None;
    }

    let binds_more = |node: Node<'_>| {
        node.descendants().any(|other| {
            other != name
                && (other.is("self use_wildcard")
                    || other.is_name() && other.role() == Role::Declaration)
        })
    };

    if binds_more(statement) {
        let element = name
            .ancestors()
            .take_while(|outer| !binds_more(*outer))
            .last()
            .unwrap_or(name);

        return element
            .parent()?
            .token("rest_pattern")
            .is_none()
            .then(|| Ok(Edit::delete_element(element)));
    }

    if matches!(name.language(), Language::Script | Language::Python)
        && runs_on_import(rewriter, name)
    {
        return Some(Ok(Edit::range(
            statement
                .token("import_clause")
                .filter(|_| statement.token("type").is_none())?
                .start()..statement.field("source")?.start(),
            "",
        )));
    }

    delete_declarator(statement).ok().map(Ok)
}

/// Whether importing a Go package registers something: a decoder, a driver, a handler, or whatever its `init` does.
fn go_package_registers(rewriter: &Rewriter<'_>, path: Node<'_>) -> bool {
    const ENDINGS: &str = "lib/pq go-sql-driver/mysql go-sqlite3 modernc.org/sqlite pgx/stdlib pgx/v4/stdlib \
        pgx/v5/stdlib go-mssqldb clickhouse-go/v2 gosnowflake net/http/pprof expvar grpc/encoding/gzip";
    let package = path.string().unwrap_or_default();
    let is_in = |folder: &str| {
        package
            .strip_suffix(folder)
            .is_some_and(|module| module.is_empty() || module.ends_with('/'))
    };

    // A folder named `errors` is not the standard package, and a module may start below the repository's root.
    let is_own = |source: &Source| {
        let folder = source.path.rsplit('/').nth(1);
        package.contains('/') && folder.is_some_and(is_in)
    };

    package.starts_with("image/")
        || ENDINGS.split_ascii_whitespace().any(is_in)
        || rewriter.others(path.tree).any(|source| {
            is_own(source)
                && !is_test(&source.path)
                && !contains_any(package, FLAG_WORDS)
                && source.text.contains("\nfunc init()")
        })
}

/// The name of an imported Go package, by convention.
fn go_package(import: Node<'_>) -> Option<&str> {
    if let Some(name) = import.field("name") {
        return name.is("package_identifier").then(|| name.text());
    }
    let is_version = |part: &str| {
        part.strip_prefix('v')
            .is_some_and(|number| number.parse::<u32>().is_ok())
    };
    let last = import
        .field("path")?
        .string()?
        .rsplit('/')
        .find(|part| !is_version(part))?;
    last.trim_start_matches("go-").split(['.', '-']).next()
}

fn go_qualifiers(tree: &Tree) -> BTreeSet<&str> {
    let operands = tree
        .nodes()
        .filter(|node| node.is("selector_expression qualified_type"))
        .filter_map(Node::first);
    operands
        .filter(|name| {
            name.is("package_identifier")
                || name.is_name()
                    && name
                        .declaration()
                        .is_none_or(|found| found.import().is_some())
        })
        .map(Node::text)
        .collect()
}

fn unused_go_imports(tree: &Tree) -> impl Iterator<Item = Node<'_>> {
    let used = go_qualifiers(tree);
    tree.nodes().filter(move |node| {
        node.is("import_spec") && go_package(*node).is_some_and(|name| !used.contains(name))
    })
}

/// Fails if a package whose name does not follow from its path may have lost its last use.
pub fn check_go_imports(before: &Tree, after: &Tree) -> Result<(), String> {
    let Some(import) = unused_go_imports(after).next() else {
        return Ok(());
    };
    let known: Vec<_> = before
        .nodes()
        .filter(|node| node.is("import_spec"))
        .filter_map(go_package)
        .collect();
    match go_qualifiers(before)
        .difference(&go_qualifiers(after))
        .find(|name| !known.contains(name))
    {
        Some(name) => Err(format!(
            "cannot tell whether `{name}` is the import {}; give that import a name",
            import.text()
        )),
        None => Ok(()),
    }
}
