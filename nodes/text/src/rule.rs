//! The text of a targeting rule, as typed on a command line, into the rule the server compiles.
//!
//! ```text
//! rule       = [ id ":" ] ( "always" | condition { "and" condition } ) "->" serve
//! condition  = attribute operator value
//!            | attribute [ "not" ] "in" "[" value { "," value } "]"
//!            | attribute ( "starts_with" | "ends_with" | "contains" ) "[" value { "," value } "]"
//!            | attribute [ "not" ] "exists"
//!            | [ "not" ] "in-segment" "(" segment { "," segment } ")"
//! operator   = "=" | "==" | "!=" | "<" | "<=" | ">" | ">=" | "starts_with" | "ends_with" | "contains"
//! value      = "text" | 'text' | number | true | false
//! serve      = variant | ( "split" | "sticky" ) variant "=" weight { "," variant "=" weight } [ "by" attribute ]
//!            | "ramp" variant "from" [ weight "at" ] time "to" [ weight "at" ] time [ "else" variant ]
//! condition  = also: attribute [ "or" "targetingKey" ] [ "not" ] operator value { "ignore-case" | "any-item" | "convert" }
//!            | attribute ( "matches" | "in-network" ) text or list
//!            | "bucket" [ "not" ] "from" share "to" share hashing
//! hashing    = "hashed" function "seed" [ "of" buckets ] [ "by" attribute { "or" attribute } ] [ "exactly" list ], also after a split
//! weight     = basis points, or a percentage as 12.5%
//! time       = "2026-12-01T08:00:00Z", or unix seconds
//! ```
//!
//! There is no `or`: rules are tried in order, so an alternative is another rule. Text is quoted, always: `DE` and
//! `true` and `10` without quotes would otherwise mean different things by accident. Every error points to a character.

mod options;
mod ramp;

use std::fmt;

use featureops_evaluation::limits::{MAX_CONDITIONS, MAX_SPLIT, MAX_VALUES};
use featureops_proto::v1;
use featureops_proto::v1::condition::Operator;
use prost_types::value::Kind;

use crate::format::basis_points_of_percent;

/// Longest rule text.
pub const MAX_RULE_BYTES: usize = 16 * 1024;

/// What is wrong, and where.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleError {
    pub text: String,
    /// Byte offset into `text`.
    pub at: usize,
    pub message: String,
}

impl fmt::Display for RuleError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Long rules are shown around the fault only.
        let characters: Vec<char> = self.text.chars().collect();
        let column = self
            .text
            .get(..self.at)
            .map_or(characters.len(), |before| before.chars().count());

        let start = column.saturating_sub(60);
        let shown: String = characters
            .iter()
            .skip(start)
            .take(100)
            .map(|character| {
                if character.is_control() {
                    ' '
                } else {
                    *character
                }
            })
            .collect();

        write!(
            f,
            "{}\n  {shown}\n  {}^",
            self.message,
            " ".repeat(column.saturating_sub(start))
        )
    }
}

impl std::error::Error for RuleError {}

