//! An incident's leads: the segments, exceptions and log lines that stand out by more than chance.
//!
//! Each test compares rates per request, and is corrected for the number of candidates (Bonferroni). The requests of one
//! user are not independent. The variance that they add is known only for all of a side's traffic, so each candidate is
//! tested as if all of it were the candidate's.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use featureops_detection::logs;
use featureops_proto::v1::{IncidentLog, IncidentSegment};

use crate::{Cell, Measured};

const MAX_LISTED: usize = 5;
/// The accepted probability that one comparison names a lead when there is none.
const ALPHA: f64 = 0.01;
/// The named segments have this many times the harm of the other traffic.
const CONCENTRATION: f64 = 3.0;
const MIN_SEGMENT_EVENTS: f64 = 5.0;
const MIN_OTHER_EVENTS: f64 = 20.0;
/// From this many standard errors, a segment's usual level counts as different from that of the other traffic.
const DIFFERENT_LEVEL: f64 = 2.0;
/// A segment with two conditions must beat one with a single condition by this many standard errors.
const SECOND_CONDITION: f64 = 0.5;

/// The number of events, and the sums of their values and of the squares.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
#[non_exhaustive]
pub struct Sums {
    pub n: f64,
    pub sum: f64,
    pub squares: f64,
}

impl Sums {
    #[must_use]
    pub const fn new(n: f64, sum: f64, squares: f64) -> Self {
        Self { n, sum, squares }
    }

    /// Occurrences that were counted apart from their `n` opportunities. They get Poisson's variance.
    #[must_use]
    pub fn of_count(n: f64, sum: f64) -> Self {
        Self::new(n, sum, sum.abs() + sum * sum / n.max(f64::MIN_POSITIVE))
    }

    pub fn add(&mut self, other: Self) {
        self.n += other.n;
        self.sum += other.sum;
        self.squares += other.squares;
    }

    fn without(self, part: Self) -> Self {
        Self::new(
            self.n - part.n,
            self.sum - part.sum,
            self.squares - part.squares,
        )
    }

    #[must_use]
    pub fn mean(self) -> f64 {
        if self.n > 0.0 { self.sum / self.n } else { 0.0 }
    }

    /// The variance of one event.
    fn spread(self) -> f64 {
        (self.squares / self.n.max(f64::MIN_POSITIVE) - self.mean().powi(2)).max(0.0)
    }

    /// By how many standard errors the mean is above another, if all events are independent.
    #[must_use]
    pub fn z_above(self, other: Self) -> f64 {
        let mut both = self;
        both.add(other);
        let variance = |sums: Self| sums.spread().max(both.spread()) / sums.n;
        let z = (self.mean() - other.mean()) / (variance(self) + variance(other)).sqrt();
        if z.is_finite() { z } else { 0.0 }
    }
}

/// Whether a z-score is beyond chance as the best of so many candidates.
#[must_use]
pub fn beats_chance(z: f64, candidates: usize) -> bool {
    candidates as f64 * libm::erfc(z / std::f64::consts::SQRT_2) / 2.0 <= ALPHA
}

/// A variant's events in some periods, by groups of users.
#[must_use]
pub fn by_users(measured: &Measured, variant: &str, periods: RangeInclusive<i64>) -> Cell {
    if measured.is_count() {
        return Cell::default();
    }
    measured.pooled(variant, 10_000, periods)
}

/// How much the variance of a sum exceeds that of independent events, because of repeated users and of sampling.
fn extra_variance(total: Sums, by_users: &Cell) -> f64 {
    (by_users.variance() * total.n * total.n - total.n * total.spread()).max(0.0)
}

/// The affected traffic, or the traffic that it is compared with.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Segmented {
    /// By labels of the form `attribute=value`.
    pub segments: BTreeMap<Vec<String>, Sums>,
    /// The segments' events by groups of users. Empty if that is not known.
    pub by_users: Cell,
}

/// What is being compared.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct Measure {
    pub higher_is_better: bool,
    /// Only occurrences are reported, so a segment's size is known only from the reference.
    pub is_count: bool,
}

/// One segment on both sides of a comparison.
#[derive(Clone, Copy, Default)]
struct Pair {
    reference: Sums,
    affected: Sums,
}

impl Pair {
    fn add(&mut self, other: Self) {
        self.reference.add(other.reference);
        self.affected.add(other.affected);
    }

    fn without(self, part: Self) -> Self {
        Self {
            reference: self.reference.without(part.reference),
            affected: self.affected.without(part.affected),
        }
    }
}

