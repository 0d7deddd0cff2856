//! Where an effect differs: segments found in a sample of units, honestly, and always exploratory.
//!
//! ```text
//!   units ── by hash ──┬─ one half proposes:  outcome model, scores, how much each candidate stands out ──> weights
//!                      └─ the other confirms: scores by that model, tested at the proposed side, weighted ──> findings
//!   and the same the other way round, each with half of the error
//! ```
//!
//! Candidates are all values of a dimension and all pairs of values of two. Each level has its own share of the error, so that the few
//! simple segments are not drowned by the many pairs; inside a level the proposing half shares it out (weighted Benjamini-Hochberg; Genovese,
//! Roeder & Wasserman 2006, section 3). What proposes is independent of what confirms, so no look at the outcomes is paid for twice.
//! Of findings that hold each other only the strongest is told, and none that is but the echo of a stronger one.
//!
//! The score of a unit is doubly robust (`scores.rs`): its mean over a segment estimates the effect there, whatever the
//! outcome model is worth, because the chance to be treated is known.
//!
//! What a finding claims: where no overall effect shows in the proposing half, that the segment has one, and seems to lead the others;
//! where one shows, or the allocation moved with time, that the segment's differs from that of everybody else. So an effect that all
//! have is no finding, but for a tenth of experiments where it is hardly seen.

mod scores;
mod sums;

use super::distribution::normal_quantile;
use super::multiplicity::{Correction, correct};
use super::power::{Goal, units_for_means};
use super::winners_curse::corrected;
use crate::special::normal_cdf;
use scores::scores;
use sums::{Candidate, candidates};

/// Dimensions at most.
pub const DIMENSIONS_MAX: usize = 8;
/// Values of one dimension that are looked at, the most frequent ones.
pub const VALUES_MAX: usize = 20;
/// Units at most; callers sample by hash.
pub const UNITS_MAX: usize = 1 << 20;
/// How strongly the proposing half's standard errors weigh: found by simulation, flat between 1 and 2.
const BOLDNESS: f64 = 1.5;
/// Standard errors beyond which more of them weigh no more.
const STANDS_OUT_MAX: f64 = 5.0;
/// Standard errors of the overall effect from which on segments are held against everybody else.
const OVERALL_SHOWS: f64 = 1.0;
/// Standard errors by which a segment that is held against no effect must be beyond the others, too: an effect that everybody has is no
/// segment's.
const BEYOND_OTHERS: f64 = 1.645;
/// Share of the error that the simple segments get.
const SIMPLE_SHARE: f64 = 0.8;
/// Of the confirmatory experiment.
const GOAL: Goal = Goal { alpha: 0.05, power: 0.8, ratio: 1.0 };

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
    /// What is known of each.
    pub dimensions: Vec<Dimension>,
    /// By dimension, then by unit.
    pub codes: Vec<Vec<u16>>,
    /// Splits them; any function of the unit alone.
    pub hashes: Vec<u64>,
    /// In the treatment, not in control.
    pub treated: Vec<bool>,
    /// The metric's values.
    pub outcomes: Vec<f64>,
}

/// How to look.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Search {
    /// Chance of a unit of the two arms to be in the treatment.
    pub treated_share: f64,
    /// Share of false ones among the findings, on average; without any effect the chance to find one.
    pub alpha: f64,
    /// The chance never moved with time. Where it did, a segment's own effect cannot be told from the hour's, but its difference from
    /// everybody else's can.
    pub steady: bool,
}

/// What a finding is held against.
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
    /// Of all sampled units.
    pub share: f64,
    /// The effect in it, by the half that confirmed it.
    pub effect: f64,
    /// Its standard error.
    pub error: f64,
    /// The effect on everybody else.
    pub others: f64,
    /// What the p-value below is of.
    pub against: Against,
    /// With everything that was looked at.
    pub adjusted_p: f64,
    /// Units of an experiment in this segment alone, both arms, that finds what its effect is worth after the winner's curse with a
    /// chance of 80 %; absent when no size would.
    pub confirm_units: Option<u64>,
}