#[derive(Debug, Clone, PartialEq)]
enum Token {
    Word(String),
    Text(String),
    Number(f64),
    Percent(f64),
    Symbol(&'static str),
    End,
}

#[derive(Debug, Clone)]
struct Placed {
    token: Token,
    at: usize,
}

/// As [`parse_named_rule`]; `default_id` names it unless the text does.
pub fn parse_rule(text: &str, default_id: &str) -> Result<v1::Rule, RuleError> {
    parse_named_rule(text).map(|(id, rule)| v1::Rule {
        id: id.unwrap_or_else(|| default_id.to_owned()),
        ..rule
    })
}

/// Parses one rule: the id that the text names it by, if it does, and the rule without it.
///
/// # Errors
/// With the place of the first character that cannot be read.
pub fn parse_named_rule(text: &str) -> Result<(Option<String>, v1::Rule), RuleError> {
    let mut parser = Parser::new(text, "rule")?;
    let id = parser.id();
    let conditions = parser.conditions()?;
    parser.symbol("->", "'->' and what to serve, e.g. country = \"DE\" -> on")?;
    let serve = parser.serve()?;
    match parser.peek().token {
        Token::End => Ok((
            id,
            v1::Rule {
                id: String::new(),
                conditions,
                serve: Some(serve),
                name: String::new(),
            },
        )),
        _ => {
            Err(parser.error("unexpected text after the rule; use a separate --rule for each rule"))
        }
    }
}

/// Parses the conditions of one clause, without what is served: `country = "DE" and plan = "pro"`.
///
/// # Errors
/// With the place of the first character that cannot be read.
pub fn parse_clause(text: &str) -> Result<Vec<v1::Condition>, RuleError> {
    let mut parser = Parser::new(text, "clause")?;
    let conditions = parser.conditions()?;
    match parser.peek().token {
        Token::End if conditions.is_empty() => {
            Err(parser.error("a clause needs at least one condition"))
        }
        Token::End => Ok(conditions),
        _ => Err(parser
            .error("conditions are joined by 'and'; found unexpected text after the last one")),
    }
}

fn tokens(text: &str) -> Result<Vec<Placed>, RuleError> {
    let fault = |at: usize, message: &str| RuleError {
        text: text.to_owned(),
        at,
        message: message.to_owned(),
    };

    let mut found = Vec::new();
    let mut characters = text.char_indices().peekable();
    while let Some((at, c)) = characters.next() {
        let followed = |characters: &mut std::iter::Peekable<std::str::CharIndices<'_>>,
                        wanted: char| {
            characters.next_if(|(_, next)| *next == wanted).is_some()
        };

        let token = match c {
            _ if c.is_whitespace() => continue,
            '[' => Token::Symbol("["),
            ']' => Token::Symbol("]"),
            ',' => Token::Symbol(","),
            ':' => Token::Symbol(":"),
            '=' => {
                // `=` and `==` mean the same, whichever language the hand is used to.
                let _ = followed(&mut characters, '=');
                Token::Symbol("=")
            }
            '!' if followed(&mut characters, '=') => Token::Symbol("!="),
            '<' => Token::Symbol(if followed(&mut characters, '=') {
                "<="
            } else {
                "<"
            }),
            '>' => Token::Symbol(if followed(&mut characters, '=') {
                ">="
            } else {
                ">"
            }),
            '-' if followed(&mut characters, '>') => Token::Symbol("->"),
            '"' | '\'' => Token::Text(quoted(c, at, &mut characters, fault)?),
            _ if c.is_ascii_digit() || c == '-' || c == '+' => {
                let mut digits = String::from(c);
                while let Some((_, next)) = characters.next_if(|(_, next_character)| {
                    next_character.is_ascii_alphanumeric() || matches!(next_character, '.' | '_')
                }) {
                    digits.push(next);

                    // The sign of an exponent belongs to the number.
                    if matches!(next, 'e' | 'E')
                        && let Some((_, sign)) = characters
                            .next_if(|(_, next_character)| matches!(next_character, '+' | '-'))
                    {
                        digits.push(sign);
                    }
                }

                match digits.parse::<f64>() {
                    Ok(number) if number.is_finite() => {
                        if followed(&mut characters, '%') {
                            Token::Percent(number)
                        } else {
                            Token::Number(number)
                        }
                    }
                    // A variant or attribute may begin with a digit: 50off.
                    _ if c.is_ascii_digit() => Token::Word(word(digits, &mut characters)),
                    _ => return Err(fault(at, "this is not a finite number")),
                }
            }
            _ if c.is_alphabetic() || matches!(c, '_' | '$' | '/') => {
                Token::Word(word(String::from(c), &mut characters))
            }
            // Nothing else stands in parentheses.
            '(' if found
                .last()
                .is_some_and(|last: &Placed| last.token == in_segment()) =>
            {
                Token::Symbol("(")
            }
            ')' if found
                .iter()
                .rev()
                .any(|earlier: &Placed| earlier.token == Token::Symbol("(")) =>
            {
                Token::Symbol(")")
            }
            '(' | ')' => {
                return Err(fault(
                    at,
                    "parentheses are only allowed in in-segment(NAME); use [ ] for a list and a separate \
                     rule for an alternative",
                ));
            }
            '&' => return Err(fault(at, "conditions are joined by 'and'")),
            '|' => {
                return Err(fault(
                    at,
                    "there is no 'or': write the alternative as another rule",
                ));
            }
            _ => return Err(fault(at, "unexpected character")),
        };

        found.push(Placed { token, at });
    }

    found.push(Placed {
        token: Token::End,
        at: text.len(),
    });

    Ok(found)
}

/// Reads a string up to its closing quote. `at` is the position of the opening one.
fn quoted(
    quote: char,
    at: usize,
    characters: &mut impl Iterator<Item = (usize, char)>,
    fault: impl Fn(usize, &str) -> RuleError,
) -> Result<String, RuleError> {
    let mut value = String::new();
    loop {
        match characters.next() {
                        Some((_, end)) if end == quote => break,
                        Some((place, '\\')) => match characters.next() {
                            Some((_, escaped @ ('"' | '\'' | '\\'))) => value.push(escaped),
                            Some((_, 'n')) => value.push('\n'),
                            Some((_, 't')) => value.push('\t'),
                            other => {
                                value.push(escaped(other, characters).ok_or_else(|| {
                                    fault(
                                        place,
                                        "an escape is one of \\\" \\' \\\\ \\n \\t \\r \\u00e9; in a pattern, write \\d as \\\\d",
                                    )
                                })?)
                            }
                        },
                        Some((_, other)) => value.push(other),
                        None => {
                            return Err(fault(
                                at,
                                "this string is not closed; add the matching quote",
                            ));
                        }
                    }
    }

    Ok(value)
}

/// The rarer escapes of JSON, in which rules print their values.
fn escaped(
    letter: Option<(usize, char)>,
    rest: &mut impl Iterator<Item = (usize, char)>,
) -> Option<char> {
    match letter?.1 {
        'r' => Some('\r'),
        'b' => Some('\u{8}'),
        'f' => Some('\u{c}'),
        'u' => char::from_u32(
            (0..4).try_fold(0, |code, _| Some(code * 16 + rest.next()?.1.to_digit(16)?))?,
        ),
        _ => None,
    }
}

fn in_segment() -> Token {
    Token::Word("in-segment".to_owned())
}

/// The rest of a bare word. A dash belongs to it unless it begins the arrow.
fn word(start: String, characters: &mut std::iter::Peekable<std::str::CharIndices<'_>>) -> String {
    let mut word = start;
    loop {
        let mut ahead = characters.clone();
        match (ahead.next(), ahead.next()) {
            (Some((_, '-')), Some((_, '>'))) => return word,
            (Some((_, c)), _)
                if c.is_alphanumeric() || matches!(c, '_' | '.' | '-' | '/' | '$') =>
            {
                word.push(c);
                characters.next();
            }
            _ => return word,
        }
    }
}

struct Parser<'a> {
    text: &'a str,
    tokens: Vec<Placed>,
    next: usize,
}

