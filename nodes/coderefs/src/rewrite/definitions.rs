//! Removes the constants and enum members that hold the key, once no file uses them.

use super::Rewriter;
use super::edit::Edit;
use super::unused::{delete_declarator, shifts_constants};
use crate::constants::{Origin, defined_value, is_object_key};
use crate::names::Role;
use crate::repository::{Source, is_document};
use crate::sdk::FLAG_WORDS;
use crate::spelling::is_distinctive;
use crate::syntax::{CLASSES, Language, Node, contains_any, has_word, listed};

/// Whether any name or string with this text passes the test. Where there is no tree, `in_text` judges an offset.
fn occurs(
    sources: &[Source],
    language: Language,
    word: &str,
    in_text: impl Fn(&Source, usize) -> bool,
    test: impl Fn(Node<'_>) -> bool,
) -> bool {
    let mut related = sources.iter().filter(|source| {
        source.language().is_none_or(|other| other == language)
            && !is_document(&source.path)
            && has_word(&source.text, word)
    });

    related.any(|source| match source.parse() {
        Ok(tree) if tree.error_line.is_none() && !tree.template_uses(word) => {
            let quotes = |text: &str| {
                text == word
                    || text.contains(&format!("{{{word}"))
                    || text.ends_with(&format!(".{word}"))
            };

            let strings = tree.nodes().filter(|node| {
                node.is("string_content string_fragment string_literal_content")
                    && quotes(node.text())
            });

            tree.named(word).chain(strings).any(&test)
        }
        _ => source
            .text
            .match_indices(word)
            .any(|(at, _)| in_text(source, at)),
    })
}

/// An entry of `module.exports = { NAME }` or `export { NAME }`.
pub fn export_entry(name: Node<'_>) -> Option<Node<'_>> {
    name.parent_in("export_specifier")
        .filter(|entry| entry.only_child().is_some())
        .or_else(|| {
            let assignment = name
                .parent_in("object")?
                .parent_in("assignment_expression")?;
            (assignment.first()?.text() == "module.exports").then_some(name)
        })
}

fn is_used(sources: &[Source], name: Node<'_>, key: &str) -> bool {
    let text = name.string().unwrap_or(name.text());
    let alias = Origin::of(name).alias(text, key, true);
    let is_meant = |source: &Source, at: usize| {
        !is_distinctive(text)
            || source
                .text
                .get(..at)
                .is_none_or(|before| alias.is_meant(&source.path, &source.text, before))
    };

    occurs(sources, name.language(), text, is_meant, |other| {
        // The definition itself, in which the key may be spelled like the name.
        let declarator = other.ancestors().take(4).find_map(|outer| {
            outer
                .children()
                .find(|child| child.text() == name.text() && defined_value(*child).is_some())
        });

        let defines = defined_value(other).is_some()
            || !other.is_name() && text == key && declarator.is_some();

        // Types, namespaces and components often share a constant's name, but only the constant follows its owner.
        let before = other
            .tree
            .slice(other.tree.line_start(other.start())..other.start());
        let is_namesake = (other.is_name()
            || !before.trim_end_matches(['"', '\'']).ends_with('[') && other.text() == text)
            && (name.language() == Language::Script
                || [".cs", ".go"]
                    .iter()
                    .any(|end| name.tree.path.ends_with(end)))
            && is_distinctive(text)
            && !alias.is_meant(&other.tree.path, &other.tree.text, before)
            && !other.tree.text.contains("\t. \"")
            && before.trim() != "."
            && alias
                .owner
                .as_ref()
                .is_none_or(|owner| !other.tree.text.contains(&format!(": {owner}")));

        !defines
            && !is_namesake
            && if other.tree.path == name.tree.path {
                export_entry(other).is_none()
            } else {
                other
                    .declaration()
                    .is_none_or(|found| found.initializer().is_none() || found.import().is_some())
            }
    })
}

/// Whether code goes through all exports of a name's module, as in `Object.entries(flags)`.
pub fn is_module_enumerated(sources: &[Source], name: Node<'_>) -> bool {
    let origin = Origin::of(name);
    let candidates = sources.iter().filter(|source| {
        source.language() == Some(Language::Script) && source.text.contains("Object.")
    });
    name.language() == Language::Script
        && candidates
            .filter_map(|source| source.parse().ok())
            .any(|tree| {
                let calls = tree.nodes().filter_map(Node::call).filter(|call| {
                    call.receiver
                        .is_some_and(|receiver| receiver.text() == "Object")
                });

                let mut imports = calls.filter_map(|call| {
                    call.arguments
                        .first()?
                        .declaration()
                        .filter(|declaration| declaration.parent_in("import_specifier").is_none())?
                        .import()
                });

                imports.any(|(module, _)| origin.fit(module, &tree) > 1)
            })
}

/// Whether code can reach a member without naming it, as in `Object.values(Flags)` or `Flag.values()`.
/// Code that goes through all flags to load or list them does not need one that nothing reads.
fn is_enumerated(sources: &[Source], name: Node<'_>, is_unread_flag: bool) -> bool {
    let language = name.language();
    if name.parent_in("enum_constant").is_some()
        && ["values", "ordinal"]
            .iter()
            .skip(usize::from(is_unread_flag))
            .any(|method| name.tree.named(method).next().is_some())
    {
        return true;
    }

    let Some(owner) = Origin::of(name).owner else {
        return is_module_enumerated(sources, name);
    };
    let is_whole = |source: &Source, at: usize| {
        source.is_code()
            && source
                .text
                .get(at + owner.len()..)
                .is_some_and(|rest| !rest.starts_with('.'))
    };

    occurs(sources, language, &owner, is_whole, |other| {
        let other = other
            .parent()
            .filter(|parent| parent.member().is_some_and(|(_, last)| last == other))
            .unwrap_or(other);

        let Some(parent) = other.parent() else {
            return false;
        };
        let line = other
            .tree
            .rest_of_line(other.tree.line_start(other.start()))
            .replace(&owner, "");

        let is_inside = other
            .enclosing(CLASSES)
            .and_then(|class| class.field("name"))
            .is_some_and(|class_name| class_name.text() == owner);

        if is_unread_flag
            && (is_inside
                || contains_any(&line, FLAG_WORDS)
                || contains_any(&other.tree.path, "flag toggle"))
        {
            return false;
        }

        if let Some(member) = parent
            .field("property attribute field name")
            .filter(|_| parent.first() == Some(other) && other.slot() != "name")
            && !other.is("type_identifier")
        {
            return listed(
                "values valueOf items keys get __members__ __dict__",
                member.text(),
            );
        }

        parent.is("class_literal")
            || other.role() == Role::Read
                && !other.is("type_identifier string_fragment string_content")
                && other
                    .enclosing_import()
                    .or(other.enclosing("type type_query"))
                    .or(export_entry(other))
                    .is_none()
                && parent
                    .field("index subscript")
                    .and_then(Node::string)
                    .is_none()
    })
}

fn deletion(name: Node<'_>) -> Option<Edit> {
    let declarator = name.declarator();
    match declarator.kind() {
        "pair" | "enum_assignment" | "enum_constant" => Some(Edit::delete_element(declarator)),
        "public_field_definition" | "field_definition" => {
            let semicolon = name.tree.rest_of_line(declarator.end()).starts_with(';');
            Some(Edit::erase(
                name.tree,
                declarator.start()..declarator.end() + usize::from(semicolon),
            ))
        }
        "member_expression" => delete_declarator(declarator.parent()?).ok(),
        // A Rust variant is also declared and matched elsewhere.
        "scoped_identifier" => None,
        _ if shifts_constants(declarator) || declarator.parent_in("assignment").is_some() => None,
        _ => Some(
            delete_declarator(declarator).ok()?.and(
                name.uses()
                    .filter_map(export_entry)
                    .map(Edit::delete_element)
                    .collect(),
            ),
        ),
    }
}

impl Rewriter<'_> {
    /// `is_last_use`: nothing else reads the flag, so a list of all flags may lose it too.
    pub fn remove_definitions(&self, sources: &mut [Source], is_last_use: bool) {
        let key = self.key;
        let original = &self.repository.sources;
        let paths: Vec<_> = self
            .index
            .constants
            .aliases()
            .filter(|alias| alias.key == key)
            .map(|alias| alias.path)
            .collect();

        let without_one = |sources: &[Source], position: usize| {
            let tree = sources
                .get(position)
                .filter(|source| source.text.contains(key) || paths.contains(&source.path))?
                .editable()?;

            let defines = |name: Node<'_>, value: Node<'_>| {
                value.string() == Some(key)
                    || is_object_key(name, value)
                        && self.index.constants.resolve(value).as_deref() == Some(key)
            };

            let names = tree
                .nodes()
                .filter(|name| defined_value(*name).is_some_and(|value| defines(*name, value)));
            let mut unused = names.filter(|name| {
                let is_in_flag_list = is_last_use
                    && Origin::of(*name)
                        .owner
                        .is_some_and(|owner| contains_any(&owner, FLAG_WORDS));

                let is_field = listed(
                    crate::aliases::KEY_FIELDS,
                    name.string().unwrap_or(name.text()),
                );

                !is_field
                    && !is_used(sources, *name, key)
                    && (is_in_flag_list || is_used(original, *name, key))
                    && !is_enumerated(sources, *name, is_in_flag_list)
            });

            unused.find_map(|name| self.delete(deletion(name)?, &tree))
        };

        // A flag object may hold the last use of a constant in an earlier file.
        for position in (0..sources.len()).chain(0..sources.len()) {
            while let Some(tree) = without_one(sources, position)
                && let Some(source) = sources.get_mut(position)
            {
                source.text = tree.text;
            }
        }
    }
}
