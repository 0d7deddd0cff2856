//! The one estimator: from a metric's sums by cohort and variant to a difference, a lift and their anytime-valid intervals.
//!
//! A cohort is a run of equal weights. Variants are compared within cohorts, and each cohort counts by its share of the users,
//! so the estimate is the effect on all enrolled users. A fixed split has one cohort, and its lift is that of the plain means.
//!
//! - Cohorts in which either variant had no weight are omitted. Neighbors are merged until both variants have 20 users.
//! - A ratio is the weighted numerator over the weighted denominator, linearized by the delta method (Deng et al. 2018).
//! - Covariates are removed by one regression within cells (CUPED; Deng et al. 2013), if that reduces the variance.
//! - A variant that has missed the rare large values looks both worse and steadier than it is. So with several cohorts each
//!   cell's variance is shrunk to its cohort's, and small or thin samples use at least the variance under no effect. At an even
//!   split that is the variance of the randomization test, whose sum is sub-Gaussian for any outcomes and any sample size.

pub(crate) mod interval;
pub mod ledger;
mod moments;

use std::collections::BTreeMap;

use featureops_proto::v1::result_metric::Form;
use featureops_proto::v1::{MetricSums, SumsGroup};
pub use moments::{Accumulator, quantile_cell};

use crate::analysis::effect::is_thin;
use crate::covariates::{FREEDOM_MIN, solve};
use crate::matrix::Matrix;

/// Users that both variants need before their difference is tested.
pub(crate) const USERS_MIN: u64 = 10;
const COHORT_USERS: f64 = 20.0;
/// The weight of a cohort's pooled variance in each of its cells, in users.
const SHRINKAGE_USERS: f64 = 30.0;
/// Below this many users, a variant's own variance is not relied on.
const SMALL_USERS: f64 = 100.0;

/// One variant against another.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Estimate {
    /// Of the base variant and the other one, as are all pairs here.
    pub users: [f64; 2],
    /// At the cohorts' shares of all users, without covariates.
    pub means: [f64; 2],
    /// After covariates, if they help.
    pub effect: Difference,
    /// Without them, if they are used.
    pub unadjusted: Option<Difference>,
    /// By covariate; empty if they are not used.
    pub theta: Vec<f64>,
    /// The variance of the base variant's mean.
    pub base_variance: f64,
    /// The size of an even split that would be as informative.
    pub effective_users: f64,
    /// Whether cohorts were left out because one of the variants had no weight.
    pub omits_cohorts: bool,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Difference {
    pub estimate: f64,
    /// What tests use. It is 0 if no user differs from another.
    pub variance: f64,
    /// The variance if the variants did not differ.
    pub null_variance: f64,
    /// Each variant's own part.
    pub parts: [f64; 2],
    /// With the base variant's mean.
    pub covariance: f64,
}

impl Estimate {
    pub fn has_enough_users(&self) -> bool {
        self.users.iter().all(|users| *users >= USERS_MIN as f64)
    }

    /// As a share of the base variant's mean.
    pub fn lift(&self, difference: &Difference) -> Option<f64> {
        let [base, _] = self.means;
        (base != 0.0).then(|| difference.estimate / base.abs())
    }

    /// The lift's variance by the delta method.
    pub fn lift_variance(&self, difference: &Difference) -> Option<f64> {
        let [base, _] = self.means;
        let lift = self.lift(difference)?;
        let covariance = difference.covariance * base.signum();
        let variance =
            difference.variance - 2.0 * lift * covariance + lift * lift * self.base_variance;
        Some(variance.max(0.0) / (base * base))
    }

    /// The difference in standard errors; 0 if nothing varies.
    pub fn z(&self) -> f64 {
        Some(self.effect.estimate / libm::sqrt(self.effect.variance))
            .filter(|z| z.is_finite())
            .unwrap_or(0.0)
    }
}

/// Two variants in one cohort, and its users in all variants.
#[derive(Default)]
struct Cohort {
    cells: [Accumulator; 2],
    users: f64,
}

impl Cohort {
    fn merge(&mut self, other: &Self) {
        self.cells
            .iter_mut()
            .zip(&other.cells)
            .for_each(|(cell, other)| cell.merge(other));
        self.users += other.users;
    }

    fn is_full(&self) -> bool {
        self.cells.iter().all(|cell| cell.users() >= COHORT_USERS)
    }
}

struct Design {
    cohorts: Vec<Cohort>,
    /// Of all cohorts.
    users: f64,
    form: Form,
    /// The weights never changed.
    is_steady: bool,
}

/// A variant's mean as a linear function of a user's row: `offset + coefficients . row`.
struct Linear {
    offset: f64,
    coefficients: Vec<f64>,
}

