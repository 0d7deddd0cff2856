//! Sums of events, with a variance that is clustered by user where users are known.

use std::collections::BTreeMap;

use featureops_detection::Moments;

/// The events of one variant in one or more periods.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Cell {
    pub events: f64,
    /// Count and sum per group of users, each event weighted by the inverse of its variant's probability.
    /// Telemetry without users has one group. A sampled event is weighted by the number that it stands for.
    pub clusters: Vec<[f64; 2]>,
    /// Used only with one group.
    pub squares: f64,
    /// For quantiles, in ascending order.
    pub buckets: BTreeMap<usize, Bucket>,
}

/// The events with a value between two bounds.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Bucket {
    pub bounds: (f64, f64),
    pub clusters: Vec<[f64; 2]>,
}

fn total(clusters: &[[f64; 2]]) -> [f64; 2] {
    let add = |[count, sum]: [f64; 2], [more, value]: [f64; 2]| [count + more, sum + value];
    // Sums of four do not wait for each other.
    let (fours, rest) = clusters.as_chunks::<4>();
    fours
        .iter()
        .map(|&[a, b, third, fourth]| add(add(a, b), add(third, fourth)))
        .chain(rest.iter().copied())
        .fold([0.0; 2], add)
}

fn add(into: &mut Vec<[f64; 2]>, from: &[[f64; 2]]) {
    into.resize(into.len().max(from.len()), [0.0; 2]);
    for ([n, sum], [more, value]) in into.iter_mut().zip(from) {
        *n += more;
        *sum += value;
    }
}

impl Bucket {
    /// The widest range around the mean within the bounds. Values just across a bound thus stay close to each other.
    fn range(&self) -> (f64, f64) {
        let [n, sum] = total(&self.clusters);
        let mean = sum / n.max(f64::MIN_POSITIVE);
        let half = (mean - self.bounds.0).min(self.bounds.1 - mean).max(0.0);
        (mean - half, mean + half)
    }
}

impl Cell {
    pub fn add(&mut self, other: &Self) {
        self.events += other.events;
        self.squares += other.squares;
        add(&mut self.clusters, &other.clusters);
        for (index, bucket) in &other.buckets {
            let merged_bucket = self.buckets.entry(*index).or_default();
            merged_bucket.bounds = bucket.bounds;
            add(&mut merged_bucket.clusters, &bucket.clusters);
        }
    }

    pub(crate) fn pooled<'a>(cells: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut pooled = Self::default();
        cells.into_iter().for_each(|cell| pooled.add(cell));
        pooled
    }

    pub(crate) fn total(&self) -> [f64; 2] {
        total(&self.clusters)
    }

    pub(crate) fn mean(&self) -> f64 {
        let [n, sum] = self.total();
        if n > 0.0 { sum / n } else { 0.0 }
    }

    /// The variance of the mean: the delta method over the groups, or that of independent events if there is one group.
    pub(crate) fn variance(&self) -> f64 {
        let [n, _] = self.total();
        let mean = self.mean();
        if n <= 0.0 {
            return 0.0;
        }
        if self.clusters.len() == 1 {
            return (self.squares / n - mean * mean).max(0.0) / (n * self.sampled_share());
        }
        let residuals = self.clusters.iter().map(|[count, sum]| sum - mean * count);

        // Dividing by 1 - leverage keeps a group with most of the events from hiding its own residual (the jackknife).
        let leverages = self
            .clusters
            .iter()
            .map(|[count, _]| (1.0 - count / n).max(1e-6));

        residuals
            .zip(leverages)
            .map(|(residual, rest)| residual * residual / (rest * rest))
            .sum::<f64>()
            / (n * n)
    }

    /// The part of one group's weighted events that was observed.
    fn sampled_share(&self) -> f64 {
        let [n, _] = self.total();
        if self.events > 0.0 && self.events < n {
            self.events / n
        } else {
            1.0
        }
    }

    /// The sum of the users' squared numbers of weighted events, as far as the groups show it.
    pub(crate) fn concentration(&self) -> f64 {
        let [n, _] = self.total();
        let groups = self.clusters.len() as f64;
        let independent = n * n / self.events.max(1.0);
        let spread = self
            .clusters
            .iter()
            .map(|[count, _]| (count - n / groups).powi(2))
            .sum::<f64>();
        independent.max(spread * groups / (groups - 1.0).max(1.0))
    }

    pub(crate) fn groups(&self) -> usize {
        self.clusters
            .iter()
            .filter(|[count, _]| *count > 0.0)
            .count()
    }

    pub(crate) fn moments(&self) -> Moments {
        if let &[[n, sum]] = self.clusters.as_slice() {
            let share = self.sampled_share();
            return Moments {
                n: n * share,
                sum: sum * share,
                sum_squares: self.squares * share,
            };
        }
        Moments::from_estimate(self.events, self.mean(), self.variance())
    }

    pub(crate) fn quantile(&self, q: f64) -> f64 {
        let counts = || {
            self.buckets
                .values()
                .map(|bucket| (bucket, total(&bucket.clusters)))
        };
        let mut rank = q * counts().map(|(_, [count, _])| count).sum::<f64>();
        for (bucket, [n, _]) in counts() {
            if n > 0.0 && rank <= n {
                let (lower, upper) = bucket.range();
                return lower + (upper - lower) * rank / n;
            }
            rank -= n;
        }
        0.0
    }

    /// This cell's events with the value 1 above the threshold (below it if `below`), and otherwise 0.
    pub(crate) fn beyond(&self, threshold: f64, below: bool) -> Self {
        let mut cell = Self {
            events: self.events,
            ..Self::default()
        };

        for bucket in self.buckets.values() {
            let (lower, upper) = bucket.range();
            let past = if below {
                threshold - lower
            } else {
                upper - threshold
            };

            let part = (past
                / (upper - lower)
                    .max(1e-9 * upper.abs())
                    .max(f64::MIN_POSITIVE))
            .clamp(0.0, 1.0);

            let counts: Vec<_> = bucket
                .clusters
                .iter()
                .map(|&[count, _]| [count, count * part])
                .collect();

            add(&mut cell.clusters, &counts);
        }

        [_, cell.squares] = cell.total();
        cell
    }
}
