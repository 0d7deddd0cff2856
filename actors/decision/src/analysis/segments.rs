//! Exploratory discovery of segments with a different treatment effect, using sample splitting.
//!
//! ```text
//!   units ── by hash ──┬─ one half proposes:  outcome model, scores, each candidate's z ──> weights
//!                      └─ the other confirms: scores from that model, weighted one-sided tests ──> findings
//!   then the halves swap roles; each direction uses half of alpha
//! ```
//!
//! Candidates are all values of one dimension and all pairs of values from two. Each of these levels has its
//! own share of alpha, so the many pairs do not swamp the few simple segments. Within a level, the proposing
//! half sets the weights (weighted Benjamini-Hochberg; Genovese, Roeder & Wasserman 2006, section 3). The
//! halves are independent, so proposing does not bias the test. Of nested findings only the strongest is
//! reported, and findings that a stronger one explains are dropped.
//!
//! Unit scores are doubly robust (`scores.rs`). The treatment probability is known, so their mean over a
//! segment estimates its effect even if the outcome model is poor.
//!
//! If the proposing half shows no overall effect, a finding claims that the segment has an effect and appears
//! to exceed the other units. If it shows one, or the allocation changed over time, a finding claims that the
//! segment's effect differs from that of all other units. A uniform effect thus yields no finding, except in
//! about a tenth of the experiments where it is barely detectable.

mod scores;
mod sums;

use scores::scores;
use sums::{Candidate, candidates};

use super::distribution::normal_quantile;
use super::multiplicity::{Correction, correct};
use super::power::{Goal, units_for_means};
use super::winners_curse::corrected;
use crate::special::normal_cdf;

/// Maximum number of dimensions.
pub const DIMENSIONS_MAX: usize = 8;
/// Only this many of a dimension's most frequent values are considered.
pub const VALUES_MAX: usize = 20;
/// Maximum number of units; callers sample by hash.
pub const UNITS_MAX: usize = 1 << 20;
/// How strongly the proposing half's z affects the weights. Tuned by simulation; flat between 1 and 2.
const WEIGHT_PER_Z: f64 = 1.5;
/// Cap on the z used for weighting.
const WEIGHTED_Z_MAX: f64 = 5.0;
/// From this z of the overall effect on, segments are compared with all other units instead of with zero.
const OVERALL_EFFECT_Z: f64 = 1.0;
/// The z by which a segment tested against zero must also exceed the other units, to exclude uniform effects.
const BEYOND_OTHERS_Z: f64 = 1.645;
/// Share of alpha for single-dimension segments.
const SIMPLE_SHARE: f64 = 0.8;
/// Design targets of the confirmatory experiment.
const GOAL: Goal = Goal {
    alpha: 0.05,
    power: 0.8,
    ratio: 1.0,
};

/// A categorical attribute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dimension {
    /// Its name.
    pub name: String,
    /// By the codes of [`Units::codes`].
    pub values: Vec<String>,
}

/// Units of control and of one treatment, in columns of equal length.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Units {
    /// The units' attributes.
    pub dimensions: Vec<Dimension>,
    /// By dimension, then by unit.
    pub codes: Vec<Vec<u16>>,
    /// Assigns units to halves; must depend only on the unit.
    pub hashes: Vec<u64>,
    /// In the treatment, not in control.
    pub treated: Vec<bool>,
    /// The metric's values.
    pub outcomes: Vec<f64>,
}

/// Search parameters.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Search {
    /// Probability that a unit of the two arms is in the treatment.
    pub treated_share: f64,
    /// False discovery rate. Without any effect, this is the probability of a finding.
    pub alpha: f64,
    /// The treatment probability never changed. Otherwise a segment's own effect is confounded with time, but
    /// its difference from the other units is not.
    pub steady: bool,
}

/// The null hypothesis of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Against {
    /// No effect.
    Nothing,
    /// The effect on all other units.
    Others,
}

/// A segment in which the effect seems to differ. Exploratory: it needs an experiment of its own.
#[derive(Debug, Clone, PartialEq)]
pub struct Finding {
    /// One or two (dimension, value), all of which hold.
    pub conditions: Vec<(String, String)>,
    /// The segment's share of all sampled units.
    pub share: f64,
    /// The effect in the segment, estimated on the confirming half.
    pub effect: f64,
    /// Its standard error.
    pub error: f64,
    /// The effect on all other units.
    pub others: f64,
    /// The null hypothesis of `adjusted_p`.
    pub against: Against,
    /// The p-value, adjusted for all candidates.
    pub adjusted_p: f64,
    /// Total units for a confirmatory experiment in this segment with 80% power for the effect corrected for
    /// the winner's curse; `None` if no size suffices.
    pub confirm_units: Option<u64>,
}

