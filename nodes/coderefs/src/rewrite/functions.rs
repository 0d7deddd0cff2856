//! Deletes getters and private functions that lost their last caller, and lists public ones.

use std::collections::BTreeSet;

use super::Rewriter;
use super::definitions::{export_entry, is_module_enumerated};
use super::edit::Edit;
use super::unused::delete_declarator;
use crate::aliases::Alias;
use crate::repository::{Note, Source, is_document, is_test};
use crate::sdk::FLAG_WORDS;
use crate::spelling::is_distinctive;
use crate::syntax::{FUNCTIONS, Language, Node, Tree, contains_any, has_word, words};
use crate::wrappers::{function_name, is_harmless_decorator};

/// Each deletion can leave further functions unused.
const MAX_ROUNDS: usize = 8;

/// The function or variable that a name declares outside other functions.
fn definition(name: Node<'_>) -> Option<Node<'_>> {
    let holder = name.parent()?;
    let is_function = holder.is(FUNCTIONS) && function_name(holder) == Some(name);
    (holder.enclosing(FUNCTIONS).is_none() && (is_function || name.initializer().is_some()))
        .then_some(holder)
}

/// Whether a base class may call a method, as libraries do with `_run` or `_flush`.
fn may_be_hook(name: Node<'_>) -> bool {
    if name.language() == Language::Script {
        return name.text().starts_with('_')
            && name
                .enclosing("class_body")
                .and_then(Node::parent)
                .and_then(|class| class.token("class_heritage"))
                .is_some_and(|heritage| has_word(heritage.text(), "extends"));
    }

    !name.text().starts_with("__")
        && name
            .enclosing("class_definition")
            .and_then(|class| class.field("superclasses"))
            .is_some_and(|bases| bases.children().any(|base| base.text() != "object"))
}

fn is_private(name: Node<'_>, definition: Node<'_>) -> bool {
    match name.language() {
        Language::Go => name.text().starts_with(char::is_lowercase),
        Language::Python => {
            name.text().starts_with('_') && !name.text().ends_with("__") && !may_be_hook(name)
        }
        Language::Java => definition.has_modifier("private"),
        Language::Rust => {
            definition.token("visibility_modifier").is_none()
                && definition
                    .enclosing("impl_item trait_item")
                    .is_none_or(|outer| outer.is("impl_item") && outer.field("trait").is_none())
        }
        Language::Script if definition.parent_in("class_body").is_some() => {
            name.text().starts_with('#')
                || definition
                    .token("accessibility_modifier")
                    .is_some_and(|modifier| modifier.text() == "private" && !may_be_hook(name))
        }
        Language::Script => {
            // The top-level names of a classic script are global.
            let is_module = name
                .tree
                .nodes()
                .any(|node| node.is("import_statement export_statement"))
                || name
                    .tree
                    .named("require")
                    .chain(name.tree.named("module"))
                    .next()
                    .is_some();

            is_module
                && definition.enclosing("export_statement object").is_none()
                && name
                    .tree
                    .named(name.text())
                    .all(|occurrence| export_entry(occurrence).is_none())
        }
    }
}

/// The only definition of a name, if nothing else in the file uses the name.
fn unused_definition<'t>(tree: &'t Tree, word: &str) -> Option<(Node<'t>, Node<'t>)> {
    let (name, definition) = tree
        .named(word)
        .find_map(|name| Some((name, definition(name)?)))?;
    let is_own = |other: Node<'_>| {
        definition.contains(other)
            || export_entry(other).is_some()
            || other.parent_in("export_statement").is_some()
    };
    let in_string = |node: Node<'_>| {
        node.string().is_some_and(|text| has_word(text, word)) && !definition.contains(node)
    };
    (tree.named(word).all(is_own) && !tree.nodes().any(in_string) && !tree.template_uses(word))
        .then_some((name, definition))
}

fn deletion(name: Node<'_>, definition: Node<'_>) -> Option<Edit> {
    let is_reached_otherwise = definition
        .decorators()
        .any(|decorator| !is_harmless_decorator(decorator))
        || definition.has_modifier("override")
        || definition.parent_in("block class_body").is_some()
            && ["getattr(self", "this[", "getDeclaredMethod"]
                .iter()
                .any(|call| name.tree.text.contains(call))
        || name.language() == Language::Python
            && name.text().starts_with('_')
            && name.tree.text.contains("globals()")
        || name
            .tree
            .named(name.text())
            .any(|other| other.parent_in("export_statement").is_some())
        || definition
            .parent_in("export_statement")
            .is_some_and(|export| export.token("default").is_some());

    let edit = match definition.kind() {
        _ if is_reached_otherwise => return None,
        "pair" => Edit::delete_element(definition),
        "variable_declarator" | "assignment" | "var_spec" => delete_declarator(definition).ok()?,
        _ => Edit::delete_member(definition).ok()?,
    };

    Some(
        edit.and(
            name.tree
                .named(name.text())
                .filter_map(export_entry)
                .map(Edit::delete_element)
                .collect(),
        ),
    )
}

