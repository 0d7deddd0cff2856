//! From the ledger's integers to one table of cells: arms by strata, for one metric.
//!
//! A cell is (units, mean, centred sum of squares). The centred sum is taken in integers, n Q - S^2, and divided once:
//! in floating point the subtraction would lose every digit of a metric whose mean is large beside its spread.
//!
//! A ratio (clicks per view) is linearised against its stratum, so that a change of allocation between strata with
//! different ratios cannot masquerade as an effect. With R_s and D_s the stratum's ratio and mean denominator, k_a the
//! arm's denominator relative to its strata, and d_a the arm's ratio less its strata's:
//! mean = R_s + (num - R_s den) / (D_s k_a), deviations as num - (R_s + d_a) den over the same divisor.
//! With one stratum the mean is the arm's own ratio and the squares are the delta method's (Deng et al. 2018, eq. 4).
//!
//! Moments of clusters. Once an experiment's sums are compacted, the ledger knows only sums S_c over hash clusters of n_c units.
//! With the mean m = S / n, the residuals S_c - m n_c sum to squares of which the expectation is
//! variance x (n - sum n_c^2 / n); so a unit's variance is n sum (S_c - m n_c)^2 / (n^2 - sum n_c^2), without bias
//! for any sizes of clusters. (With G equal clusters that is the textbook's factor G / (G - 1); with n_c = 1 it is the units'
//! own formula, so there is one formula.) What clusters cost is certainty of the variance: G - 1 degrees of freedom.

use featureops_proto::v1;

use crate::cells::{Cell, Table};
use crate::covariates::{Beside, checked, take};
use crate::error::InputError;

/// Arms at most, as the experiment allows.
pub const ARMS_MAX: usize = 32;
/// Strata at most: 64 of the ledger and one for each further generation.
pub const STRATA_MAX: usize = 256;
/// Units beyond which a cell's count no longer matters and floating point begins to.
const UNITS_MAX: f64 = 1e12;

/// The first metric of a role.
///
/// # Errors
/// When there is none.
pub fn metric_of(
    inputs: &v1::DecisionInputs,
    role: v1::Role,
) -> Result<&v1::MetricInput, InputError> {
    inputs
        .metrics
        .iter()
        .find(|metric| metric.role == role as i32)
        .ok_or(InputError::Metric("none has the needed role"))
}

/// The table of one metric in the running generation, adjusted by the experiment's covariates where it has any and they can be
/// learned. Strata without units are left out.
///
/// # Errors
/// When lengths differ or the moments contradict themselves.
pub fn table(inputs: &v1::DecisionInputs, metric: &v1::MetricInput) -> Result<Table, InputError> {
    if inputs.covariates.is_empty() {
        return plain(inputs, metric);
    }
    let both = both(inputs, metric)?;
    Ok(both.adjusted.map_or(both.plain, |(table, _)| table))
}

/// A table without and with its covariates.
#[derive(Debug, Clone, PartialEq)]
pub struct Both {
    /// As if none had been declared.
    pub plain: Table,
    /// With theta by covariate; absent: there are none, or too little data to learn theta.
    pub adjusted: Option<(Table, Vec<f64>)>,
}

/// Both tables of one metric.
///
/// # Errors
/// As [`table`].
pub fn both(inputs: &v1::DecisionInputs, metric: &v1::MetricInput) -> Result<Both, InputError> {
    let plain = plain(inputs, metric)?;
    if checked(inputs)?.is_empty() {
        return Ok(Both {
            plain,
            adjusted: None,
        });
    }

    let (arms, rows) = rows(inputs, metric, true)?;
    let shown: Vec<&v1::Stratum> = rows.iter().map(|(stratum, _)| *stratum).collect();
    let (mut strata, lines) = linearised(arms, rows);
    let mut beside = Vec::with_capacity(strata.len());
    for ((stratum, cells), lines) in shown.iter().zip(&strata).zip(&lines) {
        let cells = cells.iter().zip(&stratum.arms).zip(lines);
        let read = cells.map(|((cell, arm), line)| read_beside(inputs, metric, arm, cell, *line));
        beside.push(read.collect::<Result<Vec<_>, _>>()?);
    }

    let by_unit = if metric.capped || plain.proportion {
        Some(linearised(arms, self::rows(inputs, metric, false)?.1).0)
    } else {
        None
    };

    let Some(theta) = take(&mut strata, &beside, by_unit.as_deref()) else {
        return Ok(Both {
            plain,
            adjusted: None,
        });
    };

    // What is left of a proportion is no share of units any more.
    Ok(Both {
        plain,
        adjusted: Some((finished(arms, strata, false), theta)),
    })
}

