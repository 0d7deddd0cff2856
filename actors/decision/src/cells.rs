//! One metric's users, means and squares by stratum and arm.

/// One arm in one stratum.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
pub struct Cell {
    /// Exposed units.
    pub units: f64,
    /// Mean per unit, in the metric's unit.
    pub mean: f64,
    /// Sum of squared deviations from `mean`, of its square; from clusters: what it would be expected to be.
    pub squares: f64,
    /// Clusters that `squares` rests on; 0: every unit by itself.
    pub clusters: f64,
}

/// Arms by strata for one metric.
#[derive(Debug, Clone, PartialEq)]
pub struct Table {
    /// Columns.
    pub arms: usize,
    /// Rows; each holds `arms` cells.
    pub strata: Vec<Vec<Cell>>,
    /// A share of units: its variance is p (1 - p) without Bessel's correction.
    pub proportion: bool,
}

/// Each arm over all strata.
pub(crate) fn arm_totals(table: &Table) -> Vec<Cell> {
    let mut totals = vec![Cell::default(); table.arms];
    for cells in &table.strata {
        for (total, cell) in totals.iter_mut().zip(cells) {
            let units = total.units + cell.units;
            if cell.units > 0.0 {
                let apart = cell.mean - total.mean;
                total.squares += cell.squares + apart * apart * (total.units * cell.units / units);
                total.mean += apart * (cell.units / units);
                total.units = units;
            }
        }
    }
    totals
}
