//! Splits a sentence into tokens.

use std::ops::Range;

use jiff::tz::TimeZone;

use crate::Condition;
use crate::grammar::{CLOSED, Match, RESERVED};

#[derive(Debug, Clone, PartialEq)]
pub enum Kind {
    Word,
    Quoted,
    Number(f64),
    Percent(f64),
    Hours(f64),
    Flag(String),
    Metric(String),
    Attribute(String),
    Environment(String),
    Zone(TimeZone),
    Condition(Condition),
    /// A name that could mean any of these.
    Ambiguous(Vec<String>),
}

#[derive(Debug, Clone, PartialEq)]
pub struct Token {
    pub raw: String,
    /// What the grammar's literals are compared with. Empty for quotations and for names of flags and audiences.
    pub word: String,
    pub kind: Kind,
    /// Positions in the original sentence, which show whether two tokens were neighbours.
    pub span: Range<usize>,
}

impl Token {
    pub fn new(raw: &str) -> Self {
        Self {
            raw: raw.to_owned(),
            word: raw.to_lowercase(),
            kind: Kind::Word,
            span: 0..0,
        }
    }

    pub fn is(&self, rule: &str) -> bool {
        std::slice::from_ref(self).is(rule)
    }

    pub fn number(&self) -> Option<f64> {
        match self.kind {
            Kind::Number(number) | Kind::Percent(number) => Some(number),
            _ => None,
        }
    }

    pub fn hours(&self) -> Option<f64> {
        if let Kind::Hours(hours) = self.kind {
            Some(hours)
        } else {
            None
        }
    }

    pub fn flag(&self) -> Option<&str> {
        if let Kind::Flag(key) = &self.kind {
            Some(key)
        } else {
            None
        }
    }

    pub fn zone(&self) -> Option<&TimeZone> {
        if let Kind::Zone(zone) = &self.kind {
            Some(zone)
        } else {
            None
        }
    }

    pub fn condition(&self) -> Option<&Condition> {
        if let Kind::Condition(condition) = &self.kind {
            Some(condition)
        } else {
            None
        }
    }

    /// Whether it may be part of a new flag's name.
    pub fn is_open(&self) -> bool {
        match self.kind {
            Kind::Percent(_) | Kind::Zone(_) => false,
            Kind::Number(_) | Kind::Hours(_) => self.raw.chars().all(char::is_alphabetic),
            _ => {
                self.raw.starts_with(char::is_alphanumeric) && !CLOSED.contains(self.word.as_str())
            }
        }
    }

    /// Whether it may be part of a loose reference to a flag.
    pub fn is_name(&self) -> bool {
        self.is_open() && self.condition().is_none() && !RESERVED.contains(self.word.as_str())
    }

    /// Whether it is written like an identifier.
    pub fn is_key(&self) -> bool {
        let is_camel_case =
            self.raw.starts_with(char::is_lowercase) && self.raw.contains(char::is_uppercase);
        self.kind == Kind::Quoted
            || (self.is_open() && (self.raw.contains(['-', '_', '.']) || is_camel_case))
    }

    fn is_user_id(&self) -> bool {
        let word = &self.word;
        let is_numbered = [
            "user", "usr", "u", "uid", "cust", "customer", "acct", "account",
        ]
        .iter()
        .any(|prefix| {
            word.strip_prefix(prefix).is_some_and(|id| {
                id.trim_start_matches(['-', '_', ':'])
                    .starts_with(char::is_numeric)
            })
        });
        self.kind == Kind::Word && (is_numbered || word.find('@').is_some_and(|at| at > 0))
    }