fn plain(inputs: &v1::DecisionInputs, metric: &v1::MetricInput) -> Result<Table, InputError> {
    let (arms, rows) = rows(inputs, metric, false)?;
    Ok(finished(
        arms,
        linearised(arms, rows).0,
        metric.kind() == v1::metric::Kind::Proportion,
    ))
}

fn finished(arms: usize, mut strata: Vec<Vec<Cell>>, proportion: bool) -> Table {
    widen(arms, &mut strata);
    strata.retain(|cells| cells.iter().any(|cell| cell.units > 0.0));
    Table {
        arms,
        strata,
        proportion,
    }
}

/// Each stratum, and what it says of the metric.
type Rows<'a> = Vec<(&'a v1::Stratum, Row)>;

/// Arms, and the running generation's strata. `clustered`: moments that a metric keeps by unit are read as those of clusters, as those
/// of its products with covariates are.
fn rows<'a>(
    inputs: &'a v1::DecisionInputs,
    metric: &v1::MetricInput,
    clustered: bool,
) -> Result<(usize, Rows<'a>), InputError> {
    let arms = inputs.arms.len();
    if !(2..=ARMS_MAX).contains(&arms) {
        return Err(InputError::Arms(arms));
    }
    if inputs.strata.len() > STRATA_MAX {
        return Err(InputError::Shape("more strata than the ledger can hold"));
    }
    let kind = metric.kind();
    let square = if clustered {
        pair_of(inputs, metric.slot, metric.slot).ok()
    } else {
        None
    };

    let mut strata = Vec::with_capacity(inputs.strata.len());
    for stratum in &inputs.strata {
        if stratum.generation != inputs.generation {
            continue;
        }
        if stratum.arms.len() != arms {
            return Err(InputError::Shape("a stratum's arms"));
        }
        let row = match kind {
            v1::metric::Kind::Ratio => {
                let cells = stratum.arms.iter().map(|arm| RatioCell::read(arm, metric));
                Row::Ratio(cells.collect::<Result<_, _>>()?)
            }
            v1::metric::Kind::Proportion => {
                let cells = stratum
                    .arms
                    .iter()
                    .map(|arm| proportion_cell(arm, metric, square));

                Row::Plain(cells.collect::<Result<_, _>>()?)
            }
            v1::metric::Kind::Mean | v1::metric::Kind::Count => {
                let cells = stratum
                    .arms
                    .iter()
                    .map(|arm| mean_cell(arm, metric, square));

                Row::Plain(cells.collect::<Result<_, _>>()?)
            }
            v1::metric::Kind::Unspecified => {
                return Err(InputError::Metric("its kind is not known"));
            }
        };

        strata.push((stratum, row));
    }

    Ok((arms, strata))
}

/// The product of two slots among the moments' cross products.
pub(crate) fn pair_of(
    inputs: &v1::DecisionInputs,
    left: u32,
    right: u32,
) -> Result<usize, InputError> {
    let is = |pair: &v1::PairInput| {
        (pair.first, pair.second) == (left, right) || (pair.first, pair.second) == (right, left)
    };
    inputs
        .pairs
        .iter()
        .position(is)
        .ok_or(InputError::Shape("a covariate's product"))
}

/// How an outcome is made of its metric's slots: (numerator - ratio x denominator) / divisor.
#[derive(Debug, Clone, Copy)]
struct Line {
    ratio: f64,
    divisor: f64,
}

