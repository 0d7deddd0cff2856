//! Resolves partial and misspelled names of flags and metrics.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::Parser;
use crate::catalog::{normalize, words};
use crate::token::{Kind, Token};

/// A key with one of these may mean the opposite of its other words, so a reference must include it.
const INVERTING: [&str; 14] = [
    "kill",
    "killswitch",
    "disable",
    "disabled",
    "hide",
    "block",
    "no",
    "off",
    "skip",
    "bypass",
    "legacy",
    "old",
    "maintenance",
    "stop",
];
const MAX_SUGGESTIONS: usize = 5;

/// One edit apart. Short words and words with digits must be exact, because `v2` is not `v3`.
pub fn is_typo(a: &str, b: &str) -> bool {
    a.len().max(b.len()) >= 4
        && a.len().abs_diff(b.len()) <= 1
        && a.bytes().next() == b.bytes().next()
        && a.chars().chain(b.chars()).all(char::is_alphabetic)
        && strsim::osa_distance(a, b) == 1
}

/// The runs of accepted tokens that were neighbours in the sentence.
pub fn runs(tokens: &[Token], accepts: impl Fn(&Token) -> bool) -> Vec<Range<usize>> {
    let mut at = 0;
    let chunks = tokens.chunk_by(|a, b| accepts(a) && accepts(b) && a.span.end == b.span.start);
    chunks
        .filter_map(|chunk| {
            at += chunk.len();
            chunk.iter().all(&accepts).then_some(at - chunk.len()..at)
        })
        .collect()
}

impl Parser {
    /// The flags with this word in their key or, if allowed, their description.
    fn flags_with(&self, word: &str, in_description: bool) -> BTreeSet<usize> {
        let uses: Vec<&(usize, bool)> = match self.flag_words.get(word) {
            Some(uses) => uses.iter().collect(),
            None => {
                let is_short_for = |known: &str| {
                    matches!(word, "rec" | "nav" | "notif" | "auth" | "dash") && known.starts_with(word)
                };
                // Normalizing takes the last letter of "expres" for a plural ending.
                let unstemmed = format!("{word}s");
                let initial: String = word.chars().take(1).collect();
                self.flag_words
                    .range(initial.clone()..)
                    .take_while(|(known, _)| known.starts_with(&initial))
                    .filter(|(known, _)| {
                        is_typo(word, known)
                            || known.strip_suffix('s') == Some(unstemmed.as_str())
                            || is_short_for(known)
                    })
                    .flat_map(|(_, uses)| uses)
                    .collect()
            }
        };
        uses.into_iter().filter(|(_, in_key)| *in_key || in_description).map(|(flag, _)| *flag).collect()
    }

    /// The one flag that a phrase refers to, or else the candidates.
    pub(crate) fn find_flag(&self, phrase: &str) -> Result<String, Vec<String>> {
        let all = words(phrase);
        let says_old = all.iter().any(|word| word == "old");
        let renamed: Vec<String> =
            all.iter().map(|word| if word == "old" { "legacy".to_owned() } else { word.clone() }).collect();
        // Only separate words are dropped: `checkout-page` is a different key from `checkout`.
        let specific: Vec<&str> = phrase.split(' ').filter(|word| !Token::new(word).is("generic")).collect();
        let specific = words(&specific.join(" "));
        let with_new: Vec<String> =
            all.iter().filter(|word| *word == "new" || specific.contains(word)).cloned().collect();
        if specific.is_empty() {
            return Err(Vec::new());
        }
        let is_prose = phrase.contains(' ');
        for (wanted, in_description) in [
            (&all, false),
            (&renamed, false),
            (&with_new, false),
            (&all, is_prose),
            (&specific, false),
            (&specific, is_prose && specific.len() > 1),
        ] {
            let sets = wanted.iter().map(|word| self.flags_with(word, in_description));
            let found = sets.reduce(|a, b| &a & &b).unwrap_or_default();
            let keys: Vec<&String> = match self.phrases.get(&normalize(&wanted.concat())).map(Vec::as_slice) {
                Some([Kind::Flag(key)]) => vec![key],
                _ => found.iter().filter_map(|at| self.keys.get(*at)).take(MAX_SUGGESTIONS).collect(),
            };
            let is_faithful = |key: &str| {
                let parts = words(key);
                let is_said = |part: &String| {
                    all.iter().chain(&renamed).any(|word| word == part || is_typo(word, part))
                };
                parts.iter().all(|part| !INVERTING.contains(&part.as_str()) || is_said(part))
                    && (!says_old || parts.iter().any(|part| part == "old" || part == "legacy"))
            };
            match keys.as_slice() {
                [] => {}
                [key] if is_faithful(key) => return Ok((*key).clone()),
                _ => return Err(keys.into_iter().cloned().collect()),
            }
        }
        Err(Vec::new())
    }

    /// Flags that share a word with the phrase, most similar first.
    pub(crate) fn similar_flags(&self, phrase: &str) -> Vec<String> {
        let specific = words(phrase).into_iter().filter(|word| !Token::new(word).is("generic"));
        let found: BTreeSet<usize> =
            specific.flat_map(|word| self.flags_with(&word, false)).take(100).collect();
        let mut keys: Vec<String> = found.iter().filter_map(|at| self.keys.get(*at)).cloned().collect();
        keys.sort_by_cached_key(|key| strsim::levenshtein(key, phrase));
        keys.truncate(MAX_SUGGESTIONS);
        keys
    }

    pub(crate) fn which_flag(&self, phrase: &str) -> String {
        let candidates = self
            .find_flag(phrase)
            .err()
            .filter(|keys| !keys.is_empty())
            .unwrap_or_else(|| self.similar_flags(phrase));
        match candidates.as_slice() {
            _ if phrase.is_empty() => "Which flag do you mean?".to_owned(),
            [] => format!(
                "No flag matches \"{phrase}\". Say \"list flags\" to see them, or \"create a flag called NAME\"."
            ),
            _ => format!("I did not understand \"{phrase}\". Did you mean {}?", candidates.join(" or ")),
        }
    }

    pub(crate) fn find_metric(&self, phrase: &str) -> Result<String, String> {
        let metrics = &self.catalog.metrics;
        if let Some(exact) = metrics.iter().find(|metric| normalize(metric) == normalize(phrase)) {
            return Ok(exact.clone());
        }
        let mut wanted = words(phrase);
        wanted.retain(|word| word != "rate");
        let has_all = |metric: &&String| {
            wanted.iter().all(|word| words(metric).iter().any(|part| part == word || is_typo(word, part)))
        };
        let found: Vec<&String> = metrics.iter().filter(has_all).collect();
        match (found.as_slice(), wanted.concat().as_str()) {
            ([metric], name) if !name.is_empty() => Ok((*metric).clone()),
            ([], "error") => Ok("error_rate".to_owned()),
            ([], name @ ("latency" | "conversion")) => Ok(name.to_owned()),
            _ if metrics.is_empty() => {
                Err(format!("There is no metric \"{phrase}\". Define it with `featureops metric set`."))
            }
            _ => {
                let names: Vec<&str> = metrics
                    .iter()
                    .filter(|metric| found.is_empty() || has_all(metric))
                    .take(10)
                    .map(String::as_str)
                    .collect();
                Err(format!("Which metric is \"{phrase}\": {}?", names.join(", ")))
            }
        }
    }
}
