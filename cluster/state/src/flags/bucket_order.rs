//! Bucket maps by variant name, and the order in which a split of two variants hands over its buckets.
//!
//! With two variants, every share is a prefix of one order. A smaller share is therefore always part of a larger one,
//! whichever shares came between them.
//!
//! Old log entries replay through this file, so its results must not change.

use std::collections::BTreeMap;

use featureops_proto::v1::{Run, Split};

use crate::experiments::allocation::{BUCKETS, MAX_RUNS};

/// Basis points by variant, without the variants that have none.
pub(crate) type Weights<'a> = BTreeMap<&'a str, u32>;

/// Consecutive buckets that serve one variant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Range<'a> {
    variant: &'a str,
    start: u32,
    end: u32,
}

/// The variant of each of the 10,000 buckets. Neighboring ranges have different variants.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BucketMap<'a>(Vec<Range<'a>>);

pub(crate) fn weights(split: &Split) -> Weights<'_> {
    let served = split
        .variants
        .iter()
        .filter(|entry| entry.weight_basis_points > 0);
    served
        .map(|entry| (entry.variant.as_str(), entry.weight_basis_points))
        .collect()
}

impl<'a> BucketMap<'a> {
    /// `None` unless the lengths cover every bucket.
    fn new(lengths: impl IntoIterator<Item = (&'a str, u32)>) -> Option<Self> {
        let mut ranges: Vec<Range<'a>> = Vec::new();
        let mut start = 0_u32;
        for (variant, length) in lengths.into_iter().filter(|(_, length)| *length > 0) {
            let end = start.checked_add(length)?;
            match ranges.last_mut() {
                Some(last) if last.variant == variant => last.end = end,
                _ => ranges.push(Range {
                    variant,
                    start,
                    end,
                }),
            }
            start = end;
        }
        (start == BUCKETS).then_some(Self(ranges))
    }

    /// The map that a split serves.
    pub(crate) fn of(split: &'a Split) -> Option<Self> {
        if split.runs.is_empty() {
            return Self::in_listed_order(split);
        }
        let named = |run: &Run| {
            let entry = split.variants.get(run.arm as usize)?;
            Some((entry.variant.as_str(), run.length))
        };
        Self::new(split.runs.iter().map(named).collect::<Option<Vec<_>>>()?)
    }

    /// The map of a split that starts from nothing.
    pub(crate) fn in_listed_order(split: &'a Split) -> Option<Self> {
        let entries = split.variants.iter();
        Self::new(entries.map(|entry| (entry.variant.as_str(), entry.weight_basis_points)))
    }

    pub(crate) fn weights(&self) -> Weights<'a> {
        let mut weights = Weights::new();
        for range in &self.0 {
            *weights.entry(range.variant).or_default() += range.end - range.start;
        }
        weights
    }

    /// Whether one variant has every bucket.
    pub(crate) const fn is_undivided(&self) -> bool {
        self.0.len() == 1
    }

    /// The map for other weights, if this one determines it: any share of its two variants, or else its own weights.
    pub(crate) fn at(&self, wanted: &Weights<'_>) -> Option<Self> {
        let present = self.weights();
        if present == *wanted {
            return Some(self.clone());
        }
        if present.len() != 2 || !wanted.keys().eq(present.keys()) {
            return None;
        }
        self.with_first_share(*wanted.get(self.0.first()?.variant)?)
    }

    /// Gives the variant of bucket 0 the first `share` buckets of the order.
    ///
    /// A map with one border is in rising order. Further borders come from shares that grew downwards from the last bucket, as
    /// they do below feature level 10. So the first range rises, and all others fall, which repeats those earlier shares.
    fn with_first_share(&self, share: u32) -> Option<Self> {
        let (head, others) = self.0.split_first()?;
        let second_variant = others.first()?.variant;
        if others.len() == 1 {
            let rest = BUCKETS.checked_sub(share)?;
            return Self::new([(head.variant, share), (second_variant, rest)]);
        }

        let head_share = share.min(head.end);
        let mut pieces = vec![
            (0, head.variant, head_share),
            (head_share, second_variant, head.end - head_share),
        ];

        let mut falling: Vec<&Range<'a>> = others.iter().rev().collect();
        falling.sort_by_key(|range| range.variant != head.variant);
        let mut missing = share - head_share;
        for range in falling {
            let taken = missing.min(range.end - range.start);
            let border = range.end - taken;
            pieces.push((range.start, second_variant, border - range.start));
            pieces.push((border, head.variant, taken));
            missing -= taken;
        }

        pieces.sort_by_key(|(start, _, _)| *start);
        Self::new(
            pieces
                .into_iter()
                .map(|(_, variant, length)| (variant, length)),
        )
    }

    /// Whether buckets pass only from variants that shrink to variants that grow. No map for those weights moves fewer.
    pub(crate) fn moves_fewest_to(&self, next: &BucketMap<'_>) -> bool {
        let before = self.weights();
        let after = next.weights();
        let growth = |variant: &str| after.get(variant).cmp(&before.get(variant));
        let overlaps =
            |old: &Range<'_>, new: &Range<'_>| old.start < new.end && new.start < old.end;
        self.0.iter().all(|old| {
            next.0
                .iter()
                .filter(|new| overlaps(old, new) && new.variant != old.variant)
                .all(|new| growth(old.variant).is_lt() && growth(new.variant).is_gt())
        })
    }

    /// The map as a split stores it. `None` if the split lacks a variant, or clients would refuse so many runs.
    pub(crate) fn runs_in(&self, split: &Split) -> Option<Vec<Run>> {
        if self.0.len() > MAX_RUNS {
            return None;
        }
        let run = |range: &Range<'_>| {
            let mut listed = split.variants.iter();
            let arm = listed.position(|entry| entry.variant == range.variant)?;
            Some(Run {
                arm: arm as u32,
                length: range.end - range.start,
            })
        };
        self.0.iter().map(run).collect()
    }
}
