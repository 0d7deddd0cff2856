//! A point's attributes, and what they say about flags and users.

use std::borrow::Cow;

use crate::{browser, clip, hash};

pub const FLAG_PREFIX: &str = "feature_flag";
const MAX_ATTRIBUTES: usize = 128;
const MAX_BYTES: usize = 256;
const USER: [&str; 3] = ["feature_flag.context.id", "user.id", "enduser.id"];
/// Names under `feature_flag.` that OpenTelemetry defines. All others are flag keys.
const RESERVED: [&str; 12] = [
    "key",
    "variant",
    "version",
    "result.variant",
    "result.value",
    "result.reason",
    "provider.name",
    "context.id",
    "set.id",
    "error.message",
    "evaluation.reason",
    "evaluation.error.message",
];

/// Prometheus writes dots as underscores.
const fn plain(byte: u8) -> u8 {
    if byte == b'.' { b'_' } else { byte }
}

#[inline]
fn same_name(left: &str, right: &str) -> bool {
    left.len() == right.len()
        && (left == right || left.bytes().map(plain).eq(right.bytes().map(plain)))
}

/// One of 128 bits, which equal names share.
#[inline]
fn name_bit(name: &str) -> u128 {
    let (first, last) = match *name.as_bytes() {
        [first, .., last] => (plain(first), plain(last)),
        _ => (0, 0),
    };
    1 << ((31 * name.len() + 7 * usize::from(last) + usize::from(first)) % 128)
}

/// Attributes that take precedence over those of an enclosing resource.
#[derive(Debug, Default)]
pub struct Attributes<'a> {
    own_pairs: Vec<(&'a str, Cow<'a, str>)>,
    parent: Option<&'a Attributes<'a>>,
    /// The [`name_bit`] of every name, also the parent's. Most names that are asked for are absent, and need no search.
    names: u128,
    names_flags: bool,
    /// The attributes about flags that were beyond the limit.
    pub omitted_flags: usize,
    /// Identifies the whole set, in any order. It is 0 for a span, which its ids identify.
    pub id: u64,
}

impl<'a> Attributes<'a> {
    pub fn new(
        pairs: impl Iterator<Item = (&'a str, Cow<'a, str>)>,
        parent: Option<&'a Self>,
    ) -> Self {
        let mut attributes = Self::unidentified(pairs);
        attributes.id = attributes
            .own_pairs
            .iter()
            .map(hash)
            .fold(parent.map_or(0, |parent| parent.id), u64::wrapping_add);
        match parent {
            Some(parent) => attributes.within(parent),
            None => attributes,
        }
    }

    /// Empties a decoder's list. The result has no id.
    pub fn take(pairs: &mut Vec<(&'a str, Cow<'a, str>)>) -> Self {
        Self::unidentified(pairs.drain(..))
    }

    fn unidentified(pairs: impl Iterator<Item = (&'a str, Cow<'a, str>)>) -> Self {
        let mut attributes = Self {
            own_pairs: Vec::with_capacity(pairs.size_hint().0.min(MAX_ATTRIBUTES)),
            ..Self::default()
        };
        for (name, value) in pairs.filter(|(name, _)| name.len() <= MAX_BYTES) {
            let is_about_flags = name.starts_with(FLAG_PREFIX);
            if attributes.own_pairs.len() < MAX_ATTRIBUTES {
                attributes.names |= name_bit(name);
                attributes.names_flags |= is_about_flags;
                attributes.own_pairs.push((name, value));
            } else {
                attributes.omitted_flags += usize::from(is_about_flags);
            }
        }
        attributes
    }

    pub fn within(mut self, parent: &'a Self) -> Self {
        self.parent = Some(parent);
        self.names |= parent.names;
        self.names_flags |= parent.names_flags;
        self.omitted_flags += parent.omitted_flags;
        self
    }

    /// Whether any attribute may name a flag.
    pub const fn names_flags(&self) -> bool {
        self.names_flags
    }

    fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let levels = std::iter::successors(Some(self), |level| level.parent);
        levels
            .flat_map(|level| &level.own_pairs)
            .map(|(name, value)| (*name, value.as_ref()))
    }

    #[inline]
    pub fn get(&self, name: &str) -> Option<&str> {
        if self.names & name_bit(name) == 0 {
            return None;
        }
        self.search(name)
    }

    fn search(&self, name: &str) -> Option<&str> {
        let found = self
            .own_pairs
            .iter()
            .find(|(attribute_name, value)| same_name(attribute_name, name) && !value.is_empty());
        match found {
            Some((_, value)) => Some(clip(value, MAX_BYTES)),
            None => self.parent?.get(name),
        }
    }

    /// The value of a segment's attribute. Without an attribute `browser`, the user agent gives it.
    pub fn segment(&self, name: &str) -> Option<&str> {
        self.get(name).or_else(|| {
            let user_agent = (name == browser::SEGMENT).then(|| self.first(&browser::USER_AGENT));
            user_agent.flatten().map(browser::family)
        })
    }

    pub fn environment(&self) -> Option<&str> {
        self.get("deployment.environment.name")
            .or_else(|| self.get("deployment.environment"))
    }

    /// Flags and variants as the sender names them.
    pub fn variants(&self) -> impl Iterator<Item = (&str, &str)> {
        let variant = self
            .get("feature_flag.result.variant")
            .or_else(|| self.get("feature_flag.variant"));
        let named = self.iter().filter_map(|(name, value)| {
            let flag = name.strip_prefix(FLAG_PREFIX)?.strip_prefix(['.', '_'])?;
            RESERVED
                .iter()
                .all(|reserved| !same_name(reserved, flag))
                .then_some((flag, value))
        });
        self.get("feature_flag.key")
            .zip(variant)
            .into_iter()
            .chain(named)
    }

    /// The targeting key, or another id of the user.
    pub fn user(&self) -> Option<&str> {
        USER.iter().find_map(|name| self.get(name))
    }

    /// The value of the first of these attributes that is present.
    pub fn first(&self, names: &[&str]) -> Option<&str> {
        names.iter().find_map(|name| self.get(name))
    }
}
