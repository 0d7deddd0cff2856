//! A bounded-memory quantile sketch: exact while there are few distinct values, then increasingly coarse.
//!
//! A value's bucket is its bit pattern, transformed to sort numerically. When there are too many buckets,
//! neighbors merge by dropping the last bit. Bucket width is therefore relative: below 1.6 in 10,000 with
//! 2^16 buckets and values that span a factor of 1,000. Values are assumed uniform within a bucket. The state
//! does not depend on the order or partitioning of the values, so merged sketches equal a single sketch of
//! all values.

use super::arm::{Arm, Z_975};

/// Minimum size of the buffer of uncounted values.
const WAITING_MIN: usize = 1_024;
/// The sign.
const SIGN: u64 = 1 << 63;

/// A histogram of values.
#[derive(Debug, Clone, PartialEq)]
pub struct Sketch {
    buckets_max: usize,
    /// Number of low bits dropped.
    lost: u32,
    /// (bucket key, count), in order.
    buckets: Vec<(u64, u64)>,
    waiting: Vec<u64>,
    lowest: f64,
    highest: f64,
}

/// Maps a value to bits that sort in numeric order.
const fn place_of(value: f64) -> u64 {
    // Normalize -0.0 to 0.0.
    let bits = (value + 0.0).to_bits();
    if bits & SIGN == 0 { bits | SIGN } else { !bits }
}

const fn value_of(place: u64) -> f64 {
    f64::from_bits(if place & SIGN == 0 {
        !place
    } else {
        place & !SIGN
    })
}

/// Merges adjacent buckets with the same key.
fn join(buckets: &mut Vec<(u64, u64)>) {
    buckets.dedup_by(|next, kept| {
        let same = next.0 == kept.0;
        if same {
            kept.1 += next.1;
        }
        same
    });
}

impl Sketch {
    /// An empty sketch with at most `buckets_max` buckets.
    #[must_use]
    pub fn new(buckets_max: usize) -> Self {
        Self {
            buckets_max: buckets_max.max(2),
            lost: 0,
            buckets: Vec::new(),
            waiting: Vec::new(),
            lowest: f64::INFINITY,
            highest: f64::NEG_INFINITY,
        }
    }

    /// Adds a finite value.
    pub fn add(&mut self, value: f64) {
        self.lowest = self.lowest.min(value);
        self.highest = self.highest.max(value);
        self.waiting.push(place_of(value) >> self.lost);
        if self.waiting.len() >= self.buckets.len().max(WAITING_MIN) {
            self.settle();
        }
    }

    fn lose(&mut self, bits: u32) {
        self.lost += bits;
        for (place, _) in &mut self.buckets {
            *place >>= bits;
        }
        join(&mut self.buckets);
    }

    fn settle(&mut self) {
        if !self.waiting.is_empty() {
            self.buckets
                .extend(self.waiting.drain(..).map(|place| (place, 1)));
            // Mostly sorted already: runs are merged.
            self.buckets.sort();
            join(&mut self.buckets);
        }
        while self.buckets.len() > self.buckets_max {
            self.lose(1);
        }
    }

    /// Merges another sketch into this one.
    pub fn merge(&mut self, other: &Self) {
        let mut other = other.clone();
        self.settle();
        other.settle();
        let lost = self.lost.max(other.lost);
        let bits_to_lose = lost - self.lost;
        let others = lost - other.lost;
        self.lose(bits_to_lose);
        other.lose(others);
        self.buckets.append(&mut other.buckets);
        self.buckets.sort();
        join(&mut self.buckets);
        self.lowest = self.lowest.min(other.lowest);
        self.highest = self.highest.max(other.highest);
        self.settle();
    }

    /// This sketch merged with another.
    #[must_use]
    pub fn merged(mut self, other: &Self) -> Self {
        self.merge(other);
        self
    }

