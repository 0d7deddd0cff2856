//! Bounds of `<`, `<=`, `>` and `>=` that are text: a version of three or four parts, or a date.
//!
//! A date is compared by day. An attribute is text that starts with `YYYY-MM-DD`, whose own time zone decides the day, or a
//! number of Unix seconds or milliseconds, in UTC.

use std::cmp::Ordering;

use featureops_proto::internal::units::DAY_SECONDS;
use featureops_proto::v1::Condition;
use featureops_proto::v1::condition::Operator;
use featureops_values::time::MAX_UNIX_SECONDS;
use featureops_values::version::{Version, without_leading_zeros};
use prost_types::value::Kind;

use crate::context::Seen;

#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Bound {
    /// Without leading zeros, so that flagd's `sem_ver` and earlier releases can read it.
    Version(Box<str>),
    /// As the number `YYYYMMDD`, and its first second.
    Date(u32, i64),
}

impl Bound {
    /// `None` for anything else, so that a number in quotes is still a mistake.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        if text.len() == 10
            && let Some(digits) = day_digits(text)
        {
            let midnight: prost_types::Timestamp = format!("{text}T00:00:00Z").parse().ok()?;
            return Some(Self::Date(digits, midnight.seconds));
        }
        let is_version = Version::written(text).is_some() && text.matches('.').count() >= 2;
        is_version.then(|| Self::Version(without_leading_zeros(text).into()))
    }

    /// The bound of a condition that orders by one.
    #[must_use]
    pub fn of(condition: &Condition) -> Option<Self> {
        match &condition.values.first()?.kind {
            Some(Kind::StringValue(text)) if sign(condition.operator()).is_some() => {
                Self::parse(text)
            }
            _ => None,
        }
    }

    pub(crate) fn holds(&self, operator: Operator, seen: &Seen<'_>) -> bool {
        let order = match (self, seen) {
            (Self::Version(bound), Seen::Text(text)) => Version::written(text)
                .zip(Version::written(bound))
                .map(|(version, bound)| version.order(&bound)),
            (Self::Date(bound, _), Seen::Text(text)) => day_digits(text).map(|day| day.cmp(bound)),
            (Self::Date(_, start), Seen::Number(time)) if !time.is_nan() => {
                let unit = if *time < MAX_UNIX_SECONDS { 1.0 } else { 1e3 };
                let reaches = |second: i64| *time >= second as f64 * unit;
                Some(match (reaches(*start), reaches(start + DAY_SECONDS)) {
                    (false, _) => Ordering::Less,
                    (true, false) => Ordering::Equal,
                    (true, true) => Ordering::Greater,
                })
            }
            _ => None,
        };

        order.is_some_and(|order| match operator {
            Operator::Less => order.is_lt(),
            Operator::LessOrEqual => order.is_le(),
            Operator::Greater => order.is_gt(),
            _ => order.is_ge(),
        })
    }
}

/// Removes the leading zeros from version bounds, which a relay of an earlier release could not compile.
pub fn unpad_version_bounds(conditions: &mut [Condition]) {
    for condition in conditions {
        if let Some(Bound::Version(version)) = Bound::of(condition)
            && let Some(value) = condition.values.first_mut()
        {
            *value = String::from(version).into();
        }
    }
}

pub(crate) const fn sign(operator: Operator) -> Option<&'static str> {
    match operator {
        Operator::Less => Some("<"),
        Operator::LessOrEqual => Some("<="),
        Operator::Greater => Some(">"),
        Operator::GreaterOrEqual => Some(">="),
        _ => None,
    }
}

fn day_digits(text: &str) -> Option<u32> {
    let [a, b, c, d, b'-', e, f, b'-', g, h] = *text.as_bytes().first_chunk()? else {
        return None;
    };
    [a, b, c, d, e, f, g, h]
        .into_iter()
        .try_fold(0, |sum, digit| {
            Some(sum * 10 + char::from(digit).to_digit(10)?)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_not_decimals_and_dates_are_whole_days() {
        let holds = |bound, operator, seen| Bound::parse(bound).unwrap().holds(operator, &seen);
        for (version, expected) in [
            ("2.9.9", false),
            ("2.10", true),
            ("v2.10.1", true),
            ("2.10.0-rc.1", false),
            ("new", false),
        ] {
            assert_eq!(
                holds("2.10.0", Operator::GreaterOrEqual, Seen::Text(version)),
                expected,
                "{version}"
            );
        }

        for (version, expected) in [
            ("10.0.9.70", false),
            ("10.0.19", false),
            ("10.0.19.4", true),
            ("10.0.19.12", true),
            ("10.1", true),
        ] {
            assert_eq!(
                holds("10.0.19.4", Operator::GreaterOrEqual, Seen::Text(version)),
                expected,
                "{version}"
            );
        }

        assert!(holds("2.0.0", Operator::LessOrEqual, Seen::Text("2.0.0.0")));
        assert!(!holds("2.0.0", Operator::Greater, Seen::Text("3.0.0.0.1")));
        let midnight = 1_767_225_600.0;
        for (seen, expected) in [
            (Seen::Text("2026-01-01T23:59:59+01:00"), true),
            (Seen::Text("2026-01-02"), false),
            (Seen::Text("01/01/2026"), false),
            (Seen::Number(midnight + 86_399.0), true),
            (Seen::Number((midnight + 86_399.0) * 1e3), true),
            (Seen::Number((midnight + 86_400.0) * 1e3), false),
        ] {
            assert_eq!(
                holds("2026-01-01", Operator::LessOrEqual, seen),
                expected,
                "{seen:?}"
            );
        }

        assert!(
            ["18", "9.99", "2026-02-30", "2026-01-01T00:00:00Z"]
                .iter()
                .all(|text| Bound::parse(text).is_none())
        );
    }
}