/// Compares two variants among some of a metric's groups. `None` with under two users in one, or a ratio without a denominator.
pub(crate) fn estimate(
    sums: &MetricSums,
    groups: &[&SumsGroup],
    pair: [usize; 2],
) -> Option<Estimate> {
    let is_open = |group: &SumsGroup| {
        pair.iter()
            .all(|arm| group.closed_variants >> (arm % 32) & 1 == 0)
    };

    let design = Design::new(
        sums.metric.as_ref()?.form(),
        groups.iter().copied().filter(|group| is_open(group)),
        pair,
    );

    let users = [0, 1].map(|side| {
        design
            .cells(side)
            .map(|(_, cell)| cell.users())
            .sum::<f64>()
    });

    if users.iter().any(|users| *users < 2.0) {
        return None;
    }
    let plain = [design.mean(0)?, design.mean(1)?];
    let means = plain.each_ref().map(|(mean, _)| *mean);
    let plain = plain.map(|(_, linear)| linear);
    let unadjusted = design.difference(&plain, &plain, 1.0);
    let adjusted = design.regression(&plain).map(|(theta, cost)| {
        let residuals = plain.each_ref().map(|outcome| {
            let mut coefficients = outcome.coefficients.clone();
            coefficients
                .iter_mut()
                .skip(design.outcomes())
                .zip(&theta)
                .for_each(|(coefficient, theta)| *coefficient = -theta);

            Linear {
                offset: outcome.offset,
                coefficients,
            }
        });

        (design.difference(&residuals, &plain, cost), theta)
    });

    let adjusted = adjusted.filter(|(difference, _)| {
        difference.variance > 0.0 && difference.variance < unadjusted.variance
    });
    let spread: f64 = (0..2)
        .flat_map(|side| design.cells(side))
        .map(|(share, cell)| share * share / cell.users())
        .sum();

    let [base_variance, _] = unadjusted.parts;
    let found = Estimate {
        users,
        means,
        effect: adjusted
            .as_ref()
            .map_or(unadjusted, |(difference, _)| *difference),
        unadjusted: adjusted.is_some().then_some(unadjusted),
        theta: adjusted.map(|(_, theta)| theta).unwrap_or_default(),
        base_variance,
        effective_users: if design.is_steady {
            users.iter().sum()
        } else {
            4.0 / spread
        },
        omits_cohorts: groups
            .iter()
            .any(|group| !is_open(group) && group.cells.iter().any(|cell| cell.users > 0)),
    };

    (found.effect.estimate.is_finite() && found.effect.variance.is_finite()).then_some(found)
}

/// Variances of control's mean and of each treatment's, such that their sums are those of the differences (Firth and de Menezes
/// 2004). They let a method treat the variants as independent.
pub(crate) fn quasi_variances(effects: &[Difference]) -> (f64, Vec<f64>) {
    let of_control = |effect: &Difference| match effect.parts {
        [base, other] if base > 0.0 && other > 0.0 => effect.variance * base / (base + other),
        _ => effect.variance / 2.0,
    };
    let control = effects
        .iter()
        .map(of_control)
        .reduce(f64::min)
        .unwrap_or(f64::INFINITY);
    (
        control,
        effects
            .iter()
            .map(|effect| effect.variance - control)
            .collect(),
    )
}

