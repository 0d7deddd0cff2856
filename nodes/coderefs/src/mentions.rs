//! Searches every text file for keys and their aliases, whether or not the file can be parsed.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use crate::aliases::{Alias, constant_name, getter_name, owner_name};
use crate::namesakes;
use crate::repository::{Source, extension, is_document, is_test};
use crate::scan::{Kind, Reference, excerpt};
use crate::spelling::{FLAG_AFFIXES, Spellings, is_one_of, subwords};
use crate::syntax::{Language, words};

/// Characters of a line that are looked at on each side of a mention.
const REACH: usize = 160;
/// A getter may call a getter that reads a constant.
const ALIAS_ROUNDS: usize = 2;

pub struct Mention {
    pub reference: Reference,
    /// The text may mean something other than the flag.
    pub ambiguous: bool,
    /// The text is the name of an ordinary function or variable.
    pub is_namesake: bool,
    /// The constant or getter that is mentioned in place of the key.
    pub alias: Option<String>,
}

impl Mention {
    /// Whether it is in a comment or a document, where it cannot affect the program.
    pub fn is_prose(&self) -> bool {
        let Reference { path, code, .. } = &self.reference;

        // In Python a line that starts with `*` or `//` continues a calculation.
        is_document(path) || is_comment(code) && (extension(path) != "py" || code.starts_with('#'))
    }
}

pub fn is_comment(line: &str) -> bool {
    let starts = |mark: &str| line.trim_start().starts_with(mark);
    let has_code_after = |end: &str| {
        line.rsplit_once(end)
            .is_some_and(|(_, rest)| rest.contains(char::is_alphanumeric))
    };

    ["//", "# ", "* "].into_iter().any(starts)
        || (starts("/*") || starts("{/*")) && !has_code_after("*/")
        || starts("<!--") && !has_code_after("-->")
}

pub struct Search<'k> {
    /// The key of each spelling.
    keys: Vec<&'k str>,
    spellings: Spellings<'k>,
    aliases: BTreeMap<String, BTreeSet<Alias>>,
    /// The ordinary functions and variables that are spelled like a key.
    namesakes: BTreeSet<String>,
}

struct Hit<'s> {
    offset: usize,
    end: usize,
    key: &'s str,
    ambiguous: bool,
    alias: Option<&'s str>,
}

