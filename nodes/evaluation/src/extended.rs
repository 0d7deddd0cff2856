//! Conditions with options, patterns, networks, times or another product's buckets.

use std::io::Write as _;
use std::net::IpAddr;

use featureops_proto::internal::flag::time_bound;
use featureops_proto::internal::value::string_of;
use featureops_proto::unix_ms;
use featureops_proto::v1::condition::{Operator, Options};
use featureops_proto::v1::{self};
use featureops_values::time::MAX_UNIX_SECONDS;
use ipnet::IpNet;
use prost_types::value::Kind;
use prost_types::{Timestamp, Value};
use regex_lite::{Regex, RegexBuilder};

use crate::condition::Test;
use crate::context::{Context, Seen};
use crate::explain::ScalarType;
use crate::hashing::Hashing;
use crate::identity::converts_key;
use crate::refusal::{Outcome, refused, within};
use crate::{as_float, compile, limits};

/// For this attribute, the clock stands in when a time or a date is compared.
pub(crate) const CURRENT_TIME: &str = "currentTime";
/// Enough for every 64-bit integer and its sign.
const MAX_STACK_DIGITS: usize = 21;
/// Matching takes time in proportion to both of these.
const MAX_PATTERN_BYTES: usize = 32 << 10;
const MAX_MATCHED_BYTES: usize = 4 << 10;

#[derive(Debug)]
enum Check {
    Plain(Test),
    Pattern(Regex),
    Networks(Box<[IpNet]>),
    /// In Unix milliseconds.
    Time(Operator, i64),
    Buckets(Hashing, f64, f64),
}

#[derive(Debug)]
pub(crate) struct Extended {
    check: Check,
    pub(crate) operator: Operator,
    negate: bool,
    lowers: bool,
    any_item: bool,
    convert: bool,
    or_targeting_key: bool,
}

/// The condition without options and with a positive operator, and whether it is negated.
pub(crate) fn positive(given: &v1::Condition) -> (v1::Condition, bool) {
    let operator = match given.operator() {
        Operator::NotEquals => Operator::Equals,
        Operator::NotIn => Operator::In,
        Operator::NotExists => Operator::Exists,
        other => other,
    };
    let negate = given.options.as_ref().is_some_and(|options| options.negate)
        != (operator != given.operator());
    (
        v1::Condition {
            operator: operator.into(),
            options: None,
            ..given.clone()
        },
        negate,
    )
}

fn texts<'v>(given: &'v v1::Condition, path: &str) -> Outcome<Vec<&'v str>> {
    let texts = given.values.iter().map(string_of);
    match texts
        .collect::<Option<Vec<_>>>()
        .filter(|texts| !texts.is_empty())
    {
        Some(texts) => Ok(texts),
        None => refused(
            path,
            given.values.len(),
            "this operator takes one or more strings",
        ),
    }
}

fn pattern(patterns: &[&str], ignore_case: bool, path: &str) -> Outcome<Regex> {
    let build = |text: &str| {
        let built = RegexBuilder::new(text)
            .case_insensitive(ignore_case)
            .size_limit(MAX_PATTERN_BYTES)
            .build();

        built.or_else(|error| {
            refused(
                path,
                text,
                format_args!("is no usable regular expression: {error}"),
            )
        })
    };

    // Each must be whole by itself.
    patterns
        .iter()
        .try_for_each(|pattern| build(pattern).map(drop))?;
    build(&any_pattern(patterns.iter().copied()))
}

/// One pattern that matches where any of these does.
pub(crate) fn any_pattern<'p>(patterns: impl Iterator<Item = &'p str>) -> String {
    let groups = patterns.map(|pattern| format!("(?:{pattern})"));
    Vec::from_iter(groups).join("|")
}

pub(crate) fn network(text: &str, path: &str) -> Outcome<IpNet> {
    let parsed = text
        .parse()
        .ok()
        .or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from));
    parsed.map_or_else(
        || {
            refused(
                path,
                text,
                "is no IP address or network, such as 10.0.0.0/8",
            )
        },
        Ok,
    )
}

impl Extended {
    pub(crate) fn compile(given: &v1::Condition, path: &str) -> Outcome<Self> {
        let Options {
            ignore_case,
            any_item,
            convert,
            or_targeting_key,
            hashing,
            ..
        } = given.options.as_deref().cloned().unwrap_or_default();

        let (mut plain, negate) = positive(given);
        let values = format!("{path}.values");
        within(&values, given.values.len(), limits::MAX_VALUES, "values")?;
        let has_one_value = given.values.len() == 1;
        let check = match (plain.operator(), time_bound(given)) {
            (operator, Some(time)) if has_one_value => Check::Time(operator, unix_ms(&time)),
            (Operator::Matches, _) => {
                Check::Pattern(pattern(&texts(given, &values)?, ignore_case, &values)?)
            }
            (Operator::InNetwork, _) => Check::Networks(
                texts(given, &values)?
                    .iter()
                    .map(|text| network(text, &values))
                    .collect::<Outcome<_>>()?,
            ),
            (Operator::InBuckets, _) => {
                let hashing = Hashing::compile(
                    &hashing.unwrap_or_default(),
                    &format!("{path}.options.hashing"),
                )?;

                match (
                    hashing,
                    given
                        .values
                        .iter()
                        .map(as_float)
                        .collect::<Vec<_>>()
                        .as_slice(),
                ) {
                    (Some(hashing), [Some(from), Some(to)]) if given.attribute.is_empty() => {
                        Check::Buckets(hashing, *from, *to)
                    }
                    _ => {
                        return refused(
                            path,
                            "",
                            "IN_BUCKETS takes a hash function, two numbers from 0 to 1, and no attribute",
                        );
                    }
                }
            }
            _ => {
                if ignore_case {
                    for value in &mut plain.values {
                        if let Some(Kind::StringValue(text)) = &mut value.kind {
                            *text = text.to_lowercase();
                        }
                    }
                }

                Check::Plain(compile::test(&plain, path)?)
            }
        };

        Ok(Self {
            operator: given.operator(),
            lowers: ignore_case && matches!(check, Check::Plain(_)),
            check,
            negate,
            any_item,
            convert: convert || converts_key(given),
            or_targeting_key,
        })
    }

