//! A guardrail's stored events, and the part of them that forms one side of a comparison.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::RangeBounds;

use featureops_proto::v1::GuardRule;

use crate::{Bucket, Cell, Measured, Series, quantile_of};

/// A group of users is heavy with more than this many times the median group's events, plus a few.
const HEAVY_FACTOR: f64 = 3.0;
const HEAVY_EXTRA_EVENTS: f64 = 5.0;
/// A group may also be heavy in only this many last periods.
const RECENT_PERIODS: usize = 3;

/// Events with a value between two bounds.
#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
pub struct Bin {
    pub lower: f64,
    pub upper: f64,
    pub count: f64,
}

impl Bin {
    #[must_use]
    pub const fn new(lower: f64, upper: f64, count: f64) -> Self {
        Self {
            lower,
            upper,
            count,
        }
    }

    pub(crate) fn from_triples(numbers: &[f64]) -> Vec<Self> {
        numbers
            .as_chunks::<3>()
            .0
            .iter()
            .map(|&[lower, upper, count]| Self::new(lower, upper, count))
            .collect()
    }
}

/// A histogram whose bins are ordered by their middle. Bins of different senders may overlap.
#[derive(Debug, Clone, Default)]
pub(crate) struct Histogram(Vec<Bin>);

impl Histogram {
    pub fn add(&mut self, bins: &[Bin]) {
        let mut next = 0;
        for bin in bins {
            let order = |stored_bin: &Bin| {
                (stored_bin.lower + stored_bin.upper)
                    .total_cmp(&(bin.lower + bin.upper))
                    .then(stored_bin.lower.total_cmp(&bin.lower))
            };

            // Bins mostly come in order, so the next few places are tried first.
            let near = self.0.iter().skip(next).take(4).position(|stored_bin| {
                stored_bin.lower == bin.lower && stored_bin.upper == bin.upper
            });
            let at = near.map_or_else(|| self.0.binary_search_by(order), |ahead| Ok(next + ahead));
            match at {
                Ok(at) => self
                    .0
                    .get_mut(at)
                    .into_iter()
                    .for_each(|stored_bin| stored_bin.count += bin.count),
                Err(at) => self.0.insert(at, *bin),
            }

            next = at.unwrap_or_else(|at| at) + 1;
        }
    }

    pub fn of(bins: &[Bin]) -> Self {
        let mut histogram = Self::default();
        histogram.add(bins);
        histogram
    }

    /// The bin that holds a quantile, and the quantile's place within it.
    pub fn locate(&self, q: f64) -> (Bin, f64) {
        let mut rank = q * self.0.iter().map(|bin| bin.count).sum::<f64>();
        for bin in self.0.iter().filter(|bin| bin.count > 0.0) {
            if rank <= bin.count {
                return (*bin, rank / bin.count);
            }
            rank -= bin.count;
        }
        (
            self.0.last().copied().unwrap_or(Bin::new(0.0, 0.0, 0.0)),
            1.0,
        )
    }

    pub fn bins(&self) -> &[Bin] {
        &self.0
    }

    /// Each bin's lower bound, upper bound and count, as they are stored.
    pub fn triples(&self) -> Vec<f64> {
        self.0
            .iter()
            .flat_map(|bin| [bin.lower, bin.upper, bin.count])
            .collect()
    }

    pub fn quantile(&self, q: f64) -> f64 {
        let (bin, place) = self.locate(q);
        bin.lower + (bin.upper - bin.lower) * place
    }
}

/// The share of events above a threshold, or below it.
pub(crate) fn share_beyond(bins: &[Bin], threshold: f64, below: bool) -> f64 {
    let past = |bin: &Bin| {
        let distance = if below {
            threshold - bin.lower
        } else {
            bin.upper - threshold
        };
        bin.count * (distance / (bin.upper - bin.lower).max(f64::MIN_POSITIVE)).clamp(0.0, 1.0)
    };
    bins.iter().map(past).sum::<f64>()
        / bins
            .iter()
            .map(|bin| bin.count)
            .sum::<f64>()
            .max(f64::MIN_POSITIVE)
}