    /// The values in order.
    #[must_use]
    pub fn ranked(&self) -> Ranked {
        let mut sketch = self.clone();
        sketch.settle();
        let mut before = 0;
        let mut steps = Vec::with_capacity(sketch.buckets.len());
        for (place, count) in &sketch.buckets {
            let first = value_of(place << sketch.lost).clamp(sketch.lowest, sketch.highest);
            let last = value_of((place << sketch.lost) | ((1_u64 << sketch.lost) - 1))
                .clamp(sketch.lowest, sketch.highest);
            steps.push(Step {
                before,
                count: *count,
                first,
                last,
            });

            before += count;
        }

        Ranked {
            steps,
            count: before,
        }
    }
}

#[derive(Debug, Clone, Copy)]
struct Step {
    before: u64,
    count: u64,
    first: f64,
    last: f64,
}

impl Step {
    /// The value at zero-based position `place` within this step.
    fn at(&self, place: u64) -> f64 {
        if self.first >= self.last {
            return self.first;
        }
        self.first + (self.last - self.first) * (place as f64 + 0.5) / self.count as f64
    }
}

/// Values in order.
#[derive(Debug, Clone)]
pub struct Ranked {
    steps: Vec<Step>,
    count: u64,
}

impl Ranked {
    /// Number of values.
    #[must_use]
    pub const fn count(&self) -> u64 {
        self.count
    }

    fn value(&self, place: u64) -> f64 {
        let step = self
            .steps
            .partition_point(|step| step.before + step.count <= place);
        self.steps
            .get(step)
            .or(self.steps.last())
            .map_or(0.0, |step| step.at(place - step.before.min(place)))
    }

    /// The linearly interpolated quantile at `level` (Hyndman & Fan 1996, type 7); 0 if empty.
    #[must_use]
    pub fn at_level(&self, level: f64) -> f64 {
        let place = level.clamp(0.0, 1.0) * self.count.saturating_sub(1) as f64;
        let below = self.value(place as u64);
        below + (place - libm::floor(place)) * (self.value(libm::ceil(place) as u64) - below)
    }

    /// The mid-distribution quantile (Ma, Genton & Parzen 2011) with its 95% interval (Woodruff 1952): half
    /// of the tied values count as below, with linear interpolation between neighbors. The plain quantile of
    /// integers jumps between values, and its interval would not reflect that.
    #[must_use]
    pub fn quantile(&self, level: f64) -> Arm {
        let n = self.count as f64;
        let mut knots: Vec<(f64, f64)> = Vec::with_capacity(self.steps.len());
        for step in &self.steps {
            let before = step.before as f64;
            let count = step.count as f64;
            if step.first >= step.last {
                knots.push((before + 0.5 * count, step.first));
            } else {
                knots.extend([(before, step.first), (before + count, step.last)]);
            }
        }

        let at = |level: f64| {
            let place = level * n;
            let after = knots.partition_point(|(knot, _)| *knot < place);
            match (
                after.checked_sub(1).and_then(|at| knots.get(at)),
                knots.get(after),
            ) {
                (Some((left, below)), Some((right, above))) if right > left => {
                    below + (place - left) / (right - left) * (above - below)
                }
                (Some((_, value)), _) | (None, Some((_, value))) => *value,
                (None, None) => 0.0,
            }
        };

        let reach = Z_975 * libm::sqrt(level * (1.0 - level) / n.max(1.0));
        let estimate = at(level);
        let lower = at(level - reach);
        let upper = at(level + reach);
        Arm::Quantile {
            n,
            level,
            estimate,
            lower: lower.min(estimate),
            upper: upper.max(estimate),
        }
    }