impl<'a> Parser<'a> {
    fn new(text: &'a str, noun: &str) -> Result<Self, RuleError> {
        if text.len() > MAX_RULE_BYTES {
            let message = format!("a {noun} has at most {MAX_RULE_BYTES} bytes");
            return Err(RuleError {
                text: text.chars().take(60).collect(),
                at: 0,
                message,
            });
        }
        Ok(Self {
            text,
            tokens: tokens(text)?,
            next: 0,
        })
    }

    fn peek(&self) -> Placed {
        self.ahead(0)
    }

    fn ahead(&self, by: usize) -> Placed {
        let end = || Placed {
            token: Token::End,
            at: self.text.len(),
        };
        self.tokens
            .get(self.next.saturating_add(by))
            .cloned()
            .unwrap_or_else(end)
    }

    fn take(&mut self) -> Placed {
        let placed = self.peek();
        self.next = self.next.saturating_add(1);
        placed
    }

    fn error(&self, message: impl Into<String>) -> RuleError {
        self.error_at(self.peek().at, message)
    }

    fn error_at(&self, at: usize, message: impl Into<String>) -> RuleError {
        RuleError {
            text: self.text.to_owned(),
            at,
            message: message.into(),
        }
    }

    /// Takes the symbol if it comes next.
    fn skip(&mut self, symbol: &'static str) -> bool {
        let found = self.peek().token == Token::Symbol(symbol);
        self.next = self.next.saturating_add(usize::from(found));
        found
    }