/// What the moments say of the covariates beside a cell.
fn read_beside(
    inputs: &v1::DecisionInputs,
    metric: &v1::MetricInput,
    arm: &v1::ArmMoments,
    cell: &Cell,
    line: Line,
) -> Result<Beside, InputError> {
    let covariates = &inputs.covariates;
    let mut beside = Beside::none(covariates.len());
    if cell.units <= 0.0 || arm.units == 0 {
        return Ok(beside);
    }

    // A cell counts at most `UNITS_MAX` units.
    let keep = cell.units / arm.units as f64;
    let product = |left: u32, right: u32| {
        let cross = arm
            .cross
            .get(pair_of(inputs, left, right)?)
            .ok_or(InputError::Shape("a cross product"))?;

        spread(
            arm,
            cross.get(),
            (left, slot(arm, left)?.0),
            (right, slot(arm, right)?.0),
        )
    };

    let above = scale_of(metric)?;
    let below = power_of_ten(metric.denominator_decimal_scale)?;
    for (at, covariate) in covariates.iter().enumerate() {
        let scale = power_of_ten(covariate.decimal_scale)?;
        let mut outcome = product(metric.slot, covariate.slot)? / above;
        if metric.kind() == v1::metric::Kind::Ratio {
            outcome -= line.ratio * product(metric.denominator_slot, covariate.slot)? / below;
        }
        let (sum, squares) = slot(arm, covariate.slot)?;
        let covariate_squares =
            spread(arm, squares, (covariate.slot, sum), (covariate.slot, sum))?.max(0.0);
        if let (Some(mean), Some(with)) = (beside.means.get_mut(at), beside.products.get_mut(at)) {
            *mean = sum as f64 / arm.units as f64 / scale;
            *with = outcome / line.divisor / scale * keep;
        }

        beside
            .squares
            .add(at, at, covariate_squares / (scale * scale) * keep);
        for (other, before) in covariates.iter().enumerate().take(at) {
            let both =
                product(covariate.slot, before.slot)? / scale / power_of_ten(before.decimal_scale)?;
            beside.squares.add(at, other, both * keep);
            beside.squares.add(other, at, both * keep);
        }
    }

    Ok(beside)
}

enum Row {
    Plain(Vec<Cell>),
    Ratio(Vec<RatioCell>),
}

pub(crate) fn slot(arm: &v1::ArmMoments, index: u32) -> Result<(i128, i128), InputError> {
    let slot = arm
        .slots
        .get(index as usize)
        .ok_or(InputError::Shape("a metric's slot"))?;
    let read = |part: &Option<v1::Int128>| part.as_ref().map_or(0, v1::Int128::get);
    let sum = read(&slot.sum);
    let squares = read(&slot.squares);
    if squares < 0 {
        return Err(InputError::Moments("a sum of squares is negative"));
    }
    Ok((sum, squares))
}

/// A sum of whole numbers as n m + r: the whole part m of its mean, and what is left, below n.
fn around_mean(n: i128, sum: i128) -> Option<(i128, i128)> {
    Some((sum.checked_div_euclid(n)?, sum.checked_rem_euclid(n)?))
}

/// n C - S T, divided by n: the centred sum of products. Exact while the integers fit; where they do not, values are first
/// taken from a whole number beside their mean, so that means far from zero leave no digits of the spread behind.
pub(crate) fn centred(units: u64, products: i128, left: i128, right: i128) -> f64 {
    let n = i128::from(units);
    let exact = || {
        n.checked_mul(products)?
            .checked_sub(left.checked_mul(right)?)
    };
    if let Some(difference) = exact() {
        return difference as f64 / units as f64;
    }
    let shifted = || {
        let (x, left_over) = around_mean(n, left)?;
        let (y, right_over) = around_mean(n, right)?;
        let products = products
            .checked_sub(y.checked_mul(left)?)?
            .checked_sub(x.checked_mul(right_over)?)?;
        Some(products as f64 - left_over as f64 * (right_over as f64 / units as f64))
    };
    shifted().unwrap_or_else(|| products as f64 - left as f64 * (right as f64 / units as f64))
}