/// Everything that was looked at, and what was found.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Discovery {
    /// Strongest first.
    pub findings: Vec<Finding>,
    /// Segments that were tested.
    pub candidates: u64,
    /// Units that were looked at.
    pub units: u64,
}

/// Why there is nothing to search.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SearchError {
    /// Columns of unequal length, codes without a value, too many dimensions or units.
    Shape(&'static str),
    /// A share or an error outside (0, 1).
    Range(&'static str),
    /// A value that is no number.
    NotFinite,
}

impl core::fmt::Display for SearchError {
    fn fmt(&self, formatter: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Shape(what) | Self::Range(what) => formatter.write_str(what),
            Self::NotFinite => formatter.write_str("an outcome is not finite"),
        }
    }
}

impl std::error::Error for SearchError {}

/// Makes of the parts of a ratio of sums what each unit adds to it, in place of its numerator: (above - ratio * below) / mean of below
/// (delta method; Deng, Knoblich & Lu 2018, section 2). Without anything below, the numerators stay.
pub fn linearise(above: &mut [f64], below: &[f64]) {
    let (all_above, all_below) = (above.iter().sum::<f64>(), below.iter().sum::<f64>());
    if all_below > 0.0 {
        let (ratio, mean) = (all_above / all_below, all_below / below.len() as f64);
        for (above, below) in above.iter_mut().zip(below) {
            *above = (*above - ratio * below) / mean;
        }
    }
}

/// Looks for segments.
///
/// # Errors
/// Columns that do not fit each other, or numbers outside their range.
pub fn discover(units: &Units, search: Search) -> Result<Discovery, SearchError> {
    check(units, search)?;
    // Not the bits that chose the sample or the arm.
    let second: Vec<bool> =
        units.hashes.iter().map(|hash| crate::chance::Chance::from_seed(*hash).bits() & 1 == 1).collect();
    let mut found: Vec<Told> = Vec::new();
    let mut looked_at = 0;
    // Of each unit, the score by a model that never saw it.
    let mut honest = vec![0.0; units.outcomes.len()];
    for proposing in [false, true] {
        let scores = scores(units, search.treated_share, &second, proposing);
        for ((own, score), _) in
            honest.iter_mut().zip(&scores).zip(&second).filter(|(_, half)| **half != proposing)
        {
            *own = *score;
        }
        let (whole, candidates) = candidates(units, &scores, &second, proposing);
        looked_at = looked_at.max(candidates.len());
        let overall = whole.proposing.mean() / whole.proposing.error();
        let against =
            if search.steady && overall.abs() < OVERALL_SHOWS { Against::Nothing } else { Against::Others };
        let each = Each { against, alpha: 0.5 * search.alpha, search, whole };
        found.extend(each.confirm(units, &candidates));
    }
    found.sort_by(|(_, left), (_, right)| left.adjusted_p.total_cmp(&right.adjusted_p));
    let mut told: Vec<Told> = Vec::new();
    for (conditions, finding) in found {
        if told.iter().any(|(before, _)| within(before, &conditions) || within(&conditions, before)) {
            continue;
        }
        // Of two halves of everybody, the one in which more happens.
        match told.iter_mut().find(|(before, _)| is_the_rest(units, before, &conditions)) {
            Some(before) if finding.effect.abs() > before.1.effect.abs() => *before = (conditions, finding),
            Some(_) => {}
            None => told.push((conditions, finding)),
        }
    }
    let told = without_echoes(units, &honest, told);
    Ok(Discovery {
        findings: told.into_iter().map(|(_, finding)| finding).collect(),
        candidates: looked_at as u64,
        units: units.outcomes.len() as u64,
    })
}

/// A finding and its conditions: (dimension, code).
type Told = (Vec<(usize, u16)>, Finding);