    fn symbol(&mut self, symbol: &'static str, wanted: &str) -> Result<(), RuleError> {
        if self.skip(symbol) {
            Ok(())
        } else {
            Err(self.error(format!("expected {wanted}")))
        }
    }

    fn keyword(&mut self, keyword: &str) -> bool {
        let found =
            matches!(self.peek().token, Token::Word(word) if word.eq_ignore_ascii_case(keyword));
        self.next = self.next.saturating_add(usize::from(found));
        found
    }

    /// `id:` in front. An attribute is never followed by a colon.
    fn id(&mut self) -> Option<String> {
        let (Token::Word(id) | Token::Text(id)) = self.peek().token else {
            return None;
        };
        if self.ahead(1).token != Token::Symbol(":") {
            return None;
        }
        self.next = self.next.saturating_add(2);
        Some(id)
    }

    fn conditions(&mut self) -> Result<Vec<v1::Condition>, RuleError> {
        let mut conditions = Vec::new();

        // `always -> on` says aloud what `-> on` says too.
        if self.peek().token == Token::Symbol("->")
            || (self.ahead(1).token == Token::Symbol("->") && self.keyword("always"))
        {
            return Ok(conditions);
        }

        loop {
            conditions.push(self.condition()?);
            if conditions.len() > MAX_CONDITIONS {
                return Err(self.error(format!("a rule has at most {MAX_CONDITIONS} conditions")));
            }
            if self.keyword("and") {
                continue;
            }
            if self.keyword("or") {
                self.next = self.next.saturating_sub(1);
                return Err(self.error("there is no 'or': write the alternative as another rule"));
            }

            return Ok(conditions);
        }
    }

    fn condition(&mut self) -> Result<v1::Condition, RuleError> {
        let asks = |parser: &Self, by: usize| {
            parser.ahead(by).token == in_segment()
                && parser.ahead(by + 1).token == Token::Symbol("(")
        };

        if asks(self, 0) {
            return self.segments(Operator::InSegment);
        }
        if asks(self, 1) && self.keyword("not") {
            return self.segments(Operator::NotInSegment);
        }
        if self.is_at_buckets() {
            return self.buckets();
        }
        let placed = self.take();
        let attribute = match placed.token {
            Token::Word(word) if !matches!(word.as_str(), "and" | "or" | "not" | "in") => word,
            // In quotes an attribute may have any characters.
            Token::Text(text) if !text.is_empty() => text,
            _ => {
                return Err(self.error_at(
                    placed.at,
                    "expected an attribute of the context, such as country",
                ));
            }
        };

        let mut options = v1::condition::Options::default();
        let is = |parser: &Self, by: usize, word: &str| {
            parser.ahead(by).token == Token::Word(word.to_owned())
        };
        if is(self, 0, "or") && is(self, 1, "targetingKey") {
            options.or_targeting_key = true;
            self.next = self.next.saturating_add(2);
        }

        let negatable = [
            "starts_with",
            "ends_with",
            "contains",
            "matches",
            "in-network",
        ];

        let is_negatable = negatable.iter().any(|word| is(self, 1, word))
            || matches!(self.ahead(1).token, Token::Symbol("<" | "<=" | ">" | ">="));
        options.negate = is_negatable && self.keyword("not");
        let placed = self.take();
        let (operator, values) = match placed.token {
            Token::Symbol("=") => (Operator::Equals, vec![self.value()?]),
            Token::Symbol("!=") => (Operator::NotEquals, vec![self.value()?]),
            Token::Symbol("<") => (Operator::Less, vec![self.value()?]),
            Token::Symbol("<=") => (Operator::LessOrEqual, vec![self.value()?]),
            Token::Symbol(">") => (Operator::Greater, vec![self.value()?]),
            Token::Symbol(">=") => (Operator::GreaterOrEqual, vec![self.value()?]),
            Token::Word(word) => match word.to_ascii_lowercase().as_str() {
                "starts_with" => (Operator::StartsWith, self.texts("starts_with")?),
                "ends_with" => (Operator::EndsWith, self.texts("ends_with")?),
                "contains" => (Operator::Contains, self.texts("contains")?),
                "in" => (Operator::In, self.list()?),
                "matches" => (Operator::Matches, self.texts("matches")?),
                "in-network" => (Operator::InNetwork, self.texts("in-network")?),
                "exists" => (Operator::Exists, Vec::new()),
                "not" if self.keyword("in") => (Operator::NotIn, self.list()?),
                "not" if self.keyword("exists") => (Operator::NotExists, Vec::new()),
                "not" => return Err(self.error("expected 'in' or 'exists' after 'not'")),
                _ => return Err(self.error_at(placed.at, OPERATORS)),
            },
            _ => return Err(self.error_at(placed.at, OPERATORS)),
        };

        Ok(v1::Condition {
            attribute,
            operator: operator.into(),
            values,
            options: self.options(options),
        })
    }