/// The position of the only file that has the word, not counting documents and those that `ignores` accepts.
fn only_file_with(sources: &[Source], word: &str, ignores: fn(&str) -> bool) -> Option<usize> {
    let has = |source: &Source| {
        !is_document(&source.path) && !ignores(&source.path) && has_word(&source.text, word)
    };
    let mut files = sources.iter().enumerate().filter(|(_, source)| has(source));
    files
        .next()
        .filter(|_| files.next().is_none())
        .map(|(position, _)| position)
}

impl Rewriter<'_> {
    /// Deletes the definition of a name that is used nowhere else.
    fn delete_if_unused(
        &self,
        sources: &mut [Source],
        word: &str,
        private_only: bool,
    ) -> Option<()> {
        let position = only_file_with(sources, word, |_| false)?;
        let tree = sources.get(position)?.editable()?;
        let (name, definition) = unused_definition(&tree, word)?;
        let edit =
            deletion(name, definition).filter(|_| !private_only || is_private(name, definition))?;
        if !is_private(name, definition) && is_module_enumerated(sources, name) {
            return None;
        }
        sources.get_mut(position)?.text = self.delete(edit, &tree)?.text;
        Some(())
    }

    /// Whether a framework may read a getter: as a setting, or as a bean property in a template.
    fn is_read_by_name(&self, getter: &Alias) -> bool {
        let property = ["is", "get"]
            .iter()
            .find_map(|prefix| getter.name.strip_prefix(prefix))
            .filter(|_| getter.path.ends_with(".java"));
        let in_template = |property: &str| {
            let (first, rest) = property.split_at_checked(1).unwrap_or_default();
            let read = format!(".{}{rest}", first.to_lowercase());
            self.repository.sources.iter().any(|source| {
                !source.is_code() && !is_document(&source.path) && source.text.contains(&read)
            })
        };
        let is_setting =
            !getter.name.contains(char::is_lowercase) && contains_any(&getter.path, "setting conf");
        is_setting && !self.is_named_after_flag(&getter.name) || property.is_some_and(in_template)
    }

    pub fn delete_unused_getters(&self, sources: &mut [Source]) {
        // One without callers is reached from outside, by a framework, a serializer or another project.
        let had_callers = |name: &str| {
            let files = self
                .repository
                .sources
                .iter()
                .filter(|source| source.is_code() && source.text.contains(name));

            files
                .filter(|source| !is_test(&source.path))
                .flat_map(|source| words(&source.text))
                .filter(|word| *word == name)
                .nth(1)
                .is_some()
        };

        let getters: Vec<_> = self
            .index
            .getters()
            .filter(|getter| {
                getter.key == self.key && had_callers(&getter.name) && !self.is_read_by_name(getter)
            })
            .collect();

        for _ in 0..MAX_ROUNDS {
            if getters
                .iter()
                .filter_map(|getter| {
                    self.delete_if_unused(
                        sources,
                        &getter.name,
                        getter.owner.is_some() && !is_distinctive(&getter.name),
                    )
                })
                .count()
                == 0
            {
                break;
            }
        }
    }

    /// Names of functions that the patch removed an occurrence of, outside the files that `ignores` accepts.
    fn lost_names(&self, sources: &[Source], ignores: fn(&str) -> bool) -> BTreeSet<String> {
        let changed = self
            .repository
            .sources
            .iter()
            .zip(sources)
            .filter(|(before, after)| before.text != after.text && !ignores(&before.path));

        let lost = changed.flat_map(|(before, after)| {
            let names: BTreeSet<_> = words(&before.text)
                .filter(|word| self.index.defines_function(word))
                .collect();
            let count = |text: &str, name: &str| {
                // A part of a kebab-case key is no call.
                text.split(|character: char| {
                    !character.is_alphanumeric() && !"_$-".contains(character)
                })
                .filter(|word| *word == name)
                .count()
            };

            names
                .into_iter()
                .filter(move |name| count(&after.text, name) < count(&before.text, name))
        });

        // The means to read flags stay for the next flag.
        lost.filter(|name| {
            !self.index.is_reader_name(name)
                && !contains_any(name, FLAG_WORDS)
                && !contains_any(name, "variation value enabled")
        })
        .map(str::to_owned)
        .collect()
    }

    /// Returns notes, with the new line numbers, about the unused functions that stay.
    pub fn delete_unused_functions(&self, sources: &mut [Source]) -> Vec<Note> {
        for _ in 0..MAX_ROUNDS {
            if self
                .lost_names(sources, |_| false)
                .iter()
                .filter_map(|name| self.delete_if_unused(sources, name, true))
                .count()
                == 0
            {
                break;
            }
        }

        let note = |word: &String| {
            let tree = sources
                .get(only_file_with(sources, word, is_test)?)?
                .parse()
                .ok()?;

            let (name, definition) = unused_definition(&tree, word)?;
            let is_entry_point = definition
                .decorators()
                .any(|decorator| !is_harmless_decorator(decorator));
            let exception = if may_be_hook(name) {
                "a base class calls it"
            } else {
                "other projects use it"
            };

            let message = format!(
                "`{word}` has lost its last caller; delete it, with its tests, unless {exception}"
            );
            (!is_entry_point).then(|| Note::new(&tree.path, name.line(), message))
        };

        self.lost_names(sources, is_test)
            .iter()
            .filter_map(note)
            .collect()
    }
}