    pub fn is_in_class(&self, class: &str) -> bool {
        let word = &self.word;
        let is_digits_with = |separator: char| {
            word.starts_with(char::is_numeric)
                && word.contains(separator)
                && word
                    .chars()
                    .all(|character| character.is_ascii_digit() || character == separator)
        };

        match (class, &self.kind) {
            ("NUMBER", Kind::Number(_))
            | ("PERCENT", Kind::Percent(_))
            | ("DURATION", Kind::Hours(_))
            | ("QUOTED", Kind::Quoted)
            | ("FLAG", Kind::Flag(_))
            | ("METRIC" | "METRIC_WORD", Kind::Metric(_))
            | ("ATTRIBUTE", Kind::Attribute(_))
            | ("ENVIRONMENT", Kind::Environment(_))
            | ("ZONE", Kind::Zone(_))
            | ("AMBIGUOUS", Kind::Ambiguous(_))
            | ("CONDITION", Kind::Condition(_)) => true,
            ("LANGUAGE_ATTRIBUTE", Kind::Attribute(_)) => {
                word.ends_with("language") || word == "locale"
            }
            ("USER", Kind::Condition(condition)) => condition.attribute == crate::USER,
            ("SEGMENT", Kind::Condition(condition)) => condition.attribute == crate::SEGMENT,
            ("YEAR", Kind::Number(year)) => (1970.0..3000.0).contains(year),
            ("NAME", Kind::Word) => self.is_name(),
            ("METRIC_WORD", Kind::Word | Kind::Quoted) => {
                (self.is_name() || word == "time") && !self.is("guard_word")
            }
            ("PAST", Kind::Word) => word.len() > 4 && word.ends_with("ed"),
            ("GERUND", Kind::Word) => word.len() > 4 && word.ends_with("ing"),
            ("VERSION_NAME", _) => {
                self.raw.len() > "versions".len()
                    && self
                        .raw
                        .to_lowercase()
                        .trim_end_matches('s')
                        .ends_with("version")
            }
            ("VERSION", _) => self
                .raw
                .trim_start_matches('v')
                .split('.')
                .all(|part| part.parse::<u32>().is_ok()),
            ("OPEN", _) => self.is_open(),
            ("KEY", _) => self.is_key(),
            ("USER_ID", _) => self.is_user_id(),
            ("DOMAIN", _) => match word.find('@') {
                Some(at) => at == 0 && word.contains('.'),
                None => [".com", ".org", ".net", ".io", ".dev", ".co"]
                    .iter()
                    .any(|ending| word.ends_with(ending)),
            },
            ("CHANNEL", _) => word.len() > 1 && word.starts_with(['#', '@']),
            ("CLOCK", _) => is_digits_with(':'),
            ("DATE", _) => word.len() == 10 && is_digits_with('-'),
            ("INSTANT", _) => word.len() > 15 && self.raw.parse::<jiff::Timestamp>().is_ok(),
            _ => false,
        }
    }
}

/// Replaces a range with one token.
pub fn merge(tokens: &mut Vec<Token>, range: Range<usize>, kind: Kind) {
    let at = range.start;
    let parts: Vec<Token> = tokens.drain(range).collect();
    let (Some(first), Some(last)) = (parts.first(), parts.last()) else {
        return;
    };
    let keeps_word =
        parts.len() == 1 && !matches!(kind, Kind::Flag(_) | Kind::Condition(_) | Kind::Percent(_));
    let word = if keeps_word {
        first.word.clone()
    } else {
        String::new()
    };

    tokens.insert(
        at,
        Token {
            raw: parts.text(),
            word,
            kind,
            span: first.span.start..last.span.end,
        },
    );
}

/// Merges every match of a rule that `read` accepts.
pub fn tag(tokens: &mut Vec<Token>, rule: &str, read: impl Fn(&[Token]) -> Option<Kind>) {
    let mut from = 0;
    while let Some(range) = tokens.locate(rule, from) {
        from = range.start + 1;
        if let Some(kind) = tokens.get(range.clone()).and_then(&read) {
            merge(tokens, range, kind);
        }
    }
}

