//! Resolves partial and misspelled names of flags and metrics.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::Range;

use featureops_proto::internal::cut::Cut;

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
const MAX_COMPARED_CHARS: usize = 48;

/// One edit apart. Short words and words with digits must be exact, because `v2` is not `v3`.
pub fn is_typo(a: &str, b: &str) -> bool {
    a.len().max(b.len()) >= 4
        && a.len().abs_diff(b.len()) <= 1
        && a.bytes().next() == b.bytes().next()
        // One edit cannot change both the second letter and the last, which spares most comparisons.
        && (a.as_bytes().get(1) == b.as_bytes().get(1) || a.bytes().next_back() == b.bytes().next_back() || !a.is_ascii())
        && a.chars().chain(b.chars()).all(char::is_alphabetic)
        && strsim::osa_distance(a, b) == 1
}

/// A typo that is unlikely to be another word: letters swapped, one missing or doubled, or any edit inside a long word.
/// This keeps "chart" from meaning "chat", and "Indiana" from meaning "Indian".
pub fn is_slip(typed: &str, known: &str) -> bool {
    let letters = |word: &str| word.chars().collect::<BTreeSet<char>>();
    is_typo(typed, known)
        && (typed.len() < known.len()
            || (typed.len() >= 7 && typed.chars().last() == known.chars().last())
            || (letters(typed) == letters(known)
                && (typed.len() == known.len()
                    || typed
                        .chars()
                        .zip(typed.chars().skip(1))
                        .any(|(a, b)| a == b))))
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
    /// The known words of which this one may be a misspelling.
    pub(crate) fn corrections<'a>(&'a self, word: &'a str) -> impl Iterator<Item = &'a String> {
        let initial: String = word.chars().take(1).collect();
        (word.len().saturating_sub(1)..=word.len() + 1)
            .flat_map(move |length| {
                self.spellings
                    .range((length, initial.clone())..(length, format!("{initial}{}", char::MAX)))
            })
            .map(|(_, known)| known)
            .filter(move |known| is_slip(word, known))
    }

    /// The flags with this word in ascending order, and whether it is in their key or only their description.
    fn flags_with(&self, word: &str) -> Cow<'_, [(usize, bool)]> {
        if let Some(uses) = self.flag_words.get(word) {
            return uses.as_slice().into();
        }
        let is_short = matches!(word, "rec" | "nav" | "notif" | "auth" | "dash");
        let longer = self
            .flag_words
            .range(word.to_owned()..)
            .take_while(|(known, _)| is_short && known.starts_with(word));

        // Normalizing takes the last letter of "expres" for a plural ending.
        let unstemmed = format!("{word}ss");
        let known = self
            .corrections(word)
            .chain([&unstemmed])
            .filter_map(|known| self.flag_words.get(known));

        let mut lists: Vec<&[(usize, bool)]> = known
            .chain(longer.map(|(_, uses)| uses))
            .map(Vec::as_slice)
            .collect();

        if lists.len() < 2 {
            return lists.pop().unwrap_or_default().into();
        }
        let mut uses = lists.concat();
        uses.sort_by_key(|(flag, in_key)| (*flag, !in_key));
        uses.dedup_by_key(|(flag, _)| *flag);
        uses.into()
    }

    /// The first few keys of flags that have all the words.
    fn flags_with_all(&self, words: &[String], in_description: bool) -> Vec<&String> {
        let mut lists = Vec::new();
        for uses in words.iter().map(|word| self.flags_with(word)) {
            if uses.is_empty() {
                return Vec::new();
            }
            lists.push(uses);
        }

        lists.sort_by_key(|uses| uses.len());
        let Some((shortest, others)) = lists.split_first() else {
            return Vec::new();
        };
        let counts = |(_, in_key): &&(usize, bool)| *in_key || in_description;
        let is_in_others = |flag: &usize| {
            others.iter().all(|uses| {
                uses.binary_search_by_key(flag, |(other, _)| *other)
                    .is_ok_and(|at| uses.get(at).filter(counts).is_some())
            })
        };

        let found = shortest
            .iter()
            .filter(counts)
            .map(|(flag, _)| *flag)
            .filter(is_in_others);

        found
            .filter_map(|at| self.keys.get(at))
            .take(MAX_SUGGESTIONS)
            .collect()
    }

    /// Whether some of these words belong to the flag, and no other flag has all of those.
    /// One word of its key is enough, but not one word of its description.
    pub(crate) fn is_only_flag_with<'a>(
        &self,
        key: &str,
        words: impl Iterator<Item = &'a String>,
    ) -> bool {
        let Ok(position) = self.keys.binary_search_by(|known| known.as_str().cmp(key)) else {
            return false;
        };

        let mut shared = Vec::new();
        let mut is_all_in_key = true;
        for word in words {
            if let Some((_, in_key)) = self
                .flags_with(word)
                .iter()
                .find(|(flag, _)| *flag == position)
            {
                shared.push(word.clone());
                is_all_in_key &= in_key;
            }
        }

        (is_all_in_key || shared.len() > 1) && self.flags_with_all(&shared, !is_all_in_key) == [key]
    }

    /// The one flag that a phrase refers to, or else the candidates.
    pub(crate) fn find_flag(&self, phrase: &str) -> Result<String, Vec<String>> {
        let all = words(phrase);
        let says_old = all.iter().any(|word| word == "old");
        let renamed: Vec<String> = all
            .iter()
            .map(|word| {
                if word == "old" {
                    "legacy".to_owned()
                } else {
                    word.clone()
                }
            })
            .collect();

        // Only separate words are dropped: `checkout-page` is a different key from `checkout`.
        let specific: Vec<&str> = phrase
            .split(' ')
            .filter(|word| !Token::new(word).is("generic"))
            .collect();

        let specific = words(&specific.join(" "));
        let with_new: Vec<String> = all
            .iter()
            .filter(|word| *word == "new" || specific.contains(word))
            .cloned()
            .collect();

        if specific.is_empty() {
            return Err(Vec::new());
        }
        let is_prose = phrase.contains(' ');
        let attempts = [
            (&all, false),
            (&renamed, false),
            (&with_new, false),
            (&all, is_prose),
            (&specific, false),
            (&specific, is_prose && specific.len() > 1),
        ];

        for (at, &(wanted, in_description)) in attempts.iter().enumerate() {
            if attempts
                .iter()
                .take(at)
                .any(|earlier| *earlier == (wanted, in_description))
            {
                continue;
            }

            let keys: Vec<&String> = match self
                .phrases
                .get(&normalize(&wanted.concat()))
                .map(Vec::as_slice)
            {
                Some([Kind::Flag(key)]) => vec![key],
                _ => self.flags_with_all(wanted, in_description),
            };

            let is_faithful = |key: &str| {
                let parts = words(key);
                let is_said = |part: &String| {
                    all.iter()
                        .chain(&renamed)
                        .any(|word| word == part || is_slip(word, part))
                };

                // "The shipping page" is not `free-shipping-banner`.
                let noun = parts.iter().rfind(|part| !part.contains(char::is_numeric));
                let is_other_thing = all
                    .iter()
                    .any(|word| !wanted.contains(word) && Token::new(word).is("component"));
                (!is_other_thing || noun.is_none_or(is_said))
                    && parts
                        .iter()
                        .all(|part| !INVERTING.contains(&part.as_str()) || is_said(part))
                    && (!says_old || parts.iter().any(|part| part == "old" || part == "legacy"))
            };

            match keys.as_slice() {
                [] => {}
                // A word that is written as a key is no abbreviation of a longer key.
                [key]
                    if !is_prose && Token::new(phrase).is_key() && words(key).len() > all.len() =>
                {
                    return Err(vec![(*key).clone()]);
                }
                [key] if is_faithful(key) => return Ok((*key).clone()),
                _ => return Err(keys.into_iter().cloned().collect()),
            }
        }

        Err(Vec::new())
    }

    /// Flags that share a word with the phrase, most similar first.
    pub(crate) fn similar_flags(&self, phrase: &str) -> Vec<String> {
        let specific = words(phrase)
            .into_iter()
            .filter(|word| !Token::new(word).is("generic"));
        let uses: Vec<_> = specific.map(|word| self.flags_with(&word)).collect();
        let in_keys = uses
            .iter()
            .flat_map(|uses| uses.iter())
            .filter(|(_, in_key)| *in_key);
        let found: BTreeSet<usize> = in_keys.map(|(flag, _)| *flag).take(100).collect();
        let mut keys: Vec<String> = found
            .iter()
            .filter_map(|at| self.keys.get(*at))
            .cloned()
            .collect();
        let start: String = phrase.chars().take(MAX_COMPARED_CHARS).collect();
        keys.sort_by_cached_key(|key| strsim::levenshtein(key, &start));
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
            _ => format!(
                "I did not understand \"{phrase}\". Did you mean {}?",
                candidates.join(" or ")
            ),
        }
    }

    pub(crate) fn find_metric(&self, phrase: &str) -> Result<String, String> {
        let metrics = &self.catalog.metrics;
        if let Some(exact) = metrics
            .iter()
            .find(|metric| normalize(metric) == normalize(phrase))
        {
            return Ok(exact.clone());
        }

        let mut wanted = words(phrase);
        wanted.retain(|word| word != "rate");
        let has_all = |metric: &&String| {
            wanted.iter().all(|word| {
                words(metric)
                    .iter()
                    .any(|part| part == word || is_typo(word, part))
            })
        };

        let found: Vec<&String> = metrics.iter().filter(has_all).collect();
        match (found.as_slice(), wanted.concat().as_str()) {
            ([metric], name) if !name.is_empty() => Ok((*metric).clone()),
            ([], "error") => Ok("error_rate".to_owned()),
            ([], name @ ("latency" | "conversion")) => Ok(name.to_owned()),
            _ if metrics.is_empty() => {
                Err(format!("There is no metric \"{phrase}\". Create it first."))
            }
            _ => {
                let names = metrics
                    .iter()
                    .filter(|metric| found.is_empty() || has_all(metric));

                Err(format!(
                    "Which metric is \"{phrase}\": {}?",
                    Cut::new(names, 10).joined(", ")
                ))
            }
        }
    }
}