    pub(crate) const fn hashing(&self) -> Option<&Hashing> {
        match &self.check {
            Check::Buckets(hashing, ..) => Some(hashing),
            _ => None,
        }
    }

    /// As [`Test::compares_time`].
    pub(crate) fn compares_time(&self) -> bool {
        match &self.check {
            Check::Plain(test) => test.compares_time(),
            check => matches!(check, Check::Time(..)),
        }
    }

    pub(crate) fn holds(&self, seen: &Seen<'_>, context: &Context<'_>) -> bool {
        let holds = match (seen, &self.check) {
            (_, Check::Buckets(hashing, from, to)) => hashing
                .position(context)
                .is_some_and(|at| (*from..*to).contains(&at)),
            (Seen::Missing, _) if self.or_targeting_key => context
                .unit()
                .is_some_and(|unit| self.in_any_form(&Seen::Text(unit))),
            (Seen::List(items), _) if self.any_item => items
                .iter()
                .any(|item: &Value| self.in_any_form(&Seen::of(Some(item)))),
            _ => self.in_any_form(seen),
        };

        holds != self.negate
    }

    /// As [`Test::compared_type`].
    pub(crate) fn compared_type(&self) -> Option<ScalarType> {
        match &self.check {
            _ if self.convert => None,
            Check::Plain(test) => test.compared_type(),
            Check::Pattern(_) | Check::Networks(_) => Some(ScalarType::Text),
            Check::Time(..) | Check::Buckets(..) => None,
        }
    }

    fn in_any_form(&self, seen: &Seen<'_>) -> bool {
        self.as_it_is(seen)
            || self.convert
                && match seen {
                    Seen::Text(text) => text.parse().is_ok_and(|number: f64| {
                        number.is_finite() && self.as_it_is(&Seen::Number(number))
                    }),
                    Seen::Number(number) => self.as_digits(*number),
                    Seen::Boolean(truth) => {
                        self.as_it_is(&Seen::Text(if *truth { "true" } else { "false" }))
                    }
                    _ => false,
                }
    }

    /// Tests a number as text. An id fits on the stack, so testing it does not allocate.
    fn as_digits(&self, number: f64) -> bool {
        let mut buffer = [0; MAX_STACK_DIGITS];
        let mut rest = buffer.as_mut_slice();
        if write!(rest, "{number}").is_err() {
            return self.as_it_is(&Seen::Text(&number.to_string()));
        }

        let length = MAX_STACK_DIGITS - rest.len();
        buffer
            .get(..length)
            .and_then(|digits| str::from_utf8(digits).ok())
            .is_some_and(|digits| self.as_it_is(&Seen::Text(digits)))
    }

    fn as_it_is(&self, seen: &Seen<'_>) -> bool {
        match (&self.check, seen) {
            (Check::Plain(test), Seen::Text(text)) if self.lowers => {
                test.holds(&Seen::Text(&text.to_lowercase()))
            }
            (Check::Plain(test), Seen::List(items)) if self.lowers => {
                let in_small_letters = |item: &Value| match &item.kind {
                    Some(Kind::StringValue(text)) => text.to_lowercase().into(),
                    _ => item.clone(),
                };
                test.holds(&Seen::List(&Vec::from_iter(
                    items.iter().map(in_small_letters),
                )))
            }
            (Check::Plain(test), _) => test.holds(seen),
            (Check::Pattern(pattern), Seen::Text(text)) => {
                text.len() <= MAX_MATCHED_BYTES && pattern.is_match(text)
            }
            (Check::Networks(networks), Seen::Text(text)) => {
                text.parse::<IpAddr>().is_ok_and(|address| {
                    networks
                        .iter()
                        .any(|network| network.contains(&address.to_canonical()))
                })
            }
            (Check::Time(operator, bound), _) => time_ms(seen).is_some_and(|ms| match operator {
                Operator::Less => ms < *bound,
                Operator::LessOrEqual => ms <= *bound,
                Operator::Greater => ms > *bound,
                _ => ms >= *bound,
            }),
            _ => false,
        }
    }
}

fn time_ms(seen: &Seen<'_>) -> Option<i64> {
    match seen {
        Seen::Text(text) if text.is_ascii() && text.len() <= 64 => {
            text.parse::<Timestamp>().ok().as_ref().map(unix_ms)
        }
        Seen::Number(number) if number.is_finite() => Some(if *number < MAX_UNIX_SECONDS {
            number * 1_000.0
        } else {
            *number
        } as i64),
        _ => None,
    }
}
