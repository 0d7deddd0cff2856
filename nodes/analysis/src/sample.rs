//! A bounded sample of a file's units, with their segments and the primary metric: what `--discover` looks into.

use std::collections::BTreeMap;

use featureops_decision::analysis::segments::{Dimension, Units, linearise};
use xxhash_rust::xxh3::xxh3_64;

use super::metrics::{Kind, Metric};

/// Units kept at most: as many as fit are all kept, beyond them half of them go, again and again.
const KEPT_MAX: usize = if cfg!(test) { 1 << 10 } else { 1 << 18 };

/// Units as words: hash, arm, segments, the metric's value and what it is over.
#[derive(Debug, Clone)]
pub struct Sample {
    segments: usize,
    /// Words between a unit's segments and the metric.
    before: usize,
    kind: Kind,
    seen: u64,
    /// Units of greater hashes are left out.
    hash_max: u64,
    rows: Vec<u64>,
}

impl Sample {
    /// For units with so many segments and covariates, under their first metric.
    #[must_use]
    pub fn new(segments: usize, covariates: usize, metric: &Metric) -> Self {
        let kind = metric.kind.clone();
        Self {
            segments,
            before: covariates,
            kind,
            seen: 0,
            hash_max: u64::MAX,
            rows: Vec::new(),
        }
    }

    const fn width(&self) -> usize {
        self.segments + 4
    }

    /// Takes a unit: arm, segments, covariates, metrics. Where units have no names of their own, they are told apart by their number.
    pub fn take(&mut self, name: Option<u64>, unit: &[u64]) {
        self.seen += 1;
        let hash = xxh3_64(&name.unwrap_or(self.seen).to_le_bytes());
        let named = unit.get(..=self.segments).unwrap_or_default();
        let numbers = unit.get(named.len() + self.before..).unwrap_or_default();
        let below = if matches!(self.kind, Kind::Ratio(_)) {
            numbers.get(1)
        } else {
            Some(&0)
        };

        let (Some(value), Some(below)) = (numbers.first(), below) else {
            return;
        };
        let is_known = !f64::from_bits(*value).is_nan() && !f64::from_bits(*below).is_nan();
        if hash > self.hash_max || !is_known {
            return;
        }
        self.rows.push(hash);
        self.rows.extend_from_slice(named);
        self.rows.extend([*value, *below]);
        let width = self.width();
        if self.rows.len() > KEPT_MAX * width {
            self.hash_max /= 2;
            let kept = self
                .rows
                .chunks_exact(width)
                .filter(|row| row.first() <= Some(&self.hash_max));

            self.rows = kept.flatten().copied().collect();
        }
    }
}

/// The sample with its names.
#[derive(Debug, Clone)]
pub struct Named {
    /// Segment columns and their values.
    pub dimensions: Vec<Dimension>,
    /// By the number that a unit has for its arm: its place among the report's.
    pub arms: BTreeMap<u64, usize>,
    /// The units.
    pub sample: Sample,
}

impl Named {
    /// The units of control and of one other arm, by its place.
    #[must_use]
    pub fn pair(&self, arm: usize) -> Units {
        let (mut units, denominators) = self.pair_with_denominators(arm);
        if let Some(denominators) = denominators {
            linearise(&mut units.outcomes, &denominators);
        }
        units
    }

    /// As [`Self::pair`], but a ratio's outcomes are its numerators, and its denominators come with them.
    pub(crate) fn pair_with_denominators(&self, arm: usize) -> (Units, Option<Vec<f64>>) {
        let mut units = Units {
            dimensions: self.dimensions.clone(),
            codes: vec![Vec::new(); self.dimensions.len()],
            ..Units::default()
        };

        let mut over = Vec::new();
        for row in self.sample.rows.chunks_exact(self.sample.width()) {
            let [hash, row_arm, rest @ ..] = row else {
                continue;
            };
            let Some(place) = self
                .arms
                .get(row_arm)
                .filter(|place| **place == 0 || **place == arm)
            else {
                continue;
            };

            let Some((codes, [value, below])) = rest.split_last_chunk::<2>() else {
                continue;
            };
            units.hashes.push(*hash);
            units.treated.push(*place == arm);
            let value = f64::from_bits(*value);

            // Converted in any of its rows.
            units
                .outcomes
                .push(if self.sample.kind == Kind::Proportion {
                    value.min(1.0)
                } else {
                    value
                });

            over.push(f64::from_bits(*below));
            for (column, code) in units.codes.iter_mut().zip(codes) {
                column.push(u16::try_from(*code).unwrap_or(u16::MAX));
            }
        }

        let is_ratio = matches!(self.sample.kind, Kind::Ratio(_));
        (units, is_ratio.then_some(over))
    }
}

#[cfg(test)]
mod tests {
    use super::super::metrics::parse;
    use super::*;

    #[test]
    fn a_sample_is_bounded_and_holds_arms_apart() {
        let metric = parse(&["paid=paid:proportion".to_owned()], &[], &[], &[])
            .unwrap()
            .remove(0);
        let mut sample = Sample::new(1, 1, &metric);
        for unit in 0..20_000_u64 {
            let value = if unit % 5 == 0 {
                f64::NAN
            } else {
                (unit % 4) as f64
            };

            sample.take(
                None,
                &[unit % 3, unit % 2, 7.0_f64.to_bits(), value.to_bits()],
            );
        }

        let kept = sample.rows.len() / sample.width();
        assert!(kept > KEPT_MAX / 3 && kept <= KEPT_MAX, "{kept}");
        let values = ["x", "y"].map(ToOwned::to_owned).into();
        let named = Named {
            dimensions: vec![Dimension {
                name: "device".to_owned(),
                values,
            }],
            arms: BTreeMap::from([(0, 1), (1, 0), (2, 2)]),
            sample,
        };

        let first = named.pair(1);
        let second = named.pair(2);
        let treated = |units: &Units| units.treated.iter().filter(|treated| **treated).count();
        let control = first.treated.len() - treated(&first);
        assert_eq!(control, second.treated.len() - treated(&second));
        assert_eq!(control + treated(&first) + treated(&second), kept);
        assert!(
            first
                .outcomes
                .iter()
                .all(|value| *value == 0.0 || *value == 1.0)
        );
    }
}
