//! What a language model is told about the names in a request, and the checks that tie its reply to the user's sentence.

use std::collections::BTreeSet;

use serde_json::json;

use crate::catalog::normalize;
use crate::grammar::Match;
use crate::token::Token;
use crate::{Action, Condition, Intent, Parser};

const MAX_NAMES: usize = 50;
const MAX_MEANT: usize = 5;

impl Parser {
    /// The user message. It holds keys and attribute names, but no description, flag value or attribute value from the catalog
    /// that the sentence does not mention.
    pub fn model_input(&self, text: &str) -> String {
        let tokens = self.tokens(text).unwrap_or_default();
        let named = tokens.iter().filter_map(Token::flag).map(str::to_owned);
        let flags: BTreeSet<String> = named
            .chain(self.similar_flags(text))
            .chain(self.keys.iter().cloned())
            .take(MAX_NAMES)
            .collect();
        json!({
            "flags": flags,
            "known_attributes": self.catalog.attributes.keys().take(MAX_NAMES).collect::<Vec<_>>(),
            "known_segments": self.catalog.segments.iter().take(MAX_NAMES).collect::<Vec<_>>(),
            "mentioned_conditions": tokens.iter().filter_map(Token::condition).collect::<Vec<_>>(),
            "request": text,
        })
        .to_string()
    }

    /// The flags that a request names, or else those that it may mean.
    pub fn flags_meant(&self, text: &str) -> Vec<String> {
        let tokens = self.tokens(text).unwrap_or_default();
        let named: BTreeSet<String> = tokens
            .iter()
            .filter_map(Token::flag)
            .map(str::to_owned)
            .take(MAX_MEANT)
            .collect();
        if named.is_empty() {
            self.similar_flags(text)
        } else {
            named.into_iter().collect()
        }
    }

    /// A change must keep everything that the parser recognized, and add no number.
    pub(crate) fn check_grounding(&self, intent: &Intent, tokens: &[Token]) -> Result<(), String> {
        let text = tokens.text();
        let is_mentioned = normalize(&text).contains(&normalize(&intent.flag))
            || self.similar_flags(&text).contains(&intent.flag);
        let keeps = |said: &Condition| {
            intent.audience.iter().any(|kept| {
                (&kept.attribute, kept.operator) == (&said.attribute, said.operator)
                    && said.values.iter().all(|value| kept.values.contains(value))
            })
        };

        let numbers = tokens.numbers();
        let contradicts = match intent.action {
            Action::Disable | Action::Kill => tokens.has("says_on"),
            Action::Archive | Action::Revert | Action::Pause | Action::Guard => {
                tokens.has("says_on") || tokens.has("says_off")
            }
            _ => tokens.has("says_off"),
        };

        let checks = [
            (
                "flag",
                is_mentioned
                    && tokens
                        .iter()
                        .filter_map(Token::flag)
                        .all(|key| key == intent.flag),
            ),
            ("action", !contradicts),
            (
                "percentage",
                numbers == intent.percent.as_slice()
                    || (numbers.is_empty() && intent.percent == Some(100.0)),
            ),
            (
                "duration",
                tokens.iter().find_map(Token::hours) == intent.hours,
            ),
            (
                "audience",
                tokens.iter().filter_map(Token::condition).all(keeps)
                    && !(intent.audience.is_empty() && tokens.has("unknown_audience")),
            ),
        ];

        checks
            .iter()
            .find(|(_, holds)| !holds)
            .map_or(Ok(()), |(part, _)| {
                Err(format!("Its {part} differs from the request."))
            })
    }
}
