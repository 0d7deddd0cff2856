//! The buckets of other products, so that a user keeps their variant when a flag moves here.
//!
//! | function | position between 0 and 1 | without an id |
//! |---|---|---|
//! | LaunchDarkly | the first 60 bits of SHA-1(seed + id) | 0 |
//! | Unleash | Murmur3(seed + ":" + id), modulo 100; for variants with another start, and modulo their weights | none |
//! | GrowthBook 1 | FNV-1a(id + seed) over UTF-16, modulo 1,000 | none |
//! | GrowthBook 2 | FNV-1a of the digits of FNV-1a(seed + id), modulo 10,000 | none |
//! | Flipt | CRC-32(seed + id), modulo 1,000; for thresholds CRC-32(id + seed), modulo 100 | as for an empty id |
//! | Flagsmith | MD5(seed + id), modulo 9,999, of 9,998. For exactly 1, the text is repeated | none |

use std::io::Write as _;

use featureops_proto::v1::hashing::Function;
use featureops_proto::v1::{self};
use featureops_values::UnitId;
use md5::{Digest as _, Md5};
use prost_types::Value;

use crate::bucket::{BUCKETS, Stretch};
use crate::compile::check_attribute;
use crate::context::{Context, Path, Seen};
use crate::murmur::Murmur3;
use crate::refusal::{Outcome, refused, within};
use crate::{TARGETING_KEY_ATTRIBUTE, limits};

/// Of a hashing that names no number of buckets.
pub(crate) const DEFAULT_BUCKETS: u32 = 1_000;
const MAX_ATTRIBUTES: usize = 4;
const MAX_SEED_BYTES: usize = 1_024;
const UNLEASH_VARIANT_START: u32 = 86_028_157;

#[derive(Debug)]
pub(crate) struct Hashing {
    function: Function,
    seed: Box<str>,
    pub(crate) attributes: Box<[Path]>,
    buckets: u32,
}

fn fnv(parts: [&str; 2]) -> u32 {
    let units = parts.into_iter().flat_map(str::encode_utf16);
    units.fold(0x811c_9dc5, |hash, unit| {
        (hash ^ u32::from(unit)).wrapping_mul(0x0100_0193)
    })
}

fn crc(parts: [&str; 2]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    parts.iter().for_each(|part| hasher.update(part.as_bytes()));
    hasher.finalize()
}

fn share(hash: u32, buckets: u32) -> f64 {
    f64::from(hash % buckets) / f64::from(buckets)
}

impl Hashing {
    /// `None` for one without a function.
    pub(crate) fn compile(given: &v1::Hashing, path: &str) -> Outcome<Option<Self>> {
        let Ok(function) = Function::try_from(given.function) else {
            return refused(
                format_args!("{path}.function"),
                given.function,
                "is no known hash function",
            );
        };

        within(
            format_args!("{path}.seed"),
            given.seed.len(),
            MAX_SEED_BYTES,
            "bytes",
        )?;

        within(
            format_args!("{path}.attributes"),
            given.attributes.len(),
            MAX_ATTRIBUTES,
            "attributes",
        )?;

        within(
            format_args!("{path}.exact_ends"),
            given.exact_ends.len(),
            limits::MAX_SPLIT,
            "ends",
        )?;

        given
            .attributes
            .iter()
            .try_for_each(|attribute| check_attribute(attribute, path))?;

        let key = given
            .attributes
            .is_empty()
            .then_some(TARGETING_KEY_ATTRIBUTE);

        Ok((function != Function::Unspecified).then(|| Self {
            function,
            seed: given.seed.as_str().into(),
            attributes: given
                .attributes
                .iter()
                .map(String::as_str)
                .chain(key)
                .map(Path::new)
                .collect(),
            buckets: if given.buckets == 0 {
                DEFAULT_BUCKETS
            } else {
                given.buckets
            },
        }))
    }