/// All punctuation between clauses becomes a comma.
pub fn split(text: &str) -> Vec<Token> {
    let text = text
        .replace(['‘', '’'], "'")
        .replace(['“', '”'], "\"")
        .replace('−', "-")
        .replace(" w/ ", " with ")
        .replace("the States", "the US");

    let mut rest = text.as_str();
    let mut tokens: Vec<Token> = Vec::new();
    while let Some(first) = rest.chars().next() {
        let after = rest.get(first.len_utf8()..).unwrap_or_default();
        let is_possessive = first == '\'' && after.starts_with(' ');
        if let Some((quoted, tail)) = after
            .split_once(first)
            .filter(|_| "\"'`".contains(first) && !is_possessive)
        {
            tokens.push(Token {
                word: String::new(),
                kind: Kind::Quoted,
                ..Token::new(quoted)
            });

            rest = tail;
            continue;
        }

        let starts_word = first.is_alphanumeric()
            || ("-.".contains(first) && after.starts_with(char::is_numeric))
            || ("#@".contains(first) && after.starts_with(char::is_alphabetic));
        let is_pair = ["->", "=>", ">=", "<=", "!=", "=="]
            .iter()
            .any(|pair| rest.starts_with(pair));
        let length = first.len_utf8()
            + if starts_word {
                word_length(first, after)
            } else {
                usize::from(is_pair)
            };

        let (raw, tail) = rest.split_at(length);
        rest = tail;
        let word = match raw {
            _ if starts_word => {
                tokens.extend(expand(raw).into_iter().map(Token::new));
                continue;
            }
            "." | "," | ";" | ":" | "!" | "?" | "(" | ")" | "-" | "–" | "—" | "…" | "\n" => {
                ","
            }
            "->" | "=>" | "→" => "to",
            "&" => "and",
            "+" if !after.starts_with(char::is_numeric) => "plus",
            "@" => "at",
            "/" => "slash",
            _ if first.is_whitespace() || "'*\u{feff}🙏🚀🔥🚨🎉👍".contains(first) => {
                continue;
            }
            _ => raw,
        };

        if word != "," || tokens.last().is_some_and(|last| last.word != ",") {
            tokens.push(Token {
                word: word.to_owned(),
                ..Token::new(raw)
            });
        }
    }

    tokens
}

fn word_length(mut previous: char, text: &str) -> usize {
    let mut chars = text.char_indices().peekable();
    while let Some((at, c)) = chars.next() {
        let next = chars.peek().map_or(' ', |(_, next)| *next);
        let joins = ("-_.:@'".contains(c) && next.is_alphanumeric())
            || (",+".contains(c) && previous.is_numeric() && next.is_numeric());
        if !c.is_alphanumeric() && !joins {
            return at;
        }
        previous = c;
    }
    text.len()
}

/// Expands contractions, and separates a number from its unit.
fn expand(raw: &str) -> Vec<&str> {
    let lower = raw.to_ascii_lowercase();
    let without = |suffix: &str| raw.get(..lower.strip_suffix(suffix)?.len());
    match lower.as_str() {
        "a.m" => return vec!["am"],
        "p.m" => return vec!["pm"],
        "colour" => return vec!["color"],
        "let's" => return vec!["lets"],
        "can't" | "cant" | "cannot" => return vec!["can", "not"],
        "won't" | "wont" => return vec!["will", "not"],
        "dont" | "doesnt" | "didnt" | "isnt" | "arent" | "shouldnt" | "havent" | "hasnt" => {
            return without("nt").into_iter().chain(["not"]).collect();
        }
        "whats" | "whos" | "hows" => return without("s").into_iter().chain(["is"]).collect(),
        "it's" | "that's" | "what's" | "who's" | "how's" | "there's" | "where's" | "why's" => {
            return without("'s").into_iter().chain(["is"]).collect();
        }
        _ => {}
    }

    for (suffix, word) in [
        ("n't", "not"),
        ("'re", "are"),
        ("'d", "would"),
        ("'ve", "have"),
        ("'ll", "will"),
        ("'m", "am"),
    ] {
        if let Some(stem) = without(suffix) {
            return vec![stem, word];
        }
    }

    // "2,5" may be a decimal and "10-20" a range, so only longer lists are split.
    let items: Vec<&str> = raw.split([',', '-']).collect();
    if items.len() > 2 && items.iter().all(|item| item.parse::<u8>().is_ok()) {
        return items;
    }
    let (number, unit) = raw.split_at(
        raw.find(|character: char| !character.is_ascii_digit() && !".:".contains(character))
            .unwrap_or(0),
    );

    match unit.to_ascii_lowercase().as_str() {
        _ if number.is_empty() => vec![without("'s").unwrap_or(raw)],
        "st" | "nd" | "rd" | "th" => vec![number, "th"],
        "am" | "pm" | "ms" | "pct" | "pc" | "percent" => vec![number, unit],
        _ if Token::new(unit).is("unit") => vec![number, unit],
        _ => vec![raw],
    }
}
