//! Marks the flags, metrics, audiences and users in a sentence.

use isocountry::CountryCode;

use crate::catalog::{normalize, words};
use crate::grammar::{CLOSED, MAX_TOKENS, Match, RESERVED, SPELLING, VOCABULARY};
use crate::lookup::is_slip;
use crate::token::{self, Kind, Token, merge, tag};
use crate::{Condition, Operator, Parser, SEGMENT, USER, numbers, zones};

const MAX_PHRASE_WORDS: usize = 7;
const MAX_LOOSE_WORDS: usize = 4;
/// Country codes that count although the environment has not used them. Many others are abbreviations too, such as PM and QA.
const PLAIN_CODES: &str =
    "US GB DE FR JP BR CA AU NZ MX ES NL CN KR CH PL SG ZA DK FI IE RU UA SE AR CZ TW HK AE TR";
/// Nouns that make a compound with "user", as in "user overrides". They are nobody's id.
const AFTER_USER: &str = "override exclusion exception allowlist whitelist blocklist blacklist attribute key id group \
    count account profile setting preference role type cohort";

impl Parser {
    pub(crate) fn tokens(&self, text: &str) -> Result<Vec<Token>, String> {
        let mut tokens = self.split_compounds(&token::split(text));
        if tokens.len() > MAX_TOKENS {
            return Err(format!(
                "That is more than {MAX_TOKENS} words. Ask for one thing at a time."
            ));
        }

        for (at, token) in tokens.iter_mut().enumerate() {
            token.span = at..at + 1;
        }
        zones::tag_all(&mut tokens, self.zones);
        let mut at = 0;
        while at < tokens.len() {
            if let Some((length, kind)) = self.meaning_at(&tokens, at) {
                merge(&mut tokens, at..at + length, kind);
            }
            at += 1;
        }

        tokens
            .iter_mut()
            .for_each(|token| self.correct_spelling(token));
        self.bind_values(&mut tokens);
        self.untag_variants(&mut tokens);
        tag(&mut tokens, "version_bound", |found| {
            self.version_bound(found)
        });
        numbers::tag_all(&mut tokens);
        tag(&mut tokens, "email_domain", |found| {
            let domain = found.iter().find(|token| token.is_in_class("DOMAIN"))?;
            Some(Kind::Condition(Condition {
                operator: Operator::EndsWith,
                ..Condition::new(
                    "email",
                    &format!("@{}", domain.word.trim_start_matches('@')),
                )
            }))
        });

        let is_question = tokens.has("asks_about_user");
        tag(&mut tokens, "user", |found| self.users(found, is_question));
        tag(&mut tokens, "comparison", comparison);
        self.tag_loose_flags(&mut tokens);
        zones::share(&mut tokens);
        Ok(tokens)
    }

    /// Splits "two-week" and "non-US", but not names.
    fn split_compounds(&self, tokens: &[Token]) -> Vec<Token> {
        let word_at = |at: usize| tokens.get(at).map_or("", |token| token.word.as_str());
        let is_phrase = |text: &str| self.phrases.contains_key(&normalize(text));
        let is_number = |part: &Token| {
            part.word.starts_with(char::is_alphabetic) && numbers::value(&part.word).is_some()
        };
        let is_known = |part: &Token| {
            VOCABULARY.contains(part.word.as_str())
                || numbers::value(&part.word).is_some()
                || is_phrase(&part.word)
        };

        let split = |(at, token): (usize, &Token)| {
            let parts: Vec<Token> = token.raw.split('-').map(Token::new).collect();
            let [first, .., last] = parts.as_slice() else {
                return vec![token.clone()];
            };
            let is_name = token.kind == Kind::Quoted
                || is_phrase(&token.raw)
                || matches!(
                    word_at(at.wrapping_sub(1)),
                    "called" | "named" | "flag" | "toggle" | "create"
                )
                || (word_at(at + 1) == "flag" && !(last.word == "only" && is_phrase(&first.word)));

            let is_compound = first.is("hyphen_prefix")
                || last.is("hyphen_suffix")
                || parts.iter().all(is_number);
            if last.word == "related" || (!is_name && is_compound && parts.iter().all(is_known)) {
                parts
            } else {
                vec![token.clone()]
            }
        };

        tokens.iter().enumerate().flat_map(split).collect()
    }

