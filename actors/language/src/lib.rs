//! Parses English requests about feature flags into typed intents, without I/O or a clock.

mod audience;
mod catalog;
mod change;
mod chat;
pub mod choice;
mod clauses;
mod conditions;
pub mod conversation;
pub mod corpus;
mod coverage;
mod creation;
mod dates;
mod environments;
mod experiments;
mod grammar;
mod inquiry;
mod intent;
mod lookup;
pub mod model;
mod numbers;
mod periods;
mod questions;
mod reasons;
pub mod request;
mod rewriting;
pub mod selection;
mod tagging;
mod tasks;
#[cfg(test)]
mod tests;
mod token;
mod validation;
mod zones;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use catalog::{Catalog, KnownFlag, words};
use grammar::{CLOSED, Match, remove, take};
pub use intent::{Action, Condition, FlagState, Guardrail, Intent, Operator, SEGMENT, USER};
pub use lookup::is_typo;
use token::{Kind, Token};

pub const MAX_TEXT_BYTES: usize = 1_000;
const NEGATED: &str = "That says what not to do, so I planned nothing. What should change?";
const MAX_DESCRIPTION_WORDS: usize = 20;

/// A question back to the user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Clarification {
    pub question: String,
    /// The wording was the obstacle, so a language model may do better. False for a request that is understood but invalid.
    pub is_wording: bool,
}

/// For each word, the positions in `keys` of the flags that use it, and whether it is in the key or only the description.
type FlagWords = BTreeMap<String, Vec<(usize, bool)>>;

pub struct Parser {
    catalog: Catalog,
    phrases: Arc<catalog::Phrases>,
    keys: Arc<[String]>,
    flag_words: Arc<FlagWords>,
    /// The words of flags and audiences that a typo may stand for, by length.
    spellings: Arc<BTreeSet<(usize, String)>>,
    zones: zones::Lookup,
}

fn index_words(catalog: &Catalog) -> FlagWords {
    let mut index = FlagWords::new();
    let is_name =
        |word: &String| !CLOSED.contains(word.as_str()) || Token::new(word).is("in_description");
    for (at, (key, flag)) in catalog.flags.iter().enumerate() {
        let described = words(&flag.description)
            .into_iter()
            .take_while(is_name)
            .take(MAX_DESCRIPTION_WORDS);
        let in_key = words(key).into_iter().map(|word| (word, true));
        for (word, in_key) in in_key.chain(described.map(|word| (word, false))) {
            let uses = index.entry(word).or_default();
            if uses.last().is_none_or(|(last, _)| *last != at) {
                uses.push((at, in_key));
            }
        }
    }
    index
}

impl Parser {
    pub fn new(catalog: Catalog) -> Self {
        let keys = catalog.flags.keys().cloned().collect();
        let flag_words = Arc::new(index_words(&catalog));
        Self::with_flag_index(catalog, keys, flag_words)
    }

    fn with_flag_index(catalog: Catalog, keys: Arc<[String]>, flag_words: Arc<FlagWords>) -> Self {
        let phrases = catalog.phrases();
        let audiences = phrases
            .iter()
            .filter(|(_, kinds)| kinds.iter().any(|kind| matches!(kind, Kind::Condition(_))));
        let spellings = (flag_words.keys().chain(audiences.map(|(phrase, _)| phrase)))
            .filter(|word| word.chars().all(char::is_alphabetic))
            .map(|word| (word.len(), word.clone()))
            .collect();
        Self {
            catalog,
            phrases: Arc::new(phrases),
            keys,
            flag_words,
            spellings: Arc::new(spellings),
            zones: zones::only_utc,
        }
    }

    /// A parser that knows time zones other than UTC. `zones` returns those that a name may mean.
    #[must_use]
    pub fn with_zones(self, zones: zones::Lookup) -> Self {
        Self { zones, ..self }
    }