impl<'k> Search<'k> {
    /// Adds to `aliases` those that are defined in the files without a syntax tree.
    pub fn new<'s>(
        keys: &BTreeSet<&'k str>,
        aliases: impl IntoIterator<Item = Alias>,
        namesakes: BTreeSet<String>,
        unparsed: impl Iterator<Item = &'s Source>,
    ) -> Self {
        let spelled = keys
            .iter()
            .map(|key| (*key, *key))
            .chain(keys.iter().filter_map(|key| Some((*key, last_part(key)?))));

        let (list, spellings): (Vec<_>, Vec<_>) = spelled.unzip();
        let spellings = Spellings::new(spellings);
        let mut search = Self {
            keys: list,
            spellings,
            aliases: BTreeMap::new(),
            namesakes,
        };

        search.add(
            aliases
                .into_iter()
                .filter(|alias| keys.contains(alias.key.as_str())),
        );

        let code: Vec<_> = unparsed
            .filter(|source| source.is_code() && !source.is_generated() && !is_test(&source.path))
            .collect();
        for _ in 0..ALIAS_ROUNDS {
            let found: Vec<_> = code
                .iter()
                .flat_map(|source| search.definitions(source))
                .collect();

            search.add(found);
        }

        search
    }

    pub fn is_usable(&self) -> bool {
        self.spellings.is_usable()
    }

    fn add(&mut self, aliases: impl IntoIterator<Item = Alias>) {
        for alias in aliases {
            self.aliases
                .entry(alias.name.clone())
                .or_default()
                .insert(alias);
        }
    }

    fn definitions(&self, source: &Source) -> Vec<Alias> {
        let hits = self.hits(source).into_iter().filter(|hit| !hit.ambiguous);
        hits.filter_map(|hit| {
            let before = window(&source.text, hit.offset, 4 * REACH).0;
            let name = getter_name(before).or_else(|| constant_name(before))?;
            let owner = owner_name(source.text.get(..hit.offset)?).map(str::to_owned);
            Some(Alias {
                name: name.into(),
                key: hit.key.into(),
                path: source.path.clone(),
                owner,
                is_constant: false,
            })
        })
        .collect()
    }

    fn hits(&self, source: &Source) -> Vec<Hit<'_>> {
        let text = source.text.as_str();
        let spelled = self.spellings.find(text).into_iter().filter_map(|found| {
            let key = *self.keys.get(found.key)?;

            // A component is often named after its flag, and outlives it.
            let is_component = found.ambiguous
                && source.language() == Some(Language::Script)
                && text.get(found.range.clone()).is_some_and(|name| {
                    name != key
                        && name.starts_with(char::is_uppercase)
                        && name.contains(char::is_lowercase)
                })
                && !text.get(..found.range.start)?.ends_with('.');

            let hit = Hit {
                offset: found.range.start,
                end: found.range.end,
                key,
                ambiguous: found.ambiguous,
                alias: None,
            };

            (!is_component).then_some(hit)
        });

        let mut hits: Vec<_> = spelled.collect();
        for word in words(if self.aliases.is_empty() { "" } else { text }) {
            for alias in self.aliases.get(word).into_iter().flatten() {
                let offset = word.as_ptr().addr() - text.as_ptr().addr();
                if alias.is_meant(&source.path, text, window(text, offset, REACH).0) {
                    hits.push(Hit {
                        offset,
                        end: offset + word.len(),
                        key: &alias.key,
                        ambiguous: false,
                        alias: Some(&alias.name),
                    });
                }
            }
        }

        hits.sort_by_key(|hit| hit.offset);
        hits
    }

    /// One mention per line and key.
    pub fn mentions(&self, source: &Source) -> Vec<Mention> {
        let text = source.text.as_str();
        let mut found = BTreeMap::<_, Mention>::new();
        let mut line = 1;
        let mut column = 1;
        let mut done = 0;
        let tree = LazyCell::new(|| source.parse().ok().filter(|tree| tree.error_line.is_none()));
        for hit in self.hits(source) {
            for passed in text.get(done..hit.offset).unwrap_or_default().chars() {
                (line, column) = if passed == '\n' {
                    (line + 1, 1)
                } else {
                    (line, column + 1)
                };
            }

            done = hit.offset;
            if found
                .get(&(line, hit.key))
                .is_some_and(|first| !first.is_namesake && (!first.ambiguous || hit.ambiguous))
            {
                continue;
            }

            let (before, after) = window(text, hit.offset, REACH);
            let code = before
                .rsplit('\n')
                .take(1)
                .chain(after.split('\n').take(1))
                .collect::<String>();

            let word = text.get(hit.offset..hit.end).unwrap_or_default();
            let is_defined = self.namesakes.contains(word);
            let is_namesake = hit.alias.is_none()
                && !self.aliases.contains_key(word)
                && !word.contains('-')
                && !namesakes::speaks_of_flags(&code)
                && match &*tree {
                    Some(tree) => namesakes::is_at(tree, hit.offset, word, is_defined),
                    None => {
                        is_defined
                            && after
                                .get(word.len()..)
                                .is_some_and(|rest| rest.starts_with('('))
                    }
                };

            let reference = Reference {
                key: hit.key.to_owned(),
                path: source.path.clone(),
                line,
                column,
                kind: Kind::Mention,
                test: is_test(&source.path),
                code: excerpt(&code),
            };

            let alias = hit.alias.map(str::to_owned);
            found.insert(
                (line, hit.key),
                Mention {
                    reference,
                    ambiguous: hit.ambiguous,
                    is_namesake,
                    alias,
                },
            );
        }

        found.into_values().collect()
    }
}

/// Up to `reach` bytes before and after an offset.
fn window(text: &str, offset: usize, reach: usize) -> (&str, &str) {
    let before = (offset.saturating_sub(reach)..=offset).find_map(|start| text.get(start..offset));
    let after = (offset..=offset + reach)
        .rev()
        .find_map(|end| text.get(offset..end));
    (before.unwrap_or_default(), after.unwrap_or_default())
}

/// The part of a dotted key that code and nested settings use alone: `fast-card-pay` in `feature.fast-card-pay.enabled`.
fn last_part(key: &str) -> Option<&str> {
    key.rsplit('.')
        .find(|part| !is_one_of(FLAG_AFFIXES, part))
        .filter(|part| *part != key && subwords(part).count() > 2)
}