    /// A known phrase or a country's code. "DE" is the country, although a language is "de".
    fn meaning_at(&self, tokens: &[Token], at: usize) -> Option<(usize, Kind)> {
        let raw = &tokens.get(at).filter(|token| token.zone().is_none())?.raw;
        match (self.phrase_at(tokens, at), self.country_code(tokens, at)) {
            (Some((1, Kind::Condition(other))), Some(Kind::Condition(country)))
                if other != country =>
            {
                let is_known = country
                    .values
                    .iter()
                    .all(|value| self.catalog.has_value(&country.attribute, value));
                let kind = match (other.values.contains(raw), is_known) {
                    (false, _) if !raw.contains(char::is_lowercase) => Kind::Condition(country),
                    (_, true) => Kind::Ambiguous(vec![described(&other), described(&country)]),
                    _ => Kind::Condition(other),
                };
                Some((1, kind))
            }
            (phrase, country) => phrase.or(country.map(|kind| (1, kind))),
        }
    }

    /// A value belongs to the attribute that the sentence names with it, whichever attribute has had it so far.
    fn bind_values(&self, tokens: &mut [Token]) {
        let mut from = 0;
        while let Some(range) = tokens.locate("attribute_with_values", from) {
            from = range.end;

            // "Whose plan is pro, or German users" names a second audience.
            let is_followed =
                range.len() > 3 && tokens.get(range.end).is_some_and(|next| next.is("people"));
            let found = tokens
                .get_mut(range.start..range.end - usize::from(is_followed))
                .unwrap_or_default();
            let Some(Kind::Attribute(name)) = found
                .iter()
                .map(|token| token.kind.clone())
                .find(|kind| matches!(kind, Kind::Attribute(_)))
            else {
                continue;
            };

            for token in found {
                let meanings = match &token.kind {
                    Kind::Condition(condition) if condition.attribute != name => {
                        vec![described(condition)]
                    }
                    Kind::Ambiguous(meanings) => meanings.clone(),
                    _ => continue,
                };

                let mut known = self.catalog.attributes.get(&name).into_iter().flatten();
                let code = CountryCode::for_alpha2_caseless(&token.raw).ok();
                token.kind = match (
                    known.find(|known_value| known_value.eq_ignore_ascii_case(&token.raw)),
                    code,
                ) {
                    (Some(value), _) => Kind::Condition(Condition::new(&name, value)),
                    (_, Some(code)) if name == self.catalog.country_attribute() => {
                        Kind::Condition(self.catalog.countries([code]))
                    }
                    _ => Kind::Ambiguous(
                        [vec![format!("{name} = {}", token.raw)], meanings].concat(),
                    ),
                };
            }
        }
    }

    /// In "set paywall to trial", the flag's variant is meant, and not the plan of the same name.
    fn untag_variants(&self, tokens: &mut [Token]) {
        let flag = tokens
            .iter()
            .find_map(Token::flag)
            .and_then(|key| self.catalog.flags.get(key));
        let (Some(flag), Some(range)) = (flag, tokens.locate("audience_as_variant", 0)) else {
            return;
        };
        let mut found = tokens.get_mut(range).into_iter().flatten();
        if let Some(token) =
            found.find(|token| token.condition().is_some() && flag.variants.contains(&token.raw))
        {
            *token = Token {
                span: token.span.clone(),
                ..Token::new(&token.raw)
            };
        }
    }