/// The findings and the extent of the search.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Discovery {
    /// Strongest first.
    pub findings: Vec<Finding>,
    /// Segments that were tested.
    pub candidates: u64,
    /// Units analyzed.
    pub units: u64,
}

/// Why the search input is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SearchError {
    /// Columns of unequal length, codes without a value, too many dimensions or units.
    #[error("{0}")]
    Shape(&'static str),
    /// A share or alpha outside (0, 1).
    #[error("{0}")]
    Range(&'static str),
    /// A value is NaN or infinite.
    #[error("an outcome is not finite")]
    NotFinite,
}

/// Linearizes a ratio of sums in place: each numerator becomes (above - ratio * below) / mean of below (delta
/// method; Deng, Knoblich & Lu 2018, section 2). Does nothing unless the denominator's sum is positive.
pub fn linearise(above: &mut [f64], below: &[f64]) {
    let all_above = above.iter().sum::<f64>();
    let all_below = below.iter().sum::<f64>();
    if all_below > 0.0 {
        let ratio = all_above / all_below;
        let mean = all_below / below.len() as f64;
        for (above, below) in above.iter_mut().zip(below) {
            *above = (*above - ratio * below) / mean;
        }
    }
}

/// Searches for segments.
///
/// # Errors
/// Inconsistent columns, or numbers outside their range.
pub fn discover(units: &Units, search: Search) -> Result<Discovery, SearchError> {
    check(units, search)?;

    // Use bits independent of those that chose the sample and the arm.
    let in_second_half: Vec<bool> = units
        .hashes
        .iter()
        .map(|hash| crate::chance::Chance::from_seed(*hash).bits() & 1 == 1)
        .collect();

    let mut found: Vec<CodedFinding> = Vec::new();
    let mut tested = 0;

    // Each unit's score from the model that was not trained on it.
    let mut held_out_scores = vec![0.0; units.outcomes.len()];
    for second_half_proposes in [false, true] {
        let scores = scores(
            units,
            search.treated_share,
            &in_second_half,
            second_half_proposes,
        );
        for ((held_out_score, score), _) in held_out_scores
            .iter_mut()
            .zip(&scores)
            .zip(&in_second_half)
            .filter(|(_, is_in_second_half)| **is_in_second_half != second_half_proposes)
        {
            *held_out_score = *score;
        }

        let (whole, candidates) = candidates(units, &scores, &in_second_half, second_half_proposes);
        tested = tested.max(candidates.len());
        let overall = whole.proposing.mean() / whole.proposing.error();
        let against = if search.steady && overall.abs() < OVERALL_EFFECT_Z {
            Against::Nothing
        } else {
            Against::Others
        };

        let direction = Direction {
            against,
            alpha: 0.5 * search.alpha,
            search,
            whole,
        };
        found.extend(direction.confirm(units, &candidates));
    }

    let reported = without_explained(units, &held_out_scores, without_overlaps(units, found));
    Ok(Discovery {
        findings: reported.into_iter().map(|coded| coded.finding).collect(),
        candidates: tested as u64,
        units: units.outcomes.len() as u64,
    })
}

/// A finding, with its segment in the form that [`Units::codes`] can be compared with.
struct CodedFinding {
    /// Each condition is the index of a dimension and the code of a value.
    conditions: Vec<(usize, u16)>,
    finding: Finding,
}

/// Orders findings by their p-values, and keeps only one of any that are nested or complementary.
fn without_overlaps(units: &Units, mut found: Vec<CodedFinding>) -> Vec<CodedFinding> {
    found.sort_by(|left, right| left.finding.adjusted_p.total_cmp(&right.finding.adjusted_p));

    let mut kept: Vec<CodedFinding> = Vec::new();
    for next in found {
        let is_nested = kept.iter().any(|stronger| {
            is_subset(&stronger.conditions, &next.conditions)
                || is_subset(&next.conditions, &stronger.conditions)
        });
        if is_nested {
            continue;
        }

        // Of two complementary segments, keep the one with the larger effect.
        let complement = kept
            .iter_mut()
            .find(|stronger| are_complements(units, &stronger.conditions, &next.conditions));
        match complement {
            Some(complement) if next.finding.effect.abs() > complement.finding.effect.abs() => {
                *complement = next;
            }
            Some(_) => {}
            None => kept.push(next),
        }
    }

    kept
}

/// Drops segments that differ from the other units only because those include a stronger finding. A segment
/// must still stand out against the units in no stronger finding. This can only remove findings.
fn without_explained(units: &Units, scores: &[f64], found: Vec<CodedFinding>) -> Vec<CodedFinding> {
    let holds = |conditions: &[(usize, u16)], at: usize| {
        let one = |(dimension, code): &(usize, u16)| {
            units
                .codes
                .get(*dimension)
                .and_then(|column| column.get(at))
                == Some(code)
        };
        conditions.iter().all(one)
    };

    let mut kept: Vec<CodedFinding> = Vec::with_capacity(found.len());
    for next in found {
        let mut segment = sums::Sums::default();
        let mut others = sums::Sums::default();
        for (at, score) in scores.iter().enumerate() {
            if holds(&next.conditions, at) {
                segment.add(*score);
            } else if !kept.iter().any(|stronger| holds(&stronger.conditions, at)) {
                others.add(*score);
            }
        }

        let error = libm::hypot(segment.error(), others.error());
        let lead = (segment.mean() - others.mean()).abs() / error;
        if kept.is_empty() || lead > BEYOND_OTHERS_Z {
            kept.push(next);
        }
    }

    kept
}

fn check(units: &Units, search: Search) -> Result<(), SearchError> {
    let len = units.outcomes.len();
    if len > UNITS_MAX {
        return Err(SearchError::Shape(
            "too many units to search; take a sample",
        ));
    }

    if units.dimensions.len() > DIMENSIONS_MAX {
        return Err(SearchError::Shape("too many dimensions to search"));
    }
    let lengths_match = units.hashes.len() == len
        && units.treated.len() == len
        && units.codes.len() == units.dimensions.len()
        && units.codes.iter().all(|codes| codes.len() == len);

    if !lengths_match {
        return Err(SearchError::Shape("the columns have different lengths"));
    }
    let known = |(dimension, codes): (&Dimension, &Vec<u16>)| {
        codes
            .iter()
            .all(|code| usize::from(*code) < dimension.values.len())
    };

    if !units.dimensions.iter().zip(&units.codes).all(known) {
        return Err(SearchError::Shape("a code has no value"));
    }
    let inside = |value: f64| value > 0.0 && value < 1.0;
    if !inside(search.treated_share) {
        return Err(SearchError::Range(
            "the treatment probability must lie between 0 and 1",
        ));
    }

    if !inside(search.alpha) {
        return Err(SearchError::Range("alpha must lie between 0 and 1"));
    }
    if units.outcomes.iter().any(|value| !value.is_finite()) {
        Err(SearchError::NotFinite)
    } else {
        Ok(())
    }
}

/// One direction of the sample split: one half proposes segments, and the other confirms them.
struct Direction {
    against: Against,
    /// This direction's half of the search's alpha.
    alpha: f64,
    search: Search,
    /// The sums over all units, in each half.
    whole: Candidate,
}

impl Direction {
    /// The tested contrast and its standard error in one half.
    fn contrast(&self, segment: &sums::Sums, whole: &sums::Sums) -> (f64, f64) {
        match self.against {
            Against::Nothing => (segment.mean(), segment.error()),
            Against::Others => beyond_others(segment, whole),
        }
    }

    /// Tests each candidate on the confirming half, for an effect of the sign that the proposing half showed.
    fn confirm(&self, units: &Units, candidates: &[Candidate]) -> Vec<CodedFinding> {
        let proposing_z: Vec<f64> = candidates
            .iter()
            .map(|candidate| {
                let (effect, error) = self.contrast(&candidate.proposing, &self.whole.proposing);
                if error > 0.0 { effect / error } else { 0.0 }
            })
            .collect();

        let weights = weights(candidates, &proposing_z);

        // The weighted procedure is the plain one applied to p / weight.
        let p_values: Vec<f64> = candidates
            .iter()
            .zip(&proposing_z)
            .map(|(candidate, z)| {
                let (effect, error) = self.contrast(&candidate.confirming, &self.whole.confirming);
                let known = error > 0.0 && *z != 0.0;
                if known {
                    normal_cdf(-z.signum() * effect / error)
                } else {
                    1.0
                }
            })
            .collect();

        let weighted: Vec<f64> = p_values
            .iter()
            .zip(&weights)
            .map(|(p_value, weight)| (p_value / weight).min(1.0))
            .collect();

        let corrected = correct(&weighted, self.alpha, Correction::BenjaminiHochberg);
        let mut found = Vec::new();
        let results = candidates.iter().zip(weights.iter().zip(&proposing_z));
        for ((candidate, (weight, z)), (is_significant, adjusted)) in
            results.zip(corrected.reject.iter().zip(&corrected.adjusted))
        {
            if *is_significant && self.exceeds_others(candidate, z.signum()) {
                let selection_z =
                    -normal_quantile((self.alpha * weight / candidates.len() as f64).min(0.5));
                let finding = self.finding(units, candidate, selection_z, *adjusted);
                found.push(CodedFinding {
                    conditions: candidate.conditions.clone(),
                    finding,
                });
            }
        }

        found
    }

    /// Whether a segment tested against zero also exceeds the other units, over both halves. This can only
    /// remove findings.
    fn exceeds_others(&self, candidate: &Candidate, side: f64) -> bool {
        let lead = |segment: &sums::Sums, whole: &sums::Sums| {
            let (lead, error) = beyond_others(segment, whole);
            side * lead / error
        };
        let both = lead(&candidate.proposing, &self.whole.proposing)
            + lead(&candidate.confirming, &self.whole.confirming);
        self.against == Against::Others || both * core::f64::consts::FRAC_1_SQRT_2 > BEYOND_OTHERS_Z
    }

    fn finding(
        &self,
        units: &Units,
        candidate: &Candidate,
        selection_z: f64,
        adjusted: f64,
    ) -> Finding {
        let count = candidate.proposing.units + candidate.confirming.units;
        let effect = candidate.confirming.mean();
        let error = candidate.confirming.error();

        // A score's variance is the outcome's variance divided by share * (1 - share).
        let share = self.search.treated_share;
        let spread = libm::sqrt(candidate.confirming.variance() * share * (1.0 - share));
        let corrected_effect = corrected(effect, error, selection_z);
        let per_arm = units_for_means(corrected_effect / spread, GOAL).ok();
        Finding {
            conditions: candidate
                .conditions
                .iter()
                .filter_map(|(at, code)| {
                    let dimension = units.dimensions.get(*at)?;
                    Some((
                        dimension.name.clone(),
                        dimension.values.get(usize::from(*code))?.clone(),
                    ))
                })
                .collect(),
            share: count / units.outcomes.len().max(1) as f64,
            effect,
            error,
            others: self.whole.confirming.less(&candidate.confirming).mean(),
            against: self.against,
            // Doubled because both directions of the split are tested.
            adjusted_p: (2.0 * adjusted).min(1.0),
            confirm_units: per_arm.map(|units| 2 * libm::ceil(units) as u64),
        }
    }
}

/// The difference between a segment and all other units, and its standard error.
fn beyond_others(segment: &sums::Sums, whole: &sums::Sums) -> (f64, f64) {
    let others = whole.less(segment);
    let left = segment.error();
    let right = others.error();
    (
        segment.mean() - others.mean(),
        libm::sqrt(left * left + right * right),
    )
}

/// Test weights with mean 1. Each level has a fixed share, which the proposing half distributes.
fn weights(candidates: &[Candidate], proposing_z: &[f64]) -> Vec<f64> {
    let raw_weight = |z: &f64| libm::exp(WEIGHT_PER_Z * z.abs().min(WEIGHTED_Z_MAX));
    let sum_of = |level: usize| {
        let at_level = candidates
            .iter()
            .zip(proposing_z)
            .filter(|(candidate_segment, _)| candidate_segment.conditions.len() == level);
        at_level.map(|(_, z)| raw_weight(z)).sum::<f64>()
    };

    let sums = [sum_of(1), sum_of(2)];
    let shares = match sums {
        [_, pairs] if pairs > 0.0 => [SIMPLE_SHARE, 1.0 - SIMPLE_SHARE],
        _ => [1.0, 0.0],
    };

    let all = candidates.len() as f64;
    let weight = |(candidate, z): (&Candidate, &f64)| {
        let level = usize::from(candidate.conditions.len() > 1);
        let of = |levels: &[f64; 2]| levels.get(level).copied().unwrap_or(1.0);
        all * of(&shares) * raw_weight(z) / of(&sums)
    };

    candidates.iter().zip(proposing_z).map(weight).collect()
}

/// Whether every condition of `inner` is also one of `outer`.
fn is_subset(inner: &[(usize, u16)], outer: &[(usize, u16)]) -> bool {
    inner.iter().all(|one| outer.contains(one))
}

/// Whether the two segments are complements.
fn are_complements(units: &Units, left: &[(usize, u16)], right: &[(usize, u16)]) -> bool {
    match (left, right) {
        ([(dimension, _)], [(other, _)]) => {
            dimension == other
                && units
                    .dimensions
                    .get(*dimension)
                    .is_some_and(|listed_dimension| listed_dimension.values.len() == 2)
        }
        _ => false,
    }
}