/// The events of one guardrail by variant and period.
#[derive(Debug, Clone, Default)]
#[non_exhaustive]
pub struct Traffic {
    /// Sums. For a quantile, its rule asks for the mean.
    pub measured: Measured,
    /// For a quantile.
    pub bins: BTreeMap<String, BTreeMap<i64, Vec<Bin>>>,
    /// For a quantile of known users: which of them are in the tail.
    pub tails: BTreeMap<String, Series>,
}

fn merge_series(into: &mut Series, from: &Series) {
    for (period, cell) in from {
        into.entry(*period).or_default().add(cell);
    }
}

impl Traffic {
    /// Without events.
    #[must_use]
    pub fn new(rule: &GuardRule) -> Self {
        let statistic = if quantile_of(rule).is_some() {
            "mean"
        } else {
            &rule.statistic
        };
        let rule = GuardRule {
            statistic: statistic.to_owned(),
            ..rule.clone()
        };
        Self {
            measured: Measured {
                rule,
                ..Measured::default()
            },
            ..Self::default()
        }
    }

    /// Adds another's events. `rename` gives the variant that they count for.
    pub fn merge(&mut self, other: &Self, rename: impl Fn(&str) -> &str) {
        let Self {
            measured,
            tails,
            bins,
        } = self;

        for (into, from) in [
            (&mut measured.values, &other.measured.values),
            (&mut measured.attempts, &other.measured.attempts),
            (tails, &other.tails),
        ] {
            for (variant, series) in from {
                merge_series(into.entry(rename(variant).to_owned()).or_default(), series);
            }
        }

        for (variant, periods) in &other.bins {
            let variant_bins = bins.entry(rename(variant).to_owned()).or_default();
            periods
                .iter()
                .for_each(|(period, more)| variant_bins.entry(*period).or_default().extend(more));
        }
    }

    /// A variant's events, as ratios if the rule has a denominator.
    pub(crate) fn cells(&self, variant: &str) -> Cow<'_, Series> {
        let has_denominator = !self.measured.rule.per.is_empty();
        if has_denominator {
            return Cow::Owned(self.measured.series(variant, 10_000));
        }
        match self.measured.values.get(variant) {
            Some(cells) => Cow::Borrowed(cells),
            None => Cow::default(),
        }
    }

    /// Whether any variant has events from this period on.
    #[must_use]
    pub fn has_events(&self, first: i64) -> bool {
        let Measured {
            rule,
            values,
            attempts,
            ..
        } = &self.measured;
        let counted = if rule.per.is_empty() {
            values
        } else {
            attempts
        };
        counted
            .values()
            .any(|series| series.range(first..).next().is_some())
    }

    /// Converts these events to the form that has the histograms inside the cells.
    #[must_use]
    pub fn into_measured(self, rule: &GuardRule) -> Measured {
        let mut measured = Measured {
            rule: rule.clone(),
            ..self.measured
        };

        for (variant, periods) in self.bins {
            for (period, bins) in periods {
                let Some(cell) = measured
                    .values
                    .get_mut(&variant)
                    .and_then(|series| series.get_mut(&period))
                else {
                    continue;
                };

                let scale = cell.events / bins.iter().map(|bin| bin.count).sum::<f64>();
                for Bin {
                    lower,
                    upper,
                    count,
                } in Histogram::of(&bins).0
                {
                    let middle = lower.midpoint(upper);
                    let count = count * scale;
                    let bucket = Bucket {
                        bounds: (lower, upper),
                        clusters: vec![[count, count * middle]],
                    };

                    cell.buckets
                        .insert((middle.max(0.0).to_bits() >> 32) as usize, bucket);
                }
            }
        }

        measured
    }
}

/// One or more variants, pooled.
#[derive(Debug, Clone, Default)]
pub(crate) struct Side {
    pub cells: Series,
    pub bins: BTreeMap<i64, Vec<Bin>>,
    pub tails: Series,
    /// The groups that were left out, and the side with them.
    pub heavy: Vec<usize>,
    whole: Option<Box<Self>>,
}