    /// The longest known phrase that starts at a position.
    fn phrase_at(&self, tokens: &[Token], at: usize) -> Option<(usize, Kind)> {
        let (before, rest) = tokens.split_at_checked(at)?;
        let longest = rest
            .iter()
            .take(MAX_PHRASE_WORDS)
            .take_while(|token| token.raw.starts_with(char::is_alphanumeric))
            .count();

        (1..=longest).rev().find_map(|length| {
            let (phrase, after) = rest.split_at_checked(length)?;
            let text = phrase.text();
            let meanings = self.phrases.get(&normalize(&text))?;
            let first = phrase.first()?;

            // With a flag `enable-search`, the first word of "enable search" is still the verb.
            let is_verb = first.is("command") && (before.is_empty() || before.is("opening"));

            // "to go" is not Togo.
            let is_country = meanings.iter().any(|kind| {
                matches!(kind, Kind::Condition(condition) if condition.attribute == self.catalog.country_attribute())
            });
            let is_closed = (length == 1 || is_country) && CLOSED.contains(first.word.as_str()) && first.raw != "US";
            let is_other_name = is_country && phrase.is("not_only_a_country") && !before.has("ends_with_country");
            let is_language = phrase.is("language")
                && before.last().is_some_and(|token| token.word == "in")
                && !after.first().is_some_and(|next| next.is("audience_noun"));
            if is_verb || is_closed || is_other_name || is_language {
                return None;
            }
            let follows_flag = before.iter().any(|token| token.flag().is_some());
            let is_audience = after.first().is_some_and(|next| next.is("people"));
            let (flags, others): (Vec<&Kind>, Vec<&Kind>) =
                meanings.iter().partition(|kind| matches!(kind, Kind::Flag(_)));
            let is_flag = !flags.is_empty() && (others.is_empty() || !(follows_flag || is_audience));
            let neighbours: Vec<&Token> = before.iter().rev().take(2).chain(after.first()).collect();
            Some((length, choose(if is_flag { &flags } else { &others }, &text, &neighbours)))
        })
    }

    fn country_code(&self, tokens: &[Token], at: usize) -> Option<Kind> {
        let token = tokens.get(at)?;
        let code = token.raw.replace('.', "").to_uppercase();
        let condition = self
            .catalog
            .countries([CountryCode::for_alpha2(&code).ok()?]);
        let previous = tokens
            .get(at.wrapping_sub(1))
            .map_or("", |token| token.word.as_str());
        let next = tokens.get(at + 1);
        let is_placed = matches!(
            previous,
            "in" | "the" | "non" | "=" | "and" | "or" | "slash" | "outside" | "except"
        ) || next.is_some_and(|next| next.is("people") || next.word == "based")
            || (matches!(previous, "of" | "for" | "to")
                && next.is_some_and(|next| self.phrases.contains_key(&next.word)));

        let is_uppercase = !token.raw.contains(char::is_lowercase);
        let is_known = condition
            .values
            .iter()
            .all(|value| self.catalog.has_value(&condition.attribute, value));

        let is_country = if code == "US" {
            is_uppercase || is_placed || token.raw.contains('.')
        } else if PLAIN_CODES.contains(&code) {
            is_uppercase || (is_placed && is_known)
        } else {
            is_uppercase && is_placed && is_known && tokens.text().contains(char::is_lowercase)
        };

        is_country.then_some(Kind::Condition(condition))
    }

    fn correct_spelling(&self, token: &mut Token) {
        let stem = normalize(&token.word);
        if token.kind != Kind::Word
            || self.phrases.contains_key(&stem)
            || VOCABULARY.contains(token.word.as_str())
            || self.flag_words.contains_key(&stem)
        {
            return;
        }

        // "enables" and "resumed" are statements, not misspelled commands.
        let is_misspelled = |word: &str| {
            is_slip(&token.word, word)
                && !matches!(token.word.strip_prefix(word), Some("s" | "d" | "r"))
        };

        if let Some(word) = SPELLING.iter().find(|word| is_misspelled(word)) {
            token.word = (*word).to_owned();
        } else if stem.len() >= 6 {
            let mut meanings: Vec<&Kind> = self
                .corrections(&stem)
                .filter_map(|phrase| self.phrases.get(phrase))
                .flatten()
                .collect();

            meanings.dedup();
            if let [kind @ Kind::Condition(_)] = meanings.as_slice() {
                token.kind = (*kind).clone();
            }
        }
    }

