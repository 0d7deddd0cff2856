//! Whether an arm is like control in all that no arm can have changed before it was seen: how many units have no value, the covariates, the
//! spread over segments. Where it is not, what is compared is not alike.

use featureops_decision::analysis::arm::{Arm, Part};
use featureops_decision::analysis::effect::{Scale, effect, effect_with};
use featureops_decision::analysis::frequentist::{Side, welch};
use featureops_decision::blocks::CROSSED_SHARE_MAX;
use featureops_decision::finding::Finding;
use featureops_decision::sample_ratio::same_shares;
use featureops_text::format::count_text as count;

use super::metrics::Kind;
use super::sums::Sums;
use super::words::{ln_p_text, p_text};
use crate::input::{Layout, Read};

/// Units of a segment below which it is looked at with others as small.
const SEGMENT_UNITS: u64 = 20;

/// The p-value, if it is below `threshold`, of two variants having the same distribution of a column.
///
/// `counts` are the users of control and of the other variant, for each of the column's values.
pub fn unequal_spread(counts: impl IntoIterator<Item = [u64; 2]>, threshold: f64) -> Option<f64> {
    let (mut common, rare): (Vec<[u64; 2]>, Vec<[u64; 2]>) = counts
        .into_iter()
        .partition(|[control, treated]| control + treated >= SEGMENT_UNITS);
    common.push([
        rare.iter().map(|[control, _]| control).sum(),
        rare.iter().map(|[_, treated]| treated).sum(),
    ]);
    let (control, treated): (Vec<u64>, Vec<u64>) = common
        .into_iter()
        .map(|[control, treated]| (control, treated))
        .unzip();

    same_shares(&control, &treated).filter(|p_value| *p_value < threshold)
}

/// What [`unequal_spread`] found. The caller adds what follows from it.
#[must_use]
pub fn changed_column_text([variant, control]: [&str; 2], column: &str, p_value: f64) -> String {
    format!(
        "{variant} and {control} have different distributions of {column} (p = {}): the treatment may affect this column",
        p_text(p_value)
    )
}

/// All findings; `threshold` as of the sample ratio.
pub fn balance(read: &Read, layout: &Layout, threshold: f64) -> Vec<Finding> {
    let Some((control, treatments)) = read.whole.split_first() else {
        return Vec::new();
    };
    let mut found = Vec::new();
    for (at, (arm, treatment)) in read.arms.iter().skip(1).zip(treatments).enumerate() {
        let pair = Pair {
            layout,
            control,
            treatment,
            arm,
            threshold,
            arms: treatments.len(),
        };
        found.extend(pair.missing());
        found.extend(pair.covariates());
        found.extend(pair.segments(&read.segments, at + 1));
    }
    found
}

/// An arm beside control.
struct Pair<'a> {
    layout: &'a Layout,
    control: &'a Sums,
    treatment: &'a Sums,
    arm: &'a str,
    threshold: f64,
    arms: usize,
}

impl Pair<'_> {
    /// Whether a difference is beyond chance, with so many tests of every arm; and how large it is.
    fn differs(&self, sides: (&Arm, &Arm), tests: usize) -> Option<(f64, f64)> {
        let difference = effect_with(sides.0, sides.1, Scale::Absolute, 0.0).ok()?;
        let ln_p = welch(&difference, 0.0, 0.05, Side::Both).ln_p;
        let bound = self.threshold / (tests * self.arms).max(1) as f64;
        (ln_p < bound.ln()).then_some((ln_p, difference.estimate.abs()))
    }

    fn finding(&self, id: &'static str, text: String, blocks: bool) -> Finding {
        Finding {
            id,
            text,
            blocks,
            arm: Some(self.arm.to_owned()),
        }
    }

    /// Metrics whose values are missing in one arm more than in the other. It blocks for the primary metric, unless some units have no
    /// value by their nature.
    fn missing(&self) -> Vec<Finding> {
        let metrics = &self.layout.metrics;
        let missing = |sums: &Sums, at: usize| {
            let units = sums.units as f64;
            let none = (units - sums.cells.get(at)?.units()).clamp(0.0, units);
            Some((none, Arm::Single(Part::proportion(units, none))))
        };

        let one = |at: usize| {
            let metric = metrics.get(at)?;
            if matches!(metric.kind, Kind::Ratio(_)) {
                // A unit without either part of a ratio adds nothing to it.
                return None;
            }

            let (before, control) = missing(self.control, at)?;
            let (none, treatment) = missing(self.treatment, at)?;
            let (ln_p, apart) = self.differs((&control, &treatment), metrics.len())?;
            let text = format!(
                "{} has no value for {} users of {} and {} of {} (p = {}): the remaining users are not comparable; if missing means 0, \
                 use --missing zero",
                metric.name,
                count(before as u64),
                self.layout.control,
                count(none as u64),
                self.arm,
                ln_p_text(ln_p)
            );

            let blocks =
                at == 0 && apart > CROSSED_SHARE_MAX && !matches!(metric.kind, Kind::Quantile(_));
            Some(self.finding("unevenly_missing", text, blocks))
        };

        (0..metrics.len()).filter_map(one).collect()
    }

    /// Covariates that differ: they were known too late, and hold a part of the effect.
    fn covariates(&self) -> Vec<Finding> {
        let Some(metric) = self
            .layout
            .metrics
            .iter()
            .position(|metric| metric.kind.adjusts())
        else {
            return Vec::new();
        };

        let part =
            |sums: &Sums, at: usize| Some(Arm::Single(sums.cells.get(metric)?.covariate(at)?));
        let one = |(at, name): (usize, &String)| {
            let control = part(self.control, at)?;
            let treatment = part(self.treatment, at)?;

            // Of constants there is nothing to say.
            effect(&control, &treatment, Scale::Absolute).ok()?;
            let (ln_p, _) = self.differs((&control, &treatment), self.layout.covariates.len())?;
            let text = format!(
                "covariate {name} differs between {} and {} (p = {}): it was measured after exposure, or users were lost; \
                 leave it out",
                self.arm,
                self.layout.control,
                ln_p_text(ln_p)
            );

            Some(self.finding("unbalanced_covariate", text, true))
        };

        self.layout
            .covariates
            .iter()
            .enumerate()
            .filter_map(one)
            .collect()
    }

    /// Segment columns over which the arms' units are spread unlike: the arm itself moved them, and every segment compares unlike units.
    fn segments(&self, segments: &[(String, String, Vec<Sums>)], at: usize) -> Vec<Finding> {
        let columns = &self.layout.segments;
        let one = |column: &String| {
            let counts = segments
                .iter()
                .filter(|(name, _, _)| name == column)
                .filter_map(|(_, _, arms)| Some([arms.first()?.units, arms.get(at)?.units]));
            let bound = self.threshold / (columns.len() * self.arms).max(1) as f64;
            let p_value = unequal_spread(counts, bound)?;
            let text = format!(
                "{}, so its segments are not comparable{}; use a column measured before exposure",
                changed_column_text([self.arm, &self.layout.control], column, p_value),
                if self.layout.discover {
                    " and are not searched"
                } else {
                    ""
                }
            );

            Some(self.finding("unbalanced_segment", text, false))
        };

        columns.iter().filter_map(one).collect()
    }
}
