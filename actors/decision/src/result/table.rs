//! One metric's row of a result: each variant's value, and its comparison with control.

use featureops_proto::v1::experiment_result::Reading;
use featureops_proto::v1::result_metric::Form;
use featureops_proto::v1::{MetricCell, MetricResult, MetricSums, ResultMetric, SumsGroup};

use crate::analysis::comparison::Comparison;
use crate::analysis::effect::{Effect, Scale, Undefined};
use crate::analysis::multiplicity::{Correction, correct};
use crate::best::{Posterior, probability_best};
use crate::estimator::interval::{Test, Tested};
use crate::estimator::{Accumulator, Difference, Estimate, estimate, quasi_variances};
use crate::sums::followed;

/// A treatment against control.
#[derive(Debug, Clone)]
pub(crate) struct Compared {
    pub estimate: Estimate,
    pub tested: Option<Tested>,
}

#[derive(Debug, Clone)]
pub(crate) struct Row {
    pub metric: ResultMetric,
    pub result: MetricResult,
    /// By variant. Control has none.
    pub compared: Vec<Option<Compared>>,
    pub test: Test,
}

pub(super) fn whole(groups: &[&SumsGroup], arm: usize) -> Accumulator {
    let mut whole = Accumulator::default();
    groups
        .iter()
        .filter_map(|group| group.cells.get(arm))
        .for_each(|cell| whole.merge(&cell.into()));
    whole
}

impl Row {
    /// Among the users who were followed for at least `minutes`.
    pub fn new(variants: &[String], sums: &MetricSums, minutes: u32, test: Test) -> Self {
        let metric = sums.metric.clone().unwrap_or_default();
        let groups = followed(sums, minutes);
        let result = MetricResult {
            metric: sums.metric.clone(),
            unavailable: sums.unavailable.clone(),
            cap: sums.cap,
            coverage: sums.coverage.clone(),
            ..MetricResult::default()
        };

        let mut row = Self {
            metric,
            result,
            compared: Vec::new(),
            test,
        };

        if !sums.unavailable.is_empty() {
            return row;
        }

        for (arm, variant) in variants.iter().enumerate() {
            let compared = match estimate(sums, &groups, [0, arm]) {
                Some(estimate) if arm > 0 => {
                    let mut tested = test.of(&estimate, &estimate.effect);
                    if let Some((lower, upper)) =
                        tested.as_mut().and_then(|tested| tested.lift.as_mut())
                        && !sums.has_negative
                    {
                        *lower = lower.max(-1.0).min(*upper);
                    }
                    Some(Compared { estimate, tested })
                }
                _ => None,
            };

            let mut cell = row.cell(variant, &whole(&groups, arm));
            if arm > 0 {
                row.compare(&mut cell, compared.as_ref());
            }
            row.result.cells.push(cell);
            row.compared.push(compared);
        }

        row
    }

    /// 1 if more is better, otherwise -1.
    pub fn direction(&self) -> f64 {
        if self.metric.lower_is_better {
            -1.0
        } else {
            1.0
        }
    }

    pub fn of(&self, arm: usize) -> Option<&Compared> {
        self.compared.get(arm)?.as_ref()
    }

    fn cell(&self, variant: &str, arm_sums: &Accumulator) -> MetricCell {
        let form = self.metric.form();
        let divisor = if form == Form::Ratio {
            arm_sums.sum(1)
        } else {
            arm_sums.users()
        };
        // Without the last digits, which hold the error of adding floats.
        let total = format!("{:.13e}", arm_sums.sum(0))
            .parse()
            .unwrap_or(arm_sums.sum(0));
        MetricCell {
            variant: variant.to_owned(),
            users: arm_sums.users() as u64,
            total: if form == Form::Quantile { 0.0 } else { total },
            mean: (divisor != 0.0).then(|| total / divisor),
            ..MetricCell::default()
        }
    }

    fn compare(&self, cell: &mut MetricCell, compared: Option<&Compared>) {
        cell.set_reading(Reading::Inconclusive);
        let Some(Compared { estimate, tested }) = compared else {
            return;
        };
        cell.lift = estimate.lift(&estimate.effect);
        cell.difference = Some(estimate.effect.estimate);
        let Some(tested) = tested else { return };
        let finite = |end: f64| Some(end).filter(|end| end.is_finite());
        (cell.lift_lower, cell.lift_upper) = tested
            .lift
            .map_or((None, None), |(a, b)| (finite(a), finite(b)));
        cell.difference_lower = Some(tested.difference.0);
        cell.difference_upper = Some(tested.difference.1);
        cell.standard_error = Some(libm::sqrt(estimate.effect.variance));
        cell.p_value = Some(libm::exp(tested.ln_p));
        cell.adjusted_p_value = cell.p_value;
        if let Some(plain) = &estimate.unadjusted {
            cell.unadjusted_lift = estimate.lift(plain);
            cell.variance_reduction = Some(1.0 - estimate.effect.variance / plain.variance);
        }

        let side = tested.side() * self.direction();
        if side != 0.0 {
            cell.set_reading(if side > 0.0 {
                Reading::Better
            } else {
                Reading::Worse
            });
        }
    }

