//! Finds the environments that a request names.

use crate::Parser;
use crate::grammar::{Match, take};
use crate::token::{Kind, Token};

impl Parser {
    /// The environment that a request names, if that is one of these and not the catalog's.
    pub fn other_environment(&self, text: &str, existing: &[String]) -> Option<String> {
        let tokens = self
            .tokens(text.get(..crate::MAX_TEXT_BYTES).unwrap_or(text))
            .ok()?;
        let mut named = std::collections::BTreeSet::new();
        let mut rest = tokens.clone();
        for token in std::iter::from_fn(|| take(&mut rest, "environment")).flatten() {
            if let Kind::Environment(name) = token.kind {
                named.insert(name);
            }
        }

        let before_noun = tokens.locate("ask_named_environment", 0);
        if let Some(Kind::Environment(name)) =
            before_noun.and_then(|range| Some(&tokens.get(range.start)?.kind))
        {
            named.insert(name.clone());
        }

        // A word that is nothing else needs no label.
        let placed = tokens
            .iter()
            .zip(tokens.iter().skip(1))
            .filter(|(lead, token)| {
                lead.word == "in"
                    && token.kind == Kind::Word
                    && token.is_name()
                    && existing.contains(&token.raw)
            });
        named.extend(placed.map(|(_, token)| token.raw.clone()));

        // Any other name may also be a country or a segment.
        let labelled = tokens
            .iter()
            .zip(tokens.iter().skip(1))
            .filter(|(_, next)| matches!(next.word.as_str(), "environment" | "env"));

        named.extend(
            labelled
                .map(|(token, _)| token.raw.clone())
                .filter(|name| existing.contains(name)),
        );

        named.pop_first().filter(|name| {
            named.is_empty() && *name != self.catalog.environment && existing.contains(name)
        })
    }

    /// The environments whose names are words of a request.
    pub fn environments_in(&self, text: &str, existing: &[String]) -> Vec<String> {
        let name = |token: Token| match token.kind {
            Kind::Environment(name) => Some(name),
            Kind::Word if token.is_name() => existing
                .iter()
                .find(|name| name.eq_ignore_ascii_case(&token.raw))
                .cloned(),
            _ => None,
        };
        self.tokens(text)
            .unwrap_or_default()
            .into_iter()
            .filter_map(name)
            .collect()
    }

    /// The environments whose flags a question compares, if they are not all the catalog's, and the flags that it names.
    pub fn comparison(
        &self,
        text: &str,
        existing: &[String],
    ) -> Option<(Vec<String>, Vec<String>)> {
        let tokens = self
            .tokens(text.get(..crate::MAX_TEXT_BYTES).unwrap_or(text))
            .ok()?;
        let says_environment = tokens.iter().any(|token| token.word.starts_with("env"));
        let name = |token: &Token| match &token.kind {
            Kind::Environment(name) => Some(name.clone()),
            Kind::Word => existing.contains(&token.raw).then(|| token.raw.clone()),
            Kind::Quoted => says_environment.then(|| token.raw.clone()),
            _ => (says_environment && existing.contains(&token.raw)).then(|| token.raw.clone()),
        };

        let mut named: Vec<String> = tokens.iter().filter_map(name).collect();
        named.dedup();
        let is_asked = (tokens.has("ask_comparing")
            || tokens.has("ask_state_apart")
            || tokens.has("ask_only_there"))
            && !tokens.has("imperative")
            && !tokens.has("ask_not_environments");
        let flags = tokens
            .iter()
            .filter_map(Token::flag)
            .map(str::to_owned)
            .collect();

        (is_asked
            && named
                .iter()
                .any(|environment| *environment != self.catalog.environment))
        .then_some((named, flags))
    }
}