    /// By how much the sum, and the sum of squares, would shrink if no value were above `cut`.
    #[must_use]
    pub fn excess(&self, cut: f64) -> (f64, f64) {
        let mut sum = 0.0;
        let mut squares = 0.0;
        for step in self.steps.iter().rev().take_while(|step| step.last > cut) {
            // Represent a wide step by its midpoint, but never by less than the cut.
            let value = f64::midpoint(step.first, step.last).max(cut);
            let count = step.count as f64;
            sum += count * (value - cut);
            squares += count * (value * value - cut * cut);
        }
        (sum, squares)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::analysis::distribution::normal_quantile;
    use crate::chance::Chance;

    #[test]
    fn exact_while_values_are_few_or_repeat() {
        let mut rng = Chance::from_seed(1);
        let mut sketch = Sketch::new(4_096);
        let mut values: Vec<f64> = (0..100_000)
            .map(|_| (rng.unit() * 4_000.0).floor() / 100.0 - 7.0)
            .collect();
        values.iter().for_each(|value| sketch.add(*value));
        values.sort_by(f64::total_cmp);
        let ranked = sketch.ranked();
        for level in [0.0_f64, 0.001, 0.25, 0.5, 0.9, 0.999, 1.0] {
            let place = level * 99_999.0;
            let below = values[place as usize];
            let above = values[place.ceil() as usize];
            assert!(
                (ranked.at_level(level) - (below + place.fract() * (above - below))).abs() < 1e-12
            );
        }

        let (sum, squares) = ranked.excess(20.0);
        let above = || values.iter().filter(|value| **value > 20.0);
        assert!((sum - above().map(|value| value - 20.0).sum::<f64>()).abs() < 1e-6);
        assert!((squares - above().map(|value| value * value - 400.0).sum::<f64>()).abs() < 1e-4);
    }

    #[test]
    fn integer_medians_have_the_nominal_false_positive_rate() {
        use crate::analysis::effect::{Scale, effect};
        use crate::analysis::frequentist::{Side, welch};
        let mut rng = Chance::from_seed(3);
        // Rounds played: long-tailed integers, with the median near the boundary between two values.
        let mut arm = || {
            let mut sketch = Sketch::new(4_096);
            for _ in 0..2_000 {
                sketch.add(libm::floor(-16.0 * libm::log(1.0 - rng.unit())));
            }
            sketch.ranked().quantile(0.5)
        };
        let p_values = (0..1_000).map(|_| {
            let difference = effect(&arm(), &arm(), Scale::Absolute).unwrap();
            welch(&difference, 0.0, 0.05, Side::Both).p_value()
        });
        // Four standard errors around 5 %.
        let found = p_values.filter(|p_value| *p_value < 0.05).count();
        assert!((23..=77).contains(&found), "{found} of 1,000");
    }

    #[test]
    fn coarse_sketches_are_accurate_and_independent_of_partitioning() {
        let mut rng = Chance::from_seed(2);

        // A spend that spans factors of thousands.
        let values: Vec<f64> = (0..400_000)
            .map(|_| libm::exp(2.0 * normal_quantile(rng.unit().max(1e-12))))
            .collect();
        let mut whole = Sketch::new(1 << 12);
        let mut parts = vec![Sketch::new(1 << 12); 3];
        for (at, value) in values.iter().enumerate() {
            whole.add(*value);
            parts[at % 3].add(*value);
        }

        let mut merged = parts.pop().unwrap();
        parts.iter().for_each(|part| merged.merge(part));
        let mut sorted = values;
        sorted.sort_by(f64::total_cmp);
        let ranked = whole.ranked();
        let other = merged.ranked();
        assert!(ranked.steps.len() <= 1 << 12 && ranked.count() == 400_000);
        for level in [0.0, 0.01, 0.5, 0.99, 0.9999, 1.0] {
            let truth = sorted[(level * 399_999.0) as usize];
            let found = ranked.at_level(level);
            assert!(
                (found / truth - 1.0).abs() < 5e-3,
                "{level}: {found} for {truth}"
            );

            assert_eq!(found.to_bits(), other.at_level(level).to_bits());
        }

        let cut = ranked.at_level(0.99);
        let above: f64 = sorted
            .iter()
            .filter(|value| **value > cut)
            .map(|value| value - cut)
            .sum();

        assert!((ranked.excess(cut).0 / above - 1.0).abs() < 1e-3);
    }
}
