//! A point's attributes, and what they say about flags and users.

use std::borrow::Cow;

use crate::{browser, clip, hash};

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
fn same_name(left: &str, right: &str) -> bool {
    let plain = |byte: u8| if byte == b'.' { b'_' } else { byte };
    left.len() == right.len() && left.bytes().map(plain).eq(right.bytes().map(plain))
}

/// Attributes that take precedence over those of an enclosing resource.
#[derive(Debug)]
pub struct Attributes<'a> {
    own_pairs: Vec<(&'a str, Cow<'a, str>)>,
    parent: Option<&'a Attributes<'a>>,
    /// Identifies the whole set, in any order.
    pub id: u64,
}

impl<'a> Attributes<'a> {
    pub fn new(
        pairs: impl Iterator<Item = (&'a str, Cow<'a, str>)>,
        parent: Option<&'a Self>,
    ) -> Self {
        let own_pairs: Vec<_> = pairs
            .filter(|(name, _)| name.len() <= MAX_BYTES)
            .take(MAX_ATTRIBUTES)
            .collect();
        let id = own_pairs
            .iter()
            .map(hash)
            .fold(parent.map_or(0, |parent| parent.id), u64::wrapping_add);
        Self {
            own_pairs,
            parent,
            id,
        }
    }

    fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let levels = std::iter::successors(Some(self), |level| level.parent);
        levels
            .flat_map(|level| &level.own_pairs)
            .map(|(name, value)| (*name, value.as_ref()))
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.iter()
            .find(|(attribute_name, value)| same_name(attribute_name, name) && !value.is_empty())
            .map(|(_, value)| clip(value, MAX_BYTES))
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
    pub fn variants(&self) -> Vec<(&str, &str)> {
        let variant = self
            .get("feature_flag.result.variant")
            .or_else(|| self.get("feature_flag.variant"));
        let named = self.iter().filter_map(|(name, value)| {
            let flag = name
                .strip_prefix("feature_flag")?
                .strip_prefix(['.', '_'])?;
            RESERVED
                .iter()
                .all(|reserved| !same_name(reserved, flag))
                .then_some((flag, value))
        });
        self.get("feature_flag.key")
            .zip(variant)
            .into_iter()
            .chain(named)
            .collect()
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
