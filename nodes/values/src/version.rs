//! Versions, with semver.org's ordering.
//!
//! A leading `v` or `V` is allowed, and `1` and `1.2` mean `1.0.0` and `1.2.0`. Build metadata is parsed and ignored.

use std::borrow::Cow;
use std::cmp::Ordering;

/// A version, borrowed from its text.
#[derive(Debug, Clone, Copy)]
pub struct Version<'t> {
    /// Without leading zeros. They stay texts, because they may be of any length.
    numbers: [&'t str; 3],
    /// The fourth number, or 0.
    revision: u64,
    /// Empty: a release.
    prerelease: &'t str,
}

impl<'t> Version<'t> {
    /// A version as flagd's `sem_ver` reads it: at most three numbers, without leading zeros.
    #[must_use]
    pub fn strict(text: &'t str) -> Option<Self> {
        Self::parse(text, |part| is_number(part).then_some(part))
    }

    /// A version as applications write it. It may also have leading zeros, as `2027.01.0` does, and a fourth number, as
    /// .NET's `1.2.3.4` does.
    #[must_use]
    pub fn written(text: &'t str) -> Option<Self> {
        let (text, revision) = split_revision(text).unwrap_or((text, 0));
        let version = Self::parse(text, |part| is_digits(part).then(|| unpadded(part)))?;
        Some(Self {
            revision,
            ..version
        })
    }

    fn parse(text: &'t str, read_number: impl Fn(&'t str) -> Option<&'t str>) -> Option<Self> {
        let text = text.strip_prefix(['v', 'V']).unwrap_or(text);
        let (text, build) = match text.split_once('+') {
            Some((text, build)) => (text, Some(build)),
            None => (text, None),
        };

        let (core, prerelease) = match text.split_once('-') {
            Some((core, prerelease)) => (core, Some(prerelease)),
            None => (text, None),
        };

        let mut numbers = ["0"; 3];
        let mut parts = core.split('.');
        let mut count = 0;
        for (number, part) in numbers.iter_mut().zip(&mut parts) {
            *number = read_number(part)?;
            count += 1;
        }

        // A short version cannot have a prerelease or build metadata, because `1-2` would be ambiguous.
        let whole = count == 3 || (prerelease.is_none() && build.is_none());
        let named = |given: Option<&str>, numeric_too: bool| {
            given.is_none_or(|given| {
                given
                    .split('.')
                    .all(|part| is_identifier(part, numeric_too))
            })
        };

        (whole && parts.next().is_none() && named(prerelease, true) && named(build, false)).then(
            || Self {
                numbers,
                revision: 0,
                prerelease: prerelease.unwrap_or_default(),
            },
        )
    }

    /// Orders by the three numbers, then by the prerelease, and then by the fourth number.
    #[must_use]
    pub fn order(&self, other: &Self) -> Ordering {
        let numbers = self
            .numbers
            .iter()
            .zip(&other.numbers)
            .map(|(a, b)| order_of_numbers(a, b));
        let by_numbers = numbers.fold(Ordering::Equal, Ordering::then);
        by_numbers
            .then_with(|| match (self.prerelease, other.prerelease) {
                ("", "") => Ordering::Equal,
                ("", _) => Ordering::Greater,
                (_, "") => Ordering::Less,
                (a, b) => order_of_prereleases(a, b),
            })
            .then(self.revision.cmp(&other.revision))
    }

    /// The major, minor and patch numbers, without leading zeros.
    #[must_use]
    pub const fn numbers(&self) -> [&'t str; 3] {
        self.numbers
    }
}

/// `2027.01.0` as `2027.1.0`. A prefix, a prerelease and build metadata stay, and so does text that is no version.
#[must_use]
pub fn without_leading_zeros(text: &str) -> Cow<'_, str> {
    let (prefix, rest) = text.split_at(usize::from(text.starts_with(['v', 'V'])));
    let (core, suffix) = rest.split_at(rest.find(['-', '+']).unwrap_or(rest.len()));
    if core.split('.').all(is_number) || Version::written(text).is_none() {
        return Cow::Borrowed(text);
    }

    let numbers: Vec<&str> = core.split('.').map(unpadded).collect();
    Cow::Owned(format!("{prefix}{}{suffix}", numbers.join(".")))
}

/// `1.2.3.4` as `1.2.3` and 4. `None` if the text has no fourth number.
fn split_revision(text: &str) -> Option<(&str, u64)> {
    let (core, last) = text.rsplit_once('.')?;
    if core.matches('.').count() != 2 || core.contains(['-', '+']) || !is_digits(last) {
        return None;
    }
    Some((core, last.parse().ok()?))
}

fn unpadded(digits: &str) -> &str {
    match digits.trim_start_matches('0') {
        "" => "0",
        number => number,
    }
}

fn is_digits(part: &str) -> bool {
    !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_number(part: &str) -> bool {
    is_digits(part) && (part.len() == 1 || !part.starts_with('0'))
}

/// An identifier; in a prerelease, one of digits only is a number.
fn is_identifier(part: &str, in_prerelease: bool) -> bool {
    let characters = !part.is_empty()
        && part
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    characters && (!in_prerelease || is_number(part) || !is_digits(part))
}

/// Without leading zeros, the longer number is the larger.
fn order_of_numbers(a: &str, b: &str) -> Ordering {
    a.len().cmp(&b.len()).then_with(|| a.cmp(b))
}

fn order_of_prereleases(a: &str, b: &str) -> Ordering {
    let mut left = a.split('.');
    let mut right = b.split('.');
    loop {
        let order = match (left.next(), right.next()) {
            (None, None) => return Ordering::Equal,
            (None, Some(_)) => Ordering::Less,
            (Some(_), None) => Ordering::Greater,
            (Some(a), Some(b)) => match (is_number(a), is_number(b)) {
                (true, true) => order_of_numbers(a, b),
                (true, false) => Ordering::Less,
                (false, true) => Ordering::Greater,
                (false, false) => a.cmp(b),
            },
        };
        if order != Ordering::Equal {
            return order;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_versions_are_ordered_by_the_values_of_their_numbers() {
        let ascending = [
            "00.9",
            "1.02.3-rc.1",
            "1.2.03",
            "v1.2.3.04",
            "1.2.3.10",
            "1.010",
            "2026.12.0",
            "2027.01.0+007",
        ];

        for (i, a) in ascending.iter().enumerate() {
            for (j, b) in ascending.iter().enumerate() {
                let [left, right] = [a, b].map(|text| Version::written(text).unwrap());
                assert_eq!(left.order(&right), i.cmp(&j), "{a} {b}");
            }
        }
    }

    #[test]
    fn only_written_versions_have_leading_zeros_or_a_fourth_number() {
        for text in ["2027.01.0", "1.2.3.4", "007"] {
            assert!(Version::written(text).is_some(), "{text}");
            assert!(Version::strict(text).is_none(), "{text}");
        }
        for text in ["", "1..0", "1.2.3.+4", "1.2.3.4.5", "2027-01-05"] {
            assert!(Version::written(text).is_none(), "{text}");
        }
    }

    #[test]
    fn only_the_numbers_of_a_version_lose_their_zeros() {
        for (text, expected) in [
            ("2027.01.00", "2027.1.0"),
            ("v01.20.3.04", "v1.20.3.4"),
            ("1.02.3-0a.1+007", "1.2.3-0a.1+007"),
            ("1.20.0", "1.20.0"),
            ("01..x", "01..x"),
            ("", ""),
        ] {
            assert_eq!(without_leading_zeros(text), expected);
        }
    }
}
