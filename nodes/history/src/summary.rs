//! From sums by arm and stratum to rows with lifts and intervals.

use featureops_decision::analysis::arm::{Arm, Part};
use featureops_decision::analysis::effect::{Effect, Scale, effect, post_stratified};
use featureops_decision::analysis::fieller::lift_interval;
use featureops_decision::analysis::frequentist::Side;
use featureops_decision::analysis::running::{Comparison, of_tables};
use featureops_decision::analysis::sequential::confidence_sequence;
use featureops_decision::moments::{Cell, Table};
use featureops_proto::v1::QueryRow;

use crate::plan::Subject;

const ALPHA: f64 = 0.05;
const Z_975: f64 = 1.959_963_984_540_054;
/// Below this many units in an arm, the normal approximation is not trusted.
const MIN_UNITS: f64 = 20.0;

/// Sums over units of a value `y` and a second number `x`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Sums {
    pub n: f64,
    pub y: f64,
    pub yy: f64,
    pub x: f64,
    pub xx: f64,
    pub xy: f64,
}

impl Sums {
    #[inline]
    pub fn add(&mut self, y: f64, x: f64) {
        self.merge(&Self { n: 1.0, y, yy: y * y, x, xx: x * x, xy: x * y });
    }

    #[inline]
    pub fn merge(&mut self, other: &Self) {
        let Self { n, y, yy, x, xx, xy } = *self;
        *self = Self {
            n: n + other.n,
            y: y + other.y,
            yy: yy + other.yy,
            x: x + other.x,
            xx: xx + other.xx,
            xy: xy + other.xy,
        };
    }

    fn ratio(&self) -> Arm {
        let (numerator, denominator) =
            (Part::mean_of(self.n, self.y, self.yy), Part::mean_of(self.n, self.x, self.xx));
        Arm::Ratio { numerator, denominator, products: self.xy }
    }

    /// The sums of squares of `y` and `x` and of their products, around their means.
    fn deviations(&self) -> (f64, f64, f64) {
        let n = self.n.max(1.0);
        // What is left of equal values is rounding error.
        let around = |squares: f64, sum: f64| {
            Some(squares - sum * sum / n).filter(|left| *left > 1e-12 * squares).unwrap_or(0.0)
        };
        (around(self.yy, self.y), around(self.xx, self.x), self.xy - self.x * self.y / n)
    }
}

/// What `x` is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// The same metric before the exposure.
    Total {
        is_proportion: bool,
    },
    Ratio,
}

/// Sums by group, arm and stratum. A group is a segment or a day.
pub struct Cells<'s> {
    subject: &'s Subject,
    arms: usize,
    strata: usize,
    sums: Vec<Sums>,
}

impl<'s> Cells<'s> {
    pub fn new(subject: &'s Subject, groups: usize) -> Self {
        let (arms, strata) = (subject.variants.len(), subject.strata());
        Self { subject, arms, strata, sums: vec![Sums::default(); groups * arms * strata] }
    }

    #[inline]
    pub fn at(&mut self, group: usize, arm: usize, stratum: usize) -> Option<&mut Sums> {
        self.sums.get_mut((group * self.arms + arm) * self.strata + stratum)
    }

    fn of(&self, group: usize, arm: usize) -> &[Sums] {
        self.sums.chunks(self.strata).nth(group * self.arms + arm).unwrap_or_default()
    }

    fn whole(&self, group: usize, arm: usize) -> Sums {
        let mut whole = Sums::default();
        self.of(group, arm).iter().for_each(|sums| whole.merge(sums));
        whole
    }

    fn variants(&self, group: usize) -> impl Iterator<Item = (usize, &String)> {
        let has_users = (0..self.arms).any(|arm| self.whole(group, arm).n > 0.0);
        self.subject.variants.iter().enumerate().filter(move |_| has_users)
    }

    fn is_comparable(&self, group: usize, arm: usize) -> bool {
        arm > 0 && self.whole(group, 0).n.min(self.whole(group, arm).n) >= MIN_UNITS
    }

    /// `own_variance` is that of the variant's mean.
    fn set_effects(
        &self,
        row: &mut QueryRow,
        (relative, absolute): (Option<Effect>, Option<Effect>),
        own_variance: f64,
    ) {
        let planned = self.subject.planned_users.round();
        let Some(absolute) = absolute.filter(|own| own.variance > 0.0 && own.estimate.is_finite()) else {
            return;
        };
        let test = confidence_sequence(&absolute, planned, ALPHA, Side::Both);
        if !(test.lower.is_finite() && test.upper.is_finite()) {
            return;
        }
        (row.difference, row.difference_lower, row.difference_upper) =
            (Some(absolute.estimate), Some(test.lower), Some(test.upper));
        row.p_value = Some(test.p_value());
        let Some(relative) = relative.filter(|own| own.estimate.is_finite()) else { return };
        row.lift = Some(relative.estimate);
        (row.lift_lower, row.lift_upper) = lift_interval(&relative, &absolute, own_variance, planned).unzip();
    }

    /// A group's cells of `y - theta * x`, at the level of `y`.
    fn table(&self, group: usize, theta: f64, proportion: bool) -> Table {
        let mut all = Sums::default();
        (0..self.arms).for_each(|arm| all.merge(&self.whole(group, arm)));
        let cell = |sums: &Sums| {
            let (yy, xx, xy) = sums.deviations();
            let mean = (sums.y - theta * sums.x) / sums.n + theta * all.x / all.n;
            let squares = (yy - 2.0 * theta * xy + theta * theta * xx).max(0.0);
            Some(Cell { units: sums.n, mean, squares, clusters: 0.0 })
                .filter(|_| sums.n > 0.0)
                .unwrap_or_default()
        };
        let stratum = |at: usize| {
            (0..self.arms).filter_map(|arm| self.of(group, arm).get(at)).map(cell).collect::<Vec<_>>()
        };
        let strata = (0..self.strata).map(stratum).filter(|cells| cells.iter().any(|cell| cell.units > 0.0));
        Table { arms: self.arms, strata: strata.collect(), proportion }
    }