    /// `in-segment(beta,staff)`.
    fn segments(&mut self, operator: Operator) -> Result<v1::Condition, RuleError> {
        self.next = self.next.saturating_add(2);
        let mut values = Vec::new();
        loop {
            let placed = self.take();
            let (Token::Word(id) | Token::Text(id)) = placed.token else {
                return Err(self.error_at(placed.at, "expected a segment, e.g. in-segment(beta)"));
            };
            values.push(prost_types::Value {
                kind: Some(Kind::StringValue(id)),
            });
            if values.len() > MAX_VALUES {
                return Err(self.error(format!("a list has at most {MAX_VALUES} segments")));
            }
            if self.skip(")") {
                return Ok(v1::Condition {
                    operator: operator.into(),
                    values,
                    ..Default::default()
                });
            }

            self.symbol(",", "',' or ')'")?;
        }
    }

    fn value(&mut self) -> Result<prost_types::Value, RuleError> {
        let placed = self.take();
        let kind = match placed.token {
            Token::Text(text) => Kind::StringValue(text),
            Token::Number(number) => Kind::NumberValue(number),
            Token::Word(word) if word == "true" => Kind::BoolValue(true),
            Token::Word(word) if word == "false" => Kind::BoolValue(false),
            Token::Word(word) => {
                return Err(self.error_at(placed.at, format!("strings must be quoted: \"{word}\"")));
            }
            Token::Symbol("[") => {
                return Err(self.error_at(
                    placed.at,
                    "a list requires 'in': plan in [\"pro\",\"team\"]",
                ));
            }
            _ => {
                return Err(self.error_at(
                    placed.at,
                    "expected a value: \"text\", a number, true or false",
                ));
            }
        };

        Ok(prost_types::Value { kind: Some(kind) })
    }

    /// One text, or a list of which any may match.
    fn texts(&mut self, operator: &str) -> Result<Vec<prost_types::Value>, RuleError> {
        let Placed { token, at } = self.peek();
        let values = if token == Token::Symbol("[") {
            self.list()?
        } else {
            vec![self.value()?]
        };
        if values
            .iter()
            .all(|value| matches!(value.kind, Some(Kind::StringValue(_))))
        {
            return Ok(values);
        }
        Err(self.error_at(at, format!("{operator} requires a quoted string")))
    }

    fn list(&mut self) -> Result<Vec<prost_types::Value>, RuleError> {
        self.symbol("[", "a list, e.g. [\"pro\",\"team\"]")?;
        let mut values = vec![self.value()?];
        while !self.skip("]") {
            self.symbol(",", "',' or ']'")?;
            values.push(self.value()?);
            if values.len() > MAX_VALUES {
                return Err(self.error(format!("a list has at most {MAX_VALUES} values")));
            }
        }
        Ok(values)
    }

