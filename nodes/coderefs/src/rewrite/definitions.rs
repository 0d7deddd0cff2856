//! Removes the constants and enum members that hold the key, once no file uses them.

use super::edit::Edit;
use super::unused::{delete_declarator, shifts_constants};
use crate::constants::{Origin, defined_value};
use crate::names::Role;
use crate::repository::{Repository, Source};
use crate::syntax::{Language, Node, has_word, listed};

/// Whether any name or string with this text passes the test. A file that does not parse counts if it has the word.
fn occurs(sources: &[Source], language: Language, word: &str, test: impl Fn(Node<'_>) -> bool) -> bool {
    let related = sources.iter().filter(|source| {
        source.language().is_none_or(|other| other == language) && has_word(&source.text, word)
    });
    related.map(Source::parse).any(|tree| match tree {
        Ok(tree) if tree.error_line.is_none() => {
            let quotes = |text: &str| {
                text == word || text.contains(&format!("{{{word}")) || text.ends_with(&format!(".{word}"))
            };
            tree.named(word)
                .chain(
                    tree.nodes()
                        .filter(|node| node.is("string_content string_fragment") && quotes(node.text())),
                )
                .any(&test)
        }
        _ => true,
    })
}

/// An entry of `module.exports = { NAME }` or `export { NAME }`.
fn export_entry(name: Node<'_>) -> Option<Node<'_>> {
    name.parent_in("export_specifier").filter(|entry| entry.only_child().is_some()).or_else(|| {
        let assignment = name.parent_in("object")?.parent_in("assignment_expression")?;
        (assignment.first()?.text() == "module.exports").then_some(name)
    })
}

fn is_used(sources: &[Source], name: Node<'_>) -> bool {
    occurs(sources, name.language(), name.string().unwrap_or(name.text()), |other| {
        let defines = defined_value(other).or_else(|| defined_value(other.parent()?)).is_some()
            || !other.is_name()
                && other.parent().and_then(Node::previous).is_some_and(|key| key.text() == name.text());
        !defines
            && if other.tree.path == name.tree.path {
                export_entry(other).is_none()
            } else {
                other.declaration().is_none_or(|found| found.initializer().is_none())
            }
    })
}

/// Whether code can reach a member without naming it, as in `Object.values(Flags)` or `Flag.values()`.
fn is_enumerated(sources: &[Source], name: Node<'_>) -> bool {
    let language = name.language();
    if name.parent_in("enum_constant").is_some()
        && ["values", "ordinal"].iter().any(|method| name.tree.named(method).next().is_some())
    {
        return true;
    }
    let Some(owner) = Origin::of(name).owner else { return false };
    occurs(sources, language, &owner, |other| {
        let other = other
            .parent()
            .filter(|parent| parent.member().is_some_and(|(_, last)| last == other))
            .unwrap_or(other);
        let Some(parent) = other.parent() else { return false };
        if let Some(member) = parent
            .field("property attribute field name")
            .filter(|_| parent.first() == Some(other) && other.slot() != "name")
            && !other.is("type_identifier")
        {
            return listed("values valueOf items keys get __members__ __dict__", member.text());
        }
        parent.is("class_literal")
            || other.role() == Role::Read
                && !other.is("type_identifier string_fragment string_content")
                && other
                    .enclosing_import()
                    .or(other.enclosing("type type_query"))
                    .or(export_entry(other))
                    .is_none()
                && parent.field("index subscript").and_then(Node::string).is_none()
    })
}

fn deletion(name: Node<'_>) -> Option<Edit> {
    let declarator = name.declarator();
    match declarator.kind() {
        "pair" | "enum_assignment" | "enum_constant" => Some(Edit::delete_element(declarator)),
        "public_field_definition" | "field_definition" => {
            let semicolon = name.tree.rest_of_line(declarator.end()).starts_with(';');
            Some(Edit::erase(name.tree, declarator.start()..declarator.end() + usize::from(semicolon)))
        }
        "member_expression" => delete_declarator(declarator.parent()?).ok(),
        // A Rust variant is also declared and matched elsewhere.
        "scoped_identifier" => None,
        _ if shifts_constants(declarator) || declarator.parent_in("assignment").is_some() => None,
        _ => Some(
            delete_declarator(declarator)
                .ok()?
                .and(name.uses().filter_map(export_entry).map(Edit::delete_element).collect()),
        ),
    }
}

pub fn remove_definitions(original: &Repository, sources: &mut [Source], key: &str) {
    if original.single_file {
        return;
    }
    let without_one = |sources: &[Source], position: usize| {
        let source =
            sources.get(position).filter(|source| source.read_only.is_none() && source.text.contains(key))?;
        let tree = source.parse().ok().filter(|tree| tree.error_line.is_none())?;
        let names = tree.nodes().filter(|name| defined_value(*name).and_then(Node::string) == Some(key));
        let mut unused = names.filter(|name| {
            !is_used(sources, *name) && is_used(&original.sources, *name) && !is_enumerated(sources, *name)
        });
        unused.find_map(|name| deletion(name)?.apply(&tree).ok())
    };
    for position in 0..sources.len() {
        while let Some(tree) = without_one(sources, position)
            && let Some(source) = sources.get_mut(position)
        {
            source.text = tree.text;
        }
    }
}