    /// CUPED's coefficient, if users have a past that the variant cannot have changed.
    fn theta(&self, group: usize) -> Option<f64> {
        let cells = (0..self.arms).flat_map(|arm| self.of(group, arm)).map(Sums::deviations);
        let (xx, xy) = cells.fold((0.0, 0.0), |sums, (_, xx, xy)| (sums.0 + xx, sums.1 + xy));
        (xx > 0.0 && !self.subject.has_earlier_phase).then(|| xy / xx)
    }

    /// Compares totals as the live results do.
    fn compare_totals(&self, group: usize, is_proportion: bool, rows: &mut [QueryRow]) {
        let plain = self.table(group, 0.0, is_proportion);
        let compare =
            |with: Option<&Table>| of_tables(&plain, with, false, !self.subject.learns).unwrap_or_default();
        let adjusted = self
            .theta(group)
            .map(|theta| compare(Some(&self.table(group, theta, false))))
            .unwrap_or_default();
        for own in compare(None).iter().filter(|own| self.is_comparable(group, own.arm)) {
            let Some(row) = rows.get_mut(own.arm) else { continue };
            let reduction =
                |other: &Comparison| Some(1.0 - other.absolute.ok()?.variance / own.absolute.ok()?.variance);
            let better =
                adjusted.get(own.arm - 1).filter(|other| reduction(other).is_some_and(|share| share > 0.0));
            row.variance_reduction = better.and_then(reduction);
            row.unadjusted_lift = better.and(own.relative.ok()).map(|lift| lift.estimate);
            let used = better.unwrap_or(own);
            self.set_effects(row, (used.relative.ok(), used.absolute.ok()), used.own_variance);
        }
    }

    fn compare_ratios(&self, group: usize, rows: &mut [QueryRow]) {
        for (arm, row) in rows.iter_mut().enumerate().filter(|(arm, _)| self.is_comparable(group, *arm)) {
            let pairs =
                self.of(group, 0).iter().zip(self.of(group, arm)).filter(|(a, b)| a.n > 0.0 && b.n > 0.0);
            let strata: Vec<_> = pairs.map(|(a, b)| (a.ratio(), b.ratio())).collect();
            let [relative, absolute] =
                [Scale::Relative, Scale::Absolute].map(|scale| post_stratified(&strata, scale).ok());
            let whole = self.whole(group, arm);
            self.set_effects(row, (relative, absolute), whole.ratio().variance(0.0) / whole.n);
        }
    }

    /// One row for each variant of a group, unless it has no users.
    pub fn rows(&self, group: usize, form: Form, template: &QueryRow) -> Vec<QueryRow> {
        let row = |(arm, variant): (usize, &String)| {
            let whole = self.whole(group, arm);
            let divisor = if form == Form::Ratio { whole.x } else { whole.n };
            QueryRow {
                variant: variant.clone(),
                users: whole.n as u32,
                mean: (divisor != 0.0).then(|| whole.y / divisor),
                // Without the last digits, which hold the error of adding floats.
                total: format!("{:.13e}", whole.y).parse().unwrap_or(whole.y),
                ..template.clone()
            }
        };
        let mut rows: Vec<QueryRow> = self.variants(group).map(row).collect();
        match form {
            Form::Ratio => self.compare_ratios(group, &mut rows),
            Form::Total { is_proportion } => self.compare_totals(group, is_proportion, &mut rows),
        }
        rows
    }

    /// The same for a quantile. `at` returns an arm's quantile at a level.
    ///
    /// A user's events are not independent. So the uncertainty of the share of events below the quantile is found by the delta
    /// method over users, and carried through the quantile function (Deng, Knoblich and Lu 2018, section 4).
    pub fn quantile_rows(
        &self,
        group: usize,
        level: f64,
        at: &dyn Fn(usize, f64) -> f64,
        template: &QueryRow,
    ) -> Vec<QueryRow> {
        let quantile = |arm: usize| {
            let whole = Some(self.whole(group, arm)).filter(|whole| whole.x > 0.0)?;
            let clustered = whole.ratio().variance(0.0) / whole.n;
            let reach = Z_975 * clustered.max(level * (1.0 - level) / whole.x).sqrt();
            let arm = Arm::Quantile {
                n: whole.n,
                level,
                estimate: at(arm, level),
                lower: at(arm, level - reach),
                upper: at(arm, level + reach),
            };
            Some((arm, level - reach > 0.0 && level + reach < 1.0))
        };
        let row = |(arm, variant): (usize, &String)| {
            let (whole, own) = (self.whole(group, arm), quantile(arm));
            let mean = own.map(|(own, _)| own.plain_mean());
            let mut row =
                QueryRow { variant: variant.clone(), users: whole.n as u32, mean, ..template.clone() };
            if let (Some((control, true)), Some((own, true)), true) =
                (quantile(0), own, self.is_comparable(group, arm))
            {
                let [relative, absolute] =
                    [Scale::Relative, Scale::Absolute].map(|scale| effect(&control, &own, scale).ok());
                self.set_effects(&mut row, (relative, absolute), own.variance(0.0) / whole.n);
            }
            row
        };
        self.variants(group).map(row).collect()
    }
}