    fn variant(&mut self) -> Result<String, RuleError> {
        let placed = self.take();
        match placed.token {
            Token::Word(word) | Token::Text(word) => Ok(word),
            Token::Number(number) => Ok(number.to_string()),
            _ => Err(self.error_at(placed.at, "expected a variant")),
        }
    }

    fn serve(&mut self) -> Result<v1::rule::Serve, RuleError> {
        let followed_by_end = self.ahead(1).token == Token::End;
        if !followed_by_end && self.keyword("ramp") {
            return self.ramp().map(v1::rule::Serve::Ramp);
        }
        let sticky = !followed_by_end && self.keyword("sticky");
        if followed_by_end || !(sticky || self.keyword("split")) {
            return self.variant().map(v1::rule::Serve::Variant);
        }
        let start = self.peek().at;
        let mut variants = Vec::new();
        loop {
            let variant = self.variant()?;
            self.symbol("=", "'=' and a weight, e.g. split on=2500,off=7500")?;
            variants.push(v1::WeightedVariant {
                variant,
                weight_basis_points: self.weight()?,
            });

            if variants.len() > MAX_SPLIT {
                return Err(self.error(format!("a split has at most {MAX_SPLIT} variants")));
            }
            if !self.skip(",") {
                break;
            }
        }

        let sum: u64 = variants
            .iter()
            .map(|weighted_variant| u64::from(weighted_variant.weight_basis_points))
            .sum();

        if sum == 100 {
            let message =
                "weights must sum to 100%; add % to each, because plain numbers are basis points";
            return Err(self.error_at(start, message));
        }

        if sum != 10_000 {
            return Err(self.error_at(
                start,
                format!(
                    "weights must sum to 100%; these sum to {}%",
                    sum as f64 / 100.0
                ),
            ));
        }

        let attribute = if self.keyword("by") {
            self.variant()?
        } else {
            String::new()
        };

        let hashing = if self.keyword("hashed") {
            Some(Box::new(self.hashing()?))
        } else {
            None
        };

        Ok(v1::rule::Serve::Split(v1::Split {
            variants,
            sticky,
            runs: Vec::new(),
            attribute,
            hashing,
        }))
    }

    fn weight(&mut self) -> Result<u32, RuleError> {
        let placed = self.take();
        let basis_points = match placed.token {
            Token::Number(number) => number,
            Token::Percent(percent) => basis_points_of_percent(percent),
            _ => {
                return Err(self.error_at(
                    placed.at,
                    "expected a weight: basis points, or a percentage such as 25%",
                ));
            }
        };

        if basis_points.fract() != 0.0 || !(0.0..=10_000.0).contains(&basis_points) {
            return Err(self.error_at(
                placed.at,
                "a weight is a whole number of basis points from 0 to 10000",
            ));
        }

        // In range and whole: checked just above.
        Ok(basis_points as u32)
    }
}

const OPERATORS: &str = "expected an operator: = != < <= > >= in, not in, starts_with, ends_with, contains, exists, not exists, matches, in-network";

/// A rule as the text that would parse to it, for tables.
#[must_use]
pub fn describe_rule(rule: &v1::Rule) -> String {
    describe_with(rule, |basis_points| basis_points.to_string())
}

/// A rule as text for people, with a split's weights in percent.
#[must_use]
pub fn describe_rule_in_percent(rule: &v1::Rule) -> String {
    describe_with(rule, crate::format::share_text)
}