impl Design {
    fn new<'a>(form: Form, groups: impl Iterator<Item = &'a SumsGroup>, pair: [usize; 2]) -> Self {
        let mut by_id = BTreeMap::<u32, Cohort>::new();
        for group in groups {
            let cell = |arm: usize| {
                group
                    .cells
                    .get(arm)
                    .map(Accumulator::from)
                    .unwrap_or_default()
            };

            let users = group.cells.iter().map(|cell| cell.users as f64).sum();
            by_id.entry(group.cohort).or_default().merge(&Cohort {
                cells: pair.map(cell),
                users,
            });
        }

        by_id.retain(|_, cohort| cohort.users > 0.0);
        let is_steady = by_id.len() <= 1;
        let mut cohorts: Vec<Cohort> = Vec::new();
        for cohort in by_id.into_values() {
            match cohorts.last_mut().filter(|last| !last.is_full()) {
                Some(last) => last.merge(&cohort),
                None => cohorts.push(cohort),
            }
        }

        if let [.., before, last] = cohorts.as_mut_slice()
            && !last.is_full()
        {
            before.merge(last);
            cohorts.pop();
        }

        Self {
            users: cohorts.iter().map(|cohort| cohort.users).sum(),
            cohorts,
            form,
            is_steady,
        }
    }

    /// One variant's cells, each with its cohort's share of all users.
    fn cells(&self, side: usize) -> impl Iterator<Item = (f64, &Accumulator)> {
        self.cohorts
            .iter()
            .filter_map(move |cohort| Some((cohort.users / self.users, cohort.cells.get(side)?)))
    }

    /// The columns before the covariates.
    fn outcomes(&self) -> usize {
        1 + usize::from(self.form == Form::Ratio)
    }

    fn columns(&self) -> usize {
        (0..2)
            .flat_map(|side| self.cells(side))
            .map(|(_, cell)| cell.columns())
            .max()
            .unwrap_or(0)
    }

    fn mean(&self, side: usize) -> Option<(f64, Linear)> {
        let weighted = |column| {
            self.cells(side)
                .map(|(share, cell)| share * cell.mean(column))
                .sum::<f64>()
        };

        let (mean, offset, mut coefficients) = if self.form == Form::Ratio {
            let denominator = Some(weighted(1)).filter(|denominator| *denominator != 0.0)?;
            let ratio = weighted(0) / denominator;
            (ratio, ratio, vec![1.0 / denominator, -ratio / denominator])
        } else {
            (weighted(0), 0.0, vec![1.0])
        };

        coefficients.resize(self.columns().max(self.outcomes()), 0.0);
        Some((
            mean,
            Linear {
                offset,
                coefficients,
            },
        ))
    }

    /// The covariates' coefficients, and the factor by which estimating them raises the variance.
    fn regression(&self, outcomes: &[Linear; 2]) -> Option<(Vec<f64>, f64)> {
        let first = self.outcomes();
        let count = self.columns().checked_sub(self.outcomes())?;
        let mut normal = Matrix::zero(count);
        let mut target = vec![0.0; count];
        let mut freedom = 0.0;
        for (side, outcome) in outcomes.iter().enumerate() {
            for (_, cell) in self.cells(side) {
                freedom += cell.users() - 1.0;
                for (row, sum) in target.iter_mut().enumerate() {
                    let weights = outcome.coefficients.iter().enumerate();
                    *sum += weights
                        .map(|(column, coefficient)| {
                            coefficient * cell.product(column, first + row)
                        })
                        .sum::<f64>();

                    (0..count).for_each(|column| {
                        normal.add(row, column, cell.product(first + row, first + column))
                    });
                }
            }
        }

        let theta = solve(&normal, &target);
        let used = theta.iter().filter(|theta| **theta != 0.0).count() as f64;
        (used > 0.0 && freedom >= FREEDOM_MIN).then(|| {
            (
                theta,
                freedom / (freedom - used) * (1.0 + used / (freedom - used - 1.0)),
            )
        })
    }

    /// The difference in `values`. `plain` is the same without covariates.
    fn difference(&self, values: &[Linear; 2], [plain, _]: &[Linear; 2], cost: f64) -> Difference {
        // A proportion's variance is p (1 - p).
        let lost = f64::from(u8::from(self.form != Form::Proportion || cost != 1.0));
        let shrinkage = if self.cohorts.len() > 1 {
            SHRINKAGE_USERS
        } else {
            0.0
        };

        let mut estimate = 0.0;
        let mut parts = [0.0; 2];
        let mut null = 0.0;
        let mut covariance = 0.0;
        for Cohort { cells, users } in &self.cohorts {
            let share = users / self.users;
            let [base, other] = cells;
            let [of_base, of_other] = values;
            let [(n0, mean0, squares0), (n1, mean1, squares1)] =
                [(base, of_base), (other, of_other)].map(|(cell, linear)| {
                    let squares = cell
                        .form(&linear.coefficients, &linear.coefficients)
                        .max(0.0)
                        * cost;

                    (
                        cell.users(),
                        linear.offset + cell.combined_mean(&linear.coefficients),
                        squares,
                    )
                });

            let gap = mean1 - mean0;
            let pooled = (squares0 + squares1 + gap * gap * n0 * n1 / (n0 + n1)) / (n0 + n1 - lost);
            let cohort_parts = [(n0, squares0), (n1, squares1)].map(|(arm_users, squares)| {
                share * share * (squares + shrinkage * pooled)
                    / (arm_users - lost + shrinkage)
                    / arm_users
            });

            parts
                .iter_mut()
                .zip(cohort_parts)
                .for_each(|(sum, part)| *sum += part);

            estimate += share * gap;
            null += share * share * pooled * (1.0 / n0 + 1.0 / n1);
            let shared = base.form(&of_base.coefficients, &plain.coefficients);
            covariance -=
                share * share * (shared + shrinkage * pooled) / (n0 - lost + shrinkage) / n0;
        }

        let unpooled_variance = parts.iter().sum::<f64>();
        let variance = if self.form == Form::Quantile {
            unpooled_variance
        } else if parts.contains(&0.0) || self.is_sparse() {
            unpooled_variance.max(null)
        } else if self.is_steady {
            unpooled_variance
        } else {
            unpooled_variance.max(0.5 * (unpooled_variance + null))
        };

        Difference {
            estimate,
            variance,
            null_variance: null,
            parts,
            covariance,
        }
    }

    /// Whether a variant has few users, or far fewer than the other and few events.
    fn is_sparse(&self) -> bool {
        let [base, other] = [0, 1].map(|side| {
            let mut whole = Accumulator::default();
            self.cells(side).for_each(|(_, cell)| whole.merge(cell));
            whole
        });
        [(&base, &other), (&other, &base)]
            .into_iter()
            .any(|(arm, other)| {
                let variance = arm.product(0, 0) / arm.users();
                arm.users() < SMALL_USERS
                    || is_thin(arm.users(), other.users(), arm.mean(0), variance)
            })
    }
}