impl Side {
    /// Adds a variant, whose cells are given.
    pub fn add(&mut self, traffic: &Traffic, variant: &str, cells: Series) {
        for (period, bins) in traffic.bins.get(variant).into_iter().flatten() {
            if cells.contains_key(period) {
                self.bins.entry(*period).or_default().extend(bins);
            }
        }
        traffic
            .tails
            .get(variant)
            .into_iter()
            .for_each(|tails| merge_series(&mut self.tails, tails));
        if self.cells.is_empty() {
            self.cells = cells;
        } else {
            merge_series(&mut self.cells, &cells);
        }
    }

    /// Leaves out the groups of users that send far more events than the others, such as a bot's or a large tenant's.
    pub fn without_heavy_users(mut self) -> Self {
        let recent = self
            .cells
            .keys()
            .rev()
            .take(RECENT_PERIODS)
            .next_back()
            .copied()
            .unwrap_or(0);

        let mut heavy = Vec::new();
        for pooled in [self.pooled(..), self.pooled(recent..)]
            .iter()
            .filter(|pooled| pooled.clusters.len() > 1)
        {
            let scale = pooled.events / pooled.total()[0];
            let mut sizes: Vec<f64> = pooled
                .clusters
                .iter()
                .map(|[count, _]| count * scale)
                .filter(|size| *size > 0.0)
                .collect();

            sizes.sort_by(f64::total_cmp);
            let most = HEAVY_FACTOR * sizes.get(sizes.len() / 2).copied().unwrap_or(0.0)
                + HEAVY_EXTRA_EVENTS;
            heavy.extend(
                pooled
                    .clusters
                    .iter()
                    .enumerate()
                    .filter(|(_, [count, _])| count * scale > most)
                    .map(|(at, _)| at),
            );
        }

        heavy.sort_unstable();
        heavy.dedup();
        self.whole = (!heavy.is_empty()).then(|| {
            Box::new(Self {
                cells: self.cells.clone(),
                bins: self.bins.clone(),
                ..Self::default()
            })
        });

        if heavy.is_empty() {
            return Self { heavy, ..self };
        }

        for series in [&mut self.cells, &mut self.tails] {
            series.retain(|_, cell| {
                let [before, _] = cell.total();
                heavy.iter().for_each(|at| {
                    cell.clusters
                        .get_mut(*at)
                        .into_iter()
                        .for_each(|group| *group = [0.0; 2])
                });

                cell.events *= cell.total()[0] / before;
                cell.events > 0.0
            });
        }

        Self { heavy, ..self }
    }

    /// All of its traffic.
    pub fn whole(&self) -> &Self {
        self.whole.as_deref().unwrap_or(self)
    }

    pub fn pooled(&self, periods: impl RangeBounds<i64>) -> Cell {
        Cell::pooled(self.cells.range(periods).map(|(_, cell)| cell))
    }

    pub fn histogram(&self, periods: impl RangeBounds<i64>) -> Histogram {
        let mut histogram = Histogram::default();
        self.bins
            .range(periods)
            .for_each(|(_, bins)| histogram.add(bins));
        histogram
    }

    pub fn events(&self, periods: impl RangeBounds<i64>) -> f64 {
        self.cells.range(periods).map(|(_, cell)| cell.events).sum()
    }

    /// The rule's statistic. `None` without events.
    pub fn statistic(
        &self,
        rule: &GuardRule,
        periods: impl RangeBounds<i64> + Clone,
    ) -> Option<f64> {
        (self.events(periods.clone()) > 0.0).then(|| match quantile_of(rule) {
            Some(q) => self.histogram(periods).quantile(q),
            None => self.pooled(periods).mean(),
        })
    }

    pub fn knows_users(&self) -> bool {
        self.cells.values().any(|cell| cell.clusters.len() > 1)
    }

    /// Whether each event is a success or a failure.
    pub fn is_rate(&self, rule: &GuardRule) -> bool {
        let is_declared = rule.statistic == "rate" || rule.metric.ends_with(".error");
        quantile_of(rule).is_none()
            && self.cells.values().all(|cell| {
                let [n, sum] = cell.total();
                (0.0..=n * (1.0 + 1e-9)).contains(&sum)
                    && (is_declared || (cell.clusters.len() == 1 && cell.squares == sum))
            })
    }
}