/// Leaves out a segment that differs from everybody else only because a stronger finding is among them: beside those who are in none of the
/// stronger ones it must still stand out. This only takes findings away.
fn without_echoes(units: &Units, scores: &[f64], told: Vec<Told>) -> Vec<Told> {
    let holds = |conditions: &[(usize, u16)], at: usize| {
        let one = |(dimension, code): &(usize, u16)| {
            units.codes.get(*dimension).and_then(|c| c.get(at)) == Some(code)
        };
        conditions.iter().all(one)
    };
    let mut kept: Vec<Told> = Vec::with_capacity(told.len());
    for (conditions, finding) in told {
        let (mut own, mut others) = (sums::Sums::default(), sums::Sums::default());
        for (at, score) in scores.iter().enumerate() {
            if holds(&conditions, at) {
                own.add(*score);
            } else if !kept.iter().any(|(stronger, _)| holds(stronger, at)) {
                others.add(*score);
            }
        }
        let error = libm::hypot(own.error(), others.error());
        let lead = (own.mean() - others.mean()).abs() / error;
        if kept.is_empty() || lead > BEYOND_OTHERS {
            kept.push((conditions, finding));
        }
    }
    kept
}

fn check(units: &Units, search: Search) -> Result<(), SearchError> {
    let len = units.outcomes.len();
    if len > UNITS_MAX {
        return Err(SearchError::Shape("too many units to search; take a sample"));
    }
    if units.dimensions.len() > DIMENSIONS_MAX {
        return Err(SearchError::Shape("too many dimensions to search"));
    }
    let even = units.hashes.len() == len
        && units.treated.len() == len
        && units.codes.len() == units.dimensions.len()
        && units.codes.iter().all(|codes| codes.len() == len);
    if !even {
        return Err(SearchError::Shape("the columns have different lengths"));
    }
    let known = |(dimension, codes): (&Dimension, &Vec<u16>)| {
        codes.iter().all(|code| usize::from(*code) < dimension.values.len())
    };
    if !units.dimensions.iter().zip(&units.codes).all(known) {
        return Err(SearchError::Shape("a code has no value"));
    }
    let inside = |value: f64| value > 0.0 && value < 1.0;
    if !inside(search.treated_share) {
        return Err(SearchError::Range("the treatment probability must lie between 0 and 1"));
    }
    if !inside(search.alpha) {
        return Err(SearchError::Range("alpha must lie between 0 and 1"));
    }
    if units.outcomes.iter().any(|value| !value.is_finite()) { Err(SearchError::NotFinite) } else { Ok(()) }
}

/// One way round.
struct Each {
    against: Against,
    alpha: f64,
    search: Search,
    whole: Candidate,
}

impl Each {
    /// (what stands out, its standard error) in one half.
    fn stands_out(&self, own: &sums::Sums, whole: &sums::Sums) -> (f64, f64) {
        match self.against {
            Against::Nothing => (own.mean(), own.error()),
            Against::Others => beyond_others(own, whole),
        }
    }

    fn confirm(&self, units: &Units, candidates: &[Candidate]) -> Vec<(Vec<(usize, u16)>, Finding)> {
        let proposed: Vec<f64> = candidates
            .iter()
            .map(|candidate| {
                let (effect, error) = self.stands_out(&candidate.proposing, &self.whole.proposing);
                if error > 0.0 { effect / error } else { 0.0 }
            })
            .collect();
        let weights = weights(candidates, &proposed);
        // p over weight: the weighted procedure is the plain one on these.
        let tests: Vec<f64> = candidates
            .iter()
            .zip(&proposed)
            .map(|(candidate, side)| {
                let (effect, error) = self.stands_out(&candidate.confirming, &self.whole.confirming);
                let known = error > 0.0 && *side != 0.0;
                if known { normal_cdf(-side.signum() * effect / error) } else { 1.0 }
            })
            .collect();
        let weighted: Vec<f64> =
            tests.iter().zip(&weights).map(|(p, weight)| (p / weight).min(1.0)).collect();
        let corrected = correct(&weighted, self.alpha, Correction::BenjaminiHochberg);
        let mut found = Vec::new();
        let results = candidates.iter().zip(weights.iter().zip(&proposed));
        for ((candidate, (weight, side)), (believed, adjusted)) in
            results.zip(corrected.reject.iter().zip(&corrected.adjusted))
        {
            if *believed && self.is_its_own(candidate, side.signum()) {
                let bound = -normal_quantile((self.alpha * weight / candidates.len() as f64).min(0.5));
                let finding = self.finding(units, candidate, bound, *adjusted);
                found.push((candidate.conditions.clone(), finding));
            }
        }
        found
    }