fn describe_with(rule: &v1::Rule, weight: fn(u32) -> String) -> String {
    let conditions: Vec<String> = rule.conditions.iter().map(describe_condition).collect();
    let serve = match &rule.serve {
        Some(v1::rule::Serve::Variant(variant)) => quoted_unless_plain(variant),
        Some(v1::rule::Serve::Split(split)) => {
            let parts: Vec<String> = split
                .variants
                .iter()
                .map(|weighted_variant| {
                    format!(
                        "{}={}",
                        quoted_unless_plain(&weighted_variant.variant),
                        weight(weighted_variant.weight_basis_points)
                    )
                })
                .collect();

            let by = Some(&split.attribute)
                .filter(|attribute| !attribute.is_empty())
                .map(|attribute| format!(" by {}", quoted_unless_plain(attribute)))
                .or_else(|| split.hashing.as_deref().map(options::describe_hashing));

            format!(
                "{} {}{}",
                if split.sticky { "sticky" } else { "split" },
                parts.join(","),
                by.unwrap_or_default()
            )
        }
        Some(v1::rule::Serve::Ramp(ramp)) => ramp::describe(ramp),
        None => "(nothing)".to_owned(),
    };

    let conditions = if conditions.is_empty() {
        "always".to_owned()
    } else {
        conditions.join(" and ")
    };

    format!("{conditions} -> {serve}")
}

fn describe_condition(condition: &v1::Condition) -> String {
    let options = condition.options.as_deref().cloned().unwrap_or_default();
    let key = if options.or_targeting_key {
        " or targetingKey"
    } else {
        ""
    };

    let not = if options.negate { " not" } else { "" };
    let attribute = format!("{}{key}{not}", quoted_unless_plain(&condition.attribute));
    let values: Vec<String> = condition
        .values
        .iter()
        .map(crate::format::value_text)
        .collect();

    let first = if values.len() > 1 {
        format!("[{}]", values.join(","))
    } else {
        values.concat()
    };

    let text = match condition.operator() {
        Operator::Matches => format!("{attribute} matches {first}"),
        Operator::InNetwork => format!("{attribute} in-network {first}"),
        Operator::InBuckets => options::describe_buckets(condition, &options),
        Operator::Unspecified => format!("{attribute} ? {first}"),
        Operator::Equals => format!("{attribute} = {first}"),
        Operator::NotEquals => format!("{attribute} != {first}"),
        Operator::Less => format!("{attribute} < {first}"),
        Operator::LessOrEqual => format!("{attribute} <= {first}"),
        Operator::Greater => format!("{attribute} > {first}"),
        Operator::GreaterOrEqual => format!("{attribute} >= {first}"),
        Operator::In => format!("{attribute} in [{}]", values.join(",")),
        Operator::NotIn => format!("{attribute} not in [{}]", values.join(",")),
        Operator::StartsWith => format!("{attribute} starts_with {first}"),
        Operator::EndsWith => format!("{attribute} ends_with {first}"),
        Operator::Contains => format!("{attribute} contains {first}"),
        Operator::Exists => format!("{attribute} exists"),
        Operator::NotExists => format!("{attribute} not exists"),
        Operator::InSegment => format!("in-segment({})", segments_text(condition)),
        Operator::NotInSegment => format!("not in-segment({})", segments_text(condition)),
    };

    text + &options::describe_options(&options)
}

fn segments_text(condition: &v1::Condition) -> String {
    let text = |value: &prost_types::Value| match &value.kind {
        Some(Kind::StringValue(id)) => quoted_unless_plain(id),
        _ => crate::format::value_text(value),
    };
    condition
        .values
        .iter()
        .map(text)
        .collect::<Vec<_>>()
        .join(",")
}

/// A clause as the text that would parse to it.
#[must_use]
pub fn describe_clause(conditions: &[v1::Condition]) -> String {
    conditions
        .iter()
        .map(describe_condition)
        .collect::<Vec<_>>()
        .join(" and ")
}

fn quoted_unless_plain(text: &str) -> String {
    let plain = text
        .starts_with(|character: char| character.is_alphabetic() || matches!(character, '_' | '$'))
        && text
            .chars()
            .all(|character| character.is_alphanumeric() || matches!(character, '_' | '.' | '$'))
        && !matches!(
            text,
            "and" | "or" | "not" | "in" | "split" | "sticky" | "ramp" | "always"
        );
    if plain {
        text.to_owned()
    } else {
        serde_json::Value::String(text.to_owned()).to_string()
    }
}

#[cfg(test)]
mod tests;