    pub(crate) fn position(&self, context: &Context<'_>) -> Option<f64> {
        let found = self
            .attributes
            .iter()
            .find_map(|path| match context.look_up(path) {
                Seen::Text(id) if !id.is_empty() || self.function == Function::Launchdarkly => {
                    Some(self.of(id))
                }
                Seen::Number(number) => UnitId::of(Some(&Value::from(number)))
                    .ok()
                    .map(|id| self.of(id.as_str())),
                _ => None,
            });
        found.or_else(|| match self.function {
            Function::Launchdarkly => Some(0.0),
            Function::Flipt | Function::FliptThreshold => Some(self.of("")),
            _ => None,
        })
    }

    fn of(&self, id: &str) -> f64 {
        let seed = &*self.seed;
        let murmur = |start| {
            Murmur3::seeded(start)
                .with(seed.as_bytes())
                .with(b":")
                .with(id.as_bytes())
                .finish()
        };

        match self.function {
            Function::Launchdarkly | Function::Unspecified => {
                let mut hash = sha1_smol::Sha1::from(seed);
                hash.update(id.as_bytes());
                let first = hash
                    .digest()
                    .bytes()
                    .first_chunk()
                    .copied()
                    .unwrap_or_default();

                (u64::from_be_bytes(first) >> 4) as f64 / (1_u64 << 60) as f64
            }
            Function::Unleash => share(murmur(0), 100),
            Function::UnleashVariant => share(murmur(UNLEASH_VARIANT_START), self.buckets),
            Function::Growthbook1 => share(fnv([id, seed]), 1_000),
            Function::Growthbook2 => {
                let mut digits = [0; 10];

                // Ten digits hold any such number.
                let _ = write!(digits.as_mut_slice(), "{}", fnv([seed, id]));
                share(
                    fnv([
                        str::from_utf8(&digits)
                            .unwrap_or_default()
                            .trim_end_matches('\0'),
                        "",
                    ]),
                    10_000,
                )
            }
            Function::Flipt => share(crc([seed, id]), 1_000),
            Function::FliptThreshold => share(crc([id, seed]), 100),
            Function::Flagsmith => {
                let mut hash = Md5::new();
                let mut buckets = (0..8).map(|round| {
                    [if round > 0 { "," } else { "" }, seed, id]
                        .iter()
                        .for_each(|part| hash.update(part));
                    u128::from_be_bytes(hash.clone().finalize().into()) % 9_999
                });

                buckets.find(|bucket| *bucket < 9_998).unwrap_or(0) as f64 / 9_998.0
            }
        }
    }
}

/// A split over another product's positions.
#[derive(Debug)]
pub(crate) struct HashedSplit {
    pub(crate) hashing: Hashing,
    /// Where each stretch ends.
    ends: Box<[f64]>,
}

impl HashedSplit {
    pub(crate) fn compile(
        split: &v1::Split,
        stretches: &[Stretch],
        path: &str,
    ) -> Outcome<Option<Box<Self>>> {
        let Some(given) = &split.hashing else {
            return Ok(None);
        };
        let Some(hashing) = Hashing::compile(given, &format!("{path}.hashing"))? else {
            return Ok(None);
        };
        if !split.attribute.is_empty() {
            return refused(
                format_args!("{path}.attribute"),
                &split.attribute,
                "a hashed split names its attributes in its hashing",
            );
        }

        let ends = stretches.iter().map(|stretch| stretch.end.into());
        Ok(Some(Box::new(Self {
            hashing,
            ends: exact_ends(given, ends).into(),
        })))
    }

    /// The index of the stretch that holds a position.
    pub(crate) fn stretch(&self, position: f64) -> usize {
        self.ends
            .iter()
            .position(|end| position < *end)
            .unwrap_or(self.ends.len().saturating_sub(1))
    }
}

/// The ends of a split's stretches as positions. The hashing knows those that lie between two buckets.
pub(crate) fn exact_ends(given: &v1::Hashing, ends: impl Iterator<Item = u32>) -> Vec<f64> {
    let mut exact = given.exact_ends.clone();
    let position = |end: u32| {
        let at = exact
            .iter()
            .position(|exact_end| (exact_end * f64::from(BUCKETS)).round() == f64::from(end));
        at.map_or(f64::from(end) / f64::from(BUCKETS), |at| exact.remove(at))
    };
    ends.map(position).collect()
}