    /// "App version 5.2 or later". Rules compare versions of three parts.
    fn version_bound(&self, found: &[Token]) -> Option<Kind> {
        let version = found.iter().find(|token| token.is_in_class("VERSION"))?;
        let mut parts: Vec<&str> = version.raw.trim_start_matches('v').split('.').collect();
        let operators = [
            ("version_or_later", Operator::AtLeast),
            ("version_older", Operator::Below),
            ("version_newer", Operator::Above),
            ("at_least", Operator::AtLeast),
            ("at_most", Operator::AtMost),
            ("above", Operator::Above),
            ("below", Operator::Below),
        ];

        let (_, operator) = operators.into_iter().find(|(rule, _)| found.has(rule))?;

        // Whether 5.2.1 is above 5.2 is unclear.
        if parts.len() > 3
            || (parts.len() < 3 && matches!(operator, Operator::Above | Operator::AtMost))
        {
            return None;
        }

        parts.resize(3, "0");
        let known: Vec<&String> = self
            .catalog
            .attributes
            .keys()
            .filter(|name| name.to_lowercase().ends_with("version"))
            .collect();

        let said = found
            .iter()
            .find(|token| token.is_in_class("VERSION_NAME"))
            .map(|token| &token.raw);

        let usual = known
            .iter()
            .find(|name| ["appversion", "version"].contains(&normalize(name).as_str()));
        let attribute = match said {
            Some(said) => known
                .iter()
                .find(|name| normalize(name) == normalize(said))
                .map_or(said.as_str(), |name| name),
            None => usual.map_or("appVersion", |name| name),
        };

        Some(Kind::Condition(Condition {
            operator,
            ..Condition::new(attribute, &parts.join("."))
        }))
    }

    fn users(&self, found: &[Token], is_question: bool) -> Option<Kind> {
        let last = found.last()?;
        let is_ordinary_word = VOCABULARY.contains(last.word.as_str())
            || self.flag_words.contains_key(&normalize(&last.word));
        let is_id = last.is("first_name") || found.has_word("id") || found.has_word("=");
        let may_be_id = is_question
            && !is_ordinary_word
            && !AFTER_USER
                .split(' ')
                .any(|noun| last.word.trim_end_matches('s') == noun)
            && found.has_word("user")
            && !last.word.ends_with("ers");

        // "customer success" and "account managers" are not individuals.
        if last.kind == Kind::Word
            && last.word.chars().all(char::is_alphabetic)
            && !is_id
            && !may_be_id
        {
            return None;
        }

        let ids = found.iter().filter(|token| {
            *token == last || token.number().is_some() || token.is_in_class("USER_ID")
        });

        // An account is a group of users, where the environment has an attribute for it.
        let account = self
            .catalog
            .identifier("account")
            .filter(|_| found.has_word("account"));

        Some(Kind::Condition(Condition {
            values: ids.map(|token| token.raw.clone()).collect(),
            ..Condition::new(account.map_or(USER, String::as_str), "")
        }))
    }

    /// Marks references of several words, some of which may also be verbs or audiences, as in "free shipping".
    fn tag_loose_flags(&self, tokens: &mut Vec<Token>) {
        for at in 0..tokens.len() {
            let found = (2..=MAX_LOOSE_WORDS).rev().find_map(|length| {
                Some((
                    length,
                    self.loose_flag(tokens.get(..at)?, tokens.get(at..at + length)?)?,
                ))
            });
            if let Some((length, key)) = found {
                merge(tokens, at..at + length, Kind::Flag(key));
            }
        }
    }

