//! From sums by arm and stratum to rows with lifts and intervals.

use featureops_decision::analysis::arm::{Arm, Part};
use featureops_decision::analysis::effect::{Effect, Scale, effect, post_stratified};
use featureops_decision::analysis::frequentist::Side;
use featureops_decision::analysis::sequential::confidence_sequence;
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

    fn parts(&self, is_proportion: bool) -> (Part, Part) {
        if is_proportion {
            return (Part::proportion(self.n, self.y), Part::proportion(self.n, self.x));
        }
        (Part::mean_of(self.n, self.y, self.yy), Part::mean_of(self.n, self.x, self.xx))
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

impl Form {
    fn arm(self, sums: &Sums, adjusted: bool) -> Arm {
        let (y, x) = sums.parts(self == Self::Total { is_proportion: true });
        match self {
            Self::Ratio => Arm::Ratio { numerator: y, denominator: x, products: sums.xy },
            Self::Total { .. } if adjusted => Arm::Adjusted { post: y, pre: x, products: sums.xy },
            Self::Total { .. } => Arm::Single(y),
        }
    }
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

    fn set_effects(&self, row: &mut QueryRow, effect: impl Fn(Scale) -> Option<Effect>) {
        let test = |scale| {
            let effect = effect(scale).filter(|own| own.variance > 0.0 && own.estimate.is_finite())?;

            let test = confidence_sequence(&effect, self.subject.planned_users, ALPHA, Side::Both);
            (test.lower.is_finite() && test.upper.is_finite()).then_some((effect.estimate, test))
        };
        if let Some((estimate, test)) = test(Scale::Absolute) {
            (row.difference, row.difference_lower, row.difference_upper) =
                (Some(estimate), Some(test.lower), Some(test.upper));
            row.p_value = Some(test.p_value());
        }
        if let Some((estimate, test)) = test(Scale::Relative) {
            (row.lift, row.lift_lower, row.lift_upper) = (Some(estimate), Some(test.lower), Some(test.upper));
            row.p_value = Some(test.p_value());
        }
    }

    /// One row for each variant of a group, unless it has no users.
    pub fn rows(&self, group: usize, form: Form, template: &QueryRow) -> Vec<QueryRow> {
        let row = |(arm, variant): (usize, &String)| {
            let whole = self.whole(group, arm);
            let divisor = if form == Form::Ratio { whole.x } else { whole.n };
            let mean = (divisor != 0.0).then(|| whole.y / divisor);
            let mut row = QueryRow {
                variant: variant.clone(),
                users: whole.n as u32,
                mean,
                total: whole.y,
                ..template.clone()
            };
            if !self.is_comparable(group, arm) {
                return row;
            }
            let compare = |adjusted: bool, scale| {
                let pairs =
                    self.of(group, 0).iter().zip(self.of(group, arm)).filter(|(a, b)| a.n > 0.0 && b.n > 0.0);
                let strata: Vec<_> =
                    pairs.map(|(a, b)| (form.arm(a, adjusted), form.arm(b, adjusted))).collect();
                post_stratified(&strata, scale).ok()
            };
            let has_past = form != Form::Ratio && whole.xx + self.whole(group, 0).xx > 0.0;
            let reduction = compare(true, Scale::Absolute)
                .zip(compare(false, Scale::Absolute))
                .map(|(with, without)| 1.0 - with.variance / without.variance);
            row.variance_reduction = reduction.filter(|reduction| has_past && *reduction > 0.0);
            let adjusted = row.variance_reduction.is_some();
            row.unadjusted_lift =
                compare(false, Scale::Relative).filter(|_| adjusted).map(|own| own.estimate);
            self.set_effects(&mut row, |scale| compare(adjusted, scale));
            row
        };
        self.variants(group).map(row).collect()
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
            let clustered = Form::Ratio.arm(&whole, false).variance(0.0) / whole.n;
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
                self.set_effects(&mut row, |scale| effect(&control, &own, scale).ok());
            }
            row
        };
        self.variants(group).map(row).collect()
    }
}