    /// Whether the variant is significantly worse. A guardrail tolerates harm that is known to be within its limit.
    pub fn is_harmed(&self, arm: usize) -> bool {
        let is_worse = self
            .result
            .cells
            .get(arm)
            .is_some_and(|cell| cell.reading() == Reading::Worse);
        is_worse && !self.is_within_limit(arm)
    }

    /// Whether the variant has moved a guardrail significantly, and nobody has said which way is better.
    pub fn needs_direction(&self, arm: usize) -> bool {
        let tested = self.of(arm).and_then(|compared| compared.tested);

        self.metric.direction_assumed && tested.is_some_and(|tested| tested.side() != 0.0)
    }

    /// Whether the interval rules out more harm than the guardrail allows.
    pub fn is_within_limit(&self, arm: usize) -> bool {
        let has_limit = self.metric.limit > 0.0;
        let lift = self.of(arm).and_then(|compared| compared.tested?.lift);
        let Some((lower, upper)) = lift else {
            return false;
        };
        let largest_harm = if self.metric.lower_is_better {
            upper
        } else {
            -lower
        };
        has_limit && largest_harm < self.metric.limit
    }

    /// The probability that a treatment is better than control and than those rivals that are measured. `None` if it is not.
    pub fn chance(&self, arm: usize, rivals: &[usize]) -> Option<f64> {
        let effect = |arm: &usize| {
            self.of(*arm)
                .filter(|compared| compared.tested.is_some())
                .map(|compared| compared.estimate.effect)
        };

        let rivals = rivals
            .iter()
            .filter(|rival| **rival != arm)
            .filter_map(effect);

        let effects: Vec<Difference> = std::iter::once(effect(&arm)?).chain(rivals).collect();
        let (control, variances) = quasi_variances(&effects);
        let means = effects
            .iter()
            .map(|effect| effect.estimate)
            .zip(variances)
            .chain([(0.0, control)]);

        let posteriors: Vec<Posterior> = means
            .map(|(mean, variance)| Posterior::Normal {
                mean,
                sd: libm::sqrt(variance),
            })
            .collect();

        probability_best(&posteriors, self.metric.lower_is_better)?
            .first()
            .copied()
    }

    /// The estimates, as the tests other than the default one take them.
    pub fn comparisons(&self) -> Vec<Comparison> {
        let plain = |arm: usize| {
            self.result
                .cells
                .get(arm)
                .map_or((0.0, 0.0), |cell| (cell.users as f64, cell.mean()))
        };

        let of = |arm: usize| match self.of(arm) {
            Some(Compared {
                estimate: found, ..
            }) => Comparison {
                arm,
                units: found.users.into(),
                means: found.means.into(),
                own_variance: found.effect.parts.last().copied().unwrap_or(0.0),
                relative: effect(found, &found.effect, Scale::Relative),
                absolute: effect(found, &found.effect, Scale::Absolute),
                unadjusted: found
                    .unadjusted
                    .and_then(|difference| effect(found, &difference, Scale::Relative).ok()),
            },
            None => Comparison {
                arm,
                units: (plain(0).0, plain(arm).0),
                means: (plain(0).1, plain(arm).1),
                own_variance: f64::INFINITY,
                relative: Err(Undefined::ZeroNegativeVariance),
                absolute: Err(Undefined::ZeroNegativeVariance),
                unadjusted: None,
            },
        };

        (1..self.compared.len()).map(of).collect()
    }
}

fn effect(found: &Estimate, difference: &Difference, scale: Scale) -> Result<Effect, Undefined> {
    if difference.variance <= 0.0 {
        return Err(Undefined::ZeroNegativeVariance);
    }
    let (estimate, variance) = match scale {
        Scale::Absolute => (difference.estimate, difference.variance),
        Scale::Relative => found
            .lift(difference)
            .zip(found.lift_variance(difference))
            .ok_or(Undefined::BaselineVariationZero)?,
    };

    // Welch (1947).
    let spread: f64 = difference
        .parts
        .iter()
        .zip(found.users)
        .map(|(part, users)| part * part / (users - 1.0))
        .sum();

    let unpooled_variance: f64 = difference.parts.iter().sum();
    let freedom = if spread > 0.0 {
        unpooled_variance * unpooled_variance / spread
    } else {
        found.users.iter().sum::<f64>() - 2.0
    };

    let [baseline, _] = found.means;
    Ok(Effect {
        estimate,
        variance,
        freedom,
        units: found.effective_users,
        baseline,
        scale,
        theta: 0.0,
    })
}

/// Corrects each treatment's p-values over these metrics (Holm 1979).
pub(super) fn correct_over(rows: &mut [Row], variants: usize) {
    let Some(alpha) = rows.first().map(|row| row.test.alpha) else {
        return;
    };
    for arm in 1..variants {
        let cells = rows
            .iter_mut()
            .filter_map(|row| row.result.cells.get_mut(arm));
        let cells: Vec<&mut MetricCell> = cells.filter(|cell| cell.p_value.is_some()).collect();
        let p_values: Vec<f64> = cells.iter().map(|cell| cell.p_value()).collect();
        for (cell, adjusted) in cells
            .into_iter()
            .zip(correct(&p_values, alpha, Correction::Holm).adjusted)
        {
            cell.adjusted_p_value = Some(adjusted);
            if adjusted >= alpha {
                cell.set_reading(Reading::Inconclusive);
            }
        }
    }
}