    /// Whether a segment that is held against no effect also leads the others, over both halves. This only takes findings away.
    fn is_its_own(&self, candidate: &Candidate, side: f64) -> bool {
        let lead = |own: &sums::Sums, whole: &sums::Sums| {
            let (lead, error) = beyond_others(own, whole);
            side * lead / error
        };
        let both = lead(&candidate.proposing, &self.whole.proposing)
            + lead(&candidate.confirming, &self.whole.confirming);
        self.against == Against::Others || both * core::f64::consts::FRAC_1_SQRT_2 > BEYOND_OTHERS
    }

    fn finding(&self, units: &Units, candidate: &Candidate, bound: f64, adjusted: f64) -> Finding {
        let count = candidate.proposing.units + candidate.confirming.units;
        let (effect, error) = (candidate.confirming.mean(), candidate.confirming.error());
        // The score's variance is that of the outcome over e (1 - e).
        let share = self.search.treated_share;
        let spread = libm::sqrt(candidate.confirming.variance() * share * (1.0 - share));
        let worth = corrected(effect, error, bound);
        let per_arm = units_for_means(worth / spread, GOAL).ok();
        Finding {
            conditions: candidate
                .conditions
                .iter()
                .filter_map(|(at, code)| {
                    let dimension = units.dimensions.get(*at)?;
                    Some((dimension.name.clone(), dimension.values.get(usize::from(*code))?.clone()))
                })
                .collect(),
            share: count / units.outcomes.len().max(1) as f64,
            effect,
            error,
            others: self.whole.confirming.less(&candidate.confirming).mean(),
            against: self.against,
            // Both ways round.
            adjusted_p: (2.0 * adjusted).min(1.0),
            confirm_units: per_arm.map(|units| 2 * libm::ceil(units) as u64),
        }
    }
}

/// How far a segment is beyond everybody else, and the standard error of that.
fn beyond_others(own: &sums::Sums, whole: &sums::Sums) -> (f64, f64) {
    let others = whole.less(own);
    let (left, right) = (own.error(), others.error());
    (own.mean() - others.mean(), libm::sqrt(left * left + right * right))
}

/// Shares of the error, 1 on average: each level has its own, inside it the proposing half shares it out.
fn weights(candidates: &[Candidate], proposed: &[f64]) -> Vec<f64> {
    let bold = |side: &f64| libm::exp(BOLDNESS * side.abs().min(STANDS_OUT_MAX));
    let sum_of = |level: usize| {
        let own = candidates.iter().zip(proposed).filter(|(c, _)| c.conditions.len() == level);
        own.map(|(_, side)| bold(side)).sum::<f64>()
    };
    let sums = [sum_of(1), sum_of(2)];
    let shares = match sums {
        [_, pairs] if pairs > 0.0 => [SIMPLE_SHARE, 1.0 - SIMPLE_SHARE],
        _ => [1.0, 0.0],
    };
    let all = candidates.len() as f64;
    let weight = |(candidate, side): (&Candidate, &f64)| {
        let level = usize::from(candidate.conditions.len() > 1);
        let of = |levels: &[f64; 2]| levels.get(level).copied().unwrap_or(1.0);
        all * of(&shares) * bold(side) / of(&sums)
    };
    candidates.iter().zip(proposed).map(weight).collect()
}

/// Whether all that one asks for is asked for by the other.
fn within(inner: &[(usize, u16)], outer: &[(usize, u16)]) -> bool {
    inner.iter().all(|one| outer.contains(one))
}

/// Whether one is all that the other is not.
fn is_the_rest(units: &Units, left: &[(usize, u16)], right: &[(usize, u16)]) -> bool {
    match (left, right) {
        ([(dimension, _)], [(other, _)]) => {
            dimension == other && units.dimensions.get(*dimension).is_some_and(|d| d.values.len() == 2)
        }
        _ => false,
    }
}