    /// Equal to `Parser::new(catalog)`, but shares the indexes whose names have not changed.
    pub fn with_catalog(&self, catalog: Catalog) -> Self {
        let old = &self.catalog;
        if old.flags != catalog.flags {
            return Self::new(catalog).with_zones(self.zones);
        }
        let keys = Arc::clone(&self.keys);
        let flag_words = Arc::clone(&self.flag_words);
        if (
            &old.environment,
            &old.segments,
            &old.metrics,
            &old.attributes,
        ) != (
            &catalog.environment,
            &catalog.segments,
            &catalog.metrics,
            &catalog.attributes,
        ) {
            return Self::with_flag_index(catalog, keys, flag_words).with_zones(self.zones);
        }

        let phrases = Arc::clone(&self.phrases);
        let spellings = Arc::clone(&self.spellings);
        Self {
            catalog,
            phrases,
            keys,
            flag_words,
            spellings,
            zones: self.zones,
        }
    }

    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    pub fn parse(&self, text: &str) -> Result<Intent, Clarification> {
        let invalid = |question| Clarification {
            question,
            is_wording: false,
        };
        let (tokens, is_question) = self.prepare(text).map_err(invalid)?;
        let intent = self
            .interpret(tokens, is_question, text)
            .map_err(|question| Clarification {
                question,
                is_wording: true,
            })?;
        validation::validate(intent, &self.catalog).map_err(invalid)
    }

    /// Returns the tokens without courtesies, and whether the sentence is a question.
    fn prepare(&self, text: &str) -> Result<(Vec<Token>, bool), String> {
        if text.len() > MAX_TEXT_BYTES {
            return Err(format!(
                "That is longer than {MAX_TEXT_BYTES} bytes. Ask for one thing at a time."
            ));
        }

        if text.contains(|character: char| character.is_control() && !character.is_whitespace()) {
            return Err("That contains control characters. Send plain text.".to_owned());
        }
        let mut tokens = self.tokens(text)?;
        let has_question_mark =
            text.matches(['?', '？']).count() > usize::from(tokens.has("polite_request"));
        if tokens.has("removal") && !has_question_mark {
            return Err("Should the flag be turned off or archived?".to_owned());
        }
        remove(&mut tokens, "courtesy");
        if !tokens.is("help") {
            take(&mut tokens, "opening");
        }
        while let Some(clause) = take(&mut tokens, "environment") {
            for token in clause {
                let current = &self.catalog.environment;
                if matches!(&token.kind, Kind::Environment(name) if name != current) {
                    return Err(format!(
                        "This request goes to the environment {current}. Select {} first.",
                        token.raw
                    ));
                }
            }
        }

        remove(&mut tokens, "outer_comma");
        if tokens.is_empty() {
            return Err("What would you like to do? Say \"help\" for examples.".to_owned());
        }
        if tokens.has("negated") && !tokens.has("wh") && !tokens.has("harmless_opening") {
            return Err(NEGATED.to_owned());
        }
        let is_question = has_question_mark || tokens.has("question");
        Ok((tokens, is_question))
    }

    fn interpret(
        &self,
        tokens: Vec<Token>,
        is_question: bool,
        text: &str,
    ) -> Result<Intent, String> {
        let ambiguity = tokens.iter().find_map(|token| match &token.kind {
            Kind::Ambiguous(meanings) => Some(format!(
                "Does \"{}\" mean {}?",
                token.raw,
                meanings.join(" or ")
            )),
            _ => None,
        });

        let obstacle = match ambiguity {
            Some(question) => question,
            None if is_question => "I cannot answer that, and a question never changes anything. Give an instruction, or say \"help\" for examples.".to_owned(),
            None => match self.change(tokens.clone()) {
                Ok(intent) => return Ok(intent),
                Err(question) => question,
            },
        };

        if tokens.has("imperative") && !tokens.has("document_request") {
            return Err(obstacle);
        }
        self.question(tokens, text)?.ok_or(obstacle)
    }
}