/// Sum of products of deviations from the means, from sums and their products over clusters: what it is expected to be over
/// units. The arguments are sums over clusters of x y, x, y, x n and y n.
fn centred_clusters(
    arm: &v1::ArmMoments,
    products: i128,
    left: i128,
    left_units: i128,
    right: i128,
    right_units: i128,
) -> f64 {
    let units = i128::from(arm.units);
    let squared = i128::from(arm.units_squared);
    let exact = || {
        let whole = units.checked_mul(units)?.checked_mul(products)?;
        let mixed = left
            .checked_mul(right_units)?
            .checked_add(right.checked_mul(left_units)?)?;
        let corner = left.checked_mul(right)?.checked_mul(squared)?;
        whole
            .checked_sub(units.checked_mul(mixed)?)?
            .checked_add(corner)
    };

    // As in `centred`: sums of x - X and y - Y, for whole numbers X and Y beside the means.
    let shifted = || {
        let (x, left) = around_mean(units, left)?;
        let (y, right) = around_mean(units, right)?;
        let x_units = x.checked_mul(squared)?;
        let y_units = y.checked_mul(squared)?;
        let products = products.checked_sub(x.checked_mul(right_units)?)?;
        let products = products.checked_sub(y.checked_mul(left_units.checked_sub(x_units)?)?)?;
        Some((
            products,
            (left, left_units.checked_sub(x_units)?),
            (right, right_units.checked_sub(y_units)?),
        ))
    };

    let n = arm.units as f64;
    let residuals = match exact() {
        Some(sum) => sum as f64 / n / n,
        None => {
            let sums = shifted().unwrap_or((products, (left, left_units), (right, right_units)));
            let (products, (left, left_units), (right, right_units)) = sums;
            let x = left as f64 / n;
            let y = right as f64 / n;
            products as f64 - x * right_units as f64 - y * left_units as f64
                + x * y * squared as f64
        }
    };

    // n^2 - sum n_c^2; 0 with one cluster, of which nothing can be learned.
    let pairs = (u128::from(arm.units) * u128::from(arm.units))
        .saturating_sub(u128::from(arm.units_squared));
    if pairs == 0 {
        0.0
    } else {
        residuals * n * (n - 1.0) / pairs as f64
    }
}

fn check_clusters(arm: &v1::ArmMoments) -> Result<(), InputError> {
    let units = u128::from(arm.units);
    let squared = u128::from(arm.units_squared);
    if u128::from(arm.clusters) > units || squared < units || squared > units * units {
        return Err(InputError::Moments("clusters do not add up to the units"));
    }
    Ok(())
}

/// Few clusters leave a variance uncertain, and intervals of a normal shape too narrow: as t^2 beside z^2 at three standard
/// errors, 1 + 5 / f to first order in the arm's degrees of freedom over all strata (Fisher's expansion).
fn widen(arms: usize, strata: &mut [Vec<Cell>]) {
    for arm in 0..arms {
        let cells = || strata.iter().filter_map(|cells| cells.get(arm));
        let freedom: f64 = cells()
            .filter(|cell| cell.clusters > 0.0)
            .map(|cell| (cell.clusters - 1.0).max(0.0))
            .sum();
        if freedom > 0.0 {
            for cell in strata.iter_mut().filter_map(|cells| cells.get_mut(arm)) {
                cell.squares *= 1.0 + 5.0 / freedom;
            }
        }
    }
}

fn proportion_cell(
    arm: &v1::ArmMoments,
    metric: &v1::MetricInput,
    square: Option<usize>,
) -> Result<Cell, InputError> {
    let (sum, _) = slot(arm, metric.slot)?;
    if sum < 0 || sum > i128::from(arm.units) {
        return Err(InputError::Moments(
            "more converted units than exposed ones",
        ));
    }

    if arm.units == 0 {
        return Ok(Cell::default());
    }
    let units = arm.units as f64;
    let converted = sum as f64;
    let mean = converted / units;
    if square.is_some() && arm.clusters > 0 {
        let squares = spread(
            arm,
            square_of(arm, square)?,
            (metric.slot, sum),
            (metric.slot, sum),
        )?
        .max(0.0);

        return Ok(Cell {
            units,
            mean,
            squares,
            clusters: arm.clusters as f64,
        });
    }

    Ok(Cell {
        units,
        mean,
        squares: converted * (1.0 - mean),
        clusters: 0.0,
    })
}

fn square_of(arm: &v1::ArmMoments, square: Option<usize>) -> Result<i128, InputError> {
    let cross = square
        .and_then(|at| arm.cross.get(at))
        .ok_or(InputError::Shape("a metric's squares by cluster"))?;
    Ok(cross.get())
}