struct Comparison {
    measure: Measure,
    /// Of all traffic, before any segment is named.
    whole: Pair,
    extra_reference: f64,
    extra_affected: f64,
}

impl Comparison {
    fn events(&self, pair: Pair) -> f64 {
        if self.measure.is_count {
            pair.affected.sum + pair.reference.sum
        } else {
            pair.affected.n
        }
    }

    /// A segment that the reference hardly has, such as a new version, is compared with all of the reference.
    fn reference(&self, pair: Pair) -> Sums {
        if self.measure.is_count || pair.reference.n >= MIN_SEGMENT_EVENTS {
            pair.reference
        } else {
            self.whole.reference
        }
    }

    /// How much worse an event is than in the reference.
    fn harm(&self, pair: Pair) -> f64 {
        let change = pair.affected.mean() - self.reference(pair).mean();
        if self.measure.higher_is_better {
            -change
        } else {
            change
        }
    }

    /// The variances of the affected mean and of the reference's. A few events may agree by chance, so their side's spread is a floor.
    fn variances(&self, pair: Pair) -> [f64; 2] {
        [
            (pair.affected, self.whole.affected),
            (self.reference(pair), self.whole.reference),
        ]
        .map(|(part, whole)| part.spread().max(whole.spread()) / part.n)
    }

    /// The multiple of the others' harm that a segment would have if the harm were the same for all, and that multiple's variance.
    ///
    /// Harm may add a constant or multiply. Where everything takes twice as long, a slow country loses the most milliseconds.
    fn even_ratio(&self, segment: Pair, others: Pair) -> (f64, f64) {
        let [usual, usual_others] = [segment, others].map(|pair| self.reference(pair));
        let is_higher = usual.z_above(usual_others) > DIFFERENT_LEVEL && usual_others.mean() > 0.0;
        if !(is_higher || self.measure.is_count) {
            return (1.0, 0.0);
        }

        let ratio = usual.mean() / usual_others.mean();
        let [_, variance] = self.variances(segment);
        let [_, variance_others] = self.variances(others);
        let ratio_variance =
            (variance + ratio * ratio * variance_others) / usual_others.mean().powi(2);
        (ratio, ratio_variance)
    }

    /// By how many standard errors the segment's harm exceeds what the others' harm predicts.
    fn z(&self, segment: Pair, others: Pair) -> Option<f64> {
        if self.events(segment) < MIN_SEGMENT_EVENTS || self.events(others) < MIN_OTHER_EVENTS {
            return None;
        }

        let (ratio, ratio_variance) = self.even_ratio(segment, others);
        let independent = self.variances(segment).iter().sum::<f64>()
            + ratio * ratio * self.variances(others).iter().sum::<f64>()
            + ratio_variance * self.harm(others).powi(2);

        let affected = segment.affected.n.min(others.affected.n / ratio);
        let reference = f64::min(self.reference(segment).n, self.reference(others).n / ratio);
        let repeated =
            self.extra_affected / affected.powi(2) + self.extra_reference / reference.powi(2);

        let excess = self.harm(segment) - ratio * self.harm(others);
        let z = excess / (independent + repeated).max(f64::MIN_POSITIVE).sqrt();
        (self.harm(segment) > 0.0 && !z.is_nan()).then_some(z)
    }
}

/// The traffic with one combination of labels.
struct Leaf<'a> {
    labels: Vec<&'a str>,
    pair: Pair,
}

fn total(leaves: &[Leaf<'_>]) -> Pair {
    let mut total = Pair::default();
    leaves.iter().for_each(|leaf| total.add(leaf.pair));
    total
}

/// Without the labels that all affected traffic has, which tell nothing apart.
fn leaves<'a>(affected: &'a Segmented, reference: &'a Segmented) -> Vec<Leaf<'a>> {
    let mut occurrences = BTreeMap::<&String, usize>::new();
    for label in affected.segments.keys().flatten() {
        *occurrences.entry(label).or_default() += 1;
    }
    let varies = |label: &&String| {
        let count = occurrences.get(*label);
        count.is_some_and(|count| *count < affected.segments.len())
    };

    let all: BTreeSet<&Vec<String>> = affected
        .segments
        .keys()
        .chain(reference.segments.keys())
        .collect();
    let leaf = |labels: &'a Vec<String>| Leaf {
        labels: labels.iter().filter(varies).map(String::as_str).collect(),
        pair: Pair {
            reference: reference.segments.get(labels).copied().unwrap_or_default(),
            affected: affected.segments.get(labels).copied().unwrap_or_default(),
        },
    };
    all.into_iter().map(leaf).collect()
}