    fn loose_flag(&self, before: &[Token], phrase: &[Token]) -> Option<String> {
        let first = phrase.first()?;
        let is_part = |token: &Token| token.is_open() && !matches!(token.kind, Kind::Metric(_));
        if !phrase.iter().all(is_part)
            || !phrase.iter().any(Token::is_name)
            || phrase.has("never_in_reference")
        {
            return None;
        }

        let is_verb =
            RESERVED.contains(first.word.as_str()) && (before.is_empty() || before.is("opening"));
        let is_new = first.word == "new" && before.last().is_some_and(|token| token.word == "a");
        let key = self
            .find_flag(&phrase.text())
            .ok()
            .filter(|_| !is_verb && !is_new)?;

        // A description may mention an audience, a variant or another flag, which must not vanish into the name.
        let parts = words(&key);
        let variants = &self.catalog.flags.get(&key)?.variants;
        let belongs = |token: &Token| match &token.kind {
            Kind::Flag(named) => *named == key,
            _ => {
                parts.contains(&normalize(&token.raw))
                    || (token.condition().is_none() && !variants.contains(&token.word))
            }
        };

        phrase.iter().all(belongs).then_some(key)
    }
}

fn described(condition: &Condition) -> String {
    format!("{} = {}", condition.attribute, condition.values.join(", "))
}

/// Picks among the meanings of a phrase by its exact spelling, or by a neighbour such as "segment" or "plan".
fn choose(meanings: &[&Kind], text: &str, neighbours: &[&Token]) -> Kind {
    let is_meant = |kind: &Kind| match kind {
        Kind::Flag(key) => key == text,
        Kind::Condition(condition) => neighbours
            .iter()
            .any(|token| normalize(&token.raw) == normalize(&condition.attribute)),
        _ => false,
    };

    let is_segment =
        |kind: &Kind| matches!(kind, Kind::Condition(condition) if condition.attribute == SEGMENT);
    let describe = |kind: &&Kind| match kind {
        Kind::Flag(key) => Some(key.clone()),
        Kind::Condition(condition) => Some(described(condition)),
        _ => None,
    };

    let rivals: Vec<String> = meanings.iter().filter_map(describe).collect();
    let chosen = meanings
        .iter()
        .find(|kind| is_meant(kind))
        .or_else(|| meanings.iter().find(|kind| is_segment(kind)));

    chosen
        .or(meanings.last().filter(|_| rivals.len() < 2))
        .map_or(Kind::Ambiguous(rivals), |kind| (*kind).clone())
}

fn comparison(found: &[Token]) -> Option<Kind> {
    let named = found.iter().find_map(|token| {
        if let Kind::Attribute(name) = &token.kind {
            Some(name)
        } else {
            None
        }
    });

    let attribute = named.unwrap_or(&found.first()?.raw);
    let operators = [
        ("differs", Operator::NotIn),
        ("at_least", Operator::AtLeast),
        ("at_most", Operator::AtMost),
        ("above", Operator::Above),
        ("below", Operator::Below),
    ];

    let operator = operators
        .into_iter()
        .find(|(rule, _)| found.has(rule))
        .map_or(Operator::In, |(_, operator)| operator);

    let values = match found.last()?.condition() {
        // Versions do not order like numbers: 2.10 comes after 2.9.
        _ if found.has("comparator") && attribute.to_lowercase().contains("version") => {
            return None;
        }
        _ if found.has("comparator") || found.first()?.number().is_some() => {
            vec![found.numbers().first()?.to_string()]
        }
        Some(condition) if condition.attribute == *attribute => condition.values.clone(),
        Some(_) if !found.text().contains('=') => return None,
        _ => vec![found.last()?.raw.clone()],
    };

    Some(Kind::Condition(Condition {
        attribute: attribute.clone(),
        operator,
        values,
    }))
}