fn mean_cell(
    arm: &v1::ArmMoments,
    metric: &v1::MetricInput,
    square: Option<usize>,
) -> Result<Cell, InputError> {
    let (sum, squares) = slot(arm, metric.slot)?;
    if arm.units == 0 {
        if sum != 0 || squares != 0 {
            return Err(InputError::Moments("values without units"));
        }
        return Ok(Cell::default());
    }

    // A capped metric keeps its squares by unit; beside covariates, those of its clusters' sums are read.
    let by_unit = metric.capped && square.is_none();
    let centred = if by_unit {
        centred(arm.units, squares, sum, sum)
    } else {
        let squares = if metric.capped {
            square_of(arm, square)?
        } else {
            squares
        };

        spread(arm, squares, (metric.slot, sum), (metric.slot, sum))?
    };

    if centred < 0.0 && centred < -1e-9 * squares as f64 {
        return Err(InputError::Moments("n Q is less than S^2"));
    }
    let scale = scale_of(metric)?;
    let units = arm.units as f64;
    Ok(Cell {
        units,
        mean: sum as f64 / units / scale,
        squares: centred.max(0.0) / (scale * scale),
        clusters: if by_unit { 0.0 } else { arm.clusters as f64 },
    })
}

/// Sum of products of two slots' deviations from their means, over units or as clusters tell it.
pub(crate) fn spread(
    arm: &v1::ArmMoments,
    products: i128,
    (left_slot, left): (u32, i128),
    (right_slot, right): (u32, i128),
) -> Result<f64, InputError> {
    if arm.clusters == 0 {
        return Ok(centred(arm.units, products, left, right));
    }
    check_clusters(arm)?;
    let with_units = |slot: u32| {
        let slot = arm
            .slots
            .get(slot as usize)
            .ok_or(InputError::Shape("a metric's slot"))?;

        Ok(slot.with_units.as_ref().map_or(0, v1::Int128::get))
    };

    Ok(centred_clusters(
        arm,
        products,
        left,
        with_units(left_slot)?,
        right,
        with_units(right_slot)?,
    ))
}

/// Integers per unit of a metric.
fn scale_of(metric: &v1::MetricInput) -> Result<f64, InputError> {
    power_of_ten(metric.decimal_scale)
}

pub(crate) fn power_of_ten(decimals: u32) -> Result<f64, InputError> {
    if decimals > 18 {
        return Err(InputError::Range("a decimal scale above 18"));
    }
    Ok((0..decimals).fold(1.0, |scale, _| scale * 10.0))
}

/// Sums of a ratio's parts, each in units of its own metric.
struct RatioCell {
    units: f64,
    numerator: f64,
    denominator: f64,
    numerator_squares: f64,
    denominator_squares: f64,
    products: f64,
    clusters: f64,
}

impl RatioCell {
    fn read(arm: &v1::ArmMoments, metric: &v1::MetricInput) -> Result<Self, InputError> {
        let (numerator, numerator_squares) = slot(arm, metric.slot)?;
        let (denominator, denominator_squares) = slot(arm, metric.denominator_slot)?;
        let products = arm
            .cross
            .get(metric.pair as usize)
            .ok_or(InputError::Shape("a ratio's cross product"))?
            .get();

        if arm.units == 0 {
            if numerator != 0 || denominator != 0 {
                return Err(InputError::Moments("values without units"));
            }
            return Ok(Self {
                units: 0.0,
                numerator: 0.0,
                denominator: 0.0,
                numerator_squares: 0.0,
                denominator_squares: 0.0,
                products: 0.0,
                clusters: 0.0,
            });
        }

        let top = (metric.slot, numerator);
        let bottom = (metric.denominator_slot, denominator);
        let above = scale_of(metric)?;
        let below = power_of_ten(metric.denominator_decimal_scale)?;
        Ok(Self {
            units: arm.units as f64,
            numerator: numerator as f64 / above,
            denominator: denominator as f64 / below,
            numerator_squares: spread(arm, numerator_squares, top, top)?.max(0.0) / (above * above),
            denominator_squares: spread(arm, denominator_squares, bottom, bottom)?.max(0.0)
                / (below * below),
            products: spread(arm, products, top, bottom)? / (above * below),
            clusters: arm.clusters as f64,
        })
    }
}