/// The sums of each label, and of each two labels that occur together.
fn candidates<'a>(leaves: &[Leaf<'a>]) -> BTreeMap<Vec<&'a str>, Pair> {
    let mut all = BTreeMap::<Vec<&str>, Pair>::new();
    for leaf in leaves {
        for (at, first) in leaf.labels.iter().enumerate() {
            all.entry(vec![*first]).or_default().add(leaf.pair);
            for second in leaf.labels.iter().skip(at + 1) {
                all.entry(vec![*first, *second]).or_default().add(leaf.pair);
            }
        }
    }
    all
}

/// The segments in which the harm is concentrated, the clearest first. Empty if it may be the same everywhere.
#[must_use]
pub fn segments(
    affected: &Segmented,
    reference: &Segmented,
    measure: Measure,
) -> Vec<IncidentSegment> {
    let mut unnamed = leaves(affected, reference);
    let whole = total(&unnamed);
    let comparison = Comparison {
        measure,
        whole,
        extra_reference: extra_variance(whole.reference, &reference.by_users),
        extra_affected: extra_variance(whole.affected, &affected.by_users),
    };

    let mut named: Vec<(Vec<&str>, Pair)> = Vec::new();
    while named.len() < MAX_LISTED {
        let rest = total(&unnamed);
        let tested: Vec<_> = candidates(&unnamed)
            .into_iter()
            .filter_map(|(labels, pair)| {
                Some((comparison.z(pair, rest.without(pair))?, labels, pair))
            })
            .collect();

        let count = tested.len();
        let best = tested
            .into_iter()
            .filter(|(z, ..)| beats_chance(*z, count))
            .map(|(z, labels, pair)| (z - SECOND_CONDITION * labels.len() as f64, labels, pair))
            .max_by(|a, b| a.0.total_cmp(&b.0).then(b.1.len().cmp(&a.1.len())));
        let Some((_, labels, pair)) = best else {
            break;
        };

        unnamed.retain(|leaf| !labels.iter().all(|label| leaf.labels.contains(label)));
        named.push((labels, pair));
    }

    let rest = total(&unnamed);
    named.retain(|(_, pair)| {
        let (ratio, _) = comparison.even_ratio(*pair, rest);
        comparison.harm(*pair) > CONCENTRATION * ratio * comparison.harm(rest)
    });

    let attribute = |label: &str| {
        let (name, value) = label.split_once('=')?;
        Some((name.to_owned(), value.to_owned()))
    };
    named
        .into_iter()
        .map(|(labels, pair)| IncidentSegment {
            attributes: labels.into_iter().filter_map(attribute).collect(),
            actual: pair.affected.sum,
            expected: pair.affected.n * comparison.reference(pair).mean(),
        })
        .collect()
}

/// One side's exceptions or log lines, in the periods for which both they and the requests are stored.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Occurrences {
    /// By template.
    pub counts: BTreeMap<String, f64>,
    pub requests: f64,
    /// The failures of the requests by groups of users. Empty if that is not known.
    pub failures: Cell,
}

impl Occurrences {
    fn extra_variance(&self) -> f64 {
        let failures = self.failures.events * self.failures.mean();
        let total = Sums::new(self.failures.events, failures, failures);
        extra_variance(total, &self.failures)
    }
}

/// The templates that occur more often per request than in the reference, the clearest first.
#[must_use]
pub fn grown(affected: &Occurrences, reference: &Occurrences) -> Vec<IncidentLog> {
    let templates: BTreeSet<&String> = affected
        .counts
        .keys()
        .chain(reference.counts.keys())
        .collect();
    let counts: Vec<_> = templates
        .into_iter()
        .map(|template| logs::TemplateCount {
            template: template.clone(),
            baseline: reference.counts.get(template).copied().unwrap_or(0.0),
            current: affected.counts.get(template).copied().unwrap_or(0.0),
        })
        .collect();

    let ratio = affected.requests / reference.requests;
    let repeated = affected.extra_variance() + ratio * ratio * reference.extra_variance();
    let outweighs_users = |growth: &logs::Growth| {
        let variance = ratio * (growth.current + growth.baseline) + repeated;
        let z = (growth.current - ratio * growth.baseline) / variance.sqrt();
        repeated == 0.0 || beats_chance(z, counts.len())
    };

    logs::grown(&counts, reference.requests, affected.requests)
        .into_iter()
        .filter(outweighs_users)
        .take(MAX_LISTED)
        .map(|growth| IncidentLog {
            template: growth.template,
            count: growth.current,
            expected: growth.baseline * ratio,
        })
        .collect()
}