/// A stratum's ratio and mean denominator; `None` while its denominators do not sum to a positive number.
fn reference(cells: &[RatioCell]) -> Option<(f64, f64)> {
    let units: f64 = cells.iter().map(|cell| cell.units).sum();
    let denominator: f64 = cells.iter().map(|cell| cell.denominator).sum();
    let numerator: f64 = cells.iter().map(|cell| cell.numerator).sum();
    (denominator > 0.0 && units > 0.0).then(|| (numerator / denominator, denominator / units))
}

/// The cells, and how each cell's outcomes are made of its metric's slots.
fn linearised(arms: usize, rows: Rows<'_>) -> (Vec<Vec<Cell>>, Vec<Vec<Line>>) {
    // Per arm: own denominators, those its strata would give, and own numerators less those its strata would give.
    let mut totals = vec![(0.0_f64, 0.0_f64, 0.0_f64); arms];
    for (_, row) in &rows {
        let Row::Ratio(cells) = row else { continue };
        let Some((ratio, mean_denominator)) = reference(cells) else {
            continue;
        };
        for (cell, (denominator, expected, excess)) in cells.iter().zip(&mut totals) {
            *denominator += cell.denominator;
            *expected += cell.units * mean_denominator;
            *excess += cell.numerator - ratio * cell.denominator;
        }
    }

    let none = Line {
        ratio: 0.0,
        divisor: 1.0,
    };

    rows.into_iter()
        .map(|(_, row)| match row {
            Row::Plain(mut cells) => {
                for cell in &mut cells {
                    let units = cell.units.min(UNITS_MAX);
                    cell.squares *= if cell.units > 0.0 {
                        units / cell.units
                    } else {
                        0.0
                    };

                    cell.units = units;
                }

                (cells, vec![none; arms])
            }
            Row::Ratio(cells) => {
                let Some((ratio, mean_denominator)) = reference(&cells) else {
                    return (vec![Cell::default(); arms], vec![none; arms]);
                };
                cells
                    .iter()
                    .zip(&totals)
                    .map(|(cell, (denominator, expected, excess))| {
                        if cell.units <= 0.0 || *denominator <= 0.0 || *expected <= 0.0 {
                            return (Cell::default(), none);
                        }
                        let divisor = mean_denominator * (denominator / expected);
                        let mean = ratio
                            + (cell.numerator - ratio * cell.denominator) / cell.units / divisor;
                        let arm_ratio = ratio + excess / denominator;
                        let squares = cell.numerator_squares - 2.0 * arm_ratio * cell.products
                            + arm_ratio * arm_ratio * cell.denominator_squares;
                        let units = cell.units.min(UNITS_MAX);
                        let cell = Cell {
                            units,
                            mean,
                            squares: squares.max(0.0) / (divisor * divisor) * (units / cell.units),
                            clusters: cell.clusters,
                        };

                        (
                            cell,
                            Line {
                                ratio: arm_ratio,
                                divisor,
                            },
                        )
                    })
                    .unzip()
            }
        })
        .unzip()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Values of half a million apart around a thousand million, in millionths: their products by n are beyond 128 bits.
    #[test]
    fn a_mean_far_from_zero_leaves_the_spread_its_digits() {
        let units = 4_000_000_u64;
        let base = 1_000_000_000_000_007_i128;
        let step = 500_000_i128;
        let half = i128::from(units / 2);
        let sum = half * (2 * base + step);
        let squares = half * (base * base + (base + step) * (base + step));
        assert!(
            i128::from(units).checked_mul(squares).is_none(),
            "else nothing is tried here"
        );

        let spread = half as f64 * step as f64 * step as f64 / 2.0;
        let by_unit = centred(units, squares, sum, sum);
        assert!(
            (by_unit / spread - 1.0).abs() < 1e-12,
            "{by_unit} beside {spread}"
        );

        // The same as clusters of one unit each.
        let arm = v1::ArmMoments {
            units,
            clusters: units,
            units_squared: units,
            ..Default::default()
        };

        let by_cluster = centred_clusters(&arm, squares, sum, sum, sum, sum);
        assert!(
            (by_cluster / spread - 1.0).abs() < 1e-12,
            "{by_cluster} beside {spread}"
        );
    }
}
